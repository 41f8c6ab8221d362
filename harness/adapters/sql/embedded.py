"""The dialects of SQLite and DuckDB. Both have at least snapshot isolation, so a client may read and write back."""

from __future__ import annotations

from splitbrain.harness.adapters.sql import standard
from splitbrain.harness.adapters.sql.dialect import Dialect, Schema, Spelling, Style
from splitbrain.harness.adapters.sql.standard import INDEX, INSERT, INSERT_FROM_OLD, SELECT, TABLE

STYLES = (
    standard.PLAIN_STYLE,
    standard.PARAMETERS,
    Style("autocommit", "send a single statement without BEGIN", autocommits=True),
)
READS = (
    *standard.READS,
    Spelling("read-rowid", "read by rowid", ["select v from {t} where rowid in (select rowid from {t} where k = :k)"]),
)
UPDATES = (
    *standard.UPDATES,
    *standard.ON_CONFLICT_UPDATES,
    standard.UPDATE_SUBQUERY,
    standard.UPDATE_JOIN,
    Spelling("update-unlocked", "read, and write back", [standard.UPDATE_FROM_OLD, INSERT], before=[SELECT]),
    Spelling(
        "replace",
        "read, and INSERT OR REPLACE",
        [INSERT_FROM_OLD.replace("insert", "insert or replace"), INSERT],
        before=[SELECT],
    ),
    Spelling(
        "delete-insert",
        "delete the row, and insert it again",
        [INSERT_FROM_OLD, INSERT],
        before=[SELECT, standard.DELETE],
    ),
)
SQLITE = Dialect(
    schemas=(
        *standard.SCHEMAS,
        Schema("table-covering", "a table with an index that has the values", [TABLE, INDEX + "(sk desc, v)"]),
        Schema(
            "table-expression",
            "a table with a partial index on an expression",
            [TABLE, INDEX + "(sk, length(v)) where sk is not null"],
        ),
        Schema("table-strict", "a STRICT table", [TABLE + " strict"]),
    ),
    styles=(*STYLES, *standard.SAVEPOINT_STYLES, Style("deferred", "BEGIN DEFERRED", begin=["begin deferred"])),
    reads=READS,
    updates=(*UPDATES, *standard.SAVEPOINT_UPDATES),
)
"""The schemas and statements for SQLite."""
DUCKDB = Dialect(
    schemas=standard.SCHEMAS,
    styles=(*STYLES, Style("read-only", "BEGIN READ ONLY", begin=["begin transaction read only"], is_read_only=True)),
    reads=READS,
    updates=(*UPDATES, standard.MERGE),
)
"""The schemas and statements for DuckDB."""
