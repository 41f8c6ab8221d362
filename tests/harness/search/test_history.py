"""Tests that the search's memory is saved for each store and accumulates across runs."""

from concurrent.futures import ProcessPoolExecutor

import msgspec
import pytest

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.disk.crash_point_coverage import CrashAttempt, NodePhase
from splitbrain.harness.reports.coverage.summary import format_fault_coverage_lines
from splitbrain.harness.search import history_file
from splitbrain.harness.search.fault_coverage import summarize_fault_coverage
from splitbrain.harness.search.history import FailedCrashPoint, FaultAttempt, SearchRunRecord, SearchTotals

RUN_RECORD = SearchRunRecord(
    SearchTotals(runs=1, seconds=30, faults=1, elections=2, restarts=3),
    [FaultAttempt("kill:leader", 2.0, took_effect=True), FaultAttempt("pause:one", 1.0, took_effect=False)],
    [CrashAttempt(NodePhase.RESTART, "kill before", "create lock", ("create lock", "sync log"))],
)


@pytest.fixture
def plan(tmp_path):
    return Plan(out=str(tmp_path), system="../my store.py", options=("a=/b",), faults=("chaos", "-clock"))


def test_concurrent_runs_are_all_added_to_the_memory(plan):
    with ProcessPoolExecutor(2) as pool:
        list(pool.map(history_file.add_run_to_tried_fault_counts, [plan] * 8, [RUN_RECORD] * 8))
    memory = history_file.load_tried_fault_counts(plan)
    assert memory.totals == SearchTotals(runs=8, seconds=240, faults=8, elections=16, restarts=24)
    assert memory.crash_points.phases[NodePhase.RESTART].points["create lock"].tries == {"kill before": 8}


def test_each_build_and_cluster_size_has_its_own_memory_in_the_results_folder(plan, tmp_path):
    history_file.add_run_to_tried_fault_counts(plan, RUN_RECORD)
    assert history_file.tried_fault_counts_path(plan).parent.parent == tmp_path
    for change in ({"build": "other"}, {"nodes": 3}, {"system": "other/my store.py"}, {"options": ("a=/c",)}):
        assert history_file.load_tried_fault_counts(msgspec.structs.replace(plan, **change)).totals.runs == 0
    assert history_file.load_tried_fault_counts(msgspec.structs.replace(plan, seed=9, name="nightly")).totals.runs == 1


def test_fault_without_effect_does_not_count_as_covered(plan):
    history_file.add_run_to_tried_fault_counts(plan, RUN_RECORD)
    coverage = summarize_fault_coverage(
        plan,
        history_file.add_run_to_tried_fault_counts(plan, RUN_RECORD),
        RUN_RECORD,
        unavailable_types={"memory": "no prlimit"},
    )
    tried = {kind.kind: (kind.tries, kind.total_tries) for kind in coverage.kinds if kind.total_tries}
    assert tried == {"kill:leader": (1, 2)}
    assert {"clock", "memory"} <= set(coverage.ruled_out)
    assert not {"clock", "memory"} & {kind.fault_type for kind in coverage.kinds}


def test_damaged_history_is_set_aside_and_the_search_starts_again(plan):
    history_file.add_run_to_tried_fault_counts(plan, RUN_RECORD)
    path = history_file.tried_fault_counts_path(plan)
    path.write_text("{")
    assert history_file.add_run_to_tried_fault_counts(plan, RUN_RECORD).totals.runs == 1
    assert [kept.read_text() for kept in path.parent.glob("*.damaged")] == ["{"]


def test_changed_store_continues_search_without_inheriting_time_or_failures(plan):
    failed = msgspec.structs.replace(
        RUN_RECORD, fingerprint="1.0", failed_point=FailedCrashPoint(NodePhase.RESTART, "create lock")
    )
    coverage = summarize_fault_coverage(plan, history_file.add_run_to_tried_fault_counts(plan, failed), failed, ())
    assert (coverage.since_change, len(coverage.failed_points)) == (None, 1)
    fixed = msgspec.structs.replace(RUN_RECORD, fingerprint="1.1")
    coverage = summarize_fault_coverage(plan, history_file.add_run_to_tried_fault_counts(plan, fixed), fixed, ())
    assert (coverage.so_far.runs, coverage.since_change.runs, coverage.failed_points) == (2, 1, [])
    assert "60 s under load in 2 runs, but only 30 s since" in format_fault_coverage_lines(coverage, [])[0]
