"""Provides a headless browser and a sample run for the tests of reports."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser

from tests.support.harness.browser_page import launch_chromium
from tests.support.harness.sample_run_folder import write_run_folder


@pytest.fixture(scope="module")
def chromium_process() -> Iterator[Browser]:
    with launch_chromium() as chromium:
        yield chromium


@pytest.fixture
def browser(chromium_process: Browser) -> Iterator[Browser]:
    """Closes the pages of a test when the test ends, because open pages would slow down all later tests."""
    yield chromium_process
    for context in chromium_process.contexts:
        context.close()


@pytest.fixture(scope="module")
def violation_run(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Returns the folder of a run in which the deposed leader n3 serves a stale read."""
    return write_run_folder(tmp_path_factory.mktemp("report") / "violation", violation=True)
