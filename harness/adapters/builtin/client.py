"""Clients of our own node in test runs: they carry out over HTTP what `requests.py` decides, without a method for each operation."""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import replace

from splitbrain.harness.adapters.api import Unreachable, ask, begin_operation
from splitbrain.harness.adapters.builtin.requests import StoreSession, parse_response
from splitbrain.harness.adapters.client_group import AdapterClient, ClientGroup, describe_error
from splitbrain.harness.cluster import NANOSECONDS, OperationAttempt, OperationRequest
from splitbrain.raftnode.attempts import Got, KnownNodes, Try, carry_out


class StoreClient(AdapterClient):
    """One worker, with a session of its own."""

    def __init__(self, group: ClientGroup, requests: Iterator[OperationRequest]) -> None:
        self._session = StoreSession(KnownNodes(group.nodes_by_name), group.home, time.monotonic_ns)
        super().__init__(group, requests)

    def _run_attempts(self, request: OperationRequest) -> list[OperationAttempt]:
        return list(carry_out(self._session.plan_operation(request), self._send, self._back_off))

    def _send(self, wanted: Try) -> Got:
        self._current_node = wanted.node
        node = replace(self._group.nodes_by_name[wanted.node], seconds=wanted.time / NANOSECONDS)
        asked = wanted.request
        headers = {"Idempotency-Key": asked.key} if asked.key else {}
        begin_operation()  # for each request it is told apart whether it has left
        try:
            answer = ask(node, asked.method, asked.path, asked.content, headers)
        except Unreachable as error:
            return Got(node.name, error=str(error), sent=False)
        except Exception as error:  # noqa: BLE001 - it may have happened, whatever broke
            return Got(node.name, error=describe_error(error))
        return parse_response(node.name, answer.status, answer.content)
