"""Tests `check --follow FILE`, which checks a file while it is being written and stops at the first violation."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from splitbrain.checker import HistoryError, Model, make_model
from splitbrain.checker.check import Interrupted
from splitbrain.checker.file_check import check_file
from splitbrain.checker.follow import FollowOptions, FollowProgress, check_growing_history_file
from tests.support.checker.command_line import run_check

ROOT = Path(__file__).resolve().parents[2]


def event_line(process: int, event_type: str, f: str, value: Any = None, **fields: Any) -> str:
    return json.dumps({"process": process, "type": event_type, "f": f, "key": "k", "value": value, **fields}) + "\n"


WRITE = event_line(0, "invoke", "write", 1) + event_line(0, "ok", "write", 1)
STALE_READ = event_line(1, "invoke", "read") + event_line(1, "ok", "read", None)
STALE_READ_FIELDS = {"process": 1, "f": "read"}
INVALID_TRANSACTION = "".join(
    json.dumps({"process": 0, "type": event_type, "f": "txn", "value": [["append", 1, 1], ["r", 1, read]]}) + "\n"
    for event_type, read in (("invoke", None), ("ok", [2, 1]))
)
"""A transaction that reads an element which was never appended. Only a check of the whole history finds this."""
CTRL_C = "Ctrl-C"


class FakeWriter:
    """Simulates both the clock and a writing process: each call of `sleep` appends the next piece to the file."""

    def __init__(self, path: Path, pieces: list[str]) -> None:
        self.path = path
        self.pieces = list(pieces)
        self.now = 0.0
        path.write_bytes(b"")

    def sleep(self, seconds: float) -> None:
        self.now += seconds
        if self.pieces:
            piece = self.pieces.pop(0)
            if piece == CTRL_C:
                raise KeyboardInterrupt
            with self.path.open("a") as file:
                file.write(piece)

    def monotonic(self) -> float:
        return self.now


StartWriter = Callable[..., FakeWriter]


@pytest.fixture
def start_writer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> StartWriter:
    def start(*pieces: str) -> FakeWriter:
        writer = FakeWriter(tmp_path / "history.jsonl", list(pieces))
        monkeypatch.setattr("splitbrain.checker.follow.time.sleep", writer.sleep)
        monkeypatch.setattr("splitbrain.checker.follow.time.monotonic", writer.monotonic)
        return writer

    return start


def optional_model(name: str | None) -> Model | None:
    if name is None:
        return None
    return make_model(name)


@pytest.mark.parametrize("model", ["register", None])
def test_following_stops_at_the_first_violation(model: str | None, start_writer: StartWriter) -> None:
    writer = start_writer(WRITE[:30], WRITE[30:50], WRITE[50:] + STALE_READ[:-5], STALE_READ[-5:], "never written")
    verdict = check_growing_history_file(FollowOptions(writer.path, optional_model(model)))
    assert verdict.verdict == "invalid"
    assert verdict.first_impossible is not None
    assert verdict.first_impossible.items() >= STALE_READ_FIELDS.items()
    assert writer.pieces == ["never written"]


@pytest.mark.parametrize("written, other", [(float("nan"), float("inf")), (1 << 65, (1 << 65) + 1)])
def test_following_reads_unusual_numbers_exactly(written, other, start_writer):
    write = event_line(0, "invoke", "write", written) + event_line(0, "ok", "write", written)
    reads = [event_line(1, "invoke", "read") + event_line(1, "ok", "read", value) for value in (written, other)]
    writer = start_writer(write, *reads, "never written")
    assert check_growing_history_file(FollowOptions(writer.path, make_model("register"))).verdict == "invalid"
    assert writer.pieces == ["never written"]


def test_following_stops_when_the_file_is_idle(start_writer: StartWriter) -> None:
    reports: list[FollowProgress] = []
    writer = start_writer(WRITE, event_line(1, "invoke", "write", 2))
    verdict = check_growing_history_file(
        FollowOptions(writer.path, make_model("register"), idle_seconds=60), watch=reports.append
    )
    assert (verdict.verdict, verdict.operations) == ("unknown", 2)
    assert verdict.reason.startswith("the operation of line 3 was still open when the file had not grown for 60 s")
    assert 60 <= writer.now < 62
    assert reports[-1] == FollowProgress(operations=2, lag=1)


def test_ctrl_c_gives_the_verdict_on_the_events_so_far(start_writer: StartWriter) -> None:
    for text in (WRITE, WRITE + event_line(2, "invoke", "write", 2)):
        writer = start_writer(text, CTRL_C)
        with pytest.raises(Interrupted) as caught:
            check_growing_history_file(FollowOptions(writer.path, make_model("register")))
        assert caught.value.verdict.verdict == "valid"


@pytest.mark.parametrize("model", ["register", None])
def test_ctrl_c_before_the_first_operation_gives_unknown(model: str | None, start_writer: StartWriter) -> None:
    writer = start_writer("", CTRL_C)
    with pytest.raises(Interrupted) as caught:
        check_growing_history_file(FollowOptions(writer.path, optional_model(model)))
    assert (caught.value.verdict.verdict, caught.value.verdict.operations) == ("unknown", 0)


@pytest.mark.parametrize("ending", [[], [CTRL_C]], ids=["idle", "Ctrl-C"])
def test_complete_last_line_counts_without_a_newline(ending: list[str], start_writer: StartWriter) -> None:
    """The recorder may have crashed just before the newline. `check_file` accepts such a line too."""
    writer = start_writer(WRITE + STALE_READ[:-1], *ending)
    if ending:
        with pytest.raises(Interrupted) as caught:
            check_growing_history_file(FollowOptions(writer.path, make_model("register")))
        verdict = caught.value.verdict
    else:
        verdict = check_growing_history_file(FollowOptions(writer.path, make_model("register")))
    assert verdict.verdict == "invalid"
    assert check_file(writer.path, "register").verdict == "invalid"


def test_torn_last_line_is_an_error_but_only_a_warning_after_ctrl_c(
    start_writer: StartWriter, capsys: pytest.CaptureFixture[str]
) -> None:
    message = "line 3: the file is truncated"
    writer = start_writer()
    for follow_flags in ([], ["--follow"]):
        writer.path.write_text(WRITE + STALE_READ[:20])
        assert run_check([str(writer.path), "--model", "register", *follow_flags]) == 2
        assert message in capsys.readouterr().err
        assert run_check([str(writer.path), "--model", "register", "--allow-torn-tail", *follow_flags]) == 0
        assert message in capsys.readouterr().err
    writer = start_writer(WRITE + STALE_READ[:20], CTRL_C)
    with pytest.raises(Interrupted) as caught:
        check_growing_history_file(FollowOptions(writer.path, make_model("register")))
    assert caught.value.verdict.verdict == "valid"
    assert [message in warning for warning in caught.value.verdict.warnings] == [True]


@pytest.mark.parametrize("change", ["truncated", "rewritten", "replaced"])
@pytest.mark.parametrize("model", ["register", "list-append"])
def test_following_stops_when_the_file_is_truncated_or_replaced(
    change: str, model: str, start_writer: StartWriter, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This is an error, unless the lines that were already read prove a violation."""
    text = {"register": WRITE, "list-append": INVALID_TRANSACTION}[model]

    def change_file(seconds: float) -> None:
        monkeypatch.setattr("splitbrain.checker.follow.time.sleep", writer.sleep)
        if change == "truncated":
            writer.path.write_text(text[:10])
        elif change == "rewritten":
            writer.path.write_text(text.replace("0", "5") + STALE_READ)
        else:
            other = writer.path.with_name("other")
            other.write_text(text + STALE_READ)
            other.replace(writer.path)

    writer = start_writer()
    writer.path.write_text(text)
    monkeypatch.setattr("splitbrain.checker.follow.time.sleep", change_file)
    options = FollowOptions(writer.path, make_model(model))
    message = "the file was truncated or replaced after 2 lines"
    if model == "register":
        with pytest.raises(HistoryError, match=message):
            check_growing_history_file(options)
    else:
        assert check_growing_history_file(options).verdict == "invalid"


