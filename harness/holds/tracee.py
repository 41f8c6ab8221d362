"""Traces all threads of one process, so that breakpoints change nothing but its timing.

A thread that runs into a breakpoint without a tracer crashes the process. So no place is armed before every thread is
attached, and no thread is detached before its last trap is handled. Neither step blocks: a thread may be unable to stop
for seconds, as in a stalled fsync.
"""

from __future__ import annotations

import signal
from collections.abc import Callable
from contextlib import suppress
from enum import Enum, auto
from pathlib import Path

from splitbrain.harness.holds.breakpoints import Breakpoints
from splitbrain.harness.holds.ptrace import (
    find_executed_breakpoint,
    has_pending_trap,
    may_be_cloning,
    seize_thread,
    set_program_counter,
)
from splitbrain.harness.stacks import ptrace


class TraceState(Enum):
    ATTACHING = auto()
    ATTACHED = auto()
    DETACHING = auto()


class Tracee:
    """A traced process. Tracing is over once it has no `threads`."""

    def __init__(self, pid: int, breakpoints: Breakpoints, should_hold: Callable[[int], bool]) -> None:
        """`should_hold` gets each armed place that a thread reaches. On True, the thread waits for `release`."""
        self.pid = pid
        self.breakpoints = breakpoints
        self.state = TraceState.ATTACHING
        self.threads: set[int] = set()
        self._should_hold = should_hold
        self._held_thread: int | None = None
        # A clone that began before its caller was attached creates an untraced thread, which /proc does not list yet.
        # So these threads must stop once before the list counts as complete.
        self._cloning_threads: set[int] = set()

    def attach_threads(self) -> None:
        """Attaches the threads that are missing. Call it until the state is `ATTACHED`."""
        if self._cloning_threads:
            return
        listed = {int(task.name) for task in Path(f"/proc/{self.pid}/task").iterdir()}
        # A listing can skip threads if another one exits meanwhile, so the count must agree too.
        if listed == self.threads and len(listed) == int(ptrace.read_status(self.pid)["Threads"]):
            self.state = TraceState.ATTACHED
        for tid in listed - self.threads:
            with suppress(ProcessLookupError):
                seize_thread(tid)
                self.threads.add(tid)
                if may_be_cloning(tid):
                    self._cloning_threads.add(tid)
                    ptrace.send_request(ptrace.INTERRUPT, tid)

    def detach(self) -> None:
        """Removes all breakpoints and ends the hold. Each thread is detached at its next stop."""
        self.state = TraceState.DETACHING
        self.breakpoints.disarm(self.breakpoints.armed)
        self.release()
        for tid in self.threads:
            with suppress(ProcessLookupError):
                ptrace.send_request(ptrace.INTERRUPT, tid)

    def release(self) -> None:
        tid, self._held_thread = self._held_thread, None
        if tid is not None:
            with suppress(ProcessLookupError):
                self._resume(tid)

    def forget_thread(self, tid: int) -> None:
        self.threads.discard(tid)
        self._cloning_threads.discard(tid)

    def handle_stop(self, tid: int, signal_number: int, event: int) -> None:
        """Handles a stop that waitpid(2) has reported. Raises `ProcessLookupError` if the thread is dead by now."""
        self.threads.add(tid)
        self._cloning_threads.discard(tid)
        is_group_stop = event == ptrace.EVENT_STOP and signal_number != signal.SIGTRAP
        if event == ptrace.EVENT_EXEC:  # The other threads and the breakpoints went with the old program.
            self.threads.clear()
            ptrace.send_request(ptrace.DETACH, tid)
        elif is_group_stop and self.state is not TraceState.DETACHING:  # A detached thread stops again by itself.
            ptrace.send_request(ptrace.LISTEN, tid)
        elif event:
            self._resume(tid)
        elif signal_number == signal.SIGTRAP:
            self._handle_trap(tid)
        else:
            self._resume(tid, signal_number)

    def _handle_trap(self, tid: int) -> None:
        address = find_executed_breakpoint(tid)
        if address is None or (place := address - self.breakpoints.base_address) not in self.breakpoints.original_bytes:
            self._resume(tid, signal.SIGTRAP)
            return
        set_program_counter(tid, address)
        if place in self.breakpoints.armed:  # Otherwise the trap is late: the place was disarmed after it.
            self.breakpoints.disarm([place])
            if self._should_hold(place):
                self._held_thread = tid
                return
        self._resume(tid)

    def _resume(self, tid: int, signal_number: int = 0) -> None:
        with self.breakpoints.lock_memory():
            # The kernel reports an interruption ahead of a trap that came first. Such a thread stops again at once.
            if self.state is TraceState.DETACHING and not has_pending_trap(tid):
                ptrace.send_request(ptrace.DETACH, tid, signal_number)
                self.forget_thread(tid)
            else:
                ptrace.send_request(ptrace.CONT, tid, signal_number)
