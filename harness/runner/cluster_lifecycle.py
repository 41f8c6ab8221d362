"""Tests the adapter before a run, and then starts the cluster, runs the test on it, and shuts it down.

A cluster that does not come up is recorded for the analysis, since the store may be the reason. Any other failure in
these steps is an infrastructure error. The history until then is still analyzed, because it may contain a violation.
"""

from __future__ import annotations

import copy
import logging
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from splitbrain.harness.adapter_check.result_cache import check_adapter_unless_cached
from splitbrain.harness.adapters.api import LINEARIZABLE
from splitbrain.harness.adapters.catalog import PreparedAdapter
from splitbrain.harness.adapters.declarations.consistency_levels import get_required_consistency_model
from splitbrain.harness.analysis.consistency import list_model_guarantees
from splitbrain.harness.analysis.durability import list_faults_ruled_out_by_io_uring, make_untested_fault_finding
from splitbrain.harness.cluster import Cluster, ClusterError, StartupError, UnsupportedFault
from splitbrain.harness.clusters.budget import read_users_budget
from splitbrain.harness.clusters.capacity_monitor import StoreFullError
from splitbrain.harness.clusters.first_start import FirstStart, plan_crash_during_first_boot
from splitbrain.harness.clusters.host_monitor import HostMonitor
from splitbrain.harness.config.open_file_limit import ensure_open_file_limit_suffices
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.spec import ADAPTER_CHECK_SKIPPED_WARNING, CHAOS, COMPARISON_SIDES
from splitbrain.harness.config.user_workloads import find_traceback_location_in_files
from splitbrain.harness.disk.crash_point_coverage import CoverageRecord
from splitbrain.harness.driver.loop import create_run_loop_state
from splitbrain.harness.driver.recorder import FolderRecording
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.driver.streaming_check import CheckerProcess, StreamingChecks
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import find_write_fault_ids, parse_fault_type_from_name
from splitbrain.harness.record.fault_history import encode_fault_step
from splitbrain.harness.record.overruns import OverrunError
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.record.subjects import MIN_STALL_NS
from splitbrain.harness.run_dir import ResultsWriteError, RunFolder, is_disk_nearly_full
from splitbrain.harness.runner.cluster_session import ClusterSession, SessionInputs
from splitbrain.harness.runner.control_start import judge_failed_first_start
from splitbrain.harness.runner.external_session import ExternalSession, record_full_store
from splitbrain.harness.runner.late_exits import record_late_exits
from splitbrain.harness.runner.node_assertions import record_assertions
from splitbrain.harness.runner.real_cluster_session import (
    CLUSTER_OPENERS,
    choose_cluster_start_function,
    start_local_or_docker_cluster,
)
from splitbrain.harness.search.allowed_faults import allowed_variants_by_fault_type, list_avoided_fault_types
from splitbrain.harness.search.chaos_planner import plan_chaos_schedule
from splitbrain.harness.search.follow_ups import prepare_follow_ups
from splitbrain.harness.search.history import SearchHistory
from splitbrain.harness.util.build_blame import get_build_blame
from splitbrain.harness.util.progress import ProgressReporter
from splitbrain.harness.util.signals import defer_interrupts
from splitbrain.harness.util.threads import wait_at_file_barrier
from splitbrain.workloads.invariant_checker import INVARIANTS_HOLD


def _start_simulated_cluster(inputs: SessionInputs) -> ClusterSession:
    from splitbrain.harness.runner.simulated_cluster_session import SimulatedClusterSession  # It is slow to import.

    return SimulatedClusterSession(inputs)


SESSION_OPENERS: dict[str, Callable[[SessionInputs], ClusterSession]] = {
    "local": start_local_or_docker_cluster,
    "docker": start_local_or_docker_cluster,
    "sim": _start_simulated_cluster,
}
"""Maps a value of `--cluster` to the function that starts such a cluster.

For a value that is not listed here, Splitbrain connects to an external cluster instead of starting one.
"""

# Two versions of a store can be compared by testing them in two simultaneous runs. Each run waits at most this long for
# the other run's cluster to start.
OTHER_BUILD_STARTUP_TIMEOUT_SECONDS = 30.0

logger = logging.getLogger("splitbrain")


