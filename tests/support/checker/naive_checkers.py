"""Naive reference checkers for the models that check invariants of results, with generators of nearly valid histories.

Each checker follows its model's definition directly, and returns "valid", "invalid" or "unknown".
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Iterator, Sequence
from functools import partial
from itertools import combinations, pairwise, permutations
from random import Random
from typing import Any, NamedTuple

import msgspec
import networkx as nx

from splitbrain.checker import History, Op, make_model
from tests.support.checker import random_histories as simulate

_NEVER = 2**63


def _successful(operations: Sequence[Op], f: str) -> list[Op]:
    return [op for op in operations if op.f == f and op.type == "ok"]


def check_set_full(operations: Sequence[Op]) -> str:
    """Implements Jepsen's set-full, which classifies each element as stable, lost or never read."""
    reads = _successful(operations, "read")
    if any(len(set(read.result)) < len(read.result) for read in reads):
        return "invalid"
    # An element's add is the first one that succeeded, or else the first one.
    add_by_value: dict[Any, Op] = {}
    for add in sorted((op for op in operations if op.f == "add"), key=lambda op: op.type != "ok"):
        add_by_value.setdefault(add.value, add)
    outcomes = {_classify_element(add, reads) for add in add_by_value.values()}
    if "lost" in outcomes:
        return "invalid"
    if "stable" in outcomes:
        return "valid"
    return "unknown"


def _classify_element(add: Op, reads: list[Op]) -> str:
    later_reads = [read for read in reads if (read.returned or 0) > add.invoked]
    last_present = max((read.invoked for read in later_reads if add.value in read.result), default=-1)
    last_absent = max((read.invoked for read in later_reads if add.value not in read.result), default=-1)
    if last_absent < last_present:
        return "stable"
    # The element is known to exist once its add, or a read that contains it, has returned.
    confirmations = [read.returned or 0 for read in later_reads if add.value in read.result]
    if add.type == "ok":
        confirmations.append(add.returned or 0)
    if confirmations and min(confirmations) < last_absent:
        return "lost"
    return "never read"


def check_comments(operations: Sequence[Op]) -> str:
    """A read that contains a row must contain all rows that were acknowledged before that row's write began.

    If a value was written several times, any of those writes may explain it.
    """
    writes = [op for op in operations if op.f == "write" and op.type != "fail"]

    def can_be_visible(write: Op, read: Op) -> bool:
        earlier_writes = [other for other in writes if other.returned is not None and other.returned < write.invoked]
        return write.invoked < (read.returned or 0) and all(other.value in read.result for other in earlier_writes)

    for read in _successful(operations, "read"):
        for value in read.result:
            if not any(write.value == value and can_be_visible(write, read) for write in writes):
                return "invalid"
    return "valid"


def check_total_queue(operations: Sequence[Op]) -> str:
    """Every enqueued element must be dequeued.

    An indeterminate dequeue may have taken any element, and an element may still be inside unless the queue was later
    found empty.
    """
    dequeued = Counter(op.result for op in _successful(operations, "dequeue") if op.result is not None)
    if dequeued.keys() - {op.value for op in operations if op.f == "enqueue" and op.type != "fail"}:
        return "invalid"
    empty_dequeues = [op for op in operations if op.f == "dequeue" and op.type != "info" and op.result is None]
    last_found_empty = max((op.invoked for op in empty_dequeues), default=-1)
    enqueues = _successful(operations, "enqueue")
    missing_returns = []
    for value in {op.value for op in enqueues}:
        returns = sorted(op.returned or 0 for op in enqueues if op.value == value)
        missing_returns += returns[dequeued[value] :]
    lost_count = sum(returned < last_found_empty for returned in missing_returns)
    if lost_count > sum(op.f == "dequeue" and op.type == "info" for op in operations):
        return "invalid"
    if missing_returns:
        return "unknown"
    return "valid"


class _QueueStep(NamedTuple):
    """An atomic step of a work queue. It happens between `start` and `end`, and is optional if `end` is `_NEVER`."""

    start: int
    end: int
    action: str
    element: Any = None
    prerequisite: int | None = None  # The index of a step that must happen first.


class _QueueState(NamedTuple):
    waiting: tuple[Any, ...]  # The elements that were never delivered.
    delivered: frozenset[Any]  # The elements that were delivered but not acknowledged.


