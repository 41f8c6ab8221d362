# /// script
# dependencies = ["redis>=5"]
# ///
"""Redis with a sentinel beside each node: registers with compare-and-set, and lists.

Clients ask the sentinel beside them who is the primary, and read and write there.
"""

from __future__ import annotations

import time
from collections.abc import Sequence

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from splitbrain.harness.adapters.api import Node, NotDone, System

SENTINEL_PORT = 26379
PATIENCE = 0.5  # seconds for an answer
SWAP = "if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end redis.call('SET', KEYS[1], ARGV[2]) return 1"


def dial(host: str, port: int) -> redis.Redis:
    """A connection that repeats nothing: by default this library sends a command again after an error."""
    once = Retry(NoBackoff(), 0)
    return redis.Redis(
        host, port, socket_timeout=PATIENCE, socket_connect_timeout=PATIENCE, retry=once, decode_responses=True
    )


class RedisSentinel(System):
    """Redis replicates what it has acknowledged already, so it promises no more than to try; it is judged as one store all the same."""

    port = 6379
    packages = ("redis-server", "redis-sentinel")
    tempo = 2.5  # a failover takes three seconds
    server_settings: Sequence[str] = ("appendonly yes",)
    maintenance: Sequence[str] = ("rewrite_log", "save_snapshot")

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        first = nodes[0]
        settings = [f"bind {node.host}", f"port {self.port}", "protected-mode no", *self.server_settings]
        if node != first:
            settings.append(f"replicaof {first.host} {self.port}")
        (node.data / "redis.conf").write_text("\n".join([*settings, ""]))
        watching = [
            f"bind {node.host}",
            f"port {SENTINEL_PORT}",
            "protected-mode no",
            f"sentinel monitor store {first.host} {self.port} {len(nodes) // 2 + 1}",
            "sentinel down-after-milliseconds store 1000",
            "sentinel failover-timeout store 3000",
            # It would find them by itself, after ten seconds.
            *[f"sentinel known-replica store {each.host} {self.port}" for each in nodes[1:]],
        ]
        (node.data / "sentinel.conf").write_text("\n".join([*watching, ""]))
        return ["sh", "-c", "redis-sentinel sentinel.conf & exec redis-server redis.conf"]

    def version(self) -> Sequence[object]:
        return ["redis-server", "--version"]

    def begin(self, nodes: Sequence[Node]) -> None:
        """Waits until the replicas have what the primary has, and the sentinels know of each other: no failover works before."""
        others = len(nodes) - 1
        primary = self.connect(nodes[0], nodes)
        while primary.wait(others, 100) < others:
            pass
        for node in nodes:
            while dial(node.host, SENTINEL_PORT).sentinel_master("store")["num-other-sentinels"] < others:
                time.sleep(0.1)

    def leads(self, node: Node) -> bool:
        return bool(dial(node.host, node.port).execute_command("ROLE")[0] == "master")

    def connect(self, node: Node, nodes: Sequence[Node]) -> redis.Redis:
        primary = dial(node.host, SENTINEL_PORT).sentinel_get_master_addr_by_name("store")
        if not primary:
            raise NotDone("the sentinel knows no primary")
        return dial(*primary)

    def read(self, client: redis.Redis, key: str) -> object:
        return client.get(key)

    def write(self, client: redis.Redis, key: str, value: str) -> None:
        self.update(client, "SET", key, value)

    def delete(self, client: redis.Redis, key: str) -> None:
        self.update(client, "DEL", key)

    def cas(self, client: redis.Redis, key: str, expected: str, value: str) -> bool:
        return self.update(client, "EVAL", SWAP, 1, key, expected, value) == 1

    def append(self, client: redis.Redis, key: str, element: str) -> None:
        self.update(client, "RPUSH", key, element)

    def elements(self, client: redis.Redis, key: str) -> object:
        return client.lrange(key, 0, -1)

    def rewrite_log(self, node: Node) -> None:
        with dial(node.host, node.port) as server:
            server.bgrewriteaof()

    def save_snapshot(self, node: Node) -> None:
        with dial(node.host, node.port) as server:
            server.bgsave(schedule=True)

    def update(self, client: redis.Redis, *command: object) -> object:
        """What Redis answers; if that is an error (a replica takes no updates), it has changed nothing."""
        try:
            return client.execute_command(*command)
        except redis.ResponseError as error:
            raise NotDone(error) from error


class RedisMinReplicas(RedisSentinel):
    """With the usual advice against lost updates: a primary whose replicas have been silent for a second takes no more of them."""

    server_settings = (*RedisSentinel.server_settings, "min-replicas-to-write 1", "min-replicas-max-lag 1")
