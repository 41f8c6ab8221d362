"""Generates test histories of single objects, with concurrent clients, indeterminate operations and planted faults."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from random import Random
from typing import Any

import msgspec

from splitbrain.checker.history import FAIL, INFO, OK, History, Op
from splitbrain.checker.models.base import Model
from splitbrain.checker.models.lists import AppendList
from splitbrain.checker.models.locks import Mutex
from splitbrain.checker.models.string_key_value import KeyValueStrings
from tests.support.checker import model_operations as families

Shape = tuple[str, Any, Any]
"""An operation without its timing: function, argument and result."""
Span = tuple[int, int | None]
"""The event indices of an operation's invocation and of its completion, which is None if it never completes."""


@dataclass
class _OpenRequest:
    f: str
    value: Any
    key: int
    response: dict[str, Any] | None = None  # Set once the request has taken effect.


def register_history(
    rng: Random, *, operations: int, clients: int, unanswered: float = 0.0, values: int = 0, keys: int = 1
) -> History:
    """Simulates busy clients that read, write and compare-and-set atomic registers whose initial value is None.

    `unanswered` is the fraction of indeterminate operations, some of which take effect. `values` is the number of
    distinct values; with 0, every value is unique.
    """
    events: list[dict[str, Any]] = []
    registers: dict[int, Any] = {}
    unique_values = itertools.count(1)
    open_requests: dict[int, _OpenRequest] = {}
    processes = list(range(clients))
    new_processes = itertools.count(clients)
    while len(events) < 2 * operations or open_requests:
        client = rng.randrange(clients)
        process = processes[client]
        if process not in open_requests:
            if len(events) >= 2 * operations:
                continue
            key = rng.randrange(keys)
            value = rng.randrange(values) if values else next(unique_values)
            f, argument = _draw_register_request(rng, registers.get(key), value)
            open_requests[process] = _OpenRequest(f, argument, key)
            events.append({"type": "invoke", "process": process, "f": f, "key": f"k{key}", "value": argument})
            continue
        request = open_requests[process]
        event = {"process": process, "f": request.f, "key": f"k{request.key}", "value": request.value}
        if rng.random() < unanswered / 2:
            if request.response is None and rng.random() >= 0.5:
                _apply_to_register(registers, request)
            events.append({**event, "type": "info"})
            processes[client] = next(new_processes)
            del open_requests[process]
        elif request.response is None:
            request.response = _apply_to_register(registers, request)
        else:
            events.append({**event, **request.response})
            del open_requests[process]
    return History.from_events(events)


def _draw_register_request(rng: Random, current_value: Any, new_value: Any) -> tuple[str, Any]:
    roll = rng.random()
    if roll < 0.5:
        return "read", None
    if roll < 0.75:
        return "write", new_value
    return "cas", [current_value, new_value]


def _apply_to_register(registers: dict[int, Any], request: _OpenRequest) -> dict[str, Any]:
    """Executes the request and returns the fields of its completion event."""
    current_value = registers.get(request.key)
    if request.f == "read":
        return {"type": "ok", "value": current_value}
    new_value = request.value
    if request.f == "cas":
        expected_value, new_value = request.value
        if current_value != expected_value:
            return {"type": "fail", "error": ["cas-mismatch", current_value]}
    registers[request.key] = new_value
    return {"type": "ok"}


