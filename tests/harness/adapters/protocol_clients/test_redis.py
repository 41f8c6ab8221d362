"""Tests which errors of Redis are definite, with scripted replies, and the whole client with a real server."""

from __future__ import annotations

import re
import shutil
import socket
import subprocess
import sys
import threading
from collections.abc import Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import Any

import pytest

from splitbrain import protocols
from splitbrain.harness.adapter_check.server_probe import _remove_features
from splitbrain.harness.adapters.api import CasMismatch, Node, NotDone, RolledBack, Unreachable
from splitbrain.harness.adapters.bystanders import Capacity
from splitbrain.harness.adapters.catalog import find_and_set_up_adapter
from splitbrain.harness.adapters.clients.statements import find_sent_statements, start_statement_log
from splitbrain.harness.adapters.declarations.optional_attributes import read_request_kinds
from splitbrain.harness.adapters.preparation.dependencies import install_libraries
from splitbrain.harness.adapters.protocol_clients.catalog import PROTOCOLS
from splitbrain.harness.adapters.protocol_clients.redis.data_types import DataTypeOperations
from splitbrain.harness.adapters.protocol_clients.redis.ordered import OrderedOperations
from splitbrain.harness.adapters.protocol_clients.redis.probes import PROBES
from splitbrain.harness.adapters.protocol_clients.redis.replicas import ReplicaDetector
from splitbrain.harness.adapters.protocol_clients.redis.session import (
    DEFINITE_ERRORS,
    Command,
    ErrorReply,
    Session,
    is_missing_feature,
)
from splitbrain.harness.adapters.protocols.ordered import Get, Put, Scan
from splitbrain.harness.cluster import OperationAttempt
from splitbrain.harness.config.plan import Plan
from splitbrain.workloads.catalog import WORKLOADS
from tests.support.harness.cli import RunCli
from tests.support.harness.plans import fit_plan_to_adapter

EXAMPLE = Path(__file__).parents[4] / "examples" / "valkey" / "valkey.py"


class ScriptedWire:
    """Times out once it has no more replies."""

    def __init__(self, *replies: Any, spellings: Sequence[str] = ()) -> None:
        self._replies = list(replies)
        self.sent: list[Command] = []
        self.session = Session(self, "c1", DEFINITE_ERRORS, spellings, Random(1))

    def exchange(self, commands: Sequence[Command]) -> list[Any]:
        self.sent += commands
        if not self._replies:
            raise TimeoutError
        return [self._replies.pop(0) for _ in commands]

    def close(self) -> None:
        pass


@pytest.mark.parametrize(
    "error, expected",
    [
        ("READONLY You can't write against a read only replica.", NotDone),
        ("LOADING Redis is loading the dataset in memory", NotDone),
        ("OOM command not allowed when used memory > 'maxmemory'.", NotDone),
        ("NOPERM no permissions script: 1f, on @user_script:2.", ErrorReply),
        ("ERR lost the leadership", ErrorReply),
        ("TIMEOUT not committed yet", ErrorReply),
    ],
)
def test_only_documented_refusals_are_definite(error: str, expected: type[Exception]) -> None:
    with pytest.raises(expected):
        ScriptedWire(ErrorReply(error)).session.call("SET", "k", 1)


def test_only_a_spelling_that_is_sent_is_recorded() -> None:
    wire, log = ScriptedWire(1, spellings=["redis:unlink", "redis:mget"]), start_statement_log("")
    DataTypeOperations().delete(wire.session, "k")
    assert wire.sent == [("UNLINK", "k")]
    sent = find_sent_statements([log.attach_to(OperationAttempt("n1"))])
    assert sent == {"statements": [], "request_kinds": ["redis:unlink"]}


def test_moved_names_the_next_node() -> None:
    with pytest.raises(NotDone) as raised:
        ScriptedWire(ErrorReply("MOVED 3999 127.0.0.2:6379")).session.call("GET", "k")
    assert raised.value.leader == "127.0.0.2:6379"


@pytest.mark.parametrize(
    "replies, expected, last_command",
    [
        ([ErrorReply("LOADING")], NotDone, "MULTI"),
        (["OK"], NotDone, "INCR"),
        (["OK", "QUEUED", ErrorReply("ERR no")], NotDone, "INCR"),
        (["OK", "OK", 1], ErrorReply, "INCR"),
        (["OK", "QUEUED", "QUEUED"], TimeoutError, "EXEC"),
        (["OK", "QUEUED", "QUEUED", None], RolledBack, "EXEC"),
        (["OK", "QUEUED", "QUEUED", ErrorReply("EXECABORT discarded")], NotDone, "EXEC"),
        (["OK", "QUEUED", "QUEUED", ["OK", ErrorReply("OOM")]], ErrorReply, "EXEC"),
    ],
)
def test_outcome_of_a_transaction(replies: list[Any], expected: type[Exception], last_command: str) -> None:
    wire = ScriptedWire(*replies)
    with pytest.raises(expected):
        wire.session.commit([("SET", "a", 1), ("INCR", "b")])
    assert wire.sent[-1][0] == last_command


