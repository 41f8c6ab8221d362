"""The syncs of a real program: reported, late, failing, and all that is left after a power cut."""

from __future__ import annotations

import errno
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from splitbrain.harness.disk.daemon_client import DiskDaemonClient, wrap_in_seccomp_launcher
from splitbrain.harness.disk.interface import SyncFault

PATIENCE = 30.0
WRITER = """
import os, sys
file, how, number = os.open("log", os.O_RDWR | os.O_CREAT | int(sys.argv[1])), sys.argv[2], 0
while True:
    number += 1
    os.pwrite(file, b"%09d\\n" % number, 10 * number)
    try:
        getattr(os, how, lambda _file: None)(file)
    except OSError as error:
        print("refused", error.errno, flush=True)
        break
    print(number, flush=True)
"""


class Node:
    """A program that writes numbers, and says each of them once it has synced it."""

    def __init__(self, folder: Path) -> None:
        self.data, self.said = folder / "data", folder / "said"
        self.data.mkdir()
        with (folder / "errors").open("ab") as errors:
            self.disks = DiskDaemonClient(errors, pytest.fail)
        self.process: subprocess.Popen[bytes] | None = None

    def start(self, how: str = "fdatasync", flags: int = 0) -> None:
        command = wrap_in_seccomp_launcher([sys.executable, "-c", WRITER, str(flags), how])
        with self.disks.open_launcher_socket("n1", self.data) as source, self.said.open("ab") as output:
            self.process = subprocess.Popen(command, stdin=source.fileno(), stdout=output, cwd=self.data)
        self.says_more()

    def says_more(self) -> None:
        before = self.said.stat().st_size
        await_that(lambda: self.said.stat().st_size > before + 100)

    def send(self, number: signal.Signals) -> None:
        assert self.process is not None
        self.process.send_signal(number)
        if number == signal.SIGKILL:
            self.process.wait()

    def last_said(self) -> int:
        return int(self.said.read_bytes().split()[-1])

    def has(self, number: int) -> bool:
        return b"%09d\n" % number in (self.data / "log").read_bytes()

    def close(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()
        self.disks.close()


def await_that(condition: Callable[[], object]) -> None:
    end = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < end
        time.sleep(0.01)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    made = Node(tmp_path)
    yield made
    made.close()


@pytest.mark.parametrize("how", ["fsync", "fdatasync"])
def test_a_power_cut_takes_nothing_that_was_synced(node: Node, how: str) -> None:
    node.start(how)
    for seed in range(3):
        node.disks.start_tracking_syncs("n1")
        node.says_more()
        node.send(signal.SIGKILL)
        said = node.last_said()
        assert node.disks.cut_power("n1", seed)["synced"] > 0
        assert node.has(said)
        node.start(how)


def test_a_power_cut_takes_what_was_not_synced(node: Node) -> None:
    """Without a sync the program says what its disk does not have."""
    node.start("nothing")
    before = node.last_said()
    node.disks.start_tracking_syncs("n1")
    node.says_more()
    node.disks.prepare_power_cut("n1")
    node.send(signal.SIGKILL)
    said = node.last_said()
    assert node.has(said)
    assert node.disks.cut_power("n1", 0)["blocks"] > 0
    assert not node.has(said)
    assert node.has(before)


def test_syncs_take_longer_for_as_long_as_they_are_asked_to(node: Node) -> None:
    node.start()
    late = SyncFault(delay_seconds=PATIENCE * 2)
    node.disks.add_sync_fault("n1", late)
    await_that(lambda: node.disks.sync_counts("n1").waiting)
    held = node.last_said()
    time.sleep(0.1)
    assert node.last_said() == held
    node.disks.remove_sync_fault("n1", late)
    node.says_more()
    assert node.disks.sync_counts("n1").delayed == 1


def test_a_failing_sync_is_an_error_of_the_program(node: Node) -> None:
    node.start()
    node.disks.add_sync_fault("n1", SyncFault(error=errno.ENOSPC))
    await_that(lambda: b"refused" in node.said.read_bytes())
    assert node.said.read_text().split()[-2:] == ["refused", str(errno.ENOSPC)]
    assert node.disks.sync_counts("n1").failed == 1


SYNCS = """
import ctypes, fcntl, mmap, os, struct, sys, time

PROMISED, FORGOTTEN = b"promised", b"forgotten"
RWF_DSYNC, O_RDWR, O_CREAT, O_DSYNC, HERE = 2, os.O_RDWR, os.O_CREAT, os.O_DSYNC, -100
call = ctypes.CDLL(None, use_errno=True).syscall
call.restype = ctypes.c_long
NUMBERS = {"x86_64": (206, 209, 208, 277), "aarch64": (0, 2, 4, 84)}[os.uname().machine]
IO_SETUP, IO_SUBMIT, IO_GETEVENTS, SYNC_FILE_RANGE = NUMBERS


def ask(number, *arguments):
    result = call(*(each if isinstance(each, bytes) else ctypes.c_long(each) for each in (number, *arguments)))
    assert result >= 0, (number, os.strerror(ctypes.get_errno()))
    return result


def at_once(content, length):
    buffer = ctypes.create_string_buffer(content, length)
    return buffer, ctypes.addressof(buffer)


def submit(file, wish, content=b"", flags=0):
    context = ctypes.c_ulong()
    ask(IO_SETUP, 1, ctypes.addressof(context))
    text, place = at_once(content, len(content) + 1)
    request, address = at_once(struct.pack("=QIIHhIQQQQII", 0, 0, flags, wish, 0, file, place if content else 0, len(content), 0, 0, 0, 0), 64)
    pointer, where = at_once(struct.pack("=Q", address), 8)
    events, there = at_once(b"", 32)
    ask(IO_SUBMIT, context.value, 1, where)
    ask(IO_GETEVENTS, context.value, 1, 1, there, 0)


def opened(name, flags=0):
    return os.open(name, O_RDWR | O_CREAT | flags)


def by_openat2():
    how, place = at_once(struct.pack("=QQQ", O_RDWR | O_CREAT | O_DSYNC, 0o600, 0), 24)
    os.write(ask(437, HERE, b"openat2", place, 24), PROMISED)


def by_fork():
    file = opened("fork")
    os.write(file, PROMISED)
    if not os.fork():
        os.fsync(file)
        os._exit(0)
    os.wait()


def by_map(name, flush):
    file = opened(name)
    os.truncate(file, mmap.PAGESIZE)
    os.fsync(file)
    with mmap.mmap(file, mmap.PAGESIZE) as memory:
        memory[:9] = (PROMISED if flush else FORGOTTEN).ljust(9)
        if flush:
            memory.flush()


def by_rename():
    os.write(opened("new", O_DSYNC), PROMISED)
    os.rename("new", "renamed")


def written(file, content, then=lambda file: None):
    os.write(file, content)
    then(file)


early = opened("early", O_DSYNC)
before = [opened(name) for name in ("plain", "range", "flags", "aio-plain", "map")]
open("ready", "w").close()
while not os.path.exists("go"):
    time.sleep(0.01)
for nonsense in (8, -8):  # which the kernel refuses
    for number in (IO_SUBMIT, 437):
        assert call(*map(ctypes.c_long, (number, -1, -1, nonsense, 24))) < 0
os.write(early, PROMISED)
written(opened("fsync"), PROMISED, os.fsync)
written(opened("fdatasync"), PROMISED, os.fdatasync)
os.pwritev(opened("pwritev2"), [PROMISED[:4], PROMISED[4:]], 0, RWF_DSYNC)
os.pwritev(opened("pwritev2-sync"), [PROMISED], 0, os.RWF_SYNC)
os.pwritev(opened("appended", os.O_APPEND), [PROMISED], 0, RWF_DSYNC)
os.write(opened("o-dsync", O_DSYNC), PROMISED)
os.write(os.open("o-sync", O_RDWR | O_CREAT | os.O_SYNC, dir_fd=os.open(".", os.O_RDONLY)), PROMISED)
os.write(opened(os.path.abspath("absolute"), O_DSYNC), PROMISED)
submit(opened("aio-write"), 1, PROMISED, RWF_DSYNC)
written(opened("aio-sync"), PROMISED, lambda file: submit(file, 3))
by_openat2()
by_fork()
by_map("msync", True)
by_map("map", False)
written(before[0], FORGOTTEN)
written(before[1], FORGOTTEN, lambda file: ask(SYNC_FILE_RANGE, file, 0, 0, 7))
fcntl.fcntl(before[2], fcntl.F_SETFL, O_DSYNC)  # which the kernel ignores
written(before[2], FORGOTTEN)
submit(before[3], 1, FORGOTTEN)
by_rename()
try:
    os.open("missing", O_RDWR | O_DSYNC)  # as stores look for the next part of their log
except FileNotFoundError:
    written(opened("looked"), FORGOTTEN)
os.rename("go", "done")
time.sleep(600)
"""


def test_whatever_makes_data_safe_is_understood_and_nothing_else(node: Node) -> None:
    """Each file of the program is named after what it does with it."""
    with node.disks.open_launcher_socket("n1", node.data) as source:
        node.process = subprocess.Popen(
            wrap_in_seccomp_launcher([sys.executable, "-c", SYNCS]), stdin=source.fileno(), cwd=node.data
        )
    await_that((node.data / "ready").exists)
    node.disks.start_tracking_syncs("n1")
    (node.data / "go").touch()
    await_that((node.data / "done").exists)
    node.send(signal.SIGKILL)
    node.disks.cut_power("n1", 0)
    left = {path.name: path.read_bytes().strip(b"\0 ") for path in node.data.iterdir()}
    safe = {name for name, content in left.items() if content == b"promised"}
    assert {name for name, content in left.items() if content} == safe
    assert left.keys() - safe == {"ready", "done", "plain", "range", "flags", "aio-plain", "map", "looked"}


def test_who_dies_while_its_sync_waits_takes_nobody_with_it(node: Node) -> None:
    """The keeper of all disks answered a program that was gone, and ended."""
    node.start()
    late = SyncFault(delay_seconds=0.2)
    node.disks.add_sync_fault("n1", late)
    await_that(lambda: node.disks.sync_counts("n1").waiting)
    node.send(signal.SIGKILL)
    await_that(lambda: not node.disks.sync_counts("n1").waiting)
    time.sleep(0.3)
    node.disks.remove_sync_fault("n1", late)
    node.start()


def test_a_copy_that_nobody_asks_for_any_more_is_removed(node: Node) -> None:
    node.start()
    node.disks.start_tracking_syncs("n1")
    beside = node.data.with_name("synced")
    assert beside.is_dir()
    node.disks.close()
    assert not beside.exists()


def test_the_death_of_a_keeper_is_reported_with_its_exit_status(tmp_path: Path) -> None:
    reported = []
    with (tmp_path / "errors").open("ab") as errors:
        disks = DiskDaemonClient(errors, reported.append)
    (tmp_path / "data").mkdir()
    try:
        with disks.open_launcher_socket("n1", tmp_path / "data"):
            os.kill(disks._keepers["n1"].pid, signal.SIGKILL)
        await_that(lambda: reported)
    finally:
        disks.close()
    assert len(reported) == 1
    assert "the keeper of the disk of n1 has ended (exit status -9)" in str(reported[0])
