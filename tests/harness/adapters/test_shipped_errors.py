"""Tests how the shipped adapters configure their stores and interpret error responses, without a cluster."""

from __future__ import annotations

import asyncio
import base64
import importlib
import json
import os
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from email.message import Message
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from splitbrain.harness.adapters.api import HttpResponse, Node, NotDone, RolledBack, System
from splitbrain.harness.adapters.declarations.consistency_levels import parse_consistency_model
from splitbrain.harness.adapters.loader import read_capabilities
from splitbrain.harness.adapters.preparation.dependencies import install_adapter_libraries
from splitbrain.harness.adapters.shipped import ADAPTERS_FOLDER
from splitbrain.harness.adapters.stores import etcd, ovsdb
from splitbrain.harness.nodes.crashes.log_scanner import scan_log
from splitbrain.harness.util.errors import UsageError

# Otherwise, several workers would install the same libraries at once.
pytestmark = pytest.mark.xdist_group("adapter libraries")

TIMEOUT_SECONDS = 60.0
NO_MESSAGE = {"code": 404, "err_code": 10037, "description": "no message found"}
NO_STREAM = {"code": 404, "err_code": 10059, "description": "stream not found"}

Importer = Callable[[str], ModuleType]


@pytest.fixture
def import_adapter(monkeypatch: pytest.MonkeyPatch) -> Importer:
    """Returns a function that imports a shipped adapter together with its client library."""

    def import_with_libraries(name: str) -> ModuleType:
        try:
            monkeypatch.syspath_prepend(install_adapter_libraries(ADAPTERS_FOLDER / "stores" / f"{name}.py", print))
        except UsageError as error:
            pytest.skip(str(error))
        return importlib.import_module(f"splitbrain.harness.adapters.stores.{name}")

    return import_with_libraries


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    """A node whose port is reserved, but refuses connections."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield Node("n1", 1, *reserved.getsockname(), tmp_path, seconds=TIMEOUT_SECONDS)


def configure(adapter_class: type[System], **settings: object) -> Any:
    """Returns an adapter with its default settings, except for the given ones."""
    adapter = adapter_class()
    defaults = {name: value[0] if isinstance(value, tuple) else value for name, value in adapter.settings.items()}
    adapter.settings = {**defaults, **settings}
    return adapter


def json_response(status: int, body: object) -> HttpResponse:
    return HttpResponse(status, Message(), json.dumps(body).encode())


# etcd, OVSDB and Redis


@pytest.mark.parametrize(
    "response, message",
    [
        (json_response(503, {"error": "etcdserver: no leader", "code": 14}), "etcdserver: no leader"),
        (json_response(503, {"message": "etcdserver: no leader", "code": 14}), "etcdserver: no leader"),
        (HttpResponse(404, Message(), b"404 page not found\n"), "page not found"),
    ],
)
def test_etcd_errors_keep_their_message(
    response: HttpResponse, message: str, node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(etcd, "http_request", lambda *_: response)
    with pytest.raises(OSError, match=message):
        etcd.Etcd().write(node, "key", "1")


def test_etcd_reads_an_empty_value_which_the_gateway_omits(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(etcd, "http_request", lambda *_: json_response(200, {"kvs": [{"key": "a2V5"}]}))
    assert etcd.Etcd().read(node, "key") == ""


@pytest.mark.parametrize("results", [[{"error": "not leader"}], [{"rows": []}, {"error": "not leader"}]])
def test_a_failed_ovsdb_select_is_an_error_of_the_store(
    results: list[object], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ovsdb.OvsdbConnection, "ask", lambda *_: results)
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        closing(ovsdb.OvsdbConnection(Node("n1", 1, *server.getsockname(), tmp_path))) as client,
        pytest.raises(OSError, match="not leader"),
    ):
        ovsdb.Ovsdb().read(client, "key")


def test_an_ovsdb_update_whose_commit_fails_has_an_unknown_outcome(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ovsdb.OvsdbConnection, "ask", lambda *_: [{}, {}, {}, {"error": "I/O error"}])
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        closing(ovsdb.OvsdbConnection(Node("n1", 1, *server.getsockname(), tmp_path))) as client,
        pytest.raises(OSError, match="I/O error"),
    ):
        ovsdb.Ovsdb().cas(client, "key", "1", "2")


def test_redis_does_not_connect_if_the_sentinel_knows_no_primary(
    import_adapter: Importer, node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    module = import_adapter("redis_sentinel")
    monkeypatch.setattr(module, "dial", lambda *_: SimpleNamespace(sentinel_get_master_addr_by_name=lambda _: None))
    with pytest.raises(NotDone, match="no primary"):
        module.RedisSentinel().connect(node, [node])


def test_redis_begins_at_the_current_primary(
    import_adapter: Importer, node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a failover in an earlier run, the first node is a replica and rejects WAIT."""
    module = import_adapter("redis_sentinel")
    sentinel, primary = MagicMock(), MagicMock()
    sentinel.__enter__.return_value = sentinel
    sentinel.sentinel_get_master_addr_by_name.return_value = ("primary", 6379)
    sentinel.sentinel_master.return_value = {"num-other-sentinels": 0}
    primary.wait.return_value = 0
    servers = {(node.host, module.SENTINEL_PORT): sentinel, ("primary", 6379): primary}
    monkeypatch.setattr(module, "dial", lambda *address: servers[address])
    module.RedisSentinel().begin([node])
    primary.wait.assert_called_once()


