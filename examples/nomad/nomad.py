"""Adapter for Nomad's variables: registers and lists.

To install Nomad: micromamba create -p DIR -c conda-forge nomad, then put DIR/bin in PATH.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any

from splitbrain.systems import Node, NotDone, RolledBack, System, http_request

MAX_CAS_ATTEMPTS = 100
NO_LEADER = "No cluster leader"


class Nomad(System):
    port = 4646
    time_scale = 4.0  # An election takes a few seconds.
    settings: Mapping[str, Any] = {"reads": ("default", "stale")}

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        join = {"retry_join": [f"{peer.host}:4648" for peer in nodes], "retry_interval": "1s"}
        settings = {
            "name": node.name,
            "data_dir": str(node.data / "nomad"),
            "bind_addr": node.host,
            "limits": {"http_max_conns_per_client": 0},
            "server": {"enabled": True, "bootstrap_expect": len(nodes), "server_join": join},
        }
        (node.data / "nomad.json").write_text(json.dumps(settings))
        return ["nomad", "agent", "-config", node.data / "nomad.json"]

    def version(self) -> Sequence[object]:
        return ["nomad", "version"]

    def is_leader(self, node: Node) -> int:
        stats = http_request(node, "GET", "/v1/agent/self").json["stats"]
        return int(stats["raft"]["term"]) if stats["nomad"]["leader"] == "true" else 0

    def read(self, node: Node, key: str) -> str | None:
        return self.read_with_version(node, key)[0]

    def write(self, node: Node, key: str, value: str) -> None:
        self.put(node, key, value)

    def cas(self, node: Node, key: str, expected: str, value: str) -> bool:
        current, index = self.read_with_version(node, key)
        return current == expected and self.put(node, key, value, f"?cas={index}")

    def append(self, node: Node, key: str, element: str) -> None:
        for _ in range(MAX_CAS_ATTEMPTS):
            current, index = self.read_with_version(node, key)
            if self.put(node, key, f"{current or ''}{element} ", f"?cas={index}"):
                return
        raise RolledBack("every compare-and-set met a concurrent update")

    def elements(self, node: Node, key: str) -> list[str]:
        return (self.read(node, key) or "").split()

    def read_with_version(self, node: Node, key: str) -> tuple[str | None, int]:
        """Returns the value and the index at which it was written. The index of a missing key is 0."""
        response = http_request(node, "GET", f"/v1/var/{key}" + ("?stale" if self.settings["reads"] == "stale" else ""))
        if response.status == 404:
            return None, 0
        self.raise_for_status(response)
        return response.json["Items"]["value"], response.json["ModifyIndex"]

    def put(self, node: Node, key: str, value: str, condition: str = "") -> bool:
        """Writes the value, and returns whether the condition held."""
        response = http_request(node, "PUT", f"/v1/var/{key}{condition}", {"Path": key, "Items": {"value": value}})
        if response.status == 409:
            return False
        self.raise_for_status(response)
        return True

    def raise_for_status(self, response: Any) -> None:
        if response.status != 200:
            message = response.content.decode()
            raise NotDone(message) if NO_LEADER in message else OSError(message)
