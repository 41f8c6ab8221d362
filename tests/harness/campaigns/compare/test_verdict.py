"""Tests the outcome and the message of a comparison: it is a violation only if B is less safe or exceeds a limit."""

from __future__ import annotations

import math
import re
from collections.abc import Container
from pathlib import Path

import pytest
from msgspec.structs import replace

from splitbrain.harness.campaigns.compare.comparison_result import format_comparison_table
from splitbrain.harness.campaigns.compare.metrics import RunMetrics
from splitbrain.harness.campaigns.compare.page import render_comparison_page
from splitbrain.harness.campaigns.compare.verdict import decide_build_comparison_verdict
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.text.findings import format_finding_as_line
from tests.support.harness.comparison_samples import (
    compare_measured_runs,
    make_measured_run,
    make_runs_with_slowdown,
    pair_up_runs,
)
from tests.support.harness.fake_campaign import INCONCLUSIVE_CHECK, INFRASTRUCTURE_PROBLEM, STALE_FOLLOWER_READ

STALE = STALE_FOLLOWER_READ
LOST = Finding(Outcome.VIOLATION, Check.HISTORY, "lost-update", "", "append", "linearizable", evidence="b was lost")
NOT_LIVE = Finding(Outcome.VIOLATION, Check.LIVENESS, "reads", evidence="2 of 9 keys could not be read")


def make_runs_failing_at(finding: Finding, failing_seeds: Container[int], count: int) -> list[RunMetrics]:
    return [
        make_measured_run(finding, seed=seed) if seed in failing_seeds else make_measured_run(seed=seed)
        for seed in range(count)
    ]


