"""Defines compound faults that strike during a transfer of the leadership or a change of members."""

from __future__ import annotations

from functools import partial

from splitbrain.harness.faults.compound.compound_fault_definition import CompoundFault
from splitbrain.harness.faults.compound.leader_election_scenarios import UPDATES_TO_EXPOSE_LOSS
from splitbrain.harness.faults.compound.scenario_scripting_api import SLOW_LINK_SHARE, ActiveInjection, Script

# A transfer or a change takes about this many round trips. A node that joins also has to catch up.
CHANGE_ROUND_TRIPS = 3
JOIN_ROUND_TRIPS = 20
STRIKE_FAILOVERS = 1.5
REQUEST_GAP_FAILOVERS = 0.06  # An isolated leader may step down after a third of a failover.
STRIKE_TYPES = frozenset({"delay", "partition", "pause", "kill"})


async def interrupt_transfer(script: Script) -> None:
    """Finds leaders that serve reads or keep their lease after handing over, and transfers that never end."""
    leader = await script.wait_for_stable_leader()
    heir = script.other_nodes(leader)[0]
    slow_links = script.slow_down_links()
    script.request_transfer(leader, heir)
    await _strike_within(script, CHANGE_ROUND_TRIPS, (leader, heir), slow_links)
    await script.wait_for_updates(UPDATES_TO_EXPOSE_LOSS)


async def interrupt_removal(script: Script) -> None:
    """Finds configurations that are lost in a restart, or that stay in force after their entry was overwritten."""
    leader = await script.wait_for_stable_leader()
    node = script.nodes[0] if script.controls.can_remove_leader else script.other_nodes(leader)[0]
    slow_links = script.slow_down_links()
    script.remove_member(node)
    await _strike_within(script, CHANGE_ROUND_TRIPS, (leader, script.other_nodes(leader, node)[0]), slow_links)
    await script.wait_for_voters(script.other_nodes(node))
    await script.wait_for_updates(UPDATES_TO_EXPOSE_LOSS)


async def interrupt_join(script: Script) -> None:
    """Finds new members that count before they have caught up, or that begin with the wrong state."""
    leader = await script.wait_for_stable_leader()
    node = script.other_nodes(leader)[0]
    removal = script.remove_member(node)
    await script.wait_for_voters(script.other_nodes(node))
    await script.wait_for_updates()
    slow_links = script.slow_down_links()
    script.undo(removal)
    if script.controls.is_serving(node):
        await _strike_within(script, 2 * CHANGE_ROUND_TRIPS, (leader, node), slow_links)
    else:
        await script.wait_until_serving([node])
        await _strike_within(script, JOIN_ROUND_TRIPS, (leader, node), slow_links)
    await script.wait_for_voters(script.nodes)
    await script.promote(node)
    await script.wait_for_updates(UPDATES_TO_EXPOSE_LOSS)


async def remove_peers_in_isolation(script: Script) -> None:
    """Finds leaders that shrink their quorum without a commit, or that keep a configuration which was overwritten."""
    leader = await script.wait_for_stable_leader()
    isolation = script.isolate(leader)
    # An adapter may remove only the first surplus member, and still list those whose removal is pending. In this order,
    # each request has another first one.
    peers = sorted(script.other_nodes(leader), reverse=True)
    requests = []
    for count in range(1, len(peers) + 1):
        if script.current_leader([leader]) is None:
            break  # A follower could keep the request, and pass it on at any later time.
        requests.append(script.request_removal(leader, peers[:count]))
        await script.sleep(REQUEST_GAP_FAILOVERS * script.failover_seconds)
    await script.wait_for_leader(peers)
    await script.wait_for_updates(UPDATES_TO_EXPOSE_LOSS)
    await script.sleep(script.failover_seconds)
    script.undo(*requests, isolation)
    await script.wait_for_stable_leader()
    await script.promote(leader)
    await script.wait_for_updates(UPDATES_TO_EXPOSE_LOSS)


async def _strike_within(
    script: Script, round_trips: int, victims: tuple[str, str], slow_links: ActiveInjection
) -> None:
    """Hits one of the victims at a random moment, or kills all nodes, for long enough that the leader can change."""
    await script.sleep(script.rng.uniform(0, round_trips) * SLOW_LINK_SHARE * script.failover_seconds)
    victim = script.rng.choice(victims)
    strikes = (
        partial(script.isolate, victim),
        partial(script.block_incoming, victim),
        partial(script.pause, victim),
        partial(script.kill, victim),
        partial(script.kill, *script.nodes),
    )
    strike = script.rng.choice(strikes)()
    await script.sleep(STRIKE_FAILOVERS * script.failover_seconds)
    script.undo(strike, slow_links)


MOVES = (
    CompoundFault(
        name="interrupted-transfer",
        summary="nodes fail while the leader hands over the leadership",
        run=interrupt_transfer,
        fault_types=STRIKE_TYPES | {"transfer"},
    ),
    CompoundFault(
        name="interrupted-removal",
        summary="nodes fail while a member is being removed",
        run=interrupt_removal,
        fault_types=STRIKE_TYPES | {"members"},
    ),
    CompoundFault(
        name="interrupted-join",
        summary="nodes fail while a member is being added, which is then made the leader",
        run=interrupt_join,
        fault_types=STRIKE_TYPES | {"members"},
    ),
    CompoundFault(
        name="isolated-removal",
        summary="the leader is cut off, and asked to remove all other members",
        run=remove_peers_in_isolation,
        fault_types=frozenset({"partition", "members"}),
    ),
)
