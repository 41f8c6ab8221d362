"""Tests the step-by-step visualiser in headless Chromium: navigation, playback, links to steps and escaping."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest
from playwright.sync_api import Browser

from splitbrain.harness.commands.declarations.lessons import LessonsArgs
from splitbrain.harness.commands.lessons import LESSONS, PAGE_NAME, write_raft_lessons_page
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.reports.animation.page import write_run_animation_page
from splitbrain.harness.reports.run_report import write_report
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.black_box_run import STALE_READ_AT_N1, isolation_of, write_black_box_run
from tests.support.harness.browser_page import BrowserPage
from tests.support.harness.run_file_edits import update_json_file
from tests.support.harness.sample_run_folder import BROKEN_INVARIANT, write_broken_invariant_run, write_run_folder
from tests.support.sampling import tiered_params

pytestmark = [pytest.mark.browser, pytest.mark.thorough]

HOSTILE_HTML = "</script><img src=x onerror=alert(1)>"
PLAYER_STATE_JS = "document.querySelector('#player').innerText + document.querySelector('#scene').outerHTML"


@pytest.fixture(scope="module")
def passing_run_page(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Returns the visualiser of a simulated run of the correct build, in which the leader was isolated."""
    out = tmp_path_factory.mktemp("passing_run_page")
    plan = Plan(cluster="sim", faults=("partition:isolate-leader",), seconds=12.0, rate=60.0, seed=3, out=str(out))
    return write_run_animation_page(Path(run_plan(plan, SilentProgress(), report=False).run))


