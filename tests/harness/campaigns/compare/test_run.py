"""Comparisons: the same seeds and schedules on two builds, interleaved; exit 1 if and only if B is worse than A."""

from __future__ import annotations

import itertools
import json
import math
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec
import pandas as pd
import pytest

from splitbrain.harness.adapters.catalog import PreparedAdapter
from splitbrain.harness.analysis.findings import INTERRUPTED_MESSAGE
from splitbrain.harness.campaigns.compare.metrics import (
    METRICS,
    RunMetrics,
    _busy_time_ns,
    _resource_use_per_operation,
    measure_run,
)
from splitbrain.harness.campaigns.compare.result import (
    Comparison,
    PairedRuns,
    analyze_comparison,
    format_comparison_table,
    is_comparison_decided,
    render_comparison_markdown,
    render_comparison_page,
)
from splitbrain.harness.campaigns.compare.run import (
    ComparisonSpec,
    choose_turn_ms,
    compare_builds,
    parse_limits,
    prepare_comparison_plan,
)
from splitbrain.harness.cluster import OperationAttempt, OperationRequest
from splitbrain.harness.commands import compare as compare_command
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.runner import cluster_lifecycle
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import ProgressReporter, SilentProgress
from tests.support.harness import fake_cluster
from tests.support.harness.cli import RunCli
from tests.support.harness.fake_cluster import FakeCluster, correct_response

STALE = "safety: register is not linearizable: a read saw 1"
LOST = "safety: append is not linearizable: an element was lost"
DEAD = "liveness: after all faults had healed, 2 of 9 keys could not be read"
BUG = "bug:no-dedup"
SLOW_STORE = """
from splitbrain.systems import System

class Slow(System):
    tempo = 3.0

    def command(self, node, nodes):
        return ["sleep", "1"]
"""


def record(outcome: str, reason: str = "because", *, build: str = "current", seed: int = 1, run: str = "") -> RunResult:
    return RunResult(
        outcome=outcome,
        reasons=[reason],
        run=run,
        seed=seed,
        build=build,
        cluster="local",
        workload=["register"],
        faults=[],
        operations={"ok": 1},
        wall_seconds=1.0,
        explanation=None,
        command="",
    )


def sample(outcome: str, reason: str = "because", *, seed: int = 1, latency: float = 2.0) -> RunMetrics:
    figures = {figure.key: 2.0 for figure in METRICS}
    figures |= {"availability": 0.75, "throughput": 0.3, "p50": latency, "p99": 3.0, "failover": 0.5}
    return RunMetrics(record(outcome, reason, seed=seed), figures)


def pairs_of(first: Sequence[RunMetrics], second: Sequence[RunMetrics]) -> PairedRuns:
    return PairedRuns("current", BUG, [*(("a", each) for each in first), *(("b", each) for each in second)])


def judged(first: Sequence[RunMetrics], second: Sequence[RunMetrics], tmp_path: Path, **limits: float) -> Comparison:
    return analyze_comparison(pairs_of(first, second), tmp_path, limits)


def slower(times: float, pairs: int = 10) -> tuple[list[RunMetrics], list[RunMetrics]]:
    """B takes so many times as long as A, give or take a little."""
    first = [sample("pass", seed=seed, latency=2.0 + seed) for seed in range(pairs)]
    second = [sample("pass", seed=seed, latency=times * (2.0 + seed) * (1.01, 0.99)[seed % 2]) for seed in range(pairs)]
    return first, second


