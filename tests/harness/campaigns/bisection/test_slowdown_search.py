"""Tests the search for the first commit that exceeds a limit, with scripted pairs of runs."""

import math
import re
from random import Random

import pytest

from splitbrain.harness.adapters.catalog import CodeUnderTest
from splitbrain.harness.campaigns.bisection import slowdown_runner
from splitbrain.harness.campaigns.bisection.conclusion import BisectionState
from splitbrain.harness.campaigns.bisection.record import CommitEvidence
from splitbrain.harness.campaigns.bisection.result import summarize_search
from splitbrain.harness.campaigns.bisection.slowdown_search import SlowdownSearch
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.util.errors import UsageError
from tests.support.harness.scripted_bisection import MessageLog, make_timed_run
from tests.support.sampling import scaled_count, seeds


@pytest.fixture
def bisect(monkeypatch):
    def bisect(figures_of, limits=None, broken=(), plans=None, builds=None, error=0.01, branch=(), outputs=None):
        def validate(spec, _progress):
            if spec.b.removeprefix("git:") in broken:
                raise UsageError("it does not build")
            return spec.plan

        def inspect(_system, build, *_, clean):
            if builds is not None:
                builds.append((build, clean))
            return CodeUnderTest(build, outputs_digest=outputs(int(build.removeprefix("git:"))) if outputs else "")

        def run_pair(plan, spec, *_):
            assert spec.a == "git:0"
            if plans is not None:
                plans.append(plan)
            return [make_timed_run(), make_timed_run(**figures_of(int(spec.b.removeprefix("git:"))))]

        monkeypatch.setattr(slowdown_runner, "validate_builds_and_make_run_plan", validate)
        monkeypatch.setattr(slowdown_runner, "run_pair", run_pair)
        monkeypatch.setattr(slowdown_runner, "inspect_code_under_test", inspect)
        commits = [CommitEvidence(str(index), f"Change {index}", is_on_branch=index in branch) for index in range(31)]
        search, log = SlowdownSearch(commits, limits or {"p50": 0.1}, error), MessageLog()
        slowdown_runner.SlowdownRunner(search, Plan(seconds=0), log).run_search()
        assert branch or all(re.search("; suspect: |commits left|none of these", line) for line in log.lines)
        return search

    return bisect


def slow_from(first, factor=1.4, figure="p50"):
    return lambda index: {figure: factor if index >= first else 1.0}


def list_suspects(search):
    conclusion = search.conclude()
    assert conclusion.state == BisectionState.FOUND
    return [int(suspect.commit) for suspect in conclusion.suspects]


def test_commits_with_identical_outputs_share_their_pairs(bisect):
    shared, separate = bisect(slow_from(12), outputs=lambda index: str(index >= 12)), bisect(slow_from(12))
    assert list_suspects(shared) == list_suspects(separate) == [12]
    assert shared.run_count < separate.run_count


@pytest.mark.parametrize("first", [1, 12, 30])
def test_clear_step_takes_few_pairs(bisect, first):
    search = bisect(slow_from(first))
    assert list_suspects(search) == [first]
    assert search.run_count <= 2 * 12
    assert "is the first to exceed the limit p50=10%" in summarize_search(search, limit=search.limit).message


@pytest.mark.thorough
def test_noise_and_disturbed_pairs_seldom_mislead(bisect):
    correct = 0
    for seed in seeds(40):
        rng = Random(seed)
        first = rng.randint(1, 30)

        def measure(index, first=first, rng=rng):
            noise = rng.gauss(0, 0.3 if rng.random() < 0.05 else 0.06)
            return {"p50": (1.25 if index >= first else 1) * math.exp(noise)}

        correct += bisect(measure).conclude().suspects[0].commit == str(first)
    assert correct >= scaled_count(38)


@pytest.mark.parametrize("factor, first", [(1.07, 20), (1.15, 5)])
def test_earlier_slowdown_is_blamed_only_if_it_exceeds_the_limit(bisect, factor, first):
    assert list_suspects(bisect(lambda index: {"p50": 1.0 if index < 5 else factor if index < 20 else 1.4})) == [first]


def test_commit_at_the_limit_stays_a_suspect(bisect):
    search = bisect(lambda index: {"p50": 1.0 if index < 11 else 1.1 if index == 11 else 1.4})
    assert set(list_suspects(search)) == {11, 12}
    assert search.commits[11].skip_reason.startswith("too close to the limit")


@pytest.mark.parametrize(
    "factor, reason",
    [(1.0, "within the limit"), (0.5, "within the limit"), (1.06, "within the limit"), (1.1, "too close")],
)
def test_bad_end_that_keeps_the_limit_blames_no_commit(bisect, factor, reason):
    conclusion = bisect(slow_from(12, factor)).conclude()
    assert conclusion.state == BisectionState.IMPOSSIBLE
    assert reason in conclusion.reason


def test_less_throughput_is_worse_and_more_is_not(bisect):
    assert list_suspects(bisect(slow_from(12, 0.7, "throughput"), {"throughput": 0.1})) == [12]
    assert bisect(slow_from(12, 1.4, "throughput"), {"throughput": 0.1}).conclude().state == BisectionState.IMPOSSIBLE


def test_figure_that_exceeds_its_limit_is_followed(bisect):
    search = bisect(slow_from(12, figure="cpu"), {"p50": 0.1, "cpu": 0.2})
    assert (search.limit, list_suspects(search)) == ("cpu=20%", [12])


def test_commits_without_a_build_or_a_figure_are_skipped(bisect):
    search = bisect(lambda index: {"p50": math.nan} if index == 10 else slow_from(12)(index), broken={"11", "15"})
    assert list_suspects(search) == [12, 11, 10]


@pytest.mark.parametrize("end", ["0", "30"])
def test_end_that_does_not_build_makes_the_search_impossible(bisect, end):
    assert f"revision {end} cannot be tested" in bisect(slow_from(12), broken={end}).conclude().reason


@pytest.mark.parametrize("figure, has_faults", [("p50", False), ("failover", True)])
def test_runs_have_faults_only_for_a_figure_that_needs_them(bisect, figure, has_faults):
    plans = []
    bisect(slow_from(12, figure=figure), {figure: 0.1}, plans=plans)
    assert {bool(plan.faults) for plan in plans} == {has_faults}


def test_every_pair_asks_for_clean_builds_since_the_cache_may_have_dropped_them(bisect):
    builds, plans = [], []
    bisect(slow_from(12), plans=plans, builds=builds)
    assert (len(builds), builds.count(("git:0", True))) == (2 * len(plans), len(plans))


@pytest.mark.parametrize("error", [0.01, 0.2, 0.4])
def test_branch_with_a_slow_base_is_left_to_its_merge(bisect, error):
    assert list_suspects(bisect(slow_from(1), error=error, branch=range(1, 4))) == [4, 3, 2]
