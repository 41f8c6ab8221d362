"""Models etcd as its robustness tests record it: revisions, versions, transactions, leases and compaction.

The whole store is one object, because all keys share one revision. Requests and responses are the JSON objects of
`client-N/operations.json`, in which an absent field means false, 0 or empty. The rules are those of etcd's own model:

- A transaction that changes anything creates one new revision, however many keys it changes. So does revoking a lease
  that has keys.
- A transaction's condition may give an expected version of a key. Otherwise it tests the revision of the key's last
  change. A missing key has revision 0.
- A put with a lease that does not exist changes nothing. A put without a lease detaches its key from any lease.
- A range read returns the matching keys, up to its limit. The count in its response includes all matching keys.
- A range read at an older revision must return the contents at that revision. (etcd's tests check this in a second
  pass, from the WAL.)
- Defragmentation changes nothing, and neither does granting a lease whose ID was not recorded.
- Watches take no part in the search for an order. `etcd_watches.py` and `etcd_replay.py` check them first.
- Leases do not expire.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from ...budget import BudgetMeter
from ...history import FAIL, INFO, OK, History, HistoryError, Op
from ...verdict import INVALID, UNKNOWN, Verdict
from ...watches.anomalies import ALLOWED, build_watch_verdict
from ..base import BuiltInModel, Model, State, format_frozen_value
from .etcd_hashes import hash_value_if_long
from .etcd_replay import find_replay_anomalies
from .etcd_state import Entries, EtcdEntry, EtcdState
from .etcd_watches import WATCH_STREAM, find_watch_anomalies, parse_watch

RANGE = "range"
TRANSACTION = "transaction"
GRANT = "lease-grant"
REVOKE = "lease-revoke"
COMPACT = "compact"
DEFRAGMENT = "defragment"
FUNCTIONS = frozenset({RANGE, TRANSACTION, GRANT, REVOKE, COMPACT, DEFRAGMENT, WATCH_STREAM})
TXN_STEP_TYPES = ("delete-operation", "put-operation", "range-operation")

_BRANCHES = ("OperationsOnSuccess", "OperationsOnFailure")
_COMPACTED_ERROR = "mvcc: required revision has been compacted"
_FUTURE_REVISION_ERROR = "mvcc: required revision is a future revision"
_FIRST_WRITE_REVISION = 2


class EtcdModel(BuiltInModel):
    """An etcd cluster with ranges, transactions, leases, compaction and revisions, as in etcd's robustness tests."""

    name = "etcd"
    functions = FUNCTIONS
    fixed_init_reason = "the store begins empty, at revision 1"
    init: State = EtcdState()

    def judge(self, history: History, meter: BudgetMeter) -> Verdict | None:
        """Runs the checks that come before the linearizability search. Returns None if they pass.

        The verdict is "invalid" if a watch delivered wrong events. It is "unknown" if the start of the history seems to
        be missing.
        """
        if all(op.f == WATCH_STREAM for op in history):
            raise HistoryError("it has only watches: name the report's folder, which also has the clients' requests")
        if incomplete := self._check_empty_start(history):
            return incomplete
        watches = [(op, parse_watch(op)) for op in history if op.f == WATCH_STREAM and op.type == OK]
        if not watches:
            return None
        found = find_watch_anomalies(history, watches, meter)
        if all(anomaly.kind in ALLOWED for anomaly in found):
            found += find_replay_anomalies(self, history.operations, watches, meter)
        verdict = build_watch_verdict(found, self.name, len(history))
        if verdict.verdict == INVALID:
            return verdict
        # The search makes the verdict, and takes its warnings from the history.
        history.warnings = list(dict.fromkeys([*history.warnings, *verdict.warnings]))
        return None

    def _check_empty_start(self, history: History) -> Verdict | None:
        """Returns the verdict "unknown" if the store seems not to have started empty, and otherwise None.

        etcd's own tests also require an empty store at the start.
        """
        lowest_revision = 0
        indeterminate_updates = 0
        for op in history:
            if op.type == OK:
                revision = (op.result or {}).get("Revision") or 0
                if revision > 0:
                    # Only positive numbers are real revisions. For example, the response to a compaction is recorded
                    # with -1.
                    lowest_revision = min(lowest_revision or revision, revision)
            elif op.type == INFO and not self.readonly(op):
                indeterminate_updates += 1
        if lowest_revision <= _FIRST_WRITE_REVISION + indeterminate_updates:
            return None
        reason = (
            f"the lowest revision in any response is {lowest_revision}: "
            "the store was not empty at the start, or operations are missing"
        )
        return Verdict(verdict=UNKNOWN, reason=reason, model=self.name, way="revisions", operations=len(history))

    def step(self, state: State, op: Op) -> State | None:
        """Executes the request, and compares the model's response with the recorded one."""
        if op.f in {DEFRAGMENT, WATCH_STREAM}:
            return state
        after, expected = self.respond(state, op.f, op.value)
        if op.type == OK and (expected is None or not _is_same_response(op.f, expected, op.result)):
            return None
        return after

    def respond(self, state: EtcdState, f: str, request: Mapping[str, Any]) -> tuple[EtcdState, dict[str, Any] | None]:
        """Executes a request.

        Returns the new state and the response, which is None if etcd would reject the request.
        """
        if f == RANGE:
            return state, _read_at_revision(state, request)
        if f == TRANSACTION:
            return self._apply_transaction(state, request)
        if f == COMPACT:
            return _apply_compaction(state, request.get("Revision") or 0)
        lease = request.get("LeaseID") or 0
        if f == GRANT:
            if lease:
                state = state._replace(leases=state.leases | {lease})
            return state, {"Revision": state.revision}
        remaining = tuple((key, entry) for key, entry in state.keys if not lease or entry.lease != lease)
        if len(remaining) < len(state.keys):
            state = self._commit_revision(state, remaining)
        return state._replace(leases=state.leases - {lease}), {"Revision": state.revision}

    def _apply_transaction(self, state: EtcdState, request: Mapping[str, Any]) -> tuple[EtcdState, dict[str, Any]]:
        keys = dict(state.keys)
        failed = not all(_is_condition_met(keys, condition) for condition in request.get("Conditions") or ())
        results: list[dict[str, Any]] = []
        changed = False
        for step in request.get("OperationsOnFailure" if failed else "OperationsOnSuccess") or ():
            result: dict[str, Any] = {}
            if step["Type"] == "range-operation":
                result = _read_range(keys, step["Range"])
            elif step["Type"] == "put-operation":
                put = step["Put"]
                lease = put.get("LeaseID") or 0
                if not lease or lease in state.leases:
                    version = 1
                    if put["Key"] in keys:
                        version += keys[put["Key"]].version
                    keys[put["Key"]] = EtcdEntry(hash_value_if_long(put["Value"]), state.revision + 1, version, lease)
                    changed = True
            elif keys.pop(step["Delete"]["Key"], None) is not None:
                result = {"Deleted": 1}
                changed = True
            results.append(result)
        if changed:
            state = self._commit_revision(state, tuple(sorted(keys.items())))
        return state, {"Revision": state.revision, "Failure": failed, "Results": results}

    def _commit_revision(self, state: EtcdState, keys: Entries) -> EtcdState:
        """Returns a new state with the revision incremented and `keys` as the contents of the store."""
        past = state.past
        if self._may_be_read_later(state.revision):
            past = (*past, (state.revision, state.keys))
        return state._replace(revision=state.revision + 1, keys=keys, past=past)

    def _may_be_read_later(self, revision: int) -> bool:
        """Returns whether a later request may read this old revision, so that the model must keep its contents."""
        return True

    def readonly(self, op: Op) -> bool:
        if op.f != TRANSACTION:
            return op.f in {RANGE, DEFRAGMENT, WATCH_STREAM}
        return all(step["Type"] == "range-operation" for branch in _BRANCHES for step in op.value.get(branch) or ())

    def narrowed(self, operations: Sequence[Op]) -> Model:
        """Returns an equivalent model that makes the linearizability search faster for these operations.

        That model uses the revision numbers in etcd's responses to reject wrong orders early.
        """
        return _NarrowedEtcd(self, operations)

    def describe(self, state: State) -> str:
        values = ", ".join(f"{key}: {format_frozen_value(entry.value)}" for key, entry in state.keys)
        return f"revision {state.revision} with {{{values}}}"

    def refuses(self, op: Op) -> str:
        if not isinstance(op.value, Mapping) or (op.type == OK and not isinstance(op.result, Mapping)):
            return f"the value and the result of a {op.f} must be objects as etcd's tests record them"
        if op.f == WATCH_STREAM and op.type == OK:
            try:
                parse_watch(op)
            except msgspec.ValidationError as error:
                return f"not a watch of etcd's tests: {error}"
        for branch in _BRANCHES:
            for step in op.value.get(branch) or ():
                if step["Type"] not in TXN_STEP_TYPES:
                    return f"unknown type {step['Type']!r}, expected one of {', '.join(TXN_STEP_TYPES)}"
        return ""