class TestTheOutcome:
    @pytest.mark.parametrize(
        "first, second, outcome, words",
        [
            (("pass", ""), ("pass", ""), "pass", "neither current nor bug:no-dedup had a violation"),
            (
                ("pass", ""),
                ("violation", STALE),
                "violation",
                "bug:no-dedup may be worse: only bug:no-dedup had violations, in 1 of 1 run (not linearizable)",
            ),
            (("violation", STALE), ("violation", LOST), "pass", "both had the same violation (not linearizable)"),
            (
                ("violation", STALE),
                ("violation", DEAD),
                "violation",
                "had other ones (not linearizable)",
            ),
            (
                ("violation", STALE),
                ("pass", ""),
                "pass",
                "only current had violations, in 1 of 1 run (not linearizable)",
            ),
            (("inconclusive", "no ok"), ("pass", ""), "inconclusive", "no run of current was conclusive: no ok"),
            (("pass", ""), ("infrastructure", "no port"), "infrastructure", "no run of bug:no-dedup was conclusive"),
            (("inconclusive", "no ok"), ("violation", STALE), "violation", "only bug:no-dedup had violations"),
        ],
    )
    def test_is_a_violation_only_if_b_breaks_what_a_keeps(
        self, tmp_path: Path, first: tuple[str, str], second: tuple[str, str], outcome: str, words: str
    ) -> None:
        """Exit 1 if and only if B violates in a way that A does not; both violating is reported."""
        result = judged([sample(*first)], [sample(*second)], tmp_path)
        assert result.outcome == outcome
        assert words in result.message

    def test_one_violation_among_many_runs_is_enough(self, tmp_path: Path) -> None:
        result = judged(
            [sample("pass", seed=seed) for seed in range(5)],
            [sample("violation" if seed == 3 else "pass", STALE, seed=seed) for seed in range(5)],
            tmp_path,
        )
        assert (result.outcome, result.broken_by_a, result.broken_by_b) == ("violation", [], ["not linearizable"])

    @pytest.mark.parametrize(
        "proved, failure, outcome",
        [(1, "infrastructure", "infrastructure"), (2, "inconclusive", "inconclusive"), (3, "infrastructure", "pass")],
    )
    def test_is_a_pass_only_if_most_pairs_proved_something_on_both_sides(
        self, tmp_path: Path, proved: int, failure: str, outcome: str
    ) -> None:
        result = judged(
            [sample("pass", seed=seed) for seed in range(5)],
            [sample("pass" if seed < proved else failure, seed=seed) for seed in range(5)],
            tmp_path,
        )
        assert result.outcome == outcome
        told = (
            f"only {proved} of 5 pairs of runs were conclusive on both sides"
            f" (5 of 5 runs of current, {proved} of 5 of bug:no-dedup): too few to compare; one of the reasons: because"
        )
        assert (result.message == told) == (outcome != "pass")

    def test_runs_of_different_seeds_are_no_pairs(self, tmp_path: Path) -> None:
        first = [sample("pass" if seed < 2 else "inconclusive", seed=seed) for seed in range(4)]
        second = [sample("inconclusive" if seed < 2 else "pass", seed=seed) for seed in range(4)]
        result = judged(first, second, tmp_path)
        assert (result.outcome, result.message[:12]) == ("inconclusive", "only 0 of 4 ")

    def test_reasons_of_a_run_that_is_no_violation_break_no_promise(self, tmp_path: Path) -> None:
        assert judged([sample("pass")], [sample("pass", STALE)], tmp_path).broken_by_b == []

    def test_a_violation_that_both_have_more_often_in_b_is_told_with_its_chance(self, tmp_path: Path) -> None:
        first = [sample("violation" if seed == 0 else "pass", STALE, seed=seed) for seed in range(20)]
        second = [sample("violation" if seed < 12 else "pass", STALE, seed=seed) for seed in range(20)]
        result = judged(first, second, tmp_path)
        assert (result.outcome, "is worse" in result.message) == ("pass", True)
        assert (
            "current in 1 of 20 runs, bug:no-dedup in 12 of 20 runs, a difference that chance alone makes in 0.022 %"
            in result.message
        )