class TestSafety:
    @pytest.mark.parametrize(
        "findings_a, findings_b, outcome, message",
        [
            ([], [], Outcome.PASS, "neither current nor bug:no-dedup had a violation"),
            (
                [],
                [STALE],
                Outcome.VIOLATION,
                "only bug:no-dedup had stale-read/follower: only bug:no-dedup had violations, in 1 of 1 run",
            ),
            ([STALE], [LOST], Outcome.INCONCLUSIVE, "undecided whether only bug:no-dedup has lost-update"),
            ([STALE], [STALE], Outcome.PASS, "both fail, and neither is clearly worse"),
            ([STALE], [NOT_LIVE], Outcome.INCONCLUSIVE, "liveness/reads in 0 runs of A and 1 of B"),
            ([STALE], [], Outcome.PASS, "only current had violations, in 1 of 1 run"),
            (
                [INCONCLUSIVE_CHECK],
                [],
                Outcome.INCONCLUSIVE,
                f"no run of current was conclusive: {format_finding_as_line(INCONCLUSIVE_CHECK)}",
            ),
            ([], [INFRASTRUCTURE_PROBLEM], Outcome.INFRASTRUCTURE, "no run of bug:no-dedup was conclusive"),
            ([INCONCLUSIVE_CHECK], [STALE], Outcome.VIOLATION, "only bug:no-dedup had violations"),
        ],
    )
    def test_outcome_is_a_violation_only_if_b_has_a_failure_of_its_own(
        self, findings_a: list[Finding], findings_b: list[Finding], outcome: Outcome, message: str
    ) -> None:
        comparison = compare_measured_runs([make_measured_run(*findings_a)], [make_measured_run(*findings_b)])
        assert comparison.outcome == outcome
        assert message in comparison.message

    def test_page_has_a_short_headline_and_one_fact_on_each_line(self) -> None:
        comparison = compare_measured_runs([make_measured_run()], [make_measured_run(STALE)])
        page = render_comparison_page(comparison)
        assert "<span>only bug:no-dedup had stale-read/follower</span></h1>" in page
        assert "<li>stale-read/follower in 0 runs of A and 1 of B</li>" in page
        assert comparison.message in render_comparison_page(replace(comparison, lines=[]))  # of an earlier release

    def test_one_violation_among_many_runs_fails_the_comparison(self) -> None:
        comparison = compare_measured_runs(make_runs_failing_at(STALE, (), 5), make_runs_failing_at(STALE, {3}, 5))
        assert comparison.outcome == Outcome.VIOLATION
        assert (comparison.broken_by_a, comparison.broken_by_b) == ([], ["not linearizable"])

    @pytest.mark.parametrize(
        "conclusive, problem, outcome",
        [
            (1, INFRASTRUCTURE_PROBLEM, Outcome.INFRASTRUCTURE),
            (2, INCONCLUSIVE_CHECK, Outcome.INCONCLUSIVE),
            (3, INFRASTRUCTURE_PROBLEM, Outcome.PASS),
        ],
    )
    def test_pass_requires_most_pairs_to_be_conclusive_on_both_sides(
        self, conclusive: int, problem: Finding, outcome: Outcome
    ) -> None:
        runs_b = make_runs_failing_at(problem, range(conclusive, 5), 5)
        comparison = compare_measured_runs(make_runs_failing_at(problem, (), 5), runs_b)
        assert comparison.outcome == outcome
        too_few_message = (
            f"only {conclusive} of 5 pairs of runs were conclusive on both sides (5 of 5 runs of current,"
            f" {conclusive} of 5 of bug:no-dedup): too few to compare;"
            f" one of the reasons: {format_finding_as_line(problem)}"
        )
        assert (comparison.message == too_few_message) == (outcome != Outcome.PASS)

    def test_conclusive_runs_with_different_seeds_do_not_form_pairs(self) -> None:
        runs_a, runs_b = (make_runs_failing_at(INCONCLUSIVE_CHECK, seeds, 4) for seeds in ({2, 3}, {0, 1}))
        comparison = compare_measured_runs(runs_a, runs_b)
        assert comparison.outcome == Outcome.INCONCLUSIVE
        assert comparison.message.startswith("only 0 of 4 ")

    def test_findings_of_a_passing_run_break_no_guarantee(self) -> None:
        run_b = make_measured_run(STALE)
        run_b.record.outcome = Outcome.PASS
        assert compare_measured_runs([make_measured_run()], [run_b]).broken_by_b == []

    def test_shared_violation_that_b_has_more_often_is_reported_with_its_p_value(self) -> None:
        runs_a, runs_b = make_runs_failing_at(STALE, {0}, 20), make_runs_failing_at(STALE, range(12), 20)
        comparison = compare_measured_runs(runs_a, runs_b)
        assert comparison.outcome == Outcome.VIOLATION
        assert comparison.lines[0] == "bug:no-dedup had stale-read/follower far more often"
        assert (
            "current in 1 of 20 runs, bug:no-dedup in 12 of 20 runs, a difference that chance alone makes in 0.022 %"
            in comparison.message
        )


