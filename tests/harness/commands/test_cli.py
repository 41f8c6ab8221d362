"""Tests the command line as a whole: its help, its messages for usage errors, and its exit statuses."""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any

import pytest
from typer.main import get_command

from splitbrain.harness.__main__ import COMMANDS, HELP_PANELS, build_app
from splitbrain.harness.defaults import MIN_RUN_SECONDS
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.raftnode.bugs import BUGS
from tests.support.harness.cli import RunCli
from tests.support.source_tree import ROOT

SCENARIO_PATH = ROOT / "tests" / "harness" / "failures" / "scenarios" / "no-dedup.json"


@pytest.mark.thorough
@pytest.mark.parametrize(
    "arguments, status", [(["run", "--time", "1"], 2), (["list", "bugs", "--json"], 0), (["report", "no"], 2)]
)
def test_process_exits_with_the_status_of_the_command(tmp_path: Path, arguments: list[str], status: int) -> None:
    environment = {"PYTHONPATH": str(ROOT), "PATH": "/usr/bin:/bin"}
    result = subprocess.run(
        [sys.executable, "-m", "splitbrain.harness", *arguments],
        cwd=tmp_path,
        env=environment,
        capture_output=True,
        check=False,
    )
    assert result.returncode == status


@pytest.mark.thorough
@pytest.mark.parametrize("arguments", [["list", "bugs"], ["--help"], ["list", "bugs", "--json"]])
def test_closed_output_pipe_is_not_an_error(arguments: list[str]) -> None:
    """This happens in `splitbrain list bugs | head -1`. An exit status of 1 would blame the store."""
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


@pytest.mark.thorough
@pytest.mark.parametrize("arguments", [["list", "bugs"], ["list", "bugs", "--json"]])
def test_full_disk_on_standard_output_exits_4_with_one_line(arguments: list[str]) -> None:
    with Path("/dev/full").open("wb") as full:
        result = subprocess.run(
            [sys.executable, "-m", "splitbrain.harness", *arguments],
            cwd=ROOT,
            stdout=full,
            stderr=subprocess.PIPE,
            check=False,
        )
    assert result.returncode == 4
    assert result.stderr.startswith(b"splitbrain: the disk is full")
    assert result.stderr.count(b"\n") == 1


@pytest.mark.parametrize("name", ["workloads", "faults", "bugs", "models"])
def test_list_prints_the_same_names_as_text_and_as_json(name: str, splitbrain: RunCli) -> None:
    result = splitbrain("list", name, "--json")
    assert result.returncode == 0
    rows = json.loads(result.stdout)[name]
    table = splitbrain("list", name).stdout
    assert rows
    assert all(row["name"] in table for row in rows)


@pytest.mark.parametrize(
    "arguments, message",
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
        (("list",), "choose a list: systems, workloads, requests, faults, bugs, models"),
        (("report", "nonsense"), "no run 'nonsense'"),
        (("check", "no-such-file.jsonl"), "no-such-file.jsonl"),
        (("check", "README.md", "--model", "regster"), "unknown model 'regster'; did you mean register"),
        (("check", "README.md", "--init", "{"), "--init must be a JSON value"),
    ],
)
def test_usage_error_prints_a_message_and_exits_2_without_writing_files(
    arguments: tuple[str, ...], message: str, tmp_path: Path, splitbrain: RunCli
) -> None:
    result = splitbrain(*arguments, cwd=ROOT if "README.md" in arguments else tmp_path)
    assert result.returncode == 2
    assert message in result.stderr
    assert "Traceback" not in result.stderr
    assert not result.stdout
    assert not list(tmp_path.iterdir())


def test_convert_help_marks_read_only_formats(splitbrain: RunCli) -> None:
    page = re.sub(r"\s+", " ", splitbrain("convert", "--help").stdout)
    assert ".operations.json, read only)" in page
    assert ".edn, read only)" not in page