class TestTheFigures:
    def test_a_slower_build_is_told_and_is_no_violation(self, tmp_path: Path) -> None:
        result = judged(*slower(1.2), tmp_path)
        assert result.outcome == "pass"
        assert "bug:no-dedup is worse" in result.message
        assert "latency p50 is 1.2 times that of current [1.17, 1.23]; nothing else differs" in result.message

    def test_equal_builds_differ_in_nothing_and_it_is_said_what_could_not_have_been_seen(self, tmp_path: Path) -> None:
        result = judged(*slower(1.0), tmp_path)
        assert result.message.startswith(
            "no difference: neither current nor bug:no-dedup had a violation; no figure differs; a "
        )
        assert result.message.endswith("3.1 % in the median latency would not show")

    @pytest.mark.parametrize(
        "times, pairs, outcome",
        [(1.5, 10, "violation"), (1.1, 10, "pass"), (1.2, 10, "inconclusive"), (1.5, 1, "inconclusive")],
    )
    def test_a_limit_is_kept_or_broken_or_not_decided(
        self, tmp_path: Path, times: float, pairs: int, outcome: str
    ) -> None:
        result = judged(*slower(times, pairs), tmp_path, p50=0.2)
        assert result.outcome == outcome
        assert ("beyond the limit: latency p50" in result.message) == (outcome == "violation")
        assert ("more seeds are needed" in result.message) == (outcome == "inconclusive")

    @pytest.mark.parametrize("cluster, differs", [("local", False), ("sim", True)])
    def test_real_pairs_that_agree_better_than_new_clusters_do_show_no_difference(
        self, tmp_path: Path, cluster: str, *, differs: bool
    ) -> None:
        first, second = slower(1.016, 8)
        for each in (*first, *second):
            each.record.cluster = cluster
        assert judged(first, second, tmp_path).message.startswith("bug:no-dedup is worse") == differs

    def test_many_pairs_show_a_small_difference_and_few_show_one_in_bytes(self, tmp_path: Path) -> None:
        assert "latency p50 is 1.02 times" in judged(*slower(1.016, 60), tmp_path).message
        first, second = slower(1.0, 8)
        for each in second:
            each.metrics["written"] *= 1.016
        assert "written to disk per operation is 1.02 times" in judged(first, second, tmp_path).message

    def test_too_few_pairs_say_what_they_measured_and_that_it_proves_nothing(self, tmp_path: Path) -> None:
        sentence = analyze_comparison(pairs_of(*slower(3.4, 1)), tmp_path, {}, target_difference=0.05).message
        assert sentence.startswith("no difference shown: ")
        assert sentence.endswith("the median latency was 3.43 times that of A, but it takes 8 pairs of runs to tell")

    def test_whole_hashes_stand_in_the_table_and_not_in_the_sentence(self, tmp_path: Path) -> None:
        result = analyze_comparison(
            PairedRuns("current", f"git:{'e6' * 20}", pairs_of(*slower(1.2)).runs), tmp_path, {}
        )
        assert result.message.startswith("B is worse: neither A nor B")
        assert format_comparison_table(result)[0][2] == f"B: git:{'e6' * 20}"

    def test_of_many_differences_the_sentence_tells_the_main_one_first(self, tmp_path: Path) -> None:
        first, second = slower(1.05)
        for each in second:
            each.metrics.update(dict.fromkeys(("reads", "updates", "p90", "cpu"), 3.0))
        said = judged(first, second, tmp_path).message.split("; ")
        assert said[1] == "latency p50 is 1.05 times that of current [1.03, 1.07]"
        assert said[4] == "the table has 2 more differences"

    def test_it_says_how_much_longer_a_smaller_difference_takes(self, tmp_path: Path) -> None:
        pairs = pairs_of(*slower(1.0))
        assert "would show after" not in analyze_comparison(pairs, tmp_path, {}, target_difference=0.05).message
        needed = [
            int(analyze_comparison(pairs, tmp_path, {}, target_difference=see).message.rpartition("--seeds ")[2])
            for see in (0.004, 0.002)
        ]
        assert needed[0] > 10
        assert needed[1] == pytest.approx(4 * needed[0], rel=0.05)

    def test_the_first_words_say_no_more_than_was_shown(self, tmp_path: Path) -> None:
        first, second = slower(1.2)
        assert judged(first, second, tmp_path).message.startswith("bug:no-dedup is worse: ")
        assert judged(second, first, tmp_path).message.startswith("bug:no-dedup is better: ")
        first[0] = sample("violation", STALE)
        assert "is worse in one way and may be better in another: " in judged(first, second, tmp_path).message

    def test_runs_that_answer_next_to_nothing_count(self, tmp_path: Path) -> None:
        """They have no figures, and a build that dies in half of its runs would look as good as another."""
        first, second = slower(1.0, 20)
        for each in second[:10]:
            each.metrics.update(availability=0.01, p50=900.0)
        result = judged(first, second, tmp_path, p50=0.2)
        assert (result.outcome, "is worse: " in result.message) == ("violation", True)
        assert "current answered hardly anything in 0 of 20 runs, bug:no-dedup in 10 of 20" in result.message
        result = judged(first, [*second[:1], *second[10:], *first[11:]], tmp_path, p50=0.2)
        assert (result.outcome, "limit of runs that answer" in result.message) == ("inconclusive", True)

    def test_a_limit_of_what_no_run_has_is_none(self, tmp_path: Path) -> None:
        first, second = slower(1.0)
        for each in (*first, *second):
            each.metrics["failover"] = math.nan
        assert judged(first, second, tmp_path, p50=0.2, failover=0.2).outcome == "pass"
        alone = judged(first, second, tmp_path, failover=0.2)
        assert (alone.outcome, "no run has a figure for the limit of failover" in alone.message) == (
            "inconclusive",
            True,
        )
        assert "the limit of failover" in judged(first, second, tmp_path, p50=0.2, failover=0.2).message

    def test_something_is_beyond_every_limit_of_nothing(self, tmp_path: Path) -> None:
        first, second = slower(1.0)
        for each in first:
            each.metrics["written"] = 0.0
        assert judged(first, second, tmp_path, written=0.2).outcome == "violation"
        assert judged(second, first, tmp_path, written=0.2).outcome == "pass"

    def test_fewer_answers_are_worse(self, tmp_path: Path) -> None:
        first, second = ([sample("pass", seed=seed) for seed in range(10)] for _ in "ab")
        for number, each in enumerate(second):
            each.metrics["availability"] *= 0.8 + 0.001 * number
        result = judged(first, second, tmp_path, availability=0.1)
        assert (result.outcome, "is worse" in result.message) == ("violation", True)

    def test_a_comparison_ends_when_what_matters_would_show_whether_the_builds_differ_or_not(self) -> None:
        for times in (1.0, 1.5):
            assert is_comparison_decided(pairs_of(*slower(times)), {}, 0.05)
            assert not is_comparison_decided(pairs_of(*slower(times)), {}, 0.005)
            assert not is_comparison_decided(pairs_of(*slower(times, 7)), {}, 0.05), "few pairs may agree by chance"
        assert is_comparison_decided(pairs_of(*slower(1.0)), {"p50": 0.05}, 0.05)
        assert not is_comparison_decided(pairs_of(*slower(1.05)), {"p50": 0.05}, 0.05), (
            "the limit is neither kept nor broken"
        )


