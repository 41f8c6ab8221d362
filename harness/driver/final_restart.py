"""Kills all nodes after the final reads, and reads again: the first reads may have come from memory."""

from __future__ import annotations

import re
from collections.abc import Mapping

from splitbrain.harness.analysis.live_rules import has_recovered_late
from splitbrain.harness.cluster import Fault, FaultProgress
from splitbrain.harness.driver.examination import examine_disagreements
from splitbrain.harness.driver.fault_injection import record_fault_phase_change
from splitbrain.harness.driver.final_members import await_members
from splitbrain.harness.driver.final_reads import (
    compare_replicas,
    may_return_stale_state,
    run_final_reads,
    send_to_every_node,
)
from splitbrain.harness.driver.loop_state import LoopState, ReadId
from splitbrain.harness.driver.polling import wait_before_retry
from splitbrain.harness.driver.probes import RestartProbes, can_probe, require_update
from splitbrain.harness.driver.recovery import heal_all_faults
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.scheduling.triggers import is_final_restart
from splitbrain.harness.record.fault_history import find_nodes_with_unhealed_faults
from splitbrain.harness.record.file_damage import list_damage_that_nodes_ran_with
from splitbrain.harness.search.follow_ups import has_lasting_state
from splitbrain.harness.util.units import NEVER_NS
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import Op

# The store's revision, in a result. It rises with every probe, and as the last leases expire.
REVISION = re.compile(r"\('revision', \d+\)")


Results = Mapping[ReadId, set[str]]


def run_final_restart(loop: LoopState, final_results: Results) -> None:
    for fault in filter(is_final_restart, loop.log.schedule):
        ops = loop.list_final_ops()
        reads = [op for op in ops if has_lasting_state(op.workload) and WORKLOADS[op.workload].is_read(op.f, op.value)]
        if reason := _find_obstacle(loop, reads, final_results):
            skip = FaultProgress(fault.id, FaultPhase.NOT_REACHED, loop.cluster.now(), {}, {"reason": reason})
            record_fault_phase_change(loop, skip)
            loop.log.caveats.append(f"not tested: a restart after the final reads, since {reason}")
        else:
            _restart_and_read(loop, fault, reads, final_results)


def _find_obstacle(loop: LoopState, reads: list[Op], final_results: Results) -> str | None:
    """A restart must not repair a failure, or turn an inconclusive run into a pass."""
    log = loop.log
    if log.findings or loop.has_node_failure() or loop.exits.list_crash_times() or loop.has_found_violation():
        return "the run had failed already"
    is_unavailable = (
        log.final.unread_keys or log.final.unresponsive_nodes or log.nodes.down or log.recovery.stuck_workloads
    )
    if is_unavailable or log.nodes.abandoned or loop.has_unhealed_faults() or has_recovered_late(log, loop.slumps):
        return "the cluster had not recovered in time"
    if len(log.schedule) > 1 and all(step.phase != FaultPhase.TOOK_EFFECT for step in log.faults.steps):
        return "no other fault had taken effect"
    if list_damage_that_nodes_ran_with(log, loop.elapsed_ns()):
        return "a node had run with damaged files"
    if not reads:
        return "none of them can be repeated"
    stale = [op for op in reads if may_return_stale_state(op, loop.plan.promises)]
    if loop.has_lasting_disagreement or any(len(_select_data(final_results, op)) > 1 for op in stale):
        return "their results differed"
    return None


def _restart_and_read(loop: LoopState, fault: Fault, reads: list[Op], final_results: Results) -> None:
    loop.progress.print_message("killing and restarting the nodes once more")
    loop.frozen_reads.settle_results()
    loop.unrecovered_faults.add(fault.id)
    loop.cluster.inject(fault)
    loop.cluster.heal(fault.id)
    heal_all_faults(loop)
    loop.unhealed_nodes = find_nodes_with_unhealed_faults(loop.log, loop.unrecovered_faults)
    stale = [op for op in reads if may_return_stale_state(op, loop.plan.promises)]
    fresh = [op for op in reads if not may_return_stale_state(op, loop.plan.promises)]
    unsettled = [] if loop.unhealed_nodes else _await_earlier_results(loop, [*stale, *fresh[:1]], final_results)
    if unsettled and not can_probe(loop.plan, unsettled):
        loop.log.recovery.has_lacked_probe = True
        if fresh and fresh[0] in unsettled:
            fresh = []
        unsettled = []
    loop.served_final_reads.clear()
    loop.convergence_results = {}
    if due := [*fresh, *(op for op in unsettled if op not in fresh[:1])]:
        run_final_reads(loop, due, set())
        examine_disagreements(loop)
    compare_replicas(loop)
    if not (loop.log.final.unread_keys or loop.log.final.unresponsive_nodes or loop.unhealed_nodes):
        require_update(loop, reads)
    await_members(loop)


def _await_earlier_results(loop: LoopState, reads: list[Op], earlier: Results) -> list[Op]:
    """Repeats each read until every node serves it, with its earlier result if it may be stale. Returns the others."""

    def is_settled(op: Op) -> bool:
        read = ReadId.from_op(op)
        if any((read, node) not in loop.served_convergence_reads for node in loop.nodes_expected_to_serve()):
            return False
        # A probe could make up for what a counter has lost.
        is_unchanged = _select_data(results, op) == _select_data(earlier, op) and not probes.has_touched(op)
        return is_unchanged or not may_return_stale_state(op, loop.plan.promises)

    deadline_ns = loop.new_recovery_deadline()
    overtime_end_ns = loop.cluster.now() + loop.log.longest_wait_ns
    probes, has_updated = RestartProbes(loop), False
    while reads and loop.can_wait_until(deadline_ns):
        results = loop.convergence_results = {}
        loop.served_convergence_reads.clear()
        loop.is_final_phase = False
        send_to_every_node(loop, reads, deadline_ns)
        loop.is_final_phase = True
        reads = [op for op in reads if not is_settled(op)]
        is_stale = any(_select_data(results, op) for op in reads if may_return_stale_state(op, loop.plan.promises))
        if is_stale and not has_updated and can_probe(loop.plan, reads):
            # The time to catch up counts from the first update. Until then, the store may only be slow to recover.
            has_updated = probes.has_succeeded
            deadline_ns = min(loop.new_recovery_deadline(), NEVER_NS if has_updated else overtime_end_ns)
        if reads:
            probes.send_if_due(reads)
            wait_before_retry(loop, deadline_ns)
    return reads


def _select_data(results: Results, read: Op) -> set[str]:
    return {REVISION.sub("", result) for result in results.get(ReadId.from_op(read), ())}