def test_mismatch_ends_the_watch() -> None:
    wire = ScriptedWire("OK", "5", "OK")
    with pytest.raises(CasMismatch):
        DataTypeOperations().cas(wire.session, "k", "1", "2")
    assert wire.sent[-1] == ("UNWATCH",)


def test_cas_uses_a_script_without_watch() -> None:
    assert DataTypeOperations().cas(ScriptedWire(ErrorReply("ERR unknown command"), 1).session, "k", "1", "2")


def test_only_enabled_spellings_are_sent() -> None:
    wire = ScriptedWire(*[1] * 50, spellings=["redis:unlink"])
    for _ in range(50):
        DataTypeOperations().delete(wire.session, "k")
    assert {command[0] for command in wire.sent} == {"DEL", "UNLINK"}


def test_scan_escapes_its_prefix_and_follows_the_cursor() -> None:
    wire = ScriptedWire(["7", []], ["0", ["a*?b"]])
    reply = OrderedOperations().ordered_scan(wire.session, Scan("a*?", "a*?", "a*@"))
    assert [entry.key for entry in reply.entries] == ["a*?b"]
    assert wire.sent[-1][:4] == ("SCAN", "7", "MATCH", r"a\*\?*")


def test_small_pages_grow_so_that_a_large_store_is_listed_in_time() -> None:
    wire = ScriptedWire(*[["7", ["a"]]] * 9, ["0", []], spellings=["redis:small-pages"])
    assert len(OrderedOperations().ordered_scan(wire.session, Scan("a", "a", "b")).entries) == 9
    assert (wire.sent[0][-1], wire.sent[-1][-1]) == (1, 1000)


def test_a_lock_is_one_command() -> None:
    wire = ScriptedWire("OK", None)
    assert [DataTypeOperations().expiry_put_if_absent(wire.session, "k", "1", 3) for _ in range(2)] == [True, False]
    assert wire.sent == [("SET", "k", "1", "NX", "EX", 3)] * 2


@pytest.mark.parametrize(
    "kind, option", [("redis:set-ifeq", "IFEQ"), ("acquire", "NX"), ("write:if-exists", "XX"), ("put:previous", "GET")]
)
def test_option_that_the_server_accepts_and_ignores_stays_in_the_test(kind: str, option: str) -> None:
    wire = ScriptedWire("OK", "OK")
    PROBES[kind](wire.session, "k")
    assert option in wire.sent[-1]


def test_a_full_server_lacks_no_feature() -> None:
    assert not is_missing_feature(NotDone("OOM command not allowed when used memory > 'maxmemory'."))


def test_a_timeout_before_an_update_is_no_redirect() -> None:
    with pytest.raises(Unreachable):
        ScriptedWire().session.commit([("GET", "k")])


def test_impossible_replies_reach_the_checker() -> None:
    assert OrderedOperations().ordered_get(ScriptedWire(2).session, Get("k", keys_only=True)).malformed
    assert OrderedOperations().ordered_put(ScriptedWire(None).session, Put("k", "1")).malformed


def test_a_snapshot_is_scheduled_only_on_request() -> None:
    wire = ScriptedWire("OK", ErrorReply("ERR can't BGSAVE right now. Use BGSAVE SCHEDULE"), "OK")
    for _ in range(2):
        PROBES["save_snapshot"](wire.session, "k")
    assert wire.sent == [("BGSAVE",), ("BGSAVE",), ("BGSAVE", "SCHEDULE")]


@pytest.mark.parametrize("has_updates", [False, True])
def test_reads_alone_are_not_spelled_like_updates(*, has_updates: bool) -> None:
    wire = ScriptedWire(*[1] * 100, spellings=["redis:getex", "redis:lua"])
    for _ in range(50):
        wire.session.call("INCR" if has_updates else "AUTH", "k")
        DataTypeOperations().read(wire.session, "k")
    assert {command[0] for command in wire.sent[1::2]} == ({"GET", "GETEX", "EVAL"} if has_updates else {"GET"})


def test_a_node_counts_as_a_replica_only_until_it_responds() -> None:
    detector, is_up, threads = ReplicaDetector(), threading.Event(), []

    def choose_query(node: Node) -> None:
        threads.append(threading.current_thread())
        if not is_up.is_set():
            raise TimeoutError

    detector.survey_once([Node("n1", 1, "127.0.0.1", 1, Path())], choose_query)
    assert detector.query
    is_up.set()
    threads[0].join()
    assert not detector.query


