"""A change of the membership in which somebody dies, at every point and whoever it is; every invariant is judged on the way.

From n1, n2, n3 to n3, n4, n5 there is no majority of the old voters among the new ones.
"""

from __future__ import annotations

import pytest
from judge import Judge
from memory_cluster import MemoryCluster
from random_schedule import settle_down, stop_those_who_left

from splitbrain.raftnode.messages import Answer, Change, Limits, Member, Put
from splitbrain.raftnode.replica import LEADER

OLD, NEW = {"n1", "n2", "n3"}, {"n3", "n4", "n5"}
CHANGE = Change((Member("n4"), Member("n5")), (), ("n1", "n2"))


def begun() -> MemoryCluster:
    """n1 leads, and has just been asked; no disk syncs by itself."""
    cluster = MemoryCluster(sorted(OLD), Limits(snapshot_entries=5, kept_entries=0), watcher=Judge(strict=True))
    cluster.join("n4")
    cluster.join("n5")
    cluster.elect("n1")
    for number in range(6):
        cluster.submit("n1", Put("x", number))
        cluster.deliver_all()
    cluster.auto_sync = False
    cluster.submit("n1", CHANGE)
    return cluster


def go_on(cluster: MemoryCluster) -> None:
    """The next thing: a disk that has something to sync, else a message, else whoever is due first."""
    waiting = next((name for name in cluster.ids if cluster.nodes[name].writing or cluster.nodes[name].orders), None)
    if waiting is not None:
        cluster.sync(waiting)
    elif cluster.network:
        cluster.deliver(cluster.network.pop(0))
    else:
        cluster.tick(min(cluster.ids, key=lambda name: cluster.nodes[name].core.deadline))


def voters(cluster: MemoryCluster) -> set[str]:
    """Of the configuration that is committed last."""
    core = max((node.core for node in cluster.nodes.values()), key=lambda core: core.commit)
    assert not core.configuration.old, "no change is left half done"
    return set(core.configuration.voters)


def points() -> int:
    """How many things happen until all the new voters know that the change is complete."""
    cluster, count = begun(), 0
    while any(cluster.nodes[name].core.configuration.voters != ("n3", "n4", "n5") for name in NEW) or cluster.network:
        go_on(cluster)
        count += 1
    return count


@pytest.mark.parametrize("victim", sorted(OLD | NEW))
def test_a_crash_at_every_point_of_a_change_leaves_the_old_or_the_new_members(victim: str) -> None:
    outcomes = []
    for point in range(points()):
        cluster = begun()
        for _ in range(point):
            go_on(cluster)
        cluster.crash(victim)
        cluster.auto_sync = True
        for name in cluster.ids:
            if name != victim:
                cluster.sync(name)
        settle_down(cluster)
        leader = next(node.core for node in cluster.nodes.values() if node.up and node.core.role == LEADER)
        token = cluster.submit(leader.id, Put("x", "after"))
        cluster.deliver_all()
        assert isinstance(cluster.replies[token], Answer), f"without {victim} a majority of each half is left"
        cluster.restart(victim)
        settle_down(cluster)
        stop_those_who_left(cluster)
        settle_down(cluster)
        outcomes.append(voters(cluster))
        assert all(cluster.nodes[name].core.state.data["x"] == "after" for name in outcomes[-1])
    assert outcomes[-1] == NEW, "at the end the change is made"
    assert all(outcome in (OLD, NEW) for outcome in outcomes)
