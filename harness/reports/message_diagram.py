"""Collects the network messages of a Maelstrom-style run, and selects a few of them for a sequence diagram.

In these runs, each node and client logs one JSON line for every message that it sends or receives
(adapters/maelstrom/node.py). `merge_network_message_logs` joins the two lines of each message into one line of
messages.jsonl. That file is sorted by arrival time, and lost messages come last.
"""

from __future__ import annotations

import heapq
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.reports.animation.steps import ClusterStateTracker, VisualiserEvent, VisualiserStep
from splitbrain.harness.reports.jsonl_files import iter_jsonl_records
from splitbrain.harness.reports.records import RecordedOperation
from splitbrain.harness.reports.run_loader import RunFiles, read_run
from splitbrain.harness.reports.text.operations import abbreviate_value
from splitbrain.harness.util.units import MILLISECOND
from splitbrain.workloads.generator import is_read

MESSAGES_FILE = "messages.jsonl"
# Each node's folder has two logs of messages: one from the node's clients, and one from the node itself.
CLIENT_MESSAGE_LOG = "clients.jsonl"
NODE_MESSAGE_LOG = "stdout.log"

CLIENTS_LANE = "clients"
MAX_DIAGRAM_MESSAGES = 100
MAX_DIAGRAM_LANES = 9
# The sequence diagram continues for this long after an operation's response, so that it can show asynchronous
# replication.
REPLICATION_WINDOW_NS = 500 * MILLISECOND
# To find the messages that belong to a write, the report searches all messages for the written value. It skips a value
# that more than this many operations wrote, because such a common value would match unrelated messages.
MAX_USES_OF_DISTINCTIVE_VALUE = 10
# These fields of a message body belong to the protocol, and never contain a value that a client wrote.
PROTOCOL_FIELDS = frozenset({"type", "msg_id", "in_reply_to", "key"})


class RecordedMessage(msgspec.Struct, frozen=True, omit_defaults=True):
    """One line of messages.jsonl. `received_ns` is None for a lost message.

    If the message is a client's request, `op` is the id of its operation in the history.
    """

    src: str
    dest: str
    sent_ns: int = msgspec.field(name="sent")
    body: dict[str, Any]
    received_ns: int | None = msgspec.field(name="received", default=None)
    op: str = ""


class _MessageLogLine(msgspec.Struct, frozen=True):
    """One line in a message log, which records that a message was either sent or received.

    The line for a received message has no `dest` or `body`. It is matched to the sender's line by `src` and `sent_ns`.
    """

    at_ns: int = msgspec.field(name="at")
    src: str
    dest: str = ""
    body: dict[str, Any] = {}
    op: str = ""
    sent_ns: int = msgspec.field(name="sent", default=0)


class MessageExtract(msgspec.Struct, frozen=True):
    """The messages to draw in a sequence diagram, sorted by send time, and statistics about all of a run's messages."""

    title: str
    messages: list[RecordedMessage]
    statistics: str


def merge_network_message_logs(folder: Path) -> str:
    """Merges the message logs of all nodes and clients into messages.jsonl, and deletes these logs.

    Returns a sentence with message statistics, or "" if the store does not log its messages.
    """
    client_logs = sorted(folder.glob(f"nodes/*/{CLIENT_MESSAGE_LOG}"))
    if not client_logs:
        return ""
    run = read_run(folder)
    start_ns = _estimate_run_start_ns(run, client_logs)
    logs = [*client_logs, *sorted(folder.glob(f"nodes/*/{NODE_MESSAGE_LOG}"))]
    with (folder / MESSAGES_FILE).open("wb") as file:
        for send, arrival in _pair_sends_with_arrivals(logs):
            received_ns = None if arrival is None else arrival.at_ns - start_ns
            message = RecordedMessage(send.src, send.dest, send.at_ns - start_ns, send.body, received_ns, send.op)
            file.write(msgspec.json.encode(message) + b"\n")
    for log in logs:
        log.unlink()
    return _format_message_statistics(run)


def _pair_sends_with_arrivals(logs: Iterable[Path]) -> Iterator[tuple[_MessageLogLine, _MessageLogLine | None]]:
    """Yields a (send, arrival) pair of log lines for each message. Lost messages come last, with None as arrival."""
    unpaired: dict[tuple[str, int], _MessageLogLine] = {}
    for line in heapq.merge(*(iter_jsonl_records(log, _MessageLogLine) for log in logs), key=lambda line: line.at_ns):
        message_id = line.src, line.sent_ns or line.at_ns
        counterpart = unpaired.pop(message_id, None)
        if counterpart is None:
            unpaired[message_id] = line
        elif line.dest:
            yield line, counterpart
        else:
            yield counterpart, line
    yield from ((line, None) for line in unpaired.values() if line.dest)


