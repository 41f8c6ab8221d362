"""Tests when the fork server starts and stops, and that its death does not affect the daemons that it has forked."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from splitbrain.harness.disk.syscall_interceptor_client import DISK_DAEMON_MODULE
from splitbrain.harness.process.rpc_client import DaemonProcess
from splitbrain.harness.runner.series import open_series
from tests.support.harness.local_clusters import is_running
from tests.support.harness.real_time_polling import wait_until


def start_disk_daemon(folder: Path) -> tuple[DaemonProcess, int]:
    """Returns a disk daemon and the process id of the fork server that has started it."""
    with (folder / "errors").open("ab") as error_log:
        daemon = DaemonProcess("a daemon", DISK_DAEMON_MODULE, error_log, pytest.fail)
    daemon.rpc.await_reply(daemon.rpc.startup_reply)
    return daemon, int(Path(f"/proc/{daemon.pid}/stat").read_text().rpartition(")")[2].split()[1])


def start_and_stop_disk_daemon(folder: Path) -> int:
    """Returns the process id of the fork server that has started the daemon."""
    daemon, fork_server_pid = start_disk_daemon(folder)
    daemon.close()
    assert not is_running(daemon.pid)
    return fork_server_pid


def test_series_reuses_one_fork_server_without_starting_a_thread(tmp_path):
    """The checker forks its workers only while the harness has a single thread."""
    threads_before = set(threading.enumerate())
    with open_series():
        assert start_and_stop_disk_daemon(tmp_path) == start_and_stop_disk_daemon(tmp_path)
        assert set(threading.enumerate()) <= threads_before


def test_dead_fork_server_is_replaced_and_its_daemons_keep_running(tmp_path):
    daemon, fork_server_pid = start_disk_daemon(tmp_path)
    os.kill(fork_server_pid, signal.SIGKILL)
    os.waitid(os.P_PID, fork_server_pid, os.WEXITED | os.WNOWAIT)
    assert start_and_stop_disk_daemon(tmp_path) != fork_server_pid
    assert is_running(daemon.pid)
    daemon.close()


HARNESS_SCRIPT = """
import sys
from splitbrain.harness.disk.syscall_interceptor_client import DISK_DAEMON_MODULE
from splitbrain.harness.process.node_init_process import list_descendants
from splitbrain.harness.process.rpc_client import DaemonProcess
DaemonProcess("a daemon", DISK_DAEMON_MODULE, sys.stderr.buffer, print).close()
print(*list_descendants(), flush=True)
DaemonProcess("a daemon", DISK_DAEMON_MODULE, sys.stderr.buffer, print)
print(*list_descendants(), flush=True)
input()
"""


def test_fork_server_exits_after_its_last_daemon_and_when_the_harness_is_killed():
    command = [sys.executable, "-P", "-c", HARNESS_SCRIPT]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as harness:
        pids_after_close = harness.stdout.readline().split()
        pids_before_kill = harness.stdout.readline().split()
        harness.kill()
    assert (pids_after_close, len(pids_before_kill)) == ([], 2)
    wait_until(lambda: not any(is_running(int(pid)) for pid in pids_before_kill))
