"""Builds the grid in a report that shows which faults have been tried on a store, and which have not.

The grid has two parts:

- The variants of each fault type, such as the shapes of a partition. They are grouped by fault type.
- The crash points, which are the file system calls at which a node can be crashed. They are grouped by what the node
  was doing, such as leading or restarting.

If a store has several kinds of node (roles), each role has its own crash points.
"""

from __future__ import annotations

import statistics
from collections import Counter
from collections.abc import Sequence
from enum import StrEnum

import msgspec

from splitbrain.harness.disk.crash_point_coverage import PointSummary
from splitbrain.harness.holds.place_coverage import PlaceSummary
from splitbrain.harness.search.fault_coverage import FaultKindSummary, SearchCoverage
from splitbrain.harness.search.history import SearchTotals
from splitbrain.harness.util.text import format_count, join_with_and


class TileState(StrEnum):
    """Whether a fault has been tried, and whether the store survived it.

    Reports sort faults by this state: first failed, then survived, then untried.
    """

    FAILED = "failed"  # This fault was the suspect in a violation.
    SURVIVED = "survived"
    UNTRIED = "untried"


class SearchDepth(StrEnum):
    """A rough rating of how many of the possible faults have been tried on a store."""

    # This rating means that the runs have tried less than half of the fault variants (such as `kill:leader`), or less
    # than half of the file system calls at which a node can be crashed.
    BEGUN = "begun"
    PARTIAL = "partial"
    COMPLETE = "complete"


class Tile(msgspec.Struct, frozen=True):
    """One square in the grid of tried and untried faults.

    A square stands for either a fault such as `kill:leader`, or a crash at one particular file system call.
    """

    name: str
    state: TileState
    total_tries: int
    # How often this fault was tried in the run or campaign that is being reported. Earlier runs are not counted.
    recent_tries: int
    is_unfinished: bool = False  # It is untried although it was started.


class TileRow(msgspec.Struct, frozen=True):
    """One row in the grid that shows which faults have been tried on a store.

    A row has either all variants of one fault type, such as the shapes of a partition, or all file system calls at
    which a node can be crashed during one activity, such as restarting.
    """

    name: str
    tiles: list[Tile]
    # The kind of node that this row is about, such as "db". It is set only for rows that list crashes at file system
    # calls.
    role: str = ""

    @property
    def tried_count(self) -> int:
        return count_tiles_tried_at_least_once(self.tiles)

    @property
    def tiles_by_state(self) -> list[Tile]:
        return sorted(self.tiles, key=lambda tile: list(TileState).index(tile.state))

    @property
    def kinds_by_aim(self) -> dict[str, dict[str, Tile]]:
        """Groups the faults in one row of the coverage grid by the node or group of nodes that they target.

        A fault's name has the form `type:target:variant`. For example, `kill:cache:one` kills one node of the group
        "cache", and is stored as `result["cache"]["one"]`. The target is optional: `kill:leader` is stored as
        `result[""]["leader"]`.
        """
        groups: dict[str, dict[str, Tile]] = {}
        for tile in self.tiles:
            aim, _, label = tile.name.partition(":")[2].rpartition(":")
            groups.setdefault(aim, {})[label or tile.name] = tile
        return groups


