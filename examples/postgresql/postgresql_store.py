"""One server of PostgreSQL 14 or later: use `--nodes 1`. `initdb` and `postgres` must be in PATH.

Debian has them in /usr/lib/postgresql/VERSION/bin. If you are root, the user `nobody` must be able to run them.
Chaos varies the isolation level unless `--set` gives it.
"""

from splitbrain.protocols import Postgres

LEVELS = ("repeatable-read", "serializable", "read-committed")
START = """
set -e
if [ ! -e db ]; then
  rm -rf new
  initdb --no-sync --username postgres --auth trust --locale C --encoding UTF8 new
  echo 'host all all samenet trust' >> new/pg_hba.conf
  sync --file-system new
  mv new db
  sync .
fi
rm -f db/postmaster.pid  # Another process may have the id by now.
# A killed server would leave POSIX shared memory in /dev/shm. That of System V ends with the run.
exec postgres -D db -h "$1" -p "$2" -k '' -c max_connections=200 -c shared_buffers=16MB -c autovacuum_naptime=5 \\
  -c dynamic_shared_memory_type=sysv \\
  -c recovery_init_sync_method=syncfs  # Syncing each of a thousand files would take most of a run.
"""


class SingleServer(Postgres):
    run_as = "nobody"  # PostgreSQL refuses to run as root.
    recovery_timeout_seconds = 60
    settings = {"isolation": LEVELS}
    varied = {"isolation": LEVELS}

    @property
    def isolation(self):
        return self.settings["isolation"]

    def command(self, node, nodes):
        if len(nodes) > 1:
            raise ValueError("this adapter sets up no replication: use --nodes 1")
        return ["sh", "-c", START, "sh", node.host, node.port]

    def version(self):
        return ["postgres", "--version"]
