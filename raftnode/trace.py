"""The steps of one request at one node, for a client that asks for them with `trace=true`.

The core has no code for this. The server shows each event, its effects and the core's state after the step to an observer, but only
while a client asks for a trace, so other requests pay nothing. All times are by the clock of the answering node: what a
follower did has the time at which its acknowledgement arrived. No decision lives here.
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

MOST_STEPS = 200
"""A request that waits for long is sent again and again: what comes after so many steps is not kept."""


@dataclass(slots=True)
class RequestTrace:
    """What has happened to a request so far. Times are nanoseconds of the node's clock."""

    node: str
    request: Request
    began: int
    steps: list[Step] = field(default_factory=list)
    index: int = 0  # of its entry, or that it may be read at; 0: not known yet
    term: int = 0  # of its entry
    round: int = 0  # of heartbeats that must confirm the read; 0: none
    ticket: int = 0  # under which the leader was asked for an index; 0: it was not
    asked: str = ""  # the leader that was asked
    seen: dict[tuple[str, str], None] = field(default_factory=dict)  # added once: (step, node or receiver)

    def __post_init__(self) -> None:
        self.steps.append(Step("received", self.node, 0))

    def add(self, step: Step) -> None:
        if len(self.steps) < MOST_STEPS:
            self.steps.append(step)

    def once(self, step: Step) -> None:
        """Adds a step, but the first of its kind for its node and its receiver alone."""
        name = (step.step, step.to or step.node)
        if name not in self.seen:
            self.seen[name] = None
            self.add(step)

    def finish(self, status: int, now: int) -> tuple[Step, ...]:
        """The whole life, which ends with an answer of this HTTP status."""
        return (*self.steps, Step("answered", self.node, now - self.began, status=status))


def record_step(lives: Iterable[RequestTrace], core: Core, event: Event, effects: Sequence[Effect], now: int) -> None:
    """Adds to each life what a step of the core, which has just ended, did for it."""
    for life in lives:
        ns = now - life.began
        if isinstance(life.request.ask, Read | Scan):
            _read(life, core, event, effects, ns)
        else:
            _write(life, core, effects, ns)


def add_trace_to_body(body: bytes, steps: Sequence[Step]) -> bytes:
    """The body of an answer, a JSON object with at least one field, with a field `trace` behind the others."""
    return body[:-1] + b',"trace":' + msgspec.json.encode(steps) + b"}"


def _outcome(life: RequestTrace, effects: Sequence[Effect]) -> Outcome | None:
    return next((each.outcome for each in effects if type(each) is Reply and each.token == life.request.token), None)


def _sent(effects: Sequence[Effect]) -> list[tuple[str, AppendEntries]]:
    return [(each.to, each.message) for each in effects if type(each) is Send and type(each.message) is AppendEntries]


# --- writes -----------------------------------------------------------------------------------------------------------------


def _write(life: RequestTrace, core: Core, effects: Sequence[Effect], ns: int) -> None:
    outcome = _outcome(life, effects)
    if not life.index:
        life.index = core.waiting_at.get(life.request.token, 0)
        life.term = core.log.term_at(life.index) or 0
        if life.index:
            life.add(Step("appended", core.id, ns, index=life.index, term=life.term))
        elif isinstance(outcome, NotLeader):
            life.add(Step("redirected", core.id, ns, to=outcome.leader))
    if not life.index:
        return
    _overruled(life, core, effects, ns)
    sent = _sent(effects)
    for to, message in sent:
        if message.prev_index < life.index <= message.prev_index + len(message.entries):
            life.add(Step("sent", core.id, ns, to=to))
    if core.log.term_at(life.index) != life.term:
        return
    holders = _holders(life, core)
    for node in holders:
        life.once(Step("persisted", node, ns))
    if core.commit >= life.index:
        by = tuple(holders) if core.role == LEADER else ()
        life.once(Step("committed", core.id, ns, life.index, life.term, by=by, members=len(core.voters)))
    if core.applied >= life.index:
        life.once(Step("applied", core.id, ns, index=life.index))
    if isinstance(outcome, Answer) and outcome.index not in {0, life.index}:
        life.once(Step("remembered", core.id, ns, index=outcome.index))
    for to, message in sent:
        if message.commit >= life.index:
            life.once(Step("told", core.id, ns, to=to))


def _holders(life: RequestTrace, core: Core) -> list[str]:
    """Who has the entry on disk, as far as this node knows."""
    own = [core.id] if core.durable >= life.index else []
    return own + [peer for peer, progress in core.progress.items() if progress.match >= life.index]


def _overruled(life: RequestTrace, core: Core, effects: Sequence[Effect], ns: int) -> None:
    for each in effects:
        if type(each) is Note and each.kind == "resigned":
            life.add(Step("resigned", core.id, ns, term=each.fields["term"]))
        elif type(each) is Note and each.kind == "cut" and each.fields["from"] <= life.index:
            life.once(Step("cut", core.id, ns, index=life.index, term=life.term))


# --- reads ------------------------------------------------------------------------------------------------------------------


def _read(life: RequestTrace, core: Core, event: Event, effects: Sequence[Effect], ns: int) -> None:
    outcome = _outcome(life, effects)
    if isinstance(outcome, NotLeader):
        life.add(Step("redirected", core.id, ns, to=outcome.leader))
    if not life.round and not life.ticket:
        _begin_read(life, core, ns)
    if life.round:
        _confirm(life, core, event, effects, ns)
    elif life.ticket:
        for each in effects:
            if type(each) is Send and type(each.message) is ReadIndex and each.message.ticket == life.ticket:
                life.asked = each.to
                life.add(Step("asked", core.id, ns, to=each.to))
        for message in event.messages if type(event) is Arrived else ():
            if type(message) is ReadIndexReply and message.ticket == life.ticket and message.index > 0:
                life.once(Step("read-index", life.asked, ns, index=message.index))
    if isinstance(outcome, Answer):
        if life.round:
            by = (core.id, *(node for step, node in life.seen if step == "acknowledged"))
            life.add(Step("confirmed", core.id, ns, by=by, members=len(core.voters)))
        life.add(Step("applied", core.id, ns, index=outcome.index))


def _begin_read(life: RequestTrace, core: Core, ns: int) -> None:
    """Finds out what the read waits for: a round of this leader's heartbeats, or an index that the leader is asked for."""
    token = life.request.token
    for wait in core.read_waits:
        if wait.token == token:
            life.round = wait.round
            life.add(Step("read-index", core.id, ns, index=wait.index))
            return
    for ticket, asked in core.tickets.items():
        if any(each == token for each, _ in asked):
            life.ticket = ticket
            return


def _confirm(life: RequestTrace, core: Core, event: Event, effects: Sequence[Effect], ns: int) -> None:
    for message in event.messages if type(event) is Arrived else ():
        if type(message) is AppendReply and message.round >= life.round and message.term == core.term:
            life.once(Step("acknowledged", message.follower, ns))
    for to, message in _sent(effects):
        if message.round >= life.round:
            life.once(Step("sent", core.id, ns, to=to))
