# /// script
# dependencies = ["psycopg[binary]>=3.1"]
# ///
"""PostgreSQL with Patroni, and an etcd beside each node: registers with compare-and-set, lists and transactions. Clients ask the primary.

`--build PROGRAM` names another Patroni than that in PATH.
"""

from __future__ import annotations

import json
import shlex
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import psycopg
from psycopg import Connection, IsolationLevel, errors

from splitbrain.harness.adapters.api import Node, NotDone, RolledBack, System, ask
from splitbrain.harness.adapters.stores.etcd import Etcd

REST_PORT = 8008
# Debian leaves PostgreSQL's programs out of PATH.
START = "PATH=$(ls -d /usr/lib/postgresql/*/bin | tail -n 1):$PATH; {etcd} & exec {patroni} patroni.yml"
LONGER = "insert into lists values (%s, array[%s]) on conflict (key) do update set elements = lists.elements || excluded.elements"


class Patroni(System):
    """In PostgreSQL, a statement sees everything that was committed before it began, and a transaction one snapshot.

    In both synchronous modes, a failover loses no acknowledged commit. In asynchronous mode it may, so a
    violation with `--set synchronous=off` shows what that mode costs, not a bug.

    The sources are postgresql.org/docs, "Transaction Isolation", and patroni.readthedocs.io, "Replication modes".
    """

    port = 5432
    packages = ("postgresql", "patroni", "etcd-server")
    run_as = "nobody"  # whom images with these packages have, too
    environment = Etcd.environment
    promises = "strong snapshot isolation"
    tempo = 12.0  # a silent primary is replaced after `ttl`
    settings: Mapping[str, Any] = {
        "synchronous": ("on", "off", "strict"),  # Patroni's own default is off
        "ttl": 20,  # the least that Patroni allows, in seconds
        "loop_wait": 2,
        "retry_timeout": 5,
    }

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        times = {name: int(self.settings[name]) for name in ("ttl", "loop_wait", "retry_timeout")}
        mode, user = self.settings["synchronous"], {"username": "postgres"}
        durability = {"synchronous_mode": mode != "off", "synchronous_mode_strict": mode == "strict"}
        shared = {"use_pg_rewind": True, "parameters": {"max_connections": 200}}
        rest = f"{node.host}:{REST_PORT}"
        settings = {
            "scope": "store",
            "name": node.name,
            "restapi": {"listen": rest, "connect_address": rest},
            "etcd3": {"hosts": [f"{each.host}:{Etcd.port}" for each in nodes]},
            "bootstrap": {
                "dcs": {**times, **durability, "postgresql": shared},
                "initdb": [{"locale": "C"}, {"encoding": "UTF8"}],
            },
            "postgresql": {
                "listen": node.address,
                "connect_address": node.address,
                "data_dir": "postgresql",
                "pgpass": str(node.data / "pgpass"),
                "pg_hba": ["host all all all trust", "host replication all all trust"],
                "authentication": {"superuser": user, "replication": user},
                "parameters": {"unix_socket_directories": ".."},
            },
        }
        (node.data / "patroni.yml").write_text(json.dumps(settings))  # which is YAML, too
        etcd = shlex.join(map(str, Etcd().command(replace(node, port=Etcd.port), nodes)))
        return ["sh", "-c", START.format(etcd=etcd, patroni=shlex.quote(self.build or "patroni"))]

    def version(self) -> Sequence[object]:
        return [self.build or "patroni", "--version"]

    def leads(self, node: Node) -> int:
        status = ask(node, "GET", "/patroni", port=REST_PORT).json
        if status.get("role") not in {"master", "primary"}:
            return 0
        return int(status.get("timeline") or 0)  # a primary whose PostgreSQL is not running reports no timeline

    def begin(self, nodes: Sequence[Node]) -> None:
        """Creates the tables, and waits until all replicas follow."""
        with self.connect(nodes[0], nodes) as client:
            client.execute("create table if not exists registers (key text primary key, value text)")
            client.execute("create table if not exists lists (key text primary key, elements text[])")
            streaming = "select pid from pg_stat_replication where state = 'streaming'"
            while len(client.execute(streaming).fetchall()) < len(nodes) - 1:
                time.sleep(0.2)

    def connect(self, node: Node, nodes: Sequence[Node]) -> Connection[Any]:
        """Connects to the primary: the first node that accepts writes, starting with `node`."""
        candidates = [node, *(other for other in nodes if other.address != node.address)]
        where = {
            "host": ",".join(candidate.host for candidate in candidates),
            "port": ",".join(str(candidate.port) for candidate in candidates),
            "user": "postgres",
            "connect_timeout": 2,
        }
        client = psycopg.connect(**where, target_session_attrs="read-write", autocommit=True)
        client.isolation_level = IsolationLevel.REPEATABLE_READ  # of transactions with several statements
        return client

    def read(self, client: Connection[Any], key: str) -> str | None:
        found = client.execute("select value from registers where key = %s", [key]).fetchone()
        return found[0] if found else None

    def write(self, client: Connection[Any], key: str, value: str) -> None:
        written = "insert into registers values (%s, %s) on conflict (key) do update set value = excluded.value"
        self.update(client, written, key, value)

    def cas(self, client: Connection[Any], key: str, expected: str, value: str) -> bool:
        swapped = "update registers set value = %s where key = %s and value = %s"
        return self.update(client, swapped, value, key, expected) == 1

    def append(self, client: Connection[Any], key: str, element: str) -> None:
        self.update(client, LONGER, key, element)

    def elements(self, client: Connection[Any], key: str) -> list[str]:
        found = client.execute("select elements from lists where key = %s", [key]).fetchone()
        return found[0] if found else []

    def transact(self, client: Connection[Any], steps: Sequence[Any], lists: object) -> list[Any]:
        try:
            with client.transaction():
                return self.one_by_one(client, steps, lists)
        except (errors.SerializationFailure, errors.DeadlockDetected) as error:
            raise RolledBack(error) from error

    def update(self, client: Connection[Any], statement: str, *values: str) -> int:
        """How many rows it has changed."""
        try:
            return int(client.execute(statement, values).rowcount)
        except errors.ReadOnlySqlTransaction as error:  # it was the primary when the client connected
            raise NotDone(error) from error
