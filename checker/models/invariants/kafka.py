"""Checks Jepsen's kafka workload: messages are sent to keys (partitions), get offsets, and are polled in order.

Each message is sent only once. An operation is a list of sends and polls:

- `["send", key, message]` completes as `["send", key, [offset, message]]`.
- `["poll"]` completes as `["poll", {key: [[offset, message], ...]}]`.

The anomalies have Jepsen's names:

- inconsistent-offsets: two messages of a key have the same offset.
- duplicate: one message has two offsets in the same key.
- unexpected: a polled message was never sent.
- G1a: a polled message comes from a send that failed.
- lost-write: polls went past a committed message without returning it, or a poll of the whole log lacks it.
- precommitted-read: an operation polled a message that it sent itself.
- nonmonotonic-poll: a process polled a message that does not come after the last one that it polled.
- poll-skip: a process skipped a message between two polled messages.
- nonmonotonic-send: a process's sends to a key did not get increasing offsets.
- G1c: operations form a cycle in which each one polled a message that the next one sent.
- G1c-realtime: a poll returned a message that depends on an operation that began after the poll completed.

The prefix "int-", as in int-poll-skip, means that the anomaly happened within a single operation.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise
from typing import Any, NamedTuple

from ...budget import BudgetMeter
from ...explain import text_formatting
from ...history import FAIL, INFO, OK, Op, freeze
from ...value_interning import stringify_value_ignoring_type
from ..base import format_frozen_value
from .base import InvariantModel, KeyAnalysis, KeyAnomaly

_TRANSACTION_FUNCTIONS = frozenset({"send", "poll", "txn"})
_ASSIGNMENT_FUNCTIONS = frozenset({"assign", "subscribe"})

_MessageId = tuple[str, Hashable]
"""The key and the value of a message, which identify it whether or not its offset is known."""


class KafkaMessage(NamedTuple):
    """A message that an operation sent or polled. `offset` is None if the operation did not record an offset."""

    key: str
    offset: int | None
    value: Hashable


class _KafkaTransaction(NamedTuple):
    """An operation and the messages that it sent and polled. `is_committed` means that its sends took effect."""

    op: Op
    sent: list[KafkaMessage]
    polled: list[KafkaMessage]
    is_committed: bool


class Kafka(InvariantModel):
    """Logs with offsets: send messages to keys, poll them in order (Jepsen's kafka workload)."""

    name = "kafka"
    algorithm = "logs"
    fixed_init_reason = "every log begins empty"
    functions = _TRANSACTION_FUNCTIONS | _ASSIGNMENT_FUNCTIONS | {"crash", "debug-topic-partitions"}
    waits = True  # The verdict must wait for the end of the history: a message that looks lost may still be polled.

    def partition(self, op: Op) -> Hashable:
        """Returns the same partition (None) for every operation, so that all keys are checked together.

        The keys cannot be checked separately, because one operation may use several of them.
        """
        return None

    def analyze_key(self, operations: Sequence[Op], meter: BudgetMeter) -> KeyAnalysis:
        """Finds all anomalies, such as lost writes and cycles, and merges those of the same kind."""
        transactions = _parse_transactions(meter.iter_with_budget(operations))
        logs = _LogIndex(transactions)
        anomalies = [
            *logs.find_offset_conflicts(),
            *_find_invalid_polls(transactions),
            *_find_lost_writes(transactions, logs),
            *_find_cycles(transactions, meter),
            *_find_order_anomalies(operations, transactions, logs),
        ]
        by_kind: dict[str, KeyAnomaly] = {}
        for anomaly in anomalies:
            first = by_kind.get(anomaly.kind)
            if first is None:
                by_kind[anomaly.kind] = anomaly
            else:
                by_kind[anomaly.kind] = first._replace(occurrences=first.occurrences + anomaly.occurrences)
        return KeyAnalysis(list(by_kind.values()))

    def refuses(self, op: Op) -> str:
        if op.f in _ASSIGNMENT_FUNCTIONS and not isinstance(op.value, list | tuple | set | frozenset | None):
            return f"the value of {op.f} must be a list, this is {op.value!r}"
        if op.f not in _TRANSACTION_FUNCTIONS:
            return ""
        mops = _get_completed_micro_operations(op)
        if not isinstance(mops, list | tuple):
            return f"the value of a {op.f} must be a list of steps, this is {mops!r}"
        invoked_mops = _to_micro_operations(op, op.value) or ()
        for mop in mops:
            if not _is_valid_micro_operation(mop):
                return (
                    f"a step must be [send, key, message] or [poll, {{key: [[offset, message], ...]}}], this is {mop!r}"
                )
            if op.type == OK and len(mop) == 3 and not _is_offset_pair(mop[2]) and mop not in invoked_mops:
                return f"a send must return [send, key, [offset, message]], this is {mop!r}"
        return ""


def _is_valid_micro_operation(mop: Any) -> bool:
    if not isinstance(mop, list | tuple) or not mop or not isinstance(mop[0], str):
        return False
    if mop[0] in {"send", ":send"}:
        return len(mop) == 3
    return mop[0] in {"poll", ":poll"} and (len(mop) == 1 or _is_poll_result(mop[1]))


def _is_poll_result(result: Any) -> bool:
    """Returns whether the result is nil, or maps keys to lists of `[offset, message]`."""
    if not isinstance(result, Mapping):
        return result is None
    return all(isinstance(pairs, list | tuple) and all(map(_is_offset_pair, pairs)) for pairs in result.values())


def _is_offset_pair(value: Any) -> bool:
    """Returns whether the value is `[offset, message]`. The offset may be nil."""
    return isinstance(value, list | tuple) and len(value) == 2 and (value[0] is None or type(value[0]) is int)


def _get_completed_micro_operations(op: Op) -> Any:
    """Returns an operation's sends and polls as its response lists them, or else as its request lists them."""
    if op.type == OK or isinstance(op.result, list | tuple):
        return _to_micro_operations(op, op.result)
    return _to_micro_operations(op, op.value)


def _to_micro_operations(op: Op, payload: Any) -> Any:
    """Converts the value or result of `op` to a list of micro-operations, such as `[["send", key, message]]`."""
    # In Jepsen's format, an operation is already a list of sends and polls, and needs no conversion. But an operation
    # with a `key` field is a single send or poll. Convert it to a list with one entry.
    if op.key is None or op.f not in {"send", "poll"}:
        return payload
    if op.f == "send":
        return [["send", op.key, payload]]
    if op.type == OK:
        return [["poll", {op.key: payload}]]
    return [["poll", {op.key: ()}]]


def _is_seeking_poll(op: Op) -> bool:
    """Returns whether the operation is a poll that first seeks to a given offset, and reads the rest of the log."""
    return op.f == "poll" and op.key is not None and op.value is not None


def _message_ids(messages: Iterable[KafkaMessage]) -> set[_MessageId]:
    return {(key, value) for key, _, value in messages}


def _parse_transactions(operations: Iterable[Op]) -> list[_KafkaTransaction]:
    """Parses the sends and polls of each operation.

    An indeterminate operation counts as committed if a successful poll returned one of the messages that it sent.
    """
    parsed = [(op, *_parse_messages(op)) for op in operations if op.f in _TRANSACTION_FUNCTIONS]
    polled_ids = _message_ids(message for op, _, polled in parsed if op.type == OK for message in polled)
    transactions = []
    for op, sent, polled in parsed:
        # A transaction commits all of its sends or none. So if a successful poll returned a message from an
        # indeterminate transaction, then that whole transaction has committed.
        is_committed = op.type == OK or (op.type == INFO and not polled_ids.isdisjoint(_message_ids(sent)))
        transactions.append(_KafkaTransaction(op, sent, polled, is_committed))
    return transactions


def _parse_messages(op: Op) -> tuple[list[KafkaMessage], list[KafkaMessage]]:
    """Returns the messages that the operation sent, and those that it polled.

    Each message's key is converted to a string. A poll's result is a map, so JSON has already turned its keys into
    strings, and the keys of sends must match those.
    """
    sent = []
    polled = []
    for name, *arguments in _get_completed_micro_operations(op) or ():
        if name.removeprefix(":") == "send":
            key, value = arguments
            offset = None
            if _is_offset_pair(value):
                offset, value = value
            sent.append(KafkaMessage(stringify_value_ignoring_type(freeze(key)), offset, freeze(value)))
        elif arguments and arguments[0]:
            for key, pairs in arguments[0].items():
                key_text = stringify_value_ignoring_type(freeze(key))
                polled += [KafkaMessage(key_text, offset, freeze(value)) for offset, value in pairs]
    return sent, polled


class _LogIndex:
    """The known contents of each key's log, reconstructed from the polls and the committed sends in the history."""

    def __init__(self, transactions: Iterable[_KafkaTransaction]) -> None:
        # _witnesses[key][offset][value] is the first operation that reported this value at this offset of the key's
        # log.
        self._witnesses: dict[str, dict[int, dict[Hashable, Op]]] = defaultdict(lambda: defaultdict(dict))
        self.offsets_by_message: dict[_MessageId, set[int]] = defaultdict(set)
        for op, sent, polled, is_committed in transactions:
            # A send counts only if it committed. A poll counts even if its operation failed or is indeterminate,
            # because consumers only receive committed messages.
            if is_committed:
                self._add_messages(op, sent)
            self._add_messages(op, polled)
        self._sorted_offsets = {key: sorted(log) for key, log in self._witnesses.items()}

    def _add_messages(self, op: Op, messages: Iterable[KafkaMessage]) -> None:
        for key, offset, value in messages:
            if offset is not None:
                self._witnesses[key][offset].setdefault(value, op)
                self.offsets_by_message[key, value].add(offset)

    def find_offset_conflicts(self) -> Iterator[KeyAnomaly]:
        """Finds offsets that hold more than one message, and messages that appear at more than one offset."""
        for key, log in self._witnesses.items():
            for offset in self._sorted_offsets[key]:
                if len(log[offset]) > 1:
                    values = " and ".join(format_frozen_value(value) for value in list(log[offset])[:2])
                    text = f"offset {offset} of key {key} holds {values}"
                    yield KeyAnomaly("inconsistent-offsets", text, list(log[offset].values())[:2])
        for (key, value), offsets in self.offsets_by_message.items():
            if len(offsets) > 1:
                first, second = sorted(offsets)[:2]
                log = self._witnesses[key]
                text = f"message {format_frozen_value(value)} of key {key} appears at the offsets {first} and {second}"
                yield KeyAnomaly("duplicate", text, [log[first][value], log[second][value]])

    def resolve_offset(self, message: KafkaMessage) -> int | None:
        """Returns the offset of a message in its log, or None if the offset is unknown.

        If `message.offset` is None, this uses the offset that other sends and polls reported for the same message. If
        they reported different offsets, the offset is unknown.
        """
        if message.offset is not None:
            return message.offset
        offsets = self.offsets_by_message.get((message.key, message.value), ())
        if len(offsets) == 1:
            return next(iter(offsets))
        return None

    def distance_between(self, first: KafkaMessage, second: KafkaMessage) -> int | None:
        """Returns the distance from `first` to `second` in the log, for example 1 if `second` is the next message.

        Kafka's offsets have gaps, so this counts the known messages instead of subtracting the offsets. Returns None if
        the offset of either message is unknown.
        """
        first_offset = self.resolve_offset(first)
        second_offset = self.resolve_offset(second)
        if first_offset is None or second_offset is None:
            return None
        offsets = self._sorted_offsets[first.key]
        return bisect_left(offsets, second_offset) - bisect_left(offsets, first_offset)


def _find_invalid_polls(transactions: Sequence[_KafkaTransaction]) -> Iterator[KeyAnomaly]:
    """Yields anomalies for polls that returned a forbidden message.

    A message is forbidden if nobody sent it, or if its send failed. A transaction is also forbidden to poll its own
    message, because that message is not committed yet.
    """
    senders: dict[_MessageId, Op] = {}
    for op, sent, _, _ in transactions:
        for key, _, value in sent:
            if op.type != FAIL or (key, value) not in senders:
                senders[key, value] = op
    for op, sent, polled, _ in transactions:
        precommitted = _message_ids(sent) & _message_ids(polled)
        if precommitted:
            key, value = min(precommitted, key=repr)
            text = (
                f"process {op.process} polled message {format_frozen_value(value)} of key {key} in the operation that "
                "sent it"
            )
            yield KeyAnomaly("precommitted-read", text, [op])
        for message in polled:
            sender = senders.get((message.key, message.value))
            if sender is None:
                yield KeyAnomaly("unexpected", f"{_describe_poll(op, message)}, which nobody sent", [op])
            elif sender.type == FAIL:
                text = f"{_describe_poll(op, message)}, whose send by process {sender.process} had failed"
                yield KeyAnomaly("G1a", text, [sender, op])


def _describe_poll(op: Op, message: KafkaMessage) -> str:
    text = f"process {op.process} polled message {format_frozen_value(message.value)} of key {message.key}"
    if op.returned is None:
        return f"{text} in what it began {text_formatting.format_invocation_time(op)}"
    return f"{text} {text_formatting.format_completion_time(op)}"


class _PollIndex:
    """Records which messages were polled, and how far each log was read."""

    def __init__(self, transactions: Sequence[_KafkaTransaction], logs: _LogIndex) -> None:
        self.polled: set[_MessageId] = set()
        # Maps each key to the last successful poll that read the key's whole log. Such a poll shows which messages were
        # lost. Any poll that specifies a start offset is assumed to have read the whole log.
        self.last_full_polls = {
            stringify_value_ignoring_type(op.key): op
            for op, *_ in transactions
            if _is_seeking_poll(op) and op.type == OK
        }
        # Normally, a message counts as lost if it is missing from the last read of the whole log. The messages in this
        # set are exempt, because one of these polls returned them:
        # - any poll that read the whole log
        # - any poll that started later than the last read of the whole log did
        self.survivors: set[_MessageId] = set()
        # Maps each key to a pair: the highest offset that was successfully polled, and the operation that polled it.
        self.highest_offsets: dict[str, tuple[int, Op]] = {}
        for op, _, polled, _ in transactions:
            for key, _, value in polled:
                self.polled.add((key, value))
                full_poll = self.last_full_polls.get(key)
                if _is_seeking_poll(op) or (full_poll is not None and op.invoked > full_poll.invoked):
                    self.survivors.add((key, value))
                offsets = logs.offsets_by_message.get((key, value))
                if op.type == OK and offsets and min(offsets) > self.highest_offsets.get(key, (-1, op))[0]:
                    self.highest_offsets[key] = min(offsets), op


def _find_lost_writes(transactions: Sequence[_KafkaTransaction], logs: _LogIndex) -> Iterator[KeyAnomaly]:
    """Finds committed messages that were lost from the log.

    A message is lost in two cases:
    - After its send completed, a poll read the whole log and did not return the message.
    - No poll returned the message, although some poll reached or passed its offset.

    Any other message that was never polled only causes a warning, because consumers may not have read that far.
    """
    polls = _PollIndex(transactions, logs)
    unseen_count = 0
    for op, sent, _, is_committed in transactions:
        if not is_committed:
            continue
        for key, _, value in sent:
            offsets = logs.offsets_by_message.get((key, value))
            full_poll = polls.last_full_polls.get(key)
            precedes_full_poll = full_poll is not None and op.returned is not None and op.returned < full_poll.invoked
            highest_offset, poll = polls.highest_offsets.get(key, (-1, op))
            if offsets and precedes_full_poll and (key, value) not in polls.survivors:
                poll = polls.last_full_polls[key]
                evidence = f"process {poll.process} then polled the whole log without it"
            elif (key, value) in polls.polled:
                continue
            elif offsets and max(offsets) <= highest_offset:
                evidence = f"it was never polled, and process {poll.process} polled offset {highest_offset}"
            else:
                unseen_count += 1
                continue
            text = (
                f"message {format_frozen_value(value)} of key {key} was lost: its send by process {op.process} "
                f"{_describe_commit(op)} with offset {max(offsets)}; {evidence}"
            )
            yield KeyAnomaly("lost-write", text, [op, poll])
    if unseen_count:
        yield KeyAnomaly("unseen", _describe_unpolled_messages(unseen_count), (), unseen_count, forbidden=False)


def _describe_commit(op: Op) -> str:
    """Returns a phrase that says how the send is known to have taken effect, such as "was acknowledged at 2 s"."""
    if op.type == OK:
        return f"was acknowledged {text_formatting.format_completion_time(op)}"
    return "took effect, as another message of the same operation was polled,"


def _describe_unpolled_messages(count: int) -> str:
    middle = "after the last polled one: nothing shows whether"
    if count == 1:
        return f"1 acknowledged message comes {middle} it is there"
    return f"{count:,} acknowledged messages come {middle} they are there"


def _find_order_anomalies(
    operations: Sequence[Op], transactions: Sequence[_KafkaTransaction], logs: _LogIndex
) -> Iterator[KeyAnomaly]:
    """Checks that each process sends and polls a key at increasing offsets, and that its polls skip no message."""
    # If consumers use `subscribe`, Kafka may move a partition from one consumer to another at any time (a rebalance).
    # Polls may then legally skip messages or go backwards.
    may_rebalance = any(op.f == "subscribe" for op in operations)
    successful = {transaction.op.invoked: transaction for transaction in transactions if transaction.op.type == OK}
    # For each process, the last message that it sent and the last that it polled on each key, with their operations.
    latest_by_process: dict[int | str, dict[tuple[str, str], tuple[KafkaMessage, Op]]] = defaultdict(dict)
    timed_out: set[int | str] = set()
    for op in operations:
        if op.process in timed_out:
            # This process's previous operation has an unknown outcome, and may take effect at any later time. So we no
            # longer know which messages the process sent and polled last. Forget the ones that we recorded.
            timed_out.remove(op.process)
            latest_by_process.pop(op.process, None)
        if op.returned is None:
            timed_out.add(op.process)
        latest = latest_by_process[op.process]
        if op.f in _ASSIGNMENT_FUNCTIONS and op.type != FAIL:
            assigned_keys = {stringify_value_ignoring_type(freeze(key)) for key in op.value or ()}
            for action, key in list(latest):
                if key not in assigned_keys:
                    del latest[action, key]
        transaction = successful.get(op.invoked)
        if transaction is None:
            continue
        if _is_seeking_poll(op):
            latest.pop(("poll", stringify_value_ignoring_type(op.key)), None)
        for action, messages in (("send", transaction.sent), ("poll", transaction.polled)):
            forbidden = action == "send" or not may_rebalance
            by_key: dict[str, list[KafkaMessage]] = defaultdict(list)
            for message in messages:
                by_key[message.key].append(message)
            for key, key_messages in by_key.items():
                for first, second in pairwise(key_messages):
                    yield from _check_consecutive_messages(action, (first, op), (second, op), logs, forbidden=forbidden)
                previous = latest.get((action, key))
                if previous is not None:
                    yield from _check_consecutive_messages(
                        action, previous, (key_messages[0], op), logs, forbidden=forbidden
                    )
                latest[action, key] = key_messages[-1], op


def _check_consecutive_messages(
    action: str, before: tuple[KafkaMessage, Op], after: tuple[KafkaMessage, Op], logs: _LogIndex, *, forbidden: bool
) -> Iterator[KeyAnomaly]:
    """Checks the offsets of two messages that one process sent (or polled) in a row on the same key."""
    first, first_op = before
    second, second_op = after
    distance = logs.distance_between(first, second)
    if distance is None or distance == 1 or (action == "send" and distance > 1):
        return
    if distance < 1:
        kind = f"nonmonotonic-{action}"
        error = "which does not come after it"
    else:
        kind = "poll-skip"
        error = f"and left out {distance - 1} between them"
    verb = "sent" if action == "send" else "polled"
    text = (
        f"process {second_op.process} {verb} message {format_frozen_value(first.value)} of key {first.key} "
        f"(offset {logs.resolve_offset(first)}) and next "
        f"{format_frozen_value(second.value)} (offset {logs.resolve_offset(second)}), {error}"
    )
    if first_op is second_op:
        yield KeyAnomaly(f"int-{kind}", text, [second_op], forbidden=forbidden)
    else:
        yield KeyAnomaly(kind, text, [first_op, second_op], forbidden=forbidden)


def _find_cycles(transactions: Sequence[_KafkaTransaction], meter: BudgetMeter) -> Iterator[KeyAnomaly]:
    """Checks that the operations can be ordered so that each message is sent before it is polled.

    Operation A depends on operation B if A polled a message that B sent, or if a chain of such polls links A to B. Two
    anomalies are reported:

    - G1c: the dependencies form a cycle. For example, A and B each polled the other's message.
    - G1c-realtime: A depends on B, but A completed before B began.
    """
    # To find real-time violations (G1c-realtime), compute the earliest moment at which each transaction can take
    # effect. A transaction that completed before that moment is a violation.
    #
    # If A polled a message from B, then A cannot take effect before B. So B's moment must be computed before A's, which
    # calls for a topological sort.
    dependencies = _write_read_dependencies(transactions)
    sorter = TopologicalSorter(dependencies)
    cycle: Sequence[int] = ()
    try:
        sorter.prepare()
    except CycleError as error:
        cycle = error.args[1][:0:-1]  # The slice reverses the cycle and drops its repeated first node.
    # Maps each transaction to the earliest time at which it can take effect, and the transaction that sets this limit.
    # For example, if A began at time 3, it normally maps to (3, A). But if A polled a message from B, and B began at
    # time 5, then A maps to (5, B).
    earliest: dict[int, tuple[int, int]] = {}
    # Visit each transaction after all transactions that it depends on. The loop never reaches the members of a
    # dependency cycle, or the transactions that depend on those members.
    while ready := sorter.get_ready():
        for index in meter.iter_with_budget(ready):
            op = transactions[index].op
            point, cause_index = max([(op.invoked, index), *(earliest[sender] for sender in dependencies[index])])
            if op.returned is None or point <= op.returned:
                earliest[index] = point, cause_index
                continue
            cause = transactions[cause_index].op
            text = (
                f"process {op.process} polled {text_formatting.format_completion_time(op)} what depends on an "
                "operation "
                f"that process {cause.process} began only {text_formatting.format_invocation_time(cause)}"
            )
            yield KeyAnomaly("G1c-realtime", text, [cause, op])
            # Avoid reporting the same anomaly twice: from here on, act as if `op` depended on no other transaction.
            # Otherwise, each transaction that polled a message from `op` could be reported for the same cause.
            earliest[index] = op.invoked, index
        sorter.done(*ready)
    if cycle:
        cycle_ops = [transactions[index].op for index in cycle]
        processes = ", ".join(f"process {op.process}" for op in cycle_ops)
        text = f"{len(cycle)} operations each polled what another one of them sent, in a cycle ({processes})"
        yield KeyAnomaly("G1c", text, cycle_ops)


def _write_read_dependencies(transactions: Sequence[_KafkaTransaction]) -> dict[int, set[int]]:
    """Returns the write-read dependencies: for each transaction, the transactions that sent the messages it polled.

    Transactions are identified by their indices in `transactions`.
    """
    senders: dict[_MessageId, int] = {}
    for index, (op, sent, _, _) in enumerate(transactions):
        if op.type != FAIL:
            for key, _, value in sent:
                senders[key, value] = index
    dependencies = {}
    for index, (_, _, polled, _) in enumerate(transactions):
        dependencies[index] = {senders[key, value] for key, _, value in polled if (key, value) in senders} - {index}
    return dependencies