def list_history(rng: Random, *, operations: int, clients: int, unanswered: float = 0.0) -> History:
    """Simulates busy clients that append unique elements to an atomic list and read the whole list."""
    ops: list[Op] = []
    idle_from = [0] * clients
    effect_times: list[tuple[int, int]] = []
    for number in range(operations):
        client = min(range(clients), key=idle_from.__getitem__)
        invoke_time = idle_from[client] + rng.randint(1, 5)
        effect_times.append((invoke_time + rng.randint(1, 30), number))
        return_time = invoke_time + rng.randint(31, 60)
        idle_from[client] = return_time
        f, value = rng.choice([("append", number), ("read", None)])
        type_ = OK
        if rng.random() < unanswered:
            type_ = INFO
        ops.append(
            Op(
                process=number,
                f=f,
                value=value,
                type=type_,
                invoked=0,
                invoke_time=invoke_time,
                return_time=return_time,
            )
        )
    elements: list[int] = []
    for _, number in sorted(effect_times):
        op = ops[number]
        if op.f == "append":
            if op.type == OK or rng.random() < 0.5:
                elements.append(number)
        elif op.type == OK:
            ops[number] = msgspec.structs.replace(op, result=list(elements))
    return History.from_intervals(ops)


def plant_stale_read(rng: Random, history: History) -> History | None:
    """Makes one read return a value that had certainly been overwritten. Returns None if no read is suitable."""
    ops = list(history.operations)
    read_indices = [index for index, op in enumerate(ops) if op.f == "read" and op.type == OK]
    rng.shuffle(read_indices)
    for index in read_indices:
        read = ops[index]
        earlier_writes = [
            op
            for op in ops
            if op.f == "write" and op.key == read.key and op.returned is not None and op.returned < read.invoked
        ]
        for write in earlier_writes:
            if any(other.invoked > (write.returned or 0) for other in earlier_writes):
                ops[index] = msgspec.structs.replace(read, result=write.value)
                return History(ops)
    return None


def interleavings(count: int) -> Iterator[list[Span]]:
    """Yields every distinct way in which `count` operations can overlap in time.

    The operations are listed in invocation order, so no two results differ only in how the operations are numbered.
    """
    return _extend_interleaving([], 0, count)


def _extend_interleaving(spans: list[Span], event_index: int, count: int) -> Iterator[list[Span]]:
    open_ops = [op for op, (_, returned) in enumerate(spans) if returned is None]
    if len(spans) == count:
        # Nothing is invoked later, so it matters which of the open operations complete, but not in which order.
        for subset in range(1 << len(open_ops)):
            completing = [op for bit, op in enumerate(open_ops) if subset >> bit & 1]
            yield _complete_operations(spans, completing, event_index)
        return
    yield from _extend_interleaving([*spans, (event_index, None)], event_index + 1, count)
    # The order of consecutive completions does not matter either, so only the ascending order is generated.
    just_completed = next((op for op, (_, returned) in enumerate(spans) if returned == event_index - 1), -1)
    for op in open_ops:
        if op > just_completed:
            yield from _extend_interleaving(_complete_operations(spans, [op], event_index), event_index + 1, count)


def _complete_operations(spans: list[Span], ops: list[int], first_event_index: int) -> list[Span]:
    completed = list(spans)
    for event_index, op in enumerate(ops, first_event_index):
        completed[op] = (spans[op][0], event_index)
    return completed


def build_operations(shapes: Sequence[Shape], spans: Sequence[Span]) -> list[Op]:
    """Combines shapes with spans. An operation whose span has no completion is indeterminate."""
    operations = []
    for process, ((f, value, result), (invoked, returned)) in enumerate(zip(shapes, spans, strict=True)):
        type_ = OK
        if returned is None:
            type_ = INFO
            result = None
        operations.append(
            Op(process=process, f=f, value=value, type=type_, result=result, invoked=invoked, returned=returned)
        )
    return operations


