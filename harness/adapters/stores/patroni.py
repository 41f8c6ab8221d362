# /// script
# dependencies = ["psycopg[binary]>=3.2,<4"]
# ///
"""The adapter for PostgreSQL with Patroni: registers with compare-and-set, lists and transactions.

Each node also runs an etcd member. Clients connect to the primary.

Patroni is taken from PATH, unless `--build PROGRAM` gives another executable. PostgreSQL is found by looking for
`initdb` in PATH, and then in Debian's folder /usr/lib/postgresql.
"""

from __future__ import annotations

import copy
import json
import shlex
import sys
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import psycopg
from psycopg import Connection, IsolationLevel, errors

from splitbrain.harness.adapters.api import Node, NotDone, RolledBack, http_request
from splitbrain.harness.adapters.protocol_clients.base import is_external_cluster
from splitbrain.harness.adapters.protocol_clients.postgresql.session import (
    LOCK_TIMEOUT,
    NO_JIT,
    PsycopgSession,
    SharedSession,
)
from splitbrain.harness.adapters.sql.harmless import HARMLESS_SQL_REQUESTS
from splitbrain.harness.adapters.sql.opt_in import OptionalVariedSql
from splitbrain.harness.adapters.sql.postgresql import POSTGRESQL
from splitbrain.harness.adapters.stores.etcd import Etcd

REST_PORT = 8008
SUPERUSER = "postgres"
# Clients log in as this ordinary user, so that they cannot take the connection slots reserved for superusers. A standby
# that has diverged from the primary needs such a slot to run pg_rewind and rejoin.
#
# The ordinary slots really do run out. If no synchronous standby responds, each commit blocks and keeps its slot, even
# after the client has given up.
EXTERNAL_SCHEMA = "splitbrain"
CLIENT_USER = "client"
# Reserve many connections for superusers. Even a client that is about to be rejected briefly occupies a connection
# slot, so clients could exhaust a small reserve.
CONNECTION_LIMITS = {"max_connections": 260, "superuser_reserved_connections": 60}
# This script finds PostgreSQL's programs, which Debian leaves out of PATH. If `initdb` in PATH is a symbolic link, the
# script follows it to the folder that has the other programs too.
FIND_POSTGRESQL = """
initdb=$(command -v initdb) || PATH=$(ls -d /usr/lib/postgresql/*/bin | tail -n 1):$PATH
if [ -L "$initdb" ]; then PATH=$(dirname "$(readlink -f "$initdb")"):$PATH; fi
"""
START = FIND_POSTGRESQL + "{etcd} & exec {patroni} patroni.yml"
APPEND_STATEMENT = (
    "insert into lists values (%s, array[%s])"
    " on conflict (key) do update set elements = lists.elements || excluded.elements"
)


