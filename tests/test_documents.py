"""Checks the Markdown pages: their commands run and print the output shown. `test_site.py` checks their links."""

from __future__ import annotations

import ast
import functools
import re
import shlex
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from typer.main import get_command

from benchmarks.rediscovery import format_row
from splitbrain.harness.__main__ import build_app, run_command_line
from tests.support.document_runner import (
    CAMPAIGN_BUDGET,
    PageRunner,
    Status,
    have_only_missed_pass_criteria,
    is_line_in_output,
    is_store_missing,
)
from tests.support.document_steps import CODE_BLOCK, PAGES, Command, list_commands

FAST_COMMAND = re.compile(r"\./splitbrain (list|doctor|(check|convert|report|show) results/sample)")
MAX_COLUMNS = 120


ALL_COMMANDS = {command.text: command for page in PAGES for command in list_commands(page)}


@pytest.mark.parametrize(
    "line, matches",
    [
        ("read 5 at 0.35 s, a stale read: ...", True),
        ("pass ... enough", True),
        ("Only 72 was possible", True),
        ("read 5 in 0.35 s", False),
        ("pass  not met", False),
    ],
)
def test_expected_output_is_compared_without_its_numbers(line: str, *, matches: bool) -> None:
    output = "read  12 at 2,000 s, a stale read: only 3\npass  the store was tested enough\n"
    output += "Only 60, 61 or 62 was possible\n"
    assert is_line_in_output(line, output) is matches


@pytest.mark.parametrize(
    "checks, is_retried", [(["requirement"], True), (["undecided", "requirement"], False), ([], False)]
)
def test_inconclusive_run_is_retried_only_for_missed_pass_criteria(
    checks: list[str], tmp_path: Path, *, is_retried: bool
) -> None:
    findings = [{"outcome": "inconclusive", "check": check} for check in checks]
    run_file = tmp_path / "run.json"
    run_file.write_bytes(msgspec.json.encode({"findings": [{"outcome": "pass", "check": "kept"}, *findings]}))
    assert have_only_missed_pass_criteria({run_file}) is is_retried


def pages_with_commands() -> Iterator[pytest.param]:
    for page in PAGES:
        commands = [command for command in list_commands(page) if not command.is_rediscovery(page)]
        if any("docker" in command.text or "--compose" in command.text for command in commands):
            yield pytest.param(page, marks=pytest.mark.docker)
        elif commands:
            yield pytest.param(page)


@pytest.mark.thorough
@pytest.mark.parametrize("page", list(pages_with_commands()))
def test_commands_on_a_page_behave_as_documented(page: str, tmp_path: Path) -> None:
    runner = PageRunner(tmp_path)
    runner.follow_page(PAGES[page], lambda command: not command.is_rediscovery(page))
    problems = runner.problems + runner.describe_results(Status.WRONG)
    assert not problems, "\n\n".join(problems)
    if misses := runner.describe_results(Status.MISSED):
        pytest.xfail("\n\n".join(misses))
    if skipped := runner.describe_results(Status.NOT_INSTALLED):
        pytest.skip(f"the rest of the page works, but these stores are not installed: {'; '.join(skipped)}")


@pytest.mark.parametrize(
    "arguments, exit_status, is_chancy, is_rediscovery",
    [
        ("run --system etcd", 0, False, False),
        ("run --system etcd --faults none", 1, True, True),
        ("run --system examples/nomad/nomad.py", 1, True, True),
        ("run --system my_store.py", 1, True, False),
        ("run --cluster sim --build bug:no-dedup", 1, False, False),
        ("replay latest-violation", 1, False, False),
        ("replay results/sample --budget 2m", 1, True, False),
        ("check history.jsonl", 1, False, False),
    ],
)
def test_commands_are_classified(arguments: str, exit_status: int, *, is_chancy: bool, is_rediscovery: bool) -> None:
    command = Command(f"./splitbrain {arguments}", exit_status)
    assert (command.is_chancy, command.is_rediscovery("README.md")) == (is_chancy, is_rediscovery)


def test_miss_excuses_only_what_depends_on_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.support.document_runner._copy_repository", Path.mkdir)
    statuses = {
        "false latest-violation": Status.WRONG,
        "echo splitbrain run >>tries # exit 1": Status.MISSED,
        "false show latest-violation": Status.MISSED,
        "echo splitbrain run; exit 2 # exit 1": Status.WRONG,
        "echo splitbrain run; exit 1 # exit 1": Status.WRONG,
        "echo splitbrain run has another violation here; exit 1 # exit 1": Status.MISSED,
        "echo splitbrain check # exit 1": Status.WRONG,
        "echo pass": Status.WRONG,
        "echo violation X": Status.AS_DOCUMENTED,
    }
    page = "".join(f"```sh\n{command}\n```\n```text\nviolation X\n```\n" for command in ["left out", *statuses])
    runner = PageRunner(tmp_path, max_tries=2)
    runner.follow_page(page, lambda command: command.text != "left out")
    assert [result.status for result in runner.results] == list(statuses.values())
    assert len((runner.clone / "tries").read_text().splitlines()) == 2