class TestTheTable:
    def test_has_counts_shares_quantiles_and_ratios_with_intervals(self, tmp_path: Path) -> None:
        first = [sample("pass", seed=seed, latency=2.0 + seed) for seed in range(4)]
        second = [sample("violation", STALE, seed=seed, latency=4.0 + 2 * seed) for seed in range(4)]
        result = judged(first, second, tmp_path)
        rows = {row[0]: row[1:] for row in format_comparison_table(result)[1:]}
        assert rows["runs"] == ("4", "4", "-", "")
        assert rows["violation (share of runs)"] == ("0  [0, 0.4899]", "1  [0.5101, 1]", "-", "")
        assert rows["availability (share of operations answered)"][0].startswith("0.75  [0.75, 0.75]")
        assert rows["latency p50 (ms)"][2] == "2  [1.882, 2.125]"
        assert rows["without an answered write after a killed leader, median (s)"][0].startswith("0.5")
        text = render_comparison_markdown(result)
        assert "| latency p99 (ms) |" in text
        assert text.count("| violation |") == 4

    def test_runs_without_tables_have_no_numbers_and_no_false_ones(self, tmp_path: Path) -> None:
        empty = measure_run(record("infrastructure", "no port", run=str(tmp_path / "nowhere")), Plan())
        rows = {row[0]: row[1:] for row in format_comparison_table(judged([empty], [sample("pass")], tmp_path))[1:]}
        assert rows["latency p50 (ms)"] == ("-", "2", "-", "")
        assert rows["availability (share of operations answered)"][0] == "-"

    @pytest.mark.parametrize("side, reads, written", [("", 4.0, math.nan), ("a", 2.0, 4.0)])
    def test_speed_counts_before_the_faults_if_builds_take_turns(
        self, tmp_path: Path, side: str, reads: float, written: float
    ) -> None:
        (tmp_path / "tables").mkdir()
        columns = ["f", "type", "error", "latency", "start", "end"]
        rows = [
            ("read", "ok", "", 2e6, 2e9, 2e9),
            ("write", "ok", "", 8e6, 3e9, 3e9),
            ("cas", "fail", "cas-mismatch", 2e6, 4.5e9, 4.75e9),  # the store did answer; from 4 s on all clients ask
            ("read", "ok", "", 4e6, 7e9, 7e9),
            ("read", "ok", "", 6e6, 8e9, 8e9),
            ("write", "fail", "no-leader", 1e6, 8e9, 8e9),
            ("write", "info", "timeout", None, 8e9, None),
            ("write", "info", "timeout", None, 9e9, 10e9),
        ]
        pd.DataFrame(rows, columns=columns).to_parquet(tmp_path / "tables" / "operations.parquet")
        gaps = [("longest", 2.0), ("leader-kill", 0.7), ("leader-kill", None)]
        pd.DataFrame(gaps, columns=["kind", "seconds"]).to_csv(tmp_path / "tables" / "unavailability.csv")
        taken = [(1.5e9, 1.0, 4096), (5.5e9, 1.3, 16384), (9e9, 99.0, 10**9)]  # the last one under faults
        lines = [
            {"t": at, "node": node, "kind": "resources", "cpu_seconds": cpu, "written_bytes": size}
            for at, cpu, size in taken
            for node in ("n1", "n2")
        ]
        (tmp_path / "cluster.jsonl").write_text("".join(json.dumps(line) + "\n" for line in lines))
        seen = measure_run(record("pass", run=str(tmp_path)), Plan(seconds=10.0, side=side)).metrics
        assert seen.keys() == {figure.key for figure in METRICS}
        assert (seen["availability"], seen["failover"]) == (2 / 5 if side else 5 / 8, 0.7)
        assert (seen["reads"], seen["updates"]) == (reads, 8.0)
        assert seen["p50"] == pytest.approx(math.sqrt(reads * 8)), "neither reads nor updates decide alone"
        if side:
            assert seen["throughput"] == pytest.approx(4), "an answer in a quarter of a second"
            assert (seen["cpu"], seen["written"]) == (pytest.approx(200), 8.0)


