"""Defines multi-step faults in which clients read from an old leader that does not know that it was replaced."""

from __future__ import annotations

from splitbrain.harness.faults.compound.compound_fault_definition import CompoundFault
from splitbrain.harness.faults.compound.scenario_scripting_api import (
    FEW_UPDATES,
    ActiveInjection,
    Script,
    ScriptAbortedError,
)

# The new leader commits this many updates, which changes most keys and so makes the old leader's data stale.
OVERWRITING_UPDATES = 15
ROLLBACK_SECONDS = 60.0
# The number of small steps used to increase the delay of the followers' responses. The final delay is longer than a
# failover, so the old leader still receives responses after it was replaced. Adding the whole delay at once would leave
# the leader without responses for so long that it would step down.
DELAY_STEP_COUNT = 14
ADAPTED_DELAY_STEP_COUNT = 24  # also outlasts a split vote

# The next two durations are fractions of a leader failover, which usually takes two or three election timeouts.
HELD_RESPONSES_SHARE = 0.1
# How long clients get to read stale data from the old leader, as a fraction of the leader failover time.
READING_SHARE = 0.3


async def delay_responses_past_failover(script: Script) -> None:
    """Delays the followers' responses, so that the leader still receives them after it has been replaced.

    This finds leaders that start a lease when a response arrives, instead of when the request was sent.
    """
    leader = await script.wait_for_stable_leader()
    step_count = ADAPTED_DELAY_STEP_COUNT if script.parameters.is_adapted else DELAY_STEP_COUNT
    await script.delay_responses(leader, step_count)
    script.block_outgoing(leader)
    await script.wait_for_successor(leader)
    has_two_leaders = bool(script.controls.leader_term(leader))
    await _await_overwrites_and_stale_reads(script)
    if not has_two_leaders:
        raise ScriptAbortedError


async def pause_leader_past_failover(script: Script) -> None:
    """Pauses the leader until it has been replaced, and then resumes it.

    This finds leaders that serve queued reads without checking that they still lead. It also finds followers that obey
    two leaders.
    """
    leader = await script.wait_for_stable_leader()
    responses = await _hold_responses_to_leader(script, leader)
    pause = script.pause(leader)
    successor = await script.wait_for_successor(leader)
    await _await_overwrites_and_stale_reads(script)
    script.block_link_between(leader, successor)
    script.undo(responses, pause)
    await script.wait_for_updates(2 * FEW_UPDATES)


async def stop_leader_clock_past_failover(script: Script) -> None:
    """Tests whether a deposed leader serves stale reads while its clock is stopped.

    With its clock stopped, the leader never times out, so it believes that it still leads after it has been replaced.
    It then receives old responses from its followers, which were held back.

    A correct leader confirms with a majority that it still leads before each read. A buggy one skips that check, or
    takes the old responses as confirmation.
    """
    leader = await script.wait_for_stable_leader()
    responses = await _hold_responses_to_leader(script, leader)
    script.stop_clock(leader)
    script.block_outgoing(leader)
    await script.wait_for_successor(leader)
    await _await_overwrites_and_stale_reads(script)
    script.undo(responses)
    await script.wait_for_updates()


async def roll_back_leader_wall_clock(script: Script) -> None:
    """Sets the leader's wall clock back and isolates the leader, to find leases that rely on the wall clock."""
    leader = await script.wait_for_stable_leader()
    script.set_wall_clock_back(leader, ROLLBACK_SECONDS)
    script.isolate(leader)
    await script.wait_for_successor(leader)
    await _await_overwrites_and_stale_reads(script)


async def _hold_responses_to_leader(script: Script, leader: str) -> ActiveInjection:
    """Captures the followers' next few responses, so that they can be delivered after the leader is replaced.

    Later messages to the leader are dropped, because they would tell it about the new leader.
    """
    window_seconds = HELD_RESPONSES_SHARE * script.failover_seconds
    responses = script.hold_messages(script.edges_to(leader), window_seconds)
    await script.sleep(window_seconds)
    return responses


async def _await_overwrites_and_stale_reads(script: Script) -> None:
    """Waits until the new leader has changed the data, and then gives clients time to read from the old leader."""
    await script.wait_for_updates(OVERWRITING_UPDATES)
    await script.sleep(READING_SHARE * script.failover_seconds)


MOVES = (
    CompoundFault(
        name="late-responses",
        summary="the leader still receives delayed responses when it has been replaced",
        run=delay_responses_past_failover,
        fault_types=frozenset({"partition", "delay"}),
    ),
    CompoundFault(
        name="paused-leader",
        summary="a paused leader is replaced, and wakes up to old responses and waiting clients",
        run=pause_leader_past_failover,
        fault_types=frozenset({"partition", "clog", "pause"}),
    ),
    CompoundFault(
        name="stopped-clock",
        summary="the leader's clock stops, the leader is replaced, and then it receives old responses",
        run=stop_leader_clock_past_failover,
        fault_types=frozenset({"partition", "clog", "clock"}),
        opt_in=True,
        caveat="A store whose leases assume a bounded clock drift need not survive this.",
    ),
    CompoundFault(
        name="clock-rollback",
        summary="the leader's wall clock is set back, and the leader is replaced",
        run=roll_back_leader_wall_clock,
        fault_types=frozenset({"partition", "clock"}),
        caveat=(
            "A store that requires synchronized wall clocks need not survive this;"
            " `--faults chaos,-clock` leaves out wrong clocks."
        ),
    ),
)
