"""Checks the final reads of a store that may serve stale reads: once it has healed, all its nodes must be up to date.

There is one exception. An update that timed out may take effect at any later time, even during the final reads. One
node then shows the update a moment before the others do, which such a store allows. The history cannot tell whether the
other nodes ever caught up, so the verdict is "unknown".
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from splitbrain.checker import Verdict
from splitbrain.workloads.generator import is_read

LATE_UPDATE = "late update"  # The `way` of an "unknown" verdict that is due to the exception above.

Event = dict[str, Any]


def check_final_state(events: list[Event], check_events: Callable[[list[Event]], Verdict]) -> Verdict:
    """Checks the updates and the final reads of one workload with `check_events`, and ignores all earlier reads."""
    updates_and_final_reads = drop_reads_before_heal(events)
    verdict = check_events(updates_and_final_reads)
    if verdict.verdict != "invalid":
        return verdict
    changed_keys = _find_keys_with_late_update(events)
    if not changed_keys:
        return verdict

    # The nodes may disagree about these keys, but the reads of each single node must still be correct. So a lost update
    # is reported as usual, and so is any anomaly of another key.
    reads_of_changed_keys = [
        (invocation, completion)
        for invocation, completion in _pair_events(updates_and_final_reads)
        if _is_read(invocation) and invocation["key"] in changed_keys and completion["type"] == "ok"
    ]
    for node in dict.fromkeys(completion.get("node") for _, completion in reads_of_changed_keys):
        ignored = {id(event) for read in reads_of_changed_keys if read[1].get("node") != node for event in read}
        node_verdict = check_events([event for event in updates_and_final_reads if id(event) not in ignored])
        if node_verdict.verdict == "invalid":
            return node_verdict
    reason = (
        f"an update of {changed_keys[0]} with an unknown outcome took effect only during the final reads, so they"
        " cannot show whether all nodes caught up; repeat the run"
    )
    return Verdict(
        verdict="unknown", way=LATE_UPDATE, reason=reason, model=verdict.model, operations=verdict.operations
    )


def _find_keys_with_late_update(events: list[Event]) -> list[Any]:
    """Returns the keys whose value changed during the final reads, although no client was updating them.

    A key counts only if one of its updates has an unknown outcome, all nodes returned the same result before the final
    reads, and one of those nodes then returned another result. Nodes that disagreed all along have diverged.
    """
    keys_with_pending_update = set()
    # For each key, this maps a read request to the result that each node last returned, since the key's last update.
    earlier_results: dict[Any, dict[str, dict[Any, str]]] = defaultdict(dict)
    changed_keys = []
    for invocation, completion in _pair_events(events):
        key = invocation["key"]
        if not _is_read(invocation):
            earlier_results[key].clear()
            if completion["type"] == "info":
                keys_with_pending_update.add(key)
        elif completion["type"] == "ok" and key in keys_with_pending_update:
            result_by_node = earlier_results[key].setdefault(repr((invocation["f"], invocation["value"])), {})
            node, result = completion.get("node"), order_independent_repr(completion["value"])
            if not invocation.get("final"):
                result_by_node[node] = result
            elif result_by_node.get(node, result) != result and len(set(result_by_node.values())) == 1:
                changed_keys.append(key)
    return list(dict.fromkeys(changed_keys))


def _pair_events(events: Iterable[Event]) -> Iterator[tuple[Event, Event]]:
    """Yields the invocation and the completion of each operation, in the order of the completions."""
    invocation_by_process: dict[int, Event] = {}
    for event in events:
        if event["type"] == "invoke":
            invocation_by_process[event["process"]] = event
        elif (invocation := invocation_by_process.pop(event["process"], None)) is not None:
            yield invocation, event


def _is_read(invocation: Event) -> bool:
    return bool(invocation.get("readonly")) or is_read(invocation["f"], invocation["value"])


def order_independent_repr(value: Any) -> str:
    """Returns a repr with sorted elements, because nodes may return the same set or map in different orders."""
    if isinstance(value, list):
        return repr(sorted(value, key=repr))
    if isinstance(value, dict):
        return repr(sorted(value.items()))
    return repr(value)


def drop_reads_before_heal(events: Iterable[Event]) -> list[Event]:
    """Returns the history without the reads that were invoked before all faults had healed. All updates are kept."""
    processes_in_early_read: set[int] = set()
    remaining = []
    for event in events:
        if event["type"] == "invoke":
            if _is_read(event) and not event.get("final"):
                processes_in_early_read.add(event["process"])
            else:
                processes_in_early_read.discard(event["process"])
        if event["process"] not in processes_in_early_read:
            remaining.append(event)
    return remaining
