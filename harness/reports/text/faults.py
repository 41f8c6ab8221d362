"""Formats faults for reports: which nodes each fault hit, what effects were observed, and the colour of its type."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from splitbrain.harness.faults.descriptions import format_links
from splitbrain.harness.faults.recording.recorded_fault import RecordedFault
from splitbrain.harness.reports.text.operations import abbreviate_value

FAULT_COLOURS = {"partition": "#E9DCA0", "kill": "#E9A4A0", "pause": "#A0B1E9"}
OTHER_FAULT_COLOUR = "#D1E8A0"
MAX_LISTED_COUNTERS = 3


def fault_type_colour(fault_type: str) -> str:
    return FAULT_COLOURS.get(fault_type, OTHER_FAULT_COLOUR)


def format_fault_targets(fault: RecordedFault) -> str:
    """Describes which nodes or links a fault affected. For example, `n3 | n1 n2` means that n3 was cut off."""
    links = set(fault.affected_links)
    if not links:
        return ", ".join(fault.nodes)
    return format_links(links)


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