def _estimate_run_start_ns(run: RunFiles, client_logs: Iterable[Path]) -> int:
    """Estimates when the run started, on the clock that the message logs use.

    The history counts time from the start of the run. So if a request has the time 2 s in the history and 502 s in a
    message log, the run started at about 500 s. Each request gives one such estimate. All estimates are slightly too
    high, because the message log takes its timestamp after the history does. The smallest one is therefore returned.

    If the run has no operations, the time of the first message is used.
    """
    invocation_ns_by_op = {operation.invocation.op: operation.start_ns for operation in run.operations}
    sends = [line for log in client_logs for line in iter_jsonl_records(log, _MessageLogLine) if line.dest]
    offsets_ns = [send.at_ns - invocation_ns_by_op[send.op] for send in sends if send.op in invocation_ns_by_op]
    return min(offsets_ns or [send.at_ns for send in sends], default=0)


def select_diagram_messages(run: RunFiles) -> MessageExtract | None:
    """Selects the network messages for a report's sequence diagram, or returns None if there are none.

    The diagram shows the operations of the counterexample. Without a counterexample, it shows the run's first update.
    """
    if verdict := run.invalid_verdict:
        core = [*(verdict.get("core") or []), verdict.get("first_impossible") or {}]
        op_ids = {str(op["op"]) for op in core if op.get("op")}
        title, window_ns = "Messages behind the violation", 0
    else:
        updates = [update for update in run.operations if update.type == "ok" and _list_traceable_values(update)]
        op_ids = set(sorted(update.invocation.op for update in updates)[:1])
        title, window_ns = "Messages of one operation", REPLICATION_WINDOW_NS
    operations = [operation for operation in run.operations if operation.invocation.op in op_ids]
    if not operations or not (run.folder / MESSAGES_FILE).exists():
        return None
    use_counts = Counter(value for operation in run.operations for value in _list_traceable_values(operation))
    values = {value for operation in operations for value in _list_traceable_values(operation)}
    distinctive_values = {value for value in values if use_counts[value] <= MAX_USES_OF_DISTINCTIVE_VALUE}
    end_ns = max(operation.last_event_ns for operation in operations) + window_ns
    earlier_messages = (message for message in _iter_run_messages(run) if message.sent_ns <= end_ns)
    related = _filter_related_messages(earlier_messages, op_ids, distinctive_values)
    messages = _limit_diagram_lanes(sorted(related, key=lambda message: message.sent_ns))
    return MessageExtract(title, messages[-MAX_DIAGRAM_MESSAGES:], _format_message_statistics(run))


def build_sequence_diagram_steps(selected_messages: MessageExtract) -> list[VisualiserStep]:
    """Turns each message into a step of a sequence diagram. All clients share the diagram's first column."""
    lanes = {lane for message in selected_messages.messages for lane in _source_and_target_lanes(message)}
    tracker = ClusterStateTracker(sorted(lanes, key=lambda lane: (lane != CLIENTS_LANE, len(lane), lane)), {})
    events = map(_to_visualiser_event, selected_messages.messages)
    return [tracker.capture_step(event, tracker.apply_event(event), 0) for event in events]


def _iter_run_messages(run: RunFiles) -> Iterator[RecordedMessage]:
    return iter_jsonl_records(run.folder / MESSAGES_FILE, RecordedMessage)


def _filter_related_messages(
    messages: Iterable[RecordedMessage], op_ids: set[str], values: set[Any]
) -> Iterator[RecordedMessage]:
    """Yields the network messages that belong to the operations in `op_ids`.

    These are the clients' requests, the responses, and the messages between nodes that contain one of the written
    `values`.
    """
    request_ids: set[tuple[str, Any]] = set()
    seen_transfers: set[tuple[object, ...]] = set()
    for message in messages:
        lanes = _source_and_target_lanes(message)
        if message.op in op_ids:
            request_ids.add((message.src, message.body.get("msg_id")))
            yield message
        elif (message.dest, message.body.get("in_reply_to")) in request_ids:
            yield message
        elif CLIENTS_LANE not in lanes:
            # Nodes often resend a value forever, which would flood the diagram. So for each link and value, keep only
            # the first delivered message and the first lost message.
            is_lost = message.received_ns is None
            transfers = {(lanes, is_lost, value) for value in _find_values_in_body(message.body, values)}
            if not transfers <= seen_transfers:
                seen_transfers |= transfers
                yield message


