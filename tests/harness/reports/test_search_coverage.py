"""The terminal, the report and the campaign's files say what a search has covered."""

import json
from functools import partial

import msgspec
import pytest
from msgspec.structs import replace

from splitbrain.harness.campaigns.campaign import run_campaign
from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.campaigns.coverage import combine_run_coverage
from splitbrain.harness.campaigns.jobs import run_job
from splitbrain.harness.commands import show
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.disk.crash_coverage import NodePhase, PointSummary
from splitbrain.harness.reports.coverage_text import coverage_lines
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.run_report import render_report, write_counterexample, write_report
from splitbrain.harness.runner.run_result import make_run_result
from splitbrain.harness.search.coverage import FaultKindSummary, SearchCoverage
from splitbrain.harness.search.memory import SearchTotals
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.browser_page import BrowserPage
from tests.support.harness.inline_pool import InlinePool
from tests.support.harness.sample_run_folder import write_run_folder
from tests.support.harness.search_coverage_samples import (
    HOSTILE_POINT,
    KINDS,
    after_a_night,
    after_first_run,
    write_searched_run,
)


def test_a_first_run_says_that_the_search_has_only_begun_and_names_the_gaps():
    assert coverage_lines(*after_first_run()) == [
        "the search has only begun (30 s under load in 1 run)",
        "4 faults, 2 elections, 3 restarts",
        "crash points: 2 of 5 tried",
        "kinds of faults: 2 of 6 tried",
        "never tried: 3 crash points, pause, clock, crash:power, kill:all",
        "ruled out: members",
    ]


def test_kinds_that_run_only_on_request_are_named(tmp_path):
    coverage, points = after_first_run()
    coverage = replace(coverage, on_request=["power:unsynced-names"])
    assert coverage_lines(coverage, points)[-1] == "only if added to --faults: power:unsynced-names"
    assert "survives them: power:unsynced-names." in render_report(
        write_searched_run(tmp_path / "run", coverage, points)
    )
    runs = [replace(run_with(1, 1), coverage=coverage), run_with(1, 1, kind="power:unsynced-names")]
    assert combine_run_coverage(runs[:1]).on_request == ["power:unsynced-names"]
    assert combine_run_coverage(runs).on_request == []


def test_a_night_reads_differently():
    assert coverage_lines(*after_a_night()) == [
        "the search has tried everything that it knows of (7 h 12 min under load in 800 runs)",
        "5,200 faults, 3,100 elections, 4,400 restarts",
        "crash points: 200 of 200 tried, half of them 13 times or more",
        "kinds of faults: 6 of 6 tried, half of them 800 times or more",
    ]


def test_a_failed_point_is_named_only_in_the_phase_in_which_it_failed():
    lines = coverage_lines(*after_a_night(has_failed=True))
    assert lines[0].startswith("the search has not tried everything yet")
    assert lines[-2:] == [
        f"last fault before a violation: {HOSTILE_POINT} (catch-up), crash:kill",
        "never tried: 20 crash points",
    ]


def test_many_crash_points_do_not_make_up_for_untried_faults_and_long_lists_are_cut():
    coverage, points = after_a_night()
    kinds = [FaultKindSummary(f"kill:{number}", 0, int(number == 0), 0) for number in range(11)]
    kinds += [FaultKindSummary(family, 0, 0, 0) for family in ("pause", "clock", "slow", "disk")]
    lines = coverage_lines(replace(coverage, kinds=kinds), points)
    assert lines[0].startswith("the search has only begun")
    assert lines[-1] == "never tried: pause, clock, slow, disk, 10 kinds of kill"
    lines = coverage_lines(replace(coverage, ruled_out=list("abcdefghij")), points)
    assert lines[-1] == "ruled out: a, b, c, d, e, f and 4 more"


def test_a_search_with_nothing_to_choose_from_is_not_called_complete():
    assert coverage_lines(SearchCoverage(SearchTotals(), SearchTotals(), []), [])[0].startswith(
        "the search has only begun"
    )


def test_show_prints_the_coverage_without_control_characters(tmp_path, capsys):
    show.command(str(write_searched_run(tmp_path / "run", *after_a_night(has_failed=True))))
    printed = capsys.readouterr().out
    assert "coverage    the search has not tried everything yet" in printed
    assert "[link](x)\\x1b[31m" in printed


def test_a_run_without_a_search_has_no_such_section_and_damaged_coverage_is_refused(tmp_path):
    folder = write_run_folder(tmp_path / "run", seconds=2.0, rate=20.0, concurrency=2)
    assert "Search coverage" not in render_report(folder)
    facts = json.loads((folder / "run.json").read_bytes())
    (folder / "run.json").write_text(json.dumps({**facts, "coverage": {"kinds": 3}}))
    with pytest.raises(msgspec.DecodeError, match="coverage"):
        read_run(folder)