def check_work_queue(operations: Sequence[Op], *, ordered: bool = True) -> str:
    """Tries every order of the atomic steps on a queue that redelivers each element until it is acknowledged."""
    steps = _split_into_queue_steps(operations)
    received = {step.element for step in steps if step.action == "acknowledge"}
    visited = set()

    def can_finish(done: frozenset[int], state: _QueueState) -> bool:
        remaining = {index: step for index, step in enumerate(steps) if index not in done}
        deadline = min((step.end for step in remaining.values()), default=_NEVER)
        if deadline == _NEVER:
            return True
        if (done, state) in visited:
            return False
        visited.add((done, state))
        for index, step in remaining.items():
            if step.start < deadline and (step.prerequisite is None or step.prerequisite in done):
                next_state = _apply_queue_step(state, step, received, ordered=ordered)
                if next_state is not None and can_finish(done | {index}, next_state):
                    return True
        return False

    if not can_finish(frozenset(), _QueueState((), frozenset())):
        return "invalid"
    if {op.value for op in _successful(operations, "enqueue")} - received:
        return "unknown"
    return "valid"


def _split_into_queue_steps(operations: Sequence[Op]) -> list[_QueueStep]:
    steps = []
    for op in operations:
        end = _NEVER if op.returned is None else op.returned
        if op.f == "enqueue" and op.type != "fail":
            steps.append(_QueueStep(op.invoked, end, "enqueue", op.value))
        elif op.type == "info" or (op.f == "receive" and op.type == "ok" and op.result is None):
            steps.append(_QueueStep(op.invoked, _NEVER, "deliver"))
        elif op.f != "enqueue" and op.type == "ok" and op.result is not None:
            element = op.result
            acknowledged_by = end
            if isinstance(op.result, dict):
                element = op.result["unacknowledged"]
                acknowledged_by = _NEVER
            steps.append(_QueueStep(op.invoked, end, "deliver", element))
            steps.append(_QueueStep(op.invoked, acknowledged_by, "acknowledge", element, prerequisite=len(steps) - 1))
        elif op.f == "drain" and op.type == "ok":
            steps.append(_QueueStep(op.invoked, end, "find empty"))
    return steps


def _apply_queue_step(state: _QueueState, step: _QueueStep, received: set[Any], *, ordered: bool) -> _QueueState | None:
    """Returns the state after the step, or None if the step is impossible."""
    waiting, delivered = state
    element = step.element
    if step.action == "enqueue":
        return _QueueState((*waiting, element), delivered)
    if step.action == "acknowledge":
        return _QueueState(waiting, delivered - {element})
    if step.action == "find empty":
        if received.issuperset({*waiting, *delivered}):
            return state
        return None
    # The step is a delivery. If its element is None, no client saw which element was delivered, if any.
    if element in delivered or (element is None and not waiting):
        return state
    if element is None:
        element = waiting[0]
    if element not in waiting or (ordered and element != waiting[0]):
        return None
    return _QueueState(tuple(other for other in waiting if other != element), delivered | {element})


def check_g_counter(operations: Sequence[Op]) -> str:
    """Each final read must return the sum of all acknowledged adds and of some subset of the indeterminate ones.

    A final read is the last operation of its process, and begins after all acknowledged adds have returned.
    """
    acknowledged_adds = _successful(operations, "add")
    acknowledged_sum = sum(add.value for add in acknowledged_adds)
    indeterminate_amounts = [op.value for op in operations if op.f == "add" and op.type == "info"]
    possible_sums = set()
    for count in range(len(indeterminate_amounts) + 1):
        possible_sums |= {acknowledged_sum + sum(subset) for subset in combinations(indeterminate_amounts, count)}
    last_op_by_process = {op.process: op for op in operations}
    results = set()
    for read in _successful(list(last_op_by_process.values()), "read"):
        if all((add.returned or 0) <= read.invoked for add in acknowledged_adds):
            results.add(read.result)
    if results - possible_sums:
        return "invalid"
    if results:
        return "valid"
    return "unknown"


def check_sequential(operations: Sequence[Op]) -> str:
    """Rows are read in reverse order of writing, so no missing row may follow a row that is present."""
    for read in _successful(operations, "read"):
        is_present = [row is not None for row in read.result[1]]
        if is_present != sorted(is_present):
            return "invalid"
    return "valid"


