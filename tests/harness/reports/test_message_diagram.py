"""Tests how the message logs of a run are merged, and which messages the report's sequence diagram shows."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.reports.message_diagram import (
    MessageExtract,
    RecordedMessage,
    build_sequence_diagram_steps,
    merge_network_message_logs,
    select_diagram_messages,
)
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.run_report import render_report
from splitbrain.harness.util.units import MILLISECOND, SECOND
from tests.support.harness.run_file_edits import append_jsonl, read_jsonl, write_jsonl

MESSAGE_CLOCK_AT_START_NS = 5 * SECOND


def make_send_line(at_ms: int, src: str, dest: str, **body: Any) -> dict[str, Any]:
    return {"at": MESSAGE_CLOCK_AT_START_NS + at_ms * MILLISECOND, "src": src, "dest": dest, "body": body}


def make_arrival_line(at_ms: int, send_line: dict[str, Any]) -> dict[str, Any]:
    return {"at": MESSAGE_CLOCK_AT_START_NS + at_ms * MILLISECOND, "src": send_line["src"], "sent": send_line["at"]}


def make_history_event(event_type: str, at_ms: int, op: str, f: str, value: Any = None) -> dict[str, Any]:
    client = {"process": int(op[1]), "worker": int(op[1]), "workload": "broadcast", "op": op, "node": "n1"}
    return {"type": event_type, "t": at_ms * MILLISECOND, "f": f, "key": "set", "value": value, **client}


def write_history(folder: Path, events: list[dict[str, Any]]) -> None:
    write_jsonl(folder / "history.jsonl", [{**event, "i": index} for index, event in enumerate(events)])


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """Returns a run in which a client broadcasts 7 to n1, n1's message to n2 is lost, and a read at n2 misses the 7."""
    broadcast = {**make_send_line(0, "c0", "n1", type="broadcast", msg_id=1, message=7), "op": "c0-1"}
    lost_gossip = make_send_line(2, "n1", "n2", type="state", state=[7, "<b>"])
    broadcast_ok = make_send_line(3, "n1", "c0", type="broadcast_ok", in_reply_to=1)
    heartbeats = [make_send_line(20 + number, "n1", "n2", type="beat", count=1000 + number) for number in range(100)]
    read = {**make_send_line(200, "c1", "n2", type="read", msg_id=1), "op": "c1-1"}
    read_ok = make_send_line(202, "n2", "c1", type="read_ok", in_reply_to=1, messages=[])
    heartbeat_arrivals = [make_arrival_line(121, heartbeat) for heartbeat in heartbeats]
    nodes = tmp_path / "nodes"
    write_jsonl(nodes / "n1/clients.jsonl", [broadcast, make_arrival_line(4, broadcast_ok)])
    write_jsonl(nodes / "n2/clients.jsonl", [read, make_arrival_line(203, read_ok)])
    write_jsonl(nodes / "n1/stdout.log", [make_arrival_line(1, broadcast), lost_gossip, broadcast_ok, *heartbeats])
    write_jsonl(nodes / "n2/stdout.log", [*heartbeat_arrivals, make_arrival_line(201, read), read_ok])
    with (nodes / "n2/stdout.log").open("a") as log:
        log.write('{"at": 12')  # A killed node can leave such a half-written line.
    history = [
        make_history_event("invoke", 0, "c0-1", "add", 7),
        make_history_event("ok", 5, "c0-1", "add", 7),
        make_history_event("invoke", 200, "c1-1", "read"),
        make_history_event("ok", 204, "c1-1", "read", []),
    ]
    write_history(tmp_path, history)
    (tmp_path / "run.json").write_text(json.dumps({"plan": {"nodes": 2}, "outcome": "violation", "reasons": ["lost"]}))
    return tmp_path


def write_invalid_verdict(folder: Path) -> None:
    core = [{"op": "c0-1", "invoke_index": 0}, {"op": "c1-1", "invoke_index": 2}]
    verdict = {"workload": "broadcast", "verdict": "invalid", "core": core, "first_impossible": core[-1]}
    (folder / "checks").mkdir()
    (folder / "checks/broadcast.json").write_text(json.dumps(verdict))


def select_required_extract(folder: Path) -> MessageExtract:
    extract = select_diagram_messages(read_run(folder))
    assert extract is not None
    return extract


def test_each_message_is_stored_once_with_both_times_and_lost_messages_come_last(folder: Path) -> None:
    merge_network_message_logs(folder)
    messages = read_jsonl(folder / "messages.jsonl")
    assert len(messages) == 105
    assert messages[0] == {
        "src": "c0",
        "dest": "n1",
        "sent": 0,
        "received": MILLISECOND,
        "op": "c0-1",
        "body": {"type": "broadcast", "msg_id": 1, "message": 7},
    }
    lost_body = {"type": "state", "state": [7, "<b>"]}
    assert messages[-1] == {"src": "n1", "dest": "n2", "sent": 2 * MILLISECOND, "body": lost_body}
    assert not list(folder.glob("nodes/*/*"))


def test_collecting_messages_a_second_time_changes_nothing(folder: Path) -> None:
    merge_network_message_logs(folder)
    content = (folder / "messages.jsonl").read_bytes()
    merge_network_message_logs(folder)
    assert (folder / "messages.jsonl").read_bytes() == content


