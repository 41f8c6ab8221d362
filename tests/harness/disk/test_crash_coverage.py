"""The search for crash points tries first what it has tried least, and what is most likely to show a bug."""

from splitbrain.harness.disk.crash_coverage import (
    CoverageRecord,
    CrashAttempt,
    CrashCoverage,
    NodePhase,
    summarize_crash_points,
)

KILLS = ["kill before", "kill after"]
POWER_CUTS = ["power cut before", "power cut after"]
STORE = {
    NodePhase.LEADER: ("sync log",),
    NodePhase.RESTART: ("create lock", "truncate log"),
    NodePhase.CATCH_UP: ("create lock", "truncate log", "create snapshot", "rename snapshot"),
}


def crash_once(coverage, store=STORE, methods=KILLS):
    """Plays a node that passes the points of its phase in order."""
    choice = coverage.choose_next_crash(list(store), methods)
    points = store[choice.phase]
    point = next((point for point in points if choice.method_at(point)), None)
    method = choice.method_at(point) if point else methods[0]
    coverage.add(CrashAttempt(choice.phase, method, point, points, () if point else choice.wanted))
    return choice.phase, point, method


def crashes_of(coverage, count, store=STORE, methods=KILLS):
    crashes = [crash_once(coverage, store, methods) for _ in range(count)]
    return [crash for crash in crashes if crash[1] is not None]


def next_run(coverage):
    record = CoverageRecord()
    for visit in coverage.visits:
        record.add_attempt(visit)
    resumed = CrashCoverage()
    resumed.resume_from(record)
    return resumed


def test_every_point_is_tried_with_every_method():
    expected = {(phase, point, method) for phase, points in STORE.items() for point in points for method in KILLS}
    assert set(crashes_of(CrashCoverage(), 4 * len(expected))) >= expected


def test_kills_begin_between_the_updates_of_two_files_and_try_each_point_before_a_second_method():
    store = {NodePhase.RESTART: ("sync log", "create meta.new", "sync meta.new", "rename meta", "unlink old")}
    assert [(method, point) for _, point, method in crashes_of(CrashCoverage(), 6, store)] == [
        ("kill after", "rename meta"),
        ("kill before", "create meta.new"),
        ("kill after", "unlink old"),
        ("kill before", "sync log"),
        ("kill before", "sync meta.new"),
    ]


def test_a_file_that_is_removed_at_once_comes_late():
    store = {NodePhase.RESTART: ("create probe", "unlink probe", "unlink key", "create key")}
    points = [point for _, point, _ in crashes_of(CrashCoverage(), 3, store)]
    assert points == ["unlink key", "create key"]


def test_the_first_maintenance_is_not_spent_on_watching():
    store = {NodePhase.MAINTENANCE: ("sync log", "truncate meta")}
    assert crash_once(CrashCoverage(), store)[1:] == ("truncate meta", "kill after")


def test_power_cuts_begin_before_a_sync():
    store = {NodePhase.RESTART: ("create meta.new", "sync meta.new", "rename meta")}
    assert crash_once(CrashCoverage(), store, POWER_CUTS)[1:] == ("sync meta.new", "power cut before")


def test_a_catch_up_begins_with_the_points_that_an_ordinary_restart_lacks():
    coverage = CrashCoverage()
    coverage.add_attempt(
        CrashAttempt(NodePhase.RESTART, KILLS[0], None, ("create lock", "truncate log", "create snapshot"))
    )
    store = {NodePhase.CATCH_UP: ("create lock", "truncate log", "rename download", "create snapshot", "unlink log")}
    points = [point for _, point, _ in crashes_of(coverage, 5, store)]
    assert points[:3] == ["rename download", "create snapshot", "unlink log"]


def test_rare_points_of_a_serving_node_come_before_a_frequent_one():
    store = {NodePhase.LEADER: ("sync log", "create snapshot", "rename snapshot")}
    points = [point for _, point, _ in crashes_of(CrashCoverage(), 4, store)]
    assert points == ["rename snapshot", "create snapshot", "sync log"]


def test_points_that_other_settings_have_shown_cost_one_wait_and_are_not_written_off():
    rare = ("create snapshot", "sync snapshot", "rename snapshot", "unlink log")
    first_run = CrashCoverage()
    first_run.add_attempt(CrashAttempt(NodePhase.RESTART, KILLS[0], None, ("sync log", *rare)))
    second_run = next_run(first_run)
    assert len(crashes_of(second_run, 8, {NodePhase.RESTART: ("sync log",)})) == 7
    second_run.visits[:0] = first_run.attempts
    third_run = next_run(second_run)
    assert {point for _, point, _ in crashes_of(third_run, 4, {NodePhase.RESTART: ("sync log", *rare)})} == set(rare)


def test_plain_writes_are_chosen_only_if_they_are_reported():
    coverage = CrashCoverage()
    coverage.add_attempt(CrashAttempt(NodePhase.RESTART, KILLS[0], None, ("write meta", "sync meta")))
    assert coverage.choose_next_crash([NodePhase.RESTART], KILLS).wanted == ("sync meta",)
    assert coverage.choose_next_crash([NodePhase.RESTART], KILLS, writes=True).wanted == ("write meta",)


def test_the_summary_counts_the_tries_of_each_method():
    record = CoverageRecord()
    visits = [CrashAttempt(NodePhase.LEADER, method, "sync log", ("sync log",)) for method in (*KILLS, KILLS[0])]
    for visit in visits:
        record.add_attempt(visit)
    (point,) = summarize_crash_points(record, visits[-1:])
    assert (point.tries, point.total_tries, point.methods) == (1, 3, {"kill before": 2, "kill after": 1})


def fail_at(coverage, phase, point, points):
    coverage.add(CrashAttempt(phase, KILLS[0], None, points))
    coverage.add(CrashAttempt(phase, KILLS[1], point, points, failed=True))


def test_a_failed_point_and_its_neighbours_wait_for_the_others_but_are_tried_again():
    points = ("create lock", "truncate meta", "truncate checksum", "create log", "sync log")
    coverage = CrashCoverage()
    fail_at(coverage, NodePhase.RESTART, "truncate meta", points)
    tried = [point for _, point, _ in crashes_of(coverage, 60, {NodePhase.RESTART: points})]
    assert set(tried[:4]) == {"create log", "sync log"}
    assert tried.index("truncate meta") > 20


def test_a_point_that_failed_in_another_phase_comes_late():
    points = ("rename meta", "create log", "sync log")
    coverage = CrashCoverage()
    fail_at(coverage, NodePhase.MAINTENANCE, "rename meta", ("rename meta",))
    coverage.add_attempt(CrashAttempt(NodePhase.RESTART, KILLS[0], None, points))
    assert [point for _, point, _ in crashes_of(coverage, 2, {NodePhase.RESTART: points})] == ["create log", "sync log"]


def test_a_phase_in_which_every_crash_would_repeat_a_violation_gets_few_turns():
    store = {
        NodePhase.MAINTENANCE: ("truncate meta", "truncate checksum"),
        NodePhase.RESTART: ("create lock", "create log"),
    }
    coverage = CrashCoverage()
    fail_at(coverage, NodePhase.MAINTENANCE, "truncate meta", store[NodePhase.MAINTENANCE])
    assert {phase for phase, _, _ in crashes_of(coverage, 5, store)} == {NodePhase.RESTART}
