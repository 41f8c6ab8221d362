"""The messages of a run: joined from what each side wrote down, and chosen for what went wrong."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.reports.message_diagram import Message, MessageExtract, choose, collect_messages, steps_of
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.run_report import render_report

MS = 1_000_000
CLOCK = 5_000 * MS  # what the clock of the messages showed when the run began


def lines(path: Path, entries: list[dict[str, Any]]) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("".join(json.dumps(entry) + "\n" for entry in entries))


def sent(at: int, src: str, dest: str, **body: Any) -> dict[str, Any]:
    return {"at": CLOCK + at * MS, "src": src, "dest": dest, "body": body}


def arrived(at: int, message: dict[str, Any]) -> dict[str, Any]:
    return {"at": CLOCK + at * MS, "src": message["src"], "sent": message["at"]}


def event(type_: str, at: int, op: str, f: str, value: Any = None) -> dict[str, Any]:
    known = {"type": type_, "t": at * MS, "process": int(op[1]), "worker": int(op[1]), "workload": "broadcast"}
    return {**known, "f": f, "key": "set", "value": value, "op": op, "node": "n1"}


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A message 7 was given to n1, which told n2 in vain; n2 was read later."""
    ask = {**sent(0, "c0", "n1", type="broadcast", msg_id=1, message=7), "op": "c0-1"}
    pass_on = sent(2, "n1", "n2", type="state", state=[7, "<b>"])
    done = sent(3, "n1", "c0", type="broadcast_ok", in_reply_to=1)
    other = [sent(20 + number, "n1", "n2", type="beat", count=1000 + number) for number in range(100)]
    read = {**sent(200, "c1", "n2", type="read", msg_id=1), "op": "c1-1"}
    answer = sent(202, "n2", "c1", type="read_ok", in_reply_to=1, messages=[])
    lines(tmp_path / "nodes/n1/clients.jsonl", [ask, arrived(4, done)])
    lines(tmp_path / "nodes/n2/clients.jsonl", [read, arrived(203, answer)])
    lines(tmp_path / "nodes/n1/stdout.log", [arrived(1, ask), pass_on, done, *other])
    lines(tmp_path / "nodes/n2/stdout.log", [*(arrived(121, each) for each in other), arrived(201, read), answer])
    with (tmp_path / "nodes/n2/stdout.log").open("a") as log:
        log.write('{"at": 12')  # torn by a kill
    history = [event("invoke", 0, "c0-1", "add", 7), event("ok", 5, "c0-1", "add", 7)]
    history += [event("invoke", 200, "c1-1", "read"), event("ok", 204, "c1-1", "read", [])]
    lines(tmp_path / "history.jsonl", [{**each, "i": number} for number, each in enumerate(history)])
    (tmp_path / "run.json").write_text(json.dumps({"plan": {"nodes": 2}, "outcome": "violation", "reasons": ["lost"]}))
    return tmp_path


def convict(folder: Path, *operations: str) -> None:
    core = [{"op": name, "invoke_index": index} for name, index in zip(operations, (0, 2), strict=False)]
    verdict = {"workload": "broadcast", "verdict": "invalid", "core": core, "first_impossible": core[-1]}
    (folder / "checks").mkdir()
    (folder / "checks/broadcast.json").write_text(json.dumps(verdict))


def test_each_message_is_kept_once_with_both_its_times_and_the_lost_ones_last(folder: Path) -> None:
    collect_messages(folder)
    kept = [json.loads(line) for line in (folder / "messages.jsonl").read_text().splitlines()]
    assert len(kept) == 105
    assert kept[0] == {
        "src": "c0",
        "dest": "n1",
        "sent": 0,
        "received": MS,
        "op": "c0-1",
        "body": {"type": "broadcast", "msg_id": 1, "message": 7},
    }
    assert kept[-1] == {"src": "n1", "dest": "n2", "sent": 2 * MS, "body": {"type": "state", "state": [7, "<b>"]}}
    assert not list(folder.glob("nodes/*/*"))
    before = (folder / "messages.jsonl").read_bytes()
    collect_messages(folder)  # as `splitbrain report` does with an old run
    assert (folder / "messages.jsonl").read_bytes() == before


def test_messages_of_a_run_that_ended_before_its_first_operation_are_kept(folder: Path) -> None:
    (folder / "history.jsonl").unlink()
    collect_messages(folder)
    first = json.loads((folder / "messages.jsonl").read_text().splitlines()[0])
    assert (first["sent"], first["received"]) == (0, MS)
    assert choose(read_run(folder)) is None


@pytest.mark.slow
def test_a_violation_is_told_by_the_messages_that_carry_its_values(folder: Path) -> None:
    collect_messages(folder)
    convict(folder, "c0-1", "c1-1")
    chosen = choose(read_run(folder))
    assert chosen is not None
    assert [message.body["type"] for message in chosen.messages] == [
        *("broadcast", "state", "broadcast_ok", "read", "read_ok"),
    ]
    page = render_report(folder)
    assert "Messages behind the violation" in page
    assert 'href="#messages"' in page
    assert "<b>" not in page.split('<section id="messages">')[1].split("</section>")[0]


