"""Moves that restart nodes, and then make the cluster depend on what these nodes have recovered."""

from __future__ import annotations

from splitbrain.harness.faults.compound.failovers import SLOW_LINK_SHARE
from splitbrain.harness.faults.compound.move import Move
from splitbrain.harness.faults.compound.script import Script


async def followers_lose_power(script: Script) -> None:
    """Exposes acknowledgements before the sync, reads before a new leader has caught up, and forgotten terms."""
    old_leader = await script.wait_for_leader()
    followers = script.others(old_leader)
    script.controls.expect_power_cut(followers)
    await script.wait_for_updates()
    outage = script.cut_power(*followers)
    isolation = script.isolate(old_leader)
    # On slow links the next leader takes a while to learn what is committed.
    slow_links = script.delay(script.all_edges(), 2 * SLOW_LINK_SHARE * script.failover_seconds)
    script.end(outage)
    await script.wait_until_serving(followers)
    successor = await script.wait_for_leader(followers)
    await script.wait_for_updates()
    script.end(slow_links)
    script.isolate(successor)
    script.end(isolation)
    await script.wait_for_successor(successor)
    await script.wait_for_updates()


FOLLOWERS_LOSE_POWER = Move(
    name="followers-lose-power",
    summary="all followers lose power, and restart while the leader is cut off",
    play=followers_lose_power,
    families=frozenset({"partition", "delay", "kill", "power"}),
    needs_leader=False,
)

MOVES = (FOLLOWERS_LOSE_POWER,)