def test_run_without_operations_keeps_its_messages_but_has_no_diagram(folder: Path) -> None:
    (folder / "history.jsonl").unlink()
    merge_network_message_logs(folder)
    first = read_jsonl(folder / "messages.jsonl")[0]
    assert (first["sent"], first["received"]) == (0, MILLISECOND)
    assert select_diagram_messages(read_run(folder)) is None


@pytest.mark.slow
def test_diagram_of_a_violation_shows_the_messages_that_carry_its_values(folder: Path) -> None:
    merge_network_message_logs(folder)
    write_invalid_verdict(folder)
    message_types = [message.body["type"] for message in select_required_extract(folder).messages]
    assert message_types == ["broadcast", "state", "broadcast_ok", "read", "read_ok"]
    page = render_report(folder)
    assert "Messages behind the violation" in page
    assert 'href="#messages"' in page
    assert "<b>" not in page.split('<section id="messages">')[1].split("</section>")[0]


def test_diagram_without_a_violation_shows_the_first_update(folder: Path) -> None:
    merge_network_message_logs(folder)
    message_types = [message.body["type"] for message in select_required_extract(folder).messages]
    assert message_types == ["broadcast", "state", "broadcast_ok"]


def test_run_without_a_messages_file_has_no_diagram(folder: Path) -> None:
    assert select_diagram_messages(read_run(folder)) is None
    assert 'id="messages"' not in render_report(folder)


@pytest.mark.parametrize(
    "f, value", [("cas", [[1, 2], {"a": [1]}]), ("txn", [["poll"], ["r", "x", None]]), ("write", [1]), ("cas", [])]
)
def test_unusual_values_and_a_truncated_line_still_give_a_diagram(folder: Path, f: str, value: Any) -> None:
    for event_type, at_ms in (("invoke", 300), ("ok", 301)):
        event = make_history_event(event_type, at_ms, "c2-1", f, value)
        append_jsonl(folder / "history.jsonl", [{**event, "i": at_ms}])
    merge_network_message_logs(folder)
    with (folder / "messages.jsonl").open("a") as file:
        file.write('{"src": "c0", "de')
    assert select_diagram_messages(read_run(folder)) is not None


def test_each_message_becomes_a_step_and_all_clients_share_a_lane() -> None:
    messages = [
        RecordedMessage("c1", "n1", 0, {"type": "read"}, 5 * MILLISECOND),
        RecordedMessage("n1", "n2", 1, {"type": "<i>"}),
        RecordedMessage("lin-kv", "c2", 902 * MILLISECOND, {}, 903 * MILLISECOND),
    ]
    steps = build_sequence_diagram_steps(MessageExtract("Messages", messages, ""))
    assert [node.id for node in steps[0].nodes] == ["clients", "n1", "n2", "lin-kv"]
    assert [(step.kind, step.arrows[0].source, step.arrows[0].target) for step in steps] == [
        ("message", "clients", "n1"),
        ("lost", "n1", "n2"),
        ("message", "lin-kv", "clients"),
    ]
    assert steps[0].text == 'clients to n1: \u201c{"type":"read"}\u201d (c1, 5.0 ms).'
    assert steps[1].text == 'n1 to n2: \u201c{"type":"<i>"}\u201d (lost).'


def test_resent_value_shows_only_its_first_lost_and_first_delivered_message(folder: Path) -> None:
    resends = [make_send_line(10 + number, "n1", "n2", type="state", state=[7]) for number in range(150)]
    write_jsonl(folder / "nodes/n1/stdout.log", resends)
    merge_network_message_logs(folder)
    write_invalid_verdict(folder)
    messages = select_required_extract(folder).messages
    from_n1 = [message for message in messages if message.src == "n1"]
    assert [(gossip.sent_ns // MILLISECOND, gossip.received_ns is None) for gossip in from_n1] == [
        (10, True),
        (20, False),
    ]
    assert messages[-1].body["type"] == "read_ok"


def test_statistics_report_messages_per_operation_and_propagation_delay(folder: Path) -> None:
    """The element 7 is visible at once, but a read still misses the element 8 at 60 ms after its acknowledgement."""
    history = []
    for op, f, value, start_ms, end_ms in (
        ("c0-1", "add", 7, 0, 10),
        ("c0-2", "add", 8, 20, 30),
        ("c1-1", "read", [7], 90, 91),
        ("c1-2", "read", [7, 8], 95, 96),
        ("c1-3", "read", [7, 8], 100, 101),
    ):
        history.append(make_history_event("invoke", start_ms, op, f, None if f == "read" else value))
        history.append(make_history_event("ok", end_ms, op, f, value))
    write_history(folder, history)
    statistics = merge_network_message_logs(folder)
    # The nodes exchanged 101 messages, and only the two operations up to the last update count.
    assert statistics.startswith("50.5 messages between nodes per operation; ")
    assert statistics.endswith("after 60 ms (median), 60 ms at most")
    assert select_required_extract(folder).statistics == statistics


def test_diagram_of_many_nodes_keeps_the_contacted_nodes_and_the_first_recipients(folder: Path) -> None:
    gossip = [make_send_line(10 + number, "n1", f"n{number}", type="state", state=[7]) for number in range(3, 25)]
    append_jsonl(folder / "nodes/n1/stdout.log", gossip)
    merge_network_message_logs(folder)
    write_invalid_verdict(folder)
    participants = {
        name for message in select_required_extract(folder).messages for name in (message.src, message.dest)
    }
    assert {name for name in participants if name.startswith("n")} == {f"n{number}" for number in range(1, 9)}
