"""Defines compound faults that try to get a node with an outdated log elected, which a correct store must prevent."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from splitbrain.harness.faults.compound.compound_fault_definition import CompoundFault
from splitbrain.harness.faults.compound.real import UPDATE_POLL_SECONDS, get_real_node_controller, wait_for_new_update
from splitbrain.harness.faults.compound.scenario_scripting_api import (
    DELAY_STEP_SHARE,
    SLOW_LINK_SHARE,
    UPDATE_TIMEOUT_SECONDS,
    ActiveInjection,
    Script,
    ScriptAbortedError,
)
from splitbrain.harness.faults.step import Effect

HANDOVER_ROUNDS = 3
# The number of attempts to get a lagging follower elected. An attempt can miss, because another node may happen to
# campaign first.
LAGGING_ROUNDS = 2
RESET_ROUNDS = 3  # After an election, even a buggy follower refuses the data of the old term.
# The number of updates that a multi-step fault waits for at a point where a buggy store could lose data. If a store
# loses that many updates, a later read almost certainly notices.
UPDATES_TO_EXPOSE_LOSS = 10


async def isolate_each_new_leader(script: Script) -> None:
    """Cuts off each new leader soon after its election, so that entries of several terms stay half replicated."""
    leader = await script.wait_for_stable_leader()
    previous_partition: ActiveInjection | None = None
    for _ in range(HANDOVER_ROUNDS):
        partition = script.rng.choice((script.isolate, script.block_outgoing))(leader)
        if previous_partition is not None:
            script.undo(previous_partition)
        previous_partition = partition
        leader = await script.wait_for_successor(leader)
        await script.wait_for_updates(script.rng.choice((0, 0, 1, 3)))
    await script.wait_for_updates()


async def reelect_deposed_leader(script: Script) -> None:
    """Lets a cut-off leader append many uncommitted entries, and then brings it back for the next election.

    This finds nodes that vote for the longer log instead of the newer one, and bugs in repairing a diverged log.
    """
    old_leader = await script.wait_for_stable_leader()
    # The leader is about to be cut off, and should then append as many entries as possible. So delay the followers'
    # responses. They keep arriving for a while after the cut, which makes the leader notice the partition late.
    delay = await script.delay_responses(old_leader, step_count=3)
    lost_requests = script.block_outgoing(old_leader)
    await script.sleep(2 * DELAY_STEP_SHARE * script.failover_seconds)
    # So far only the leader's outgoing messages were blocked. Now drop its incoming messages too, so that it never
    # learns that its latest entries were replicated.
    lost_responses = script.block_incoming(old_leader)
    isolation = script.isolate(old_leader)
    script.undo(delay)
    await script.sleep(2 * DELAY_STEP_SHARE * script.failover_seconds)
    script.undo(lost_requests, lost_responses)
    # Slow down the links to the old leader, so that repairing its log takes longer. That tests how the old leader
    # handles heartbeats while it still has conflicting entries.
    slow_link = script.delay_messages(script.edges_to(old_leader), SLOW_LINK_SHARE * script.failover_seconds)
    # Let the new leader commit only a few entries, so that the old leader's log remains the longer one. A buggy voter
    # that compares only log lengths would then vote for the old leader.
    await script.wait_for_updates(3)
    successor = await script.wait_for_leader(script.other_nodes(old_leader))
    script.isolate(successor)
    script.undo(isolation)
    await script.wait_for_successor(successor)
    await script.wait_for_updates(1, timeout_seconds=script.failover_seconds / 3)
    script.undo(slow_link)
    await script.promote(old_leader)
    await script.wait_for_updates()


async def favor_lagging_follower_in_election(script: Script) -> None:
    """Gives a lagging follower a head start in an election. Correct nodes must refuse to vote for it."""
    for _ in range(LAGGING_ROUNDS):
        leader = await script.wait_for_stable_leader()
        lag = script.isolate(*script.largest_minority(leader))
        # During this sleep the isolated nodes start to campaign, which gives them a head start in the next election.
        await script.sleep(0.7 * script.failover_seconds)
        await script.wait_for_updates(1)
        isolation = script.isolate(leader)
        script.undo(lag)
        await script.wait_for_successor(leader)
        script.undo(isolation)
    await script.wait_for_updates()


async def deliver_stale_connection_after_failover(script: Script) -> None:
    """Stalls one connection from the leader to a follower, and delivers its old requests much later.

    A buggy follower then obeys an old request, and deletes newer entries that it has already acknowledged.
    """
    leader = await script.wait_for_stable_leader()
    lagging_nodes = script.largest_minority(leader)
    follower, *other_followers = script.other_nodes(leader, *lagging_nodes)
    held_connection = script.hold_connection(leader, follower)
    await script.wait_for_updates()
    # One TCP connection from the leader to `follower` is now stalled. The next step needs newer requests to have
    # reached `follower` on another connection. To detect that, isolate `lagging_nodes`, so that the leader cannot
    # commit without `follower`. Any new commit then proves that newer requests have arrived.
    lag = script.isolate(*lagging_nodes)
    await script.wait_for_updates(UPDATES_TO_EXPOSE_LOSS, timeout_seconds=1.5 * script.failover_seconds)
    await _deliver_without_leader(script, leader, other_followers, held_connection, lag)


async def deliver_data_of_reset_connections(script: Script) -> None:
    """Like the move above, but the leader gets a reset, so that even one without timeouts opens another connection."""
    timeout_seconds = UPDATE_TIMEOUT_SECONDS * script.controls.time_scale
    for _ in range(RESET_ROUNDS):
        leader = await script.wait_for_stable_leader()
        lagging_nodes = script.largest_minority(leader)
        follower, *other_followers = script.other_nodes(leader, *lagging_nodes)
        held_data = await _reset_and_hold_data(script, leader, follower, timeout_seconds)
        await script.wait_for_updates()
        if script.current_leader() == leader:
            break
        script.undo(held_data)
    else:
        script.record_line("the leader did not outlast any reset")
        raise ScriptAbortedError
    lag = script.isolate(*lagging_nodes)
    # The next acknowledgements may be those of updates that the lagging nodes have too.
    if await wait_for_new_update(script, timeout_seconds):
        await script.wait_for_updates(UPDATES_TO_EXPOSE_LOSS)
    await _deliver_without_leader(script, leader, other_followers, held_data, lag)


async def _reset_and_hold_data(script: Script, leader: str, follower: str, timeout_seconds: float) -> ActiveInjection:
    controls, data = get_real_node_controller(script), f"data from {leader} to {follower}"
    since_ns, injection = controls.steps.now_ns(), controls.reset_and_hold_data((leader, follower))
    active = script.track(injection, f"began to intercept {data}", f"released the intercepted {data}")
    if not await script.wait_until(injection.verify, timeout_seconds, UPDATE_POLL_SECONDS):
        script.record_line(f"no TCP connection carried enough {data}")
        raise ScriptAbortedError
    text = f"{data} was held back, and its connection was reset"
    step = controls.steps.begin(Effect.BAD_REQUESTS, [follower], text, links=[(leader, follower)], since_ns=since_ns)
    active.injection = injection.after_undo(partial(controls.steps.end, step))
    script.record_line(f"reset a connection at {leader}, and held back its last {data}")
    return active


async def _deliver_without_leader(
    script: Script, leader: str, other_followers: Sequence[str], held: ActiveInjection, lag: ActiveInjection
) -> None:
    """Leaves the election to the lagging nodes and the follower that gets the old requests."""
    script.pause(leader)
    if rivals := other_followers[: len(lag.isolated_nodes) - 1]:
        script.isolate(*rivals)
    script.undo(held, lag)
    await script.wait_for_successor(leader)
    await script.wait_for_updates()


async def stall_and_release_links_in_random_order(script: Script) -> None:
    """Stalls the links one by one and then releases them in random order, as FoundationDB's tests do.

    This reorders messages across links, and creates many different asymmetric partitions.
    """
    await script.wait_for_stable_leader()
    edges = script.all_edges()
    script.rng.shuffle(edges)
    interval_seconds = script.failover_seconds / len(edges)
    clogs = []
    for edge in edges:
        clogs.append(script.hold_messages([edge]))
        await script.sleep(script.rng.uniform(0, 2 * interval_seconds))
    script.rng.shuffle(clogs)
    for clog in clogs:
        script.undo(clog)
        await script.sleep(script.rng.uniform(0, 2 * interval_seconds))


async def promote_follower(script: Script) -> None:
    leader = await script.wait_for_leader()
    await script.promote(script.other_nodes(leader)[0])
    await script.wait_for_updates()


# Chaos does not plan this move, but adds it where it is needed (`harness/driver/promotion.py`).
PROMOTION = CompoundFault(
    name="promotion",
    summary="a follower is made the leader, so that clients read its data",
    run=promote_follower,
    fault_types=frozenset({"partition"}),
    opt_in=True,
)
LATE_DATA = CompoundFault(
    name="late-data",
    summary="a connection of the leader is reset, and its last data is delivered when the leader is gone",
    run=deliver_data_of_reset_connections,
    fault_types=frozenset({"partition", "request", "pause"}),
    simulated_run=deliver_stale_connection_after_failover,
)
MOVES = (
    PROMOTION,
    LATE_DATA,
    CompoundFault(
        name="handover",
        summary="each new leader is cut off at once, and its predecessor comes back",
        run=isolate_each_new_leader,
        fault_types=frozenset({"partition"}),
    ),
    CompoundFault(
        name="deposed-leader",
        summary="a deposed leader returns with many uncommitted entries, and is then made the leader again",
        run=reelect_deposed_leader,
        fault_types=frozenset({"partition", "delay"}),
    ),
    CompoundFault(
        name="lagging-follower",
        summary="a follower that has missed updates gets the best chance to replace the leader",
        run=favor_lagging_follower_in_election,
        fault_types=frozenset({"partition"}),
    ),
    CompoundFault(
        name="late-connection",
        summary="one connection of the leader is held back, and delivered when the leader is gone",
        run=deliver_stale_connection_after_failover,
        fault_types=frozenset({"partition", "clog", "pause"}),
    ),
    CompoundFault(
        name="swizzle",
        summary="all links are held back one by one, and released in another order",
        run=stall_and_release_links_in_random_order,
        fault_types=frozenset({"partition", "clog"}),
        needs_leader=False,
    ),
)