class _NarrowedEtcd(EtcdModel):
    """An etcd model that speeds up the search by using the revisions that the history's responses report.

    etcd creates each revision only once. So the responses often show which update created a revision, and the search
    can abandon any order of operations that disagrees.
    """

    def __init__(self, model: EtcdModel, operations: Sequence[Op]) -> None:
        super().__init__(name=model.name)
        self._requested_revisions: set[int] = set()
        self._acknowledged_revisions: set[int] = set()
        self._values_by_mod_revision: dict[int, dict[str, Any]] = {}
        for op in operations:
            if op.f == RANGE:
                self._requested_revisions.add(op.value.get("Revision") or 0)
            if op.type == OK and op.f in {RANGE, TRANSACTION}:
                self._record_response(op)

    def _record_response(self, op: Op) -> None:
        results = op.result.get("Results") or ()
        steps = op.value.get("OperationsOnFailure" if op.result.get("Failure") else "OperationsOnSuccess") or ()
        has_put = any(step["Type"] == "put-operation" and not step["Put"].get("LeaseID") for step in steps)
        if op.f == RANGE:
            self._record_range(op.value, op.result)
        elif has_put or any(result.get("Deleted") for result in results):
            # This acknowledged transaction changed the store, so it created the revision in its response. Record that
            # revision. The search can then skip any order in which an indeterminate operation would create it.
            self._acknowledged_revisions.add(op.result.get("Revision") or 0)
        for step, result in zip(steps, results, strict=False):
            self._record_range(step.get("Range") or {}, result)

    def _record_range(self, request: Mapping[str, Any], response: Mapping[str, Any]) -> None:
        if request.get("KeysOnly"):
            return
        for kv in response.get("KVs") or ():
            values = self._values_by_mod_revision.setdefault(kv.get("ModRevision") or 0, {})
            values[kv["Key"]] = hash_value_if_long(kv.get("Value"))

    def step(self, state: State, op: Op) -> State | None:
        after = super().step(state, op)
        if not isinstance(after, EtcdState) or not isinstance(state, EtcdState) or after.revision == state.revision:
            return after
        # If an acknowledged update created revision 5, then an indeterminate update cannot also have created it.
        if op.type != OK and after.revision in self._acknowledged_revisions:
            return None
        # If a read shows that x was set to "a" at revision 5, then the update that creates revision 5 must set x to
        # "a".
        observed_values = self._values_by_mod_revision.get(after.revision)
        if observed_values:
            keys = dict(after.keys)
            for key, value in observed_values.items():
                entry = keys.get(key)
                if entry is None or (entry.value, entry.mod_revision) != (value, after.revision):
                    return None
        return after

    def _may_be_read_later(self, revision: int) -> bool:
        # To save memory, keep an old revision's contents only if some request in the history reads that revision.
        return revision in self._requested_revisions


