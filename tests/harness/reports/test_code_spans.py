"""Tests how reports show the names that messages put in backticks."""

from splitbrain.harness.reports.templates import _html_environment


def render_fact(line: str, css_class: str) -> str:
    source = '{% from "overview.html" import fact %}{{ fact("Label", [line], css_class) }}'
    return _html_environment().from_string(source).render(line=line, css_class=css_class)


def test_story_shows_names_as_escaped_code() -> None:
    html = render_fact("<n1> was held in `kv.(*Store).Apply` and `<b>`, and returned a`b`", "events")
    assert "&lt;n1&gt; was held in <code>kv.(*Store).Apply</code> and <code>&lt;b&gt;</code>, and returned a`b`" in html


def test_log_lines_keep_their_backticks() -> None:
    assert "no table `t`" in render_fact("no table `t`", "log")
