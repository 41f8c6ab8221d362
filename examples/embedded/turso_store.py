# /// script
# dependencies = ["pyturso==0.8.4"]
# ///
"""Turso, a rewrite of SQLite in Rust, with `synchronous=FULL`."""

from embedded import SqlStore

from splitbrain.sql import SQLITE


class Turso(SqlStore):
    package = "pyturso"
    sql_dialect = SQLITE
    consistency_model = "strong snapshot isolation"
    # With `journal_mode=mvcc`, transactions start with BEGIN CONCURRENT, and `checkpoint_kb` limits the log.
    settings = {"padding": 200, "journal_mode": ("wal", "mvcc"), "checkpoint_kb": 64, "cache_pages": 2000}
    varied = {"padding": (20, 200, 2000), "checkpoint_kb": (16, 64, 4096), "cache_pages": (10, 2000)}

    def choose_begin_statement(self, is_read_only):
        if self.settings["journal_mode"] == "mvcc":
            return "begin concurrent"
        return "begin" if is_read_only else "begin immediate"
