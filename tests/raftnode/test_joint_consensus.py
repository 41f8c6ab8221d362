"""Crashes each node at every point of a membership change, and checks all invariants along the way.

The change replaces n1, n2, n3 with n3, n4, n5, so the new voters contain no majority of the old ones.
"""

from __future__ import annotations

import pytest

from splitbrain.raftnode.messages import Answer, Change, Limits, Member, Put
from splitbrain.raftnode.replica import LEADER
from tests.support.raftnode.invariant_monitor import InvariantMonitor
from tests.support.raftnode.memory_cluster import MemoryCluster
from tests.support.raftnode.random_schedule import run_until_stable, stop_removed_nodes
from tests.support.sampling import sample_for_tier

OLD, NEW = {"n1", "n2", "n3"}, {"n3", "n4", "n5"}
CHANGE = Change((Member("n4"), Member("n5")), (), ("n1", "n2"))


def start_change() -> MemoryCluster:
    """Returns a cluster whose leader n1 has just received the change. Disks no longer sync automatically."""
    cluster = MemoryCluster(
        sorted(OLD), Limits(snapshot_entries=5, kept_entries=0), watcher=InvariantMonitor(strict=True)
    )
    cluster.join("n4")
    cluster.join("n5")
    cluster.elect("n1")
    for number in range(6):
        cluster.submit("n1", Put("x", number))
        cluster.deliver_all()
    cluster.auto_sync = False
    cluster.submit("n1", CHANGE)
    return cluster


def advance_one_event(cluster: MemoryCluster) -> None:
    """Syncs a disk with pending writes, or else delivers a message, or else ticks the node that is due first."""
    waiting = next(
        (name for name in cluster.ids if cluster.nodes[name].writing or cluster.nodes[name].snapshot_writes), None
    )
    if waiting is not None:
        cluster.sync(waiting)
    elif cluster.network:
        cluster.deliver(cluster.network.pop(0))
    else:
        cluster.tick(min(cluster.ids, key=lambda name: cluster.nodes[name].core.deadline))


def committed_voters(cluster: MemoryCluster) -> set[str]:
    """Returns the voters on the node with the highest commit index."""
    core = max((node.core for node in cluster.nodes.values()), key=lambda core: core.commit)
    assert not core.configuration.old, "no change is left half done"
    return set(core.configuration.voters)


def count_events_in_change() -> int:
    """Returns the number of events until all new voters know that the change is complete."""
    cluster, count = start_change(), 0
    while any(cluster.nodes[name].core.configuration.voters != ("n3", "n4", "n5") for name in NEW) or cluster.network:
        advance_one_event(cluster)
        count += 1
    return count


@pytest.mark.thorough
@pytest.mark.parametrize("victim", sorted(OLD | NEW))
def test_a_crash_at_every_point_of_a_change_leaves_the_old_or_the_new_members(victim: str) -> None:
    outcomes = []
    *earlier_points, last_point = range(count_events_in_change())
    for point in [*sample_for_tier(earlier_points), last_point]:
        cluster = start_change()
        for _ in range(point):
            advance_one_event(cluster)
        cluster.crash(victim)
        cluster.auto_sync = True
        for name in cluster.ids:
            if name != victim:
                cluster.sync(name)
        run_until_stable(cluster)
        leader = next(node.core for node in cluster.nodes.values() if node.up and node.core.role == LEADER)
        token = cluster.submit(leader.id, Put("x", "after"))
        cluster.deliver_all()
        assert isinstance(cluster.replies[token], Answer), f"without {victim} a majority of each half is left"
        cluster.restart(victim)
        run_until_stable(cluster)
        stop_removed_nodes(cluster)
        run_until_stable(cluster)
        outcomes.append(committed_voters(cluster))
        assert all(cluster.nodes[name].core.state.data["x"] == "after" for name in outcomes[-1])
    assert outcomes[-1] == NEW, "at the end the change is made"
    assert all(outcome in (OLD, NEW) for outcome in outcomes)