def test_a_node_that_restarts_takes_nothing_back(tmp_path: Path) -> None:
    taken = [(1, 1.0), (2, 1.5), (3, 0.1), (4, 0.6)]
    lines = [{"t": at, "node": "n1", "kind": "resources", "cpu_seconds": cpu, "written_bytes": 0} for at, cpu in taken]
    (tmp_path / "cluster.jsonl").write_text("".join(json.dumps(line) + "\n" for line in lines))
    assert _resource_use_per_operation(tmp_path, pd.Series([2, 3]), 0, 5) == (pytest.approx(500), 0)


def test_a_limit_for_all_figures_leaves_the_named_ones_alone() -> None:
    limits = parse_limits("p99=50%,10%")
    assert (limits["p99"], limits["p50"]) == (0.5, 0.1)


def test_throughput_counts_the_time_that_operations_took_of_the_next_turn() -> None:
    """Two rounds of 66 ms begin in a turn of 100 ms, as do two of 50 ms."""
    rounds = [(turn + at, turn + at + 66) for turn in (0, 200) for at in (0, 0, 66, 66)]
    assert _busy_time_ns(pd.DataFrame(rounds, columns=["start", "end"])) == 4 * 66


@pytest.mark.parametrize(
    "latencies, turn", [((), 20), ((math.nan,), 20), ((2, 3, 90), 20), ((8, math.nan), 50), ((15,), 100), ((900,), 100)]
)
def test_a_slower_store_gets_longer_turns(latencies: tuple[float, ...], turn: int) -> None:
    assert choose_turn_ms(PairedRuns("A", "B", [("a", sample("pass", latency=each)) for each in latencies])) == turn


