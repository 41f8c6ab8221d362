"""Tests the web page of the game: a stale read can be caused only with the bug, and invalid actions are rejected."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Page

from splitbrain.harness.demos.game_web_app import create_game_web_app
from tests.support.harness.browser_page import launch_chromium
from tests.support.harness.web_server import serve_in_thread


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with launch_chromium() as chromium:
        yield chromium


def advance_time_by_button(page: Page, milliseconds: int) -> None:
    """Lets the simulation run for this long, using the play button."""
    start_seconds = float(page.inner_text("#now").split()[0])
    page.click("[data-do=play]")
    page.wait_for_function(
        f"parseFloat(document.querySelector('#now').textContent) >= {start_seconds + milliseconds / 1000}"
    )
    page.click("[data-do=play]")


@pytest.mark.browser
@pytest.mark.slow
@pytest.mark.parametrize(
    "build, verdict",
    [
        ("bug:read-without-quorum", "Not linearizable. Read by"),
        pytest.param("current", "Linearizable: ", marks=pytest.mark.thorough),
    ],
)
def test_player_can_cause_stale_read_in_browser_only_with_the_bug(browser: Browser, build: str, verdict: str) -> None:
    console_errors: list[str] = []
    with serve_in_thread(create_game_web_app("current", 5)) as client:
        page = browser.new_page()
        page.set_default_timeout(300_000)
        page.on("console", lambda message: console_errors.append(message.text))
        page.on("pageerror", lambda error: console_errors.append(str(error)))
        page.goto(str(client.base_url))
        page.wait_for_selector("html[data-drawn]")
        page.select_option("#build", build)
        page.click("[data-do=begin]")
        page.select_option("#speed", "100")
        advance_time_by_button(page, 1000)
        old = page.inner_text(".actor.leader b")
        other = "n1" if old != "n1" else "n2"
        page.click(f"[data-move=write][data-node={old}]")
        advance_time_by_button(page, 400)
        page.click(f"[data-move=cut][data-node={old}]")
        advance_time_by_button(page, 1000)
        page.click(f"[data-move=write][data-node={other}]")
        advance_time_by_button(page, 400)
        page.click(f"[data-move=read][data-node={old}]")
        advance_time_by_button(page, 3500)
        page.click("[data-do=judge]")
        page.wait_for_function("document.querySelector('#verdict').textContent")
        assert page.inner_text("#verdict").startswith(verdict)
        page.close()
    # Chromium aborts requests whenever another test creates a Docker network. The page repeats such a request.
    assert [error for error in console_errors if "ERR_NETWORK_CHANGED" not in error] == []


def test_invalid_action_is_rejected_and_the_game_continues() -> None:
    with serve_in_thread(create_game_web_app("current", 3)) as client:
        for invalid_action in (
            {"do": "fly"},
            {"do": "write", "node": "n9"},
            {"do": "begin", "build": "git:HEAD"},
            {"do": "read"},
            [],
        ):
            response = client.post("/do", json=invalid_action)
            assert response.status_code == 400
            assert response.json()["error"]
        assert client.post("/do", json={"do": "next"}).json()["told"]
        assert client.post("/do", content=b'{"do": "next"}', headers={"Content-Type": "text/plain"}).status_code == 415
    with serve_in_thread(create_game_web_app("current", 3), "elsewhere.example") as client:
        assert client.post("/do", json={"do": "next"}).status_code == 400


@pytest.mark.thorough
@pytest.mark.browser
@pytest.mark.slow
def test_the_game_starts_although_its_first_request_is_aborted(browser: Browser) -> None:
    with serve_in_thread(create_game_web_app("current", 3)) as client:
        page = browser.new_page()
        page.set_default_timeout(300_000)
        page.route("**/do", lambda route: route.abort(), times=1)
        page.goto(str(client.base_url))
        page.wait_for_selector("html[data-drawn], #error:not(:empty)")
        assert page.inner_text("#error") == ""
        page.close()
