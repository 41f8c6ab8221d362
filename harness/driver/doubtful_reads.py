"""Repeats each final read that lacks an update, until it has the update or chance no longer explains the absence.

A store whose reads are stale at random would otherwise be accused of a loss, or of divergence, whenever its last reads
of a key happen to be stale. `checker/fate/doubts.py` decides how many reads it takes. The repeated reads are part of
the history, so `check` sees the same evidence.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Hashable, Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from splitbrain.checker import History
from splitbrain.checker.fate.doubts import Doubt, find_doubts
from splitbrain.checker.garbage_collection import pause_cycle_collector
from splitbrain.harness.driver.final_reads import PendingFinalRead, send_reads
from splitbrain.harness.driver.loop_state import LoopState
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import Op

MAX_ROUNDS = 100

Rates = dict[str | None, float]  # of stale reads, by node


def repeat_doubtful_reads(loop: LoopState, reads: Sequence[Op]) -> None:
    if loop.has_lasting_disagreement or not reads:  # Such a disagreement is no chance.
        return
    rates: dict[str, Rates] = {op.workload: {} for op in reads}
    for workload, doubts in _find_doubts(loop, rates).items():
        by_key = {key: op for op in reads if op.workload == workload for key in op.list_keys()}
        _repeat_reads_of_workload(loop, workload, by_key, doubts, rates[workload])


def _repeat_reads_of_workload(
    loop: LoopState, workload: str, reads: Mapping[Any, Op], doubts: list[Doubt], rates: Rates
) -> None:
    tried: set[Doubt] = set()  # A doubt comes back unchanged if its node has not responded.
    deadline_ns = loop.new_recovery_deadline()
    for _ in range(MAX_ROUNDS):
        nodes = loop.nodes_expected_to_serve()
        doubts = [each for each in doubts if each.key in reads and each.node in nodes and each not in tried]
        if not doubts or not loop.can_wait_until(deadline_ns):
            return
        tried.update(doubts)
        pending = [PendingFinalRead(_narrow(reads[key], str(key)), str(node)) for key, node, _ in doubts]
        send_reads(loop, pending, deadline_ns)
        doubts = _find_doubts(loop, {workload: rates}, {each.key for each in doubts})[workload]


@pause_cycle_collector()
def _find_doubts(
    loop: LoopState, rates: Mapping[str, Rates], keys: Collection[Hashable] = ()
) -> dict[str, list[Doubt]]:
    """Returns the doubts of each workload in `rates`. Without `keys`, it traces all."""
    history = loop.recording.read_history()
    return {workload: _trace_workload(history, workload, rates[workload], keys) for workload in rates}


def _trace_workload(
    history: Sequence[dict[str, Any]], workload: str, rates: Rates, keys: Collection[Hashable]
) -> list[Doubt]:
    """A transaction's event does not name its keys."""
    events = (event for event in history if event.get("workload") == workload)
    selected = (event for event in events if not keys or event["f"] == "txn" or event["key"] in keys)
    try:
        return find_doubts(History.from_events(selected), WORKLOADS[workload].judge(), rates)
    except Exception:  # A malformed response must reach the analysis, which reports it.
        logging.getLogger("splitbrain").exception("the final reads of %s could not be traced", workload)
        return []


def _narrow(read: Op, key: str) -> Op:
    """A transaction must not raise new doubts about its other keys."""
    return replace(read, value=[step for step in read.value if step[1] == key]) if read.f == "txn" else read