def check_adapter(adapter: PreparedAdapter, log: RunLog, progress: ProgressReporter) -> dict[str, Any] | None:
    """Tests that a user's adapter works correctly, and records each problem in `log` as an infrastructure error.

    Returns a summary of the test, which is stored in run.json. Returns None if there was no test. Adapters that come
    with Splitbrain are not tested, and neither are adapters for a cluster that the user is already running.

    Raises `ClusterError` if this machine does not allow enough open files for the run.
    """
    plan = log.plan
    ensure_open_file_limit_suffices(plan)
    read_users_budget()  # A wrong value is refused before anything starts.
    if adapter.failed_probe:
        _record_run_error(log, None, adapter.failed_probe)
        return None
    if plan.skip_adapter_check:
        progress.print_message(ADAPTER_CHECK_SKIPPED_WARNING)
        return {"skipped": True, "checks": 0, "notes": [], "warnings": [ADAPTER_CHECK_SKIPPED_WARNING], "seconds": 0.0}
    if plan.cluster not in CLUSTER_OPENERS:
        return None
    monitor = HostMonitor()
    try:
        open_cluster = choose_cluster_start_function(plan.cluster, adapter)
        result = check_adapter_unless_cached(adapter, open_cluster, progress.print_message, plan.nodes)
    except ClusterError as error:
        _record_run_error(log, None, error)
        return None
    finally:
        shortages = monitor.close()
        if log.nodes.startup_failure:
            log.machine.shortages = [(0, kind) for _, kind in shortages]
    if result is None:
        return None
    for finding in result.findings:
        log.add_infrastructure_error(
            f"the adapter is wrong: {finding.message}; see {result.log_folder} for what its nodes and clients wrote."
            " If the check is mistaken, `run --skip-adapter-check` overrules it"
        )
    if result.findings:
        log.nodes.startup_failure = (
            "no cluster was started; if the adapter has passed its check before, suspect the store"
        )
    return result.metadata


def run_scenario_on_cluster(
    scenario: Scenario,
    adapter: PreparedAdapter,
    folder: RunFolder,
    log: RunLog,
    progress: ProgressReporter,
    search_history: SearchHistory | None = None,
) -> CoverageRecord:
    """Starts the cluster, runs the clients and the faults, and shuts the cluster down. Records the run in `log`.

    `search_history`, if given, says which faults earlier runs have tried.

    Returns a record of the store's file system calls, from which later runs choose where to crash a node.
    """
    plan = scenario.plan
    session: ClusterSession | None = None
    streaming_checks: StreamingChecks | None = None
    first_start = FirstStart()
    crash_points = CoverageRecord() if search_history is None else copy.deepcopy(search_history.crash_points)
    open_session = SESSION_OPENERS.get(plan.cluster, ExternalSession)
    fault_types = {*log.faults.types, *_list_possible_fault_types(log, search_history)}
    failed_start: str | None = None
    checker = CheckerProcess() if plan.stop_at_violation or log.expected.stops_at_anomaly else None
    monitor = HostMonitor()
    try:
        first_start = _plan_first_start_crash(adapter, log, search_history)
        first_start.crash_coverage.resume_from(crash_points, plan.seed, plan.spared_crashes.points)
        first_start.is_write_fault_ahead = partial(_is_write_fault_ahead, log)
        session = open_session(SessionInputs(scenario, adapter, folder.path, log, progress, first_start, fault_types))
        log.faults.crash_visits = first_start.crash_coverage.attempts
        cluster = session.cluster
        if CHAOS in plan.faults:
            _drop_unsupported_chaos_faults(cluster, log, progress, search_history)
        first_start.add_to_schedule(log)
        if CHAOS in plan.faults or _check_requested_faults_are_supported(cluster, log):
            loop = create_run_loop_state(
                plan, cluster, FolderRecording(folder), log, progress, scenario.operations, scenario.generator_version
            )
            loop.before_load = partial(_prepare_for_load, scenario, session, folder)
            loop.may_add_faults = search_history is not None
            if checker:
                streaming_checks = _start_streaming_checks(plan, folder, log.expected.marked_signatures, checker)
                loop.has_found_violation = streaming_checks.has_found_violation
            session.run_test(loop)
    except KeyboardInterrupt:
        log.ending.interrupted = True
        progress.print_message("interrupted: ending the faults, stopping the cluster, and checking the history so far")
    except Exception as error:  # noqa: BLE001 - the history so far must be analyzed, whatever has failed
        if isinstance(error, StartupError) and error.is_lasting and first_start.describe_crash():
            failed_start = error.symptom
        else:
            _record_run_error(log, folder.path, error)
    finally:
        log.machine.was_disk_full = is_disk_nearly_full(folder.path)  # Closing the cluster frees space.
        _end_streaming_checks(streaming_checks, checker, progress)
        ended_ns = time.monotonic_ns()
        if session is not None:
            _close_cluster(session, log)
        log.faults.crash_visits = first_start.crash_coverage.attempts
        _record_failed_opening(first_start, log, folder)
        if session is not None:
            session.record_state_after_shutdown()
        record_assertions(log, folder.path)
        _record_shortages(log, monitor, session, ended_ns)
    if failed_start and not log.ending.interrupted:
        inputs = SessionInputs(scenario, adapter, folder.path, log, progress, first_start, fault_types)
        judge_failed_first_start(inputs, open_session, failed_start)
    return crash_points


