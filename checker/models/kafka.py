"""Kafka's logs: messages are sent to keys (partitions), get offsets there, and are polled in their order (Jepsen's kafka workload).

Sends and polls are steps of operations: `["send", key, message]` is answered with `["send", key, [offset, message]]`, `["poll"]` with
`["poll", {key: [[offset, message], ...]}]`. Each message is sent once. An operation with a key is a single step of that key: it has the
message alone, or what was polled. Its poll may ask for an offset, and is then answered with all that lies from there on.

What is wrong has Jepsen's names:

| kind | what was found |
|---|---|
| inconsistent-offsets | two messages at one offset of a key |
| duplicate | a message at two offsets of a key |
| unexpected, G1a | a polled message that nobody sent, or whose send had failed |
| lost-write | a message that was certainly sent and that nobody polled, although a later one of its key was polled; or that polls of the whole log lack |
| precommitted-read | an operation that polled what it sent itself |
| int-nonmonotonic-poll, int-poll-skip | an operation that polled a key backwards, or not a message that lies between |
| nonmonotonic-poll, poll-skip | the same from one operation of a process to its next |
| int-nonmonotonic-send, nonmonotonic-send | sends of one operation, or of one process, whose offsets do not grow |
| G1c, G1c-realtime | operations each of which polled what the next one sent, in a circle; the same with the order of time |

Operations that failed or were never answered tell something, too. What they polled was there, as consumers get committed messages alone. Their
offsets of what they sent count if somebody polled any message of the same operation: then all of it was committed.

Who subscribes shares keys with others, and may be given them anew at any time; then gaps and steps back in polls are allowed. Messages behind
the last one that was polled are named and nothing more: nobody read that far.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise
from typing import Any, NamedTuple

from ..budget import BudgetMeter
from ..explain import phrases
from ..history import FAIL, INFO, OK, Op, freeze
from ..values import untyped_text
from .base import show
from .invariants import InvariantModel, KeyAnalysis, KeyAnomaly

_STEPS = frozenset({"send", "poll", "txn"})
_CHOICES = frozenset({"assign", "subscribe"})


class KafkaMessage(NamedTuple):
    """A message as an operation sent or polled it; without an offset nobody told it."""

    key: str
    offset: int | None
    value: Hashable


class _Work(NamedTuple):
    """An operation with what it sent and polled, and whether what it sent is certainly in the logs."""

    op: Op
    sent: list[KafkaMessage]
    polled: list[KafkaMessage]
    committed: bool


class Kafka(InvariantModel):
    """Logs with offsets: send messages to keys, poll them in order (Jepsen's kafka workload)."""

    name, algorithm, fixed_init_reason = "kafka", "logs", "every log begins empty"
    functions = _STEPS | _CHOICES | {"crash", "debug-topic-partitions"}
    waits = True  # a message may still be polled

    def partition(self, op: Op) -> Hashable:
        """All keys are judged together, as an operation may touch several."""
        return None

    def analyze_key(self, operations: Sequence[Op], meter: BudgetMeter) -> KeyAnalysis:
        """All that the table above names."""
        work = _worked(meter.iter_with_budget(operations))
        done = [each for each in work if each.op.type == OK]
        logs = _Logs(work)
        shared = any(op.f == "subscribe" for op in operations)
        findings = [*logs.findings(), *_unread(work, logs), *_circles(work, meter)]
        findings += _in_order(operations, {each.op.invoked: each for each in done}, logs, shared=shared)
        merged: dict[str, KeyAnomaly] = {}
        for each in findings:
            first = merged.get(each.kind, each)
            merged[each.kind] = (
                first if first is each else first._replace(occurrences=first.occurrences + each.occurrences)
            )
        return KeyAnalysis(list(merged.values()))

    def refuses(self, op: Op) -> str:
        if op.f in _CHOICES and not isinstance(op.value, list | tuple | set | frozenset | None):
            return f"the value of {op.f} must be a list, this is {op.value!r}"
        if op.f not in _STEPS:
            return ""
        asked = _steps(op)
        if not isinstance(asked, list | tuple):
            return f"the value of a {op.f} must be a list of steps, this is {asked!r}"
        told = _steps(op, op.value) or ()
        for step in asked:
            name = step[0] if isinstance(step, list | tuple) and step and isinstance(step[0], str) else ""
            if not (
                (name in {"send", ":send"} and len(step) == 3)
                or (name in {"poll", ":poll"} and (len(step) == 1 or _are_messages(step[1])))
            ):
                return f"a step must be [send, key, message] or [poll, {{key: [[offset, message], ...]}}], this is {step!r}"
            if op.type == OK and len(step) == 3 and not _has_offset(step[2]) and step not in told:
                return f"a send must be answered with [send, key, [offset, message]], this is {step!r}"
        return ""


def _are_messages(found: Any) -> bool:
    """Whether a poll gave messages with their offsets, by key."""
    return found is None or (
        isinstance(found, Mapping)
        and all(isinstance(pairs, list | tuple) and all(map(_has_offset, pairs)) for pairs in found.values())
    )


def _has_offset(message: Any) -> bool:
    """Whether this is a message with its offset, which may be nil."""
    return isinstance(message, list | tuple) and len(message) == 2 and (message[0] is None or type(message[0]) is int)


def _steps(op: Op, known: Any = ...) -> Any:
    """The steps of an operation with what is `known` of their answers: all that is, as a rule."""
    if known is ...:
        known = op.result if op.type == OK or isinstance(op.result, list | tuple) else op.value
    if op.key is None or op.f not in {"send", "poll"}:
        return known
    return [["send", op.key, known]] if op.f == "send" else [["poll", {op.key: known if op.type == OK else ()}]]


def _sought(op: Op) -> bool:
    """Whether an operation polled all from an offset on, wherever its process was before."""
    return op.f == "poll" and op.key is not None and op.value is not None


def _worked(operations: Iterable[Op]) -> list[_Work]:
    """The operations that sent or polled. One without an answer was committed if an answered one polled what it sent."""
    told = [(op, *_messages(op)) for op in operations if op.f in _STEPS]
    seen = {each[::2] for op, _, polled in told if op.type == OK for each in polled}
    return [
        _Work(op, sent, polled, op.type == OK or (op.type == INFO and any(each[::2] in seen for each in sent)))
        for op, sent, polled in told
    ]


def _messages(op: Op) -> tuple[list[KafkaMessage], list[KafkaMessage]]:
    """What an operation sent, and what it polled; keys by what they look like, since names in JSON are strings."""
    sent, polled = [], []
    for name, *rest in _steps(op) or ():
        if name.removeprefix(":") == "send":
            offset, value = rest[1] if _has_offset(rest[1]) else (None, rest[1])
            sent.append(KafkaMessage(untyped_text(freeze(rest[0])), offset, freeze(value)))
        else:
            for key, pairs in (rest[0] if rest and rest[0] else {}).items():
                polled += [KafkaMessage(untyped_text(freeze(key)), offset, freeze(value)) for offset, value in pairs]
    return sent, polled


class _Logs:
    """What answers tell of each log: which messages lie at which offsets."""

    def __init__(self, work: Iterable[_Work]) -> None:
        self.at: dict[str, dict[int, dict[Hashable, Op]]] = defaultdict(lambda: defaultdict(dict))
        self.of: dict[tuple[str, Hashable], set[int]] = defaultdict(set)
        for op, sent, polled, committed in work:
            for message in (*(sent if committed else ()), *polled):
                if message.offset is not None:
                    self.at[message.key][message.offset].setdefault(message.value, op)
                    self.of[message.key, message.value].add(message.offset)
        self.offsets = {key: sorted(log) for key, log in self.at.items()}

    def findings(self) -> Iterator[KeyAnomaly]:
        """Offsets with two messages, and messages with two offsets."""
        for key, log in self.at.items():
            for offset in self.offsets[key]:
                if len(log[offset]) > 1:
                    names = " and ".join(show(value) for value in list(log[offset])[:2])
                    sentence = f"offset {offset} of key {key} holds {names}"
                    yield KeyAnomaly("inconsistent-offsets", sentence, list(log[offset].values())[:2])
        for (key, value), offsets in self.of.items():
            if len(offsets) > 1:
                first, second = sorted(offsets)[:2]
                sentence = f"message {show(value)} of key {key} lies at the offsets {first} and {second}"
                yield KeyAnomaly("duplicate", sentence, [self.at[key][each][value] for each in (first, second)])

    def place(self, message: KafkaMessage) -> int | None:
        """Where a message lies: what the operation said, else the one offset that another one told."""
        known = self.of.get((message.key, message.value), set())
        return message.offset if message.offset is not None else next(iter(known)) if len(known) == 1 else None

    def between(self, first: KafkaMessage, second: KafkaMessage) -> int | None:
        """How many offsets further the second message lies, of those where something is; None if that is not known."""
        one, other = self.place(first), self.place(second)
        if one is None or other is None:
            return None
        offsets = self.offsets[first.key]
        return bisect_left(offsets, other) - bisect_left(offsets, one)


def _unread(work: Sequence[_Work], logs: _Logs) -> Iterator[KeyAnomaly]:
    """Messages that nobody sent, that were lost, that came too early, and those that nobody got to."""
    senders: dict[tuple[str, Hashable], Op] = {}
    for op, sent, _, _ in work:
        for message in sent:
            if op.type != FAIL or (message.key, message.value) not in senders:
                senders[message.key, message.value] = op
    polled: set[tuple[str, Hashable]] = set()
    lasting: set[tuple[str, Hashable]] = set()  # what polls of whole logs have, and later ones
    highest: dict[str, tuple[int, Op]] = {}
    whole = {untyped_text(op.key): op for op, *_ in work if _sought(op) and op.type == OK}  # the last ones
    for op, sent, got, _ in work:
        if own := {each[::2] for each in sent} & {each[::2] for each in got}:
            key, value = min(own, key=repr)
            sentence = f"process {op.process} polled message {show(value)} of key {key} in the operation that sent it"
            yield KeyAnomaly("precommitted-read", sentence, [op])
        for message in got:
            sender = senders.get((message.key, message.value))
            what = f"process {op.process} polled message {show(message.value)} of key {message.key} {_when(op)}"
            if sender is None:
                yield KeyAnomaly("unexpected", f"{what}, which nobody sent", [op])
            elif sender.type == FAIL:
                yield KeyAnomaly("G1a", f"{what}, whose send by process {sender.process} had failed", [sender, op])
            polled.add((message.key, message.value))
            if _sought(op) or (message.key in whole and op.invoked > whole[message.key].invoked):
                lasting.add((message.key, message.value))
            places = logs.of.get((message.key, message.value))
            if op.type == OK and places and min(places) > highest.get(message.key, (-1, op))[0]:
                highest[message.key] = min(places), op
    unseen = 0
    for op, sent, _, committed in work:
        for message in sent if committed else ():
            name = message.key, message.value
            places, last = logs.of.get(name), whole.get(message.key)
            reached, later = highest.get(message.key, (-1, op))
            if places and last and name not in lasting and op.returned is not None and op.returned < last.invoked:
                later, how = last, f"process {last.process} then polled the whole log without it"
            elif name in polled:
                continue
            elif places and max(places) <= reached:
                how = f"nobody polled it, and process {later.process} polled offset {reached}"
            else:
                unseen += 1
                continue
            sentence = (
                f"message {show(message.value)} of key {message.key} was lost: its send by process {op.process} {_certain(op)} "
                f"with offset {max(places)}; {how}"
            )
            yield KeyAnomaly("lost-write", sentence, [op, later])
    if unseen:
        what = "1 acknowledged message lies" if unseen == 1 else f"{unseen:,} acknowledged messages lie"
        sentence = f"{what} behind the last one that was polled: nothing shows whether {'it is' if unseen == 1 else 'they are'} there"
        yield KeyAnomaly("unseen", sentence, (), unseen, forbidden=False)


def _when(op: Op) -> str:
    """When an operation polled; one that was never answered has a beginning alone."""
    return f"in what it began {phrases.at_start(op)}" if op.returned is None else phrases.at_end(op)


def _certain(op: Op) -> str:
    """Why what an operation sent must be in the logs."""
    if op.type == OK:
        return f"was acknowledged {phrases.at_end(op)}"
    return "took effect, as another message of the same operation was polled,"


def _in_order(
    operations: Sequence[Op], done: Mapping[int, _Work], logs: _Logs, *, shared: bool
) -> Iterator[KeyAnomaly]:
    """Messages of one key that one process sent or polled one after the other: offsets must grow, and polls leave nothing out."""
    latest: dict[int | str, dict[tuple[str, str], tuple[KafkaMessage, Op]]] = defaultdict(dict)
    timed_out: set[int | str] = set()
    for op in operations:
        if op.process in timed_out:  # Nobody knows where that left its consumer, or when its messages were sent.
            timed_out.remove(op.process)
            latest.pop(op.process, None)
        if op.returned is None:
            timed_out.add(op.process)
        if op.f in _CHOICES and op.type != FAIL:
            kept = {untyped_text(freeze(key)) for key in op.value or ()}
            latest[op.process] = {place: each for place, each in latest[op.process].items() if place[1] in kept}
        work = done.get(op.invoked)
        if work is None:
            continue
        last = latest[op.process]
        if _sought(op):
            last.pop(("poll", untyped_text(op.key)), None)
        for what, messages in (("send", work.sent), ("poll", work.polled)):
            by_key: dict[str, list[KafkaMessage]] = defaultdict(list)
            for message in messages:
                by_key[message.key].append(message)
            for key, mine in by_key.items():
                for first, second in pairwise(mine):
                    yield from _step("int-", what, (first, op), (second, op), logs, shared=shared)
                if (what, key) in last:
                    yield from _step("", what, last[what, key], (mine[0], op), logs, shared=shared)
                last[what, key] = mine[-1], op


def _step(
    inside: str,
    what: str,
    before: tuple[KafkaMessage, Op],
    after: tuple[KafkaMessage, Op],
    logs: _Logs,
    *,
    shared: bool,
) -> Iterator[KeyAnomaly]:
    """From one message of a process to its next in the same key."""
    (first, earlier), (second, later) = before, after
    distance = logs.between(first, second)
    if distance is None or distance == 1 or (what == "send" and distance > 1):
        return
    kind = f"{inside}nonmonotonic-{what}" if distance < 1 else f"{inside}poll-skip"
    verb = "sent" if what == "send" else "polled"
    how = "which does not lie behind it" if distance < 1 else f"and left out {distance - 1} between them"
    sentence = (
        f"process {later.process} {verb} message {show(first.value)} of key {first.key} (offset {logs.place(first)}) and next "
        f"{show(second.value)} (offset {logs.place(second)}), {how}"
    )
    operations = [later] if earlier is later else [earlier, later]
    yield KeyAnomaly(kind, sentence, operations, forbidden=what == "send" or not shared)


def _circles(work: Sequence[_Work], meter: BudgetMeter) -> Iterator[KeyAnomaly]:
    """Operations that have no order in which each message is sent before it is polled.

    Each operation takes effect at one moment of its interval, not before those that sent what it polled. So the earliest moments follow from
    each other; one that lies behind the operation's return is impossible, and operations that wait for each other are a circle.
    """
    senders = {
        (each.key, each.value): place for place, (op, sent, _, _) in enumerate(work) if op.type != FAIL for each in sent
    }
    needs = {
        place: {senders[each[::2]] for each in polled if each[::2] in senders} - {place}
        for place, (_, _, polled, _) in enumerate(work)
    }
    order = TopologicalSorter(needs)
    circle: Sequence[int] = ()
    try:
        order.prepare()
    except CycleError as error:
        circle = error.args[1][:0:-1]
    earliest: dict[int, tuple[int, int]] = {}
    while ready := order.get_ready():  # all that is not behind a circle
        for place in meter.iter_with_budget(ready):
            op = work[place].op
            moment, begun = max([(op.invoked, place), *(earliest[sender] for sender in needs[place])])
            if op.returned is not None and moment > op.returned:
                cause = work[begun].op
                sentence = f"process {op.process} polled {phrases.at_end(op)} what depends on an operation that process {cause.process} began only {phrases.at_start(cause)}"
                yield KeyAnomaly("G1c-realtime", sentence, [cause, op])
                moment, begun = op.invoked, place  # what depends on this one is judged as if it had been possible
            earliest[place] = moment, begun
        order.done(*ready)
    if circle:
        names = ", ".join(f"process {work[place].op.process}" for place in circle)
        sentence = f"{len(circle)} operations each polled what another one of them sent, in a circle ({names})"
        yield KeyAnomaly("G1c", sentence, [work[place].op for place in circle])
