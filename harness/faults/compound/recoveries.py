"""Moves that restart nodes, and then make the cluster depend on what these nodes have recovered."""

from __future__ import annotations

from functools import partial

from splitbrain.harness.faults.compound.definition import CompoundFault
from splitbrain.harness.faults.compound.failovers import VISIBLE_UPDATES
from splitbrain.harness.faults.compound.script import Script
from splitbrain.harness.faults.compound.sync_blocker import cut_power_in_sync

MISSED_UPDATES = 150  # with a small snapshot threshold, a node that has missed so many needs a snapshot
MAX_ABSENCE_FAILOVERS = 4


async def followers_lose_power(script: Script, *, in_sync: bool = False) -> None:
    """Exposes acknowledgements before the sync, reads before a new leader has caught up, and forgotten terms."""
    script.controls.expect_power_cut(script.nodes)
    old_leader = await script.wait_for_stable_leader()
    followers = script.others(old_leader)
    if in_sync:
        outage = await cut_power_in_sync(script, followers)
    else:
        await script.wait_for_updates(1)
        outage = script.cut_power(*followers)
    isolation = script.isolate(old_leader)
    # On slow links the next leader takes a while to learn what is committed.
    slow_links = script.slow_down_links()
    script.end(outage)
    await script.wait_until_serving(followers)
    successor = await script.wait_for_leader(followers)
    await script.wait_for_updates(VISIBLE_UPDATES)
    script.end(slow_links)
    # The old leader competes with nodes that have newer entries, but that may have forgotten their term.
    script.isolate(successor)
    script.end(isolation)
    await script.wait_for_successor(successor)
    await script.wait_for_updates()


async def relapse(script: Script) -> None:
    """Exposes snapshots that are wrong, or that are acknowledged before they are durable."""
    leader = await script.wait_for_stable_leader()
    node = script.others(leader)[0]
    absence = script.kill(node)
    # On slow links there are always uncommitted entries, so every snapshot is taken in the presence of some.
    slow_links = script.slow_down_links()
    await script.wait_for_updates(MISSED_UPDATES, timeout_seconds=MAX_ABSENCE_FAILOVERS * script.failover_seconds)
    script.end(slow_links, absence)
    await script.wait_until_serving([node])
    # From now on updates need the node, so they show that it has caught up.
    script.isolate(*script.largest_minority(leader, node))
    await script.wait_for_updates()
    script.end(script.kill(node))
    await script.wait_until_serving([node])
    await script.promote(node)
    await script.wait_for_updates(VISIBLE_UPDATES)


MOVES = (
    CompoundFault(
        name="followers-lose-power",
        summary="all followers lose power, and restart while the leader is cut off",
        run=partial(followers_lose_power, in_sync=True),
        fault_types=frozenset({"partition", "delay", "kill", "power", "stall"}),
        needs_leader=False,
        simulated_run=followers_lose_power,
    ),
    CompoundFault(
        name="relapse",
        summary="a node is killed again as soon as it has caught up, and is then made the leader",
        run=relapse,
        fault_types=frozenset({"partition", "delay", "kill"}),
        needs_leader=False,
    ),
)
