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
from pathlib import Path
from random import Random

from splitbrain.harness.disk.durable_directory_entries import inode_from_stat_result
from splitbrain.harness.disk.sparse_files import (
    BLOCK_BYTES,
    copy_byte_range,
    copy_sparse_file,
    iter_data_block_offsets,
    open_or_create_file,
)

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


class DurableFile:
    """Keeps a copy of one file as of its last sync. The copy does not exist before the file's first sync."""

    def __init__(self, path: str | Path, copies_folder: Path) -> None:
        """Opens the file. Raises `OSError` if the file cannot be opened."""
        # The file stays open, so that the file system cannot reuse its inode number if the store removes the file.
        self.fd = os.open(path, os.O_RDONLY)
        self.inode = inode_from_stat_result(os.fstat(self.fd))
        self.copy_path = copies_folder / f"{self.inode[0]}-{self.inode[1]}"
        self.discovered_at = time.monotonic()
        self.has_deferred_sync = False
        self.are_all_writes_synchronous = False
        self.sync_written_blocks: set[int] = set()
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
        copy_sparse_file(self.fd, self.copy_path)
        self.has_deferred_sync = False
        self.sync_written_blocks.clear()
        interval_seconds = max(MIN_COPY_INTERVAL_SECONDS, (time.monotonic() - start_time) / MAX_COPY_TIME_FRACTION)
        allowance_start_time = min(start_time, max(self._next_copy_time, start_time - COPY_BURST_SECONDS))
        self._next_copy_time = allowance_start_time + interval_seconds

    def apply_power_cut_to_copy(self, rng: Random | None) -> int:
        """Simulates a power cut on the file's backup, and returns the number of blocks that were lost.

        Afterwards, the backup holds the data that survives. That always includes synced data and synchronous writes. If
        `rng` is given, it also includes a random part of the unsynced data.
        """
        if self.has_deferred_sync or self.are_all_writes_synchronous:
            self.update_copy()
        with open_or_create_file(self.copy_path) as copy_fd:
            synced_size = os.fstat(copy_fd).st_size
            current_size = os.fstat(self.fd).st_size
            lost_blocks = self._copy_surviving_overwrites(copy_fd, min(synced_size, current_size), rng)
            if current_size > synced_size:
                lost_blocks += self._copy_surviving_appends(copy_fd, synced_size, current_size, rng)
            elif current_size < synced_size:
                # The file was truncated after its last sync, so a power cut may undo the truncation. The exception is a
                # file that has had a synchronous write since that sync: the write may have made the new size durable,
                # so the truncation is kept.
                if self.sync_written_blocks or _does_change_survive(rng):
                    os.ftruncate(copy_fd, current_size)
                else:
                    lost_blocks += 1
        return lost_blocks

    def _copy_surviving_overwrites(self, copy_fd: int, common_size: int, rng: Random | None) -> int:
        """Decides for each block that was overwritten since the last sync whether its new content survives a power cut.

        Surviving blocks are written to `copy_fd`. Returns the number of blocks that keep their old content.
        """
        lost_blocks = 0
        for offset in iter_data_block_offsets(self.fd, 0, common_size):
            length = min(BLOCK_BYTES, common_size - offset)
            current_data = os.pread(self.fd, length, offset)
            if current_data == os.pread(copy_fd, length, offset):
                continue
            if offset // BLOCK_BYTES in self.sync_written_blocks or _does_change_survive(rng):
                os.pwrite(copy_fd, current_data, offset)
            else:
                lost_blocks += 1
        return lost_blocks

    def _copy_surviving_appends(self, copy_fd: int, synced_size: int, current_size: int, rng: Random | None) -> int:
        """Simulates a power cut for the data appended since the last sync: only a random prefix of that data survives.

        The prefix always includes all synchronous writes, since those are durable. Returns the number of lost blocks.
        """
        random_size = rng.randint(synced_size, current_size) if rng else synced_size
        sync_written_size = (max(self.sync_written_blocks, default=-1) + 1) * BLOCK_BYTES
        surviving_size = max(random_size, min(current_size, sync_written_size))
        os.ftruncate(copy_fd, surviving_size)
        copy_byte_range(self.fd, copy_fd, synced_size, surviving_size)
        return sum(1 for _ in iter_data_block_offsets(self.fd, surviving_size, current_size))

    def close(self) -> None:
        """Closes the file and removes its copy."""
        os.close(self.fd)
        self.copy_path.unlink(missing_ok=True)


def _does_change_survive(rng: Random | None) -> bool:
    return rng is not None and rng.random() < CHANGE_SURVIVAL_PROBABILITY
