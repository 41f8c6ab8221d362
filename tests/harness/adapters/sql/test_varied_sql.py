"""Tests the choice of variants and the record of statements, on Python's SQLite."""

from __future__ import annotations

import queue
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from unittest.mock import MagicMock

import pytest

from splitbrain.harness.adapters.api import Node, RolledBack, System
from splitbrain.harness.adapters.clients.statements import STATEMENTS_FILE, find_sent_statements, start_statement_log
from splitbrain.harness.adapters.clients.threads import ClientGroup
from splitbrain.harness.adapters.loader import read_capabilities
from splitbrain.harness.adapters.sql.dialect import READ_COMMITTED, SERIALIZABLE
from splitbrain.harness.adapters.sql.varied import VariedSql
from splitbrain.harness.cluster import OperationRequest
from splitbrain.harness.commands.overview_output import print_overview
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.reports.counterexample import find_nonlinearizable_operation
from splitbrain.harness.reports.overview.summary import build_overview
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.runner.run import run_scenario
from splitbrain.harness.util.units import SECOND
from splitbrain.sql import DUCKDB, MARIADB, POSTGRESQL, SQLITE, Duplicate, OptionalVariedSql, Result, Session
from tests.support.harness.run_file_edits import write_jsonl
from tests.support.harness.sample_run_folder import write_run_folder
from tests.support.harness.sql_variants import list_wrong_variants

KINDS = list(SQLITE.describe_request_kinds())


class SqliteSession(Session):
    dialect = SQLITE
    refused: tuple[str, ...] = ()

    def __init__(self, connection: sqlite3.Connection) -> None:
        self.connection = connection

    def execute(self, statement, parameters, binding):
        if statement.startswith(self.refused):
            raise RolledBack
        try:
            cursor = self.connection.execute(statement, parameters)
        except sqlite3.IntegrityError as error:
            raise Duplicate(error) from error
        rows = cursor.fetchall()
        return Result(max(cursor.rowcount, len(rows)), rows)


@pytest.fixture
def session() -> Iterator[SqliteSession]:
    with closing(sqlite3.connect(":memory:", isolation_level=None, check_same_thread=False)) as connection:
        yield SqliteSession(connection)


def open_sql(session: Session, disabled=(), **settings) -> VariedSql:
    sql = VariedSql(SQLITE, {"disabled_requests": disabled, **settings}, SERIALIZABLE)
    sql.create_tables(session)
    return sql


def list_choices(session: Session, disabled=(), seed=1) -> list[set[str]]:
    sql, choices = open_sql(session, disabled, seed=seed), []
    for number in range(600):
        choices.append(start_statement_log(f"c0-{number}").request_kinds)
        sql.transact(session, [("r" if number % 2 else "append", f"t{number // 4}", str(number))], lists=True)
    return choices


def test_all_spellings_do_the_same(session) -> None:
    assert list_wrong_variants(session) == []


@pytest.mark.parametrize("dialect", [DUCKDB, MARIADB, POSTGRESQL, SQLITE])
def test_variants_have_distinct_names(dialect) -> None:
    assert len(dialect.describe_request_kinds()) == len(dialect.list_optional_variants())


def test_the_seed_decides_among_all_kinds(session) -> None:
    choices = list_choices(session)
    assert set().union(*choices) == set(KINDS)
    assert choices == list_choices(session) != list_choices(session, seed=2)


def test_turning_a_kind_off_keeps_the_other_choices(session) -> None:
    for before, after in zip(list_choices(session), list_choices(session, ["sql:upsert"]), strict=True):
        assert "sql:upsert" not in after
        assert before == after or "sql:upsert" in before


def test_a_weak_level_gets_no_spelling_that_loses_updates() -> None:
    settings = {"disabled_requests": []}
    assert "sql:update-unlocked" in VariedSql(POSTGRESQL, settings, SERIALIZABLE).enabled_kinds
    assert "sql:update-unlocked" not in VariedSql(POSTGRESQL, settings, READ_COMMITTED).enabled_kinds


def test_a_failed_step_rolls_back_the_earlier_ones(session) -> None:
    sql, steps = open_sql(session, KINDS), [("w", "x", "1"), ("r", "x", None)]
    session.refused = ("select",)
    with pytest.raises(RolledBack):
        sql.run_steps(session, steps)
    session.refused = ()
    assert sql.run_steps(session, steps[1:]) == [None]
    session.refused = ("select", "rollback")
    with pytest.raises(OSError, match="ROLLBACK failed"):
        sql.run_steps(session, steps)


def test_two_rows_for_one_key_are_not_hidden(session) -> None:
    session.send("create table sb_plain as select 't[]' as k, '1 ' as v union select 't[]', '1 2 '")
    (step,) = open_sql(session, KINDS).transact(session, [("r", "t", None)], lists=True)
    assert step[2] == ["several-rows:1|1,2"]


def test_an_external_cluster_gets_tables_of_the_run(session) -> None:
    open_sql(session, cluster="elsewhere", run="7-a")
    assert {name[:6] for (name,) in session.send("select tbl_name from sqlite_master").rows} == {"sb7_a_"}


def test_subclasses_keep_their_statements_unless_they_opt_in() -> None:
    class Shipped(OptionalVariedSql):
        sql_dialect = SQLITE

    class Old(Shipped):
        def read(self, client, key): ...
        def command(self, node, nodes): ...

    class Willing(Shipped):
        varies_sql = True

    for adapter, varies in ((Shipped(), True), (Old(), False), (Willing(), True)):
        adapter.settings = {"workloads": ["txn-list-append"], "disabled_requests": []}
        assert bool(adapter.varied_sql) == bool(read_capabilities(adapter).request_kinds) == varies
    replaying = Shipped()
    replaying.settings = {"workloads": ["txn-list-append"], "disabled_requests": KINDS}
    assert replaying.varied_sql is None


def test_a_violation_shows_what_the_client_sent(session, tmp_path: Path, capsys) -> None:
    class Store(System):
        def read(self, client, key):
            session.send("select :k", {"k": key})

    completions = queue.Queue()
    group = ClientGroup(Store(), [Node("n1", 1, "127.0.0.1", 1, tmp_path)], "n1", completions.put)
    timeouts = {"deadline_ns": 60 * SECOND, "attempt_timeout_ns": 60 * SECOND}
    request = OperationRequest(worker=0, op="c0-1", f="read", key="[b]", value=None, preferred_node="n1", **timeouts)
    group.start_client(iter([request]))
    sent = find_sent_statements(completions.get(timeout=60).attempts)
    folder = write_run_folder(tmp_path, violation=True)
    op = find_nonlinearizable_operation(read_run(folder)).invocation.op
    write_jsonl(folder / STATEMENTS_FILE, [{"op": op, **sent}, {"op": "other", "statements": ["vacuum"]}])
    print_overview(build_overview(read_run(folder)))
    output = capsys.readouterr().out
    assert "select '[b]';" in output
    assert "vacuum" not in output


def test_a_stored_run_is_replayed_without_newer_kinds() -> None:
    adapter = MagicMock()
    adapter.capabilities.request_kinds = {"sql:old": "", "sql:new": ""}
    adapter.capabilities.describe_topology.return_value = Plan().topology
    adapter.with_settings.side_effect = InterruptedError  # ends the run before it starts any node
    with pytest.raises(InterruptedError):
        run_scenario(generate_scenario(Plan(adapter_requests=("sql:old",))), MagicMock(), adapter=adapter)
    assert adapter.with_settings.call_args.kwargs["disabled_requests"] == ["sql:new"]
