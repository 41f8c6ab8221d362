"""Explains why a history is invalid: the first impossible event, what was possible, a small core, and a sentence.

The event is found in `breaks.py`, the possible states in `states.py`, cores in `cores.py`; arguments that need no search
are in `registers.py` and `lists.py`. An explanation costs a few times what its verdict did. An exception in it becomes a warning, and
the verdict stands.
"""

from __future__ import annotations

import contextlib
import importlib
from collections.abc import Hashable, Mapping, Sequence
from itertools import islice
from typing import Any, NamedTuple

from .. import algorithms
from ..budget import Budget, BudgetMeter, OutOfBudgetError
from ..history import FAIL, OK, Op
from ..models.base import NOTHING, Model, State
from ..models.lists import AppendList
from ..models.locks import FencingLock, Mutex, OwnerLock
from ..models.queues import ElementContainer
from ..models.registers import Register
from ..models.result_checking import ResultCheckingModel
from ..models.sets import GrowOnlySet
from ..models.versioned import Versioned
from ..sessions import guarantees
from ..verdict import UNKNOWN, Valid, Verdict
from . import data_types as family_reasons
from . import initial_value, minimize, phrases, responses, rules, type_mismatch
from . import lists as list_reasons
from . import registers as register_reasons
from . import results as result_reasons
from .first_failure import FirstFailure, break_at, find_first_failure
from .minimize import MinimalCore
from .model_cache import remembering
from .registers import Diagnosis
from .severity import WorstViolation, find_worst_violation
from .states import Possible, possible_states
from .value_lifetimes import story

_KEYS = 16
"""How many broken objects are looked at to find the earliest violation."""
_SHOWN = 200
"""How many operations of the linearizable prefix and of a core a verdict holds at most."""
_NAMED = 4
"""More states than that which only unanswered updates may have brought are counted, not named."""
_MAX_CLASSIFIED_OBJECTS = 1_000
"""Of more broken objects the first are asked which weaker promises they kept; the others count as undecided."""
_LISTED = 16
"""Of a core of more operations a sentence counts the earlier ones; the verdict holds them."""
_FEW = 12
"""Evidence of more operations, with all their sources, is no core to begin with."""
_TIMES = 9
"""Explaining may take so many times what the check took."""
_MIN_SECONDS = 2.0
"""What it may take in any case that the budget allows."""
_LATE = 0.1
"""A violation that was proved at the end of the budget is explained all the same, for this part of its seconds."""
_UNNAMED = {rules.NO_ORDER, rules.WRONG_SUM}
"""Rules that say little: if the object has stale reads and nothing else, this is one."""
_DISAGREEMENT = (
    "The algorithms disagree: one of them calls these operations impossible, but the independent search found an order for all of them."
    " This is an internal error of the checker and says nothing about the store: please report it with the history."
)
"""Said instead of a reason: no core of an object that has an order can be right."""


_Objects = dict[Hashable, Sequence[Op]]
"""The operations of each broken object."""


class InvalidObject(NamedTuple):
    """An object that is not linearizable: its operations, and the evidence of the way that found out (none: it gave none)."""

    operations: Sequence[Op]
    evidence: Sequence[Op] = ()


def explain(verdict: Verdict, model: Model, broken: Mapping[Hashable, InvalidObject], meter: BudgetMeter) -> None:
    """Fills the verdict with the evidence on the broken object whose violation came first.

    The proof that a history is invalid must outlive any mistake in its explanation: an exception becomes a warning.
    """
    budget = meter.budget
    seconds = None
    if budget.seconds is not None:
        left = max(budget.seconds - meter.elapsed_seconds(), _LATE * budget.seconds)
        seconds = min(left, max(_MIN_SECONDS, _TIMES * meter.elapsed_seconds()))
    own = BudgetMeter(Budget(steps=budget.steps, seconds=seconds, bytes=budget.bytes))
    try:
        known = remembering(model, own)
        found = _worst(known, broken, own)
        try:
            _explain(verdict, known, broken, found, own)
        except OutOfBudgetError:
            verdict.explanation += " The budget was too small to say why."
        _place(verdict, known, broken, found)
    except Exception as error:  # noqa: BLE001 - any mistake of ours, or of a model that is not ours
        what = f"{type(error).__name__}: {error}"
        verdict.key = verdict.key if verdict.key is not None else next(iter(broken))
        verdict.warnings = [*verdict.warnings, f"the violation is proved, but explaining it failed with {what}"]
        verdict.explanation = verdict.explanation or f"It is not linearizable; no explanation: {what}."
    verdict.reason = verdict.explanation


