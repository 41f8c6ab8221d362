"""Moves that keep a replaced leader believing that it leads, while clients read from it."""

from __future__ import annotations

from splitbrain.harness.faults.compound.move import Move
from splitbrain.harness.faults.compound.script import Script

OVERWRITING_UPDATES = 20  # enough to change most of the keys that clients read
ROLLBACK_SECONDS = 60.0


async def clock_rollback(script: Script) -> None:
    """Exposes leases that are measured by the wall clock."""
    leader = await script.wait_for_leader()
    script.set_wall_clock_back(leader, ROLLBACK_SECONDS)
    script.isolate(leader)
    await script.wait_for_successor(leader)
    await script.wait_for_updates(OVERWRITING_UPDATES)


CLOCK_ROLLBACK = Move(
    name="clock-rollback",
    summary="the leader's wall clock is set back, and the leader is replaced",
    play=clock_rollback,
    families=frozenset({"partition", "clock"}),
)

MOVES = (CLOCK_ROLLBACK,)
