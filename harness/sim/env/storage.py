"""A simulated host's storage: the log and the snapshots of the node under test on a simulated disk, and the time that they take.

What a disk keeps in a crash stands in `disk.py`.
"""

from __future__ import annotations

from collections.abc import Iterator
from math import log
from random import Random

from splitbrain.harness.sim.env.config import Conditions
from splitbrain.harness.sim.env.file_system import SimulatedFiles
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
CLUSTER = "simulated"


class SimulatedStorage:
    """A host's disk as the storage threads of a node see it: one thing at a time, and the time that it takes.

    Batches of the log and the steps of a snapshot take turns, so that a crash may find either of them under way.
    """

    def __init__(self, conditions: Conditions, draw: Random) -> None:
        self.files = SimulatedFiles(conditions.disk.sector)
        self.extra_latency_ns = 0  # ns more for each sync: a fault
        self.sync_count = 0  # that have begun
        self.incarnation = 0  # what its directory is given when it is made
        self.journal: WriteAheadLog | None = None
        self._conditions, self._limits = conditions.disk, Limits()
        self._draw = draw
        self.forget()

    def forget(self) -> None:
        """The process is gone, and what it had not written yet with it."""
        self.queue: list[Persist] = []  # to be written next
        self.batch: list[Persist] = []  # being synced
        self.busy = False  # a sync, or a step of a snapshot, is under way
        # Snapshots that are to be written, the first one perhaps begun.
        self.orders: list[SaveSnapshot | KeepSnapshot] = []
        self.event: SnapshotReady | SnapshotSpoilt | None = None  # of the step under way
        self.news: list[SnapshotReady | SnapshotSpoilt | SnapshotWanted] = []  # that the core has not been told of
        self._steps: Iterator[SnapshotReady | SnapshotSpoilt | None] | None = None
        self.done = 0  # the last persist that the thread has reported as durable

    def replace(self) -> None:
        """Another disk, with nothing on it, takes the place of this one. The process is gone."""
        self.files = SimulatedFiles(self._conditions.sector)
        self.incarnation = self.incarnation and self.incarnation ^ 1

    def open(self, node: str, build: Build) -> Recovered:
        """What a start finds. Raises StorageError or OSError where the node must not start."""
        self.files.syncs_instantly = True
        self._limits = limits = build.limits
        self.journal, recovered = open_log(
            *(self.files, DATA_DIRECTORY, node, CLUSTER, build.storage, limits.segment_bytes),
            incarnation=self.incarnation,
            patience=build.rules.patience(limits.election_min, limits.sticky, limits.lease_drift),
        )
        self.files.syncs_instantly = False
        return recovered

    @property
    def waits(self) -> bool:
        """Whether there is something to do, and nothing under way."""
        return bool(self.queue or self.orders) and not self.busy

    def ahead(self) -> tuple[str, ...]:
        """The points at which the process is before what is due next."""
        if not self._writes_next():
            return ("in-snapshot",)
        assert self.journal is not None, "a node that is up has opened its log"
        had = self.journal.hard_state
        votes = any(one.hard_state.vote and one.hard_state != had for one in self.queue)
        return ("before-vote", "before-write") if votes else ("before-write",)

    def _writes_next(self) -> bool:
        """Whether the log has its turn, and not a snapshot."""
        return bool(self.queue) and (self._steps is None or self.event is None)

    def begin(self) -> int:
        """Begins what is due next; returns how long that takes (ns). Raises OSError, which is final.

        That is to write and sync what is queued, or the next step of a snapshot.
        """
        assert self.journal is not None, "a node that is up has opened its log"
        self.busy, conditions = True, self._conditions
        if self._writes_next():
            self.batch, self.queue = self.queue, []
            self.sync_count += 1
            self.journal.write(self.batch)
        else:
            if self._steps is None:
                order, files, part = self.orders[0], self.journal.snapshots, self._limits.snapshot_part
                self._steps = files.save(order, part) if type(order) is SaveSnapshot else files.keep(order)
            self.event = next(self._steps)
        time = conditions.floor - log(1.0 - self._draw.random()) * conditions.mean
        if conditions.late and self._draw.random() < conditions.late:
            time *= conditions.late_times
        return int(time) + self.extra_latency_ns

    def complete(self) -> list[Persist]:
        """What was under way has ended: what it covered is durable. Returns the batch, if it was one."""
        self.files.complete_sync()
        self.busy = False
        batch, self.batch = self.batch, []
        if batch:
            self.done = batch[-1].number
        elif self.event is not None:
            self.news.append(self.event)
            self.event = self._steps = None
            del self.orders[0]
        return batch
