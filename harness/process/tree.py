"""Signals and inspects a process together with all of its descendants.

A signal to the process group would miss descendants that have left the group, as PostgreSQL's server processes do. So
this module follows the links from parents to children instead. That also finds processes whose parent has exited,
because the node's init process (`node_init_process.py`) adopts them.
"""

from __future__ import annotations

import ctypes
import os
import signal
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from splitbrain.harness.process.node_init_process import PROGRAM_ENDED_NAME, list_descendants

# These signals are sent to every process in the tree, because a stopped or killed parent cannot pass them on to its
# children. Other signals, such as SIGTERM, go only to the process group of the tree's root. The root process can
# forward them itself.
SIGNALS_FOR_WHOLE_TREE = {signal.SIGSTOP, signal.SIGCONT, signal.SIGKILL}

# The states of a thread that has exited; see proc_pid_stat(5). None means that the thread no longer exists.
EXITED_STATES = frozenset({"Z", "X", None})
# A thread in uninterruptible sleep (D) counts as stopped, because it handles SIGSTOP before it runs any more code.
STOPPED_OR_EXITED_STATES = EXITED_STATES | {"T", "t", "D"}

_libc = ctypes.CDLL(None)


def signal_process_tree(root_pid: int, signal_number: int) -> set[int]:
    """Sends a signal to a process tree, and returns the ids of the processes that it was sent to.

    For SIGKILL, all processes are stopped first, so that none of them can fork in the meantime.
    """
    if signal_number not in SIGNALS_FOR_WHOLE_TREE:
        with suppress(ProcessLookupError):
            os.killpg(root_pid, signal_number)
        return {root_pid}
    first_signal = signal.SIGSTOP if signal_number == signal.SIGKILL else signal_number
    signalled_pids: set[int] = set()
    new_pids = {root_pid}
    while new_pids:
        _signal_processes(new_pids, first_signal)
        signalled_pids |= new_pids
        new_pids = descendant_pids(root_pid) - signalled_pids
    if signal_number == signal.SIGKILL:
        _signal_processes(signalled_pids, signal_number)
    return signalled_pids


def _signal_processes(pids: Iterable[int], signal_number: int) -> None:
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, signal_number)
        if signal_number == signal.SIGSTOP:
            # In a process that init traces, the signal stops only one thread until init passes it on.
            for thread in _list_thread_folders(pid):
                _libc.tgkill(pid, int(thread.name), signal.SIGSTOP)


def descendant_pids(root_pid: int) -> set[int]:
    """Returns the ids of all descendants of a process, or an empty set if /proc belongs to another PID namespace."""
    if os.readlink("/proc/self") != str(os.getpid()):  # noqa: PTH115 - pathlib would take most of the time.
        return set()
    return set(map(int, list_descendants(str(root_pid))))


def has_main_program_exited(init_pid: int) -> bool:
    """Returns whether a node's main program has exited while processes that it started are still running."""
    try:
        with open(f"/proc/{init_pid}/comm", "rb", buffering=0) as file:
            return file.read() == f"{PROGRAM_ENDED_NAME}\n".encode()
    except (FileNotFoundError, ProcessLookupError):
        return False


def is_process_tree_stopped(root_pid: int) -> bool:
    """Returns whether a process is stopped and no thread of its descendants can run."""
    if _read_task_state(f"/proc/{root_pid}") != "T":
        return False
    return have_all_stopped(descendant_pids(root_pid))


def have_all_stopped(pids: Iterable[int]) -> bool:
    return _are_all_threads_in_states(pids, STOPPED_OR_EXITED_STATES)


def have_all_exited(pids: Iterable[int]) -> bool:
    """Returns whether all given processes have exited.

    This can still be False shortly after SIGKILL, because a killed process needs time to free its memory.
    """
    return _are_all_threads_in_states(pids, EXITED_STATES)


def has_lost_memory(pid: int) -> bool:
    """Returns whether the main thread is exiting or gone. /proc may then refuse access that it has allowed before."""
    try:
        return Path(f"/proc/{pid}/statm").read_bytes().startswith(b"0 ")  # Importers of this module may lack psutil.
    except (FileNotFoundError, ProcessLookupError):
        return True


def _are_all_threads_in_states(pids: Iterable[int], states: frozenset[str | None]) -> bool:
    return all(_read_task_state(thread) in states for pid in pids for thread in _list_thread_folders(pid))


def _list_thread_folders(pid: int) -> list[Path]:
    try:
        return list(Path(f"/proc/{pid}/task").iterdir())
    except (FileNotFoundError, ProcessLookupError):
        return []


def _read_task_state(proc_folder: str | Path) -> str | None:
    """Returns the state letter of a process or thread, or None if it no longer exists."""
    try:
        with open(f"{proc_folder}/stat", "rb") as file:
            return file.read().rpartition(b") ")[2][:1].decode("ascii") or None
    except (FileNotFoundError, ProcessLookupError):
        return None