def test_a_server_without_sets_keeps_its_counters() -> None:
    adapter = find_and_set_up_adapter(str(EXAMPLE), "", {"cluster": "local", "seed": 1}, print)
    capabilities = _remove_features(adapter, {"add": "unknown", "members": "unknown"}).capabilities
    assert "counter" in fit_plan_to_adapter(Plan(system=str(EXAMPLE), nodes=1, faults=()), capabilities).workloads


@pytest.fixture
def store(monkeypatch: pytest.MonkeyPatch) -> Any:
    libraries = install_libraries(list(PROTOCOLS["redis"].libraries), "the tests", print)
    monkeypatch.setattr(sys, "path", [*sys.path, libraries])
    return protocols.Redis()


@pytest.fixture
def nodes(store: Any, tmp_path: Path) -> Any:
    """Two real servers, both primaries."""
    program = shutil.which("valkey-server") or shutil.which("redis-server") or pytest.skip("Redis is not installed")
    nodes = []
    with ExitStack() as stack:
        for number in (1, 2):
            with socket.create_server(("127.0.0.1", 0)) as unused:
                node = Node(f"n{number}", number, *unused.getsockname(), tmp_path, seconds=300, client="c1")
            command = [program, "--bind", node.host, "--port", str(node.port), "--repl-diskless-sync-delay", "600"]
            stack.callback(stack.enter_context(subprocess.Popen(command, cwd=tmp_path)).kill)
            store.begin([replace(node, client="")])
            nodes.append(node)
        yield nodes


@pytest.mark.parametrize("cluster", ["local", "elsewhere"])
def test_expiry_does_not_scan_an_external_store(store: Any, cluster: str) -> None:
    store.settings = {"cluster": cluster}
    skipped = WORKLOADS["expiry"].select_skipped_kinds(read_request_kinds(store, "skip_requests"))
    assert skipped == (set() if cluster == "local" else {"scan:timed"})


def test_a_store_without_replicas_gets_only_the_operations(store: Any, nodes: list[Node]) -> None:
    store.settings = {"disabled_requests": ["redis:mget"]}
    store.connect(nodes[0], nodes).close()
    store.call_redis(nodes[1], "CONFIG", "RESETSTAT")
    with closing(store.connect(nodes[1], nodes)) as client:
        store.read(client, "k")
    statistics = store.call_redis(nodes[1], "INFO", "everything")
    assert set(re.findall(r"(?:cmd|error)stat_(\w+)", statistics)) == {"config", "get"}


@pytest.mark.parametrize("forbidden", ["-role", "-info"])
def test_no_replica_is_read_even_after_a_failover(store: Any, nodes: list[Node], forbidden: str) -> None:
    old, new = nodes
    for node in nodes:
        store.call_redis(node, "ACL", "SETUSER", "default", forbidden)
    store.call_redis(new, "REPLICAOF", old.host, old.port)
    with closing(store.connect(old, nodes)) as at_old, closing(store.connect(new, nodes)) as at_new:
        assert at_old.commit([("SET", "k", 1), ("GET", "k")]) == ["OK", "1"]
        with pytest.raises(NotDone, match="is a replica"):
            store.cas(at_new, "k", "1", "2")
        store.call_redis(new, "REPLICAOF", "NO", "ONE")
        store.call_redis(old, "REPLICAOF", new.host, new.port)
        assert store.read(at_new, "ready") == "1"
        with pytest.raises(NotDone) as raised:
            at_old.call("GET", "k")
        assert raised.value.leader == new.address
        with pytest.raises(OSError, match="replica"):
            at_old.commit([("GET", "k")])
    store.reads_from_replicas = True
    with closing(store.connect(old, nodes)) as client:
        assert store.read(client, "ready") == "1"


def test_capacity_shows_the_limit_the_policy_and_evictions(store: Any, nodes: list[Node]) -> None:
    node = nodes[0]
    store.call_redis(node, "CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    assert store.measure_capacity(node) == Capacity()
    store.call_redis(node, "CONFIG", "SET", "maxmemory", 1)
    capacity = store.measure_capacity(node)
    assert capacity.free_bytes < 0
    assert (capacity.evicted_keys, capacity.eviction_policy) == (1, "allkeys-lru")


@pytest.mark.thorough
@pytest.mark.skipif(not shutil.which("redis-server"), reason="redis-server is not installed")
def test_client_passes_the_adapter_check(splitbrain: RunCli, tmp_path: Path) -> None:
    adapter = tmp_path / "store.py"
    adapter.write_text(EXAMPLE.read_text().replace("valkey-server", "redis-server"))
    assert splitbrain("try", str(adapter), "--nodes", "1", cwd=tmp_path).returncode == 0
