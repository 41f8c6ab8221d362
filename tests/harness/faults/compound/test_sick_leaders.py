"""Tests on real nodes that a sick leader's outage is measured, judged, and then rarely repeated."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.analysis.crashes import CrashFacts
from splitbrain.harness.analysis.review.excuses import Ruling, judge_crash
from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.signatures import compute_violation_signatures
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.driver.sick_leaders import would_repeat_outage
from splitbrain.harness.faults.compound.catalog import COMPOUND_FAULTS
from splitbrain.harness.nodes.crashes.record import CrashKind
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.record.sick_periods import list_outages, list_sick_periods
from splitbrain.harness.record.subjects import Machine
from splitbrain.harness.runner.run import run_scenario
from splitbrain.harness.runner.run_log_file import read_run_log
from splitbrain.harness.search.chaos_planner import plan_chaos_schedule
from splitbrain.harness.search.history import FaultKindStats, SearchHistory, SearchRunRecord, SearchTotals
from splitbrain.harness.search.known_outages import REPEAT_AFTER_SECONDS
from splitbrain.harness.search.run_record import summarize_faults_tried_in_run
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND

pytestmark = pytest.mark.slow

ADAPTER = Path(__file__).parents[3] / "support/harness/shared_store/adapter.py"
PARAMETERS = {"order": ("n1", "n2", "n3"), "seed": 1}
HUNG_DISK = Fault("compound-1", "compound", "hung-disk", ("all",), PARAMETERS, SECOND // 4, SECOND // 2)
DEAF_LEADER = Fault("compound-2", "compound", "deaf-leader", ("all",), PARAMETERS, SECOND * 3 // 4, SECOND)


def run_faults(folder, **fields):
    plan = Plan(nodes=3, seconds=3.0, rate=50.0, concurrency=9, workloads=("append",), faults=("compound",))
    plan = replace(plan, scheduled_faults=(HUNG_DISK, DEAF_LEADER), skip_adapter_check=True, out=str(folder), **fields)
    result = run_scenario(generate_scenario(plan), SilentProgress(), report=False)
    log = read_run_log(Path(result.run))
    log.machine = Machine()
    return log


def run_shared_store(folder, *settings):
    return run_faults(folder, system=str(ADAPTER), options=(f"folder={folder}", *settings), recovery_seconds=2.0)


@pytest.fixture(scope="module")
def stuck(tmp_path_factory):
    return run_shared_store(tmp_path_factory.mktemp("stuck"), "timeout=3")


def test_outage_outlasts_the_run_and_leaves_later_faults_their_time(stuck):
    hung, deaf = (period.sickness for period in list_sick_periods(stuck))
    assert (hung.node, hung.is_outage, deaf.is_outage) == ("n1", True, False)
    assert hung.pause_seconds >= 3


def test_outage_violates_a_promise(stuck):
    assert compute_violation_signatures(analyze_run(stuck).findings) == ("liveness/outage/hung-disk",)


def test_outage_without_that_promise_is_a_caveat_of_a_pass(stuck):
    analysis = analyze_run(replace(stuck, expected=replace(stuck.expected, promised_moves=["deaf-leader"])))
    assert analysis.outcome == Outcome.PASS
    assert analysis.caveats[0].startswith("outage: no update succeeded for")


def test_stall_makes_no_pass_of_a_broken_promise(stuck):
    analysis = analyze_run(replace(stuck, machine=Machine(worst_stall_ns=3 * SECOND)))
    assert (analysis.outcome, [each.rule for each in analysis.lowered]) == (Outcome.INCONCLUSIVE, ["machine"])


@pytest.mark.parametrize("early_ns", [0, 1])
def test_outage_without_its_control_is_neither_judged_nor_remembered(stuck, early_ns):
    log = replace(stuck, times=replace(stuck.times, load_end_ns=list_outages(stuck)[0].end_ns - early_ns))
    analysis = analyze_run(log)
    assert analysis.outcome == Outcome.PASS
    assert analysis.caveats[0].startswith("no update succeeded")
    assert "load ended" in analysis.caveats[0]
    assert not summarize_faults_tried_in_run(log, analysis, "").outages


@pytest.mark.parametrize(
    "kind, message, is_excused",
    [
        (CrashKind.DELIBERATE_EXIT, "giving up", None),
        (CrashKind.ABORT, "", None),
        (CrashKind.DELIBERATE_EXIT, "watchdog: giving up", True),
        (CrashKind.ABORT, "panic: synced index 91 exceeds last index 88", False),
        (CrashKind.ASSERTION, "kv: a.c:2: sendHeartbeat: Assertion `r->timeout > 0' failed.", False),
        (CrashKind.ABORT, "panic: disk stall detected: unable to sync within 20s", True),
        (CrashKind.ABORT, "panic: fdatasync took 21.3s", True),
        (CrashKind.ASSERTION, 'FAILED assert(0 == "hit suicide timeout")', True),
        (CrashKind.ABORT, "panic: tocommit(12) is out of range [lastIndex(9)]", False),
        (CrashKind.ASSERTION, "assertion failed: entry.term <= self.installed_term", False),
        (CrashKind.ASSERTION, "assertion failed: self.changed", False),
        (CrashKind.ABORT, "called `Result::unwrap()` on an `Err` value: Elapsed(())", True),
        (CrashKind.ABORT, "panic: WAL sync exceeded 5s", True),
        (CrashKind.ASSERTION, "thread 'heartbeat' panicked at src/disk/log.rs:7:1: index out of bounds", False),
        (CrashKind.ABORT, "fatal error: all goroutines are asleep - deadlock!", False),
        (CrashKind.MEMORY_ERROR, "heap-use-after-free in watchdog", False),
    ],
)
def test_hung_disk_excuses_only_a_timeout(stuck, kind, message, is_excused):
    crash = CrashFacts(node="n1", at_ns=SECOND, kind=kind, message=message, exposed_to=[HUNG_DISK.id])
    answers = {True: Ruling.EXPLAINED, None: Ruling.UNEXPLAINED, False: Ruling.VIOLATION}
    assert judge_crash(stuck, crash).ruling is answers[is_excused]


def test_only_a_schedule_file_repeats_an_outage_within_a_run(stuck):
    generated = replace(stuck, plan=replace(stuck.plan, scheduled_faults=()))
    assert would_repeat_outage(generated, HUNG_DISK)
    assert not would_repeat_outage(generated, DEAF_LEADER)
    assert not would_repeat_outage(stuck, HUNG_DISK)


@pytest.mark.thorough
@pytest.mark.parametrize("seconds, fingerprint", [(REPEAT_AFTER_SECONDS + 1, "old"), (1, "new")])
def test_chaos_repeats_an_outage_only_much_later_or_with_a_changed_store(stuck, seconds, fingerprint):
    history = SearchHistory()

    def plan_moves(*names):
        faults = plan_chaos_schedule(Plan(nodes=3, seconds=900.0, faults=("chaos", *names)), history)
        return {fault.kind for fault in faults} & {"hung-disk", "deaf-leader"}

    history.add_run(summarize_faults_tried_in_run(stuck, analyze_run(stuck), "old"))
    assert "hung-disk" in plan_moves()  # A broken promise must fail the next search too.
    tolerated = replace(stuck, expected=replace(stuck.expected, promised_moves=[]))
    history.add_run(summarize_faults_tried_in_run(tolerated, analyze_run(tolerated), "old"))
    assert plan_moves() == {"deaf-leader"}
    assert "hung-disk" in plan_moves("compound:hung-disk")
    history.add_run(SearchRunRecord(SearchTotals(runs=1, seconds=seconds), [], fingerprint=fingerprint))
    assert "hung-disk" in plan_moves()


def test_chaos_does_not_catch_up_on_the_tries_that_it_left_out():
    kinds = {f"compound:{name}": FaultKindStats(100, 100, seconds=200.0) for name in COMPOUND_FAULTS}
    history = SearchHistory(kinds=kinds | {"compound:hung-disk": FaultKindStats(1, 1, seconds=1.0)})
    faults = plan_chaos_schedule(Plan(nodes=3, seconds=60.0, faults=("chaos",)), history)
    assert sum(fault.kind == "hung-disk" for fault in faults) in {1, 2}


@pytest.mark.thorough
def test_leader_may_exit_when_its_disk_hangs(tmp_path):
    log = run_shared_store(tmp_path, "mode=watchdog", "timeout=20")
    analysis = analyze_run(log)
    assert analysis.outcome == Outcome.PASS
    assert [crash.node for crash in analysis.excused_crashes] == ["n1"]
    assert not list_sick_periods(log)[0].sickness.is_outage


@pytest.mark.thorough
def test_outage_is_no_violation_if_the_other_nodes_cannot_serve_alone(tmp_path):
    analysis = analyze_run(run_shared_store(tmp_path, "mode=fixed"))
    assert analysis.outcome == Outcome.PASS
    assert any("none did once it was cut off" in caveat for caveat in analysis.caveats)


@pytest.mark.thorough
def test_builtin_store_has_no_outage(tmp_path):
    log = run_faults(tmp_path, seconds=15.0)
    assert analyze_run(log).outcome == Outcome.PASS
    assert [period.sickness.is_outage for period in list_sick_periods(log)] == [False, False]