def test_decreasing_timestamps_cause_one_warning(start_writer: StartWriter) -> None:
    lines = [event_line(number, kind, "write", 1, t=10 - number) for number in range(3) for kind in ("invoke", "ok")]
    writer = start_writer("".join(lines))
    verdict = check_growing_history_file(FollowOptions(writer.path, make_model("register")))
    warning = "times go back at line 3 (t=9 after t=10): the order of the events counts, not their times"
    assert (verdict.verdict, verdict.warnings) == ("valid", [warning])


@pytest.mark.parametrize(
    "text, message",
    [
        (WRITE + "{]\n", "line 3: expected one JSON object per line, this is b'{]'"),
        (WRITE + "[1]\n", "line 3: expected one JSON object per line"),
        (WRITE + event_line(0, "ok", "write"), "line 3: ok of process 0 completes nothing"),
        (event_line(0, "invoke", "fly"), "no model knows all functions of this history (fly)"),
        (event_line(0, "invoke", "read"), "several models know the functions of this history (read)"),
        (WRITE + event_line(0, "invoke", "fly"), "no model knows all functions of this history (fly, write)"),
        (
            event_line(0, "invoke", "write", 1, workload="a") + event_line(1, "invoke", "write", 1, workload="b"),
            "it has several workloads (a, b)",
        ),
        ("", "it has no operations"),
    ],
)
def test_malformed_history_is_rejected(
    text: str, message: str, start_writer: StartWriter, capsys: pytest.CaptureFixture[str]
) -> None:
    writer = start_writer(text)
    assert run_check([str(writer.path), "--follow"]) == 2
    out, err = capsys.readouterr()
    assert out == ""
    assert message in err
    error_type: type[ValueError] = HistoryError
    if "models know" in message or "model knows" in message:
        error_type = ValueError
    with pytest.raises(error_type):
        check_growing_history_file(FollowOptions(writer.path, None))


