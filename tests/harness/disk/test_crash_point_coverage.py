"""Tests that the search prefers the crash points that it has tried least and that are most likely to show a bug."""

from splitbrain.harness.disk.crash_point_coverage import (
    CoverageRecord,
    CrashAttempt,
    CrashCoverage,
    NodePhase,
    count_crashes_per_crash_point,
)

KILLS = ["kill before", "kill after"]
POWER_CUTS = ["power cut before", "power cut after"]
POINTS_BY_PHASE = {
    NodePhase.LEADER: ("sync log",),
    NodePhase.RESTART: ("create lock", "truncate log"),
    NodePhase.CATCH_UP: ("create lock", "truncate log", "create snapshot", "rename snapshot"),
}


def simulate_crash_attempt(coverage, points_by_phase=POINTS_BY_PHASE, methods=KILLS):
    """Simulates a node that passes the points of the chosen phase in order. Returns the phase, point and method."""
    choice = coverage.choose_next_crash(list(points_by_phase), methods)
    points = points_by_phase[choice.phase]
    point = next((point for point in points if choice.method_at(point)), None)
    method = choice.method_at(point) if point else methods[0]
    coverage.add_attempt(CrashAttempt(choice.phase, method, point, points, () if point else choice.wanted))
    return choice.phase, point, method


def simulate_crashes(coverage, count, points_by_phase=POINTS_BY_PHASE, methods=KILLS):
    """Simulates `count` attempts, and returns those in which the node crashed."""
    crashes = [simulate_crash_attempt(coverage, points_by_phase, methods) for _ in range(count)]
    return [crash for crash in crashes if crash[1] is not None]


def start_next_run(coverage):
    record = CoverageRecord()
    for attempt in coverage.attempts:
        record.add_attempt(attempt)
    resumed = CrashCoverage()
    resumed.resume_from(record)
    return resumed


def test_every_point_is_tried_with_every_method():
    expected = {
        (phase, point, method) for phase, points in POINTS_BY_PHASE.items() for point in points for method in KILLS
    }
    assert set(simulate_crashes(CrashCoverage(), 7 * len(expected))) >= expected


def test_seeds_divide_the_untried_crashes_of_one_search_history():
    points = tuple(f"{call} {file}" for file in "abcd" for call in ("create", "rename", "unlink"))
    points_by_phase = dict.fromkeys((NodePhase.CATCH_UP, NodePhase.QUORUM, NodePhase.LEADER), points)

    def crash_first(seed):
        record, coverage = CoverageRecord(), CrashCoverage()
        for phase in points_by_phase:
            record.add_attempt(CrashAttempt(phase, KILLS[0], None, points, follow_up=True))
        coverage.resume_from(record, seed)
        return simulate_crash_attempt(coverage, points_by_phase)

    assert len(set(map(crash_first, range(64)))) >= 12
    assert len({crash_first(3) for _ in range(5)}) == 1


def test_seeds_divide_the_calls_of_an_empty_search_history():
    points = ("create snapshot.new", "rename snapshot", "unlink log")

    def crash_first(seed):
        coverage = CrashCoverage()
        coverage.resume_from(CoverageRecord(), seed)
        return simulate_crash_attempt(coverage, {NodePhase.CATCH_UP: points})[1]

    assert set(map(crash_first, range(64))) >= set(points)


def test_crashes_in_a_row_move_on_through_an_unknown_recovery():
    coverage, points, crashes = CrashCoverage(), ("create lock", "rename meta", "sync log"), []
    for _ in points:
        choice = coverage.choose_recovery_crash(NodePhase.RESTART, POWER_CUTS)
        point = next(filter(choice.method_at, points))
        seen = points[: points.index(point) + 1]
        coverage.add_attempt(CrashAttempt(choice.phase, choice.method_at(point), point, seen, follow_up=True))
        crashes.append(point)
    assert tuple(crashes) == points


def test_kills_start_between_file_updates_and_try_each_point_before_a_second_method():
    points_by_phase = {NodePhase.RESTART: ("sync log", "create meta.new", "sync meta.new", "rename meta", "unlink old")}
    assert [(method, point) for _, point, method in simulate_crashes(CrashCoverage(), 6, points_by_phase)] == [
        ("kill before", "create meta.new"),
        ("kill after", "rename meta"),
        ("kill after", "unlink old"),
        ("kill before", "sync log"),
        ("kill before", "sync meta.new"),
    ]


def test_points_of_a_known_scratch_file_are_tried_late():
    points_by_phase = {NodePhase.RESTART: ("create probe", "unlink probe", "unlink key", "create key")}
    coverage = CrashCoverage()
    coverage.add_attempt(CrashAttempt(NodePhase.RESTART, KILLS[0], None, points_by_phase[NodePhase.RESTART]))
    points = [point for _, point, _ in simulate_crashes(coverage, 2, points_by_phase)]
    assert points == ["unlink key", "create key"]


def test_first_maintenance_attempt_crashes_instead_of_only_exploring():
    points_by_phase = {NodePhase.MAINTENANCE: ("sync log", "truncate meta")}
    assert simulate_crash_attempt(CrashCoverage(), points_by_phase)[1:] == ("truncate meta", "kill after")


def test_first_power_cut_comes_before_a_sync():
    points_by_phase = {NodePhase.RESTART: ("create meta.new", "sync meta.new", "rename meta")}
    assert simulate_crash_attempt(CrashCoverage(), points_by_phase, POWER_CUTS)[1:] == (
        "sync meta.new",
        "power cut before",
    )


