"""Steers chaos away from failures that spoil many runs, so that they do not hide others.

Each such failure has a *target*: the narrowest condition that it needs, or else the most promising candidate or
alternatives, such as a pause or a stall. Two of three runs do without the target. They go deeper, and are the controls
that show whether it is needed. The third run keeps it, so that it is still tested, and a fix is noticed.

If a failure has always followed the same crash, the runs do without that crash instead (`needed_crashes.py`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import islice
from random import Random
from typing import Any, NamedTuple

from msgspec.structs import replace

from splitbrain.harness.adapters.declarations.varied_settings import (
    extract_option_names,
    format_setting_as_name_equals_value,
)
from splitbrain.harness.config.load_variation import list_optional_requests
from splitbrain.harness.config.plan import Plan, SparedCrashes, Steering
from splitbrain.harness.config.spec import CHAOS
from splitbrain.harness.diagnosis.conditions import (
    ANY_FAULT,
    KILL,
    NETWORK,
    RESTART,
    Condition,
    ConditionKind,
    ConditionSet,
    find_typical_conditions,
)
from splitbrain.harness.diagnosis.evidence import Evidence, LearnedFailure, Support, has_failure, learn_failures
from splitbrain.harness.diagnosis.failure import Failure, Match, match_failure
from splitbrain.harness.diagnosis.observation import Observation
from splitbrain.harness.faults.admin.version import VERSION
from splitbrain.harness.faults.crashes.crash import CRASH
from splitbrain.harness.search.allowed_faults import allowed_variants_by_fault_type, list_avoided_fault_types
from splitbrain.harness.search.fault_conditions import can_give, is_plain_fault_for
from splitbrain.harness.search.history import FaultKindStats, SearchHistory
from splitbrain.harness.search.needed_crashes import find_needed_crashes

CYCLE_RUNS = 3
MAX_GAP_RUNS = 2 * (CYCLE_RUNS - 1)  # the most that consecutive seeds go without a target
RECENT_RUNS = 12  # A failure that has stayed away for so many runs no longer keeps coming back.
RATE_RUNS = 30
MIN_SPOILED_SHARE = 1 / 5
# Settings come last: other bugs often need the same one, such as a small threshold for snapshots.
NARROWEST_KINDS_FIRST = (ConditionKind.REQUEST, ConditionKind.FAULT, ConditionKind.SETTING)
# Any of these can cause a failover. Repeating the script that found a failure would make its type seem needed.
INTERCHANGEABLE_FAULTS = frozenset({KILL, RESTART, NETWORK, "partition", "delay", "pause"})

VariedSettings = Mapping[str, Sequence[Any]]
Spoiler = tuple[LearnedFailure, list[Failure]]  # a failure that spoils many runs, and the marks that cover it


class _Target(NamedTuple):
    conditions: tuple[Condition, ...]  # one, or alternatives
    # Targets with the same cycle are avoided in the same runs. Needed ones share a cycle, so that those runs meet no
    # known failure. A candidate has its own, or it would get the credit for the absence of another.
    cycle: str = ""


def choose_steering(
    plan: Plan, history: SearchHistory, known: Sequence[Failure], varied: VariedSettings, *, opens_night: bool = False
) -> Steering:
    """Returns what this run avoids and keeps. Whatever the user has fixed by options stays."""
    spoilers, needed_crashes = [], []
    for learned, marks in _list_spoilers(history, known):
        if crashes := find_needed_crashes(learned, history):
            needed_crashes.append(crashes)
        else:
            spoilers.append((learned, marks))
    targets: dict[tuple[Condition, ...], str] = {}
    for target in _list_targets(spoilers, _list_recent_runs(history), partial(_can_avoid, plan, varied), plan.seed):
        targets[target.conditions] = min(target.cycle, targets.get(target.conditions, target.cycle))
    # Otherwise a short night could pass, merely because all its runs avoid a failure that nobody has marked.
    keeps_all = opens_night and _has_unmarked_failure(history, known)
    due = [each for each, cycle in targets.items() if keeps_all or _has_turn(cycle, plan) or _is_overdue(history, each)]
    # In the turn of kills, a run cannot do without restarts.
    implied = {wider for conditions in due for each in conditions for wider in each.list_implied()[1:]}
    kept: list[Condition] = []
    for conditions in targets:
        if conditions in due or implied.intersection(conditions) or not _can_avoid_all(plan, varied, conditions):
            kept += conditions
            continue
        plan = _avoid(plan, conditions)
        for condition in conditions:
            kept += condition.list_implied()[1:2]  # Without power cuts, it is kills that may show a second bug.
    faults = [_choose_fault(plan, history, each) for each in kept if each.kind == ConditionKind.FAULT]
    settings = [_steer_setting(plan, varied, option, kept) for option in plan.varied_options]
    return Steering(
        avoided=plan.avoided,
        kept_faults=tuple(filter(None, faults)),
        kept_requests=tuple(
            sorted(name for kind, name in ConditionSet.of(kept).expand() if kind == ConditionKind.REQUEST)
        ),
        settings=tuple(option for option in settings if option not in plan.varied_options),
        spared_crashes=SparedCrashes() if keeps_all else _spare_crashes(plan, needed_crashes),
    )


def _spare_crashes(plan: Plan, needed: Sequence[SparedCrashes]) -> SparedCrashes:
    if _has_turn("", plan) or any(name.partition(":")[0] == CRASH.name for name in plan.faults):
        return SparedCrashes()
    points = {point for each in needed for point in each.points}
    return SparedCrashes(any(each.first_start for each in needed), tuple(sorted(points)))


def apply_steered_settings(drawn: Sequence[str], steering: Steering) -> tuple[str, ...]:
    """Returns all varied settings of a run, each as NAME=VALUE."""
    return tuple({option.partition("=")[0]: option for option in (*drawn, *steering.settings)}.values())


def list_avoided(plan: Plan) -> list[Condition]:
    return [Condition(ConditionKind(kind), name) for kind, name in plan.avoided]


def collect_avoided(plan: Plan) -> ConditionSet:
    """Keeps the wider conditions too, unlike `ConditionSet.of`.

    A spared crash has no condition of its own. It counts as a kill, so that the run vouches for no failure that needs
    one, and does not dilute its rate.
    """
    spared = [] if plan.spared_crashes == SparedCrashes() else [(ConditionKind.FAULT.value, KILL)]
    avoided = dict.fromkeys((*plan.avoided, *spared))
    return ConditionSet(*(tuple(sorted(name for own, name in avoided if own == kind)) for kind in ConditionKind))


def _avoid(plan: Plan, conditions: Iterable[Condition]) -> Plan:
    added = ((condition.kind.value, condition.name) for condition in conditions)
    return replace(plan, avoided=tuple(dict.fromkeys((*plan.avoided, *added))))


def _list_recent_runs(history: SearchHistory) -> list[Observation]:
    return [each for each in history.observations if not each.experiment][-RECENT_RUNS:]


def _has_unmarked_failure(history: SearchHistory, known: Sequence[Failure]) -> bool:
    failures = (each.failure for run in _list_recent_runs(history) for each in run.sightings if not each.is_symptom)
    return any(all(match_failure(mark, seen) is not Match.SAME for mark in known) for seen in failures)


def _has_turn(cycle: str, plan: Plan) -> bool:
    block, position = divmod(plan.seed, CYCLE_RUNS)
    return position == Random(f"avoidance/{cycle}/{block}").randrange(CYCLE_RUNS)  # noqa: S311


def _is_overdue(history: SearchHistory, conditions: Sequence[Condition]) -> bool:
    """A campaign may run the same few seeds every night, and none of them may have the target's turn."""
    latest = [each.conditions for each in _list_recent_runs(history)[-MAX_GAP_RUNS:]]
    return len(latest) == MAX_GAP_RUNS and all(each.expand().isdisjoint(conditions) for each in latest)


