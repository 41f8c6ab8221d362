"""Keeps a copy of one file as of its last sync, and decides which unsynced changes survive a power cut.

The store has to wait while the file is copied. So if the file is synced very often, most syncs only mark the copy as
out of date. A copy with this mark is always refreshed before a power cut is simulated, so synced data is never lost.

Such a late copy may also include data that was never synced. This is harmless, because a real disk may save data
without a sync too.
"""

from __future__ import annotations

import math
import os
import time
from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import NamedTuple

from splitbrain.harness.disk.disk_fault_interface import Ext4Safeguard
from splitbrain.harness.disk.durable_directory_entries import inode_from_stat_result
from splitbrain.harness.disk.extent_edits import ExtentEdit
from splitbrain.harness.disk.sparse_files import (
    BLOCK_BYTES,
    END_OF_FILE,
    copy_byte_range,
    copy_sparse_file,
    iter_data_block_offsets,
    iter_data_ranges,
    open_or_create_file,
    replace_byte_range,
)
from splitbrain.harness.disk.syscall_arguments import iter_flags_of_writers
from splitbrain.harness.disk.truncation_probe import TruncationProbe

# To simulate power cuts, the harness backs up a file when the store syncs it. The store is blocked in the meantime, so
# the backups of one file may take at most this fraction of the wall-clock time.
MAX_COPY_TIME_FRACTION = 0.01
# To simulate power cuts, the harness backs up a file when the store syncs it. A backup at every sync would slow the
# store down too much, so the backups of one file are on average at least this far apart.
MIN_COPY_INTERVAL_SECONDS = 0.25
# A file is backed up when the store syncs it, but a token bucket limits how often. This is the size of the bucket. An
# idle file earns up to this many seconds of credit, so each of its next few syncs can get a backup right away.
COPY_BURST_SECONDS = 2.0
# Backing up a file during a rapid series of syncs is of little use, because the next sync makes the backup out of date.
# So once a backup has been postponed, the next one waits until there is a gap of this length between syncs.
MIN_SYNC_PAUSE_SECONDS = 0.1
CHANGE_SURVIVAL_PROBABILITY = 0.5
# By default, Linux writes back data that has been dirty for 30 seconds, and looks for such data every 5 seconds.
WRITEBACK_SECONDS = 35


class Resize(NamedTuple):
    """A change that the journal makes durable: of a file's size by truncate(2), fallocate(2) or O_TRUNC, or an edit."""

    size: int  # For an edit, up to here the file's blocks stay in their places.
    thread_id: int
    previous_state: tuple[int, int]  # the file's ctime and size, which stay the same if the call fails
    edit: ExtentEdit | None = None

    @property
    def is_shift(self) -> bool:
        return self.edit is not None and self.edit.is_shift


