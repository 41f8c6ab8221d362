"""An adapter that shows the built-in store to Splitbrain as any user's store, for `finding_power.py`.

The nodes print no events and have no failpoints, and Splitbrain does not know the format of their files. So a planted
bug can show only in the clients' histories, in `leads`, in a node's exit or in its log.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any
from urllib.parse import quote

from splitbrain.systems import Node, NotDone, OutcomeUnknown, System, http_request

ROOT = Path(__file__).resolve().parents[1]
PEER_PORT = 7002
# The build is not a setting, because some revisions of Splitbrain would then check the adapter anew for each bug.
BUILD_VARIABLE = "BLACK_BOX_BUILD"


def key_path(key: str) -> str:
    return "/kv/" + quote(key, safe="")


class BlackBoxStore(System):
    port = 7001
    deduplicates_retries = True  # updates carry an Idempotency-Key
    environment: Mapping[str, str] = {"PYTHONPATH": str(ROOT)}

    def __init__(self) -> None:
        self.sessions: dict[str, str] = {}  # by client

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        options = {
            "--build": os.environ.get(BUILD_VARIABLE, "current"),
            "--id": node.name,
            "--data": node.data,
            "--client": node.address,
            "--peer": f"{node.host}:{PEER_PORT}",
            "--members": ",".join(member.name for member in nodes),
            "--peers": ",".join(f"{peer.name}={peer.host}:{PEER_PORT}" for peer in nodes if peer != node),
            "--cluster": "black-box",
            "--seed": self.settings["seed"],
        }
        return [sys.executable, "-P", "-m", "raftnode", *(word for option in options.items() for word in option)]

    def is_leader(self, node: Node) -> int:
        status = http_request(node, "GET", "/status").json
        return int(status["term"]) if status["role"] == "leader" else 0

    def read(self, node: Node, key: str) -> Any:
        response = self.request(node, "GET", key_path(key))
        return response["value"] if response else None

    def write(self, node: Node, key: str, value: str) -> None:
        self.update(node, "PUT", key_path(key), {"value": value})

    def delete(self, node: Node, key: str) -> None:
        self.update(node, "DELETE", key_path(key))

    def cas(self, node: Node, key: str, expected: str, value: str) -> bool:
        return self.update(node, "POST", f"{key_path(key)}/cas", {"expect": expected, "value": value}) is not None

    def append(self, node: Node, key: str, element: str) -> None:
        self.update(node, "POST", f"{key_path(key)}/append", {"element": element})

    def elements(self, node: Node, key: str) -> list[str]:
        return self.read(node, key) or []

    def update(self, node: Node, method: str, path: str, body: Any = None) -> Any:
        if node.client not in self.sessions:
            try:
                self.sessions[node.client] = self.request(node, "POST", "/sessions")["session"]
            except NotDone:
                raise
            except Exception as error:
                raise NotDone("no session") from error  # the update itself has not been sent
        headers = {"Idempotency-Key": f"{self.sessions[node.client]}:{node.operation + 1}"}
        return self.request(node, method, path, body, headers)

    def request(
        self, node: Node, method: str, path: str, body: Any = None, headers: Mapping[str, str] | None = None
    ) -> Any:
        """Returns the response's body, or None if the key is missing or a compare-and-set met another value."""
        response = http_request(node, method, path, body, headers)
        content = response.json
        if response.status == 200:
            return content
        code = content["code"]
        if code in {"key-not-found", "cas-mismatch"}:
            return None
        if code == "unknown-session":
            self.sessions.pop(node.client, None)
            raise OutcomeUnknown(code)  # under a new session, a retry could be applied a second time
        if not content["definite"]:
            raise OSError(code)
        is_worth_retrying = method == "GET" or response.status in {307, 503}
        raise NotDone(code, leader=content.get("leader", ""), final=not is_worth_retrying)
