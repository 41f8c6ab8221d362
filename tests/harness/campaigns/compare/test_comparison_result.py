"""Tests when a comparison has enough pairs of runs, and how its table and page are rendered."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from splitbrain.harness.campaigns.compare.comparison_result import (
    format_comparison_table,
    is_comparison_decided,
)
from splitbrain.harness.campaigns.compare.metric_catalog import METRICS
from splitbrain.harness.campaigns.compare.metrics import compute_run_performance_metrics
from splitbrain.harness.campaigns.compare.page import render_comparison_markdown, render_comparison_page
from splitbrain.harness.campaigns.jobs import make_result_for_unstarted_run
from splitbrain.harness.config.plan import Plan
from tests.support.harness.comparison_samples import (
    compare_measured_runs,
    make_measured_run,
    make_runs_with_slowdown,
    pair_up_runs,
)
from tests.support.harness.fake_campaign import STALE_FOLLOWER_READ


@pytest.mark.parametrize("slowdown", [1.0, 1.5])
def test_comparison_is_decided_by_its_sensitivity_whether_or_not_the_builds_differ(slowdown: float) -> None:
    assert is_comparison_decided(pair_up_runs(*make_runs_with_slowdown(slowdown)), {}, 0.05)
    assert not is_comparison_decided(pair_up_runs(*make_runs_with_slowdown(slowdown)), {}, 0.005)
    assert not is_comparison_decided(pair_up_runs(*make_runs_with_slowdown(slowdown, pairs=7)), {}, 0.05)


def test_comparison_is_not_decided_while_a_limit_is_undecided() -> None:
    assert is_comparison_decided(pair_up_runs(*make_runs_with_slowdown(1.0)), {"p50": 0.05}, 0.05)
    assert not is_comparison_decided(pair_up_runs(*make_runs_with_slowdown(1.05)), {"p50": 0.05}, 0.05)


def test_table_has_counts_shares_quantiles_and_ratios_with_intervals() -> None:
    runs_a = [make_measured_run(seed=seed, latency_ms=2.0 + seed) for seed in range(4)]
    runs_b = [make_measured_run(STALE_FOLLOWER_READ, seed=seed, latency_ms=4.0 + 2 * seed) for seed in range(4)]
    comparison = compare_measured_runs(runs_a, runs_b)
    rows = {row[0]: row[1:] for row in format_comparison_table(comparison)[1:]}
    assert rows["runs"] == ("4", "4", "-")
    assert rows["violation (share of runs)"] == ("0  [0, 0.4899]", "1  [0.5101, 1]", "-")
    assert rows["availability (share of operations answered)"][0].startswith("0.75  [0.75, 0.75]")
    assert rows["latency p50 (ms)"][2] == "2  [1.882, 2.125]"
    assert rows["failover time, median (s)"][0].startswith("0.5")
    assert comparison.rows[-1].name == "failover time, median", "as in --json"
    markdown = render_comparison_markdown(comparison)
    assert "| latency p99 (ms) |" in markdown
    assert markdown.count("| violation |") == 4


def test_table_shows_dashes_for_a_run_without_measurements(tmp_path: Path) -> None:
    record = replace(make_result_for_unstarted_run(Plan(seed=1), "no free port"), run=str(tmp_path / "nowhere"))
    comparison = compare_measured_runs([compute_run_performance_metrics(record, Plan())], [make_measured_run()])
    rows = {row[0]: row[1:] for row in format_comparison_table(comparison)[1:]}
    assert rows["latency p50 (ms)"] == ("-", "2", "-")
    assert rows["availability (share of operations answered)"][0] == "-"


def test_page_plots_every_metric_and_highlights_only_the_worse_one() -> None:
    page = render_comparison_page(compare_measured_runs(*make_runs_with_slowdown(1.2)))
    assert page.count("<svg role") == len(METRICS)
    assert page.count('class="worse"') == 1


def test_page_draws_a_limit_beside_its_figure_and_its_notes_below() -> None:
    comparison = compare_measured_runs(*make_runs_with_slowdown(1.2), p50=0.1)
    page = render_comparison_page(comparison)
    first_row = page.partition("<tbody>")[2].partition("</tr>")[0]
    assert page.count('class="limit"') == first_row.count('class="limit"') == 1
    assert "latency p50" in first_row
    assert "+20 %" in first_row
    assert page.index('class="limit"') < page.index(comparison.lines[1])


@pytest.mark.parametrize("pairs, columns", [(2, 4), (7, 4), (8, 5)])
def test_detectable_differences_are_shown_only_with_enough_pairs(pairs: int, columns: int) -> None:
    comparison = compare_measured_runs(*make_runs_with_slowdown(1.0, pairs))
    assert {len(row) for row in format_comparison_table(comparison)} == {columns}
    markdown = render_comparison_markdown(comparison)
    assert f"\n|{'---|' * columns}\n| runs |" in markdown
    assert ("the last column" in markdown) == (columns == 5)
