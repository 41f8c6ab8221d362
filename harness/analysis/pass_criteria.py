"""Says what a run must have shown for a pass: of its faults, of its load, and of the cluster afterwards.

**Coverage requirements for a pass.** Every fault must have taken effect, and the cluster must have recovered from it. Every kind of
operation must have been answered often enough, *relative to a calibration before the first fault*: a slow machine is not a faulty store.
Killed leaders must have been replaced; only a node that led when it was killed counts. Where leaders sleep or are cut off, another node must have
led meanwhile at least once. Reads must have been answered while the network was
cut. If something is missing, the run is inconclusive and a sentence names it.

Chaos faults wait for protocol events that may never happen. To pass, at least one fault must have taken effect, one of each family must
have started, and every fault must have recovered. Such runs are short and have no calibration; each workload must have been answered.

**During a run**, `still_missing` names the requirements that more time can meet, each with the family of faults that it takes; the run loop
then continues the run for them. It uses the same requirements as the end of the run, so nothing is easier to meet that way.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import count

import msgspec
from msgspec.structs import replace

from splitbrain.harness.analysis.failover import SILENCING, isolates_leader, leader_absence
from splitbrain.harness.analysis.run_log import RunLog, describe_fault_as_run, phases_by_fault, started_faults
from splitbrain.harness.cluster import NANOSECONDS, Fault, Trigger
from splitbrain.harness.config.plan import CHAOS, Plan
from splitbrain.harness.faults.catalog import NODE_KILLING_TYPES, fault_type_of
from splitbrain.harness.faults.crash import CRASH
from splitbrain.harness.faults.kill import KILL
from splitbrain.harness.faults.lifecycle import ALL_TARGETS_DOWN
from splitbrain.harness.faults.schedule import generate_schedule
from splitbrain.harness.util.text import join_with_and

SPOILED = {
    "refused": "it was refused",
    "failed": "it could not be started",
    "not-bitten": "it had no effect",
    "heal-failed": "it could not be ended",
    "heal-not-shown": "the cluster did not recover from it in time",
}
"""After one of these phases a run cannot pass any more, however long it goes on. What it is called in a sentence."""

LEAST_CALIBRATED = 5  # answered operations of a kind before the first fault, else the load is no load
RAREST = 10  # of so many operations of a workload at least one is an answered one of the rarest kind
SHARE_UNDER_FAULTS = 0.10  # of the calibrated rate, over the whole time of faults
SHARE_CUT = 0.05  # of the calibrated rate of reads, while the network was cut
SUCCESSION = 3 * NANOSECONDS  # after a killed leader is back, for the election that its death forced
STALL = 2 * NANOSECONDS  # the harness itself did not run for so long: then slowness proves nothing
LONGER, MORE, LESS = "use a longer --time", "use a higher --rate or a longer --time", "use a lower --rate"
"""What helps where a coverage requirement was not met."""
UNAVAILABLE = "the store served too little under these faults: use fewer --faults, or raise `tempo` in its adapter"


class PassCriterion(msgspec.Struct, frozen=True):
    """One thing that must have been seen."""

    name: str
    required: str = msgspec.field(name="asked")
    observed: str = msgspec.field(name="seen")
    met: bool
    advice: str = ""  # what to change if it was not met


def plan_warnings(plan: Plan, faults: Iterable[Fault]) -> Iterator[str]:
    """Why this run will hardly earn a pass, however the store behaves, or will show less than it could; and what to change.

    A pass asks for answers of each kind of operation before the faults and again under them, and a run can last twice its
    time. The rarest kind, a successful compare-and-set, is about a tenth of its workload.
    """
    kills = [set(fault.targets) for fault in faults if fault.family == KILL.name]
    kills_leader = any(targets & {"leader", "all"} for targets in kills)
    # Chaos spreads the kinds of kills over many runs, and its coverage lists those that it has not tried.
    if plan.has_leader and kills and not kills_leader and CHAOS not in plan.faults:
        yield "no kill in this run aims at the leader: use a longer --time to have such kills"
    seconds = math.ceil(plan.seconds)
    if missing := _left_out(plan):
        seconds = next(each for each in count(seconds + 1) if not _left_out(replace(plan, seconds=each)))
        yield f"{plan.seconds:g} s are too short for {join_with_and(missing)} faults: use --time {seconds} or longer"
    needed = 2 * LEAST_CALIBRATED * RAREST * len(plan.workloads)
    if CHAOS in plan.faults or not plan.rate or plan.rate * 2 * plan.seconds >= needed:
        return
    yield (
        f"this run will probably end inconclusive: {plan.rate:g} operations per second for {plan.seconds:g} s are too few"
        f" to get {LEAST_CALIBRATED} answers of each kind before the faults, and as many during them;"
        f" use --rate {math.ceil(needed / plan.seconds)} or more, or --time {max(seconds, math.ceil(needed / plan.rate))} or longer"
    )


def _left_out(plan: Plan) -> list[str]:
    """The families that were asked for and get no fault, since there is no time for one."""
    if plan.scheduled_faults or CHAOS in plan.faults:
        return []
    faults = generate_schedule(
        plan.seed, plan.faults, plan.node_ids, plan.baseline_ns, plan.faults_end_ns, plan.time_scale
    )
    return sorted({fault_type_of(name) for name in plan.faults} - {fault.family for fault in faults})


def evaluate_pass_criteria(log: RunLog) -> list[PassCriterion]:
    """Every coverage requirement of a run, met or not."""
    found = [*_load_requirements(log)] if log.baseline_end_ns else [*_answered_requirements(log)]
    found += _scheduled_requirements(log).values()
    if log.baseline_end_ns:
        found += _reached_requirements(log).values()
    phases = phases_by_fault(log)
    reasons = {step.fault: str(step.evidence["reason"]) for step in log.fault_steps if "reason" in step.evidence}
    for fault in started_faults(log):
        name = f"{fault.id} ({describe_fault_as_run(log, fault)})"
        bite, heal = _fault_requirements(name, phases.get(fault.id, set()), reasons.get(fault.id, ""))
        if log.baseline_end_ns:
            found += [bite, heal]
        elif reasons.get(fault.id) != ALL_TARGETS_DOWN:  # in chaos, an overlapping fault may keep this one's nodes down
            found.append(heal)
    if log.baseline_end_ns:
        found += _election_requirements(log)
        found += _succession_requirements(log)
        found += _cut_requirements(log)
    elif log.schedule:
        bitten = sum("bitten" in each for each in phases.values())
        found.append(
            PassCriterion(
                "faults that took effect", "at least 1", str(bitten), met=bitten > 0, advice="use another --seed"
            )
        )
    return found + _crash_point_requirements(log) + _final_requirements(log)


def unmet_attainable_criteria(log: RunLog) -> dict[PassCriterion, str]:
    """The requirements that are open now and that a longer run can meet, each with the family of faults that it takes.

    Empty if another requirement can't be met any more: such a run is inconclusive, however long it goes on.
    """
    spoiled = any(
        phases & SPOILED.keys() or ("heal-shown" in phases and "bitten" not in phases)
        for phases in phases_by_fault(log).values()
    )
    too_few = any(share > LEAST_CALIBRATED and not requirement.met for requirement, share in _under_faults(log))
    if spoiled or too_few or not log.fault_types or unmet_baseline_criteria(log):
        return {}
    found = dict.fromkeys(_load_requirements(log), log.fault_types[0])
    for requirements_of in (_scheduled_requirements, _reached_requirements):
        found |= {requirement: family for family, requirement in requirements_of(log).items()}
    fatal = next((family for family in log.fault_types if family in NODE_KILLING_TYPES), "kill")
    found |= dict.fromkeys(_election_requirements(log), fatal)
    silencing = next((family for family in log.fault_types if family in SILENCING), "")
    found |= dict.fromkeys(_succession_requirements(log), silencing)
    found |= dict.fromkeys(_cut_requirements(log), "partition")
    return {requirement: family for requirement, family in found.items() if not requirement.met}


def unmet_baseline_criteria(log: RunLog) -> list[PassCriterion]:
    """The kinds of operations that have been answered too seldom before the first fault."""
    return [requirement for requirement in _calibrated_requirements(log).values() if not requirement.met]


def _scheduled_requirements(log: RunLog) -> dict[str, PassCriterion]:
    """Of each family that was asked for there must be a fault; those without one."""
    scheduled = {fault.family for fault in log.schedule}
    return {
        family: PassCriterion(
            f"{family} faults", "at least 1", "none, since the run is too short", met=False, advice=LONGER
        )
        for family in log.fault_types
        if family not in scheduled
    }


def _reached_requirements(log: RunLog) -> dict[str, PassCriterion]:
    """Of each family with faults that were not reached at least one must have been."""
    found: dict[str, PassCriterion] = {}
    met = {fault.id for fault in started_faults(log)}
    missed: dict[str, list[Fault]] = {}
    for fault in log.schedule:
        if fault.id not in met:
            missed.setdefault(fault.family, []).append(fault)
    for family, faults in missed.items():
        of_family = [fault for fault in log.schedule if fault.family == family]
        count = len(of_family) - len(faults)
        seen = f"{count} of {len(of_family)}; not reached: {faults[0].id} ({describe_fault_as_run(log, faults[0])})"
        seen += f" and {len(faults) - 1} more" if len(faults) > 1 else ""
        found[family] = PassCriterion(f"{family} faults that started", "at least 1", seen, met=count > 0, advice=LONGER)
    return found


def _crash_point_requirements(log: RunLog) -> list[PassCriterion]:
    """Requires that a crash fault met a crash point. The restarts that lead up to one test no more than a kill."""
    if CRASH.name not in log.fault_types or log.simulated or CHAOS in log.plan.faults:
        return []
    crashes = {fault.id for fault in log.schedule if fault.family == CRASH.name}
    count = sum(step.fault in crashes and "point" in step.evidence for step in log.fault_steps)
    advice = LONGER
    if not any(visit.seen for visit in log.crash_visits):
        advice = "the nodes changed no file in `node.data`; let the store keep its data there"
    return [PassCriterion("crashes at crash points", "at least 1", str(count), met=count > 0, advice=advice)]


def _answered_requirements(log: RunLog) -> Iterator[PassCriterion]:
    """Without a calibration: that each workload was answered at all."""
    answered = Counter(workload for _, workload, _, type_ in log.completions if type_ == "ok")
    for workload in dict.fromkeys(workload for workload, _ in log.operation_kinds):
        count = answered[workload]
        yield PassCriterion(f"{workload} operations answered", "at least 1", str(count), met=count > 0)


def _final_requirements(log: RunLog) -> list[PassCriterion]:
    """Every key must have been read from somebody, and from every node at least one key of each workload."""
    missing, silent = log.unread_keys, log.unresponsive_nodes
    seen = f"{log.final_read_count - len(missing)} answered" + (f"; not {', '.join(missing[:5])}" if missing else "")
    nodes = "; ".join(f"{node} answered none of {workload}" for workload, node in silent) or "all answered"
    nodes, some = nodes if log.final_read_count else "none was asked", log.final_read_count > 0
    stalled = f"this machine stalled for {log.worst_stall_ns / NANOSECONDS:.0f} s: run again when it is less busy"
    advice = stalled if log.worst_stall_ns >= STALL else ""
    return [
        PassCriterion(
            "final reads after healing", f"{max(log.final_read_count, 1)} answered", seen, some and not missing, advice
        ),
        PassCriterion(
            "final reads at every node", "1 of each workload answered by each", nodes, some and not silent, advice
        ),
    ]


def _answered(log: RunLog, since: int, until: int) -> Counter[tuple[str, str]]:
    """How many operations of each kind were answered after `since`, up to `until`."""
    return Counter((name, f) for end, name, f, type_ in log.completions if type_ == "ok" and since < end <= until)


def _kind_name(kind: tuple[str, str]) -> str:
    """Returns a name such as "register read". An operation that is named like its workload appears only once."""
    workload, f = kind
    return f if workload == f else f"{workload} {f}"


def _advice_on_load(log: RunLog, kind: tuple[str, str], since: int, until: int) -> str:
    """Returns the change of the load that would bring more successful operations of a kind, or "" if none would."""
    if not any(type_ == "ok" for *_, type_ in log.completions):
        return ""  # nothing works at all, and the client errors say why
    completed = sum((name, f) == kind and since < end <= until for end, name, f, _ in log.completions)
    failed = [op for op in log.failed if (op.workload, op.f) == kind and since < op.at_ns <= until]
    failed = [op for op in failed if not op.succeeded_later]
    if 2 * len(failed) <= completed:
        return MORE
    # Timeouts show an overload only if there are no faults yet.
    timeouts = sum(op.timed_out for op in failed)
    if until <= log.baseline_end_ns and 2 * timeouts > len(failed):
        return LESS
    return ""


def _calibrated_requirements(log: RunLog) -> dict[tuple[str, str], PassCriterion]:
    """Of each kind of operation so many must have been answered before the first fault."""
    before = _answered(log, -1, log.baseline_end_ns)
    requirements = {}
    for kind in log.operation_kinds:
        name = f"{_kind_name(kind)} operations answered before the faults"
        met = before[kind] >= LEAST_CALIBRATED
        advice = "" if met else _advice_on_load(log, kind, -1, log.baseline_end_ns)
        requirements[kind] = PassCriterion(name, f"at least {LEAST_CALIBRATED}", str(before[kind]), met, advice)
    return requirements


def _load_requirements(log: RunLog) -> list[PassCriterion]:
    under_faults = [requirement for requirement, _ in _under_faults(log)] if log.fault_types else []
    return [*_calibrated_requirements(log).values(), *under_faults]


def _under_faults(log: RunLog) -> Iterator[tuple[PassCriterion, int]]:
    """For each kind of operation, how many must have been answered under faults, and the share of the calibrated rate.

    The share counts under the planned faults alone. A store that refused its clients then can't make up for it afterwards;
    what is rare can.
    """
    planned_end = log.planned_faults_end_ns or log.faults_end_ns
    before = _answered(log, -1, log.baseline_end_ns)
    planned = _answered(log, log.baseline_end_ns, planned_end)
    during = _answered(log, log.baseline_end_ns, log.faults_end_ns)
    length = max(0, planned_end - log.baseline_end_ns)
    for kind in log.operation_kinds:
        share = round(SHARE_UNDER_FAULTS * before[kind] * length / log.baseline_end_ns)
        share = 0 if log.plan.side else share  # clients of a comparison never rested before
        asked = max(LEAST_CALIBRATED, share)
        count = planned[kind] if share > LEAST_CALIBRATED else during[kind]
        name = f"{_kind_name(kind)} operations answered under faults"
        if count >= asked:
            advice = ""
        elif share > LEAST_CALIBRATED:  # this requirement grows with the rate, so a higher rate does not help
            advice = UNAVAILABLE
        else:
            advice = _advice_on_load(log, kind, log.baseline_end_ns, log.faults_end_ns)
        yield PassCriterion(name, f"at least {asked}", str(count), count >= asked, advice), share


def _fault_requirements(name: str, phases: set[str], reason: str) -> tuple[PassCriterion, PassCriterion]:
    return (
        PassCriterion(f"{name} took effect", "evidence", _seen(phases, "bitten", reason), met="bitten" in phases),
        PassCriterion(f"{name} recovered", "evidence", _seen(phases, "heal-shown", reason), met="heal-shown" in phases),
    )


def _seen(phases: set[str], wanted: str, reason: str) -> str:
    """Whether there was evidence; if not, what spoiled it, with the reason."""
    if wanted in phases:
        return "evidence"
    spoiled = next((words for phase, words in SPOILED.items() if phase in phases), "")
    if spoiled:
        return f"none: {spoiled}{f' ({reason})' if reason else ''}"
    return "none" if phases else "none: it never started"


def _can_replace_leader(plan: Plan) -> bool:
    """Returns whether the store has a leader, and the other nodes are a majority without it."""
    return plan.has_leader and plan.nodes >= 3


def _election_requirements(log: RunLog) -> list[PassCriterion]:
    """Of the kills that hit a node in office, at least half must have been followed by an election in a later term.

    Kills whose events did not come are passed over. Those with a time are not: if the machine was too slow for every one of
    them, nobody has seen a leader succeeded, and nothing else shows it.
    """
    met = {fault.id for fault in started_faults(log)}
    kills = [fault for fault in log.schedule if fault.family in NODE_KILLING_TYPES and "leader" in fault.targets]
    kills = [fault for fault in kills if fault.id in met or not isinstance(fault.at, Trigger)]
    if not kills or not _can_replace_leader(log.plan):
        return []
    forced = [answer for fault in kills if (answer := _forced_election(fault, log)) is not None]
    asked = max(1, len(forced) // 2)
    seen = f"{sum(forced)} after {len(forced)} such kills" if forced else "none: no kill hit the leader"
    advice = "if the store needs longer to elect a leader, raise `tempo` in its adapter" if forced else LONGER
    if forced and not sum(forced) and len({node for _, node, _ in log.elections}) == 1:
        advice = "if the leader of this store never changes, remove `leads` from its adapter"
    met_by = sum(forced) >= asked
    return [PassCriterion("elections after kills of the leader", f"at least {asked}", seen, met=met_by, advice=advice)]


def _succession_requirements(log: RunLog) -> list[PassCriterion]:
    """Where faults silence the leader, another node must have led during one of them: before that, nothing can go wrong."""
    if not _can_replace_leader(log.plan) or not any(map(isolates_leader, log.schedule)):
        return []
    away = [found for fault in log.schedule if fault.family in SILENCING and (found := leader_absence(fault, log))]
    count = sum(each.replaced_at_ns is not None for each in away)
    seen = f"{count} of {len(away)} that were" if away else "none was"
    advice = f"{LONGER} if the store needs more for that; if its leader never changes, remove `leads` from its adapter"
    name = "leaders replaced while they slept or were cut off"
    return [PassCriterion(name, "at least 1", seen, met=count > 0, advice=advice if away else LONGER)]


def _forced_election(fault: Fault, log: RunLog) -> bool | None:
    """Whether the kill of a leader made the others elect another one; None if whoever was killed did not lead."""
    steps = {step.phase: step for step in log.fault_steps if step.fault == fault.id}
    if "installed" not in steps:
        return None
    killed = steps["installed"]
    term, leader = log.leader_before(killed.at)
    if leader not in killed.resolved.get("nodes", ()):
        return None  # another node stood in for a leader that was down already
    until = log.faults_end_ns if isinstance(fault.until, Trigger) else fault.until
    latest = (steps["healed"].at if "healed" in steps else until) + round(SUCCESSION * log.time_scale)
    return any(killed.at <= at <= latest and later > term for at, _, later in log.elections)


def _cut_requirements(log: RunLog) -> list[PassCriterion]:
    windows = _windows(log, "partition")
    if not windows:
        return []
    reading = {"read"} & {f for _, f in log.operation_kinds} or {
        f for _, f in log.operation_kinds
    }  # some workloads never read
    reads = sorted(end for end, _, f, type_ in log.completions if f in reading and type_ == "ok")
    before = bisect_right(reads, log.baseline_end_ns)
    length = sum(until - since for since, until in windows)
    asked = max(1, round(SHARE_CUT * before * length / log.baseline_end_ns))
    during = seen_until = 0
    for since, until in sorted(windows):  # two may overlap: a read counts once
        during += max(0, bisect_right(reads, until) - bisect_right(reads, max(since, seen_until)))
        seen_until = max(seen_until, until)
    name, advice = "reads answered while the network was cut", f"{LONGER}, or --faults without partitions"
    return [PassCriterion(name, f"at least {asked}", str(during), met=during >= asked, advice=advice)]


def _windows(log: RunLog, family: str) -> list[tuple[int, int]]:
    """(installed, healed) of each fault of a family, as far as both were seen."""
    wanted = {fault.id for fault in log.schedule if fault.family == family}
    starts = {step.fault: step.at for step in log.fault_steps if step.phase == "installed" and step.fault in wanted}
    ends = {step.fault: step.at for step in log.fault_steps if step.phase == "healed" and step.fault in wanted}
    return [(starts[fault], ends[fault]) for fault in starts if fault in ends]
