"""Defines multi-step faults that make fsync block or fail, to reach states that normally last only a millisecond.

These faults combine slow or failing disks with kills, power cuts and partitions. A correct store must survive all of
those in any order. So the faults cause no false alarms, even if a step does not go as planned.
"""

from __future__ import annotations

import errno
from collections.abc import Sequence
from contextlib import ExitStack, suppress

from splitbrain.harness.disk.disk_fault_interface import SyncFault
from splitbrain.harness.faults.compound.blocked_syncs import (
    ANY_SYNC,
    STALL_SHARE,
    CampaignBlocker,
    SyncBlocker,
    cut_power_during_sync,
    identify_log_fsync,
    release_syncs_one_by_one_until_elected,
    wait_until_all_blocked,
    wait_until_started,
)
from splitbrain.harness.faults.compound.compound_fault_definition import CompoundFault
from splitbrain.harness.faults.compound.fault_injection_interface import Injection
from splitbrain.harness.faults.compound.leader_election_scenarios import UPDATES_TO_EXPOSE_LOSS, isolate_each_new_leader
from splitbrain.harness.faults.compound.real import RealControls, get_real_node_controller
from splitbrain.harness.faults.compound.restart_scenarios import cut_power_of_followers
from splitbrain.harness.faults.compound.scenario_scripting_api import (
    ActiveInjection,
    NoLeaderError,
    Script,
    ScriptAbortedError,
)
from splitbrain.harness.faults.step import Effect

# How long a cut-off leader is left running, so that it appends entries that it can never commit. The value is a
# fraction of the leader failover time, and amounts to just under one election timeout.
TAIL_SHARE = 0.4

ELECTION_FAULT_TYPES = frozenset({"partition", "kill", "pause", "power", "stall"})


def _split_voters(script: Script, *candidates: str) -> tuple[list[str], list[str]]:
    """Splits the nodes other than `candidates` into two lists: voters, and nodes that stay out of the election.

    There are just enough voters to form a majority together with one of the candidates.
    """
    others, voter_count = script.other_nodes(*candidates), len(script.nodes) // 2
    return others[:voter_count], others[voter_count:]


async def _hold_two_campaigns(script: Script, first: str, second: str) -> tuple[list[CampaignBlocker], ActiveInjection]:
    """Makes both nodes campaign for the same term, and holds each before it has written its vote for itself.

    Also returns the fault that keeps the two apart.
    """
    voters, bystanders = _split_voters(script, first, second)
    # The voters' logs have to fall behind, so that they may vote for either candidate and cannot win themselves.
    voter_outage = script.kill(*voters)
    await script.wait_for_updates(2, script.failover_seconds)
    # The restart also rids the candidates of dead connections, on which a request for a vote would be lost.
    outages = [script.kill(first), script.kill(second)]
    for node in bystanders:
        script.kill(node)
    campaigns = [CampaignBlocker(script, first), CampaignBlocker(script, second)]
    separation = script.hold_messages([(first, second), (second, first)])
    script.undo(*outages)
    await wait_until_started(script, [first, second], campaigns)
    needs_voters = not await wait_until_all_blocked(script, campaigns, script.failover_seconds)
    for campaign in campaigns:
        campaign.stops_clock = script.parameters.may_stop_clocks
    script.undo(voter_outage)
    await wait_until_started(script, voters, campaigns)
    if needs_voters:
        # With pre-vote, a campaign begins only now. A voter grants pre-votes to both, since they do not bind it.
        await wait_until_all_blocked(script, campaigns, 3 * script.failover_seconds)
    return campaigns, separation


async def _finish_campaign(script: Script, campaign: CampaignBlocker, blockers: Sequence[SyncBlocker]) -> SyncBlocker:
    """Returns the winner's blocker. A candidate whose request is lost needs its clock to try again."""
    if campaign.is_clock_stopped:
        with suppress(NoLeaderError):
            return await release_syncs_one_by_one_until_elected(script, blockers, script.failover_seconds)
        await campaign.resume_clock()
    return await release_syncs_one_by_one_until_elected(script, blockers)


