"""The page that plays a run, in headless Chromium: every step looks the same from both sides, and the address says where one is."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest
from playwright.sync_api import Browser
from test_causes import STALE

from splitbrain.harness.commands.lessons import PAGE_NAME, command
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.reports.run_report import write_report
from splitbrain.harness.reports.visualiser import write_visualiser
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.black_box_run import isolation_of, write_black_box_run
from tests.support.harness.browser_page import BrowserPage
from tests.support.harness.sample_run_folder import BROKEN_INVARIANT, write_broken_invariant_run, write_run_folder

pytestmark = [pytest.mark.browser, pytest.mark.slow]

HOSTILE = "</script><img src=x onerror=alert(1)>"
SHOWN = "document.querySelector('#player').innerText + document.querySelector('#scene').outerHTML"


@pytest.fixture(scope="module")
def played(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The page of a run of the right node, whose leader was cut off."""
    out = tmp_path_factory.mktemp("played")
    plan = Plan(cluster="sim", faults=("partition:isolate-leader",), seconds=12.0, rate=60.0, seed=3, out=str(out))
    return write_visualiser(Path(run_plan(plan, SilentProgress()).run))


@pytest.fixture(scope="module")
def lessons(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The page of `splitbrain lessons`."""
    out = tmp_path_factory.mktemp("lessons")
    command(str(out))
    return out / PAGE_NAME


def texts(opened: BrowserPage, selector: str) -> list[str]:
    return opened.page.locator(selector).all_inner_texts()


def clean(opened: BrowserPage) -> bool:
    return opened.complaints == [] and [url for url in opened.asked if not url.startswith(("file:", "data:"))] == []


@pytest.mark.parametrize("page, width", [("played", 1280), ("played", 390), ("lessons", 1280)])
@pytest.mark.thorough
def test_stepping_back_shows_what_was_there_before(
    browser: Browser, page: str, width: int, request: pytest.FixtureRequest
) -> None:
    opened = BrowserPage(browser, request.getfixturevalue(page), width=width)
    chapters = texts(opened, "#chapters button")
    assert {"Where it broke"}.isdisjoint(chapters)
    assert len(chapters) >= 3
    for number in range(len(chapters)):
        opened.page.locator("#chapters button").nth(number).click()
        steps = opened.page.locator("#diagram button").count()
        forward = []
        for _ in range(steps):
            forward.append(opened.page.evaluate(SHOWN))
            opened.page.click("[data-do=on]")
        assert len(set(forward)) == steps, "two steps look alike"
        back = []
        for _ in range(steps):
            back.append(opened.page.evaluate(SHOWN))
            opened.page.keyboard.press("ArrowLeft")
        assert back[::-1] == forward
    assert opened.page.evaluate("document.documentElement.scrollWidth") <= width
    opened.picture(f"visualiser-{page}-{width}")
    assert opened.hurdles() == []
    assert clean(opened)


def test_the_address_leads_to_the_same_step(browser: Browser, played: Path) -> None:
    opened = BrowserPage(browser, played)
    opened.page.locator("#chapters button").nth(1).click()
    opened.page.locator("#diagram button").nth(2).click()
    shown, address = opened.page.evaluate(SHOWN), opened.page.evaluate("location.hash")
    assert address == "#chapter=2&step=3"
    again = BrowserPage(browser, played, place=address)
    assert again.page.evaluate(SHOWN) == shown
    opened.page.evaluate("location.hash = '#chapter=1&step=2'")
    opened.page.wait_for_function("document.querySelector('#count').innerText.startsWith('step 2 of ')")


@pytest.mark.parametrize("address", ["#chapter=99&step=-4", "#chapter=x&step=y", "#nonsense"])
def test_an_address_that_leads_nowhere_shows_a_step_all_the_same(browser: Browser, played: Path, address: str) -> None:
    opened = BrowserPage(browser, played, place=address)
    assert opened.page.inner_text("#count").startswith("step 1 of ")
    assert clean(opened)


def test_it_plays_by_itself_until_the_chapter_ends(browser: Browser, played: Path) -> None:
    opened = BrowserPage(browser, played)
    steps = opened.page.locator("#diagram button").count()
    opened.page.locator("#diagram button").nth(steps - 2).click()
    opened.page.select_option("#speed", "3")
    opened.page.click("[data-do=play]")
    opened.page.wait_for_function(f"document.querySelector('#place').value === '{steps - 1}'")
    opened.page.wait_for_function("document.querySelector('[data-do=play]').textContent === 'Play'")


def test_lessons_begin_by_themselves_and_go_on_to_the_next_one(browser: Browser, lessons: Path) -> None:
    opened = BrowserPage(browser, lessons)
    assert opened.page.inner_text("[data-do=play]") == "Pause"
    opened.page.select_option("#speed", "3")
    opened.page.locator("#diagram button").last.click()
    opened.page.click("[data-do=back]")
    opened.page.click("[data-do=play]")
    opened.page.wait_for_function("location.hash.startsWith('#chapter=2&')")
    assert clean(opened)


def test_a_violation_opens_at_the_step_that_broke_the_rule(browser: Browser, tmp_path: Path) -> None:
    opened = BrowserPage(browser, write_visualiser(write_broken_invariant_run(tmp_path / "broken")))
    assert opened.page.inner_text("#chapters button[aria-current=true]") == "Where it broke"
    assert BROKEN_INVARIANT.partition(": ")[2] in opened.page.inner_text("#says")
    assert "The broken rule:" in opened.page.inner_text(".banner")
    opened.picture("visualiser-broken")
    assert clean(opened)


@pytest.mark.parametrize("width", [1280, 390])
def test_any_store_shows_who_led_who_was_cut_off_and_what_nodes_logged(
    browser: Browser, tmp_path: Path, width: int
) -> None:
    logs = {"n1": [(2.6, f"lost n2 {HOSTILE}")], "n2": [(3.15, "applied x = 2 " + "y" * 500)]}
    cut = ("partition", "isolate-leader", isolation_of("n1"), 2.0, 4.0)
    folder = write_black_box_run(tmp_path / "run", STALE, faults=[cut], leaders=[(0, "n1"), (2.5, "n2")], logs=logs)
    opened = BrowserPage(browser, write_visualiser(folder), width=width)
    assert opened.page.inner_text("#says").startswith("This answer is impossible")
    assert texts(opened, ".actor .who span") == [
        "deposed leader, cut off from n2 n3",
        "leader, cut off from n1",
        "cut off from n1",
    ]
    assert texts(opened, ".actor .wrote")[0] == f"lost n2 {HOSTILE}"
    assert "term" not in opened.page.inner_text("main")
    assert opened.page.locator("img").count() == 0
    assert opened.page.evaluate("document.documentElement.scrollWidth") <= width
    opened.picture(f"visualiser-seen-{width}")
    assert opened.hurdles() == []
    assert clean(opened)
    report = BrowserPage(browser, write_report(folder), width=width, place="#nodes")
    assert report.page.evaluate("document.documentElement.scrollWidth") <= width
    report.page.locator(".diagram .broken").click()
    report.page.wait_for_selector("#says:not(:empty)")
    assert report.page.inner_text("#says").startswith("This answer is impossible")
    assert clean(report)


def test_what_users_wrote_stays_text(browser: Browser, tmp_path: Path) -> None:
    folder = write_run_folder(tmp_path / "run", violation=True)
    about = msgspec.json.decode((folder / "run.json").read_bytes())
    about["reasons"], about["explanation"] = [HOSTILE], HOSTILE
    (folder / "run.json").write_bytes(msgspec.json.encode(about))
    history = folder / "history.jsonl"
    history.write_text(history.read_text().replace("9001", msgspec.json.encode(HOSTILE).decode()))
    opened = BrowserPage(browser, write_visualiser(folder))
    assert HOSTILE in opened.page.inner_text(".banner")
    assert opened.page.locator("img").count() == 0
    assert clean(opened)
