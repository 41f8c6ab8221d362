"""Tracks the client requests that wait for a response at a simulated host.

The same code as on a real node parses the requests and builds the HTTP responses.
"""

from __future__ import annotations

from splitbrain.harness.simenv.network import DeliveryCallback, SimulatedLink
from splitbrain.raftnode.answers import Answers, Asked, HttpAnswer, answer_for
from splitbrain.raftnode.http_api import Call, read_call
from splitbrain.raftnode.messages import Outcome, Request
from splitbrain.raftnode.replica import NEVER


class PendingClientRequest:
    """A client request that is waiting at a simulated node, with the link and the callback for its response."""

    __slots__ = ("deadline_ns", "on_response", "parsed_request", "response_link", "token")

    def __init__(self, token: int, response_link: SimulatedLink, on_response: DeliveryCallback) -> None:
        self.token = token  # The id of this request, which is unique in the simulation. A retry gets a new id.
        self.response_link = response_link
        self.on_response = on_response
        self.parsed_request: Asked
        # When the host's clock reaches this time, the node responds that the request's outcome is unknown.
        self.deadline_ns: int

    def send_response(self, response: HttpAnswer | None) -> None:
        """Sends `(token, response)` to the client. A response of None means that the connection broke."""
        self.response_link.send(self.on_response, (self.token, response))


class PendingRequestTable:
    """Holds the client requests that one simulated node has not responded to yet.

    It also queues new and cancelled requests until they are passed to the node's Raft code.
    """

    __slots__ = ("_answers", "_timeout_ns", "abandoned_tokens", "by_token", "new_requests")

    def __init__(self, answers: Answers, timeout_ns: int) -> None:
        self._answers = answers
        self._timeout_ns = timeout_ns
        # Holds the pending requests by their ids, with the oldest first.
        self.by_token: dict[int, PendingClientRequest] = {}
        self.new_requests: list[Request] = []
        self.abandoned_tokens: list[int] = []

    def add_request(self, call: Call, pending: PendingClientRequest, local_now_ns: int) -> None:
        """Queues a client request for the node's Raft code. An invalid request gets an error response at once."""
        parsed = read_call(call)
        if type(parsed) is HttpAnswer:
            pending.send_response(parsed)
            return
        assert type(parsed) is Asked, "simulated clients never request status pages"
        pending.parsed_request = parsed
        pending.deadline_ns = local_now_ns + self._timeout_ns
        self.by_token[pending.token] = pending
        self.new_requests.append(Request(pending.token, parsed.ask, parsed.identity))

    def abandon_request(self, token: int) -> bool:
        """Removes the request of a client that has disconnected. Returns whether the request was still pending."""
        if self.by_token.pop(token, None) is None:
            return False
        self.abandoned_tokens.append(token)
        return True

    def respond_to_request(self, token: int, outcome: Outcome) -> None:
        pending = self.by_token.pop(token, None)
        if pending is not None:
            pending.send_response(answer_for(self._answers, pending.parsed_request, outcome, {}))

    def expire_requests(self, local_now_ns: int) -> None:
        """Sends a timeout response for each request whose deadline has passed."""
        while self.earliest_deadline_ns() <= local_now_ns:
            pending = self.by_token.pop(next(iter(self.by_token)))
            self.abandoned_tokens.append(pending.token)
            pending.send_response(self._answers.timed_out(pending.parsed_request))

    def earliest_deadline_ns(self) -> int:
        """Returns when the oldest request expires, by the node's own clock, or NEVER if no request is pending."""
        for pending in self.by_token.values():
            return pending.deadline_ns
        return NEVER

    def close_all_connections(self) -> None:
        """Notifies all waiting clients that their connections broke because the process died."""
        for pending in self.by_token.values():
            pending.send_response(None)
        self.by_token.clear()
