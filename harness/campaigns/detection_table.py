"""The detection table: how soon random schedules of the simulator find each planted bug, as it was measured last.

`python -m benchmarks.bugs` measures it and writes `measured.json` beside this file, which `list bugs --measured` prints.
`python -m benchmarks.stories` adds how small the recorded failure can be made, and whether it comes on real clusters.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

import msgspec

from splitbrain.harness.analysis.findings import Failure
from splitbrain.harness.util.text import format_count

MEASUREMENTS_FILE = Path(__file__).with_name("measured.json")
REAL_CLUSTERS = ("local", "docker")
COLUMN_HEADINGS = (
    "bug",
    "found",
    "seeds",
    "simulated",
    "CPU",
    "found by",
    "strategy",
    "minimal scenario",
    "recurs",
    *REAL_CLUSTERS,
)


class RealClusterReplays(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The story replayed on a real cluster, keyed to events."""

    same: int  # runs that came to the same sort of failure
    times: int
    by_events: int  # of those: only the nodes' events told, and the clients' histories were linearizable


class ShrunkFailureStats(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What is left of the recorded failure when everything is taken away that it does not need."""

    faults: int
    operations: int
    clients: int
    nodes: int
    lines: int
    minimal: bool
    thresholds: tuple[tuple[int, int], ...] = msgspec.field(
        name="asked"
    )  # of how many worlds a candidate had to fail in how many
    recurs: tuple[int, int]  # in how many of how many worlds that played no part in the shrinking
    wall_seconds: float = msgspec.field(name="wall")  # seconds, on all cores
    revision: str
    real_clusters: dict[str, RealClusterReplays] = msgspec.field(
        default={}, name="elsewhere"
    )  # by cluster; none: what the failure needs cannot be done there


class Detection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What hunts for one bug came to, each on one core from a first seed of its own, ended by the limit or the first failure.

    The medians are of all hunts: one that found nothing counts with what it spent, so they are too small where not all
    hunts found the bug. `seed` is the failing one with the fewest events, and `failure` what it comes to.
    """

    bug: str
    searches: int = msgspec.field(name="hunts")
    found: int
    limit_seconds: float = msgspec.field(name="limit")  # CPU seconds for each hunt
    seeds: float  # tried, median
    simulated_seconds: float = msgspec.field(name="simulated")  # seconds, median
    cpu_seconds: float = msgspec.field(name="cpu")  # seconds, median
    failures: dict[str, int]  # by which check -> hunts
    strategies: dict[str, int]  # strategy of the failing seed -> hunts
    seed: int | None
    failure: Failure | None
    revision: str
    date: str
    python: str
    shrunk: ShrunkFailureStats | None = msgspec.field(default=None, name="story")


def read_detections() -> list[Detection]:
    """The table as it was measured last, in the order of the library."""
    return msgspec.json.decode(MEASUREMENTS_FILE.read_bytes(), type=list[Detection])


def format_detection_row(row: Detection) -> tuple[str, ...]:
    """A row for people, under `HEAD`."""
    return (
        row.bug,
        f"{row.found} of {row.searches}",
        f"{row.seeds:g}",
        _seconds(row.simulated_seconds),
        _seconds(row.cpu_seconds),
        _counted(row.failures) or f"not within {row.limit_seconds:g} s",
        _counted(row.strategies),
        *_story_cells(row.shrunk),
    )


def _story_cells(story: ShrunkFailureStats | None) -> tuple[str, ...]:
    if story is None:
        return ("", "", *("" for _ in REAL_CLUSTERS))
    size = f"{format_count(story.faults, 'fault')}, {format_count(story.operations, 'operation')}, {format_count(story.nodes, 'node')}"
    recurs = f"{story.recurs[0]} of {story.recurs[1]}"
    return (
        size if story.minimal else f"{size} (time over)",
        recurs,
        *(_real(story.real_clusters.get(name)) for name in REAL_CLUSTERS),
    )


def _real(found: RealClusterReplays | None) -> str:
    if found is None:
        return "-"
    return f"{found.same} of {found.times}" + (f" ({found.by_events} by events)" if found.by_events else "")


def describe_measurement_dates(rows: Iterable[Detection]) -> str:
    """On which days and with which Python, in words; each row of measured.json also has its revision."""
    days, pythons = sorted({row.date for row in rows}), sorted({row.python for row in rows})
    return f"{' to '.join(dict.fromkeys([days[0], days[-1]]))} with Python {', '.join(pythons)}"


def _seconds(seconds: float) -> str:
    return f"{seconds:.0f} s" if seconds >= 10 else f"{seconds:.2g} s"


def _counted(counts: dict[str, int]) -> str:
    """The most frequent first, without counts where there is one."""
    order = sorted(counts, key=lambda name: (-counts[name], name))
    return ", ".join(order if len(order) < 2 else [f"{name} ({counts[name]})" for name in order])
