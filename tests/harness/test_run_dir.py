"""Tests creating, writing, pruning and finding run folders."""

from __future__ import annotations

import json
import shutil
import subprocess
from datetime import datetime, tzinfo
from pathlib import Path

import pytest

from splitbrain.harness import run_dir
from splitbrain.harness.run_dir import ResultsWriteError, RunFolder, find_run_folder
from splitbrain.harness.util.errors import UsageError


def test_folder_is_named_by_time_and_label_and_has_its_subfolders(tmp_path: Path) -> None:
    folder = RunFolder(tmp_path, "nightly", "local-bug:no-dedup-7")
    assert folder.path.parent == tmp_path / "nightly"
    assert folder.path.name.endswith("Z-local-bug-no-dedup-7")
    assert {"checks", "nodes", "tables"} <= {path.name for path in folder.path.iterdir()}


def test_runs_that_start_at_the_same_time_get_different_folders(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The cells of a campaign use the same seeds, and their runs start together."""

    class StoppedClock(datetime):
        @classmethod
        def now(cls, tz: tzinfo | None = None) -> StoppedClock:
            return cls(2026, 12, 22, tzinfo=tz)

    monkeypatch.setattr(run_dir.dt, "datetime", StoppedClock)
    first, second = (RunFolder(tmp_path, "nightly", "sim-current-1").path for _ in range(2))
    assert first != second
    for path in (first, second):
        (path / "run.json").write_text("{}")
        assert find_run_folder(tmp_path, path.name) == path


def test_json_file_is_replaced_atomically(tmp_path: Path) -> None:
    folder = RunFolder(tmp_path, "runs", "x")
    folder.write_json("run.json", {"phase": "started"})
    folder.write_json("run.json", {"phase": "ran"})
    assert json.loads((folder.path / "run.json").read_text()) == {"phase": "ran"}
    assert not list(folder.path.glob("*.new"))


def test_appended_lines_are_readable_before_the_run_ends(tmp_path: Path) -> None:
    folder = RunFolder(tmp_path, "runs", "x")
    folder.append_json_line("faults.jsonl", {"fault": "f1", "phase": "requested"})
    folder.append_json_line("cluster.jsonl", {"t": 1, "node": "n1", "kind": "started"})
    assert json.loads((folder.path / "faults.jsonl").read_text())["fault"] == "f1"
    assert json.loads((folder.path / "cluster.jsonl").read_text())["node"] == "n1"


def test_latest_links_point_at_the_latest_run_and_the_latest_violation(tmp_path: Path) -> None:
    first = RunFolder(tmp_path, "runs", "first")
    first.write_json("run.json", {})
    first.update_latest_links("violation")
    second = RunFolder(tmp_path, "runs", "second")
    second.write_json("run.json", {})
    second.update_latest_links("pass")
    assert find_run_folder(tmp_path, "latest") == second.path
    assert find_run_folder(tmp_path, "latest-violation") == first.path
    assert find_run_folder(tmp_path, first.path.name) == first.path
    assert find_run_folder(tmp_path, str(second.path)) == second.path


def test_missing_or_ambiguous_run_is_a_usage_error(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="no run 'yesterday'"):
        find_run_folder(tmp_path, "yesterday")
    for label in ("a", "b"):
        RunFolder(tmp_path, "runs", label).write_json("run.json", {})
    with pytest.raises(UsageError, match="2 runs begin with '2'"):
        find_run_folder(tmp_path, "2")


def test_results_folder_is_ignored_by_git(tmp_path: Path) -> None:
    """Otherwise each run would report the store's repository as dirty, and would hash all earlier results."""
    subprocess.run(["git", "init", "-q", tmp_path], check=True)
    RunFolder(tmp_path / "results", "runs", "x").write_json("run.json", {})
    status = subprocess.run(["git", "-C", tmp_path, "status", "--porcelain"], capture_output=True, check=True)
    assert status.stdout == b""


def test_too_little_free_space_is_an_error_and_leaves_no_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    usage = shutil.disk_usage(tmp_path)
    monkeypatch.setattr(run_dir.shutil, "disk_usage", lambda _: usage._replace(free=1024))
    with pytest.raises(ResultsWriteError, match="only 0 MiB are free"):
        RunFolder(tmp_path, "runs", "x")
    assert not list(tmp_path.iterdir())


def test_missing_latest_run_error_suggests_the_next_command(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match=r"there is no run with a violation in .* run`, or name another folder"):
        find_run_folder(tmp_path, "latest-violation")
