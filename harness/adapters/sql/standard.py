"""The variants that several dialects share."""

from __future__ import annotations

from splitbrain.harness.adapters.sql.dialect import Binding, Schema, Spelling, Style

CREATE = "create table if not exists {t} "
TABLE = CREATE + "(k text primary key, sk text, v text)"
INDEX = "create index if not exists {t}_index on {t} "
SELECT = "select v from {t} where k = :k"
INSERT = "insert into {t} (k, sk, v) values (:k, :k, :v)"
INSERT_EMPTY = "insert into {t} (k, sk, v) values (:k, :k, '')"
UPDATE = "update {t} set v = <v|:v> where k = :k"
UPDATE_FROM_OLD = "update {t} set v = <:old|:v> where k = :k"
INSERT_FROM_OLD = "insert into {t} (k, sk, v) values (:k, :k, <:old|:v>)"
DELETE = "delete from {t} where k = :k"
MERGE_SOURCE = "merge into {t} as t using (select :k as k, :v as v) as s "
MERGE_UPDATE = "when matched then update set v = <t.v|s.v>"
MERGE_INSERT = "when not matched then insert (k, sk, v) values (s.k, s.k, s.v)"

SCHEMAS = (
    Schema("", "", [TABLE]),
    Schema("table-index", "a table with an index on the secondary key", [TABLE, INDEX + "(sk)"]),
    Schema("table-unique", "a table without a primary key", [CREATE + "(k text not null unique, sk text, v text)"]),
)
PLAIN_STYLE = Style("", "")
PARAMETERS = Style("parameters", "send values as parameters", binding=Binding.PARAMETERS)
SAVEPOINT_STYLES = (
    Style(
        "savepoints", "run each step in a savepoint", before_step=["savepoint a"], after_step=["release savepoint a"]
    ),
    Style("nested-savepoints", "open one more savepoint for each step", before_step=["savepoint a"]),
)
READS = (
    Spelling("", "", [SELECT]),
    Spelling("read-secondary", "read by the secondary key", ["select v from {t} where sk = :k"]),
    Spelling("read-range", "read a range of one key", ["select v from {t} where k between :k and :k"]),
    Spelling(
        "read-backward",
        "read a range of secondary keys in descending order",
        ["select v from {t} where sk >= :k and sk <= :k order by sk desc limit 2"],
    ),
    Spelling("read-in", "read with IN and a list", ["select v from {t} where k in ('!', :k, '~')"]),
    Spelling("read-or", "read by either key", ["select v from {t} where k = :k or sk = :k"]),
    Spelling("read-join", "read with a self-join", ["select b.v from {t} a join {t} b on b.sk = a.k where a.k = :k"]),
    Spelling(
        "read-subquery", "read with a semi-join", ["select v from {t} where k in (select sk from {t} where sk = :k)"]
    ),
    Spelling("read-cte", "read through WITH", [f"with r as ({SELECT}) select v from r"]),
    Spelling("read-union", "read by both keys, with UNION", [SELECT + " union select v from {t} where sk = :k"]),
    Spelling("read-group", "read with GROUP BY", ["select max(v) from {t} where sk = :k group by k"]),
)
UPDATES = (
    Spelling("", "", [UPDATE, INSERT]),
    Spelling("update-secondary", "update by the secondary key", ["update {t} set v = <v|:v> where sk = :k", INSERT]),
    Spelling(
        "update-range", "update a range of one key", ["update {t} set v = <v|:v> where k >= :k and k <= :k", INSERT]
    ),
    Spelling(
        "update-optimistic",
        "read, and update if the value is still the same",
        [UPDATE_FROM_OLD + " and v = :old", INSERT],
        before=[SELECT],
    ),
    Spelling(
        "insert-select",
        "INSERT ... WHERE NOT EXISTS, or else update",
        [f"insert into {{t}} (k, sk, v) select :k, :k, :v from (select 1) as one where not exists ({SELECT})", UPDATE],
    ),
)
SAVEPOINT_UPDATES = (
    Spelling(
        "insert-savepoint",
        "update, or insert in a savepoint, or update again",
        [UPDATE, INSERT, UPDATE],
        survives_duplicate=True,
    ),
    Spelling(
        "insert-first",
        "insert in a savepoint, and update if the key exists",
        [INSERT, UPDATE],
        needs="upsert",
        survives_duplicate=True,
    ),
    Spelling(
        "undo-update",
        "roll another update back to a savepoint first",
        [UPDATE, INSERT],
        before=["savepoint u", "update {t} set v = 'rolled-back ' where k = :k", "rollback to savepoint u"],
    ),
    Spelling(
        "undo-delete",
        "roll a delete back to a savepoint afterwards",
        [UPDATE, INSERT],
        after=["savepoint u", DELETE, "rollback to savepoint u"],
    ),
)
ON_CONFLICT_UPDATES = (
    Spelling(
        "upsert",
        "INSERT ... ON CONFLICT DO UPDATE",
        [INSERT + " on conflict (k) do update set v = <{t}.v|excluded.v>"],
        needs="upsert",
    ),
    Spelling(
        "insert-ignore",
        "INSERT ... ON CONFLICT DO NOTHING, or else update",
        [INSERT + " on conflict do nothing", UPDATE],
        needs="upsert",
    ),
    Spelling(
        "insert-empty",
        "insert an empty row unless the key exists, and update",
        [UPDATE],
        before=[INSERT_EMPTY + " on conflict do nothing"],
        needs="upsert",
    ),
)
UPDATE_SUBQUERY = Spelling(
    "update-subquery",
    "update with a semi-join",
    ["update {t} set v = <v|:v> where k in (select k from {t} where sk = :k)", INSERT],
)
UPDATE_JOIN = Spelling(
    "update-join",
    "UPDATE ... FROM with a self-join",
    ["update {t} as a set v = <a.v|:v> from {t} as b where a.k = b.sk and b.k = :k", INSERT],
)
MERGE = Spelling("merge", "MERGE", [f"{MERGE_SOURCE}on t.k = s.k {MERGE_UPDATE} {MERGE_INSERT}"], needs="merge")
