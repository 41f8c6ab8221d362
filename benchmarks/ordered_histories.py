"""Generates histories of the workload `ordered`, from its real generator and a correct store in memory."""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Collection, Iterator
from random import Random
from typing import Any

from msgspec.structs import replace

from splitbrain.harness.adapters.clients.ordered_calls import Call, OrderedOperation
from splitbrain.harness.adapters.protocols.ordered import (
    Condition,
    Delete,
    DeleteRange,
    Entry,
    Get,
    OrderedGuarantees,
    Put,
    Reply,
    Scan,
    Step,
    Transaction,
)
from splitbrain.harness.adapters.watch_api import Compacted
from splitbrain.workloads.generator import Op
from splitbrain.workloads.ordered.generator import OrderedGenerator
from splitbrain.workloads.ordered.kinds import REQUEST_KINDS
from splitbrain.workloads.ordered.versions import SeenVersions
from splitbrain.workloads.request_kinds import GeneratorSettings, select_request_kinds

WITH_REVISIONS = OrderedGuarantees(has_revisions=True, scans_are_atomic=True)
Event = dict[str, Any]


class MemoryStore:
    """Behaves like etcd."""

    def __init__(self) -> None:
        self.revision = 1
        self.compacted = 0
        self.keys: list[str] = []
        self.changes: dict[str, list[tuple[int, str | None]]] = {}
        self._has_changed = False

    def execute(self, call: Call) -> Reply:
        if isinstance(call, int):
            self.compacted = max(self.compacted, call)
            return Reply()
        try:
            reply = self.transact(call) if isinstance(call, Transaction) else self.run_step(call)
        finally:
            self.revision += self._has_changed
            self._has_changed = False
        return replace(reply, revision=self.revision)

    def transact(self, transaction: Transaction) -> Reply:
        applied = all(map(self.holds, transaction.guards))
        steps = transaction.then if applied else transaction.otherwise
        for step in steps:
            self.require_revision(step)
        return Reply(applied=applied, replies=list(map(self.run_step, steps)))

    def require_revision(self, step: Step) -> None:
        if isinstance(step, Get | Scan) and step.revision is not None and step.revision < self.compacted:
            raise Compacted(self.compacted)

    def run_step(self, step: Step) -> Reply:
        self.require_revision(step)
        if isinstance(step, Get):
            return Reply(self.read(step.key, step.revision))
        if isinstance(step, Scan):
            return self.scan(step)
        if isinstance(step, Put | Delete) and step.condition and not self.holds(step.condition):
            return Reply(applied=False)
        old = self.read_range(step) if isinstance(step, DeleteRange) else self.read(step.key)
        if isinstance(step, Put):
            self.write(step.key, step.value)
            return Reply(old if step.previous else (), version=self.revision + 1)
        for entry in old:
            self.write(str(entry.key), None)
        return Reply(old if step.previous else (), count=len(old))

    def holds(self, condition: Condition) -> bool:
        entries = self.read(condition.key)
        if condition.exists is not None:
            return bool(entries) == condition.exists
        return any(entry.version == condition.version or entry.value == condition.value for entry in entries)

    def read(self, key: str, at: int | None = None) -> list[Entry]:
        changes = self.changes.get(key, [])
        end = len(changes) if at is None else bisect_right(changes, at, key=lambda change: change[0])
        return [Entry(key, value, revision) for revision, value in changes[:end][-1:] if value is not None]

    def read_range(self, step: Scan | DeleteRange, at: int | None = None) -> list[Entry]:
        keys = self.keys[bisect_left(self.keys, step.start) : bisect_left(self.keys, step.end)]
        return [entry for key in keys for entry in self.read(key, at)]

    def scan(self, scan: Scan) -> Reply:
        entries = self.read_range(scan, scan.revision)
        if scan.count_only:
            return Reply(count=len(entries))
        items: dict[Entry | str, None] = {}
        for entry in reversed(entries) if scan.reverse else entries:
            folder, delimiter, _ = str(entry.key).removeprefix(scan.prefix).partition(scan.delimiter or "\0")
            items[scan.prefix + folder + delimiter if delimiter else entry] = None
        page = list(items)[: scan.limit]
        groups = [item for item in page if isinstance(item, str)]
        return Reply([item for item in page if isinstance(item, Entry)], groups=groups, more=len(page) < len(items))

    def write(self, key: str, value: str | None) -> None:
        if key not in self.changes:
            insort(self.keys, key)
        self.changes.setdefault(key, []).append((self.revision + 1, value))
        self._has_changed = True


class Simulation:
    """Interleaves clients at random. A request that times out takes effect at once, much later, or never."""

    def __init__(
        self,
        seed: int = 1,
        guarantees: OrderedGuarantees = WITH_REVISIONS,
        *,
        store: MemoryStore | None = None,
        timeout_probability: float = 0.01,
        skipped: Collection[str] = ("value",),
    ) -> None:
        self._draw = Random(seed)
        self._guarantees = guarantees
        self._store = store or MemoryStore()
        self._timeout_probability = timeout_probability
        self._generator = OrderedGenerator(seed)
        self._generator.apply_settings(GeneratorSettings(frozenset(select_request_kinds(REQUEST_KINDS, skipped))))
        self._versions = SeenVersions()
        self._late_calls: list[Call] = []

    def iter_events(self, operations: int, clients: int = 5) -> Iterator[Event]:
        """Yields the events of about this many operations, and then those of the final reads."""
        for index, event in enumerate(filter(None, self._interleave(operations, clients))):
            yield {"i": index, "t": index * 1_000_000, **event}

    def _interleave(self, operations: int, clients: int) -> Iterator[Event | None]:
        drawn = (self._generator.next_op(0, clients) for _ in range(operations))
        ops = filter(None, map(self._versions.bind, drawn))
        running = [self._run_client(number, ops) for number in range(clients)]
        while running:
            if self._draw.random() < 0.02:
                self._execute(self._late_calls.pop() if self._late_calls else Put("another writer", ""))
            client = self._draw.choice(running)
            try:
                yield next(client)
            except StopIteration:
                running.remove(client)
        self._timeout_probability = 0
        for event in filter(None, self._run_client(0, iter(self._generator.final_ops()))):
            yield {**event, "final": True} if event["type"] == "invoke" else event

    def _run_client(self, number: int, ops: Iterator[Op]) -> Iterator[Event | None]:
        for op in ops:
            event = {"process": number, "worker": number, "workload": op.workload, "f": op.f, "key": op.key}
            yield {**event, "type": "invoke", "value": op.value}
            calls = OrderedOperation(op.f, op.key, op.value, self._guarantees).plan_calls()
            call = next(calls)
            if self._draw.random() < self._timeout_probability:
                self._draw.choice((self._execute, self._late_calls.append, lambda _: None))(call)
                yield {**event, "type": "info", "value": op.value}
                continue
            result = {"compacted": True}
            try:
                while (reply := self._execute(call)) is not None:
                    yield None
                    call = calls.send(reply)
            except StopIteration as end:
                result = end.value
            completed = replace(op, type="ok", value=result)
            self._versions.observe(op, completed)
            self._generator.observe(completed)
            yield {**event, "type": "ok", "value": result}

    def _execute(self, call: Call) -> Reply | None:
        try:
            return self._store.execute(call)
        except Compacted:
            return None
