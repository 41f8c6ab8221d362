"""Tests an adapter's methods for the workload `ordered`, on a cluster without faults."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count
from typing import Any

from msgspec.structs import replace

from splitbrain.checker import History
from splitbrain.workloads.adapter_checks import CheckClient, CheckFindings, UpdateProbe
from splitbrain.workloads.generator import Op
from splitbrain.workloads.ordered.generator import OrderedGenerator, classify_request, list_final_requests
from splitbrain.workloads.ordered.kinds import OPTIONAL_OPERATIONS, REQUEST_KINDS
from splitbrain.workloads.ordered.rounds import DELETES
from splitbrain.workloads.ordered.versions import SeenVersions
from splitbrain.workloads.request_kinds import GeneratorSettings, select_request_kinds

MAX_DRAWS = 5000
TRIES_PER_KIND = 3
MAX_SECONDS = 10.0
ADVICE = "Compare the method with its description in docs/ordered.md"


def check_requests(client: CheckClient, findings: CheckFindings) -> None:
    """Sends each kind of request a few times from one client, and lets the model judge the responses."""
    from splitbrain.checker import check  # These import most of the checker.
    from splitbrain.checker.ordered.model import Ordered

    client.run_or_raise("ordered-put", f"{client.new_key()}-", {"key": "a", "value": 1})
    events: list[dict[str, Any]] = []
    errors: dict[str, str | None] = {}  # by kind; None once it has succeeded
    prefix, versions, deadline = client.new_key(), SeenVersions(), client.now_seconds() + MAX_SECONDS
    for op in filter(None, map(versions.bind, _select_operations(client))):
        if client.now_seconds() > deadline:
            break
        result = client.run_operation(f"ordered-{op.f}", prefix + op.key, op.value)
        outcome = "ok" if result.is_ok else "info"
        versions.observe(op, replace(op, type=outcome, value=result.value))
        event = {"process": 0, "f": op.f, "key": op.key}
        events += [{**event, "type": "invoke", "value": op.value}, {**event, "type": outcome, "value": result.value}]
        for kind in classify_request(op.f, op.value):
            errors[kind] = None if result.is_ok else errors.get(kind, result.error)
    findings.notes += [f"no {kind} request succeeded: {error}" for kind, error in errors.items() if error]
    verdict = check(History.from_events(events), Ordered(allows_stale_reads=not client.expects_fresh_reads))
    if verdict.first_impossible is not None:
        lines = verdict.explanation.splitlines()
        problem = f"gives a wrong response without any fault: {' '.join(lines[:2] + lines[2:][-1:]).rstrip('.')}"
        findings.add_finding(f"ordered-{verdict.first_impossible['f']}", problem, ADVICE, "the store has a bug")


def _select_operations(client: CheckClient) -> Iterator[Op]:
    """Yields the generator's requests of kinds that are still to be tried, and the puts that give them data."""
    missing = [f for f in OPTIONAL_OPERATIONS if not client.has_methods(f"ordered-{f}")]
    # A compaction would reach beyond the keys of the check.
    disabled = select_request_kinds(REQUEST_KINDS, {*client.skipped_requests, *missing, "compact"})
    generator = OrderedGenerator(seed=1)
    generator.apply_settings(GeneratorSettings(frozenset(disabled)))
    tries = dict.fromkeys(REQUEST_KINDS, 0)
    keys: dict[str, set[str]] = {}  # by round
    sizes: dict[str, int] = {}  # A condition on a value relies on one size for the whole round.
    filled: set[tuple[str, str]] = set()
    values = count(MAX_DRAWS * 10)  # beyond those of the generator
    for _ in range(MAX_DRAWS):
        op = generator.next_op(0, 1)
        generator.observe_dropped(op)  # Otherwise it would count as open.
        reads, kinds = list_final_requests([op.value]), classify_request(op.f, op.value)
        keys.setdefault(op.key, set()).update(read["key"] for read in reads)
        size = sizes.setdefault(op.key, op.value.get("size", 0))  # A round starts with a put.
        has_enough_keys = len(keys[op.key]) > max(2, op.value.get("limit", 0))
        # One option could hide that another is ignored.
        is_simple = op.f == "transaction" or sum(kind.startswith(f"{op.f}:") for kind in kinds) <= 1
        if not (has_enough_keys and is_simple) or all(tries[kind] >= TRIES_PER_KIND for kind in kinds):
            continue
        tries.update((kind, tries[kind] + 1) for kind in kinds)
        for key in sorted(keys[op.key]):
            if (op.key, key) not in filled:
                filled.add((op.key, key))
                yield replace(op, f="put", value={"key": key, "value": next(values), "size": size})
        yield op
        yield from (replace(op, f="get", value=read) for read in reads)
        if op.f in DELETES:
            yield from (replace(op, f="get", value={"key": key}) for key in sorted(keys[op.key]))
            filled.clear()


def list_sample_updates(marker: int) -> Iterator[UpdateProbe]:
    key = {"key": "-"}
    put, reset = {**key, "value": marker}, ("ordered-put", {**key, "value": 1})

    def has_marker(result: Any) -> bool:
        return any(entry[1] == marker for entry in result.get("entries", ()))

    def is_missing(result: Any) -> bool:
        return "entries" not in result

    for f, value in (("ordered-put", put), ("ordered-transaction", {"then": [{"f": "put", **put}]})):
        yield UpdateProbe(f, value, "ordered-get", has_marker, undo=reset, reader_value=key)
    for f, target in (("ordered-delete", key), ("ordered-delete-range", {"prefix": "-"})):
        yield UpdateProbe(f, target, "ordered-get", is_missing, setup=(reset,), undo=reset, reader_value=key)
