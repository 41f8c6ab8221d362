"""`splitbrain node` and `splitbrain kv` as a user meets them: a cluster to play with, answers, errors, and nothing left behind."""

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
    DevClusterAccess,
    access_file_path,
    find_joining_nodes,
    read_dev_cluster_access,
    write_access_file,
)
from splitbrain.harness.commands.node import start_builtin_cluster
from tests.support.raftnode import loopback_cluster as real

ROOT = Path(__file__).resolve().parents[3]


class Answered(NamedTuple):
    status: int
    out: str
    error: str


Kv = Callable[..., Answered]


class Playground(NamedTuple):
    """A running `splitbrain node`, and where it and `kv` look for each other."""

    process: subprocess.Popen[str]
    cache: Path
    scratch: Path


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Playground]:
    cache, scratch = tmp_path_factory.mktemp("cache"), tmp_path_factory.mktemp("scratch")
    (port,) = real.find_free_ports(1)
    with subprocess.Popen(
        [sys.executable, "-m", "splitbrain.harness", "node", "--cluster", "3", "--port", str(port)],
        cwd=ROOT,
        env={**os.environ, "XDG_CACHE_HOME": str(cache), "TMPDIR": str(scratch)},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as process:
        assert process.stdout is not None
        told = []
        for line in process.stdout:
            told.append(line.strip())
            if "Ctrl-C stops the cluster" in line:
                break
        assert told[3] in {"n1 leads", "n2 leads", "n3 leads"}, told
        yield Playground(process, cache, scratch)
        process.terminate()
        process.wait(real.TIMEOUT_SECONDS)


@pytest.fixture
def kv(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, cluster: Playground) -> Kv:
    monkeypatch.setenv("COLUMNS", "160")
    monkeypatch.setenv("XDG_CACHE_HOME", str(cluster.cache))

    def call(*arguments: str) -> Answered:
        capsys.readouterr()
        status = run_command_line(["kv", *arguments])
        return Answered(status, *capsys.readouterr())

    return call


def test_values_are_put_and_got_and_swapped(kv: Kv) -> None:
    assert kv("put", "x", "5").status == 0
    assert json.loads(kv("get", "x", "--json").out)["value"] == 5
    assert kv("cas", "x", "5", "[6]").out.startswith("swapped: true\n")
    mismatch = kv("cas", "x", "5", "7")
    assert (mismatch.status, mismatch.out) == (1, "swapped: false\nactual: [6]\n")
    assert kv("append", "x", "word").out == "length: 2\n"
    assert kv("get", "x").out.startswith('value: [6,"word"]\n')
    assert (kv("delete", "x").status, kv("delete", "x").status) == (0, 1)
    assert (kv("get", "x").status, kv("get", "x").out) == (1, "found: false\n")


def test_objects_are_shown_as_json(kv: Kv) -> None:
    assert kv("put", "o/a", '{"a": [1, null]}').status == 0
    assert kv("get", "o/a").out.startswith('value: {"a":[1,null]}\n')
    assert kv("scan", "o/").out == 'items: {"o/a":{"a":[1,null]}}\nnext: null\n'


def test_keys_of_dots_are_keys(kv: Kv) -> None:
    for key in (".", ".."):
        assert kv("put", key, f'"{key}"').status == 0
        assert kv("get", key).out.startswith(f'value: "{key}"\n')


def test_several_keys_at_once(kv: Kv) -> None:
    put = [{"op": "put", "key": key, "value": 1} for key in ("m/b", "m/a", "m/c")]
    assert kv("batch", json.dumps({"operations": put})).status == 0
    assert json.loads(kv("scan", "m/", "--limit", "2", "--json").out) == {"items": {"m/a": 1, "m/b": 1}, "next": "m/b"}
    assert json.loads(kv("scan", "m/", "--after", "m/b", "--json").out) == {"items": {"m/c": 1}, "next": None}
    move = {"compare": [{"key": "m/a", "op": "=", "value": 1}], "then": [{"op": "put", "key": "m/a", "value": 2}]}
    assert kv("txn", json.dumps(move)).out.startswith('succeeded: true\nresults: [{"code":"ok"}]\n')
    assert kv("txn", json.dumps(move)).status == 1


def test_the_leadership_is_moved(kv: Kv) -> None:
    for node in ("n2", "n3"):
        moved = kv("transfer", node)
        assert (moved.status, moved.out) == (0, f'leader: "{node}"\n')


def test_the_membership_is_changed_and_shown(kv: Kv) -> None:
    for body, votes in (({"learners": [{"id": "n3"}]}, [True, True, False]), ({"voters": [{"id": "n3"}]}, [True] * 3)):
        assert kv("change", json.dumps(body)).out == "changed: true\n"

        def all_show(votes: list[bool] = votes) -> bool | None:  # whoever has no vote any more may have led until now
            answers = [kv("members", node, "--json") for node in ("n1", "n2")]
            shown = [[each["vote"] for each in json.loads(answer.out)["members"]] for answer in answers if answer.out]
            return True if shown == [votes] * 2 else None

        real.wait_for(all_show, f"votes {votes}")
    for word, members in (("leave", 2), ("join", 3)):
        assert kv(word, "n3").out == "changed: true\n"

        def all_know(members: int = members) -> bool | None:
            told = [json.loads(kv("members", node, "--json").out)["members"] for node in ("n1", "n2")]
            return True if [len(each) for each in told] == [members] * 2 else None

        real.wait_for(all_know, f"{members} members")
    assert kv("change", "{}").status == 0, "it is like that already"
    assert kv("change", '{"remove": ["n9"]}').status == 4


def test_a_snapshot_is_taken_on_request(kv: Kv) -> None:
    assert kv("put", "x", "1").status == 0
    applied = json.loads(kv("snapshot", "n1", "--json").out)["applied"]
    while json.loads(kv("status", "--json").out)["n1"]["snapshot"] < applied:
        pass


def test_the_life_of_a_request_is_explained(kv: Kv) -> None:
    """`splitbrain kv put X 5 --explain` shows the eight steps with terms, indices, nodes and times."""
    answered = kv("put", "X", "5", "--explain")
    assert answered.status == 0
    last = answered.out[answered.out.rindex("PUT /kv/X at n") :].splitlines()
    steps = [line.split(maxsplit=2) for line in last[1:]]
    order = ["received", "appended to its log at index", "sent it to n", "has it on disk", "committed by n"]
    order += ["has applied index", "reports the commit to n", "answered with status 200"]
    found = [next(place for place, step in enumerate(steps) if step[2].startswith(each)) for each in order]
    assert found == sorted(found)
    assert all(step[1] in {"n1", "n2", "n3"} for step in steps)
    times = [float(step[0]) for step in steps]
    assert times == sorted(times)
    explained = json.loads(kv("get", "X", "--explain", "--json").out)
    assert explained["value"] == 5
    assert explained["attempts"][-1]["trace"][-1]["step"] == "answered"
    assert "attempts" not in json.loads(kv("get", "X", "--json").out)


def test_the_log_of_a_node_is_shown(kv: Kv) -> None:
    assert kv("put", "logged", "5").status == 0
    leader = next(iter(json.loads(kv("status", "--json").out).values()))["leader"]
    shown = kv("log", leader, "--limit", "1000").out
    assert '{"op":"put","key":"logged","value":5}' in shown
    assert '{"op":"noop"}' in shown
    assert json.loads(kv("log", leader, "--limit", "1", "--json").out)["commit"] > 1
    assert "unknown node 'n9'" in kv("log", "n9").error


def test_the_status_of_each_node_is_told(kv: Kv) -> None:
    statuses = json.loads(kv("status", "--json").out)
    assert sorted(statuses) == ["n1", "n2", "n3"]
    assert sorted(status["role"] for status in statuses.values()) == ["follower", "follower", "leader"]
    shown = kv("status").out
    assert shown.count("; members n1, n2, n3; log up to ") == 3
    assert len(re.findall(r"n\d: leader of term \d+ for [\d.]+ s;", shown)) == 1
    assert len(re.findall(r"n\d: follower in term \d+, n\d leads;", shown)) == 2


@pytest.mark.parametrize(
    "arguments,status,sentence",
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
def test_a_mistake_gets_one_sentence(kv: Kv, arguments: list[str], status: int, sentence: str) -> None:
    assert kv("put", "n", "1").status == 0
    answered = kv(*arguments)
    assert answered.status == status
    assert sentence in answered.error
    assert len(answered.error.splitlines()) == 1


def test_a_secure_cluster_is_found_with_its_token_and_certificates(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Real processes with TLS; without the token there is nothing but health."""
    if shutil.which("openssl") is None:
        pytest.skip("no openssl command here: certificates cannot be made")
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    (port,) = real.find_free_ports(1)
    with start_builtin_cluster(3, resolve_build("current", "local"), tmp_path, port, secure=True) as (access, _):
        assert run_command_line(["kv", "put", "x", "5"]) == 0
        assert run_command_line(["kv", "get", "x"]) == 0
        assert "value: 5" in capsys.readouterr().out
        urls = ",".join(f"{node}={url}" for node, url in access.urls.items())
        words = ["kv", "get", "x", "--endpoints", urls, "--authority", access.authority]
        assert run_command_line(words) == 4
        assert "unauthorized" in capsys.readouterr().err
        assert run_command_line([*words, "--token-file", str(tmp_path / "secrets" / "token")]) == 0
        # The message quotes the last attempt, which the deadline can cut off before the certificate is checked.
        for _ in range(20):
            assert run_command_line([*words[:-2], "--timeout", "1"]) == 4
            message = capsys.readouterr().err
            if "timed out" not in message:
                break
        assert "certificate verify failed" in message
        hidden = [tmp_path / "secrets" / name for name in ("token", "n1.key", "authority.key")]
        assert {path.stat().st_mode & 0o077 for path in (*hidden, access_file_path())} == {0}


def test_a_node_without_data_waits_until_the_cluster_that_is_there_takes_it_in(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Four new ones of seven, started as founders, would be a majority of their own."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    (port,) = real.find_free_ports(1)
    current = resolve_build("current", "local")
    with start_builtin_cluster(3, current, tmp_path, port):
        assert run_command_line(["kv", "put", "x", "5"]) == 0
    shutil.rmtree(tmp_path / "n1")
    assert find_joining_nodes(tmp_path, 4) == ["n1", "n4"]
    with start_builtin_cluster(4, current, tmp_path, port):
        assert run_command_line(["kv", "put", "y", "6"]) == 0
        capsys.readouterr()
        assert run_command_line(["kv", "status"]) == 0
        assert "n1 has lost its disk and is ignored" in capsys.readouterr().out
        for words in (["leave", "n1"], ["join", "n1"], ["join", "n4"]):
            assert run_command_line(["kv", *words]) == 0
        assert run_command_line(["kv", "status"]) == 0
        assert "has lost its disk" not in capsys.readouterr().out
    assert find_joining_nodes(tmp_path, 4) == []


def test_without_a_cluster_kv_says_how_to_start_one(kv: Kv, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    answered = kv("get", "x")
    assert answered.status == 2
    assert "start one with `splitbrain node`" in answered.error


def test_a_cluster_whose_owner_was_killed_is_none(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    access = DevClusterAccess({"n1": "http://127.0.0.1:1"})
    write_access_file(access)
    assert read_dev_cluster_access() == access
    killed = f"import os, splitbrain.harness.clusters.dev_cluster as p; p.announce(p.Access({access.urls})); os.kill(os.getpid(), 9)"
    assert subprocess.run([sys.executable, "-c", killed], cwd=ROOT, check=False).returncode == -signal.SIGKILL
    assert run_command_line(["kv", "get", "x", "--timeout", "0.1"]) == 2
    assert "no cluster runs here; start one with `splitbrain node`" in capsys.readouterr().err


@pytest.mark.parametrize(
    "arguments,sentence",
    [
        (["--cluster", "0"], "--cluster must be between 1 and 25, not 0"),
        (["--port", "70000"], "--port must be between 1 and 65535, not 70000"),
        (["--build", "bug:quorum-haf"], "unknown bug 'quorum-haf'; did you mean quorum-half?"),
    ],
)
def test_a_cluster_that_cannot_be_is_refused(
    capsys: pytest.CaptureFixture[str], arguments: list[str], sentence: str
) -> None:
    assert run_command_line(["node", *arguments]) == 2
    assert sentence in capsys.readouterr().err


def test_a_node_that_is_only_slow_is_not_said_to_have_failed(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setattr("splitbrain.harness.clusters.dev_cluster.READY_SECONDS", 0.0)
    assert run_command_line(["node", "--cluster", "1"]) == 4
    assert "n1 was not ready in 0 s" in capsys.readouterr().err


def test_a_dead_node_is_told_of_and_ctrl_c_stops_the_others_and_leaves_nothing(kv: Kv, cluster: Playground) -> None:
    statuses = json.loads(kv("status", "--json").out)
    os.kill(statuses["n1"]["pid"], signal.SIGKILL)
    assert cluster.process.stdout is not None
    assert select.select([cluster.process.stdout], [], [], real.TIMEOUT_SECONDS)[0]
    assert cluster.process.stdout.readline() == "n1 ended (signal 9)\n"
    cluster.process.send_signal(signal.SIGINT)
    assert cluster.process.wait(real.TIMEOUT_SECONDS) == 0
    for status in statuses.values():
        with pytest.raises(ProcessLookupError):
            os.kill(status["pid"], 0)
    assert list(cluster.scratch.iterdir()) == []
    assert not (cluster.cache / "splitbrain" / "playground.json").exists()
    assert kv("get", "x").status == 2
