"""Moves that use the nodes' disks: they hold or fail syncs to reach states that last only a millisecond otherwise.

A held sync is a slow disk, which a correct store must survive like the kills, power cuts and partitions around it. If
the cluster takes another course than a move expects, the move still does nothing but these faults.
"""

from __future__ import annotations

import errno
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial

from splitbrain.harness.faults.compound.controls import Injection
from splitbrain.harness.faults.compound.disk_holds import (
    ANY_SYNC,
    CampaignHold,
    DiskHold,
    catch_new_leader,
    find_log_sync,
    wait_for_all,
)
from splitbrain.harness.faults.compound.failovers import VISIBLE_UPDATES, handover
from splitbrain.harness.faults.compound.move import Move
from splitbrain.harness.faults.compound.real import RealControls, real_controls
from splitbrain.harness.faults.compound.recoveries import followers_lose_power
from splitbrain.harness.faults.compound.script import ELECTION_TIMEOUT_SECONDS, LEADER_POLL_SECONDS, GaveUpError, Script
from splitbrain.harness.ground.disks import Manner

STALL_SHARE = 1 / 4  # of the failover time: several heartbeats, but less than an election timeout
FAMILIES = frozenset({"partition", "kill", "pause", "power", "stall"})


def _split_voters(script: Script, *candidates: str) -> tuple[list[str], list[str]]:
    """Splits the other nodes into voters, which make a majority only together with a candidate, and bystanders."""
    others, voter_count = script.others(*candidates), len(script.nodes) // 2
    return others[:voter_count], others[voter_count:]


async def double_vote(script: Script) -> None:
    """Asks the same voters twice in one term, with a power cut in between.

    If they have forgotten their votes, or have responded before the votes were durable, the term has two leaders, and
    both then serve clients.
    """
    rival = await script.wait_for_stable_leader()
    favorite = script.others(rival)[0]
    voters, bystanders = _split_voters(script, rival, favorite)
    script.controls.expect_power_cut(voters)

    # The voters fall behind, so that they can vote for either candidate. Both candidates get ready for the same term.
    outage = script.kill(*voters)
    await script.wait_for_updates(2, script.failover_seconds)
    script.separate(rival, favorite)
    rival_outage = script.kill(rival)
    for node in bystanders:
        script.kill(node)
    campaigns = [CampaignHold(script, rival), CampaignHold(script, favorite)]
    script.end(rival_outage)
    are_ready = await wait_for_all(script, campaigns, 2 * script.failover_seconds)
    script.end(outage)
    # With pre-vote, nodes campaign only once the voters are back.
    if not are_ready and not await wait_for_all(script, campaigns, ELECTION_TIMEOUT_SECONDS * script.controls.tempo):
        raise GaveUpError
    await script.wait_until_serving(voters)

    *voter_holds, favorite_hold = [DiskHold(script, node, ANY_SYNC) for node in (*voters, favorite)]
    await catch_new_leader(script, [favorite_hold, *voter_holds])
    outage = script.cut_power(*voters)
    silence = script.hold([(favorite, voter) for voter in voters])  # voters that hear a leader ignore candidates
    script.end(*(hold.effect for hold in voter_holds), outage)
    await script.wait_until_serving(voters)
    script.end(campaigns[0].effect)
    has_won = await script.wait_until(
        partial(script.current_leader, [rival]), script.failover_seconds / 2, LEADER_POLL_SECONDS
    )
    script.record(f"{rival} {'leads' if has_won else 'was not elected'}")
    script.end(silence)
    if has_won:
        await script.wait_for_updates()
        await script.sleep(STALL_SHARE * script.failover_seconds)  # for the first winner to reach the voters again
    script.end(favorite_hold.effect)
    await script.wait_for_updates(VISIBLE_UPDATES)


