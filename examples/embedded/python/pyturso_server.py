"""Serves a table of Turso."""

import turso
from server import SETTINGS, Conflict, Duplicate, is_read_only, run_steps, serve

IS_MVCC = SETTINGS["journal_mode"] == "mvcc"
CONFLICT_MESSAGES = ("database is locked", "database is busy", "snapshot is stale", "conflict", "dependency aborted")


def is_conflict(error):
    return any(message in str(error).lower() for message in CONFLICT_MESSAGES)


class Session:
    def __init__(self):
        self.connection = turso.connect("db", isolation_level=None)
        self.query("PRAGMA busy_timeout = 500")
        self.query("PRAGMA synchronous = FULL")
        self.query(f"PRAGMA cache_size = {SETTINGS['cache_pages']}")

    def query(self, sql, *parameters):
        return self.connection.execute(sql, parameters).fetchall()

    def get(self, key):
        return "".join(value for (value,) in self.query("SELECT v FROM kv WHERE k = ?", key))

    def put(self, key, value):
        self.query("INSERT INTO kv VALUES (?, ?) ON CONFLICT (k) DO UPDATE SET v = excluded.v", key, value)

    def append(self, key, suffix):
        self.query("INSERT INTO kv VALUES (?, ?) ON CONFLICT (k) DO UPDATE SET v = v || excluded.v", key, suffix)

    def delete(self, key):
        self.query("DELETE FROM kv WHERE k = ?", key)

    def transact(self, steps):
        try:
            if IS_MVCC:
                self.query("BEGIN CONCURRENT")
            else:
                self.query("BEGIN" if is_read_only(steps) else "BEGIN IMMEDIATE")
            values = run_steps(self, steps)
            self.query("COMMIT")
        except turso.Error as error:
            if self.connection.in_transaction:
                self.query("ROLLBACK")
            if is_conflict(error):
                raise Conflict from error
            raise
        return values

    def execute(self, sql, parameters):
        if sql == "rollback" and not self.connection.in_transaction:
            return 0, []
        try:
            cursor = self.connection.execute(sql, parameters)
            rows = cursor.fetchall()
        except Exception as error:  # `BusySnapshot` is no `turso.Error`.
            if "UNIQUE constraint failed" in str(error):
                raise Duplicate from error
            if is_conflict(error):
                raise Conflict from error
            raise
        return cursor.rowcount if sql.startswith(("insert", "update", "delete")) else len(rows), rows

    def compact(self):
        try:
            self.query("PRAGMA wal_checkpoint(TRUNCATE)")
            problems = self.query("PRAGMA integrity_check")
        except turso.Error as error:
            if is_conflict(error):
                raise Conflict from error
            raise
        if problems != [("ok",)]:
            raise turso.DatabaseError(f"integrity_check: {problems}")

    def close(self):
        self.connection.close()


# This session stays open, so that the database is not closed when the last client disconnects.
first_session = Session()
first_session.query(f"PRAGMA journal_mode = {SETTINGS['journal_mode']}")
if IS_MVCC:
    first_session.query(f"PRAGMA mvcc_checkpoint_threshold = {int(SETTINGS['checkpoint_kb']) * 1024}")
first_session.query("CREATE TABLE IF NOT EXISTS kv (k TEXT PRIMARY KEY, v TEXT)")
serve(Session)
