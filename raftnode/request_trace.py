"""Records how a node processes one request, step by step, for a client that sends `trace=true`.

The Raft logic has no tracing code. Instead, this module infers the steps from the inputs, outputs and state of that
logic, which the server passes to `update_request_traces`. Tracing changes nothing, and costs nothing while no
request is traced.

All times come from the clock of the responding node. For example, the step "a follower stored the entry" gets the time
at which the follower's acknowledgement arrived.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

import msgspec

from .bodies import Step
from .messages import (
    Answer,
    AppendEntries,
    AppendReply,
    Arrived,
    Effect,
    Event,
    Message,
    Note,
    NotLeader,
    Outcome,
    Read,
    ReadIndex,
    ReadIndexReply,
    Reply,
    Request,
    Scan,
    Send,
)
from .replica import LEADER, Core

MAX_STEPS = 200
"""The maximum number of steps that a request's trace records. Further steps are dropped.

Without a limit, the trace of a write that waits for a long time would grow whenever the leader resends its log entry.
"""


@dataclass(slots=True)
class RequestTrace:
    """Records the steps that a node has taken so far to process one request.

    Times are in nanoseconds on that node's clock.
    """

    node: str
    request: Request
    received_at: int
    steps: list[Step] = field(default_factory=list)
    index: int = 0  # The index of a write's log entry, or 0 if it has none yet.
    term: int = 0  # The term of the write's log entry.
    # For a read on the leader, the sequence number of the heartbeats that must confirm the leadership; otherwise 0.
    round: int = 0
    ticket: int = 0  # For a read on a follower, the id of its ReadIndex request; otherwise 0.
    leader: str = ""  # The leader to which the follower sent its ReadIndex request.
    # The (step name, node) pairs that are already in the trace, so that none is added twice.
    recorded: dict[tuple[str, str], None] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.steps.append(Step("received", self.node, 0))

    def add(self, step: Step) -> None:
        if len(self.steps) < MAX_STEPS:
            self.steps.append(step)

    def add_once(self, step: Step) -> None:
        """Adds a step to the trace unless it is a repeat. For example, "sent to n2" is recorded only once."""
        key = (step.step, step.to or step.node)
        if key not in self.recorded:
            self.recorded[key] = None
            self.add(step)

    def finish(self, status: int, now: int) -> tuple[Step, ...]:
        """Returns the completed trace, whose last step records that a response was sent with this HTTP status."""
        return (*self.steps, Step("answered", self.node, now - self.received_at, status=status))


def update_request_traces(
    traces: Iterable[RequestTrace], core: Core, event: Event, effects: Sequence[Effect], now: int
) -> None:
    """Adds new steps to the traces of unfinished requests, after the Raft logic has handled an input."""
    for trace in traces:
        elapsed_ns = now - trace.received_at
        if isinstance(trace.request.ask, Read | Scan):
            _trace_read(trace, core, event, effects, elapsed_ns)
        else:
            _trace_write(trace, core, effects, elapsed_ns)


def add_trace_to_body(body: bytes, steps: Sequence[Step]) -> bytes:
    """Appends a `trace` field to a response body, which must be a JSON object with at least one field."""
    return body[:-1] + b',"trace":' + msgspec.json.encode(steps) + b"}"


def _find_outcome(trace: RequestTrace, effects: Sequence[Effect]) -> Outcome | None:
    for effect in effects:
        if type(effect) is Reply and effect.token == trace.request.token:
            return effect.outcome
    return None


def _find_sent_appends(effects: Sequence[Effect]) -> list[tuple[str, AppendEntries]]:
    """Returns (receiver, message) for each AppendEntries that `effects` sends."""
    return [
        (effect.to, effect.message)
        for effect in effects
        if type(effect) is Send and type(effect.message) is AppendEntries
    ]


def _received_messages(event: Event) -> tuple[Message, ...]:
    if type(event) is Arrived:
        return event.messages
    return ()


# --- writes -----------------------------------------------------------------------------------------------------------


def _trace_write(trace: RequestTrace, core: Core, effects: Sequence[Effect], elapsed_ns: int) -> None:
    outcome = _find_outcome(trace, effects)
    if not trace.index:
        trace.index = core.waiting_at.get(trace.request.token, 0)
        trace.term = core.log.term_at(trace.index) or 0
        if trace.index:
            trace.add(Step("appended", core.id, elapsed_ns, index=trace.index, term=trace.term))
        elif isinstance(outcome, NotLeader):
            trace.add(Step("redirected", core.id, elapsed_ns, to=outcome.leader))
    if not trace.index:
        return
    _trace_lost_leadership(trace, core, effects, elapsed_ns)
    appends = _find_sent_appends(effects)
    for to, message in appends:
        if message.prev_index < trace.index <= message.prev_index + len(message.entries):
            trace.add(Step("sent", core.id, elapsed_ns, to=to))
    if core.log.term_at(trace.index) != trace.term:
        return
    replicas = _find_durable_replicas(trace, core)
    for node in replicas:
        trace.add_once(Step("persisted", node, elapsed_ns))
    if core.commit >= trace.index:
        quorum: tuple[str, ...] = ()
        if core.role == LEADER:
            quorum = tuple(replicas)
        trace.add_once(
            Step("committed", core.id, elapsed_ns, trace.index, trace.term, by=quorum, members=len(core.voters))
        )
    if core.applied >= trace.index:
        trace.add_once(Step("applied", core.id, elapsed_ns, index=trace.index))
    if isinstance(outcome, Answer) and outcome.index not in {0, trace.index}:
        trace.add_once(Step("remembered", core.id, elapsed_ns, index=outcome.index))
    for to, message in appends:
        if message.commit >= trace.index:
            trace.add_once(Step("told", core.id, elapsed_ns, to=to))


def _find_durable_replicas(trace: RequestTrace, core: Core) -> list[str]:
    """Returns the nodes that are known to have the traced write's log entry on disk."""
    followers = [peer for peer, progress in core.progress.items() if progress.match >= trace.index]
    if core.durable >= trace.index:
        return [core.id, *followers]
    return followers


