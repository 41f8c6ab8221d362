"""Runs the requests of the workload `ordered` on a table.

Each request is a serializable transaction, whatever the adapter's level, because the workload needs atomic conditions.
Keys are of type bytea, whose order depends on no collation.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from splitbrain.harness.adapters.protocols.ordered import (
    Condition,
    Delete,
    DeleteRange,
    Entry,
    Get,
    Put,
    Reply,
    Scan,
    Step,
    Transaction,
)
from splitbrain.harness.adapters.sql.session import Result, Session

ORDERED_REQUESTS = (
    *("get:keys-only", "put:if-absent", "put:if-exists", "put:if-value", "put:previous"),
    *("delete:if-value", "delete:previous", "delete-range:range", "delete-range:previous"),
    *("scan:range", "scan:after", "scan:limit", "scan:paged", "scan:reverse", "scan:keys-only", "scan:count"),
    *("transaction:if-absent", "transaction:if-exists", "transaction:if-value", "transaction:else"),
    *("transaction:scan", "transaction:delete-range", "key:nested", "value:large"),
)
IN_RANGE = "k >= :start and k < :end"


class OrderedTable:
    def __init__(self, session: Session, name: str) -> None:
        self._session = session
        self._name = name

    def create(self) -> None:
        self._send("create table if not exists {t} (k bytea primary key, v text)")

    def run(self, request: Step | Transaction) -> Reply:
        with self._session.transaction(["begin isolation level serializable"]):
            if not isinstance(request, Transaction):
                return self._run_step(request)
            applied = all(map(self._is_met, request.guards))
            steps = request.then if applied else request.otherwise
            return Reply(applied=applied, replies=[self._run_step(step) for step in steps])

    def _run_step(self, step: Step) -> Reply:
        if isinstance(step, Get):
            return Reply(self._get(step))
        if isinstance(step, Scan):
            return self._scan(step)
        if isinstance(step, DeleteRange):
            return self._delete(step, IN_RANGE, start=step.start, end=step.end)
        if step.condition and not self._is_met(step.condition):
            return Reply(applied=False)
        if isinstance(step, Delete):
            return self._delete(step, "k = :k", k=step.key)
        return self._put(step)

    def _is_met(self, condition: Condition) -> bool:
        if condition.exists is not None:
            return bool(self._get(Get(condition.key, keys_only=True))) == condition.exists
        return bool(
            self._send("select k from {t} where k = :k and v = :v", condition.value or "", k=condition.key).rows
        )

    def _get(self, get: Get) -> list[Entry]:
        return _list_entries(self._send(f"select {_list_columns(get)} from {{t}} where k = :k", k=get.key).rows)

    def _put(self, put: Put) -> Reply:
        previous = self._get(Get(put.key)) if put.previous else []
        if not self._send("update {t} set v = :v where k = :k", put.value, k=put.key).row_count:
            self._send("insert into {t} values (:k, :v)", put.value, k=put.key)
        return Reply(previous)

    def _delete(self, step: Delete | DeleteRange, predicate: str, **keys: str) -> Reply:
        returning = " returning k, v" if step.previous else ""
        result = self._send(f"delete from {{t}} where {predicate}{returning}", "", **keys)
        entries = sorted(_list_entries(result.rows), key=lambda entry: entry.key)  # RETURNING has no order.
        return Reply(entries, count=result.row_count)

    def _scan(self, scan: Scan) -> Reply:
        if scan.count_only:
            result = self._send(f"select count(*) from {{t}} where {IN_RANGE}", start=scan.start, end=scan.end)
            return Reply(count=result.rows[0][0])
        statement = f"select {_list_columns(scan)} from {{t}} where {IN_RANGE} order by k"
        if scan.reverse:
            statement += " desc"
        if scan.limit:
            statement += f" limit {scan.limit:d}"
        return Reply(_list_entries(self._send(statement, start=scan.start, end=scan.end).rows))

    def _send(self, template: str, value: str = "", /, **keys: str) -> Result:
        values = {name: _escape_bytea(key) for name, key in keys.items()}
        return self._session.send(template.format(t=self._name), {"v": value, **values})


def _list_columns(request: Get | Scan) -> str:
    return "k" if request.keys_only else "k, v"


def _list_entries(rows: Sequence[Sequence[Any]]) -> list[Entry]:
    return [Entry(*row) for row in rows]


def _escape_bytea(key: str) -> str:
    return "".join(
        chr(byte) if " " <= chr(byte) <= "~" and chr(byte) != "\\" else f"\\{byte:03o}" for byte in key.encode()
    )
