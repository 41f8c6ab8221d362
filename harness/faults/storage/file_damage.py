"""Runs the file corruption fault (`rot`) on a real node: kills the node, damages a file, and restarts the node.

If the node keeps running, the damage stays. If the node stops, its files are repaired so that the run can go on.

Some damage could make even a correct store lose data. For example, suppose that n1 and n2 have committed an entry, and
n3 lags behind. The fault cuts that entry off n1's log. To n1 this looks like a write that a crash interrupted, even
with checksums, so it starts without the entry. Now n1 and n3 form a majority that lacks the entry. Losing the last
block or flipping a bit in the last record has the same effect.

So before doing such damage, the fault kills n1 and waits until n2 and n3 commit a new update. Both then have that
update, and all entries before it.

See Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage", FAST 2018.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec

from splitbrain.harness.disk.damage_targets import (
    ANY_FILE,
    ChosenDamage,
    DamageChooser,
    DamageRequest,
    group_damageable_files_by_name_pattern,
)
from splitbrain.harness.disk.data_folder_backup import DataFolderCopy, list_regular_files
from splitbrain.harness.disk.file_damage import DamageKind, FileDamage
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.fault_lifecycle import (
    ALL_TARGETS_DOWN,
    Evidence,
    FaultLifecycle,
    wait_until_nodes_serve_again,
)
from splitbrain.harness.faults.process.kill import SIGKILL_EXIT_STATUS, start_killed_nodes, try_kill_node
from splitbrain.harness.faults.storage.data_loss_limit import ONLY_ONE_DAMAGED_NODE, select_node_to_lose_data
from splitbrain.harness.faults.storage.records import DamageEvidence, DamageParameters
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.units import MILLISECOND, SECOND

# How long to wait for a node that was restarted with a corrupted file to either exit or start serving.
START_TIMEOUT_SECONDS = 15.0
START_POLL_INTERVAL_NS = 50 * MILLISECOND
# How long to keep watching a node after it has started with a corrupted file. The node may start normally, and exit
# only once it hears from the leader.
WATCH_AFTER_START_NS = SECOND
# The minimum age of the old content, when a fault reverts one block of a file to an earlier version.
OLD_BLOCK_AGE_NS = SECOND

REFUSED_START = "the node did not start"
NO_REPAIR = "none"
NO_NEWER_UPDATE = "the other nodes acknowledged no update without it, so the damage might have cost the only copy"


class DamageSkippedError(Exception):
    """The fault cannot damage a file now. The message says why."""


def damage_node_files(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> None:
    """Kills a node, damages one of its files, and restarts it. Reports which file was damaged, where and how."""
    try:
        with _lock_membership(lifecycle, ctx):
            node = select_node_to_lose_data(lifecycle, ctx, targets.nodes[0])
            if node is None:
                raise DamageSkippedError(ONLY_ONE_DAMAGED_NODE)
            with TemporaryDirectory(prefix="copies-", dir=node.folder) as copies_folder:
                script = _DamageScript(lifecycle, ctx, node, Path(copies_folder))
                script.run()
    except DamageSkippedError as error:
        lifecycle.report_phase(FaultPhase.NOT_REACHED, reason=str(error))
    else:
        wait_until_nodes_serve_again(lifecycle, [node], **script.heal_evidence)


@contextlib.contextmanager
def _lock_membership(lifecycle: FaultLifecycle, ctx: FaultContext) -> Iterator[None]:
    """Holds a lock during the `with` block, so that no other fault changes the membership or damages a file.

    Damaging a node is safe only if the other nodes form a majority without it. Removing members could break that.
    """
    if not lifecycle.poll_until(partial(ctx.admin.membership_lock.acquire, blocking=False)):
        raise DamageSkippedError("a membership change or other damage lasted until its end")
    try:
        yield
    finally:
        ctx.admin.membership_lock.release()


class _DamageScript:
    """Runs one file corruption fault: kills a node, damages a file, restarts the node, and repairs it if needed."""

    def __init__(self, lifecycle: FaultLifecycle, ctx: FaultContext, node: ClusterNode, copies_folder: Path) -> None:
        self._lifecycle, self._ctx, self._node = lifecycle, ctx, node
        self._data_folder = node.folder / "data"
        self._copies_folder = copies_folder
        parameters = DamageParameters.from_fault(lifecycle.fault)
        self._request = DamageRequest(
            DamageKind(lifecycle.fault.kind),
            file=parameters.file,
            place=parameters.place,
            seed=parameters.seed,
        )
        self._start_count_at_kill = 0
        self._damage: FileDamage | None = None
        self._backup: DataFolderCopy | None = None
        self.heal_evidence: Evidence = {}

    def run(self) -> None:
        lifecycle, node = self._lifecycle, self._node
        # Wait until there is a file to corrupt. The store creates some files, such as snapshots, only after a while.
        if not lifecycle.poll_until(lambda: bool(self._find_files())):
            raise DamageSkippedError(self._describe_missing_file())
        earlier_copy = self._copy_running_node() if self._request.kind is DamageKind.OLD_BLOCK else None
        if not lifecycle.poll_until(lambda: try_kill_node(lifecycle, node)):
            raise DamageSkippedError(ALL_TARGETS_DOWN)
        start_count = self._start_count_at_kill = node.start_count
        with lifecycle.heal_on_exit(self._repair_and_start_node):
            node.await_exit()
            chosen = self._choose_harmless_damage(earlier_copy)
            if not node.call_while_down(lambda: node.start_count == start_count and self._apply_damage(chosen)):
                raise DamageSkippedError("another fault started its node too early")
            start_killed_nodes(lifecycle, [node])
            await_start_or_exit(lifecycle, node)
            lifecycle.sleep_ns(WATCH_AFTER_START_NS)
            lifecycle.wait_for_heal_request()

    def _find_files(self) -> dict[str, list[Path]]:
        paths = filter(self._node.has_written_file, list_regular_files(self._data_folder))
        return group_damageable_files_by_name_pattern(paths, self._data_folder, self._request.file)

    def _describe_missing_file(self) -> str:
        files = "no file" if self._request.file == ANY_FILE else f"no file {self._request.file}"
        if self._request.kind is DamageKind.OLD_BLOCK:
            return f"{self._node.name} has changed {files} in its data folder"
        return f"{self._node.name} has written data to {files} in its data folder"

    def _copy_running_node(self) -> DataFolderCopy:
        """Copies the node's files, lets the node keep writing for a while, and returns the now outdated copy.

        The copy supplies the old content for a fault that reverts one block of a file.
        """
        with self._node.suspend_temporarily():
            copy = DataFolderCopy(self._data_folder, self._copies_folder / "earlier")
        self._await_newer_update()
        self._lifecycle.sleep_ns(OLD_BLOCK_AGE_NS)
        return copy

    def _choose_harmless_damage(self, earlier_copy: DataFolderCopy | None) -> ChosenDamage:
        """Chooses how to corrupt the killed node's files without making a correct store lose acknowledged updates.

        Some corruption makes the node forget its latest log entries. That is safe only if the other nodes have those
        entries. For such corruption, this method waits until the other nodes commit a new entry. A node that stores the
        new entry also stores all entries before it.

        Raises `DamageSkippedError` if no file can be corrupted in the requested way, or if doing so would be unsafe.
        """
        tries = self._ctx.crash_coverage.count_damaged_files(self._request.kind)
        chooser = DamageChooser(self._find_files(), tries, earlier_copy)
        chosen = chooser.choose(self._request)
        if chosen is None:
            raise DamageSkippedError(self._describe_missing_file())
        if not chosen.resembles_lost_write or self._await_newer_update():
            return chosen
        if self._request.kind is DamageKind.BIT_FLIP and (chosen := chooser.choose_flip_before_tail(self._request)):
            return chosen
        raise DamageSkippedError(NO_NEWER_UPDATE)

    def _await_newer_update(self) -> bool:
        """Waits until the cluster acknowledges an update that was sent after this call began.

        Returns False if the wait times out, or the clients stop first.
        """
        now_seconds = self._lifecycle.now_seconds()

        def has_newer_update() -> bool:
            return self._ctx.newest_update_sent_at() > now_seconds

        self._lifecycle.poll_until(lambda: has_newer_update() or not self._ctx.is_under_load())
        return has_newer_update()

    def _apply_damage(self, chosen: ChosenDamage) -> bool:
        lifecycle, node, damage, request = self._lifecycle, self._node, chosen.damage, chosen.request
        self._backup = DataFolderCopy(self._data_folder, self._copies_folder / "backup")
        node.was_damaged = True
        node.allow_exit(lifecycle.fault.id)
        if chosen.resembles_lost_write:
            node.record_data_loss()
        damage.apply()
        self._damage = damage
        record_node_files_as_synced(self._ctx, node.name)
        node.file_repairs.append(partial(self._undo_damage, damage))

        file_name = str(damage.path.relative_to(self._data_folder))
        lifecycle.resolved["parameters"] = {"file": request.file, "place": request.place}
        lifecycle.resolved["kinds_of_file"] = list(chosen.candidate_kinds)
        description = lifecycle.resolved["damage"] = damage.describe(file_name)
        lifecycle.report_phase(FaultPhase.INSTALLED, mechanism="SIGKILL, then damage to a file of the node")
        if damage.has_changed_file():
            self._ctx.crash_coverage.add_damaged_file(request.kind, request.file)
            evidence = DamageEvidence(description, file_name, damage.offset, chosen.resembles_lost_write)
            lifecycle.report_phase(FaultPhase.TOOK_EFFECT, **msgspec.to_builtins(evidence))
        else:
            lifecycle.report_phase(FaultPhase.NO_EFFECT, reason=f"{file_name} still has its old content")
        return True

    def _undo_damage(self, damage: FileDamage) -> bool:
        is_undone = damage.undo()
        if is_undone:
            record_node_files_as_synced(self._ctx, self._node.name)
        return is_undone

    def _repair_and_start_node(self) -> None:
        node, is_killed_by_other_fault = self._node, False
        try:
            if self._damage is not None and node.start_count > self._start_count_at_kill:
                # Another fault may have just restarted the node, so wait to see whether it comes up or exits.
                await_start_or_exit(self._lifecycle, node)
                is_killed_by_other_fault = node.is_down and node.await_exit() == SIGKILL_EXIT_STATUS
                if is_killed_by_other_fault:
                    self.heal_evidence = {"reaction": "another fault has killed the node, and the damage stays"}
                else:
                    self.heal_evidence = self._repair_node_unless_serving(self._damage)
        finally:
            node.forbid_exit(self._lifecycle.fault.id)
            if not is_killed_by_other_fault:
                start_killed_nodes(self._lifecycle, [node])

    def _repair_node_unless_serving(self, damage: FileDamage) -> Evidence:
        node = self._node
        if node.is_serving and node.runtime.exit_status() is None:
            return {"reaction": "the node runs, and the damage stays"}
        reaction = "the node stopped" if node.has_served else REFUSED_START
        if not try_kill_node(self._lifecycle, node):
            node.kill()  # Its main process has exited, but others may be left.
        node.await_exit()
        start_count = node.start_count
        if node.call_while_down(partial(self._undo_damage, damage)):
            repair = "the damage was undone"
        # The corruption cannot be undone, so restore the whole data folder from the backup. The node then forgets the
        # entries that it has stored since the backup, which is safe only if a majority still has them. So first wait
        # until the other nodes commit a new entry. That proves that they have all earlier committed entries too.
        elif self._await_newer_update() and node.call_while_down(
            lambda: node.start_count == start_count and self._restore_backup()
        ):
            repair = "the node had changed the file, so all its files were restored"
        else:
            repair = NO_REPAIR
        # Also undo the damage from earlier faults, because that may be what made the node stop.
        node.call_while_down(node.repair_files)
        return {"reaction": reaction, "repair": repair}

    def _restore_backup(self) -> bool:
        assert self._backup is not None
        self._node.record_data_loss()
        self._backup.restore()
        record_node_files_as_synced(self._ctx, self._node.name)
        return True


def await_start_or_exit(lifecycle: FaultLifecycle, node: ClusterNode) -> None:
    """Gives a node with damaged files time to read them: waits until the node either serves or exits."""
    deadline = lifecycle.now_seconds() + START_TIMEOUT_SECONDS * lifecycle.time_scale
    while not node.is_serving and node.runtime.exit_status() is None and lifecycle.now_seconds() < deadline:
        lifecycle.raise_if_abandoned()
        lifecycle.sleep_ns(START_POLL_INTERVAL_NS)


def record_node_files_as_synced(ctx: FaultContext, node: str) -> None:
    """Makes a change to a node's files durable, so that a later power cut does not undo it."""
    if ctx.optional_disks is not None:
        # This call fails on a machine that cannot track syncs. That is harmless, because such a machine cannot simulate
        # power cuts either.
        with contextlib.suppress(HostError):
            ctx.disks.start_tracking_syncs(node)
