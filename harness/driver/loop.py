"""Runs the main loop of a test: starts operations and faults when they are due, and records all that comes back.

`run_all_test_phases` lists the phases of a run in order. The loop knows time only as the cluster's clock. Its parts
are:

| module | job |
|---|---|
| `loop_state.py` | the state that all parts share |
| `first_leader.py` | waiting for the first leader |
| `load_phases.py` | the baseline without faults, the load under faults, and the extension of a run |
| `recovery.py` | healing all faults, and waiting for the cluster to recover |
| `final_load.py` | going on with the load until the store serves as it did before |
| `overtime.py` | waiting beyond the recovery timeout |
| `known_waits.py` | skipping that wait for a failure that the search knows |
| `standstills.py` | giving up on a store that serves nothing |
| `final_reads.py` | reading every key at every node, and comparing the replicas |
| `examination.py` | the final reads after a violation |
| `final_phases.py` | what workloads do before and after the final reads |
| `final_restart.py` | restarting all nodes after the final reads, and reading again |
| `probes.py` | updates that are not part of the load |
| `polling.py` | waiting for the cluster, and dispatching its reports |
| `operations.py` | invoking operations and recording their completions |
| `home_visits.py` | sending updates to nodes that their clients have left |
| `fault_injection.py` | starting and ending faults, and recording their progress |
| `fault_timing.py` | delaying and prolonging faults for a slow store |
| `demands.py` | waiting until the store serves (`demanded_load.py`) and catches up (`catch_up.py`) |
| `sick_leaders.py` | making up for an outage under a sick leader |
| `failover_load.py` | sending only reads during some failovers |
| `evidence.py` | keeping updates away from what a fault may have destroyed |
| `inspection.py` | reading the changed keys (`changed_keys.py`) at nodes that have recovered |
| `promotion.py` | letting such a node lead, if only leaders serve reads |
| `follow_ups.py` | restarting a node after a rare effect |
| `node_events.py` | recording elections, exits and broken invariants |
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from msgspec.structs import replace

from splitbrain.harness.analysis.live_rules import SlumpDetector
from splitbrain.harness.cluster import Cluster, ClusterTiming
from splitbrain.harness.config.load_variation import list_disabled_requests_of_workload, list_flexible_workloads
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.spec import COMPARISON_SIDES
from splitbrain.harness.diagnosis.lowered import SkippedCheck
from splitbrain.harness.driver.client_error_tracker import ErrorTracker, PersistentAdapterError
from splitbrain.harness.driver.demanded_load import DemandedLoad
from splitbrain.harness.driver.demands import Demands
from splitbrain.harness.driver.evidence import FIRST_GUARDED_VERSION, EvidenceKeeper
from splitbrain.harness.driver.examination import empty_queues, examine_disagreements, examine_stopped_run
from splitbrain.harness.driver.failover_load import FailoverLoad
from splitbrain.harness.driver.fault_timing import FaultTiming
from splitbrain.harness.driver.final_load import run_final_load
from splitbrain.harness.driver.final_members import await_members
from splitbrain.harness.driver.final_phases import run_phases_after_final_reads, run_phases_before_final_reads
from splitbrain.harness.driver.final_reads import (
    await_convergence,
    begin_replica_comparison,
    compare_replicas,
    run_final_reads,
)
from splitbrain.harness.driver.final_restart import run_final_restart
from splitbrain.harness.driver.first_leader import await_first_leader
from splitbrain.harness.driver.inspection import Inspector
from splitbrain.harness.driver.load_phases import (
    extend_run_if_coverage_too_low,
    run_fault_free_baseline,
    run_load,
    run_load_until_fault_finishes,
)
from splitbrain.harness.driver.loop_state import LoopState
from splitbrain.harness.driver.node_events import REQUIRED_EVENT_KINDS, handle_node_event
from splitbrain.harness.driver.recorder import Recording
from splitbrain.harness.driver.recovery import check_recovery, heal_all_faults
from splitbrain.harness.driver.standstills import give_up_if_unavailable
from splitbrain.harness.driver.worker import Worker
from splitbrain.harness.faults.compound.catalog import makes_demands
from splitbrain.harness.faults.scheduling.triggers import FaultScheduler, warn_if_trigger_delay_too_short
from splitbrain.harness.outcome import Check
from splitbrain.harness.record.fault_history import find_nodes_with_unhealed_faults
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.search.read_only_failovers import is_read_only_failover
from splitbrain.harness.util.progress import ProgressReporter
from splitbrain.harness.util.units import MILLISECOND
from splitbrain.workloads.alternating_load import AlternatingLoad
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import GENERATOR_VERSION
from splitbrain.workloads.load import LONG_TIMEOUT_CLIENT_STRIDE, GeneratedLoad, Load, TimeoutSampler
from splitbrain.workloads.mix import WorkloadMix
from splitbrain.workloads.scripted_load import PlannedOp, ScriptedLoad
from splitbrain.workloads.timed_load import TimedLoad, choose_reserved_workers, divide_rate
from splitbrain.workloads.varied_load import VariedLoad

# The number of clients per node when the performance of two builds is compared. It is small because with more clients,
# the measured latency would be mostly queueing time.
COMPARISON_CLIENTS_PER_NODE = 2
STOPPED_BEFORE_REPLICAS = SkippedCheck(Check.REPLICAS, "the run stopped at its first violation")


def create_run_loop_state(
    plan: Plan,
    cluster: Cluster,
    recording: Recording,
    log: RunLog,
    progress: ProgressReporter,
    operations: Sequence[PlannedOp] | None = None,
    generator_version: int = GENERATOR_VERSION,
) -> LoopState:
    """Prepares a run. It replays `operations` if they are given, and otherwise generates them from the workloads."""
    timeouts = _create_timeout_sampler(plan, cluster.timing)
    is_replay = operations is not None
    load: Load
    mix = None
    if operations is None:
        mix = _create_mix(
            plan, [name for name in plan.workloads if not WORKLOADS[name].timer_seconds], generator_version
        )
        load = _create_generated_load(plan, mix, cluster.timing, timeouts, generator_version, log.times.faults_end_ns)
        if any(map(is_read_only_failover, log.schedule)):
            load = FailoverLoad(load, log, timeouts)
    else:
        load = ScriptedLoad(operations, timeouts)
    # A run that has tested too little by its planned end, for example because few operations succeeded, may continue
    # for up to twice its planned length. Three kinds of runs never get this extra time:
    # - A replay of recorded operations, because it must end when the recording does.
    # - A run with no fault-free period at its start (`--faults chaos`), because it is meant to be a quick search.
    # - A rerun of a run that got extra time, because its length already includes that time.
    may_extend = not is_replay and log.times.baseline_end_ns > 0 and not log.times.planned_faults_end_ns
    latest_end_ns = plan.end_ns * 2 if may_extend else plan.end_ns
    phase_types = dict.fromkeys(WORKLOADS[name].final_phase for name in plan.workloads)
    log.operations.has_answers = True
    slumps, demands = SlumpDetector(log), None
    if not log.capabilities.is_deterministic and (plan.varies_settings or any(map(makes_demands, log.schedule))):
        demands = Demands(log, DemandedLoad(load, mix, plan), slumps)
    inspector, evidence = Inspector(log, demands.load if demands else load), None
    if mix and generator_version >= FIRST_GUARDED_VERSION and not log.capabilities.is_deterministic:
        evidence, log.operations.keeps_evidence = EvidenceKeeper(log, mix, inspector), True
    return LoopState(
        plan=plan,
        cluster=cluster,
        recording=recording,
        log=log,
        progress=progress,
        client_nodes=plan.topology.client_nodes,
        workers=[Worker(number, plan.concurrency) for number in range(plan.concurrency)],
        idle_workers=list(range(plan.concurrency)),
        load=load,
        final_phases={phase_type: phase_type() for phase_type in phase_types},
        fault_scheduler=FaultScheduler(log.schedule, log.times.faults_end_ns),
        end_ns=plan.end_ns,
        latest_end_ns=latest_end_ns,
        error_tracker=ErrorTracker(log),
        fault_timing=FaultTiming(log, latest_end_ns, is_replay=is_replay, cluster_timing=cluster.timing),
        slumps=slumps,
        demands=demands,
        inspector=inspector if evidence or plan.inspects_nodes else None,
        evidence=evidence,
        mix=mix,
    )


def _create_timeout_sampler(plan: Plan, timing: ClusterTiming) -> TimeoutSampler:
    long_timeout_clients = range(0)
    if timing.has_long_timeout_clients:
        long_timeout_clients = range(0, plan.concurrency - LONG_TIMEOUT_CLIENT_STRIDE + 1, LONG_TIMEOUT_CLIENT_STRIDE)
    return TimeoutSampler(plan.seed, plan.operation_timeout_ms, plan.attempt_timeout_ms, long_timeout_clients)


def _create_mix(plan: Plan, names: Sequence[str], generator_version: int) -> WorkloadMix:
    disabled_requests = {name: list_disabled_requests_of_workload(plan, name) for name in names}
    workloads = [WORKLOADS[name] for name in names]
    flexible = [*list_flexible_workloads(plan), *(name for name in names if WORKLOADS[name].timer_seconds)]
    return WorkloadMix(workloads, plan.seed, generator_version, disabled_requests, flexible)


def _create_generated_load(
    plan: Plan,
    untimed_mix: WorkloadMix,
    timing: ClusterTiming,
    timeouts: TimeoutSampler,
    generator_version: int,
    faults_end_ns: int,
) -> Load:
    timed_mixes = {
        name: _create_mix(plan, [name], generator_version) for name in plan.workloads if WORKLOADS[name].timer_seconds
    }
    if not timed_mixes:
        return _create_paced_load(plan, untimed_mix, timing, timeouts, faults_end_ns)
    node_count = len(plan.topology.client_nodes)
    paced_load, reserved = None, range(0)
    others = [name for name in plan.workloads if name not in timed_mixes]
    timer_rate = sum(WORKLOADS[name].timer_rate for name in timed_mixes)
    key_scale, remaining_rate = divide_rate(plan.rate, timer_rate, has_others=bool(others))
    for mix in timed_mixes.values():
        mix.vary(key_scale=key_scale)
    if others:
        plan = replace(plan, rate=remaining_rate)
        reserved = choose_reserved_workers(max(0, plan.concurrency - node_count), node_count)
        paced_load = _create_paced_load(plan, untimed_mix, timing, timeouts, faults_end_ns, len(reserved))
    short_timeouts = TimeoutSampler(plan.seed, plan.operation_timeout_ms, plan.attempt_timeout_ms)
    return TimedLoad(timed_mixes, paced_load, reserved, node_count, short_timeouts, plan.seed)


def _create_paced_load(
    plan: Plan,
    mix: WorkloadMix,
    timing: ClusterTiming,
    timeouts: TimeoutSampler,
    faults_end_ns: int,
    reserved_workers: int = 0,
) -> Load:
    has_reads = any(WORKLOADS[name].is_read(f, ()) for name in plan.workloads for f in WORKLOADS[name].kinds)
    read_only_clients = range(0)
    node_count = len(plan.topology.client_nodes)
    if timing.has_read_only_clients and has_reads and plan.concurrency >= 2 * node_count:
        # Give each node one client that only reads. Clients are assigned to nodes round-robin, so the last `node_count`
        # clients cover every node once.
        read_only_clients = range(plan.concurrency - node_count, plan.concurrency)
    load = GeneratedLoad(mix, timeouts, plan.rate, plan.seed, plan.concurrency, read_only_clients)
    if plan.load_periods:
        return VariedLoad(load, mix, plan.load_periods, plan.concurrency - reserved_workers, faults_end_ns)
    if not plan.side:
        return load
    # This is one of two simultaneous runs that compare the speed of two builds of the store. Before the first fault,
    # the two runs take turns at sending operations as fast as they can, so that they do not compete for the CPU.
    closed_loop_load = GeneratedLoad(mix, timeouts, 0, plan.seed, plan.concurrency)
    return AlternatingLoad(
        closed_loop_load,
        load,
        plan.seed,
        first=plan.side == COMPARISON_SIDES[0],
        until=plan.baseline_ns,
        clients=range(min(plan.concurrency, COMPARISON_CLIENTS_PER_NODE * node_count)),
        short=plan.turn_ms * MILLISECOND,
    )


def run_all_test_phases(loop: LoopState) -> None:
    """Runs all phases of a test, from the first election to the final reads.

    Raises `ClusterError` if no first leader is elected and the cause could be the machine or the adapter.
    """
    if warning := warn_if_trigger_delay_too_short(loop.log.schedule, loop.cluster.event_latency_ns):
        loop.progress.print_message(warning)
    _connect_demands(loop)
    try:
        if not _start_run(loop):
            return
        run_fault_free_baseline(loop)
        run_load(loop, until_ns=loop.end_ns)
        run_load_until_fault_finishes(loop)
        extend_run_if_coverage_too_low(loop)
        loop.log.times.load_end_ns = loop.elapsed_ns()
        _end_demands(loop)
        heal_all_faults(loop)
        if loop.log.ending.stopped_at_violation:
            _begin_final_phase(loop)
            examine_stopped_run(loop)
            loop.log.skipped_checks += [STOPPED_BEFORE_REPLICAS] if loop.read_replica else []
            return
        run_final_load(loop)
        give_up_if_unavailable(loop)
        overdue_nodes = await_convergence(loop)
        run_phases_before_final_reads(loop)
        _begin_final_phase(loop)
        if check_recovery(loop):
            run_final_reads(loop, loop.list_final_ops(), overdue_nodes)
            final_results = loop.convergence_results or {}
            examine_disagreements(loop)
            run_phases_after_final_reads(loop)
            compare_replicas(loop)
            if not loop.log.capabilities.is_deterministic:
                empty_queues(loop)  # Empty queues would make any replicas equal.
            await_members(loop)
            run_final_restart(loop, final_results)
        loop.log.ending.completed = True
    except PersistentAdapterError:
        return
    finally:
        _end_demands(loop)
        loop.recording.close()


def _connect_demands(loop: LoopState) -> None:
    if demands := loop.demands:
        demands.reply, demands.print_message = loop.reply_to_demand, loop.progress.print_message
        demands.now_ns = loop.elapsed_ns
        if loop.read_replica:
            demands.compare_replicas = partial(begin_replica_comparison, loop, circumstance="no client wrote")


def _end_demands(loop: LoopState) -> None:
    if loop.demands:
        loop.demands.finish()


def _begin_final_phase(loop: LoopState) -> None:
    loop.is_final_phase = True
    loop.unhealed_nodes = find_nodes_with_unhealed_faults(loop.log, loop.unrecovered_faults)
    if loop.introspection is None:
        loop.convergence_results = {}


def _start_run(loop: LoopState) -> bool:
    """Waits for the first leader, and starts the clock of the run. Returns False if no leader was elected."""
    loop.cluster.subscribe(REQUIRED_EVENT_KINDS | loop.recording.event_kinds | loop.fault_scheduler.awaited_event_kinds)
    if loop.plan.has_leader:
        loop.progress.print_message("waiting for the first leader")
    has_crashed = any(attempt.fired_at for attempt in loop.log.faults.crash_visits)
    early_events, error = await_first_leader(loop.cluster, loop.plan, loop.log.max_outage_ns if has_crashed else 0)
    loop.before_load()
    loop.start_ns = loop.log.times.start_ns = loop.cluster.now()
    # Record the events from the first election. This could not be done earlier, because event times are stored relative
    # to the run's start time, which has only just been set.
    for event in early_events:
        handle_node_event(loop, event)
    if error is None:
        return True
    if loop.introspection is None:
        raise error  # With real nodes, the cause could also be a slow machine or a wrong adapter.
    loop.log.recovery.stuck_step = "election", error.symptom
    return False