async def request_votes_twice_in_one_term(script: Script) -> None:
    """Tests whether nodes remember their votes after a power cut.

    Some nodes vote for one candidate, and then lose power. After they restart, a second candidate asks for their votes
    in the same term. If the first votes were not on disk, the term gets two leaders, and both serve clients.
    """
    rival = await script.wait_for_stable_leader()
    favorite = script.other_nodes(rival)[0]
    voters, _ = _split_voters(script, rival, favorite)
    script.controls.prepare_power_cut(voters)
    log_sync = await identify_log_fsync(script)

    (rival_campaign, favorite_campaign), separation = await _hold_two_campaigns(script, rival, favorite)
    is_rival_waiting = rival_campaign.is_node_blocked()
    rival_isolation = script.isolate(rival)

    # The voters should elect `favorite`, and lose power right afterwards. To catch that moment, block the nodes' fsync
    # calls and release them one at a time. On `favorite` itself, block only the syncs of its log. Blocking all of its
    # syncs could make its election time out.
    voter_blockers = [SyncBlocker(script, node, ANY_SYNC) for node in voters]
    favorite_blocker = SyncBlocker(script, favorite, log_sync)
    if await _finish_campaign(script, favorite_campaign, [favorite_blocker, *voter_blockers]) is not favorite_blocker:
        raise ScriptAbortedError
    term = script.controls.leader_term(favorite)
    outage = script.cut_power(*voters)
    # The voters have just elected one candidate and lost power. Now test whether they vote again in the same term, for
    # its rival. Isolate the winner first. Voters that hear a leader's heartbeats would refuse the rival anyway, which
    # would hide the bug.
    favorite_isolation = script.isolate(favorite)
    script.undo(*(blocker.active_injection for blocker in voter_blockers), rival_isolation, separation, outage)
    await favorite_campaign.resume_clock()
    await script.wait_until_serving(voters)
    await rival_campaign.resume_clock()
    script.undo(rival_campaign.active_injection)
    leader = await script.wait_for_leader([rival, *voters])
    if script.controls.leader_term(leader) != term:
        if not is_rival_waiting:
            raise ScriptAbortedError
        return

    await script.wait_for_updates()
    script.undo(favorite_isolation)
    # The voters have elected a second leader in the same term, which only a buggy store allows. The first leader was
    # isolated until now. Give it time to reconnect, so that the nodes hear from both leaders.
    await script.sleep(STALL_SHARE * script.failover_seconds)
    script.undo_all()
    await script.wait_for_updates(UPDATES_TO_EXPOSE_LOSS)
    await _expose_state_as_leader(script, favorite)


async def reenact_raft_figure_8(script: Script) -> None:
    """Reproduces figure 8 of the Raft paper: entries of an old term reach a majority, but are still overwritten."""
    first = await script.wait_for_stable_leader()
    script.controls.prepare_power_cut(script.other_nodes(first))
    log_sync = await identify_log_fsync(script)

    # Reproduce the first two steps of figure 8 in the Raft paper. In step (a), the first leader accepts updates that
    # reach no other node. In step (b), a second leader is elected, and dies before its first entry is replicated.
    isolation = script.isolate(first)
    # The sleep lets the followers sync the entries that they have already received, before their syncs get blocked.
    await script.sleep(STALL_SHARE * script.failover_seconds)
    blockers = [SyncBlocker(script, node, log_sync) for node in script.other_nodes(first)]
    second_blocker = await release_syncs_one_by_one_until_elected(script, blockers)
    await second_blocker.wait_until_blocked(STALL_SHARE * script.failover_seconds)
    second = second_blocker.node
    voters, bystanders = _split_voters(script, first, second)
    second_outage = script.kill(second)
    bystander_outages = [script.cut_power(node) for node in bystanders]
    outages = (script.kill(first), script.cut_power(*voters))
    script.undo(*(blocker.active_injection for blocker in blockers), isolation, *outages)

    # Next comes figure 8 (c) of the Raft paper: the first leader is reelected, and replicates entries from its old
    # term. A new leader also appends an entry of its new term, which must not be sent along with the old ones. To delay
    # that entry, the code below blocks the fsync of the leader's log.
    #
    # The nodes in `voters` will lose power after this step, so start to track now which data they have synced.
    script.controls.prepare_power_cut(voters)
    await script.wait_until_serving([first, *voters])
    first_blocker, *voter_blockers = [SyncBlocker(script, node, log_sync) for node in (first, *voters)]
    if await release_syncs_one_by_one_until_elected(script, [first_blocker, *voter_blockers]) is not first_blocker:
        raise ScriptAbortedError
    await script.sleep(STALL_SHARE * script.failover_seconds)
    script.undo(first_blocker.active_injection)
    await wait_until_all_blocked(script, voter_blockers, script.failover_seconds)
    for blocker in voter_blockers:
        blocker.advance_to_next_call()
    await wait_until_all_blocked(script, voter_blockers, STALL_SHARE * script.failover_seconds)
    # A majority now stores entries from an earlier term. Raft does not let a leader commit those just by counting
    # replicas. The sleep gives a buggy leader time to do so anyway.
    await script.sleep(STALL_SHARE / 2 * script.failover_seconds)

    # In figure 8 (d) of the Raft paper, the second leader returns and overwrites entries that a majority had stored.
    pause = script.pause(first)
    outage = script.cut_power(*voters)
    script.undo(*(blocker.active_injection for blocker in voter_blockers), outage, second_outage)
    await script.wait_until_serving([second, *voters])
    if await script.wait_for_leader(script.other_nodes(first)) != second:
        # Figure 8 (d) of the Raft paper needs `second` to become the leader again and overwrite the other nodes'
        # entries. A store that refuses this election, because those nodes have a newer entry, has passed the test.
        return
    await script.wait_for_updates()
    script.undo(pause, *bystander_outages)
    await script.wait_for_updates()
    await _expose_state_as_leader(script, first)