class TestMetrics:
    def test_one_pair_does_not_show_that_no_figure_differs(self) -> None:
        assert "no figure differs" not in compare_measured_runs(*make_runs_with_slowdown(3.0, pairs=1)).lines

    def test_slower_build_is_reported_but_passes(self) -> None:
        comparison = compare_measured_runs(*make_runs_with_slowdown(1.2))
        assert comparison.outcome == Outcome.PASS
        assert (comparison.lines[0], comparison.verdict) == ("Slower: p50 is between 17 % and 23 % slower", "pass")
        assert "latency p50 is 1.2 times that of current [1.17, 1.23]; nothing else differs" in comparison.message

    def test_equal_builds_report_the_smallest_detectable_difference(self) -> None:
        message = compare_measured_runs(*make_runs_with_slowdown(1.0)).message
        assert message.startswith(
            "no difference: neither current nor bug:no-dedup had a violation; no figure differs; a "
        )
        assert message.endswith("3.1 % in the median latency would not show")

    @pytest.mark.parametrize("cluster, differs", [("local", False), ("sim", True)])
    def test_difference_below_the_noise_of_real_clusters_counts_only_in_the_simulator(
        self, cluster: str, *, differs: bool
    ) -> None:
        runs_a, runs_b = make_runs_with_slowdown(1.016, 8)
        for run in (*runs_a, *runs_b):
            run.record.cluster = cluster
        assert compare_measured_runs(runs_a, runs_b).message.startswith("Slower") == differs

    def test_many_pairs_detect_a_small_difference_in_latency(self) -> None:
        assert "latency p50 is 1.02 times" in compare_measured_runs(*make_runs_with_slowdown(1.016, 60)).message

    def test_few_pairs_detect_a_small_difference_in_written_bytes(self) -> None:
        runs_a, runs_b = make_runs_with_slowdown(1.0, 8)
        for run in runs_b:
            run.metrics["written"] *= 1.016
        assert "written to disk per operation is 1.02 times" in compare_measured_runs(runs_a, runs_b).message

    def test_too_few_pairs_report_the_measured_ratio_without_claiming_a_difference(self) -> None:
        message = compare_measured_runs(*make_runs_with_slowdown(3.4, 1), target_difference=0.05).message
        assert message.startswith("Undecided: p50 was 243 % slower in too few runs: ")
        assert message.endswith("the median latency was 3.43 times that of A, but a verdict needs 8 pairs of runs")

    def test_interval_over_orders_of_magnitude_is_not_printed(self) -> None:
        runs_b = [make_measured_run(seed=0, latency_ms=0.5), make_measured_run(seed=1, latency_ms=12.0)]
        table = format_comparison_table(compare_measured_runs(make_runs_with_slowdown(1.0, 2)[0], runs_b))
        assert next(row[3] for row in table if row[0].startswith("latency p50")) == "1  (too few runs)"

    def test_long_build_names_appear_in_the_table_but_not_in_the_message(self, tmp_path: Path) -> None:
        build = f"git:{'e6' * 20}"
        comparison = decide_build_comparison_verdict(
            replace(pair_up_runs(*make_runs_with_slowdown(1.2)), b=build), tmp_path, {}
        )
        assert comparison.message.startswith("Slower: p50 is between 17 % and 23 % slower: neither A nor B")
        assert format_comparison_table(comparison)[0][2] == f"B: {build}"

    def test_message_lists_three_differences_starting_with_the_primary_metric(self) -> None:
        runs_a, runs_b = make_runs_with_slowdown(1.05)
        for run in runs_b:
            run.metrics.update(dict.fromkeys(("reads", "updates", "p90", "cpu"), 3.0))
        parts = compare_measured_runs(runs_a, runs_b).message.split("; ")
        assert parts[1] == "latency p50 is 1.05 times that of current [1.03, 1.07]"
        assert parts[4] == "the table has 2 more differences"

    def test_message_estimates_four_times_the_seeds_for_half_the_difference(self) -> None:
        runs = make_runs_with_slowdown(1.0)
        assert "would show after" not in compare_measured_runs(*runs, target_difference=0.05).message
        messages = [compare_measured_runs(*runs, target_difference=size).message for size in (0.004, 0.002)]
        seeds, seeds_for_half = (int(message.rpartition("--seeds ")[2]) for message in messages)
        assert seeds > 10
        assert seeds_for_half == pytest.approx(4 * seeds, rel=0.05)

    def test_headline_distinguishes_significant_from_possible_differences(self) -> None:
        fast, slow = make_runs_with_slowdown(1.2)
        assert compare_measured_runs(fast, slow).message.startswith("Slower: p50 is between 17 % and 23 % slower: ")
        assert compare_measured_runs(slow, fast).message.startswith("Faster: p50 is between 15 % and 19 % faster: ")
        fast[0] = make_measured_run(STALE)
        assert " % slower, but bug:no-dedup may fail less often" in compare_measured_runs(fast, slow).message


