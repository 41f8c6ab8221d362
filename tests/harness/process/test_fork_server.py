"""The process from which keepers are forked: how long it lives, and what its death means."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from splitbrain.harness.disk import daemon_client
from splitbrain.harness.process.fork_client import FORK_SERVER
from splitbrain.harness.process.rpc_client import DaemonProcess
from tests.support.harness.local_clusters import eventually, is_running


def start_keeper(folder: Path) -> tuple[DaemonProcess, int]:
    """Returns a disk keeper, and the id of its parent."""
    with (folder / "errors").open("ab") as errors:
        keeper = DaemonProcess("a keeper", daemon_client.MODULE, errors, pytest.fail)
    keeper.rpc.await_reply(keeper.rpc.startup_reply)
    return keeper, int(Path(f"/proc/{keeper.pid}/stat").read_text().rpartition(")")[2].split()[1])


def use_keeper(folder: Path) -> int:
    keeper, parent = start_keeper(folder)
    keeper.close()
    assert not is_running(keeper.pid)
    return parent


def test_a_search_uses_one_fork_server_and_has_no_thread_for_it(tmp_path):
    """With another thread, the checker would not fork its workers."""
    threads = set(threading.enumerate())
    with FORK_SERVER.keep_alive():
        assert use_keeper(tmp_path) == use_keeper(tmp_path)
        assert set(threading.enumerate()) <= threads


def test_a_fork_server_that_has_died_is_replaced_and_breaks_no_run(tmp_path):
    keeper, server = start_keeper(tmp_path)
    os.kill(server, signal.SIGKILL)
    os.waitid(os.P_PID, server, os.WEXITED | os.WNOWAIT)
    assert use_keeper(tmp_path) != server
    assert is_running(keeper.pid)
    keeper.close()


HARNESS = """
import sys
from splitbrain.harness.disk import client as disks
from splitbrain.harness.process import init
from splitbrain.harness.process.rpc_client import RpcServerProcess
RpcServerProcess("a keeper", disks.MODULE, sys.stderr.buffer, print).close()
print(*init.descendants(), flush=True)
RpcServerProcess("a keeper", disks.MODULE, sys.stderr.buffer, print)
print(*init.descendants(), flush=True)
input()
"""


def test_the_fork_server_ends_with_its_last_child_and_with_a_harness_that_is_killed():
    command = [sys.executable, "-P", "-c", HARNESS]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as harness:
        after_close, running = (harness.stdout.readline().split() for _ in range(2))
        harness.kill()
    assert (after_close, len(running)) == ([], 2)
    eventually(lambda: not any(is_running(int(pid)) for pid in running), "the end of the fork server and its child")
