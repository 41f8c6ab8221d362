"""Counts in words, and what others wrote in Markdown."""

from __future__ import annotations

import pytest

from splitbrain.harness.campaigns.seed_search import SeedSearchResult, _report_search_progress
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.sim.coverage.counters import Coverage
from splitbrain.harness.util.text import escape_markdown, format_count, format_markdown_code


@pytest.mark.parametrize(
    "number, words", [(0, "0 seeds"), (1, "1 seed"), (2, "2 seeds"), (12_000, "12,000 seeds")]
)  # fmt: skip
def test_one_thing_is_told_in_the_singular(number: int, words: str) -> None:
    assert format_count(number, "seed") == words


def test_a_noun_may_have_a_plural_of_its_own() -> None:
    assert [format_count(number, "key is", "keys are") for number in (1, 2)] == ["1 key is", "2 keys are"]


@pytest.mark.parametrize(
    "text, shown",
    [
        ("write 5 to read_round, then 7 -> 8", "write 5 to read_round, then 7 -> 8"),
        ("<img src=x> &lt; a|b", r"\<img src=x> \&lt; a\|b"),
        ("*a* `b` _c_ d_e ~f~", r"\*a\* \`b\` \_c\_ d_e \~f\~"),
        ("[1, 2] [x](http://x.test)", r"[1, 2] [x\](http://x.test)"),
        ("two\nlines and \x1b[31m", r"two lines and \\x1b[31m"),
    ],
)
def test_markdown_shows_what_others_wrote_as_they_wrote_it(text: str, shown: str) -> None:
    assert escape_markdown(text) == shown


def test_a_command_in_markdown_may_have_backticks() -> None:
    assert [format_markdown_code(text) for text in ("run --seed 1", "run '`x`'")] == [
        "`run --seed 1`",
        "`` run '`x`' ``",
    ]


def test_a_hunt_of_one_seed_says_so_while_it_goes_on_and_in_the_end() -> None:
    told: list[str] = []

    class Listening:
        def say(self, sentence: str) -> None:
            told.append(sentence)

        def clock(self, _seconds: float, _whole: float, state: str) -> None:
            told.append(state)

    record = RunResult("violation", ["x"], "", 1, "current", "sim", [], [], {}, 0.0, None, "", simulated_seconds=1.0)
    found = SeedSearchResult([record], Coverage(), wall_seconds=2.0)
    _report_search_progress(Listening(), found, 0.0, None)
    assert told == ["1 seed, 1 simulated second, 1 violation"]
    assert found.summary.startswith("1 seed in 2.0 s (1 violation): 1 simulated second, 0 per second")
