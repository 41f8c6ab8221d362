"""The shipped adapters, as base classes for your own: see docs/reference/shipped-adapters.md.

Each is imported on first use, because most need the client library of their store.
"""

import importlib
from typing import TYPE_CHECKING

__all__ = [
    "Etcd",
    "EtcdExtended",
    "EtcdLock",
    "EtcdSerializable",
    "Maelstrom",
    "MariaDB",
    "NatsKv",
    "NatsStream",
    "Ovsdb",
    "Patroni",
    "PySyncObj",
    "PySyncObjLogged",
    "RabbitMQ",
    "RedisMinReplicas",
    "RedisSentinel",
    "Splitbrain",
    "ZooKeeper",
    "ZooKeeperLazyDisk",
    "ZooKeeperSync",
    "ZooKeeperUnsynced",
]

_MODULES = {
    "Etcd": "stores.etcd",
    "EtcdExtended": "stores.etcd",
    "EtcdLock": "stores.etcd",
    "EtcdSerializable": "stores.etcd",
    "Maelstrom": "maelstrom.adapter",
    "MariaDB": "stores.mariadb",
    "NatsKv": "stores.nats_jetstream",
    "NatsStream": "stores.nats_jetstream",
    "Ovsdb": "stores.ovsdb",
    "Patroni": "stores.patroni",
    "PySyncObj": "stores.pysyncobj_store",
    "PySyncObjLogged": "stores.pysyncobj_store",
    "RabbitMQ": "stores.rabbitmq",
    "RedisMinReplicas": "stores.redis_sentinel",
    "RedisSentinel": "stores.redis_sentinel",
    "Splitbrain": "builtin.adapter",
    "ZooKeeper": "stores.zookeeper",
    "ZooKeeperLazyDisk": "stores.zookeeper",
    "ZooKeeperSync": "stores.zookeeper",
    "ZooKeeperUnsynced": "stores.zookeeper",
}

if TYPE_CHECKING:
    from splitbrain.harness.adapters.builtin.adapter import Splitbrain
    from splitbrain.harness.adapters.maelstrom.adapter import Maelstrom
    from splitbrain.harness.adapters.stores.etcd import Etcd, EtcdExtended, EtcdLock, EtcdSerializable
    from splitbrain.harness.adapters.stores.mariadb import MariaDB
    from splitbrain.harness.adapters.stores.nats_jetstream import NatsKv, NatsStream
    from splitbrain.harness.adapters.stores.ovsdb import Ovsdb
    from splitbrain.harness.adapters.stores.patroni import Patroni
    from splitbrain.harness.adapters.stores.pysyncobj_store import PySyncObj, PySyncObjLogged
    from splitbrain.harness.adapters.stores.rabbitmq import RabbitMQ
    from splitbrain.harness.adapters.stores.redis_sentinel import RedisMinReplicas, RedisSentinel
    from splitbrain.harness.adapters.stores.zookeeper import (
        ZooKeeper,
        ZooKeeperLazyDisk,
        ZooKeeperSync,
        ZooKeeperUnsynced,
    )
else:

    def __getattr__(name: str) -> type:
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}; it has {', '.join(__all__)}")
        return getattr(importlib.import_module(f"splitbrain.harness.adapters.{_MODULES[name]}"), name)
