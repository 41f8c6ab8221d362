"""Tests the parallel search over simulated seeds, whose result must depend only on the seeds."""

from __future__ import annotations

import json
import multiprocessing
import os
import signal
import time
from functools import partial
from pathlib import Path

import pytest
from msgspec.structs import replace

from splitbrain.harness.campaigns import seed_search
from splitbrain.harness.campaigns.seed_search import (
    SeedSearchResult,
    keep_violation_if_rerun_passed,
    search_for_failing_seed,
    simulate_seed,
)
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import FailedCheck, Finding
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.sim.coverage.counters import Coverage
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.fake_campaign import GENERIC_VIOLATION, INCONCLUSIVE_CHECK, make_result_with_findings
from tests.support.harness.recorded_seeds import get_recorded_seed
from tests.support.sampling import scaled_count

CHAOS_PLAN = Plan(cluster="sim", faults=("chaos",))


def search_with_two_processes(seeds: range, **plan_fields: object) -> SeedSearchResult:
    return search_for_failing_seed(replace(CHAOS_PLAN, **plan_fields), seeds, None, SilentProgress(), processes=2)


def test_correct_build_passes_chaos() -> None:
    seed_count = scaled_count(30)
    search = search_with_two_processes(range(1, seed_count + 1))
    assert search.violation is None, search.violation
    assert len(search.runs) == seed_count
    assert search.outcome == Outcome.PASS


@pytest.mark.thorough
def test_search_ends_at_the_smallest_failing_seed_and_ignores_the_coverage_of_later_seeds() -> None:
    plan = replace(CHAOS_PLAN, build="bug:ack-before-fsync")
    recorded_seed = get_recorded_seed("ack-before-fsync")
    searched = range(recorded_seed - 2, recorded_seed + 100)
    sequential_coverage = Coverage()
    first_failing_seed = next(
        seed
        for seed in searched
        if simulate_seed(replace(plan, seed=seed), sequential_coverage).outcome == Outcome.VIOLATION
    )
    search = search_with_two_processes(searched, build=plan.build)
    assert search.violation.seed == first_failing_seed
    assert [record.seed for record in search.runs] == list(range(searched.start, first_failing_seed + 1))
    assert search.coverage.as_dict() == sequential_coverage.as_dict()


def fail_later_seeds_before_seed_1_ends(folder: Path, plan: Plan, coverage: Coverage) -> RunResult:
    """Replaces the simulation: seed 1 passes, but only after the violation of seed 2 has been delivered."""
    coverage.runs += 1
    (folder / f"started-{plan.seed}").touch()
    if plan.seed > 1:
        return make_result_with_findings(plan, GENERIC_VIOLATION)
    # The other worker process starts seed 3 only after it has sent the result of seed 2.
    while not (folder / "started-3").exists():
        time.sleep(0.01)
    return make_result_with_findings(plan)