class DurableFile:
    """Keeps a copy of one file as of its last sync. The copy does not exist before the file's first sync."""

    def __init__(self, path: str | Path, copies_folder: Path) -> None:
        """Opens the file. Raises `OSError` if the file cannot be opened."""
        # The file stays open, so that the file system cannot reuse its inode number if the store removes the file.
        self.fd = os.open(path, os.O_RDONLY)
        self.inode = inode_from_stat_result(os.fstat(self.fd))
        self.copy_path = copies_folder / f"{self.inode[0]}-{self.inode[1]}"
        self.has_deferred_sync = False
        # The file was opened with O_DSYNC, and the node's writes are not intercepted.
        self.are_all_writes_synchronous = False
        self.has_plain_writer = False  # Besides, it was opened for writing without O_DSYNC.
        self.is_preallocated = False
        self.is_being_linked = False
        self.is_torn = False  # A power cut has kept only a part of what was appended.
        self.uses_direct_io = False
        self.replaces_old_content = False  # It was emptied and closed, or renamed over a file, since its last sync.
        # The byte range of each thread's synchronous write that may still be running.
        self._running_writes: dict[int, tuple[int, int]] = {}
        # The completion of an AIO request cannot be seen, so these ranges are copied at the power cut.
        self._aio_ranges: set[tuple[int, int]] = set()
        self._committed_resizes: list[Resize] = []
        self._uncommitted_resizes: list[Resize] = []
        # A truncation or a shift that has failed, or not run yet.
        self._pending_resize: tuple[Resize, TruncationProbe] | None = None
        self._copied_mtime_ns: int | None = None
        self._is_copy_exact = False  # The copy was made at a sync, and not later.
        self._next_copy_time = -math.inf

    def record_sync(self, *, copy_now: bool) -> None:
        """Records a sync by copying the file.

        If the file is synced very often, the copy is postponed unless `copy_now` is true.

        Raises `OSError` if the copy fails.
        """
        # Mark the file's backup as out of date before updating it. If the update fails, it is then retried before the
        # next power cut.
        self.has_deferred_sync = True
        if copy_now or not self.try_defer_sync():
            self.update_copy()
            self._is_copy_exact = True

    def try_defer_sync(self) -> bool:
        """Notes that the file was synced, but postpones the slow work of saving a copy of its content.

        Returns False, and does nothing, if it is time to save a new copy.
        """
        now = time.monotonic()
        if now >= self._next_copy_time:
            return False
        self.has_deferred_sync = True
        self._next_copy_time = max(self._next_copy_time, now + MIN_SYNC_PAUSE_SECONDS)
        return True

    def update_copy(self) -> None:
        """Saves a copy of the file, so that its current content survives a simulated power cut.

        Raises `OSError` if the copy fails.
        """
        start_time = time.monotonic()
        may_shift = self._has_pending_shift or any(resize.is_shift for resize in self._uncommitted_resizes)
        state = self._read_state()
        self._confirm_pending_resize()
        self._copied_mtime_ns = os.fstat(self.fd).st_mtime_ns
        copy_sparse_file(self.fd, self.copy_path)
        # A shift that another thread has made meanwhile may be in only a part of the copy.
        self.has_deferred_sync = may_shift and self._read_state() != state
        self.replaces_old_content = False
        self._is_copy_exact = False
        self._committed_resizes.clear()
        if not self._has_pending_shift:
            self._confirm_pending_resize()
        self._uncommitted_resizes.clear()
        interval_seconds = max(MIN_COPY_INTERVAL_SECONDS, (time.monotonic() - start_time) / MAX_COPY_TIME_FRACTION)
        allowance_start_time = min(start_time, max(self._next_copy_time, start_time - COPY_BURST_SECONDS))
        self._next_copy_time = allowance_start_time + interval_seconds

    @property
    def has_unsynced_writes(self) -> bool:
        """Returns whether the file was written to since its last sync, as far as its mtime shows."""
        status = os.fstat(self.fd)
        return bool(status.st_size) and not self.has_deferred_sync and status.st_mtime_ns != self._copied_mtime_ns

    def may_hide_plain_writes(self) -> bool:
        """Returns whether a power cut would keep writes only because it cannot tell them from those with O_DSYNC."""
        if not (self.are_all_writes_synchronous and self.has_plain_writer):
            return False
        size = os.fstat(self.fd).st_size
        with open_or_create_file(self.copy_path) as copy_fd:
            # The mtime is too coarse to show a write that came right after a sync.
            return size > os.fstat(copy_fd).st_size or self._copy_surviving_overwrites(copy_fd, size, None) > 0

    def is_plain_overwrite(self, start: int, end: int) -> bool:
        """Returns whether a range can be synced without a change to the file's size or extents on the disk."""
        self._confirm_pending_resize()
        # Preallocated extents change when they are first written to, but SEEK_DATA does not reliably show that.
        if self.has_deferred_sync or not self._is_copy_exact or self._uncommitted_resizes or self.is_preallocated:
            return False
        with open_or_create_file(self.copy_path) as copy_fd:
            if end == END_OF_FILE and os.fstat(copy_fd).st_size != os.fstat(self.fd).st_size:
                return False
            return list(iter_data_ranges(copy_fd, start, end)) == list(iter_data_ranges(self.fd, start, end))

    def record_range_sync(self, start: int, end: int) -> None:
        """Makes the current content of the blocks in a byte range durable."""
        if self.replaces_old_content:
            self.update_copy()  # The content from before a forgotten truncation must not come back around the range.
        size = os.fstat(self.fd).st_size
        start, end = start - start % BLOCK_BYTES, min(size, end + -end % BLOCK_BYTES)
        self.commit_resizes()
        with open_or_create_file(self.copy_path) as copy_fd:
            self._apply_resizes(copy_fd)
            synced_size = os.fstat(copy_fd).st_size
            if synced_size > size:
                os.ftruncate(copy_fd, size)
            if start < end:
                if synced_size < end:
                    os.ftruncate(copy_fd, end)
                replace_byte_range(self.fd, copy_fd, start, end)
        self._is_copy_exact = True

    def begin_sync_write(self, thread_id: int | None, start: int, end: int, *, uses_position: bool) -> None:
        """Records a synchronous write that is about to run. An AIO request has no `thread_id`."""
        if thread_id is None:
            self._aio_ranges.add((start, end))
            return
        self._running_writes[thread_id] = start, end
        if uses_position and len(self._running_writes) > 1:
            # The threads may share the file position, so each write may push the others back.
            self._running_writes = {other: (first, END_OF_FILE) for other, (first, _) in self._running_writes.items()}

    def end_sync_write(self, thread_id: int) -> None:
        if byte_range := self._running_writes.pop(thread_id, None):
            self.record_range_sync(*byte_range)

    def record_resize(self, size: int, thread_id: int) -> None:
        """Records that a thread is about to set the file's size."""
        self._confirm_pending_resize()
        status = os.fstat(self.fd)
        resize = Resize(size, thread_id, (status.st_ctime_ns, status.st_size))
        if size < status.st_size:
            self._give_up_pending_resize()
            self._pending_resize = resize, TruncationProbe(self.fd, status.st_size, size)
        elif size > status.st_size or self.has_unsynced_writes:
            self._uncommitted_resizes.append(resize)

    def record_edit(self, edit: ExtentEdit, thread_id: int) -> None:
        """Records that a thread is about to make an edit that the file system accepts."""
        self._confirm_pending_resize()
        state = self._read_state()
        if not edit.is_shift:
            self._uncommitted_resizes.append(Resize(END_OF_FILE, thread_id, state, edit))
            return
        self._give_up_pending_resize()
        self._sync_running_writes()  # Afterwards, their data is at other offsets.
        # A signal can restart the call, and unlike zeroing, a shift must not be repeated. The probe sees it, since it
        # discards the pages that it moves.
        self._pending_resize = Resize(edit.offset, thread_id, state, edit), TruncationProbe(self.fd, state[1], 0)

    def _read_state(self) -> tuple[int, int]:
        status = os.fstat(self.fd)
        return status.st_ctime_ns, status.st_size

    @property
    def _has_pending_shift(self) -> bool:
        return self._pending_resize is not None and self._pending_resize[0].is_shift

    def _give_up_pending_resize(self) -> None:
        """Not every file system shows a shift to the probe. So after one that was not seen, the whole file is kept."""
        if self._has_pending_shift:
            self.update_copy()
        self._pending_resize = None

    def _confirm_pending_resize(self) -> None:
        if self._pending_resize:
            resize, probe = self._pending_resize
            if probe.has_truncated():
                self._uncommitted_resizes.append(resize)
                self._pending_resize = None

    def _sync_running_writes(self) -> None:
        for byte_range in (*self._running_writes.values(), *self._aio_ranges):
            self.record_range_sync(*byte_range)

    def commit_resizes(self) -> None:
        """Makes the recorded sizes durable, but not the data that was written in between."""
        self._confirm_pending_resize()
        if self._uncommitted_resizes:
            state = self._read_state()
            self._committed_resizes += [
                resize for resize in self._uncommitted_resizes if resize.edit or resize.previous_state != state
            ]
            self._uncommitted_resizes.clear()

    def forget_closed_truncation(self) -> None:
        """Keeps a power cut from emptying a file that was emptied, rewritten and closed. ext4 flushes such a file.

        The new content still counts as unsynced.
        """
        self._confirm_pending_resize()
        resizes = self._uncommitted_resizes or self._committed_resizes
        if not resizes or resizes[-1].size or resizes[-1].edit or not os.fstat(self.fd).st_size:
            return
        if not any(iter_flags_of_writers(resizes[-1].thread_id, self.inode)):
            self.replaces_old_content = True
            self._committed_resizes.clear()
            self._uncommitted_resizes.clear()

    def _apply_resizes(self, copy_fd: int) -> None:
        earlier_sizes = [resize.previous_state[1] for resize in self._committed_resizes + self._uncommitted_resizes]
        largest_size = max([os.fstat(self.fd).st_size, *earlier_sizes])
        for resize in self._committed_resizes:
            if resize.edit:
                resize.edit.apply(copy_fd)
            elif resize.size <= largest_size:  # Otherwise the call has failed, as with ENOSPC.
                os.ftruncate(copy_fd, resize.size)
        self._committed_resizes.clear()

    def find_ext4_safeguard(self) -> Ext4Safeguard | None:
        """Returns why ext4 would probably not have shown the damage that `apply_power_cut_to_copy` has done."""
        status = os.fstat(self.fd)
        if self.replaces_old_content:
            return Ext4Safeguard.REPLACED
        if self.uses_direct_io:
            return Ext4Safeguard.DIRECT_IO
        if time.time() - status.st_ctime > WRITEBACK_SECONDS:
            return Ext4Safeguard.WRITEBACK
        if self._copied_mtime_ns is None and 0 < self.copy_path.stat().st_size < status.st_size <= BLOCK_BYTES:
            return Ext4Safeguard.SINGLE_BLOCK
        return None

    def apply_power_cut_to_copy(self, rng: Random | None, *, zero_tails: bool, torn_bytes: int = 0) -> int:
        """Simulates a power cut on the file's backup, and returns the number of blocks that were lost.

        Afterwards, the backup holds the data that survives. That always includes synced data and synchronous writes. If
        `rng` is given, it also includes a random part of the unsynced data.
        """
        self._confirm_pending_resize()
        self._give_up_pending_resize()
        if self.has_deferred_sync or self.are_all_writes_synchronous:
            self.update_copy()
        self._sync_running_writes()
        with open_or_create_file(self.copy_path) as copy_fd:
            self._apply_resizes(copy_fd)
            synced_size = os.fstat(copy_fd).st_size
            current_size = os.fstat(self.fd).st_size
            if self._uncommitted_resizes:
                # The file keeps its old size and blocks. What was written behind a truncation is in other blocks.
                common_size = min(synced_size, current_size, *(resize.size for resize in self._uncommitted_resizes))
                lost_blocks = sum(1 for _ in iter_data_block_offsets(self.fd, common_size, current_size))
                edits = [resize.edit for resize in self._uncommitted_resizes if resize.edit]
                return max(1, lost_blocks) + self._copy_surviving_overwrites(copy_fd, common_size, rng, edits)
            lost_blocks = self._copy_surviving_overwrites(copy_fd, min(synced_size, current_size), rng)
            if current_size > synced_size:
                lost_blocks += self._copy_surviving_appends(copy_fd, synced_size, current_size, rng, torn_bytes)
                if zero_tails and not _does_change_survive(rng):
                    # ext4 journals the new size ahead of the data, as far as the file's last block reaches.
                    size = os.fstat(copy_fd).st_size
                    os.ftruncate(copy_fd, min(size + -size % BLOCK_BYTES, current_size))
            elif current_size < synced_size:
                if _does_change_survive(rng):
                    os.ftruncate(copy_fd, current_size)
                else:
                    lost_blocks += 1
        return lost_blocks

    def _copy_surviving_overwrites(
        self, copy_fd: int, common_size: int, rng: Random | None, lost_edits: Sequence[ExtentEdit] = ()
    ) -> int:
        """Decides for each block that was overwritten since the last sync whether its new content survives a power cut.

        Surviving blocks are written to `copy_fd`. Returns the number of blocks that keep their old content.
        """
        lost_blocks = 0
        for offset in iter_data_block_offsets(self.fd, 0, common_size):
            length = min(BLOCK_BYTES, common_size - offset)
            current_data = os.pread(self.fd, length, offset)
            if current_data == os.pread(copy_fd, length, offset):
                continue
            # The blocks that a lost edit has replaced are back, whatever was written to the new ones.
            is_replaced = any(edit.offset <= offset and offset + length <= edit.end for edit in lost_edits)
            if not is_replaced and _does_change_survive(rng):
                os.pwrite(copy_fd, current_data, offset)
            else:
                lost_blocks += 1
        return lost_blocks

    def _copy_surviving_appends(
        self, copy_fd: int, synced_size: int, current_size: int, rng: Random | None, torn_bytes: int
    ) -> int:
        """Simulates a power cut for the data appended since the last sync: only a random prefix of that data survives.

        Returns the number of lost blocks.
        """
        surviving_size = rng.randint(synced_size, current_size) if rng and _does_change_survive(rng) else synced_size
        if torn_bytes and synced_size:
            surviving_size = min(synced_size + torn_bytes, current_size - 1)
        self.is_torn = synced_size < surviving_size < current_size
        os.ftruncate(copy_fd, surviving_size)
        copy_byte_range(self.fd, copy_fd, synced_size, surviving_size)
        return sum(1 for _ in iter_data_block_offsets(self.fd, surviving_size, current_size))

    def close(self) -> None:
        """Closes the file and removes its copy."""
        os.close(self.fd)
        self.copy_path.unlink(missing_ok=True)


def _does_change_survive(rng: Random | None) -> bool:
    return rng is not None and rng.random() < CHANGE_SURVIVAL_PROBABILITY
