"""Tests a disaster at the end of a run: a majority of nodes lose their disks, and an operator restarts all nodes.

The wiped nodes elect a leader with an empty log, so the cluster can no longer serve its old data. That is unavoidable.
But the old data still exists on the nodes whose disks are intact, and the new leader would overwrite it. This test
checks that those nodes refuse to follow the new leader, and so keep their copies.

No other invariant is checked during this test.
"""

from __future__ import annotations

from collections.abc import Callable

from splitbrain.harness.sim.invariants.shadow_state import InvariantViolation
from splitbrain.harness.simenv.fault_injection_primitives import SimulatedFaultContext, kill_node, launch_node
from splitbrain.harness.simenv.host import SimulatedHost, StepObserver
from splitbrain.harness.util.units import SECOND
from splitbrain.raftnode.configuration import ORIGIN
from splitbrain.raftnode.replica import LEADER

RULE = "copy-kept"
# How long the cluster runs after the disks are wiped. This is enough time for several elections.
TEST_DURATION_NS = 3 * SECOND
MAX_EVENTS_PER_BATCH = 20_000

SurvivingCopies = dict[str, tuple[int, str]]
"""Describes the data that must survive on the nodes whose disks are not wiped.

Maps a node to the last log index that is both committed and on its disk, and to the hash of its log up to that index.
"""


def simulate_quorum_loss(
    ctx: SimulatedFaultContext, lost_disk_count: int, run_guarded: Callable[[Callable[[], object]], None]
) -> InvariantViolation | None:
    """Wipes the disks of `lost_disk_count` nodes, restarts the cluster, and lets it run for a few seconds.

    Returns a violation if a node with an intact disk loses committed data, and None otherwise.

    `run_guarded` is a wrapper that calls a function and handles any exception from the nodes' code.
    """
    scheduler = ctx.scheduler
    copies = _wipe_disks_and_restart(ctx, lost_disk_count)
    until_ns = scheduler.now_ns + TEST_DURATION_NS
    while copies and scheduler.now_ns < until_ns:
        run_guarded(lambda: scheduler.run_until(until_ns, [], MAX_EVENTS_PER_BATCH))
    return _find_lost_copy(ctx, copies)


def _wipe_disks_and_restart(ctx: SimulatedFaultContext, lost_disk_count: int) -> SurvivingCopies:
    """Wipes the disks of some nodes, and restarts all nodes.

    Returns a dict that describes the data which the nodes with intact disks must keep. It maps such a node to its last
    committed index, and to the hash of its log up to that index.
    """
    node_ids = ctx.network.node_ids
    wiped_nodes = node_ids[: min(lost_disk_count, len(node_ids) - 1)]
    copies: SurvivingCopies = {}
    for node, host in ctx.hosts.items():
        host.observer = StepObserver()
        host.probe = None
        if not host.up:
            continue
        core = host.core
        index = min(core.commit, core.durable)
        # Decide whether this node can be expected to keep its data. To do so, it must refuse to follow a leader whose
        # disk was wiped. It recognizes such a leader because wiping changes the id of the leader's data directory. That
        # works only if this node knows the old ids of all nodes that will be wiped.
        if node not in wiped_nodes and core.configured_at <= index and core.known.keys() >= {*wiped_nodes, ORIGIN}:
            copies[node] = index, core.log.digest_at(index)
        kill_node(ctx, node, power_cut=True)
    for node in wiped_nodes:
        ctx.hosts[node].disk.replace_with_empty_disk()
        ctx.hosts[node].has_bit_rot = False
        ctx.down_reasons[node] = []
    for node in node_ids:
        if not ctx.down_reasons.setdefault(node, []):
            launch_node(ctx, node)
    return copies


def _find_lost_copy(ctx: SimulatedFaultContext, copies: SurvivingCopies) -> InvariantViolation | None:
    """Returns a violation if a node with an intact disk has failed to protect its committed data, or else None.

    These cases are violations:

    - The node has stopped.
    - The node has lost committed entries.
    - The node follows a leader whose disk was wiped. That leader would overwrite the node's log.
    """
    for node, (index, digest) in copies.items():
        host = ctx.hosts[node]
        if not host.up:
            return InvariantViolation(RULE, f"{node}, which has kept its disk, does not run any more", node, "gone")
        log, leader = host.core.log, host.core.leader
        if leader and _follows_wiped_leader(host, ctx.hosts[leader]):
            message = f"{node}, which has kept its disk, follows {leader}, which it knows to have lost its own"
            return InvariantViolation(RULE, message, node, "follows")
        if log.base > index:
            continue  # The node has since committed more, for example after a delayed message, and taken a snapshot.
        if log.last_index < index or log.digest_at(index) != digest:
            message = f"{node} has kept its disk, and lost what was committed up to index {index}"
            return InvariantViolation(RULE, message, node, "lost")
    return None


def _follows_wiped_leader(follower: SimulatedHost, leader: SimulatedHost) -> bool:
    """Returns whether `follower` follows `leader` although it knows that the leader's disk was wiped."""
    incarnation = leader.disk.incarnation
    # A delayed message from before the disk was wiped can make a node believe that the wiped node is still its leader.
    # That is harmless. The follower's log is in danger of being overwritten only if the wiped node is really the leader
    # now, in the follower's term.
    is_current_leader = leader.core.role == LEADER and leader.core.term == follower.core.term
    return is_current_leader and follower.core.known.get(leader.id, incarnation) != incarnation