def test_catch_up_starts_with_the_points_that_an_ordinary_restart_lacks():
    coverage = CrashCoverage()
    coverage.add_attempt(
        CrashAttempt(NodePhase.RESTART, KILLS[0], None, ("create lock", "truncate log", "create snapshot"))
    )
    points_by_phase = {
        NodePhase.CATCH_UP: ("create lock", "truncate log", "rename download", "create snapshot", "unlink log")
    }
    points = [point for _, point, _ in simulate_crashes(coverage, 5, points_by_phase)]
    assert points[:3] == ["rename download", "create snapshot", "unlink log"]


def test_rare_points_of_a_serving_node_are_tried_before_a_frequent_one():
    points_by_phase = {NodePhase.LEADER: ("sync log", "create snapshot", "rename snapshot")}
    points = [point for _, point, _ in simulate_crashes(CrashCoverage(), 4, points_by_phase)]
    assert points == ["create snapshot", "rename snapshot", "sync log"]


def test_unreachable_points_cost_one_attempt_and_are_tried_again_in_a_later_run():
    rare = ("create snapshot", "sync snapshot", "rename snapshot", "unlink log")
    first_run = CrashCoverage()
    first_run.add_attempt(CrashAttempt(NodePhase.RESTART, KILLS[0], None, ("sync log", *rare)))
    second_run = start_next_run(first_run)
    assert len(simulate_crashes(second_run, 8, {NodePhase.RESTART: ("sync log",)})) == 7
    second_run.attempts[:0] = first_run.attempts
    third_run = start_next_run(second_run)
    assert {point for _, point, _ in simulate_crashes(third_run, 4, {NodePhase.RESTART: ("sync log", *rare)})} == set(
        rare
    )


def test_plain_writes_are_chosen_only_on_request():
    coverage = CrashCoverage()
    coverage.add_attempt(CrashAttempt(NodePhase.RESTART, KILLS[0], None, ("write meta", "sync meta")))
    assert coverage.choose_next_crash([NodePhase.RESTART], KILLS).wanted == ("sync meta",)
    assert coverage.choose_next_crash([NodePhase.RESTART], KILLS, writes=True).wanted == ("write meta",)


def test_summary_counts_the_tries_of_each_method():
    record = CoverageRecord()
    attempts = [CrashAttempt(NodePhase.LEADER, method, "sync log", ("sync log",)) for method in (*KILLS, KILLS[0])]
    for attempt in attempts:
        record.add_attempt(attempt)
    (point,) = count_crashes_per_crash_point(record, attempts[-1:])
    assert (point.tries, point.total_tries, point.methods) == (1, 3, {"kill before": 2, "kill after": 1})


def record_violation_at_point(coverage, phase, point, points):
    coverage.add_attempt(CrashAttempt(phase, KILLS[0], None, points))
    coverage.add_attempt(CrashAttempt(phase, KILLS[1], point, points, failed=True))


def test_point_with_a_violation_and_its_neighbours_are_tried_again_only_after_the_others():
    points = ("create lock", "truncate meta", "truncate checksum", "create log", "sync log")
    coverage = CrashCoverage()
    record_violation_at_point(coverage, NodePhase.RESTART, "truncate meta", points)
    tried = [point for _, point, _ in simulate_crashes(coverage, 60, {NodePhase.RESTART: points})]
    assert set(tried[:4]) == {"create log", "sync log"}
    assert tried.index("truncate meta") > 20


def test_point_with_a_violation_in_another_phase_is_tried_late():
    points = ("rename meta", "create log", "sync log")
    coverage = CrashCoverage()
    record_violation_at_point(coverage, NodePhase.MAINTENANCE, "rename meta", ("rename meta",))
    coverage.add_attempt(CrashAttempt(NodePhase.RESTART, KILLS[0], None, points))
    assert [point for _, point, _ in simulate_crashes(coverage, 2, {NodePhase.RESTART: points})] == [
        "create log",
        "sync log",
    ]


def test_phase_in_which_every_crash_would_repeat_a_violation_is_rarely_selected():
    points_by_phase = {
        NodePhase.MAINTENANCE: ("truncate meta", "truncate checksum"),
        NodePhase.RESTART: ("create lock", "create log"),
    }
    coverage = CrashCoverage()
    record_violation_at_point(coverage, NodePhase.MAINTENANCE, "truncate meta", points_by_phase[NodePhase.MAINTENANCE])
    assert {phase for phase, _, _ in simulate_crashes(coverage, 5, points_by_phase)} == {NodePhase.RESTART}


def test_other_calls_and_sides_come_before_a_repeat_in_another_phase():
    points = ("rename log", "rename vote")
    coverage = CrashCoverage()
    coverage.add_attempt(CrashAttempt(NodePhase.LEADER, "kill after", "rename log", points))
    coverage.add_attempt(CrashAttempt(NodePhase.FOLLOWER, KILLS[0], None, points))
    assert [(method, point) for _, point, method in simulate_crashes(coverage, 5, {NodePhase.FOLLOWER: points})][
        :3
    ] == [
        ("kill after", "rename vote"),
        ("kill before", "rename log"),
        ("kill before", "rename vote"),
    ]


def test_first_kills_and_power_cuts_reach_followers_and_leaders():
    phases = (NodePhase.LEADER, NodePhase.CATCH_UP, NodePhase.QUORUM, NodePhase.FOLLOWER)
    points_by_phase, coverage = dict.fromkeys(phases, ("sync a", "rename a", "rename b", "rename c")), CrashCoverage()
    turns = (KILLS, POWER_CUTS, KILLS, KILLS, KILLS)
    assert {simulate_crash_attempt(coverage, points_by_phase, methods)[0] for methods in turns} == set(phases)
