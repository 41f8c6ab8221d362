"""Counts the kinds of request in a run's history, and finds those that keep giving the same failure.

A request is a try if the store served it, or rejected it for a failed comparison. A kind is suspect in a violation if
the first impossible response was to a request of that kind.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from splitbrain.harness.config.load_variation import list_optional_requests
from splitbrain.harness.config.plan import Plan
from splitbrain.workloads.catalog import WORKLOADS

# Below 1, because a kind may have further bugs, or be suspect by chance.
MAX_OMISSION_CHANCE = 0.85
# If many kinds may be behind a failure, omitting half of them narrows them down fastest.
BISECTING_OMISSION_CHANCE = 0.5
FEW_KINDS = 3

Event = Mapping[str, Any]


class RunRequests(NamedTuple):
    """What an earlier run of a series has sent and found."""

    tried: frozenset[str]
    suspects: frozenset[str]
    signatures: Collection[str]


def count_request_tries(history: Iterable[Event]) -> dict[str, int]:
    arguments: dict[str, Any] = {}
    tries: dict[str, int] = {}
    for event in history:
        if event["type"] == "invoke":
            arguments[event["op"]] = event["value"]
            continue
        argument = arguments.pop(event["op"], None)
        if event["type"] == "ok" or event.get("error", ("",))[0] == "cas-mismatch":
            for kind in sorted(_classify_request(event, argument)):
                tries[kind] = tries.get(kind, 0) + 1
    return tries


def _classify_request(completion: Event, argument: Any) -> set[str]:
    f = completion["f"]
    return {f, *WORKLOADS[completion["workload"]].classify(f, argument), *completion.get("request_kinds", ())}


def list_suspect_requests(plan: Plan, history: Iterable[Event], wrong_operations: Iterable[Event | None]) -> list[str]:
    """Returns the optional kinds of the verdicts' first impossible operations. A variant stands for its operation."""
    indexes = {operation.get("invoke_index") for operation in wrong_operations if operation} - {None}
    if not indexes:
        return []
    arguments: dict[str, Any] = {}
    kinds: set[str] = set()
    for event in history:
        if event["i"] in indexes:
            arguments[event["op"]] = event["value"]
        elif event["op"] in arguments:
            kinds |= _classify_request(event, arguments[event["op"]])
    kinds.intersection_update(list_optional_requests(plan))
    return sorted(_keep_most_specific(kinds))


def _keep_most_specific(kinds: Collection[str]) -> set[str]:
    return set(kinds) - {kind.partition(":")[0] for kind in kinds if ":" in kind}


def rate_repeating_requests(runs: Sequence[RunRequests], optional_kinds: Collection[str]) -> dict[str, float]:
    """Returns the chance with which the next run should omit each kind, so that known failures do not hide others.

    The chance follows the share of failures among the runs that sent the kind. So an innocent kind soon comes back.
    """
    run_counts = Counter(kind for run in runs for kind in sorted(run.tried | run.suspects))
    suspect_counts = Counter(kind for run in runs for kind in sorted(run.suspects))
    chances = {kind: MAX_OMISSION_CHANCE * count / run_counts[kind] for kind, count in suspect_counts.items()}
    for signature in sorted({signature for run in runs for signature in run.signatures}):
        failed = [run for run in runs if signature in run.signatures]
        if len(failed) < 2 or frozenset.intersection(*(run.suspects for run in failed)):
            continue
        # A request can also do damage that only other requests show. Its kind is among those that all these runs sent.
        common = _keep_most_specific(set(optional_kinds).intersection(*(run.tried for run in failed)))
        limit = MAX_OMISSION_CHANCE if len(common) <= FEW_KINDS else BISECTING_OMISSION_CHANCE
        for kind in sorted(common):
            chances[kind] = max(chances.get(kind, 0), limit * len(failed) / run_counts[kind])
    return chances
