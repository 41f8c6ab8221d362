"""Checks the final reads: once a store has healed, all its nodes must be up to date, even if it allows stale reads.

An update with an unknown outcome can make this impossible to decide, because it may take effect as late as during the
final reads. For example, n1 already returns the new value, while n2 still returns the old one. This store allows n2 to
lag for a moment, and the history does not show whether n2 ever caught up. In that case, the verdict is "unknown".
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any

import msgspec

from splitbrain.checker import Verdict
from splitbrain.harness.util.text import format_count
from splitbrain.workloads.generator import is_read

LATE_UPDATE = "late update"  # Marks an "unknown" verdict that is due to an update during the final reads.

Event = dict[str, Any]
Operation = tuple[Event, Event]  # An invocation and its completion.


def check_final_state(events: list[Event], check_events: Callable[[list[Event]], Verdict]) -> Verdict:
    """Checks the updates and the final reads of one workload with `check_events`. Earlier reads may be stale."""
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

    # A node that merely repeats its earlier result may be lagging. Everything else must be correct without those reads.
    remaining = [event for event in updates_and_final_reads if id(event) not in repeats]
    remaining_verdict = check_events(remaining)
    if remaining_verdict.verdict == "invalid":
        return remaining_verdict
    # The agreed results must include all acknowledged updates, and the new results must be later states.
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
    """Returns an invalid verdict if a final read lacks an acknowledged element, or else None.

    The model set-full excuses a read that lacks an element if any later read has it. So a node that has lost an element
    would only be noticed if that node happened to be read last. This function takes a history that set-full accepts,
    and checks the updates with one final read at a time.
    """
    operations = list(_pair_events(events))
    reads_by_request: dict[str, dict[str, Operation]] = {}  # For each request, this holds one read per distinct result.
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
    """Returns the keys that have an indeterminate update, and a final result that no earlier read has returned.

    Reads before the key's first indeterminate update do not count. For example, a late delete brings back the nil that
    the first reads returned.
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
    """Returns each node's last reads before the final reads, for the keys on which all those reads agreed.

    Only reads that began after the last update had completed count, and only if a final read repeats their request.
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
    """Yields the final reads in which a node returned the same result as in one of `agreed_reads`.

    Once a node has returned a new result for a key, the node has caught up. Its later reads of that key are left out.
    The order of a result's elements matters, except in a set.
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
