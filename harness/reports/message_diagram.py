"""The messages of a run: collected from where nodes and clients wrote them down, and chosen for a diagram of what went wrong.

Adapters whose nodes speak a known protocol (`harness/adapters/maelstrom/node.py`) leave lines of JSON in the folders of their nodes: messages that were
sent, and when each of them arrived. `messages.jsonl` has both in one line each, in the order in which they arrived, the lost ones last.
"""

from __future__ import annotations

import heapq
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from operator import attrgetter
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.reports.node_logs import decoded
from splitbrain.harness.reports.run_loader import RecordedOperation, RunFiles, read_run, shorten
from splitbrain.harness.reports.visualiser_steps import ClusterStateTracker, VisualiserEvent, VisualiserStep, saying
from splitbrain.workloads.generator import is_read

MESSAGES = "messages.jsonl"
CLIENTS = "clients.jsonl"  # in the folder of each node: what clients and it said to each other, as clients saw it
NODES = "stdout.log"  # there, too: what its node sent, and what arrived
CLIENTS_TOGETHER = "clients"
MOST = 100  # messages: the last ones of those that matter
GRACE = 500_000_000  # nanoseconds after an answer, in which others may still hear of it
MOST_PLACES = 9  # side by side
MOST_USES = 10  # a value that was asked for more often names no operation
OF_THE_PROTOCOL = frozenset({"type", "msg_id", "in_reply_to", "key"})  # fields that hold no value of a client


class Message(msgspec.Struct, frozen=True, omit_defaults=True):
    """Times in nanoseconds from the start of the run. `op`: the operation in the history that a client asks with it."""

    src: str
    dest: str
    sent: int
    body: dict[str, Any]
    received: int | None = None  # None: it was lost
    op: str = ""


class _Entry(msgspec.Struct, frozen=True):
    """A line of a node's or a client's; of a message that arrived only who sent it when."""

    at: int
    src: str
    dest: str = ""
    body: dict[str, Any] = {}
    op: str = ""
    sent: int = 0


class MessageExtract(msgspec.Struct, frozen=True):
    """Messages for one diagram, by the times at which they were sent; and how many there were in the whole run."""

    title: str
    messages: list[Message]
    figures: str


def collect_messages(folder: Path) -> str:
    """Moves what nodes and clients wrote down into `messages.jsonl`, and returns its figures; nothing for stores that write down none."""
    clients = sorted(folder.glob(f"nodes/*/{CLIENTS}"))
    if not clients:
        return ""
    run = read_run(folder)
    start = _start(run, clients)
    sources = [*clients, *sorted(folder.glob(f"nodes/*/{NODES}"))]
    halves: dict[tuple[str, int], _Entry] = {}  # messages of which only one end is known yet
    with (folder / MESSAGES).open("wb") as file:
        for entry in heapq.merge(*(decoded(path, _Entry) for path in sources), key=lambda each: each.at):
            name = entry.src, entry.sent or entry.at
            other = halves.pop(name, None)
            if other is None:
                halves[name] = entry
            else:
                left, arrived = (entry, other) if entry.dest else (other, entry)
                file.write(_line(left, start, arrived.at))
        for entry in halves.values():
            if entry.dest:
                file.write(_line(entry, start, None))
    for source in sources:
        source.unlink()
    return _figures(run)


def _line(entry: _Entry, start: int, arrived: int | None) -> bytes:
    received = None if arrived is None else arrived - start
    message = Message(entry.src, entry.dest, entry.at - start, entry.body, received, entry.op)
    return msgspec.json.encode(message) + b"\n"


def _start(run: RunFiles, clients: Iterable[Path]) -> int:
    """The start of the run by the clock of the messages: no client's message left before its operation was recorded.

    If there was no operation, the first message.
    """
    invoked = {operation.invocation.op: operation.start_ns for operation in run.operations}
    sent = [entry for path in clients for entry in decoded(path, _Entry) if entry.dest]
    known = [entry.at - invoked[entry.op] for entry in sent if entry.op in invoked]
    return min(known or [entry.at for entry in sent], default=0)


def choose(run: RunFiles) -> MessageExtract | None:
    """The messages that matter for a violation; else those of the first operation. None where there are none."""
    verdict = run.invalid_verdict
    if verdict:
        core = [*(verdict.get("core") or []), verdict.get("first_impossible") or {}]
        names = {str(op["op"]) for op in core if op.get("op")}
        title, grace = "Messages behind the violation", 0
    else:
        names = {
            each.invocation.op for each in run.operations if each.type == "ok" and any(True for _ in _values(each))
        }
        names = set(sorted(names)[:1])
        title, grace = "Messages of one operation", GRACE
    chosen = [each for each in run.operations if each.invocation.op in names]
    if not chosen or not (run.folder / MESSAGES).exists():
        return None
    uses = Counter(value for each in run.operations for value in _values(each))
    values = {value for each in chosen for value in _values(each) if uses[value] <= MOST_USES}
    end = max(each.end_ns or each.start_ns for each in chosen) + grace
    early = (message for message in decoded(run.folder / MESSAGES, Message) if message.sent <= end)
    found = sorted(_about(names, values, early), key=attrgetter("sent"))
    # Of many nodes, those that clients asked, and the first to hear of it.
    ways = sorted(map(_way, found), key=lambda way: CLIENTS_TOGETHER not in way)
    shown = set(list(dict.fromkeys(place for way in ways for place in way))[:MOST_PLACES])
    return MessageExtract(title, [each for each in found if shown.issuperset(_way(each))][-MOST:], _figures(run))