class TestLimits:
    @pytest.mark.parametrize(
        "slowdown, pairs, outcome",
        [
            (1.5, 10, Outcome.VIOLATION),
            (1.1, 10, Outcome.PASS),
            (1.2, 10, Outcome.INCONCLUSIVE),
            (1.5, 1, Outcome.INCONCLUSIVE),
        ],
    )
    def test_limit_is_kept_exceeded_or_undecided(self, slowdown: float, pairs: int, outcome: Outcome) -> None:
        comparison = compare_measured_runs(*make_runs_with_slowdown(slowdown, pairs), p50=0.2)
        assert comparison.outcome == outcome
        assert ("beyond the limit: latency p50" in comparison.message) == (outcome == Outcome.VIOLATION)
        assert ("more seeds are needed" in comparison.message) == (outcome == Outcome.INCONCLUSIVE)

    @pytest.mark.parametrize("slowdown, limits", [(1.18, {"p50": 0.2}), (1.22, {"p50": 0.2}), (1.1001, {})])
    def test_undecided_figure_says_how_many_pairs_decide_it(self, slowdown: float, limits: dict[str, float]) -> None:
        def compare(pairs: int) -> str:
            return compare_measured_runs(*make_runs_with_slowdown(slowdown, pairs), **limits).message

        made = 4 if limits else 2
        ((more, total),) = re.findall(r"about (\d+) more pairs? of runs: --seeds (\d+)", compare(made))
        assert int(total) == made + int(more)
        assert compare(int(total) - 1).startswith("Undecided")
        assert not re.search("Undecided|more pair", compare(int(total)))

    @pytest.mark.parametrize("pairs, words", [(1, "too few pairs of runs have"), (10, "even 1,000 pairs")])
    def test_no_number_of_pairs_is_promised_without_grounds(self, pairs: int, words: str) -> None:
        assert words in compare_measured_runs(*make_runs_with_slowdown(1.2, pairs), p50=0.2).message

    @pytest.mark.parametrize(
        "slowdown, share, states",
        [(1.2, 0.6, ["saturated"]), (1.2, 0.1, ["not saturated"]), (1.2, None, []), (1.5, 0.6, [])],
    )
    def test_undecided_comparison_says_whether_the_machine_was_saturated(self, slowdown, share, states) -> None:
        sides = ([replace(run, cpu_wait_share=share) for run in runs] for runs in make_runs_with_slowdown(slowdown))
        assert re.findall("the machine was (.*?):", compare_measured_runs(*sides, p50=0.2).message) == states

    @pytest.mark.parametrize("key", ["throughput", "p99"])
    def test_page_shows_each_figure_with_its_own_sign(self, key: str) -> None:
        runs_a, runs_b = make_runs_with_slowdown(1.0)
        for run in runs_b:
            run.metrics[key] *= 1.15
        page = render_comparison_page(compare_measured_runs(runs_a, runs_b))
        assert re.findall(r'aria-label="\+15 %" class="(\w+)"', page) == ["better" if key == "throughput" else "worse"]

    def test_unavailable_runs_count_against_the_limits(self) -> None:
        """Such runs have no timings, so a build that dies in half of its runs would otherwise look just as good."""
        runs_a, runs_b = make_runs_with_slowdown(1.0, 20)
        for run in runs_b[:10]:
            run.metrics.update(availability=0.01, p50=900.0)
        comparison = compare_measured_runs(runs_a, runs_b, p50=0.2)
        assert comparison.outcome == Outcome.VIOLATION
        assert comparison.lines[0] == "Worse: more runs were mostly unavailable"
        assert "current was mostly unavailable in 0 of 20 runs, bug:no-dedup in 10 of 20" in comparison.message

        one_unavailable_run = [*runs_b[:1], *runs_b[10:], *runs_a[11:]]
        comparison = compare_measured_runs(runs_a, one_unavailable_run, p50=0.2)
        assert comparison.outcome == Outcome.INCONCLUSIVE
        assert "limit of runs that answer" in comparison.message

    def test_limit_on_an_unmeasured_metric_is_reported_and_is_inconclusive_if_it_is_the_only_limit(self) -> None:
        runs_a, runs_b = make_runs_with_slowdown(1.0)
        for run in (*runs_a, *runs_b):
            run.metrics["failover"] = math.nan
        with_other_limit = compare_measured_runs(runs_a, runs_b, p50=0.2, failover=0.2)
        assert with_other_limit.outcome == Outcome.PASS
        assert "the limit of failover" in with_other_limit.message
        only_limit = compare_measured_runs(runs_a, runs_b, failover=0.2)
        assert only_limit.outcome == Outcome.INCONCLUSIVE
        assert "no run has a figure for the limit of failover" in only_limit.message

    def test_any_increase_from_zero_exceeds_the_limit(self) -> None:
        without_writes, with_writes = make_runs_with_slowdown(1.0)
        for run in without_writes:
            run.metrics["written"] = 0.0
        assert compare_measured_runs(without_writes, with_writes, written=0.2).outcome == Outcome.VIOLATION
        assert compare_measured_runs(with_writes, without_writes, written=0.2).outcome == Outcome.PASS

    def test_lower_availability_is_worse(self) -> None:
        runs_a, runs_b = ([make_measured_run(seed=seed) for seed in range(10)] for _ in "ab")
        for index, run in enumerate(runs_b):
            run.metrics["availability"] *= 0.8 + 0.001 * index
        comparison = compare_measured_runs(runs_a, runs_b, availability=0.1)
        assert comparison.outcome == Outcome.VIOLATION
        assert comparison.lines[0] == "Worse: availability is between 24 % and 25 % worse; the limit is 10 %"


