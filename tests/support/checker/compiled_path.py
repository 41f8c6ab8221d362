"""Runs `check` on small histories with the compiled, columnar code forced on, and compares it with brute force."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from unittest.mock import patch

from splitbrain.checker import Budget, History, Op, Verdict, algorithms, check, subhistories
from splitbrain.checker.history import HistoryBuilder
from splitbrain.checker.models import history_warnings
from splitbrain.checker.models.base import Model
from splitbrain.checker.models.operation_name_aliases import translate_operation_names_for_model
from tests.support.checker import brute_force as referee

_IS_VALID = {"valid": True, "invalid": False}


def verdict_matches(verdict: Verdict, *, expected: bool) -> bool:
    """Checks whether a verdict agrees with brute force, which found the history linearizable if `expected` is True.

    A corrupted history can look as if the store had not been empty at the start. The etcd model then returns "unknown",
    which is accepted for an invalid history.
    """
    is_withheld = verdict.verdict == "unknown" and verdict.way == "revisions" and not expected
    return is_withheld or _IS_VALID.get(verdict.verdict) is expected


@contextmanager
def force_compiled_algorithms() -> Iterator[None]:
    """Treats every history as large, so that columns, model inference and the compiled algorithms are used."""
    with (
        patch.multiple(algorithms, MIN_OPS_FOR_COMPILED_SEARCH=0, MIN_OPS_FOR_COMPILER=0),
        patch.object(subhistories, "_MIN_OPS_FOR_COLUMNS", 0),
    ):
        yield


def find_disagreements(model: Model, operations: Sequence[Op]) -> list[str]:
    """Returns a message for each way in which `check` disagrees with brute force on the operations of one object.

    The history is checked both as `Op` objects and in columnar form. `check` replays its own witness and warns if the
    witness is wrong or if the explanation failed, so such warnings count as disagreements. Warnings about the history
    itself, such as a write that returned a different value, do not.
    """
    return find_contradictions(model, operations, expected=referee.is_linearizable(model, operations))


def find_contradictions(model: Model, operations: Sequence[Op], *, expected: bool, witness: bool = True) -> list[str]:
    """Works like `find_disagreements`, but for any history whose validity is known to be `expected`.

    With `witness`, a valid verdict must include a linearization.
    """
    builder = HistoryBuilder()
    builder.add_all(operations)
    problems = []
    with force_compiled_algorithms():
        for representation, history in (("objects", History(operations)), ("columns", builder.finish())):
            verdict = check(
                history, model, Budget(seconds=None, steps=1 << 20), workers=1, witness=witness, require_success=False
            )
            if not verdict_matches(verdict, expected=expected):
                problems.append(f"check of {representation}: {verdict.verdict} by {verdict.way} {verdict.reason}")
            if witness and operations and expected and not verdict.witness:
                problems.append(f"check of {representation}: no order is given")
            normalized = translate_operation_names_for_model(history, model)
            expected_warnings = history_warnings.collect_history_warnings(normalized, model)
            for text in verdict.warnings:
                if text not in expected_warnings:
                    problems.append(f"check of {representation} warns: {text}")
    return problems
