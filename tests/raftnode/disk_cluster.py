"""A cluster moved by hand whose nodes keep their logs with their own storage code, on disks that forget what was not synced."""

from __future__ import annotations

from random import Random

from memory_cluster import MemoryCluster, Node, Watcher

from splitbrain.harness.world.disk import Damage, SimulatedFiles
from splitbrain.raftnode.build import Build
from splitbrain.raftnode.messages import (
    HardState,
    InstallSnapshot,
    KeepSnapshot,
    Limits,
    Persist,
    SaveSnapshot,
    SnapshotReady,
    SnapshotSpoilt,
)
from splitbrain.raftnode.rules import RAFT
from splitbrain.raftnode.storage import FIRST_SEGMENT_NAME, Recovered, Storage, WriteAheadLog, open_log

FOLDER = "data"
PATH = f"{FOLDER}/{FIRST_SEGMENT_NAME}"


class ScenarioDisk:
    """The files of one node, and its open log."""

    def __init__(self, node: str, storage: Storage, limits: Limits, incarnation: int = 0) -> None:
        self.node, self.storage, self.limits, self.incarnation = node, storage, limits, incarnation
        self.files = SimulatedFiles()
        self.is_corrupted = False
        self.log: WriteAheadLog
        self.open()

    def open(self) -> Recovered:
        """Raises StorageError where the node must not start."""
        asked = FOLDER, self.node, "scenario", self.storage, self.limits.segment_bytes, self.incarnation
        patience = RAFT.patience(self.limits.election_min, self.limits.sticky, self.limits.lease_drift)
        self.log, recovered = open_log(self.files, *asked, patience=patience)
        return recovered


class DiskCluster(MemoryCluster):
    """A sync takes no time, as with `MemoryCluster`, unless a crash is asked for in its midst."""

    def __init__(self, ids: list[str], limits: Limits, build: Build, watcher: Watcher) -> None:
        super().__init__(ids, limits, rules=build.rules, machine=build.machine, watcher=watcher)
        self.build = build
        self.disks = {node: ScenarioDisk(node, build.storage, limits) for node in ids}
        self.wiped = 0

    def join(self, name: str) -> None:
        self.disks[name] = ScenarioDisk(name, self.build.storage, self.limits)
        super().join(name)

    def _write(self, node: Node, records: list[Persist]) -> None:
        self.disks[node.id].log.write(records)

    def sync(self, name: str, count: int | None = None) -> None:
        """A node whose disk fails stops, as the process does."""
        try:
            super().sync(name, count)
        except OSError:
            self.crash(name)

    def save(self, name: str) -> None:
        """As with `sync`."""
        try:
            super().save(name)
        except OSError:
            self.crash(name)

    def crash(self, name: str) -> None:
        super().crash(name)
        self.disks[name].files.kill()

    def wipe(self, name: str) -> None:
        """An empty directory takes the place of the node's own: for the others it is somebody else under an old name."""
        if self.nodes[name].up:
            self.crash(name)
        self.wiped += 1
        self.disks[name] = ScenarioDisk(name, self.build.storage, self.limits, self.wiped)
        self.disks[name].files.kill()
        self.watcher.wiped(self.nodes[name])
        self.restart(name)

    def crash_in_sync(self, name: str) -> None:
        """All that waits is in the page cache then, and not on the disk."""
        self._begin_sync(name)
        self.crash(name)

    def cut_power(self, name: str, seed: int) -> Damage:
        """The seed says what is left of writes that were not synced, all that waits among them."""
        if self.nodes[name].up:
            self._begin_sync(name)
            super().crash(name)
        return self.disks[name].files.crash(Random(seed))

    def _begin_sync(self, name: str) -> None:
        disk, waiting = self.disks[name], self.nodes[name].writing
        if waiting:
            disk.files.instant = False
            disk.log.write(list(waiting))

    def flip_bit(self, name: str) -> int:
        """Flips a bit of a record that others follow; returns the number of the byte."""
        disk = self.disks[name]
        disk.is_corrupted = True
        settled = disk.files.settled(PATH)
        return disk.files.rot(Random(0), PATH, settled // 2, settled)[0]

    def _read_disk(self, node: Node) -> Recovered:
        """Raises StorageError where the node must not start."""
        self.disks[node.id].limits = self.node_limits.get(node.id, self.limits)
        recovered = self.disks[node.id].open()
        node.hard_state, node.entries, node.base = recovered.hard_state, list(recovered.entries), recovered.base
        return recovered

    def _write_snapshot(self, node: Node, order: SaveSnapshot | KeepSnapshot) -> SnapshotReady | SnapshotSpoilt:
        files = self.disks[node.id].log.snapshots
        steps = files.save(order, self.limits.snapshot_part) if isinstance(order, SaveSnapshot) else files.keep(order)
        return next(event for event in steps if event is not None)

    def _fill_snapshot_part(self, node: Node, message: InstallSnapshot) -> InstallSnapshot | None:
        return self.disks[node.id].log.snapshots.filled(message)

    def preset(self, name: str, terms: list[int], hard_state: HardState) -> None:
        super().preset(name, terms, hard_state)
        disk = self.disks[name] = ScenarioDisk(name, self.disks[name].storage, self.limits)
        disk.log.write([Persist(1, hard_state, 1, tuple(self.nodes[name].entries))])
