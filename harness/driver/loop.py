"""The loop of a run: starts operations and faults at their times, and records everything that comes back.

Phases: calibrate (load, no faults), faults, heal, final reads of every key, with some at every node. Where a workload only asks that nodes
agree in the end, they get the time for recovery to do so before the final reads. Simulated nodes can be inspected, so
after the heal they must also elect a leader, commit an update of the loop's own and reach the same state, each within
`recovery_seconds`; the failure names the step that did not happen (`election`, `commit`, `converge`, `reads`). The loop knows time only
as the cluster's clock.

On real nodes, faults are held back and prolonged to suit the store's pace (`harness/analysis/fault_timing.py`).

If a pass still lacks something that more time can bring, the run continues, at most as long again: the calibration lasts longer, or
further faults follow the planned ones. Recorded operations and chaos end with their plan,
or with the exclusive fault that is active then.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from typing import Any

import msgspec

from splitbrain.harness.adapters.catalog import BUILTIN
from splitbrain.harness.adapters.return_values import UNACKNOWLEDGED
from splitbrain.harness.analysis.consistency import LINEARIZABLE, SESSION_CONSISTENCY_LEVELS, promised_consistency
from splitbrain.harness.analysis.error_tracker import ErrorTracker
from splitbrain.harness.analysis.failover import leader_absence
from splitbrain.harness.analysis.fault_timing import FaultTiming
from splitbrain.harness.analysis.findings import Finding
from splitbrain.harness.analysis.node_exits import record_exit
from splitbrain.harness.analysis.pass_criteria import PassCriterion, unmet_attainable_criteria, unmet_baseline_criteria
from splitbrain.harness.analysis.replica_comparison import ReadState, ReplicaComparison, comparable_nodes
from splitbrain.harness.analysis.run_log import (
    RunLog,
    describe_fault_as_run,
    has_live_leader,
    is_responsive,
    unhealed_nodes,
)
from splitbrain.harness.cluster import (
    FINAL_PHASES,
    LEADER_POLL_FAILED,
    NANOSECONDS,
    Cluster,
    ClusterError,
    Completion,
    Fault,
    FaultProgress,
    Introspection,
    NodeEvent,
    OperationAttempt,
)
from splitbrain.harness.config.plan import COMPARISON_SIDES, Plan
from splitbrain.harness.driver.recorder import Recording
from splitbrain.harness.driver.worker import Worker, build_request, classify_completion
from splitbrain.harness.faults.catalog import FAULT_TYPES, NODE_KILLING_TYPES, schedule_policy_for
from splitbrain.harness.faults.schedule import generate_extra_fault, postpone_faults, with_chosen_parameters
from splitbrain.harness.faults.triggers import (
    EndFault,
    FaultScheduler,
    MissedFault,
    SchedulerAction,
    StartFault,
    trigger_latency_warning,
)
from splitbrain.harness.util.progress import ProgressReporter
from splitbrain.harness.util.text import format_count
from splitbrain.workloads.arrivals import LONG_TIMEOUT_CLIENT_STRIDE, GeneratedLoad, Invocation, Load, TimeoutSampler
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import ASKED_BY_ANYBODY, DRAIN, Op, is_read
from splitbrain.workloads.mix import WorkloadMix
from splitbrain.workloads.scripted import PlannedOp, ScriptedLoad
from splitbrain.workloads.turns import AlternatingLoad

MILLISECOND = 1_000_000
FIRST_LEADER_TIMEOUT_SECONDS = 10.0  # how long a fresh cluster may take to elect its first leader
CLIENTS_IN_TURN = 2  # for each node: what is compared is the store, not how long clients stand in line
FINAL_ATTEMPT_MS = 1000
STUCK = 2 * NANOSECONDS  # without an answer after a further fault
AGAIN = NANOSECONDS // 10  # before final reads are asked once more, or nodes looked into
AGREED = NANOSECONDS  # so long nodes answer alike, without a change, before they count as agreed
CRASH_LOOP_NS = 10 * NANOSECONDS  # crashes of a node that are further apart do not end the load
REPLICA_INTERVAL_NS = NANOSECONDS // 2
OPERATIONS_UNTOLD = 1_000  # at most, between two looks of the watcher
SENT_ELSEWHERE, REFUSED, UNAVAILABLE = 307, 409, 503  # HTTP statuses
RECOVERY_PROBE_KEY = "healed"  # of the updates that a healed cluster must commit; no workload uses it
SAMPLE = NANOSECONDS // 2
NEEDED = frozenset(
    {"leader-elected", "resigned", "process-exited", "invariant-broken", "refused"}
)  # of the nodes' events, for the run itself

What = tuple[str, str, str]
"""What a read asks for: workload, key and argument."""


@dataclass
class LoopState:
    """The state of a run under way; the functions below are its behaviour."""

    plan: Plan
    cluster: Cluster
    recording: Recording
    log: RunLog
    progress: ProgressReporter
    workers: list[Worker]
    free: list[int]  # numbers of idle workers
    load: Load
    triggers: FaultScheduler
    end: int  # when the load is over, counted from the start
    latest: int  # when it is over at the latest, whatever is still missing
    errors: ErrorTracker
    timing: FaultTiming
    before_load: Callable[[], object] = lambda: None  # called when all is ready; the run begins when it returns
    has_found_violation: Callable[[], bool] = lambda: (
        False
    )  # whether somebody has proved a violation: there is no point in going on
    introspection: Introspection | None = None  # None: the nodes cannot be looked into
    read_state: ReadState | None = None  # None: the adapter cannot read a node's own copy of the data
    start: int = 0  # cluster time at which the run began; everything recorded counts from here
    healing: set[str] = field(default_factory=set)  # faults whose heal has not been shown yet
    aiming: dict[str, Fault] = field(default_factory=dict)  # kills of the leader that wait for one
    leaders: dict[int, str] = field(default_factory=dict)  # term -> leader, as the nodes said
    final: bool = False  # what is asked now is asked of a healed cluster
    unhealed: frozenset[str] = frozenset()  # nodes of faults that are not known to have healed: these may lag behind
    final_reads: set[tuple[What, str]] = field(default_factory=set)  # what was read, and the node that answered
    answering: set[str] = field(default_factory=set)  # nodes that answered reads themselves before the first fault
    committed: int = 0  # updates that the healed cluster answered ok
    # While waiting for the nodes to agree: the distinct results of each read in the current round.
    states_read: dict[What, set[str]] | None = None
    # Workload and key of a queue that must be drained -> what was put in and has not come out.
    inside: dict[tuple[str, str], set[Any]] = field(default_factory=dict)
    sampled: dict[str, dict[str, Any]] = field(default_factory=dict)  # node -> its last commit, not yet written
    next_sample: int = 0
    told: int = -1

    @property
    def recovery(self) -> int:
        """How long the healed cluster may take for each step (ns)."""
        return round(self.plan.recovery_seconds * self.log.time_scale * NANOSECONDS)


def create_loop(
    plan: Plan,
    cluster: Cluster,
    recording: Recording,
    log: RunLog,
    progress: ProgressReporter,
    operations: Sequence[PlannedOp] | None = None,
) -> LoopState:
    """A run that has not begun; `operations` None: the workloads' generators draw them."""
    patient = (
        () if log.simulated else range(0, plan.concurrency - LONG_TIMEOUT_CLIENT_STRIDE + 1, LONG_TIMEOUT_CLIENT_STRIDE)
    )
    patience = TimeoutSampler(plan.seed, plan.operation_timeout_ms, plan.attempt_timeout_ms, patient)
    load: Load
    if operations is None:
        mix = WorkloadMix([WORKLOADS[name] for name in plan.workloads], plan.seed)
        reading = any(is_read(f, ()) for name in plan.workloads for f in WORKLOADS[name].kinds)
        apart = reading and not log.simulated and plan.concurrency >= 2 * plan.nodes
        readers = range(plan.concurrency - plan.nodes, plan.concurrency) if apart else ()  # one beside each node
        load = GeneratedLoad(mix, patience, plan.rate, plan.seed, plan.concurrency, readers)
        if plan.side:
            never_resting = GeneratedLoad(mix, patience, 0, plan.seed, plan.concurrency)
            few = range(min(plan.concurrency, CLIENTS_IN_TURN * plan.nodes))
            first, short = plan.side == COMPARISON_SIDES[0], plan.turn_ms * MILLISECOND
            load = AlternatingLoad(
                never_resting, load, plan.seed, first=first, until=plan.baseline_ns, clients=few, short=short
            )
    else:
        load = ScriptedLoad(operations, patience)
    # Recorded operations end with their recording, a run without a calibration is one of thousands, and a run is
    # extended only once.
    may_extend = operations is None and log.baseline_end_ns and not log.planned_faults_end_ns
    latest = plan.end_ns * 2 if may_extend else plan.end_ns
    return LoopState(
        plan=plan,
        cluster=cluster,
        recording=recording,
        log=log,
        progress=progress,
        workers=[Worker(number, plan.concurrency) for number in range(plan.concurrency)],
        free=list(range(plan.concurrency)),
        load=load,
        triggers=FaultScheduler(log.schedule, log.faults_end_ns),
        end=plan.end_ns,
        latest=latest,
        errors=ErrorTracker(log),
        timing=FaultTiming(log, latest, is_replay=operations is not None),
    )


