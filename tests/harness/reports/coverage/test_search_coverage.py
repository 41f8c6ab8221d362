"""Tests how the terminal, a run's report and a campaign's files show the coverage of a search."""

from functools import partial

import msgspec
import pytest
from msgspec.structs import replace

from splitbrain.harness.campaigns.campaign import run_campaign
from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.campaigns.fault_coverage import combine_run_coverage
from splitbrain.harness.campaigns.jobs import run_job
from splitbrain.harness.commands import show
from splitbrain.harness.commands.declarations.show import ShowArgs
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.disk.crash_point_coverage import NodePhase, PointSummary
from splitbrain.harness.reports.coverage.summary import format_fault_coverage_lines
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.run_report import render_report, write_counterexample, write_report
from splitbrain.harness.runner.run_result import make_run_result
from splitbrain.harness.search.fault_coverage import FaultKindSummary, SearchCoverage
from splitbrain.harness.search.history import SearchTotals
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.browser_page import BrowserPage
from tests.support.harness.inline_pool import InlinePool
from tests.support.harness.run_file_edits import update_json_file
from tests.support.harness.sample_run_folder import write_run_folder
from tests.support.harness.search_coverage_samples import (
    FAULT_KINDS,
    HOSTILE_POINT,
    make_first_run_coverage,
    make_long_search_coverage,
    write_run_with_coverage,
)


def test_first_run_reports_a_search_that_has_only_begun_and_lists_the_gaps():
    assert format_fault_coverage_lines(*make_first_run_coverage()) == [
        "the search has only begun (30 s under load in 1 run)",
        "4 faults, 2 elections, 3 restarts",
        "crash points: 2 of 5 tried",
        "kinds of faults: 2 of 6 tried",
        "never tried: 3 crash points, pause, clock, crash:power, kill:all",
        "ruled out: members",
    ]


def test_opt_in_fault_kinds_are_listed_until_a_run_uses_them(tmp_path):
    coverage, points = make_first_run_coverage()
    coverage = replace(coverage, on_request=["power:unsynced-names"])
    assert format_fault_coverage_lines(coverage, points)[-1] == "only if added to --faults: power:unsynced-names"
    assert "survives them: power:unsynced-names." in render_report(
        write_run_with_coverage(tmp_path / "run", coverage, points)
    )
    runs = [
        replace(make_result_with_tries(1, 1), coverage=coverage),
        make_result_with_tries(1, 1, kind="power:unsynced-names"),
    ]
    assert combine_run_coverage(runs[:1]).on_request == ["power:unsynced-names"]
    assert combine_run_coverage(runs).on_request == []


def test_search_is_not_complete_while_a_kind_of_file_was_never_damaged(tmp_path):
    coverage, points = make_first_run_coverage()
    kinds = [FaultKindSummary("rot:one", tries=1, total_tries=1, failures=0)]
    coverage = replace(coverage, kinds=kinds, damaged_files={"rot wal/*.wal": 1, "rot <snap>": 0})
    lines = format_fault_coverage_lines(coverage, [])
    assert lines[0].startswith("the search has not tried everything yet")
    assert "damage to kinds of file: 1 of 2 tried" in lines
    assert "rot &lt;snap&gt;" in render_report(write_run_with_coverage(tmp_path / "run", coverage, points))


def test_exhaustive_search_is_reported_as_complete():
    assert format_fault_coverage_lines(*make_long_search_coverage()) == [
        "the search has tried everything that it knows of (7 h 12 min under load in 800 runs)",
        "5,200 faults, 3,100 elections, 4,400 restarts",
        "crash points: 200 of 200 tried, half of them 13 times or more",
        "kinds of faults: 6 of 6 tried, half of them 800 times or more",
    ]


def test_failed_crash_point_is_listed_only_in_the_phase_in_which_it_failed():
    lines = format_fault_coverage_lines(*make_long_search_coverage(has_failed=True))
    assert lines[0].startswith("the search has not tried everything yet")
    assert lines[-2:] == [
        f"may have caused a violation: {HOSTILE_POINT} (catch-up), crash:kill",
        "never tried: 20 crash points",
    ]


def test_crash_points_do_not_hide_untried_faults_and_long_lists_are_abbreviated():
    coverage, points = make_long_search_coverage()
    kinds = [FaultKindSummary(f"kill:{number}", 0, int(number == 0), 0) for number in range(11)]
    kinds += [FaultKindSummary(family, 0, 0, 0) for family in ("pause", "clock", "slow", "disk")]
    lines = format_fault_coverage_lines(replace(coverage, kinds=kinds), points)
    assert lines[0].startswith("the search has only begun")
    assert lines[-1] == "never tried: pause, clock, slow, disk, 10 kinds of kill"
    lines = format_fault_coverage_lines(replace(coverage, ruled_out=list("abcdefghij")), points)
    assert lines[-1] == "ruled out: a, b, c, d, e, f and 4 more"


def test_search_without_any_options_is_not_reported_as_complete():
    assert format_fault_coverage_lines(SearchCoverage(SearchTotals(), SearchTotals(), []), [])[0].startswith(
        "the search has only begun"
    )


def test_show_prints_the_coverage_without_control_characters(tmp_path, capsys):
    show.print_saved_run_summary(
        ShowArgs(str(write_run_with_coverage(tmp_path / "run", *make_long_search_coverage(has_failed=True))))
    )
    printed = capsys.readouterr().out
    assert "coverage    the search has not tried everything yet" in printed
    assert "[link](x)\\x1b[31m" in printed