@pytest.fixture(scope="module")
def lessons(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Returns the page that `splitbrain lessons` writes."""
    out = tmp_path_factory.mktemp("lessons")
    write_raft_lessons_page(LessonsArgs(str(out)))
    return out / PAGE_NAME


def read_inner_texts(opened: BrowserPage, selector: str) -> list[str]:
    return opened.page.locator(selector).all_inner_texts()


def has_no_errors_or_network_requests(opened: BrowserPage) -> bool:
    return (
        opened.console_messages == []
        and [url for url in opened.requested_urls if not url.startswith(("file:", "data:"))] == []
    )


@pytest.mark.parametrize("page, width", [("passing_run_page", 1280), ("passing_run_page", 390), ("lessons", 1280)])
def test_stepping_back_shows_the_same_states_as_stepping_forward(
    browser: Browser, page: str, width: int, request: pytest.FixtureRequest
) -> None:
    opened = BrowserPage(browser, request.getfixturevalue(page), width=width)
    chapters = read_inner_texts(opened, "#chapters button")
    assert {"Where it broke"}.isdisjoint(chapters)
    assert len(chapters) >= 3
    for number in range(len(chapters)):
        opened.page.locator("#chapters button").nth(number).click()
        steps = opened.page.locator("#diagram button").count()
        forward = []
        for _ in range(steps):
            forward.append(opened.page.evaluate(PLAYER_STATE_JS))
            opened.page.click("[data-do=next]")
        assert len(set(forward)) == steps, "two steps look alike"
        back = []
        for _ in range(steps):
            back.append(opened.page.evaluate(PLAYER_STATE_JS))
            opened.page.keyboard.press("ArrowLeft")
        assert back[::-1] == forward
    assert opened.measure_content_width() <= width
    opened.save_screenshots(f"visualiser-{page}-{width}")
    assert opened.find_accessibility_violations() == []
    assert has_no_errors_or_network_requests(opened)


def test_url_fragment_restores_the_chapter_and_step(browser: Browser, passing_run_page: Path) -> None:
    opened = BrowserPage(browser, passing_run_page)
    opened.page.locator("#chapters button").nth(1).click()
    opened.page.locator("#diagram button").nth(2).click()
    player_state, fragment = opened.page.evaluate(PLAYER_STATE_JS), opened.page.evaluate("location.hash")
    assert fragment == "#chapter=2&step=3"
    reopened = BrowserPage(browser, passing_run_page, fragment=fragment)
    assert reopened.page.evaluate(PLAYER_STATE_JS) == player_state
    opened.page.evaluate("location.hash = '#chapter=1&step=2'")
    opened.page.wait_for_function("document.querySelector('#count').innerText.startsWith('step 2 of ')")


@pytest.mark.parametrize(
    "fragment", tiered_params(["#chapter=99&step=-4", "#chapter=x&step=y", "#nonsense"], gate=["#chapter=99&step=-4"])
)
def test_invalid_url_fragment_shows_the_first_step(browser: Browser, passing_run_page: Path, fragment: str) -> None:
    opened = BrowserPage(browser, passing_run_page, fragment=fragment)
    assert opened.page.inner_text("#count").startswith("step 1 of ")
    assert has_no_errors_or_network_requests(opened)


def test_playback_stops_at_the_end_of_a_chapter(browser: Browser, passing_run_page: Path) -> None:
    opened = BrowserPage(browser, passing_run_page)
    steps = opened.page.locator("#diagram button").count()
    opened.page.locator("#diagram button").nth(steps - 2).click()
    opened.page.select_option("#speed", "3")
    opened.page.click("[data-do=play]")
    opened.page.wait_for_function(f"document.querySelector('#position').value === '{steps - 1}'")
    opened.page.wait_for_function("document.querySelector('[data-do=play]').textContent === 'Play'")


def test_lessons_start_automatically_and_continue_with_the_next_chapter(
    browser: Browser, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("splitbrain.harness.commands.lessons.LESSONS", (LESSONS[0], LESSONS[-1]))
    write_raft_lessons_page(LessonsArgs(str(tmp_path)))
    opened = BrowserPage(browser, tmp_path / PAGE_NAME)
    assert opened.page.inner_text("[data-do=play]") == "Pause"
    opened.page.select_option("#speed", "3")
    opened.page.locator("#diagram button").last.click()
    opened.page.click("[data-do=back]")
    opened.page.click("[data-do=play]")
    opened.page.wait_for_function("location.hash.startsWith('#chapter=2&')")
    assert has_no_errors_or_network_requests(opened)


def test_violation_opens_at_the_step_that_broke_the_rule(browser: Browser, tmp_path: Path) -> None:
    opened = BrowserPage(browser, write_run_animation_page(write_broken_invariant_run(tmp_path / "broken")))
    assert opened.page.inner_text("#chapters button[aria-current=true]") == "Where it broke"
    assert BROKEN_INVARIANT.partition(": ")[2] in opened.page.inner_text("#step-text")
    assert "The broken rule:" in opened.page.inner_text(".banner")
    opened.save_screenshots("visualiser-broken")
    assert has_no_errors_or_network_requests(opened)


@pytest.mark.parametrize("width", [1280, 390])
def test_black_box_store_shows_leaders_partitions_and_log_lines(browser: Browser, tmp_path: Path, width: int) -> None:
    logs = {"n1": [(2.6, f"lost n2 {HOSTILE_HTML}")], "n2": [(3.15, "applied x = 2 " + "y" * 500)]}
    partition = ("partition", "isolate-leader", isolation_of("n1"), 2.0, 4.0)
    folder = write_black_box_run(
        tmp_path / "run", STALE_READ_AT_N1, faults=[partition], leaders=[(0, "n1"), (2.5, "n2")], logs=logs
    )
    opened = BrowserPage(browser, write_run_animation_page(folder), width=width)
    assert opened.page.inner_text("#step-text").startswith("This response is impossible")
    assert read_inner_texts(opened, ".actor .node-heading span") == [
        "deposed leader, cut off from n2 n3",
        "leader, cut off from n1",
        "cut off from n1",
    ]
    assert read_inner_texts(opened, ".actor .log-line")[0] == f"lost n2 {HOSTILE_HTML}"
    assert "term" not in opened.page.inner_text("main")
    assert opened.page.locator("img").count() == 0
    assert opened.measure_content_width() <= width
    opened.save_screenshots(f"visualiser-black-box-{width}")
    assert opened.find_accessibility_violations() == []
    assert has_no_errors_or_network_requests(opened)
    report = BrowserPage(browser, write_report(folder), width=width, fragment="#nodes")
    assert report.measure_content_width() <= width
    report.page.locator(".diagram .broken").click()
    report.page.wait_for_selector("#step-text:not(:empty)")
    assert report.page.inner_text("#step-text").startswith("This response is impossible")
    assert has_no_errors_or_network_requests(report)


def test_html_in_reasons_and_values_is_escaped(browser: Browser, tmp_path: Path) -> None:
    folder = write_run_folder(tmp_path / "run", violation=True)
    update_json_file(folder / "run.json", reasons=[HOSTILE_HTML], explanation=HOSTILE_HTML, findings=[])
    history = folder / "history.jsonl"
    history.write_text(history.read_text().replace("9001", msgspec.json.encode(HOSTILE_HTML).decode()))
    opened = BrowserPage(browser, write_run_animation_page(folder))
    assert HOSTILE_HTML in opened.page.inner_text(".banner")
    assert opened.page.locator("img").count() == 0
    assert has_no_errors_or_network_requests(opened)