def test_redis_names_a_sentinel_that_never_listens(import_adapter, node, monkeypatch) -> None:
    module = import_adapter("redis_sentinel")
    monkeypatch.setattr(module, "SENTINEL_PORT", node.port)
    monkeypatch.setattr(module, "time", Mock(monotonic=Mock(side_effect=[0, 1, 1000]), sleep=Mock(side_effect=[None])))
    with pytest.raises(module.redis.ConnectionError, match=str(node.port)):
        module.RedisSentinel().begin([node])


# MariaDB


@pytest.mark.parametrize(
    "settings, expected", [({}, []), ({"snapshot": "ON"}, ["innodb_snapshot_isolation = ON"])], ids=["default", "set"]
)
def test_mariadb_keeps_the_servers_snapshot_isolation_unless_it_is_set(
    settings: dict[str, str], expected: list[str], import_adapter: Importer, node: Node
) -> None:
    configure(import_adapter("mariadb").MariaDB, **settings).command(node, [node])
    assert [line for line in (node.data / "my.cnf").read_text().splitlines() if "snapshot_iso" in line] == expected


def test_mariadb_keeps_the_grant_tables_that_a_state_transfer_needs(import_adapter: Importer, node: Node) -> None:
    configure(import_adapter("mariadb").MariaDB).command(node, [node])
    assert "skip-grant-tables" not in (node.data / "my.cnf").read_text()


@pytest.mark.parametrize(
    "row, is_ready",
    [(("wsrep_local_state", "4"), True), (("wsrep_local_state", "3"), False), (None, True)],
    ids=["synced", "still catching up", "without Galera, as in examples/mysql"],
)
def test_a_mariadb_node_is_ready_once_it_has_caught_up(
    row: tuple[str, str] | None, import_adapter: Importer, node: Node, *, is_ready: bool
) -> None:
    adapter = configure(import_adapter("mariadb").MariaDB)
    assert read_capabilities(adapter).has_readiness_check
    adapter.connect, adapter.run = MagicMock(), MagicMock(return_value=(1, row))
    assert adapter.ready(node) is is_ready


@pytest.mark.parametrize(
    "line, is_reported",
    [
        ("[ERROR] WSREP: ./gcs/src/gcs_core.cpp:gcs_core_recv():1348: Unrecoverable error happened above.", False),
        ("[ERROR] mariadbd got signal 11 ;", True),
        ("[ERROR] /usr/sbin/mariadbd got signal 6 ;", True),
        ("[ERROR] WSREP: Inconsistency detected: Inconsistent by consensus on 5b6c0000:17", True),
    ],
)
def test_mariadb_may_abort_on_purpose_but_not_crash(
    line: str, import_adapter: Importer, tmp_path: Path, *, is_reported: bool
) -> None:
    capabilities = read_capabilities(configure(import_adapter("mariadb").MariaDB))
    log = tmp_path / "stderr.log"
    log.write_text(f"2026-12-27  6:11:09 0 {line}\n")
    assert capabilities.fails_fast
    assert bool(list(scan_log(log, 0, log.stat().st_size, capabilities.log_errors))) == is_reported