def _is_condition_met(keys: Mapping[str, EtcdEntry], condition: Mapping[str, Any]) -> bool:
    entry = keys.get(condition["Key"])
    version = condition.get("ExpectedVersion") or 0
    if version:
        return entry is not None and entry.version == version
    expected_revision = condition.get("ExpectedRevision") or 0
    if entry is None:
        return expected_revision == 0
    return entry.mod_revision == expected_revision


def _read_range(keys: Mapping[str, EtcdEntry], request: Mapping[str, Any]) -> dict[str, Any]:
    """Executes an etcd range request, which reads the keys from `Start` up to but not including `End`.

    If `End` is empty, only the key `Start` is read. If `End` is a zero byte, the range has no upper bound.
    """
    start = request.get("Start") or ""
    end = request.get("End") or ""
    matches = []
    if end:
        matches = sorted(key for key in keys if start <= key and (key < end or end == "\0"))
    elif start in keys:
        matches = [start]
    count = len(matches)
    if end and request.get("Limit"):
        matches = matches[: request["Limit"]]
    keys_only = request.get("KeysOnly")
    kvs = []
    for key in matches:
        entry = keys[key]
        if keys_only:
            value = {}
        elif isinstance(entry.value, tuple):
            value = {"Hash": entry.value[1]}
        else:
            value = {"Value": entry.value}
        kvs.append({"Key": key, "Value": value, "ModRevision": entry.mod_revision, "Version": entry.version})
    return {"KVs": kvs, "Count": count}


def _read_at_revision(state: EtcdState, request: Mapping[str, Any]) -> dict[str, Any] | None:
    """Returns the response to a range request, or None if its revision is compacted or in the future."""
    revision = request.get("Revision") or state.revision
    if revision == state.revision:
        return {"Revision": state.revision, **_read_range(dict(state.keys), request)}
    if revision > state.revision or revision < state.compacted:
        return None
    old_keys = dict(state.past)[revision]
    return {"Revision": state.revision, **_read_range(dict(old_keys), request)}


def _apply_compaction(state: EtcdState, revision: int) -> tuple[EtcdState, dict[str, Any]]:
    if revision <= state.compacted:
        return state, {"ClientError": _COMPACTED_ERROR}
    if revision > state.revision:
        return state, {"ClientError": _FUTURE_REVISION_ERROR}
    return state._replace(compacted=revision), {}


