"""The first process of a node: how it ends, and what it holds together."""

from __future__ import annotations

import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from splitbrain.harness.process import init, tree
from tests.support.harness.local_clusters import eventually, is_running

Start = Callable[..., subprocess.Popen[str]]


@pytest.fixture
def start() -> Iterator[Start]:
    """Starts a node's program."""
    begun: list[subprocess.Popen[str]] = []

    def begin(*command: str) -> subprocess.Popen[str]:
        words = [sys.executable, "-I", "-S", str(init.__file__), *command]
        begun.append(subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True))
        return begun[-1]

    yield begin
    for each in begun:
        if each.poll() is None:
            tree.signal_tree(each.pid, signal.SIGKILL)
        each.wait()
        assert each.stdout
        each.stdout.close()


def shell(words: str) -> tuple[str, ...]:
    return "sh", "-c", words


@pytest.mark.parametrize(
    "words, status",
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
def test_a_node_ends_as_its_program_or_what_that_has_left(start: Start, words: str, status: int) -> None:
    assert start(*shell(words)).wait(30) == status


def test_what_a_program_has_left_ends_when_it_fails(start: Start) -> None:
    failed = start(*shell("(setsid sleep 1000 & echo $!); exit 3"))
    assert failed.wait(30) == 3
    assert failed.stdout
    assert not is_running(int(failed.stdout.readline()))


def test_a_program_that_is_missing_is_named(start: Start) -> None:
    missing = start("no-such-store", "--option")
    assert missing.communicate()[0] == "no-such-store cannot be started: No such file or directory\n"
    assert missing.returncode == init.EXIT_NOT_STARTED


def test_daemons_are_asked_to_stop_and_have_the_time_for_it(start: Start) -> None:
    orderly = 'trap "sleep 0.2; echo stopped; exit 0" TERM; echo there; while :; do sleep 0.01; done'
    node = start(*shell(f"setsid sh -c '{orderly}' & wait"))
    assert node.stdout
    assert node.stdout.readline() == "there\n"
    node.terminate()
    assert node.stdout.read().endswith("stopped\n")  # the shell may say that it was terminated


def test_a_program_finds_the_environment_that_its_node_was_given(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    """Python sets LC_CTYPE where nothing is said of a locale, and databases choose their encoding by that."""
    for name in ("LANG", "LC_ALL", "LC_CTYPE"):
        monkeypatch.delenv(name, raising=False)
    assert "LC_CTYPE" not in start("env").communicate()[0]


THREADS = """
import ctypes, os, threading, time
def go_on():
    time.sleep(0.1)
    print(os.getpid(), flush=True)
    while True: pass
threading.Thread(target=go_on).start()
ctypes.CDLL(None).syscall(60, 0)  # ends this thread alone
"""


@pytest.mark.skipif(
    not Path("/lib64/ld-linux-x86-64.so.2").exists(), reason="the number of a system call is that of x86-64"
)
def test_a_process_whose_first_thread_has_ended_is_stopped_only_with_its_others(start: Start) -> None:
    node = start(sys.executable, "-c", THREADS)
    assert node.stdout
    store = int(node.stdout.readline())
    assert tree.descendant_pids(node.pid) == {store}
    node.send_signal(signal.SIGSTOP)
    eventually(lambda: Path(f"/proc/{node.pid}/stat").read_text().split()[2] == "T", "a first process that is stopped")
    assert not tree.is_tree_stopped(node.pid)
    tree.signal_tree(node.pid, signal.SIGSTOP)
    eventually(lambda: tree.is_tree_stopped(node.pid), "all stopped")
