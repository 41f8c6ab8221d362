"""Why a register can't have answered so: the other operations that rule it out, and the sentence that says it.

Rests on values that one operation alone produced: such a value is there for one unbroken while, so two values that each
must have been there before the other are a contradiction (the argument of `fast/zones.py`, value by value). Where values
repeat there is no finding, and `cores.py` searches.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain
from typing import NamedTuple

from ..history import FAIL, Op, freeze
from ..models.base import NOTHING, Model, State
from . import phrases, rules
from .value_lifetimes import Story, While, story

_FROM_THE_START = -1
_NEVER = 1 << 62
_READS = {"read", "get"}


class Diagnosis(NamedTuple):
    """A sentence's second half, and the operations that it rests on (none: they have yet to be searched for).

    `anywhere`: they are impossible whatever the state was before them. `rule`: what was broken, one of `rules.py`.
    """

    because: str
    core: list[Op]
    anywhere: bool = False
    rule: str = rules.NO_ORDER


def find(impossible: Op, told: Story, everything: Sequence[Op]) -> Diagnosis | None:
    """Why `impossible`, the last event of what is `told`, fits no order; None if it takes more than values produced once.

    `everything` are all operations of the object, those of later and failed ones included.
    """
    model = told.model
    effect = model.effect(impossible)
    if effect is None and impossible.type == FAIL:
        return Diagnosis(
            "a cas that meets the value it expects is not refused", [impossible], rule=rules.REFUSED_WRONGLY
        )
    if effect is None or effect.requires is NOTHING:
        return None
    wanted = effect.requires
    mine = told.of(wanted)
    if not mine.producers and wanted != model.init:
        return _never(model, impossible, wanted, everything)
    if len(mine.producers) + (wanted == model.init) > 1:
        return _outlived(told, impossible, mine.producers)
    others = [op for op in mine.witnesses if op is not impossible and told.takes(op)]
    if others and told.takes(impossible):
        took = f"{phrases.describe_with_end(others[0])} replaced {model.describe(wanted)} as well, and nothing brought it back"
        return Diagnosis(took, distinct([mine.producer, others[0], impossible]), rule=rules.REPLACED_TWICE)
    return _overwritten(told, impossible, wanted) or _outlived(told, impossible, mine.producers)


def _outlived(told: Story, impossible: Op, producers: Sequence[Op]) -> Diagnosis | None:
    """A value that several operations brought, all of which were over before an update that was over before this began."""
    if not producers:
        return None
    last = max(op.returned or _NEVER for op in producers)
    mine = {op.invoked for op in producers}
    for known in told.values.values():
        for op in known.producers:
            if (
                op.invoked not in mine
                and op.returned is not None
                and last < op.invoked
                and op.returned < impossible.invoked
            ):
                text = told.model.describe(told.effects[impossible.invoked].requires)
                newest = max(producers, key=lambda each: each.returned or 0)
                because = (
                    f"nothing brought {text} after {phrases.describe_with_end(newest)}, and {phrases.describe_with_end(op)} replaced it before "
                    f"{'the read' if impossible.f in _READS else 'it'} began"
                )
                rule = rules.STALE if impossible.f in _READS else rules.REPLACED_TWICE
                return Diagnosis(because, distinct([newest, op, impossible]), anywhere=True, rule=rule)
    return None


def _never(model: Model, impossible: Op, wanted: State, everything: Sequence[Op]) -> Diagnosis:
    """The value came from nowhere, from a failed operation, or from the future."""
    text = model.describe(wanted)
    end = impossible.returned or 0
    earlier = (op for op in everything if op.type == FAIL and op.invoked < end and op is not impossible)
    failed = [op for op in earlier if wanted in written(op)]
    later = story(model, (op for op in everything if op.type != FAIL)).of(wanted).producers
    if failed:
        because = f"{text} could only come from {phrases.describe_with_end(failed[0])}, which was answered as failed"
        return Diagnosis(because, [failed[0], impossible], rule=rules.REFUSED)
    if later:
        because = f"{text} was written only later, by {phrases.describe_with_start(later[0])}"
        return Diagnosis(because, [impossible, later[0]], rule=rules.EARLY)
    return Diagnosis(f"no operation ever wrote {text}", [impossible], rule=rules.INVENTED)


def written(op: Op) -> list[State]:
    """The state that a failed write or cas would have left."""
    if op.f in {"write", "put"}:
        return [(freeze(op.value),)]
    changes = op.f == "cas" and freeze(op.value[0]) != freeze(op.value[1])
    return [(freeze(op.value[1]),)] if changes else []


def _overwritten(told: Story, impossible: Op, wanted: State) -> Diagnosis | None:
    """Another value that came after this one was there, and was there before the impossible operation began.

    Of several the one that needs the fewest operations is named, and of these the latest.
    """
    mine = told.of(wanted)
    settled = _first_end(mine, but=impossible)
    if settled is None and mine.producers:
        return None
    there_at = settled.returned if settled is not None and mine.producers else _FROM_THE_START
    found: list[tuple[int, int, State, Op, Op]] = []
    for state, other in told.values.items():
        if len(other.producers) != 1 or state in (wanted, told.model.init):
            continue
        ends = _least(other, impossible.invoked)
        starts = None if ends is None else _greatest(other, there_at or 0)
        if ends is not None and starts is not None:
            core = distinct([mine.producer, settled, *other.producers, starts, ends, impossible])
            found.append((len(core), -ends.invoked, state, ends, starts))
    if not found:
        return None
    _, _, state, ends, starts = min(found, key=lambda each: each[:2])
    other = told.values[state]
    why = _sentence(told, wanted, state, impossible, ends, starts)
    core = distinct([mine.producer, settled, *other.producers, starts, ends, impossible])
    rule = rules.STALE_VALUE if impossible.type == FAIL else rules.REPLACED_TWICE
    rule = rules.STALE if impossible.f in _READS else rule
    return Diagnosis(why + _fate(told.model, impossible, state, other), core, rule=rule)


def _first_end(mine: While, but: Op) -> Op | None:
    """The operation whose return first shows that the value was there; the producer itself if that is early enough."""
    done = [op for op in mine.all() if op is not but and op.returned is not None]
    return min(done, key=lambda op: op.returned or 0, default=None)


def _least(other: While, before: int) -> Op | None:
    """One that shows that the other value was there before this place; the producer itself where it does."""
    return next(
        (op for op in chain(other.producers, other.witnesses) if op.returned is not None and op.returned < before), None
    )


def _greatest(other: While, after: int) -> Op | None:
    """One that shows that the other value was there after this place; the producer itself where it does."""
    return next((op for op in chain(other.producers, other.witnesses) if op.invoked > after), None)


def _sentence(told: Story, seen: State, expected: State, impossible: Op, ends: Op, starts: Op) -> str:
    """That the value that should have been seen had overwritten the one that was."""
    what, old, new = f"the {impossible.f}", told.model.describe(seen), told.model.describe(expected)
    if ends is starts is told.of(expected).producer:
        return f"{phrases.describe_with_end(ends)} had overwritten {old} before {what} began"
    first = f"{old} was there before {phrases.describe_with_interval(starts)}, and " if told.of(seen).producers else ""
    last = "that" if first and ends is starts else phrases.describe_with_interval(ends)
    return f"{new} had overwritten {old}: {first}{last} was over before {what} began"


def _fate(model: Model, impossible: Op, state: State, other: While) -> str:
    """Who had seen before the value that should have been there."""
    for op in other.witnesses:
        if op.f in _READS and op.returned is not None and op.returned < impossible.invoked:
            return f"; process {op.process} had already read {model.describe(state)}"
    return ""


def distinct(operations: Sequence[Op | None]) -> list[Op]:
    """The operations without repetition, in the order of their invocations."""
    found = {op.invoked: op for op in operations if op is not None}
    return [found[place] for place in sorted(found)]
