"""The folder of a run: written in phases, found again by name."""

from __future__ import annotations

import json
import shutil
import subprocess
from datetime import UTC, datetime, timedelta, tzinfo
from pathlib import Path

import pytest

from splitbrain.harness import run_dir
from splitbrain.harness.run_dir import ResultsWriteError, RunFolder, find_run_folder
from splitbrain.harness.util.errors import UsageError


def test_a_folder_is_named_by_time_cluster_build_and_seed_and_has_its_parts(tmp_path: Path) -> None:
    folder = RunFolder(tmp_path, "nightly", "local-bug:no-dedup-7")
    assert folder.path.parent == tmp_path / "nightly"
    assert folder.path.name.endswith("Z-local-bug-no-dedup-7")
    assert {"checks", "nodes", "tables"} <= {path.name for path in folder.path.iterdir()}


def test_runs_that_begin_at_the_same_moment_have_folders_of_their_own(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Cells of a campaign have the same seeds, and their runs begin together."""

    class StoppedClock(datetime):
        @classmethod
        def now(cls, tz: tzinfo | None = None) -> StoppedClock:
            return cls(2026, 12, 22, tzinfo=tz)

    monkeypatch.setattr(run_dir.dt, "datetime", StoppedClock)
    first, second = (RunFolder(tmp_path, "nightly", "sim-current-1").path for _ in range(2))
    assert first != second
    for each in (first, second):
        (each / "run.json").write_text("{}")
        assert find_run_folder(tmp_path, each.name) == each


def test_a_json_file_is_replaced_whole(tmp_path: Path) -> None:
    folder = RunFolder(tmp_path, "runs", "x")
    folder.write_json("run.json", {"phase": "started"})
    folder.write_json("run.json", {"phase": "ran"})
    assert json.loads((folder.path / "run.json").read_text()) == {"phase": "ran"}
    assert not list(folder.path.glob("*.new"))


def test_faults_and_cluster_events_are_there_line_by_line_before_the_run_ends(tmp_path: Path) -> None:
    folder = RunFolder(tmp_path, "runs", "x")
    folder.append_json_line("faults.jsonl", {"fault": "f1", "phase": "requested"})
    folder.append_json_line("cluster.jsonl", {"t": 1, "node": "n1", "kind": "started"})
    assert json.loads((folder.path / "faults.jsonl").read_text())["fault"] == "f1"
    assert json.loads((folder.path / "cluster.jsonl").read_text())["node"] == "n1"


def test_latest_and_latest_violation_point_at_runs(tmp_path: Path) -> None:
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


def test_a_run_that_is_not_there_or_not_the_only_one_is_said(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="no run 'yesterday'"):
        find_run_folder(tmp_path, "yesterday")
    for label in ("a", "b"):
        RunFolder(tmp_path, "runs", label).write_json("run.json", {})
    with pytest.raises(UsageError, match="2 runs begin with '2'"):
        find_run_folder(tmp_path, "2")


def test_of_what_nodes_leave_a_failed_run_keeps_what_explains_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(run_dir, "MOST_OF_NODES", 40_000)
    monkeypatch.setattr(run_dir, "MOST_OF_A_LOG", 9_000)
    folder = RunFolder(tmp_path, "runs", "x")
    node = folder.path / "nodes" / "n1"
    (node / "data").mkdir(parents=True)
    start = datetime(2026, 12, 22, 23, 59, 0, tzinfo=UTC)
    lines = [f"{start + timedelta(seconds=number / 10):%Y-%m-%d %H:%M:%S} line {number}\n" for number in range(6000)]
    files = {
        "stdout.log": "".join(lines).encode(),
        "events.jsonl": b"e" * 50_000,
        "data/small": b"s" * 20_000,
        "data/large": b"l" * 100_000,
        "data/wal.log": b"\0" * 60_000,
    }
    for name, content in files.items():
        (node / name).write_bytes(content)
    elsewhere = start + timedelta(hours=2, seconds=400)  # a node may have another time zone
    gone = folder.prune_node_files(elsewhere.timestamp)
    left = {str(path.relative_to(node)) for path in node.rglob("*") if path.is_file()}
    assert left == {"stdout.log", "events.jsonl", "data/small"}
    log = (node / "stdout.log").read_text()
    assert all(f"line {number}\n" in log for number in (0, 3960, 4000, 5999))
    assert ("line 2000\n" in log, "line 3000\n" in log) == (False, False)
    told = (folder.path / "nodes" / "left-out.txt").read_text()
    assert "100000 bytes of n1/data/large\n" in told
    assert "n1/stdout.log" in told
    assert gone == 160_000 + len(files["stdout.log"]) - len(log)
    assert folder.prune_node_files(elsewhere.timestamp) == 0


def test_results_are_no_change_of_the_repository_around_them(tmp_path: Path) -> None:
    """Else each run says that the store had changed, and reads all earlier results to name what it tests."""
    subprocess.run(["git", "init", "-q", tmp_path], check=True)
    RunFolder(tmp_path / "results", "runs", "x").write_json("run.json", {})
    status = subprocess.run(["git", "-C", tmp_path, "status", "--porcelain"], capture_output=True, check=True)
    assert status.stdout == b""


def test_too_little_space_is_said_and_nothing_is_left(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    usage = shutil.disk_usage(tmp_path)
    monkeypatch.setattr(run_dir.shutil, "disk_usage", lambda _: usage._replace(free=1024))
    with pytest.raises(ResultsWriteError, match="only 0 MiB are free"):
        RunFolder(tmp_path, "runs", "x")
    assert not list(tmp_path.iterdir())


def test_where_there_is_no_run_yet_the_next_step_is_named(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match=r"there is no run with a violation in .* run`, or name another folder"):
        find_run_folder(tmp_path, "latest-violation")