def _limit_diagram_lanes(messages: list[RecordedMessage]) -> list[RecordedMessage]:
    """Limits the number of nodes in the sequence diagram.

    Nodes that clients contacted have priority, followed by the nodes that appear first.
    """
    lane_pairs = sorted(map(_source_and_target_lanes, messages), key=lambda lanes: CLIENTS_LANE not in lanes)
    lanes_by_priority = list(dict.fromkeys(lane for lanes in lane_pairs for lane in lanes))
    visible_lanes = set(lanes_by_priority[:MAX_DIAGRAM_LANES])
    return [message for message in messages if visible_lanes.issuperset(_source_and_target_lanes(message))]


def _format_message_statistics(run: RunFiles) -> str:
    """Returns a sentence that says how many messages each operation needed, and how fast values reached all nodes.

    Maelstrom users compare their programs by these numbers.
    """
    message_count = sum(CLIENTS_LANE not in _source_and_target_lanes(message) for message in _iter_run_messages(run))
    # Count operations only up to the last write. The reads after it merely wait for the nodes to converge, and would
    # make the number of messages per operation look too low.
    update_numbers = (
        number
        for number, operation in enumerate(run.operations, start=1)
        if not is_read(operation.invocation.f, operation.invocation.value)
    )
    operation_count = max(update_numbers, default=max(1, len(run.operations)))
    text = f"{message_count / operation_count:.1f} messages between nodes per operation"
    if not run.invalid_verdict and (delays_ns := sorted(_measure_propagation_delays_ns(run.operations))):
        median_ms, max_ms = delays_ns[len(delays_ns) // 2] / MILLISECOND, delays_ns[-1] / MILLISECOND
        text += (
            f"; what was added could be read at every node after {median_ms:.0f} ms (median), {max_ms:.0f} ms at most"
        )
    return text


def _measure_propagation_delays_ns(operations: Iterable[RecordedOperation]) -> list[int]:
    """Returns how long each element that was added to a set took to become visible to all reads.

    This is the time from the acknowledgement of the add to the start of the last read that did not return the element.
    """
    successful = [operation for operation in operations if operation.type == "ok"]
    acknowledged_ns = {
        add.invocation.value: add.last_event_ns
        for add in successful
        if add.invocation.f == "add" and _is_scalar(add.invocation.value)
    }
    reads = [operation for operation in successful if operation.invocation.f == "read"]
    delays_ns = []
    for read in sorted(reads, key=lambda read: read.start_ns, reverse=True):
        result = read.completion.value if read.completion else None
        observed = set(result) if isinstance(result, list) else set()
        for element in acknowledged_ns.keys() - observed:
            delays_ns.append(max(0, read.start_ns - acknowledged_ns.pop(element)))
    # The elements that are still in `acknowledged_ns` appeared in every read, so their propagation delay is zero.
    return delays_ns + [0] * len(acknowledged_ns)


def _to_visualiser_event(message: RecordedMessage) -> VisualiserEvent:
    details = [name for name in (message.src, message.dest) if _lane_of_participant(name) == CLIENTS_LANE]
    if message.received_ns is None:
        kind = "lost"
        details.append("lost")
    else:
        kind = "message"
        details.append(f"{(message.received_ns - message.sent_ns) / MILLISECOND:.1f} ms")
    source_lane, target_lane = _source_and_target_lanes(message)
    fields = {"says": abbreviate_value(message.body, 300), "to": target_lane, "details": ", ".join(details)}
    return VisualiserEvent(message.sent_ns, source_lane, kind, fields)


def _source_and_target_lanes(message: RecordedMessage) -> tuple[str, str]:
    return _lane_of_participant(message.src), _lane_of_participant(message.dest)


def _lane_of_participant(name: str) -> str:
    if re.fullmatch(r"c\d*", name):
        return CLIENTS_LANE
    return name


def _list_traceable_values(operation: RecordedOperation) -> list[Any]:
    """Returns the values that an operation wrote, or the id that it generated.

    Messages that contain these values are attributed to the operation.
    """
    invocation, completion = operation.invocation, operation.completion
    if invocation.f == "generate":
        if completion and completion.type == "ok":
            return [completion.value]
        return []
    if invocation.f == "txn":
        written = [step[2] for step in invocation.value if len(step) > 2 and step[0] != "r"]
    elif invocation.f == "cas":
        written = invocation.value[1:]
    else:
        written = [invocation.value]
    return [value for value in written if _is_scalar(value)]


def _is_scalar(value: Any) -> bool:
    return isinstance(value, int | float | str)


def _find_values_in_body(body: Any, wanted_values: set[Any]) -> Iterator[Any]:
    """Yields each of `wanted_values` that occurs at any depth of a message body."""
    if isinstance(body, dict):
        body = [field for name, field in body.items() if name not in PROTOCOL_FIELDS]
    if isinstance(body, list):
        for element in body:
            yield from _find_values_in_body(element, wanted_values)
    elif body in wanted_values:
        yield body