def test_other_runs_show_what_one_operation_takes_and_stores_without_messages_nothing(folder: Path) -> None:
    assert choose(read_run(folder)) is None
    collect_messages(folder)
    chosen = choose(read_run(folder))
    assert chosen is not None
    assert [message.body["type"] for message in chosen.messages] == ["broadcast", "state", "broadcast_ok"]
    (folder / "messages.jsonl").unlink()
    assert 'id="messages"' not in render_report(folder)


@pytest.mark.parametrize(
    "f, value", [("cas", [[1, 2], {"a": [1]}]), ("txn", [["poll"], ["r", "x", None]]), ("write", [1]), ("cas", [])]
)
def test_values_of_any_kind_cost_no_diagram(folder: Path, f: str, value: Any) -> None:
    with (folder / "history.jsonl").open("a") as file:
        for type_, at in (("invoke", 300), ("ok", 301)):
            file.write(json.dumps({**event(type_, at, "c2-1", f, value), "i": at}) + "\n")
    collect_messages(folder)
    with (folder / "messages.jsonl").open("a") as file:
        file.write('{"src": "c0", "de')  # torn by a kill
    assert choose(read_run(folder)) is not None


def test_messages_are_steps_between_nodes_and_all_clients_share_a_lane() -> None:
    sent = [Message("c1", "n1", 0, {"type": "read"}, 5 * MS), Message("n1", "n2", 1, {"type": "<i>"})]
    sent += [Message("lin-kv", "c2", 902 * MS, {}, 903 * MS)]
    steps = steps_of(MessageExtract("What & why", sent, ""))
    assert [node.id for node in steps[0].nodes] == ["clients", "n1", "n2", "lin-kv"]
    assert [(step.kind, step.arrows[0].source, step.arrows[0].target) for step in steps] == [
        ("message", "clients", "n1"),
        ("lost", "n1", "n2"),
        ("message", "lin-kv", "clients"),
    ]
    assert steps[0].text == 'clients to n1: \u201c{"type":"read"}\u201d (c1, 5.0 ms).'
    assert steps[1].text == 'n1 to n2: \u201c{"type":"<i>"}\u201d (lost).'


def test_what_nodes_repeat_for_ever_is_shown_once(folder: Path) -> None:
    many = [sent(10 + number, "n1", "n2", type="state", state=[7]) for number in range(150)]
    lines(folder / "nodes/n1/stdout.log", many)
    collect_messages(folder)
    convict(folder, "c0-1", "c1-1")
    chosen = choose(read_run(folder))
    assert chosen is not None
    passed_on = [(message.sent // MS, message.received is None) for message in chosen.messages if message.src == "n1"]
    assert passed_on == [(10, True), (20, False)], "the first that was lost, and the first that arrived"
    assert chosen.messages[-1].body["type"] == "read_ok"


def test_figures_say_what_a_run_cost_and_how_fast_elements_spread(folder: Path) -> None:
    """Two elements: one is read at once, the other is still missing 60 ms after it was acknowledged."""
    events = [("c0-1", "add", 7, 0, 10), ("c0-2", "add", 8, 20, 30)]
    events += [("c1-1", "read", [7], 90, 91), ("c1-2", "read", [7, 8], 95, 96), ("c1-3", "read", [7, 8], 100, 101)]
    history = [
        event(type_, at, op, f, None if (f, type_) == ("read", "invoke") else value)
        for op, f, value, begin, end in events
        for type_, at in (("invoke", begin), ("ok", end))
    ]
    lines(folder / "history.jsonl", [{**each, "i": number} for number, each in enumerate(history)])
    told = collect_messages(folder)
    assert told.startswith("50.5 messages between nodes per operation; "), (
        "101 messages, 2 operations until the last update"
    )
    assert told.endswith("after 60 ms (median), 60 ms at most")
    chosen = choose(read_run(folder))
    assert chosen is not None
    assert chosen.figures == told


def test_of_many_nodes_those_are_shown_that_clients_asked_and_the_first_to_hear_of_it(folder: Path) -> None:
    others = [sent(10 + number, "n1", f"n{number}", type="state", state=[7]) for number in range(3, 25)]
    with (folder / "nodes/n1/stdout.log").open("a") as log:
        log.writelines(json.dumps(each) + "\n" for each in others)
    collect_messages(folder)
    convict(folder, "c0-1", "c1-1")
    chosen = choose(read_run(folder))
    assert chosen is not None
    nodes = {name for each in chosen.messages for name in (each.src, each.dest) if name[0] == "n"}
    assert nodes == {f"n{number}" for number in range(1, 9)}
