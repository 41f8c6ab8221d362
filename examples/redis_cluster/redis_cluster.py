# /// script
# dependencies = ["redis>=6"]
# ///
"""Redis Cluster with three shards, each of them a primary and a replica, and with resharding as a fault."""

import time

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from splitbrain.systems import CustomFault, NotDone, Role, System

SHARDS = {"shard-a": (0, 5460), "shard-b": (5461, 10922), "shard-c": (10923, 16383)}


def dial(node):
    no_retries = Retry(NoBackoff(), 0)
    return redis.Redis(node.host, node.port, socket_timeout=node.seconds, retry=no_retries, decode_responses=True)


def execute(client, *command):
    try:
        return client.execute_command(*command)
    except redis.exceptions.MovedError as error:
        raise NotDone("moved", leader=error.host) from error
    except (redis.exceptions.AskError, redis.exceptions.ClusterDownError) as error:
        raise NotDone(type(error).__name__) from error


class Reshard(CustomFault):
    """Moves the slots in which another shard has keys to this node, in the steps of `redis-cli --cluster reshard`."""

    def do(self, node, nodes, rng):
        primaries = list(filter(self.system.is_leader, nodes))
        sources = [other for other in primaries if other != node and dial(other).dbsize()]
        if node not in primaries or not sources:
            raise NotDone("not a primary, or no other shard has keys")
        self.source, move_keys = rng.choice(sources), self.system.settings["move_keys"]
        source, target = dial(self.source), dial(node)
        source_id, target_id = source.cluster("myid"), target.cluster("myid")
        self.slots = sorted({source.cluster("keyslot", key) for key in source.scan_iter()})
        for slot in self.slots:
            target.cluster("setslot", slot, "importing", source_id)
            source.cluster("setslot", slot, "migrating", target_id)
            while move_keys and (keys := source.cluster("getkeysinslot", slot, 100)):
                source.migrate(node.host, node.port, keys, 0, 5000)
            target.cluster("setslot", slot, "node", target_id)
            if move_keys:  # The source would refuse this while it still has the keys.
                source.cluster("setslot", slot, "node", target_id)

    def evidence(self, node, nodes):
        witness = next(other for other in nodes if other.role not in (node.role, self.source.role))
        ranges = [row[:2] for row in dial(witness).cluster("slots") if row[2][0] == node.host]
        if all(any(first <= slot <= last for first, last in ranges) for slot in self.slots):
            return f"it took over from {self.source.name} the slots {self.slots}"
        return None


class RedisCluster(System):
    port = 6379
    roles = dict.fromkeys(SHARDS, Role(count=2, leader=True))
    settings = {"move_keys": True}  # With false, resharding leaves the keys behind, which loses them.
    custom_faults = {"reshard": Reshard}
    faults = "reshard"
    expected_crashes = ["Replica was unable to write command to disk"]  # see `replica-ignore-disk-write-errors`

    def command(self, node, nodes):
        return [
            *("redis-server", "--bind", node.host, "--bind-source-addr", node.host, "--protected-mode", "no"),
            *("--cluster-enabled", "yes", "--cluster-node-timeout", 3000, "--cluster-allow-replica-migration", "no"),
            *("--appendonly", "yes", "--repl-diskless-sync-delay", 0),
        ]

    def begin(self, nodes):
        for epoch, (shard, slots) in enumerate(SHARDS.items(), start=1):
            dial(nodes[shard][0]).cluster("addslotsrange", *slots)
            dial(nodes[shard][0]).cluster("set-config-epoch", epoch)
        for node in nodes[1:]:
            dial(nodes[0]).cluster("meet", node.host, node.port)
        for node in nodes:
            while dial(node).cluster("info")["cluster_state"] != "ok":
                time.sleep(0.1)
            if node.number > 1:
                dial(node).cluster("replicate", dial(nodes[node.role][0]).cluster("myid"))

    def is_leader(self, node):
        myself = next(row for row in dial(node).cluster("nodes").values() if "myself" in row["flags"])
        return bool(myself["slots"]) and int(myself["epoch"])

    def connect(self, node, nodes):
        return dial(node)

    def append(self, client, key, element):
        execute(client, "RPUSH", key, element)

    def elements(self, client, key):
        return execute(client, "LRANGE", key, 0, -1)