def small_history(rng: Random, model: Model, most: int = 9) -> list[Op]:
    """Returns up to `most` random operations on one object. Many of these histories are invalid.

    The clock is coarse, and a quarter of the operations are indeterminate.
    """
    clients = rng.randint(1, 5)
    max_value = rng.randint(1, 4)
    has_unique_values = rng.random() < 0.3
    idle_from = [0] * clients
    ops: list[Op] = []
    shapes: list[Shape] = []
    for number in range(rng.randint(1, most)):
        client = rng.randrange(clients)
        invoke_time = idle_from[client] + rng.randint(0, 3)
        return_time = invoke_time + rng.randint(0, 8)
        idle_from[client] = return_time + rng.randint(0, 1)
        value = number + 1
        if not has_unique_values:
            value = rng.randint(0, max_value)
        type_ = OK
        if rng.random() < 0.25:
            type_ = INFO
        shapes.append(_draw_shape(rng, model, shapes, value, max_value))
        f, argument, result = shapes[-1]
        error: Any = None
        if f in {"dequeue", "pop"} and type_ == OK and result is None and rng.random() < 0.3:
            type_ = FAIL
            error = "empty"
        if f == "cas" and type_ == OK and rng.random() < 0.2:
            type_ = FAIL
            error = ["cas-mismatch", rng.randint(0, max_value)]
        if type_ != OK:
            result = None
        ops.append(
            Op(
                process=number,
                f=f,
                value=argument,
                type=type_,
                result=result,
                error=error,
                invoked=0,
                invoke_time=invoke_time,
                return_time=return_time,
            )
        )
    operations = list(History.from_intervals(ops))
    if "lock" in model.name:
        return assign_processes(operations)
    return operations


def assign_processes(operations: Sequence[Op]) -> list[Op]:
    """Assigns as few processes as possible. A process is reused after a completion, but not after an info."""
    completions: list[tuple[int, int]] = []  # (event index, process) for each process that can be reused.
    assigned: list[Op] = []
    for op in sorted(operations, key=lambda op: op.invoked):
        process = len(assigned)
        for returned, idle_process in completions:
            if returned < op.invoked:
                completions.remove((returned, idle_process))
                process = idle_process
                break
        if op.returned is not None:
            completions.append((op.returned, process))
        assigned.append(msgspec.structs.replace(op, process=process))
    return assigned


def with_timestamps(op: Op) -> Op:
    """Uses the operation's event indices as its recorded indices, and as its timestamps in seconds."""
    return_time = None
    if op.returned is not None:
        return_time = op.returned * 10**9
    return msgspec.structs.replace(
        op, invoke_index=op.invoked, return_index=op.returned, invoke_time=op.invoked * 10**9, return_time=return_time
    )


def _draw_shape(rng: Random, model: Model, previous: list[Shape], value: int, max_value: int) -> Shape:
    if isinstance(model, AppendList):
        return _draw_list_shape(rng, previous, value)
    if isinstance(model, KeyValueStrings):
        return _draw_string_shape(rng, previous, value)
    if isinstance(model, Mutex):
        return rng.choice(["acquire", "release"]), None, None
    if model.name in families.SHAPES:
        return families.random_shape(rng, model.name, len(previous), previous)
    return _draw_register_shape(rng, value, 2 * max_value)


def _draw_register_shape(rng: Random, value: int, value_count: int) -> Shape:
    roll = rng.random()
    if roll < 0.4:
        return "read", None, rng.choice([None, *range(value_count)])
    if roll < 0.65:
        return "write", value, None
    if roll < 0.7:
        return "delete", None, None
    return "cas", [rng.choice([None, *range(value_count)]), value], None


def _draw_list_shape(rng: Random, previous: list[Shape], value: int) -> Shape:
    if rng.random() < 0.55:
        return "append", value, None
    elements = [argument for f, argument, _ in previous if f == "append"]
    result = elements[: rng.randint(0, len(elements))]
    if rng.random() < 0.2:
        rng.shuffle(result)
    return "read", None, result


def _draw_string_shape(rng: Random, previous: list[Shape], value: int) -> Shape:
    if rng.random() < 0.6:
        return rng.choice(["append", "put"]), "abcdefghij"[value % 10], None
    letters = [argument for _, argument, _ in previous if argument]
    start = rng.randint(0, len(letters))
    return "get", None, "".join(letters[start : start + rng.randint(0, 3)])
