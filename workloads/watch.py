"""The watch workload: clients write and delete keys with a common prefix, and read the store's change feed.

As in etcd, each change has an increasing number, its revision. A watcher is a stream of changes that stays open between
operations (`harness/adapters/clients/watch_streams.py`). The clients of each node share three watchers, which look for
different bugs:

| watcher | behaviour | tests |
|---|---|---|
| 0 | reconnects only if its stream fails | streams that stay open during partitions and snapshots |
| 1 | often reconnects, and resumes after its last event | resuming a stream, possibly at another node |
| 2 | often jumps to an earlier or a future revision | catching up, and compaction |

A `watch` operation says which watcher to use, and whether to reconnect or jump. Jumps are relative, so that a replay
can repeat them. For example, -50 means 50 revisions before the newest one that the node's watchers have seen.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from msgspec.structs import replace

from splitbrain.checker.explain.text_formatting import shorten_with_ellipsis
from splitbrain.workloads.adapter_checks import REPLICATION_TIMEOUT_SECONDS, AdapterCheck, CheckClient, CheckFindings
from splitbrain.workloads.generator import Op
from splitbrain.workloads.healed_cluster import HealedCluster
from splitbrain.workloads.keys import KeyedGenerator
from splitbrain.workloads.load import SECOND
from splitbrain.workloads.workload import FinalPhase, Workload

WATCH_GUARANTEES = "ordered and complete watches"
KEY_PREFIX = "watched."
WATCHERS = (STEADY_WATCHER, RESUMING_WATCHER, JUMPING_WATCHER) = (0, 1, 2)
# The workload uses many keys and changes each only a few times, so that the checker can detect lost watch events. Some
# stores report only the latest change of a key. So a missing event is not an error if its key changed again later. If
# keys changed often, that would hide nearly every lost event.
ACTIVE_KEYS = 12
USES_PER_KEY = 4
WATCH_PROBABILITY = 0.35
DELETE_PROBABILITY = 0.3
RECONNECT_PROBABILITY = 0.2
JUMPS = (-1000, -200, -50, -10, -3, 5, 30)
OLD_STREAM_TIMEOUT_NS = 2 * SECOND
METHOD = "watch_changes"
ADVICE = "Compare the method with its description in docs/watches.md"


class WatchGenerator(KeyedGenerator):
    def __init__(self, seed: int) -> None:
        super().__init__(seed, "watch", KEY_PREFIX, ACTIVE_KEYS, USES_PER_KEY)

    def next_op(self, now: int, free: int) -> Op | None:
        if self._draw.random() < WATCH_PROBABILITY:
            return Op("watch", "watch", KEY_PREFIX, self._choose_watch_request())
        if self._draw.random() < DELETE_PROBABILITY:
            return Op("watch", "delete", self._next_key())
        return Op("watch", "write", self._next_key(), self._new_value())

    def final_ops(self) -> list[Op]:
        return WATCH.final_ops(())

    def _choose_watch_request(self) -> dict[str, Any]:
        watcher = self._draw.choice(WATCHERS)
        if watcher == STEADY_WATCHER or self._draw.random() >= RECONNECT_PROBABILITY:
            return {"watcher": watcher}
        if watcher == RESUMING_WATCHER:
            return {"watcher": watcher, "resume": True}
        return {"watcher": watcher, "jump": self._draw.choice(JUMPS)}


class WatcherCatchUp(FinalPhase):
    """Waits until every watcher has received the last acknowledged change.

    A fault may have silently broken a connection, so a watcher that is still behind after a short wait opens a new
    stream. The checker decides later whether a stream has stalled (`checker/models/revisions/watch.py`).
    """

    def __init__(self) -> None:
        self._newest_revisions: dict[str, int] = {}  # by workload
        self._has_delivered_change = False

    def observe(self, workload: Workload, op: Op) -> None:
        if op.type != "ok" or workload.model != "watch":  # A user's copy of the workload may have another model.
            return
        if op.f == "watch":
            self._has_delivered_change |= any(isinstance(event, list) for event in op.value["events"])
        elif type(op.value) is int:
            self._newest_revisions[workload.name] = max(op.value, self._newest_revisions.get(workload.name, op.value))

    def after_final_reads(self, cluster: HealedCluster) -> None:
        # A node that has diverged may never reach the revisions of the others.
        if not self._newest_revisions or cluster.has_lasting_disagreement():
            return
        cluster.print_message("waiting until all watchers have received the last change")
        # Corrupted nodes come last: their watchers are likely to be stuck, and the first stuck watcher ends the phase.
        nodes = sorted(cluster.list_nodes(), key=cluster.is_corrupted)
        for workload, revision in self._newest_revisions.items():
            for node in nodes:
                for watcher in WATCHERS:
                    op = Op(workload, "watch", KEY_PREFIX, {"watcher": watcher, "until": revision})
                    if not self._catch_up(cluster, node, op):
                        return

    def _catch_up(self, cluster: HealedCluster, node: str, op: Op) -> bool:
        """Returns whether the watcher has received all changes up to the revision `until`."""
        result = cluster.run_operation(op, node, round(OLD_STREAM_TIMEOUT_NS * cluster.time_scale))
        deadline_ns = cluster.now() + cluster.recovery_timeout_ns
        while result is None or result.value["next"] <= op.value["until"]:
            if cluster.has_node_failure():
                return False
            if not cluster.can_wait_until(deadline_ns):
                self._report_unresponsive_node(cluster, node, op)
                return False
            cluster.wait_before_retry(deadline_ns)
            result = _resume_and_wait(cluster, node, op)
            if result is not None and result.value["next"] > result.value["start"]:
                deadline_ns = cluster.now() + cluster.recovery_timeout_ns
            elif result is not None and result.value["next"] <= op.value["until"]:
                # The new stream is silent too. For a healthy node, the checker finds that violation in the history.
                if cluster.is_corrupted(node):
                    self._report_unresponsive_node(cluster, node, op)
                return False
        return True

    def _report_unresponsive_node(self, cluster: HealedCluster, node: str, op: Op) -> None:
        # If no watch has ever worked, the cause may be the adapter, for example a wrong password.
        if self._has_delivered_change:
            cluster.report_unresponsive_node(op.workload, node)


def _resume_and_wait(cluster: HealedCluster, node: str, op: Op) -> Op | None:
    """Reopens a watch, and waits for it to deliver changes. Returns None if either step failed.

    The checker reports a violation if a single operation both reopens a watch and waits in vain. A corrupted node may
    stall, so there the two steps are separate operations.
    """
    timeout_ns = cluster.recovery_timeout_ns
    if not cluster.is_corrupted(node):
        return cluster.run_operation(replace(op, value={**op.value, "resume": True}), node, timeout_ns)
    resume = replace(op, value={"watcher": op.value["watcher"], "resume": True})
    if cluster.run_operation(resume, node, timeout_ns) is None:
        return None
    return cluster.run_operation(op, node, timeout_ns)


class WatchFailedError(Exception):
    """A watch has ended with an error. The exception's message is the text of that error."""


