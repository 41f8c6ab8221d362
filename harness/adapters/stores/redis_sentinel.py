# /// script
# dependencies = ["redis>=5,<9"]
# ///
"""The adapter for Redis with a sentinel on each node: registers with compare-and-set, and lists.

Each client is assigned to one node, and asks that node's sentinel for the primary's address. It then reads and writes
at the primary.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Any

import redis

from splitbrain.harness.adapters.api import Node, NotDone, System
from splitbrain.harness.adapters.bystanders import Capacity
from splitbrain.harness.adapters.protocol_clients.redis import scripts
from splitbrain.harness.adapters.protocol_clients.redis.info import read_capacity
from splitbrain.harness.adapters.protocol_clients.redis.options import build_connection_options

SENTINEL_PORT = 26379
SOCKET_TIMEOUT_SECONDS = 0.5
SENTINEL_START_SECONDS = 50  # less than the timeout of `begin`, which would not name the cause
CAS_SCRIPT = scripts.CAS


def dial(host: str, port: int) -> redis.Redis:
    """Returns a client without retries."""
    return redis.Redis(host, port, **build_connection_options(SOCKET_TIMEOUT_SECONDS))


def _is_sentinel_ready(node: Node, peer_count: int, deadline: float) -> bool:
    try:
        with dial(node.host, SENTINEL_PORT) as sentinel:
            return bool(sentinel.sentinel_master("store")["num-other-sentinels"] >= peer_count)
    except (redis.ConnectionError, redis.TimeoutError):  # The node counts as started once its server listens.
        if time.monotonic() >= deadline:
            raise
        return False


class RedisSentinel(System):
    """The adapter for Redis with Sentinel failover. Its histories are checked for linearizability.

    Violations are expected: Redis acknowledges a write before it replicates it, so it may lose writes.
    """

    port = 6379
    packages: Sequence[str] = ("redis-server", "redis-sentinel")
    time_scale = 2.5  # Faults last 2.5 times as long as usual, because a failover takes three seconds.
    # Sentinel promotes no replica that has not reached the primary since its own restart.
    survives_minority_loss = False
    server_settings: Sequence[str] = ("appendonly yes",)
    # The default of `replica-ignore-disk-write-errors` asks for this panic.
    expected_crashes: Sequence[str] = ("Replica was unable to write command to disk",)
    maintenance: Sequence[str] = ("rewrite_log", "save_snapshot")
    _external_maintenance = ()  # Both fork the server, and write all of its data.

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        first = nodes[0]
        settings = [f"bind {node.host}", f"port {self.port}", "protected-mode no", *self.server_settings]
        if node != first:
            settings.append(f"replicaof {first.host} {self.port}")
        (node.data / "redis.conf").write_text("\n".join([*settings, ""]))
        sentinel_settings = [
            f"bind {node.host}",
            f"port {SENTINEL_PORT}",
            "protected-mode no",
            f"sentinel monitor store {first.host} {self.port} {len(nodes) // 2 + 1}",
            f"sentinel announce-ip {node.host}",  # With relays, its connections seem to it to come from 127.0.0.1.
            "sentinel down-after-milliseconds store 1000",
            "sentinel failover-timeout store 3000",
            # List the replicas explicitly. Otherwise, a sentinel would take ten seconds to discover them.
            *[f"sentinel known-replica store {member.host} {self.port}" for member in nodes[1:]],
        ]
        (node.data / "sentinel.conf").write_text("\n".join([*sentinel_settings, ""]))
        return ["sh", "-c", "redis-sentinel sentinel.conf & exec redis-server redis.conf"]

    def version(self) -> Sequence[object]:
        return ["redis-server", "--version"]

    def begin(self, nodes: Sequence[Node]) -> None:
        """Waits until a failover can work: the replicas have caught up, and the sentinels know each other."""
        peer_count = len(nodes) - 1
        deadline = time.monotonic() + SENTINEL_START_SECONDS
        while not all(_is_sentinel_ready(node, peer_count, deadline) for node in nodes):
            time.sleep(0.1)
        primary = self.connect(nodes[0], nodes)
        while primary.wait(peer_count, 100) < peer_count:
            pass

    def is_leader(self, node: Node) -> bool:
        return bool(dial(node.host, node.port).execute_command("ROLE")[0] == "master")

    def measure_capacity(self, node: Node) -> Capacity:
        with dial(node.host, node.port) as server:
            return read_capacity(server.info())

    def connect(self, node: Node, nodes: Sequence[Node]) -> redis.Redis:
        primary = dial(node.host, SENTINEL_PORT).sentinel_get_master_addr_by_name("store")
        if not primary:
            raise NotDone("the sentinel knows no primary")
        return dial(*primary)

    def read(self, client: redis.Redis, key: str) -> Any:
        return client.get(key)

    def write(self, client: redis.Redis, key: str, value: str) -> None:
        self.update(client, "SET", key, value)

    def delete(self, client: redis.Redis, key: str) -> None:
        self.update(client, "DEL", key)

    def cas(self, client: redis.Redis, key: str, expected: str, value: str) -> bool:
        return self.update(client, "EVAL", CAS_SCRIPT, 1, key, expected, value) == 1

    def append(self, client: redis.Redis, key: str, element: str) -> None:
        self.update(client, "RPUSH", key, element)

    def elements(self, client: redis.Redis, key: str) -> Any:
        return client.lrange(key, 0, -1)

    def rewrite_log(self, node: Node) -> None:
        with dial(node.host, node.port) as server:
            server.bgrewriteaof()

    def save_snapshot(self, node: Node) -> None:
        with dial(node.host, node.port) as server:
            server.bgsave(schedule=True)

    def update(self, client: redis.Redis, *command: object) -> object:
        """Executes an update and returns the reply.

        If Redis replies with an error, for example because the node is a read-only replica, the update had no effect.
        """
        try:
            return client.execute_command(*command)
        except redis.ResponseError as error:
            raise NotDone(error) from error


class RedisMinReplicas(RedisSentinel):
    """Redis with `min-replicas-to-write`: a primary rejects writes once it has had no replica for a second."""

    server_settings = (*RedisSentinel.server_settings, "min-replicas-to-write 1", "min-replicas-max-lag 1")