async def send_commit_index_before_log_repair(script: Script) -> None:
    """Tests whether a node wrongly commits stale entries when it learns a new commit index.

    An old leader returns with uncommitted entries. It learns the new commit index before its log has been repaired.
    """
    old_leader = await script.wait_for_stable_leader()
    # The leader can receive but not send. It keeps appending the updates that reach it, but can never commit them.
    outgoing_block = script.block_outgoing(old_leader)
    await script.sleep(TAIL_SHARE * script.failover_seconds)
    # Kill the old leader. While it is down, nothing can overwrite its uncommitted entries, and it cannot start an
    # election.
    outage = script.kill(old_leader)
    leader = await script.wait_for_leader(script.other_nodes(old_leader))
    # The goal is to trick the old leader, which is now down, into committing the stale entries at the end of its log.
    # Let the new leader commit just one update. The new commit index is then an index at which the old leader has a
    # stale entry. A buggy old leader commits that entry as soon as it returns and learns the commit index.
    await script.wait_for_updates(1)
    blocker = SyncBlocker(script, leader, ANY_SYNC)
    script.undo(outgoing_block)
    await blocker.wait_until_blocked(script.failover_seconds)
    # A buggy old leader is about to commit stale entries, and clients should get to see that wrong data. A snapshot
    # from the new leader would overwrite it first, so the new leader must not take one.
    #
    # To prevent the snapshot, isolate a minority, so that every commit needs the old leader's acknowledgment. Once the
    # old leader has committed its stale entries, it rejects the new leader's entries. The new leader then commits
    # nothing, and so has no reason to take a snapshot.
    script.isolate(*script.largest_minority(leader, old_leader))
    script.undo(outage)
    await script.wait_until_serving([old_leader])
    await script.sleep(STALL_SHARE * script.failover_seconds)
    script.undo(blocker.active_injection)
    await script.wait_for_updates()
    await _expose_state_as_leader(script, old_leader)


async def _expose_state_as_leader(script: Script, node: str) -> None:
    """Makes the node the leader and lets it serve some updates, so that clients can observe its state."""
    is_promoted = await script.promote(node)
    await script.wait_for_updates(UPDATES_TO_EXPOSE_LOSS)
    if not is_promoted:
        raise ScriptAbortedError


async def cut_leader_power_during_sync(script: Script) -> None:
    """Tests whether a leader counts itself toward a majority before it has synced an entry.

    The leader loses power during an fsync, and so loses its latest entries. The followers that have those entries are
    then isolated, and the remaining nodes elect a leader. If the old leader had already acknowledged the entries to
    clients, acknowledged updates are now lost.
    """
    leader = await script.wait_for_stable_leader()
    script.controls.prepare_power_cut([leader])
    # The leader's next entries should reach only a bare majority, which includes the leader itself. If the leader then
    # loses its unsynced copy in a power cut, only a minority still has them.
    #
    # So kill all nodes outside that majority. Partitioning them off would not be enough, because TCP would deliver the
    # entries once the partition heals.
    lagging_nodes = script.largest_minority(leader)
    absence = script.kill(*lagging_nodes)
    outage = await cut_power_during_sync(script, [leader])
    witnesses = script.largest_minority(leader, *lagging_nodes)
    script.isolate(*witnesses)
    script.undo(outage, absence)
    await script.wait_until_serving([leader, *lagging_nodes])
    await script.wait_for_leader(script.other_nodes(*witnesses))
    await script.wait_for_updates(UPDATES_TO_EXPOSE_LOSS)


