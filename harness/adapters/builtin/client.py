"""The client of the built-in store on real nodes. It sends the HTTP requests of `operation_http_requests.py`."""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import replace

from splitbrain.harness.adapters.api import Unreachable, http_request, start_operation_trace
from splitbrain.harness.adapters.builtin.operation_http_requests import StoreSession, parse_response
from splitbrain.harness.adapters.clients.threads import AdapterClient, ClientGroup, describe_error
from splitbrain.harness.cluster import OperationAttempt, OperationRequest
from splitbrain.harness.util.units import SECOND
from splitbrain.raftnode.attempts import Got, KnownNodes, Try, carry_out


class StoreClient(AdapterClient):
    """A client thread that sends operations to the built-in store. Each client opens its own session in the store."""

    def __init__(self, group: ClientGroup, requests: Iterator[OperationRequest]) -> None:
        self._session = StoreSession(KnownNodes(group.nodes_by_name), group.home, time.monotonic_ns)
        super().__init__(group, requests)

    def _run_attempts(self, request: OperationRequest) -> list[OperationAttempt]:
        return list(carry_out(self._session.plan_operation(request), self._send_http_request, self._back_off))

    def _send_http_request(self, attempt: Try) -> Got:
        self._current_node = attempt.node
        node = replace(self._group.nodes_by_name[attempt.node], seconds=attempt.time / SECOND)
        request = attempt.request
        headers = {"Idempotency-Key": request.key} if request.key else {}
        # This client needs to know when a request was never sent, which `http_request` signals by raising
        # `Unreachable`. But `http_request` does so only if it remembers no earlier request. So make it forget the
        # earlier ones.
        start_operation_trace()
        try:
            response = http_request(node, request.method, request.path, request.content, headers)
        except Unreachable as error:
            return Got(node.name, error=str(error), sent=False)
        except Exception as error:  # noqa: BLE001 - after any other error, the request may have taken effect
            return Got(node.name, error=describe_error(error))
        return parse_response(node.name, response.status, response.content)
