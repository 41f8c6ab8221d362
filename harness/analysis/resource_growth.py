"""Checks for memory and disk leaks in long runs of a store that takes snapshots.

Usage may grow with the amount of data, but not with the number of past operations. The check compares the last third of
the run with the middle third. The first third is skipped, because caches and logs are still filling up.

Restarts reset a node's memory, and so could hide a leak. The check therefore also looks at each node's longest-lived
process, and compares the last third of its lifetime with the middle third.

Growth is an unexplained failure rather than a violation, because the protocol sets no limit and an allocator may keep
freed memory. A run with too few measurements is inconclusive.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from statistics import median
from typing import Any

import msgspec

from splitbrain.harness.analysis.pass_criteria import PassCriterion
from splitbrain.harness.cluster import cluster_capabilities
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.faults.admin.snapshot import SHORT_LOG_LIMITS, SNAPSHOT
from splitbrain.harness.faults.catalog import parse_fault_type_from_name

MIN_RUN_SECONDS = 120.0  # The minimum length of a run that is checked for memory and disk leaks.
MIN_SAMPLES_PER_THIRD_OF_RUN = 10
# The minimum number of memory measurements in each of the two periods that the leak check compares: the middle third
# and the last third of a process's lifetime. The minimum is low, because frequent kills mean that a process rarely
# lives longer than half a minute.
MIN_SAMPLES_PER_THIRD_OF_PROCESS = 8
# The fraction by which a node's median memory usage may grow without counting as a leak. Some growth is normal, because
# the clients keep adding data.
MAX_MEMORY_GROWTH = 0.10
# The fraction by which disk usage may grow in the last third of a run without counting as a leak. For comparison, a
# steady leak that starts from zero grows by 50 % in that time, such as from 200 MB to 300 MB.
MAX_DISK_GROWTH = 0.25
# The leak check tolerates this many bytes of growth on top of its percentage limit. The size of a Raft log fluctuates
# even without a leak, because compaction deletes a whole segment file at a time.
SLACK_BYTES = 2 * SHORT_LOG_LIMITS["segment_bytes"]
MEGABYTE = 1_000_000

Sample = Mapping[str, Any]
"""A line of `cluster.jsonl` with the memory and disk usage of a node."""


class UsageGrowth(msgspec.Struct, frozen=True):
    """Compares a node's memory or disk usage at two times, in bytes.

    The measured period is split into thirds. `before` is the usage in the middle third, and `after` in the last third.
    """

    samples: int  # `before` and `after` are each based on at least this many measurements.
    before: int
    after: int


class NodeUsage(msgspec.Struct, frozen=True):
    """The growth of one node's median memory and peak disk usage."""

    rss: UsageGrowth
    rss_of_longest_process: UsageGrowth = msgspec.field(name="rss_of_life")
    data: UsageGrowth


class ResourceCheck(msgspec.Struct, frozen=True):
    """The result of the check for memory and disk leaks. It is saved as `checks/resources.json`."""

    # The verdict is "unknown" if a node's memory or disk usage grew, or if there were too few measurements. Otherwise
    # it is "valid".
    verdict: str
    reason: str
    broken: list[str]  # One message for each leak check that did not pass.
    nodes: dict[str, NodeUsage]
    criteria: list[PassCriterion] = msgspec.field(name="floors")


def should_check_resource_growth(plan: Plan) -> bool:
    """Returns whether the run must check that the nodes' memory and disk usage stay bounded."""
    has_snapshots = SNAPSHOT.name in map(parse_fault_type_from_name, plan.faults)
    return cluster_capabilities(plan.cluster).measures_resources and has_snapshots and plan.seconds >= MIN_RUN_SECONDS


