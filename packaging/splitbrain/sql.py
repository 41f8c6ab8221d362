"""Varied SQL for adapters with a client of their own: see docs/sql.md."""

from splitbrain.harness.adapters.clients.statements import record_statement
from splitbrain.harness.adapters.sql.embedded import DUCKDB, SQLITE
from splitbrain.harness.adapters.sql.mariadb import MARIADB
from splitbrain.harness.adapters.sql.opt_in import OptionalVariedSql
from splitbrain.harness.adapters.sql.postgresql import POSTGRESQL
from splitbrain.harness.adapters.sql.session import Duplicate, Result, Session

__all__ = [
    "DUCKDB",
    "MARIADB",
    "POSTGRESQL",
    "SQLITE",
    "Duplicate",
    "OptionalVariedSql",
    "Result",
    "Session",
    "record_statement",
]
