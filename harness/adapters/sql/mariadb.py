"""MariaDB's dialect, for InnoDB. Every table has a primary key, which Galera requires."""

from __future__ import annotations

from splitbrain.harness.adapters.sql import standard
from splitbrain.harness.adapters.sql.dialect import (
    READ_COMMITTED,
    SERIALIZABLE,
    Binding,
    Dialect,
    Schema,
    Spelling,
    Style,
    quote_text,
)
from splitbrain.harness.adapters.sql.standard import CREATE, INSERT, SELECT, UPDATE

# At repeatable read, a locking read may return a newer row than the snapshot has.
LOCKING_READ_LEVELS = (READ_COMMITTED, SERIALIZABLE)


def _define_table(definitions: str) -> str:
    return f"{CREATE}(k varchar(100) not null, sk varchar(100), v longtext, {definitions})"


INDEXED = _define_table("primary key (k), key (sk)")
SCHEMAS = (
    Schema("", "", [_define_table("primary key (k)")]),
    Schema("table-index", "a table with an index on the secondary key", [INDEXED]),
    Schema("table-unique", "a table with two unique keys", [_define_table("primary key (k), unique (sk)")]),
    Schema("table-prefix", "a table with an index on prefixes", [_define_table("primary key (k), key (sk(3), v(99))")]),
    Schema(
        "table-auto-increment",
        "a table with a surrogate primary key",
        [_define_table("id bigint auto_increment primary key, unique (k), key (sk)")],
        lacks=["replace"],  # It would move the row, so that a scan could miss it.
    ),
    Schema(
        "table-generated",
        "a table with an index on a virtual column",
        [_define_table("g int as (length(v)) virtual, primary key (k), key (sk), key (g)")],
    ),
    Schema("table-partitions", "a table with partitions", [INDEXED + " partition by key (k) partitions 2"]),
    Schema("table-redundant", "a table with ROW_FORMAT=REDUNDANT", [INDEXED + " row_format = redundant"]),
    Schema(
        "table-view",
        "an updatable view",
        [INDEXED.replace("{t}", "{t}_base"), "create or replace view {t} as select k, sk, v from {t}_base"],
    ),
    Schema(
        "table-trigger",
        "a table with a row trigger that changes nothing",
        [INDEXED, "create trigger if not exists {t}_keep before update on {t} for each row set new.sk = old.sk"],
    ),
)
STYLES = (
    standard.PLAIN_STYLE,
    *standard.SAVEPOINT_STYLES,
    Style("prepared", "EXECUTE IMMEDIATE with parameters", binding=Binding.PREPARED),
    Style("autocommit", "send a single statement without BEGIN", autocommits=True),
    Style("read-only", "START TRANSACTION READ ONLY", begin=["start transaction read only"], is_read_only=True),
    Style("snapshot", "take the snapshot at the start", begin=["start transaction with consistent snapshot"]),
)
READS = (
    *standard.READS,
    Spelling(
        "read-for-update", "SELECT ... FOR UPDATE", [SELECT + " for update"], locks=True, levels=LOCKING_READ_LEVELS
    ),
    Spelling(
        "read-for-share", "SELECT ... LOCK IN SHARE MODE", [SELECT + " lock in share mode"], levels=LOCKING_READ_LEVELS
    ),
)
UPDATES = (
    *standard.UPDATES,
    *standard.SAVEPOINT_UPDATES,
    Spelling("upsert", "INSERT ... ON DUPLICATE KEY UPDATE", [INSERT + " on duplicate key update v = <v|values(v)>"]),
    Spelling("insert-ignore", "INSERT IGNORE, or else update", [INSERT.replace("insert", "insert ignore"), UPDATE]),
    Spelling(
        "update-join",
        "UPDATE with a join",
        ["update {t} a join (select :k as k) b on a.k = b.k set a.v = <a.v|:v>", INSERT],
    ),
    Spelling("update-limit", "UPDATE ... ORDER BY ... LIMIT", [UPDATE + " order by sk limit 1", INSERT]),
    Spelling(
        "update-locked",
        "read FOR UPDATE, and write back",
        [standard.UPDATE_FROM_OLD, INSERT],
        before=[SELECT + " for update"],
    ),
    Spelling(
        "replace",
        "read FOR UPDATE, and REPLACE",
        [standard.INSERT_FROM_OLD.replace("insert", "replace"), INSERT],
        before=[SELECT + " for update"],
        needs="replace",
    ),
)
MARIADB = Dialect(
    SCHEMAS, STYLES, READS, UPDATES, "concat({}, {})", lambda text: quote_text(text.replace("\\", "\\\\"))
)
"""The schemas and statements for MariaDB."""
