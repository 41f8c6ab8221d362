"""Tests which lines of the nodes' logs are shown for a violation."""

import pytest

from splitbrain.harness.reports.causes.log_excerpts import LogQuery, pick_quotes, read_log_tail, select_log_lines
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.util.units import SECOND
from tests.support.harness.black_box_run import write_black_box_run

OPERATIONS = [(1, 1.1, "write", 1, 1, "n1"), (9, 9.1, "read", None, None, "n1")]
CRASH = "7:M # Redis 6.2.5 crashed by signal: 11"


@pytest.fixture
def quote(tmp_path):
    def quote_window(lines, **subject):
        run = read_run(write_black_box_run(tmp_path, OPERATIONS, logs={"n1": lines}))
        query = LogQuery(4 * SECOND, 6 * SECOND, ["n1"], **subject)
        return [line.text for line in pick_quotes(select_log_lines(run, query), query)]

    return quote_window


def test_lines_of_other_episodes_and_routine_lines_are_not_quoted(quote):
    lines = [
        *[(2, "wrote table 1")] * 9,
        (3, "error: early"),
        (5, "wrote table 2"),
        (5, "skipped a record"),
        (7, "error: late"),
    ]
    assert quote(lines) == ["skipped a record"]


def test_coloured_line_about_the_key_beats_those_about_other_keys(quote):
    lines = [(5, f"\x1b[2mord14-b{number}\x1b[0m: corrupted on transfer") for number in (10, 1, 2)]
    assert quote(lines, keys=["ord14-b1"]) == ["ord14-b1: corrupted on transfer"]


def test_crash_is_quoted_without_its_statistics_and_advice(quote):
    lines = [(5, CRASH), (5, "cmdstat_get: failed_calls=0"), (5.1, "Suspect RAM error? Use --test-memory")]
    assert quote(lines, error="crashed by signal: 11") == [CRASH]


def test_tail_has_no_colours_and_keeps_the_message_of_a_long_crash_report(tmp_path):
    (tmp_path / "stdout.log").write_text(f"\x1b[31m{CRASH}\x1b[0m\n" + "used_memory:1\n" * 50)
    assert read_log_tail(tmp_path)[0] == CRASH


def test_rare_lines_beat_an_election_even_if_other_episodes_had_them(quote):
    rare = ["copied 7 bytes", "installed the snapshot of peer n2", "skipped a record"]
    election = ["stepping down", "entering leader state", "became follower at term 3"]
    lines = [(seconds, text) for seconds, texts in ((2, rare), (5, election + rare), (8, rare)) for text in texts]
    assert quote(lines) == rare


@pytest.mark.parametrize(
    "line, is_quoted",
    [
        ("stack backtrace:", False),
        ("note: Some details are omitted, run with `RUST_BACKTRACE=full` for a verbose backtrace.", False),
        ("note: run with `RUST_BACKTRACE=1` environment variable to display a backtrace", False),
        ("Traceback (most recent call last):", False),
        ("goroutine 7 [running]:", False),
        ("could not write the stack backtrace: disk full", True),
    ],
)
def test_lines_that_only_frame_a_stack_are_not_quoted(quote, line, is_quoted):
    panic = ["thread 'main' panicked at store.rs:9:45:", "index out of bounds"]
    assert quote([(5, text) for text in (*panic, line)]) == panic + [line] * is_quoted
