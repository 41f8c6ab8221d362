# /// script
# dependencies = ["pymysql>=1.1"]
# ///
"""The adapter for MariaDB with Galera: registers, lists and transactions.

Every node accepts updates, so clients need not look for a leader. Each client stays with its assigned node.

The adapter starts the `mariadbd` that is in PATH. It uses the Galera library from the same installation if there is
one, and Debian's Galera library otherwise.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from functools import cached_property
from typing import Any

import pymysql
from pymysql.connections import Connection
from pymysql.constants import CLIENT, ER

from splitbrain.harness.adapters.api import Node, NotDone, RolledBack, readiness_check
from splitbrain.harness.adapters.preparation.executable import find_installation_prefix, require_program
from splitbrain.harness.adapters.protocols.administration import SupportsReadiness
from splitbrain.harness.adapters.sql.dialect import Binding
from splitbrain.harness.adapters.sql.harmless import HARMLESS_SQL_REQUESTS
from splitbrain.harness.adapters.sql.mariadb import MARIADB
from splitbrain.harness.adapters.sql.opt_in import OptionalVariedSql
from splitbrain.harness.adapters.sql.session import Duplicate, Result, Session

PROVIDER = "/usr/lib/galera/libgalera_smm.so"
# These errors mean that the transaction conflicted with another one and was rolled back.
CONFLICTS = {ER.LOCK_DEADLOCK, ER.CHECKREAD}
JOIN_SECONDS = 90
SYNCED = "4"  # This value of `wsrep_local_state` means that a node has caught up with the cluster.

# This script starts a node.
#
# Normally, one Galera node starts first, and the others copy its data. The script avoids that copying. At the first
# start, it gives every node the same empty database, and state files that list all nodes as members. Galera then
# behaves as if an existing cluster were restarting after all its nodes had crashed.
#
# On later starts, the script asks InnoDB for the last replicated transaction and passes it to the server, as Debian's
# service does.
#
# It also puts the first list of members back, so that a cluster whose nodes were all down waits until all are back.
# Galera's own list would not do: an orderly shutdown deletes it, and the manual then has an operator start the cluster.
# The node's UUID stays, because Galera counts its restarts in it. So does the number of its last view: with a lower
# one, a node that restarts before the others have missed it cannot join them.
START = r"""
server="mariadbd --defaults-file=$PWD/my.cnf"
if [ ! -e started ]; then
  rm -rf db && mariadb-install-db --defaults-file=$PWD/my.cnf --skip-test-db --auth-root-authentication-method=normal
  $server --bootstrap --wsrep-on=OFF < users.sql
  cp grastate.dat gvwstate.dat db && touch started
  exec $server
fi
saved() { grep -hs "^$1" db/gvwstate.dat gvwstate.dat | head -1 | sed 's/.* //'; }
sed "/^my_uuid/s/[^ ]*$/$(saved my_uuid)/; /^view_id/s/[^ ]*$/$(saved view_id)/" gvwstate.dat > view
mv view db/gvwstate.dat
position=$($server --wsrep-recover --log-error=$PWD/recovery.log
  sed -n 's/.*Recovered position: *//p' recovery.log | tail -1)