def test_the_pages_of_a_violation_in_a_search_offer_its_replay(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    folder = write_run_folder(tmp_path / "run", violation=True)
    assert " replay run" not in render_report(folder)
    facts = json.loads((folder / "run.json").read_bytes())
    (folder / "run.json").write_bytes(msgspec.json.encode({**facts, "coverage": after_first_run()[0]}))
    place = write_counterexample(folder)
    for text in (render_report(folder), (place / "window.html").read_text(), (place / "explain.md").read_text()):
        assert " replay run" in text


def run_with(own, total, *, kind="kill:all", ruled_out=()):
    """Returns a run that made `own` tries of one kind and one point, and then knew of `total`."""
    coverage = SearchCoverage(
        this_run=SearchTotals(runs=1, seconds=0.5, restarts=own),
        so_far=SearchTotals(runs=total, seconds=total * 0.5, restarts=total),
        kinds=[FaultKindSummary(kind, own, total, 0)],
        ruled_out=list(ruled_out),
    )
    points = [PointSummary(NodePhase.LEADER, "sync db", own, total)]
    return replace(make_run_result(Plan(), "pass", []), coverage=coverage, crash_points=points)


@pytest.mark.parametrize(
    "totals, expected",
    [
        pytest.param((12, 15), 15, id="one after the other"),
        pytest.param((12, 13), 15, id="side by side, unaware of each other"),
        pytest.param((12, 40), 40, id="with runs of another command in between"),
    ],
)
def test_a_campaign_counts_each_try_once(totals, expected):
    combined = combine_run_coverage([run_with(2, totals[0]), run_with(3, totals[1])])
    (point,), (kind,) = combined.points, combined.kinds
    assert (point.total_tries, kind.total_tries, combined.so_far.restarts) == (expected,) * 3
    assert (point.recent_tries, kind.recent_tries, combined.recent.restarts) == (5, 5, 5)


def test_a_family_that_one_cell_of_a_campaign_allows_is_not_ruled_out():
    runs = [run_with(1, 1, ruled_out=["pause", "members"]), run_with(1, 1, kind="pause:leader")]
    assert combine_run_coverage(runs).ruled_out == ["members"]


def run_searching_campaign(folder, builds):
    """Runs a campaign of made-up runs, in which the build `current` has had a night and the others a first run."""

    def runner(plan, *_):
        coverage, points = after_a_night(has_failed=True) if plan.build == "current" else after_first_run()
        return replace(make_run_result(plan, "pass", ["linearizable"]), coverage=coverage, crash_points=points)

    campaign = Campaign("night", (Matrix(seeds="1", builds=builds),))
    crew = InlinePool(partial(run_job, runner=runner))
    return run_campaign(campaign, folder / "night.toml", folder / "results", SilentProgress(), pool=crew).folder


def test_a_campaign_shows_each_build_apart_and_keeps_paths_as_text(tmp_path):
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


def test_the_banner_of_a_campaign_with_many_builds_has_one_line(tmp_path):
    folder = run_searching_campaign(tmp_path, ("current", "bug:vote-twice", "bug:no-dedup", "bug:quorum-half"))
    page = (folder / "index.html").read_text()
    assert page.count('class="coverage-line"') == 1
    assert "for 0 of 4 stores and builds, and has only begun for 3" in page


@pytest.mark.browser
@pytest.mark.slow
@pytest.mark.parametrize("scheme, width", [("light", 1400), pytest.param("dark", 700, marks=pytest.mark.thorough)])
def test_the_picture_shows_every_point_by_a_symbol_and_fits_the_page(browser, tmp_path, scheme, width):
    folder = write_searched_run(tmp_path / "run", *after_a_night(has_failed=True))
    opened = BrowserPage(browser, write_report(folder), width=width, scheme=scheme)
    page = opened.page
    page.click("#search summary")
    opened.picture(f"search-coverage-{scheme}")
    symbols = page.locator("#search .tile-rows:not(.families) .tile").all_inner_texts()
    assert [symbols.count(symbol) for symbol in "✕✓?"] == [1, 179, 20]
    assert page.locator("#search .families .tile").count() == len(KINDS)
    assert HOSTILE_POINT in page.locator("table.crash-points code").all_text_contents()
    assert "180 of 200 crash points" in page.inner_text("header")
    assert page.locator("#search img").count() == 0
    assert page.evaluate("document.documentElement.scrollWidth") <= width
    assert opened.hurdles() == []
    assert opened.complaints == []
