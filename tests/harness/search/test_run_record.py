"""What the search remembers of a run."""

from splitbrain.harness.analysis.analyze import RunAnalysis
from splitbrain.harness.analysis.findings import Finding
from splitbrain.harness.analysis.run_log import create_run_log
from splitbrain.harness.cluster import NANOSECONDS, Fault, FaultProgress
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.disk.crash_coverage import CrashAttempt, CrashCoverage, NodePhase
from splitbrain.harness.search.memory import SearchMemory
from splitbrain.harness.search.run_record import build_search_run_record


def record(outcome, findings=(), *, ended=True, fault_ns=NANOSECONDS // 100):
    """Records a run with a pause at 1 s and a crash at 20 s, each planned for a second and over after 10 ms."""
    point = {"order": ("n1",), "phase": "restart", "method": "kill before", "point": "sync log"}
    faults = (
        Fault("pause-1", "pause", "pause", ("leader",), {"order": ("n1",)}, NANOSECONDS, 2 * NANOSECONDS),
        Fault("crash-1", "crash", "kill", ("one",), point, 20 * NANOSECONDS, 21 * NANOSECONDS),
    )
    log = create_run_log(Plan(faults=("chaos",)), faults)
    log.completed = ended
    log.crash_visits = [
        CrashAttempt(NodePhase.RESTART, "kill before", name, ()) for name in ("sync log", "sync log", None)
    ]
    for fault in faults:
        log.fault_steps += [
            FaultProgress(fault.id, "requested", fault.at),
            FaultProgress(fault.id, "bitten", fault.at, {"nodes": ["n1"]}, {"point": "sync log"}),
            FaultProgress(fault.id, "heal-shown", fault.at + fault_ns),
        ]
    return build_search_run_record(log, RunAnalysis(outcome, list(findings), {}, [], None), "")


def test_a_fault_after_the_violation_is_not_blamed():
    early = record("violation", [Finding("violation", "log", node="n1", at_ns=3 * NANOSECONDS)])
    assert ([attempt.kind for attempt in early.attempts if attempt.failed], early.failed_point) == (
        ["pause:leader"],
        None,
    )
    late = record("violation", [Finding("violation", "exit", node="n1", at_ns=25 * NANOSECONDS)])
    assert late.failed_point.point == "sync log"


def test_only_a_violation_that_spoils_the_run_puts_off_a_crash_point():
    for check, expected in ("exit", [False, True, False]), ("log", [False, False, False]):
        run = record("violation", [Finding("violation", check, node="n1", at_ns=25 * NANOSECONDS)])
        assert [visit.failed for visit in run.crash_visits] == expected


def test_a_quick_fault_is_charged_its_place_in_the_schedule():
    assert [attempt.seconds for attempt in record("pass").attempts] == [1, 1]


def test_the_wait_for_a_broken_store_is_not_charged():
    run = record(
        "violation", [Finding("violation", "exit", node="n1", at_ns=25 * NANOSECONDS)], fault_ns=9 * NANOSECONDS
    )
    assert [attempt.seconds for attempt in run.attempts] == [9, 1]


def test_an_interrupted_run_covers_nothing():
    assert record("pass").totals.faults == 2
    assert record("inconclusive", ended=False).totals.faults == 0


def test_an_earlier_error_in_a_log_does_not_hide_the_crash_point_that_broke_a_node():
    logged = Finding("violation", "log", node="n1", at_ns=2 * NANOSECONDS)
    exited = Finding("violation", "exit", node="n1", at_ns=25 * NANOSECONDS)
    assert [visit.failed for visit in record("violation", [logged, exited]).crash_visits] == [False, True, False]


def test_a_crash_point_after_which_the_cluster_never_formed_is_not_chosen_again():
    points = ("rename wal", "sync wal")
    memory = SearchMemory()
    memory.crash_points.add_attempt(CrashAttempt(NodePhase.FIRST_START, "kill after", None, points))

    def next_point():
        coverage = CrashCoverage()
        coverage.resume_from(memory.crash_points)
        choice = coverage.choose_next_crash([NodePhase.FIRST_START], ["kill after"])
        return next(point for point in points if choice.method_at(point))

    fatal_point = next_point()
    log = create_run_log(Plan(faults=("chaos",)), ())
    log.crash_visits = [CrashAttempt(NodePhase.FIRST_START, "kill after", fatal_point, points)]
    judgement = RunAnalysis("infrastructure", [], {}, [], None)
    memory.add_run(build_search_run_record(log, judgement, ""))
    assert next_point() != fatal_point
    log.interrupted = True
    assert build_search_run_record(log, judgement, "").crash_visits == []
