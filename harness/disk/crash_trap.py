"""Stops a node at a crash point. This runs in the process that answers the node's intercepted system calls."""

from __future__ import annotations

import errno
from collections.abc import Callable
from pathlib import Path

from splitbrain.harness.disk.file_syscalls import CrashPointNamer
from splitbrain.harness.disk.interface import TrapMode, TrapSpec, TrapState
from splitbrain.harness.process.seccomp import SeccompListener, SystemCall, stop_after_call


class CrashTrap:
    """Watches the calls of one node from `arm` until `disarm`, also across restarts, and fires at most once."""

    def __init__(self, data: Path, proceed: Callable[[SeccompListener, SystemCall], None]) -> None:
        """`proceed` handles a call in the normal way."""
        self._namer = CrashPointNamer(data)
        self._proceed = proceed
        self._trap: TrapSpec | None = None
        self._is_open = False  # whether the trap can still fire
        self._ignored: frozenset[str] = frozenset()
        self._seen: dict[str, None] = {}  # an ordered set
        self._repeats = 0
        self._fired_at: str | None = None
        self._fired_in: SeccompListener | None = None  # belongs to the process in which the trap fired
        self._stopping_thread: int | None = None
        self._held: list[tuple[SeccompListener, SystemCall]] = []

    def arm(self, trap: TrapSpec) -> None:
        self.disarm()
        self._trap, self._is_open, self._ignored = trap, True, trap.startup

    def end_startup(self) -> None:
        self._ignored = frozenset()

    def state(self) -> TrapState:
        has_stopped = self._stopping_thread is not None and _has_stopped(self._stopping_thread)
        return TrapState(self._fired_at, tuple(self._seen), self._repeats, has_stopped)

    def close(self) -> str | None:
        """Keeps the trap from firing from now on, and returns the point at which it has fired, if any."""
        self._is_open = False
        return self._fired_at

    def release(self) -> None:
        """Lets the held calls continue. Points are still recorded afterwards."""
        self.close()
        self._fired_in = None
        held, self._held = self._held, []
        for listener, call in held:
            self._proceed(listener, call)

    def fail(self) -> None:
        """Fails the call that is held at the point, and lets the later ones continue."""
        if self._held and self._fired_at is not None:
            listener, call = self._held.pop(0)
            self._fire(TrapMode.FAIL, self._fired_at, listener, call)
        self.release()

    def disarm(self) -> None:
        self.release()
        self._trap, self._fired_at, self._seen, self._repeats = None, None, {}, 0
        self._stopping_thread = None

    def forget(self, listener: SeccompListener) -> None:
        """Drops the held calls of a process that has exited."""
        self._held = [(owner, call) for owner, call in self._held if owner is not listener]

    def handle(self, listener: SeccompListener, call: SystemCall) -> None:
        """Lets a call proceed, holds it or fails it."""
        trap = self._trap
        point = self._namer.name(listener, call) if trap else None
        if trap is None or point is None or (point in self._ignored and not self._held):
            self._proceed(listener, call)
            return
        self._repeats = self._repeats + 1 if point in self._seen else 0
        self._seen[point] = None
        if self._is_open and (mode := trap.mode_at(point)):
            self._is_open, self._fired_at, self._fired_in = False, point, listener
            self._fire(mode, point, listener, call)
        elif self._fired_in is listener and self._held:
            self._held.append((listener, call))  # otherwise other threads would move the files past the point
        else:
            self._proceed(listener, call)

    def _fire(self, mode: TrapMode, point: str, listener: SeccompListener, call: SystemCall) -> None:
        match mode:
            case TrapMode.BEFORE:
                self._held.append((listener, call))
            case TrapMode.AFTER:
                stop_after_call(call)
                self._stopping_thread = call.thread
                self._proceed(listener, call)
            case TrapMode.FAIL:
                listener.refuse(call, errno.ENOSPC if point.startswith(("create", "allocate", "write")) else errno.EIO)


def _has_stopped(thread: int) -> bool:
    try:
        return Path(f"/proc/{thread}/stat").read_bytes().rpartition(b") ")[2].startswith(b"T")
    except (FileNotFoundError, ProcessLookupError):
        return True
