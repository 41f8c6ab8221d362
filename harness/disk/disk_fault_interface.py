"""Defines how faults control the disks of real nodes: slow or failing syncs, power cuts, and crashes at exact calls.

To crash a node at an exact call, a fault sets a breakpoint, which the code calls a trap. The trap stops the node at a
chosen "crash point": a kind of file system call and a path pattern, such as `sync wal/*.wal` (`crash_points.py`).
"""

from __future__ import annotations

import enum
from collections.abc import Callable
from pathlib import PurePosixPath
from typing import Any, Protocol

import msgspec

from splitbrain.harness.disk.crash_point_coverage import parse_syscall_from_crash_point
from splitbrain.harness.util.msgspec_race_workaround import make_struct_decoding_thread_safe


class SyncFault(msgspec.Struct, frozen=True):
    """Describes how a fault delays or fails each sync of a node."""

    delay_seconds: float = 0.0
    error: int = 0  # If `error` is not 0, each sync fails with that errno(3) value.


@make_struct_decoding_thread_safe
class SyncCounts(msgspec.Struct, frozen=True):
    """Counts the syncs of a node since its first start."""

    requested: int = 0
    failed: int = 0
    delayed: int = 0
    waiting: int = 0  # The number of syncs that are being delayed right now.


@make_struct_decoding_thread_safe
class WriteCounts(msgspec.Struct, omit_defaults=True):
    """Counts the calls that wrote to a node's data folder, or needed space there, since `begin_write_errors`."""

    first_call: str = ""  # the first one that failed or was cut short, named as a crash point
    failed: int = 0
    short: int = 0
    failed_aio: int = 0  # of the failed ones
    missed_aio: int = 0  # writes that could not be failed
    undelivered_aio: int = 0  # writes that did not run, and whose errors the node has not collected
    later: int = 0  # since `end_write_errors`


class Ext4Safeguard(enum.StrEnum):
    """A reason why ext4 would probably have kept unsynced data that a simulated power cut has discarded."""

    REPLACED = "replaced"  # auto_da_alloc
    DIRECT_IO = "direct-io"
    WRITEBACK = "writeback"
    SINGLE_BLOCK = "single-block"


@make_struct_decoding_thread_safe
class PowerCutLosses(msgspec.Struct, frozen=True, omit_defaults=True):
    """Summarizes what a power cut has discarded, and what was out of its reach. Lists of paths may be incomplete."""

    damaged_file_count: int = msgspec.field(name="files")
    lost_block_count: int = msgspec.field(name="blocks")
    sync_count: int = msgspec.field(name="synced")  # syncs of files since the tracking started
    reverted_name_count: int = msgspec.field(name="names")  # paths whose creation, rename or removal was undone
    damaged_paths: list[str] = msgspec.field(name="paths")  # Files that still exist come first.
    has_recent_syncs: bool = False  # whether the node synced anything in its data folder after `prepare_power_cut`
    # Files that kept all their writes, because those with O_DSYNC could not be told from the others.
    mixed_paths: list[str] = []
    outside_paths: list[str] = []  # files that the node synced outside its data folder
    safeguards: dict[str, Ext4Safeguard] = {}  # by damaged path
    torn_paths: list[str] = []  # files that kept only a part of what was appended


@make_struct_decoding_thread_safe
class FileActivity(msgspec.Struct):
    """The renames and truncations of a node, named as crash points, and whether a power cut has torn a record."""

    calls: set[str] = set()  # of its current process
    earlier_calls: set[str] = set()
    was_torn: bool = False


class DiskObservations(msgspec.Struct):
    """What the interception has learned about a store during a run."""

    power_cuts: list[tuple[str, PowerCutLosses]] = []  # each with its node, whichever fault has caused it
    io_uring_nodes: list[str] = []  # the nodes that asked for io_uring, and were refused
    needs_io_uring: bool = False  # The store started only without the interception.
    refused_access: str | None = None  # why some calls could not be inspected


class TrapMode(enum.StrEnum):
    """Says whether a node is stopped before a chosen system call, is stopped after it, or gets an error from it."""

    # The chosen system call is blocked before it runs. All later calls on the node's files are blocked too.
    BEFORE = "before"
    # The chosen system call completes. The process is then stopped, so that it can be killed at that spot.
    AFTER = "after"
    FAIL = "fail"  # The call returns an error.


class TrapSpec(msgspec.Struct, frozen=True):
    """Describes a breakpoint (trap) on file system calls: at which calls it stops the node, and in which way."""

    # What to do at an intercepted system call that has no entry in `modes`, such as stopping the node before the call.
    # With None, those calls run normally.
    mode: TrapMode | None
    avoid: frozenset[str] = frozenset()
    only: str | None = None
    # If `pattern` is set, such as `sync wal/*.wal`, the node is paused or given an error only at matching system calls.
    pattern: str | None = None
    # `modes` maps system calls to actions, such as stopping the node before the call. A key can name certain files, as
    # in "sync wal/*.wal". A key without a path, such as "sync", covers all other files.
    modes: dict[str, TrapMode] = {}
    # Breakpoints on these system calls are ignored during the node's startup, which lasts until `Disks.end_startup` is
    # called.
    startup: frozenset[str] = frozenset()

    def mode_at(self, point: str) -> TrapMode | None:
        """Returns how the node is stopped at this file system call, or None if the call is to proceed normally."""
        if self.pattern is not None and not crash_point_matches_glob(point, self.pattern):
            return None
        if point in self.avoid or self.only not in {None, point}:
            return None
        return self.modes.get(point) or self.modes.get(parse_syscall_from_crash_point(point)) or self.mode