def test_workload_option_selects_one_of_several_workloads(
    start_writer: StartWriter, capsys: pytest.CaptureFixture[str]
) -> None:
    text = WRITE.replace('"key"', '"workload": "register", "key"') + event_line(
        7, "invoke", "append", 1, workload="append"
    )
    writer = start_writer(text + STALE_READ.replace('"key"', '"workload": "register", "key"'))
    assert run_check([str(writer.path), "--follow", "--workload", "register", "--model", "register", "--json"]) == 1
    assert json.loads(capsys.readouterr().out)["first_impossible"].items() >= STALE_READ_FIELDS.items()


@pytest.mark.slow
@pytest.mark.thorough
def test_command_follows_a_file_that_another_process_writes(tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    path.write_text(WRITE)
    arguments = ["check", str(path), "--follow", "--idle", "120", "--model", "register", "--json"]
    command = [sys.executable, "-m", "splitbrain.harness", *arguments]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        with path.open("a") as file:
            for piece in (STALE_READ[:20], STALE_READ[20:]):
                file.write(piece)
                file.flush()
                time.sleep(0.3)
        out, err = process.communicate(timeout=60)
    assert process.returncode == 1, err
    assert json.loads(out)["verdict"] == "invalid"
    path.write_text(WRITE)
    code = (
        "import signal; signal.signal(signal.SIGINT, signal.default_int_handler)\n"
        f"import sys; sys.argv[1:] = {arguments!r}\n"
        "from harness.__main__ import main\n"
        "main()"
    )
    with subprocess.Popen(
        [sys.executable, "-c", code],
        cwd=ROOT,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        assert process.stderr is not None
        # The first progress report shows that the process is ready for Ctrl-C.
        while "operations" not in process.stderr.readline():
            assert process.poll() is None
        process.send_signal(signal.SIGINT)
        out, err = process.communicate(timeout=60)
    assert process.returncode == 3, err
    assert json.loads(out)["verdict"] == "valid"
    assert "interrupted; known so far:" in err


def test_queue_model_is_not_guessed_before_the_final_drain(tmp_path: Path) -> None:
    """This history is invalid for a FIFO queue, but its last operation shows that it is meant to be unordered."""
    path = tmp_path / "history.jsonl"
    calls = [("enqueue", 1, 1), ("enqueue", 2, 2), ("dequeue", None, 2), ("drain", None, [1])]
    with path.open("w") as file:
        for f, argument, result in calls:
            file.write(json.dumps({"process": 0, "type": "invoke", "f": f, "value": argument}) + "\n")
            file.write(json.dumps({"process": 0, "type": "ok", "f": f, "value": result}) + "\n")
    verdict = check_growing_history_file(FollowOptions(path, None, idle_seconds=0.1))
    assert (verdict.verdict, verdict.model) == ("valid", "total-queue")


def test_following_goes_on_after_a_false_alarm(start_writer: StartWriter) -> None:
    """Only the whole file shows that `status` holds HTTP statuses, and so that the first write failed."""
    refused = event_line(0, "invoke", "write", 1) + event_line(0, "ok", "write", status=403)
    writer = start_writer(refused + STALE_READ, WRITE + STALE_READ)
    assert run_check([str(writer.path), "--follow"]) == 1


def test_following_stops_early_if_values_hold_the_keys(start_writer: StartWriter) -> None:
    calls = [("write", ["x", 1]), ("read", ["y", None]), ("read", ["x", None])]
    pieces = ["".join(event_line(0, kind, *call, key=None) for kind in ("invoke", "ok")) for call in calls]
    writer = start_writer(*pieces, "never written")
    assert check_growing_history_file(FollowOptions(writer.path, None)).key == "x"
    assert writer.pieces == ["never written"]
