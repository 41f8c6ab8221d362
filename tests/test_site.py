"""Builds the manual's site, which checks its links and its navigation, and searches it in a browser."""

import re
import tomllib
from pathlib import Path

import pytest

from docs.site.__main__ import SETTINGS, build_manual, render_site
from docs.site.pages import SiteError, check_navigation, read_pages, write_sources
from docs.site.python_reference import format_module_pages
from splitbrain import checker, protocols, runs, sql, stores, systems, testing
from splitbrain.harness.__main__ import COMMANDS
from tests.support.harness.browser_page import TIMEOUT_MS, launch_chromium
from tests.support.source_tree import ROOT

pytestmark = pytest.mark.xdist_group("site")  # One worker builds the site once.


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("site")
    build_manual(folder)
    return folder


def read_anchors(page: Path) -> set[str]:
    return set(re.findall(r' id="([^"]+)"', page.read_text(encoding="utf-8")))


def test_links_and_navigation_name_existing_files(tmp_path: Path) -> None:
    pages = read_pages(ROOT) | format_module_pages()
    check_navigation(tomllib.loads(SETTINGS.read_text())["project"]["nav"], pages)
    write_sources(ROOT, pages, tmp_path)
    assert (tmp_path / "docs/tutorial.md").is_file()


@pytest.mark.thorough
@pytest.mark.slow
def test_site_builds_with_every_command_and_public_name(site: Path) -> None:
    assert COMMANDS.keys() <= read_anchors(site / "docs" / "reference" / "commands.html")
    modules = (checker, protocols, runs, sql, stores, systems, testing)
    names = {f"{module.__name__}.{name}" for module in modules for name in module.__all__}
    names = names - {"splitbrain.checker.check"} | {"splitbrain.checker.check.check"}
    assert names.difference(*map(read_anchors, site.glob("python/*.html"))) == set()


@pytest.mark.thorough
@pytest.mark.slow
@pytest.mark.browser
def test_search_works_from_disk_without_other_hosts(site: Path) -> None:
    urls = []
    with launch_chromium() as chromium:
        page = chromium.new_page(offline=True)
        page.set_default_timeout(TIMEOUT_MS)
        page.on("request", lambda request: urls.append(request.url))
        page.goto((site / "index.html").as_uri())
        page.click(".md-search__button")
        page.get_by_role("combobox").fill("How do I load a run into pandas?")
        page.locator("ol a", has_text="Load a run into pandas").first.click()
        page.wait_for_selector("#load-a-run-into-pandas")
    assert [url for url in urls if not url.startswith(("file:", "blob:"))] == []


@pytest.mark.thorough
def test_broken_anchors_fail_the_build(tmp_path: Path) -> None:
    pages = {"README.md": "# Start\n\n[a wrapped\nlink](other.md#gone)\n\n[b](#lost)\n", "other.md": "# Other\n"}
    settings = re.sub(r"(?ms)^nav = .*?^\]$", "", SETTINGS.read_text())
    with pytest.raises(SiteError, match=r"(?s)gone.*lost"):
        render_site(pages, settings, tmp_path)


@pytest.mark.parametrize("target", ["gone.md", "gone.py", "gone.png", "../outside"])
def test_broken_link_fails_the_build(target: str, tmp_path: Path) -> None:
    with pytest.raises(SiteError, match=f"links to {target}"):
        write_sources(ROOT, {"README.md": f"[a]({target})"}, tmp_path)


def test_linked_source_file_becomes_a_page(tmp_path: Path) -> None:
    write_sources(ROOT, {"README.md": "[a](.ci/run)"}, tmp_path)
    assert (tmp_path / "README.md").read_text() == "[a](source/ci/run.md)"
    assert (ROOT / ".ci/run").read_text() in (tmp_path / "source/ci/run.md").read_text()


def test_source_distribution_is_refused(tmp_path: Path) -> None:
    with pytest.raises(SiteError, match="git clone"):
        write_sources(tmp_path, {}, tmp_path)


def test_navigation_must_have_exactly_the_pages() -> None:
    with pytest.raises(SiteError, match=r"lacks new.md\n.*names old.md"):
        check_navigation([{"Guides": ["old.md", {"Title": "kept.md"}]}], ["kept.md", "new.md"])