def _worst(
    model: Model, broken: Mapping[Hashable, InvalidObject], meter: BudgetMeter
) -> dict[Hashable, WorstViolation]:
    """The worst that each object shows; of many the first are asked."""
    seconds, steps = meter.seconds_left(), meter.steps_left()
    share = meter.make_share(
        seconds=None if seconds is None else seconds / 3, steps=None if steps is None else steps // 3
    )
    return {key: find_worst_violation(model, *broken[key], share) for key in islice(broken, _MAX_CLASSIFIED_OBJECTS)}


def _explain(
    verdict: Verdict,
    model: Model,
    broken: Mapping[Hashable, InvalidObject],
    found: Mapping[Hashable, WorstViolation],
    meter: BudgetMeter,
) -> None:
    """Tells of the worst; of what is as bad, of the first."""
    gravest = min(rules.severity(each.rule or rules.STALE) for each in found.values())
    shown = [key for key, each in found.items() if rules.severity(each.rule or rules.STALE) == gravest]
    smallest = sorted(shown, key=lambda key: len(broken[key].operations))[:_KEYS]
    first = min((_located(model, key, found[key], meter) for key in smallest), key=lambda each: each.end)
    verdict.rule = found[first.key].rule
    objects = {key: each.operations for key, each in broken.items()}
    if found[first.key].operations is objects[first.key]:
        objects[first.key] = first.operations  # made already
    verdict.key = first.key
    verdict.first_impossible = first.impossible.as_dict()
    verdict.explanation = (
        f"{responses.headline(model, first.impossible)}, but no order of the operations explains that."
    )
    if first.near is not None:
        _explain_nearby(verdict, model, first, objects, meter)
    else:
        objects[first.key] = list(objects[first.key])
        at = first.found or break_at(model, first.key, first.operations, first.end, meter)
        _explain_at_length(verdict, model, at, objects, meter)
    if len(broken) > 1:
        of = f" of the {_KEYS} smallest" if len(shown) > _KEYS else ""
        which = f"the one{of} that broke first" if len(shown) == len(broken) else "the worst of them"
        verdict.explanation += f" ({len(broken)} keys are not linearizable; this is {which}.)"


class _Located(NamedTuple):
    """Where an object breaks: found on arrays (`near`, see `nearby.py`) or on operations."""

    key: Hashable
    operations: Sequence[Op]
    impossible: Op
    near: Any = None
    found: FirstFailure | None = None

    @property
    def end(self) -> int:
        """The place of the impossible event."""
        return self.impossible.returned or 0


def _located(model: Model, key: Hashable, broken: WorstViolation, meter: BudgetMeter) -> _Located:
    if _should_use_arrays(model, broken.operations):
        near = _nearby().first_break(model, broken.operations, broken.evidence, meter)
        if near is not None:
            return _Located(key, broken.operations, near.op, near=near)
    operations = list(broken.operations)
    found = find_first_failure(model, key, operations, broken.evidence, meter)
    return _Located(key, operations, found.impossible, found=found)


def _should_use_arrays(model: Model, operations: Sequence[Op]) -> bool:
    """Whether arrays pay."""
    return len(operations) >= algorithms.MIN_OPS_FOR_COMPILED_SEARCH and isinstance(model, Register)


def _nearby() -> Any:
    return importlib.import_module(".local_window", __package__)  # by name and only now: numba takes a second


def _explain_nearby(verdict: Verdict, model: Model, first: _Located, objects: _Objects, meter: BudgetMeter) -> None:
    """Explains a large register by the operations around the impossible one."""
    nearby, found = _nearby(), first.near
    last, state = found.tail(_SHOWN)
    _fill_prefix(verdict, model, 0 if found.order is None else len(found.order), last, last, state)
    cut = nearby.near(found, first.key)
    told = story(model, cut.prefix)
    finding = register_reasons.find(first.impossible, told, nearby.sources(found, objects[first.key])) or Diagnosis(
        "", []
    )
    core = minimize.argued(model, cut, finding.core, meter, anywhere=finding.anywhere) if finding.core else None
    known = {op.invoked for op in cut.relevant}
    reason = _Reason(
        nearby.possible(found, cut, meter),
        finding,
        core or minimize.searched(model, cut, meter),
        [*cut.relevant, *(op for op in finding.core if op.invoked not in known)],
    )
    _tell(verdict, model, cut, reason, objects, meter)


def _explain_at_length(
    verdict: Verdict, model: Model, first: FirstFailure, objects: _Objects, meter: BudgetMeter
) -> None:
    """Explains whatever it is by all operations of the object."""
    everything = objects[first.key]
    if isinstance(first.before, Valid):
        with contextlib.suppress(OutOfBudgetError):
            _fill_prefix_from_the_start(verdict, model, first.before.witness, first.relevant)
    left = meter.seconds_left()
    possible = possible_states(model, first, meter.make_share(seconds=None if left is None else left / 3))
    finding, core = _finding(model, first, everything, meter)
    _tell(verdict, model, first, _Reason(possible, finding, core, everything), objects, meter)
    if core is None and minimize.contradicts(model, everything):
        verdict.explanation = _DISAGREEMENT
        verdict.warnings = [*verdict.warnings, _DISAGREEMENT]
    elif not first.certain:
        verdict.explanation += " (Whether an earlier operation is impossible was not decided within the budget.)"