def check_long_fork(operations: Sequence[Op]) -> str:
    """The writes must have an order such that each read sees exactly the writes in some prefix of that order."""
    failed_keys = {op.value[0][1] for op in operations if op.f == "write" and op.type == "fail"}
    reads = [op.result for op in _successful(operations, "read")]
    written_keys = {key for mops in reads for _, key, value in mops if value is not None}
    if written_keys & failed_keys:
        return "invalid"
    for order in permutations(written_keys):
        if all(_sees_a_prefix(mops, order) for mops in reads):
            return "valid"
    return "invalid"


def _sees_a_prefix(mops: list[list[Any]], write_order: tuple[Any, ...]) -> bool:
    for length in range(len(write_order) + 1):
        if all((key in write_order[:length]) == (value is not None) for _, key, value in mops):
            return True
    return False


class _Record(NamedTuple):
    """A Kafka record. `offset` is None for a send whose offset was not reported."""

    key: str
    offset: Any
    value: int

    @property
    def message(self) -> tuple[str, int]:
        return self.key, self.value


class _KafkaOp(NamedTuple):
    op: Op
    sent: list[_Record]
    polled: list[_Record]


def _parse_kafka_op(op: Op) -> _KafkaOp:
    parsed = _KafkaOp(op, [], [])
    mops = op.value if op.result is None else op.result
    for function, *arguments in mops:
        if function == "send":
            key, payload = arguments
            if isinstance(payload, list):
                parsed.sent.append(_Record(key, *payload))
            else:
                parsed.sent.append(_Record(key, None, payload))
        elif arguments:
            for key, pairs in arguments[0].items():
                parsed.polled.extend(_Record(key, offset, value) for offset, value in pairs)
    return parsed


def check_kafka(operations: Sequence[Op]) -> str:
    """Checks the invariants of Jepsen's Kafka workload.

    Offsets and messages correspond one to one, each message is sent before it is polled, no committed message is lost,
    and no process skips a message or goes backwards.
    """
    kafka_ops = [_parse_kafka_op(op) for op in operations]
    polled = {record for kafka_op in kafka_ops for record in kafka_op.polled}
    consumed = {record.message for op, _, records in kafka_ops if op.type == "ok" for record in records}
    committed = []
    for op, sent, _ in kafka_ops:
        if op.type == "ok" or (op.type == "info" and any(record.message in consumed for record in sent)):
            committed += sent
    records = polled | {record for record in committed if record.offset is not None}
    for first, second in combinations(records, 2):
        if first.key == second.key and (first.offset == second.offset or first.value == second.value):
            return "invalid"
    if not _can_order_sends_before_polls(kafka_ops):
        return "invalid"
    offset_of = {record.message: record.offset for record in records}
    # A committed message is lost if it was never polled, although a message with a higher offset was consumed.
    never_polled = {record.message for record in committed} - {record.message for record in polled}
    for key, value in never_polled & offset_of.keys():
        if any(message[0] == key and offset_of[message] > offset_of[key, value] for message in consumed):
            return "invalid"
    for key in {record.key for record in records}:
        for process in {op.process for op in operations}:
            session = [item for item in kafka_ops if item.op.process == process and item.op.type == "ok"]
            if not _is_session_in_order(session, key, offset_of):
                return "invalid"
    return "valid"


def _can_order_sends_before_polls(kafka_ops: list[_KafkaOp]) -> bool:
    """Checks that each polled message was sent by another operation that did not fail and can precede the poll."""
    sender_of = {record.message: index for index, kafka_op in enumerate(kafka_ops) for record in kafka_op.sent}
    graph = nx.DiGraph()
    for index, (op, _, polled) in enumerate(kafka_ops):
        for other_index, (other, _, _) in enumerate(kafka_ops):
            if other.returned is not None and other.returned < op.invoked:
                graph.add_edge(other_index, index)
        for record in polled:
            sender = sender_of.get(record.message)
            if sender is None or sender == index or kafka_ops[sender].op.type == "fail":
                return False
            graph.add_edge(sender, index)
    return bool(nx.is_directed_acyclic_graph(graph))


