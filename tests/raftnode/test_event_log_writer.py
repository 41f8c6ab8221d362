"""Writing events never blocks the node, and the reader can detect every gap in them."""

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

from splitbrain.raftnode import event_log_writer
from splitbrain.raftnode.__main__ import main
from splitbrain.raftnode.event_log_writer import EventFile
from tests.support.raftnode.loopback_cluster import (
    HTTP,
    ROOT,
    TIMEOUT_SECONDS,
    LoopbackCluster,
    LoopbackNode,
    wait_until,
)


class EventPipe:
    """A pipe with an `EventFile` that writes to it."""

    def __init__(self) -> None:
        self.read_fd, self.write_fd = os.pipe()
        self.events = EventFile("n1", f"/dev/fd/{self.write_fd}")
        self.event_count = 0
        self._partial_line = b""

    def write(self, turns: int, events: int = 1) -> None:
        for _ in range(turns):
            for _ in range(events):
                self.event_count += 1
                self.events.add("committed", {"index": self.event_count})
            self.events.write()

    def read(self) -> list[dict[str, Any]]:
        """Reads everything in the pipe, and returns the complete lines."""
        os.set_blocking(self.read_fd, False)
        data = self._partial_line
        try:
            while part := os.read(self.read_fd, 1 << 20):
                data += part
        except BlockingIOError:
            pass
        *lines, self._partial_line = data.split(b"\n")
        return [msgspec.json.decode(line) for line in lines]

    def close(self) -> None:
        os.close(self.read_fd)
        os.close(self.write_fd)


@pytest.fixture
def pipe() -> Iterator[EventPipe]:
    with contextlib.closing(EventPipe()) as event_pipe:
        yield event_pipe


def test_clock_offset_is_accurate_despite_preemption(monkeypatch: pytest.MonkeyPatch) -> None:
    """A wrong offset once made a correct node fail a check, because all its votes seemed a millisecond late."""
    now = 0
    readings = itertools.count()

    def read_clock() -> int:
        nonlocal now
        if next(readings) % 5 < 2:
            now += 1_200_000  # the process was preempted
        else:
            now += 50
        return now

    monkeypatch.setattr(event_log_writer.time, "monotonic_ns", read_clock)
    monkeypatch.setattr(event_log_writer.time, "clock_gettime_ns", lambda _clock: read_clock() + 7_000_000_000)
    assert abs(event_log_writer._measure_clock_offset_ns() - 7_000_000_000) <= 100


def get_committed_indexes(lines: list[dict[str, Any]]) -> list[int]:
    return [line["index"] for line in lines if line["kind"] == "committed"]


def test_reader_that_keeps_up_gets_no_markers(pipe: EventPipe) -> None:
    for _ in range(20):
        pipe.write(100)
        assert {line["kind"] for line in pipe.read()} == {"committed"}


def test_events_whole_is_written_without_further_events(pipe: EventPipe) -> None:
    """Otherwise the end of a run would look like a gap."""
    pipe.write(300)
    assert pipe.read()[-1]["kind"] == "committed"
    pipe.events.write()
    assert [line["kind"] for line in pipe.read()] == ["events-whole"]
    pipe.events.write()
    assert pipe.read() == []