class _Reason(NamedTuple):
    """What was possible, why, what shows it, and at least the operations of the core as they were recorded."""

    possible: Possible
    finding: Diagnosis
    core: MinimalCore | None
    recorded: Sequence[Op]


def _tell(
    verdict: Verdict, model: Model, first: FirstFailure, reason: _Reason, objects: _Objects, meter: BudgetMeter
) -> None:
    """Puts the reason in the verdict, and in words."""
    possible, finding, core, recorded = reason
    finding = _named(model, first.impossible, finding, verdict.rule)
    verdict.rule = finding.rule
    verdict.possible_states = [_clipped(model, state) for state in possible.states]
    verdict.possible_states_complete = possible.complete
    if core is not None:
        verdict.core = _core_rows(core, recorded)
        verdict.core_from = "any state" if core.anywhere else "the initial state"
    mixed = type_mismatch.says(model, first.impossible, objects[first.key], meter)
    because = "; ".join(text for text in (finding.because, mixed) if text)
    verdict.explanation = _sentence(model, first, reason._replace(finding=finding._replace(because=because)))
    # A value that a failed operation would have brought has a likelier source than the beginning.
    failed = core is not None and any(op.type == FAIL and not model.observes(op) for op in core.operations)
    beginning = "" if failed else initial_value.says(model, first, objects, meter)
    if beginning:
        verdict.explanation += f" {beginning}"


def _named(model: Model, impossible: Op, finding: Diagnosis, worst_of_all: str) -> Diagnosis:
    """The finding by the name of what the whole object shows, where that says more."""
    if worst_of_all == rules.LOST:
        newer = "has it" if isinstance(model, AppendList | GrowOnlySet) else "returned anything newer"
        later = f", and no later read {newer}" if finding.because and not isinstance(model, ElementContainer) else ""
        return finding._replace(rule=rules.LOST, because=finding.because + later)
    is_old = worst_of_all == rules.STALE and impossible.type == OK and model.readonly(impossible)
    return finding._replace(rule=rules.STALE) if is_old and finding.rule in _UNNAMED else finding


def _place(
    verdict: Verdict, model: Model, broken: Mapping[Hashable, InvalidObject], found: Mapping[Hashable, WorstViolation]
) -> None:
    """Says which weaker promises were kept."""
    undecided = sum(1 for row in verdict.per_key if row["verdict"] == UNKNOWN)
    operations = {key: broken[key].operations for key in islice(broken, _MAX_CLASSIFIED_OBJECTS)}
    undecided += len(broken) - len(operations)
    lost = {key: each.lost for key, each in found.items()}
    verdict.promises = guarantees.summarize_guarantees(model, operations, undecided_keys=undecided, lost=lost)
    if verdict.promises["sentence"]:
        verdict.explanation += f" {verdict.promises['sentence']}"


def _fill_prefix_from_the_start(verdict: Verdict, model: Model, order: Sequence[Op], recorded: Sequence[Op]) -> None:
    state: State | None = model.init
    for op in order[:-_SHOWN]:
        state = model.step(state, op)
    _fill_prefix(verdict, model, len(order), order[-_SHOWN:], recorded, state)


def _fill_prefix(
    verdict: Verdict, model: Model, length: int, last: Sequence[Op], recorded: Sequence[Op], state: State | None
) -> None:
    """The longest linearizable prefix: its last operations as an order, with the state after each; `state` is that before them."""
    verdict.prefix_length = length
    originals = _originals(last, recorded)
    for op in last:
        state = model.step(state, op)
        verdict.prefix.append({"op": originals[op.invoked].as_dict(), "state": _clipped(model, state)})


def _originals(operations: Sequence[Op], recorded: Sequence[Op]) -> dict[int, Op]:
    """The operations as they were recorded, by place of invocation."""
    wanted = {op.invoked for op in operations}
    return {op.invoked: op for op in recorded if op.invoked in wanted}


def _clipped(model: Model, state: State) -> str:
    text = model.describe(state)
    return text if len(text) <= _SHOWN else f"{text[:90]} ... {text[-90:]}"