class CoverageMap(msgspec.Struct, frozen=True):
    """The faults that have been tried on a store, and those that have not.

    `recent` and `so_far` hold totals, such as the number of faults and elections. `recent` covers only the runs in this
    report. `so_far` also covers the store's earlier runs.
    """

    recent: SearchTotals
    so_far: SearchTotals
    phases: list[TileRow]
    families: list[TileRow]
    ruled_out: list[str]
    since_change: SearchTotals | None = None
    on_request: list[str] = []
    damaged_files: dict[str, int] = {}
    requests: list[Tile] = []
    avoided: dict[str, int] = {}
    places: PlaceSummary | None = None
    unsupported: dict[str, str] = {}

    @property
    def avoided_phrases(self) -> list[str]:
        return [f"{name} in {format_count(runs, 'run')}" for name, runs in Counter(self.avoided).most_common()]

    @property
    def unsupported_phrases(self) -> list[str]:
        types_by_reason: dict[str, list[str]] = {}
        for name, reason in self.unsupported.items():
            if name in self.ruled_out:
                types_by_reason.setdefault(reason, []).append(name)
        return [f"{join_with_and(names)} faults do not work here: {why}" for why, names in types_by_reason.items()]

    @property
    def untried_requests(self) -> list[str]:
        return [tile.name for tile in self.requests if tile.state is TileState.UNTRIED]

    @property
    def untried_file_damage(self) -> list[str]:
        return [name for name, tries in self.damaged_files.items() if not tries]

    @property
    def points(self) -> list[Tile]:
        return [tile for phase in self.phases for tile in phase.tiles]

    @property
    def points_by_role(self) -> dict[str, CoverageMap]:
        """Returns a separate `CoverageMap` for each kind of node (role), such as "app" or "db".

        Each map lists only the file system calls at which nodes of that kind can be crashed. If the store has no roles,
        the only key is "".
        """
        return {
            role: msgspec.structs.replace(self, phases=[phase for phase in self.phases if phase.role == role])
            for role in dict.fromkeys(phase.role for phase in self.phases)
        }

    @property
    def kinds(self) -> list[Tile]:
        return [tile for family in self.families for tile in family.tiles]

    @property
    def depth(self) -> SearchDepth:
        """Rates how thoroughly the store has been tested.

        The rating uses the lower of two percentages: the share of fault variants that were tried, and the share of file
        system calls at which a crash was tried. So good coverage of one cannot hide poor coverage of the other.
        """
        shares = [count_tiles_tried_at_least_once(tiles) / len(tiles) for tiles in (self.points, self.kinds) if tiles]
        share = min(shares, default=0.0)
        if share < 0.5:
            return SearchDepth.BEGUN
        has_untried_places = self.places is not None and self.places.held < self.places.reached
        if share == 1 and not self.untried_file_damage and not self.untried_requests and not has_untried_places:
            return SearchDepth.COMPLETE
        return SearchDepth.PARTIAL

    @property
    def point_table(self) -> dict[str, list[Tile | None]]:
        """Returns a table that shows at which file system calls a node has been crashed.

        Each row is a call. Each column is an activity of the node, such as restarting. A cell is None if the call never
        occurred during that activity. Rows are sorted by file path, so that all calls on one file are adjacent.
        """
        tiles_by_phase = [{tile.name: tile for tile in phase.tiles} for phase in self.phases]
        calls = sorted({tile.name for tile in self.points}, key=lambda call: call.split(" ", 1)[::-1])
        return {call: [tiles.get(call) for tiles in tiles_by_phase] for call in calls}


def count_tiles_tried_at_least_once(grid_tiles: Sequence[Tile]) -> int:
    return sum(tile.state is not TileState.UNTRIED for tile in grid_tiles)


def median_tries_per_fault(grid_tiles: Sequence[Tile]) -> int:
    return statistics.median_low([tile.total_tries for tile in grid_tiles] or [0])


def build_fault_coverage_grid(coverage: SearchCoverage, crash_points: Sequence[PointSummary]) -> CoverageMap:
    failed_points = {(failed.role, failed.phase, failed.point) for failed in coverage.failed_points}
    phases: dict[tuple[str, str], list[Tile]] = {}
    for point in crash_points:
        state = _classify_tile(point.total_tries, has_failed=(point.role, point.phase, point.point) in failed_points)
        tile = Tile(point.point, state, point.total_tries, point.tries)
        phases.setdefault((point.role, point.phase), []).append(tile)
    families: dict[str, list[Tile]] = {}
    for kind in coverage.kinds:
        families.setdefault(kind.fault_type, []).append(_build_kind_tile(kind))
    return CoverageMap(
        recent=coverage.this_run,
        so_far=coverage.so_far,
        phases=[TileRow(name, tiles, role) for (role, name), tiles in phases.items()],
        families=[TileRow(name, tiles) for name, tiles in families.items()],
        ruled_out=coverage.ruled_out,
        since_change=coverage.since_change,
        on_request=coverage.on_request,
        damaged_files=coverage.damaged_files,
        requests=[_build_kind_tile(kind) for kind in coverage.requests],
        avoided=coverage.avoided,
        places=coverage.places,
        unsupported=coverage.unsupported,
    )


def _build_kind_tile(kind: FaultKindSummary) -> Tile:
    state = _classify_tile(kind.total_tries, has_failed=kind.failures > 0)
    return Tile(kind.kind, state, kind.total_tries, kind.tries, kind.was_started and state is TileState.UNTRIED)


def _classify_tile(tries: int, *, has_failed: bool) -> TileState:
    if has_failed:
        return TileState.FAILED
    if tries:
        return TileState.SURVIVED
    return TileState.UNTRIED
