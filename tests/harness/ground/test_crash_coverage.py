"""The search for crash points tries first what it has tried least."""

from splitbrain.harness.ground.crash_coverage import CrashCoverage, Phase, Visit

METHODS = ["kill before", "kill after"]
STORE = {
    Phase.LEADER: ("sync log",),
    Phase.RESTART: ("create lock", "truncate log"),
    Phase.CATCH_UP: ("create lock", "truncate log", "create snapshot", "rename snapshot"),
}


def crash_once(coverage, store=STORE):
    """Plays a node that passes the points of its phase in order."""
    choice = coverage.choose(list(store), METHODS)
    points = store[choice.phase]
    point = next((point for point in points if point not in choice.avoid), None)
    coverage.add(Visit(choice.phase, choice.method, point, points, () if point else choice.wanted))
    return choice.phase, point, choice.method


def test_every_point_is_tried_with_every_method():
    coverage = CrashCoverage()
    expected = {(phase, point, method) for phase, points in STORE.items() for point in points for method in METHODS}
    assert {crash_once(coverage) for _ in range(3 * len(expected))} >= expected


def test_a_catch_up_begins_with_the_points_that_an_ordinary_restart_lacks():
    coverage = CrashCoverage()
    crashes = [crash_once(coverage) for _ in range(6)]
    assert [point for phase, point, _ in crashes if phase is Phase.CATCH_UP] == ["create snapshot", "rename snapshot"]


def test_rare_points_of_a_serving_node_are_found_behind_a_frequent_one():
    coverage, calls = CrashCoverage(), ("sync log", "create snapshot", "rename snapshot")
    for _ in calls:
        choice = coverage.choose([Phase.LEADER], METHODS)
        point = next(point for point in calls if point not in choice.avoid)
        coverage.add(Visit(Phase.LEADER, choice.method, point, calls[: calls.index(point) + 1]))
    assert tuple(visit.fired_at for visit in coverage.visits) == calls


def test_a_point_that_never_comes_again_does_not_block_the_others():
    coverage = CrashCoverage()
    coverage.add(Visit(Phase.LEADER, METHODS[0], "sync log", ("create once", "sync log")))
    points = [crash_once(coverage, {Phase.LEADER: ("sync log",)})[1] for _ in range(6)]
    assert points.count("sync log") >= 3
