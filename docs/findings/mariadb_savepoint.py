"""Shows that MariaDB with Galera loses committed transactions that have set a savepoint, without Splitbrain.

Usage: python3 mariadb_savepoint.py [OPTION_OF_MARIADBD ...]

It needs pymysql, `mariadbd` and Debian's `galera-4`, and starts one server on loopback. Clients count up a row each,
and the server is killed just after a commit. `--wsrep-on=OFF` and `--log-bin=log --sync-binlog=1` are controls.
"""

import getpass
import itertools
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import pymysql

KILLS = 40
CLIENTS = 12
OPTIONS = [
    *("--bind-address=127.0.0.1", "--port=19111", "--innodb-flush-log-at-trx-commit=1", "--binlog-format=ROW"),
    *("--wsrep-on=ON", "--wsrep-provider=/usr/lib/galera/libgalera_smm.so", "--wsrep-cluster-address=gcomm://"),
    *(
        "--wsrep-node-address=127.0.0.1",
        "--wsrep-provider-options=gcache.size=8M;gmcast.listen_addr=tcp://127.0.0.1:19112",
    ),
]


def list_common_options(folder: Path) -> list[str]:
    return ["--no-defaults", f"--user={getpass.getuser()}", f"--datadir={folder / 'db'}", "--innodb-log-file-size=16M"]


def connect(folder: Path) -> pymysql.cursors.Cursor:
    socket = str(folder / "socket")
    return pymysql.connect(unix_socket=socket, user=getpass.getuser(), autocommit=True, ssl_disabled=True).cursor()


@contextmanager
def run_server(folder: Path) -> Iterator[tuple[subprocess.Popen[bytes], pymysql.cursors.Cursor]]:
    command = ["mariadbd", *list_common_options(folder), f"--socket={folder / 'socket'}", *OPTIONS, *sys.argv[1:]]
    if (state := folder / "db/grastate.dat").exists():
        state.write_text(state.read_text().replace("safe_to_bootstrap: 0", "safe_to_bootstrap: 1"))
    with (folder / "log").open("w") as log, subprocess.Popen(command, stderr=log) as server:
        try:
            yield server, await_server(folder, server)
        finally:
            server.kill()


def await_server(folder: Path, server: subprocess.Popen[bytes]) -> pymysql.cursors.Cursor:
    while server.poll() is None:
        with suppress(pymysql.Error):
            cursor = connect(folder)
            cursor.execute("create table if not exists test.t (k int primary key, v int)")
            return cursor
        time.sleep(0.1)
    sys.exit((folder / "log").read_text())


def count_up(folder: Path, key: int, server: subprocess.Popen[bytes], kill_at: float) -> int:
    """Returns the last value whose commit was acknowledged. Odd keys get a savepoint."""
    acknowledged = 0
    with suppress(pymysql.Error):
        cursor = connect(folder)
        for value in itertools.count(1):
            cursor.execute("begin")
            if key % 2:
                cursor.execute("savepoint a")
            cursor.execute("update test.t set v = %s where k = %s", (value, key))
            cursor.execute("commit")
            acknowledged = value
            if time.monotonic() > kill_at:
                server.kill()
    return acknowledged


def main() -> None:
    lost: Counter[int] = Counter()
    acknowledged: list[int] = []
    with tempfile.TemporaryDirectory() as name, ThreadPoolExecutor(CLIENTS) as clients:
        folder = Path(name)
        subprocess.run(["mariadb-install-db", *list_common_options(folder)], capture_output=True, check=True)
        for _ in range(KILLS + 1):
            with run_server(folder) as (server, cursor):
                cursor.execute("select k, v from test.t")
                lost.update(key % 2 for key, value in cursor.fetchall() if value < acknowledged[key])
                cursor.executemany("replace into test.t values (%s, 0)", range(CLIENTS))
                kill_at = time.monotonic() + 0.2
                counts = [clients.submit(count_up, folder, key, server, kill_at) for key in range(CLIENTS)]
                acknowledged = [count.result() for count in counts]
    print(f"commits lost in {KILLS} kills: {lost[1]} with a savepoint, {lost[0]} without")


if __name__ == "__main__":
    main()
