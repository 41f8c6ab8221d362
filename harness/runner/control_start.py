"""Decides whose failure it is if a cluster does not come up after a crash in a node's first start.

The control start is a second cluster with the same adapter and settings, but no crash. If it comes up, neither the
adapter nor the machine explains the failure.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable
from dataclasses import replace

from splitbrain.harness.cluster import StartupError
from splitbrain.harness.clusters.first_start import FirstStart
from splitbrain.harness.driver.first_leader import await_first_leader
from splitbrain.harness.faults.crashes.records import FIRST_START_FACTS, FIRST_START_RULE
from splitbrain.harness.runner.cluster_session import ClusterSession, SessionInputs
from splitbrain.harness.util.signals import defer_interrupts

CONTROL_FOLDER = "control-start"


def judge_failed_first_start(
    inputs: SessionInputs, open_session: Callable[[SessionInputs], ClusterSession], symptom: str
) -> None:
    """Makes the control start, and records in the run's log what it has shown."""
    log, crash = inputs.log, inputs.first_start.describe_crash()
    inputs.progress.print_message("the cluster did not come up; starting another one without the crash, as a control")
    try:
        _start_without_crash(inputs, open_session)
    except KeyboardInterrupt:
        log.ending.interrupted = True
    except Exception as error:  # noqa: BLE001 - the run must still get its result files
        lines = [
            f"{symptom}, after {crash}",
            f"the cluster in {CONTROL_FOLDER}/ failed without that crash, too: {error}",
        ]
        if isinstance(error, StartupError):
            log.nodes.startup_failure = "\n".join(lines)
        else:
            log.add_infrastructure_error("; ".join(lines))
    else:
        lines = [
            "the cluster did not come up after a crash",
            str(crash),
            symptom,
            "it came up in a second try without that crash",
        ]
        log.recovery.stuck_step = FIRST_START_RULE, "\n".join([*lines, *FIRST_START_FACTS])
        log.recovery.first_start_crash = str(crash)


def _start_without_crash(inputs: SessionInputs, open_session: Callable[[SessionInputs], ClusterSession]) -> None:
    folder = inputs.folder / CONTROL_FOLDER
    folder.mkdir()
    cluster = open_session(replace(inputs, folder=folder, first_start=FirstStart())).cluster
    try:
        _, error = await_first_leader(cluster, inputs.log.plan)
    finally:
        with defer_interrupts():
            cluster.close()
    if error:
        raise error
    shutil.rmtree(folder, ignore_errors=True)
