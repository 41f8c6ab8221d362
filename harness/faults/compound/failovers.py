"""Moves that steer elections, so that a node with the wrong log gets its best chance to win."""

from __future__ import annotations

from splitbrain.harness.faults.compound.move import Move
from splitbrain.harness.faults.compound.script import Effect, Script

HANDOVER_ROUNDS = 3
SLOW_LINK_SHARE = 1 / 25  # of the failover time: well below any election timeout


async def handover(script: Script) -> None:
    """Leaves entries of several terms half replicated, as in figure 8 of the Raft paper."""
    leader = await script.wait_for_leader()
    previous_strike: Effect | None = None
    for _ in range(HANDOVER_ROUNDS):
        strike = script.rng.choice((script.isolate, script.mute, script.deafen))(leader)
        if previous_strike is not None:
            script.end(previous_strike)
        previous_strike = strike
        leader = await script.wait_for_successor(leader)
        await script.wait_for_updates(script.rng.choice((0, 0, 1, 3)))
    await script.wait_for_updates()


HANDOVER = Move(
    name="handover",
    summary="each new leader is cut off at once, and its predecessor comes back",
    play=handover,
    families=frozenset({"partition"}),
)

MOVES = (HANDOVER,)