@pytest.mark.parametrize("command", ["run", "campaign", "compare", "replay"])
def test_results_path_that_is_not_utf8_exits_4(tmp_path: Path, splitbrain: RunCli, command: str) -> None:
    """The path must be text, because it is written to run.json."""
    arguments = {
        "run": ("run", "--faults", "none"),
        "campaign": ("campaign", str(ROOT / "campaigns" / "smoke.toml")),
        "compare": ("compare", "current", "current", "--seeds", "1"),
        "replay": ("replay", str(SCENARIO_PATH)),
    }[command]
    result = splitbrain(*arguments, "--out", os.fsdecode(b"r\xff"), cwd=tmp_path)
    assert result.returncode == 4
    assert "cannot write results to b'" in result.stderr
    assert "r\\xff': the path is not valid UTF-8; choose another place with --out" in result.stderr
    assert not list(tmp_path.iterdir())


def test_error_message_escapes_terminal_control_characters(tmp_path: Path, splitbrain: RunCli) -> None:
    result = splitbrain("report", "\x1b]0;title\x07\x1b[2J", cwd=tmp_path)
    assert result.returncode == 2
    assert "\x1b" not in result.stderr


def test_file_name_that_is_not_utf8_is_a_usage_error(tmp_path: Path, splitbrain: RunCli) -> None:
    scenario = tmp_path / os.fsdecode(b"s\xff.json")
    scenario.write_bytes(SCENARIO_PATH.read_bytes())
    result = splitbrain("replay", str(scenario), cwd=tmp_path)
    assert (result.returncode, result.stdout) == (2, "")
    assert "paths and names must be text in UTF-8, not b'" in result.stderr
    assert "Traceback" not in result.stderr


@pytest.mark.parametrize("command", ["campaign", "replay", "shrink", "report"])
def test_deeply_nested_file_is_a_usage_error(tmp_path: Path, splitbrain: RunCli, command: str) -> None:
    deep = "[" * 100_000 + "]" * 100_000
    (tmp_path / "deep").write_text(f"name = {deep}" if command == "campaign" else deep)
    (tmp_path / "run").mkdir()
    (tmp_path / "run" / "run.json").write_text(deep)
    result = splitbrain(command, str(tmp_path / ("run" if command == "report" else "deep")), cwd=tmp_path)
    assert (result.returncode, result.stdout) == (2, "")
    assert result.stderr.count("\n") == 1