def _record_failed_opening(first_start: FirstStart, log: RunLog, folder: RunFolder) -> None:
    """The loop writes faults.jsonl, but none has run if the cluster did not come up after a crash."""
    written = len(log.faults.steps)
    first_start.record_failed_opening(log)
    with suppress(OSError, ResultsWriteError):  # The run log has the steps too, and the verdict needs only that.
        for step in log.faults.steps[written:]:
            folder.append_json_line("faults.jsonl", encode_fault_step(log, step))


def _record_shortages(log: RunLog, monitor: HostMonitor, session: ClusterSession | None, ended_ns: int) -> None:
    """Only the stalls between the start of the load and `ended_ns` can have failed a request."""
    shortages, machine = monitor.close(), log.machine
    if log.capabilities.is_deterministic:
        return
    start_ns = time.monotonic_ns() - (session.cluster.now() - log.times.start_ns if session else 0)
    machine.shortages = [(at_ns - start_ns, kind) for at_ns, kind in shortages]
    stalls = [(since - start_ns, until - start_ns) for since, until in monitor.stalls if start_ns < until <= ended_ns]
    machine.worst_stall_ns = max((until - since for since, until in stalls), default=0)
    machine.stalls = [(since, until) for since, until in stalls if until - since >= MIN_STALL_NS]


def _record_run_error(log: RunLog, folder: Path | None, error: Exception) -> None:
    """Records an exception that has ended a run, or the adapter check before the run has a folder."""
    if isinstance(error, StartupError):
        log.nodes.startup_failure = str(error)
        record_late_exits(log, folder, error.exits)
    elif isinstance(error, StoreFullError):
        record_full_store(log, error)
    elif isinstance(error, OverrunError):
        log.machine.overrun = error.overrun
    elif isinstance(error, ClusterError):
        log.add_infrastructure_error(str(error), get_build_blame(error))
    elif isinstance(error, OSError):
        log.add_infrastructure_error(f"the run could not continue: {error}")
    else:
        logger.error("the run was ended by an error", exc_info=error)
        location = find_traceback_location_in_files(log.plan.workload_files, error)
        source = f"the workload failed ({location})" if location else "internal error"
        log.add_infrastructure_error(f"{source}: {type(error).__name__}: {error}")


def _plan_first_start_crash(adapter: PreparedAdapter, log: RunLog, search_history: SearchHistory | None) -> FirstStart:
    """Decides whether the harness should crash a node while that node is starting for the very first time."""
    if log.plan.cluster not in CLUSTER_OPENERS:
        return FirstStart()
    # The harness may decide on its own to crash a node during the node's very first start. It does not do so for these
    # stores, unless the fault schedule explicitly asks for it:
    # - A store with different commands for the first start and for restarts. It would be unclear which command to run
    #   after the crash.
    # - A store with several kinds of node, such as an app and its database. These nodes wait for each other when they
    #   first start, so one crash could block all of them.
    # - A store whose adapter says that it needs an operator after such a crash.
    capabilities = adapter.capabilities
    is_spared = capabilities.uses_first_start or log.plan.roles or not capabilities.survives_first_start_crash
    if search_history is None or is_spared or log.plan.spared_crashes.first_start:
        return plan_crash_during_first_boot(log, None)
    allowed = allowed_variants_by_fault_type(log.plan, list_avoided_fault_types(log.plan))
    may_crash_nodes = "crash:kill" in allowed.get("crash", ())
    return plan_crash_during_first_boot(log, search_history.crash_points if may_crash_nodes else None)


def _list_possible_fault_types(log: RunLog, search_history: SearchHistory | None) -> tuple[str, ...]:
    """A search may plan again once the cluster runs, and then use types that its first schedule lacked."""
    return log.faults.types if search_history is None else tuple(allowed_variants_by_fault_type(log.plan))


def _find_unsupported_faults(cluster: Cluster, fault_types: Iterable[str]) -> list[UnsupportedFault]:
    return [unsupported for name in fault_types if (unsupported := cluster.check_fault_support(name))]


