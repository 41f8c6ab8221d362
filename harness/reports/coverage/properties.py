"""Says which of a store's own properties (`harness/nodes/assertions/`) some runs have reached."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from splitbrain.harness.nodes.assertions.records import PropertyState, merge_states

MAX_PRINTED_NAMES = 8
LABELS = {PropertyState.DECLARED: "never reached", PropertyState.NEVER_TRUE: "reached, but never true"}


class PropertyCoverage(NamedTuple):
    total: int
    missed: list[tuple[str, str]]  # (label, name)

    @property
    def headline(self) -> str:
        return f"{self.total - len(self.missed):,} of {self.total:,} reached"


def summarize_properties(states_by_run: Iterable[Mapping[str, PropertyState]]) -> PropertyCoverage | None:
    """Returns None for a store without properties."""
    states = merge_states(states_by_run)
    missed = [(label, name) for wanted, label in LABELS.items() for name, state in states.items() if state == wanted]
    return PropertyCoverage(len(states), missed) if states else None


def format_property_lines(coverage: PropertyCoverage | None) -> list[str]:
    if coverage is None:
        return []
    lines = [f"{label}: {name}" for label, name in coverage.missed]
    if len(lines) > MAX_PRINTED_NAMES:
        lines[MAX_PRINTED_NAMES - 1 :] = [f"and {len(lines) - MAX_PRINTED_NAMES + 1:,} more"]
    return [f"the store's properties: {coverage.headline}", *lines]
