"""Adds varied SQL to an adapter that has always had a schema and statements of its own."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cached_property
from typing import Any

from splitbrain.harness.adapters.api import System
from splitbrain.harness.adapters.sql.dialect import REPEATABLE_READ, Dialect
from splitbrain.harness.adapters.sql.varied import VariedSql

TRANSACTION_WORKLOADS = frozenset({"txn-list-append", "txn-rw-register", "long-fork", "multi"})


class OptionalVariedSql(System):
    """The class that sets `sql_dialect` varies its SQL. Its subclasses do so only if they set `varies_sql = True`."""

    sql_dialect: Dialect
    sql_namespace = ""
    varies_sql = True
    skip_requests: Sequence[str] | Mapping[str, str] = ()

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        if "varies_sql" not in vars(cls) and any("sql_dialect" in vars(base) for base in cls.__bases__):
            cls.varies_sql = False
        if hasattr(cls, "sql_dialect"):
            sql_kinds = cls.sql_dialect.describe_request_kinds()
            kinds = {**sql_kinds, **getattr(cls, "request_kinds", {})}
            cls.request_kinds = {kind: text for kind, text in kinds.items() if cls.varies_sql or kind not in sql_kinds}

    def prepare(self) -> Mapping[str, Any]:
        if self.varies_sql:
            self.skip_requests = self.sql_dialect.add_unsuitable_kinds(self.skip_requests, self.sql_level)
        return super().prepare()

    @property
    def sql_level(self) -> str:
        return REPEATABLE_READ

    @cached_property
    def varied_sql(self) -> VariedSql | None:
        """None if the adapter has to use its own statements, as in the replay of a run that knew no others."""
        if not self.varies_sql or TRANSACTION_WORKLOADS.isdisjoint(self.settings.get("workloads", ())):
            return None
        sql = VariedSql(self.sql_dialect, self.settings, self.sql_level, self.sql_namespace)
        return sql if sql.enabled_kinds else None
