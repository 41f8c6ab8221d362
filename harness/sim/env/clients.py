"""Simulated clients: workers' operations as requests over the network, attempt after attempt, like the real ones.

A client stands beside its home node, on that node's side of a cut. What it asks, of whom and how often, is decided in
`harness/adapters/builtin/requests.py`, for real clients too.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from splitbrain.harness.adapters.builtin.requests import StoreSession, parse_response
from splitbrain.harness.cluster import Completion, OperationAttempt, OperationRequest
from splitbrain.harness.sim.env.host import SimulatedHost
from splitbrain.harness.sim.env.network import SimulatedNetwork
from splitbrain.harness.sim.env.pending_requests import Asking
from splitbrain.harness.sim.env.scheduler import SimulationScheduler
from splitbrain.raftnode.answers import HttpAnswer
from splitbrain.raftnode.attempts import Got, KnownNodes, Pause, Plan, Try
from splitbrain.raftnode.http_api import Call


class ClientContext:
    """What all clients share: the world, the hosts, who leads as far as the clients of each place know, and who is told of ends."""

    __slots__ = ("done", "hosts", "last_token", "network", "places", "world")

    def __init__(
        self,
        world: SimulationScheduler,
        network: SimulatedNetwork,
        hosts: dict[str, SimulatedHost],
        done: Callable[[Completion], None],
    ) -> None:
        self.world, self.network, self.hosts, self.done = world, network, hosts, done
        self.places = {home: KnownNodes(network.node_ids) for home in network.node_ids}
        self.last_token = 0


class SimulatedClient:
    """One worker: at most one operation at a time, and of that at most one attempt."""

    __slots__ = (
        "_company",
        "_home",
        "_limit",
        "_node",
        "_plan",
        "_request",
        "_session",
        "_timer_at",
        "_token",
        "_waited",
    )

    def __init__(self, company: ClientContext, home: str) -> None:
        self._company, self._home = company, home
        self._session = StoreSession(company.places[home], home, lambda: company.world.now_ns)
        self._request: OperationRequest
        self._plan: Plan[tuple[OperationAttempt, ...]]
        self._node = ""  # where the last attempt went
        self._token = 0  # of the open attempt; 0: none
        self._limit = 0  # ns: when the open attempt is given up
        self._timer_at = 0  # ns: a timer rings then; 0: none is set
        self._waited = 0  # ns between attempts

    def start_operation(self, request: OperationRequest) -> None:
        """Takes an operation on."""
        self._request, self._plan, self._waited = request, self._session.plan_operation(request), 0
        self._go_on(None)

    def _go_on(self, got: Got | None, _other: Any = None) -> None:
        """The next attempt, or a pause before it, or the end of the operation."""
        company, self._token = self._company, 0
        world = company.world
        try:
            wanted = self._plan.send(got)
        except StopIteration as end:
            company.done(Completion(self._request.worker, self._request.op, end.value, self._waited))
            return
        if isinstance(wanted, Pause):
            self._waited += wanted.time
            world.call_at(world.now_ns + wanted.time, self._go_on)
            return
        company.last_token += 1
        self._node, self._token, self._limit = wanted.node, company.last_token, world.now_ns + wanted.time
        self._set_timer()
        company.network.requests[self._home][self._node].send(self._arrive, (wanted, self._token))

    def _arrive(self, what: tuple[Try, int], _other: Any) -> None:
        """The request reaches the node's machine. Where no process listens, it is refused; nothing has left the client."""
        (node, request), token = (what[0].node, what[0].request), what[1]
        if node in self._company.network.powered_off_nodes:
            return  # nobody is there, not even to refuse
        host, answers = self._company.hosts[node], self._company.network.responses[node][self._home]
        if host.up:
            call = Call(request.method, request.path.encode(), request.content or b"", request.key.encode() or None)
            host.ask(call, Asking(token, answers, self._heard))
        else:
            answers.send(self._refused, token)

    def _refused(self, token: int, _other: Any) -> None:
        if token == self._token:
            self._go_on(Got(self._node, error="connect-failed", sent=False))

    def _heard(self, what: tuple[int, HttpAnswer | None], _other: Any) -> None:
        """An answer, or the end of the connection; of an attempt that was given up it counts no more."""
        token, answer = what
        if token == self._token:
            lost = Got(self._node, error="broken: connection lost")
            self._go_on(parse_response(self._node, answer.status, answer.body) if answer else lost)

    def _set_timer(self) -> None:
        """One timer, which looks when it rings whether the open attempt is over by then."""
        if not self._timer_at or self._limit < self._timer_at:
            self._timer_at = self._limit
            self._company.world.call_at(self._limit, self._ring, self._limit)

    def _ring(self, which: int, _other: Any) -> None:
        if which != self._timer_at:
            return
        self._timer_at = 0
        if self._token and self._company.world.now_ns < self._limit:
            self._set_timer()
        elif self._token:
            # The client closes the connection; a node that can hear of it forgets who waited.
            host = self._company.hosts[self._node]
            self._company.network.requests[self._home][self._node].send(host.forget, self._token)
            self._go_on(Got(self._node, error="timeout"))

    def break_connection(self, home: str, node: str, host: SimulatedHost) -> bool:
        """Connections from that place to that node break; whether this client waited on one."""
        if not self._token or (home, node) != (self._home, self._node):
            return False
        host.forget(self._token)
        self._go_on(Got(node, error="broken: connection lost"))
        return True
