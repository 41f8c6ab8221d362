"""The protocol through which faults control the disks of real nodes: slow or failing syncs, power cuts, crash traps.

A crash point is a kind of file system call together with a path pattern, such as `sync wal/*.wal` (`file_syscalls.py`).
A trap stops a node when the node reaches a chosen crash point.
"""

from __future__ import annotations

import enum
from pathlib import PurePosixPath
from typing import Any, Protocol

import msgspec

from splitbrain.harness.disk.crash_coverage import call_kind_of_point


class SyncFault(msgspec.Struct, frozen=True):
    """Describes how a fault delays or fails each sync of a node."""

    delay_seconds: float = 0.0
    error: int = 0  # If `error` is not 0, each sync fails with that errno(3) value.


class SyncCounts(msgspec.Struct, frozen=True):
    """Counts the syncs of a node since its first start."""

    requested: int = 0
    failed: int = 0
    delayed: int = 0
    waiting: int = 0  # Unlike the other counts, `waiting` covers only the syncs that are being delayed right now.


class TrapMode(enum.StrEnum):
    """Says what happens to the system call at which a trap fires."""

    BEFORE = "before"  # The call is blocked, and so are all later calls on the node's files.
    AFTER = "after"  # The call is executed, and then the process stops.
    FAIL = "fail"  # The call returns an error.


class TrapSpec(msgspec.Struct, frozen=True):
    """Says at which crash points a trap fires, and in which mode."""

    mode: TrapMode | None  # `mode` applies to all points that `modes` does not cover. None lets those points pass.
    avoid: frozenset[str] = frozenset()
    only: str | None = None
    pattern: str | None = None  # Users' tests select crash points with a glob; see `point_matches_pattern`.
    modes: dict[str, TrapMode] = {}  # Each key is a crash point or a kind of call.
    startup: frozenset[str] = frozenset()  # The trap ignores the `startup` points until `Disks.end_startup`.

    def mode_at(self, point: str) -> TrapMode | None:
        """Returns the mode in which the trap fires at a crash point, or None if the trap lets the point pass."""
        if self.pattern is not None and not point_matches_pattern(point, self.pattern):
            return None
        if point in self.avoid or self.only not in {None, point}:
            return None
        return self.modes.get(point) or self.modes.get(call_kind_of_point(point)) or self.mode


def point_matches_pattern(point: str, pattern: str) -> bool:
    """Returns whether the kinds of call are equal, and the end of the point's path matches the pattern's glob.

    For example, the pattern `sync wal/*.wal` matches the point `sync member/wal/*-*.wal`.
    """
    kind, _, path = point.partition(" ")
    wanted_kind, _, glob = pattern.partition(" ")
    # The glob "." stands for the data folder itself. It has no parts, so `PurePath.match` would reject it.
    has_parts = bool(PurePosixPath(glob).parts)
    return point == pattern or (kind == wanted_kind and has_parts and PurePosixPath(path).match(glob))


class TrapState(msgspec.Struct, frozen=True):
    """Reports what has happened at a node's trap since it was armed."""

    fired_at: str | None
    seen: tuple[str, ...]  # `seen` lists the distinct crash points that the node has passed, in order.
    repeats: int = 0  # `repeats` counts the calls since the node last reached a new crash point.
    has_stopped: bool = False  # `has_stopped` becomes true once a trap in the mode AFTER has stopped the process.


class Disks(Protocol):
    """Controls the disks of all nodes of a run. Methods may be called from any thread, and raise `HostError`."""

    def add_sync_fault(self, node: str, fault: SyncFault) -> None:
        """Applies a fault to the node's syncs, in addition to any faults that are active already."""
        ...

    def remove_sync_fault(self, node: str, fault: SyncFault) -> None:
        """Undoes one call of `add_sync_fault` with an equal fault. All delayed syncs continue at once."""
        ...

    def sync_counts(self, node: str) -> SyncCounts: ...

    def check_readable(self, node: str) -> None:
        """Raises `HostError` unless the node's files can be copied, which a power cut requires."""
        ...

    def start_tracking_syncs(self, node: str) -> None:
        """Treats the node's current data as durable, and from now on tracks which data the node syncs."""
        ...

    def prepare_power_cut(self, node: str) -> None:
        """Copies each synced file at every sync until the power cut, even if that slows the node down."""
        ...

    def cancel_power_cut(self, node: str) -> None:
        """Undoes `prepare_power_cut`, if the power has not been cut since."""
        ...

    def cut_power(self, node: str, seed: int, *, strict_names: bool = False) -> dict[str, Any]:
        """Discards the unsynced data of a node that has exited, and returns the fields of `PowerCutLosses`.

        `seed` chooses which unsynced changes survive anyway; with 0, none does. With `strict_names`, a file's creation,
        rename or removal counts as synced only after a sync of its directory.
        """
        ...

    def intercept_writes(self, node: str, *, enabled: bool) -> None:
        """Sets whether plain writes are crash points from the node's next start on. That slows down every write."""
        ...

    def arm_trap(self, node: str, trap: TrapSpec) -> None:
        """Starts to record the node's crash points, and stops the node at the first one that matches.

        A trap may be armed before the node's first start.
        """
        ...

    def end_startup(self, node: str) -> None:
        """Makes the trap treat its `startup` points like all other points from now on."""
        ...

    def trap_state(self, node: str) -> TrapState: ...

    def close_trap(self, node: str) -> str | None:
        """Keeps the trap from firing from now on, and returns the point at which it has fired, if any."""
        ...

    def release_trap(self, node: str) -> None:
        """Closes the trap, and lets the calls that it has blocked continue."""
        ...

    def fail_trap(self, node: str) -> None:
        """Fails the call that a trap in the mode BEFORE has blocked at its point, and releases the trap."""
        ...

    def disarm_trap(self, node: str) -> None:
        """Releases the trap, and stops recording crash points."""
        ...
