"""The trace of a simulated run: who sent what, which state changed and why, for the one run in a thousand that failed.

It is a `Watching` around another one, so that it costs nothing when it is off; a failing seed is run again with it, and goes
the same way. Each record has a number `i`, a time `t` (ns), a node `n`, a kind `k` and its cause `c`, the number of an
earlier record:

kind      what happened, besides                                   cause
step      `e`: the kinds of what the core was told; `d`: what of   the sends that arrived, else the last sync or step
          its state changed (role, term, vote, last, commit, ...)
send      `to`, and `m`: the message's kind and numbers            the step that asked for it
answer    to a client: `a`: the outcome's kind                     the step that asked for it
durable   `p`: the persist up to which the disk is                 the step that asked for it
down, up  a process ends; starts, `d`: with what its disk had      -

A message that no later step names as its cause was lost, or still under way at the end.
"""

from __future__ import annotations

from collections.abc import Sequence
from operator import attrgetter
from typing import Any

import msgspec

from splitbrain.harness.sim.env.host import SimulatedHost, StepObserver
from splitbrain.raftnode.messages import (
    AppendEntries,
    AppendReply,
    Arrived,
    Effect,
    Event,
    InstallReply,
    InstallSnapshot,
    Message,
    Persist,
    ReadIndex,
    ReadIndexReply,
    Reply,
    RequestVote,
    Send,
    TimeoutNow,
)
from splitbrain.raftnode.storage import Recovered

_key = msgspec.msgpack.Encoder().encode
_STATE = ("role", "term", "vote", "leader", "last", "commit", "applied", "durable")
_state = attrgetter("role", "term", "vote", "leader", "log.last_index", "commit", "applied", "durable")  # of a core


class TraceRecorder(StepObserver):
    """Keeps a record of everything that the watch inside of it is told."""

    def __init__(self, inside: StepObserver) -> None:
        self.records: list[dict[str, Any]] = []
        self._inside = inside
        self._sent: dict[bytes, int] = {}  # message, its receiver with it -> its last send
        self._before: dict[str, tuple[Any, ...]] = {}  # node -> state
        self._step: dict[str, int] = {}  # node -> its last step
        self._asked: dict[tuple[str, int], int] = {}  # (node, persist) -> the step that asked for it

    def _add(self, host: SimulatedHost, kind: str, cause: Sequence[int], **more: Any) -> int:
        number = len(self.records)
        record: dict[str, Any] = {"i": number, "t": host.scheduler.now_ns, "n": host.id, "k": kind}
        if cause:
            record["c"] = list(cause)
        self.records.append({**record, **more})
        return number

    def on_step(self, host: SimulatedHost, event: Event, effects: list[Effect]) -> None:
        causes = []
        kinds = [type(event).__name__]
        if isinstance(event, Arrived):
            kinds = [type(message).__name__ for message in event.messages] + ["Request"] * len(event.requests)
            found = (self._sent.get(_letter(host.id, message)) for message in event.messages)
            causes = sorted({number for number in found if number is not None})
        if not causes and host.id in self._step:
            causes = [self._step[host.id]]
        state = _state(host.core)
        was = self._before.get(host.id, ())
        changed = {name: now for name, now, old in zip(_STATE, state, was or state, strict=True) if now != old}
        number = self._add(host, "step", causes, e=kinds, **({"d": changed} if changed else {}))
        self._before[host.id], self._step[host.id] = state, number
        for effect in effects:
            if isinstance(effect, Persist):
                self._asked[host.id, effect.number] = number
        self._inside.on_step(host, event, effects)

    def on_durable(self, host: SimulatedHost, batch: Sequence[Persist]) -> None:
        last = batch[-1].number
        self._add(host, "durable", [self._asked[host.id, last]] if (host.id, last) in self._asked else [], p=last)
        self._inside.on_durable(host, batch)

    def on_send(self, host: SimulatedHost, effects: Sequence[Send | Reply]) -> None:
        cause = [self._step[host.id]] if host.id in self._step else []
        for effect in effects:
            if isinstance(effect, Send):
                number = self._add(host, "send", cause, to=effect.to, m=summarize_message(effect.message))
                self._sent[_letter(effect.to, effect.message)] = number
            else:
                self._add(host, "answer", cause, a=type(effect.outcome).__name__)
        self._inside.on_send(host, effects)

    def on_crash(self, host: SimulatedHost) -> None:
        self._add(host, "down", [])
        self._inside.on_crash(host)

    def on_restart(self, host: SimulatedHost, recovered: Recovered) -> None:
        state = _state(host.core)
        self._before[host.id] = state
        self._step[host.id] = self._add(host, "up", [], d=dict(zip(_STATE, state, strict=True)))
        self._inside.on_restart(host, recovered)

    def on_disk_replaced(self, host: SimulatedHost) -> None:
        """What it does next it does as another node."""
        self._inside.on_disk_replaced(host)

    def run_full_check(self) -> None:
        """The last look is the inside's."""
        self._inside.run_full_check()


def _letter(to: str, message: Message) -> bytes:
    return _key([to, message])


def summarize_message(message: Message) -> list[Any]:
    """A message as its kind and its numbers: terms, indexes, rounds; entries by their count."""
    match message:
        case RequestVote():
            return ["pre-vote?" if message.pre else "vote?", message.term, message.last_index, message.last_term]
        case AppendEntries():
            return ["append", message.term, message.prev_index, message.prev_term, len(message.entries), message.commit]
        case AppendReply():
            return ["appended" if message.success else "refused", message.term, message.match]
        case ReadIndex():
            return ["read?", message.term, message.ticket]
        case ReadIndexReply():
            return ["read", message.term, message.index]
        case TimeoutNow():
            return ["stand", message.term]
        case InstallSnapshot():
            return ["snapshot", message.term, message.snapshot.last.index, message.offset, message.snapshot.frames]
        case InstallReply():
            return ["installed" if message.done else "snapshot-part?", message.term, message.offset]
        case _:
            return [("pre-" if message.pre else "") + ("vote" if message.granted else "no-vote"), message.term]
