"""Runs a node's write-ahead log and snapshot code on a simulated file system, and decides how long each write takes.

`file_system.py` decides which data survives a crash.
"""

from __future__ import annotations

from collections.abc import Iterator
from math import log
from random import Random

from splitbrain.harness.simenv.environment_parameters import Conditions
from splitbrain.harness.simenv.file_system import SimulatedFiles
from splitbrain.raftnode.build import Build
from splitbrain.raftnode.messages import (
    KeepSnapshot,
    Limits,
    Persist,
    SaveSnapshot,
    SnapshotReady,
    SnapshotSpoilt,
    SnapshotWanted,
)
from splitbrain.raftnode.storage import Recovered, WriteAheadLog, open_log

DATA_DIRECTORY = "data"
CLUSTER_NAME = "simulated"


class SimulatedStorage:
    """Simulates the threads that write a real node's log and snapshots. It runs one disk operation at a time.

    Log writes can run between the steps of writing a snapshot, so that a crash can interrupt either kind of write.
    """

    def __init__(self, conditions: Conditions, rng: Random) -> None:
        self.files = SimulatedFiles(conditions.disk.sector)
        self.extra_latency_ns = 0  # A slow-disk fault adds this time to every sync.
        self.sync_count = 0
        self.incarnation = 0  # The id of this disk's data directory. The node stores it when it creates its log.
        self.wal: WriteAheadLog | None = None
        self._conditions = conditions.disk
        self._limits = Limits()
        self._rng = rng
        self.clear_volatile_state()

    def clear_volatile_state(self) -> None:
        """Discards all queued and unfinished writes, as happens when the process dies."""
        self.queued_persists: list[Persist] = []
        self.syncing_batch: list[Persist] = []
        self.is_busy = False
        # Holds the queued snapshot writes. Only the first of them can be in progress.
        self.snapshot_writes: list[SaveSnapshot | KeepSnapshot] = []
        self._snapshot_steps: Iterator[SnapshotReady | SnapshotSpoilt | None] | None = None
        # The result of writing the current snapshot. Writing takes several steps, and this is None until the final
        # step.
        self._snapshot_result: SnapshotReady | SnapshotSpoilt | None = None
        self.events_for_core: list[SnapshotReady | SnapshotSpoilt | SnapshotWanted] = []
        self.last_durable_persist = 0

    def replace_with_empty_disk(self) -> None:
        """Replaces the disk with an empty one, whose data directory gets a new id. The node's process must be down."""
        self.files = SimulatedFiles(self._conditions.sector)
        if self.incarnation:
            self.incarnation ^= 1

    def recover_from_disk(self, node: str, build: Build) -> Recovered:
        """Opens the log and returns its contents. Raises StorageError or OSError if the node must not start."""
        self.files.syncs_instantly = True
        self._limits = limits = build.limits
        self.wal, recovered = open_log(
            self.files,
            DATA_DIRECTORY,
            node,
            CLUSTER_NAME,
            build.storage,
            limits.segment_bytes,
            incarnation=self.incarnation,
            patience=build.rules.patience(limits.election_min, limits.sticky, limits.lease_drift),
        )
        self.files.syncs_instantly = False
        return recovered

    @property
    def can_start_write(self) -> bool:
        """Returns whether a write is queued and the disk is idle."""
        return bool(self.queued_persists or self.snapshot_writes) and not self.is_busy

    def failpoints_before_next_write(self) -> tuple[str, ...]:
        """Returns the names of the failpoints that the process passes just before its next write."""
        if not self._is_log_write_next():
            return ("in-snapshot",)
        assert self.wal is not None, "a running node has opened its log"
        written_state = self.wal.hard_state
        if any(persist.hard_state.vote and persist.hard_state != written_state for persist in self.queued_persists):
            return ("before-vote", "before-write")
        return ("before-write",)

    def _is_log_write_next(self) -> bool:
        """Returns whether the next disk operation writes to the log rather than to a snapshot."""
        return bool(self.queued_persists) and (self._snapshot_steps is None or self._snapshot_result is None)

    def start_write(self) -> int:
        """Starts to write all queued log changes or the next part of a snapshot, and returns the duration in ns.

        Raises:
            OSError: The disk has failed, and the node must stop.
        """
        assert self.wal is not None, "a running node has opened its log"
        self.is_busy = True
        if self._is_log_write_next():
            self.syncing_batch, self.queued_persists = self.queued_persists, []
            self.sync_count += 1
            self.wal.write(self.syncing_batch)
        else:
            if self._snapshot_steps is None:
                write = self.snapshot_writes[0]
                if type(write) is SaveSnapshot:
                    self._snapshot_steps = self.wal.snapshots.save(write, self._limits.snapshot_part)
                else:
                    self._snapshot_steps = self.wal.snapshots.keep(write)
            self._snapshot_result = next(self._snapshot_steps)
        conditions = self._conditions
        duration_ns = conditions.floor - log(1.0 - self._rng.random()) * conditions.mean
        if conditions.late and self._rng.random() < conditions.late:
            duration_ns *= conditions.late_times
        return int(duration_ns) + self.extra_latency_ns

    def finish_write(self) -> list[Persist]:
        """Makes the write in progress durable. Returns the log changes that it contained, or [] for a snapshot."""
        self.files.complete_sync()
        self.is_busy = False
        batch, self.syncing_batch = self.syncing_batch, []
        if batch:
            self.last_durable_persist = batch[-1].number
        elif self._snapshot_result is not None:
            self.events_for_core.append(self._snapshot_result)
            self._snapshot_result = None
            self._snapshot_steps = None
            del self.snapshot_writes[0]
        return batch
