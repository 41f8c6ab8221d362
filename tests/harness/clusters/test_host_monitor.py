"""Tests the measurement of shortages, on a copy of /proc."""

from types import SimpleNamespace

import pytest

from splitbrain.harness.clusters import host_monitor
from splitbrain.harness.clusters.host_monitor import HostMonitor
from splitbrain.harness.record.subjects import Shortage
from splitbrain.harness.util.units import SECOND


@pytest.mark.parametrize(
    "kills, available_kib, expected",
    [(3, 1 << 20, set()), (4, 1 << 20, {Shortage.OOM_KILL}), (3, 1000, {Shortage.LOW_MEMORY})],
)
def test_only_new_oom_kills_and_little_memory_count(tmp_path, kills, available_kib, expected):
    (tmp_path / "meminfo").write_text(f"MemFree: 1 kB\nMemAvailable: {available_kib} kB\n")
    (tmp_path / "vmstat").write_text("oom_kill 3\n")
    monitor = HostMonitor(tmp_path)
    (tmp_path / "next").write_text(f"oom_kill {kills}\n")
    (tmp_path / "next").replace(tmp_path / "vmstat")
    assert {kind for _, kind in monitor.close()} - {Shortage.STALL} == expected


@pytest.mark.parametrize("worked_seconds, stalls", [(0, [Shortage.STALL]), (100, [])])
def test_time_that_splitbrain_has_worked_itself_is_no_stall(monkeypatch, worked_seconds, stalls):
    readings = {"monotonic_ns": iter([0, 100 * SECOND]), "process_time_ns": iter([0, worked_seconds * SECOND])}
    monkeypatch.setattr(
        host_monitor, "time", SimpleNamespace(**{name: each.__next__ for name, each in readings.items()})
    )
    monkeypatch.setattr(host_monitor, "INTERVAL_NS", 50 * SECOND)
    assert [kind for _, kind in HostMonitor().close() if kind is Shortage.STALL] == stalls