def _list_spoilers(history: SearchHistory, known: Sequence[Failure]) -> Iterator[Spoiler]:
    recent = _list_recent_runs(history)
    # Where targets conflict, as the values of one setting do, the most frequent failure has its way.
    for learned in sorted(learn_failures(history.observations), key=lambda each: -len(each.sightings)):
        if learned.sightings.keys().isdisjoint(each.run for each in recent):
            continue
        sightings = learned.sightings.values()
        marks = [mark for mark in known if all(match_failure(mark, seen) is Match.SAME for seen in sightings)]
        if _spoils_many_runs(learned, history) and (len(sightings) > 1 or marks):
            yield learned, marks


def _list_targets(
    spoilers: Iterable[Spoiler], recent: Sequence[Observation], can_avoid: Callable[[Condition], bool], seed: int
) -> Iterator[_Target]:
    """A mark comes first: if a second bug refutes its conditions, the following nights must go on showing that."""
    marked_targets, learned_targets = [], []
    for learned, marks in spoilers:
        if marked := list(filter(None, (_select_narrowest(filter(can_avoid, mark.conditions)) for mark in marks))):
            marked_targets += [_Target((_narrow(each, learned.evidence, can_avoid),)) for each in marked]
        elif learned.evidence.needed or _can_be_decided(learned.signature, recent):
            learned_targets += _choose_targets(learned, can_avoid, seed)
    yield from marked_targets
    yield from learned_targets


def _spoils_many_runs(learned: LearnedFailure, history: SearchHistory) -> bool:
    """The runs that have avoided it do not count."""
    typical = find_typical_conditions(Counter(seen.conditions for seen in learned.sightings.values()))
    runs = [run for run in history.observations if not run.experiment and typical.isdisjoint(run.avoided)][-RATE_RUNS:]
    return sum(run.run in learned.sightings for run in runs) >= MIN_SPOILED_SHARE * len(runs)


def _can_be_decided(signature: str, recent: Sequence[Observation]) -> bool:
    """There are no controls for a rare form of a failure that most runs have."""
    return 2 * sum(has_failure([signature], each) is None for each in recent) <= len(recent)


