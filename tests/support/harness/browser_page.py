"""Opens an HTML file in headless Chromium without a network.

The thorough suite saves screenshots in tests/artefacts/.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Browser, Page, sync_playwright

from tests.conftest import browser_path
from tests.support.sampling import THOROUGH
from tests.support.source_tree import ROOT

SCREENSHOT_FOLDER = ROOT / "tests" / "artefacts"
# A busy machine can take minutes to draw a page, so only an element that never appears reaches this timeout.
TIMEOUT_MS = 300_000
DISABLED_FEATURES = (
    # Each new window would load the popups of its address bar, which costs about as much as the page under test.
    "WebUIOmniboxAimPopup",
    "WebUIOmniboxPopup",
    # This list replaces Playwright's own, so it repeats the features that contact other hosts or disturb automation.
    "AimEnabled",
    "AvoidUnnecessaryBeforeUnloadCheckSync",
    "DestroyProfileOnBrowserClose",
    "HttpsFirstBalancedModeAutoEnable",
    "HttpsUpgrades",
    "LensOverlay",
    "MediaRouter",
    "NetworkTimeServiceQuerying",
    "OptimizationHints",
    "PaintHolding",
    "PreconnectToSearch",
)


@contextmanager
def launch_chromium() -> Iterator[Browser]:
    # Containers rarely allow the namespaces that Chromium's sandbox needs. The tests only open trusted pages.
    # They rarely have a GPU either, and emulating one costs more than drawing without it.
    arguments = ["--no-sandbox", "--disable-gpu", f"--disable-features={','.join(DISABLED_FEATURES)}"]
    with sync_playwright() as playwright:
        chromium = playwright.chromium.launch(executable_path=browser_path(), args=arguments)
        yield chromium
        chromium.close()


class BrowserPage:
    """A page that has finished drawing, together with the errors that it logged and the URLs that it requested."""

    def __init__(
        self, browser: Browser, path: Path, *, width: int = 1400, scheme: str = "light", fragment: str = ""
    ) -> None:
        self.context = browser.new_context(
            viewport={"width": width, "height": 900}, color_scheme="dark" if scheme == "dark" else "light", offline=True
        )
        self.context.set_default_timeout(TIMEOUT_MS)
        self.page: Page = self.context.new_page()
        self.console_messages: list[str] = []
        self.requested_urls: list[str] = []
        self.page.on("console", lambda message: self.console_messages.append(message.text))
        self.page.on("pageerror", lambda error: self.console_messages.append(str(error)))
        self.page.on("request", lambda request: self.requested_urls.append(request.url))
        self.page.goto(path.as_uri() + fragment)
        self.page.wait_for_selector("html[data-drawn], body.index")

    def find_accessibility_violations(self) -> list[str]:
        """Runs axe-core, which checks contrast, keyboard access and support for screen readers."""
        violations = Axe().run(self.page).response["violations"]
        return [f"{violation['id']}: {node['html'][:120]}" for violation in violations for node in violation["nodes"]]

    def measure_content_width(self) -> int:
        return self.page.evaluate("document.documentElement.scrollWidth")

    def wait_for_next_frame(self) -> None:
        """Returns after the browser has run all drawing callbacks that are scheduled now."""
        self.page.evaluate("new Promise((resolve) => requestAnimationFrame(resolve))")

    def save_screenshots(self, name: str) -> None:
        if THOROUGH not in os.environ:
            return
        SCREENSHOT_FOLDER.mkdir(exist_ok=True)
        self.page.screenshot(path=SCREENSHOT_FOLDER / f"{name}.png")
        self.page.screenshot(path=SCREENSHOT_FOLDER / f"{name}-whole.png", full_page=True)
