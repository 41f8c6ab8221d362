"""Runs the command line inside the test's process, because importing its libraries for each case would take seconds."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest

from splitbrain.harness.__main__ import run_command_line
from tests.support.source_tree import ROOT


class CliResult(NamedTuple):
    returncode: int
    stdout: str
    stderr: str


RunCli = Callable[..., CliResult]


def make_cli_runner(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> RunCli:
    """Returns a function that runs `splitbrain` with the given arguments, and captures its output."""
    monkeypatch.setenv("COLUMNS", "160")

    def run_cli(*arguments: str, cwd: Path = ROOT) -> CliResult:
        monkeypatch.chdir(cwd)
        capsys.readouterr()
        status = run_command_line(list(arguments))
        return CliResult(status, *capsys.readouterr())

    return run_cli
