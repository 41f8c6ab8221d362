"""etcd as its robustness tests record it: revisions, versions, transactions with conditions, leases and compaction.

The whole store is one object, since all keys share one revision. Requests and answers are the objects of
`client-N/operations.json`; what is absent there is false, 0 or empty. What etcd's own model says decides here as well:

- a transaction that changed something makes the next revision, however many keys it changed; so does a revoked lease that had keys;
- a condition compares the version of a key if it names one, else the revision of its last change (0: there is no such key);
- a put under a lease that does not exist changes nothing; a put without a lease detaches its key from the one it had;
- a range at the current revision must be answered exactly, with all keys counted and those beyond the limit left out. One of an older
  revision must give what was there then (etcd's tests check that in a second pass, from the log on disk);
- defragmentation changes nothing, and neither does the grant of a lease whose number nobody learned.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from ..budget import BudgetMeter
from ..history import FAIL, INFO, OK, History, HistoryError, Op
from ..verdict import UNKNOWN, Verdict
from .base import BuiltInModel, Model, State, show

RANGE, TRANSACTION, GRANT, REVOKE = "range", "transaction", "lease-grant", "lease-revoke"
COMPACT, DEFRAGMENT = "compact", "defragment"
FUNCTIONS = frozenset({RANGE, TRANSACTION, GRANT, REVOKE, COMPACT, DEFRAGMENT})
_COMPACTED = "mvcc: required revision has been compacted"
_FUTURE = "mvcc: required revision is a future revision"
TXN_STEP_TYPES = ("delete-operation", "put-operation", "range-operation")
"""What a transaction consists of."""
_HASHED_FROM = 20
"""Values of so many bytes are recorded as their hash."""


class EtcdEntry(NamedTuple):
    """What the store knows of a key: the value, the revision of its last change, how often it was put, and its lease (0: none)."""

    value: Any
    changed: int
    version: int
    lease: int


Keys = tuple[tuple[str, EtcdEntry], ...]


class EtcdState(NamedTuple):
    """The state: the revision, the one up to which the past is gone, keys in their order, leases, and contents at old revisions."""

    revision: int = 1
    compacted: int = -1
    keys: Keys = ()
    leases: frozenset[int] = frozenset()
    past: tuple[tuple[int, Keys], ...] = ()


class Etcd(BuiltInModel):
    """An etcd cluster: ranges, transactions, leases and compaction, with the revision of each answer (etcd's robustness tests)."""

    name, functions, fixed_init_reason = "etcd", FUNCTIONS, "the store begins empty, at revision 1"
    init: State = EtcdState()

    def judge(self, history: History, meter: BudgetMeter) -> Verdict | None:
        """Unknown where the store was not empty at the start, which etcd's own tests refuse as well; else the search decides."""
        least, lost = 0, 0
        for op in history:
            # Of a compaction the revision is -1.
            revision = max(0, (op.result or {}).get("Revision") or 0) if op.type == OK else 0
            least = min(least or revision, revision or least)
            lost += op.type == INFO and not self.readonly(op)
        if least <= 2 + lost:
            return None
        reason = f"the least revision in any answer is {least}: the store was not empty at the start, or operations are missing"
        return Verdict(verdict=UNKNOWN, reason=reason, model=self.name, way="revisions", operations=len(history))

    def step(self, state: State, op: Op) -> State | None:
        """What the request does, if it gives this answer."""
        if op.f == DEFRAGMENT:
            return state
        after, answer = self.respond(state, op.f, op.value)
        if op.type != OK:
            return after
        return after if answer is not None and _same(op.f, answer, op.result) else None

    def respond(self, state: EtcdState, f: str, request: Mapping[str, Any]) -> tuple[EtcdState, dict[str, Any] | None]:
        """The store after a request, and what it answers; None where it would have refused."""
        if f == RANGE:
            return state, _read(state, request)
        if f == TRANSACTION:
            return self._transact(state, request)
        if f == COMPACT:
            return _compact(state, request.get("Revision") or 0)
        lease = request.get("LeaseID") or 0
        if f == GRANT:
            after = state._replace(leases=state.leases | {lease}) if lease else state
            return after, {"Revision": state.revision}
        left = tuple((key, entry) for key, entry in state.keys if not lease or entry.lease != lease)
        after = self._changed(state, left) if len(left) < len(state.keys) else state
        return after._replace(leases=state.leases - {lease}), {"Revision": after.revision}

    def _transact(self, state: EtcdState, request: Mapping[str, Any]) -> tuple[EtcdState, dict[str, Any]]:
        keys = dict(state.keys)
        failed = not all(_holds(keys, condition) for condition in request.get("Conditions") or ())
        results: list[dict[str, Any]] = []
        changed = False
        for each in request.get("OperationsOnFailure" if failed else "OperationsOnSuccess") or ():
            result: dict[str, Any] = {}
            if each["Type"] == "range-operation":
                result = _found(keys, each["Range"])
            elif each["Type"] == "put-operation":
                asked = each["Put"]
                lease = asked.get("LeaseID") or 0
                if not lease or lease in state.leases:
                    version = keys[asked["Key"]].version if asked["Key"] in keys else 0
                    keys[asked["Key"]] = EtcdEntry(
                        comparable_value(asked["Value"]), state.revision + 1, version + 1, lease
                    )
                    changed = True
            elif keys.pop(each["Delete"]["Key"], None) is not None:
                result, changed = {"Deleted": 1}, True
            results.append(result)
        after = self._changed(state, tuple(sorted(keys.items()))) if changed else state
        return after, {"Revision": after.revision, "Failure": failed, "Results": results}

    def _changed(self, state: EtcdState, keys: Keys) -> EtcdState:
        """The next revision, with these keys."""
        past = (*state.past, (state.revision, state.keys)) if self._remembers(state.revision) else state.past
        return state._replace(revision=state.revision + 1, keys=keys, past=past)

    def _remembers(self, revision: int) -> bool:
        """Whether somebody may ask for the contents of an old revision."""
        return True

    def readonly(self, op: Op) -> bool:
        if op.f != TRANSACTION:
            return op.f in {RANGE, DEFRAGMENT}
        branches = [op.value.get(name) or () for name in ("OperationsOnSuccess", "OperationsOnFailure")]
        return all(each["Type"] == "range-operation" for branch in branches for each in branch)

    def narrowed(self, operations: Sequence[Op]) -> Model:
        """The same with what the answers tell of each revision."""
        return _Told(self, operations)

    def describe(self, state: State) -> str:
        values = ", ".join(f"{key}: {show(entry.value)}" for key, entry in state.keys)
        return f"revision {state.revision} with {{{values}}}"

    def refuses(self, op: Op) -> str:
        if not isinstance(op.value, Mapping) or (op.type == OK and not isinstance(op.result, Mapping)):
            return f"the value and the answer of a {op.f} must be objects as etcd's tests record them"
        for name in ("OperationsOnSuccess", "OperationsOnFailure"):
            for each in op.value.get(name) or ():
                if each["Type"] not in TXN_STEP_TYPES:
                    return f"unknown type {each['Type']!r}, expected one of {', '.join(TXN_STEP_TYPES)}"
        return ""


class _Told(Etcd):
    """The same store, which leaves an order as soon as a revision contradicts an answer, and forgets revisions that nobody reads.

    Proof: each revision is made once. So one that an answered change made is no unanswered one's, and what any answer shows as changed at
    a revision must stand there as soon as it is made.
    """

    def __init__(self, model: Etcd, operations: Sequence[Op]) -> None:
        super().__init__(name=model.name)
        self._asked: set[int] = set()
        self._made: set[int] = set()
        self._shown: dict[int, dict[str, Any]] = {}
        for op in operations:
            if op.f == RANGE:
                self._asked.add(op.value.get("Revision") or 0)
            if op.type != OK or op.f not in {RANGE, TRANSACTION}:
                continue
            results = op.result.get("Results") or ()
            branch = op.value.get("OperationsOnFailure" if op.result.get("Failure") else "OperationsOnSuccess") or ()
            puts = any(each["Type"] == "put-operation" and not each["Put"].get("LeaseID") for each in branch)
            if op.f == TRANSACTION and (puts or any(each.get("Deleted") for each in results)):
                self._made.add(op.result.get("Revision") or 0)  # this transaction made it, wherever it stands
            answers = [(op.value, op.result)] if op.f == RANGE else []
            answers += [(each.get("Range") or {}, result) for each, result in zip(branch, results, strict=False)]
            for asked, answer in answers:
                for each in answer.get("KVs") or () if not asked.get("KeysOnly") else ():
                    self._shown.setdefault(each.get("ModRevision") or 0, {})[each["Key"]] = comparable_value(
                        each.get("Value")
                    )

    def step(self, state: State, op: Op) -> State | None:
        """As the model, where no answer contradicts the revision that it makes."""
        after = super().step(state, op)
        if not isinstance(after, EtcdState) or not isinstance(state, EtcdState) or after.revision == state.revision:
            return after
        if op.type != OK and after.revision in self._made:
            return None
        shown = self._shown.get(after.revision)
        if shown:
            keys = dict(after.keys)
            for key, value in shown.items():
                entry = keys.get(key)
                if entry is None or (entry.value, entry.changed) != (value, after.revision):
                    return None
        return after

    def _remembers(self, revision: int) -> bool:
        return revision in self._asked


def comparable_value(told: Mapping[str, Any] | None) -> Any:
    """A value as it is compared: long ones by their hash, which is all that answers have of them."""
    told = told or {}
    if told.get("Hash"):
        return ("hash", told["Hash"])
    value = told.get("Value") or ""
    data = value.encode()
    if len(data) < _HASHED_FROM:
        return value
    number = 0x811C9DC5  # FNV-1a of 32 bits
    for byte in data:
        number = (number ^ byte) * 0x01000193 & 0xFFFFFFFF
    return ("hash", number)


def _holds(keys: Mapping[str, EtcdEntry], condition: Mapping[str, Any]) -> bool:
    entry = keys.get(condition["Key"])
    version = condition.get("ExpectedVersion") or 0
    if version:
        return entry is not None and entry.version == version
    return (entry.changed if entry else 0) == (condition.get("ExpectedRevision") or 0)


def _found(keys: Mapping[str, EtcdEntry], asked: Mapping[str, Any]) -> dict[str, Any]:
    """The answer to a range: one key, or those from the start to before the end (a zero byte: to the last)."""
    start, end, limit = asked.get("Start") or "", asked.get("End") or "", asked.get("Limit") or 0
    if not end:
        names = [start] if start in keys else []
    else:
        names = sorted(key for key in keys if start <= key and (key < end or end == "\0"))
    shown = names[:limit] if limit and end else names
    hidden = asked.get("KeysOnly")
    return {
        "KVs": [
            {
                "Key": key,
                "Value": {} if hidden else {"Hash": value[1]} if isinstance(value, tuple) else {"Value": value},
                "ModRevision": keys[key].changed,
                "Version": keys[key].version,
            }
            for key, value in ((key, keys[key].value) for key in shown)
        ],
        "Count": len(names),
    }


def _read(state: EtcdState, asked: Mapping[str, Any]) -> dict[str, Any] | None:
    revision = asked.get("Revision") or state.revision
    if revision == state.revision:
        return {"Revision": state.revision, **_found(dict(state.keys), asked)}
    if revision > state.revision or revision < state.compacted:
        return None
    return {"Revision": state.revision, **_found(dict(dict(state.past)[revision]), asked)}


def _compact(state: EtcdState, revision: int) -> tuple[EtcdState, dict[str, Any]]:
    if revision <= state.compacted:
        return state, {"ClientError": _COMPACTED}
    if revision > state.revision:
        return state, {"ClientError": _FUTURE}
    return state._replace(compacted=revision), {}


def _same(f: str, answer: Mapping[str, Any], given: Mapping[str, Any]) -> bool:
    """Whether the answer that the model gives is the one that was given; a revision that was not recorded says nothing."""
    if (answer.get("ClientError") or "") != (given.get("ClientError") or ""):
        return False
    if f == COMPACT:
        return True
    revision = given.get("Revision") or 0
    if revision and revision != answer["Revision"]:
        return False
    if f == RANGE:
        return _same_result(answer, given)
    if f != TRANSACTION:
        return True
    results, theirs = answer["Results"], given.get("Results") or []
    return (
        answer["Failure"] == bool(given.get("Failure"))
        and len(results) == len(theirs)
        and all(map(_same_result, results, theirs))
    )


def _same_result(answer: Mapping[str, Any], given: Mapping[str, Any]) -> bool:
    """Of a range its pairs in their order and their number, of a deletion what it deleted."""
    ours, theirs = answer.get("KVs") or (), given.get("KVs") or ()
    return (
        len(ours) == len(theirs)
        and all(map(_same_pair, ours, theirs))
        and all((answer.get(name) or 0) == (given.get(name) or 0) for name in ("Count", "Deleted"))
    )


def _same_pair(ours: Mapping[str, Any], theirs: Mapping[str, Any]) -> bool:
    """A key with its value and revisions; those that were not recorded say nothing."""
    return (
        ours["Key"] == theirs["Key"]
        and comparable_value(ours["Value"]) == comparable_value(theirs.get("Value"))
        and all((theirs.get(name) or ours[name]) == ours[name] for name in ("ModRevision", "Version"))
    )


def to_register_operations(op: Op, model: str) -> list[Op] | None:
    """What a request does to one key: nothing where it concerns none, None for what is no request of etcd.

    There are no revisions in a model of values, so conditions go unchecked, and ranges and reads of the past are left out. Raises
    `HistoryError` for what only the model `etcd` can judge.
    """
    if op.f not in FUNCTIONS:
        return None
    if op.f in {COMPACT, DEFRAGMENT, GRANT}:
        return []
    if op.f == RANGE:
        return _read_key(op, op.value, op.result or {})
    steps = [] if op.f == REVOKE else op.value.get("OperationsOnSuccess") or []
    if len(steps) != 1 or (steps[0].get("Put") or {}).get("LeaseID"):
        what = "leases delete keys" if op.f == REVOKE or steps else "it has several operations"
        raise HistoryError(f"{op.f}: {what}, which only the model etcd can judge, not {model}", op.line)
    if any(step.get("Type") != "range-operation" for step in op.value.get("OperationsOnFailure") or []):
        what = "what it does instead where its conditions fail"
        raise HistoryError(f"{op.f}: {what}, only the model etcd can judge, not {model}", op.line)
    answer = op.result or {}
    failed = op.type == OK and bool(answer.get("Failure"))
    kind = steps[0]["Type"]
    if kind == "range-operation":
        return [] if failed else _read_key(op, steps[0]["Range"], (answer.get("Results") or [{}])[0])
    asked = steps[0]["Put" if kind == "put-operation" else "Delete"]
    f, value = ("write", _plain(asked["Value"])) if kind == "put-operation" else ("delete", None)
    return [
        msgspec.structs.replace(op, f=f, key=asked["Key"], value=value, type=FAIL if failed else op.type, result=None)
    ]


def _read_key(op: Op, asked: Mapping[str, Any], answer: Mapping[str, Any]) -> list[Op]:
    if any(asked.get(name) for name in ("End", "Limit", "KeysOnly", "Revision")):
        return []
    found = answer.get("KVs") or []
    result = _plain(found[0]["Value"]) if found else None
    return [msgspec.structs.replace(op, f="read", key=asked["Start"], value=None, result=result)]


def _plain(told: Mapping[str, Any]) -> Any:
    """A value, or its hash where it is a long one: the tests record no more of it."""
    return {"Hash": told["Hash"]} if told.get("Hash") else told.get("Value", "")
