# /// script
# dependencies = ["pymysql>=1.1"]
# ///
"""MySQL's Group Replication with several primaries: registers and lists.

To install it: micromamba create -p DIR -c conda-forge mysql-server mysql-client, then put DIR/bin first in PATH.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import pymysql
from pymysql.connections import Connection

from splitbrain.stores import MariaDB
from splitbrain.systems import Node, NotDone, RolledBack

READ_ONLY = 1290  # The node is not a member of the group.
CONFLICT = 3101  # The transaction conflicted with a concurrent one.
# A node starts read-only. Group Replication makes it writable once it has joined the group.
START = """
server="mysqld --defaults-file=$PWD/my.cnf"
join="start group_replication user='root'"
if [ ! -e started ]; then
  rm -rf db && $server --initialize-insecure --init-file=$PWD/init.sql && touch started
  bootstrap="set global group_replication_bootstrap_group"
  [ {number} = 1 ] && join="$bootstrap=on; $join; $bootstrap=off"
fi
$server --super-read-only &
until mysql --no-defaults -u root -h {host} -e "$join"; do kill -0 $! || exit 1; sleep 0.5; done
wait $!
"""
INIT = """
create user root@'%';
grant all on *.* to root@'%' with grant option;
create database test;
create table test.kv (k varchar(100) primary key, v longtext);
"""


class MySQL(MariaDB):
    packages = ()
    consistency_model = "stale reads"  # with --set consistency=BEFORE_AND_AFTER: --consistency linearizable
    workloads = ("register", "append")
    settings: Mapping[str, Any] = {
        "consistency": ("BEFORE_ON_PRIMARY_FAILOVER", "EVENTUAL", "BEFORE", "AFTER", "BEFORE_AND_AFTER"),
    }

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        settings: Mapping[str, Any] = {
            "user": "root",  # Without this setting, mysqld refuses to run as root.
            "datadir": node.data / "db",
            "socket": "s.sock",
            "bind-address": node.host,
            "report_host": node.host,  # A recovering node fetches missed transactions from this address.
            "mysqlx": 0,
            "server_id": node.number,
            "max_connections": 300,
            "innodb_buffer_pool_size": "64M",
            "innodb_redo_log_capacity": "32M",
            "innodb_lock_wait_timeout": 1,
            "gtid_mode": "ON",
            "enforce_gtid_consistency": "ON",
            "plugin_load_add": "group_replication.so",
            "loose-group_replication_group_name": "5b6c1d1e-0000-11ee-8000-000000000001",
            "loose-group_replication_start_on_boot": "OFF",
            "loose-group_replication_local_address": f"{node.host}:33061",
            "loose-group_replication_group_seeds": ",".join(f"{peer.host}:33061" for peer in nodes),
            "loose-group_replication_single_primary_mode": "OFF",
            "loose-group_replication_enforce_update_everywhere_checks": "ON",
            "loose-group_replication_recovery_get_public_key": "ON",
            "loose-group_replication_message_cache_size": "128M",
            "loose-group_replication_consistency": self.settings["consistency"],
        }
        lines = "\n".join(f"{name} = {value}" for name, value in settings.items())
        (node.data / "my.cnf").write_text(f"[mysqld]\n{lines}\n")
        (node.data / "init.sql").write_text(INIT)
        return ["sh", "-c", START.format(number=node.number, host=node.host)]

    def version(self) -> Sequence[object]:
        return ["mysqld", "--version"]

    def has_joined(self, node: Node, size: int) -> bool:
        online = "select count(*) from performance_schema.replication_group_members where member_state = 'ONLINE'"
        try:
            with self.connect(node, ()) as client:
                return bool(self.run(client, online)[1] == (size,))
        except pymysql.Error:
            return False

    def run(self, client: Connection[Any], statement: str, *values: object) -> tuple[int, Any]:
        try:
            return super().run(client, statement, *values)
        except pymysql.MySQLError as error:
            code = error.args[0] if error.args else 0
            if code == CONFLICT:
                raise RolledBack(error) from error
            if code == READ_ONLY:
                raise NotDone(error) from error
            raise
