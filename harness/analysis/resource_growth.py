"""Checks that nodes that take snapshots do not grow: memory flat, disk bounded. Pure.

A store may grow with what it holds, but not with its history. A long run with snapshots compares its last third with the
second, since the first one fills caches and logs. Memory starts afresh with each process, so kills would hide a leak: the longest life of
each node is compared in the same way. A node that grew makes the run inconclusive and is no violation, because no bound follows from the
protocol, and what an allocator keeps proves nothing. What was not measured was not shown.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from statistics import median
from typing import Any

import msgspec

from splitbrain.harness.analysis.pass_criteria import PassCriterion
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.faults.catalog import fault_type_of
from splitbrain.harness.faults.snapshot import SHORT_LOG_LIMITS

LONG_SECONDS = 120.0  # a shorter run says nothing about growth
LEAST_SAMPLES = 10  # of a node in each third of a run
LEAST_OF_LIFE = (
    8  # in each third of a life, which is seldom longer than half a minute where nodes are killed all the time
)
MEMORY_GROWTH = 0.10  # of the median; what clients have written grows as well
DISK_GROWTH = 0.25  # of the most; a third of a run adds as much to what only grows as half of what was there
SLACK_BYTES = 2 * SHORT_LOG_LIMITS["segment_bytes"]  # beside that: logs are cut by whole segments
MEGABYTE = 1_000_000

Sample = Mapping[str, Any]
"""A line of `cluster.jsonl` with the sizes of a node."""


class Grown(msgspec.Struct, frozen=True):
    """Bytes of one node in the second and in the last third of a time."""

    samples: int  # in the third that has fewer
    before: int
    after: int


class Sizes(msgspec.Struct, frozen=True):
    """One node: the median of its memory over the run and over its longest life, and the most that its disk held."""

    rss: Grown
    rss_of_life: Grown
    data: Grown


class ResourceCheck(msgspec.Struct, frozen=True):
    """`checks/resources.json`: whether the nodes stayed as large as they were, in sentences and in numbers."""

    verdict: str  # valid; unknown: it was not shown
    reason: str
    broken: list[str]
    nodes: dict[str, Sizes]
    criteria: list[PassCriterion] = msgspec.field(name="floors")


def needs_resource_check(plan: Plan) -> bool:
    """Whether a run has to show that its nodes do not grow."""
    return plan.cluster != "sim" and "snapshot" in map(fault_type_of, plan.faults) and plan.seconds >= LONG_SECONDS


def check_resource_growth(lines: Iterable[Mapping[str, Any]], plan: Plan) -> ResourceCheck:
    """What the lines of `cluster.jsonl` say of the nodes' sizes."""
    nodes = {node: _sizes(lives, plan.end_ns) for node, lives in _lives(lines, plan).items()}
    memory = {node: each.rss for node, each in nodes.items()}
    disk = {node: each.data for node, each in nodes.items()}
    life = {node: each.rss_of_life for node, each in nodes.items()}
    # All run the same code: where some are killed too often to show a leak, the others do.
    life = {node: each for node, each in life.items() if each.samples >= LEAST_OF_LIFE} or life
    floors = [
        _floor("memory of each node flat", "run", memory, LEAST_SAMPLES, MEMORY_GROWTH),
        _floor("memory of processes flat", "node's longest life", life, LEAST_OF_LIFE, MEMORY_GROWTH),
        _floor("disk of each node bounded", "run", disk, LEAST_SAMPLES, DISK_GROWTH),
    ]
    missed = [f"{floor.name}: {floor.observed}" for floor in floors if not floor.met]
    told = "; ".join(f"{floor.name}: {floor.observed}" for floor in floors)
    return ResourceCheck("unknown" if missed else "valid", told, missed, nodes, floors)


def _lives(lines: Iterable[Mapping[str, Any]], plan: Plan) -> dict[str, list[list[Sample]]]:
    """The samples of each node, from one start of its process to the next."""
    lives: dict[str, list[list[Sample]]] = {node: [[]] for node in plan.node_ids}
    for line in lines:
        if line["kind"] == "started":
            lives[line["node"]].append([])
        elif line["kind"] == "resources" and 0 <= line["t"] < plan.end_ns:
            lives[line["node"]][-1].append(line)
    return lives


def _sizes(lives: Sequence[Sequence[Sample]], end: int) -> Sizes:
    run = [sample for life in lives for sample in life]
    longest = max(lives, key=len)
    born, died = (longest[0]["t"], longest[-1]["t"] + 1) if longest else (0, end)
    return Sizes(
        rss=_grown(run, "rss_bytes", median, 0, end),
        rss_of_life=_grown(longest, "rss_bytes", median, born, died),
        data=_grown(run, "data_bytes", max, 0, end),
    )


def _grown(
    samples: Sequence[Sample], name: str, measure: Callable[[list[int]], float], since: int, until: int
) -> Grown:
    thirds: tuple[list[int], ...] = ([], [], [])
    for sample in samples:
        if sample[name]:  # 0: it could not be read
            thirds[(sample["t"] - since) * 3 // (until - since)].append(sample[name])
    _, second, last = thirds
    return Grown(min(len(second), len(last)), round(measure(second or [0])), round(measure(last or [0])))


def _floor(name: str, time: str, nodes: Mapping[str, Grown], least: int, growth: float) -> PassCriterion:
    measured = all(each.samples >= least for each in nodes.values())
    told = ", ".join(
        f"{node} {each.before / MEGABYTE:.1f} to {each.after / MEGABYTE:.1f} MB" for node, each in nodes.items()
    )
    return PassCriterion(
        name,
        f"at most {growth:.0%} more in the last third of the {time} than in the second",
        told if measured else f"too little was measured: {told}",
        met=measured and all(each.after <= each.before * (1 + growth) + SLACK_BYTES for each in nodes.values()),
    )
