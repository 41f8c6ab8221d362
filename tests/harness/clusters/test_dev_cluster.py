"""Tests `splitbrain node` and `splitbrain kv` as a user runs them: responses, errors and the clean-up at the end."""

from __future__ import annotations

import json
import os
import re
import select
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from splitbrain.harness.__main__ import run_command_line
from splitbrain.harness.adapters.builtin.builds import resolve_build
from splitbrain.harness.clusters.dev_cluster import (
    FOUNDED_MARKER_FILE,
    DevClusterAccess,
    connection_info_path,
    list_nodes_missing_from_saved_cluster,
    read_dev_cluster_connection_info,
    write_connection_info_file,
)
from splitbrain.harness.commands.node import start_builtin_cluster
from tests.support.raftnode import loopback_cluster
from tests.support.source_tree import ROOT


class KvOutput(NamedTuple):
    status: int
    out: str
    error: str


RunKv = Callable[..., KvOutput]


class RunningDevCluster(NamedTuple):
    """Holds a `splitbrain node` process, the cache folder with its access file, and its temporary folder."""

    process: subprocess.Popen[str]
    cache: Path
    scratch: Path


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningDevCluster]:
    cache, scratch = tmp_path_factory.mktemp("cache"), tmp_path_factory.mktemp("scratch")
    (port,) = loopback_cluster.find_free_ports(1)
    with subprocess.Popen(
        [sys.executable, "-m", "splitbrain.harness", "node", "--nodes", "3", "--port", str(port)],
        cwd=ROOT,
        env={**os.environ, "XDG_CACHE_HOME": str(cache), "TMPDIR": str(scratch)},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as process:
        assert process.stdout is not None
        startup_lines = []
        for line in process.stdout:
            startup_lines.append(line.strip())
            if "Ctrl-C stops the cluster" in line:
                break
        assert startup_lines[3] in {"n1 leads", "n2 leads", "n3 leads"}, startup_lines
        yield RunningDevCluster(process, cache, scratch)
        process.terminate()
        process.wait(loopback_cluster.TIMEOUT_SECONDS)


@pytest.fixture
def kv(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, cluster: RunningDevCluster) -> RunKv:
    monkeypatch.setenv("COLUMNS", "160")
    monkeypatch.setenv("XDG_CACHE_HOME", str(cluster.cache))

    def run_kv(*arguments: str) -> KvOutput:
        capsys.readouterr()
        status = run_command_line(["kv", *arguments])
        return KvOutput(status, *capsys.readouterr())

    return run_kv


def test_put_get_cas_append_and_delete_print_their_results(kv: RunKv) -> None:
    assert kv("put", "x", "5").status == 0
    assert json.loads(kv("get", "x", "--json").out)["value"] == 5
    assert kv("cas", "x", "5", "[6]").out.startswith("swapped: true\n")
    mismatch = kv("cas", "x", "5", "7")
    assert (mismatch.status, mismatch.out) == (1, "swapped: false\nactual: [6]\n")
    assert kv("append", "x", "word").out == "length: 2\n"
    assert kv("get", "x").out.startswith('value: [6,"word"]\n')
    assert (kv("delete", "x").status, kv("delete", "x").status) == (0, 1)
    assert (kv("get", "x").status, kv("get", "x").out) == (1, "found: false\n")


def test_object_values_are_printed_as_json(kv: RunKv) -> None:
    assert kv("put", "o/a", '{"a": [1, null]}').status == 0
    assert kv("get", "o/a").out.startswith('value: {"a":[1,null]}\n')
    assert kv("scan", "o/").out == 'items: {"o/a":{"a":[1,null]}}\nnext: null\n'


def test_keys_consisting_of_dots_are_valid(kv: RunKv) -> None:
    for key in (".", ".."):
        assert kv("put", key, f'"{key}"').status == 0
        assert kv("get", key).out.startswith(f'value: "{key}"\n')


def test_batch_scan_and_txn_work_on_several_keys(kv: RunKv) -> None:
    put = [{"op": "put", "key": key, "value": 1} for key in ("m/b", "m/a", "m/c")]
    assert kv("batch", json.dumps({"operations": put})).status == 0
    assert json.loads(kv("scan", "m/", "--limit", "2", "--json").out) == {"items": {"m/a": 1, "m/b": 1}, "next": "m/b"}
    assert json.loads(kv("scan", "m/", "--after", "m/b", "--json").out) == {"items": {"m/c": 1}, "next": None}
    move = {"compare": [{"key": "m/a", "op": "=", "value": 1}], "then": [{"op": "put", "key": "m/a", "value": 2}]}
    assert kv("txn", json.dumps(move)).out.startswith('succeeded: true\nresults: [{"code":"ok"}]\n')
    assert kv("txn", json.dumps(move)).status == 1


def test_transfer_moves_the_leadership(kv: RunKv) -> None:
    for node in ("n2", "n3"):
        moved = kv("transfer", node)
        assert (moved.status, moved.out) == (0, f'leader: "{node}"\n')


def test_membership_changes_appear_in_the_member_list(kv: RunKv) -> None:
    for body, votes in (({"learners": [{"id": "n3"}]}, [True, True, False]), ({"voters": [{"id": "n3"}]}, [True] * 3)):
        assert kv("change", json.dumps(body)).out == "changed: true\n"

        # The node that has lost its vote may have been the leader, so the other nodes may need an election first.
        def all_nodes_list_the_votes(votes: list[bool] = votes) -> bool | None:
            outputs = [kv("members", node, "--json") for node in ("n1", "n2")]
            printed = [
                [member["vote"] for member in json.loads(output.out)["members"]] for output in outputs if output.out
            ]
            return True if printed == [votes] * 2 else None

        loopback_cluster.wait_for(all_nodes_list_the_votes, f"votes {votes}")
    for command, members in (("leave", 2), ("join", 3)):
        assert kv(command, "n3").out == "changed: true\n"

        def all_nodes_list_the_members(members: int = members) -> bool | None:
            member_lists = [json.loads(kv("members", node, "--json").out)["members"] for node in ("n1", "n2")]
            return True if list(map(len, member_lists)) == [members] * 2 else None

        loopback_cluster.wait_for(all_nodes_list_the_members, f"{members} members")
    assert kv("change", "{}").status == 0, "an empty change succeeds"
    assert kv("change", '{"remove": ["n9"]}').status == 4


def test_snapshot_command_makes_the_node_take_a_snapshot(kv: RunKv) -> None:
    assert kv("put", "x", "1").status == 0
    applied = json.loads(kv("snapshot", "n1", "--json").out)["applied"]
    while json.loads(kv("status", "--json").out)["n1"]["snapshot"] < applied:
        pass


def test_explain_prints_the_steps_of_a_request_in_order(kv: RunKv) -> None:
    output = kv("put", "X", "5", "--explain")
    assert output.status == 0
    trace_lines = output.out[output.out.rindex("PUT /kv/X at n") :].splitlines()
    steps = [line.split(maxsplit=2) for line in trace_lines[1:]]
    expected_prefixes = ["received", "appended to its log at index", "sent it to n", "has it on disk", "committed by n"]
    expected_prefixes += ["has applied index", "reports the commit to n", "responded with status 200"]
    step_indexes = [
        next(index for index, step in enumerate(steps) if step[2].startswith(prefix)) for prefix in expected_prefixes
    ]
    assert step_indexes == sorted(step_indexes)
    assert all(step[1] in {"n1", "n2", "n3"} for step in steps)
    times = [float(step[0]) for step in steps]
    assert times == sorted(times)
    explained = json.loads(kv("get", "X", "--explain", "--json").out)
    assert explained["value"] == 5
    assert explained["attempts"][-1]["trace"][-1]["step"] == "answered"
    assert "attempts" not in json.loads(kv("get", "X", "--json").out)


def test_log_command_prints_the_entries_of_a_node(kv: RunKv) -> None:
    assert kv("put", "logged", "5").status == 0
    leader = next(iter(json.loads(kv("status", "--json").out).values()))["leader"]
    printed = kv("log", leader, "--limit", "1000").out
    assert '{"op":"put","key":"logged","value":5}' in printed
    assert '{"op":"noop"}' in printed
    assert json.loads(kv("log", leader, "--limit", "1", "--json").out)["commit"] > 1
    assert "unknown node 'n9'" in kv("log", "n9").error


def test_status_command_describes_each_node(kv: RunKv) -> None:
    statuses = json.loads(kv("status", "--json").out)
    assert sorted(statuses) == ["n1", "n2", "n3"]
    assert sorted(status["role"] for status in statuses.values()) == ["follower", "follower", "leader"]
    printed = kv("status").out
    assert printed.count("; members n1, n2, n3; log up to ") == 3
    assert len(re.findall(r"n\d: leader of term \d+ for [\d.]+ s;", printed)) == 1
    assert len(re.findall(r"n\d: follower in term \d+, n\d leads;", printed)) == 2


@pytest.mark.parametrize(
    "arguments, status, message",
    [
        (["gett", "x"], 2, "unknown kv command 'gett'; did you mean get?"),
        (["get"], 2, "kv get takes KEY, not nothing"),
        (["put", "x"], 2, "kv put takes KEY VALUE, not x"),
        (["txn", "{"], 2, "{ is not valid here: Input data was truncated"),
        (["batch", '{"operations": [{"op": "putt"}]}'], 2, "Invalid value 'putt'"),
        (["scan", "", "--limit", "0"], 2, "limit is a whole number from 1 to 1000, not '0'"),
        (["status", "x"], 2, "kv status takes nothing, not x"),
        (["put", "", "1"], 2, "a key has 1 to 512 bytes, this one 0"),
        (["put", "x", "9" * 30], 2, "whole numbers are limited to"),
        (["get", "x", "--timeout", "0"], 2, "--timeout must be a number of seconds above 0, not 0"),
        (["get", "x", "--endpoints", "n1"], 2, "--endpoints must be n1=http://HOST:PORT,n2=..., not 'n1'"),
        (["get", "x", "--endpoints", "n1=http://127.0.0.1:1", "--timeout", "0.2"], 4, "unreachable: n1"),
        (["append", "n", "1"], 4, "the value at this key is no list (it did not happen)"),
    ],
)
def test_invalid_kv_command_prints_a_one_line_error(kv: RunKv, arguments: list[str], status: int, message: str) -> None:
    assert kv("put", "n", "1").status == 0
    output = kv(*arguments)
    assert output.status == status
    assert message in output.error
    assert len(output.error.splitlines()) == 1


@pytest.mark.thorough
def test_secure_cluster_requires_its_token_and_certificates(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    if shutil.which("openssl") is None:
        pytest.skip("no openssl command here: certificates cannot be made")
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    (port,) = loopback_cluster.find_free_ports(1)
    with start_builtin_cluster(3, resolve_build("current", "local"), tmp_path, port, secure=True) as (access, _):
        assert run_command_line(["kv", "put", "x", "5"]) == 0
        assert run_command_line(["kv", "get", "x"]) == 0
        assert "value: 5" in capsys.readouterr().out
        urls = ",".join(f"{node}={url}" for node, url in access.urls.items())
        arguments = ["kv", "get", "x", "--endpoints", urls, "--authority", access.authority]
        assert run_command_line(arguments) == 4
        assert "unauthorized" in capsys.readouterr().err
        assert run_command_line([*arguments, "--token-file", str(tmp_path / "secrets" / "token")]) == 0
        # The message quotes the last attempt, which the deadline can cut off before the certificate is checked.
        for _ in range(20):
            assert run_command_line([*arguments[:-2], "--timeout", "1"]) == 4
            message = capsys.readouterr().err
            if "timed out" not in message:
                break
        assert "certificate verify failed" in message
        secret_files = [tmp_path / "secrets" / name for name in ("token", "n1.key", "authority.key")]
        assert {path.stat().st_mode & 0o077 for path in (*secret_files, connection_info_path())} == {0}


def test_nodes_without_data_are_new_only_if_another_node_has_data(tmp_path: Path) -> None:
    (tmp_path / FOUNDED_MARKER_FILE).touch()
    assert list_nodes_missing_from_saved_cluster(tmp_path, 3) == []
    (tmp_path / "n2" / "data").mkdir(parents=True)
    (tmp_path / "n2" / "data" / "log").touch()
    assert list_nodes_missing_from_saved_cluster(tmp_path, 3) == ["n1", "n3"]


@pytest.mark.thorough
def test_node_without_data_waits_to_be_added_to_the_existing_cluster(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """If four new nodes of seven started as founders, they would form a majority and a second cluster."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    (port,) = loopback_cluster.find_free_ports(1)
    current = resolve_build("current", "local")
    with start_builtin_cluster(3, current, tmp_path, port):
        assert run_command_line(["kv", "put", "x", "5"]) == 0
    shutil.rmtree(tmp_path / "n1")
    assert list_nodes_missing_from_saved_cluster(tmp_path, 4) == ["n1", "n4"]
    with start_builtin_cluster(4, current, tmp_path, port):
        assert run_command_line(["kv", "put", "y", "6"]) == 0
        capsys.readouterr()
        assert run_command_line(["kv", "status"]) == 0
        assert "n1 has lost its disk and is ignored" in capsys.readouterr().out
        for arguments in (["leave", "n1"], ["join", "n1"], ["join", "n4"]):
            assert run_command_line(["kv", *arguments]) == 0
        assert run_command_line(["kv", "status"]) == 0
        assert "has lost its disk" not in capsys.readouterr().out
    assert list_nodes_missing_from_saved_cluster(tmp_path, 4) == []


def test_kv_without_a_cluster_explains_how_to_start_one(
    kv: RunKv, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    output = kv("get", "x")
    assert output.status == 2
    assert "start one with `splitbrain node`" in output.error


def test_access_file_of_a_killed_process_is_ignored(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    access = DevClusterAccess({"n1": "http://127.0.0.1:1"})
    write_connection_info_file(access)
    assert read_dev_cluster_connection_info() == access
    program = (
        "import os, splitbrain.harness.clusters.dev_cluster as dev\n"
        f"dev.write_connection_info_file(dev.DevClusterAccess({access.urls}))\n"
        "os.kill(os.getpid(), 9)"
    )
    assert subprocess.run([sys.executable, "-c", program], cwd=ROOT, check=False).returncode == -signal.SIGKILL
    assert run_command_line(["kv", "get", "x", "--timeout", "0.1"]) == 2
    assert "no cluster runs here; start one with `splitbrain node`" in capsys.readouterr().err


@pytest.mark.parametrize(
    "arguments, message",
    [
        (["--nodes", "0"], "--nodes must be between 1 and 25, not 0"),
        (["--port", "70000"], "--port must be between 1 and 65535, not 70000"),
        (["--build", "bug:quorum-haf"], "unknown bug 'quorum-haf'; did you mean quorum-half?"),
    ],
)
def test_invalid_node_options_are_refused(
    capsys: pytest.CaptureFixture[str], arguments: list[str], message: str
) -> None:
    assert run_command_line(["node", *arguments]) == 2
    assert message in capsys.readouterr().err


def test_slow_node_is_reported_as_not_ready_instead_of_failed(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setattr("splitbrain.harness.clusters.dev_cluster.START_TIMEOUT_SECONDS", 0.0)
    assert run_command_line(["node", "--nodes", "1"]) == 4
    assert "n1 was not ready in 0 s" in capsys.readouterr().err


def test_node_exit_is_printed_and_ctrl_c_stops_the_cluster_and_cleans_up(kv: RunKv, cluster: RunningDevCluster) -> None:
    statuses = json.loads(kv("status", "--json").out)
    os.kill(statuses["n1"]["pid"], signal.SIGKILL)
    assert cluster.process.stdout is not None
    assert select.select([cluster.process.stdout], [], [], loopback_cluster.TIMEOUT_SECONDS)[0]
    assert cluster.process.stdout.readline() == "n1 ended (signal 9)\n"
    cluster.process.send_signal(signal.SIGINT)
    assert cluster.process.wait(loopback_cluster.TIMEOUT_SECONDS) == 0
    for status in statuses.values():
        with pytest.raises(ProcessLookupError):
            os.kill(status["pid"], 0)
    assert list(cluster.scratch.iterdir()) == []
    assert not (cluster.cache / "splitbrain" / "playground.json").exists()
    assert kv("get", "x").status == 2
