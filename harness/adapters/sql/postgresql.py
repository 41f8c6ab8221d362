"""PostgreSQL's dialect. The chapter "Concurrency Control" of its manual says what is equivalent at which level."""

from __future__ import annotations

from splitbrain.harness.adapters.sql import standard
from splitbrain.harness.adapters.sql.dialect import (
    REPEATABLE_READ,
    SERIALIZABLE,
    Binding,
    Dialect,
    Schema,
    Spelling,
    Style,
    quote_text,
)
from splitbrain.harness.adapters.sql.standard import CREATE, INDEX, INSERT, SELECT, TABLE, UPDATE, UPDATE_FROM_OLD

# At these levels, a transaction fails if it locks or changes a row that has changed since its snapshot.
SNAPSHOT_LEVELS = (REPEATABLE_READ, SERIALIZABLE)
HEAP = CREATE + "(k text, sk text, v text)"
HASH_PARTITIONS = [
    f"create table if not exists {{t}}_{number} partition of {{t}} for values with (modulus 2, remainder {number})"
    for number in range(2)
]

SCHEMAS = (
    *standard.SCHEMAS,
    *(
        Schema(f"table-{method}", f"a table with a {method} index", [TABLE, f"{INDEX}using {method} ({column})"])
        for method, column in {"hash": "sk", "brin": "sk", "spgist": "sk", "gin": "(array[sk])"}.items()
    ),
    Schema(
        "table-expression",
        "a table with a partial index whose entry changes with each update",
        [TABLE, INDEX + "(sk, md5(v)) where sk is not null"],
    ),
    Schema(
        "table-partitions",
        "a table with hash partitions",
        [TABLE + " partition by hash (k)", *HASH_PARTITIONS],
        lacks=["current-of"],
    ),
    Schema(
        "table-view",
        "an updatable view",
        [TABLE.replace("{t}", "{t}_base"), "create view {t} as select k, sk, v from {t}_base where sk is not null"],
        lacks=["merge", "current-of", "ctid"],
    ),
    Schema(
        "table-trigger",
        "a table with row triggers that change nothing",
        [
            TABLE,
            "create function {t}_keep() returns trigger language plpgsql as 'begin return new; end'",
            "create trigger early before insert or update on {t} for each row execute procedure {t}_keep()",
            "create trigger late after insert or update on {t} for each row execute procedure {t}_keep()",
        ],
    ),
    Schema(
        "table-foreign-key",
        "a table with a foreign key and two unique keys",
        [CREATE + "(k text primary key, sk text unique references {t} (k), v text)"],
    ),
    Schema(
        "table-generated",
        "a table with a generated column that is stored out of line",
        [
            CREATE + "(k text primary key, sk text, g text generated always as (repeat(md5(v), 80)) stored, v text)",
            "alter table {t} alter g set storage external",
        ],
    ),
    Schema(
        "table-deferred",
        "a table whose key is checked at the commit",
        [CREATE + "(k text primary key deferrable initially deferred, sk text, v text)"],
        lacks=["upsert"],
    ),
    Schema(
        "table-exclusion",
        "a table with an exclusion constraint as its key",
        [CREATE + "(k text, sk text, v text, exclude using btree (k with =))"],
        lacks=["upsert"],
    ),
    # Without a constraint, only serializability keeps two transactions from inserting the same key.
    Schema("table-heap", "a table without any index", [HEAP], lacks=["upsert"], levels=[SERIALIZABLE]),
    Schema(
        "table-moving",
        "a table whose rows move between partitions",
        [HEAP + " partition by hash (v)", *HASH_PARTITIONS, INDEX + "(k)"],
        lacks=["upsert", "current-of"],
        levels=[SERIALIZABLE],
    ),
)


def _turn_off(*plan_types: str) -> list[str]:
    return [f"set local enable_{plan_type} = off" for plan_type in plan_types]


