# /// script
# dependencies = ["duckdb==2.0.1"]
# ///
"""DuckDB, a column store with snapshot isolation, which syncs its log at each commit."""

from embedded import SqlStore

from splitbrain.sql import DUCKDB


class DuckDb(SqlStore):
    package = "duckdb"
    sql_dialect = DUCKDB
    consistency_model = "strong snapshot isolation"
    # `skip_wal=true` is DuckDB's default: a commit may checkpoint instead of writing the log, and is visible meanwhile.
    settings = {"padding": 200, "checkpoint_kb": 256, "skip_wal": False}
    varied = {"padding": (20, 200, 2000), "checkpoint_kb": (16, 256, 16384)}