def _is_session_in_order(session: list[_KafkaOp], key: str, offset_of: dict[tuple[str, int], Any]) -> bool:
    """Checks that one process's sends to a key have increasing offsets, and that its polls skip no known offset."""
    known_offsets = sorted(offset for (other_key, _), offset in offset_of.items() if other_key == key)
    send_offsets = []
    poll_ranks = []
    for _, sent, polled in session:
        send_offsets += [offset_of.get(record.message) for record in sent if record.key == key]
        poll_ranks += [known_offsets.index(record.offset) for record in polled if record.key == key]
    for earlier, later in pairwise(send_offsets):
        if earlier is not None and later is not None and later <= earlier:
            return False
    return all(later == earlier + 1 for earlier, later in pairwise(poll_ranks))


# Generators


def _assign_intervals(rng: Random, operations: Sequence[Op], spread: int = 30) -> list[Op]:
    """Gives sequential operations random intervals around their times of effect, without overlap within a process."""
    idle_from: dict[Hashable, int] = defaultdict(int)
    effect_times = [10 * number for number in range(1, len(operations) + 1)]
    timed_operations = []
    for index, op in enumerate(operations):
        invoke_time = max(idle_from[op.process], effect_times[index] - rng.randrange(spread))
        return_time = max(invoke_time, effect_times[index]) + rng.randrange(spread)
        for later_index in range(index + 1, len(operations)):
            if operations[later_index].process == op.process:
                return_time = min(return_time, effect_times[later_index] - 1)
                break
        idle_from[op.process] = return_time + 1
        timed_operations.append(msgspec.structs.replace(op, invoke_time=invoke_time, return_time=return_time))
    return list(History.from_intervals(timed_operations))


def _generate_work_queue_history(rng: Random) -> list[Op]:
    """Simulates a work queue that sometimes redelivers an acknowledged element, or delivers one out of order."""
    queue: list[int] = []
    operations: list[Op] = []
    last_element = 0
    for process in range(rng.randint(2, 8)):
        type_ = rng.choices(["ok", "info"], [5, 1])[0]
        if rng.random() < 0.45:
            last_element += 1
            operations.append(Op(process=process, f="enqueue", value=last_element, type=type_, invoked=0))
            if type_ == "ok" or rng.random() < 0.5:
                queue.append(last_element)
            continue
        result: Any = None
        if queue:
            result = rng.choice(queue[: rng.choice([1, 1, 2])])
            if rng.random() < 0.6:
                queue.remove(result)
            elif rng.random() < 0.8:
                result = {"unacknowledged": result}
        if type_ != "ok":
            result = None
        operations.append(Op(process=process, f="receive", type=type_, result=result, invoked=0))
    drains = [
        Op(process=100 + number, f="drain", type="ok", result=element, invoked=0)
        for number, element in enumerate([*queue, None])
    ]
    lost_count = rng.choice([0, 0, 0, 0, 0, 0, 1, len(queue)])
    return _assign_intervals(rng, operations + drains[lost_count:], spread=rng.choice([5, 15, 30]))


def _generate_kafka_history(rng: Random) -> list[Op]:
    """Simulates clients that send to and poll from two logs. Sometimes a polled message or offset is corrupted."""
    logs: dict[str, list[int | None]] = {"x": [], "y": []}  # None marks an aborted message.
    poll_positions: dict[tuple[int, str], int] = defaultdict(int)
    processes = list(range(rng.randint(1, 3)))
    operations = []
    for number in range(rng.randint(2, 8)):
        client = rng.randrange(len(processes))
        process = processes[client]
        type_ = rng.choices(["ok", "info", "fail"], [8, 2, 1])[0]
        is_committed = type_ == "ok" or (type_ == "info" and rng.random() < 0.5)
        request: list[Any] = []
        response: list[Any] = []
        if rng.random() < 0.5:
            polled = {}
            for key, log in logs.items():
                start = end = poll_positions[process, key]
                if start < len(log):
                    end = rng.randint(start, len(log))
                if type_ == "ok":
                    poll_positions[process, key] = end
                pairs = [[offset, log[offset]] for offset in range(start, end) if log[offset] is not None]
                if pairs:
                    polled[key] = pairs
            request.append(["poll"])
            response.append(["poll", polled])
        if not request or rng.random() < 0.3:
            for index in range(rng.randint(1, 2)):
                key = rng.choice("xy")
                message = 10 * number + index
                logs[key].append(message if is_committed else None)
                request.append(["send", key, message])
                response.append(["send", key, [len(logs[key]) - 1, message]])
        result = None
        if type_ == "ok" or rng.random() < 0.7:
            result = response
        operations.append(Op(process=process, f="txn", value=request, type=type_, result=result, invoked=0))
        if type_ == "info":
            processes[client] = 100 + number
    for _ in range(rng.choice([0, 0, 1, 2])):
        _corrupt_polled_pair(rng, operations)
    return _assign_intervals(rng, operations)


