"""Processes that begin at the same moment."""

from __future__ import annotations

import threading
import time
from pathlib import Path

from splitbrain.harness.util.threads import wait_at_file_barrier


def test_whoever_comes_first_waits_for_the_other(tmp_path: Path) -> None:
    files, left = (tmp_path / "a", tmp_path / "b"), dict[str, int]()

    def come(name: str, *places: Path) -> None:
        assert wait_at_file_barrier(*places, timeout_seconds=60)
        left[name] = time.time_ns()

    early = threading.Thread(target=come, args=("early", *files))
    early.start()
    early.join(0.3)
    assert not left
    come("late", *files[::-1])
    early.join()
    assert min(left.values()) >= max(file.stat().st_mtime_ns for file in files), "both know that the other one is there"


def test_who_waits_in_vain_goes_on_alone(tmp_path: Path) -> None:
    assert not wait_at_file_barrier(tmp_path / "a", tmp_path / "b", timeout_seconds=0.05)
