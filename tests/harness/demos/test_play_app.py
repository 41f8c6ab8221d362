"""The page to play on: a person makes a stale read by hand, with the bug, and cannot with the right build."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from conftest import browser_path
from playwright.sync_api import Browser, Page, sync_playwright

from splitbrain.harness.demos.play_app import create_play_app
from tests.support.harness.web_server import serve_in_thread


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with sync_playwright() as playwright:
        started = playwright.chromium.launch(executable_path=browser_path(), args=["--no-sandbox"])
        yield started
        started.close()


def until(page: Page, milliseconds: int) -> None:
    """Lets so much of the cluster's time pass, by the button."""
    begun = float(page.inner_text("#now").split()[0])
    page.click("[data-do=play]")
    page.wait_for_function(f"parseFloat(document.querySelector('#now').textContent) >= {begun + milliseconds / 1000}")
    page.click("[data-do=play]")


@pytest.mark.browser
@pytest.mark.slow
@pytest.mark.parametrize(
    "build, verdict", [("bug:read-without-quorum", "Not linearizable. Read by"), ("current", "Linearizable: ")]
)
def test_a_person_plays_until_a_read_is_stale_or_cannot_be(browser: Browser, build: str, verdict: str) -> None:
    complaints: list[str] = []
    with serve_in_thread(create_play_app("current", 5)) as client:
        page = browser.new_page()
        page.set_default_timeout(300_000)
        page.on("console", lambda message: complaints.append(message.text))
        page.on("pageerror", lambda error: complaints.append(str(error)))
        page.goto(str(client.base_url))
        page.wait_for_selector("html[data-drawn]")
        page.select_option("#build", build)
        page.click("[data-do=begin]")
        page.select_option("#speed", "100")
        until(page, 1000)
        old = page.inner_text(".actor.leader b")
        other = "n1" if old != "n1" else "n2"
        page.click(f"[data-move=write][data-node={old}]")
        until(page, 400)
        page.click(f"[data-move=cut][data-node={old}]")
        until(page, 1000)
        page.click(f"[data-move=write][data-node={other}]")
        until(page, 400)
        page.click(f"[data-move=read][data-node={old}]")
        until(page, 3500)
        page.click("[data-do=judge]")
        page.wait_for_function("document.querySelector('#verdict').textContent")
        assert page.inner_text("#verdict").startswith(verdict)
        page.close()
    assert complaints == []


def test_a_move_that_makes_no_sense_is_refused_and_the_game_goes_on() -> None:
    with serve_in_thread(create_play_app("current", 3)) as client:
        for wrong in (
            {"do": "fly"},
            {"do": "write", "node": "n9"},
            {"do": "begin", "build": "git:HEAD"},
            {"do": "read"},
            [],
        ):
            answer = client.post("/do", json=wrong)
            assert answer.status_code == 400
            assert answer.json()["error"]
        assert client.post("/do", json={"do": "next"}).json()["told"]
        assert client.post("/do", content=b'{"do": "next"}', headers={"Content-Type": "text/plain"}).status_code == 415
    with serve_in_thread(create_play_app("current", 3), "elsewhere.example") as client:
        assert client.post("/do", json={"do": "next"}).status_code == 400
