"""Checks the adapter of a run, opens its cluster and drives it. Whatever fails becomes trouble in the run's log: what was recorded until then is judged all the same."""

from __future__ import annotations

import copy
import logging
from collections.abc import Callable
from functools import partial
from typing import Any

from splitbrain.harness.adapter_check.result_cache import check_if_needed
from splitbrain.harness.adapter_check.run_checks import ClusterOpener
from splitbrain.harness.adapters.builtin.log_dump import write_log_dump
from splitbrain.harness.adapters.catalog import PreparedAdapter
from splitbrain.harness.analysis.consistency import LINEARIZABLE, promised_consistency
from splitbrain.harness.analysis.node_logs import capture_logs
from splitbrain.harness.analysis.run_log import RunLog
from splitbrain.harness.analysis.streaming_check import StreamingChecks
from splitbrain.harness.cluster import Cluster, ClusterError
from splitbrain.harness.clusters.docker_cluster import open_docker_cluster
from splitbrain.harness.clusters.external_cluster import open_external_cluster
from splitbrain.harness.clusters.first_start_crash import FirstStart, plan_first_start
from splitbrain.harness.clusters.local_cluster import open_local_cluster
from splitbrain.harness.clusters.real_cluster import RealCluster
from splitbrain.harness.config.fd_budget import require_file_descriptors
from splitbrain.harness.config.plan import ADAPTER_CHECK_SKIPPED_WARNING, CHAOS, COMPARISON_SIDES
from splitbrain.harness.config.user_workloads import locate_error_in_files
from splitbrain.harness.disk.crash_coverage import CoverageRecord
from splitbrain.harness.driver.loop import create_loop, run_loop
from splitbrain.harness.driver.recorder import FolderRecording
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.run_dir import RunFolder
from splitbrain.harness.search.fault_kinds import allowed_fault_kinds
from splitbrain.harness.search.memory import SearchMemory
from splitbrain.harness.search.planner import plan_chaos
from splitbrain.harness.sim.cluster import SimulatedCluster
from splitbrain.harness.sim.run import drive_simulated
from splitbrain.harness.sim.setup import collect_raft_logs, open_simulated_cluster
from splitbrain.harness.util.progress import ProgressReporter
from splitbrain.harness.util.signals import defer_interrupts
from splitbrain.harness.util.threads import wait_at_file_barrier

CLUSTER_OPENERS: dict[str, ClusterOpener] = {"local": open_local_cluster, "docker": open_docker_cluster}
"""Those that start nodes."""

MEETING_SECONDS = 30.0  # in a comparison, for the cluster of the other build to come up

log_of_ours = logging.getLogger("splitbrain")


def check_adapter(adapter: PreparedAdapter, log: RunLog, progress: ProgressReporter) -> dict[str, Any] | None:
    """Runs the adapter check, and records in `log` why the adapter is refused, if it is.

    Returns the entry for run.json, or None if the adapter is a shipped one or its nodes run already. Raises
    `ClusterError` if this machine does not allow enough open files for the run.
    """
    plan = log.plan
    require_file_descriptors(plan)
    if plan.skip_adapter_check:
        progress.print_message(ADAPTER_CHECK_SKIPPED_WARNING)
        return {"skipped": True, "checks": 0, "notes": [], "warnings": [ADAPTER_CHECK_SKIPPED_WARNING], "seconds": 0.0}
    if plan.cluster not in CLUSTER_OPENERS:
        return None
    try:
        result = check_if_needed(adapter, CLUSTER_OPENERS[plan.cluster], progress.print_message, plan.nodes)
    except ClusterError as error:
        log.add_infrastructure_error(str(error))
        return None
    if result is None:
        return None
    for finding in result.findings:
        log.add_infrastructure_error(
            f"the adapter is wrong: {finding.message}; see {result.log_folder} for what its nodes and clients wrote."
            " If the check is mistaken, `run --skip-adapter-check` overrules it"
        )
    return result.metadata


