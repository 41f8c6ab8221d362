"""Tests the report and the list of runs in headless Chromium, opened from a file and without a network."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from playwright.sync_api import Browser

from splitbrain.harness.reports.run_index import write_run_index_page
from splitbrain.harness.reports.run_report import write_counterexample, write_report
from splitbrain.harness.reports.stored_run import read_run_json
from splitbrain.harness.reports.tables import write_csv_and_parquet_tables
from tests.support.harness.browser_page import BrowserPage
from tests.support.harness.run_file_edits import update_json_file
from tests.support.harness.sample_run_folder import BROKEN_INVARIANT, write_broken_invariant_run, write_run_folder

pytestmark = [pytest.mark.browser, pytest.mark.slow]

COUNT_CANVAS_COLOURS_JS = """canvas => {
  const pixels = canvas.getContext("2d").getImageData(0, 0, canvas.width, canvas.height).data;
  const colours = new Set();
  for (let offset = 0; offset < pixels.length; offset += 4) {
    if (pixels[offset + 3]) colours.add(pixels[offset] << 16 | pixels[offset + 1] << 8 | pixels[offset + 2]);
  }
  return colours.size;
}"""


@pytest.fixture(scope="module")
def results(tmp_path_factory: pytest.TempPathFactory) -> Path:
    results_folder = tmp_path_factory.mktemp("results")
    for name, violation in (
        ("20261124T101500.000Z-local-current-7", False),
        ("20261124T101600.000Z-local-bug-7", True),
    ):
        folder = write_run_folder(results_folder / "runs" / name, violation=violation)
        write_csv_and_parquet_tables(folder)
        write_counterexample(folder)
        write_report(folder)
    write_run_index_page(results_folder)
    write_report(write_broken_invariant_run(results_folder / "others" / "broken"))
    return results_folder


def find_run_folder(results: Path, name_part: str) -> Path:
    return next(folder for folder in (results / "runs").iterdir() if name_part in folder.name)


def wait_for_url_update(opened: BrowserPage) -> None:
    """Waits for a browser timer that is longer than the timeline's own delay, and therefore fires after it."""
    opened.page.evaluate("new Promise((resolve) => setTimeout(resolve, 300))")


@pytest.mark.parametrize("scheme", ["light", pytest.param("dark", marks=pytest.mark.thorough)])
@pytest.mark.parametrize(
    "name_part, heading, width",
    [
        ("bug", "Violation", 700),
        ("current", "Pass", 1400),
        pytest.param("bug", "Violation", 1400, marks=pytest.mark.thorough),
        pytest.param("current", "Pass", 700, marks=pytest.mark.thorough),
    ],
)
def test_report_draws_every_canvas_without_errors_or_requests(
    browser: Browser, results: Path, name_part: str, heading: str, width: int, scheme: str
) -> None:
    path = find_run_folder(results, name_part) / "report.html"
    opened = BrowserPage(browser, path, width=width, scheme=scheme)
    opened.page.wait_for_selector("#chart-latency canvas")
    opened.save_screenshots(f"report-{heading.lower()}-{width}-{scheme}")
    assert heading in opened.page.inner_text(".banner")
    for canvas in (
        ".timeline canvas.lanes",
        ".timeline canvas.overview",
        "#chart-rate canvas",
        "#chart-latency canvas",
    ):
        assert opened.page.locator(canvas).evaluate(COUNT_CANVAS_COLOURS_JS) > 8, f"{canvas} is blank"
    assert opened.measure_content_width() <= width
    assert opened.console_messages == []
    assert [url for url in opened.requested_urls if not url.startswith(("file:", "data:", "blob:"))] == []


@pytest.mark.parametrize(
    "width, scheme",
    [
        (390, "light"),
        pytest.param(390, "dark", marks=pytest.mark.thorough),
        pytest.param(1280, "light", marks=pytest.mark.thorough),
        pytest.param(1280, "dark", marks=pytest.mark.thorough),
    ],
)
@pytest.mark.parametrize(
    "pattern",
    ["runs/*-bug-*/report.html", pytest.param("others/broken/report.html", marks=pytest.mark.thorough), "index.html"],
)
def test_pages_have_no_accessibility_violations(
    browser: Browser, results: Path, pattern: str, width: int, scheme: str
) -> None:
    (page,) = results.glob(pattern)
    assert BrowserPage(browser, page, width=width, scheme=scheme).find_accessibility_violations() == []


def test_url_fragment_restores_the_timeline_view(browser: Browser, results: Path) -> None:
    page = find_run_folder(results, "bug") / "report.html"
    opened = BrowserPage(browser, page)
    opened.page.locator("canvas.lanes").press("f")
    opened.page.locator("canvas.lanes").press("+")
    wait_for_url_update(opened)
    details, fragment = opened.page.inner_text(".selection-details"), opened.page.evaluate("location.hash")
    assert fragment.startswith("#time&")
    reopened = BrowserPage(browser, page, fragment=fragment)
    assert reopened.page.inner_text(".selection-details") == details != ""
    wait_for_url_update(reopened)
    assert reopened.page.evaluate("location.hash") == fragment
    reopened.page.evaluate("location.hash = '#time&from=0&to=5000000&key='")
    reopened.page.wait_for_function("document.querySelector('select[data-do=key]').value === '-1'")
    window = find_run_folder(results, "bug") / "counterexample" / "window.html"
    assert BrowserPage(browser, window, fragment=fragment).console_messages == []


