"""The pages in headless Chromium, from a file and without a network; screenshots stay in tests/artefacts/."""

from __future__ import annotations

from pathlib import Path

import pytest
from playwright.sync_api import Browser

from splitbrain.harness.reports.run_index import write_index
from splitbrain.harness.reports.run_report import write_counterexample, write_report
from splitbrain.harness.reports.tables import write_tables
from tests.support.harness.browser_page import BrowserPage
from tests.support.harness.sample_run_folder import BROKEN_INVARIANT, write_broken_invariant_run, write_run_folder

pytestmark = [pytest.mark.browser, pytest.mark.slow]

COLOURS_ON = """canvas => {
  const data = canvas.getContext("2d").getImageData(0, 0, canvas.width, canvas.height).data, seen = new Set();
  for (let place = 0; place < data.length; place += 4) if (data[place + 3]) seen.add(data[place] << 16 | data[place + 1] << 8 | data[place + 2]);
  return seen.size;
}"""
WIDTHS = (1400, 700)


@pytest.fixture(scope="module")
def results(tmp_path_factory: pytest.TempPathFactory) -> Path:
    place = tmp_path_factory.mktemp("results")
    for name, violation in (
        ("20261124T101500.000Z-local-current-7", False),
        ("20261124T101600.000Z-local-bug-7", True),
    ):
        folder = write_run_folder(place / "runs" / name, violation=violation)
        write_tables(folder)
        write_counterexample(folder)
        write_report(folder)
    write_index(place)
    write_report(write_broken_invariant_run(place / "others" / "broken"))
    return place


def run_in(results: Path, part: str) -> Path:
    return next(folder for folder in (results / "runs").iterdir() if part in folder.name)


@pytest.mark.parametrize("scheme", ["light", pytest.param("dark", marks=pytest.mark.thorough)])
@pytest.mark.parametrize("width", WIDTHS)
@pytest.mark.parametrize("part, words", [("bug", "Violation"), ("current", "Pass")])
def test_a_report_opens_from_its_file_and_draws_everything(
    browser: Browser, results: Path, part: str, words: str, width: int, scheme: str
) -> None:
    """The report opens in headless Chromium; a screenshot is kept."""
    path = run_in(results, part) / "report.html"
    opened = BrowserPage(browser, path, width=width, scheme=scheme)
    opened.page.wait_for_selector("#chart-latency canvas")
    opened.picture(f"report-{words.lower()}-{width}-{scheme}")
    assert opened.page.inner_text("h1").strip() == words
    for canvas in (
        ".timeline canvas.lanes",
        ".timeline canvas.overview",
        "#chart-rate canvas",
        "#chart-latency canvas",
    ):
        assert opened.page.locator(canvas).evaluate(COLOURS_ON) > 8, f"{canvas} is blank"
    assert opened.page.evaluate("document.documentElement.scrollWidth") <= width
    assert opened.complaints == []
    assert [url for url in opened.asked if not url.startswith(("file:", "data:", "blob:"))] == []


@pytest.mark.parametrize("scheme", ["light", "dark"])
@pytest.mark.parametrize("width", [1280, 390])
def test_everybody_can_read_the_pages(browser: Browser, results: Path, width: int, scheme: str) -> None:
    pages = [
        run_in(results, "bug") / "report.html",
        results / "others" / "broken" / "report.html",
        results / "index.html",
    ]
    assert [BrowserPage(browser, page, width=width, scheme=scheme).hurdles() for page in pages] == [[], [], []]


