"""Imitates two properties of containers, since a guest has no container engine."""

import os
import subprocess
import sys
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from splitbrain.checker.scheduling import machine_limits
from splitbrain.harness.disk.disk_fault_interface import TrapSpec
from splitbrain.harness.disk.syscall_interceptor_client import SOCKET_FILE_NAME, DiskDaemonClient
from splitbrain.harness.process import seccomp_launcher
from splitbrain.harness.util.errors import HostError
from tests.guests.inside.adapters import send_line
from tests.support.harness.local_clusters import eventually

DELEGATED_CGROUP = Path("/sys/fs/cgroup/tester")

ask_node = partial(send_line, "127.0.0.1", 7000, timeout_seconds=10)


@pytest.fixture
def disks(tmp_path):
    """Starts the node n1 as a sibling of its disk daemon."""
    data = tmp_path / "data"
    data.mkdir()
    with (tmp_path / "disks.log").open("ab") as log, closing(DiskDaemonClient(log, print)) as disks:
        socket_path = disks.create_launcher_folder("n1", data) / SOCKET_FILE_NAME
        launcher = [sys.executable, "-I", "-S", seccomp_launcher.__file__, socket_path]
        with subprocess.Popen([*launcher, "go_store", "127.0.0.1:7000"], cwd=data) as node:
            try:
                eventually(lambda: ask_node("time"), "n1 serves")
                yield disks
            finally:
                node.kill()


def test_unrelated_node_has_crash_points_or_a_reason(disks, capsys):
    refusal = None
    try:
        disks.check_readable("n1")
    except HostError as error:
        refusal = str(error)
    disks.arm_trap("n1", TrapSpec(mode=None))
    for line in ("write draft 1", "rename draft final", "unlink final"):
        assert ask_node(line) == "ok"
    if refusal:
        with capsys.disabled():
            print(f"\nrefused: {refusal}")
        assert "kernel.yama.ptrace_scope" in refusal
    else:
        assert set(disks.trap_state("n1").seen) >= {"create draft", "rename final", "unlink final"}


@pytest.fixture
def parent_cgroup():
    """Moves this process into a child of a new cgroup."""
    parent = DELEGATED_CGROUP / "parent"
    (parent / "child").mkdir(parents=True)
    (parent / "cgroup.subtree_control").write_text("+cpu +memory")
    (parent / "child/cgroup.procs").write_text(str(os.getpid()))
    yield parent
    (DELEGATED_CGROUP / "session/cgroup.procs").write_text(str(os.getpid()))


def test_limits_of_parent_cgroup(parent_cgroup, monkeypatch):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _pid: set(range(64)))  # A guest has only one core.
    limit_bytes = 512 * 2**20
    assert machine_limits.count_available_cores() == 64
    assert machine_limits.measure_memory_limit_bytes() > limit_bytes
    (parent_cgroup / "cpu.max").write_text("150000 100000")
    (parent_cgroup / "memory.max").write_text(str(limit_bytes))
    assert machine_limits.count_available_cores() == 2
    assert machine_limits.measure_cpu_quota() == 1.5
    assert machine_limits.measure_memory_limit_bytes() == limit_bytes
