"""The command line in the test's own process: loading its libraries anew for each case would take seconds."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest

from splitbrain.harness.__main__ import run_command_line

ROOT = Path(__file__).resolve().parents[3]


class CliResult(NamedTuple):
    returncode: int
    stdout: str
    stderr: str


RunCli = Callable[..., CliResult]


def make_cli_runner(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> RunCli:
    """A function that takes the words of a command."""
    monkeypatch.setenv("COLUMNS", "160")

    def call(*arguments: str, cwd: Path = ROOT) -> CliResult:
        monkeypatch.chdir(cwd)
        capsys.readouterr()
        status = run_command_line(list(arguments))
        return CliResult(status, *capsys.readouterr())

    return call