def _check_requested_faults_are_supported(cluster: Cluster, log: RunLog) -> bool:
    """Returns whether the cluster can inject all requested fault types. If not, records the reasons in `log`."""
    if ruled_out := list_faults_ruled_out_by_io_uring(log, log.faults.types):
        log.findings += map(make_untested_fault_finding, ruled_out)
        return False
    unsupported_faults = _find_unsupported_faults(cluster, log.faults.types)
    for unsupported in unsupported_faults:
        log.add_infrastructure_error(
            f"{unsupported.fault} faults do not work here with --cluster {log.plan.cluster}: {unsupported.reason}"
        )
    return not unsupported_faults


def _is_write_fault_ahead(log: RunLog) -> bool:
    past = {step.fault for step in log.faults.steps if step.phase in {FaultPhase.INSTALLED, FaultPhase.NOT_REACHED}}
    return bool(find_write_fault_ids(log.schedule) - past)


def _drop_unsupported_chaos_faults(
    cluster: Cluster, log: RunLog, progress: ProgressReporter, search_history: SearchHistory | None
) -> None:
    """Makes sure that a randomly generated schedule has only faults that work on this machine.

    Without `search_history` (the record of faults that earlier runs tried), the unsupported faults are simply removed.
    With it, a new schedule is planned from the supported fault types.
    """
    fault_types = _list_possible_fault_types(log, search_history)
    unsupported_faults = list_faults_ruled_out_by_io_uring(log, fault_types)
    named_types = set(map(parse_fault_type_from_name, log.plan.faults))
    log.findings += [make_untested_fault_finding(fault) for fault in unsupported_faults if fault.fault in named_types]
    unsupported_faults += _find_unsupported_faults(cluster, fault_types)
    if not unsupported_faults:
        return
    for unsupported in unsupported_faults:
        if unsupported.is_inapplicable:
            log.faults.inapplicable_types.append(unsupported.fault)
        else:
            progress.print_message(
                f"chaos leaves out {unsupported.fault} faults, which do not work here: {unsupported.reason}"
            )
    unsupported_types = {unsupported.fault: unsupported.reason for unsupported in unsupported_faults}
    faults = log.schedule
    if search_history is not None:
        faults = plan_chaos_schedule(log.plan, search_history, unsupported_types)
        faults = prepare_follow_ups(log.plan, faults, unsupported_types)
    log.replace_schedule(faults, unsupported_types)
    if not log.schedule:
        log.add_infrastructure_error("none of the faults of this run works here")


def _start_streaming_checks(
    plan: Plan, folder: RunFolder, marked: tuple[str, ...], process: CheckerProcess
) -> StreamingChecks:
    # While the run is in progress, check only the guarantees that must hold at all times, such as linearizability.
    # Under weaker consistency, a stale read may be legal during faults, so it is no reason to stop the run.
    always_required = {LINEARIZABLE, INVARIANTS_HOLD, *list_model_guarantees()}
    workloads = [
        name for name in plan.workloads if get_required_consistency_model(name, plan.promises) in always_required
    ]
    return StreamingChecks(folder.path / "history.jsonl", workloads, () if plan.stop_at_violation else marked, process)


def _end_streaming_checks(
    checks: StreamingChecks | None, process: CheckerProcess | None, progress: ProgressReporter
) -> None:
    """There is a process without checks if the cluster has not started."""
    for workload in checks.close() if checks else ():
        progress.print_message(f"{workload} was not checked during the run, since the live check ended early")
    if process:
        process.close()


def _prepare_for_load(scenario: Scenario, session: ClusterSession, folder: RunFolder) -> None:
    """Sets up whatever the run's faults need, just before the clients start.

    When two builds of a store are compared in simultaneous runs, this also waits until the other run is ready.
    """
    plan = scenario.plan
    session.prepare_faults()
    if plan.side and scenario.operations is None:
        (other_side,) = (side for side in COMPARISON_SIDES if side != plan.side)
        own_file, other_file = (folder.path.parent / f".{side}-{plan.seed}" for side in (plan.side, other_side))
        wait_at_file_barrier(own_file, other_file, OTHER_BUILD_STARTUP_TIMEOUT_SECONDS * plan.time_scale)


def _close_cluster(session: ClusterSession, log: RunLog) -> None:
    """Shuts the cluster down. Ctrl-C is deferred until that is done, so that no process or container is left behind."""
    try:
        with defer_interrupts():
            session.record_state_before_shutdown()
            session.cluster.close()
    except ClusterError as error:
        log.add_infrastructure_error(str(error))
    except KeyboardInterrupt:
        log.ending.interrupted = True