@pytest.mark.parametrize(
    "fragment", ["#time&from=x&key=none&event=-7", pytest.param("#time&", marks=pytest.mark.thorough)]
)
def test_invalid_url_fragment_causes_no_error(browser: Browser, results: Path, fragment: str) -> None:
    page = find_run_folder(results, "bug") / "report.html"
    assert BrowserPage(browser, page, fragment=fragment).console_messages == []


def test_timeline_filters_by_node_and_client(browser: Browser, results: Path) -> None:
    page = find_run_folder(results, "current") / "report.html"
    opened = BrowserPage(browser, page)

    def list_details():
        """Steps back through the last operations that are shown."""
        for _ in range(6):
            opened.page.locator("canvas.lanes").press("p")
            yield opened.page.inner_text(".selection-details")

    assert len({re.search(r"client \d+", each)[0] for each in list_details()}) > 1
    opened.page.select_option("select[data-do=node]", label="n2")
    assert all(re.search(r"(from|to:) n2", each) for each in list_details())
    opened.page.select_option("select[data-do=node]", "")
    opened.page.select_option("select[data-do=client]", "client 1")
    assert all("client 1 as process" in each for each in list_details())
    opened.page.wait_for_function("location.hash.includes('client=')")
    reopened = BrowserPage(browser, page, fragment=opened.page.evaluate("location.hash"))
    assert reopened.page.input_value("select[data-do=client]") == "client 1"
    assert opened.console_messages == []


def test_url_fragment_restores_the_filters_of_the_run_list(browser: Browser, results: Path) -> None:
    opened = BrowserPage(browser, results / "index.html")
    opened.page.fill("#search", "quorum read")
    opened.page.select_option("select[data-filter=outcome]", "violation")
    run_count, fragment = opened.page.inner_text(".shown"), opened.page.evaluate("location.hash")
    assert "1 of 2" in run_count
    assert BrowserPage(browser, results / "index.html", fragment=fragment).page.inner_text(".shown") == run_count


def test_impossible_operation_is_visible_without_scrolling(browser: Browser, results: Path) -> None:
    opened = BrowserPage(browser, find_run_folder(results, "bug") / "report.html")
    impossible_row = opened.page.locator("#first-impossible")
    box = opened.page.locator(".picture .moment.wrong").first.bounding_box()
    assert box is not None
    assert box["y"] + box["height"] < 900
    assert "impossible: the state is 9002" in impossible_row.inner_text()
    assert opened.page.locator("button[data-do=first]").is_visible()


def test_keyboard_selects_operations_and_changes_the_view(browser: Browser, results: Path) -> None:
    opened = BrowserPage(browser, find_run_folder(results, "bug") / "report.html")
    lanes, details = opened.page.locator("canvas.lanes"), opened.page.locator(".selection-details")
    lanes.focus()
    before = lanes.screenshot()
    lanes.press("f")
    assert details.inner_text().startswith("The first impossible operation · read → 9001 (key r77)")
    lanes.press("n")
    assert details.inner_text().startswith("write 9001")
    lanes.press("Home")
    opened.wait_for_next_frame()
    assert lanes.screenshot() != before
    assert opened.console_messages == []


def test_violation_button_jumps_to_a_broken_invariant(browser: Browser, results: Path) -> None:
    opened = BrowserPage(browser, results / "others" / "broken" / "report.html")
    button, lanes, details = map(opened.page.locator, ("button[data-do=first]", "canvas.lanes", ".selection-details"))
    assert button.inner_text() == "Where it broke"
    assert "F: where it broke" in opened.page.inner_text(".hint")
    before = lanes.screenshot()
    opened.page.click("button[data-do=whole]")
    opened.wait_for_next_frame()
    assert lanes.screenshot() != before
    button.click()
    assert details.inner_text() == f"{BROKEN_INVARIANT} · broken at 8.5000 s"
    lanes.press("p")
    first = details.inner_text()
    lanes.press("p")
    assert "event" in first
    assert details.inner_text() not in {first, ""}
    opened.save_screenshots("report-broken")
    assert opened.console_messages == []


def test_passing_run_has_no_violation_button_or_key_hint(browser: Browser, results: Path) -> None:
    opened = BrowserPage(browser, find_run_folder(results, "current") / "report.html")
    assert not opened.page.locator("button[data-do=first]").is_visible()
    assert not opened.page.locator(".keys-first").is_visible()


