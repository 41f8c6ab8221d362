"""When a run is over: most nodes lose their disks, and all are started anew with the same command, as an operator would.

What was committed is lost then, and no store can help that. But a node that still has a copy must keep it: those that have lost their
disks know nothing of a cluster, elect a leader of an empty one, and must not be followed. Nothing else is judged from there on.
"""

from __future__ import annotations

from collections.abc import Callable

from splitbrain.harness.cluster import NANOSECONDS
from splitbrain.harness.sim.env.fault_context import SimulatedFaultContext, kill_node, launch_node
from splitbrain.harness.sim.env.host import SimulatedHost, StepObserver
from splitbrain.harness.sim.invariants.shadow_state import InvariantViolation
from splitbrain.raftnode.configuration import ORIGIN
from splitbrain.raftnode.replica import LEADER

RULE = "copy-kept"
LASTS = 3 * NANOSECONDS  # some elections
AT_ONCE = 20_000  # events
Copies = dict[str, tuple[int, str]]
"""Nodes that keep their disks, up to which index each has what is committed, and the digest of its log up to there."""


def strike(
    scene: SimulatedFaultContext, count: int, let: Callable[[Callable[[], object]], None]
) -> InvariantViolation | None:
    """The first `count` nodes lose their disks. `let` lets something happen to the cluster. Returns the first lost copy."""
    world, copies = scene.scheduler, _restarted(scene, count)
    until = world.now_ns + LASTS
    while copies and world.now_ns < until:
        let(lambda: world.run_until(until, [], AT_ONCE))
    return _taken(scene, copies)


def _restarted(scene: SimulatedFaultContext, count: int) -> Copies:
    """Starts all nodes anew. Returns the copies that must stay: those of nodes that know the lost directories."""
    ids = scene.network.node_ids
    lost = ids[: min(count, len(ids) - 1)]
    copies: Copies = {}
    for node, host in scene.hosts.items():
        host.observer, host.probe = StepObserver(), None
        if not host.up:
            continue
        core = host.core
        index = min(core.commit, core.durable)
        if node not in lost and core.configured_at <= index and core.known.keys() >= {*lost, ORIGIN}:
            copies[node] = index, core.log.digest_at(index)
        kill_node(scene, node, power_cut=True)
    for node in lost:
        scene.hosts[node].disk.replace()
        scene.hosts[node].has_bit_rot, scene.down_reasons[node] = False, []
    for node in ids:
        if not scene.down_reasons.setdefault(node, []):
            launch_node(scene, node)
    return copies


def _taken(scene: SimulatedFaultContext, copies: Copies) -> InvariantViolation | None:
    """The first copy that is gone, or is about to go; None if all are there."""
    for node, (index, digest) in copies.items():
        host = scene.hosts[node]
        if not host.up:
            return InvariantViolation(RULE, f"{node}, which has kept its disk, does not run any more", node, "gone")
        log, leader = host.core.log, host.core.leader
        if leader and _obeys(host, scene.hosts[leader]):
            sentence = f"{node}, which has kept its disk, follows {leader}, which it knows to have lost its own"
            return InvariantViolation(RULE, sentence, node, "follows")
        if log.last_index < index or log.digest_at(index) != digest:
            sentence = f"{node} has kept its disk, and lost what was committed up to index {index}"
            return InvariantViolation(RULE, sentence, node, "lost")
    return None


def _obeys(host: SimulatedHost, leader: SimulatedHost) -> bool:
    """Whether it follows one that it knows to have lost its disk, and not what was still on its way from before that."""
    own = leader.disk.incarnation
    leads = leader.core.role == LEADER and leader.core.term == host.core.term
    return leads and host.core.known.get(leader.id, own) != own
