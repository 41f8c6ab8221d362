"""Lists the adapters that come with Splitbrain, and their stores' special checks, without loading any."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import msgspec

from splitbrain.harness.adapters.builtin.raft_specific_checks import BUILTIN_HOOKS
from splitbrain.harness.adapters.store_specific_checks import StoreSpecificChecks
from splitbrain.harness.defaults import BUILTIN

ADAPTERS_FOLDER = Path(__file__).resolve().parent
STORE_HOOKS = {BUILTIN: BUILTIN_HOOKS, "maelstrom": StoreSpecificChecks(has_uncut_services=True)}
# This table lists what each shipped adapter needs: {adapter file: {required program or file: Debian package}}.
REQUIRED_PACKAGES = {
    "stores/etcd.py": {"etcd": "etcd-server"},
    "stores/mariadb.py": {
        "mariadbd": "mariadb-server",
        "mariabackup": "mariadb-backup",
        "socat": "socat",
        "/usr/lib/galera/libgalera_smm.so": "galera-4",
    },
    "stores/nats_jetstream.py": {"nats-server": "nats-server"},
    "stores/ovsdb.py": {"ovsdb-server": "openvswitch-common"},
    "stores/patroni.py": {"patroni": "patroni", "/usr/lib/postgresql": "postgresql", "etcd": "etcd-server"},
    "stores/rabbitmq.py": {"rabbitmq-server": "rabbitmq-server"},
    "stores/redis_sentinel.py": {"redis-server": "redis-server", "redis-sentinel": "redis-sentinel"},
    "stores/zookeeper.py": {
        "java": "default-jre-headless",
        "/usr/share/java/zookeeper.jar": "libzookeeper-java",
        "/usr/share/java/slf4j-simple.jar": "libslf4j-java",
    },
}


class ShippedAdapter(msgspec.Struct, frozen=True):
    """An adapter that comes with Splitbrain."""

    file: str
    class_name: str
    description: str
    argument_name: str = ""
    """The placeholder, such as "COMMAND", for the argument in `--system NAME:ARGUMENT`, or "" if none is accepted.

    The user's argument is split like a command line, and the adapter receives it as the setting `arguments`.
    """

    @property
    def required_packages(self) -> Mapping[str, str]:
        """The Debian package of each program or file that the nodes need."""
        return REQUIRED_PACKAGES.get(self.file, {})


SHIPPED_ADAPTERS = {
    BUILTIN: ShippedAdapter(
        "builtin/adapter.py", "Splitbrain", "the built-in Raft store: registers, lists and pairs, and planted bugs"
    ),
    "etcd": ShippedAdapter("stores/etcd.py", "EtcdExtended", "registers, lists, ordered keys, leases and watches"),
    "etcd-serializable": ShippedAdapter(
        "stores/etcd.py", "EtcdSerializable", "registers and lists; each node serves reads from its own state"
    ),
    "etcd-lock": ShippedAdapter("stores/etcd.py", "EtcdLock", "lists written under etcd's lock, without fencing"),
    "mariadb": ShippedAdapter("stores/mariadb.py", "MariaDB", "registers, lists and transactions, with Galera"),
    "nats-kv": ShippedAdapter("stores/nats_jetstream.py", "NatsKv", "registers in a bucket of JetStream"),
    "nats-stream": ShippedAdapter("stores/nats_jetstream.py", "NatsStream", "lists in a stream of JetStream"),
    "ovsdb": ShippedAdapter(
        "stores/ovsdb.py", "Ovsdb", "the database of Open vSwitch, clustered: registers, lists, sets and counters"
    ),
    "patroni": ShippedAdapter(
        "stores/patroni.py", "Patroni", "PostgreSQL with failover: registers, lists and transactions"
    ),
    "rabbitmq": ShippedAdapter("stores/rabbitmq.py", "RabbitMQ", "quorum queues"),
    "redis": ShippedAdapter(
        "stores/redis_sentinel.py", "RedisSentinel", "registers and lists, with failover by Sentinel"
    ),
    "redis-min-replicas": ShippedAdapter(
        "stores/redis_sentinel.py",
        "RedisMinReplicas",
        "as redis, but a primary refuses updates while no replica responds",
    ),
    "zookeeper": ShippedAdapter(
        "stores/zookeeper.py", "ZooKeeper", "registers and lists; clients read from one server"
    ),
    "zookeeper-unsynced": ShippedAdapter(
        "stores/zookeeper.py", "ZooKeeperUnsynced", "as zookeeper, but reads have to be linearizable"
    ),
    "zookeeper-lazy-disk": ShippedAdapter(
        "stores/zookeeper.py", "ZooKeeperLazyDisk", "as zookeeper, but servers respond before they sync to disk"
    ),
    "zookeeper-sync": ShippedAdapter(
        "stores/zookeeper.py", "ZooKeeperSync", "registers and lists, with a sync before each read"
    ),
    "pysyncobj": ShippedAdapter(
        "stores/pysyncobj_store.py", "PySyncObj", "registers and lists in a Python object; each node reads its own copy"
    ),
    "pysyncobj-logged": ShippedAdapter(
        "stores/pysyncobj_store.py", "PySyncObjLogged", "as pysyncobj, with reads through the log"
    ),
    "maelstrom": ShippedAdapter(
        "maelstrom/adapter.py",
        "Maelstrom",
        "any program that speaks Maelstrom's protocol: maelstrom:./node",
        argument_name="COMMAND",
    ),
}


def get_store_specific_checks(adapter_name: str) -> StoreSpecificChecks:
    """Returns the extra checks for this adapter's store, or the defaults if the store has no special checks."""
    return STORE_HOOKS.get(adapter_name.partition(":")[0], StoreSpecificChecks())