def check_watches(client: CheckClient, findings: CheckFindings) -> None:
    """Checks that a watch on a key prefix delivers the changes of matching keys, and no others.

    Three changes are tested: a write before the watch starts, a write during the watch, and a delete that a resumed
    watch must deliver.
    """
    try:
        _check_changes(client, findings)
    except WatchFailedError as error:
        # A broken watch causes only a warning, and the other checks go on, because the user may not need watches. For
        # example, a user may subclass etcd's adapter to add authentication, and never update the inherited watch
        # method.
        problem = f"fails although there is no fault: {error}"
        findings.add_finding(METHOD, problem, ADVICE, "the store does not serve watches")


def _check_changes(client: CheckClient, findings: CheckFindings) -> None:
    prefix = f"{client.new_key()}."
    steps = (
        ("write", f"{prefix}a", client.new_value(), False, "for a write before the watch"),
        ("write", f"{prefix}b", client.new_value(), False, "for a write during the watch"),
        ("delete", f"{prefix}a", None, True, "for a delete, after resuming"),
    )
    for f, key, value, resume, situation in steps:
        client.run_or_raise("write", client.new_key(), client.new_value())
        revision = client.run_or_raise(f, key, value)
        if type(revision) is not int:
            # This write or delete did not return its revision, perhaps because a subclass has overridden the method.
            # Add a note instead of failing the adapter, because only the `watch` workload needs revisions.
            findings.notes.append(f"{f}() does not return the revision of its change, which the workload watch needs")
            return
        changes = _receive_changes(client, prefix, revision, resume=resume)
        if changes != [[revision, key, value]]:
            problem = (
                f"yields {shorten_with_ellipsis(repr(changes), 80)} instead of {[[revision, key, value]]} {situation}"
            )
            findings.add_finding(METHOD, problem, ADVICE, "the store's watch is wrong")
            return
    _check_delete_of_missing_key(client, findings, prefix)


