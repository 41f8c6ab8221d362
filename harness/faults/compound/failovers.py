"""Moves that steer elections, so that a node with the wrong log gets its best chance to win."""

from __future__ import annotations

from splitbrain.harness.faults.compound.definition import CompoundFault
from splitbrain.harness.faults.compound.script import DELAY_STEP_SHARE, SLOW_LINK_SHARE, ActiveInjection, Script

HANDOVER_ROUNDS = 3
LAGGING_ROUNDS = 2  # with pre-vote, it is a matter of luck which node asks for votes first
VISIBLE_UPDATES = 10  # if so many are lost, a later read almost certainly shows it


async def handover(script: Script) -> None:
    """Leaves entries of several terms half replicated, and interrupts requests that are about to commit."""
    leader = await script.wait_for_stable_leader()
    previous_strike: ActiveInjection | None = None
    for _ in range(HANDOVER_ROUNDS):
        strike = script.rng.choice((script.isolate, script.mute))(leader)
        if previous_strike is not None:
            script.end(previous_strike)
        previous_strike = strike
        leader = await script.wait_for_successor(leader)
        await script.wait_for_updates(script.rng.choice((0, 0, 1, 3)))
    await script.wait_for_updates()


async def deposed_leader(script: Script) -> None:
    """Exposes votes for the longer instead of the newer log, and mistakes in the repair of a diverged log."""
    old_leader = await script.wait_for_stable_leader()
    # While delayed responses still arrive, the leader goes on accepting updates, and so its uncommitted tail grows.
    delay = await script.delay_responses(old_leader, step_count=3)
    lost_requests = script.mute(old_leader)
    await script.sleep(2 * DELAY_STEP_SHARE * script.failover_seconds)
    # The last responses are lost. The successor commits their entries, which the old leader cannot confirm to clients.
    lost_responses = script.deafen(old_leader)
    isolation = script.isolate(old_leader)
    script.end(delay)
    await script.sleep(2 * DELAY_STEP_SHARE * script.failover_seconds)
    script.end(lost_requests, lost_responses)
    # On a slow link the repair of the log takes several heartbeats, which then meet the entries that are still wrong.
    slow_link = script.delay(script.edges_to(old_leader), SLOW_LINK_SHARE * script.failover_seconds)
    await script.wait_for_updates(3)  # fewer than the old leader has in its tail
    successor = await script.wait_for_leader(script.others(old_leader))
    script.isolate(successor)
    script.end(isolation)
    await script.wait_for_successor(successor)
    await script.wait_for_updates(1, timeout_seconds=script.failover_seconds / 3)
    script.end(slow_link)
    await script.promote(old_leader)
    await script.wait_for_updates()


async def lagging_follower(script: Script) -> None:
    """Exposes votes for a node that lacks committed entries of the current term."""
    for _ in range(LAGGING_ROUNDS):
        leader = await script.wait_for_stable_leader()
        lag = script.isolate(*script.largest_minority(leader))
        # The lagging nodes are campaigning already when the others begin to miss the leader.
        await script.sleep(0.7 * script.failover_seconds)
        await script.wait_for_updates(1)
        isolation = script.isolate(leader)
        script.end(lag)
        await script.wait_for_successor(leader)
        script.end(isolation)
    await script.wait_for_updates()


async def late_connection(script: Script) -> None:
    """Exposes followers that let an old request undo what they have acknowledged since."""
    leader = await script.wait_for_stable_leader()
    lagging_nodes = script.largest_minority(leader)
    follower, *other_followers = script.others(leader, *lagging_nodes)
    held_connection = script.hold_connection(leader, follower)
    await script.wait_for_updates()
    # From now on updates need the follower, so they show that the leader has reached it over another connection.
    lag = script.isolate(*lagging_nodes)
    await script.wait_for_updates(VISIBLE_UPDATES, timeout_seconds=1.5 * script.failover_seconds)
    script.pause(leader)
    if rivals := other_followers[: len(lagging_nodes) - 1]:
        script.isolate(*rivals)
    script.end(held_connection, lag)
    await script.wait_for_successor(leader)
    await script.wait_for_updates()


async def swizzle(script: Script) -> None:
    """Reorders messages across links and passes through many asymmetric partitions, as FoundationDB's tests do."""
    await script.wait_for_stable_leader()
    edges = script.all_edges()
    script.rng.shuffle(edges)
    interval_seconds = script.failover_seconds / len(edges)
    holds = []
    for edge in edges:
        holds.append(script.hold([edge]))
        await script.sleep(script.rng.uniform(0, 2 * interval_seconds))
    script.rng.shuffle(holds)
    for hold in holds:
        script.end(hold)
        await script.sleep(script.rng.uniform(0, 2 * interval_seconds))


MOVES = (
    CompoundFault(
        name="handover",
        summary="each new leader is cut off at once, and its predecessor comes back",
        run=handover,
        fault_types=frozenset({"partition"}),
    ),
    CompoundFault(
        name="deposed-leader",
        summary="a deposed leader returns with many uncommitted entries, and is then made the leader again",
        run=deposed_leader,
        fault_types=frozenset({"partition", "delay"}),
    ),
    CompoundFault(
        name="lagging-follower",
        summary="a follower that has missed updates gets the best chance to replace the leader",
        run=lagging_follower,
        fault_types=frozenset({"partition"}),
    ),
    CompoundFault(
        name="late-connection",
        summary="one connection of the leader is held back, and delivered when the leader is gone",
        run=late_connection,
        fault_types=frozenset({"partition", "clog", "pause"}),
    ),
    CompoundFault(
        name="swizzle",
        summary="all links are held back one by one, and released in another order",
        run=swizzle,
        fault_types=frozenset({"partition", "clog"}),
        needs_leader=False,
    ),
)
