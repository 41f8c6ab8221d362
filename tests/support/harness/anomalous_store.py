"""A store in memory that supports every workload, with a switch for each basic anomaly, and clients that use it.

The store keeps each state that it has been in, so that a read can be served from an old one. The anomalies of reads
end before the final reads, as if a fault had caused them.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection
from enum import StrEnum
from random import Random
from typing import Any

from msgspec.structs import replace

from benchmarks.ordered_histories import MemoryStore
from splitbrain.harness.adapters.clients.ordered_calls import OrderedOperation
from splitbrain.harness.adapters.protocols.ordered import Condition, Entry, OrderedGuarantees
from splitbrain.harness.cluster import STATUS_OK, STATUS_REJECTED, Completion, OperationAttempt
from splitbrain.harness.driver.worker import Worker, classify_completion
from splitbrain.workloads.bank import ACCOUNTS, OPENING_BALANCE
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import ASKED_BY_ANYBODY, DRAIN, Op
from splitbrain.workloads.mix import WorkloadMix

CLIENTS = 3
ANOMALY_PROBABILITY = 0.3
TIMEOUT_PROBABILITY = 0.01
REFUSAL_PROBABILITY = 0.02
GARBAGE = 777_777
LIST_MODELS = {"append", "list-append", "set-full", "grow-only-set"}
REMOVALS = {"delete", "remove", "dequeue", "pop", "receive"}

State = dict[Any, Any]


class Anomaly(StrEnum):
    """The columns of the table in docs/anomalies.md."""

    STALE_READ = "stale read"
    MISSED_OWN_WRITE = "missed own write"
    LOST_UPDATE = "lost update"
    DUPLICATE = "duplicate"
    RESURRECTED_DELETE = "resurrected delete"
    FAILED_UPDATE = "failed update"
    READ_OF_MISSING_KEY = "read of missing key"
    CAS_ON_MISSING_KEY = "cas on missing key"
    INCOMPLETE_LISTING = "incomplete listing"
    SKIPPED_EVENT = "skipped event"


class RefusedError(Exception):
    """The store reports that an operation had no effect."""


class AnomalousStore:
    def __init__(self, workload: str, anomaly: Anomaly | None, seed: int) -> None:
        self.workload = WORKLOADS[workload]
        self.anomaly = anomaly
        self.has_misbehaved = False
        self.states: list[State] = [{}]
        self._rng = Random(seed)
        # For each process, the index of the newest state that it has seen, and of the state before its last update.
        self._seen: dict[int, int] = defaultdict(int)
        self._before_own_update: dict[int, int] = {}
        self._cursors: dict[Any, int] = defaultdict(int)
        self._duplicates: dict[str, Op] = {}

    def _misbehaves(self, anomaly: Anomaly, probability: float = ANOMALY_PROBABILITY) -> bool:
        is_due = anomaly == self.anomaly and self._rng.random() < probability
        self.has_misbehaved |= is_due
        return is_due

    def execute(self, op: Op) -> Any:
        if op.f == "echo":
            return self._echo(op)
        if op.f == "poll" or self.workload.is_read(op.f, op.value):
            return self._read(self._choose_state_to_read(op.process), op)
        self._seen[op.process] = len(self.states) - 1
        before, state = self.states[-1], dict(self.states[-1])
        result = self._update(state, op)
        if op.f not in REMOVALS and self._misbehaves(Anomaly.LOST_UPDATE):
            return result
        self._before_own_update[op.process] = len(self.states) - 1
        self._seen[op.process] = len(self.states)
        self.states.append(state)
        key = op.key + op.value.get("key", "") if self.workload.model == "ordered" else op.key
        if op.f in REMOVALS and key in before and self._misbehaves(Anomaly.RESURRECTED_DELETE, 0.9):
            self.states.append(self._resurrect(state, key, before[key]))
        self._apply_duplicate(op)
        if self._misbehaves(Anomaly.FAILED_UPDATE):
            raise RefusedError
        return result

    def _echo(self, op: Op) -> Any:
        if len(self.states) == 1 or not self._misbehaves(Anomaly.DUPLICATE):
            self.states.append({op.key: op.value})
        return self.states[-1][op.key]

    def _resurrect(self, state: State, key: str, value: Any) -> State:
        state = dict(state)
        self._write(state, key, value)
        return state

    def _apply_duplicate(self, op: Op) -> None:
        """Applies an earlier update of the key again, like a delayed retry."""
        if earlier := self._duplicates.pop(op.key, None):
            state = dict(self.states[-1])
            try:
                self._update(state, earlier)
            except RefusedError:
                return
            self.states.append(state)
        elif op.f not in {"generate", *REMOVALS} and self._misbehaves(Anomaly.DUPLICATE, 0.7):
            self._duplicates[op.key] = op

    def _choose_state_to_read(self, process: int) -> State:
        if process in self._before_own_update and self._misbehaves(Anomaly.MISSED_OWN_WRITE, 0.8):
            return self.states[self._before_own_update[process]]
        if not self._misbehaves(Anomaly.STALE_READ, 0.9):
            self._seen[process] = len(self.states) - 1
        return self.states[self._seen[process]]

    def _read(self, state: State, op: Op) -> Any:
        if self.workload.model == "ordered":
            return OrderedView(self, state).run(op)
        match op.f:
            case "txn":
                return [[f, key, self._read_key(state, key)] for f, key, _ in op.value]
            case "read:exists" | "scan:timed":
                return self._read_key(state, op.key) is not None
            case "contains":
                return op.value in state.get(op.key, ()) or self._invents_key(state, op.key)
            case "poll" if self._invents_key(state, op.key):
                return [[0, GARBAGE]]
            case "poll":
                log = [list(entry) for entry in enumerate(state.get(op.key, ()))]
                return log if op.value == 0 else self._deliver(log, (op.process, op.key))
            case "watch":
                stream = f"{op.process}-{op.value['watcher']}"
                return {"stream": stream, "start": 1, "events": self._deliver(state.get("changes", []), stream)}
        return self._read_key(state, op.key)

    def _invents_key(self, state: State, key: str) -> bool:
        return key not in state and self._misbehaves(Anomaly.READ_OF_MISSING_KEY, 1)

    def _read_key(self, state: State, key: str) -> Any:
        model = self.workload.model
        if self._invents_key(state, key):
            garbage = {"bank": dict.fromkeys(ACCOUNTS, 0), "kv": "garbage"}.get(model, GARBAGE)
            return [garbage] if model in LIST_MODELS else garbage
        if model == "bank":
            return dict(self._list(list(_get_balances(state, key).items())))
        if model in LIST_MODELS:
            return self._list(state.get(key, []))
        return sum(state.get(key, ())) if model == "counter" else state.get(key)

    def _list(self, elements: list[Any]) -> list[Any]:
        return elements[1:] if len(elements) > 1 and self._misbehaves(Anomaly.INCOMPLETE_LISTING) else elements

    def _deliver(self, log: list[Any], consumer: Any) -> list[Any]:
        events = log[self._cursors[consumer] :]
        self._cursors[consumer] += len(events)
        return [event for event in events if not self._misbehaves(Anomaly.SKIPPED_EVENT)]

    def _update(self, state: State, op: Op) -> Any:
        if self.workload.model == "ordered":
            return OrderedView(self, state).run(op)
        if self.workload.model == "lease":
            return _update_without_expiry(state, op)
        key, result = op.key, None
        match op.f:
            case "write" | "put" | "delete":
                result = self._write(state, key, op.value)
            case "cas":
                ignores_condition = key not in state and self._misbehaves(Anomaly.CAS_ON_MISSING_KEY, 1)
                _require(ignores_condition or state.get(key) == op.value[0])
                state[key] = op.value[1]
            case "add" | "remove" if self.workload.model == "set":
                before = state.get(key, set())
                state[key] = before | {op.value} if op.f == "add" else before - {op.value}
                result = state[key] != before
            case "append" | "add" | "enqueue" | "push" | "send":
                state[key] = [*state.get(key, ()), op.value]
                result = [len(state[key]) - 1, op.value]
            case "dequeue" | "pop" | "receive" | "drain":
                result = self._take(state, key, -1 if op.f == "pop" else 0)
            case "generate":
                result = state[key] = state.get(key, 0) + (not self._misbehaves(Anomaly.DUPLICATE))
            case "txn":
                result = [self._run_step(state, *step) for step in op.value]
            case "transfer":
                _transfer(state, key, op.value)
            case _:
                result = self._lock(state, op)
        return result

    def _write(self, state: State, key: str, value: Any) -> int | None:
        """Writes or deletes a key, and returns the revision of the change, if there is one."""
        if value is None and state.get(key) is None:
            return None
        changes = state.get("changes", [])
        state[key], state["changes"] = value, [*changes, [len(changes) + 1, key, value]]
        return len(changes) + 1

    def _take(self, state: State, key: str, index: int) -> Any:
        if not state.get(key):
            return GARBAGE if self._invents_key(state, key) else None
        state[key] = list(state[key])
        return state[key].pop(index)

    def _run_step(self, state: State, f: str, key: str, value: Any) -> list[Any]:
        if f == "r":
            return [f, key, state.get(key)]
        state[key] = value if f == "w" else [*state.get(key, ()), value]
        return [f, key, value]

    def _lock(self, state: State, op: Op) -> int:
        assert op.f in {"acquire", "release"}, f"teach this store the operation {op.f}"
        client = op.process if op.value is None else op.value
        holders = state.get(op.key, [])
        if op.f == "acquire":
            _require(not holders or (client in holders and self.workload.model == "reentrant-lock"))
            state[op.key] = [*holders, client]
        else:
            _require(client in holders)
            state[op.key] = holders[1:]
        return len(self.states)


class OrderedView(MemoryStore):
    """Serves the workload `ordered` from one state of an `AnomalousStore`. A value is its own version."""

    def __init__(self, store: AnomalousStore, state: State) -> None:
        super().__init__()
        self._store, self._state = store, state

    def run(self, op: Op) -> Any:
        operation = OrderedOperation(op.f, op.key, op.value, OrderedGuarantees())
        return operation.run(self.execute)

    def run_step(self, step: Any) -> Any:
        return replace(super().run_step(step), version=getattr(step, "value", None))

    def read(self, key: str, at: int | None = None) -> list[Entry]:
        value = self._store._read_key(self._state, key)
        return [] if value is None else [Entry(key, value, value)]

    def read_range(self, step: Any, at: int | None = None) -> list[Entry]:
        self.keys = sorted(self._state)
        return self._store._list(super().read_range(step))

    def holds(self, condition: Condition) -> bool:
        is_missing = self._state.get(condition.key) is None
        return super().holds(condition) or (is_missing and self._store._misbehaves(Anomaly.CAS_ON_MISSING_KEY, 1))

    def write(self, key: str, value: str | None) -> None:
        self._state[key] = value


def _update_without_expiry(state: State, op: Op) -> Any:
    """No timer runs out in so short a history; `timer_store.py` tests that."""
    _require(op.f not in {"revoke", "delete:timed"})
    if op.f == "add:timed":
        state[op.key] = state.get(op.key, 0) + 1
        return state[op.key]
    is_applied = op.f == "write" or (op.key in state) != (op.f == "write:if-absent")
    if is_applied and op.f.startswith("write"):
        state[op.key] = op.value["value"]
    return 60 if op.f in {"grant", "renew"} else is_applied


def _require(condition: object) -> None:
    if not condition:
        raise RefusedError


def _get_balances(state: State, key: str) -> dict[str, int]:
    return dict(state.get(key) or dict.fromkeys(ACCOUNTS, OPENING_BALANCE))


def _transfer(state: State, key: str, request: dict[str, Any]) -> None:
    balances = state[key] = _get_balances(state, key)
    _require(balances[request["from"]] >= request["amount"])
    balances[request["from"]] -= request["amount"]
    balances[request["to"]] += request["amount"]


class Clients:
    """Sends a workload's operations to the store. They overlap, and a few time out or are refused."""

    def __init__(self, store: AnomalousStore, seed: int, disabled_requests: Collection[str] = ()) -> None:
        self._store = store
        self._mix = WorkloadMix([store.workload], seed, disabled_requests={store.workload.name: disabled_requests})
        self._binder = store.workload.binder and store.workload.binder()
        self._rng = Random(f"{seed}/clients")
        self._workers = [Worker(number, CLIENTS) for number in range(CLIENTS)]
        self._responses: dict[Worker, OperationAttempt] = {}
        self._events: list[dict[str, Any]] = []
        self._is_healed = False
        self._idle_ns = 0

    def record_history(self, operations: int) -> list[dict[str, Any]]:
        while len(self._events) < 2 * operations:
            worker = self._rng.choice(self._workers)
            if worker.open_op is not None:
                self._advance(worker)
            elif (op := self._draw_op()) and op.process in {ASKED_BY_ANYBODY, worker.process}:
                self._record(worker.begin_operation(op))
        for worker in self._workers:
            self._finish(worker)
        self._is_healed, self._store.anomaly = True, None
        for op in self._mix.final_ops():
            for worker in self._workers:
                while op.f == DRAIN and self._store.states[-1].get(op.key):
                    self._record(worker.begin_operation(replace(op, f="receive")))
                    self._finish(worker)
                self._record(worker.begin_operation(op), final=True)
                self._finish(worker)
        return self._events

    @property
    def _now_ns(self) -> int:
        return len(self._events) * 1_000_000 + self._idle_ns

    def _draw_op(self) -> Op | None:
        op = self._mix.next_op(self._now_ns, 1)
        if op is None and self._store.workload.timer_seconds:
            self._idle_ns += 50_000_000
        return self._binder.bind(op) if op and self._binder else op

    def _finish(self, worker: Worker) -> None:
        while worker.open_op is not None:
            self._advance(worker)

    def _advance(self, worker: Worker) -> None:
        """Delivers the worker's request, or else the response."""
        assert worker.open_op is not None
        if worker not in self._responses:
            self._responses[worker] = self._send(worker.open_op)
            return
        completion = Completion(worker.number, worker.op_id, (self._responses.pop(worker),))
        op, error = classify_completion(worker.open_op, completion)
        self._record(op, node=f"n{worker.number + 1}", error=error)
        self._mix.observe(op)
        if self._binder:
            self._binder.observe(worker.open_op, op)
        worker.end_operation(op)

    def _send(self, op: Op) -> OperationAttempt:
        roll = 1 if self._is_healed else self._rng.random()
        timeout = OperationAttempt("n1", error="timeout")
        if roll < TIMEOUT_PROBABILITY:
            return timeout
        try:
            _require(roll >= TIMEOUT_PROBABILITY + REFUSAL_PROBABILITY)
            result = self._store.execute(op)
        except RefusedError:
            return OperationAttempt("n1", STATUS_REJECTED, "refused", definite=True, body={})
        # A real store would deliver the elements of a lost response again.
        if roll < 2 * TIMEOUT_PROBABILITY + REFUSAL_PROBABILITY and op.f not in {"receive", "poll", "watch"}:
            return timeout
        return OperationAttempt("n1", STATUS_OK, body={"value": result})

    def _record(self, op: Op, **details: Any) -> None:
        fields = {name: getattr(op, name) for name in ("type", "process", "workload", "f", "key", "value")}
        self._events.append({"i": len(self._events), "t": self._now_ns, **fields, **details})