async def fail_all_disks_then_cut_power(script: Script) -> None:
    """Makes all syncs fail on all nodes, and then cuts their power.

    A buggy store acknowledges updates despite the failed syncs. The power cut then loses those updates.
    """
    script.controls.prepare_power_cut(script.nodes)
    await script.wait_for_updates()
    step = script.controls.steps.begin(Effect.DISK_ERROR, script.nodes, "the syncs of all nodes began to fail")
    injection = inject_fsync_errors(
        get_real_node_controller(script), script.nodes, script.rng.choice((errno.EIO, errno.ENOSPC))
    )
    failure = script.track_injection(
        step, injection, "made the syncs of all nodes fail", "cut the power of all nodes and started them"
    )
    await script.wait_for_updates(UPDATES_TO_EXPOSE_LOSS, script.failover_seconds)
    script.undo(failure)
    await script.wait_until_serving(script.nodes)
    await script.wait_for_updates()


def inject_fsync_errors(controls: RealControls, nodes: Sequence[str], error: int) -> Injection:
    """Makes every sync on these nodes fail. A node may react by exiting, which does not count as a bug.

    Undoing the fault kills the nodes, discards their unsynced writes, and restarts them with working disks.
    """
    ctx, fault_id, sync_fault = controls.ctx, controls.lifecycle.fault.id, SyncFault(error=error)
    failing: list[str] = []

    def count_failed_syncs() -> int:
        return sum(ctx.disks.sync_counts(node).failed for node in nodes)

    def restart_with_working_disks() -> None:
        # `ExitStack` runs the cleanup steps from last to first, and runs all of them even if one raises.
        with ExitStack() as cleanup:
            cleanup.callback(controls.cut_power(failing).undo)
            for node in failing:
                cleanup.callback(ctx.disks.remove_sync_fault, node, sync_fault)
            for node in nodes:
                cleanup.callback(ctx.nodes[node].forbid_exit, fault_id)

    failed_before = count_failed_syncs()
    with ExitStack() as on_error:
        on_error.callback(restart_with_working_disks)
        for node in nodes:
            ctx.nodes[node].allow_exit(fault_id)
            ctx.disks.add_sync_fault(node, sync_fault)
            failing.append(node)
        on_error.pop_all()
    return Injection("failed sync", restart_with_working_disks, lambda: count_failed_syncs() > failed_before or None)


MOVES = (
    CompoundFault(
        name="double-vote",
        summary="the voters of a new leader lose power, and another node asks for their votes in the same term",
        run=request_votes_twice_in_one_term,
        wants_stopped_clocks=True,
        fault_types=ELECTION_FAULT_TYPES - {"pause"},
        simulated_run=cut_power_of_followers,
    ),
    CompoundFault(
        name="figure-8",
        summary="two leaders take turns, and each is stopped before the first entry of its term has spread",
        run=reenact_raft_figure_8,
        fault_types=ELECTION_FAULT_TYPES,
        simulated_run=isolate_each_new_leader,
    ),
    CompoundFault(
        name="stale-tail",
        summary="a deposed leader returns while the log of its successor is stalled, and is then elected again",
        run=send_commit_index_before_log_repair,
        fault_types=ELECTION_FAULT_TYPES - {"pause", "power"},
        simulated_run=isolate_each_new_leader,
    ),
    CompoundFault(
        name="leader-loses-power",
        summary="the leader loses power in a sync, and restarts among nodes that have missed its last updates",
        run=cut_leader_power_during_sync,
        fault_types=ELECTION_FAULT_TYPES - {"pause"},
        simulated_run=cut_power_of_followers,
    ),
    CompoundFault(
        name="all-disks-fail",
        summary="the syncs of all nodes fail, and then all nodes lose power",
        run=fail_all_disks_then_cut_power,
        fault_types=frozenset({"kill", "power", "disk"}),
        needs_leader=False,
        simulated_run=cut_power_of_followers,
    ),
)
