"""Moves that use the nodes' disks: they hold or fail syncs to reach states that last only a millisecond otherwise.

A held sync is a slow disk, which a correct store must survive like the kills, power cuts and partitions around it. If
the cluster takes another course than a move expects, the move still does nothing but these faults.
"""

from __future__ import annotations

import errno
from collections.abc import Sequence
from contextlib import ExitStack

from splitbrain.harness.disk.interface import SyncFault
from splitbrain.harness.faults.compound.cluster_controls import Injection
from splitbrain.harness.faults.compound.definition import CompoundFault
from splitbrain.harness.faults.compound.failovers import VISIBLE_UPDATES, handover
from splitbrain.harness.faults.compound.real_driver import RealControls, real_controls
from splitbrain.harness.faults.compound.recoveries import followers_lose_power
from splitbrain.harness.faults.compound.script import GaveUpError, Script
from splitbrain.harness.faults.compound.sync_blocker import (
    ANY_SYNC,
    STALL_SHARE,
    CampaignHold,
    DiskHold,
    catch_new_leader,
    cut_power_in_sync,
    find_log_sync,
    wait_for_all,
    wait_for_starts,
)

TAIL_SHARE = 0.4  # of the failover time: most of an election timeout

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
    log_sync = await find_log_sync(script)

    # The voters fall behind, so that they can vote for either candidate. Both candidates get ready for the same term.
    # Without pre-vote, they are held when they begin to campaign. With pre-vote, they wait until they reach the voters.
    outage = script.kill(*voters)
    await script.wait_for_updates(2, script.failover_seconds)
    rival_outage = script.kill(rival)
    campaigns = [CampaignHold(script, rival), CampaignHold(script, favorite)]
    for node in bystanders:
        script.kill(node)
    rival_isolation = script.isolate(rival)
    script.end(rival_outage)
    await wait_for_starts(script, [rival], campaigns)
    await wait_for_all(script, campaigns, script.failover_seconds)
    script.end(outage)
    await wait_for_starts(script, voters, campaigns)

    # Each held sync slows the election down, which has to end before it times out. So the favorite holds only its log.
    voter_holds = [DiskHold(script, node, ANY_SYNC) for node in voters]
    favorite_hold = DiskHold(script, favorite, log_sync)
    if await catch_new_leader(script, [favorite_hold, *voter_holds]) is not favorite_hold:
        raise GaveUpError
    term = script.controls.leader_term(favorite)
    outage = script.cut_power(*voters)
    favorite_isolation = script.isolate(favorite)  # voters that hear a leader ignore candidates
    script.end(*(hold.effect for hold in voter_holds), rival_isolation, outage)
    await script.wait_until_serving(voters)
    script.end(campaigns[0].effect)
    leader = await script.wait_for_leader([rival, *voters])
    if script.controls.leader_term(leader) != term:
        return

    await script.wait_for_updates()
    script.end(favorite_isolation)
    await script.sleep(STALL_SHARE * script.failover_seconds)  # for the first winner to reach the voters again
    script.end_all()
    await script.wait_for_updates(VISIBLE_UPDATES)
    await _show_state(script, favorite)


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
    if await script.wait_for_leader(script.others(first)) != second:
        return  # the voters got an entry of the new term together with the old ones, so these are rightly committed
    await script.wait_for_updates()
    script.end(pause, *bystander_outages)
    await script.wait_for_updates()
    await _show_state(script, first)


async def stale_tail(script: Script) -> None:
    """Lets a node with uncommitted entries hear what is committed before it gets the entries that replace its own."""
    old_leader = await script.wait_for_stable_leader()
    silence = script.mute(old_leader)  # updates that followers forward still reach it, and add to its tail
    await script.sleep(TAIL_SHARE * script.failover_seconds)
    outage = script.kill(old_leader)  # so it neither hears its successor's first request nor campaigns
    leader = await script.wait_for_leader(script.others(old_leader))
    await script.wait_for_updates(1)  # as few as possible, so that the commit index stays within the tail
    hold = DiskHold(script, leader, ANY_SYNC)
    script.end(silence)
    await hold.wait(script.failover_seconds)
    # From now on no other node can be elected, and updates need the old leader. If it commits its tail and refuses the
    # repair, the commit index stays where it is, so the node can serve reads before a snapshot replaces its state.
    script.isolate(*script.largest_minority(leader, old_leader))
    script.end(outage)
    await script.wait_until_serving([old_leader])
    await script.sleep(STALL_SHARE * script.failover_seconds)
    script.end(hold.effect)
    await script.wait_for_updates()
    await _show_state(script, old_leader)


async def _show_state(script: Script, node: str) -> None:
    """Lets the node serve clients as the leader."""
    await script.promote(node)
    await script.wait_for_updates(VISIBLE_UPDATES)


async def leader_loses_power(script: Script) -> None:
    """Exposes leaders that count their own copy of an entry before it is durable."""
    leader = await script.wait_for_stable_leader()
    script.controls.expect_power_cut([leader])
    # The nodes are killed, because they would get the entries later if their links were only held back.
    lagging_nodes = script.largest_minority(leader)
    absence = script.kill(*lagging_nodes)
    outage = await cut_power_in_sync(script, [leader])
    witnesses = script.largest_minority(leader, *lagging_nodes)
    script.isolate(*witnesses)
    script.end(outage, absence)
    await script.wait_until_serving([leader, *lagging_nodes])
    await script.wait_for_leader(script.others(*witnesses))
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
    context, fault_id, manner = controls.context, controls.life.fault.id, SyncFault(error=error)
    failing: list[str] = []

    def count_failed_syncs() -> int:
        return sum(context.disks.sync_counts(node).failed for node in nodes)

    def restart() -> None:
        with ExitStack() as steps:  # they run in reverse order, even if one of them fails
            steps.callback(controls.cut_power(failing).undo)
            for node in failing:
                steps.callback(context.disks.remove_sync_fault, node, manner)
            for node in nodes:
                steps.callback(context.nodes[node].forbid_exit, fault_id)

    failed_before = count_failed_syncs()
    with ExitStack() as on_error:
        on_error.callback(restart)
        for node in nodes:
            context.nodes[node].allow_exit(fault_id)
            context.disks.add_sync_fault(node, manner)
            failing.append(node)
        on_error.pop_all()
    return Injection("failed sync", restart, lambda: count_failed_syncs() > failed_before or None)


MOVES = (
    CompoundFault(
        name="double-vote",
        summary="the voters of a new leader lose power, and another node asks for their votes in the same term",
        run=double_vote,
        fault_types=FAMILIES - {"pause"},
        simulated_run=followers_lose_power,
    ),
    CompoundFault(
        name="figure-8",
        summary="two leaders take turns, and each is stopped before the first entry of its term has spread",
        run=figure_8,
        fault_types=FAMILIES,
        simulated_run=handover,
    ),
    CompoundFault(
        name="stale-tail",
        summary="a deposed leader returns while the log of its successor is stalled, and is then elected again",
        run=stale_tail,
        fault_types=FAMILIES - {"pause", "power"},
        simulated_run=handover,
    ),
    CompoundFault(
        name="leader-loses-power",
        summary="the leader loses power in a sync, and restarts among nodes that have missed its last updates",
        run=leader_loses_power,
        fault_types=FAMILIES - {"pause"},
        simulated_run=followers_lose_power,
    ),
    CompoundFault(
        name="all-disks-fail",
        summary="the syncs of all nodes fail, and then all nodes lose power",
        run=all_disks_fail,
        fault_types=frozenset({"kill", "power", "disk"}),
        needs_leader=False,
        simulated_run=followers_lose_power,
    ),
)
