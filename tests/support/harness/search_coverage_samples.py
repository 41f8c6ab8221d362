"""Made-up coverage of a search, for the tests of its display."""

import json

import msgspec

from splitbrain.harness.disk.crash_coverage import NodePhase, PointSummary
from splitbrain.harness.search.coverage import FaultKindSummary, SearchCoverage
from splitbrain.harness.search.memory import FailedCrashPoint, SearchTotals
from tests.support.harness.sample_run_folder import write_run_folder

HOSTILE_POINT = "create <img src=x onerror=alert(1)>\"'[link](x)\x1b[31m/" + "long" * 60
FIRST_RUN = SearchTotals(runs=1, seconds=29.6, faults=4, elections=2, restarts=3)
NIGHT = SearchTotals(runs=800, seconds=25920.0, faults=5200, elections=3100, restarts=4400)
KINDS = ("crash:kill", "crash:power", "kill:leader", "kill:all", "pause:leader", "clock:jump")


def after_first_run():
    kinds = [FaultKindSummary(kind, tries, tries, 0) for kind, tries in zip(KINDS, (2, 0, 2, 0, 0, 0), strict=True)]
    points = [
        PointSummary(NodePhase.LEADER, "sync wal/*.wal", 1, 1),
        PointSummary(NodePhase.LEADER, "sync db", 0, 0),
        PointSummary(NodePhase.RESTART, "sync db", 1, 1),
        PointSummary(NodePhase.RESTART, "create wal/*.tmp", 0, 0),
        PointSummary(NodePhase.RESTART, "rename snap/*.snap", 0, 0),
    ]
    return SearchCoverage(FIRST_RUN, FIRST_RUN, kinds, ruled_out=["members"]), points


def after_a_night(*, has_failed=False):
    """Returns 200 points. All were tried, unless `has_failed`: then one has failed, and every tenth was never tried."""
    kinds = [
        FaultKindSummary(kind, int(kind == "crash:kill"), 800, int(has_failed and kind == "crash:kill"))
        for kind in KINDS
    ]
    calls = [HOSTILE_POINT, *(f"sync member/{letter * count}.log" for letter in "abcdefg" for count in range(1, 8))]
    points = [
        PointSummary(phase, call, int(index == 0), 0 if has_failed and index % 10 == 9 else 12 + index % 3)
        for phase in (NodePhase.LEADER, NodePhase.FOLLOWER, NodePhase.RESTART, NodePhase.CATCH_UP)
        for index, call in enumerate(calls)
    ]
    failed = [FailedCrashPoint(NodePhase.CATCH_UP, HOSTILE_POINT)] if has_failed else []
    return SearchCoverage(FIRST_RUN, NIGHT, kinds, failed_points=failed), points


def write_searched_run(folder, coverage, points):
    write_run_folder(folder, seconds=2.0, rate=20.0, concurrency=2)
    facts = json.loads((folder / "run.json").read_bytes())
    (folder / "run.json").write_bytes(msgspec.json.encode({**facts, "coverage": coverage, "crash_points": points}))
    return folder