def crash_point_matches_glob(point: str, pattern: str) -> bool:
    """Returns whether a recorded file system call matches a pattern, which consists of a call name and a path glob.

    The glob has to match only the end of the path. For example, `sync member/wal/*-*.wal` matches the pattern `sync
    wal/*.wal`. (In recorded calls, the numbers in file names are replaced by `*`.)
    """
    kind, _, path = point.partition(" ")
    wanted_kind, _, glob = pattern.partition(" ")
    # The glob "." stands for the data folder itself. It has no parts, so `PurePath.match` would reject it.
    has_parts = bool(PurePosixPath(glob).parts)
    return point == pattern or (kind == wanted_kind and has_parts and PurePosixPath(path).match(glob))


@make_struct_decoding_thread_safe
class TrapState(msgspec.Struct, frozen=True):
    """Lists the file system calls that a node has made while being watched, and says at which call it was stopped."""

    fired_at: str | None
    # `seen` lists the distinct file system calls that the node has made, in order.
    seen: tuple[str, ...]
    # How many file system calls in a row the node has made that were already listed in `seen`.
    repeats: int = 0
    # `has_stopped` is used when a breakpoint stops the node just after a system call (`TrapMode.AFTER`). It becomes
    # True once that call has completed and the process has stopped.
    has_stopped: bool = False


class Disks(Protocol):
    """Controls the disks of all nodes of a run.

    The methods may be called from any thread. They raise `HostError` if they fail.
    """

    def collect_observations(self) -> DiskObservations:
        """Returns what was observed so far. This method raises no error."""
        ...

    def has_unseen_writes(self, node: str) -> bool:
        """Returns whether the node writes to a file with and without O_DSYNC, and its writes are not intercepted.

        They will be from its next start on.
        """
        ...

    def add_sync_fault(self, node: str, fault: SyncFault) -> None:
        """Applies a fault to the node's syncs, in addition to any faults that are active already."""
        ...

    def remove_sync_fault(self, node: str, fault: SyncFault) -> None:
        """Removes a fault that `add_sync_fault` has added. All delayed syncs continue at once.

        If the same fault was added several times, only one instance is removed.
        """
        ...

    def sync_counts(self, node: str) -> SyncCounts: ...

    def expect_write_errors(self, is_expected: Callable[[], bool]) -> None:
        """Intercepts the writes of each node that starts while `is_expected()`. That slows its sockets too."""
        ...

    def can_fail_writes(self, node: str) -> bool:
        """Returns whether write errors were expected when the node last started."""
        ...

    def begin_write_errors(self, node: str, error: int, delay_seconds: float) -> None:
        """Makes the node's writes fail with ENOSPC or EIO, each after the delay, as `write_errors.py` describes."""
        ...

    def end_write_errors(self, node: str) -> None:
        """Lets writes succeed again, and goes on counting them until `forget_write_errors`."""
        ...

    def forget_write_errors(self, node: str) -> None: ...

    def write_counts(self, node: str) -> WriteCounts: ...

    def take_activity(self, node: str) -> FileActivity:
        """Returns what has happened to the node's files since the last call."""
        ...

    def check_readable(self, node: str) -> None:
        """Raises `HostError` if the node's files cannot be read. A simulated power cut needs copies of them."""
        ...

    def start_tracking_syncs(self, node: str) -> None:
        """Treats the node's current data as durable, and from now on tracks which data the node syncs."""
        ...

    def prepare_power_cut(self, node: str) -> None:
        """Makes sure that the next simulated power cut will know exactly which data was synced.

        To simulate a power cut, the harness backs up files when they are synced, and later restores the backups. It
        normally postpones some backups, because they slow the node down. From this call until the power cut, it
        postpones none.
        """
        ...

    def cancel_power_cut(self, node: str) -> None:
        """Undoes `prepare_power_cut`, if the power has not been cut since."""
        ...

    def cut_power(
        self, node: str, seed: int, *, strict_names: bool = False, zero_tails: bool = False, torn_bytes: int = 0
    ) -> dict[str, Any]:
        """Simulates a power cut by discarding the unsynced data of a node that has exited.

        Returns a summary of the lost data: a `PowerCutLosses` as a dict. If `seed` is 0, all unsynced changes are lost.
        Any other seed keeps a random part of them. With `strict_names`, a file's creation, rename or removal is durable
        only after a sync of its directory. With `zero_tails`, a lost append may leave zeros at the end of its file.
        With `torn_bytes`, an append to synced data keeps that many bytes, but never all.
        """
        ...

    def intercept_writes(self, node: str, *, enabled: bool) -> None:
        """Turns the interception of plain write calls on or off, starting with the node's next start.

        Intercepting writes slows them down, but allows the node to be crashed at a write.
        """
        ...

    def arm_trap(self, node: str, trap: TrapSpec) -> None:
        """Sets a breakpoint (trap) that stops the node at the first file system call that `trap` describes.

        The node's calls are also recorded from now on. The breakpoint may be set before the node's first start.
        """
        ...

    def end_startup(self, node: str) -> None:
        """Marks the node as started. The system calls that were ignored during its startup can now trigger a crash."""
        ...

    def trap_state(self, node: str) -> TrapState: ...

    def close_trap(self, node: str) -> str | None:
        """Cancels the request to stop the node at a system call.

        If the node has already been stopped, returns the call at which that happened. Otherwise returns None.
        """
        ...

    def release_trap(self, node: str) -> None:
        """Lets the node's blocked system calls continue, and blocks no further calls."""
        ...

    def fail_trap(self, node: str) -> None:
        """Returns an I/O error from the node's blocked system call, and lets the node continue.

        This works only if the call was blocked before it ran (`TrapMode.BEFORE`). No further calls are blocked.
        """
        ...

    def disarm_trap(self, node: str) -> None:
        """Lets the node's blocked system calls continue, and stops recording its calls."""
        ...