class Patroni(OptionalVariedSql):
    """The adapter for PostgreSQL with Patroni's automatic failover.

    The store is checked for strong snapshot isolation, which follows from two documented guarantees:
    - A PostgreSQL transaction reads one snapshot, which includes everything that was committed before it began
      (postgresql.org/docs, "Transaction Isolation").
    - With `synchronous` set to "on" or "strict", a failover loses no acknowledged commit (patroni.readthedocs.io,
      "Replication modes").

    With `--set synchronous=off`, a failover may lose commits. A violation is then expected, and is not a bug.
    """

    port = 5432
    survives_minority_loss = False  # Only the synchronous standby may take over, and in strict mode commits need it.
    packages: Sequence[str] = ("postgresql", "patroni", "etcd-server")
    run_as = "nobody"  # PostgreSQL refuses to run as root, and every image has the user `nobody`.
    environment = Etcd.environment
    consistency_model = "strong snapshot isolation"
    time_scale = 12.0  # Lengthen faults, because Patroni takes `ttl` seconds to replace an unresponsive primary.
    settings: Mapping[str, Any] = {
        # The default here is "on", although Patroni itself defaults to asynchronous replication.
        "synchronous": ("on", "off", "strict"),
        "ttl": 20,  # The duration of the leader's lease in seconds. 20 is the minimum that Patroni allows.
        "loop_wait": 2,
        "retry_timeout": 5,
    }
    database_user = CLIENT_USER
    # Operations on one key rely on the sessions' default level, read committed, so every transaction needs a BEGIN.
    sql_dialect = replace(POSTGRESQL, styles=[style for style in POSTGRESQL.styles if not style.autocommits])
    _harmless_requests = HARMLESS_SQL_REQUESTS

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        timing = {name: int(self.settings[name]) for name in ("ttl", "loop_wait", "retry_timeout")}
        mode, user = self.settings["synchronous"], {"username": SUPERUSER}
        durability = {"synchronous_mode": mode != "off", "synchronous_mode_strict": mode == "strict"}
        limits = dict(CONNECTION_LIMITS)
        if self.database_user == SUPERUSER:
            # The reserve would not keep these clients out, and PostgreSQL does not start if a subclass lowers
            # `max_connections` below it.
            del limits["superuser_reserved_connections"]
        postgresql_settings = {"use_pg_rewind": True, "parameters": limits}
        rest_address = f"{node.host}:{REST_PORT}"
        settings = {
            "scope": "store",
            "name": node.name,
            "restapi": {"listen": rest_address, "connect_address": rest_address},
            "etcd3": {"hosts": [f"{member.host}:{Etcd.port}" for member in nodes]},
            "bootstrap": {
                "dcs": {**timing, **durability, "postgresql": postgresql_settings},
                "initdb": [{"locale": "C"}, {"encoding": "UTF8"}],
            },
            "postgresql": {
                "listen": node.address,
                "connect_address": node.address,
                "data_dir": "postgresql",
                "pgpass": str(node.data / "pgpass"),
                "pg_hba": ["host all all all trust", "host replication all all trust"],
                "authentication": {"superuser": user, "replication": user},
                # A killed server would leave POSIX shared memory in /dev/shm.
                "parameters": {"unix_socket_directories": "..", "dynamic_shared_memory_type": "sysv"},
            },
        }
        (node.data / "patroni.yml").write_text(json.dumps(settings))  # JSON is valid YAML.
        etcd = shlex.join(map(str, Etcd().command(replace(node, port=Etcd.port), nodes)))
        return ["sh", "-c", START.format(etcd=etcd, patroni=shlex.quote(self.build or "patroni"))]

    def version(self) -> Sequence[object]:
        return [self.build or "patroni", "--version"]

    def is_leader(self, node: Node) -> int:
        status = http_request(node, "GET", "/patroni", port=REST_PORT).json
        if status.get("role") not in {"master", "primary"}:
            return 0
        return int(status.get("timeline") or 0)  # A primary whose PostgreSQL is not running reports no timeline.

    def begin(self, nodes: Sequence[Node]) -> None:
        """Creates the clients' user and tables, and waits until all replicas are streaming from the primary."""
        administrator = copy.copy(self)
        administrator.database_user = SUPERUSER
        is_external = is_external_cluster(self.settings)
        with administrator.connect(nodes[0], nodes) as client:
            if is_external:
                client.execute(f"create schema if not exists {EXTERNAL_SCHEMA}")
            client.execute("create table if not exists registers (key text primary key, value text)")
            client.execute("create table if not exists lists (key text primary key, elements text[])")
            if not is_external:
                if not client.execute(f"select from pg_roles where rolname = '{CLIENT_USER}'").fetchall():
                    client.execute(f"create user {CLIENT_USER}")
                client.execute(f"grant all on registers, lists to {CLIENT_USER}")
                client.execute(f"grant create on schema public to {CLIENT_USER}")  # A subclass may add tables.
            if self.varied_sql:
                with self.connect(nodes[0], nodes) as owner:
                    self.varied_sql.create_tables(PsycopgSession(owner, self.sql_level))
            streaming = "select pid from pg_stat_replication where state = 'streaming'"
            while len(client.execute(streaming).fetchall()) < len(nodes) - 1:
                time.sleep(0.2)

    def connect(self, node: Node, nodes: Sequence[Node]) -> Connection[Any]:
        """Connects to the primary, by trying the nodes in turn until one accepts writes. `node` is tried first."""
        candidates = [node, *(other for other in nodes if other.address != node.address)]
        # An external cluster gets no account of ours, and its own tables must not be taken for the test's.
        is_external = is_external_cluster(self.settings)
        parameters = {
            "options": f"-c search_path={EXTERNAL_SCHEMA},public" if is_external else None,
            "host": ",".join(candidate.host for candidate in candidates),
            "port": ",".join(str(candidate.port) for candidate in candidates),
            "user": SUPERUSER if is_external and self.database_user == CLIENT_USER else self.database_user,
            "dbname": "postgres",
            "connect_timeout": 2,
        }
        client = psycopg.connect(**parameters, target_session_attrs="read-write", autocommit=True)
        client.isolation_level = IsolationLevel.REPEATABLE_READ  # The level applies only to explicit transactions.
        if is_external:
            client.prepare_threshold = sys.maxsize  # Prepared statements outlive their transaction.
        elif self.varied_sql:
            client.execute(f"set {LOCK_TIMEOUT}; set {NO_JIT}")
        return client

    def read(self, client: Connection[Any], key: str) -> str | None:
        row = client.execute("select value from registers where key = %s", [key]).fetchone()
        return row[0] if row else None

    def write(self, client: Connection[Any], key: str, value: str) -> None:
        statement = "insert into registers values (%s, %s) on conflict (key) do update set value = excluded.value"
        self.update(client, statement, key, value)

    def cas(self, client: Connection[Any], key: str, expected: str, value: str) -> bool:
        statement = "update registers set value = %s where key = %s and value = %s"
        return self.update(client, statement, value, key, expected) == 1

    def append(self, client: Connection[Any], key: str, element: str) -> None:
        self.update(client, APPEND_STATEMENT, key, element)

    def elements(self, client: Connection[Any], key: str) -> list[str]:
        row = client.execute("select elements from lists where key = %s", [key]).fetchone()
        return row[0] if row else []

    def transact(self, client: Connection[Any], steps: Sequence[Any], lists: object) -> list[Any]:
        if self.varied_sql and is_external_cluster(self.settings):
            return self.varied_sql.transact(SharedSession(client, self.sql_level, [LOCK_TIMEOUT, NO_JIT]), steps, lists)
        if self.varied_sql:
            return self.varied_sql.transact(PsycopgSession(client, self.sql_level), steps, lists)
        try:
            with client.transaction():
                return self.execute_steps(client, steps, lists)
        except (errors.SerializationFailure, errors.DeadlockDetected) as error:
            raise RolledBack(error) from error

    def update(self, client: Connection[Any], statement: str, *values: str) -> int:
        """Executes an update, and returns the number of changed rows."""
        try:
            return int(client.execute(statement, values).rowcount)
        except errors.ReadOnlySqlTransaction as error:  # The server has been demoted since the client connected.
            raise NotDone(error) from error
        except errors.LockNotAvailable as error:
            raise RolledBack(error) from error
