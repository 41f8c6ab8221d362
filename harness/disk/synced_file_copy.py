"""Keeps a copy of one file as of its last sync, and decides which unsynced changes survive a power cut.

The store is blocked while a file is copied, so a file that is synced very often is copied only now and then. The other
syncs are deferred: all data that the file has at its next copy counts as synced. A real disk may also write data
earlier than it must, so deferring a sync never makes a correct store lose data.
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

# A file is copied when it is synced, which blocks the store. So copying may take at most this fraction of the time.
MAX_COPY_TIME_FRACTION = 0.01
# However fast the copying is, two copies of a file are on average at least this far apart.
MIN_COPY_INTERVAL_SECONDS = 0.25
# An idle file saves up this many seconds of its copying rate limit, so that occasional syncs are copied at once.
COPY_BURST_SECONDS = 2.0
# While a file is synced nonstop, copying waits for a pause this long, since the next sync would outdate the copy.
MIN_SYNC_PAUSE_SECONDS = 0.1
CHANGE_SURVIVAL_PROBABILITY = 0.5


class DurableFile:
    """Keeps a copy of one file as of its last sync. The copy does not exist before the file's first sync."""

    def __init__(self, path: str | Path, copies_folder: Path) -> None:
        """Opens the file. Raises `OSError`."""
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
        """Records a sync by copying the file. Raises `OSError`.

        If the file is synced very often, the copy is postponed unless `copy_now` is true.
        """
        # The flag stays set if copying fails, so that the copy is tried again before the next power cut.
        self.has_deferred_sync = True
        if copy_now or not self.try_defer_sync():
            self.update_copy()

    def try_defer_sync(self) -> bool:
        """Records a sync, but postpones the copy of the file. Returns False, and does nothing, if a copy is due now."""
        now = time.monotonic()
        if now >= self._next_copy_time:
            return False
        self.has_deferred_sync = True
        self._next_copy_time = max(self._next_copy_time, now + MIN_SYNC_PAUSE_SECONDS)
        return True

    def update_copy(self) -> None:
        """Makes the current content of the file durable. Raises `OSError`."""
        start_time = time.monotonic()
        copy_sparse_file(self.fd, self.copy_path)
        self.has_deferred_sync = False
        self.sync_written_blocks.clear()
        interval_seconds = max(MIN_COPY_INTERVAL_SECONDS, (time.monotonic() - start_time) / MAX_COPY_TIME_FRACTION)
        allowance_start_time = min(start_time, max(self._next_copy_time, start_time - COPY_BURST_SECONDS))
        self._next_copy_time = allowance_start_time + interval_seconds

    def apply_power_cut_to_copy(self, rng: Random | None) -> int:
        """Turns the copy into the file as it would be after a power cut, and returns the number of lost blocks.

        Without `rng`, only synchronous writes survive.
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
                # An unsynced truncation survives by chance, or always if there was also a synchronous write.
                if self.sync_written_blocks or _does_change_survive(rng):
                    os.ftruncate(copy_fd, current_size)
                else:
                    lost_blocks += 1
        return lost_blocks

    def _copy_surviving_overwrites(self, copy_fd: int, common_size: int, rng: Random | None) -> int:
        """Lets each overwritten block survive or not, independently. Returns the number of lost blocks."""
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
