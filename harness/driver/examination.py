"""Examines a healed cluster after a violation, to tell lost data from stale reads and from divergence.

The examination consists of final reads, repeated while a node may still be catching up. It only adds to the history:
a node that does not respond has not been observed, and is not accused of anything.

Nodes that disagree get the whole recovery timeout. A *hurried* run gives them only a share of it without any change,
and so may take a long lag for a divergence. Only a series that has already failed with a divergence can afford that.
"""

from __future__ import annotations

from collections.abc import Collection

from splitbrain.harness.cluster import ANY_NODE
from splitbrain.harness.driver.doubtful_reads import repeat_doubtful_reads
from splitbrain.harness.driver.final_reads import (
    CONVERGED_AFTER_NS,
    PendingFinalRead,
    list_missing_reads,
    may_return_stale_state,
    send_reads,
    send_to_every_node,
)
from splitbrain.harness.driver.loop_state import RETRY_INTERVAL_NS, LoopState, ReadId
from splitbrain.harness.driver.polling import wait_before_retry
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import Op
from splitbrain.workloads.queues import PILE_MODELS
from splitbrain.workloads.workload import FinalPhase

EMPTY_RESULTS = 2  # It takes two clients that find a queue empty to show a loss, even with a single node.
RECENT_READS = 6  # for each workload
SILENT_NODE_TIMEOUT_NS = 3 * SECOND
MAX_PAUSE_NS = SECOND
HURRIED_SHARE = 0.1
MIN_OLDER_READS_NS = SECOND  # The older keys get this time even if the recent ones never settle.
# Tracing takes time, and a longer history has so many keys that stale reads make its final reads disagree.
MAX_UNSUSPECTED_OPS = 10_000
SHORT_WAIT_CAVEAT = (
    "an earlier run diverged, so this one waited only briefly, and may take a long lag for a divergence;"
    " `replay` waits in full"
)


def examine_stopped_run(loop: LoopState) -> None:
    _read_all_keys(loop)
    empty_queues(loop)


def _read_all_keys(loop: LoopState) -> None:
    """Reads every key at every node, the newest keys first, for about the recovery timeout."""
    recent: list[Op] = []
    older: list[Op] = []
    reads = list_examinable_reads(loop)
    for workload in loop.plan.workloads:
        newest_first = [op for op in reversed(reads) if op.workload == workload]
        newest_first.sort(key=loop.frozen_reads.has_newest_key, reverse=True)  # That key shows a common lag.
        recent += newest_first[:RECENT_READS]
        older += newest_first[RECENT_READS:]
    if not recent:
        return
    loop.progress.print_message("examining the cluster: reading the keys at every node")
    deadline_ns = loop.new_recovery_deadline()
    # After a restart of all nodes, they may agree only because they all lag.
    _read_until_settled(loop, recent, deadline_ns, stable_for_ns=CONVERGED_AFTER_NS)
    if loop.served_final_reads:
        _read_until_settled(loop, older, max(deadline_ns, loop.cluster.now() + MIN_OLDER_READS_NS))
        repeat_doubtful_reads(loop, reads)


def empty_queues(loop: LoopState) -> None:
    """Empties queues and stacks. Until then, a lost element is not missed, or only seems to have been overtaken."""
    removals = [op for op in loop.list_final_ops() if WORKLOADS[op.workload].model in PILE_MODELS]
    if not removals or loop.has_unhealed_faults():  # A removal that times out could have taken any element.
        return
    loop.progress.print_message("taking the remaining elements out of the queues")
    deadline_ns = loop.new_recovery_deadline()
    while removals := [op for op in removals if loop.empty_final_results[ReadId.from_op(op)] < EMPTY_RESULTS]:
        if not loop.can_wait_until(deadline_ns):
            break
        start_ns = loop.elapsed_ns()
        pending = [PendingFinalRead(op, ANY_NODE) for op in removals for _ in range(EMPTY_RESULTS)]
        send_reads(loop, pending, deadline_ns)
        if loop.last_served_ns < start_ns:
            wait_before_retry(loop, deadline_ns)


def examine_disagreements(loop: LoopState) -> None:
    """Repeats the final reads on which the nodes disagree or all lag, for at most the recovery timeout."""
    if loop.log.capabilities.is_deterministic:  # Simulated nodes are seen to converge before the final reads.
        return
    if len(loop.plan.topology.client_nodes) == 1 and not loop.log.final.unread_keys:
        # Without another node, only a second read tells a passing wrong response from a loss.
        send_to_every_node(loop, list_examinable_reads(loop), loop.new_recovery_deadline())
    if reads := [op for op in list_examinable_reads(loop) if _may_lag(loop, op)]:
        loop.progress.print_message("examining the cluster: waiting for the nodes to catch up")
        _read_until_settled(loop, reads, loop.new_recovery_deadline())
        if loop.has_lasting_disagreement:
            loop.log.caveats.append("final reads kept differing between the nodes, so later waits were cut short")
    if reads or len(loop.log.operations.completions) <= MAX_UNSUSPECTED_OPS:
        repeat_doubtful_reads(loop, list_examinable_reads(loop))