def test_report_omits_missing_coverage_and_loader_rejects_corrupt_coverage(tmp_path):
    folder = write_run_folder(tmp_path / "run", seconds=2.0, rate=20.0, concurrency=2)
    assert "Search coverage" not in render_report(folder)
    update_json_file(folder / "run.json", coverage={"kinds": 3})
    with pytest.raises(msgspec.DecodeError, match="coverage"):
        read_run(folder)


def test_pages_of_a_violation_in_a_search_offer_the_replay_command(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    folder = write_run_folder(tmp_path / "run", violation=True)
    assert " replay run" not in (write_counterexample(folder) / "explain.md").read_text()
    update_json_file(folder / "run.json", coverage=make_first_run_coverage()[0])
    counterexample_folder = write_counterexample(folder)
    for text in (
        render_report(folder),
        (counterexample_folder / "window.html").read_text(),
        (counterexample_folder / "explain.md").read_text(),
    ):
        assert " replay run" in text


def make_result_with_tries(run_tries, total_tries, *, kind="kill:all", ruled_out=()):
    """Returns a run that made `run_tries` tries of a fault kind and a crash point, out of `total_tries` so far."""
    coverage = SearchCoverage(
        this_run=SearchTotals(runs=1, seconds=0.5, restarts=run_tries),
        so_far=SearchTotals(runs=total_tries, seconds=total_tries * 0.5, restarts=total_tries),
        kinds=[FaultKindSummary(kind, run_tries, total_tries, 0)],
        ruled_out=list(ruled_out),
    )
    points = [PointSummary(NodePhase.LEADER, "sync db", run_tries, total_tries)]
    return replace(make_run_result(Plan(), "pass", []), coverage=coverage, crash_points=points)


@pytest.mark.parametrize(
    "totals, expected",
    [
        pytest.param((12, 15), 15, id="one after the other"),
        pytest.param((12, 13), 15, id="side by side, unaware of each other"),
        pytest.param((12, 40), 40, id="with runs of another command in between"),
    ],
)
def test_campaign_counts_each_try_once(totals, expected):
    combined = combine_run_coverage([make_result_with_tries(2, totals[0]), make_result_with_tries(3, totals[1])])
    (point,), (kind,) = combined.points, combined.kinds
    assert (point.total_tries, kind.total_tries, combined.so_far.restarts) == (expected,) * 3
    assert (point.recent_tries, kind.recent_tries, combined.recent.restarts) == (5, 5, 5)


def test_fault_type_that_one_run_of_a_campaign_allows_is_not_ruled_out():
    runs = [
        make_result_with_tries(1, 1, ruled_out=["pause", "members"]),
        make_result_with_tries(1, 1, kind="pause:leader"),
    ]
    assert combine_run_coverage(runs).ruled_out == ["members"]


def run_searching_campaign(folder, builds):
    """Runs a campaign of fake runs. The build `current` has had a long search, and each other build only one run."""

    def fake_run_plan(plan, *_):
        coverage, points = (
            make_long_search_coverage(has_failed=True) if plan.build == "current" else make_first_run_coverage()
        )
        return replace(make_run_result(plan, "pass", ["linearizable"]), coverage=coverage, crash_points=points)

    campaign = Campaign("night", (Matrix(seeds="1", builds=builds),))
    pool = InlinePool(partial(run_job, runner=fake_run_plan))
    return run_campaign(campaign, folder / "night.toml", folder / "results", SilentProgress(), pool=pool).folder


def test_campaign_shows_coverage_per_build_and_escapes_paths(tmp_path):
    folder = run_searching_campaign(tmp_path, ("current", "bug:vote-twice"))
    summary, page = (folder / "summary.md").read_text(), (folder / "index.html").read_text()
    assert "Coverage of current, 5 nodes, with earlier campaigns:\n\n- the search has not tried everything" in summary
    assert "Coverage of bug:vote-twice, 5 nodes, with earlier campaigns:\n\n- the search has only begun" in summary
    assert "create \\<img" in summary
    assert "\x1b" not in summary
    assert "Tried: 180 of 200 crash points" in page
    assert "Tried: 2 of 5 crash points" in page
    assert page.count("The search has found a violation.") == 1
    assert "<img" not in page


def test_banner_of_a_campaign_with_many_builds_has_one_coverage_line(tmp_path):
    folder = run_searching_campaign(tmp_path, ("current", "bug:vote-twice", "bug:no-dedup", "bug:quorum-half"))
    page = (folder / "index.html").read_text()
    assert page.count('class="coverage-line"') == 1
    assert "for 0 of 4 stores and builds, and has only begun for 3" in page


@pytest.mark.browser
@pytest.mark.thorough
@pytest.mark.parametrize("scheme, width", [("light", 1400), ("dark", 700)])
def test_coverage_picture_has_a_symbol_for_every_point_and_fits_the_page(browser, tmp_path, scheme, width):
    folder = write_run_with_coverage(tmp_path / "run", *make_long_search_coverage(has_failed=True))
    opened = BrowserPage(browser, write_report(folder), width=width, scheme=scheme)
    page = opened.page
    page.click("#search summary")
    opened.save_screenshots(f"search-coverage-{scheme}")
    symbols = page.locator("#search .tile-rows:not(.families) .tile").all_inner_texts()
    assert [symbols.count(symbol) for symbol in "✕✓?"] == [1, 179, 20]
    assert page.locator("#search .families .tile").count() == len(FAULT_KINDS)
    assert HOSTILE_POINT.replace("\x1b", r"\x1b") in page.locator("table.crash-points code").all_text_contents()
    assert "180 of 200 crash points" in page.inner_text("header")
    assert page.locator("#search img").count() == 0
    assert opened.measure_content_width() <= width
    assert opened.find_accessibility_violations() == []
    assert opened.console_messages == []