def _trace_lost_leadership(trace: RequestTrace, core: Core, effects: Sequence[Effect], elapsed_ns: int) -> None:
    """Records that the leader stepped down, or that the request's entry was truncated from its log."""
    for effect in effects:
        if type(effect) is not Note:
            continue
        if effect.kind == "resigned":
            trace.add(Step("resigned", core.id, elapsed_ns, term=effect.fields["term"]))
        elif effect.kind == "cut" and effect.fields["from"] <= trace.index:
            trace.add_once(Step("cut", core.id, elapsed_ns, index=trace.index, term=trace.term))


# --- reads ------------------------------------------------------------------------------------------------------------


def _trace_read(trace: RequestTrace, core: Core, event: Event, effects: Sequence[Effect], elapsed_ns: int) -> None:
    outcome = _find_outcome(trace, effects)
    if isinstance(outcome, NotLeader):
        trace.add(Step("redirected", core.id, elapsed_ns, to=outcome.leader))
    if not trace.round and not trace.ticket:
        _locate_read(trace, core, elapsed_ns)
    if trace.round:
        _trace_heartbeat_round(trace, core, event, effects, elapsed_ns)
    elif trace.ticket:
        _trace_read_index(trace, core, event, effects, elapsed_ns)
    if isinstance(outcome, Answer):
        if trace.round:
            followers = [node for kind, node in trace.recorded if kind == "acknowledged"]
            trace.add(Step("confirmed", core.id, elapsed_ns, by=(core.id, *followers), members=len(core.voters)))
        trace.add(Step("applied", core.id, elapsed_ns, index=outcome.index))


def _locate_read(trace: RequestTrace, core: Core, elapsed_ns: int) -> None:
    """Finds the traced request among the pending reads, and records what the read is waiting for.

    A read on the leader waits for replies to heartbeats. A read on a follower waits for the leader's ReadIndexReply.
    """
    token = trace.request.token
    for read in core.read_waits:
        if read.token == token:
            trace.round = read.round
            trace.add(Step("read-index", core.id, elapsed_ns, index=read.index))
            return
    for ticket, reads in core.tickets.items():
        if any(read_token == token for read_token, _ in reads):
            trace.ticket = ticket
            return


def _trace_heartbeat_round(
    trace: RequestTrace, core: Core, event: Event, effects: Sequence[Effect], elapsed_ns: int
) -> None:
    for message in _received_messages(event):
        if type(message) is AppendReply and message.round >= trace.round and message.term == core.term:
            trace.add_once(Step("acknowledged", message.follower, elapsed_ns))
    for to, message in _find_sent_appends(effects):
        if message.round >= trace.round:
            trace.add_once(Step("sent", core.id, elapsed_ns, to=to))


def _trace_read_index(
    trace: RequestTrace, core: Core, event: Event, effects: Sequence[Effect], elapsed_ns: int
) -> None:
    for effect in effects:
        if type(effect) is Send and type(effect.message) is ReadIndex and effect.message.ticket == trace.ticket:
            trace.leader = effect.to
            trace.add(Step("asked", core.id, elapsed_ns, to=effect.to))
    for message in _received_messages(event):
        if type(message) is ReadIndexReply and message.ticket == trace.ticket and message.index > 0:
            trace.add_once(Step("read-index", trace.leader, elapsed_ns, index=message.index))
