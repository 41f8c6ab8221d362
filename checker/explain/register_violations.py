"""Explains why an operation on a register is not linearizable, and names the operations that contradict it.

A value that is written only once stays in the register for one unbroken period. So the history cannot show both that
value 1 came before value 2 and that 2 came before 1. Most explanations look for such a contradiction, as
`fast/unique_value_registers.py` does. If there is none, for example because values repeat, `minimal_counterexample.py`
searches for a counterexample.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain
from typing import NamedTuple

from ..history import FAIL, Op, freeze
from ..models.base import NOTHING, Model, State
from . import rules, text_formatting
from .register_value_lifetimes import BEFORE_ALL, NEVER, ValueLifetime, ValueLifetimes, collect_value_lifetimes
from .violation_diagnosis import Diagnosis, sort_and_deduplicate_operations

_READS = {"read", "get"}


def diagnose_register_violation(
    impossible_op: Op, lifetimes: ValueLifetimes, all_ops: Sequence[Op]
) -> Diagnosis | None:
    """Explains why the register operation `impossible_op` is not linearizable. Returns None if no simple rule applies.

    `lifetimes` lists the writes and reads of each value, up to the return of `impossible_op`. `all_ops` holds all
    operations on the object, including later and failed ones.
    """
    model = lifetimes.model
    effect = model.effect(impossible_op)
    if effect is None and impossible_op.type == FAIL:
        reason = "a cas must succeed if it finds the expected value"
        return Diagnosis(reason, [impossible_op], rule=rules.REFUSED_WRONGLY)
    if effect is None or effect.requires is NOTHING:
        return None

    observed = effect.requires
    lifetime = lifetimes.lifetime_of(observed)
    if not lifetime.producers and observed != model.init:
        return _diagnose_unwritten_value(model, impossible_op, observed, all_ops)
    source_count = len(lifetime.producers) + (observed == model.init)
    if source_count > 1:
        return _diagnose_superseded_producers(lifetimes, impossible_op, lifetime.producers)

    rivals = [op for op in lifetime.observers if op is not impossible_op and lifetimes.is_replacement(op)]
    if rivals and lifetimes.is_replacement(impossible_op):
        reason = (
            f"{text_formatting.describe_op_with_completion_time(rivals[0])} replaced {model.describe(observed)} as "
            "well, "
            "and no update restored it"
        )
        core = sort_and_deduplicate_operations([lifetime.first_producer, rivals[0], impossible_op])
        return Diagnosis(reason, core, rule=rules.REPLACED_TWICE)

    overwritten = _diagnose_overwritten_value(lifetimes, impossible_op, observed)
    return overwritten or _diagnose_superseded_producers(lifetimes, impossible_op, lifetime.producers)


def _diagnose_superseded_producers(
    lifetimes: ValueLifetimes, impossible: Op, producers: Sequence[Op]
) -> Diagnosis | None:
    """Looks for proof that a read or cas (`impossible`) saw an overwritten value. Returns None if there is none.

    `producers` are all the writes of that value. The proof is another update that ran entirely after those writes and
    entirely before the read or cas.
    """
    if not producers:
        return None
    last_return = max(op.returned or NEVER for op in producers)
    producer_positions = {op.invoked for op in producers}
    for update in chain.from_iterable(lifetime.producers for lifetime in lifetimes.by_state.values()):
        if update.invoked in producer_positions or update.returned is None:
            continue
        if last_return < update.invoked and update.returned < impossible.invoked:
            observed = lifetimes.model.describe(lifetimes.effects[impossible.invoked].requires)
            last_producer = max(producers, key=lambda op: op.returned or 0)
            if impossible.f in _READS:
                subject = "the read"
                rule = rules.STALE
            else:
                subject = "it"
                rule = rules.REPLACED_TWICE
            reason = (
                f"no update wrote {observed} after {text_formatting.describe_op_with_completion_time(last_producer)}, "
                f"and {text_formatting.describe_op_with_completion_time(update)} replaced it before {subject} began"
            )
            core = sort_and_deduplicate_operations([last_producer, update, impossible])
            return Diagnosis(reason, core, from_any_state=True, rule=rule)
    return None


def _diagnose_unwritten_value(model: Model, impossible: Op, observed: State, all_ops: Sequence[Op]) -> Diagnosis:
    """Explains why an operation saw a value that had not been written: the write failed, came later, or is missing."""
    value = model.describe(observed)
    end = impossible.returned or 0
    failed = (op for op in all_ops if op.type == FAIL and op.invoked < end and op is not impossible)
    failed_producers = [op for op in failed if would_have_written_state(op, observed)]
    later_producers = (
        collect_value_lifetimes(model, (op for op in all_ops if op.type != FAIL)).lifetime_of(observed).producers
    )
    if failed_producers:
        producer = failed_producers[0]
        reason = (
            f"{value} could only come from {text_formatting.describe_op_with_completion_time(producer)}, which was "
            "reported as failed"
        )
        return Diagnosis(reason, [producer, impossible], rule=rules.REFUSED)
    if later_producers:
        producer = later_producers[0]
        reason = f"{value} was written only later, by {text_formatting.describe_op_with_invocation_time(producer)}"
        return Diagnosis(reason, [impossible, producer], rule=rules.EARLY)
    return Diagnosis(f"no operation ever wrote {value}", [impossible], rule=rules.INVENTED)


def would_have_written_state(failed_op: Op, state: State) -> bool:
    """Checks whether a failed write or cas would have changed the register to `state` if it had succeeded."""
    if failed_op.f in {"write", "put"}:
        return bool(state == (freeze(failed_op.value),))
    if failed_op.f == "cas" and freeze(failed_op.value[0]) != freeze(failed_op.value[1]):
        return bool(state == (freeze(failed_op.value[1]),))
    return False


class _Overwrite(NamedTuple):
    """Proof that an operation saw a stale value, because the register had already changed to the value `newer`."""

    newer: State
    after_old: Op
    """An operation that wrote or read the newer value, and was invoked after the stale value had been written."""
    before_impossible: Op
    """An operation that wrote or read the newer value, and returned before the non-linearizable operation began."""
    core: list[Op]


def _diagnose_overwritten_value(lifetimes: ValueLifetimes, impossible: Op, observed: State) -> Diagnosis | None:
    """Explains a stale read or cas by finding a newer value that the register held before the operation began.

    If several newer values qualify, the one with the shortest explanation is chosen. Ties go to the most recent value.
    """
    overwrites = _find_overwrites(lifetimes, impossible, observed)
    if not overwrites:
        return None
    best = min(overwrites, key=lambda overwrite: (len(overwrite.core), -overwrite.before_impossible.invoked))

    reason = _describe_overwrite(lifetimes, impossible, observed, best)
    for op in lifetimes.by_state[best.newer].observers:
        if op.f in _READS and op.returned is not None and op.returned < impossible.invoked:
            reason += f"; process {op.process} had already read {lifetimes.model.describe(best.newer)}"
            break

    if impossible.f in _READS:
        rule = rules.STALE
    elif impossible.type == FAIL:
        rule = rules.STALE_VALUE
    elif best.after_old.f in _READS:  # Only that read puts the two values in this order, and it may be stale.
        rule = rules.STALE_OR_LOST
    else:
        rule = rules.REPLACED_TWICE
    return Diagnosis(reason, best.core, rule=rule)


def _find_overwrites(lifetimes: ValueLifetimes, impossible: Op, observed: State) -> list[_Overwrite]:
    old = lifetimes.lifetime_of(observed)
    # Find a time by which the value `observed` must have been written: the earliest return of another operation that
    # wrote or read it.
    completed = [op for op in old.all_operations() if op is not impossible and op.returned is not None]
    first_completed = min(completed, key=lambda op: op.returned or 0, default=None)
    if not old.producers:
        current_by = BEFORE_ALL
    elif first_completed is not None:
        current_by = first_completed.returned or 0
    else:
        return []

    overwrites = []
    for state, newer in lifetimes.by_state.items():
        if len(newer.producers) != 1 or state in (observed, lifetimes.model.init):
            continue
        before_impossible = _find_op_returned_before(newer, impossible.invoked)
        if before_impossible is None:
            continue
        after_old = _find_op_invoked_after(newer, current_by)
        if after_old is None:
            continue
        core = [old.first_producer, first_completed, *newer.producers, after_old, before_impossible, impossible]
        overwrites.append(_Overwrite(state, after_old, before_impossible, sort_and_deduplicate_operations(core)))
    return overwrites


def _find_op_returned_before(lifetime: ValueLifetime, position: int) -> Op | None:
    """Returns an operation that wrote or read the value and returned before `position`. A write is preferred."""
    for op in chain(lifetime.producers, lifetime.observers):
        if op.returned is not None and op.returned < position:
            return op
    return None


def _find_op_invoked_after(lifetime: ValueLifetime, position: int) -> Op | None:
    """Returns an operation that wrote or read the value and was invoked after `position`. A write is preferred."""
    for op in chain(lifetime.producers, lifetime.observers):
        if op.invoked > position:
            return op
    return None


def _describe_overwrite(lifetimes: ValueLifetimes, impossible: Op, observed: State, overwrite: _Overwrite) -> str:
    old = lifetimes.model.describe(observed)
    new = lifetimes.model.describe(overwrite.newer)
    after_old, before_impossible = overwrite.after_old, overwrite.before_impossible
    deadline = f"before the {impossible.f} began"
    if after_old is before_impossible is lifetimes.lifetime_of(overwrite.newer).first_producer:
        update = text_formatting.describe_op_with_completion_time(after_old)
        if after_old.f == "cas" and (freeze(after_old.value[0]),) != observed:
            # The cas names the value that it overwrote, and that is another one.
            return f"{update} had stored a newer value than {old} {deadline}"
        if observed == (None,):
            return f"{update} had given the key a value {deadline}"
        return f"{update} had overwritten {old} {deadline}"

    finished = text_formatting.describe_op_with_interval(before_impossible)
    if not lifetimes.lifetime_of(observed).producers:
        # Use a shorter message if the overwritten value is the initial value, which obviously came first.
        return f"the key already held {new}: {finished} completed {deadline}"
    if after_old is before_impossible:
        finished = "that"
    return (
        f"{new} had overwritten {old}: {old} was there before {text_formatting.describe_op_with_interval(after_old)}, "
        f"and {finished} completed {deadline}"
    )