def list_examinable_reads(loop: LoopState) -> list[Op]:
    """Returns the final reads that must be right at once, without time to converge or a workload's final phase."""
    return [
        op
        for op in loop.list_final_ops()
        if WORKLOADS[op.workload].is_read(op.f, op.value)
        and WORKLOADS[op.workload].final_phase is FinalPhase
        and not may_return_stale_state(op, loop.plan.promises)
    ]


def _read_until_settled(loop: LoopState, reads: list[Op], deadline_ns: int, stable_for_ns: int = 0) -> None:
    """Repeats the reads until the nodes have agreed on each, and no result has been new for `stable_for_ns`.

    Sets `has_lasting_disagreement` by the last complete round. One that is cut short may have reached only one node.
    """
    seen: dict[ReadId, set[str]] = {}
    agreed: set[ReadId] = set()  # Reads that are stale by chance would seldom all agree in one round.
    stable_since_ns = loop.cluster.now()
    silence_deadline_ns = stable_since_ns + round(SILENT_NODE_TIMEOUT_NS * loop.log.time_scale)
    pause_ns = RETRY_INTERVAL_NS
    # Results that include the store's revision go on changing while the last leases expire.
    lasting_ns = loop.log.recovery_timeout_ns * (HURRIED_SHARE if loop.log.expected.is_hurried else 1 / 2)
    while reads and loop.can_wait_until(deadline_ns):
        frozen = [op for op in reads if loop.frozen_reads.is_frozen(op)]
        incomplete = _read_round(loop, reads, deadline_ns)
        if not loop.can_wait_until(deadline_ns):
            break
        results = loop.convergence_results or {}
        if not all(map(loop.frozen_reads.is_frozen, frozen)):
            # The nodes have begun to catch up, perhaps in the middle of this round.
            stable_for_ns = CONVERGED_AFTER_NS
        now_ns = loop.cluster.now()
        if changed := _note_new_results(results, seen):
            stable_since_ns = now_ns
        differing = {read for read, values in results.items() if len(values) > 1}
        agreed = (agreed - changed) | (results.keys() - differing - incomplete)
        has_disagreement = not differing <= agreed
        loop.has_lasting_disagreement = has_disagreement and now_ns - stable_since_ns >= lasting_ns
        if (
            loop.has_lasting_disagreement
            and loop.log.expected.is_hurried
            and all(_count_results(loop, op) > 1 for op in frozen)
        ):
            _report_short_wait(loop)
            break
        awaits_silent_nodes = now_ns < silence_deadline_ns
        # A cluster whose nodes have all come back may need the whole recovery timeout to serve again.
        awaits_unread_keys = awaits_silent_nodes or not (loop.served_final_reads or loop.has_unhealed_faults())
        unsettled = [
            op for op in reads if _may_lag(loop, op, agreed) or (awaits_unread_keys and not _count_results(loop, op))
        ]
        if not stable_for_ns:
            reads = unsettled
        has_silent_node = awaits_silent_nodes and list_missing_reads(loop, reads, loop.served_final_reads)
        if not unsettled and not has_silent_node and now_ns - stable_since_ns >= stable_for_ns:
            break
        wait_before_retry(loop, deadline_ns, pause_ns)
        pause_ns = min(3 * pause_ns, MAX_PAUSE_NS)


def _read_round(loop: LoopState, reads: list[Op], deadline_ns: int) -> set[ReadId]:
    """Returns the reads that some node has served before, but not now."""
    earlier, loop.served_final_reads, loop.convergence_results = loop.served_final_reads, set(), {}
    send_to_every_node(loop, reads, deadline_ns)
    incomplete = {read for read, _ in earlier - loop.served_final_reads}
    loop.served_final_reads |= earlier
    return incomplete


def _note_new_results(results: dict[ReadId, set[str]], seen: dict[ReadId, set[str]]) -> set[ReadId]:
    changed = {read for read, values in results.items() if not values <= seen.get(read, set())}
    for read, values in results.items():
        seen.setdefault(read, set()).update(values)
    return changed


def _report_short_wait(loop: LoopState) -> None:
    if SHORT_WAIT_CAVEAT not in loop.log.caveats:
        loop.log.caveats.append(SHORT_WAIT_CAVEAT)
        loop.progress.print_message(SHORT_WAIT_CAVEAT)


def _may_lag(loop: LoopState, op: Op, agreed: Collection[ReadId] = ()) -> bool:
    count = _count_results(loop, op)
    return (count > 1 and ReadId.from_op(op) not in agreed) or (count > 0 and loop.frozen_reads.is_frozen(op))


def _count_results(loop: LoopState, op: Op) -> int:
    """Returns how many different results a read had in the latest round."""
    return len((loop.convergence_results or {}).get(ReadId.from_op(op), ()))