exec $server ${position:+--wsrep-start-position=$position}
"""
# This SQL lets clients log in as root from any address. The option `skip-grant-tables` would be simpler, but it breaks
# mariabackup. Without that tool, a node that has fallen far behind could not copy the database and rejoin.
USERS = "flush privileges;\ncreate user root@'%';\ngrant all on *.* to root@'%';\n"
STATE = "# GALERA saved state\nversion: 2.1\nuuid: {}\nseqno: 0\nsafe_to_bootstrap: 0\n"
VIEW = "my_uuid: {}\n#vwbeg\nview_id: 3 {} 1\nbootstrap: 0\n{}#vwend\n"


def uuid(number: int) -> str:
    """Returns a made-up UUID that is derived from `number`.

    The number also appears in the UUID's first field, because Galera's log shows only that field.
    """
    return f"5b6c{number:04}-0000-11ee-8000-{number:012}"


class MariaDBSession(Session):
    """Sends statements through the adapter's `run`, which knows the errors of its kind of cluster."""

    dialect = MARIADB

    def __init__(self, adapter: MariaDB, client: Connection[Any]) -> None:
        self._adapter = adapter
        self._client = client

    def execute(self, statement: str, parameters: Sequence[str], binding: Binding) -> Result:
        if parameters:
            statement = (
                f"execute immediate {MARIADB.quote(statement)} using {', '.join(map(MARIADB.quote, parameters))}"
            )
        try:
            count, row = self._adapter.run(self._client, statement.replace("%", "%%"))
        except pymysql.MySQLError as error:
            code = error.args[0] if error.args else 0
            if code == ER.DUP_ENTRY:
                raise Duplicate(error) from error
            if code == ER.LOCK_WAIT_TIMEOUT and statement != "commit":
                raise RolledBack(error) from error
            raise
        return Result(count, [row] * count if row else [])  # A second row is wrong whatever it holds.