@pytest.mark.parametrize("command", ["run", "campaign", "compare", "node"])
def test_real_clusters_on_macos_exit_4_with_an_explanation(
    tmp_path: Path, splitbrain: RunCli, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    monkeypatch.setattr("platform.system", lambda: "Darwin")
    arguments = {"campaign": [str(ROOT / "campaigns" / "smoke.toml")], "compare": ["current", "current"]}.get(
        command, []
    )
    result = splitbrain(command, *arguments, cwd=tmp_path)
    assert (result.returncode, result.stdout) == (4, "")
    assert result.stderr.startswith("splitbrain: clusters of processes and containers need Linux, and this is macOS:")
    assert result.stderr.endswith("\ndocs/mac-and-windows.md has the details.\n")
    assert not list(tmp_path.iterdir())


def test_unwritable_results_folder_exits_4_before_the_run(tmp_path: Path, splitbrain: RunCli) -> None:
    (tmp_path / "results").write_text("in the way")
    result = splitbrain("run", cwd=tmp_path)
    assert result.returncode == 4
    assert "cannot write results to" in result.stderr
    assert "choose another place with --out" in result.stderr


def test_version_option_prints_the_version_of_the_package(splitbrain: RunCli) -> None:
    declared = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    status, output, _ = splitbrain("--version")
    assert status == 0
    assert output.startswith(f"splitbrain {declared}")


@pytest.mark.slow
def test_help_lists_every_command_in_a_panel_and_each_command_has_an_example(splitbrain: RunCli) -> None:
    page = splitbrain("--help").stdout
    for group in HELP_PANELS.values():
        assert f"─ {group} ─" in page
    for command in COMMANDS:
        assert re.search(rf"^│ {command} ", page, re.MULTILINE), command
        # `selftest --help` shows the help of pytest.
        if command != "selftest":
            command_help = splitbrain(command, "--help").stdout
            assert re.search(rf"^   {re.escape(PROGRAM)} {command}\b", command_help, re.MULTILINE), command
            assert "<bool>" not in command_help, command


def test_run_help_groups_options_in_panels_with_help_in_the_last_one(splitbrain: RunCli) -> None:
    page = splitbrain("run", "--help").stdout
    panels = dict(re.findall(r"^╭─ (.*?) ─+╮\n(.*?)^╰", page, re.MULTILINE | re.DOTALL))
    assert list(panels) == ["What to test", "Where it runs", "Load", "Faults", "Many runs", "Results"]
    assert "--rate" in panels["Load"]
    assert "--help" in panels["Results"]


def parse_options(*arguments: str) -> dict[str, Any]:
    """Returns the parameters with which the command would be called."""
    group = get_command(build_app([*arguments]))
    context = group.make_context("splitbrain", [*arguments])
    name, subcommand, rest = group.resolve_command(context, [*context._protected_args, *context.args])
    return subcommand.make_context(name, rest, parent=context).params


@pytest.mark.parametrize(
    "arguments",
    [
        *(["run"], ["check", "h"], ["compare", "a", "b"], ["campaign", "c"], ["replay", "r"], ["report"], ["show"]),
        *(["visualise"], ["serve"], ["export", "r"], ["keep", "r"], ["triage"]),
        ["bisect", "--good", "a", "--bad", "b", "--run", "r"],
    ],
    ids=lambda arguments: arguments[0],
)
def test_out_and_results_are_the_same_option(arguments: list[str]) -> None:
    assert (
        parse_options(*arguments, "--out", "here")
        == parse_options(*arguments, "--results", "here")
        != parse_options(*arguments)
    )


@pytest.mark.parametrize(
    "arguments, message",
    [
        (["export", "--cluster", "docker"], "replay {file} --cluster local"),
        (["bisect", "--good", "HEAD~1", "--bad", "HEAD", "--run"], "give it `repository`"),
    ],
)
def test_command_that_cannot_handle_another_store_suggests_an_alternative(
    arguments: list[str], message: str, tmp_path: Path, splitbrain: RunCli
) -> None:
    scenario = json.loads(SCENARIO_PATH.read_text())
    scenario["plan"] |= {"system": "etcd", "cluster": "local", "build": "current"}
    file = tmp_path / "foreign.json"
    file.write_text(json.dumps(scenario))
    result = splitbrain(*arguments, str(file))
    assert result.returncode == 2
    assert message.format(file=file) in result.stderr


def test_list_shows_bugs_that_ordinary_runs_find_first(splitbrain: RunCli) -> None:
    rows = json.loads(splitbrain("list", "bugs", "--json").stdout)["bugs"]
    ordinary = [row["shown_by"].startswith("ordinary runs") for row in rows]
    assert ordinary == sorted(ordinary, reverse=True)
    assert {row["name"] for row, first in zip(rows, ordinary, strict=True) if first} == {
        name for name, bug in BUGS.items() if bug.bare
    }


def test_new_writes_an_adapter_and_prints_valid_next_commands(tmp_path: Path, splitbrain: RunCli) -> None:
    result = splitbrain("new", "system", "my_store", cwd=tmp_path)
    assert sorted(file.name for file in tmp_path.iterdir()) == ["my_store.py", "my_store_server.py"]
    try_command, run_command = result.stdout.splitlines()[-2:]
    assert try_command == f"  {PROGRAM} try my_store.py"
    assert parse_options(*run_command.split()[1:])["system"] == "my_store.py"
    assert "already exists" in splitbrain("new", "system", "my_store", cwd=tmp_path).stderr


@pytest.mark.parametrize("options", [["--nodes", "3", "--rate", "20"], pytest.param([], marks=pytest.mark.thorough)])
@pytest.mark.usefixtures("without_reports")
def test_printed_command_repeats_a_short_simulated_chaos_run(options: list[str], splitbrain: RunCli) -> None:
    """Seed 1 draws a run time of less than seven seconds, which `--time` does not accept."""
    first = json.loads(
        splitbrain("run", "--cluster", "sim", "--faults", "chaos", "--seed", "1", "--json", *options).stdout
    )
    assert json.loads(Path(first["run"], "run.json").read_text())["plan"]["seconds"] < MIN_RUN_SECONDS
    repeated = splitbrain(*shlex.split(first["command"])[1:], "--json")
    assert repeated.returncode == 0, repeated.stderr
    assert json.loads(repeated.stdout)["trace_hash"] == first["trace_hash"]