def _narrow(needed: Condition, evidence: Evidence, can_avoid: Callable[[Condition], bool]) -> Condition:
    """Prefers a narrower suspect while that is undecided: runs without restarts say nothing about power cuts."""
    suspects = (support.condition for support in evidence.undecided if support.is_suspect)
    return next((each for each in suspects if needed in each.list_implied()[1:] and can_avoid(each)), needed)


def _choose_targets(learned: LearnedFailure, can_avoid: Callable[[Condition], bool], seed: int) -> list[_Target]:
    evidence = learned.evidence
    candidates = [support for support in evidence.undecided if can_avoid(support.condition)]
    if needed := _select_narrowest(filter(can_avoid, evidence.conditions)):
        return [_Target((_narrow(needed, evidence, can_avoid),))]
    options: list[tuple[tuple[Condition, ...], Support]] = [((each.condition,), each) for each in candidates[:1]]
    options += [each for each in learned.alternatives if all(map(can_avoid, each.conditions))]
    if faults := [each for each in candidates if each.condition.kind == ConditionKind.FAULT and each.is_suspect]:
        options = [each for each in options if each[1].condition.kind != ConditionKind.SETTING]
        options.append(((faults[0].condition,), faults[0]))
    if promising := [(conditions, each) for conditions, each in options if each.is_suspect or each.chance < 1]:
        conditions, best = min(promising, key=lambda option: (option[1].chance, -option[1].suspected))
        return [_Target(conditions, best.condition.name)]
    requests = [support.condition for support in candidates if support.condition.kind == ConditionKind.REQUEST]
    if any(each.condition.name == ANY_FAULT and each.is_suspect for each in (*evidence.needed, *evidence.undecided)):
        requests = []  # It follows faults of several types. Halving the requests would only thin out the search.
    if not requests:
        others = (each.condition for each in candidates if each.condition.kind != ConditionKind.REQUEST)
        return [_Target((condition,), condition.name) for condition in islice(others, 1)]
    # Nothing stands out, as when one request does damage that only others show. Halving finds it fastest.
    rng = Random(f"{seed}/avoidance/requests")  # noqa: S311 - not used for security
    narrowest = list(ConditionSet.of(requests))
    return [_Target((each,), ConditionKind.REQUEST) for each in rng.sample(narrowest, (len(narrowest) + 1) // 2)]


def _select_narrowest(conditions: Iterable[Condition]) -> Condition | None:
    return min(
        conditions, key=lambda each: (NARROWEST_KINDS_FIRST.index(each.kind), -len(each.list_implied())), default=None
    )


def _can_avoid_all(plan: Plan, varied: VariedSettings, conditions: Sequence[Condition]) -> bool:
    return all(_can_avoid(_avoid(plan, conditions), varied, condition) for condition in conditions)


def _can_avoid(plan: Plan, varied: VariedSettings, condition: Condition) -> bool:
    without = _avoid(plan, [condition])
    if condition.kind == ConditionKind.REQUEST:
        return not plan.vary_load and condition.name in list_optional_requests(plan)
    if condition.kind == ConditionKind.SETTING:
        is_drawn = condition.name.partition("=")[0] in extract_option_names(plan.varied_options)
        return is_drawn and bool(_list_allowed_values(without, varied, condition.name))
    named = (*plan.faults, VERSION.name) if plan.other_build else plan.faults
    is_named = any(can_give(name, condition) for name in named if name != CHAOS and not name.startswith("-"))
    is_possible = any(can_give(kind, condition) for kind in _list_allowed_faults(replace(plan, avoided=())))
    return is_possible and not is_named and bool(_list_allowed_faults(without))


def _list_allowed_faults(plan: Plan) -> list[str]:
    kinds_by_type = allowed_variants_by_fault_type(plan, list_avoided_fault_types(plan))
    return [kind for kinds in kinds_by_type.values() for kind in kinds]


def _choose_fault(plan: Plan, history: SearchHistory, condition: Condition) -> str | None:
    """Returns a fault that gives the condition: the one that led to most violations, or else a plain one."""
    failures = {kind: history.kinds.get(kind, FaultKindStats()).failures for kind in _list_allowed_faults(plan)}
    kinds = [kind for kind in failures if is_plain_fault_for(kind, condition)]
    if kinds and condition.name not in INTERCHANGEABLE_FAULTS:
        kinds += [kind for kind, count in failures.items() if count and can_give(kind, condition)]
    return max(kinds, key=lambda kind: (failures[kind], kind.endswith(":all")), default=None)


def _list_allowed_values(plan: Plan, varied: VariedSettings, option: str) -> list[str]:
    name = option.partition("=")[0]
    options = (format_setting_as_name_equals_value(name, value) for value in varied[name])
    return [other for other in options if (ConditionKind.SETTING, other) not in plan.avoided]


def _steer_setting(plan: Plan, varied: VariedSettings, drawn: str, kept: Sequence[Condition]) -> str:
    allowed = _list_allowed_values(plan, varied, drawn)
    options = [option for option in allowed if Condition(ConditionKind.SETTING, option) in kept] or allowed
    return drawn if drawn in options else Random(f"{plan.seed}/avoidance/{drawn}").choice(options)  # noqa: S311