def now(loop: LoopState) -> int:
    return loop.cluster.now() - loop.start


def over(loop: LoopState) -> bool:
    """Whether there is no point in more load."""
    log = loop.log
    if log.crash_times and log.crash_looping_nodes(now(loop) - round(CRASH_LOOP_NS * log.time_scale)):
        return True
    return log.stopped_at_violation or log.has_node_failure


def run_loop(loop: LoopState) -> None:
    """The whole run. Raises ClusterError when the cluster does not come up, unless that is the nodes' own fault."""
    if sentence := trigger_latency_warning(loop.log.schedule, loop.cluster.event_latency_ns):
        loop.progress.print_message(sentence)
    try:
        loop.cluster.subscribe(NEEDED | loop.recording.event_kinds | loop.triggers.awaited_event_kinds)
        early, elected = _await_leader(loop)
        loop.before_load()
        loop.start = loop.log.start_ns = loop.cluster.now()
        # What happened before the start is told by times below zero: only now is it known how far below.
        for event in early:
            _node(loop, event)
        if not elected:
            _unled(loop, early)
            return
        _calibrate(loop)
        _load(loop, loop.end)
        _finish_exclusive_fault(loop)
        _go_on(loop)
        _heal(loop)
        if loop.log.stopped_at_violation:
            return
        _agree(loop)
        _drain(loop)
        loop.final = True
        loop.unhealed = unhealed_nodes(loop.log, loop.healing)
        if loop.introspection is None or _recover(loop, loop.introspection):
            _final_reads(loop)
            _compare_replicas(loop)
        loop.log.completed = True
    finally:
        loop.recording.close()


