"""Compound faults that make the leader sick, and keep it so until updates succeed again.

A *sick* leader still looks alive to the other nodes, but cannot do its work. If no update succeeds for the whole
recovery timeout, that is an *outage*. The leader is then cut off entirely, as a *control*: if updates now succeed, the
outage was not due to a lagging member, or to clients that stick to the sick node.
`harness/analysis/review/majority_outages.py` judges the result.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import msgspec

from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.compound.blocked_syncs import ANY_SYNC, SyncBlocker
from splitbrain.harness.faults.compound.compound_fault_definition import CompoundFault
from splitbrain.harness.faults.compound.demands import demand_service
from splitbrain.harness.faults.compound.leader_election_scenarios import isolate_each_new_leader
from splitbrain.harness.faults.compound.real import UPDATE_POLL_SECONDS, get_real_node_controller, wait_for_new_update
from splitbrain.harness.faults.compound.records import CONTROL_EVIDENCE, SICKNESS_EVIDENCE, Demand, Sickness
from splitbrain.harness.faults.compound.scenario_scripting_api import (
    UPDATE_TIMEOUT_SECONDS,
    Script,
    ScriptAbortedError,
)

SYNC_TIMEOUT_SECONDS = 1.5  # times `time_scale`; some stores sync once a second


async def hang_leader_disk(script: Script) -> None:
    leader = await _wait_for_healthy_leader(script)
    blocker = SyncBlocker(script, leader, ANY_SYNC)
    await blocker.wait_until_blocked(SYNC_TIMEOUT_SECONDS * script.controls.time_scale)
    if not blocker.is_node_blocked():
        script.record_line(f"{leader} made no sync that could be held")
        raise ScriptAbortedError
    with _allow_fencing(script, leader):
        await _outlast_sickness(script, leader)
        script.undo_all()
        await script.wait_for_updates()  # A watchdog may notice a slow sync only when it returns.


async def deafen_leader(script: Script) -> None:
    leader = await _wait_for_healthy_leader(script)
    script.block_incoming(leader)
    await _outlast_sickness(script, leader)


@contextmanager
def _allow_fencing(script: Script, name: str) -> Iterator[None]:
    """Excuses the node if it exits, and restarts it only at the end."""
    controls = get_real_node_controller(script)
    node, fault_id = controls.ctx.nodes[name], controls.lifecycle.fault.id
    node.allow_exit(fault_id)
    try:
        yield
    finally:
        controls.lifecycle.raise_if_abandoned()
        node.claim_unexpected_exit()
        has_exited = node.is_down
        if not has_exited:
            node.withdraw_exposure(fault_id)
        node.forbid_exit(fault_id)
        node.start()
        if has_exited:
            script.record_line(f"{name} had exited, and was restarted")


async def _wait_for_healthy_leader(script: Script) -> str:
    """Returns the leader once all nodes are up and updates succeed."""
    leader = await script.wait_for_stable_leader()
    timeout_seconds = UPDATE_TIMEOUT_SECONDS * script.controls.time_scale
    if not await script.wait_until_serving(script.nodes) or not await wait_for_new_update(script, timeout_seconds):
        script.record_line("the cluster was not healthy to begin with")
        raise ScriptAbortedError
    return leader


async def _measure_sickness(script: Script, leader: str) -> Sickness:
    """Updates that are sent within the first failover time do not end the wait: buffers may still absorb them."""
    ctx, now_seconds = get_real_node_controller(script).ctx, script.controls.now_seconds
    paused_at, sent_at, longest_seconds = now_seconds(), ctx.newest_update_sent_at(), 0.0
    settled_at = paused_at + script.failover_seconds
    while now_seconds() < settled_at:
        await script.sleep(UPDATE_POLL_SECONDS)
        if ctx.newest_update_sent_at() != sent_at:
            longest_seconds = max(longest_seconds, now_seconds() - paused_at)
            paused_at, sent_at = now_seconds(), ctx.newest_update_sent_at()
    is_served = await _demand_update(script, leader)
    return Sickness(leader, round(max(longest_seconds, now_seconds() - paused_at), 3), is_outage=not is_served)


async def _demand_update(script: Script, leader: str) -> bool:
    return await demand_service(script, Demand(tuple(script.other_nodes(leader)), updates=1))


async def _outlast_sickness(script: Script, leader: str) -> None:
    lifecycle = get_real_node_controller(script).lifecycle
    sickness = await _measure_sickness(script, leader)
    lifecycle.report_phase(FaultPhase.STEP, **{SICKNESS_EVIDENCE: msgspec.to_builtins(sickness)})
    if not sickness.is_outage:
        script.record_line(
            f"updates succeeded while {leader} was sick, after a pause of {sickness.pause_seconds:.1f} s"
        )
        return
    script.record_line(f"no update succeeded for {sickness.pause_seconds:.1f} s")
    script.isolate(leader)
    is_served = await _demand_update(script, leader)
    lifecycle.report_phase(FaultPhase.STEP, **{CONTROL_EVIDENCE: is_served})
    script.record_line(f"{'updates' if is_served else 'no update'} succeeded without {leader}")


HUNG_DISK = CompoundFault(
    name="hung-disk",
    summary="the leader's disk hangs until updates succeed again",
    run=hang_leader_disk,
    fault_types=frozenset({"partition", "stall"}),
    sickness="the disk of the leader {} hung",
    promise="survives_hung_disk",
    makes_demands=True,
    simulated_run=isolate_each_new_leader,
)
DEAF_LEADER = CompoundFault(
    name="deaf-leader",
    summary="the leader can send but not receive, until updates succeed again",
    run=deafen_leader,
    fault_types=frozenset({"partition"}),
    sickness="the leader {} could send but not receive",
    promise="survives_deaf_leader",
    makes_demands=True,
    simulated_run=isolate_each_new_leader,
)
MOVES = (HUNG_DISK, DEAF_LEADER)
