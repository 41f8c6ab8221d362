"""Arranges the coverage of a search for display: crash points by node phase, and fault kinds by fault type."""

from __future__ import annotations

import statistics
from collections.abc import Sequence
from enum import StrEnum

import msgspec

from splitbrain.harness.disk.crash_coverage import PointSummary
from splitbrain.harness.search.coverage import SearchCoverage
from splitbrain.harness.search.memory import SearchTotals


class TileState(StrEnum):
    """The result of trying a crash point or a fault kind. Pages sort tiles in the order of these members."""

    FAILED = "failed"  # The crash point or fault kind was the last fault before a violation.
    SURVIVED = "survived"
    UNTRIED = "untried"


class SearchDepth(StrEnum):
    """The share of the available crash points and fault kinds that a search has tried."""

    BEGUN = "begun"  # The search has tried less than half of its options.
    PARTIAL = "partial"
    COMPLETE = "complete"


class Tile(msgspec.Struct, frozen=True):
    """One cell of the coverage picture: a crash point in one node phase, or one fault kind."""

    name: str
    state: TileState
    total_tries: int
    recent_tries: int  # This counts only the tries in the displayed run or campaign.


class TileRow(msgspec.Struct, frozen=True):
    """The crash points of one node phase, or the fault kinds of one fault type."""

    name: str
    tiles: list[Tile]

    @property
    def tried_count(self) -> int:
        return count_tried(self.tiles)

    @property
    def tiles_by_state(self) -> list[Tile]:
        return sorted(self.tiles, key=lambda tile: list(TileState).index(tile.state))


class CoverageMap(msgspec.Struct, frozen=True):
    """The coverage of a search. `recent` counts the displayed run or campaign, and `so_far` adds all earlier runs."""

    recent: SearchTotals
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
        """Rates the search by the smaller of its two shares, so that crash points cannot hide untried fault kinds."""
        shares = [count_tried(tiles) / len(tiles) for tiles in (self.points, self.kinds) if tiles]
        share = min(shares, default=0.0)
        if share < 0.5:
            return SearchDepth.BEGUN
        if share == 1:
            return SearchDepth.COMPLETE
        return SearchDepth.PARTIAL

    @property
    def point_table(self) -> dict[str, list[Tile | None]]:
        """Maps each file system call to one tile per phase, or to None for a phase in which the call never occurred.

        The calls are sorted by path, so that all calls on one file are adjacent.
        """
        tiles_by_phase = [{tile.name: tile for tile in phase.tiles} for phase in self.phases]
        calls = sorted({tile.name for tile in self.points}, key=lambda call: call.split(" ", 1)[::-1])
        return {call: [tiles.get(call) for tiles in tiles_by_phase] for call in calls}


def count_tried(tiles: Sequence[Tile]) -> int:
    return sum(tile.state is not TileState.UNTRIED for tile in tiles)


def median_tries(tiles: Sequence[Tile]) -> int:
    return statistics.median_low([tile.total_tries for tile in tiles] or [0])


def map_coverage(coverage: SearchCoverage, crash_points: Sequence[PointSummary]) -> CoverageMap:
    failed_points = {(failed.phase, failed.point) for failed in coverage.failed_points}
    phases: dict[str, list[Tile]] = {}
    for point in crash_points:
        state = _classify_tile(point.total_tries, has_failed=(point.phase, point.point) in failed_points)
        phases.setdefault(point.phase, []).append(Tile(point.point, state, point.total_tries, point.tries))
    families: dict[str, list[Tile]] = {}
    for kind in coverage.kinds:
        state = _classify_tile(kind.total_tries, has_failed=kind.failures > 0)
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


def _classify_tile(tries: int, *, has_failed: bool) -> TileState:
    if has_failed:
        return TileState.FAILED
    if tries:
        return TileState.SURVIVED
    return TileState.UNTRIED
