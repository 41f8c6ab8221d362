"""Defines compound faults that restart nodes, and then make the cluster depend on the state that they recovered."""

from __future__ import annotations

from functools import partial
from typing import NamedTuple

from splitbrain.harness.faults.compound.blocked_syncs import RenameBlocker, cut_power_during_sync
from splitbrain.harness.faults.compound.compound_fault_definition import CompoundFault
from splitbrain.harness.faults.compound.leader_election_scenarios import UPDATES_TO_EXPOSE_LOSS
from splitbrain.harness.faults.compound.scenario_scripting_api import (
    FEW_UPDATES,
    START_TIMEOUT_SECONDS,
    ActiveInjection,
    Script,
    ScriptAbortedError,
)
from splitbrain.harness.faults.crashes.phases import MANY_UPDATES, MAX_ABSENCE_SECONDS

# A node may stay down for this many failovers. A real one gets at least `MAX_ABSENCE_SECONDS`, as its load may be slow.
MAX_ABSENCE_FAILOVERS = 4


class _Lag(NamedTuple):
    leader: str
    node: str
    absence: ActiveInjection
    is_far_behind: bool


async def cut_power_of_followers(script: Script, *, during_sync: bool = False) -> None:
    """Cuts the power of all followers, and restarts them while the leader is isolated.

    This finds nodes that acknowledge entries before syncing them, or that forget their term. It also finds new leaders
    that serve reads before they have caught up.
    """
    script.controls.prepare_power_cut(script.nodes)
    old_leader = await script.wait_for_stable_leader()
    followers = script.other_nodes(old_leader)
    if during_sync:
        outage = await cut_power_during_sync(script, followers)
    else:
        await script.wait_for_updates(1)
        outage = script.cut_power(*followers)
    isolation = script.isolate(old_leader)
    # Right after its election, a leader does not yet know what is committed, and a buggy one serves stale reads. Slow
    # links make that period longer.
    slow_links = script.slow_down_links()
    script.undo(outage)
    await script.wait_until_serving(followers)
    successor = await script.wait_for_leader(followers)
    await script.wait_for_updates(UPDATES_TO_EXPOSE_LOSS)
    script.undo(slow_links)
    # Force another election, and let the old leader take part. Correct followers remember the newer term, and reject
    # the old leader. If the power cut made them forget that term, they could wrongly accept it as their leader again.
    script.isolate(successor)
    script.undo(isolation)
    await script.wait_for_successor(successor)
    await script.wait_for_updates()


async def kill_node_again_after_catch_up(script: Script, *, max_absence_seconds: float = 0.0) -> None:
    """Tests whether a node that has caught up from a snapshot has the right data, even after a crash.

    The node is killed, and stays down long enough that it should need a snapshot. It restarts, catches up, and is
    killed again at once. After another restart it is made the leader, so that clients read its data. This finds
    snapshots with wrong content, and nodes that acknowledge a snapshot before it is on disk.
    """
    leader, node, absence, is_far_behind = await _leave_node_behind(script, max_absence_seconds)
    script.undo(absence)
    await script.wait_until_serving([node])
    # Isolate just enough other nodes that no majority exists without the restarted node. The next commit then proves
    # that the restarted node has caught up.
    script.isolate(*script.largest_minority(leader, node))
    has_caught_up = await script.wait_for_updates()
    await _restart_and_promote(script, node)
    if not (is_far_behind and has_caught_up):
        raise ScriptAbortedError  # The steps were still worth taking, but have probably tested no snapshot.


async def stall_node_during_catch_up(script: Script) -> None:
    """Plays `relapse`, but lets the node lose its leader while it installs the snapshot.

    An installation takes milliseconds in a test, and minutes in production. This finds nodes that campaign, vote or
    change their term with half of a snapshot.
    """
    controls = script.controls
    leader, node, absence, is_far_behind = await _leave_node_behind(script, MAX_ABSENCE_SECONDS)
    blocker = RenameBlocker(script, node)
    script.undo(absence)
    await blocker.interrupt_until(partial(controls.is_serving, node), START_TIMEOUT_SECONDS * controls.time_scale)
    script.isolate(*script.largest_minority(leader, node))
    required_updates = controls.acknowledged_updates() + FEW_UPDATES
    has_caught_up = await blocker.interrupt_until(
        lambda: controls.acknowledged_updates() >= required_updates, script.election_timeout_seconds
    )
    script.undo(blocker.active_injection)
    await _restart_and_promote(script, node)
    if not (is_far_behind and has_caught_up and blocker.has_ever_blocked):
        raise ScriptAbortedError


async def _leave_node_behind(script: Script, max_absence_seconds: float) -> _Lag:
    """Kills a follower, and lets it miss so many updates that it should need a snapshot. It stays down."""
    leader = await script.wait_for_stable_leader()
    node = script.other_nodes(leader)[0]
    absence = script.kill(node)
    # Slow links keep some entries uncommitted at all times, which exposes snapshots that wrongly include such entries.
    slow_links = script.slow_down_links()
    timeout_seconds = max(max_absence_seconds, MAX_ABSENCE_FAILOVERS * script.failover_seconds)
    is_far_behind = await script.wait_for_updates(MANY_UPDATES, timeout_seconds)
    if script.parameters.restarts_peers and script.controls.is_under_load():
        # A leader may keep the missing entries in memory, and send those instead. A restart clears its memory.
        script.undo(slow_links, script.kill(*script.other_nodes(node)))
        await script.wait_until_serving(script.other_nodes(node))
        leader = await script.wait_for_leader(script.other_nodes(node))
    script.undo(slow_links)
    return _Lag(leader, node, absence, is_far_behind)


async def _restart_and_promote(script: Script, node: str) -> None:
    script.undo(script.kill(node))
    await script.wait_until_serving([node])
    await script.promote(node)
    await script.wait_for_updates(UPDATES_TO_EXPOSE_LOSS)


STALLED_CATCH_UP = CompoundFault(
    name="stalled-catch-up",
    summary="a node that is catching up is cut off while its disk is held, and is later made the leader",
    run=stall_node_during_catch_up,
    simulated_run=kill_node_again_after_catch_up,
    fault_types=frozenset({"partition", "delay", "kill", "stall"}),
    needs_leader=False,
)
MOVES = (
    CompoundFault(
        name="followers-lose-power",
        summary="all followers lose power, and restart while the leader is cut off",
        run=partial(cut_power_of_followers, during_sync=True),
        fault_types=frozenset({"partition", "delay", "kill", "power", "stall"}),
        needs_leader=False,
        simulated_run=cut_power_of_followers,
    ),
    CompoundFault(
        name="relapse",
        summary="a node is killed again as soon as it has caught up, and is then made the leader",
        run=partial(kill_node_again_after_catch_up, max_absence_seconds=MAX_ABSENCE_SECONDS),
        simulated_run=kill_node_again_after_catch_up,
        fault_types=frozenset({"partition", "delay", "kill"}),
        needs_leader=False,
    ),
    STALLED_CATCH_UP,
)