def check_resource_growth(lines: Iterable[Mapping[str, Any]], plan: Plan) -> ResourceCheck:
    """Checks for memory and disk leaks, using the usage measurements in the lines of `cluster.jsonl`."""
    nodes = {
        node: _measure_node_usage(processes, plan.end_ns)
        for node, processes in _group_samples_by_process(lines, plan).items()
    }
    memory = {node: usage.rss for node, usage in nodes.items()}
    disk = {node: usage.data for node, usage in nodes.items()}
    process_memory = {node: usage.rss_of_longest_process for node, usage in nodes.items()}
    # Skip a node if none of its processes lived long enough to reveal a memory leak. All nodes run the same code, so a
    # leak would also show on the remaining nodes.
    long_lived = {
        node: growth for node, growth in process_memory.items() if growth.samples >= MIN_SAMPLES_PER_THIRD_OF_PROCESS
    }
    criteria = [
        _growth_criterion("memory of each node flat", "run", memory, MIN_SAMPLES_PER_THIRD_OF_RUN, MAX_MEMORY_GROWTH),
        _growth_criterion(
            "memory of processes flat",
            "node's longest life",
            long_lived or process_memory,
            MIN_SAMPLES_PER_THIRD_OF_PROCESS,
            MAX_MEMORY_GROWTH,
        ),
        _growth_criterion("disk of each node bounded", "run", disk, MIN_SAMPLES_PER_THIRD_OF_RUN, MAX_DISK_GROWTH),
    ]
    unmet = [f"{criterion.name}: {criterion.observed}" for criterion in criteria if not criterion.met]
    summary = "; ".join(f"{criterion.name}: {criterion.observed}" for criterion in criteria)
    return ResourceCheck("unknown" if unmet else "valid", summary, unmet, nodes, criteria)


def _group_samples_by_process(lines: Iterable[Mapping[str, Any]], plan: Plan) -> dict[str, list[list[Sample]]]:
    """Groups the memory and disk measurements by node, and then by process. Each restart begins a new process."""
    processes: dict[str, list[list[Sample]]] = {node: [[]] for node in plan.node_ids}
    for line in lines:
        if line["kind"] == EventKind.STARTED:
            processes[line["node"]].append([])
        elif line["kind"] == EventKind.RESOURCES and 0 <= line["t"] < plan.end_ns:
            processes[line["node"]][-1].append(line)
    return processes


def _measure_node_usage(processes: Sequence[Sequence[Sample]], run_end_ns: int) -> NodeUsage:
    all_samples = [sample for samples in processes for sample in samples]
    longest = max(processes, key=len)
    start_ns, end_ns = (longest[0]["t"], longest[-1]["t"] + 1) if longest else (0, run_end_ns)
    return NodeUsage(
        rss=_compare_last_two_thirds(all_samples, "rss_bytes", median, 0, run_end_ns),
        rss_of_longest_process=_compare_last_two_thirds(longest, "rss_bytes", median, start_ns, end_ns),
        data=_compare_last_two_thirds(all_samples, "data_bytes", max, 0, run_end_ns),
    )


def _compare_last_two_thirds(
    samples: Sequence[Sample], field: str, aggregate: Callable[[list[int]], float], start_ns: int, end_ns: int
) -> UsageGrowth:
    thirds: tuple[list[int], ...] = ([], [], [])
    for sample in samples:
        if sample[field]:  # A value of 0 means that the usage could not be read.
            thirds[(sample["t"] - start_ns) * 3 // (end_ns - start_ns)].append(sample[field])
    _, second, last = thirds
    return UsageGrowth(min(len(second), len(last)), round(aggregate(second or [0])), round(aggregate(last or [0])))


def _growth_criterion(
    name: str, period: str, nodes: Mapping[str, UsageGrowth], min_samples: int, max_growth: float
) -> PassCriterion:
    has_enough_samples = all(growth.samples >= min_samples for growth in nodes.values())
    is_bounded = all(growth.after <= growth.before * (1 + max_growth) + SLACK_BYTES for growth in nodes.values())
    observed = ", ".join(
        f"{node} {growth.before / MEGABYTE:.1f} to {growth.after / MEGABYTE:.1f} MB" for node, growth in nodes.items()
    )
    if not has_enough_samples:
        observed = f"too little was measured: {observed}"
    required = f"at most {max_growth:.0%} more in the last third of the {period} than in the second"
    failure = "growth" if has_enough_samples else ""
    is_met = has_enough_samples and is_bounded
    return PassCriterion(name, required, observed, is_met, failure=failure, is_about_depth=True)
