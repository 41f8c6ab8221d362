"""Reads and formats the measurements of how quickly the simulator's random search finds each planted bug.

`python -m benchmarks.bugs` writes the measurements to `measured.json` in this folder, and `list bugs --measured` prints
them. `python -m benchmarks.shrink_planted_bugs` adds two more results for each bug: the size of its minimized failing
scenario, and whether that scenario also fails on real clusters.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import msgspec

from splitbrain.harness.diagnosis.findings import FailedCheck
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
    """The results of replaying a shrunk simulator failure several times on a real cluster."""

    same: int  # The number of replays that had the same kind of failure as the simulation.
    times: int
    # The number of replays in which only the nodes' logs of Raft events revealed the bug. The clients' history was
    # linearizable in those replays.
    by_events: int


class ShrunkFailureStats(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The size of a planted bug's failing scenario after minimization, and how reliably that scenario fails."""

    faults: int
    operations: int
    clients: int
    nodes: int
    lines: int
    minimal: bool
    # How reliably a smaller scenario had to fail for the minimizer to accept it. Failures depend on random timing, so
    # each candidate is simulated several times. A pair (k, n) means that k of n simulations had to show the failure.
    thresholds: tuple[tuple[int, int], ...] = msgspec.field(name="asked")
    # How reliably the minimized scenario shows the failure, as (failing simulations, all simulations). These
    # simulations use new random timing. The timing used during minimization would overstate the rate, because the
    # scenario was chosen for failing under that timing.
    recurs: tuple[int, int]
    wall_seconds: float = msgspec.field(name="wall")  # The elapsed time of the minimization, which used all CPU cores.
    revision: str
    # The replay results by type of cluster. A type is missing if it cannot inject the faults that the failure needs.
    real_clusters: dict[str, RealClusterReplays] = msgspec.field(default_factory=dict, name="elsewhere")


class Detection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """How quickly random simulation finds one planted bug, measured in several independent searches.

    Each search simulates one seed after another on one core, until a run fails or the CPU time limit is reached.

    The fields `seeds`, `simulated_seconds` and `cpu_seconds` are medians over all searches, including those that hit
    the limit. So they may understate the effort, unless every search found the bug.
    """

    bug: str
    searches: int = msgspec.field(name="hunts")
    found: int  # The number of searches that found the bug.
    limit_seconds: float = msgspec.field(name="limit")
    seeds: float  # The median number of seeds that a search for the bug tried.
    # The median simulated time until a search found the bug or gave up.
    simulated_seconds: float = msgspec.field(name="simulated")
    cpu_seconds: float = msgspec.field(name="cpu")  # The median of the CPU time that a search for the planted bug took.
    failures: dict[str, int]  # How often each check detected the bug, by the check's name.
    # How often each strategy for generating faults, such as `storm`, produced the run that exposed the planted bug.
    strategies: dict[str, int]
    seed: int | None  # Of all seeds that exposed the bug, the one with the shortest simulation, measured in events.
    failure: FailedCheck | None  # This is the failure that `seed` produces.
    revision: str
    date: str
    python: str
    shrunk: ShrunkFailureStats | None = msgspec.field(default=None, name="story")


def read_bug_detection_stats() -> list[Detection]:
    """Returns the latest measurements, in the order in which `raftnode/bugs.py` defines the bugs."""
    return msgspec.json.decode(MEASUREMENTS_FILE.read_bytes(), type=list[Detection])


def format_bug_detection_row(detection: Detection) -> tuple[str, ...]:
    """Returns the table row for one planted bug, with one string for each of the `COLUMN_HEADINGS`."""
    return (
        detection.bug,
        f"{detection.found} of {detection.searches}",
        f"{detection.seeds:g}",
        _format_seconds(detection.simulated_seconds),
        _format_seconds(detection.cpu_seconds),
        _format_names_by_frequency(detection.failures) or f"not within {detection.limit_seconds:g} s",
        _format_names_by_frequency(detection.strategies),
        *_format_shrink_columns(detection.shrunk),
    )


def _format_shrink_columns(shrunk: ShrunkFailureStats | None) -> tuple[str, ...]:
    if shrunk is None:
        return ("",) * (2 + len(REAL_CLUSTERS))
    size = (
        f"{format_count(shrunk.faults, 'fault')}, {format_count(shrunk.operations, 'operation')},"
        f" {format_count(shrunk.nodes, 'node')}"
    )
    if not shrunk.minimal:
        size += " (timed out)"
    replays = [_format_replay_counts(shrunk.real_clusters.get(cluster)) for cluster in REAL_CLUSTERS]
    return size, f"{shrunk.recurs[0]} of {shrunk.recurs[1]}", *replays


def _format_replay_counts(replays: RealClusterReplays | None) -> str:
    if replays is None:
        return "-"
    if replays.by_events:
        return f"{replays.same} of {replays.times} ({replays.by_events} by events)"
    return f"{replays.same} of {replays.times}"


def format_date_range_and_python_versions(detections: Sequence[Detection]) -> str:
    """Returns a text such as "2026-12-01 to 2026-12-03 with Python 3.11.2"."""
    dates = sorted({detection.date for detection in detections})
    pythons = sorted({detection.python for detection in detections})
    period = dates[0] if len(dates) == 1 else f"{dates[0]} to {dates[-1]}"
    return f"{period} with Python {', '.join(pythons)}"


def _format_seconds(seconds: float) -> str:
    return f"{seconds:.0f} s" if seconds >= 10 else f"{seconds:.2g} s"


def _format_names_by_frequency(counts: dict[str, int]) -> str:
    """Lists the names with their counts, the most frequent name first. A single name is printed without its count."""
    names = sorted(counts, key=lambda name: (-counts[name], name))
    if len(names) == 1:
        return names[0]
    return ", ".join(f"{name} ({counts[name]})" for name in names)
