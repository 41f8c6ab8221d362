"""Repeats each final read that lacks an update, until it has the update or chance no longer explains the absence."""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from splitbrain.checker import History
from splitbrain.checker.fate.doubts import Doubt, find_doubts
from splitbrain.harness.driver.final_reads import PendingFinalRead, send_reads
from splitbrain.harness.driver.loop_state import LoopState
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import Op

MAX_ROUNDS = 100


def repeat_doubtful_reads(loop: LoopState, reads: Sequence[Op]) -> None:
    deadline_ns = loop.new_recovery_deadline()
    tried: set[Doubt] = set()  # A doubt comes back unchanged if its node has not responded.
    for _ in range(MAX_ROUNDS):
        doubts = {doubt: read for doubt, read in _list_doubts(loop, reads) if doubt not in tried}
        if not doubts or not loop.can_wait_until(deadline_ns):
            return
        tried.update(doubts)
        send_reads(loop, list(doubts.values()), deadline_ns)
        reads = [read.op for read in doubts.values()]


def _list_doubts(loop: LoopState, reads: Sequence[Op]) -> Iterator[tuple[Doubt, PendingFinalRead]]:
    events = loop.recording.read_history() if reads else []
    for workload in dict.fromkeys(op.workload for op in reads):
        by_key = {key: op for op in reads if op.workload == workload for key in op.list_keys()}
        try:
            history = History.from_events(event for event in events if event.get("workload") == workload)
            doubts = find_doubts(history, WORKLOADS[workload].judge())
        except Exception:  # A malformed response must reach the analysis, which reports it.
            logging.getLogger("splitbrain").exception("the final reads of %s could not be traced", workload)
            continue
        for doubt in doubts:
            if doubt.key in by_key and doubt.node in loop.nodes_expected_to_serve():
                yield doubt, PendingFinalRead(_narrow(by_key[doubt.key], doubt.key), doubt.node)


def _narrow(read: Op, key: str) -> Op:
    """A transaction must not raise new doubts about its other keys."""
    return replace(read, value=[step for step in read.value if step[1] == key]) if read.f == "txn" else read
