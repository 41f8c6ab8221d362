"""The door with compiled ways and columns forced upon small histories, where brute force can tell what is right."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import referee

from splitbrain.checker import Budget, History, Op, Verdict, algorithms, by_key, check
from splitbrain.checker.history import HistoryBuilder
from splitbrain.checker.models import warnings
from splitbrain.checker.models.aliases import as_read
from splitbrain.checker.models.base import Model

_SURE = {"valid": True, "invalid": False}


def agrees(verdict: Verdict, *, expected: bool) -> bool:
    """Whether a verdict is what brute force says.

    A history that was spoilt can look as if the store had not been empty at its start: the etcd model says so, and does not judge it.
    """
    withheld = verdict.verdict == "unknown" and verdict.way == "revisions" and not expected
    return withheld or _SURE.get(verdict.verdict) is expected


@contextmanager
def compiled_from_the_first_operation() -> Iterator[None]:
    """As if every history were large: it is kept in columns, its models are learned, compiled ways decide and explain it."""
    before = algorithms.COMPILED_FROM, by_key._WORTH_IT
    algorithms.COMPILED_FROM, by_key._WORTH_IT = 0, 0
    try:
        yield
    finally:
        algorithms.COMPILED_FROM, by_key._WORTH_IT = before


def disagreements(model: Model, operations: Sequence[Op]) -> list[str]:
    """What the door says of the operations of one object, given as objects and in columns, that brute force contradicts.

    An order that it gives is replayed by the door itself; that one was wrong, or that explaining failed, is a disagreement as well.
    What it warns of in the history itself (a write that gave back another value) is none.
    """
    return contradictions(model, operations, expected=referee.linearizable(model, operations))


def contradictions(model: Model, operations: Sequence[Op], *, expected: bool, witness: bool = True) -> list[str]:
    """The same of any history, of which brute force said this; `witness`: an order is asked for where it is valid."""
    builder = HistoryBuilder()
    for op in operations:
        builder.add(op)
    wrong = []
    with compiled_from_the_first_operation():
        for form, history in (("objects", History(operations)), ("columns", builder.finish())):
            verdict = check(history, model, Budget(seconds=None, steps=1 << 20), workers=1, witness=witness)
            if not agrees(verdict, expected=expected):
                wrong.append(f"check of {form}: {verdict.verdict} by {verdict.way} {verdict.reason}")
            if witness and operations and expected and not verdict.witness:
                wrong.append(f"check of {form}: no order is given")
            asked = as_read(history, model)
            told = warnings.remarks(asked, model)
            wrong += [f"check of {form} warns: {text}" for text in verdict.warnings if text not in told]
    return wrong