@pytest.mark.parametrize("events", [1, 50])
def test_events_late_is_written_before_the_pipe_is_full(pipe: EventPipe, events: int) -> None:
    """Pending lines die with the node, so the marker must already be in the pipe."""
    pipe.write(4000 // events, events)
    lines = pipe.read()
    assert len(get_committed_indexes(lines)) < pipe.event_count
    assert "events-late" in [line["kind"] for line in lines]


def read_until_caught_up(pipe: EventPipe) -> list[dict[str, Any]]:
    """Starts reading late while more events are written. Returns all lines up to the one after `events-whole`."""
    lines = pipe.read()
    while not lines or lines[-2]["kind"] != "events-whole":
        pipe.write(1)
        lines += pipe.read()
    return lines


def test_late_reader_gets_all_events_in_order_with_both_markers(pipe: EventPipe) -> None:
    pipe.write(3000)
    lines = read_until_caught_up(pipe)
    assert get_committed_indexes(lines) == list(range(1, pipe.event_count + 1))
    markers = [line for line in lines if line["kind"] != "committed"]
    assert [(line["kind"], line.get("lost")) for line in markers] == [("events-late", None), ("events-whole", 0)]
    assert [line["t"] for line in lines] == sorted(line["t"] for line in lines)


def test_lines_beyond_the_pending_limit_are_dropped_and_counted(
    pipe: EventPipe, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(event_log_writer, "MAX_PENDING_BYTES", 10_000)
    pipe.write(3000)
    lines = read_until_caught_up(pipe)
    lost = pipe.event_count - len(get_committed_indexes(lines))
    assert lost == pipe.events.lost > 1000
    assert lines[-2]["lost"] == lost


def test_shared_pipe_stays_blocking_for_other_writers(pipe: EventPipe) -> None:
    assert os.get_blocking(pipe.write_fd)


def fill_pipe(pipe: int) -> None:
    """Writes to the pipe until no further byte fits."""
    nonblocking_fd = os.open(f"/dev/fd/{pipe}", os.O_WRONLY | os.O_NONBLOCK)
    with contextlib.suppress(BlockingIOError):
        while True:
            os.write(nonblocking_fd, b".")
    os.close(nonblocking_fd)


def put_key(node: LoopbackNode, key: str) -> None:
    url = f"{node.url}/kv/{key}"
    wait_until(lambda: HTTP.put(url, json={"value": 1}).is_success, f"{key} is written")


def test_closed_reader_only_causes_lost_events(pipe: EventPipe, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_log_writer, "MAX_PENDING_BYTES", 10_000)
    pipe.write(1)
    os.dup2(pipe.write_fd, pipe.read_fd)  # closes the reading end
    pipe.write(1000)
    assert pipe.events.lost > 800


def test_node_serves_and_stops_when_its_output_is_not_read(tmp_path: Path) -> None:
    """Events and log lines go to the same pipe here."""
    node = LoopbackCluster(tmp_path, 1)["n1"]
    read_fd, write_fd = os.pipe()
    fcntl.fcntl(write_fd, fcntl.F_SETPIPE_SZ, 4096)
    command = [sys.executable, "-m", "raftnode", *node.arguments, "--events", "/dev/stdout"]
    with subprocess.Popen(command, stdout=write_fd, stderr=write_fd, cwd=ROOT) as node.process:
        try:
            assert b"n1: ready for clients" in os.read(read_fd, 4096)
            for number in range(20):
                put_key(node, f"stalled-{number}")
            fill_pipe(write_fd)
            node.signal(signal.SIGTERM)
            assert node.wait() == 0
        finally:
            node.kill()
            os.close(read_fd)
            os.close(write_fd)


def test_node_logs_its_addresses_and_prints_no_events_by_default(tmp_path: Path) -> None:
    node = LoopbackCluster(tmp_path, 1)["n1"]
    command = [sys.executable, "-m", "raftnode", *node.arguments]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, cwd=ROOT) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        assert f"n1: ready for clients at 127.0.0.1:{node.address[1]} ".encode() in process.stderr.readline()
        process.terminate()
        assert process.stdout.read() == b""
        assert process.wait(TIMEOUT_SECONDS) == 0


def test_unopenable_event_file_exits_with_status_2(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """A named pipe without a reader cannot be opened."""
    os.mkfifo(tmp_path / "pipe")
    assert main([*LoopbackCluster(tmp_path, 1)["n1"].arguments, "--events", str(tmp_path / "pipe")]) == 2
    assert capsys.readouterr().err.startswith("n1: --events: [Errno 6] No such device or address")
