"""The command line as a user meets it: answers, clear errors, exit statuses."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import tomllib
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import pytest
from typer.main import get_command

from splitbrain.harness.__main__ import COMMANDS, GROUPS, build_app
from splitbrain.harness.commands import kv
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.program import PROGRAM
from splitbrain.raftnode.bugs import BUGS
from splitbrain.raftnode.client import Client
from tests.support.harness.cli import RunCli

ROOT = Path(__file__).resolve().parents[3]


def test_the_command_is_a_process_with_an_exit_status(tmp_path: Path) -> None:
    environment = {"PYTHONPATH": str(ROOT), "PATH": "/usr/bin:/bin"}
    for arguments, status in ((["list", "bugs", "--json"], 0), (["run", "--time", "1"], 2), (["report", "no"], 2)):
        done = subprocess.run(
            [sys.executable, "-m", "splitbrain.harness", *arguments],
            cwd=tmp_path,
            env=environment,
            capture_output=True,
            check=False,
        )
        assert done.returncode == status


@pytest.mark.parametrize("arguments", [["list", "bugs"], ["list", "bugs", "--json"], ["--help"]])
def test_a_reader_that_has_seen_enough_is_no_failure(arguments: list[str]) -> None:
    """As in `splitbrain list bugs | head -1`; status 1 would accuse the store."""
    with subprocess.Popen(
        [sys.executable, "-m", "splitbrain.harness", *arguments],
        cwd=ROOT,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    ) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        process.stdout.close()
        assert process.stderr.read() == b""
        assert process.wait() == 0


@pytest.mark.parametrize("arguments", [["list", "bugs"], ["list", "bugs", "--json"]])
def test_an_answer_that_cannot_be_written_says_so(arguments: list[str]) -> None:
    with Path("/dev/full").open("wb") as full:
        done = subprocess.run(
            [sys.executable, "-m", "splitbrain.harness", *arguments],
            cwd=ROOT,
            stdout=full,
            stderr=subprocess.PIPE,
            check=False,
        )
    assert done.returncode == 4
    assert done.stderr.startswith(b"splitbrain: the disk is full")
    assert done.stderr.count(b"\n") == 1


@pytest.mark.parametrize("name", ["workloads", "faults", "bugs", "models"])
def test_list_answers_and_its_json_has_names(name: str, splitbrain: RunCli) -> None:
    answered = splitbrain("list", name, "--json")
    assert answered.returncode == 0
    rows = json.loads(answered.stdout)[name]
    table = splitbrain("list", name).stdout
    assert rows
    assert all(row["name"] in table for row in rows)


@pytest.mark.parametrize(
    "arguments, sentence",
    [
        (("run", "--workload", "registre"), "unknown workload 'registre'; did you mean register"),
        (("run", "--faults", "kil"), "unknown fault 'kil'; did you mean kill?"),
        (("run", "--seed", "1", "--seeds", "1..2"), "give one of the two"),
        (("run", "--build", "bug:no-dedupe"), "no-dedup"),
        (("run", "--build", "nonsense"), "nonsense"),
        (("run", "--cluster", "locl"), "unknown cluster 'locl'; did you mean local?"),
        (("run", "--time", "1"), "--time must be between 10 and 86400, not 1"),
        (("run", "--nodes", "many"), "--nodes"),
        (("run", "--seeds", "5..1"), "--seeds must be A..B"),
        (("run", "--seeds", ""), "--seeds must be A..B"),
        (("shrink", "latest", "--budget", "0m"), "--budget must be"),
        (("run", "--budget", "nan"), "--budget must be a number of seconds above 0"),
        (("run", "--name", "../elsewhere"), "--name must be the name of a folder below --out"),
        (("run", "--name", "\udcff"), "--name must be the name of a folder below --out"),
        (("run", "--name", ""), "--name must be the name of a folder below --out"),
        (("kv", "gte", "x"), "unknown kv command 'gte'; did you mean get?"),
        (("kv", "get", "x", "--timeout", "nan"), "--timeout must be a number of seconds above 0"),
        (("kv", "put", "\udcff\udcfe", "3"), "keys and values are text in UTF-8, not b'\\xff\\xfe'"),
        (("kv", "put", "x", "\udcff"), "keys and values are text in UTF-8, not b'\\xff'"),
        (("run", "--colour", "red"), "--colour"),
        (("rnu",), "unknown command 'rnu'; did you mean run?"),
        (("list", "bug"), "unknown list 'bug'; did you mean bugs?"),
        (("list",), "choose a list: systems, workloads, faults, bugs, models"),
        (("report", "nonsense"), "no run 'nonsense'"),
        (("check", "no-such-file.jsonl"), "no-such-file.jsonl"),
        (("check", "README.md", "--model", "regster"), "unknown model 'regster'; did you mean register"),
        (("check", "README.md", "--init", "{"), "--init must be a JSON value"),
    ],
)
def test_a_users_mistake_is_one_sentence_and_exit_2(
    arguments: tuple[str, ...], sentence: str, tmp_path: Path, splitbrain: RunCli
) -> None:
    answered = splitbrain(*arguments, cwd=ROOT if "README.md" in arguments else tmp_path)
    assert answered.returncode == 2
    assert sentence in answered.stderr
    assert "Traceback" not in answered.stderr
    assert not answered.stdout
    assert not list(tmp_path.iterdir())


def test_help_of_convert_says_what_is_only_read(splitbrain: RunCli) -> None:
    page = re.sub(r"\s+", " ", splitbrain("convert", "--help").stdout)
    assert ".operations.json, read only)" in page
    assert ".edn, read only)" not in page


@pytest.mark.parametrize("command", ["run", "campaign", "compare", "replay"])
def test_a_place_for_results_that_is_no_text_exits_4(tmp_path: Path, splitbrain: RunCli, command: str) -> None:
    """Its path has to stand in run.json."""
    words = {
        "run": ("run", "--faults", "none"),
        "campaign": ("campaign", str(ROOT / "campaigns" / "smoke.toml")),
        "compare": ("compare", "current", "current", "--seeds", "1"),
        "replay": ("replay", str(SCENARIO)),
    }[command]
    answered = splitbrain(*words, "--out", os.fsdecode(b"r\xff"), cwd=tmp_path)
    assert answered.returncode == 4
    assert "cannot write results to b'" in answered.stderr
    assert "r\\xff': this is no text in UTF-8; choose another place with --out" in answered.stderr
    assert not list(tmp_path.iterdir())


def test_an_error_cannot_steer_the_terminal(tmp_path: Path, splitbrain: RunCli) -> None:
    answered = splitbrain("report", "\x1b]0;title\x07\x1b[2J", cwd=tmp_path)
    assert answered.returncode == 2
    assert "\x1b" not in answered.stderr


def test_a_name_that_is_no_text_is_a_users_mistake(tmp_path: Path, splitbrain: RunCli) -> None:
    scenario = tmp_path / os.fsdecode(b"s\xff.json")
    scenario.write_bytes(SCENARIO.read_bytes())
    answered = splitbrain("replay", str(scenario), cwd=tmp_path)
    assert (answered.returncode, answered.stdout) == (2, "")
    assert "paths and names must be text in UTF-8, not b'" in answered.stderr
    assert "Traceback" not in answered.stderr


@pytest.mark.parametrize("command", ["campaign", "replay", "shrink", "report"])
def test_a_file_that_is_nested_too_deeply_is_a_users_mistake(tmp_path: Path, splitbrain: RunCli, command: str) -> None:
    deep = "[" * 100_000 + "]" * 100_000
    (tmp_path / "deep").write_text(f"name = {deep}" if command == "campaign" else deep)
    (tmp_path / "run").mkdir()
    (tmp_path / "run" / "run.json").write_text(deep)
    answered = splitbrain(command, str(tmp_path / ("run" if command == "report" else "deep")), cwd=tmp_path)
    assert (answered.returncode, answered.stdout) == (2, "")
    assert answered.stderr.count("\n") == 1


@pytest.mark.parametrize("command", ["run", "campaign", "compare", "node"])
def test_on_other_systems_a_sentence_says_what_works(
    tmp_path: Path, splitbrain: RunCli, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    monkeypatch.setattr("platform.system", lambda: "Darwin")
    words = {"campaign": [str(ROOT / "campaigns" / "smoke.toml")], "compare": ["current", "current"]}.get(command, [])
    answered = splitbrain(command, *words, cwd=tmp_path)
    assert (answered.returncode, answered.stdout) == (4, "")
    assert answered.stderr.startswith("splitbrain: clusters of processes and containers need Linux, and this is macOS:")
    assert answered.stderr.count("\n") == 1
    assert not list(tmp_path.iterdir())


def test_results_that_cannot_be_written_exit_4_before_anything_starts(tmp_path: Path, splitbrain: RunCli) -> None:
    (tmp_path / "results").write_text("in the way")
    answered = splitbrain("run", cwd=tmp_path)
    assert answered.returncode == 4
    assert "cannot write results to" in answered.stderr
    assert "choose another place with --out" in answered.stderr


def test_the_version_is_that_of_the_distribution(splitbrain: RunCli) -> None:
    declared = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    status, output, _ = splitbrain("--version")
    assert status == 0
    assert output.startswith(f"splitbrain {declared}")


@pytest.mark.slow
def test_help_has_every_command_in_a_group_and_each_shows_an_example(splitbrain: RunCli) -> None:
    page = splitbrain("--help").stdout
    for group in GROUPS.values():
        assert f"─ {group} ─" in page
    for command in COMMANDS:
        assert re.search(rf"^│ {command} ", page, re.MULTILINE), command
        if command != "selftest":  # that is pytest's
            shown = splitbrain(command, "--help").stdout
            assert re.search(rf"^   {re.escape(PROGRAM)} {command}\b", shown, re.MULTILINE), command
            assert "<bool>" not in shown, command


def test_options_stand_under_their_topics_with_help_in_the_last(splitbrain: RunCli) -> None:
    page = splitbrain("run", "--help").stdout
    topics = dict(re.findall(r"^╭─ (.*?) ─+╮\n(.*?)^╰", page, re.MULTILINE | re.DOTALL))
    assert list(topics) == ["What to test", "Where it runs", "Load", "Faults", "Many runs", "Results"]
    assert "--rate" in topics["Load"]
    assert "--help" in topics["Results"]


def options_of(*words: str) -> dict[str, Any]:
    """What a command would be called with."""
    group = get_command(build_app([*words]))
    context = group.make_context("splitbrain", [*words])
    name, called, rest = group.resolve_command(context, [*context._protected_args, *context.args])
    return called.make_context(name, rest, parent=context).params


@pytest.mark.parametrize(
    "words",
    [
        *(["run"], ["check", "h"], ["compare", "a", "b"], ["campaign", "c"], ["replay", "r"], ["report"], ["show"]),
        *(["visualise"], ["serve"], ["export", "r"], ["keep", "r"], ["triage"]),
        ["bisect", "--good", "a", "--bad", "b", "--run", "r"],
    ],
    ids=lambda words: words[0],
)
def test_the_folder_of_results_has_two_names(words: list[str]) -> None:
    assert options_of(*words, "--out", "here") == options_of(*words, "--results", "here") != options_of(*words)


def test_the_number_of_nodes_has_two_names() -> None:
    assert options_of("node", "--nodes", "4") == options_of("node", "--cluster", "4") != options_of("node")


@pytest.mark.parametrize("cluster", ["docker", "local"])
def test_the_cluster_of_an_export_has_two_names(
    cluster: str, splitbrain: RunCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked = []

    def export(_scenario: object, cluster: str, _progress: object) -> None:
        asked.append(cluster)
        raise UsageError("enough")

    monkeypatch.setattr("splitbrain.harness.commands.export.export", export)
    for words in ([f"--{cluster}"], ["--cluster", cluster], [f"--{cluster}", "--cluster", cluster]):
        assert splitbrain("export", str(SCENARIO), *words).returncode == 2
    assert asked == [cluster] * 3
    other = {"docker": "--local", "local": "--docker"}[cluster]
    assert "choose a cluster" in splitbrain("export", str(SCENARIO), "--cluster", cluster, other).stderr


@pytest.mark.parametrize(
    "words, says",
    [
        (["export", "--docker"], "replay {file} --cluster local"),
        (["bisect", "--good", "HEAD~1", "--bad", "HEAD", "--run"], "give it `repository`"),
    ],
)
def test_what_needs_more_of_another_store_says_what_works(
    words: list[str], says: str, tmp_path: Path, splitbrain: RunCli
) -> None:
    scenario = json.loads(SCENARIO.read_text())
    scenario["plan"] |= {"system": "etcd", "cluster": "local", "build": "current"}
    file = tmp_path / "foreign.json"
    file.write_text(json.dumps(scenario))
    answered = splitbrain(*words, str(file))
    assert answered.returncode == 2
    assert says.format(file=file) in answered.stderr


def test_bugs_that_ordinary_runs_show_come_first(splitbrain: RunCli) -> None:
    rows = json.loads(splitbrain("list", "bugs", "--json").stdout)["bugs"]
    ordinary = [row["shown_by"].startswith("ordinary runs") for row in rows]
    assert ordinary == sorted(ordinary, reverse=True)
    assert {row["name"] for row, first in zip(rows, ordinary, strict=True) if first} == {
        name for name, bug in BUGS.items() if bug.bare
    }


def test_new_writes_an_adapter_and_the_next_commands(tmp_path: Path, splitbrain: RunCli) -> None:
    answered = splitbrain("new", "system", "my_store", cwd=tmp_path)
    assert sorted(file.name for file in tmp_path.iterdir()) == ["my_store.py", "my_store_server.py"]
    tried, tested = answered.stdout.splitlines()[-2:]
    assert tried == f"  {PROGRAM} try my_store.py"
    assert options_of(*tested.split()[1:])["system"] == "my_store.py"
    assert "exists already" in splitbrain("new", "system", "my_store", cwd=tmp_path).stderr


def history(path: Path, *lines: str) -> str:
    path.write_text("".join(line + "\n" for line in lines))
    return str(path)


SCENARIO = ROOT / "tests" / "harness" / "failures" / "scenarios" / "no-dedup.json"
INVOKE = '{"type":"invoke","process":0,"f":"write","key":"k","value":1}'
OK = '{"type":"ok","process":0,"f":"write","key":"k","value":1}'


@pytest.mark.parametrize(
    "lines, line, expected",
    [
        ((INVOKE, INVOKE), "2", "process 0"),
        ((INVOKE, OK, OK), "3", "invo"),
        ((INVOKE, OK.replace("ok", "maybe", 1)), "2", "maybe"),
        ((INVOKE, OK[:30]), "2", ""),
    ],
)
def test_a_history_that_is_not_well_formed_exits_2_with_its_line(
    tmp_path: Path, lines: tuple[str, ...], line: str, expected: str, splitbrain: RunCli
) -> None:
    answered = splitbrain("check", history(tmp_path / "h.jsonl", *lines), "--model", "register")
    assert answered.returncode == 2
    assert f"line {line}" in answered.stderr
    assert expected in answered.stderr
    assert not answered.stdout


def test_a_file_that_is_not_text_exits_2(tmp_path: Path, splitbrain: RunCli) -> None:
    (tmp_path / "h").write_bytes(bytes(range(256)))
    answered = splitbrain("check", str(tmp_path / "h"), "--model", "register")
    assert answered.returncode == 2
    assert "text" in answered.stderr


def test_a_history_comes_through_a_pipe(splitbrain: RunCli) -> None:
    """As in `cat h.jsonl | splitbrain check /dev/stdin`."""
    reader, writer = os.pipe()
    os.write(writer, f"{INVOKE}\n{OK}\n".encode())
    os.close(writer)
    answered = splitbrain("check", f"/dev/fd/{reader}", "--json")
    os.close(reader)
    assert (answered.returncode, json.loads(answered.stdout)["operations"]) == (0, 1)


def test_a_folder_without_a_history_is_told_as_such(tmp_path: Path, splitbrain: RunCli) -> None:
    answered = splitbrain("check", str(tmp_path))
    assert answered.returncode == 2
    assert answered.stderr.startswith(f"splitbrain: cannot read {tmp_path}: the folder has no history.jsonl, ")
    assert answered.stderr.count("\n") == 1


def test_check_says_valid_with_0_and_invalid_with_1_and_a_sentence(tmp_path: Path, splitbrain: RunCli) -> None:
    read = '{"type":"invoke","process":1,"f":"read","key":"k","value":null}'
    saw = '{"type":"ok","process":1,"f":"read","key":"k","value":%s}'
    good = splitbrain("check", history(tmp_path / "good", INVOKE, OK, read, saw % 1), "--model", "register", "--json")
    assert (good.returncode, json.loads(good.stdout)["verdict"]) == (0, "valid")
    bad = splitbrain(
        "check", history(tmp_path / "bad", INVOKE, OK, read, saw % "null"), "--model", "register", "--json"
    )
    answer = json.loads(bad.stdout)
    assert (bad.returncode, answer["verdict"]) == (1, "invalid")
    assert answer["explanation"]
    assert answer["first_impossible"]["f"] == "read"
    documented = {
        "verdict",
        "reason",
        "model",
        "way",
        "operations",
        "seconds",
        "explanation_seconds",
        "first_impossible",
        "core",
        "explanation",
    }
    assert documented <= set(answer)


def test_convert_answers_and_leaves_nothing_where_it_fails(tmp_path: Path, splitbrain: RunCli) -> None:
    """`splitbrain convert A B`; exit 2 names file and line, and nothing else is on standard output."""
    source = history(tmp_path / "h.jsonl", INVOKE, OK)
    done = splitbrain("convert", source, str(tmp_path / "h.edn"), "--json")
    assert done.returncode == 0
    told = json.loads(done.stdout)
    (lost,) = told.pop("lost")
    assert "{key}" in lost
    assert told == {
        "source": source,
        "target": str(tmp_path / "h.edn"),
        "source_format": "jsonl",
        "target_format": "edn",
        "operations": 1,
        "files": [str(tmp_path / "h.edn")],
        "warnings": [],
    }
    assert splitbrain("check", str(tmp_path / "h.edn"), "--model", "register").returncode == 0
    assert (
        "1 operation from edn to porcupine"
        in splitbrain("convert", str(tmp_path / "h.edn"), str(tmp_path / "page"), "--to", "porcupine").stdout
    )
    for arguments, sentence in (
        ((source, str(tmp_path / "h.txt")), "h.jsonl: porcupine-kv can't hold write"),
        ((source, source), "h.jsonl is the history itself: choose another file"),
        ((source, str(tmp_path / "h")), "the name h has no known ending"),
        ((source, str(tmp_path / "no" / "h.edn")), "No such file or directory"),
        ((str(tmp_path / "none"), str(tmp_path / "h.edn")), "none: No such file or directory"),
        ((source, "h.edn", "--from", "ednn"), "unknown format 'ednn'; did you mean edn"),
        ((source, "h.edn", "--to", "etcd"), "unknown format 'etcd'"),
        ((history(tmp_path / "bad", INVOKE, INVOKE), str(tmp_path / "h.log")), "bad: line 2: process 0 invokes"),
    ):
        refused = splitbrain("convert", *arguments)
        assert (refused.returncode, refused.stdout) == (2, "")
        assert sentence in refused.stderr
    assert Path(source).read_text() == f"{INVOKE}\n{OK}\n"
    assert sorted(path.name for path in tmp_path.iterdir()) == ["bad", "h.edn", "h.jsonl", "page"]


def test_a_new_member_needs_an_address_and_one_left_behind_is_told_of(
    splitbrain: RunCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    members = [{"id": "n1", "vote": True, "old_vote": False, "peer": "", "client": "", "incarnation": ""}]

    def cluster(request: httpx.Request) -> httpx.Response:
        if request.method == "GET":
            return httpx.Response(200, json={"members": members, "joint": False, "index": 1, "committed": True})
        members.append({**members[0], "id": "n4", "vote": False})
        return httpx.Response(504, json={"code": "not-caught-up", "message": "-", "definite": True})

    monkeypatch.setattr(kv, "Client", partial(Client, transport=httpx.MockTransport(cluster)))
    change = ("kv", "change", "--endpoints", "n1=http://n1.test")
    refused = splitbrain(*change, '{"voters": [{"id": "n4"}]}')
    assert (refused.returncode, len(members)) == (2, 1)
    assert (
        'n4 is new: give the address at which its peers reach it, as {"id": "n4", "peer": "HOST:PORT"}'
        in refused.stderr
    )
    given_up = splitbrain(*change, '{"voters": [{"id": "n4", "peer": "h:1"}]}')
    assert given_up.returncode == 4
    assert "n4 is still a learner, and becomes a voter only once it has caught up" in given_up.stderr
    assert "`splitbrain kv leave n4` removes it" in given_up.stderr


def test_a_violation_stays_one_for_a_script_that_reads_only_the_beginning(tmp_path: Path) -> None:
    lines = [line.replace('"k"', f'"{key}"') for key in range(300) for line in (INVOKE, OK)]
    stale = [line.replace('"write"', '"read"').replace('"value":1', '"value":2') for line in lines[-2:]]
    path = history(tmp_path / "h.jsonl", *lines, *stale)
    command = [sys.executable, "-m", "splitbrain", "check", path, "--model", "register", "--json"]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
        assert process.stdout is not None
        process.stdout.close()
    assert process.returncode == 1
