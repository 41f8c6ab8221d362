"""Tests the limits of both versions of cgroups on imitated files. `tests/guests/` tries a real hierarchy."""

import os

import pytest

from splitbrain.checker.scheduling import machine_limits

V1 = "1 0 0:1 /docker/a {0}/cpu rw - cgroup cgroup rw,cpu\n2 0 0:2 /docker/a {0}/memory rw - cgroup cgroup rw,memory"
V2 = "1 0 0:1 / {0} rw shared:4 - cgroup2 cgroup2 rw"
V1_GROUPS = "3:cpuset:/\n2:cpu,cpuacct:/docker/a\n1:memory:/docker/a\n0::/"
PERIOD = {"cpu/cpu.cfs_period_us": "100"}


@pytest.mark.parametrize(
    "mounts, groups, files, cores, memory_bytes",
    [
        (V2, "0::/a/b", {"a/b/cpu.max": "max 100", "a/cpu.max": "150 100", "a/memory.max": "77"}, 1.5, 77),
        (V2, "0::/", {"cpu.max": "9000 100", "memory.max": "max", "other/memory.max": "1"}, 64, 2048),
        (V1, V1_GROUPS, {**PERIOD, "cpu/cpu.cfs_quota_us": "50", "memory/memory.limit_in_bytes": "77"}, 0.5, 77),
        (V1, V1_GROUPS, {**PERIOD, "cpu/cpu.cfs_quota_us": "-1"}, 64, 2048),
        ("", "", {}, 64, 2048),
    ],
    ids=["v2-parent", "v2-wide", "v1-container", "v1-unlimited", "none"],
)
def test_tightest_limit_counts(tmp_path, monkeypatch, mounts, groups, files, cores, memory_bytes):
    proc = {"self/mountinfo": mounts.format(tmp_path), "self/cgroup": groups, "meminfo": "MemAvailable:  2 kB"}
    for name, text in {**files, **proc}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    monkeypatch.setattr(machine_limits, "PROC", tmp_path)
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: range(64), raising=False)
    assert (machine_limits.measure_cpu_quota(), machine_limits.measure_memory_limit_bytes()) == (cores, memory_bytes)
    assert machine_limits.count_available_cores() >= 1
