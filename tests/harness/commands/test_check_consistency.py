"""Tests `check --consistency` on the folder of a run, and on a file."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from splitbrain.harness.__main__ import run_command_line
from tests.support.harness.anomalous_store import AnomalousStore, Anomaly, Clients


def save_run(folder: Path, workload: str, anomaly: Anomaly | None) -> str:
    events = Clients(AnomalousStore(workload, anomaly, 0), 0).record_history(120)
    (folder / "history.jsonl").write_text("".join(f"{json.dumps(event)}\n" for event in events))
    (folder / "run.json").write_text('{"plan": {"promises": "linearizable"}}')
    return str(folder)


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize(
    "workload, level, status",
    [
        *(("read-write", level, 0) for level in ("sessions", "sequential", "stale-reads", "snapshot isolation")),
        *(("read-write", level, 1) for level in ("linearizable", "read-after-write")),
        ("read-write", "nonsense", 2),
        ("append", "read-after-write", 2),
        ("txn-list-append", "stale reads", 0),
    ],
)
def test_run_with_stale_reads_at_another_level(tmp_path: Path, workload: str, level: str, status: int) -> None:
    command = ["check", save_run(tmp_path, workload, Anomaly.STALE_READ), "--consistency", level]
    assert run_command_line(command) == run_command_line([*command, "--workload", workload]) == status


def test_violation_says_that_the_run_followed_another_level(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    run = save_run(tmp_path, "read-write", Anomaly.MISSED_OWN_WRITE)
    assert run_command_line(["check", run, "--consistency", "sessions", "--json"]) == 1
    assert "confirm the violation" in json.loads(capsys.readouterr().out)["warnings"][-1]


@pytest.mark.parametrize("level, status", [("read-after-write", 0), ("linearizable", 1), ("sessions", 2)])
def test_file_in_which_a_concurrent_write_comes_and_goes(tmp_path: Path, level: str, status: int) -> None:
    path = tmp_path / "history.csv"
    path.write_text("op,value,start,end\nwrite,1,0,1\nwrite,2,2,9\nread,2,3,4\nread,1,5,6\n")
    assert run_command_line(["check", str(path), "--consistency", level]) == status