class MariaDB(OptionalVariedSql, SupportsReadiness):
    """The adapter for a Galera cluster, for which MariaDB documents "a distributed variant of Snapshot Isolation".

    The quote is from mariadb.com/docs, "Known Limitations". Snapshot isolation forbids lost updates, but the same page
    admits that Galera can lose them. So a run that finds a lost update confirms a known limitation.
    """

    port = 3306
    packages: Sequence[str] = ("mariadb-server", "mariadb-backup", "galera-4", "socat")
    time_scale = 5.0  # Lengthen faults, because Galera takes five seconds to declare an unresponsive node dead.
    # Do not treat a node's exit as a failure, because some exits are normal in Galera. A joining node copies its data
    # from another node, and aborts on purpose if that other node leaves. In production, systemd restarts it.
    #
    # Exits that indicate real problems are still caught, by the patterns in `log_errors`:
    # - A crash or a failed assertion logs "got signal". A deliberate abort does not.
    # - A node whose data differs from that of the others logs "Inconsistency detected" and gives up.
    fails_fast = True
    # Galera's quorum is a majority of its last primary component, and once that is lost it may need an operator.
    survives_minority_loss = False
    log_errors: Sequence[str] = (r"\[ERROR\] \S+ got signal \d+", r"\[ERROR\] WSREP: Inconsistency detected")
    settings: Mapping[str, Any] = {
        "flush": (1, 0, 2),  # This setting is innodb_flush_log_at_trx_commit.
        # This sets MariaDB's innodb_snapshot_isolation, which is ON by default since version 11.6.2.
        "snapshot": ("default", "OFF", "ON"),
        "sync": 0,  # This sets Galera's wsrep_sync_wait. With 0, reads do not wait for replication and may be stale.
        "isolation": ("REPEATABLE-READ", "READ-COMMITTED", "SERIALIZABLE"),
    }
    sql_dialect = MARIADB
    sql_namespace = "test."
    _harmless_requests = HARMLESS_SQL_REQUESTS

    @property
    def sql_level(self) -> str:
        return str(self.settings.get("isolation", "REPEATABLE-READ")).lower().replace("-", " ")

    @cached_property
    def consistency_model(self) -> str:  # type: ignore[override]
        if self.settings.get("isolation") == "READ-COMMITTED":
            return "read committed"
        return "snapshot isolation"

    def prepare(self) -> Mapping[str, Any]:
        super().prepare()
        prefix = find_installation_prefix("mariadbd", self.settings)
        if prefix is None:
            return {}
        provider = prefix / "lib/galera/libgalera_smm.so"
        return {"basedir": str(prefix), "provider": str(provider) if provider.is_file() else PROVIDER}

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        if len(nodes) > 1 and "basedir" in self.settings:
            # Without these, a node that has fallen behind aborts at each start, and the store would be blamed.
            for names in ("mariadb-backup", "mariabackup"), ("socat",):
                require_program(names, self.settings["basedir"], "Galera needs it to let a node rejoin")
        settings: dict[str, Any] = {
            "user": "root",  # Without this option, mariadbd refuses to run as root.
            "datadir": node.data / "db",
            "tmpdir": node.data,  # Nodes may have the same process id, so their files would collide in a shared /tmp.
            "socket": "s.sock",
            "pid-file": "pid",
            "bind-address": node.host,
            "port": self.port,
            "skip-name-resolve": 1,
            "skip-log-bin": 1,
            "max_connections": 300,
            "innodb_buffer_pool_size": "64M",
            "innodb_log_file_size": "16M",
            "innodb_use_native_aio": 0,
            "innodb_lock_wait_timeout": 1,
            "innodb_autoinc_lock_mode": 2,
            "innodb_flush_log_at_trx_commit": self.settings["flush"],
            "transaction_isolation": self.settings["isolation"],
            "binlog_format": "ROW",
            "wsrep_on": "ON",
            "wsrep_provider": self.settings.get("provider", PROVIDER),
            "wsrep_provider_options": f'"gcache.size=32M;gmcast.listen_addr=tcp://{node.host}:4567"',
            "wsrep_cluster_name": "splitbrain",
            "wsrep_cluster_address": f"gcomm://{','.join(member.host for member in nodes)}",
            "wsrep_node_address": node.host,
            "wsrep_node_name": node.name,
            "wsrep_sst_method": "mariabackup",
            "wsrep_sst_auth": "root:",
            "wsrep_sync_wait": self.settings["sync"],
        }
        if "basedir" in self.settings:
            # `basedir` is the folder in which MariaDB looks for its plugins and error message files.
            settings["basedir"] = self.settings["basedir"]
        # Set innodb_snapshot_isolation only on request, because servers before 10.6.18, 10.11.8 and 11.4.2 reject it.
        # Its default depends on the version.
        if self.settings["snapshot"] != "default":
            settings["innodb_snapshot_isolation"] = self.settings["snapshot"]
        lines = "\n".join(f"{name} = {value}" for name, value in settings.items())
        # After copying the database to another node, Galera would archive the copy's logs in /tmp.
        # `sst-log-archive = 0` turns that off.
        (node.data / "my.cnf").write_text(f"[sst]\nsst-log-archive = 0\n[mysqld]\n{lines}\n")
        (node.data / "users.sql").write_text(USERS)
        (node.data / "grastate.dat").write_text(STATE.format(uuid(0)))
        members = "".join(f"member: {uuid(member.number)} 0\n" for member in nodes)
        (node.data / "gvwstate.dat").write_text(VIEW.format(uuid(node.number), uuid(1), members))
        return ["sh", "-c", START]

    def version(self) -> Sequence[object]:
        return ["mariadbd", "--version"]

    @readiness_check
    def ready(self, node: Node) -> bool:
        """Returns whether the node has caught up with the cluster.

        An open port is not enough, because a joining node opens its port before it has the data. If the node counted as
        recovered too early, the next fault could kill the last node that has all the data. Galera would then need
        manual recovery.
        """
        with self.connect(node, ()) as client:
            _, row = self.run(client, "show status where variable_name = 'wsrep_local_state'")
        # The row is missing if a subclass runs MariaDB without Galera. Such a server has nothing to catch up on.
        return row is None or row[1] == SYNCED

    def begin(self, nodes: Sequence[Node]) -> None:
        """Waits until every node has joined, and creates the table."""
        deadline = time.monotonic() + JOIN_SECONDS
        while not all(self.has_joined(node, len(nodes)) for node in nodes):
            if time.monotonic() > deadline:
                raise TimeoutError(f"not all nodes have joined after {JOIN_SECONDS} s")
            time.sleep(0.2)
        # Create the table through every node, so that no node is still missing it when the test starts.
        for node in nodes:
            with self.connect(node, ()) as client:
                self.run(client, "create database if not exists test")
                if self.varied_sql and node == nodes[0]:  # Nodes apply changes of the schema in one order.
                    self.varied_sql.create_tables(MariaDBSession(self, client))
                self.run(client, "create table if not exists test.kv (k varchar(100) primary key, v longtext)")

    def has_joined(self, node: Node, size: int) -> bool:
        expected_status = {"wsrep_cluster_size": str(size), "wsrep_ready": "ON"}
        try:
            with self.connect(node, ()) as client, client.cursor() as cursor:
                cursor.execute(f"show status where variable_name in {tuple(expected_status)}")
                return dict(cursor.fetchall()) == expected_status
        except pymysql.Error:
            return False

    def connect(self, node: Node, nodes: Sequence[Node]) -> Connection[Any]:
        return pymysql.connect(
            host=node.host,
            port=node.port,
            user="root",
            autocommit=True,
            connect_timeout=node.seconds,
            read_timeout=node.seconds,
            write_timeout=node.seconds,
            client_flag=CLIENT.FOUND_ROWS,  # Count an update's matching rows, even if their values do not change.
            ssl_disabled=True,  # With SSL, each new connection would first load all certificates of this machine.
        )

    def read(self, client: Connection[Any], key: str) -> str | None:
        _, row = self.run(client, "select v from test.kv where k = %s", key)
        return row[0] if row else None

    def write(self, client: Connection[Any], key: str, value: str) -> None:
        self.run(client, "insert into test.kv values (%s, %s) on duplicate key update v = %s", key, value, value)

    def cas(self, client: Connection[Any], key: str, expected: str, value: str) -> bool:
        count, _ = self.run(client, "update test.kv set v = %s where k = %s and v = %s", value, key, expected)
        return count == 1

    def append(self, client: Connection[Any], key: str, element: str) -> None:
        """Appends to a list, which is stored as a string such as "1 2 "."""
        statement = "insert into test.kv values (%s, %s) on duplicate key update v = concat(v, %s)"
        self.run(client, statement, key, f"{element} ", f"{element} ")

    def elements(self, client: Connection[Any], key: str) -> list[str]:
        return (self.read(client, key) or "").split()

    def transact(self, client: Connection[Any], steps: Sequence[Any], lists: object) -> list[Any]:
        if self.varied_sql:
            return self.varied_sql.transact(MariaDBSession(self, client), steps, lists)
        self.run(client, "begin")
        completed_steps = self.execute_steps(client, steps, lists)
        self.run(client, "commit")
        return completed_steps

    def run(self, client: Connection[Any], statement: str, *values: object) -> tuple[int, Any]:
        """Executes a statement, and returns the number of affected rows and the first row of the result."""
        with client.cursor() as cursor:
            try:
                return cursor.execute(statement, values), cursor.fetchone() if cursor.description else None
            except pymysql.MySQLError as error:
                code = error.args[0] if error.args else 0
                # A deadlock error normally means a rollback. But Galera also reports a deadlock if the node loses its
                # quorum while it replicates a transaction. The other nodes may have committed that transaction, so the
                # outcome is unknown.
                if code == ER.LOCK_DEADLOCK and self.has_left_primary_component(client):
                    raise
                if code in CONFLICTS:
                    raise RolledBack(error) from error
                # Galera rejects statements with this error code if the node is not part of a quorum.
                if code == ER.UNKNOWN_COM_ERROR:
                    raise NotDone(error) from error
                raise

    def has_left_primary_component(self, client: Connection[Any]) -> bool:
        with client.cursor() as cursor:
            cursor.execute("show status like 'wsrep_cluster_status'")
            return any(status != "Primary" for _, status in cursor.fetchall())