async def figure_8(script: Script) -> None:
    """Follows figure 8 of the Raft paper: entries of an old term reach a majority, and are overwritten all the same."""
    first = await script.wait_for_stable_leader()
    script.controls.expect_power_cut(script.others(first))
    log_sync = await find_log_sync(script)

    # (a) The first leader takes updates that reach no other node. (b) Its successor keeps its first entry to itself.
    isolation = script.isolate(first)
    await script.sleep(STALL_SHARE * script.failover_seconds)  # the followers sync what was on its way
    holds = [DiskHold(script, node, log_sync) for node in script.others(first)]
    second_hold = await catch_new_leader(script, holds)
    await second_hold.wait(STALL_SHARE * script.failover_seconds)
    second = second_hold.node
    voters, bystanders = _split_voters(script, first, second)
    second_outage = script.kill(second)
    bystander_outages = [script.cut_power(node) for node in bystanders]
    outages = (script.kill(first), script.cut_power(*voters))
    script.end(*(hold.effect for hold in holds), isolation, *outages)

    # (c) The first leader returns. While its own log is stalled, it can send only the entries of its old term.
    script.controls.expect_power_cut(voters)  # each cut has to be announced
    await script.wait_until_serving([first, *voters])
    first_hold, *voter_holds = [DiskHold(script, node, log_sync) for node in (first, *voters)]
    if await catch_new_leader(script, [first_hold, *voter_holds]) is not first_hold:
        raise GaveUpError
    await script.sleep(STALL_SHARE * script.failover_seconds)
    script.end(first_hold.effect)
    await wait_for_all(script, voter_holds, script.failover_seconds)
    for hold in voter_holds:
        hold.advance()
    await wait_for_all(script, voter_holds, STALL_SHARE * script.failover_seconds)
    await script.sleep(STALL_SHARE / 2 * script.failover_seconds)  # for the leader to apply what it takes for committed

    # (d) The second leader returns, and overwrites these entries.
    pause = script.pause(first)
    outage = script.cut_power(*voters)
    script.end(*(hold.effect for hold in voter_holds), outage, second_outage)
    await script.wait_until_serving([second, *voters])
    await script.wait_for_leader(script.others(first))
    await script.wait_for_updates()
    script.end(pause, *bystander_outages)
    await _show_state(script, first)


async def stale_tail(script: Script) -> None:
    """Lets a node with uncommitted entries hear what is committed before it gets the entries that replace its own."""
    old_leader = await script.wait_for_stable_leader()
    isolation = script.isolate(old_leader)
    leader = await script.wait_for_successor(old_leader)
    outage = script.kill(old_leader)  # otherwise it would campaign, and depose its successor when it returns
    script.end(isolation)
    await script.wait_for_updates(VISIBLE_UPDATES)
    hold = DiskHold(script, leader, ANY_SYNC)
    await hold.wait(script.failover_seconds)
    script.end(outage)
    await script.wait_until_serving([old_leader])
    await script.sleep(STALL_SHARE * script.failover_seconds)
    script.end(hold.effect)
    await _show_state(script, old_leader)


async def _show_state(script: Script, node: str) -> None:
    """Lets the node catch up, and then serve clients as the leader."""
    await script.wait_for_updates()
    await script.promote(node)
    await script.wait_for_updates(VISIBLE_UPDATES)


async def all_disks_fail(script: Script) -> None:
    """Fails the syncs of all nodes and then cuts their power. An update that is acknowledged meanwhile is lost."""
    script.controls.expect_power_cut(script.nodes)
    await script.wait_for_updates()
    injection = fail_syncs(real_controls(script), script.nodes, script.rng.choice((errno.EIO, errno.ENOSPC)))
    failure = script.track(injection, "made the syncs of all nodes fail", "cut the power of all nodes and started them")
    await script.wait_for_updates(VISIBLE_UPDATES, script.failover_seconds)
    script.end(failure)
    await script.wait_until_serving(script.nodes)
    await script.wait_for_updates()


def fail_syncs(controls: RealControls, nodes: Sequence[str], error: int) -> Injection:
    """Fails all syncs of the nodes, which may then exit. Undoing the fault restarts them as after a power cut."""
    context, fault_id, manner = controls.context, controls.life.fault.id, Manner(error=error)
    failing: list[str] = []

    def count_failed_syncs() -> int:
        return sum(context.disks.syncs(node).failed for node in nodes)

    def restart() -> None:
        with ExitStack() as steps:  # they run in reverse order, even if one of them fails
            steps.callback(controls.cut_power(failing).undo)
            for node in failing:
                steps.callback(context.disks.end, node, manner)
            for node in nodes:
                steps.callback(context.nodes[node].forbid_exit, fault_id)

    failed_before = count_failed_syncs()
    with ExitStack() as on_error:
        on_error.callback(restart)
        for node in nodes:
            context.nodes[node].allow_exit(fault_id)
            context.disks.begin(node, manner)
            failing.append(node)
        on_error.pop_all()
    return Injection("failed sync", restart, lambda: count_failed_syncs() > failed_before or None)


MOVES = (
    Move(
        name="double-vote",
        summary="the voters of a new leader lose power, and another node asks for their votes in the same term",
        play=double_vote,
        families=FAMILIES - {"pause"} | {"clog"},
        simulated_play=followers_lose_power,
    ),
    Move(
        name="figure-8",
        summary="two leaders take turns, and each is stopped before the first entry of its term has spread",
        play=figure_8,
        families=FAMILIES,
        simulated_play=handover,
    ),
    Move(
        name="stale-tail",
        summary="a deposed leader returns while the log of its successor is stalled, and is then elected again",
        play=stale_tail,
        families=FAMILIES - {"pause", "power"},
        simulated_play=handover,
    ),
    Move(
        name="all-disks-fail",
        summary="the syncs of all nodes fail, and then all nodes lose power",
        play=all_disks_fail,
        families=frozenset({"kill", "power", "disk"}),
        needs_leader=False,
        simulated_play=followers_lose_power,
    ),
)
