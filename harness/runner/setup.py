"""Checks the adapter of a run, opens its cluster and drives it. Whatever fails becomes trouble in the run's log: what was recorded until then is judged all the same."""

from __future__ import annotations

import copy
import logging
from collections.abc import Callable
from functools import partial
from typing import Any

from splitbrain.harness.adapter_check.cache import check_if_needed
from splitbrain.harness.adapter_check.check import Opener
from splitbrain.harness.adapters.builtin.log_dump import keep_contents
from splitbrain.harness.adapters.catalog import Adapter
from splitbrain.harness.analysis.consistency import LINEARIZABLE, promised
from splitbrain.harness.analysis.node_logs import capture_logs
from splitbrain.harness.analysis.run_log import RunLog
from splitbrain.harness.analysis.streaming_check import StreamingChecks
from splitbrain.harness.cluster import Cluster, ClusterError
from splitbrain.harness.clusters.docker import open_docker
from splitbrain.harness.clusters.external import open_elsewhere
from splitbrain.harness.clusters.first_start import FirstStart, plan_first_start
from splitbrain.harness.clusters.local import open_local
from splitbrain.harness.clusters.real import LiveCluster
from splitbrain.harness.config.fd_budget import require_files
from splitbrain.harness.config.plan import CHAOS, CHECK_SKIPPED, SIDES
from splitbrain.harness.config.user_workloads import mistake_in
from splitbrain.harness.disk.crash_coverage import CoverageRecord
from splitbrain.harness.driver.loop import drive, new_loop
from splitbrain.harness.driver.recorder import FolderRecording
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.run_dir import RunFolder
from splitbrain.harness.search.kinds import allowed_kinds
from splitbrain.harness.search.memory import SearchMemory
from splitbrain.harness.search.planner import plan_chaos
from splitbrain.harness.sim.cluster import SimulatedCluster
from splitbrain.harness.sim.run import drive_simulated
from splitbrain.harness.sim.setup import logs_of, open_simulated
from splitbrain.harness.util.progress import Watcher
from splitbrain.harness.util.signals import held_back
from splitbrain.harness.util.threads import meet

OPENERS: dict[str, Opener] = {"local": open_local, "docker": open_docker}
"""Those that start nodes."""

MEETING_SECONDS = 30.0  # in a comparison, for the cluster of the other build to come up

log_of_ours = logging.getLogger("splitbrain")


def check_adapter(adapter: Adapter, log: RunLog, progress: Watcher) -> dict[str, Any] | None:
    """Runs the adapter check, and records in `log` why the adapter is refused, if it is.

    Returns the entry for run.json, or None if the adapter is a shipped one or its nodes run already. Raises
    `ClusterError` if this machine does not allow enough open files for the run.
    """
    plan = log.plan
    require_files(plan)
    if plan.skip_adapter_check:
        progress.say(CHECK_SKIPPED)
        return {"skipped": True, "checks": 0, "notes": [], "warnings": [CHECK_SKIPPED], "seconds": 0.0}
    if plan.cluster not in OPENERS:
        return None
    try:
        result = check_if_needed(adapter, OPENERS[plan.cluster], progress.say, plan.nodes)
    except ClusterError as error:
        log.trouble(str(error))
        return None
    if result is None:
        return None
    for finding in result.findings:
        log.trouble(
            f"the adapter is wrong: {finding.sentence}; see {result.logs} for what its nodes and clients wrote."
            " If the check is mistaken, `run --skip-adapter-check` overrules it"
        )
    return result.facts


def drive_scenario(
    scenario: Scenario,
    adapter: Adapter,
    folder: RunFolder,
    log: RunLog,
    progress: Watcher,
    memory: SearchMemory | None = None,
) -> CoverageRecord:
    """Runs the load and the faults, and records in `log` what was seen and what went wrong.

    `memory` is given if the run is part of a search. Returns the crash points that are known after the run.
    """
    cluster: Cluster | None = None
    live_checks: StreamingChecks | None = None
    first_start = FirstStart()
    crash_points = CoverageRecord() if memory is None else copy.deepcopy(memory.crash_points)
    try:
        first_start = _choose_first_start(adapter, log, memory)
        first_start.crash_coverage.resume_from(crash_points)
        cluster = _opened(scenario, adapter, folder, log, progress, first_start)
        if CHAOS in scenario.plan.faults:
            _fit_chaos(cluster, log, progress, memory)
        first_start.add_to_schedule(log)
        if CHAOS in scenario.plan.faults or _require_families(cluster, log):
            loop = new_loop(scenario.plan, cluster, FolderRecording(folder), log, progress, scenario.operations)
            loop.begins = partial(_before_load, scenario, cluster, folder, log)
            if scenario.plan.stop_at_violation:
                # Where answers may be old until all faults are over, nothing is proved before.
                strict = [name for name in log.plan.workloads if promised(name, log.plan.promises) == LINEARIZABLE]
                live_checks = StreamingChecks(folder.path / "history.jsonl", strict)
                loop.proved = live_checks.proved
            if isinstance(cluster, SimulatedCluster):
                drive_simulated(loop, cluster, scenario)
            else:
                if isinstance(cluster, LiveCluster):
                    cluster.supervise()
                    if cluster.context.operator.has_local_state:
                        loop.read_state = cluster.context.operator.local_state
                drive(loop)
    except ClusterError as error:
        log.trouble(str(error))
    except OSError as error:
        log.trouble(f"the run could not continue: {error}")
    except Exception as error:  # what was recorded until now is judged all the same
        log_of_ours.exception("the run was ended by an error")
        place = mistake_in(scenario.plan.own_workloads, error)
        whose = f"the workload failed ({place})" if place else "internal error"
        log.trouble(f"{whose}: {type(error).__name__}: {error}")
    except KeyboardInterrupt:
        log.interrupted = True
        progress.say("interrupted: ending the faults, stopping the cluster, and checking the history so far")
    finally:
        for name in live_checks.close() if live_checks is not None else ():
            progress.say(f"{name} was not checked during the run, since the live check ended early")
        if cluster is not None:
            _close(cluster, log)
        if isinstance(cluster, LiveCluster):
            log.restarts = sum(max(0, node.start_count - 1) for node in cluster.nodes.values())
        log.crash_visits = first_start.crash_coverage.visits
        first_start.record_failed_opening(log)
        if isinstance(cluster, SimulatedCluster):
            try:
                keep_contents(folder.path, logs_of(cluster))
            except OSError as error:
                log.trouble(f"the contents of the logs could not be written: {error}")
    return crash_points


