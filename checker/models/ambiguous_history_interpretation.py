"""Defines `Interpretation`: one way to understand a history whose results or fields are ambiguous."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from ..history import History, Op
from ..report_ignored_input import Ignored, IgnoredKind
from .base import Model


class MeaningChoice(NamedTuple):
    """One assumption about an ambiguous history, such as "the result of add is the previous value".

    That example has the `subject` "add" and the `meaning` "old", and a user can select it with `--meaning add=old`.
    `clause` states the assumption so that it completes the sentence "The history is valid if ...". `is_guess` is true
    if another meaning would fit the history too. The verdict must then tell the user which one was assumed.
    """

    subject: str
    meaning: str
    clause: str
    is_guess: bool = False

    @property
    def option(self) -> str:
        return f"{self.subject}={self.meaning}"


class Interpretation(NamedTuple):
    """A history and a model, together with assumptions about what the history's ambiguous results mean.

    For example, false from a cas may mean "the comparison failed" or just "not applied". The second interpretation is
    plausible but checks less, and is called a fallback. If only a fallback makes the history valid, the user has to
    choose: accepting it could hide a violation, and rejecting it could blame a correct store.

    `relaxed` is the same interpretation without the results of updates, or without versions. It allows more histories,
    so any violation of it also violates this one, and the fast algorithms can find and explain such a violation.
    """

    history: History
    model: Model
    choices: Sequence[MeaningChoice] = ()
    ignored: Sequence[Ignored] = ()
    is_fallback: bool = False
    relaxed: Interpretation | None = None


def make_ignored_results_record(name: str, operations: Iterable[Op]) -> list[Ignored]:
    """Returns an entry for the verdict which says that the results of these operations were not checked.

    The returned list is empty if there are no operations.
    """
    lines = [op.line for op in operations]
    if not lines:
        return []
    return [Ignored(IgnoredKind.RESULT, name, len(lines), lines[0])]