def _check_delete_of_missing_key(client: CheckClient, findings: CheckFindings, prefix: str) -> None:
    """Checks that the adapter's `delete` does not claim to have changed anything if the key does not exist.

    The harness treats any number that `delete` returns as the revision of a change, and expects watches to deliver that
    change. A faulty adapter may return a count of keys or the store's current revision instead. A run would then blame
    the store for losing a change that never happened.
    """
    key, last_key = f"{prefix}missing", f"{prefix}c"
    revision = client.run_or_raise("delete", key)
    if type(revision) is not int:
        return
    last_revision = client.run_or_raise("write", last_key, client.new_value())
    if [revision, key, None] not in _receive_changes(client, prefix, last_revision, resume=False):
        problem = f"returns {revision} for a key that does not exist, but no watch delivers such a change"
        findings.add_finding("delete", problem, "Return None if nothing was deleted", "the store's watch is wrong")


def _receive_changes(client: CheckClient, prefix: str, revision: int, *, resume: bool) -> list[Any]:
    """Collects the changes that a watch delivers, until it has delivered the change at `revision` or time runs out.

    Progress notifications are ignored, because a buggy store may send one ahead of the change. This check looks only
    for bugs in the adapter, and leaves bugs in the store to `splitbrain run`.
    """
    request = {"watcher": 0, "until": revision, "resume": resume}
    deadline = client.now_seconds() + REPLICATION_TIMEOUT_SECONDS
    changes: list[Any] = []
    while all(change[0] < revision for change in changes) and client.now_seconds() < deadline:
        result = client.run_operation(METHOD, prefix, request)
        if not result.is_ok:
            raise WatchFailedError(result.error)
        changes += [event for event in result.value["events"] if isinstance(event, list)]
        request = {"watcher": 0}
    return changes


class WatchWorkload(Workload, frozen=True):
    def final_ops(self, asked: Iterable[tuple[str, Any]]) -> list[Op]:
        """Returns a single delete, which is sent at the end of the run to test whether each node still responds.

        A watch would be useless for this test, because even a healthy watch is silent while no key changes.

        No final reads are needed. Instead, `WatcherCatchUp` waits for the watchers.
        """
        return [Op(self.name, self.final, f"{KEY_PREFIX}end")]


WATCH = WatchWorkload(
    name="watch",
    model="watch",
    description="write and delete keys while watching them; finds events that are missing, repeated or out of order",
    kinds=("write", "delete", "watch"),
    generator=WatchGenerator,
    update="write",
    adapter_methods={"watch": "watch-changes"},
    promise=WATCH_GUARANTEES,  # Watches must be ordered and complete even if the store allows stale reads.
    model_checks_promise=True,
    final="delete",
    final_phase=WatcherCatchUp,
    returns_value=frozenset({"write", "delete", "watch"}),
    reads=frozenset({"watch"}),
    adapter_checks=(AdapterCheck("watching changes", check_watches, ("write", "delete", METHOD)),),
)
