"""Tests that a file descriptor limit that is too low is reported before a run starts."""

from __future__ import annotations

import resource
from pathlib import Path

import pytest

from splitbrain.harness.__main__ import run_command_line
from splitbrain.harness.config.open_file_limit import ensure_open_file_limit_suffices
from splitbrain.harness.config.plan import Plan
from tests.support.source_tree import ROOT


def fake_descriptor_limit(monkeypatch: pytest.MonkeyPatch, limit: int) -> None:
    """Makes `getrlimit` report this limit, without changing the real limit of the test process."""
    monkeypatch.setattr(resource, "getrlimit", lambda _: (limit, limit))
    monkeypatch.setattr(resource, "setrlimit", lambda *_: None)


@pytest.mark.parametrize(
    "argv", [["run"], ["campaign", str(ROOT / "campaigns" / "smoke.toml")], ["compare", "current", "current"]]
)
def test_command_with_low_descriptor_limit_fails_before_it_creates_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], argv: list[str]
) -> None:
    fake_descriptor_limit(monkeypatch, 64)
    monkeypatch.chdir(tmp_path)
    assert run_command_line(argv) == 4
    output = capsys.readouterr()
    assert output.err.splitlines()[-1].startswith("splitbrain: a process may have only 64 files and sockets open here")
    assert (output.out, list(tmp_path.iterdir())) == ("", [])


@pytest.mark.parametrize("limit", [1024, resource.RLIM_INFINITY])
@pytest.mark.parametrize("cluster", ["local", "docker"])
def test_default_run_fits_common_descriptor_limits(monkeypatch: pytest.MonkeyPatch, cluster: str, limit: int) -> None:
    fake_descriptor_limit(monkeypatch, limit)
    ensure_open_file_limit_suffices(Plan(cluster=cluster))