class TestHeadline:
    @pytest.mark.parametrize(
        "slowdown, limits, verdict, headline",
        [
            (1.41, {"p50": 0.1}, "failed", "Slower: p50 is between 38 % and 44 % slower; the limit is 10 %"),
            (
                1.21,
                {"p50": 0.2, "cpu": 0.1},
                "inconclusive",
                "Undecided: p50 is between 18 % and 24 % slower; the limit is 20 %",
            ),
            (1.05, {"p50": 0.2}, "pass", "Within the limit: p50 is between 3 % and 7 % slower; the limit is 20 %"),
            (
                1.41,
                {"cpu": 0.1},
                "pass",
                "Within the limit: cpu is between 3 % better and 3 % worse; the limit is 10 %",
            ),
            (1.21, {}, "pass", "Slower: p50 is between 18 % and 24 % slower"),
            (1.0, {}, "pass", "no difference shown in latency or throughput"),
        ],
    )
    def test_fewer_written_bytes_never_make_a_build_better(self, slowdown, limits, verdict, headline):
        runs_a, runs_b = make_runs_with_slowdown(slowdown)
        for run in runs_b:
            run.metrics["written"] *= 0.94
        comparison = compare_measured_runs(runs_a, runs_b, **limits)
        assert (comparison.verdict, comparison.lines[0]) == (verdict, headline)

    def test_figures_follow_the_headline_of_a_slowdown(self):
        assert compare_measured_runs(*make_runs_with_slowdown(1.41), p50=0.1).lines[1].startswith("latency p50 is 1.41")

    def test_violation_comes_before_a_slowdown(self):
        runs_a, runs_b = make_runs_with_slowdown(1.41)
        runs_b[0] = replace(runs_b[0], record=make_measured_run(STALE, seed=runs_b[0].record.seed).record)
        comparison = compare_measured_runs(runs_a, runs_b, p50=0.1)
        assert comparison.verdict == "violation"
        assert "stale-read" in comparison.lines[0]
        assert comparison.lines[1] == "Slower: p50 is between 38 % and 44 % slower; the limit is 10 %"
