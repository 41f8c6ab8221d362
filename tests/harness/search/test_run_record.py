"""Tests which faults and crash points of a run the search's memory counts and blames."""

from splitbrain.harness.analysis.analyze import RunAnalysis
from splitbrain.harness.cluster import Fault, FaultProgress
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.disk.crash_point_coverage import CrashAttempt, CrashCoverage, NodePhase
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.reports.coverage.grid import build_fault_coverage_grid
from splitbrain.harness.reports.coverage.summary import summarize_faults_tried_so_far
from splitbrain.harness.search.fault_coverage import summarize_fault_coverage
from splitbrain.harness.search.history import FaultKindStats, SearchHistory
from splitbrain.harness.search.run_record import SuspectFault, summarize_faults_tried_in_run
from splitbrain.harness.util.units import SECOND


def record_sample_run(outcome, findings=(), *, completed=True, fault_ns=SECOND // 100, evidence=None, crash_count=1):
    """Records a run with a pause at 1 s and a crash at 20 s, each planned for a second and over after 10 ms."""
    point = {"order": ("n1",), "phase": "restart", "method": "kill before", "point": "sync log"}
    faults = (
        Fault("pause-1", "pause", "pause", ("leader",), {"order": ("n1",)}, SECOND, 2 * SECOND),
        Fault("crash-1", "crash", "kill", ("one",), point, 20 * SECOND, 21 * SECOND),
    )
    log = create_empty_run_log(Plan(faults=("chaos",)), faults)
    log.ending.completed = completed
    log.faults.crash_visits = [
        CrashAttempt(NodePhase.RESTART, "kill before", name, ()) for name in ("sync log", "sync log", None)
    ]
    for fault in faults:
        log.faults.steps += [
            FaultProgress(fault.id, FaultPhase.REQUESTED, fault.at),
            FaultProgress(
                fault.id, FaultPhase.TOOK_EFFECT, fault.at, {"nodes": ["n1"]}, {"point": "sync log", **(evidence or {})}
            ),
            FaultProgress(fault.id, FaultPhase.HEAL_CONFIRMED, fault.at + fault_ns),
        ]
    suspect = SuspectFault(faults[1], crash_count) if findings else None
    return summarize_faults_tried_in_run(log, RunAnalysis(outcome, list(findings), {}, [], None), "", suspect)


def test_crash_point_is_blamed_only_if_its_crash_came_before_the_violation():
    findings = [Finding(Outcome.VIOLATION, Check.EXIT, node="n1", at_ns=25 * SECOND)]
    assert record_sample_run(Outcome.VIOLATION, findings).failed_point.point == "sync log"
    early = record_sample_run(Outcome.VIOLATION, findings, crash_count=0)
    assert early.failed_point is None
    assert not any(attempt.failed for attempt in early.crash_visits)


def test_crash_point_is_marked_failed_for_an_exit_but_not_for_a_logged_error():
    for check, expected in (Check.EXIT, [False, True, False]), (Check.LOG, [False, False, False]):
        run = record_sample_run(Outcome.VIOLATION, [Finding(Outcome.VIOLATION, check, node="n1", at_ns=25 * SECOND)])
        assert [attempt.failed for attempt in run.crash_visits] == expected


def test_quick_fault_is_charged_its_planned_duration():
    assert [attempt.seconds for attempt in record_sample_run(Outcome.PASS).attempts] == [1, 1]


def test_wait_for_broken_store_is_not_charged():
    run = record_sample_run(
        Outcome.VIOLATION, [Finding(Outcome.VIOLATION, Check.EXIT, node="n1", at_ns=25 * SECOND)], fault_ns=9 * SECOND
    )
    assert [attempt.seconds for attempt in run.attempts] == [9, 1]


def test_interrupted_run_covers_no_faults():
    assert record_sample_run(Outcome.PASS).totals.faults == 2
    assert record_sample_run(Outcome.INCONCLUSIVE, completed=False).totals.faults == 0


def test_earlier_logged_error_does_not_hide_crash_point_that_broke_a_node():
    logged = Finding(Outcome.VIOLATION, Check.LOG, node="n1", at_ns=2 * SECOND)
    exited = Finding(Outcome.VIOLATION, Check.EXIT, node="n1", at_ns=25 * SECOND)
    assert [attempt.failed for attempt in record_sample_run(Outcome.VIOLATION, [logged, exited]).crash_visits] == [
        False,
        True,
        False,
    ]


def test_crash_point_after_which_cluster_never_formed_is_not_chosen_again():
    points = ("rename wal", "sync wal")
    memory = SearchHistory()
    memory.crash_points.add_attempt(CrashAttempt(NodePhase.FIRST_START, "kill after", None, points))

    def choose_next_point():
        coverage = CrashCoverage()
        coverage.resume_from(memory.crash_points)
        choice = coverage.choose_next_crash([NodePhase.FIRST_START], ["kill after"])
        return next(point for point in points if choice.method_at(point))

    fatal_point = choose_next_point()
    log = create_empty_run_log(Plan(faults=("chaos",)), ())
    log.faults.crash_visits = [CrashAttempt(NodePhase.FIRST_START, "kill after", fatal_point, points)]
    analysis = RunAnalysis(Outcome.INFRASTRUCTURE, [], {}, [], None)
    memory.add_run(summarize_faults_tried_in_run(log, analysis, ""))
    assert choose_next_point() != fatal_point
    log.ending.interrupted = True
    assert summarize_faults_tried_in_run(log, analysis, "").crash_visits == []


def test_aborted_script_counts_as_attempt_but_not_as_try():
    """Covers compound faults such as `figure-8`, which may inject faults and yet never reach their scenario."""
    memory = SearchHistory()
    memory.add_run(record_sample_run(Outcome.PASS, evidence={"completed": False}))
    assert {(stats.attempts, stats.tries) for stats in memory.kinds.values()} == {(1, 0)}
    assert memory.totals.faults == 2


def test_measured_failovers_are_recorded():
    assert set(record_sample_run(Outcome.PASS, evidence={"failover_seconds": [0.7]}).failover_seconds) == {0.7}


def test_clock_fault_outside_chaos_counts_for_its_kind():
    fault = Fault("clock-1", "clock", "jump", ("one",), {"order": ("n1",)}, SECOND, 2 * SECOND)
    log = create_empty_run_log(Plan(faults=("clock", "crash")), (fault,))
    log.faults.steps.append(FaultProgress(fault.id, FaultPhase.REQUESTED, fault.at))
    run = summarize_faults_tried_in_run(log, RunAnalysis(Outcome.PASS, [], {}, [], None), "", None)
    assert [attempt.kind for attempt in run.attempts] == ["clock:jump-one"]


def test_move_that_was_started_is_not_listed_as_never_tried():
    history = SearchHistory(kinds={"compound:figure-8": FaultKindStats(attempts=2)})
    plan = Plan(faults=("compound:figure-8", "compound:relapse"))
    coverage = summarize_fault_coverage(plan, history, record_sample_run(Outcome.PASS), {})
    lines = summarize_faults_tried_so_far(build_fault_coverage_grid(coverage, []))
    assert {"never tried: compound:relapse", "started, but never completed: compound:figure-8"} <= set(lines)