def _before_load(scenario: Scenario, cluster: Cluster, folder: RunFolder, log: RunLog) -> None:
    """Prepares the faults and, in a comparison, waits for the cluster of the other build."""
    plan = scenario.plan
    if isinstance(cluster, LiveCluster):
        cluster.prepare_faults({*log.families, *(fault.family for fault in log.schedule)})
    if plan.side and scenario.operations is None:
        here, there = (folder.path.parent / f".{side}-{plan.seed}" for side in SIDES)
        others = (here, there) if plan.side == SIDES[0] else (there, here)
        meet(*others, MEETING_SECONDS * plan.tempo)


def _choose_first_start(adapter: Adapter, log: RunLog, memory: SearchMemory | None) -> FirstStart:
    if log.plan.cluster not in OPENERS:
        return FirstStart()
    # If the adapter has another command for the first start, nobody knows which one is right after a crash.
    if memory is None or adapter.offer.first_start or "crash:kill" not in allowed_kinds(log.plan).get("crash", ()):
        return plan_first_start(log, None)
    return plan_first_start(log, memory.crash_points)


def _opened(
    scenario: Scenario,
    adapter: Adapter,
    folder: RunFolder,
    log: RunLog,
    progress: Watcher,
    first_start: FirstStart,
) -> Cluster:
    plan = scenario.plan
    if plan.cluster == "sim":
        return open_simulated(scenario, folder.path, progress.say)
    opener: Callable[..., Cluster] = OPENERS.get(plan.cluster) or partial(open_elsewhere, plan.at)
    return opener(
        node_ids=plan.node_ids,
        adapter=adapter,
        folder=folder.path,
        workers=plan.concurrency,
        say=progress.say,
        families=log.families,
        first_start=first_start,
    )


def _require_families(cluster: Cluster, log: RunLog) -> bool:
    """Returns whether the cluster can do all faults that the user has named, and records why not."""
    refusals = [refusal for family in log.families if (refusal := cluster.can(family))]
    for refusal in refusals:
        log.trouble(f"{refusal.fault} faults do not work here with --cluster {log.plan.cluster}: {refusal.reason}")
    return not refusals


def _fit_chaos(cluster: Cluster, log: RunLog, progress: Watcher, memory: SearchMemory | None) -> None:
    """Takes the faults that this machine cannot do out of chaos. A search plans others in their place."""
    # Compound faults are made of other families, so a search has to probe those too.
    families = log.families if memory is None else allowed_kinds(log.plan)
    refusals = [refusal for family in families if (refusal := cluster.can(family))]
    if not refusals:
        return
    for refusal in refusals:
        progress.say(f"chaos leaves out {refusal.fault} faults, which do not work here: {refusal.reason}")
    log.unavailable = tuple(refusal.fault for refusal in refusals)
    if memory is None:
        log.schedule = tuple(fault for fault in log.schedule if fault.family not in log.unavailable)
    else:
        log.schedule = plan_chaos(log.plan, memory, log.unavailable)
    log.families = tuple(sorted({fault.family for fault in log.schedule}))
    if not log.schedule:
        log.trouble("none of the faults of this run works here")


def _close(cluster: Cluster, log: RunLog) -> None:
    """Takes the cluster down, however often somebody asks for haste: nothing is left behind."""
    try:
        with held_back():
            if isinstance(cluster, LiveCluster):
                outputs = {name: node.output for name, node in cluster.nodes.items()}
                capture_logs(log, outputs, cluster.adapter.offer, cluster.now())
            cluster.close()
    except ClusterError as error:
        log.trouble(str(error))
    except KeyboardInterrupt:
        log.interrupted = True
