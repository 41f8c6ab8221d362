"""Tests the init process of a node: its exit status, and how it handles the processes that a program leaves behind."""

from __future__ import annotations

import os
import platform
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from splitbrain.harness.process import node_init_process, tree
from tests.support.harness.local_clusters import is_running
from tests.support.harness.real_time_polling import TIMEOUT_SECONDS, wait_until

StartNode = Callable[..., subprocess.Popen[str]]


@pytest.fixture
def start_node() -> Iterator[StartNode]:
    """Provides a function that runs a command under the init process, and kills all such nodes after the test."""
    nodes: list[subprocess.Popen[str]] = []

    def start_under_init(*command: str) -> subprocess.Popen[str]:
        init_command = [sys.executable, "-I", "-S", str(node_init_process.__file__), *command]
        nodes.append(subprocess.Popen(init_command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True))
        return nodes[-1]

    yield start_under_init
    for node in nodes:
        if node.poll() is None:
            tree.signal_process_tree(node.pid, signal.SIGKILL)
        node.wait()
        assert node.stdout
        node.stdout.close()


@pytest.mark.parametrize(
    "script, exit_status",
    [
        ("exit 7", 7),
        ("exit 255", 255),
        ("kill -KILL $$", -signal.SIGKILL),
        ("kill -SEGV $$", -signal.SIGSEGV),
        ("(setsid sh -c 'sleep 0.1; exit 5' &)", 5),
        ("(setsid sh -c 'sleep 0.1; kill -ABRT $$' &); (sleep 0.2 &)", -signal.SIGABRT),
        ("(sleep 0.1 &)", 0),
    ],
)
def test_init_exits_with_the_status_of_the_program_or_of_its_failed_daemon(
    start_node: StartNode, script: str, exit_status: int
) -> None:
    assert start_node("sh", "-c", script).wait(TIMEOUT_SECONDS) == exit_status


def test_leftover_processes_are_killed_when_the_program_fails(start_node: StartNode) -> None:
    node = start_node("sh", "-c", "(setsid sleep 1000 & echo $!); exit 3")
    assert node.wait(TIMEOUT_SECONDS) == 3
    assert node.stdout
    assert not is_running(int(node.stdout.readline()))


def test_error_for_a_missing_program_names_the_program(start_node: StartNode) -> None:
    node = start_node("no-such-store", "--option")
    assert node.communicate()[0] == "no-such-store cannot be started: No such file or directory\n"
    assert node.returncode == node_init_process.EXIT_NOT_STARTED


def test_sigterm_is_forwarded_to_daemons_and_init_waits_for_their_shutdown(start_node: StartNode) -> None:
    daemon_script = 'trap "sleep 0.2; echo stopped; exit 0" TERM; echo started; while :; do sleep 0.01; done'
    node = start_node("sh", "-c", f"setsid sh -c '{daemon_script}' & wait")
    assert node.stdout
    assert node.stdout.readline() == "started\n"
    node.terminate()
    # The shell may print "Terminated" before the daemon's last line.
    assert node.stdout.read().endswith("stopped\n")


SUPERVISOR_SCRIPT = """
import signal, subprocess, sys
worker = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM, signal.SIGUSR1])
print("started", flush=True)
signal.sigwait([signal.SIGTERM])
print("stopping", flush=True)
signal.sigwait([signal.SIGUSR1])
worker.communicate()
print("the worker exited with", worker.returncode)
"""


@pytest.mark.parametrize("wrapper", [(), ("sh", "-c", '"$@"; true', "sh")])
def test_sigterm_leaves_workers_to_their_supervisor(start_node: StartNode, wrapper: tuple[str, ...]) -> None:
    node = start_node(*wrapper, sys.executable, "-c", SUPERVISOR_SCRIPT)
    assert node.stdout
    assert node.stdout.readline() == "started\n"
    *_, supervisor, _worker = node_init_process.list_descendants(str(node.pid))
    node.terminate()
    assert node.stdout.readline() == "stopping\n"
    # Once the init process sleeps again, it has sent all its signals.
    wait_until(lambda: Path(f"/proc/{node.pid}/stat").read_text().split()[2] == "S")
    os.kill(int(supervisor), signal.SIGUSR1)
    assert node.stdout.read() == "the worker exited with 0\n"


def test_service_gets_its_stop_signal_and_ends_with_its_program() -> None:
    command = ["sh", "-c", "trap '' USR1; sleep 1000 & trap 'exit 7' USR1; echo started; wait"]
    script = f"from {node_init_process.__name__} import main; main({command}, container_stop_signal={signal.SIGUSR1})"
    with subprocess.Popen([sys.executable, "-c", script], stdout=subprocess.PIPE) as node:
        assert node.stdout
        node.stdout.readline()
        node.terminate()
        assert node.wait(TIMEOUT_SECONDS) == 7


def test_program_does_not_see_variables_that_python_has_added(
    start_node: StartNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Python sets LC_CTYPE if no locale is configured, and databases choose their encoding from that variable."""
    for name in ("LANG", "LC_ALL", "LC_CTYPE"):
        monkeypatch.delenv(name, raising=False)
    assert "LC_CTYPE" not in start_node("env").communicate()[0]


EXITING_MAIN_THREAD_SCRIPT = """
import ctypes, os, threading, time
def print_pid_and_spin():
    time.sleep(0.1)
    print(os.getpid(), flush=True)
    while True: pass
threading.Thread(target=print_pid_and_spin).start()
ctypes.CDLL(None).syscall(60, 0)  # The system call exit(2) ends only the calling thread.
"""


@pytest.mark.skipif(platform.machine() != "x86_64", reason="the script uses a system call number of x86-64")
def test_process_with_an_exited_main_thread_counts_as_stopped_only_if_all_threads_are(start_node: StartNode) -> None:
    node = start_node(sys.executable, "-c", EXITING_MAIN_THREAD_SCRIPT)
    assert node.stdout
    store_pid = int(node.stdout.readline())
    assert tree.descendant_pids(node.pid) == {store_pid}
    node.send_signal(signal.SIGSTOP)
    wait_until(lambda: Path(f"/proc/{node.pid}/stat").read_text().split()[2] == "T")
    assert not tree.is_process_tree_stopped(node.pid)
    tree.signal_process_tree(node.pid, signal.SIGSTOP)
    wait_until(lambda: tree.is_process_tree_stopped(node.pid))
