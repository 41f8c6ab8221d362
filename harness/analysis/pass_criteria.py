"""Decides whether a run has tested enough to pass. A run that misses one of these pass criteria is inconclusive.

A normal run starts with a period of load without faults, called the baseline. Such a run must meet these criteria:

- Every fault took effect, and the cluster recovered from it.
- Each fault for which the user named a target, as in `--faults kill:cache`, took effect at least once.
- Every kind of operation succeeded often enough. If the baseline was slow, fewer successes are required.
- Killed leaders were replaced.
- If leaders were paused or partitioned, another node took over at least once.
- Reads succeeded during partitions.

Runs with `--faults chaos` are short and have no baseline. Their faults may wait for protocol events that never happen.
So their criteria are weaker, as are those of a schedule file that leaves no time for a baseline:

- Each workload had a successful operation.
- At least one fault took effect, and so did each fault for which the user named a target.
- The cluster recovered from every fault that started.

In every run, reads and updates must succeed again after the last fault. `liveness.py` judges why they did not.

Usually a criterion is missed because Splitbrain sent too little, or because a fault had no effect. If the store has
refused most requests before any fault, or has kept an absent leader although it had time to replace it, the criterion
is an unexplained failure instead.

A criterion is *about depth* if it only asks for more load or more faults. A run that misses it has still run to its end
and seen the store after its faults, as the short runs of a bisection do. A run that misses any other criterion is no
evidence that a failure is absent.

The harness extends a run if more time could meet a missing criterion (`find_criteria_needing_longer_run`). The criteria
stay the same, so extending a run never lowers the bar.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

import msgspec

from splitbrain.harness.analysis.custom_fault_outcomes import (
    count_effective_faults_of_interrupted_types,
    find_interrupted_custom_faults,
)
from splitbrain.harness.analysis.missed_places import explain_missed_places
from splitbrain.harness.cluster import Fault, Trigger
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import FAULT_TYPES, parse_fault_type_from_name
from splitbrain.harness.faults.crashes.crash import CRASH
from splitbrain.harness.faults.crashes.records import CrashEvidence
from splitbrain.harness.faults.fault_type import VARIANT_PARAMETER
from splitbrain.harness.faults.network.partition import PARTITION
from splitbrain.harness.faults.process.kill import KILL
from splitbrain.harness.faults.scheduling.aims import (
    does_fault_name_specify_target,
    expand_fault_name_per_target,
)
from splitbrain.harness.record.calm_periods import list_times_without_majority, measure_calm_ns
from splitbrain.harness.record.client_errors import FailedOperation
from splitbrain.harness.record.failover import find_leader_isolation_period, isolates_leader
from splitbrain.harness.record.fault_history import (
    describe_fault_with_actual_target,
    list_started_faults,
    phases_reached_by_each_fault,
)
from splitbrain.harness.record.run_log import ADVICE_RECOVERY_TIMEOUT, RunLog
from splitbrain.harness.record.sick_periods import list_outages, measure_unloaded_ns
from splitbrain.harness.util.text import join_with_and
from splitbrain.harness.util.units import NEVER_NS, SECOND

FAILED_PHASE_DESCRIPTIONS = {
    FaultPhase.UNSUPPORTED: "it was refused",
    FaultPhase.FAILED: "it could not be started",
    FaultPhase.NO_EFFECT: "it had no effect",
    FaultPhase.HEAL_FAILED: "it could not be ended",
    FaultPhase.HEAL_UNCONFIRMED: "the cluster did not recover from it in time",
}
"""Once a fault has reached one of these phases, the run cannot pass, however long it continues."""

MIN_SUCCESSES_PER_KIND = 5
# The minimum throughput during faults for a run to pass, as a fraction of the throughput before the faults.
MIN_RATE_SHARE_UNDER_FAULTS = 0.10
MIN_READ_RATE_SHARE_IN_PARTITIONS = 0.05
# The time limit for replacing a killed leader, counted from the killed node's restart. The limit is scaled up if the
# adapter declares the store to be slow.
ELECTION_GRACE_NS = 3 * SECOND
MAX_NAMED_KEYS = 5
BEFORE_RUN_NS = -1
ANY_EFFECT_CRITERION = "faults that took effect"
CRASH_POINT_CRITERION = "crashes at crash points"
STORED_PLACES_CRITERION = "holds at the scenario's places"

ADVICE_LONGER_RUN = "use a longer --time"
ADVICE_MORE_OPERATIONS = "use a higher --rate or a longer --time"
ADVICE_LOWER_RATE = "use a lower --rate"
ADVICE_FEWER_FAULTS = (
    "the store served too little under these faults: use fewer --faults, or raise `time_scale` in its adapter"
)

OperationKind = tuple[str, str]
"""A kind of operation, as (workload name, operation name), such as ("register", "read")."""


class Suspicion(NamedTuple):
    """See the fields of `PassCriterion`."""

    failure: str = ""
    slow_ns: tuple[int, int] | None = None


NO_SUSPICION = Suspicion()


class PassCriterion(msgspec.Struct, frozen=True):
    """A condition that a run must meet to pass, such as enough successful reads, and whether the run has met it."""

    name: str  # Programs that read run.json identify a criterion by this text, so it must not be reworded.
    required: str = msgspec.field(name="asked")
    observed: str = msgspec.field(name="seen")
    met: bool
    advice: str = ""  # The user sees this advice if the criterion was not met.
    failure: str = ""  # the rule of liveness, if the store may be why the criterion was not met
    slow_ns: tuple[int, int] | None = None  # the time in which the store was too slow, if that is its failure
    is_about_depth: bool = False


def _mark_as_about_depth(criteria: Iterable[PassCriterion]) -> list[PassCriterion]:
    return [msgspec.structs.replace(criterion, is_about_depth=True) for criterion in criteria]


def evaluate_pass_criteria(log: RunLog) -> list[PassCriterion]:
    """Evaluates the conditions that a run must meet to pass, and returns both the met and the unmet ones."""
    # The control of an experiment is all baseline, and cannot be extended. It has the criteria of the other trials.
    is_control = not log.faults.types and log.times.baseline_end_ns == log.times.planned_faults_end_ns
    has_baseline = log.times.baseline_end_ns and not is_control
    criteria = _criteria_with_baseline(log) if has_baseline else _criteria_without_baseline(log)
    if log.faults.stored_places:
        missed = explain_missed_places(log)
        observed = f"that {missed}" if missed else "evidence"
        criteria.append(
            PassCriterion(STORED_PLACES_CRITERION, "evidence", observed, met=missed is None, is_about_depth=True)
        )
    criteria += _mark_as_about_depth(_crash_point_criteria(log))
    return [*criteria, *_recovery_criteria(log), *_final_read_criteria(log)]


def _criteria_with_baseline(log: RunLog) -> list[PassCriterion]:
    criteria = [*_load_criteria(log), *_unscheduled_type_criteria(log).values(), *_started_type_criteria(log).values()]
    criteria += _aimed_fault_criteria(log).values()
    criteria += _interrupted_type_criteria(log).values()
    criteria = _mark_as_about_depth(criteria)
    interrupted_ids = find_interrupted_custom_faults(log)
    for fault in list_started_faults(log):
        if fault.id not in interrupted_ids:
            effect = _fault_phase_criterion(log, fault, FaultPhase.TOOK_EFFECT, "took effect")
            criteria += _mark_as_about_depth([effect])
        criteria.append(_fault_phase_criterion(log, fault, FaultPhase.HEAL_CONFIRMED, "recovered"))
    reactions = [*_election_criteria(log), *_failover_criteria(log), *_partition_read_criteria(log)]
    return criteria + _mark_as_about_depth(reactions)


def _criteria_without_baseline(log: RunLog) -> list[PassCriterion]:
    criteria = [*_workload_success_criteria(log), *_unscheduled_type_criteria(log).values()]
    criteria += _aimed_fault_criteria(log).values()
    criteria = _mark_as_about_depth(criteria)
    # With `--faults chaos`, faults overlap, so a fault may find that another fault has already taken down all its
    # targets. It then does nothing, and there is nothing for the cluster to recover from.
    without_live_targets = {step.fault for step in log.faults.steps if step.evidence.get("targets_down")}
    for fault in list_started_faults(log):
        if fault.id not in without_live_targets:
            criteria.append(_fault_phase_criterion(log, fault, FaultPhase.HEAL_CONFIRMED, "recovered"))
    if log.schedule:
        effective_count = sum(FaultPhase.TOOK_EFFECT in phases for phases in phases_reached_by_each_fault(log).values())
        any_effect = _minimum_count_criterion(ANY_EFFECT_CRITERION, 1, effective_count, "use another --seed")
        criteria += _mark_as_about_depth([any_effect])
    return criteria


def find_criteria_needing_longer_run(log: RunLog) -> dict[PassCriterion, str]:
    """Returns the requirements for a pass that the run has not met yet, but could meet by running longer.

    Each requirement is mapped to the type of fault to inject next. For example, "enough reads during partitions" is
    mapped to a partition. The result is empty if the run can no longer pass anyway.
    """
    if not log.faults.types or not _can_still_pass(log):
        return {}
    killing_type = next((name for name in log.faults.types if FAULT_TYPES[name].kills_nodes), KILL.name)
    isolating_type = next((name for name in log.faults.types if FAULT_TYPES[name].leader_isolating_kinds), "")
    needed_types = {criterion: name for name, criterion in _aimed_fault_criteria(log).items()}
    needed_types |= dict.fromkeys(_load_criteria(log), log.faults.types[0])
    needed_types |= {criterion: name for name, criterion in _unscheduled_type_criteria(log).items()}
    needed_types |= {criterion: name for name, criterion in _started_type_criteria(log).items()}
    needed_types |= {criterion: name for name, criterion in _interrupted_type_criteria(log).items()}
    needed_types |= dict.fromkeys(_election_criteria(log), killing_type)
    needed_types |= dict.fromkeys(_failover_criteria(log), isolating_type)
    needed_types |= dict.fromkeys(_partition_read_criteria(log), PARTITION.name)
    return {criterion: name for criterion, name in needed_types.items() if not criterion.met}


def _can_still_pass(log: RunLog) -> bool:
    interrupted_ids = find_interrupted_custom_faults(log)
    for fault_id, phases in phases_reached_by_each_fault(log).items():
        if fault_id in interrupted_ids and FaultPhase.HEAL_CONFIRMED in phases:
            continue
        healed_without_effect = FaultPhase.HEAL_CONFIRMED in phases and FaultPhase.TOOK_EFFECT not in phases
        if healed_without_effect or not phases.isdisjoint(FAILED_PHASE_DESCRIPTIONS):
            return False
    if any(is_final and not criterion.met for criterion, is_final in _criteria_for_load_under_faults(log)):
        return False
    return not check_enough_ops_succeeded_before_faults(log)


def check_enough_ops_succeeded_before_faults(log: RunLog) -> list[PassCriterion]:
    """Checks that each kind of operation succeeded often enough before the first fault. Returns the failed checks."""
    return [criterion for criterion in _baseline_load_criteria(log) if not criterion.met]


def _minimum_count_criterion(
    name: str, minimum: int, count: int, advice: str = "", suspicion: Suspicion = NO_SUSPICION
) -> PassCriterion:
    return PassCriterion(name, f"at least {minimum}", str(count), count >= minimum, advice, *suspicion)


# --- Criteria for faults ---


def _unscheduled_type_criteria(log: RunLog) -> dict[str, PassCriterion]:
    """Returns a failed check for each fault type that was requested but never scheduled."""
    scheduled_types = {fault.family for fault in log.schedule}
    return {
        name: PassCriterion(
            f"{name} faults", "at least 1", "none, since the run is too short", met=False, advice=ADVICE_LONGER_RUN
        )
        for name in log.faults.types
        if name not in scheduled_types
    }


def _started_type_criteria(log: RunLog) -> dict[str, PassCriterion]:
    """Checks that at least one scheduled fault of each type has started.

    Returns {fault type: result of the check}. To keep the report short, a type is left out if all its faults started.
    """
    started_ids = {fault.id for fault in list_started_faults(log)}
    missed_by_type: dict[str, list[Fault]] = {}
    for fault in log.schedule:
        if fault.id not in started_ids:
            missed_by_type.setdefault(fault.family, []).append(fault)
    criteria = {}
    for name, missed in missed_by_type.items():
        total = sum(fault.family == name for fault in log.schedule)
        started = total - len(missed)
        observed = (
            f"{started} of {total}; not reached: {missed[0].id} ({describe_fault_with_actual_target(log, missed[0])})"
        )
        if len(missed) > 1:
            observed += f" and {len(missed) - 1} more"
        advice = _explain_skipped_fault(log, missed[0]) or ADVICE_LONGER_RUN
        criteria[name] = PassCriterion(
            f"{name} faults that started", "at least 1", observed, met=started > 0, advice=advice
        )
    return criteria


def _explain_skipped_fault(log: RunLog, fault: Fault) -> str | None:
    """Returns the reason why the harness gave up on a fault, for use as advice in the report.

    The usual advice for a skipped fault is to run the test for longer. That does not help if the harness tried a
    user-defined fault or a file corruption and then gave up, because whether those work depends on the store. This
    function returns a reason only in that case, and otherwise None.
    """
    steps = log.steps_by_phase(fault.id)
    depends_on_store = fault.family not in FAULT_TYPES or FAULT_TYPES[fault.family].damages_files
    if not depends_on_store or not {FaultPhase.REQUESTED, FaultPhase.INSTALLED} & steps.keys():
        return None
    skipped = steps.get(FaultPhase.NOT_REACHED)
    return skipped.evidence.get("reason") if skipped else None


def has_missing_aimed_fault(log: RunLog) -> bool:
    return not all(criterion.met for criterion in _aimed_fault_criteria(log).values())


def _aimed_fault_criteria(log: RunLog) -> dict[str, PassCriterion]:
    """Checks that each fault for which the user named a target, as in `--faults kill:cache`, has taken effect."""
    topology, phases = log.plan.topology, phases_reached_by_each_fault(log)
    if log.plan.scheduled_faults:
        return {}
    effective_variants = Counter(
        (fault.family, fault.parameters.get(VARIANT_PARAMETER))
        for fault in log.schedule
        if FaultPhase.TOOK_EFFECT in phases.get(fault.id, ())
    )
    criteria = {}
    for name in log.plan.faults:
        if does_fault_name_specify_target(name, topology):
            variants = {variant for group in expand_fault_name_per_target(name, topology) for variant in group}
            count = sum(effective_variants[parse_fault_type_from_name(name), variant] for variant in variants)
            criteria[name] = _minimum_count_criterion(f"{name} faults that took effect", 1, count, ADVICE_LONGER_RUN)
    return criteria


def _interrupted_type_criteria(log: RunLog) -> dict[str, PassCriterion]:
    """Checks that other faults have not interrupted every attempt at a user-defined fault.

    For example, a user may define a fault that takes a backup. If a kill interrupts one backup, at least one other
    backup must succeed.
    """
    return {
        name: _minimum_count_criterion(f"{name} faults that took effect", 1, count, "use fewer --faults")
        for name, count in count_effective_faults_of_interrupted_types(log).items()
    }


def _fault_phase_criterion(log: RunLog, fault: Fault, phase: FaultPhase, phase_label: str) -> PassCriterion:
    """Checks that a fault has reached a given phase, such as "took effect", and returns the result.

    If the fault did not reach that phase, the result says why.
    """
    name = f"{fault.id} ({describe_fault_with_actual_target(log, fault)}) {phase_label}"
    steps = [step for step in log.faults.steps if step.fault == fault.id]
    phases = {step.phase for step in steps}
    if phase in phases:
        return PassCriterion(name, "evidence", "evidence", met=True)
    failure = next((text for failed, text in FAILED_PHASE_DESCRIPTIONS.items() if failed in phases), None)
    if failure is not None:
        observed = f"none: {failure}"
        reasons = [str(step.evidence["reason"]) for step in steps if "reason" in step.evidence]
        if reasons and reasons[-1]:
            observed += f" ({reasons[-1]})"
    elif phases:
        observed = "none"
    else:
        observed = "none: it never started"
    advice = ""
    if waits := [step.evidence["waited_seconds"] for step in steps if "waited_seconds" in step.evidence]:
        advice = f"Splitbrain waited {waits[-1]:g} s; {ADVICE_RECOVERY_TIMEOUT}"
    return PassCriterion(name, "evidence", observed, met=False, advice=advice)


def _crash_point_criteria(log: RunLog) -> list[PassCriterion]:
    """Checks that at least one `crash` fault has killed a node at a file system call.

    Some `crash` faults aim at a call that a node makes during startup, so they first kill and restart the node. That
    first kill does not count, because it tests no more than an ordinary `kill` fault does.
    """
    if CRASH.name not in log.faults.types or not log.capabilities.has_crash_points or not log.times.baseline_end_ns:
        return []
    faults = {fault.id: fault for fault in log.schedule}
    steps = [step for step in log.faults.steps if step.fault in faults]
    count = sum(CrashEvidence.from_step(faults[step.fault], step) is not None for step in steps)
    advice = ADVICE_LONGER_RUN
    if log.faults.crash_visits and not any(visit.seen for visit in log.faults.crash_visits):
        advice = "the nodes changed no file in `node.data`; let the store keep its data there"
    return [_minimum_count_criterion(CRASH_POINT_CRITERION, 1, count, advice)]


# --- Criteria for the load ---


def _workload_success_criteria(log: RunLog) -> Iterator[PassCriterion]:
    """Checks that each workload had at least one successful operation.

    This weak check is for runs that have no fault-free period from which to derive an expected rate.
    """
    successes = Counter(workload for _, workload, _, type_ in log.operations.completions if type_ == "ok")
    for workload in dict.fromkeys(workload for workload, _ in log.operation_kinds):
        failed = [op for op in log.operations.failed if op.workload == workload] if not successes[workload] else []
        suspicion = _suspect_refusals("load", failed, len(failed))
        yield _minimum_count_criterion(f"{workload} operations answered", 1, successes[workload], "", suspicion)


def _load_criteria(log: RunLog) -> list[PassCriterion]:
    criteria = _baseline_load_criteria(log)
    if log.faults.types:
        criteria += [criterion for criterion, _ in _criteria_for_load_under_faults(log)]
    return criteria


def _baseline_load_criteria(log: RunLog) -> list[PassCriterion]:
    """Checks that each kind of operation succeeded at least a few times before the first fault."""
    successes = _count_successes(log, BEFORE_RUN_NS, log.times.baseline_end_ns)
    criteria = []
    for kind in log.operation_kinds:
        advice, suspicion = "", NO_SUSPICION
        if successes[kind] < MIN_SUCCESSES_PER_KIND:
            advice = _advise_on_load(log, kind, BEFORE_RUN_NS, log.times.baseline_end_ns)
            failed = _list_failures(log, kind, BEFORE_RUN_NS, log.times.baseline_end_ns)
            suspicion = _suspect_refusals("load", failed, successes[kind] + len(failed))
        name = f"{_format_operation_kind(kind)} operations answered before the faults"
        criteria.append(_minimum_count_criterion(name, MIN_SUCCESSES_PER_KIND, successes[kind], advice, suspicion))
    return criteria


def _criteria_for_load_under_faults(log: RunLog) -> Iterator[tuple[PassCriterion, bool]]:
    """Checks that each kind of operation succeeded often enough while faults were injected.

    Each kind must keep up a fraction of its throughput from before the faults (MIN_RATE_SHARE_UNDER_FAULTS). A rare
    kind must instead succeed a fixed number of times (MIN_SUCCESSES_PER_KIND).

    Yields (criterion, is_final) for each kind. `is_final` is True if extending the run could not change the result.
    """
    planned_end_ns = log.times.planned_faults_end_ns or log.times.faults_end_ns
    start_ns = _find_start_of_faults(log)
    planned_duration_ns = max(0, planned_end_ns - start_ns - measure_unloaded_ns(log, planned_end_ns))
    in_baseline = _count_successes(log, BEFORE_RUN_NS, log.times.baseline_end_ns)
    under_planned_faults = _count_successes(log, start_ns, planned_end_ns)
    # Choose when to stop counting successful operations toward MIN_SUCCESSES_PER_KIND. Normally, stop when the faults
    # end. But if the store has several kinds of nodes (`roles`), count until the end of the run. Such a store may
    # rightly serve nothing during a fault, for example while its only database is down. A short run could otherwise
    # never pass. The same holds for an outage under a sick leader.
    last_counted_ns = (
        NEVER_NS if log.plan.roles or list_outages(log) or log.ending.missed_demand else log.times.faults_end_ns
    )
    under_all_faults = _count_successes(log, start_ns, last_counted_ns)
    for kind in log.operation_kinds:
        share = round(MIN_RATE_SHARE_UNDER_FAULTS * in_baseline[kind] * planned_duration_ns / log.times.baseline_end_ns)
        # `share` is the number of successes to require during the faults, based on the throughput before the faults. Do
        # not use it in a benchmark of two versions of the store (`plan.side` is set). There, the clients run at full
        # speed before the faults and are throttled afterwards, so they could never reach `share`.
        is_frequent = share > MIN_SUCCESSES_PER_KIND and not log.plan.side
        if is_frequent:
            # Count only the successes during the planned faults, even if the run was extended. A store that rejected
            # its clients during those faults must not pass by serving them later.
            minimum, count = share, under_planned_faults[kind]
            if MIN_SUCCESSES_PER_KIND <= count < minimum:
                count += _count_mismatches(log, kind, start_ns, planned_end_ns)
        else:
            # Require just a few successes. If the run was made longer than planned, count those from the extra time
            # too.
            minimum, count = MIN_SUCCESSES_PER_KIND, under_all_faults[kind]
        if count >= minimum:
            advice = ""
        elif is_frequent:
            # Too few operations succeeded, so advise the user to inject fewer faults. Sending more operations would not
            # help, because `minimum` grows in proportion to the throughput.
            advice = ADVICE_FEWER_FAULTS
        else:
            advice = _advise_on_load(log, kind, start_ns, log.times.faults_end_ns)
        failed = _list_needless_failures(log, kind, start_ns, planned_end_ns) if is_frequent and count < minimum else []
        suspicion = _suspect_refusals("under-faults", failed, count + len(failed))
        name = f"{_format_operation_kind(kind)} operations answered under faults"
        yield _minimum_count_criterion(name, minimum, count, advice, suspicion), is_frequent


def _find_start_of_faults(log: RunLog) -> int:
    """Returns the start of the period in which the store's throughput under faults is measured.

    Normally, this is the planned start of the faults.

    For a store with several kinds of nodes (roles), it is the time at which the first fault really began. For example,
    suppose that faults are planned from 5 s, but the first one begins at 7 s and the store never responds again. The
    successes between 5 s and 7 s must not let the store pass.
    """
    if not log.plan.roles:
        return log.times.baseline_end_ns
    install_times_ns = [step.at for step in log.faults.steps if step.phase == FaultPhase.INSTALLED]
    return max(log.times.baseline_end_ns, min(install_times_ns, default=0))


def _count_successes(log: RunLog, after_ns: int, until_ns: int) -> Counter[OperationKind]:
    return Counter(
        (workload, f)
        for end_ns, workload, f, type_ in log.operations.completions
        if type_ == "ok" and after_ns < end_ns <= until_ns
    )


def _format_operation_kind(kind: OperationKind) -> str:
    """Returns a label such as "register read". If workload and operation have the same name, it appears only once."""
    workload, f = kind
    return f if workload == f else f"{workload} {f}"


def _count_mismatches(log: RunLog, kind: OperationKind, after_ns: int, until_ns: int) -> int:
    """A cas that found another value was served. A replay has many, since it sends the recorded comparisons."""
    if kind[1] != "cas" or not log.expected.replays_operations:
        return 0
    unsuccessful = sum(
        (workload, f) == kind and type_ != "ok" and after_ns < end_ns <= until_ns
        for end_ns, workload, f, type_ in log.operations.completions
    )
    return max(0, unsuccessful - len(_list_failures(log, kind, after_ns, until_ns)))


def _list_failures(log: RunLog, kind: OperationKind, after_ns: int, until_ns: int) -> list[FailedOperation]:
    return [
        op
        for op in log.operations.failed
        if (op.workload, op.f) == kind and after_ns < op.at_ns <= until_ns and not op.succeeded_later
    ]


def _list_needless_failures(log: RunLog, kind: OperationKind, after_ns: int, until_ns: int) -> list[FailedOperation]:
    """A store need not serve without a majority. Whether its nodes came back in time is for `liveness.py` to judge."""
    times = list_times_without_majority(log)
    failed = _list_failures(log, kind, after_ns, until_ns)
    return [op for op in failed if not any(start_ns <= op.at_ns <= end_ns for start_ns, end_ns in times)]


def _suspect_refusals(failure: str, failed: Sequence[FailedOperation], request_count: int) -> Suspicion:
    """Suspects the store if enough requests were sent, but most failed."""
    if len(failed) < MIN_SUCCESSES_PER_KIND or 2 * len(failed) <= request_count:
        return NO_SUSPICION
    is_slow = 2 * sum(op.timed_out for op in failed) > len(failed)
    return Suspicion(failure, (0, failed[-1].at_ns) if is_slow else None)


def _advise_on_load(log: RunLog, kind: OperationKind, after_ns: int, until_ns: int) -> str:
    """Returns advice on changing the client load, so that an operation such as "register read" succeeds more often.

    Returns "" if no change would help.
    """
    if not any(type_ == "ok" for *_, type_ in log.operations.completions):
        return ""  # Give no advice, because no operation works at all. The clients' errors in the report say why.
    completed_count = sum(
        (workload, f) == kind and after_ns < end_ns <= until_ns for end_ns, workload, f, _ in log.operations.completions
    )
    failed = _list_failures(log, kind, after_ns, until_ns)
    if 2 * len(failed) <= completed_count:
        return ADVICE_MORE_OPERATIONS
    # If most failures before the first fault were timeouts, the store is overloaded. Later timeouts may be due to
    # faults.
    if until_ns <= log.times.baseline_end_ns and 2 * sum(op.timed_out for op in failed) > len(failed):
        return ADVICE_LOWER_RATE
    return ""


def _partition_read_criteria(log: RunLog) -> list[PassCriterion]:
    """Checks that enough reads succeeded during partitions, which is when stale reads are most likely."""
    periods = _partition_periods(log)
    if not periods:
        return []
    functions = {f for _, f in log.operation_kinds}
    if "read" in functions:
        # Count only reads, because only they can reveal stale data. If the workloads have no reads, all operations are
        # counted instead.
        functions = {"read"}
    read_times = sorted(
        end_ns for end_ns, _, f, type_ in log.operations.completions if f in functions and type_ == "ok"
    )
    baseline_count = bisect_right(read_times, log.times.baseline_end_ns)
    duration_ns = sum(end_ns - start_ns for start_ns, end_ns in periods)
    minimum = max(
        1, round(MIN_READ_RATE_SHARE_IN_PARTITIONS * baseline_count * duration_ns / log.times.baseline_end_ns)
    )
    count = counted_until_ns = 0
    for start_ns, end_ns in sorted(periods):
        # Partitions may overlap. Count a read only once, even if it happened during two partitions.
        uncounted_start_ns = max(start_ns, counted_until_ns)
        count += max(0, bisect_right(read_times, end_ns) - bisect_right(read_times, uncounted_start_ns))
        counted_until_ns = max(counted_until_ns, end_ns)
    advice = f"{ADVICE_LONGER_RUN}, or --faults without partitions"
    return [_minimum_count_criterion("reads answered while the network was cut", minimum, count, advice)]


def _partition_periods(log: RunLog) -> list[tuple[int, int]]:
    """Returns the start and end time of each partition during which a correct store should still serve reads.

    A partition must have been both installed and healed to be included.
    """
    periods = []
    for fault in log.schedule:
        # Skip a partition if it might cut off a node that every read needs, such as the only database. Even a correct
        # store would then serve no reads. This risk exists if the user has chosen which node to cut off, or if the
        # store has several kinds of nodes (`roles`).
        if fault.family != PARTITION.name or ":" in fault.parameters.get(VARIANT_PARAMETER, "") or log.plan.roles:
            continue
        steps = log.steps_by_phase(fault.id)
        if FaultPhase.INSTALLED in steps and FaultPhase.HEALED in steps:
            periods.append((steps[FaultPhase.INSTALLED].at, steps[FaultPhase.HEALED].at))
    return periods


def _recovery_criteria(log: RunLog) -> Iterator[PassCriterion]:
    recovery = log.recovery
    if (stuck := recovery.stuck_workloads) is not None:
        observed = "all succeeded"
        if stuck:
            observed = f"none of {join_with_and(stuck)} in {recovery.waited_ns['updates'] / SECOND:.0f} s"
        advice = ADVICE_RECOVERY_TIMEOUT if recovery.last_update_ns.keys() >= set(stuck) else "see the client errors"
        yield PassCriterion("updates after the last fault", "1 of each workload", observed, not stuck, advice)


def _final_read_criteria(log: RunLog) -> list[PassCriterion]:
    """Checks that the reads at the end of the run succeeded.

    Every key must have been read from at least one node. Every node must have been asked for a read of each
    workload, with success.
    """
    has_final_reads = log.final.read_count > 0
    observed_keys = f"{log.final.read_count - len(log.final.unread_keys)} answered"
    if log.final.unread_keys:
        observed_keys += f"; not {', '.join(log.final.unread_keys[:MAX_NAMED_KEYS])}"
    if not has_final_reads:
        observed_nodes = "none was asked"
    elif log.final.unresponsive_nodes:
        observed_nodes = "; ".join(
            f"{node} answered none of {workload}" for workload, node in log.final.unresponsive_nodes
        )
    else:
        observed_nodes = describe_unread_nodes(log, log.plan.topology.client_nodes) or "all answered"
    return [
        PassCriterion(
            "final reads after healing",
            f"{max(log.final.read_count, 1)} answered",
            observed_keys,
            met=has_final_reads and not log.final.unread_keys,
        ),
        PassCriterion(
            "final reads at every node",
            "1 of each workload answered or redirected by each",
            observed_nodes,
            met=has_final_reads and not log.final.unresponsive_nodes,
        ),
    ]


def describe_unread_nodes(log: RunLog, nodes: Iterable[str]) -> str | None:
    """Says which of the nodes answered no final read themselves, and why."""
    nodes_by_reason: dict[str, list[str]] = {}
    for node in nodes:
        if node in log.final.readers:
            continue
        if node in log.nodes.refused_starts:
            reason = "{} refused to start with damaged files"
        elif node in log.final.redirectors:
            reason = "{} only redirected or refused reads"
        elif "" in log.final.readers:
            reason = "the client does not say whether {} answered"
        else:
            reason = "other nodes answered for {}"
        nodes_by_reason.setdefault(reason, []).append(node)
    return "; ".join(reason.format(join_with_and(names)) for reason, names in nodes_by_reason.items()) or None


# --- Criteria for leader changes ---


def _can_replace_leader(log: RunLog, fault: Fault) -> bool:
    """Returns whether the replicas that a fault targets have a leader, and enough nodes to elect a new one."""
    role = log.role_of_fault(fault)
    return role.has_leader and len(role.nodes) >= 3


def _election_criteria(log: RunLog) -> list[PassCriterion]:
    """Checks that enough kills of the leader led to a new election.

    The minimum is half the number of kills that hit the leader, rounded down, but at least one. For example, three
    kills need one election, and four kills need two.
    """
    started_ids = {fault.id for fault in list_started_faults(log)}
    # List the scheduled faults that kill the leader. Include a kill even if the run was too slow to get to it.
    # Otherwise the list could be empty, and the run would pass without a single election. Leave a kill out only if it
    # was waiting for an event (its trigger) that never happened.
    kills = [
        fault
        for fault in log.schedule
        if FAULT_TYPES[fault.family].kills_nodes
        and "leader" in fault.targets
        and _can_replace_leader(log, fault)
        and (fault.id in started_ids or not isinstance(fault.at, Trigger))
    ]
    if not kills:
        return []
    results = [result for fault in kills if (result := _has_kill_forced_election(fault, log)) is not None]
    election_count, minimum = sum(results), max(1, len(results) // 2)
    if not results:
        observed, advice = "none: no kill hit the leader", ADVICE_LONGER_RUN
    else:
        observed = f"{election_count} after {len(results)} such kills"
        advice = "if the store needs longer to elect a leader, raise `time_scale` in its adapter"
        if not election_count and len({node for _, node, _ in log.nodes.elections}) == 1:
            advice = "if the leader of this store never changes, remove `is_leader` from its adapter"
    name = "elections after kills of the leader"
    return [
        PassCriterion(
            name, f"at least {minimum}", observed, election_count >= minimum, advice, *_suspect_failover(log, kills)
        )
    ]


def _has_kill_forced_election(fault: Fault, log: RunLog) -> bool | None:
    """Returns whether a kill of the leader was followed by an election, or None if the kill did not hit the leader."""
    steps = log.steps_by_phase(fault.id)
    kill = steps.get(FaultPhase.INSTALLED)
    if kill is None:
        return None
    # Start looking for an election at the moment when the leader was signalled. The kill may have been logged a few
    # milliseconds later (`signal_seconds`). By then, a leader that got SIGTERM may already have handed over leadership.
    start_ns = kill.at - round(kill.evidence.get("signal_seconds", 0) * SECOND)
    role = log.role_of_fault(fault)
    old_term, old_leader = log.leader_before(start_ns, role)
    if old_leader not in kill.resolved.get("nodes", ()):
        # The leader was already down, so the fault killed another node instead. That need not cause an election.
        return None
    if FaultPhase.HEALED in steps:
        end_ns = steps[FaultPhase.HEALED].at
    elif isinstance(fault.until, Trigger):
        end_ns = log.times.faults_end_ns
    else:
        end_ns = fault.until
    deadline_ns = end_ns + round(ELECTION_GRACE_NS * log.time_scale)
    return any(start_ns <= at_ns <= deadline_ns and term > old_term for at_ns, _, term in log.elections_in(role))


def _failover_criteria(log: RunLog) -> list[PassCriterion]:
    """Checks that at least once, a new leader was elected while the old one was paused or partitioned away.

    Only then can two nodes both believe that they are the leader. Without that, the run has not tested for split brain.
    """
    if not any(isolates_leader(fault) and _can_replace_leader(log, fault) for fault in log.schedule):
        return []
    absences = [
        absence
        for fault in log.schedule
        if FAULT_TYPES[fault.family].leader_isolating_kinds and (absence := find_leader_isolation_period(fault, log))
    ]
    name = "leaders replaced while they slept or were cut off"
    if not absences:
        return [PassCriterion(name, "at least 1", "none was", met=False, advice=ADVICE_LONGER_RUN)]
    count = sum(absence.replaced_at_ns is not None for absence in absences)
    advice = (
        f"{ADVICE_LONGER_RUN} if the store needs more for that;"
        " if its leader never changes, remove `is_leader` from its adapter"
    )
    observed = f"{count} of {len(absences)} that were"
    return [PassCriterion(name, "at least 1", observed, count > 0, advice, *_suspect_failover(log, log.schedule))]


def _suspect_failover(log: RunLog, faults: Iterable[Fault]) -> Suspicion:
    """Suspects the store if one of the faults has kept the leader away long enough, and nobody has replaced it."""
    allowed_ns, absences = round(ELECTION_GRACE_NS * log.time_scale), []
    have_cuts_missed = log.faults.peer_traffic and not log.faults.peer_traffic.was_met
    for fault in faults:
        if have_cuts_missed and FAULT_TYPES[fault.family].stops_messages:
            continue  # The other nodes still heard from the leader.
        absence, heal = find_leader_isolation_period(fault, log), log.steps_by_phase(fault.id).get(FaultPhase.HEALED)
        if absence is None or absence.replaced_at_ns is not None or heal is None:
            continue
        if measure_calm_ns(log, absence.start_ns, heal.at, without_fault=fault.id) > allowed_ns:
            absences.append((absence.start_ns, heal.at))
    return Suspicion("failover", max(absences, key=lambda each: each[1] - each[0])) if absences else NO_SUSPICION
