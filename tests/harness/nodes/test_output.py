"""Tests that a report quotes the error that ended a node, and not the stack traces that follow it."""

import pytest

from splitbrain.harness.nodes.output import NodeOutput, summarize_node_output

GO_STACKS = "goroutine 7 [running]:\nmain.apply(...)\n\t/src/error.go:12 +0x1d\n" * 500


@pytest.mark.parametrize(
    "log, quote",
    [
        (f"[ERROR] heartbeat failed\npanic: log has a gap\n\n{GO_STACKS}", "its first error: panic: log has a gap"),
        (
            "thread 'main' panicked at src/wal.rs:4:5:\nbad checksum\nnote: run with `RUST_BACKTRACE=1`\n",
            "its first error: thread 'main' panicked at src/wal.rs:4:5: bad checksum",
        ),
        (
            "Traceback (most recent call last):\n  File \"s.py\", line 2\n    raise error\nKeyError: 'term'\n",
            "its first error: KeyError: 'term'",
        ),
        (
            "ERROR peer is down\nFATAL cannot open the log\nshutting down\nbye\n",
            "its first error: FATAL cannot open the log; its last line: bye",
        ),
        ("FATAL: starting up\n" + "serving\n" * 50 + "a\nb\nc\n", "its last lines: a / b / c"),
        (
            "ERROR skipping a snapshot\nERROR cannot load the database\njava.io.IOException: bad epoch\n"
            + "\tat a.B.c(B.java:1)\n" * 30
            + "bye\n",
            "its first error: ERROR cannot load the database java.io.IOException: bad epoch; its last line: bye",
        ),
        ("ERROR peer: connection refused\nERROR bad checksum\n", "its first error: ERROR bad checksum"),
        (
            'app.BusyError: 5\nTraceback (most recent call last):\n  File "s.py", line 2, in f\nValueError: torn\n',
            "its first error: ValueError: torn",
        ),
        (
            '{"level":"fatal","msg":"no log","stacktrace":"main.open\\n\\t\\"a.go\\":7"}\n',
            'its first error: {"level":"fatal","msg":"no log"}',
        ),
        (
            "ERROR exiting\na.StartException\n\tat a.B.c()\nCaused by: a.EOFException\n\t... 3 more\nERROR bye",
            "its first error: ERROR exiting a.StartException Caused by: a.EOFException; its last line: ERROR bye",
        ),
        ("", None),
    ],
)
def test_quote_shows_the_error_that_caused_the_exit(tmp_path, log, quote):
    (tmp_path / "stderr.log").write_text(log)
    assert summarize_node_output(NodeOutput(tmp_path).exit_details()) == quote


def test_errors_of_an_earlier_process_are_not_quoted(tmp_path):
    output = NodeOutput(tmp_path)
    (tmp_path / "stderr.log").write_text("panic: fsync failed\n")
    output.mark_start()
    (tmp_path / "stdout.log").write_text("ERROR the snapshot is missing\n")
    assert summarize_node_output(output.exit_details()) == "its first error: ERROR the snapshot is missing"


@pytest.mark.parametrize("later_lines, is_cause", [(0, True), (500, False)])
def test_errors_before_a_crash_count_however_much_is_logged_during_its_handler(tmp_path, later_lines, is_cause):
    error, chatter = "ERROR write failed: Input/output error\n", "INFO connection ended\n"
    output = NodeOutput(tmp_path)
    output.mark_start()
    (tmp_path / "stdout.log").write_text(f"{error}{chatter * later_lines}FATAL Got signal: 6\n{chatter * 500}")
    (stream,) = output.exit_details(start=output.find_crash_start())["output"]
    assert (error.strip() in stream["errors"]) == is_cause