def _corrupt_polled_pair(rng: Random, operations: Sequence[Op]) -> None:
    """Overwrites the offset or the message of one polled pair with that of another."""
    pairs = list(_iter_polled_pairs(operations))
    if pairs:
        target = rng.choice(pairs)
        source = rng.choice(pairs)
        field = rng.randrange(2)
        target[field] = source[field]


def _iter_polled_pairs(operations: Sequence[Op]) -> Iterator[list[int]]:
    for op in operations:
        for function, *arguments in op.result or ():
            if function == "poll":
                for pairs in arguments[0].values():
                    yield from pairs


def _generate_long_fork_history(rng: Random) -> list[Op]:
    """Writes up to four keys and reads snapshots of any age. Sometimes one value in a snapshot is flipped."""
    operations = []
    for key in rng.sample(range(4), rng.randint(1, 4)):
        type_ = rng.choices(["ok", "info", "fail"], [8, 2, 1])[0]
        result = None
        if type_ == "ok":
            result = [["w", key, 1]]
        operations.append(Op(process=key, f="write", value=[["w", key, 1]], type=type_, result=result, invoked=0))
    written_keys = [op.value[0][1] for op in operations if op.type != "fail"]
    for number in range(rng.randint(1, 4)):
        snapshot = dict.fromkeys(written_keys[: rng.randint(0, len(written_keys))], 1)
        keys = rng.sample(range(4), rng.randint(1, 3))
        if rng.random() < 0.2:
            if keys[0] in snapshot:
                del snapshot[keys[0]]
            else:
                snapshot[keys[0]] = 1
        request = [["r", key, None] for key in keys]
        response = [["r", key, snapshot.get(key)] for key in keys]
        operations.append(Op(process=10 + number, f="read", value=request, type="ok", result=response, invoked=0))
    rng.shuffle(operations)
    return _assign_intervals(rng, operations)


def _generate_sequential_history(rng: Random) -> list[Op]:
    """Generates reads of three rows each. Usually only leading rows are missing."""
    reads = []
    for number in range(rng.randint(1, 3)):
        rows: list[str | None] = [None, None, None]
        for index in range(rng.randint(0, 3), 3):
            if rng.random() >= 0.05:
                rows[index] = f"{number}_{2 - index}"
        reads.append(Op(process=number, f="read", value=number, type="ok", result=[number, rows], invoked=0))
    return _assign_intervals(rng, reads)


def _small_history_generator(model_name: str) -> Callable[[Random], list[Op]]:
    return lambda rng: simulate.small_history(rng, make_model(model_name))


def _generate_g_counter_history(rng: Random) -> list[Op]:
    """Generates counter operations with few processes, so that some processes run more than one operation."""
    return simulate.assign_processes(simulate.small_history(rng, make_model("counter")))


class ReferenceChecker(NamedTuple):
    """The name of a model, its reference checker, and a generator of histories for it."""

    model: str
    expected_verdict: Callable[[Sequence[Op]], str]
    generate_operations: Callable[[Random], list[Op]]


REFERENCE_CHECKERS = {
    reference.model: reference
    for reference in (
        ReferenceChecker("set-full", check_set_full, _small_history_generator("set-full")),
        ReferenceChecker("comments", check_comments, _small_history_generator("comments")),
        ReferenceChecker("total-queue", check_total_queue, _small_history_generator("queue")),
        ReferenceChecker("work-queue", check_work_queue, _generate_work_queue_history),
        ReferenceChecker(
            "unordered-work-queue", partial(check_work_queue, ordered=False), _generate_work_queue_history
        ),
        ReferenceChecker("g-counter", check_g_counter, _generate_g_counter_history),
        ReferenceChecker("sequential", check_sequential, _generate_sequential_history),
        ReferenceChecker("long-fork", check_long_fork, _generate_long_fork_history),
        ReferenceChecker("kafka", check_kafka, _generate_kafka_history),
    )
}
