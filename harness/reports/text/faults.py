"""Formats faults for reports: which nodes each fault hit, what effects were observed, and the colour of its type."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from splitbrain.harness.reports.records import RecordedFault
from splitbrain.harness.reports.text.operations import abbreviate_value

FAULT_COLOURS = {"partition": "#E9DCA0", "kill": "#E9A4A0", "pause": "#A0B1E9"}
OTHER_FAULT_COLOUR = "#D1E8A0"
BLOCKED_ARROW = "\N{RIGHTWARDS ARROW WITH STROKE}"
MAX_LISTED_COUNTERS = 3


def fault_type_colour(fault_type: str) -> str:
    return FAULT_COLOURS.get(fault_type, OTHER_FAULT_COLOUR)


def format_fault_targets(fault: RecordedFault) -> str:
    """Describes which nodes or links a fault affected. For example, `n3 | n1 n2` means that n3 was cut off."""
    links = set(fault.affected_links)
    if not links:
        return ", ".join(fault.nodes)
    nodes = sorted({node for link in links for node in link})
    if len(nodes) > 2 and len(links) == len(nodes) * (len(nodes) - 1):
        return f"every link of {' '.join(nodes)}"
    if sides := _find_partition_sides(nodes, links):
        return " | ".join(sorted((" ".join(side) for side in sides), key=len))
    return _format_one_way_links(links)


def _find_partition_sides(nodes: list[str], links: set[tuple[str, str]]) -> tuple[list[str], list[str]] | None:
    """Returns the two sides of a partition, if `links` are exactly the links between two sides, in both directions."""
    for node in nodes:
        far_side = [other for other in nodes if (other, node) in links and (node, other) in links]
        near_side = [other for other in nodes if other not in far_side]
        crossing_links = {link for near in near_side for far in far_side for link in ((near, far), (far, near))}
        if far_side and links == crossing_links:
            return near_side, far_side
    return None


def _format_one_way_links(links: set[tuple[str, str]]) -> str:
    sources_by_target: dict[str, list[str]] = {}
    for source, target in sorted(links):
        sources_by_target.setdefault(target, []).append(source)
    source_groups = {" ".join(sources) for sources in sources_by_target.values()}
    if len(source_groups) == 1:
        return f"{source_groups.pop()} {BLOCKED_ARROW} {' '.join(sources_by_target)}"
    return "; ".join(f"{' '.join(sources)} {BLOCKED_ARROW} {target}" for target, sources in sources_by_target.items())


def format_observed_fault_effects(evidence: dict[str, Any], omit: Collection[str] = ()) -> list[str]:
    """Formats the observations that show a fault's effect as `name: value` lines.

    If a value is a long table of counters, only their sum and the largest ones are shown.
    """
    lines = []
    for name, value in evidence.items():
        if name in omit:
            continue
        label = name.replace("_", " ")
        if _is_large_counter_table(name, value):
            lines.append(f"{label}: {_summarize_counters(value)}")
        else:
            lines.append(f"{label}: {_format_evidence_value(value)}")
    return lines


def _is_large_counter_table(name: str, value: Any) -> bool:
    """Returns whether `value` is a dict with so many counters that a report should show their sum instead.

    A dict of process ids also has integer values. Their sum would be meaningless, so such a dict returns False.
    """
    if not isinstance(value, dict) or len(value) <= MAX_LISTED_COUNTERS or "pid" in name:
        return False
    return all(isinstance(count, int) and not isinstance(count, bool) for count in value.values())


def _summarize_counters(counters: dict[str, int]) -> str:
    """Returns the sum of the counters, followed by the largest ones."""
    summary = f"{sum(counters.values()):,} over {len(counters)}"
    largest = sorted(counters.items(), key=lambda item: -item[1])[:MAX_LISTED_COUNTERS]
    if listed := ", ".join(f"{name} {count:,}" for name, count in largest if count):
        summary += f", most of them {listed}"
    return summary


def _format_evidence_value(value: Any) -> str:
    if isinstance(value, dict):
        return ", ".join(f"{name} {_format_evidence_value(item)}" for name, item in value.items())
    if isinstance(value, list):
        return ", ".join(_format_evidence_value(item) for item in value) or "none"
    if isinstance(value, str):
        return value
    return abbreviate_value(value, 160)
