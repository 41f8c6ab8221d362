"""Models that ask what the answers hold, not whether the operations have an order: the checks of Jepsen's workloads.

Such a model looks at each key as a whole and gives its findings. A finding is forbidden, or it is worth a word and no more: what
a model lets pass by default is named in the warnings, with the option that forbids it.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from typing import Any, NamedTuple

from ..budget import Meter
from ..explain import phrases
from ..history import OK, History, Op
from ..verdict import INVALID, UNKNOWN, VALID, Verdict, worst
from .base import BuiltIn, show


class Finding(NamedTuple):
    """What is strange: its kind, how often it was found, a sentence on the first case, and the operations that show it."""

    kind: str
    sentence: str
    operations: Sequence[Op] = ()
    times: int = 1
    forbidden: bool = True


class Ruling(NamedTuple):
    """The findings on one key, and why more could not be decided (empty: all was)."""

    findings: Sequence[Finding] = ()
    undecided: str = ""

    @property
    def verdict(self) -> str:
        """A forbidden finding decides, whatever is not known."""
        if any(each.forbidden for each in self.findings):
            return INVALID
        return UNKNOWN if self.undecided else VALID


def reads_of(operations: Sequence[Op]) -> list[Op]:
    """The reads that were answered, in the order of their answers."""
    return sorted((op for op in operations if op.f == "read" and op.type == OK), key=lambda op: op.returned or 0)


def refuted(kind: str, what: str, *operations: Op) -> Ruling:
    """The ruling that the last of these operations, a read, answered wrongly: what it did, as the rest of a sentence."""
    read = operations[-1]
    return Ruling([Finding(kind, f"The read by process {read.process} {phrases.end(read)} {what}", operations)])


class Ruled(BuiltIn):
    """A model that rules on each key; with the option `linearizable` the search judges instead, where the model has steps.

    `waits` and `any_start` are those of the rulings.
    """

    way = "answers"

    def __init__(self, init: Any = None, name: str = "", *, linearizable: bool = False) -> None:
        super().__init__(init, name)
        self.linearizable = linearizable
        self.waits &= not linearizable
        self.any_start &= not linearizable

    def rule(self, operations: Sequence[Op], meter: Meter) -> Ruling:
        """What the operations of one key show."""
        raise NotImplementedError

    def judge(self, history: History, meter: Meter) -> Verdict | None:
        """The findings of all keys as one verdict; None where an order is asked for."""
        if self.linearizable:
            return None
        parts: dict[Hashable, list[Op]] = {}
        for op in meter.along(history.operations):
            parts.setdefault(self.partition(op), []).append(op)
        rulings = {key: self.rule(operations, meter) for key, operations in parts.items()}
        verdict = Verdict(
            verdict=worst(ruling.verdict for ruling in rulings.values()),
            model=self.name,
            way=self.way,
            operations=len(history),
            per_key=[
                {
                    "key": key,
                    "verdict": ruling.verdict,
                    "operations": len(parts[key]),
                    "unanswered": sum(1 for op in parts[key] if op.returned is None),
                    "way": self.way,
                    "seconds": 0.0,
                    "reason": ruling.undecided if ruling.verdict == UNKNOWN else "",
                }
                for key, ruling in rulings.items()
            ],
        )
        _tell(verdict, rulings)
        return verdict


def _tell(verdict: Verdict, rulings: Mapping[Hashable, Ruling]) -> None:
    """Puts into the verdict what was found: the first forbidden finding as its explanation, all others as counts and warnings."""
    first: tuple[int, Hashable, Finding] | None = None
    for key, ruling in rulings.items():
        for finding in ruling.findings:
            known = verdict.anomalies.setdefault(finding.kind, {"count": 0, "forbidden": finding.forbidden})
            known["count"] += finding.times
            if not finding.forbidden:
                verdict.warnings.append(finding.sentence + _of_key(key))
                continue
            place = max((op.returned or op.invoked for op in finding.operations), default=0)
            if first is None or place < first[0]:
                first = place, key, finding
    if first is not None:
        _, verdict.key, finding = first
        verdict.explanation = finding.sentence + _of_key(verdict.key)
        verdict.core = [op.as_dict() for op in finding.operations]
        verdict.first_impossible = verdict.core[-1] if verdict.core else None
    undecided = [(key, ruling.undecided) for key, ruling in rulings.items() if ruling.verdict == UNKNOWN]
    verdict.reason = verdict.explanation or (undecided[0][1] + _of_key(undecided[0][0]) if undecided else "")


def _of_key(key: Hashable) -> str:
    return "" if key is None else f" (key {show(key)})"