def drive_scenario(
    scenario: Scenario,
    adapter: PreparedAdapter,
    folder: RunFolder,
    log: RunLog,
    progress: ProgressReporter,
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
            loop = create_loop(scenario.plan, cluster, FolderRecording(folder), log, progress, scenario.operations)
            loop.before_load = partial(_before_load, scenario, cluster, folder, log)
            if scenario.plan.stop_at_violation:
                # Where answers may be old until all faults are over, nothing is proved before.
                strict = [
                    name for name in log.plan.workloads if promised_consistency(name, log.plan.promises) == LINEARIZABLE
                ]
                live_checks = StreamingChecks(folder.path / "history.jsonl", strict)
                loop.has_found_violation = live_checks.proved
            if isinstance(cluster, SimulatedCluster):
                drive_simulated(loop, cluster, scenario)
            else:
                if isinstance(cluster, RealCluster):
                    cluster.enable_automatic_restarts()
                    if cluster.context.admin.has_local_state:
                        loop.read_state = cluster.context.admin.fetch_local_state
                run_loop(loop)
    except ClusterError as error:
        log.add_infrastructure_error(str(error))
    except OSError as error:
        log.add_infrastructure_error(f"the run could not continue: {error}")
    except Exception as error:  # what was recorded until now is judged all the same
        log_of_ours.exception("the run was ended by an error")
        place = locate_error_in_files(scenario.plan.workload_files, error)
        whose = f"the workload failed ({place})" if place else "internal error"
        log.add_infrastructure_error(f"{whose}: {type(error).__name__}: {error}")
    except KeyboardInterrupt:
        log.interrupted = True
        progress.print_message("interrupted: ending the faults, stopping the cluster, and checking the history so far")
    finally:
        for name in live_checks.close() if live_checks is not None else ():
            progress.print_message(f"{name} was not checked during the run, since the live check ended early")
        if cluster is not None:
            _close(cluster, log)
        if isinstance(cluster, RealCluster):
            log.restarts = sum(max(0, node.start_count - 1) for node in cluster.nodes.values())
        log.crash_visits = first_start.crash_coverage.attempts
        first_start.record_failed_opening(log)
        if isinstance(cluster, SimulatedCluster):
            try:
                write_log_dump(folder.path, collect_raft_logs(cluster))
            except OSError as error:
                log.add_infrastructure_error(f"the contents of the logs could not be written: {error}")
    return crash_points


def _before_load(scenario: Scenario, cluster: Cluster, folder: RunFolder, log: RunLog) -> None:
    """Prepares the faults and, in a comparison, waits for the cluster of the other build."""
    plan = scenario.plan
    if isinstance(cluster, RealCluster):
        cluster.prepare_faults({*log.fault_types, *(fault.family for fault in log.schedule)})
    if plan.side and scenario.operations is None:
        here, there = (folder.path.parent / f".{side}-{plan.seed}" for side in COMPARISON_SIDES)
        others = (here, there) if plan.side == COMPARISON_SIDES[0] else (there, here)
        wait_at_file_barrier(*others, MEETING_SECONDS * plan.time_scale)


def _choose_first_start(adapter: PreparedAdapter, log: RunLog, memory: SearchMemory | None) -> FirstStart:
    if log.plan.cluster not in CLUSTER_OPENERS:
        return FirstStart()
    # If the adapter has another command for the first start, nobody knows which one is right after a crash.
    if (
        memory is None
        or adapter.capabilities.uses_first_start
        or "crash:kill" not in allowed_fault_kinds(log.plan).get("crash", ())
    ):
        return plan_first_start(log, None)
    return plan_first_start(log, memory.crash_points)


def _opened(
    scenario: Scenario,
    adapter: PreparedAdapter,
    folder: RunFolder,
    log: RunLog,
    progress: ProgressReporter,
    first_start: FirstStart,
) -> Cluster:
    plan = scenario.plan
    if plan.cluster == "sim":
        return open_simulated_cluster(scenario, folder.path, progress.print_message)
    opener: Callable[..., Cluster] = CLUSTER_OPENERS.get(plan.cluster) or partial(open_external_cluster, plan.at)
    return opener(
        node_ids=plan.node_ids,
        adapter=adapter,
        folder=folder.path,
        workers=plan.concurrency,
        say=progress.print_message,
        families=log.fault_types,
        first_start=first_start,
    )


def _require_families(cluster: Cluster, log: RunLog) -> bool:
    """Returns whether the cluster can do all faults that the user has named, and records why not."""
    refusals = [refusal for family in log.fault_types if (refusal := cluster.check_fault_support(family))]
    for refusal in refusals:
        log.add_infrastructure_error(
            f"{refusal.fault} faults do not work here with --cluster {log.plan.cluster}: {refusal.reason}"
        )
    return not refusals


def _fit_chaos(cluster: Cluster, log: RunLog, progress: ProgressReporter, memory: SearchMemory | None) -> None:
    """Takes the faults that this machine cannot do out of chaos. A search plans others in their place."""
    # Compound faults are made of other families, so a search has to probe those too.
    families = log.fault_types if memory is None else allowed_fault_kinds(log.plan)
    refusals = [refusal for family in families if (refusal := cluster.check_fault_support(family))]
    if not refusals:
        return
    for refusal in refusals:
        progress.print_message(f"chaos leaves out {refusal.fault} faults, which do not work here: {refusal.reason}")
    log.unsupported_fault_types = tuple(refusal.fault for refusal in refusals)
    if memory is None:
        log.schedule = tuple(fault for fault in log.schedule if fault.family not in log.unsupported_fault_types)
    else:
        log.schedule = plan_chaos(log.plan, memory, log.unsupported_fault_types)
    log.fault_types = tuple(sorted({fault.family for fault in log.schedule}))
    if not log.schedule:
        log.add_infrastructure_error("none of the faults of this run works here")


def _close(cluster: Cluster, log: RunLog) -> None:
    """Takes the cluster down, however often somebody asks for haste: nothing is left behind."""
    try:
        with defer_interrupts():
            if isinstance(cluster, RealCluster):
                outputs = {name: node.output for name, node in cluster.nodes.items()}
                capture_logs(log, outputs, cluster.adapter.capabilities, cluster.now())
            cluster.close()
    except ClusterError as error:
        log.add_infrastructure_error(str(error))
    except KeyboardInterrupt:
        log.interrupted = True
