"""Tests the formatting of counts, and the escaping of untrusted text for Markdown."""

from __future__ import annotations

from html import escape

import pytest
from markdown_it import MarkdownIt

from splitbrain.harness.campaigns.seed_search import SeedSearchResult, _report_search_progress
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.sim.coverage.counters import Coverage
from splitbrain.harness.util.progress import ProgressReporter
from splitbrain.harness.util.text import escape_markdown, format_count, format_markdown_code


@pytest.mark.parametrize(
    "number, expected_text", [(0, "0 seeds"), (1, "1 seed"), (2, "2 seeds"), (12_000, "12,000 seeds")]
)
def test_count_uses_the_singular_only_for_one(number: int, expected_text: str) -> None:
    assert format_count(number, "seed") == expected_text


def test_count_accepts_an_irregular_plural() -> None:
    assert [format_count(number, "key is", "keys are") for number in (1, 2)] == ["1 key is", "2 keys are"]


@pytest.mark.parametrize(
    "text, expected_markdown",
    [
        ("write 5 to read_round, then 7 -> 8", "write 5 to read_round, then 7 -> 8"),
        ("<img src=x> &lt; a|b", r"\<img src=x> \&lt; a\|b"),
        ("*a* `b` _c_ d_e ~f~", r"\*a\* \`b\` \_c\_ d_e \~f\~"),
        ("[1, 2] [x](http://x.test)", r"[1, 2] [x\](http://x.test)"),
        ("Fix #12 (org/kv#3), thanks @ann-b and @org/team", "Fix `#12` (`org/kv#3`), thanks `@ann-b` and `@org/team`"),
        ("#1#2 `#3` \\@a", r"`#1#2` \``#3`\` \\`@a`"),
        ("term # falls, a@b.test, http://x.test/a/b#12", "term # falls, a@b.test, http://x.test/a/b#12"),
        ("http://x.test/@ann/post, http://x.test/a/#3", "http://x.test/@ann/post, http://x.test/a/#3"),
        ("two\nlines and \x1b[31m", r"two lines and \\x1b[31m"),
    ],
)
def test_markdown_escaping_shows_text_literally_on_one_line(text: str, expected_markdown: str) -> None:
    assert escape_markdown(text) == expected_markdown


def test_inline_code_may_contain_backticks() -> None:
    assert [format_markdown_code(text) for text in ("run --seed 1", "run '`x`'")] == [
        "`run --seed 1`",
        "`` run '`x`' ``",
    ]


def test_seed_search_of_one_seed_uses_the_singular_in_progress_and_summary() -> None:
    messages: list[str] = []

    class RecordingProgress(ProgressReporter):
        def print_message(self, message: str) -> None:
            messages.append(message)

        def update_progress(self, _seconds: float, _total_seconds: float, status: str) -> None:
            messages.append(status)

    result = RunResult(
        outcome="violation", reasons=["x"], run="", build="current", cluster="sim", simulated_seconds=1.0
    )
    search = SeedSearchResult([result], Coverage(), wall_seconds=2.0)
    _report_search_progress(RecordingProgress(), search, 0.0, None)
    assert messages == ["1 seed, 1 simulated second, 1 violation"]
    assert search.summary.startswith("1 seed in 2.0 s (1 violation): 1 simulated second, 0 per second")


@pytest.mark.parametrize(
    "text",
    [
        "# example.com/store",
        "> 12 | x",
        "1. one",
        "2) two",
        "+ a",
        "- a",
        "--",
        "---",
        "===",
        ":-:",
        "[x] a",
        "a #",
        "#",
    ],
)
@pytest.mark.parametrize("layout", ["{}", "- {}", "## {}", "above\n{}"])
def test_text_at_the_start_of_a_block_is_no_markup(text: str, layout: str) -> None:
    render = MarkdownIt().enable("table").render
    assert render(layout.format(escape_markdown(text))) == render(layout.format("TEXT")).replace("TEXT", escape(text))


@pytest.mark.parametrize(
    "text, expected",
    [("$a^2$", r"\$a^2\$"), ("[x] done", r"\[x] done"), *((text, text) for text in ("-5", "1.5 s", "+1", "--seed 1"))],
)
def test_only_what_github_reads_as_markup_is_escaped(text: str, expected: str) -> None:
    assert escape_markdown(text) == expected
