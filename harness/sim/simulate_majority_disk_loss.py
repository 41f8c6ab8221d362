"""Tests a disaster after the run: most nodes lose their disks, and an operator restarts all nodes unchanged.

No store can keep its committed data available after that. But a node that still has a copy must not lose it. The nodes
with empty disks elect a leader of an empty cluster, and the surviving nodes must refuse to follow that leader. No other
invariant is checked during this test.
"""

from __future__ import annotations

from collections.abc import Callable

from splitbrain.harness.sim.env.fault_injection_primitives import SimulatedFaultContext, kill_node, launch_node
from splitbrain.harness.sim.env.host import SimulatedHost, StepObserver
from splitbrain.harness.sim.invariants.shadow_state import InvariantViolation
from splitbrain.harness.util.units import SECOND
from splitbrain.raftnode.configuration import ORIGIN
from splitbrain.raftnode.replica import LEADER

RULE = "copy-kept"
TEST_DURATION_NS = 3 * SECOND  # This duration leaves time for several elections.
MAX_EVENTS_PER_BATCH = 20_000

SurvivingCopies = dict[str, tuple[int, str]]
"""Maps each node that keeps its disk to its last durable committed index, and the digest of its log at that index."""


def simulate_quorum_loss(
    ctx: SimulatedFaultContext, lost_disk_count: int, run_guarded: Callable[[Callable[[], object]], None]
) -> InvariantViolation | None:
    """Wipes the disks of `lost_disk_count` nodes and restarts the cluster.

    Returns a violation if a node that kept its disk then loses committed data. `run_guarded` must call its argument and
    handle the exceptions that nodes raise.
    """
    scheduler = ctx.scheduler
    copies = _wipe_disks_and_restart(ctx, lost_disk_count)
    until_ns = scheduler.now_ns + TEST_DURATION_NS
    while copies and scheduler.now_ns < until_ns:
        run_guarded(lambda: scheduler.run_until(until_ns, [], MAX_EVENTS_PER_BATCH))
    return _find_lost_copy(ctx, copies)


def _wipe_disks_and_restart(ctx: SimulatedFaultContext, lost_disk_count: int) -> SurvivingCopies:
    """Wipes some disks and restarts all nodes. Returns the committed data that each surviving node must keep.

    A surviving node protects its data by refusing to follow a leader whose disk was wiped. It recognizes such a leader
    because a new data directory has a new id. A node that never learned the old ids cannot do that, so nothing is
    required of it.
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
    """Returns a violation if a node that kept its disk has failed to protect its committed data, or else None.

    It has failed if it has stopped, has lost entries, or follows a leader with a wiped disk, which would overwrite
    them.
    """
    for node, (index, digest) in copies.items():
        host = ctx.hosts[node]
        if not host.up:
            return InvariantViolation(RULE, f"{node}, which has kept its disk, does not run any more", node, "gone")
        log, leader = host.core.log, host.core.leader
        if leader and _follows_wiped_leader(host, ctx.hosts[leader]):
            message = f"{node}, which has kept its disk, follows {leader}, which it knows to have lost its own"
            return InvariantViolation(RULE, message, node, "follows")
        if log.last_index < index or log.digest_at(index) != digest:
            message = f"{node} has kept its disk, and lost what was committed up to index {index}"
            return InvariantViolation(RULE, message, node, "lost")
    return None


def _follows_wiped_leader(follower: SimulatedHost, leader: SimulatedHost) -> bool:
    """Returns whether the follower obeys a leader although it knows that the leader's disk was wiped.

    Only a node that leads the follower's current term right now counts. The follower may also name a leader because of
    a delayed message that was sent before the wipe, which is not a bug.
    """
    incarnation = leader.disk.incarnation
    is_current_leader = leader.core.role == LEADER and leader.core.term == follower.core.term
    return is_current_leader and follower.core.known.get(leader.id, incarnation) != incarnation