@pytest.mark.parametrize(
    "isolation, consistency_model", [("REPEATABLE-READ", "snapshot-isolation"), ("READ-COMMITTED", "read-committed")]
)
def test_mariadbs_consistency_model_follows_its_isolation_level(
    isolation: str, consistency_model: str, import_adapter: Importer
) -> None:
    adapter = configure(import_adapter("mariadb").MariaDB, isolation=isolation)
    assert parse_consistency_model(read_capabilities(adapter).consistency_model) == consistency_model


@pytest.mark.parametrize("cluster_status, is_definite", [("Primary", True), ("non-Primary", False)])
def test_a_galera_deadlock_is_definite_only_in_the_primary_component(
    cluster_status: str, import_adapter: Importer, *, is_definite: bool
) -> None:
    module = import_adapter("mariadb")
    deadlock = module.pymysql.OperationalError(1213, "Deadlock found when trying to get lock")
    client = MagicMock()
    cursor = client.cursor.return_value.__enter__.return_value
    cursor.execute.side_effect = [deadlock, 1]
    cursor.fetchall.return_value = [("wsrep_cluster_status", cluster_status)]
    with pytest.raises(RolledBack if is_definite else module.pymysql.OperationalError):
        module.MariaDB().write(client, "key", "1")


# NATS


def nats_connection(module: ModuleType, error: dict[str, object]) -> Any:
    """Returns a client of nats-py that gets this error in response to every request."""
    connection = module.Client()
    connection.request = AsyncMock(return_value=SimpleNamespace(data=json.dumps({"error": error}).encode()))
    return connection


def nats_stream(respond: Callable[[int], dict[str, object]]) -> Any:
    """Returns a connection whose stream responds to the request for a sequence number, and which counts round trips."""
    subscribe = AsyncMock()

    async def publish(_subject: str, body: bytes, reply: str) -> None:
        data = json.dumps(respond(json.loads(body)["seq"])).encode()
        await subscribe.call_args.kwargs["cb"](SimpleNamespace(subject=reply, data=data))

    return SimpleNamespace(new_inbox=lambda: "inbox", subscribe=subscribe, publish=publish)


def call_nats(module: ModuleType, method: str, error: dict[str, object]) -> object:
    if method == "elements":
        return asyncio.run(configure(module.NatsStream).elements(nats_stream(lambda _: {"error": error}), "key"))
    connection = nats_connection(module, error)
    bucket = module.KeyValue("splitbrain", "KV_splitbrain", "$KV.splitbrain.", connection.jetstream(), direct=False)
    arguments = ["1", "2"] if method == "cas" else []
    operation = getattr(configure(module.NatsKv), method)
    return asyncio.run(operation(module.Connected(connection, bucket), "key", *arguments))


@pytest.mark.parametrize("method, result_if_empty", [("elements", []), ("read", None), ("cas", False)])
def test_a_missing_nats_stream_is_not_an_empty_one(
    method: str, result_if_empty: object, import_adapter: Importer
) -> None:
    module = import_adapter("nats_jetstream")
    assert call_nats(module, method, NO_MESSAGE) == result_if_empty
    with pytest.raises(module.NotFoundError, match="stream not found"):
        call_nats(module, method, NO_STREAM)


def test_a_nats_list_is_read_again_in_one_round_trip_and_reflects_lost_messages(import_adapter: Importer) -> None:
    adapter = configure(import_adapter("nats_jetstream").NatsStream)
    messages = {2: "a", 5: "b", 6: "c"}

    def respond(start: int) -> dict[str, object]:
        sequence = min((sequence for sequence in messages if sequence >= start), default=None)
        if sequence is None:
            return {"error": NO_MESSAGE}
        return {"message": {"seq": sequence, "data": base64.b64encode(messages[sequence].encode()).decode()}}

    def read() -> tuple[list[str], int]:
        connection = nats_stream(respond)
        return asyncio.run(adapter.elements(connection, "key")), connection.subscribe.call_count

    assert read() == (["a", "b", "c"], 4)
    assert read() == (["a", "b", "c"], 1)
    messages = {2: "a", 3: "d", 6: "c"}
    assert read() == (["a", "d", "c"], 2)


