"""Moves that keep a replaced leader believing that it leads, while clients read from it."""

from __future__ import annotations

from splitbrain.harness.faults.compound.definition import CompoundFault
from splitbrain.harness.faults.compound.script import FEW_UPDATES, ActiveInjection, Script

OVERWRITING_UPDATES = 15  # enough to change most of the keys that clients read
ROLLBACK_SECONDS = 60.0
HOW_TO_EXCLUDE = "`--faults chaos,-clock` leaves out wrong clocks."
DELAY_STEPS = 14  # together they are longer than a failover

# Durations are shares of the store's failover time, which is usually two or three election timeouts.
HELD_RESPONSES_SHARE = 0.1
READING_SHARE = 0.3  # for clients to get their responses from the old leader


async def late_responses(script: Script) -> None:
    """Exposes leaders that trust a response for when it arrived, and not for when its request was sent."""
    leader = await script.wait_for_stable_leader()
    await script.delay_responses(leader, DELAY_STEPS)
    script.mute(leader)
    await script.wait_for_successor(leader)
    await _overwrite_and_read(script)


async def paused_leader(script: Script) -> None:
    """Exposes leaders that serve waiting reads before they check their role, and followers that obey two leaders."""
    leader = await script.wait_for_stable_leader()
    responses = await _hold_responses(script, leader)
    pause = script.pause(leader)
    successor = await script.wait_for_successor(leader)
    await _overwrite_and_read(script)
    script.separate(leader, successor)
    script.end(responses, pause)
    await script.wait_for_updates(2 * FEW_UPDATES)


async def stopped_clock(script: Script) -> None:
    """Exposes reads that no majority has confirmed, or that responses to earlier requests have confirmed."""
    leader = await script.wait_for_stable_leader()
    responses = await _hold_responses(script, leader)
    script.stop_clock(leader)
    script.mute(leader)
    await script.wait_for_successor(leader)
    await _overwrite_and_read(script)
    script.end(responses)
    await script.wait_for_updates()


async def clock_rollback(script: Script) -> None:
    """Exposes leases that are measured by the wall clock."""
    leader = await script.wait_for_stable_leader()
    script.set_wall_clock_back(leader, ROLLBACK_SECONDS)
    script.isolate(leader)
    await script.wait_for_successor(leader)
    await _overwrite_and_read(script)


async def _hold_responses(script: Script, leader: str) -> ActiveInjection:
    """Collects responses that confirm the leader. News of its successor comes later, and is not delivered with them."""
    window_seconds = HELD_RESPONSES_SHARE * script.failover_seconds
    responses = script.hold(script.edges_to(leader), window_seconds)
    await script.sleep(window_seconds)
    return responses


async def _overwrite_and_read(script: Script) -> None:
    """Waits until the successor has changed the data, and clients have sent new reads to the old leader."""
    await script.wait_for_updates(OVERWRITING_UPDATES)
    await script.sleep(READING_SHARE * script.failover_seconds)


MOVES = (
    CompoundFault(
        name="late-responses",
        summary="the leader still receives delayed responses when it has been replaced",
        run=late_responses,
        fault_types=frozenset({"partition", "delay"}),
    ),
    CompoundFault(
        name="paused-leader",
        summary="a paused leader is replaced, and wakes up to old responses and waiting clients",
        run=paused_leader,
        fault_types=frozenset({"partition", "clog", "pause"}),
    ),
    CompoundFault(
        name="stopped-clock",
        summary="the leader's clock stops, the leader is replaced, and then it receives old responses",
        run=stopped_clock,
        fault_types=frozenset({"partition", "clog", "clock"}),
        opt_in=True,
        caveat="A store whose leases assume a bounded clock drift need not survive this.",
    ),
    CompoundFault(
        name="clock-rollback",
        summary="the leader's wall clock is set back, and the leader is replaced",
        run=clock_rollback,
        fault_types=frozenset({"partition", "clock"}),
        caveat=f"A store that requires synchronized wall clocks need not survive this; {HOW_TO_EXCLUDE}",
    ),
)
