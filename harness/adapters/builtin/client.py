"""Clients of our own node in test runs: they carry out over HTTP what `requests.py` decides, without a method for each operation."""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import replace

from splitbrain.harness.adapters.api import Unreachable, ask, begins
from splitbrain.harness.adapters.builtin.requests import StoreSession, answer_of
from splitbrain.harness.adapters.client_group import Client, ClientGroup, words_of
from splitbrain.harness.cluster import NANOSECONDS, Attempt, Request
from splitbrain.raftnode.attempts import Got, KnownNodes, Try, carry_out


class StoreClient(Client):
    """One worker, with a session of its own."""

    def __init__(self, group: ClientGroup, requests: Iterator[Request]) -> None:
        self._session = StoreSession(KnownNodes(group.by_name), group.home, time.monotonic_ns)
        super().__init__(group, requests)

    def _operate(self, request: Request) -> list[Attempt]:
        return list(carry_out(self._session.operate(request), self._send, self._pause))

    def _send(self, wanted: Try) -> Got:
        self._node = wanted.node
        node = replace(self._home.by_name[wanted.node], seconds=wanted.time / NANOSECONDS)
        asked = wanted.request
        headers = {"Idempotency-Key": asked.key} if asked.key else {}
        begins()  # for each request it is told apart whether it has left
        try:
            answer = ask(node, asked.method, asked.path, asked.content, headers)
        except Unreachable as error:
            return Got(node.name, error=str(error), sent=False)
        except Exception as error:  # noqa: BLE001 - it may have happened, whatever broke
            return Got(node.name, error=words_of(error))
        return answer_of(node.name, answer.status, answer.content)
