"""Stops a node at a chosen file system call, such as the sync of its log, so that it can be crashed exactly there.

This code runs in the disk daemon, which receives the node's intercepted system calls.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from pathlib import Path

from splitbrain.harness.disk.crash_points import CrashPointNamer
from splitbrain.harness.disk.disk_fault_interface import TrapMode, TrapSpec, TrapState
from splitbrain.harness.process.seccomp import SeccompListener, SystemCall, sigstop_after_syscall

# The system calls for which an injected error is ENOSPC, as on a full disk. For all other calls, it is EIO.
CALL_KINDS_THAT_NEED_SPACE = ("create", "allocate", "write")


class CrashTrap:
    """A breakpoint that stops a node at a chosen file system call, or makes that call fail.

    The breakpoint is active from `arm` until `disarm`, even if the node restarts. It triggers at most once.
    """

    def __init__(self, namer: CrashPointNamer, pass_call: Callable[[SeccompListener, SystemCall], None]) -> None:
        """Creates an inactive breakpoint. `pass_call` is called for each system call that may proceed normally."""
        self._namer = namer
        self._pass_call = pass_call
        self._spec: TrapSpec | None = None
        self._can_fire = False
        self._ignored_points: frozenset[str] = frozenset()
        # The distinct file system calls that the node has made. The dict is used as an ordered set.
        self._seen_points: dict[str, None] = {}
        self._calls_since_new_point = 0
        self._fired_at: str | None = None
        # Identifies the stopped process by its seccomp listener. If the node is killed and restarted, the new process
        # has a different listener, so its system calls are not blocked.
        self._fired_listener: SeccompListener | None = None
        self._stopping_thread_id: int | None = None
        self._blocked_calls: list[tuple[SeccompListener, SystemCall]] = []

    def arm(self, spec: TrapSpec) -> None:
        self.disarm()
        self._spec = spec
        self._can_fire = True
        self._ignored_points = spec.startup

    def end_startup(self) -> None:
        self._ignored_points = frozenset()

    def current_state(self) -> TrapState:
        has_stopped = self._stopping_thread_id is not None and _is_thread_stopped_or_gone(self._stopping_thread_id)
        return TrapState(self._fired_at, tuple(self._seen_points), self._calls_since_new_point, has_stopped)

    def prevent_firing(self) -> str | None:
        """Disables the breakpoint. Returns the system call that triggered the breakpoint, or None if none did."""
        self._can_fire = False
        return self._fired_at

    def release_blocked_calls(self) -> None:
        """Lets the blocked system calls continue. Later calls are still recorded, but are no longer blocked."""
        self.prevent_firing()
        self._fired_listener = None
        blocked_calls, self._blocked_calls = self._blocked_calls, []
        for listener, call in blocked_calls:
            self._pass_call(listener, call)

    def fail_blocked_call(self) -> None:
        """Makes the system call at the breakpoint fail with an I/O error, and lets the other blocked calls continue."""
        if self._blocked_calls and self._fired_at is not None:
            listener, call = self._blocked_calls.pop(0)
            self._fire_at_call(TrapMode.FAIL, self._fired_at, listener, call)
        self.release_blocked_calls()

    def disarm(self) -> None:
        self.release_blocked_calls()
        self._spec = None
        self._fired_at = None
        self._seen_points = {}
        self._calls_since_new_point = 0
        self._stopping_thread_id = None

    def drop_calls_of_listener(self, listener: SeccompListener) -> None:
        """Drops the blocked calls of a process that has exited."""
        self._blocked_calls = [(owner, call) for owner, call in self._blocked_calls if owner is not listener]

    def handle_syscall(self, listener: SeccompListener, call: SystemCall) -> None:
        """Records an intercepted file system call, and then lets it continue, blocks it or fails it."""
        spec = self._spec
        point = self._namer.crash_point_of_call(listener, call) if spec else None
        if spec is None or point is None or (point in self._ignored_points and not self._blocked_calls):
            self._pass_call(listener, call)
            return
        if point in self._seen_points:
            self._calls_since_new_point += 1
        else:
            self._seen_points[point] = None
            self._calls_since_new_point = 0
        if self._can_fire and (mode := spec.mode_at(point)):
            self._can_fire = False
            self._fired_at = point
            self._fired_listener = listener
            self._fire_at_call(mode, point, listener, call)
        elif self._fired_listener is listener and self._blocked_calls:
            # One thread of the node is already blocked at the breakpoint. The calls of its other threads are blocked
            # too, so that they cannot change any files in the meantime.
            self._blocked_calls.append((listener, call))
        else:
            self._pass_call(listener, call)

    def _fire_at_call(self, mode: TrapMode, point: str, listener: SeccompListener, call: SystemCall) -> None:
        match mode:
            case TrapMode.BEFORE:
                self._blocked_calls.append((listener, call))
            case TrapMode.AFTER:
                sigstop_after_syscall(call)
                self._stopping_thread_id = call.thread_id
                self._pass_call(listener, call)
            case TrapMode.FAIL:
                listener.fail_call(call, errno.ENOSPC if point.startswith(CALL_KINDS_THAT_NEED_SPACE) else errno.EIO)


def _is_thread_stopped_or_gone(thread_id: int) -> bool:
    """A stopped thread has the state `t` if it is traced, as native nodes are for their crash stacks."""
    try:
        return Path(f"/proc/{thread_id}/stat").read_bytes().rpartition(b") ")[2].startswith((b"T", b"t"))
    except (FileNotFoundError, ProcessLookupError):
        return True
