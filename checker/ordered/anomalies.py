"""Names the anomalies of the model `ordered`, collects those that are found, and builds the verdict."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from ..explain import rules
from ..explain.text_formatting import (
    format_completion_time,
    format_invocation_time,
    shorten_with_ellipsis,
)
from ..fate.record import RULE_BY_ANOMALY, Fate
from ..history import OK, Op
from ..occurrence import Occurrence, add_loss_windows, measure_window, sample_evenly
from ..verdict import INVALID, Verdict
from .records import Call, Request, Response, list_request_kinds
from .wording import describe_request, describe_response, quote

ALGORITHM = "rounds"

CONDITION_IGNORED = "condition-ignored"
MISSING_KEY_MATCHED = "missing-key-matched"
IGNORED_CONDITIONS = frozenset({CONDITION_IGNORED, MISSING_KEY_MATCHED})
KEY_OMITTED = "key-omitted"
WRONG_ENTRY = "wrong-entry"
WRONG_VERSION = "wrong-version"
WRONG_COUNT = "wrong-count"
NOT_ATOMIC = "not-atomic"
OWN_WRITE_MISSED = "own-write-missed"
UNSORTED = "keys-unsorted"
REPEATED = "key-repeated"
OUT_OF_RANGE = "key-out-of-range"
OVER_LIMIT = "limit-exceeded"
MALFORMED = "response-malformed"
EMPTY_GROUP = "empty-group-listed"
REVISION_WENT_BACK = "revision-went-back"
REVISION_REUSED = "revision-reused"

_HEADLINES = {
    CONDITION_IGNORED: "Condition ignored: {node} applied a {kind} whose condition did not hold",
    MISSING_KEY_MATCHED: "Condition ignored: {node} applied a {kind} although the key was missing or different",
    rules.REFUSED_WRONGLY: "Wrong refusal: {node} refused a {kind} whose condition held",
    KEY_OMITTED: "Key omitted: {node} responded to a {kind} without a key that existed",
    WRONG_ENTRY: "Wrong entry: {node} responded to a {kind} with an entry that the key did not have then",
    WRONG_VERSION: "Wrong version: {node} responded to a {kind} with a version that does not fit the key's value",
    WRONG_COUNT: "Wrong count: {node} responded to a {kind} with a wrong number of keys",
    NOT_ATOMIC: "Not atomic: {node} responded to a {kind} with a state that the keys never had together",
    OWN_WRITE_MISSED: "Own write missed: a {kind} at {node} did not see its own update",
    UNSORTED: "Keys out of order: {node} responded to a {kind} with unsorted keys",
    REPEATED: "Key repeated: {node} responded to a {kind} with the same key twice",
    OUT_OF_RANGE: "Key out of range: {node} responded to a {kind} with a key that was not asked for",
    OVER_LIMIT: "Limit exceeded: {node} responded to a {kind} with too many keys",
    MALFORMED: "Malformed response: {node} broke its protocol in the response to a {kind}",
    EMPTY_GROUP: "Empty group listed: {node} responded to a {kind} with a common prefix that no key had then",
    REVISION_WENT_BACK: "Revision went back: {node} responded with a revision that the store had already passed",
    REVISION_REUSED: "Revision reused: {node} gave a change the revision of another one",
    rules.LOST: "Lost update: {node} went back to an earlier revision, and lacks an update that it had acknowledged",
    rules.VANISHED: "Unacknowledged update vanished: an entry of key {key} was listed, and is gone",
    rules.STALE_OR_LOST: "Stale read or lost update: {node} missed an entry of key {key} that had been listed",
    rules.TWICE: "Update happened twice: {node} showed the effects of both branches of one {kind}",
    rules.INVENTED: "Value from nowhere: {node} responded to a {kind} with an entry that nobody wrote",
    rules.REFUSED: "Failed update took effect: {node} showed the value of a {kind} that was not applied",
}
OF_ONE_RESPONSE = frozenset({UNSORTED, REPEATED, OUT_OF_RANGE, OVER_LIMIT, MALFORMED, OWN_WRITE_MISSED, rules.INVENTED})
_OF_FATE = frozenset(RULE_BY_ANOMALY.values())
_MAX_RESPONSE_LENGTH = 200
_MAX_DESCRIBED_OPERATIONS = 12


class Evidence(NamedTuple):
    text: str
    rows: Sequence[int] = ()  # the other operations that it rests on
    is_disputed: bool = False  # The response was possible until a later request contradicted it.


class Anomaly(NamedTuple):
    rule: str
    kinds: tuple[str, ...]  # of the request to blame, if the kind matters
    row: int  # of the wrong response
    returned: int
    key: str
    explain: Callable[[], Evidence]  # may search, so it is called only for the anomalies that are shown
    fate: Fate | None = None
    loss: tuple[int, int] | None = (
        None  # the rows of an update whose loss may explain it, and of the response that lacks it
    )


class Anomalies:
    """Collects anomalies, and explains the earliest one for each rule and combination of kinds."""

    def __init__(self, operations: Sequence[Op]) -> None:
        self._operations = operations
        self._counts: Counter[str] = Counter()
        self._earliest: dict[tuple[str, tuple[str, ...]], Anomaly] = {}
        self._all: list[Anomaly] = []  # without their explanations, which would keep their rounds in memory

    def add(self, anomaly: Anomaly) -> None:
        self._counts[anomaly.rule] += 1
        self._all.append(anomaly._replace(explain=_omit_explanation))
        identity = anomaly.rule, anomaly.kinds
        if identity not in self._earliest or anomaly.returned < self._earliest[identity].returned:
            self._earliest[identity] = anomaly

    def __bool__(self) -> bool:
        return bool(self._counts)

    def has_rule(self, rule: str) -> bool:
        return rule in self._counts

    def blame(
        self,
        rule: str,
        call: Call,
        key: str,
        explain: Callable[[], Evidence],
        cause: Call | None = None,
        loss: tuple[Call, Call] | None = None,
    ) -> None:
        """`call` has the wrong response. The kinds of request are those of `cause`, if another call is to blame."""
        kinds = _select_kinds(rule, cause or call, key)
        rows = (loss[0].row, loss[1].row) if loss else None
        self.add(Anomaly(rule, kinds, call.row, call.returned, key, explain, loss=rows))

    def fill_verdict(
        self, verdict: Verdict, rounds: Mapping[Hashable, Sequence[int]], complete: Callable[[set[int], int], set[int]]
    ) -> None:
        """Explains the worst anomaly, and lists an example for each rule and kind of request in `anomalies`.

        `complete` turns the rows of the evidence and of the wrong response into those of a counterexample.
        """
        kinds = {identity: self._find_simplest_kind(anomaly) for identity, anomaly in self._earliest.items()}
        # Such a scan has covered another range.
        misplaced = {(KEY_OMITTED, anomaly.row) for anomaly in self._all if anomaly.rule == OUT_OF_RANGE}
        examples: dict[tuple[str, str], Anomaly] = {}
        for anomaly in sorted(self._earliest.values(), key=self._rank):
            if not self._list_simpler(anomaly) and (anomaly.rule, anomaly.row) not in misplaced:
                examples.setdefault((anomaly.rule, kinds[anomaly.rule, anomaly.kinds]), anomaly)
        for (rule, kind), anomaly in examples.items():
            wrong, evidence = self._operations[anomaly.row], anomaly.explain()
            rows = {*evidence.rows, anomaly.row}
            all_rows = rows if verdict.verdict == INVALID else complete(rows, anomaly.row)
            if len(all_rows) <= _MAX_DESCRIBED_OPERATIONS:
                evidence = evidence._replace(rows=list(all_rows))
            example = self._describe(anomaly, kind, evidence, rounds)
            verdict.occurrences.append(example)
            if not self._is_probable_effect(anomaly):
                summary: dict[str, Any] = {"count": self._counts[rule], "forbidden": True, "examples": {}}
                verdict.anomalies.setdefault(rule, summary)["examples"][kind] = msgspec.to_builtins(example)
            if verdict.verdict != INVALID:
                verdict.verdict, verdict.key, verdict.fate = INVALID, wrong.key, anomaly.fate
                lead = "" if anomaly.fate else f"{example.headline}.\n"
                verdict.reason = verdict.explanation = f"{lead}{example.explanation}"
                verdict.core = [self._operations[row].as_dict() for row in sorted(all_rows)]
                verdict.first_impossible = wrong.as_dict()
        skipped = misplaced | {(anomaly.rule, anomaly.row) for anomaly in examples.values()}
        others = [anomaly for anomaly in self._all if (anomaly.rule, anomaly.row) not in skipped]
        others.sort(key=lambda anomaly: anomaly.returned)
        for anomaly in sample_evenly(others, lambda each: (each.rule, kinds[each.rule, each.kinds], not each.loss)):
            evidence = anomaly.explain()._replace(rows=anomaly.loss or ())
            verdict.occurrences.append(self._describe(anomaly, kinds[anomaly.rule, anomaly.kinds], evidence, rounds))
        for summary in verdict.anomalies.values():
            for listed in summary["examples"].values():
                add_loss_windows(listed, verdict.occurrences)

    def _describe(
        self, anomaly: Anomaly, kind: str, evidence: Evidence, rounds: Mapping[Hashable, Sequence[int]]
    ) -> Occurrence:
        wrong, fate = self._operations[anomaly.row], anomaly.fate
        core = [self._operations[row] for row in sorted({*evidence.rows, anomaly.row})]
        key = get_prefix(wrong) + anomaly.key
        if fate:
            headline = fate.headline
        else:
            headline = _HEADLINES[anomaly.rule].format(key=quote(key), node=wrong.node or "the store", kind=kind)
        if evidence.is_disputed:
            headline += ", or a later response is wrong"
        return Occurrence(
            rule=anomaly.rule,
            kind=kind,
            headline=headline,
            explanation="\n".join([evidence.text, *map(_describe_operation, core)]),
            key=key,
            node=wrong.node,
            time=wrong.return_time,
            invoke_time=wrong.invoke_time,
            return_index=wrong.return_index,
            proof=[op.invoke_index for op in (*core, wrong)],
            update_index=fate.update.invoke_index if fate and fate.update else None,
            window=self._find_window(anomaly, int(rounds[wrong.key][0])),
            may_be_loss=anomaly.loss is not None,
            may_be_skipped=fate is not None and fate.may_be_skipped,
        )

    def _find_window(self, anomaly: Anomaly, first_row_of_round: int) -> tuple[int | None, int | None]:
        if anomaly.fate and anomaly.fate.update:
            return anomaly.fate.update.invoke_time, anomaly.fate.first_wrong.return_time
        # Without a loss, a condition can still seem ignored if a version stands for two values.
        if anomaly.rule in IGNORED_CONDITIONS and not anomaly.loss and not self.has_rule(REVISION_REUSED):
            return None, None
        return measure_window([self._operations[row] for row in anomaly.loss or (first_row_of_round, anomaly.row)])

    def _rank(self, anomaly: Anomaly) -> tuple[bool, int, int]:
        return self._is_probable_effect(anomaly), rules.severity(anomaly.rule), anomaly.returned

    def _find_simplest_kind(self, anomaly: Anomaly) -> str:
        simplest = min(self._list_simpler(anomaly), key=lambda kinds: (len(kinds), kinds), default=anomaly.kinds)
        return simplest[0] if simplest else ""

    def _list_simpler(self, anomaly: Anomaly) -> list[tuple[str, ...]]:
        """Returns the kinds of the simpler requests that go wrong in the same way."""
        return [
            other.kinds
            for other in self._earliest.values()
            if other.rule == anomaly.rule and set(other.kinds) < set(anomaly.kinds)
            if _is_failed_update(other) or not _is_failed_update(anomaly)
        ]

    def _is_probable_effect(self, anomaly: Anomaly) -> bool:
        """This guess only shortens `Verdict.anomalies`. The anomaly stays among the occurrences."""
        is_independent = _is_failed_update(anomaly) or anomaly.rule in OF_ONE_RESPONSE | _OF_FATE
        for other in self._earliest.values():
            if anomaly.rule == REVISION_REUSED and other.rule == rules.LOST:
                return True
            if anomaly.rule == REVISION_WENT_BACK and other.rule in {REVISION_REUSED, rules.LOST, rules.DIVERGED}:
                return True
            if anomaly.rule == REVISION_WENT_BACK and other.rule in _OF_FATE and anomaly.kinds == ("read",):
                return True
            # Once a revision stands for two states, any response may contradict any other.
            is_later = other.returned < anomaly.returned or anomaly.rule == WRONG_VERSION
            if other.rule == REVISION_REUSED and is_later and not is_independent:
                return True
        return False


def _omit_explanation() -> Evidence:
    return Evidence("This contradicts the other responses.")


def _is_failed_update(anomaly: Anomaly) -> bool:
    """Tells an update that ended in an error from one whose condition did not hold."""
    return anomaly.rule == rules.REFUSED and ":if-" not in anomaly.kinds[0]


def get_prefix(op: Op) -> str:
    return "" if op.key is None else str(op.key)


def _select_kinds(rule: str, call: Call, key: str) -> tuple[str, ...]:
    """Returns the kinds of a request that can matter for the rule."""
    kinds = list_request_kinds(call.f, call.request)
    if rule in {CONDITION_IGNORED, MISSING_KEY_MATCHED, rules.REFUSED_WRONGLY}:
        tests = [test for test in (call.request.condition, *call.request.guards) if test]
        return (*(f"{call.f}:{test.kind}" for test in tests if not key or test.key in {None, key}), call.f)
    if rule == rules.REFUSED:
        return tuple(kinds)
    if rule in {MALFORMED, rules.TWICE}:
        return (call.f,)
    if rule == EMPTY_GROUP:
        return tuple(kind for kind in kinds if kind == call.f or kind.endswith((":old", ":scan", ":delimiter")))
    if rule == UNSORTED:  # Other options only select among the keys.
        return tuple(kind for kind in kinds if kind == call.f or kind.endswith((":reverse", ":delimiter")))
    return tuple(kind for kind in kinds if ":if-" not in kind and not kind.endswith(":else"))


def _describe_operation(op: Op) -> str:
    request = msgspec.convert(op.value, Request)
    sent = f"Process {op.process} sent {describe_request(op.f, request)} {format_invocation_time(op)}"
    if op.returned is None:
        return f"{sent}, with an unknown outcome."
    outcome = describe_response(op.f, request, msgspec.convert(op.result, Response)) if op.type == OK else "failed"
    outcome = shorten_with_ellipsis(outcome, _MAX_RESPONSE_LENGTH)
    return f"{sent}, and {op.node or 'the store'} responded {format_completion_time(op)} ({outcome})."