STYLES = (
    standard.PLAIN_STYLE,
    standard.PARAMETERS,
    *standard.SAVEPOINT_STYLES,
    Style("prepared", "use prepared statements", binding=Binding.PREPARED),
    Style(
        "generic-plan",
        "use prepared statements with generic plans",
        setup=["set local plan_cache_mode = force_generic_plan"],
        binding=Binding.PREPARED,
    ),
    Style("autocommit", "send a single statement without BEGIN", autocommits=True),
    Style("set-transaction", "SET TRANSACTION", begin=["start transaction", "set transaction isolation level {level}"]),
    Style("read-only", "BEGIN READ ONLY", begin=["begin isolation level {level}, read only"], is_read_only=True),
    Style(
        "deferrable",
        "BEGIN READ ONLY, DEFERRABLE",
        begin=["begin isolation level {level}, read only, deferrable"],
        is_read_only=True,
    ),
    Style("index-scan", "make the planner prefer index scans", setup=_turn_off("seqscan", "bitmapscan")),
    Style("bitmap-scan", "make the planner prefer bitmap scans", setup=_turn_off("seqscan", "indexscan")),
    Style("table-scan", "make the planner prefer sequential scans", setup=_turn_off("indexscan", "bitmapscan")),
)
READS = (
    *standard.READS,
    Spelling("read-array", "read with an array operator", ["select v from {t} where array[sk] @> array[:k]"]),
    Spelling(
        "read-lateral",
        "read with a lateral join",
        ["select r.v from (values (:k)) as s (k), lateral (select v from {t} where k = s.k offset 0) as r"],
    ),
    Spelling(
        "read-ctid",
        "read by the row's location",
        [SELECT + " and ctid = any (array(select ctid from {t} where sk = :k))"],
        needs="ctid",
    ),
    Spelling(
        "read-cursor",
        "read backward with a cursor",
        ["fetch backward all from c"],
        before=[f"declare c scroll cursor for {SELECT}", "move forward all in c"],
        after=["close c"],
    ),
    *(
        Spelling(
            f"read-for-{lock.replace(' ', '-')}", f"SELECT ... FOR {lock.upper()}", [f"{SELECT} for {lock}"], locks=True
        )
        for lock in ("update", "no key update", "share", "key share")
    ),
    Spelling(
        "read-returning",
        "read with an update that changes nothing",
        ["update {t} set v = v where k = :k returning v"],
        locks=True,
    ),
)
UPDATES = (
    *standard.UPDATES,
    *standard.SAVEPOINT_UPDATES,
    *standard.ON_CONFLICT_UPDATES,
    standard.UPDATE_SUBQUERY,
    standard.UPDATE_JOIN,
    standard.MERGE,
    Spelling(
        "merge-conditional",
        "MERGE by the secondary key, with conditions on the old value",
        [
            (
                f"{standard.MERGE_SOURCE}on t.sk = s.k when matched and md5(t.v) < '8' then update set v = <t.v|s.v>"
                f" when matched and md5(t.v) >= '8' then update set v = <t.v|s.v> {standard.MERGE_INSERT}"
            )
        ],
        needs="merge",
    ),
    Spelling(
        "update-cte",
        "update or insert in one statement, with WITH",
        [
            (
                f"with u as ({UPDATE} returning k), i as (insert into {{t}} (k, sk, v) select :k, :k, :v"
                " where not exists (select k from u) returning k) select k from u union all select k from i"
            )
        ],
    ),
    Spelling(
        "update-locked", "read FOR UPDATE, and write back", [UPDATE_FROM_OLD, INSERT], before=[SELECT + " for update"]
    ),
    Spelling(
        "update-unlocked", "read, and write back", [UPDATE_FROM_OLD, INSERT], before=[SELECT], levels=SNAPSHOT_LEVELS
    ),
    Spelling(
        "update-cursor",
        "UPDATE ... WHERE CURRENT OF",
        ["update {t} set v = <:old|:v> where current of c", INSERT],
        before=[f"declare c cursor for {SELECT} for update", "fetch next from c"],
        after=["close c"],
        needs="current-of",
    ),
    # At read committed, a statement that has waited for the deleted row would not see the new one.
    Spelling(
        "delete-insert",
        "delete the row, and insert it again",
        [standard.INSERT_FROM_OLD, INSERT],
        before=[standard.DELETE + " returning v"],
        levels=SNAPSHOT_LEVELS,
    ),
)


def _quote(text: str) -> str:
    """Returns a literal whose meaning does not depend on standard_conforming_strings."""
    return "E" + quote_text(text.replace("\\", "\\\\")) if "\\" in text else quote_text(text)


POSTGRESQL = Dialect(SCHEMAS, STYLES, READS, UPDATES, quote=_quote)
"""The schemas and statements for PostgreSQL."""