@pytest.mark.parametrize("budget", ["", 'time = "2m"\n', 'time = "2m"  # of the whole night\n'])
def test_campaign_on_a_page_gets_a_short_budget(budget, tmp_path, monkeypatch):
    monkeypatch.setattr("tests.support.document_runner._copy_repository", Path.mkdir)
    runner = PageRunner(tmp_path)
    page = f'Save this as `night.toml`:\n\n```toml\nname = "night"\n{budget}\n[[matrix]]\ntime = 15\n```\n'
    runner.follow_page(page, lambda _: True)
    saved = msgspec.toml.decode((runner.clone / "night.toml").read_bytes())
    assert saved == {"name": "night", "time": CAMPAIGN_BUDGET, "matrix": [{"time": 15}]}


def test_rate_of_a_rediscovery_leaves_out_tries_without_the_store() -> None:
    assert format_row("x", list(Status)) == "| `x` | 1 of 3 | 33 % [6.1, 79] | 1 |"
    assert "not installed" in format_row("x", [Status.NOT_INSTALLED])


def test_missing_program_excuses_only_a_store_that_is_not_installed() -> None:
    output = "n1 could not be started: server: No such file or directory"
    assert is_store_missing("./splitbrain run --system my_store.py", output)
    assert not is_store_missing("./splitbrain run --system splitbrain", output)


@pytest.mark.parametrize(
    "program, version, status",
    [("docker-compose", "1.29.2", Status.NOT_INSTALLED), ("docker", "2.29.7", Status.AS_DOCUMENTED)],
)
def test_page_needs_compose_2_under_either_name(tmp_path, monkeypatch, program, version, status):
    monkeypatch.setattr("tests.support.document_runner._copy_repository", Path.mkdir)
    (tmp_path / "bash").symlink_to("/bin/bash")
    (tmp_path / program).write_text(f"#!/bin/sh\necho docker-compose version {version}, build x\n")
    (tmp_path / program).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr("tests.support.document_runner.add_sbin_to_path", lambda: None)
    runner = PageRunner(tmp_path)
    runner.follow_page("```sh\necho notes.py\n```\n", lambda _: True)
    assert [result.status for result in runner.results] == [status]


@functools.cache
def build_parser(command_name: str):
    return get_command(build_app([command_name]))


@pytest.mark.parametrize("command", ALL_COMMANDS)
def test_documented_command_is_accepted_by_the_option_parser(command: str) -> None:
    for part in command.split(" && "):
        arguments = shlex.split(part, comments=True)[1:]
        if not part.startswith("./splitbrain ") or arguments[0] in {"selftest", "--help"}:
            continue
        group = build_parser(arguments[0])
        context = group.make_context("splitbrain", arguments)
        name, subcommand, rest = group.resolve_command(context, [*context._protected_args, *context.args])
        subcommand.make_context(name, rest, parent=context)


@pytest.fixture(scope="module")
def clone(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return PageRunner(tmp_path_factory.mktemp("documents")).clone


@pytest.mark.parametrize("text", [text for text in ALL_COMMANDS if FAST_COMMAND.match(text)])
def test_fast_command_has_the_documented_exit_status(text: str, clone: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Runs the command in this process, because a subprocess would spend most of its time on imports."""
    monkeypatch.chdir(clone)
    assert run_command_line(shlex.split(text)[1:]) == ALL_COMMANDS[text].exit_status


@pytest.mark.parametrize("page", PAGES)
def test_python_blocks_have_valid_syntax(page: str) -> None:
    assert all(ast.parse(content) for language, content in CODE_BLOCK.findall(PAGES[page]) if language == "python")


@pytest.mark.parametrize("page", PAGES)
def test_prose_is_wrapped(page: str) -> None:
    """Code blocks, table rows and lines with a link cannot always be wrapped."""
    lines = CODE_BLOCK.sub("", PAGES[page]).splitlines()
    prose_lines = [line for line in lines if not line.lstrip().startswith("|") and "https://" not in line]
    assert [line for line in prose_lines if len(line) > MAX_COLUMNS] == []


def test_measured_figure_appears_on_one_page_only() -> None:
    """The README may repeat a figure. The pattern ignores round numbers, which are usually settings."""
    figure_pattern = re.compile(r"\d+\.\d+ (?:m?s|MB|GB|%)(?!\w)|\d{1,3}(?:,\d{3})+|\d+ of (?:the )?\d+")
    pages_by_figure = defaultdict(set)
    for page in PAGES.keys() - {"README.md"}:
        for figure in figure_pattern.findall(CODE_BLOCK.sub("", PAGES[page])):
            pages_by_figure[figure].add(page)
    assert {figure: sorted(pages) for figure, pages in pages_by_figure.items() if len(pages) > 1} == {}
