"""Models that ask what the answers hold, not whether the operations have an order: the checks of Jepsen's workloads.

Such a model looks at each key as a whole and gives its findings. A finding is forbidden, or it is worth a word and no more: what
a model lets pass by default is named in the warnings, with the option that forbids it.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from typing import Any, NamedTuple

from ..budget import BudgetMeter
from ..explain import phrases
from ..history import OK, History, Op
from ..verdict import INVALID, UNKNOWN, VALID, Verdict, worst_verdict
from .base import BuiltInModel, show


class KeyAnomaly(NamedTuple):
    """What is strange: its kind, how often it was found, a sentence on the first case, and the operations that show it."""

    kind: str
    message: str
    operations: Sequence[Op] = ()
    occurrences: int = 1
    forbidden: bool = True


class KeyAnalysis(NamedTuple):
    """The findings on one key, and why more could not be decided (empty: all was)."""

    anomalies: Sequence[KeyAnomaly] = ()
    unknown_reason: str = ""

    @property
    def verdict(self) -> str:
        """A forbidden finding decides, whatever is not known."""
        if any(each.forbidden for each in self.anomalies):
            return INVALID
        return UNKNOWN if self.unknown_reason else VALID


def completed_reads(operations: Sequence[Op]) -> list[Op]:
    """The reads that were answered, in the order of their answers."""
    return sorted((op for op in operations if op.f == "read" and op.type == OK), key=lambda op: op.returned or 0)


def invalid_read(kind: str, what: str, *operations: Op) -> KeyAnalysis:
    """The ruling that the last of these operations, a read, answered wrongly: what it did, as the rest of a sentence."""
    read = operations[-1]
    return KeyAnalysis(
        [KeyAnomaly(kind, f"The read by process {read.process} {phrases.at_end(read)} {what}", operations)]
    )


class InvariantModel(BuiltInModel):
    """A model that rules on each key; with the option `linearizable` the search judges instead, where the model has steps.

    `waits` and `any_start` are those of the rulings.
    """

    algorithm = "answers"

    def __init__(self, init: Any = None, name: str = "", *, linearizable: bool = False) -> None:
        super().__init__(init, name)
        self.linearizable = linearizable
        self.waits &= not linearizable
        self.any_start &= not linearizable

    def analyze_key(self, operations: Sequence[Op], meter: BudgetMeter) -> KeyAnalysis:
        """What the operations of one key show."""
        raise NotImplementedError

    def judge(self, history: History, meter: BudgetMeter) -> Verdict | None:
        """The findings of all keys as one verdict; None where an order is asked for."""
        if self.linearizable:
            return None
        parts: dict[Hashable, list[Op]] = {}
        for op in meter.iter_with_budget(history.operations):
            parts.setdefault(self.partition(op), []).append(op)
        rulings = {key: self.analyze_key(operations, meter) for key, operations in parts.items()}
        verdict = Verdict(
            verdict=worst_verdict(ruling.verdict for ruling in rulings.values()),
            model=self.name,
            way=self.algorithm,
            operations=len(history),
            per_key=[
                {
                    "key": key,
                    "verdict": ruling.verdict,
                    "operations": len(parts[key]),
                    "unanswered": sum(1 for op in parts[key] if op.returned is None),
                    "way": self.algorithm,
                    "seconds": 0.0,
                    "reason": ruling.unknown_reason if ruling.verdict == UNKNOWN else "",
                }
                for key, ruling in rulings.items()
            ],
        )
        _tell(verdict, rulings)
        return verdict


def _tell(verdict: Verdict, rulings: Mapping[Hashable, KeyAnalysis]) -> None:
    """Puts into the verdict what was found: the first forbidden finding as its explanation, all others as counts and warnings."""
    first: tuple[int, Hashable, KeyAnomaly] | None = None
    for key, ruling in rulings.items():
        for finding in ruling.anomalies:
            known = verdict.anomalies.setdefault(finding.kind, {"count": 0, "forbidden": finding.forbidden})
            known["count"] += finding.occurrences
            if not finding.forbidden:
                verdict.warnings.append(finding.message + _of_key(key))
                continue
            place = max((op.returned or op.invoked for op in finding.operations), default=0)
            if first is None or place < first[0]:
                first = place, key, finding
    if first is not None:
        _, verdict.key, finding = first
        verdict.explanation = finding.message + _of_key(verdict.key)
        verdict.core = [op.as_dict() for op in finding.operations]
        verdict.first_impossible = verdict.core[-1] if verdict.core else None
    undecided = [(key, ruling.unknown_reason) for key, ruling in rulings.items() if ruling.verdict == UNKNOWN]
    verdict.reason = verdict.explanation or (undecided[0][1] + _of_key(undecided[0][0]) if undecided else "")


def _of_key(key: Hashable) -> str:
    return "" if key is None else f" (key {show(key)})"
