"""Tests the PostgreSQL client's reading of errors, and its statements on a real server."""

from __future__ import annotations

import importlib
import os
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from unittest.mock import MagicMock

import pytest

from splitbrain.harness.adapters.api import Node, NotDone
from splitbrain.harness.adapters.loader import AdapterError, read_capabilities
from splitbrain.harness.adapters.preparation.dependencies import install_adapter_libraries
from splitbrain.harness.adapters.sql.dialect import Binding
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.util.errors import UsageError
from tests.support.harness.plans import fit_plan_to_adapter
from tests.support.harness.sql_variants import list_wrong_variants

# Otherwise, several workers would install the same libraries at once.
pytestmark = pytest.mark.xdist_group("psycopg")

EXAMPLE = Path(__file__).parents[4] / "examples/postgresql/postgresql_store.py"


@pytest.fixture
def module(monkeypatch: pytest.MonkeyPatch):
    try:
        monkeypatch.syspath_prepend(install_adapter_libraries(EXAMPLE, print))
    except UsageError as error:
        pytest.skip(str(error))
    return importlib.import_module("splitbrain.harness.adapters.protocol_clients.postgresql.client")


@pytest.fixture(scope="module")
def server() -> Iterator[Node]:
    program = shutil.which("pg_ctl") or max(Path("/usr/lib/postgresql").glob("*/bin/pg_ctl"), default=None)
    if program is None:
        pytest.skip("not installed: pg_ctl")
    user = "nobody" if os.getuid() == 0 else None
    with socket.create_server(("127.0.0.1", 0)) as reserved:
        port = reserved.getsockname()[1]
    with tempfile.TemporaryDirectory() as folder:

        def control(*arguments: str) -> None:
            subprocess.run([program, "-D", "db", *arguments], cwd=folder, user=user, check=True)

        shutil.chown(folder, user or os.getuid())
        control("initdb", "-o", "-N -U postgres -E UTF8 --locale C")
        control("start", "-l", "log", "-o", f"-F -h 127.0.0.1 -p {port} -k ''")
        yield Node("n1", 1, "127.0.0.1", port, Path(folder), seconds=300)
        control("stop", "-m", "immediate")


@pytest.mark.parametrize(
    "statement, sqlstate, is_definite",
    [
        ("commit", "40001", True),
        ("commit", "23505", True),
        ("commit", "40003", False),
        ("commit", "57014", False),
        ("commit", "XX000", False),
        ("commit", None, False),
        ("update", "XX000", True),
        ("update", None, False),
    ],
)
def test_only_a_refusal_makes_a_commit_fail(module, statement, sqlstate, is_definite) -> None:
    error = module.psycopg.errors.lookup(sqlstate) if sqlstate else module.psycopg.OperationalError
    connection = MagicMock(closed=False)
    connection.execute.side_effect = error()
    with pytest.raises(NotDone if is_definite else error):
        module.PsycopgSession(connection, "serializable").send(statement)


def test_the_level_decides_the_model(module) -> None:
    adapter = module.Postgres()
    assert read_capabilities(adapter).consistency_model == "strong snapshot isolation"
    adapter.isolation = "READ-COMMITTED"
    assert read_capabilities(adapter).consistency_model == "strong read committed"
    adapter.isolation = "snapshot"
    with pytest.raises(AdapterError, match="isolation is 'snapshot'; it must be one of"):
        read_capabilities(adapter)


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.parametrize("cluster", ["local", "elsewhere"])
def test_all_spellings_do_the_same(module, server, cluster) -> None:
    adapter = module.Postgres()
    adapter.settings = {"cluster": cluster, "run": "0"}
    with closing(adapter.connect(server, [server])) as client:
        client.execute(f"create schema {cluster}; set search_path = {cluster}")
        if client.info.server_version < 150000:
            pytest.skip("MERGE needs PostgreSQL 15")
        assert list_wrong_variants(adapter._open_session(client)) == []


@pytest.mark.slow
@pytest.mark.thorough
def test_a_connection_ignores_the_environment_and_times_out(module, server, monkeypatch) -> None:
    variables = [option.envvar.decode() for option in module.psycopg.pq.Conninfo.parse(b"") if option.envvar]
    for name in ("PGDATA", *variables):
        monkeypatch.setenv(name, "/missing")
    monkeypatch.setenv("PGOPTIONS", "-c search_path=other")
    with closing(module.Postgres().connect(server, [server])) as client:
        assert client.execute("show search_path").fetchone() != ("other",)
        assert os.environ["PGHOST"] == os.environ["PGDATA"] == "/missing"
        client.timeout_seconds = 0.2
        with pytest.raises(TimeoutError):
            client.execute("select pg_sleep(100)")