def _await_leader(loop: LoopState) -> tuple[list[NodeEvent], bool]:
    """Waits for the first leader, or for something broken; what the nodes told until then, and whether one of them came."""
    if not loop.plan.has_leader:
        return [], True
    loop.progress.print_message("waiting for the first leader")
    deadline = loop.cluster.now() + round(FIRST_LEADER_TIMEOUT_SECONDS * loop.plan.time_scale * NANOSECONDS)
    early: list[NodeEvent] = []
    while not any(event.kind in {"leader-elected", "invariant-broken"} for event in early):
        if loop.cluster.now() > deadline:
            return early, False
        early += [report for report in loop.cluster.poll(deadline + 1) if isinstance(report, NodeEvent)]
    return early, True


def _unled(loop: LoopState, early: Sequence[NodeEvent]) -> None:
    """No leader came: with nothing but the nodes themselves to hinder them, they are not live. Raises ClusterError else.

    A node that died meanwhile is a reason of its own.
    """
    sentence = f"no leader was elected within {FIRST_LEADER_TIMEOUT_SECONDS * loop.plan.time_scale:g} s of the start"
    if loop.introspection is None:
        troubles = [f"; {event.node}: {event.fields['trouble']}" for event in early if event.kind == LEADER_POLL_FAILED]
        if loop.plan.system != BUILTIN:
            sentence += " (check `leads` in the adapter; if the store needs longer, raise `tempo` in its adapter)"
        raise ClusterError(f"{sentence}{''.join(troubles[-1:])}; see the nodes' logs in nodes/ of the run's folder")
    _not_live(loop, "election", sentence)


def _load(loop: LoopState, end: int) -> None:
    load, free = loop.load, loop.free
    while (at := now(loop)) < end and not over(loop):
        if loop.has_found_violation():
            loop.log.stopped_at_violation = True
            loop.progress.print_message("violation found: ending the faults, then checking the whole history")
            return
        _faults(loop, at)
        while ask := load.next_invocation(at, free):
            _invoke(loop, ask)
        _tell(loop, at)
        _poll(loop, loop.start + min(end, load.next_due_ns(free), loop.triggers.next_due_ns))


def _calibrate(loop: LoopState) -> None:
    """Load without faults until it can serve as the measure for the time of faults; what is planned then comes later."""
    log = loop.log
    if loop.latest == loop.end:
        return
    _load(loop, log.baseline_end_ns)
    if missing := unmet_baseline_criteria(log):
        _announce(loop, missing)
    while unmet_baseline_criteria(log) and loop.end < loop.latest and not over(loop):
        late = min(AGAIN, loop.latest - loop.end)
        loop.end += late
        log.baseline_end_ns += late
        log.faults_end_ns += late
        log.schedule = postpone_faults(log.schedule, late)
        loop.triggers = FaultScheduler(log.schedule, log.faults_end_ns)
        log.extended_ns = loop.end - loop.plan.end_ns
        _load(loop, log.baseline_end_ns)


def _finish_exclusive_fault(loop: LoopState) -> None:
    """Keeps the load going while the script of a fault runs, because its steps wait for updates."""
    deadline = loop.end + loop.recovery
    while loop.timing.has_exclusive_fault(loop.healing) and now(loop) < deadline and not over(loop):
        _load(loop, now(loop) + AGAIN)
        loop.log.extended_ns = max(0, now(loop) - loop.plan.end_ns)


