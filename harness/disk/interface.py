"""What nodes sync to their disks, under control: a sync can take longer, fail, or be all that is left after a power cut."""

from __future__ import annotations

import enum
from pathlib import PurePosixPath
from typing import Any, Protocol

import msgspec

from splitbrain.harness.disk.crash_coverage import call_kind_of_point


class SyncFault(msgspec.Struct, frozen=True):
    """How the syncs of a node go from now on."""

    delay_seconds: float = 0.0  # so much longer
    error: int = 0  # of errno(3), with which they fail; 0: they do not


class SyncCounts(msgspec.Struct, frozen=True):
    """What became of a node's syncs since it was first started."""

    requested: int = 0
    failed: int = 0
    delayed: int = 0
    waiting: int = 0  # now


class TrapMode(enum.StrEnum):
    """What happens to the call at which a trap fires."""

    BEFORE = "before"  # the call is held, and so are all later ones on the node's files
    AFTER = "after"  # the call is executed, and then the process stops
    FAIL = "fail"  # the call fails


class TrapSpec(msgspec.Struct, frozen=True):
    """Says at which crash point a node is to be stopped, and how."""

    mode: TrapMode | None  # at the points that `modes` does not name; None: they pass
    avoid: frozenset[str] = frozenset()
    only: str | None = None
    pattern: str | None = None  # as tests name points; see `fits_pattern`
    modes: dict[str, TrapMode] = {}  # by point, or by kind of call
    startup: frozenset[str] = frozenset()  # points that are neither trapped nor recorded before `end_startup`

    def mode_at(self, point: str) -> TrapMode | None:
        """Returns what happens at a point, or None if the trap lets it pass."""
        if self.pattern is not None and not point_matches_pattern(point, self.pattern):
            return None
        if point in self.avoid or self.only not in {None, point}:
            return None
        return self.modes.get(point) or self.modes.get(call_kind_of_point(point)) or self.mode


def point_matches_pattern(point: str, pattern: str) -> bool:
    """Returns whether the kinds of call are equal, and the end of the point's path matches the pattern's glob.

    For example, `sync wal/*.wal` fits the point `sync member/wal/*-*.wal`.
    """
    kind, _, path = point.partition(" ")
    wanted_kind, _, glob = pattern.partition(" ")
    has_parts = bool(PurePosixPath(glob).parts)  # "." has none; it stands for the data folder itself
    return point == pattern or (kind == wanted_kind and has_parts and PurePosixPath(path).match(glob))


class TrapState(msgspec.Struct, frozen=True):
    fired_at: str | None
    seen: tuple[str, ...]  # the crash points that the node has passed since the trap was armed, in order
    repeats: int = 0  # the number of calls since the last point that was new
    has_stopped: bool = False  # whether the call at which a trap fired in the mode AFTER has returned


class Disks(Protocol):
    """The disks of all nodes of a run. Methods may be called from any thread and raise `HostError`."""

    def add_sync_fault(self, node: str, manner: SyncFault) -> None:
        """From now on the node's syncs go like this as well."""
        ...

    def remove_sync_fault(self, node: str, manner: SyncFault) -> None:
        """Ends one `begin` of the same manner; syncs that still wait go on at once."""
        ...

    def sync_counts(self, node: str) -> SyncCounts:
        """What became of its syncs until now."""
        ...

    def check_readable(self, node: str) -> None:
        """Raises `HostError` unless the node's files can be copied, which a power cut needs."""
        ...

    def start_tracking_syncs(self, node: str) -> None:
        """All that the node has now counts as synced, and from now on it is known what it syncs."""
        ...

    def prepare_power_cut(self, node: str) -> None:
        """Its power is about to be cut: until then each sync is followed at once, however long that takes."""
        ...

    def cancel_power_cut(self, node: str) -> None:
        """Undoes `expect_cut`, if the power has not been cut since."""
        ...

    def cut_power(self, node: str, seed: int, *, strict_names: bool = False) -> dict[str, Any]:
        """Takes from its disk what was not synced, and says how much that was; the node must have ended.

        `seed` decides what of it survives; 0: nothing. With `strict_names`, a file's creation, rename or removal counts
        as synced only after a sync of its directory.
        """
        ...

    def intercept_writes(self, node: str, *, enabled: bool) -> None:
        """Says whether plain writes are crash points from the node's next start on. Every write is slower then."""
        ...

    def arm_trap(self, node: str, trap: TrapSpec) -> None:
        """Starts to record the node's crash points, and stops the node at the first one that matches.

        A trap may be armed before the node's first start.
        """
        ...

    def end_startup(self, node: str) -> None:
        """From now on, the trap treats its `startup` points like all others."""
        ...

    def trap_state(self, node: str) -> TrapState: ...

    def close_trap(self, node: str) -> str | None:
        """Keeps the trap from firing from now on, and returns the point at which it has fired, if any."""
        ...

    def release_trap(self, node: str) -> None:
        """Closes the trap and lets the calls that it holds continue."""
        ...

    def fail_trap(self, node: str) -> None:
        """Fails the call that a `BEFORE` trap holds at its point, and releases the trap."""
        ...

    def disarm_trap(self, node: str) -> None:
        """Releases the trap and stops recording."""
        ...
