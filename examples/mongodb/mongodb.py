# /// script
# dependencies = ["pymongo>=4.9"]
# ///
"""A replica set of MongoDB: registers, lists and transactions.

To install it: micromamba create -p DIR -c conda-forge mongodb, then put DIR/bin in PATH.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

from pymongo import MongoClient, WriteConcern
from pymongo.errors import NotPrimaryError, OperationFailure, WriteConcernError
from pymongo.read_concern import ReadConcern

from splitbrain.systems import Node, NotDone, RolledBack, System

NOT_PRIMARY = {10107, 13435}
CONFLICT = 112  # The transaction conflicted with a concurrent one.


@contextmanager
def translate_definite_errors() -> Iterator[None]:
    """Raises `NotDone` or `RolledBack` for the errors which mean that the operation had no effect."""
    try:
        yield
    except WriteConcernError:
        raise
    except (OperationFailure, NotPrimaryError) as error:
        code = dict(error.details or {}).get("code")
        if code == CONFLICT:
            raise RolledBack(error) from error
        if code in NOT_PRIMARY:
            raise NotDone(error) from error
        raise


class MongoDB(System):
    port = 27017
    time_scale = 4.0
    survives_minority_loss = True
    workloads = ("register", "append")  # transactions: --workload txn-list-append --consistency "snapshot isolation"
    settings: Mapping[str, Any] = {
        "reads": ("linearizable", "majority", "local"),  # MongoDB's default is local
        "writes": ("majority", "1"),
        "journal": ("true", "false"),  # writeConcernMajorityJournalDefault
    }

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        (node.data / "db").mkdir(exist_ok=True)
        where = ["--dbpath", node.data / "db", "--bind_ip", node.host, "--port", node.port, "--nounixsocket"]
        return ["mongod", "--replSet", "splitbrain", *where, "--wiredTigerCacheSizeGB", 0.25]

    def version(self) -> Sequence[object]:
        return ["mongod", "--version"]

    def begin(self, nodes: Sequence[Node]) -> None:
        """Creates the replica set. Its election timeout is 2 seconds instead of 10, so that runs can be short."""
        config = {
            "_id": "splitbrain",
            "members": [{"_id": peer.number, "host": peer.address} for peer in nodes],
            "settings": {"electionTimeoutMillis": 2000, "heartbeatIntervalMillis": 500},
            "writeConcernMajorityJournalDefault": self.settings["journal"] == "true",
        }
        with self.connect(replace(nodes[0], seconds=30), nodes) as client:
            client.admin.command("replSetInitiate", config)
        while not any(self.is_leader(node) for node in nodes):
            time.sleep(0.2)

    def is_leader(self, node: Node) -> int:
        with self.connect(node, ()) as client:
            hello = client.admin.command("hello")
        return int(str(hello["electionId"])[8:], 16) if hello["isWritablePrimary"] else 0

    def connect(self, node: Node, nodes: Sequence[Node]) -> MongoClient[Any]:
        timeouts = ("connectTimeoutMS", "socketTimeoutMS", "serverSelectionTimeoutMS")
        options: Mapping[str, Any] = dict.fromkeys(timeouts, int(node.seconds * 1000))
        return MongoClient(node.host, node.port, directConnection=True, retryWrites=False, retryReads=False, **options)

    def read(self, client: MongoClient[Any], key: str) -> Any:
        return self.find(client, key, readConcern={"level": self.settings["reads"]})

    def write(self, client: MongoClient[Any], key: str, value: str) -> None:
        self.update(client, {"_id": key}, {"$set": {"value": value}}, upsert=True)

    def cas(self, client: MongoClient[Any], key: str, expected: str, value: str) -> bool:
        return self.update(client, {"_id": key, "value": expected}, {"$set": {"value": value}}) == 1

    def append(self, client: MongoClient[Any], key: str, element: str) -> None:
        self.update(client, {"_id": key}, {"$push": {"value": element}}, upsert=True)

    def elements(self, client: MongoClient[Any], key: str) -> list[str]:
        return self.read(client, key) or []

    def transact(self, client: MongoClient[Any], steps: Sequence[Any], lists: object) -> list[Any]:
        results, concerns = [], (ReadConcern("snapshot"), WriteConcern("majority"))
        with client.start_session() as session, session.start_transaction(*concerns):
            for function, key, value in steps:
                if function == "r":
                    results.append((function, key, self.find(client, key, session) or ([] if lists else None)))
                    continue
                change = {"$push" if lists else "$set": {"value": value}}
                self.update(client, {"_id": key}, change, session=session, upsert=True)
                results.append((function, key, value))
        return results

    def find(self, client: MongoClient[Any], key: str, session: Any = None, **options: Any) -> Any:
        """Reads with the read preference `primary`, as the driver does when it discovers the primary itself."""
        command = {"find": "kv", "filter": {"_id": key}, "$readPreference": {"mode": "primary"}, **options}
        with translate_definite_errors():
            current = client.test.command(command, session=session)["cursor"]["firstBatch"]
        return current[0]["value"] if current else None

    def update(self, client: MongoClient[Any], which: Any, change: Any, **options: Any) -> int:
        writes = self.settings["writes"]
        concern = WriteConcern(int(writes) if writes.isdigit() else writes)
        with translate_definite_errors():
            return (
                client.test.get_collection("kv", write_concern=concern)
                .update_one(which, change, **options)
                .matched_count
            )
