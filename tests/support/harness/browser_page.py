"""A page in headless Chromium, opened from its file and without a network; screenshots stay in tests/artefacts/."""

from __future__ import annotations

from pathlib import Path

from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Browser, Page

ARTEFACTS = Path(__file__).parents[2] / "artefacts"


class BrowserPage:
    """A page that was opened from its file, and what it complained about or asked for."""

    def __init__(
        self, browser: Browser, path: Path, *, width: int = 1400, scheme: str = "light", place: str = ""
    ) -> None:
        dark = scheme == "dark"
        self.context = browser.new_context(
            viewport={"width": width, "height": 900}, color_scheme="dark" if dark else "light", offline=True
        )
        self.context.set_default_timeout(
            300_000
        )  # a busy machine takes long to draw; only what never comes runs into this
        self.page: Page = self.context.new_page()
        self.complaints: list[str] = []
        self.asked: list[str] = []
        self.page.on("console", lambda message: self.complaints.append(message.text))
        self.page.on("pageerror", lambda error: self.complaints.append(str(error)))
        self.page.on("request", lambda request: self.asked.append(request.url))
        self.page.goto(path.as_uri() + place)
        self.page.wait_for_selector("html[data-drawn], body.index")

    def hurdles(self) -> list[str]:
        """What stands in the way of readers with weak eyes, without a mouse or with a screen reader, by axe-core."""
        found = Axe().run(self.page).response["violations"]
        return [f"{each['id']}: {node['html'][:120]}" for each in found for node in each["nodes"]]

    def picture(self, name: str) -> None:
        ARTEFACTS.mkdir(exist_ok=True)
        self.page.screenshot(path=ARTEFACTS / f"{name}.png")
        self.page.screenshot(path=ARTEFACTS / f"{name}-whole.png", full_page=True)
