"""Vault's secrets in its own Raft storage: registers and lists, with check-and-set.

To install it: micromamba create -p DIR -c conda-forge vault, then put DIR/bin in PATH.
"""

from __future__ import annotations

import json
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from splitbrain.systems import Node, RolledBack, System, http_request

MAX_CAS_ATTEMPTS = 100
START = """
vault server -config=vault.json &
until vault operator unseal "$(cat key)"; do kill -0 $! || exit 1; sleep 0.3; done >unseal.log 2>&1
wait $!
"""


class Vault(System):
    port = 8200
    time_scale = 5.0  # An election takes a few seconds.
    client_timeout_seconds = 3.0  # Writing a secret takes several log entries, and each is synced.

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        storage = {
            "path": str(node.data / "raft"),
            "node_id": node.name,
            "performance_multiplier": "1",
            "retry_join": [{"leader_api_addr": f"http://{peer.address}"} for peer in nodes],
        }
        settings = {
            "storage": {"raft": storage},
            "listener": {"tcp": {"address": node.address, "tls_disable": True}},
            "api_addr": f"http://{node.address}",
            "cluster_addr": f"http://{node.host}:8201",
            "disable_mlock": True,
        }
        (node.data / "raft").mkdir(exist_ok=True)
        (node.data / "vault.json").write_text(json.dumps(settings))
        return ["sh", "-c", START]

    def environment(self, node: Node) -> Mapping[str, str]:
        return {"VAULT_ADDR": f"http://{node.address}", "HOME": str(node.data)}

    def version(self) -> Sequence[object]:
        return ["vault", "version"]

    def begin(self, nodes: Sequence[Node]) -> None:
        """Creates the cluster at the first node, and gives all nodes the key that unseals them at each start."""
        credentials = http_request(
            replace(nodes[0], seconds=30), "PUT", "/v1/sys/init", {"secret_shares": 1, "secret_threshold": 1}
        ).json
        for node in nodes:
            (node.data / "token").write_text(credentials["root_token"])
            (node.data / "key").write_text(credentials["keys"][0])
        self.post_until_success(nodes[0], "sys/mounts/kv", {"type": "kv", "options": {"version": "2"}})
        for node in nodes:
            self.post_until_success(node, "kv/data/begin", {"data": {}})
        while not self.are_all_nodes_voters(nodes[0]):
            time.sleep(0.3)

    def are_all_nodes_voters(self, node: Node) -> bool:
        """Returns whether all nodes are voters. A node that has joined has no vote for ten seconds or more."""
        members = self.call(replace(node, seconds=30), "GET", "sys/storage/raft/configuration").json
        return all(peer["voter"] for peer in members["data"]["config"]["servers"])

    def post_until_success(self, node: Node, path: str, body: Any) -> None:
        while self.call(replace(node, seconds=30), "POST", path, body).status >= 300:
            time.sleep(0.3)

    def is_leader(self, node: Node) -> bool:
        return bool(http_request(node, "GET", "/v1/sys/leader").json.get("is_self"))

    def read(self, node: Node, key: str) -> str | None:
        return self.read_with_version(node, key)[0]

    def write(self, node: Node, key: str, value: str) -> None:
        self.put(node, key, value)

    def cas(self, node: Node, key: str, expected: str, value: str) -> bool:
        current, version = self.read_with_version(node, key)
        return current == expected and self.put(node, key, value, cas=version)

    def append(self, node: Node, key: str, element: str) -> None:
        for _ in range(MAX_CAS_ATTEMPTS):
            current, version = self.read_with_version(node, key)
            if self.put(node, key, f"{current or ''}{element} ", cas=version):
                return
        raise RolledBack("every compare-and-set met a concurrent update")

    def elements(self, node: Node, key: str) -> list[str]:
        return (self.read(node, key) or "").split()

    def read_with_version(self, node: Node, key: str) -> tuple[str | None, int]:
        """Returns the value and its version. The version of a missing key is 0."""
        response = self.call(node, "GET", f"kv/data/{key}")
        if response.status == 404 and not response.json["errors"]:
            return None, 0
        if response.status != 200:
            raise OSError(response.content.decode())
        data = response.json["data"]
        return data["data"]["value"], data["metadata"]["version"]

    def put(self, node: Node, key: str, value: str, **options: int) -> bool:
        """Writes the value. Returns False if the option `cas` names a version other than the current one."""
        response = self.call(node, "POST", f"kv/data/{key}", {"data": {"value": value}, "options": options})
        if response.status == 400 and "check-and-set" in response.content.decode():
            return False
        if response.status != 200:
            raise OSError(response.content.decode())
        return True

    def call(self, node: Node, method: str, path: str, body: Any = None) -> Any:
        return http_request(node, method, f"/v1/{path}", body, {"X-Vault-Token": (node.data / "token").read_text()})