def _go_on(loop: LoopState) -> None:
    """After the planned faults: further ones, one at a time, while a pass misses something that they can bring.

    A cluster that does not answer has to recover within its time, and gets no more of it here.
    """
    log = loop.log
    patience = 0 if log.simulated else round(STUCK * log.time_scale)  # it may be electing just now
    may = loop.end < loop.latest and not over(loop) and is_responsive(log, now(loop), patience)
    if (
        may and log.faults_delayed
    ):  # faults that were held back beyond the end count as missing only once they are given up
        _finish_schedule(loop)
    missing = unmet_attainable_criteria(log) if may else {}
    if not missing:
        return
    log.planned_faults_end_ns = log.faults_end_ns
    _announce(loop, missing)
    _finish_schedule(loop)
    loop.end = loop.latest
    pause = max(AGAIN, loop.plan.end_ns // 100)  # what is missing is counted anew each time, over the whole run
    while (missing or loop.triggers.active_faults) and now(loop) < loop.latest and not over(loop):
        if missing and not loop.healing and has_live_leader(log):
            _further_fault(loop, next(iter(missing.values())))
        _load(loop, min(now(loop) + pause, loop.latest))
        log.faults_end_ns = now(loop)
        log.extended_ns = log.faults_end_ns - loop.plan.end_ns
        if not loop.healing and not is_responsive(log, now(loop), round(STUCK * log.time_scale)):
            break
        missing = unmet_attainable_criteria(log)


def _finish_schedule(loop: LoopState) -> None:
    """Ends the active faults, and gives up those that have not started."""
    for act in loop.triggers.end_all_faults(now(loop)):
        _act(loop, act, now(loop))


def _further_fault(loop: LoopState, family: str) -> None:
    """Adds a fault that starts now, if there is time for half of it."""
    log = loop.log
    number = sum(fault.family == family for fault in log.schedule) + 1
    deck = schedule_policy_for(family, loop.plan.faults)
    fault = generate_extra_fault(loop.plan.seed, family, deck, number, loop.plan.node_ids, now(loop), log.time_scale)
    if isinstance(fault.until, int) and now(loop) + fault.until < 2 * loop.latest:
        fault = msgspec.structs.replace(fault, until=min(fault.until, loop.latest))
        log.schedule = (*log.schedule, fault)
        loop.triggers = FaultScheduler([fault], loop.latest)


def _announce(loop: LoopState, missing: Collection[PassCriterion]) -> None:
    """Says what the run goes on for longer than planned, and keeps it."""
    loop.log.extended_for += [floor.name for floor in missing]
    told = "; ".join(f"{floor.name} (required {floor.required}, observed {floor.observed})" for floor in missing)
    seconds = (loop.latest - loop.end) / NANOSECONDS
    loop.progress.print_message(f"still missing for a pass: {told}; going on for at most {seconds:.3g} s")


def _faults(loop: LoopState, at: int) -> None:
    if loop.aiming and has_live_leader(loop.log):
        for fault in loop.aiming.values():
            loop.cluster.inject(fault)
        loop.aiming.clear()
    if loop.timing.must_hold(loop.triggers, loop.healing, at):
        # The hold counts from when the faults were due: if the loop is late, they would otherwise still be due.
        loop.triggers.suspend_schedule(min(at, loop.triggers.next_due_ns), at + AGAIN)
        loop.log.faults_delayed = True
    for act in loop.triggers.pop_due_actions(at):
        if isinstance(act, EndFault) and (outlasting := loop.timing.fault_to_prolong(act.fault_id, at)):
            loop.triggers.prolong_fault(outlasting, at + AGAIN)
        else:
            _act(loop, act, at)


def _act(loop: LoopState, act: SchedulerAction, at: int) -> None:
    match act:
        case StartFault():
            if act.trigger_event:
                _step(
                    loop,
                    FaultProgress(act.fault.id, "triggered", act.trigger_event.at, {"actor": act.trigger_event.node}),
                )
            loop.healing.add(act.fault.id)
            if _must_aim(loop, act.fault):
                loop.aiming[act.fault.id] = act.fault
            else:
                loop.cluster.inject(act.fault)
        case EndFault():
            if fault := loop.aiming.pop(act.fault_id, None):
                loop.cluster.inject(fault)
            loop.cluster.heal(act.fault_id)
        case MissedFault():
            phase = "end-not-reached" if act.is_end_trigger else "not-reached"
            _step(loop, FaultProgress(act.fault_id, phase, at, evidence={"reason": act.reason}))


def _must_aim(loop: LoopState, fault: Fault) -> bool:
    """Whether a kill of the leader has to wait for one, until its end: a kill of any other node would force no election.

    A fault that follows an event comes at that moment. In the simulator the schedule alone decides.
    """
    aims = fault.family in NODE_KILLING_TYPES and "leader" in fault.targets and isinstance(fault.at, int)
    return aims and not loop.log.simulated and not has_live_leader(loop.log)


def _heal(loop: LoopState) -> None:
    """Ends what is still under way and waits until every heal was shown (or the time for recovery is over)."""
    _finish_schedule(loop)
    deadline = loop.cluster.now() + loop.recovery
    while (loop.healing or len(loop.free) < len(loop.workers)) and loop.cluster.now() < deadline:
        _poll(loop, deadline)


def _recover(loop: LoopState, insight: Introspection) -> bool:
    """Whether the healed nodes elect, commit and converge, each in the time for recovery; the first failure is kept.

    Nothing is asked of less than a majority: where more disks have rotted, nobody can.
    """
    serving = _serving(loop)
    if len(serving) * 2 <= len(loop.plan.node_ids) or loop.healing:
        return True
    seconds = loop.plan.recovery_seconds
    if not _comes(loop, insight.current_leader):
        return _not_live(loop, "election", f"after all faults had healed, no node led within {seconds:g} s")
    if not _commits(loop):
        ends = ", ".join(f"{node} {last}" for node, last in insight.last_log_indexes().items())
        sentence = f"no update was answered ok within {seconds:g} s (the last entries of their logs: {ends})"
        return _not_live(loop, "commit", f"after all faults had healed, {sentence}")
    if not _comes(loop, lambda: insight.current_leader() and not insight.unconverged_nodes()):
        apart = ", ".join(insight.unconverged_nodes()) or "nobody led any more"
        sentence = f"the nodes did not come to their leader's state within {seconds:g} s: {apart}"
        return _not_live(loop, "converge", f"after all faults had healed, {sentence}")
    return True


def _not_live(loop: LoopState, step: str, evidence: str) -> bool:
    if not loop.log.has_node_failure:
        loop.log.findings.append(Finding("violation", "liveness", step, evidence=evidence))
    return False


def _comes(loop: LoopState, true: Callable[[], object]) -> bool:
    """Whether that comes to be true in the time for recovery."""
    deadline = loop.cluster.now() + loop.recovery
    while not true():
        if loop.cluster.now() >= deadline or loop.log.has_node_failure:
            return False
        _pause(loop, deadline)
    return True


def _pause(loop: LoopState, deadline: int, duration_ns: int = AGAIN) -> None:
    """Lets a moment pass before the same is asked again."""
    until = min(deadline, loop.cluster.now() + duration_ns)
    while loop.cluster.now() < until and not loop.log.has_node_failure:
        _poll(loop, until)


def _commits(loop: LoopState) -> bool:
    """Whether an update is answered ok in the time for recovery; each try is another one, since one may still come true."""
    workload = WORKLOADS[loop.plan.workloads[0]]
    deadline = loop.cluster.now() + loop.recovery
    tries = 0
    while not loop.committed:
        if loop.cluster.now() >= deadline or loop.log.has_node_failure:
            return False
        if len(loop.free) == len(loop.workers):
            tries += 1
            op = Op(workload.name, workload.update, workload.key or RECOVERY_PROBE_KEY, workload.value(tries))
            _invoke(loop, Invocation(op, -1, loop.plan.operation_timeout_ms * 4, FINAL_ATTEMPT_MS))
        _poll(loop, deadline)
    return True


def _agree(loop: LoopState) -> None:
    """Gives nodes that may lag behind the time to agree; whether they did is seen by the final reads."""
    reads = [op for op in loop.load.final_ops() if _may_lag(loop, op.workload) and is_read(op.f, op.value)]
    if not reads or loop.log.has_node_failure:
        return
    loop.progress.print_message("the faults are over; waiting until all nodes give the same answers")
    deadline = loop.cluster.now() + loop.recovery
    since = loop.cluster.now()
    previous_round: dict[What, set[str]] = {}
    while loop.cluster.now() < min(deadline, since + AGREED) and not loop.log.has_node_failure:
        # Only the latest round counts, and not which nodes responded: both change with every failover.
        loop.states_read = {}
        _ask_everywhere(loop, reads, deadline)
        if loop.states_read != previous_round or any(len(states) > 1 for states in loop.states_read.values()):
            since = loop.cluster.now()
        previous_round = loop.states_read
        _pause(loop, deadline)
    loop.states_read = None


def _drain(loop: LoopState) -> None:
    """Takes out what is left in queues; what was handed out and not acknowledged has the time for recovery to come back."""
    deadline = loop.cluster.now() + loop.recovery
    while any(loop.inside.values()) and loop.cluster.now() < deadline and not loop.log.has_node_failure:
        left = sum(map(len, loop.inside.values()))
        takes = [Op(name, WORKLOADS[name].asked(DRAIN), key) for (name, key), inside in loop.inside.items() if inside]
        _ask_everywhere(loop, takes, deadline)
        if sum(map(len, loop.inside.values())) == left:
            _pause(loop, deadline)


def _ask_everywhere(loop: LoopState, reads: list[Op], deadline: int) -> None:
    """Asks every node once, and waits for the answers."""
    wanted = [(op, node) for node in _serving(loop) for op in reads]
    while (
        (wanted or len(loop.free) < len(loop.workers))
        and loop.cluster.now() < deadline
        and not loop.log.has_node_failure
    ):
        while _read_next(loop, wanted, 1):
            pass
        _poll(loop, deadline)


def _read_next(loop: LoopState, wanted: list[tuple[Op, str]], times: int) -> bool:
    """Begins the first of the wanted reads that a free client can do, with so many times the usual patience; False if there is none."""
    for place, (op, node) in enumerate(wanted if loop.free else ()):
        worker = _reader(loop, node)
        if worker is not None:
            del wanted[place]
            deadline, attempt = loop.plan.operation_timeout_ms * times, FINAL_ATTEMPT_MS
            _invoke(
                loop,
                Invocation(op, worker, round(deadline * loop.log.time_scale), round(attempt * loop.log.time_scale)),
                node,
            )
            return True
    return False


def _reader(loop: LoopState, node: str) -> int | None:
    """A free client that may read at a node.

    Where less than linearizable is promised, that is one which stands beside it: what a client has seen elsewhere is no promise of this node.
    """
    free = loop.free
    if node and loop.plan.promises != LINEARIZABLE and len(loop.workers) >= loop.plan.nodes:
        free = [number for number in free if home(loop, loop.workers[number]) == node]
    return free[0] if free else None


def _may_lag(loop: LoopState, workload: str) -> bool:
    """Whether nodes may answer with what is old until all faults are over."""
    return promised_consistency(workload, loop.plan.promises) != LINEARIZABLE


def _final_reads(loop: LoopState) -> None:
    """Reads every key at every node, again where nobody answered, until the time for recovery is over."""
    reads = loop.load.final_ops()
    wanted = [(op, node) for node in _serving(loop) for op in reads]
    loop.log.final_read_count = len(reads)
    loop.progress.print_message(f"the faults are over; reading {format_count(len(reads), 'key')} from every node")
    start_ns = now(loop)
    deadline = loop.cluster.now() + loop.recovery
    while loop.cluster.now() < deadline and not loop.log.has_node_failure:
        while _read_next(loop, wanted, 4):
            pass
        if not wanted and len(loop.free) == len(loop.workers):
            wanted = _still_wanted(loop, reads)
            if {node for _, node in wanted} <= loop.log.crash_looping_nodes(start_ns):
                break
            # Nothing is under way whose end could be waited for, and what else is told hastens nothing.
            _pause(loop, deadline)
        else:
            _poll(loop, deadline)
    missing = _still_wanted(loop, reads)
    loop.log.unread_keys = [op.key for op, node in missing if not node]
    loop.log.unresponsive_nodes = [(op.workload, node) for op, node in missing if node]
    # One read that fails without a programming error is enough to show that the store does not serve.
    errors = [loop.errors.final_read_error(_what(op), node) for op, node in missing]
    if errors and all(errors):
        loop.log.final_adapter_error = errors[0]


def _compare_replicas(loop: LoopState) -> None:
    """Compares the nodes' own copies of the data until they agree, or until a difference has proved to be stable."""
    nodes = comparable_nodes(loop.log, loop.healing | loop.unhealed)
    if loop.read_state is None or len(nodes) < 2 or over(loop):
        return
    used_keys = {op.key for op in loop.load.final_ops()}
    comparison = ReplicaComparison(nodes, loop.read_state, used_keys, now(loop), loop.recovery)
    comparison.run_round(now(loop))
    if comparison.summary is None:
        loop.progress.print_message("waiting for the replicas to converge")
    while comparison.summary is None:
        _pause(loop, loop.cluster.now() + REPLICA_INTERVAL_NS, REPLICA_INTERVAL_NS)
        if over(loop):
            return
        comparison.run_round(now(loop))
    loop.progress.print_message(comparison.summary)
    line = {"t": now(loop), "node": "", "kind": "replicas-compared", "summary": comparison.summary}
    loop.recording.append_line("cluster.jsonl", line)
    if comparison.finding is not None:
        loop.log.findings.append(comparison.finding)


def _what(op: Op) -> What:
    """What an operation asked; of transactions the keys, and not what was read there."""
    value = [step[:2] for step in op.value] if op.f == "txn" else op.value
    return op.workload, op.key, str(value)


def _serving(loop: LoopState) -> list[str]:
    """The nodes that have no reason to be gone for good."""
    return [node for node in loop.plan.node_ids if node not in loop.log.refused_starts]


def _still_wanted(loop: LoopState, reads: list[Op]) -> list[tuple[Op, str]]:
    """Reads that nobody answered, from whomever (""), and one of each workload of which a node answered none."""
    answered = {what for what, _ in loop.final_reads}
    serving = {(workload, node) for (workload, *_), node in loop.final_reads}
    one_each = {op.workload: op for op in reads}.values()
    return [(op, "") for op in reads if _what(op) not in answered] + [
        (op, node) for op in one_each for node in _serving(loop) if (op.workload, node) not in serving
    ]


def _invoke(loop: LoopState, ask: Invocation, prefer: str = "") -> None:
    """`prefer`: the node that a final read is asked of, or "" while it may be anyone."""
    if ask.op.process not in {ASKED_BY_ANYBODY, loop.workers[ask.worker].process}:
        return  # who was to ask has gone: nobody knows what became of its last operation
    if ask.worker < 0:
        number = loop.free.pop(0)
    else:
        number = ask.worker
        loop.free.remove(number)
    worker = loop.workers[number]
    op = worker.begin_operation(ask.op)
    more: dict[str, Any] = {"patience": [ask.deadline_ms, ask.attempt_ms]}
    if loop.final and (prefer not in loop.unhealed if prefer else not loop.unhealed):
        more["final"] = True
    # The invoke is stamped and flushed before the request leaves: wide intervals are safe, narrow ones are not.
    _record(loop, worker, op, now(loop), more)
    loop.cluster.submit(build_request(worker, prefer, ask.deadline_ms * MILLISECOND, ask.attempt_ms * MILLISECOND))
    loop.triggers.record_event("op-invoked", prefer or home(loop, worker), now(loop))


def home(loop: LoopState, worker: Worker) -> str:
    """The node that a worker's client stands beside."""
    return loop.cluster.node_ids[worker.number % len(loop.cluster.node_ids)]


def _record(loop: LoopState, worker: Worker, op: Op, at: int, more: dict[str, Any]) -> None:
    loop.recording.append_history_event(
        {
            "t": at,
            "type": op.type,
            "process": op.process,
            "worker": worker.number,
            "workload": op.workload,
            "f": op.f,
            "key": op.key,
            "value": op.value,
            "op": worker.op_id,
            **more,
        }
    )


def _poll(loop: LoopState, until: int) -> None:
    for report in loop.cluster.poll(until):
        match report:
            case Completion():
                _completed(loop, report)
            case FaultProgress():
                _progressed(loop, report)
            case NodeEvent():
                _node(loop, report)
                if report.at >= loop.start:
                    loop.triggers.record_event(report.kind, report.node, report.at - loop.start)
    loop.log.worst_stall_ns = max(loop.log.worst_stall_ns, loop.cluster.now() - until)


def _completed(loop: LoopState, completion: Completion) -> None:
    at, worker = now(loop), loop.workers[completion.worker]
    asked = worker.open_op
    if asked is None or completion.op != worker.op_id:
        raise AssertionError(f"worker {worker.number} has {worker.op_id} open, the cluster completed {completion.op}")
    op, error = classify_completion(asked, completion)
    last = completion.attempts[-1] if completion.attempts else OperationAttempt("")
    more: dict[str, Any] = {"node": last.served_by or last.node}
    if completion.waited_ns:
        more["waited"] = completion.waited_ns
    if error:
        more["error"] = error
    if error or len(completion.attempts) > 1:
        more["attempts"] = [{"node": each.node, "error": each.error} for each in completion.attempts]
    # A connection that failed was ended, and a store's session with it: what it promised that client it owes nobody any more.
    by_session = loop.plan.promises in SESSION_CONSISTENCY_LEVELS and not WORKLOADS[op.workload].owned
    forgotten = by_session and any(not (each.status or each.definite) for each in completion.attempts)
    if forgotten and op.type == "ok" and is_read(asked.f, asked.value):  # another session has seen this
        more["error"] = ["session-lost", "the client had to reconnect before it was answered"]
        _record(loop, worker, msgspec.structs.replace(asked, type="fail"), at, more)
    else:
        _record(loop, worker, op, at, more)
    loop.load.observe(op)
    loop.log.completions.append((at, op.workload, op.f, op.type))
    if op.type == "ok":
        _track_success(loop, asked, op, more["node"], at)
    if loop.final:
        _track_final_operation(loop, asked, op, completion)
    worker.end_operation(op, session_lost=forgotten)
    loop.free.append(worker.number)
    loop.errors.record(asked, completion, at)


def _track_success(loop: LoopState, asked: Op, op: Op, node: str, at: int) -> None:
    """Notes what an operation that ended ok shows about the cluster. `op` is the invocation `asked` with its result."""
    workload = WORKLOADS[op.workload]
    if not is_read(asked.f, asked.value):
        loop.timing.record_update(at)
    elif loop.states_read is not None:
        # A set may come in any order.
        state = sorted(op.value, key=repr) if isinstance(op.value, list) else op.value
        if isinstance(state, dict):
            state = sorted(state.items())
        loop.states_read.setdefault(_what(asked), set()).add(repr(state))
    if workload.final == DRAIN:
        _track_queue(loop, op)
    if at < loop.log.baseline_end_ns and op.f == workload.final:
        loop.answering.add(node)
    loop.triggers.record_event("op-ok", node, at)


def _track_final_operation(loop: LoopState, asked: Op, op: Op, completion: Completion) -> None:
    """Notes whether the healed cluster has committed an update, and which nodes have served a final read."""
    workload = WORKLOADS[op.workload]
    if op.f == workload.final:
        loop.errors.record_final_read(_what(asked), completion)
    if op.type != "ok" and not (workload.refuses and _refused(completion)):
        return
    if (op.f, op.key) == (workload.update, workload.key or RECOVERY_PROBE_KEY):
        loop.committed += 1
    elif op.f == workload.final:
        # A node that sends its clients to another one serves them, too; where all answered before, "unavailable" sends nobody.
        some = len(loop.answering) < len(loop.plan.node_ids)
        referring = [each.node for each in completion.attempts if _refers(each, unavailable=some)]
        loop.final_reads |= {(_what(asked), node) for node in (completion.attempts[-1].node, *referring)}


def _track_queue(loop: LoopState, op: Op) -> None:
    """Tracks which acknowledged elements are still in a queue that must be drained at the end."""
    inside = loop.inside.setdefault((op.workload, op.key), set())
    if op.f == WORKLOADS[op.workload].update:
        inside.add(op.value)
    else:
        inside.discard(op.value[UNACKNOWLEDGED] if isinstance(op.value, dict) else op.value)


def _refers(attempt: OperationAttempt, *, unavailable: bool) -> bool:
    """Whether a node has sent its client to another one; an adapter may have stumbled over such an answer. `unavailable` may be one."""
    if attempt.definite:
        return attempt.status in {0, SENT_ELSEWHERE}
    status: int = attempt.body.get("answered", 0) if isinstance(attempt.body, dict) else 0
    return 300 <= status < 500 or (unavailable and status == UNAVAILABLE)


def _refused(completion: Completion) -> bool:
    """Whether the store answered that its state does not allow the operation, as of a lock that is held."""
    last = completion.attempts[-1] if completion.attempts else None
    return last is not None and last.status == REFUSED and last.definite


def _progressed(loop: LoopState, step: FaultProgress) -> None:
    step = msgspec.structs.replace(step, at=step.at - loop.start)
    if chosen := step.resolved.get("parameters"):
        loop.log.schedule = with_chosen_parameters(loop.log.schedule, step.fault, chosen)
    _step(loop, step)
    loop.triggers.record_fault_progress(step)
    if step.phase in FINAL_PHASES:
        loop.healing.discard(step.fault)


def _step(loop: LoopState, step: FaultProgress) -> None:
    """Keeps one step of a fault's life; its time counts from the start of the run."""
    loop.log.fault_steps.append(step)
    fault = next(each for each in loop.log.schedule if each.id == step.fault)
    loop.recording.append_line(
        "faults.jsonl",
        {
            "fault": fault.id,
            "family": fault.family,
            "kind": fault.kind,
            "says": describe_fault_as_run(loop.log, fault),
            "phase": step.phase,
            "t": step.at,
            "resolved": step.resolved,
            "evidence": step.evidence,
        },
    )


def _node(loop: LoopState, event: NodeEvent) -> None:
    at = event.at - loop.start
    match event.kind:
        case "leader-elected":
            term = int(event.fields["term"])
            loop.leaders[term] = event.node
            loop.log.elections.append((at, event.node, term))
            _time_failover(loop)
        case "process-exited":
            record_exit(loop.log, event, now(loop))
        case "resigned":
            loop.log.resignations.append((at, event.node))
        case "refused":  # rightly: what was durable on its disk cannot be read any more
            loop.log.refused_starts.append(event.node)
        case "invariant-broken":
            loop.log.findings.append(_broken(event))
        case "committed":
            _sample(loop, event, at)
            return
        case "appended" | "cut" | "vote-granted" | "durable":
            return  # only a trigger waits for them
    loop.recording.append_line("cluster.jsonl", {"t": at, "node": event.node, "kind": event.kind, **event.fields})


def _time_failover(loop: LoopState) -> None:
    """Another node leads: keeps how long that took, if a fault keeps the leader before it away."""
    log = loop.log
    away = [leader_absence(fault, log) for fault in log.schedule if fault.id in loop.healing]
    took = [each.replaced_at_ns - each.start_ns for each in away if each and each.replaced_at_ns is not None]
    log.failover_seconds = max([log.failover_seconds, *(each / NANOSECONDS for each in took)])


def _broken(event: NodeEvent) -> Finding:
    """An invariant that broke at a simulated node."""
    rule, cause, says = (str(event.fields[name]) for name in ("rule", "cause", "sentence"))
    return Finding("violation", "invariant", rule, cause, node=event.node, evidence=says.removeprefix(f"{rule}: "))


def _sample(loop: LoopState, event: NodeEvent, at: int) -> None:
    """Commit indexes come many times a second: the timeline keeps one of each node every half second."""
    loop.sampled[event.node] = {"t": at, "node": event.node, **event.fields, "kind": "committed"}
    if at >= loop.next_sample:
        for line in loop.sampled.values():
            loop.recording.append_line("cluster.jsonl", line)
        loop.sampled.clear()
        loop.next_sample = at + SAMPLE


def _active_faults(loop: LoopState) -> list[Fault]:
    """On real nodes, an exclusive fault is active until its script ends, which may be long after its planned end."""
    active = dict(loop.triggers.active_faults)
    if not loop.log.simulated:
        for fault in loop.log.schedule:
            if fault.id in loop.healing and FAULT_TYPES[fault.family].exclusive:
                active.setdefault(fault.id, fault)
    return list(active.values())


def _tell(loop: LoopState, at: int) -> None:
    """Tells the watcher about four times a second, and after so many operations: a busy simulated second may be a long one."""
    done = len(loop.log.completions)
    moment = at * 4 // NANOSECONDS + done // OPERATIONS_UNTOLD
    if moment == loop.told:
        return
    loop.told = moment
    leader = loop.leaders.get(max(loop.leaders, default=0), "?")
    under_way = ", ".join(describe_fault_as_run(loop.log, fault) for fault in _active_faults(loop)) or "no fault"
    led = f"leader {leader}, " if loop.plan.has_leader else ""
    state = f"{format_count(done, 'operation')}, {led}{under_way}"
    loop.progress.update_progress(at / NANOSECONDS, loop.end / NANOSECONDS, state)