def test_the_page_draws_one_line_a_figure(tmp_path: Path) -> None:
    page = render_comparison_page(judged(*slower(1.2), tmp_path))
    assert page.count("<svg viewBox") == len(METRICS)
    assert page.count('class="worse"') == 1, "the latency that is 1.2 times as long"


class Runs:
    """Real runs over clusters in memory; the bug forgets every fiftieth append."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
        self.interrupted = 1000  # the first seed that is
        self.plan = Plan(
            workloads=("append",), faults=("kill",), seconds=10.0, rate=60.0, concurrency=5, out=str(tmp_path)
        )

        def open_fake(adapter: PreparedAdapter, **_: Any) -> FakeCluster:
            cluster = FakeCluster()
            count = itertools.count()

            def forgetful(request: OperationRequest, state: dict[str, Any]) -> OperationAttempt:
                if request.f == "append" and next(count) % 50 == 49:
                    return OperationAttempt("n1", 200, body={"index": 1})
                return correct_response(request, state)

            if adapter.choice.build == BUG:
                cluster.respond = forgetful
            return cluster

        monkeypatch.setitem(cluster_lifecycle.CLUSTER_OPENERS, "local", open_fake)
        monkeypatch.setattr(fake_cluster, "LATENCY", 40 * fake_cluster.MILLISECOND)  # clients that never rest ask often

    def __call__(self, plan: Plan, progress: ProgressReporter, argv: list[str] | None) -> RunResult:
        if plan.seed >= self.interrupted:
            return record("inconclusive", INTERRUPTED_MESSAGE, build=plan.build, seed=plan.seed)
        return run_plan(plan, progress, argv)


@pytest.fixture
def runs(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Runs:
    return Runs(monkeypatch, tmp_path)


@pytest.mark.slow
class TestWholeComparisons:
    def test_a_bug_against_the_right_build(self, runs: Runs) -> None:
        result = compare_builds(ComparisonSpec(runs.plan, "current", BUG, (1, 2)), SilentProgress(), runs)
        assert [(each.build, each.seed) for each in result.runs] == [("current", 1), (BUG, 1), ("current", 2), (BUG, 2)]
        assert (result.outcome, result.same_schedules) == ("violation", True)
        turns = [json.loads(Path(each.run, "run.json").read_text())["plan"]["turn_ms"] for each in result.runs]
        assert turns == [20, 20, 100, 100], "this store takes 40 ms"
        folder = Path(result.folder)
        assert len(list(folder.glob("*/schedule.json"))) == 4
        assert not list(folder.glob(".*")), "where the runs have met"
        assert (
            f"# current against {BUG}: {BUG} may be worse: only {BUG} had violations, in 2 of 2 runs"
            in (folder / "compare.md").read_text()
        )
        kept = json.loads((folder / "compare.json").read_text())
        assert kept == msgspec.to_builtins(result)
        assert {"outcome", "sentence", "a", "b", "seeds", "rows", "runs", "folder"} <= kept.keys()
        assert (folder.parent / "index.html").is_file()

    @pytest.mark.thorough
    def test_a_build_against_itself(self, runs: Runs) -> None:
        result = compare_builds(ComparisonSpec(runs.plan, "current", "current", (1,)), SilentProgress(), runs)
        assert result.outcome == "pass"
        assert result.message.startswith("no difference shown: neither A nor B had a violation; no figure differs; ")

    @pytest.mark.thorough
    def test_an_interrupted_comparison_tells_what_there_is(self, runs: Runs) -> None:
        runs.interrupted = 2
        result = compare_builds(ComparisonSpec(runs.plan, "current", BUG, (1, 2, 3)), SilentProgress(), runs)
        assert len(result.runs) == 4
        assert (result.interrupted, result.outcome) == (True, "violation")
        assert result.message.endswith("; it was interrupted")


@pytest.mark.parametrize(
    "a, b, seeds, words",
    [
        ("current", "bug:no-dedupe", (1,), "did you mean no-dedup"),
        ("git:nowhere", "current", (1,), "no revision 'nowhere'|needs a git clone"),
        ("current", "current", (), "at least one seed"),
    ],
)
def test_what_cannot_be_compared_is_refused_before_anything_starts(
    runs: Runs, tmp_path: Path, a: str, b: str, seeds: tuple[int, ...], words: str
) -> None:
    with pytest.raises(UsageError, match=words):
        compare_builds(ComparisonSpec(runs.plan, a, b, seeds), SilentProgress(), runs)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("asked, faults, seconds", [(0.0, ("kill",), 27.0), (0.0, (), 15.0), (20.0, ("kill",), 20.0)])
def test_a_slow_store_gets_more_time_for_its_faults(
    tmp_path: Path, asked: float, faults: tuple[str, ...], seconds: float
) -> None:
    """In the six seconds that suffice for the built-in store, it would get no fault, and every run would be inconclusive."""
    (tmp_path / "slow.py").write_text(SLOW_STORE)
    plan = Plan(system=str(tmp_path / "slow.py"), seconds=asked, faults=faults)
    assert prepare_comparison_plan(ComparisonSpec(plan, "current", "current"), SilentProgress()).seconds == seconds


@pytest.mark.parametrize(
    "options, early, rate",
    [
        ("", True, 0),
        ("--seeds 40", False, 0),
        ("--seeds 40 --see 2%", True, 0),
        ("--seeds 40 --until-clear", True, 0),
        ("--faults chaos", True, 600),
    ],
)
def test_seeds_that_are_asked_for_are_all_run(
    splitbrain: RunCli, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, options: str, *, early: bool, rate: float
) -> None:
    """Who asks for forty looks for a rare violation. Chaos has no turns from which a rate could follow."""
    asked: list[ComparisonSpec] = []
    found = judged([], [], tmp_path)
    monkeypatch.setattr(compare_command, "compare", lambda question, _: asked.append(question) or found)
    splitbrain("compare", "current", "current", *options.split())
    assert (asked[0].stop_early, asked[0].plan.rate) == (early, rate)


@pytest.mark.parametrize("see", ["", "0%", "p99=5%", "little"])
def test_a_difference_that_is_none_cannot_be_seen(splitbrain: RunCli, see: str) -> None:
    done = splitbrain("compare", "current", "current", "--see", see)
    assert (done.returncode, "--see must be a difference like 5%" in done.stderr) == (2, True)


def test_the_table_shows_builds_whole_however_narrow_the_screen(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Names of builds differ at their ends, which used to be cut off."""
    monkeypatch.setenv("COLUMNS", "60")
    build = "bug:read-without-quorum-and-more"
    compare_command._tell(analyze_comparison(PairedRuns("current", build, []), Path("/nowhere"), {}))
    table = capsys.readouterr().out.partition("violation")[0]
    assert "and-more" in table
    assert "…" not in table
