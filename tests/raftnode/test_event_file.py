"""Events go to whoever wants them, never hold the node up, and never have a gap that their reader cannot see."""

from __future__ import annotations

import contextlib
import fcntl
import itertools
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.raftnode import event_file
from splitbrain.raftnode.__main__ import main
from splitbrain.raftnode.event_file import EventFile
from tests.raftnode import nodes as real


class Pipe:
    """A pipe, and events that go into it."""

    def __init__(self) -> None:
        self.reading, self.writing = os.pipe()
        self.events = EventFile("n1", f"/dev/fd/{self.writing}")
        self.written = 0
        self._torn = b""

    def write(self, turns: int, events: int = 1) -> None:
        for _ in range(turns):
            for _ in range(events):
                self.written += 1
                self.events.add("committed", {"index": self.written})
            self.events.write()

    def read(self) -> list[dict[str, Any]]:
        """The lines that are complete with what is in the pipe now."""
        os.set_blocking(self.reading, False)
        found = self._torn
        try:
            while part := os.read(self.reading, 1 << 20):
                found += part
        except BlockingIOError:
            pass
        *lines, self._torn = found.split(b"\n")
        return [msgspec.json.decode(line) for line in lines]

    def close(self) -> None:
        os.close(self.reading)
        os.close(self.writing)


@pytest.fixture
def pipe() -> Iterator[Pipe]:
    with contextlib.closing(Pipe()) as made:
        yield made


def test_a_process_that_is_put_aside_between_two_clocks_dates_its_events_right(monkeypatch: pytest.MonkeyPatch) -> None:
    """A right node was accused: all its votes seemed to come a millisecond late."""
    now, readings = 0, itertools.count()

    def look() -> int:
        nonlocal now
        now += 1_200_000 if next(readings) % 5 < 2 else 50
        return now

    monkeypatch.setattr(event_file.time, "monotonic_ns", look)
    monkeypatch.setattr(event_file.time, "clock_gettime_ns", lambda _clock: look() + 7_000_000_000)
    assert abs(event_file._measure_clock_offset_ns() - 7_000_000_000) <= 100


def indexes(lines: list[dict[str, Any]]) -> list[int]:
    return [line["index"] for line in lines if line["kind"] == "committed"]


def test_a_reader_that_keeps_up_gets_the_events_alone(pipe: Pipe) -> None:
    for _ in range(20):
        pipe.write(100)
        assert {line["kind"] for line in pipe.read()} == {"committed"}


def test_who_has_caught_up_is_told_so_without_further_events(pipe: Pipe) -> None:
    """Otherwise the end of a run would look like a gap."""
    pipe.write(300)
    assert pipe.read()[-1]["kind"] == "committed"
    pipe.events.write()
    assert [line["kind"] for line in pipe.read()] == ["events-whole"]
    pipe.events.write()
    assert pipe.read() == []


@pytest.mark.parametrize("events", [1, 50])
def test_what_is_missing_after_a_kill_is_announced_while_there_is_room(pipe: Pipe, events: int) -> None:
    """What waits in a node dies with it: all that a reader has then is what the pipe holds."""
    pipe.write(4000 // events, events)
    held = pipe.read()
    assert len(indexes(held)) < pipe.written
    assert "events-late" in [line["kind"] for line in held]


def catch_up(pipe: Pipe) -> list[dict[str, Any]]:
    """All lines of a reader that begins to read only now, while events go on."""
    held = pipe.read()
    while not held or held[-2]["kind"] != "events-whole":
        pipe.write(1)
        held += pipe.read()
    return held


def test_a_late_reader_gets_all_in_order_and_is_told_so(pipe: Pipe) -> None:
    pipe.write(3000)
    held = catch_up(pipe)
    assert indexes(held) == list(range(1, pipe.written + 1))
    marks = [line for line in held if line["kind"] != "committed"]
    assert [(line["kind"], line.get("lost")) for line in marks] == [("events-late", None), ("events-whole", 0)]
    assert [line["t"] for line in held] == sorted(line["t"] for line in held)


def test_what_is_too_much_to_keep_is_dropped_and_counted(pipe: Pipe, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_file, "MAX_PENDING_BYTES", 10_000)
    pipe.write(3000)
    held = catch_up(pipe)
    lost = pipe.written - len(indexes(held))
    assert lost == pipe.events.lost > 1000
    assert held[-2]["lost"] == lost


def test_nobody_who_shares_the_pipe_finds_it_non_blocking(pipe: Pipe) -> None:
    assert os.get_blocking(pipe.writing)


def fill(pipe: int) -> None:
    """Leaves no room in a pipe for a single byte."""
    ours = os.open(f"/dev/fd/{pipe}", os.O_WRONLY | os.O_NONBLOCK)
    with contextlib.suppress(BlockingIOError):
        while True:
            os.write(ours, b".")
    os.close(ours)


def put(node: real.Node, key: str) -> None:
    url = f"{node.url}/kv/{key}"
    real.eventually(lambda: real.HTTP.put(url, json={"value": 1}).is_success or None, f"{key} is written")


def test_a_reader_that_goes_away_costs_events_and_nothing_else(pipe: Pipe, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_file, "MAX_PENDING_BYTES", 10_000)
    pipe.write(1)
    os.dup2(pipe.writing, pipe.reading)  # closes the reading end
    pipe.write(1000)
    assert pipe.events.lost > 800


def test_a_node_serves_and_stops_though_nobody_reads_what_it_writes(tmp_path: Path) -> None:
    """Neither its events nor its lines for people, here in one pipe."""
    node = real.Nodes(tmp_path, 1)["n1"]
    reading, writing = os.pipe()
    fcntl.fcntl(writing, fcntl.F_SETPIPE_SZ, 4096)
    command = [sys.executable, "-m", "raftnode", *node.arguments, "--events", "/dev/stdout"]
    with subprocess.Popen(command, stdout=writing, stderr=writing, cwd=real.ROOT) as node.process:
        try:
            assert b"n1: ready for clients" in os.read(reading, 4096)
            for number in range(20):
                put(node, f"stalled-{number}")
            fill(writing)
            node.signal(signal.SIGTERM)
            assert node.wait() == 0
        finally:
            node.kill()
            os.close(reading)
            os.close(writing)


def test_a_node_says_where_it_listens_and_prints_no_events_unasked(tmp_path: Path) -> None:
    node = real.Nodes(tmp_path, 1)["n1"]
    command = [sys.executable, "-m", "raftnode", *node.arguments]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, cwd=real.ROOT) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        assert f"n1: ready for clients at 127.0.0.1:{node.address[1]} ".encode() in process.stderr.readline()
        process.terminate()
        assert process.stdout.read() == b""
        assert process.wait(real.PATIENCE_SECONDS) == 0


def test_a_file_that_cannot_be_opened_is_one_sentence_and_2(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """As a named pipe that nobody reads."""
    os.mkfifo(tmp_path / "pipe")
    assert main([*real.Nodes(tmp_path, 1)["n1"].arguments, "--events", str(tmp_path / "pipe")]) == 2
    assert capsys.readouterr().err.startswith("n1: --events: [Errno 6] No such device or address")