def _is_same_response(f: str, expected: Mapping[str, Any], recorded: Mapping[str, Any]) -> bool:
    """Compares the model's response with the recorded one. The revision is compared only if it was recorded."""
    if (expected.get("ClientError") or "") != (recorded.get("ClientError") or ""):
        return False
    if f == COMPACT:
        return True
    revision = recorded.get("Revision") or 0
    if revision and revision != expected["Revision"]:
        return False
    if f == RANGE:
        return _is_same_result(expected, recorded)
    if f != TRANSACTION:
        return True
    recorded_results = recorded.get("Results") or []
    return (
        expected["Failure"] == bool(recorded.get("Failure"))
        and len(expected["Results"]) == len(recorded_results)
        and all(map(_is_same_result, expected["Results"], recorded_results))
    )


def _is_same_result(expected: Mapping[str, Any], recorded: Mapping[str, Any]) -> bool:
    """Checks whether two etcd results agree: in their key-value pairs, their count and their number of deleted keys."""
    expected_kvs = expected.get("KVs") or ()
    recorded_kvs = recorded.get("KVs") or ()
    return (
        len(expected_kvs) == len(recorded_kvs)
        and all(map(_is_same_key_value_pair, expected_kvs, recorded_kvs))
        and all((expected.get(name) or 0) == (recorded.get(name) or 0) for name in ("Count", "Deleted"))
    )


def _is_same_key_value_pair(expected: Mapping[str, Any], recorded: Mapping[str, Any]) -> bool:
    """Compares two key-value pairs. The revision and the version are compared only if they were recorded."""
    return (
        expected["Key"] == recorded["Key"]
        and hash_value_if_long(expected["Value"]) == hash_value_if_long(recorded.get("Value"))
        and all(not recorded.get(name) or recorded[name] == expected[name] for name in ("ModRevision", "Version"))
    )


def to_register_operations(op: Op, model_name: str) -> list[Op] | None:
    """Translates an etcd request into a list with at most one register operation.

    A register has only one key and no revisions. So a read of a key range or of an old revision gives an empty list,
    and the conditions of a transaction are ignored.

    Returns None if `op` is not an etcd request. Raises `HistoryError` if the request cannot be translated, for example
    because it has several steps or uses a lease.
    """
    if op.f not in FUNCTIONS:
        return None
    if op.f in {COMPACT, DEFRAGMENT, GRANT, WATCH_STREAM}:
        return []
    response = op.result or {}
    if op.f == RANGE:
        return _to_register_read(op, op.value, response)
    step = _require_single_step(op, model_name)
    op_type = op.type
    if op.type == OK and response.get("Failure"):
        if step["Type"] == "range-operation":
            return []
        op_type = FAIL
    if step["Type"] == "range-operation":
        return _to_register_read(op, step["Range"], (response.get("Results") or [{}])[0])
    if step["Type"] == "put-operation":
        value = _to_register_value(step["Put"]["Value"])
        return [msgspec.structs.replace(op, f="write", key=step["Put"]["Key"], value=value, type=op_type, result=None)]
    return [msgspec.structs.replace(op, f="delete", key=step["Delete"]["Key"], value=None, type=op_type, result=None)]


def _require_single_step(op: Op, model_name: str) -> Any:
    """Returns the single put, delete or read inside an etcd transaction.

    Raises `HistoryError` if the request is too complex for a register model, for example if it has several steps or
    uses a lease.
    """
    steps: Sequence[Any] = []
    if op.f != REVOKE:
        steps = op.value.get("OperationsOnSuccess") or []
    if len(steps) != 1 or (steps[0].get("Put") or {}).get("LeaseID"):
        if len(steps) > 1:
            reason = "it has several operations"
        elif op.f == REVOKE or steps:
            reason = "leases delete keys"
        else:
            reason = "it has no operation"
        raise HistoryError(f"{op.f}: {reason}, which only the model etcd can check, not {model_name}", op.line)
    if any(step.get("Type") != "range-operation" for step in op.value.get("OperationsOnFailure") or []):
        reason = "a branch for failed conditions"
        raise HistoryError(f"{op.f}: {reason}, only the model etcd can check, not {model_name}", op.line)
    return steps[0]


def _to_register_read(op: Op, request: Mapping[str, Any], response: Mapping[str, Any]) -> list[Op]:
    if any(request.get(name) for name in ("End", "Limit", "KeysOnly", "Revision")):
        return []
    result = None
    if response.get("KVs"):
        result = _to_register_value(response["KVs"][0]["Value"])
    return [msgspec.structs.replace(op, f="read", key=request["Start"], value=None, result=result)]


def _to_register_value(recorded: Mapping[str, Any]) -> Any:
    """Returns a value that etcd's tests recorded, or {"Hash": ...} if they recorded only the hash of a long value."""
    if recorded.get("Hash"):
        return {"Hash": recorded["Hash"]}
    return recorded.get("Value", "")
