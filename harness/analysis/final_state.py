"""Checks the final reads, which clients make at the end of a run, after all faults have healed.

By then, all nodes must be up to date, even if the store otherwise allows stale reads.

An update with an unknown outcome can make this impossible to check, because it may take effect in the middle of the
final reads. For example, n1 already returns the new value, while n2 still returns the old one. n2 is allowed to lag for
a moment, and the history does not show whether it ever caught up. In that case, the verdict is "unknown".
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any

import msgspec

from splitbrain.checker import Verdict
from splitbrain.harness.util.text import format_count, order_independent_repr
from splitbrain.workloads.generator import is_read

# The label of a verdict that is "unknown" because an update took effect during the reads at the end of the run.
LATE_UPDATE = "late update"

Event = dict[str, Any]
Operation = tuple[Event, Event]  # An invocation and its completion.


def check_final_state(events: list[Event], check_events: Callable[[list[Event]], Verdict]) -> Verdict:
    """Checks that the reads at the end of a run are consistent with a workload's updates.

    Reads from before all faults had healed are allowed to be stale. `check_events` is a function that checks a history
    and returns the verdict.
    """
    updates_and_final_reads = drop_reads_before_heal(events)
    verdict = check_events(updates_and_final_reads)
    if verdict.verdict != "invalid":
        return verdict
    changed_keys = _find_keys_with_new_final_result(events)
    agreed_reads = [read for read in _find_agreed_reads(events) if read[0]["key"] in changed_keys]
    is_set = verdict.model in {"grow-only-set", "set-full"}
    repeats = {id(event) for read in _find_repeated_results(events, agreed_reads, is_set=is_set) for event in read}
    if not repeats:
        return verdict

    # The history looks invalid, but there may be a harmless reason. An update that timed out may have taken effect
    # during the final reads, and not have reached all nodes yet. So drop the final reads in which a node still returns
    # its old result, and check the history again.
    remaining = [event for event in updates_and_final_reads if id(event) not in repeats]
    remaining_verdict = check_events(remaining)
    if remaining_verdict.verdict == "invalid":
        return remaining_verdict
    # Some nodes returned an old value in the final reads. They may only be lagging behind an update that timed out and
    # took effect late. Before accepting that excuse, check two things:
    # 1. The old value includes every acknowledged update.
    # 2. Every final read with a different result shows a newer value.
    agreed = {id(event) for read in agreed_reads for event in read}
    updates = [event for op in _pair_events(events) if not _is_read(op[0]) for event in op]
    reason = (
        "an update with an unknown outcome took effect only during the final reads, so they cannot show whether all"
        " nodes caught up; repeat the run"
    )
    for other_events in (updates, remaining):
        included = agreed | {id(event) for event in other_events}
        agreed_verdict = check_events([event for event in events if id(event) in included])
        if agreed_verdict.verdict == "invalid":
            return verdict
        if agreed_verdict.verdict == "unknown":
            reason = f"the final reads differ, and a late update may be the cause: {agreed_verdict.reason}"
    return Verdict(
        verdict="unknown", way=LATE_UPDATE, reason=reason, model=verdict.model, operations=verdict.operations
    )


def find_incomplete_final_read(events: list[Event], check_events: Callable[[list[Event]], Verdict]) -> Verdict | None:
    """Returns an "invalid" verdict if a read at the end of the run misses an acknowledged set element, or else None.

    Jepsen's set-full check allows a read to miss an element as long as a later read returns it. So it notices that a
    node has lost an element only if that node happens to be read last. To close that gap, this function takes a history
    that has passed set-full, and checks each final read separately against the updates.
    """
    operations = list(_pair_events(events))
    # Collect the distinct results of the final reads, as {request: {result: one read that returned this result}}.
    reads_by_request: dict[str, dict[str, Operation]] = {}
    for invocation, completion in operations:
        if invocation.get("final") and _is_read(invocation) and completion["type"] == "ok":
            read_by_result = reads_by_request.setdefault(_describe_request(invocation), {})
            read_by_result[order_independent_repr(completion["value"])] = (invocation, completion)
    differing_reads = [read for reads in reads_by_request.values() if len(reads) > 1 for read in reads.values()]

    read_events = {id(event) for op in operations if _is_read(op[0]) for event in op}
    for invocation, completion in differing_reads:
        other_reads = read_events - {id(invocation), id(completion)}
        verdict = check_events([event for event in events if id(event) not in other_reads])
        if verdict.verdict == "invalid":
            explanation = _explain_incomplete_final_read(completion, verdict)
            return msgspec.structs.replace(
                verdict, reason=explanation, explanation=explanation, operations=len(operations)
            )
    return None


def _explain_incomplete_final_read(completion: Event, verdict: Verdict) -> str:
    missing = format_count(verdict.anomalies["lost"]["count"], "acknowledged element")
    add = verdict.core[0]
    return (
        f"the final read of {completion['key']} by process {completion['process']} from"
        f" {completion.get('node') or 'an unknown node'} lacks {missing}, such as {add['value']}, which a later read"
        " returned"
    )


def _find_keys_with_new_final_result(events: list[Event]) -> set[Any]:
    """Returns the keys that an indeterminate (`info`) update may have changed at the very end of the run.

    A key is returned if it had an indeterminate update, and a final read shows a new value. "New" means that no read
    returned the value between the key's first indeterminate update and the final reads.

    Reads from before that update do not count, because the update may bring back an old value. For example, a delete
    makes a key nil, just as it was at the start of the run.
    """
    operations = list(_pair_events(events))
    first_unknown_update_ns: dict[Any, int] = {}
    for invocation, completion in operations:
        if not _is_read(invocation) and completion["type"] == "info":
            key = invocation["key"]
            first_unknown_update_ns[key] = min(invocation["t"], first_unknown_update_ns.get(key, invocation["t"]))

    keys_with_new_result = set()
    earlier_results = set()
    for invocation, completion in operations:
        key = invocation["key"]
        if not _is_read(invocation) or completion["type"] != "ok" or key not in first_unknown_update_ns:
            continue
        result = (_describe_request(invocation), order_independent_repr(completion["value"]))
        if not invocation.get("final"):
            if completion["t"] >= first_unknown_update_ns[key]:
                earlier_results.add(result)
        elif result not in earlier_results:
            keys_with_new_result.add(key)
    return keys_with_new_result


def _find_agreed_reads(events: list[Event]) -> list[Operation]:
    """Finds the values on which the nodes agreed just before the final reads at the end of the run.

    Returns each node's last read of each key in the period between the last update and the final reads. A key is left
    out if the nodes returned different values for it. A read is left out if no final read makes the same request,
    because there would be nothing to compare it with.
    """
    final_requests = {_describe_request(event) for event in events if event["type"] == "invoke" and event.get("final")}
    last_reads: dict[tuple[str, Any], Operation] = {}
    last_update_ns = 0
    for invocation, completion in _pair_events(events):
        if not _is_read(invocation):
            last_reads.clear()
            last_update_ns = completion["t"]
        elif completion["type"] == "ok" and not invocation.get("final") and invocation["t"] >= last_update_ns:
            request = _describe_request(invocation)
            if request in final_requests:
                last_reads[request, completion.get("node")] = (invocation, completion)

    result_by_request: dict[str, str] = {}
    diverged_keys = set()
    for (request, _), (invocation, completion) in last_reads.items():
        result = order_independent_repr(completion["value"])
        if result_by_request.setdefault(request, result) != result:
            diverged_keys.add(invocation["key"])
    return [read for read in last_reads.values() if read[0]["key"] not in diverged_keys]


def _find_repeated_results(events: list[Event], agreed_reads: list[Operation], *, is_set: bool) -> Iterator[Operation]:
    """Yields the final reads of the run that still return an old value, and so may come from a lagging node.

    `agreed_reads` gives the old values: it holds each node's last reads before the final reads began. Once a node has
    returned a new value for a key, the node has caught up, so its later reads of that key are not yielded.

    If `is_set` is true, values are compared regardless of the order of their elements.
    """

    def normalize(result: Any) -> Any:
        return order_independent_repr(result) if is_set else result

    agreed_results = {
        (_describe_request(invocation), completion.get("node")): normalize(completion["value"])
        for invocation, completion in agreed_reads
    }
    caught_up = set()
    for invocation, completion in _pair_events(events):
        node, request = completion.get("node"), _describe_request(invocation)
        if not invocation.get("final") or completion["type"] != "ok" or (request, node) not in agreed_results:
            continue
        if normalize(completion["value"]) != agreed_results[request, node]:
            caught_up.add((node, invocation["key"]))
        elif (node, invocation["key"]) not in caught_up:
            yield invocation, completion


def _describe_request(invocation: Event) -> str:
    return repr((invocation["f"], invocation["key"], invocation["value"]))


def _pair_events(events: Iterable[Event]) -> Iterator[Operation]:
    """Yields the invocation and the completion of each operation, in the order of the completions."""
    invocation_by_process: dict[int, Event] = {}
    for event in events:
        if event["type"] == "invoke":
            invocation_by_process[event["process"]] = event
        elif (invocation := invocation_by_process.pop(event["process"], None)) is not None:
            yield invocation, event


def _is_read(invocation: Event) -> bool:
    return bool(invocation.get("readonly")) or is_read(invocation["f"], invocation["value"])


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
