"""Arranges the coverage of a search for display: crash points by phase, and kinds of faults by family."""

from __future__ import annotations

import statistics
from collections.abc import Sequence
from enum import StrEnum

import msgspec

from splitbrain.harness.disk.crash_coverage import PointSummary
from splitbrain.harness.search.coverage import SearchCoverage
from splitbrain.harness.search.memory import SearchTotals


class TileState(StrEnum):
    """What happened at a crash point or with a kind of fault, in the order in which pictures show it."""

    FAILED = "failed"  # it was the last fault before a violation
    SURVIVED = "survived"
    UNTRIED = "untried"


class SearchDepth(StrEnum):
    """How much of what a search can choose from it has tried."""

    BEGUN = "begun"  # less than half
    PARTIAL = "partial"
    COMPLETE = "complete"


class Tile(msgspec.Struct, frozen=True):
    """One crash point in one phase, or one kind of fault."""

    name: str
    state: TileState
    total_tries: int
    recent_tries: int  # in the run or campaign that is shown


class TileRow(msgspec.Struct, frozen=True):
    """The crash points of one phase, or the kinds of one family."""

    name: str
    tiles: list[Tile]

    @property
    def tried(self) -> int:
        return count_tried(self.tiles)

    @property
    def tiles_by_state(self) -> list[Tile]:
        return sorted(self.tiles, key=lambda tile: list(TileState).index(tile.state))


class CoverageMap(msgspec.Struct, frozen=True):
    recent: SearchTotals  # of the run or campaign that is shown
    so_far: SearchTotals
    phases: list[TileRow]
    families: list[TileRow]
    ruled_out: list[str]
    since_change: SearchTotals | None = None
    on_request: list[str] = []

    @property
    def points(self) -> list[Tile]:
        return [tile for phase in self.phases for tile in phase.tiles]

    @property
    def kinds(self) -> list[Tile]:
        return [tile for family in self.families for tile in family.tiles]

    @property
    def depth(self) -> SearchDepth:
        """The smaller share counts, so that many crash points cannot make up for faults that were never tried."""
        shares = [count_tried(tiles) / len(tiles) for tiles in (self.points, self.kinds) if tiles]
        share = min(shares, default=0.0)
        if share < 0.5:
            return SearchDepth.BEGUN
        return SearchDepth.COMPLETE if share == 1 else SearchDepth.PARTIAL

    @property
    def point_table(self) -> dict[str, list[Tile | None]]:
        """Maps each call to its tile in each phase, or to None where it was not seen. Calls on one file are adjacent."""
        by_phase = [{tile.name: tile for tile in phase.tiles} for phase in self.phases]
        calls = sorted({tile.name for tile in self.points}, key=lambda call: call.split(" ", 1)[::-1])
        return {call: [tiles.get(call) for tiles in by_phase] for call in calls}


def count_tried(tiles: Sequence[Tile]) -> int:
    return sum(tile.state is not TileState.UNTRIED for tile in tiles)


def median_tries(tiles: Sequence[Tile]) -> int:
    return statistics.median_low([tile.total_tries for tile in tiles] or [0])


def map_coverage(coverage: SearchCoverage, crash_points: Sequence[PointSummary]) -> CoverageMap:
    failed_points = {(failed.phase, failed.point) for failed in coverage.failed_points}
    phases: dict[str, list[Tile]] = {}
    for point in crash_points:
        state = _state(point.total_tries, has_failed=(point.phase, point.point) in failed_points)
        phases.setdefault(point.phase, []).append(Tile(point.point, state, point.total_tries, point.tries))
    families: dict[str, list[Tile]] = {}
    for kind in coverage.kinds:
        state = _state(kind.total_tries, has_failed=kind.failures > 0)
        families.setdefault(kind.fault_type, []).append(Tile(kind.kind, state, kind.total_tries, kind.tries))
    return CoverageMap(
        recent=coverage.this_run,
        so_far=coverage.so_far,
        phases=[TileRow(name, tiles) for name, tiles in phases.items()],
        families=[TileRow(name, tiles) for name, tiles in families.items()],
        ruled_out=coverage.ruled_out,
        since_change=coverage.since_change,
        on_request=coverage.on_request,
    )


def _state(tries: int, *, has_failed: bool) -> TileState:
    if has_failed:
        return TileState.FAILED
    return TileState.SURVIVED if tries else TileState.UNTRIED
