"""Simulates clients, which send each operation over the network and retry it just as real clients do.

Each client is located at one node, which the code calls its home node. In a partition, the client is on that node's
side.

Simulated and real clients share their request and retry logic, which is in
`harness/adapters/builtin/operation_http_requests.py`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from splitbrain.harness.adapters.builtin.operation_http_requests import StoreSession, parse_response
from splitbrain.harness.cluster import Completion, OperationAttempt, OperationRequest
from splitbrain.harness.net.request_faults import FaultyConnection, Message, RequestFault
from splitbrain.harness.simenv.host import SimulatedHost
from splitbrain.harness.simenv.network import DeliveryCallback, SimulatedNetwork
from splitbrain.harness.simenv.pending_requests import PendingClientRequest
from splitbrain.harness.simenv.scheduler import SimulationScheduler
from splitbrain.raftnode.answers import HttpAnswer
from splitbrain.raftnode.attempts import Got, KnownNodes, Pause, Plan, Try
from splitbrain.raftnode.http_api import Call

CONNECTION_LOST_ERROR = "broken: connection lost"
NOMINAL_MESSAGE_BYTES = 100  # Simulated messages have no size, but a request fault needs one to cut them short.


class ClientContext:
    """Holds the state that all simulated clients share."""

    __slots__ = ("hosts", "known_nodes", "last_token", "network", "on_completion", "scheduler")

    def __init__(
        self,
        scheduler: SimulationScheduler,
        network: SimulatedNetwork,
        hosts: dict[str, SimulatedHost],
        on_completion: Callable[[Completion], None],
    ) -> None:
        self.scheduler = scheduler
        self.network = network
        self.hosts = hosts
        self.on_completion = on_completion
        # Each client runs next to one node, its home node. Clients at the same node share what they know about who the
        # leader is.
        self.known_nodes = {home_node: KnownNodes(network.node_ids) for home_node in network.node_ids}
        self.last_token = 0


class SimulatedClient:
    """A simulated client that runs one operation at a time, and never has more than one request in flight."""

    __slots__ = (
        "_attempt_deadline_ns",
        "_attempt_node",
        "_attempt_token",
        "_backoff_ns",
        "_context",
        "_home_node",
        "_request",
        "_retry_plan",
        "_session",
        "_timer_ns",
    )

    def __init__(self, context: ClientContext, home_node: str) -> None:
        self._context = context
        self._home_node = home_node
        self._session = StoreSession(context.known_nodes[home_node], home_node, lambda: context.scheduler.now_ns)
        self._request: OperationRequest
        self._retry_plan: Plan[tuple[OperationAttempt, ...]]
        self._attempt_node = ""
        self._attempt_token = 0  # The id of the request in flight, or 0 if there is none.
        self._attempt_deadline_ns = 0
        self._timer_ns = 0  # When the client's timeout timer fires, or 0 if no timer is set.
        self._backoff_ns = 0  # The total time that the current operation has spent waiting between retries.

    def start_operation(self, request: OperationRequest) -> None:
        self._request = request
        self._retry_plan = self._session.plan_operation(request)
        self._backoff_ns = 0
        self._advance_operation(None)

    def break_connection(self, home_node: str, node: str, host: SimulatedHost) -> bool:
        """Fails this client's request in flight if it uses a connection that has broken. Returns whether it did.

        The broken connection leads from the clients on the machine `home_node` to the server `node`.
        """
        if not self._attempt_token or (home_node, node) != (self._home_node, self._attempt_node):
            return False
        host.abandon_request(self._attempt_token)
        self._advance_operation(Got(node, error=CONNECTION_LOST_ERROR))
        return True

    def _advance_operation(self, attempt_result: Got | None, _unused: Any = None) -> None:
        """Decides what to do next for the current operation: send a request, wait before a retry, or finish.

        `attempt_result` is the outcome of the previous request, or None at the start and after a wait.
        """
        context = self._context
        scheduler = context.scheduler
        self._attempt_token = 0
        try:
            next_action = self._retry_plan.send(attempt_result)
        except StopIteration as stop:
            context.on_completion(Completion(self._request.worker, self._request.op, stop.value, self._backoff_ns))
            return
        if isinstance(next_action, Pause):
            self._backoff_ns += next_action.time
            scheduler.call_at(scheduler.now_ns + next_action.time, self._advance_operation)
            return
        context.last_token += 1
        self._attempt_node = next_action.node
        self._attempt_token = context.last_token
        self._attempt_deadline_ns = scheduler.now_ns + next_action.time
        self._schedule_attempt_timer()
        link = context.network.requests[self._home_node][self._attempt_node]
        for fault, nodes in context.network.request_faults.items():
            if next_action.node in nodes:
                self._send_through_fault(fault, next_action, self._attempt_token)
                return
        link.send(self._deliver_request, (next_action, self._attempt_token, self._handle_response))

    def _send_through_fault(self, fault: RequestFault, attempt: Try, token: int) -> None:
        network, host = self._context.network, self._context.hosts[attempt.node]
        link = network.requests[self._home_node][attempt.node]
        response_link = network.responses[attempt.node][self._home_node]
        connection = FaultyConnection(
            fault,
            reset_client=lambda: response_link.send(self._handle_response, (token, None)),
            reset_server=lambda: link.send(host.abandon_request, token),
        )

        def intercept_response(payload: tuple[int, HttpAnswer | None], _link: Any) -> None:
            size_bytes = NOMINAL_MESSAGE_BYTES if payload[1] else 0
            connection.handle_server_message(Message(size_bytes, lambda _size: self._handle_response(payload, None)))

        def send_if_complete(size_bytes: int) -> None:
            if size_bytes == NOMINAL_MESSAGE_BYTES:
                link.send(self._deliver_request, (attempt, token, intercept_response))

        connection.handle_client_message(Message(NOMINAL_MESSAGE_BYTES, send_if_complete))

    def _deliver_request(self, payload: tuple[Try, int, DeliveryCallback], _link: Any) -> None:
        """Hands a request to the target host, or refuses the connection if no process is listening there."""
        attempt, token, on_response = payload
        network = self._context.network
        if attempt.node in network.powered_off_nodes:
            return  # A machine without power cannot even refuse the connection, so the attempt times out.
        host = self._context.hosts[attempt.node]
        response_link = network.responses[attempt.node][self._home_node]
        if host.up:
            request = attempt.request
            call = Call(request.method, request.path.encode(), request.content or b"", request.key.encode() or None)
            host.receive_request(call, PendingClientRequest(token, response_link, on_response))
        else:
            response_link.send(self._handle_connection_refused, token)

    def _handle_connection_refused(self, token: int, _link: Any) -> None:
        if token == self._attempt_token:
            self._advance_operation(Got(self._attempt_node, error="connect-failed", sent=False))

    def _handle_response(self, payload: tuple[int, HttpAnswer | None], _link: Any) -> None:
        """Handles a response or a closed connection, unless the client has already given up on that request."""
        token, response = payload
        if token != self._attempt_token:
            return
        if response:
            self._advance_operation(parse_response(self._attempt_node, response.status, response.body))
        else:
            self._advance_operation(Got(self._attempt_node, error=CONNECTION_LOST_ERROR))

    def _schedule_attempt_timer(self) -> None:
        """Makes sure that a timer fires by the deadline of the current request, so that a timeout is detected."""
        deadline_ns = self._attempt_deadline_ns
        # Timers are never cancelled, so an earlier request's timer may still be pending. If that timer is due at or
        # before the new deadline, no new timer is needed yet. When it fires, `_handle_attempt_timer` sets a timer for
        # the remaining time.
        if not self._timer_ns or deadline_ns < self._timer_ns:
            self._timer_ns = deadline_ns
            self._context.scheduler.call_at(deadline_ns, self._handle_attempt_timer, deadline_ns)

    def _handle_attempt_timer(self, timer_ns: int, _unused: Any) -> None:
        if timer_ns != self._timer_ns:
            return
        self._timer_ns = 0
        if not self._attempt_token:
            return
        if self._context.scheduler.now_ns < self._attempt_deadline_ns:
            self._schedule_attempt_timer()
            return
        # The client closes its connection. If the node is reachable, it notices that and drops the pending request.
        host = self._context.hosts[self._attempt_node]
        link = self._context.network.requests[self._home_node][self._attempt_node]
        link.send(host.abandon_request, self._attempt_token)
        self._advance_operation(Got(self._attempt_node, error="timeout"))