def _finding(
    model: Model, first: FirstFailure, everything: Sequence[Op], meter: BudgetMeter
) -> tuple[Diagnosis, MinimalCore | None]:
    """Why, and the operations that show it: by an argument where the values allow one, else by a search."""
    found: Diagnosis | None = None
    if isinstance(model, Register) and not any(op.f == "append" for op in first.prefix):
        found = register_reasons.find(first.impossible, story(model, first.prefix), everything)
    elif isinstance(model, AppendList):
        found = list_reasons.find(model, first.impossible, first.prefix, everything)
    elif isinstance(model, Versioned | ResultCheckingModel):
        found = result_reasons.find(model, first.impossible, first.prefix)
    else:
        found = family_reasons.find(model, first.impossible, first.prefix, everything)
    core = None
    if found is not None and found.core:
        core = minimize.argued(model, first, found.core, meter, anywhere=found.anywhere)
    # Without knowing what the evidence asks for nobody can add what brought that.
    if core is None and first.evidence and all(model.effect(op) is not None for op in first.prefix):
        evidence = minimize.with_sources(model, first, first.evidence)
        core = minimize.argued(model, first, evidence, meter) if len(evidence) <= _FEW else None
    return found or Diagnosis("", []), core or minimize.searched(model, first, meter)


def _core_rows(core: MinimalCore, everything: Sequence[Op]) -> list[dict[str, Any]]:
    """The operations of a core as they were recorded, each with what it is taken as.

    ok, info (its answer is not needed) or fail; write: a cas, of which the new value is needed alone; part: a read, of
    which only the elements that the core appends are needed.
    """
    originals = _originals(core.operations, everything)
    rows = []
    for op in core.operations[-_SHOWN:]:
        recorded = originals[op.invoked]
        taken = op.f if op.f != recorded.f else "part" if op.type == OK and op.result != recorded.result else op.type
        rows.append({**recorded.as_dict(), "taken_as": taken})
    return rows


def _sentence(model: Model, first: FirstFailure, reason: _Reason) -> str:
    """One or two sentences: what was answered, what was possible, why."""
    possible, because = reason.possible, reason.finding.because
    answered = responses.headline(model, first.impossible)
    what = rules.NAMED.get(reason.finding.rule)
    if what and because:
        left = (
            "only {} was possible, because " if possible.complete else "the orders that were tried leave {}, because "
        )
        told = isinstance(model, Register) and possible.states and not _allows(model, possible, first.impossible)
        return f"{answered}, {what}: {left.format(_states(model, possible)) if told else ''}{because}."
    if isinstance(model, AppendList):
        return f"{answered}, but no order of the operations leaves that list: {because or _listed(model, reason)}."
    if because and not isinstance(model, Register):
        return f"{answered}, but {because}."
    middle = f"{answered}, but {_left(model, first.impossible, possible)}"
    if because:
        return f"{middle}: {because}."
    listed = _listed(model, reason)
    return f"{middle}. {listed[0].upper()}{listed[1:]}."


def _left(model: Model, impossible: Op, possible: Possible) -> str:
    """What the orders of the other operations leave, unless that is what the operation asked for.

    A cas can meet what it expects and be impossible all the same: for what it does to the operations after it.
    """
    contradicts_itself = isinstance(model, Register) and impossible.type == FAIL and model.effect(impossible) is None
    if _allows(model, possible, impossible) or contradicts_itself:
        return "no order of the operations allows that"
    if not possible.states:
        return "no order of the operations explains that"
    inner = model.model if isinstance(model, ResultCheckingModel) else model
    what = "the lock " if isinstance(inner, Mutex | OwnerLock | FencingLock) else ""
    return f"{'every order of the operations leaves' if possible.complete else 'the orders that were tried leave'} {what}{_states(model, possible)}"


def _allows(model: Model, possible: Possible, impossible: Op) -> bool:
    """Whether the operation could have met what it asked for."""
    effect = model.effect(impossible)
    return effect is not None and effect.requires is not NOTHING and effect.requires in possible.states


def _states(model: Model, possible: Possible) -> str:
    """The states in words; those that only unanswered updates may have brought are counted where they are many."""
    texts = [phrases.shorten(model.describe(state)) for state in possible.states]
    sure = len(texts) - possible.unanswered
    if possible.unanswered > _NAMED and sure:
        return phrases.join_alternatives(
            [*texts[:sure], f"what one of {possible.unanswered} unanswered updates would leave"]
        )
    return phrases.join_alternatives(texts)


def _listed(model: Model, reason: _Reason) -> str:
    """The operations that are impossible by themselves, as they were recorded."""
    core = reason.core
    if core is None:
        return "the budget was too small to find the operations that show it"
    if len(core.operations) == 1:
        return "this operation is impossible by itself"
    those = f"these {len(core.operations)} operations alone are impossible together"
    if core.anywhere:
        those += ", whatever the state was before them"
    originals = _originals(core.operations, reason.recorded)
    texts = [responses.summary(model, originals[op.invoked]) for op in core.operations[-_LISTED:]]
    more = f"{len(core.operations) - _LISTED} earlier ones, " if len(core.operations) > _LISTED else ""
    return f"{those}: {more}{', '.join(texts)}"
