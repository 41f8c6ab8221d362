"""Records a trace of a simulated run: which messages were sent, and which state changes they caused.

Tracing is off in normal runs, and then costs nothing. A failing seed is simulated a second time with tracing on, and
behaves identically.

Each record has a number `i`, a time `t` in nanoseconds, a node `n` and a kind `k`. Its field `c` lists the numbers of
the earlier records that caused it. The kinds are:

- `step`: The node handled some inputs. `e` lists their types, and `d` holds the changed state, such as the term. If
  messages arrived, their `send` records are the causes. Otherwise, the cause is the node's previous step.
- `send`: The node sent the message `m` to the node `to`. The cause is the node's latest step.
- `answer`: The node sent a response of type `a` to a client. The cause is the node's latest step.
- `durable`: Disk write number `p` and all earlier ones are now durable. The cause is the step that requested write `p`.
- `down`: The node's process died.
- `up`: The node started, and recovered the state `d`.

If a send is not the cause of any later step, the message was lost or was still in flight when the run ended.
"""

from __future__ import annotations

from collections.abc import Sequence
from operator import attrgetter
from typing import Any

import msgspec

from splitbrain.harness.simenv.host import SimulatedHost, StepObserver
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

STATE_KEYS = ("role", "term", "vote", "leader", "last", "commit", "applied", "durable")
_read_core_state = attrgetter("role", "term", "vote", "leader", "log.last_index", "commit", "applied", "durable")
_encode_msgpack = msgspec.msgpack.Encoder().encode


class TraceRecorder(StepObserver):
    """Wraps a `StepObserver`, and adds a trace record whenever a node handles input, sends, syncs, dies or starts."""

    def __init__(self, wrapped: StepObserver) -> None:
        self.records: list[dict[str, Any]] = []
        self._wrapped = wrapped
        self._last_states: dict[str, tuple[Any, ...]] = {}
        # The following dicts map each message, node and disk write to the index of its latest record in `records`.
        self._last_send_by_message: dict[bytes, int] = {}
        self._last_step_by_node: dict[str, int] = {}
        self._step_by_persist: dict[tuple[str, int], int] = {}

    def _append_record(self, host: SimulatedHost, kind: str, causes: Sequence[int], **fields: Any) -> int:
        number = len(self.records)
        record: dict[str, Any] = {"i": number, "t": host.scheduler.now_ns, "n": host.id, "k": kind}
        if causes:
            record["c"] = list(causes)
        self.records.append({**record, **fields})
        return number

    def _last_step_as_causes(self, host: SimulatedHost) -> list[int]:
        last_step = self._last_step_by_node.get(host.id)
        return [] if last_step is None else [last_step]

    def on_step(self, host: SimulatedHost, event: Event, effects: list[Effect]) -> None:
        causes = []
        input_types = [type(event).__name__]
        if isinstance(event, Arrived):
            input_types = [type(message).__name__ for message in event.messages] + ["Request"] * len(event.requests)
            sends = (self._last_send_by_message.get(_message_key(host.id, message)) for message in event.messages)
            causes = sorted({number for number in sends if number is not None})
        state = _read_core_state(host.core)
        previous_state = self._last_states.get(host.id, state)
        changes = {key: new for key, new, old in zip(STATE_KEYS, state, previous_state, strict=True) if new != old}
        fields: dict[str, Any] = {"e": input_types}
        if changes:
            fields["d"] = changes
        number = self._append_record(host, "step", causes or self._last_step_as_causes(host), **fields)
        self._last_states[host.id] = state
        self._last_step_by_node[host.id] = number
        for effect in effects:
            if isinstance(effect, Persist):
                self._step_by_persist[host.id, effect.number] = number
        self._wrapped.on_step(host, event, effects)

    def on_durable(self, host: SimulatedHost, batch: Sequence[Persist]) -> None:
        last_persist = batch[-1].number
        issuing_step = self._step_by_persist.get((host.id, last_persist))
        self._append_record(host, "durable", [] if issuing_step is None else [issuing_step], p=last_persist)
        self._wrapped.on_durable(host, batch)

    def on_send(self, host: SimulatedHost, effects: Sequence[Send | Reply]) -> None:
        causes = self._last_step_as_causes(host)
        for effect in effects:
            if isinstance(effect, Send):
                number = self._append_record(host, "send", causes, to=effect.to, m=summarize_message(effect.message))
                self._last_send_by_message[_message_key(effect.to, effect.message)] = number
            else:
                self._append_record(host, "answer", causes, a=type(effect.outcome).__name__)
        self._wrapped.on_send(host, effects)

    def on_crash(self, host: SimulatedHost) -> None:
        self._append_record(host, "down", [])
        self._wrapped.on_crash(host)

    def on_restart(self, host: SimulatedHost, recovered: Recovered) -> None:
        state = self._last_states[host.id] = _read_core_state(host.core)
        number = self._append_record(host, "up", [], d=dict(zip(STATE_KEYS, state, strict=True)))
        self._last_step_by_node[host.id] = number
        self._wrapped.on_restart(host, recovered)

    def on_disk_replaced(self, host: SimulatedHost) -> None:
        self._wrapped.on_disk_replaced(host)

    def run_full_check(self) -> None:
        self._wrapped.run_full_check()


def _message_key(receiver: str, message: Message) -> bytes:
    """Returns a hashable key for a message, so that its `send` record can be looked up when it arrives."""
    return _encode_msgpack([receiver, message])


def summarize_message(message: Message) -> list[Any]:
    """Returns a short form of a Raft message for the trace: a label for its type, and then its terms and indexes.

    If the message carries log entries, only their count is included.
    """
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
            label = "vote" if message.granted else "no-vote"
            return [f"pre-{label}" if message.pre else label, message.term]
