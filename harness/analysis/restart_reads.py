"""Counts the updates from before a restart that were read after it. Without any, a run cannot have noticed a loss.

An update counts if it was acknowledged before a node went down, and a read of its cell (`workloads/overwrites.py`)
began after that node's restart, before any further update of the cell. Appends and increments stay visible after
further updates. An element of a queue counts when it comes out. Locks, watches and timers keep nothing to read, and
it is unknown which earlier updates a read of a user's workload shows.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import accumulate
from typing import Any, NamedTuple

from splitbrain.harness.analysis.fault_steps import list_logged_steps
from splitbrain.harness.analysis.pass_criteria import ADVICE_MORE_OPERATIONS, PassCriterion
from splitbrain.harness.config.user_workloads import workload_source_file
from splitbrain.harness.config.workload_reads import find_overwrites
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.units import NEVER_NS
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import Op
from splitbrain.workloads.overwrites import QUEUE_MODELS

CRITERION = "updates from before a restart that were read after it"


class _Call(NamedTuple):
    op: Op
    invoked_ns: int
    completed_ns: int
    type: str
    result: Any


class _Restarts:
    def __init__(self, log: RunLog) -> None:
        downtimes = [(step.start_ns, step.end_ns) for step in list_logged_steps(log) if step.takes_nodes_down]
        exits = (each for each in log.nodes.recorded_exits if each.event.kind != EventKind.CRASHED_AT_SHUTDOWN)
        downtimes += [(each.at_ns, each.at_ns) for each in exits]
        during_run = sorted((start_ns, end_ns) for start_ns, end_ns in downtimes if start_ns > 0 and end_ns is not None)
        self.starts_ns = [start_ns for start_ns, _ in during_run]
        self._earliest_ends_ns = [*accumulate((end_ns for _, end_ns in reversed(during_run)), min, initial=NEVER_NS)]

    def find_next_ns(self, after_ns: int) -> int:
        """Returns the first restart of a node that went down at this time or later."""
        return self._earliest_ends_ns[len(self.starts_ns) - bisect_left(self.starts_ns, after_ns)]


def count_updates_read_after_restarts(log: RunLog) -> int | None:
    """Returns None if there was no restart, or nothing to read. A replay sends only the requests that it was given."""
    names = [name for name in log.plan.workloads if _has_readable_state(name)] if log.operations.keeps_evidence else []
    if not names or not (restarts := _Restarts(log)).starts_ns:
        return None
    count = 0
    for name in names:
        count_updates = _count_delivered if WORKLOADS[name].model in QUEUE_MODELS else _count_read
        count += count_updates(name, sorted(_list_calls(log, name), key=lambda call: call.invoked_ns), restarts)
    return count


def evaluate_restart_criteria(count: int | None) -> list[PassCriterion]:
    advice = f"{ADVICE_MORE_OPERATIONS}, or let the first restart come later"
    return [] if count is None else [PassCriterion(CRITERION, "at least 1", str(count), count > 0, advice)]


def _has_readable_state(name: str) -> bool:
    workload = WORKLOADS[name]
    has_reads = workload.is_read(workload.final, ()) or workload.model in QUEUE_MODELS
    return has_reads and not workload.timer_seconds and not workload_source_file(name)


def _list_calls(log: RunLog, name: str) -> Iterator[_Call]:
    """Leaves out the failed ones."""
    invocations = {}
    for event in log.history:
        if event["workload"] != name:
            continue
        if event["type"] == "invoke":
            invocations[event["op"]] = event
        elif (invocation := invocations.pop(event["op"], None)) and event["type"] != "fail":
            op = Op(name, invocation["f"], invocation["key"], invocation["value"])
            yield _Call(op, invocation["t"], event["t"], event["type"], event["value"])


def _count_read(name: str, calls: Sequence[_Call], restarts: _Restarts) -> int:
    workload, overwrites = WORKLOADS[name], find_overwrites(name)
    # By key and cell: the updates that it shows, each with the time from which a read counts.
    unread: defaultdict[str, dict[Any, list[tuple[int, int]]]] = defaultdict(dict)
    read_updates: set[int] = set()
    for index, (op, invoked_ns, completed_ns, type_, _) in enumerate(calls):
        cells = unread[op.key]
        if not workload.is_read(op.f, op.value):
            updates = [(index, restarts.find_next_ns(completed_ns))] if type_ == "ok" else []
            if overwrites:
                cells.update(dict.fromkeys(overwrites.list_written_cells(op, cells), updates))
            else:
                for key in op.list_written_keys():
                    cells.setdefault(key, []).extend(updates)
        elif type_ == "ok":
            for cell in overwrites.list_read_cells(op) if overwrites else op.list_keys():
                if (shown := cells.get(cell)) and shown[0][1] <= invoked_ns:
                    read_updates.update(update for update, since_ns in shown if since_ns <= invoked_ns)
                    cells[cell] = [(update, since_ns) for update, since_ns in shown if since_ns > invoked_ns]
    return len(read_updates)


def _count_delivered(name: str, calls: Sequence[_Call], restarts: _Restarts) -> int:
    successes, insertion = [call for call in calls if call.type == "ok"], WORKLOADS[name].update
    delivered_ns = {str(call.result): call.invoked_ns for call in successes if call.op.f != insertion}
    return sum(
        restarts.find_next_ns(call.completed_ns) <= delivered_ns.get(str(call.op.value), 0)
        for call in successes
        if call.op.f == insertion
    )
