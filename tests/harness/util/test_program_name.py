"""Tests the command that printed instructions use to start Splitbrain."""

from __future__ import annotations

from pathlib import Path

import pytest

from splitbrain.harness.util import program_name
from tests.support.source_tree import ROOT


def test_command_in_a_clone_is_a_path_from_the_working_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for working_directory, command in (
        (ROOT, "./splitbrain"),
        (ROOT.parent, f"./{ROOT.name}/splitbrain"),
        (tmp_path, f"{ROOT}/splitbrain"),
    ):
        monkeypatch.chdir(working_directory)
        assert program_name._find_program_command() == command


def test_installed_command_is_a_path_unless_it_is_on_the_search_path(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The command is not on PATH when `.venv/bin/python -m splitbrain` runs in an inactive virtual environment."""
    scripts = tmp_path / ".venv" / "bin"
    scripts.mkdir(parents=True)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", "/nowhere")
    monkeypatch.setattr(program_name, "__file__", str(tmp_path / ".venv/lib/splitbrain/harness/util/program_name.py"))
    monkeypatch.setattr(program_name.sysconfig, "get_path", lambda _: str(scripts))
    assert program_name._find_program_command() == "splitbrain"
    (scripts / "splitbrain").touch(mode=0o755)
    assert program_name._find_program_command() == "./.venv/bin/splitbrain"
    monkeypatch.setenv("PATH", str(scripts))
    assert program_name._find_program_command() == "splitbrain"