def test_connecting_to_a_dead_nats_node_fails_instead_of_retrying(import_adapter: Importer, node: Node) -> None:
    module = import_adapter("nats_jetstream")
    with pytest.raises(module.nats.errors.NoServersError):
        asyncio.run(asyncio.wait_for(module.NatsStream().connect(node, [node]), TIMEOUT_SECONDS))


# Patroni


@pytest.mark.parametrize("settings", [{}, {"synchronous": "strict"}], ids=["default", "strict"])
def test_patroni_uses_synchronous_replication_by_default(
    settings: dict[str, str], import_adapter: Importer, node: Node
) -> None:
    adapter = configure(import_adapter("patroni").Patroni, **settings)
    adapter.command(node, [node])
    assert json.loads((node.data / "patroni.yml").read_text())["bootstrap"]["dcs"]["synchronous_mode"] is True
    assert parse_consistency_model(read_capabilities(adapter).consistency_model) == "strong-snapshot-isolation"


@pytest.mark.parametrize(
    "status, term",
    [
        ({"role": "primary", "timeline": 3}, 3),
        ({"role": "replica", "timeline": 3}, 0),
        ({"role": "master", "state": "stopping"}, 0),
    ],
)
def test_a_patroni_primary_without_a_timeline_does_not_lead(
    status: dict[str, object], term: int, import_adapter: Importer, node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    module = import_adapter("patroni")
    monkeypatch.setattr(module, "http_request", lambda *_, **__: json_response(200, status))
    assert module.Patroni().is_leader(node) == term


def test_patroni_finds_all_of_postgresql_if_only_initdb_is_linked_into_path(
    import_adapter: Importer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    installation, links = tmp_path / "postgresql 18", tmp_path / "bin"
    installation.mkdir()
    links.mkdir()
    (installation / "initdb").touch(mode=0o755)
    (installation / "pg_controldata").touch(mode=0o755)
    (links / "initdb").symlink_to(installation / "initdb")
    monkeypatch.setenv("PATH", f"{links}:{os.environ['PATH']}")
    script = import_adapter("patroni").FIND_POSTGRESQL + "command -v pg_controldata"
    assert subprocess.check_output(["sh", "-c", script], text=True) == f"{installation}/pg_controldata\n"


def test_patroni_begins_in_a_database_that_has_its_tables(
    import_adapter: Importer, node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    module = import_adapter("patroni")

    def execute(statement: str) -> MagicMock:
        if statement.startswith("create table") and "if not exists" not in statement:
            raise module.errors.DuplicateTable(statement)
        return MagicMock()

    connect = MagicMock()
    connect.return_value.__enter__.return_value.execute = execute
    monkeypatch.setattr(module.psycopg, "connect", connect)
    module.Patroni().begin([node])
    assert connect.call_args.kwargs["port"] == str(node.port)


# RabbitMQ


def test_rabbitmq_starts_the_server_in_path_and_reports_its_version(import_adapter: Importer, node: Node) -> None:
    home = node.data / "rabbitmq"
    (home / "plugins" / "rabbit_common-4.1.7").mkdir(parents=True)
    (home / "sbin").mkdir()
    server = home / "sbin" / "rabbitmq-server"
    server.write_text("#!/bin/sh\necho started\n")
    server.chmod(0o755)
    environment = {"PATH": f"{server.parent}:{os.environ['PATH']}"}
    adapter = configure(import_adapter("rabbitmq").RabbitMQ)
    for command, output in [(adapter.version(), "RabbitMQ 4.1.7\n"), (adapter.command(node, [node]), "started\n")]:
        assert subprocess.check_output(command, env=environment, text=True, timeout=TIMEOUT_SECONDS) == output


@pytest.mark.parametrize(
    "version, cluster, node_count, is_promised",
    [
        ("4.2.0", "local", 3, True),
        ("4.10.1", "local", 3, True),
        ("4.2.0", "local", 5, False),
        ("4.1.7", "local", 3, False),
        ("3.10.8", "local", 3, False),
        ("4.2.0", "docker", 3, False),
    ],
)
def test_rabbitmq_promises_to_survive_a_minority_only_with_khepri(
    version, cluster, node_count, is_promised, import_adapter, tmp_path, monkeypatch
):
    (tmp_path / "plugins" / f"rabbit_common-{version}").mkdir(parents=True)
    (tmp_path / "sbin").mkdir()
    (tmp_path / "sbin" / "rabbitmq-server").touch(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path / 'sbin'}:{os.environ['PATH']}")
    adapter = configure(import_adapter("rabbitmq").RabbitMQ, cluster=cluster, node_count=node_count)
    adapter.settings = {**adapter.settings, **adapter.prepare()}
    assert adapter.survives_minority_loss is is_promised


@pytest.mark.parametrize("settings, strategy", [({}, "pause_minority"), ({"partition_handling": "ignore"}, "ignore")])
def test_rabbitmq_pauses_a_minority_by_default(
    settings: dict[str, str], strategy: str, import_adapter: Importer, node: Node
) -> None:
    configure(import_adapter("rabbitmq").RabbitMQ, **settings).command(node, [node])
    assert f"cluster_partition_handling = {strategy}\n" in (node.data / "rabbitmq.conf").read_text()


def test_rabbitmq_uses_a_safe_heartbeat_and_delivery_limit(
    import_adapter: Importer, node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    module = import_adapter("rabbitmq")
    connect = AsyncMock()
    monkeypatch.setattr(module, "connect", connect)
    adapter = module.RabbitMQ()
    channel = asyncio.run(adapter.connect(node, [node]))
    asyncio.run(adapter.enqueue(channel, "queue", "1"))
    assert int(connect.call_args.args[0].partition("heartbeat=")[2]) >= 5
    assert channel.queue_declare.call_args.kwargs["arguments"]["x-delivery-limit"] > 1_000_000


# PySyncObj


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


@contextmanager
def run_single_node(adapter: Any, node: Node) -> Iterator[None]:
    """Runs a cluster of one node, and kills it at the end."""

    def has_leader() -> bool:
        try:
            return bool(adapter.is_leader(node))
        except (OSError, NotDone):  # It is NotDone if an earlier test has begun an operation in this thread.
            return False

    command = [str(word) for word in adapter.command(node, [node])]
    with subprocess.Popen(command, env={**os.environ, **adapter.environment}) as process:
        try:
            wait_until(has_leader)
            yield
        finally:
            process.kill()


@pytest.mark.thorough
@pytest.mark.slow
def test_pysyncobj_restores_its_values_from_a_snapshot(import_adapter: Importer, tmp_path: Path) -> None:
    module = import_adapter("pysyncobj_store")
    adapter = configure(module.PySyncObjLogged, snapshot_entries=5)
    # The ports are fixed, so each test process uses a loopback address of its own.
    host = socket.inet_ntoa((127 << 24 | 1 << 23 | os.getpid()).to_bytes(4))
    node = Node("n1", 1, host, adapter.port, tmp_path, seconds=TIMEOUT_SECONDS)

    def write_until_snapshot() -> bool:
        adapter.write(node, "filler", "0")
        return (tmp_path / "dump").exists()

    with run_single_node(adapter, node):
        adapter.write(node, "key", "1")
        wait_until(write_until_snapshot)
    with run_single_node(adapter, node):
        assert adapter.read(node, "key") == "1"


def test_zookeeper_opens_no_session_before_its_server_is_part_of_a_quorum(
    import_adapter: Importer, node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    zookeeper = import_adapter("zookeeper")
    read_status, client_class = MagicMock(side_effect=[ConnectionRefusedError, {}, {"Mode": "follower"}]), MagicMock()
    monkeypatch.setattr(zookeeper, "read_status", read_status)
    monkeypatch.setattr(zookeeper, "ZooKeeperClient", client_class)
    with pytest.raises(TimeoutError):
        zookeeper.await_quorum(node, deadline=0.0)
    zookeeper.ZooKeeper().connect(node, [node])
    assert (read_status.call_count, client_class.call_count) == (3, 1)
