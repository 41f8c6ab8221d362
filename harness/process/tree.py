"""Signals to a process with all that it has started.

A signal to its group would miss many: each server process of PostgreSQL has a session of its own, and daemons also lose their parent.
Those belong to the nearest process above that adopts them (`init.py`).
"""

from __future__ import annotations

import os
import signal
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from splitbrain.harness.process.init import PROGRAM_ENDED_NAME, list_descendants

FOR_ALL = {signal.SIGSTOP, signal.SIGCONT, signal.SIGKILL}
"""Signals that no program can answer. Others are for the group alone: its programs pass on what they want to."""

GONE = frozenset(["Z", "X", ""])
AT_REST = GONE | {"T", "t", "D"}
"""States of a thread that does nothing; one that waits for a disk (D) stops before it goes on."""


def signal_tree(root: int, number: int) -> set[int]:
    """Sends a signal; to which processes. What is to be killed is stopped first, so that it starts nothing meanwhile."""
    if number not in FOR_ALL:
        with suppress(ProcessLookupError):  # it has just ended
            os.killpg(root, number)
        return {root}
    first = signal.SIGSTOP if number == signal.SIGKILL else number
    reached, found = set[int](), {root}  # the first at once
    while found:
        _send_each(found, first)
        reached |= found
        found = descendant_pids(root) - reached
    if number == signal.SIGKILL:
        _send_each(reached, number)
    return reached


def _send_each(pids: Iterable[int], number: int) -> None:
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, number)


def descendant_pids(root: int) -> set[int]:
    """The processes that one has started, and those that they have started."""
    if os.readlink("/proc/self") != str(os.getpid()):  # noqa: PTH115 - pathlib would take longer than all the rest
        return set()  # nobody could mount /proc here: it has the ids of outside
    return set(map(int, list_descendants(str(root))))


def has_program_ended(root: int) -> bool:
    """Whether a node's first process goes on for what its program has left behind."""
    try:
        with open(f"/proc/{root}/comm", "rb", buffering=0) as file:
            return file.read() == f"{PROGRAM_ENDED_NAME}\n".encode()
    except (FileNotFoundError, ProcessLookupError):
        return False


def is_tree_stopped(root: int) -> bool:
    """Whether it is stopped, and all that it has started rests, too."""
    return _state(f"/proc/{root}") == "T" and _all_are(AT_REST, descendant_pids(root))


def have_all_exited(pids: Iterable[int]) -> bool:
    """Whether none of them does anything any more: one that was killed may need a while to give its memory back."""
    return _all_are(GONE, pids)


def _all_are(states: frozenset[str], pids: Iterable[int]) -> bool:
    """Whether each thread of some processes is in one of these states."""
    return all(_state(thread) in states for pid in pids for thread in _threads(pid))


def _threads(pid: int) -> list[Path]:
    try:
        return list(Path(f"/proc/{pid}/task").iterdir())
    except (FileNotFoundError, ProcessLookupError):
        return []


def _state(place: str | Path) -> str:
    """The kernel's letter for the state of a process or a thread; "" if there is none."""
    try:
        with open(f"{place}/stat", "rb") as file:
            return file.read().rpartition(b") ")[2][:1].decode("ascii")
    except (FileNotFoundError, ProcessLookupError):
        return ""
