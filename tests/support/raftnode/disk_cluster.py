"""A manually stepped cluster whose nodes run the real storage code on simulated disks that lose unsynced data."""

from __future__ import annotations

from random import Random

from splitbrain.harness.simenv.file_system import PowerCutDamage, SimulatedFiles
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
from splitbrain.raftnode.safety_rules import RAFT
from splitbrain.raftnode.storage import FIRST_SEGMENT_NAME, Recovered, Storage, WriteAheadLog, open_log
from tests.support.raftnode.memory_cluster import MemoryCluster, Node, Watcher

DIRECTORY = "data"
LOG_PATH = f"{DIRECTORY}/{FIRST_SEGMENT_NAME}"


class ScenarioDisk:
    """One node's simulated files and its open log."""

    def __init__(self, node: str, storage: Storage, limits: Limits, incarnation: int = 0) -> None:
        self.node = node
        self.storage = storage
        self.limits = limits
        self.incarnation = incarnation
        self.files = SimulatedFiles()
        self.is_corrupted = False
        self.log: WriteAheadLog
        self.open()

    def open(self) -> Recovered:
        """Opens the log. Raises StorageError if the node must not start."""
        self.log, recovered = open_log(
            self.files,
            DIRECTORY,
            self.node,
            "scenario",
            self.storage,
            segment_bytes=self.limits.segment_bytes,
            incarnation=self.incarnation,
            patience=RAFT.patience(self.limits.election_min, self.limits.sticky, self.limits.lease_drift),
        )
        return recovered


class DiskCluster(MemoryCluster):
    """As in `MemoryCluster`, an fsync completes instantly, unless the scenario crashes the node during the fsync."""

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
        """Syncs the node's pending writes. A disk error stops the node, as it stops a real process."""
        try:
            super().sync(name, count)
        except OSError:
            self.crash(name)

    def save(self, name: str) -> None:
        """Writes the node's pending snapshot. A disk error stops the node."""
        try:
            super().save(name)
        except OSError:
            self.crash(name)

    def crash(self, name: str) -> None:
        super().crash(name)
        self.disks[name].files.on_process_killed()

    def wipe(self, name: str) -> None:
        """Restarts the node on an empty directory, which gives it a new incarnation under its old id."""
        if self.nodes[name].up:
            self.crash(name)
        self.wiped += 1
        self.disks[name] = ScenarioDisk(name, self.build.storage, self.limits, self.wiped)
        self.disks[name].files.on_process_killed()
        self.watcher.wiped(self.nodes[name])
        self.restart(name)

    def crash_in_sync(self, name: str) -> None:
        """Kills the node after its pending writes have reached the page cache, but before they reach the disk."""
        self._begin_sync(name)
        self.crash(name)

    def cut_power(self, name: str, seed: int) -> PowerCutDamage:
        """Simulates a power failure during an fsync. The seed determines which parts of the unsynced writes survive."""
        if self.nodes[name].up:
            self._begin_sync(name)
            super().crash(name)
        return self.disks[name].files.cut_power(Random(seed))

    def _begin_sync(self, name: str) -> None:
        disk = self.disks[name]
        pending_writes = self.nodes[name].writing
        if pending_writes:
            disk.files.syncs_instantly = False
            disk.log.write(list(pending_writes))

    def flip_bit(self, name: str) -> int:
        """Flips a bit in a record other than the last one, and returns the offset of that byte."""
        disk = self.disks[name]
        disk.is_corrupted = True
        settled_bytes = disk.files.settled_size(LOG_PATH)
        return disk.files.flip_bit(Random(0), LOG_PATH, settled_bytes // 2, settled_bytes)[0]

    def _read_disk(self, node: Node) -> Recovered:
        """Recovers the node's state from its disk. Raises StorageError if the node must not start."""
        self.disks[node.id].limits = self.node_limits.get(node.id, self.limits)
        recovered = self.disks[node.id].open()
        node.hard_state, node.entries, node.base = recovered.hard_state, list(recovered.entries), recovered.base
        return recovered

    def _write_snapshot(self, node: Node, effect: SaveSnapshot | KeepSnapshot) -> SnapshotReady | SnapshotSpoilt:
        files = self.disks[node.id].log.snapshots
        if isinstance(effect, SaveSnapshot):
            steps = files.save(effect, self.limits.snapshot_part)
        else:
            steps = files.keep(effect)
        return next(event for event in steps if event is not None)

    def _fill_snapshot_part(self, node: Node, message: InstallSnapshot) -> InstallSnapshot | None:
        return self.disks[node.id].log.snapshots.filled(message)

    def preset(self, name: str, terms: list[int], hard_state: HardState) -> None:
        super().preset(name, terms, hard_state)
        disk = self.disks[name] = ScenarioDisk(name, self.disks[name].storage, self.limits)
        disk.log.write([Persist(1, hard_state, 1, tuple(self.nodes[name].entries))])
