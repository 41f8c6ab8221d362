"""The door with compiled ways and columns forced upon small histories, where brute force can tell what is right."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import referee

from splitbrain.checker import Budget, History, Op, Verdict, algorithms, by_key, check
from splitbrain.checker.history import HistoryBuilder
from splitbrain.checker.models import warnings
from splitbrain.checker.models.aliases import normalize_history
from splitbrain.checker.models.base import Model

_SURE = {"valid": True, "invalid": False}


def verdict_matches(verdict: Verdict, *, expected: bool) -> bool:
    """Whether a verdict is what brute force says.

    A history that was spoilt can look as if the store had not been empty at its start: the etcd model says so, and does not judge it.
    """
    withheld = verdict.verdict == "unknown" and verdict.way == "revisions" and not expected
    return withheld or _SURE.get(verdict.verdict) is expected


@contextmanager
def force_compiled_algorithms() -> Iterator[None]:
    """As if every history were large: it is kept in columns, its models are learned, compiled ways decide and explain it."""
    before = algorithms.MIN_OPS_FOR_COMPILED_SEARCH, by_key._MIN_OPS_FOR_COLUMNS
    algorithms.MIN_OPS_FOR_COMPILED_SEARCH, by_key._MIN_OPS_FOR_COLUMNS = 0, 0
    try:
        yield
    finally:
        algorithms.MIN_OPS_FOR_COMPILED_SEARCH, by_key._MIN_OPS_FOR_COLUMNS = before


def find_disagreements(model: Model, operations: Sequence[Op]) -> list[str]:
    """What the door says of the operations of one object, given as objects and in columns, that brute force contradicts.

    An order that it gives is replayed by the door itself; that one was wrong, or that explaining failed, is a disagreement as well.
    What it warns of in the history itself (a write that gave back another value) is none.
    """
    return find_contradictions(model, operations, expected=referee.is_linearizable(model, operations))


def find_contradictions(model: Model, operations: Sequence[Op], *, expected: bool, witness: bool = True) -> list[str]:
    """The same of any history, of which brute force said this; `witness`: an order is asked for where it is valid."""
    builder = HistoryBuilder()
    for op in operations:
        builder.add(op)
    wrong = []
    with force_compiled_algorithms():
        for form, history in (("objects", History(operations)), ("columns", builder.finish())):
            verdict = check(history, model, Budget(seconds=None, steps=1 << 20), workers=1, witness=witness)
            if not verdict_matches(verdict, expected=expected):
                wrong.append(f"check of {form}: {verdict.verdict} by {verdict.way} {verdict.reason}")
            if witness and operations and expected and not verdict.witness:
                wrong.append(f"check of {form}: no order is given")
            asked = normalize_history(history, model)
            told = warnings.history_warnings(asked, model)
            wrong += [f"check of {form} warns: {text}" for text in verdict.warnings if text not in told]
    return wrong
