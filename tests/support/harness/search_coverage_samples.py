"""Provides synthetic coverage of a search, for the tests of how that coverage is displayed."""

from splitbrain.harness.disk.crash_point_coverage import NodePhase, PointSummary
from splitbrain.harness.search.fault_coverage import FaultKindSummary, SearchCoverage
from splitbrain.harness.search.history import FailedCrashPoint, SearchTotals
from tests.support.harness.run_file_edits import update_json_file
from tests.support.harness.sample_run_folder import write_run_folder

HOSTILE_POINT = "create <img src=x onerror=alert(1)>\"'[link](x)\x1b[31m/" + "long" * 60
FIRST_RUN_TOTALS = SearchTotals(runs=1, seconds=29.6, faults=4, elections=2, restarts=3)
LONG_SEARCH_TOTALS = SearchTotals(runs=800, seconds=25920.0, faults=5200, elections=3100, restarts=4400)
FAULT_KINDS = ("crash:kill", "crash:power", "kill:leader", "kill:all", "pause:leader", "clock:jump")


def make_first_run_coverage():
    tries_per_kind = zip(FAULT_KINDS, (2, 0, 2, 0, 0, 0), strict=True)
    kinds = [FaultKindSummary(kind, tries, tries, 0) for kind, tries in tries_per_kind]
    points = [
        PointSummary(NodePhase.LEADER, "sync wal/*.wal", 1, 1),
        PointSummary(NodePhase.LEADER, "sync db", 0, 0),
        PointSummary(NodePhase.RESTART, "sync db", 1, 1),
        PointSummary(NodePhase.RESTART, "create wal/*.tmp", 0, 0),
        PointSummary(NodePhase.RESTART, "rename snap/*.snap", 0, 0),
    ]
    return SearchCoverage(FIRST_RUN_TOTALS, FIRST_RUN_TOTALS, kinds, ruled_out=["members"]), points


def make_long_search_coverage(*, has_failed=False):
    """Returns coverage with 200 crash points, all of them tried.

    With `has_failed`, one crash point has led to a violation, and every tenth crash point was never tried.
    """
    kinds = [
        FaultKindSummary(kind, int(kind == "crash:kill"), 800, int(has_failed and kind == "crash:kill"))
        for kind in FAULT_KINDS
    ]
    calls = [HOSTILE_POINT, *(f"sync member/{letter * count}.log" for letter in "abcdefg" for count in range(1, 8))]
    points = [
        PointSummary(phase, call, int(index == 0), 0 if has_failed and index % 10 == 9 else 12 + index % 3)
        for phase in (NodePhase.LEADER, NodePhase.FOLLOWER, NodePhase.RESTART, NodePhase.CATCH_UP)
        for index, call in enumerate(calls)
    ]
    failed_points = [FailedCrashPoint(NodePhase.CATCH_UP, HOSTILE_POINT)] if has_failed else []
    return SearchCoverage(FIRST_RUN_TOTALS, LONG_SEARCH_TOTALS, kinds, failed_points=failed_points), points


def write_run_with_coverage(folder, coverage, points):
    write_run_folder(folder, seconds=2.0, rate=20.0, concurrency=2)
    update_json_file(folder / "run.json", coverage=coverage, crash_points=points)
    return folder
