"""Defines `Verdict`, the result of checking a history, and the results of the individual algorithms.

An algorithm returns `Valid`, `Invalid` or `GaveUp`. These are separate types, so that a signature can state which
verdicts an algorithm is able to prove. For example, a beam search can miss a linearization, so it returns only `Valid |
GaveUp`.
"""

from __future__ import annotations

import contextlib
from collections.abc import Hashable, Iterable, Iterator
from typing import Any

import msgspec

from .explain import precedence_graph
from .fate.record import Fate
from .history import Op
from .ignored_input import Ignored, IgnoredKind, describe_ignored_input
from .occurrence import Occurrence

VALID, INVALID, UNKNOWN = "valid", "invalid", "unknown"
SUPPORTING = "is_supporting"
"""Marks the rows of `Verdict.core` that the proof needs, but that the explanation does not mention."""
_WORST_FIRST = (INVALID, UNKNOWN, VALID)


class Valid(msgspec.Struct, frozen=True):
    """Reports that the operations are linearizable. `witness` is an order that proves it.

    The witness leaves out operations that never returned and are not needed.
    """

    witness: tuple[Op, ...]


class Invalid(msgspec.Struct, frozen=True):
    """Reports that the operations are not linearizable. `evidence` holds operations that prove it, if any are known."""

    evidence: tuple[Op, ...] = ()


class GaveUp(msgspec.Struct, frozen=True):
    """Reports that an algorithm reached no verdict, because it cannot handle this history or it hit a limit.

    `reason` describes how far the algorithm got.
    """

    reason: str


Outcome = Valid | Invalid | GaveUp


class Verdict(msgspec.Struct, kw_only=True):
    """The result of a check. `as_dict` converts it to JSON values.

    Every verdict has:

    - `verdict`: "valid", "invalid" or "unknown".
    - `reason`: why the verdict is not "valid".
    - `model`: the name of the model.
    - `way`: the names of the algorithms that reached the verdict.
    - `operations`: the number of operations in the history.
    - `per_key`: one row of statistics for each key.
    - `warnings`: assumptions that were made while reading and interpreting the history.
    - `ignored`: the parts of the input that the check did not use.
    - `seconds`: the time taken to reach the verdict.
    - `explanation_seconds`: the additional time taken to explain it, or 0 if that was not a separate step.

    An invalid verdict also has:

    - `explanation`: the violation in plain English.
    - `rule`: the kind of violation, such as "stale-read" (see `explain/rules.py`).
    - `key`: the key on which the violation happened.
    - `first_impossible`: the first operation that cannot be linearized.
    - `possible_states`: states that this operation could legally have seen.
    - `possible_states_complete`: true if that list of states is exhaustive.
    - `saw_possible_state`: true if the operation saw one of them, like a cas that is wrong only for what it wrote.
    - `prefix`: the last operations that could be linearized before the violation, each with the state after it.
    - `prefix_length`: the total number of operations that could be linearized before the violation.
    - `core`: a counterexample, which is a small set of operations that shows the violation. The field `taken_as` says
      what part of an operation matters (see `explain/explanation.py`).
    - `core_is_sufficient`: true if `core` was checked again by itself, and is invalid (see `explain/sufficiency.py`).
    - `core_from`: the state from which the counterexample starts: "the initial state" or "any state".
    - `promises`: the weaker guarantees that still held (see `sessions/guarantees.py`).

    Some verdicts have:

    - `fate`: whether an update was lost, only late, and so on, with a headline (see `fate/record.py`).
    - `witness`: a linearization of each key, if the history is valid and one was requested.
    - `anomalies`: the anomalies found by a model that checks all keys together, such as the transaction models.
    - `occurrences`: for ordered keys, watches and leases, a sample of the wrong responses (see `occurrence.py`).
    - `consistency`: for transactions, which consistency models those anomalies rule out.
    """

    verdict: str
    reason: str = ""
    model: str = ""
    way: str = ""
    rule: str = ""
    operations: int = 0
    seconds: float = 0.0
    explanation_seconds: float = 0.0
    key: Any = None
    first_impossible: dict[str, Any] | None = None
    prefix: list[dict[str, Any]] = []
    prefix_length: int = 0
    possible_states: list[str] = []
    possible_states_complete: bool = False
    saw_possible_state: bool = False
    core: list[dict[str, Any]] = []
    core_is_sufficient: bool = False
    core_from: str = ""
    explanation: str = ""
    fate: Fate | None = None
    promises: dict[str, Any] = {}
    witness: list[dict[str, Any]] = []
    per_key: list[dict[str, Any]] = []
    anomalies: dict[str, Any] = {}
    occurrences: list[Occurrence] = []
    consistency: dict[str, Any] = {}
    warnings: list[str] = []
    ignored: list[Ignored] = []

    def as_dict(self) -> dict[str, Any]:
        """Returns the verdict as a dictionary of JSON values."""
        result: dict[str, Any] = msgspec.to_builtins(self, enc_hook=str, str_keys=True)
        return result

    def downgrade_to_unknown(self, reason: str) -> Verdict:
        """Returns a copy of a valid verdict that is unknown, for all keys."""
        per_key = [{**row, "verdict": UNKNOWN, "reason": reason} for row in self.per_key]
        return msgspec.structs.replace(self, verdict=UNKNOWN, reason=reason, per_key=per_key)

    def took(self) -> str:
        """Describes how long the check took, for example "0.120 s, explained in 0.030 s"."""
        text = f"{self.seconds:.3f} s"
        if self.explanation_seconds:
            text += f", explained in {self.explanation_seconds:.3f} s"
        return text

    def has_ignored_fields(self) -> bool:
        return any(ignored.kind == IgnoredKind.FIELD for ignored in self.ignored)

    def ignored_lines(self) -> list[str]:
        """Returns lines for the terminal that list the parts of the input which the check ignored."""
        return describe_ignored_input(self.ignored)

    def graph(self) -> Any:
        """Returns the operations that prove the violation, and their required order, as a `networkx.MultiDiGraph`.

        See `explain/precedence_graph.py`.

        Raises `ImportError` if networkx is not installed.
        """
        return precedence_graph.build_counterexample_graph(self.core)


@contextlib.contextmanager
def warn_about_errors(verdict: Verdict, invalid_key: Hashable = None) -> Iterator[None]:
    """Turns exceptions into warnings: a bug in an explanation must not discard the proof that a history is invalid."""
    try:
        yield
    except Exception as error:  # noqa: BLE001 - any bug in this package or in a user-defined model
        description = f"{type(error).__name__}: {error}"
        if verdict.key is None:
            verdict.key = invalid_key
        verdict.warnings = [*verdict.warnings, f"the violation is proved, but explaining it failed with {description}"]
        verdict.explanation = verdict.explanation or f"It is not linearizable; no explanation: {description}."
        verdict.reason = verdict.explanation


def worst_verdict(verdicts: Iterable[str]) -> str:
    """Returns the worst verdict: "invalid" is worse than "unknown", which is worse than "valid".

    The result is "valid" if `verdicts` is empty.
    """
    return min(verdicts, key=_WORST_FIRST.index, default=VALID)