def test_legend_lists_only_the_fault_types_of_the_run(browser: Browser, results: Path) -> None:
    legend = BrowserPage(browser, find_run_folder(results, "current") / "report.html").page.inner_text(".legend")
    assert "partition" in legend
    assert "pause" not in legend


def test_hovering_over_an_operation_shows_its_tooltip(browser: Browser, results: Path) -> None:
    opened = BrowserPage(browser, find_run_folder(results, "bug") / "counterexample" / "window.html", width=1000)
    lanes = opened.page.locator("canvas.lanes")
    box = lanes.bounding_box()
    assert box is not None
    # The impossible operation is in the last lane, and ends at about four fifths of the time axis.
    tips = set()
    for step in range(60):
        lanes.hover(position={"x": 112 + (box["width"] - 112) * (0.6 + step / 200), "y": box["height"] - 16})
        tip = opened.page.locator(".tip")
        if tip.is_visible():
            tips.add(tip.inner_text().split("\n")[0])
        if "The first impossible operation" in tips:
            break
    assert "The first impossible operation" in tips
    opened.save_screenshots("counterexample")
    assert opened.console_messages == []


@pytest.mark.thorough
def test_violation_button_restores_the_key_filter_after_showing_all_keys(browser: Browser, results: Path) -> None:
    opened = BrowserPage(browser, find_run_folder(results, "bug") / "report.html")
    height = "document.querySelector('canvas.lanes').clientHeight"
    height_with_one_key = opened.page.evaluate(height)
    opened.page.select_option("select[data-do=key]", "-1")
    opened.page.wait_for_function(f"{height} > {height_with_one_key}")
    opened.page.click("button[data-do=whole]")
    opened.page.click("button[data-do=first]")
    opened.page.wait_for_function(f"{height} == {height_with_one_key}")
    assert opened.page.input_value("select[data-do=key]") != "-1"


def test_copy_button_copies_the_command(browser: Browser, results: Path) -> None:
    opened = BrowserPage(browser, find_run_folder(results, "current") / "report.html")
    opened.page.click(".banner button.copy")
    opened.page.wait_for_function("document.querySelector('.banner button.copy').textContent === 'Copied'")
    # Reading the clipboard needs a permission. It is granted only now, because the button must work without one.
    opened.context.grant_permissions(["clipboard-read"])
    copied_text = opened.page.evaluate("navigator.clipboard.readText()")
    assert copied_text == "./splitbrain run --build current --seed 7"
    assert copied_text == opened.page.inner_text(".banner .command code")


def test_run_list_filters_by_search_words_and_dropdowns(browser: Browser, results: Path) -> None:
    opened = BrowserPage(browser, results / "index.html")
    opened.save_screenshots("index")
    visible_outcomes_js = (
        "[...document.querySelectorAll('.runs tbody tr')].filter(row => !row.hidden).map(row => row.dataset.outcome)"
    )
    assert opened.page.evaluate(visible_outcomes_js) == ["violation", "pass"]
    opened.page.fill("#search", "quorum read")
    assert opened.page.evaluate(visible_outcomes_js) == ["violation"]
    opened.page.fill("#search", "")
    opened.page.select_option("select[data-filter=outcome]", "pass")
    assert opened.page.evaluate(visible_outcomes_js) == ["pass"]
    assert "1 of 2 runs" in opened.page.inner_text(".shown")
    opened.page.select_option("select[data-filter=faults]", "kill")
    assert opened.page.evaluate(visible_outcomes_js) == ["pass"]
    opened.page.click(".runs tbody tr:not([hidden]) a")
    assert opened.page.inner_text("h1").strip() == "Pass"
    assert opened.console_messages == []


@pytest.mark.thorough
def test_long_fault_name_does_not_make_the_fault_table_overflow(browser: Browser, results: Path) -> None:
    page = BrowserPage(browser, find_run_folder(results, "bug") / "report.html", width=1300).page
    name = "kill after `truncate wal.log` (serving), then kill before `truncate wal.log` (restart)"
    page.locator(".faults td.name b").first.evaluate("(cell, name) => { cell.textContent = name; }", name)
    assert page.locator("#faults .scroll").first.evaluate("box => box.scrollWidth - box.clientWidth") == 0


def test_sequence_diagram_replaces_its_placeholder(browser: Browser, results: Path) -> None:
    path = find_run_folder(results, "bug") / "report.html"
    assert "The rows are being drawn." in path.read_text()
    page = BrowserPage(browser, path).page
    assert page.locator("#nodes .step").count() > 0
    assert "being drawn" not in page.inner_text("#nodes")


def test_link_to_the_other_findings_unfolds_them(browser: Browser, tmp_path: Path) -> None:
    folder = write_run_folder(tmp_path, violation=True)
    reasons = [*read_run_json(folder)["reasons"], "safety: exit: n2 found a bad page"]
    update_json_file(folder / "run.json", reasons=reasons)
    opened = BrowserPage(browser, write_report(folder), fragment="#findings")
    assert "n2 found a bad page" in opened.page.inner_text("#run")
