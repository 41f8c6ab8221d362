"""Tests the progress lines for logs, and the escaping of untrusted text on the terminal."""

from __future__ import annotations

import io
import json
import logging

import pytest
from rich.markup import escape
from rich.table import Table

from splitbrain.checker.terminal_escaping import escape_control_characters, escape_json_control_characters
from splitbrain.harness.__main__ import EscapingFormatter
from splitbrain.harness.util.progress import MAX_SILENCE_SECONDS, EscapingConsole, LineProgress


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Replaces the monotonic clock with the value in the returned list, which only the test changes."""
    now = [100.0]
    monkeypatch.setattr("splitbrain.harness.util.progress.time.monotonic", lambda: now[0])
    return now


def test_status_line_is_printed_every_five_seconds_of_run_time(clock: list[float]) -> None:
    file = io.StringIO()
    progress = LineProgress(EscapingConsole(file=file))
    for quarter in range(48):
        clock[0] += 0.25
        progress.update_progress(quarter / 4, 12.345678, "well")
    assert file.getvalue().splitlines() == ["  5.0 of 12.3 s: well", " 10.0 of 12.3 s: well"]


def test_status_line_is_printed_after_a_long_silence_even_if_run_time_barely_advances(clock: list[float]) -> None:
    """One simulated second can take a minute of real time, and a log must not stay silent for that long."""
    file = io.StringIO()
    progress = LineProgress(EscapingConsole(file=file))
    for step in range(5):
        clock[0] += MAX_SILENCE_SECONDS / 2
        progress.update_progress(step / 4, 30.0, f"step {step}")
    assert file.getvalue().splitlines() == ["  0.2 of 30 s: step 1", "  0.8 of 30 s: step 3"]


def test_log_of_a_night_repeats_an_unchanged_status_once_a_minute(clock: list[float]) -> None:
    file = io.StringIO()
    progress = LineProgress(EscapingConsole(file=file))
    for second in range(100):
        clock[0] += 1
        progress.update_progress(second, 20_000, f"{second // 80} runs")
    assert [line.split()[0] for line in file.getvalue().splitlines()] == ["5.0", "65.0", "80.0"]


def test_status_line_has_no_total_if_the_end_is_unknown() -> None:
    """A campaign without a budget has no estimate until its first run is over."""
    file = io.StringIO()
    LineProgress(EscapingConsole(file=file)).update_progress(5.1, 5.1, "0 of 1 run")
    assert file.getvalue() == "  5.1 s: 0 of 1 run\n"


def test_console_escapes_github_actions_commands() -> None:
    file = io.StringIO()
    text = "fatal\n::error::one\n  ::stop-commands::two ##[error]three\n::1 and std::vector stay"
    EscapingConsole(file=file, width=200).print(escape(text))
    assert file.getvalue().splitlines() == [
        "fatal",
        "\\x3a:error::one",
        "  \\x3a:stop-commands::two \\x23#[error]three",
        "::1 and std::vector stay",
    ]


def test_log_formatter_escapes_control_characters_in_exceptions() -> None:
    error = OSError("\x1b[2J")
    record = logging.makeLogRecord({"msg": "failed", "exc_info": (OSError, error, None)})
    assert EscapingFormatter().format(record) == "failed\nOSError: \\x1b[2J"


def test_console_escapes_control_characters_and_does_not_render_emoji() -> None:
    """Keys, values, file names and the nodes' last log lines appear in plain text, in tables and in progress."""
    file = io.StringIO()
    console = EscapingConsole(file=file, force_terminal=True, color_system=None, width=200)
    table = Table(box=None)
    table.add_column("\x1b]0;title\x07")
    table.add_row("\u202ecell\r")
    for printed in ("key \x1b[2J :x:", table):
        console.print(printed)
    LineProgress(console).print_message("\x9b31m and \udcff")
    output = file.getvalue()
    assert escape_control_characters(output) == output
    for escaped_text in (r"key \x1b[2J :x:", r"\x1b]0;title\x07", r"\u202ecell\r", r"\x9b31m and \udcff"):
        assert escaped_text in output


def test_json_with_escaped_controls_decodes_to_the_same_value() -> None:
    value = {"\x1b[2J\x9b": "a\tb\nc\u202e\x7f"}
    text = escape_json_control_characters(json.dumps(value, ensure_ascii=False, indent=1))
    assert escape_control_characters(text) == text
    assert json.loads(text) == value
