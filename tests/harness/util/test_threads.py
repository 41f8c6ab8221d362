"""Tests the file barrier at which two processes wait for each other."""

from __future__ import annotations

import threading
import time
from pathlib import Path

from splitbrain.harness.util.threads import wait_at_file_barrier


def test_first_arrival_waits_at_the_barrier_for_the_second(tmp_path: Path) -> None:
    files, release_times_ns = (tmp_path / "a", tmp_path / "b"), dict[str, int]()

    def arrive_at_barrier(name: str, *markers: Path) -> None:
        assert wait_at_file_barrier(*markers, timeout_seconds=600)
        release_times_ns[name] = time.time_ns()

    early = threading.Thread(target=arrive_at_barrier, args=("early", *files))
    early.start()
    early.join(0.3)
    assert not release_times_ns
    arrive_at_barrier("late", *files[::-1])
    early.join()
    assert min(release_times_ns.values()) >= max(file.stat().st_mtime_ns for file in files)


def test_barrier_times_out_if_the_peer_never_arrives(tmp_path: Path) -> None:
    assert not wait_at_file_barrier(tmp_path / "a", tmp_path / "b", timeout_seconds=0.05)