def test_the_address_leads_to_the_same_place_of_the_timeline(browser: Browser, results: Path) -> None:
    page = run_in(results, "bug") / "report.html"
    opened = BrowserPage(browser, page)
    opened.page.locator("canvas.lanes").press("f")
    opened.page.locator("canvas.lanes").press("+")
    opened.page.wait_for_function("location.hash.startsWith('#time&')")
    opened.page.wait_for_timeout(300)  # the address follows the last move
    told, address = opened.page.inner_text(".told"), opened.page.evaluate("location.hash")
    again = BrowserPage(browser, page, place=address)
    assert again.page.inner_text(".told") == told != ""
    again.page.wait_for_timeout(300)
    assert again.page.evaluate("location.hash") == address
    again.page.evaluate("location.hash = '#time&from=0&to=5000000&key='")
    again.page.wait_for_function("document.querySelector('select[data-do=key]').value === '-1'")
    window = run_in(results, "bug") / "counterexample" / "window.html"
    assert BrowserPage(browser, window, place=address).complaints == []
    for nowhere in ("#time&from=x&key=none&event=-7", "#time&"):
        assert BrowserPage(browser, page, place=nowhere).complaints == []


def test_the_address_keeps_what_the_list_was_asked_for(browser: Browser, results: Path) -> None:
    opened = BrowserPage(browser, results / "index.html")
    opened.page.fill("#search", "quorum read")
    opened.page.select_option("select[data-filter=outcome]", "violation")
    shown, address = opened.page.inner_text(".shown"), opened.page.evaluate("location.hash")
    assert "1 of 2" in shown
    assert BrowserPage(browser, results / "index.html", place=address).page.inner_text(".shown") == shown


def test_the_first_impossible_operation_is_in_sight_at_once(browser: Browser, results: Path) -> None:
    opened = BrowserPage(browser, run_in(results, "bug") / "report.html")
    anchor = opened.page.locator("#first-impossible")
    box = anchor.bounding_box()
    assert box is not None
    assert box["y"] + box["height"] < 900
    assert "impossible: the state is 9002" in anchor.inner_text()
    assert opened.page.locator("button[data-do=first]").is_visible()


def test_the_timeline_is_driven_by_keys_and_tells_what_was_chosen(browser: Browser, results: Path) -> None:
    opened = BrowserPage(browser, run_in(results, "bug") / "report.html")
    lanes, told = opened.page.locator("canvas.lanes"), opened.page.locator(".told")
    lanes.focus()
    before = lanes.screenshot()
    lanes.press("f")
    assert told.inner_text().startswith("The first impossible operation · read → 9001 (key r77)")
    lanes.press("n")
    assert told.inner_text().startswith("write 9001")
    lanes.press("Home")
    opened.page.wait_for_timeout(100)  # one frame: there is no event that says a canvas was drawn
    assert lanes.screenshot() != before
    assert opened.complaints == []


def test_where_an_invariant_broke_the_button_jumps_to_that_moment_and_tells_it(browser: Browser, results: Path) -> None:
    opened = BrowserPage(browser, results / "others" / "broken" / "report.html")
    button, lanes, told = (opened.page.locator(what) for what in ("button[data-do=first]", "canvas.lanes", ".told"))
    assert button.inner_text() == "Where it broke"
    assert "F: where it broke" in opened.page.inner_text(".hint")
    before = lanes.screenshot()
    opened.page.click("button[data-do=whole]")
    opened.page.wait_for_timeout(100)  # one frame: there is no event that says a canvas was drawn
    assert lanes.screenshot() != before
    button.click()
    assert told.inner_text() == f"{BROKEN_INVARIANT} · broken at 8.5000 s"
    lanes.press("p")
    first = told.inner_text()
    lanes.press("p")
    assert "event" in first
    assert told.inner_text() not in {first, ""}
    opened.picture("report-broken")
    assert opened.complaints == []


def test_where_nothing_broke_there_is_no_button_and_no_key_for_it(browser: Browser, results: Path) -> None:
    opened = BrowserPage(browser, run_in(results, "current") / "report.html")
    assert not opened.page.locator("button[data-do=first]").is_visible()
    assert not opened.page.locator(".keys-first").is_visible()


