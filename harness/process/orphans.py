"""What a run on this machine has started, kept in a file, so that a later run can remove what outlived its owner.

Nodes die with their harness anyway (`pdeathsig.py`); this is for the cases in which they did not. A process is known by its
id and the time at which it began: ids alone are used again. Not here: how processes are started (`harness/clusters/process_node.py`).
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

from splitbrain.harness.cluster import ClusterError

# Places in /proc/<pid>/stat behind the name; the second is the start time in clock ticks since boot.
STATE, BEGAN = 0, 19
SCRATCH = "splitbrain-node-"  # temporary folders; whose they are follows


class RecordedProcess(msgspec.Struct, frozen=True):
    """A process: its id, when it began, and what it is to a reader."""

    pid: int
    start_ticks: int = msgspec.field(name="began")
    name: str


class LedgerRecord(msgspec.Struct):
    """What the file of a run holds; `in_engine`: it also made things in the container engine, labelled with the run."""

    run: str
    machine: str  # on which the ids of processes mean something; a home folder may be shared
    owner: RecordedProcess
    children: list[RecordedProcess] = []
    in_engine: bool = False


def _stat_of(pid: int) -> list[str]:
    """The fields of /proc/<pid>/stat from the state on; [] if there is no such process."""
    try:
        text = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8", errors="replace")
    except (FileNotFoundError, ProcessLookupError):
        return []
    return text.rpartition(")")[2].split()


def process_start_ticks(pid: int) -> int:
    """When a process began, in clock ticks since boot; 0 if there is none, or only what is left for its parent to see."""
    fields = _stat_of(pid)
    return int(fields[BEGAN]) if fields and fields[STATE] not in {"Z", "X"} else 0


def pid_namespace_id() -> str:
    """Names what the ids of processes are unique in: this boot of this machine, and the namespace of processes."""
    boot = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="utf-8").strip()
    return f"{boot}:{Path('/proc/self/ns/pid').readlink()}"


def temp_folder_prefix(pid: int = 0) -> str:
    """How the names of a process's temporary folders begin; by default of this one. Containers may share them, but not the ids."""
    place = hashlib.sha256(pid_namespace_id().encode()).hexdigest()[:8]
    return f"{SCRATCH}{place}-{pid or os.getpid()}-"


def remove_orphaned_temp_folders() -> list[str]:
    """Removes temporary folders whose process is gone."""
    gone = []
    here = temp_folder_prefix().removesuffix(f"{os.getpid()}-")
    for path in Path(tempfile.gettempdir()).glob(f"{here}*-*"):
        owner = path.name.removeprefix(here).partition("-")[0]
        if owner.isdecimal() and not process_start_ticks(int(owner)):
            shutil.rmtree(path, ignore_errors=True)  # another user's stays
            gone.append(str(path))
    return gone


def cache_folder() -> Path:
    """Where this machine's runs keep what may be thrown away. Raises `ClusterError` for a user without a home."""
    try:
        return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "splitbrain"
    except RuntimeError as error:
        raise ClusterError(f"{error}; set XDG_CACHE_HOME to a folder that can be written") from error


def ledger_folder() -> Path:
    """Where the files of runs lie."""
    return cache_folder() / "runs"


class ProcessLedger:
    """The file of one run. Its methods may be called from any thread."""

    def __init__(self, run: str, *, uses_containers: bool = False) -> None:
        """Writes the file. Raises `ClusterError` where it cannot be written."""
        self._path = ledger_folder() / f"{run}.json"
        self._state = LedgerRecord(
            run,
            pid_namespace_id(),
            RecordedProcess(os.getpid(), process_start_ticks(os.getpid()), "harness"),
            in_engine=uses_containers,
        )
        self._lock = threading.Lock()
        self._write()

    def record_process(self, pid: int, name: str) -> None:
        """A process was started; one of the same name before it is forgotten."""
        with self._lock:
            others = [child for child in self._state.children if child.name != name]
            self._state.children = [*others, RecordedProcess(pid, process_start_ticks(pid), name)]
            self._write()

    def delete_file(self) -> None:
        """The run has ended and left nothing."""
        self._path.unlink(missing_ok=True)

    def _write(self) -> None:
        draft = self._path.with_suffix(".new")
        try:
            draft.parent.mkdir(parents=True, exist_ok=True)
            draft.write_bytes(msgspec.json.encode(self._state))
            draft.replace(self._path)
        except OSError as error:
            raise ClusterError(
                f"cannot write the list of this run's processes to {self._path}: {error.strerror}; set XDG_CACHE_HOME to a"
                " folder that can be written"
            ) from error


def kill_orphaned_processes() -> tuple[list[str], list[str]]:
    """Kills the processes of runs whose harness is gone, and removes their files; not of those on another machine.

    Returns what was killed, and the runs that left something in the container engine: their files stay until `forget`.
    """
    gone: list[str] = []
    in_engine: list[str] = []
    for path in sorted(ledger_folder().glob("*.json")):
        try:
            state = msgspec.json.decode(path.read_bytes(), type=LedgerRecord)
        except FileNotFoundError:
            continue  # that run has just ended
        except msgspec.DecodeError:
            path.unlink(missing_ok=True)
            continue
        if state.machine != pid_namespace_id() or process_start_ticks(state.owner.pid) == state.owner.start_ticks:
            continue  # elsewhere, or under way
        gone += [f"{child.name} of run {state.run} (process {child.pid})" for child in state.children if _kill(child)]
        if state.in_engine:
            in_engine.append(state.run)
        else:
            path.unlink(missing_ok=True)
    return gone, in_engine


def remove_ledgers(runs: Iterable[str]) -> None:
    """Removes the files of runs of which nothing is left."""
    for run in runs:
        (ledger_folder() / f"{run}.json").unlink(missing_ok=True)


def _kill(child: RecordedProcess) -> bool:
    """Kills a process if it is still the one that was noted; returns whether it was."""
    if not child.start_ticks or process_start_ticks(child.pid) != child.start_ticks:
        return False
    try:
        os.kill(child.pid, signal.SIGKILL)
    except (ProcessLookupError, PermissionError):
        return False
    return True
