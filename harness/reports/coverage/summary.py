"""Describes in a few lines of text which faults have been tried on a store, and which have not."""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.harness.disk.crash_point_coverage import PointSummary
from splitbrain.harness.reports.coverage.grid import (
    CoverageMap,
    SearchDepth,
    Tile,
    TileState,
    build_fault_coverage_grid,
    count_tiles_tried_at_least_once,
    median_tries_per_fault,
)
from splitbrain.harness.search.fault_coverage import SearchCoverage
from splitbrain.harness.util.text import format_count

# Lists on the terminal are cut after this many names. The HTML pages show all names.
MAX_LISTED_NAMES = 6
DEPTH_PHRASES = {
    SearchDepth.BEGUN: "the search has only begun",
    SearchDepth.PARTIAL: "the search has not tried everything yet",
    SearchDepth.COMPLETE: "the search has tried everything that it knows of",
}


def format_fault_coverage_lines(coverage: SearchCoverage, crash_points: Sequence[PointSummary]) -> list[str]:
    return summarize_faults_tried_so_far(build_fault_coverage_grid(coverage, crash_points))


def summarize_faults_tried_so_far(coverage: CoverageMap) -> list[str]:
    """Summarizes which faults have been tried on a store: a headline, followed by one fact per line."""
    totals = coverage.so_far
    events = [
        format_count(totals.faults, "fault"),
        format_count(totals.elections, "election"),
        format_count(totals.restarts, "restart"),
    ]
    if totals.inspections:
        events.append(format_count(totals.inspections, "node inspection"))
    lines = [format_fault_coverage_headline(coverage), *describe_avoidance(coverage), ", ".join(events)]
    for role, role_coverage in coverage.points_by_role.items():
        label = f"crash points of {role}" if role else "crash points"
        lines.append(f"{label}: {_describe_tries(role_coverage.points)}")
    if coverage.places:
        lines.append(f"places for holds: {coverage.places.describe()}")
    lines.append(f"kinds of faults: {_describe_tries(coverage.kinds)}")
    if coverage.requests:
        lines.append(f"kinds of request: {_describe_tries(coverage.requests)}")
    if known_count := len(coverage.damaged_files):
        tried_count = known_count - len(coverage.untried_file_damage)
        lines.append(f"damage to kinds of file: {tried_count:,} of {known_count:,} tried")
    for label, names in (
        ("may have caused a violation", list_faults_preceding_violations(coverage)),
        ("never tried", _list_untried_names(coverage)),
        ("started, but never completed", [tile.name for tile in coverage.kinds if tile.is_unfinished]),
        ("requests never served", coverage.untried_requests),
        ("ruled out", coverage.ruled_out),
        ("only if added to --faults", coverage.on_request),
    ):
        if names:
            lines.append(f"{label}: {_join_abbreviated_names(names)}")
    return [*lines, *coverage.unsupported_phrases]


def describe_avoidance(coverage: CoverageMap) -> list[str]:
    phrases = coverage.avoided_phrases
    return [f"avoided, to get past earlier failures: {_join_abbreviated_names(phrases)}"] if phrases else []


def format_fault_coverage_headline(coverage: CoverageMap) -> str:
    totals = coverage.so_far
    effort = f"{format_duration(totals.seconds)} under load in {format_count(totals.runs, 'run')}"
    if coverage.since_change is not None:
        effort += f", but only {format_duration(coverage.since_change.seconds)} since the store or its adapter changed"
    return f"{DEPTH_PHRASES[coverage.depth]} ({effort})"


def list_faults_preceding_violations(coverage: CoverageMap) -> list[str]:
    """Lists the faults that may have exposed a bug, because each was the suspect in a violation."""
    points = [
        f"{tile.name} ({phase.role}, {phase.name})" if phase.role else f"{tile.name} ({phase.name})"
        for phase in coverage.phases
        for tile in phase.tiles
        if tile.state is TileState.FAILED
    ]
    return points + [tile.name for tile in coverage.kinds if tile.state is TileState.FAILED]


def format_duration(seconds: float) -> str:
    """Returns text such as `48 s`, `10 min` or `7 h 12 min`."""
    if seconds < 100:
        return f"{seconds:.0f} s"
    hours, minutes = divmod(round(seconds / 60), 60)
    if hours:
        return f"{hours} h {minutes} min"
    return f"{minutes} min"


def _describe_tries(tiles: Sequence[Tile]) -> str:
    description = f"{count_tiles_tried_at_least_once(tiles):,} of {len(tiles):,} tried"
    median = median_tries_per_fault(tiles)
    if median > 1:
        return f"{description}, half of them {median:,} times or more"
    return description


def _list_untried_names(coverage: CoverageMap) -> list[str]:
    """Returns phrases for the faults that no run has injected yet, such as "12 crash points" or "3 kinds of kill".

    The phrases have this order:

    - Crashes at file system calls.
    - Fault types that were never tried.
    - The missing variants of the other types, such as `kill:leader` if only other kills were tried.
    """
    untried_points = len(coverage.points) - count_tiles_tried_at_least_once(coverage.points)
    names = []
    if untried_points:
        names.append(format_count(untried_points, "crash point"))
    partly_tried_families = [
        family for family in coverage.families if family.tried_count or any(tile.is_unfinished for tile in family.tiles)
    ]
    names += [family.name for family in coverage.families if family not in partly_tried_families]
    for family in sorted(partly_tried_families, key=lambda family: family.tried_count - len(family.tiles)):
        kinds = [tile.name for tile in family.tiles if tile.state is TileState.UNTRIED and not tile.is_unfinished]
        if len(kinds) > 1:
            names.append(f"{len(kinds)} kinds of {family.name}")
        else:
            names += kinds
    return names


def _join_abbreviated_names(names: Sequence[str]) -> str:
    # Do not shorten a list that is only one name too long, because "and 1 more" would save no space.
    if len(names) <= MAX_LISTED_NAMES + 1:
        return ", ".join(names)
    return f"{', '.join(names[:MAX_LISTED_NAMES])} and {len(names) - MAX_LISTED_NAMES} more"