@pytest.mark.slow
@pytest.mark.thorough
def test_the_probe_leaves_out_what_the_server_refuses(module, server) -> None:
    adapter = module.Postgres()
    with closing(adapter.connect(server, [server])) as client:
        client.execute("create user guest; grant all on schema public to guest")
        client.execute("revoke usage on language plpgsql from public")
    adapter.user = "guest"
    adapter.settings = {"is_probe": True, "disabled_requests": [], "cluster": "elsewhere", "run": "1"}
    adapter.begin([server])
    missing = {name for name in adapter.probe_server(server, [server]) if not name.startswith("sql:merge")}
    assert missing == {"sql:table-trigger", "checkpoint"}


@pytest.mark.slow
@pytest.mark.thorough
def test_no_setting_outlives_its_transaction_on_an_external_cluster(module, server) -> None:
    adapter = module.Postgres()
    adapter.settings = {"disabled_requests": [], "cluster": "elsewhere", "run": "2"}
    query = "select current_setting('lock_timeout'), current_setting('transaction_isolation')"
    with closing(adapter.connect(server, [server])) as client:
        session = adapter._open_session(client)
        with session.transaction(session.list_begin_statements(is_read_only=False)):
            assert session.send(query).rows == [("200ms", "repeatable read")]
        assert session.send(query).rows == [("0", "read committed")]
        with session.autocommit():
            assert session.send(query).rows == [("200ms", "repeatable read")]
        assert not session.send(
            "select name from pg_settings where source = 'session' and name !~ '^transaction_'"
        ).rows


@pytest.mark.slow
@pytest.mark.thorough
def test_prepared_statements_of_two_clients_have_different_names(module, server) -> None:
    names = set()
    for _ in range(2):
        with closing(module.Postgres().connect(server, [server])) as client:
            module.PsycopgSession(client, "serializable").send("select :k", {"k": "1"}, Binding.PREPARED)
            names.update(client.execute("select name from pg_prepared_statements"))
    assert len(names) == 2


@pytest.mark.parametrize("sqlstate", ["42P05", "26000"])
def test_a_pool_that_loses_statements_gets_no_prepared_ones(module, sqlstate) -> None:
    def try_variant(variant, client, key):
        if variant.kind == "sql:generic-plan":
            raise module.psycopg.errors.lookup(sqlstate)(f"{sqlstate}: prepared statement")

    adapter = module.Postgres()
    adapter.connect, adapter._probe_variant = MagicMock(), try_variant
    assert adapter.probe_server(Node("n1", 1, "", 0, Path(), 600), []).keys() == {"sql:prepared", "sql:generic-plan"}


def test_an_external_cluster_gets_nothing_that_involves_the_session(module) -> None:
    adapter = module.Postgres()
    local = read_capabilities(adapter).skip_requests
    adapter.settings = {"cluster": "elsewhere", "run": "1"}
    withheld = read_capabilities(adapter).skip_requests.keys() - local
    assert withheld == {"value:large", "sql:autocommit", "sql:prepared", "sql:generic-plan"}


def test_slow_maintenance_leaves_the_other_tables_for_later(module, monkeypatch) -> None:
    monkeypatch.setattr(module, "MAINTENANCE_SECONDS", 0)
    adapter = module.Postgres()
    adapter.settings = {"seed": 1, "disabled_requests": []}
    adapter.connect, adapter._open_session = MagicMock(), MagicMock()
    for _ in range(5):
        adapter.vacuum_full(None)
    sent = [call.args[0] for call in adapter._open_session.return_value.send.call_args_list]
    assert len(sent) == 5
    assert len(set(sent)) > 1


def test_the_default_load_is_light_unless_the_user_chooses(module) -> None:
    capabilities = read_capabilities(module.Postgres())
    light = fit_plan_to_adapter(Plan(system="mine.py", nodes=1, faults=()), capabilities)
    assert (light.rate, light.concurrency) == (150, 12)
    assert light.has_default("rate")
    assert fit_plan_to_adapter(Plan(system="mine.py", nodes=1, faults=(), rate=900), capabilities).rate == 900