def test_the_legend_names_only_the_faults_that_there_were(browser: Browser, results: Path) -> None:
    legend = BrowserPage(browser, run_in(results, "current") / "report.html").page.inner_text(".legend")
    assert "partition" in legend
    assert "pause" not in legend


def test_pointing_at_an_operation_shows_its_details(browser: Browser, results: Path) -> None:
    opened = BrowserPage(browser, run_in(results, "bug") / "counterexample" / "window.html", width=1000)
    lanes = opened.page.locator("canvas.lanes")
    box = lanes.bounding_box()
    assert box is not None
    # The counterexample's last lane is that of the impossible operation, which ends four fifths along the axis.
    tips = set()
    for step in range(60):
        lanes.hover(position={"x": 112 + (box["width"] - 112) * (0.6 + step / 200), "y": box["height"] - 16})
        tip = opened.page.locator(".tip")
        if tip.is_visible():
            tips.add(tip.inner_text().split("\n")[0])
    assert "The first impossible operation" in tips
    opened.picture("counterexample")
    assert opened.complaints == []


def test_a_key_can_be_chosen_and_the_whole_run_be_seen(browser: Browser, results: Path) -> None:
    opened = BrowserPage(browser, run_in(results, "bug") / "report.html")
    height = "document.querySelector('canvas.lanes').clientHeight"
    few = opened.page.evaluate(height)
    opened.page.select_option("select[data-do=key]", "-1")
    opened.page.wait_for_function(f"{height} > {few}")
    opened.page.click("button[data-do=whole]")
    opened.page.click("button[data-do=first]")
    opened.page.wait_for_function(f"{height} == {few}")
    assert opened.page.input_value("select[data-do=key]") != "-1"


def test_the_command_can_be_copied(browser: Browser, results: Path) -> None:
    opened = BrowserPage(browser, run_in(results, "current") / "report.html")
    opened.page.click(".banner button.copy")
    opened.page.wait_for_function("document.querySelector('.banner button.copy').textContent === 'Copied'")


def test_the_list_of_runs_filters(browser: Browser, results: Path) -> None:
    opened = BrowserPage(browser, results / "index.html")
    opened.picture("index")
    shown = (
        "[...document.querySelectorAll('.runs tbody tr')].filter(row => !row.hidden).map(row => row.dataset.outcome)"
    )
    assert opened.page.evaluate(shown) == ["violation", "pass"]
    opened.page.fill("#search", "quorum read")
    assert opened.page.evaluate(shown) == ["violation"]
    opened.page.fill("#search", "")
    opened.page.select_option("select[data-filter=outcome]", "pass")
    assert opened.page.evaluate(shown) == ["pass"]
    assert "1 of 2 runs" in opened.page.inner_text(".shown")
    opened.page.select_option("select[data-filter=faults]", "kill")
    assert opened.page.evaluate(shown) == ["pass"]
    opened.page.click(".runs tbody tr:not([hidden]) a")
    assert opened.page.inner_text("h1").strip() == "Pass"
    assert opened.complaints == []


def test_a_long_fault_name_leaves_all_columns_in_view(browser: Browser, results: Path) -> None:
    page = BrowserPage(browser, run_in(results, "bug") / "report.html", width=1300).page
    name = "kill after `truncate wal.log` (serving), then kill before `truncate wal.log` (restart)"
    page.locator(".faults td.name b").first.evaluate("(cell, name) => { cell.textContent = name; }", name)
    assert page.locator("#faults .scroll").first.evaluate("box => box.scrollWidth - box.clientWidth") == 0


def test_a_placeholder_stands_for_the_rows_of_the_nodes_until_they_are_drawn(browser: Browser, results: Path) -> None:
    path = run_in(results, "bug") / "report.html"
    assert "The rows are being drawn." in path.read_text()
    page = BrowserPage(browser, path).page
    assert page.locator("#nodes .step").count() > 0
    assert "being drawn" not in page.inner_text("#nodes")
