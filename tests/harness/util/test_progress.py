"""What a person sees: of long work in a log, and of text that others wrote."""

from __future__ import annotations

import io
import json
import logging

import pytest
from rich.markup import escape
from rich.table import Table

from splitbrain.checker.printable import escape_controls, escape_json_controls
from splitbrain.harness.util.progress import MAX_SILENCE_SECONDS, EscapingConsole, EscapingFormatter, LineProgress


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """The wall clock, which stands until a test moves it."""
    now = [100.0]
    monkeypatch.setattr("splitbrain.harness.util.progress.time.monotonic", lambda: now[0])
    return now


def test_a_line_comes_every_five_seconds_of_the_runs_clock(clock: list[float]) -> None:
    file = io.StringIO()
    watching = LineProgress(EscapingConsole(file=file))
    for quarter in range(48):
        clock[0] += 0.25
        watching.update_progress(quarter / 4, 12.345678, "well")
    assert file.getvalue().splitlines() == ["  5.0 of 12.3 s: well", " 10.0 of 12.3 s: well"]


def test_work_whose_clock_hardly_moves_is_not_silent(clock: list[float]) -> None:
    """Long work shows a progress bar on a terminal and plain lines in a log: in the simulator a second may take a minute."""
    file = io.StringIO()
    watching = LineProgress(EscapingConsole(file=file))
    for step in range(5):
        clock[0] += MAX_SILENCE_SECONDS / 2
        watching.update_progress(step / 4, 30.0, f"step {step}")
    assert file.getvalue().splitlines() == ["  0.2 of 30 s: step 1", "  0.8 of 30 s: step 3"]


def test_text_from_a_node_is_no_command_for_github_actions() -> None:
    file = io.StringIO()
    text = "fatal\n::error::one\n  ::stop-commands::two ##[error]three\n::1 and std::vector stay"
    EscapingConsole(file=file, width=200).print(escape(text))
    assert file.getvalue().splitlines() == [
        "fatal",
        "\\x3a:error::one",
        "  \\x3a:stop-commands::two \\x23#[error]three",
        "::1 and std::vector stay",
    ]


def test_a_logged_exception_cannot_control_the_terminal() -> None:
    error = OSError("\x1b[2J")
    record = logging.makeLogRecord({"msg": "failed", "exc_info": (OSError, error, None)})
    assert EscapingFormatter().format(record) == "failed\nOSError: \\x1b[2J"


def test_what_others_wrote_cannot_steer_the_terminal_or_become_a_picture() -> None:
    """Keys, values, names of files and last words of nodes are printed in plain text, tables and progress."""
    file = io.StringIO()
    screen = EscapingConsole(file=file, force_terminal=True, color_system=None, width=200)
    table = Table(box=None)
    table.add_column("\x1b]0;title\x07")
    table.add_row("\u202ecell\r")
    for printed in ("key \x1b[2J :x:", table):
        screen.print(printed)
    LineProgress(screen).print_message("\x9b31m and \udcff")
    said = file.getvalue()
    assert escape_controls(said) == said
    for words in (r"key \x1b[2J :x:", r"\x1b]0;title\x07", r"\u202ecell\r", r"\x9b31m and \udcff"):
        assert words in said


def test_json_for_a_terminal_has_the_same_value() -> None:
    value = {"\x1b[2J\x9b": "a\tb\nc\u202e\x7f"}
    text = escape_json_controls(json.dumps(value, ensure_ascii=False, indent=1))
    assert escape_controls(text) == text
    assert json.loads(text) == value
