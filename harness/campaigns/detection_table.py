"""The detection table: how soon random schedules of the simulator find each planted bug, as it was measured last.

`python -m benchmarks.bugs` measures it and writes `measured.json` beside this file, which `list bugs --measured` prints.
`python -m benchmarks.stories` adds how small the recorded failure can be made, and whether it comes on real clusters.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

import msgspec

from splitbrain.harness.analysis.findings import Failure
from splitbrain.harness.util.text import counted

MEASURED = Path(__file__).with_name("measured.json")
REAL = ("local", "docker")
HEAD = ("bug", "found", "seeds", "simulated", "CPU", "found by", "strategy", "minimal scenario", "recurs", *REAL)


class Elsewhere(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The story replayed on a real cluster, keyed to events."""

    same: int  # runs that came to the same sort of failure
    times: int
    by_events: int  # of those: only the nodes' events told, and the clients' histories were linearizable


class Story(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What is left of the recorded failure when everything is taken away that it does not need."""

    faults: int
    operations: int
    clients: int
    nodes: int
    lines: int
    minimal: bool
    asked: tuple[tuple[int, int], ...]  # of how many worlds a candidate had to fail in how many
    recurs: tuple[int, int]  # in how many of how many worlds that played no part in the shrinking
    wall: float  # seconds, on all cores
    revision: str
    elsewhere: dict[str, Elsewhere] = {}  # by cluster; none: what the failure needs cannot be done there


class Detection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What hunts for one bug came to, each on one core from a first seed of its own, ended by the limit or the first failure.

    The medians are of all hunts: one that found nothing counts with what it spent, so they are too small where not all
    hunts found the bug. `seed` is the failing one with the fewest events, and `failure` what it comes to.
    """

    bug: str
    hunts: int
    found: int
    limit: float  # CPU seconds for each hunt
    seeds: float  # tried, median
    simulated: float  # seconds, median
    cpu: float  # seconds, median
    failures: dict[str, int]  # by which check -> hunts
    strategies: dict[str, int]  # strategy of the failing seed -> hunts
    seed: int | None
    failure: Failure | None
    revision: str
    date: str
    python: str
    story: Story | None = None


def read_detections() -> list[Detection]:
    """The table as it was measured last, in the order of the library."""
    return msgspec.json.decode(MEASURED.read_bytes(), type=list[Detection])


def cells(row: Detection) -> tuple[str, ...]:
    """A row for people, under `HEAD`."""
    return (
        row.bug,
        f"{row.found} of {row.hunts}",
        f"{row.seeds:g}",
        _seconds(row.simulated),
        _seconds(row.cpu),
        _counted(row.failures) or f"not within {row.limit:g} s",
        _counted(row.strategies),
        *_story_cells(row.story),
    )


def _story_cells(story: Story | None) -> tuple[str, ...]:
    if story is None:
        return ("", "", *("" for _ in REAL))
    size = f"{counted(story.faults, 'fault')}, {counted(story.operations, 'operation')}, {counted(story.nodes, 'node')}"
    recurs = f"{story.recurs[0]} of {story.recurs[1]}"
    return (
        size if story.minimal else f"{size} (time over)",
        recurs,
        *(_real(story.elsewhere.get(name)) for name in REAL),
    )


def _real(found: Elsewhere | None) -> str:
    if found is None:
        return "-"
    return f"{found.same} of {found.times}" + (f" ({found.by_events} by events)" if found.by_events else "")


def measured_at(rows: Iterable[Detection]) -> str:
    """On which days and with which Python, in words; each row of measured.json also has its revision."""
    days, pythons = sorted({row.date for row in rows}), sorted({row.python for row in rows})
    return f"{' to '.join(dict.fromkeys([days[0], days[-1]]))} with Python {', '.join(pythons)}"


def _seconds(seconds: float) -> str:
    return f"{seconds:.0f} s" if seconds >= 10 else f"{seconds:.2g} s"


def _counted(counts: dict[str, int]) -> str:
    """The most frequent first, without counts where there is one."""
    order = sorted(counts, key=lambda name: (-counts[name], name))
    return ", ".join(order if len(order) < 2 else [f"{name} ({counts[name]})" for name in order])
