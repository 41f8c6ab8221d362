"""A limit of open files that is too low is told before anything starts, and not by clients that cannot connect."""

from __future__ import annotations

import resource
from pathlib import Path

import pytest

from splitbrain.harness.__main__ import run_command_line
from splitbrain.harness.config import fd_budget
from splitbrain.harness.config.fd_budget import require_file_descriptors
from splitbrain.harness.config.plan import Plan

ROOT = Path(__file__).resolve().parents[3]


@pytest.fixture
def limit(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """What `ulimit -n` says; this process keeps its own."""
    most = [64]
    monkeypatch.setattr(fd_budget.resource, "getrlimit", lambda _: (most[0], most[0]))
    monkeypatch.setattr(fd_budget.resource, "setrlimit", lambda *_: None)
    return most


@pytest.mark.parametrize(
    "words", [["run"], ["campaign", str(ROOT / "campaigns" / "smoke.toml")], ["compare", "current", "current"]]
)
def test_with_too_few_files_a_sentence_comes_before_anything_starts(
    limit: list[int],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    words: list[str],
) -> None:
    monkeypatch.chdir(tmp_path)
    assert run_command_line(words) == 4
    said = capsys.readouterr()
    assert said.err.splitlines()[-1].startswith("splitbrain: a process may have only 64 files and sockets open here")
    assert (said.out, list(tmp_path.iterdir())) == ("", [])


@pytest.mark.parametrize("enough", [1024, resource.RLIM_INFINITY])
def test_the_usual_limits_are_enough_for_a_run_without_options(limit: list[int], enough: int) -> None:
    limit[0] = enough
    for cluster in ("local", "docker"):
        require_file_descriptors(Plan(cluster=cluster))