def test_results_are_in_the_order_of_the_seeds_whichever_finishes_first(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(seed_search, "simulate_seed", partial(fail_later_seeds_before_seed_1_ends, tmp_path))
    search = search_with_two_processes(range(1, 9))
    assert [(record.seed, record.outcome) for record in search.runs] == [(1, Outcome.PASS), (2, Outcome.VIOLATION)]
    assert search.coverage.runs == 2


def test_violation_counts_even_if_the_process_of_an_earlier_seed_is_killed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def kill_process_of_seed_1(plan: Plan, coverage: Coverage) -> RunResult:
        result = fail_later_seeds_before_seed_1_ends(tmp_path, plan, coverage)
        if plan.seed == 1:
            os.kill(os.getpid(), signal.SIGKILL)
        return result

    monkeypatch.setattr(seed_search, "simulate_seed", kill_process_of_seed_1)
    search = search_with_two_processes(range(1, 9))
    assert search.infrastructure_error
    assert (search.outcome, [record.seed for record in search.runs]) == (Outcome.VIOLATION, [2])


@pytest.mark.thorough
def test_coverage_is_merged_over_all_seeds_and_lacks_the_probes_of_excluded_faults() -> None:
    seeds = range(1, 17)
    full = search_with_two_processes(seeds).coverage
    reduced = search_with_two_processes(seeds, faults=("chaos", "-power", "-rot")).coverage
    assert full.runs == reduced.runs == 16
    assert {"fault-power", "election", "log-cut"} <= full.runs_by_probe.keys()
    never_hit = set(reduced.as_dict()["never_seen"])
    assert "fault-power" in never_hit
    assert "election" not in never_hit
    sequential = Coverage()
    for seed in seeds:
        simulate_seed(replace(CHAOS_PLAN, seed=seed), sequential)
    assert sequential.runs_by_probe == full.runs_by_probe
    assert sequential.hits_by_probe == full.hits_by_probe
    assert sequential.states == full.states


@pytest.mark.thorough
def test_budget_ends_the_search() -> None:
    search = search_for_failing_seed(CHAOS_PLAN, range(1, 10**9), 1.0, SilentProgress(), processes=2)
    assert 1.0 <= search.wall_seconds < 30
    assert search.runs


def test_ctrl_c_kills_running_seeds_and_keeps_finished_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    def hang_after_seed_2(plan: Plan, _coverage: Coverage) -> RunResult:
        if plan.seed > 2:
            time.sleep(3600)
        return make_result_with_findings(plan)

    class InterruptAfterTwoSeeds(SilentProgress):
        def update_progress(self, _elapsed: float, _total: float, status: str) -> None:
            if status.startswith("2 seeds"):
                raise KeyboardInterrupt

    monkeypatch.setattr(seed_search, "simulate_seed", hang_after_seed_2)
    search = search_for_failing_seed(CHAOS_PLAN, range(1, 100), None, InterruptAfterTwoSeeds(), processes=2)
    assert (search.interrupted, search.outcome, len(search.runs)) == (True, Outcome.INCONCLUSIVE, 2)
    assert not multiprocessing.active_children()


@pytest.mark.slow
def test_search_finds_what_only_the_event_logs_show() -> None:
    """No node with a stale log wins in this seed, so that only the vote itself is wrong."""
    plan = Plan(cluster="sim", build="bug:vote-for-stale-log", rate=100, seed=1)
    findings = seed_search.simulate_seed(plan).findings
    assert [finding.rule for finding in findings if finding.is_violation] == ["up-to-date-vote"]
    assert seed_search.simulate_seed(replace(plan, build="current")).outcome == Outcome.PASS


@pytest.mark.thorough
def test_violation_found_in_memory_recurs_in_a_run_with_a_folder(tmp_path: Path) -> None:
    seed = get_recorded_seed("commits-older-term")
    violation = search_with_two_processes(range(seed, seed + 1), build="bug:commits-older-term").violation
    plan = replace(CHAOS_PLAN, seed=violation.seed, build="bug:commits-older-term", out=str(tmp_path))
    record = run_plan(plan, SilentProgress(), report=False)
    assert violation.failure == record.failure == FailedCheck(Check.INVARIANT, "commit-on-quorum")
    stored_failure = json.loads((Path(record.run) / "run.json").read_text())["failure"]
    assert stored_failure == {"check": "invariant", "kind": "commit-on-quorum"}


@pytest.mark.thorough
def test_violation_caused_by_a_lying_disk_is_found_and_labelled_as_expected() -> None:
    """Raft cannot survive an fsync that lies. That strategy is a control, which shows that such a loss is detected."""
    violation = search_with_two_processes(range(1, 40), strategy="lying-disk").violation
    assert violation.findings[0].check == Check.CONTROL
    assert violation.reasons[0].startswith("expected: ")
    assert violation.failure.check == Check.INVARIANT


@pytest.mark.thorough
def test_killed_worker_process_is_an_infrastructure_error_and_earlier_results_remain() -> None:
    class KillWorkerAfterFirstResult(SilentProgress):
        def update_progress(self, _elapsed: float, _total: float, status: str) -> None:
            if not status.startswith("0 ") and (workers := multiprocessing.active_children()):
                workers[0].kill()

    search = search_for_failing_seed(CHAOS_PLAN, range(1, 10**6), 60.0, KillWorkerAfterFirstResult(), processes=2)
    assert search.outcome == Outcome.INFRASTRUCTURE
    assert "was killed" in search.summary
    assert search.runs


def test_violation_remains_even_if_its_rerun_passes() -> None:
    original = replace(
        make_result_with_findings(CHAOS_PLAN, GENERIC_VIOLATION), failure=FailedCheck(Check.INVARIANT, "x")
    )
    result = keep_violation_if_rerun_passed(original, make_result_with_findings(CHAOS_PLAN))
    assert (result.outcome, result.failure) == (Outcome.VIOLATION, original.failure)
    assert result.reasons[0] == original.reasons[0]
    assert "must give the same run" in result.reasons[1]
    assert keep_violation_if_rerun_passed(original, original) is original


def test_bug_in_the_harness_affects_only_one_seed(monkeypatch: pytest.MonkeyPatch) -> None:
    def raise_at_seed_2(plan: Plan, _coverage: Coverage) -> RunResult:
        if plan.seed == 2:
            raise KeyError("n9")
        return make_result_with_findings(plan)

    monkeypatch.setattr(seed_search, "simulate_seed", raise_at_seed_2)
    search = search_for_failing_seed(CHAOS_PLAN, range(1, 5), None, SilentProgress(), processes=1)
    assert [record.outcome for record in search.runs] == ["pass", "infrastructure", "pass", "pass"]
    assert search.outcome == Outcome.INFRASTRUCTURE
    assert "KeyError" in search.runs[1].reasons[0]


def test_idle_seeds_are_ignored_only_if_most_seeds_are_conclusive() -> None:
    unmet_criterion = Finding(Outcome.INCONCLUSIVE, Check.PASS_CRITERION, subject="faults that took effect")
    passed = make_result_with_findings(CHAOS_PLAN)
    idle = make_result_with_findings(CHAOS_PLAN, unmet_criterion)
    undecided = make_result_with_findings(CHAOS_PLAN, unmet_criterion, INCONCLUSIVE_CHECK)
    assert SeedSearchResult([passed, passed, idle], Coverage()).outcome == Outcome.PASS
    assert SeedSearchResult([passed, idle, idle], Coverage()).outcome == Outcome.INCONCLUSIVE
    assert SeedSearchResult([passed, passed, passed, undecided], Coverage()).outcome == Outcome.INCONCLUSIVE
    assert SeedSearchResult([], Coverage()).outcome == Outcome.INCONCLUSIVE
    assert SeedSearchResult([passed, passed], Coverage(), interrupted=True).outcome == Outcome.INCONCLUSIVE
