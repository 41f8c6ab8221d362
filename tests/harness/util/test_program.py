"""The name by which the user calls the program, as it stands in commands that can be copied."""

from __future__ import annotations

from pathlib import Path

import pytest

from splitbrain.harness.util import program

ROOT = Path(__file__).resolve().parents[3]


def test_in_a_clone_the_command_is_there_from_where_the_user_is(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for place, command in (
        (ROOT, "./splitbrain"),
        (ROOT.parent, f"./{ROOT.name}/splitbrain"),
        (tmp_path, f"{ROOT}/splitbrain"),
    ):
        monkeypatch.chdir(place)
        assert program._find_program_command() == command


def test_installed_the_command_is_a_path_unless_the_shell_finds_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As after `.venv/bin/python -m splitbrain` in an environment that is not active."""
    scripts = tmp_path / ".venv" / "bin"
    scripts.mkdir(parents=True)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", "/nowhere")
    monkeypatch.setattr(program, "__file__", str(tmp_path / ".venv/lib/splitbrain/harness/util/program.py"))
    monkeypatch.setattr(program.sysconfig, "get_path", lambda _: str(scripts))
    assert program._find_program_command() == "splitbrain"
    (scripts / "splitbrain").touch(mode=0o755)
    assert program._find_program_command() == "./.venv/bin/splitbrain"
    monkeypatch.setenv("PATH", str(scripts))
    assert program._find_program_command() == "splitbrain"
