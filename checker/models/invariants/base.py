"""Base class for models that check invariants of the responses, as Jepsen's workloads do, instead of linearizability.

Such a model looks at all operations of a key together, and reports anomalies such as a lost element. A forbidden
anomaly makes the history invalid. An allowed anomaly only causes a warning, which names the option that would forbid
it.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from typing import Any, NamedTuple

from ...budget import BudgetMeter
from ...explain import rules, text_formatting
from ...history import OK, History, Op
from ...verdict import INVALID, UNKNOWN, VALID, Verdict, worst_verdict
from ..base import BuiltInModel, format_frozen_value


class KeyAnomaly(NamedTuple):
    """One kind of anomaly. `message` and `operations` describe its first occurrence."""

    kind: str
    message: str
    operations: Sequence[Op] = ()
    occurrences: int = 1
    forbidden: bool = True


class KeyAnalysis(NamedTuple):
    """The anomalies found in one key. If the check was inconclusive, `unknown_reason` says why."""

    anomalies: Sequence[KeyAnomaly] = ()
    unknown_reason: str | None = None

    @property
    def verdict(self) -> str:
        """The verdict on the key. A forbidden anomaly makes it invalid, even if other checks were inconclusive."""
        if any(anomaly.forbidden for anomaly in self.anomalies):
            return INVALID
        if self.unknown_reason is not None:
            return UNKNOWN
        return VALID


def list_successful_reads(operations: Sequence[Op]) -> list[Op]:
    """Returns the successful reads in the order of their completions."""
    return sorted((op for op in operations if op.f == "read" and op.type == OK), key=lambda op: op.returned or 0)


def make_invalid_read_anomaly(kind: str, error: str, *operations: Op) -> KeyAnalysis:
    """Returns a `KeyAnalysis` that reports one invalid read, which must be the last of `operations`.

    `error` is the end of the message. It follows a phrase such as "The read by process 1 at event 7".
    """
    read = operations[-1]
    message = f"The read by process {read.process} {text_formatting.format_completion_time(read)} {error}"
    return KeyAnalysis([KeyAnomaly(kind, message, operations)])


class InvariantModel(BuiltInModel):
    """Base class for models that look for anomalies in each key's operations, instead of searching for an order.

    A subclass may also offer a full linearizability check, through the option `linearizable`. It must then define the
    method `step`, which that check uses to apply an operation to a state.
    """

    algorithm = "answers"
    """The name under which the verdict reports this check."""

    def __init__(self, init: Any = None, name: str = "", *, linearizable: bool = False) -> None:
        super().__init__(init, name)
        self.linearizable = linearizable
        # Two options suit only the invariant check, so turn them off when checking linearizability:
        #
        # - `waits` lets later events justify a result that looks invalid now.
        # - `any_start` accepts any initial value.
        self.waits &= not linearizable
        self.any_start &= not linearizable

    def analyze_key(self, operations: Sequence[Op], meter: BudgetMeter) -> KeyAnalysis:
        """Finds the anomalies in the operations of one key."""
        raise NotImplementedError

    def judge(self, history: History, meter: BudgetMeter) -> Verdict | None:
        """Checks each key for anomalies, and combines the results into one verdict.

        With the option `linearizable`, this returns None, which tells the caller to run the linearizability search
        instead.
        """
        if self.linearizable:
            return None
        by_key: dict[Hashable, list[Op]] = {}
        for op in meter.iter_with_budget(history.operations):
            by_key.setdefault(self.partition(op), []).append(op)
        analyses = {key: self.analyze_key(operations, meter) for key, operations in by_key.items()}
        verdict = Verdict(
            verdict=worst_verdict(analysis.verdict for analysis in analyses.values()),
            model=self.name,
            way=self.algorithm,
            operations=len(history),
            per_key=[self._summarize_key(key, by_key[key], analysis) for key, analysis in analyses.items()],
        )
        _add_anomalies(verdict, analyses)
        return verdict

    def _summarize_key(self, key: Hashable, operations: Sequence[Op], analysis: KeyAnalysis) -> dict[str, Any]:
        """Returns the key's entry in `Verdict.per_key`."""
        return {
            "key": key,
            "verdict": analysis.verdict,
            "operations": len(operations),
            "unanswered": sum(1 for op in operations if op.returned is None),
            "way": self.algorithm,
            "seconds": 0.0,
            "reason": analysis.unknown_reason if analysis.verdict == UNKNOWN else "",
        }


def _add_anomalies(verdict: Verdict, analyses: Mapping[Hashable, KeyAnalysis]) -> None:
    """Adds the anomalies of all keys to `verdict`, with a count for each kind.

    Each allowed anomaly becomes a warning. The earliest forbidden anomaly becomes the verdict's explanation.
    """
    forbidden: list[tuple[Hashable, KeyAnomaly]] = []
    for key, analysis in analyses.items():
        for anomaly in analysis.anomalies:
            summary = verdict.anomalies.setdefault(anomaly.kind, {"count": 0, "forbidden": anomaly.forbidden})
            summary["count"] += anomaly.occurrences
            if anomaly.forbidden:
                forbidden.append((key, anomaly))
            else:
                verdict.warnings.append(anomaly.message + _format_key_suffix(key))
    if forbidden:
        # An element that was never acknowledged must not hide anything else.
        serious = [pair for pair in forbidden if pair[1].kind != rules.VANISHED]
        if rules.VANISHED in verdict.anomalies:
            verdict.anomalies[rules.VANISHED] = verdict.anomalies.pop(rules.VANISHED)
        verdict.key, anomaly = min(serious or forbidden, key=lambda pair: _last_event_position(pair[1]))
        verdict.reason = verdict.explanation = anomaly.message + _format_key_suffix(verdict.key)
        verdict.core = [op.as_dict() for op in anomaly.operations]
        if verdict.core:
            verdict.first_impossible = verdict.core[-1]
        return
    for key, analysis in analyses.items():
        if analysis.verdict == UNKNOWN:
            verdict.reason = f"{analysis.unknown_reason}{_format_key_suffix(key)}"
            return


def _last_event_position(anomaly: KeyAnomaly) -> int:
    return max((op.returned or op.invoked for op in anomaly.operations), default=0)


def _format_key_suffix(key: Hashable) -> str:
    if key is None:
        return ""
    return f" (key {format_frozen_value(key)})"
