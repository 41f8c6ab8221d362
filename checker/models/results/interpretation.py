"""Defines `Interpretation`: one way to understand a history whose results or fields are ambiguous."""

from __future__ import annotations

from collections.abc import Collection, Hashable, Iterable, Sequence
from typing import NamedTuple

from ...history import History, Op
from ...ignored_input import Ignored, IgnoredKind
from ..base import Model


class MeaningChoice(NamedTuple):
    """One assumption about an ambiguous history, such as "the result of add is the previous value".

    Attributes:
        subject: What the assumption is about, such as "add".
        meaning: The assumption's short name, such as "old". A user can select it with `--meaning add=old`.
        clause: The assumption in words. Messages put it after "The history is valid if".
        is_guess: True if another assumption would fit the history too. The verdict must then say which one was made.
    """

    subject: str
    meaning: str
    clause: str
    is_guess: bool = False

    @property
    def option(self) -> str:
        return f"{self.subject}={self.meaning}"


class Interpretation(NamedTuple):
    """One set of assumptions about what the ambiguous results in a history mean.

    For example, if a cas returned false, that may mean "the comparison failed" or just "not applied, for any reason".
    The object also holds the history and the model, both adapted to these assumptions.
    """

    history: History
    model: Model
    choices: Sequence[MeaningChoice] = ()
    ignored: Sequence[Ignored] = ()
    # True if this interpretation is lenient, such as "a cas may fail for any reason". If only a lenient interpretation
    # makes the history valid, the checker asks the user whether it is the right one. Silently accepting it could hide a
    # violation, and rejecting it could blame a correct store.
    is_fallback: bool = False
    # A simpler version of this history and model, for the fast algorithms. It leaves out details such as version
    # numbers and the results of updates. If the simpler history is invalid, so is the full history. If the simpler
    # history is valid, the full history may still be invalid.
    relaxed: Interpretation | None = None
    valid_keys: Collection[Hashable] = ()  # the keys that the model has already proved valid by a replay


def summarize_unchecked_results(name: str, operations: Iterable[Op]) -> list[Ignored]:
    """Builds a note for the verdict, saying that the results of these operations were not checked.

    Returns a list with that one note, or an empty list if there are no operations.
    """
    lines = [op.line for op in operations]
    if not lines:
        return []
    return [Ignored(IgnoredKind.RESULT, name, len(lines), lines[0])]
