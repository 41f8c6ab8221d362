"""Tests which errors of Redis are definite, with scripted replies, and the whole client with a real server."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import Any

import pytest

from splitbrain.harness.adapters.api import CasMismatch, NotDone, RolledBack
from splitbrain.harness.adapters.clients.statements import find_sent_statements, start_statement_log
from splitbrain.harness.adapters.protocol_clients.base import Unsupported
from splitbrain.harness.adapters.protocol_clients.redis.data_types import DataTypeOperations
from splitbrain.harness.adapters.protocol_clients.redis.ordered import OrderedOperations
from splitbrain.harness.adapters.protocol_clients.redis.probes import PROBES
from splitbrain.harness.adapters.protocol_clients.redis.session import DEFINITE_ERRORS, Command, ErrorReply, Session
from splitbrain.harness.adapters.protocols.ordered import Scan
from splitbrain.harness.cluster import OperationAttempt
from tests.support.harness.cli import RunCli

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


def test_ignored_option_is_unsupported() -> None:
    with pytest.raises(Unsupported, match="IFEQ"):
        PROBES["redis:set-ifeq"](ScriptedWire("OK").session, "k")


@pytest.mark.thorough
@pytest.mark.skipif(not shutil.which("redis-server"), reason="redis-server is not installed")
def test_client_passes_the_adapter_check(splitbrain: RunCli, tmp_path: Path) -> None:
    adapter = tmp_path / "store.py"
    adapter.write_text(EXAMPLE.read_text().replace("valkey-server", "redis-server"))
    assert splitbrain("try", str(adapter), "--nodes", "1", cwd=tmp_path).returncode == 0
