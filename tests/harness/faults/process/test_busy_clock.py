"""A node's clock can be changed even if a thread was descheduled in the middle of reading it."""

from __future__ import annotations

from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from splitbrain.harness.faults.process import clock
from splitbrain.harness.process import faketime
from splitbrain.harness.process.faketime import ClockBusyError


class StarvedNode:
    """Has one thread, which leaves the clock function only after the node has been resumed for some time."""

    pid = 7

    def __init__(self, monkeypatch: pytest.MonkeyPatch, wait_seconds: float) -> None:
        self._wait_seconds = wait_seconds
        self._is_suspended = False
        monkeypatch.setattr(faketime, "time", SimpleNamespace(sleep=self._pass_time))
        monkeypatch.setattr(clock, "list_live_pids_in_tree", lambda pid: [pid])
        monkeypatch.setattr(clock, "ProcessClocks", self._open_clocks)

    @contextmanager
    def suspend_temporarily(self):
        self._is_suspended = True
        yield True
        self._is_suspended = False

    def _pass_time(self, seconds: float) -> None:
        if not self._is_suspended:
            self._wait_seconds -= seconds

    def _open_clocks(self, pid: int):
        if self._wait_seconds > 0:
            raise ClockBusyError(f"process {pid} is reading a clock")
        return SimpleNamespace(close=lambda: None)


def test_the_node_gets_time_to_finish_reading_its_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    node = StarvedNode(monkeypatch, wait_seconds=1.0)
    assert clock.call_on_each_process_clock(node, lambda _clocks: "changed") == {7: "changed"}


def test_the_attempts_end(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(ClockBusyError):
        clock.call_on_each_process_clock(StarvedNode(monkeypatch, wait_seconds=60.0), lambda _clocks: None)
