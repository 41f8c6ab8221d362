"""Tests the cleanup after dead runs, which identifies each process by its id and its start time."""

from __future__ import annotations

import gc
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters.orphans import reap_all_orphans
from splitbrain.harness.process.ledger import (
    TEMP_FOLDER_PREFIX,
    LedgerRecord,
    ProcessLedger,
    RecordedProcess,
    kill_orphaned_processes,
    pid_namespace_id,
    read_process_start_time,
    remove_orphaned_temp_folders,
    remove_pid_files,
    temp_folder_prefix,
)
from tests.support.harness.real_time_polling import TIMEOUT_SECONDS


@pytest.fixture
def ledger_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    folder = tmp_path / "splitbrain" / "runs"
    folder.mkdir(parents=True)
    return folder


@pytest.fixture
def child() -> Iterator[subprocess.Popen[bytes]]:
    process = subprocess.Popen(["sleep", "600"])
    yield process
    process.kill()
    process.wait()


def write_ledger(ledger_folder: Path, owner: RecordedProcess, *children: RecordedProcess) -> Path:
    path = ledger_folder / "r1.json"
    path.write_bytes(msgspec.json.encode(LedgerRecord("r1", pid_namespace_id(), owner, list(children))))
    return path


def create_dead_harness() -> RecordedProcess:
    process = subprocess.Popen(["true"])
    owner = RecordedProcess(process.pid, read_process_start_time(process.pid) or 1, "harness")
    process.wait()
    return owner


def test_processes_of_a_run_with_a_dead_harness_are_killed(ledger_folder: Path, child: subprocess.Popen[bytes]) -> None:
    path = write_ledger(
        ledger_folder, create_dead_harness(), RecordedProcess(child.pid, read_process_start_time(child.pid), "n1")
    )
    assert kill_orphaned_processes() == ([f"n1 of run r1 (process {child.pid})"], [])
    assert child.wait(TIMEOUT_SECONDS) == -9
    assert not path.exists()
    assert kill_orphaned_processes() == ([], [])


def test_process_with_a_reused_id_is_not_killed(ledger_folder: Path, child: subprocess.Popen[bytes]) -> None:
    path = write_ledger(
        ledger_folder, create_dead_harness(), RecordedProcess(child.pid, read_process_start_time(child.pid) - 1, "n1")
    )
    assert kill_orphaned_processes() == ([], [])
    assert child.poll() is None
    assert not path.exists()


def test_processes_of_a_live_run_are_not_killed(ledger_folder: Path, child: subprocess.Popen[bytes]) -> None:
    path = write_ledger(
        ledger_folder,
        RecordedProcess(os.getpid(), read_process_start_time(os.getpid()), "harness"),
        RecordedProcess(child.pid, read_process_start_time(child.pid), "n1"),
    )
    assert kill_orphaned_processes() == ([], [])
    assert child.poll() is None
    assert path.exists()


def test_run_in_another_pid_namespace_is_left_alone(ledger_folder: Path, child: subprocess.Popen[bytes]) -> None:
    """Machines and containers may share a home folder, but their process ids mean nothing here."""
    path = ledger_folder / "r1.json"
    record = LedgerRecord(
        "r1",
        "another boot:pid:[1]",
        create_dead_harness(),
        [RecordedProcess(child.pid, read_process_start_time(child.pid), "n1")],
        uses_containers=True,
    )
    path.write_bytes(msgspec.json.encode(record))
    assert kill_orphaned_processes() == ([], [])
    assert child.poll() is None
    assert path.exists()


def test_harness_counts_as_dead_if_its_id_was_reused(ledger_folder: Path, child: subprocess.Popen[bytes]) -> None:
    write_ledger(
        ledger_folder,
        RecordedProcess(os.getpid(), read_process_start_time(os.getpid()) - 1, "harness"),
        RecordedProcess(child.pid, read_process_start_time(child.pid), "n1"),
    )
    assert kill_orphaned_processes() == ([f"n1 of run r1 (process {child.pid})"], [])


def test_invalid_ledger_file_is_deleted(ledger_folder: Path) -> None:
    (ledger_folder / "r2.json").write_text("{")
    assert kill_orphaned_processes() == ([], [])
    assert list(ledger_folder.iterdir()) == []


def test_ledger_of_a_run_with_containers_stays_until_it_is_removed_explicitly(ledger_folder: Path) -> None:
    path = ledger_folder / "r1.json"
    path.write_bytes(
        msgspec.json.encode(LedgerRecord("r1", pid_namespace_id(), create_dead_harness(), uses_containers=True))
    )
    assert kill_orphaned_processes() == ([], ["r1"])
    assert kill_orphaned_processes() == ([], ["r1"])
    remove_pid_files(["r1"])
    assert not path.exists()
    assert kill_orphaned_processes() == ([], [])


# The Docker SDK does not close a socket that failed to connect.
@pytest.mark.filterwarnings("ignore:unclosed:ResourceWarning")
def test_ledger_stays_if_the_container_engine_is_unreachable(
    ledger_folder: Path, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    path = ledger_folder / "r1.json"
    path.write_bytes(
        msgspec.json.encode(LedgerRecord("r1", pid_namespace_id(), create_dead_harness(), uses_containers=True))
    )
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/nobody.sock")
    assert reap_all_orphans() == []
    assert path.exists()
    gc.collect()  # The unclosed socket must be collected while its warning is still ignored.


def test_ledger_keeps_only_the_latest_process_of_each_name(ledger_folder: Path, child: subprocess.Popen[bytes]) -> None:
    ledger = ProcessLedger("r3")
    ledger.record_process(os.getpid(), "n1")
    ledger.record_process(child.pid, "n1")
    record = msgspec.json.decode((ledger_folder / "r3.json").read_bytes(), type=LedgerRecord)
    assert record.pid_namespace == pid_namespace_id()
    assert record.owner == RecordedProcess(os.getpid(), read_process_start_time(os.getpid()), "harness")
    assert record.children == [RecordedProcess(child.pid, read_process_start_time(child.pid), "n1")]
    ledger.delete_file()
    ledger.delete_file()
    assert list(ledger_folder.iterdir()) == []


def test_error_for_an_unwritable_cache_folder_names_the_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "file").write_text("")
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "file"))
    with pytest.raises(
        ClusterError, match=r"cannot write the list of this run's processes to .*file/splitbrain.*XDG_CACHE_HOME"
    ):
        ProcessLedger("r4")


def test_only_temp_folders_of_dead_processes_in_this_pid_namespace_are_removed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with subprocess.Popen(["true"]) as ended:
        ended.wait()
    orphaned_folder, live_folder = tmp_path / f"{temp_folder_prefix(ended.pid)}x", tmp_path / f"{temp_folder_prefix()}y"
    (orphaned_folder / "n1").mkdir(parents=True)
    live_folder.mkdir()
    other_namespace_folder = tmp_path / f"{TEMP_FOLDER_PREFIX}0123abcd-{ended.pid}-z"
    other_namespace_folder.mkdir()
    assert remove_orphaned_temp_folders() == [str(orphaned_folder)]
    assert (orphaned_folder.exists(), live_folder.exists(), other_namespace_folder.exists()) == (False, True, True)
