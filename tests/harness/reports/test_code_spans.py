"""Tests how reports show the names that messages put in backticks."""

import json

import pytest

from splitbrain.harness.reports.animation.page import write_run_animation_page
from splitbrain.harness.reports.run_report import write_report
from splitbrain.harness.reports.template_engine import get_html_environment
from tests.support.harness.browser_page import BrowserPage
from tests.support.harness.sample_run_folder import BROKEN_INVARIANT, write_broken_invariant_run


def render_fact(line: str, css_class: str) -> str:
    source = '{% from "overview.html" import fact %}{{ fact("Label", [line], css_class) }}'
    return get_html_environment().from_string(source).render(line=line, css_class=css_class)


def test_story_shows_names_as_escaped_code() -> None:
    html = render_fact("<n1> was held in `kv.(*Store).Apply` and `<b>`, and returned a`b`", "events")
    assert "&lt;n1&gt; was held in <code>kv.(*Store).Apply</code> and <code>&lt;b&gt;</code>, and returned a`b`" in html


def test_control_characters_in_a_page_are_shown_as_escapes(tmp_path) -> None:
    folder = write_broken_invariant_run(tmp_path)
    metadata = json.loads((folder / "run.json").read_text())
    (folder / "run.json").write_text(json.dumps({**metadata, "build": {"name": "a\x1b[2Jb\u202ec"}}))
    write_report(folder)
    page = (folder / "report.html").read_text()
    assert r"a\x1b[2Jb\u202ec" in page
    assert not {"\x1b", "\u202e"} & set(page)


def test_log_lines_keep_their_backticks() -> None:
    assert "no table `t`" in render_fact("no table `t`", "log")


@pytest.mark.browser
@pytest.mark.thorough
@pytest.mark.parametrize("write_page", [write_report, write_run_animation_page])
def test_headline_and_steps_show_names_as_code_and_markup_as_text(browser, tmp_path, write_page) -> None:
    folder = write_broken_invariant_run(tmp_path)
    ending = BROKEN_INVARIANT[-20:]
    for path in (folder / "run.json", folder / "cluster.jsonl"):
        path.write_text(path.read_text().replace(ending, f"{ending} <u> (`<u>`)"))
    page = BrowserPage(browser, write_page(folder)).page
    for part in (".banner", ".diagram"):
        assert "<u>" in page.locator(f"{part} code").all_inner_texts()
    assert "`" not in page.inner_text("body")
    assert page.locator("u").count() == 0