def _figures(run: RunFiles) -> str:
    """What the nodes' messages cost, and how fast they spread what clients added: the figures by which Maelstrom's users compare programs."""
    between = sum(CLIENTS_TOGETHER not in _way(each) for each in decoded(run.folder / MESSAGES, Message))
    # Behind the last update, the harness alone reads, until all nodes agree.
    updates = (
        place for place, each in enumerate(run.operations, 1) if not is_read(each.invocation.f, each.invocation.value)
    )
    told = f"{between / max(updates, default=max(1, len(run.operations))):.1f} messages between nodes per operation"
    if late := sorted(() if run.invalid_verdict else _delays(run.operations)):
        median, most = (delay / 1e6 for delay in (late[len(late) // 2], late[-1]))
        told += f"; what was added could be read at every node after {median:.0f} ms (median), {most:.0f} ms at most"
    return told


def _delays(operations: Iterable[RecordedOperation]) -> Iterator[int]:
    """Of each element of a set: how long after it was acknowledged a read still began that missed it (ns)."""
    done = [each for each in operations if each.type == "ok"]
    known = {
        each.invocation.value: each.end_ns or 0
        for each in done
        if each.invocation.f == "add" and _is_plain(each.invocation.value)
    }
    for read in sorted((each for each in done if each.invocation.f == "read"), key=attrgetter("start_ns"), reverse=True):
        value = read.completion.value if read.completion else None
        found = set(value if isinstance(value, list) else ())
        for element in known.keys() - found:
            yield max(0, read.start_ns - known.pop(element))
    yield from (0 for _ in known)


def steps_of(chosen: MessageExtract) -> list[VisualiserStep]:
    """The messages as steps between nodes; all clients share one lane."""
    names = {name for each in chosen.messages for name in _way(each)}
    stage = ClusterStateTracker(sorted(names, key=lambda name: (name != CLIENTS_TOGETHER, len(name), name)), {})
    return [stage.capture_step(each, stage.apply_event(each), 0) for each in map(_told, chosen.messages)]


def _told(message: Message) -> VisualiserEvent:
    kind = "lost" if message.received is None else "message"
    took = kind if message.received is None else f"{(message.received - message.sent) / 1e6:.1f} ms"
    who = [name for name in (message.src, message.dest) if place_of(name) == CLIENTS_TOGETHER]
    fields = {"to": place_of(message.dest), "late": 0.0, "more": f" ({', '.join([*who, took])})"}
    return saying(message.sent, place_of(message.src), kind, shorten(message.body, 300), **fields)


def _way(message: Message) -> tuple[str, str]:
    return place_of(message.src), place_of(message.dest)


def place_of(name: str) -> str:
    return CLIENTS_TOGETHER if re.fullmatch(r"c\d*", name) else name


def _about(operations: set[str], values: set[Any], messages: Iterable[Message]) -> Iterator[Message]:
    """The requests and answers of operations, and how values came from place to place: what nodes repeat for ever tells no more."""
    asked: set[tuple[str, Any]] = set()  # by whom, and the number of the request
    told = set[Any]()
    for message in messages:
        way = *_way(message), message.received is None
        if message.op in operations:
            asked.add((message.src, message.body.get("msg_id")))
            yield message
        elif (message.dest, message.body.get("in_reply_to")) in asked:
            yield message
        elif CLIENTS_TOGETHER not in way and (new := {(way, value) for value in _carried(message.body, values)} - told):
            told |= new
            yield message


def _values(operation: RecordedOperation) -> Iterator[Any]:
    """What an operation brought into the store, or what it was given as its own."""
    asked, done = operation.invocation, operation.completion
    if asked.f == "txn":
        yield from (step[2] for step in asked.value if len(step) > 2 and step[0] != "r" and _is_plain(step[2]))
    elif asked.f == "cas":
        yield from filter(_is_plain, asked.value[1:])
    elif asked.f == "generate":
        yield from [done.value] if done and done.type == "ok" else []
    elif _is_plain(asked.value):
        yield asked.value


def _is_plain(value: Any) -> bool:
    return isinstance(value, int | float | str)


def _carried(value: Any, wanted: set[Any]) -> Iterator[Any]:
    """Those of these values that stand anywhere in a body."""
    if isinstance(value, dict):
        value = [each for name, each in value.items() if name not in OF_THE_PROTOCOL]
    if isinstance(value, list):
        for each in value:
            yield from _carried(each, wanted)
    elif value in wanted:
        yield value
