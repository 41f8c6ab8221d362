"""Serves a table of DuckDB."""

import duckdb
from server import SETTINGS, Conflict, run_steps, serve

# Two transactions that insert the same key conflict with a message about the primary key.
CONFLICT_MESSAGES = ("conflict", "duplicate key")

database = duckdb.connect("db.duckdb", config={"threads": 2, "checkpoint_threshold": f"{SETTINGS['checkpoint_kb']}KiB"})


class Session:
    def __init__(self):
        self.connection = database.cursor()

    def query(self, sql, *parameters):
        return self.connection.execute(sql, parameters).fetchall()

    def get(self, key):
        return "".join(value for (value,) in self.query("SELECT v FROM kv WHERE k = ?", key))

    def put(self, key, value):
        if self.query("UPDATE kv SET v = ? WHERE k = ?", value, key) == [(0,)]:
            self.query("INSERT INTO kv VALUES (?, ?)", key, value)

    def append(self, key, suffix):
        if self.query("UPDATE kv SET v = v || ? WHERE k = ?", suffix, key) == [(0,)]:
            self.query("INSERT INTO kv VALUES (?, ?)", key, suffix)

    def delete(self, key):
        self.query("DELETE FROM kv WHERE k = ?", key)

    def transact(self, steps):
        self.query("BEGIN")
        try:
            try:
                values = run_steps(self, steps)
            except duckdb.Error:
                self.query("ROLLBACK")
                raise
            self.query("COMMIT")
        except (duckdb.TransactionException, duckdb.ConstraintException) as error:
            if any(message in str(error).lower() for message in CONFLICT_MESSAGES):
                raise Conflict from error
            raise
        return values

    def execute(self, sql, parameters):
        try:
            rows = self.query(sql, *parameters)
        except (duckdb.TransactionException, duckdb.ConstraintException) as error:
            if sql == "rollback" and "no transaction is active" in str(error):
                return 0, []
            if any(message in str(error).lower() for message in CONFLICT_MESSAGES):
                raise Conflict from error
            raise
        if sql.startswith(("insert", "update", "delete", "merge")):
            return rows[0][0], []
        return len(rows), rows

    def compact(self):
        try:
            self.query("CHECKPOINT")
        except duckdb.TransactionException as error:
            raise Conflict from error  # Other transactions are active.

    def close(self):
        self.connection.close()


if SETTINGS["skip_wal"] == "false":
    database.execute(f"SET auto_checkpoint_skip_wal_threshold = {1 << 60}")
database.execute("CREATE TABLE IF NOT EXISTS kv (k TEXT PRIMARY KEY, v TEXT)")
serve(Session)
