"""Records the processes of each run in a ledger file, so that a later run can clean up after a harness that was killed.

Nodes normally die with their harness (`pdeathsig.py`). The ledger covers the cases in which they do not. The kernel
reuses process ids, so a process is identified by its id together with its start time.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import signal
import tempfile
import threading
from collections.abc import Iterable
from pathlib import Path

import msgspec

from splitbrain.harness.cache_directory import cache_folder
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.util.files import write_atomically

# These are indexes into the fields of /proc/PID/stat. Index 0 is the first field after the command name.
STAT_STATE_FIELD = 0
STAT_STARTTIME_FIELD = 19

TEMP_FOLDER_PREFIX = "splitbrain-node-"


class RecordedProcess(msgspec.Struct, frozen=True):
    """Identifies one of a run's processes, so that it can be killed later. `name` describes it in messages."""

    pid: int
    start_ticks: int = msgspec.field(name="began")
    name: str


class LedgerRecord(msgspec.Struct):
    """The content of the file that lists a run's processes, so that they can be killed if the harness crashes."""

    run: str
    # The PID namespace in which this record's pids are valid. A harness on another machine or in another container may
    # read this file through a shared home folder. It must not kill unrelated processes that happen to have the same
    # pids.
    pid_namespace: str = msgspec.field(name="machine")
    owner: RecordedProcess
    children: list[RecordedProcess] = []
    uses_containers: bool = msgspec.field(default=False, name="in_engine")


def read_process_start_time(pid: int) -> int:
    """Returns the start time of a process in clock ticks since boot, or 0 if it does not exist or is a zombie."""
    try:
        stat_line = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8", errors="replace")
    except (FileNotFoundError, ProcessLookupError):
        return 0
    fields = stat_line.rpartition(")")[2].split()
    if not fields or fields[STAT_STATE_FIELD] in {"Z", "X"}:
        return 0
    return int(fields[STAT_STARTTIME_FIELD])


def pid_namespace_id() -> str:
    """Returns a string that identifies the current PID namespace in the current boot of this machine."""
    boot_id = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="utf-8").strip()
    return f"{boot_id}:{Path('/proc/self/ns/pid').readlink()}"


def _namespace_temp_folder_prefix() -> str:
    # A temporary folder has its owner's pid in its name, and a later run deletes the folder if that pid no longer
    # exists. But containers may share /tmp without seeing each other's pids, and would then delete folders that are
    # still in use. So the name also identifies the PID namespace, and a run cleans up only the folders of its own
    # namespace.
    namespace_hash = hashlib.sha256(pid_namespace_id().encode()).hexdigest()[:8]
    return f"{TEMP_FOLDER_PREFIX}{namespace_hash}-"


def temp_folder_prefix(pid: int | None = None) -> str:
    """Returns the name prefix that marks a temporary folder as owned by a process, by default the current one."""
    return f"{_namespace_temp_folder_prefix()}{pid or os.getpid()}-"


def remove_orphaned_temp_folders() -> list[str]:
    """Removes the temporary folders whose owning process has exited, and returns their paths."""
    removed_paths = []
    prefix = _namespace_temp_folder_prefix()
    for path in Path(tempfile.gettempdir()).glob(f"{prefix}*-*"):
        owner_pid = path.name.removeprefix(prefix).partition("-")[0]
        if owner_pid.isdecimal() and not read_process_start_time(int(owner_pid)):
            # The folder may belong to another user, in which case it cannot be removed.
            shutil.rmtree(path, ignore_errors=True)
            removed_paths.append(str(path))
    return removed_paths


def get_pid_files_folder() -> Path:
    return cache_folder() / "runs"


class ProcessLedger:
    """Lists the processes of one run in a file (the ledger), so that a later run can kill any that are left over.

    Methods may be called from any thread.
    """

    def __init__(self, run: str, *, uses_containers: bool = False) -> None:
        """Creates the file that lists the run's processes. Raises `ClusterError` if the file cannot be written."""
        self._path = get_pid_files_folder() / f"{run}.json"
        harness = RecordedProcess(os.getpid(), read_process_start_time(os.getpid()), "harness")
        self._record = LedgerRecord(run, pid_namespace_id(), harness, uses_containers=uses_containers)
        self._lock = threading.Lock()
        self._write_file()

    def record_process(self, pid: int, name: str) -> None:
        """Records a new process. It replaces any earlier process of the same name."""
        with self._lock:
            other_children = [child for child in self._record.children if child.name != name]
            self._record.children = [*other_children, RecordedProcess(pid, read_process_start_time(pid), name)]
            self._write_file()

    def delete_file(self) -> None:
        """Deletes the file that lists the run's processes. Call this only after the run is fully cleaned up."""
        self._path.unlink(missing_ok=True)

    def _write_file(self) -> None:
        try:
            self._path.parent.mkdir(parents=True, exist_ok=True)
            write_atomically(self._path, msgspec.json.encode(self._record))
        except OSError as error:
            raise ClusterError(
                f"cannot write the list of this run's processes to {self._path}: {error.strerror};"
                " set XDG_CACHE_HOME to a folder that can be written"
            ) from error


def kill_orphaned_processes() -> tuple[list[str], list[str]]:
    """Kills the leftover processes of runs whose harness has died, in this PID namespace.

    Returns descriptions of the killed processes, and the ids of the dead runs that used containers.

    Each run lists its processes in a file. This function deletes a dead run's file, unless the run used containers. In
    that case, the caller must remove the containers, and then delete the file with `remove_pid_files`.
    """
    killed: list[str] = []
    runs_with_containers: list[str] = []
    for path in sorted(get_pid_files_folder().glob("*.json")):
        try:
            record = msgspec.json.decode(path.read_bytes(), type=LedgerRecord)
        except FileNotFoundError:
            # The file was listed a moment ago, but its run has since ended normally and deleted it.
            continue
        except msgspec.DecodeError:
            path.unlink(missing_ok=True)
            continue
        if record.pid_namespace != pid_namespace_id():
            continue
        is_harness_alive = read_process_start_time(record.owner.pid) == record.owner.start_ticks
        if is_harness_alive:
            continue
        for child in record.children:
            if _kill_recorded_process(child):
                killed.append(f"{child.name} of run {record.run} (process {child.pid})")
        if record.uses_containers:
            runs_with_containers.append(record.run)
        else:
            path.unlink(missing_ok=True)
    return killed, runs_with_containers


def remove_pid_files(runs: Iterable[str]) -> None:
    """Deletes the files that list the processes of these runs, once the runs have been cleaned up completely."""
    for run in runs:
        (get_pid_files_folder() / f"{run}.json").unlink(missing_ok=True)


def _kill_recorded_process(process: RecordedProcess) -> bool:
    """Kills a process unless it has exited or its id was reused. Returns whether the process was killed."""
    if not process.start_ticks or read_process_start_time(process.pid) != process.start_ticks:
        return False
    try:
        os.kill(process.pid, signal.SIGKILL)
    except (ProcessLookupError, PermissionError):
        return False
    return True
