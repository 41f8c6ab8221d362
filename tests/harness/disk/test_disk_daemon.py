"""Tests the disk daemon with a real program: delayed syncs, failing syncs, and the data that survives a power cut."""

from __future__ import annotations

import errno
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from splitbrain.harness.disk.disk_fault_interface import FileActivity, SyncFault
from splitbrain.harness.disk.syscall_interceptor_client import DiskDaemonClient, wrap_in_seccomp_launcher
from splitbrain.harness.disk.syscall_interceptor_daemon import HARMLESS_ERRNOS
from splitbrain.harness.process.seccomp import SeccompListener, SystemCall
from tests.support.harness.real_time_polling import TIMEOUT_SECONDS, wait_until
from tests.support.sampling import tiered_params

WRITER_SCRIPT = """
import itertools, os, sys
fd = os.open("log", os.O_RDWR | os.O_CREAT)
sync_file = getattr(os, sys.argv[1], lambda _fd: None)
for number in itertools.count(1):
    os.pwrite(fd, b"%09d\\n" % number, 10 * number)
    try:
        sync_file(fd)
    except OSError as error:
        print("failed", error.errno, flush=True)
        break
    print(number, flush=True)
"""


class WriterNode:
    """Runs a program that writes numbers to a file, and acknowledges each number by printing it after the sync."""

    def __init__(self, folder: Path) -> None:
        self.data_folder = folder / "data"
        self.data_folder.mkdir()
        self.output = folder / "output"
        with (folder / "errors").open("ab") as error_log:
            self.disks = DiskDaemonClient(error_log, pytest.fail)
        self._process: subprocess.Popen[bytes] | None = None

    def start_script(self, script: str, *arguments: str) -> None:
        command = wrap_in_seccomp_launcher([sys.executable, "-c", script, *arguments])
        with self.disks.open_launcher_socket("n1", self.data_folder) as stdin, self.output.open("ab") as output:
            self._process = subprocess.Popen(command, stdin=stdin.fileno(), stdout=output, cwd=self.data_folder)

    def start_writer(self, sync_function: str = "fdatasync") -> None:
        self.start_script(WRITER_SCRIPT, sync_function)
        self.await_more_acknowledgements()

    def await_more_acknowledgements(self) -> None:
        initial_size = self.output.stat().st_size
        wait_until(lambda: self.output.stat().st_size > initial_size + 100)

    def last_acknowledged_number(self) -> int:
        return int(self.output.read_bytes().split()[-1])

    def has_stored_number(self, number: int) -> bool:
        return b"%09d\n" % number in (self.data_folder / "log").read_bytes()

    def kill(self) -> None:
        if self._process:
            self._process.kill()
            self._process.wait()


@pytest.fixture
def node(tmp_path: Path) -> Iterator[WriterNode]:
    writer_node = WriterNode(tmp_path)
    yield writer_node
    writer_node.kill()
    writer_node.disks.close()


@pytest.mark.parametrize("sync_function", tiered_params(["fsync", "fdatasync"], gate=["fsync"]))
def test_power_cut_keeps_all_synced_writes(node: WriterNode, sync_function: str) -> None:
    node.start_writer(sync_function)
    for seed in range(3):
        node.disks.start_tracking_syncs("n1")
        node.await_more_acknowledgements()
        node.kill()
        last_number = node.last_acknowledged_number()
        assert node.disks.cut_power("n1", seed)["synced"] > 0
        assert node.has_stored_number(last_number)
        node.start_writer(sync_function)


def test_power_cut_discards_writes_that_were_acknowledged_without_a_sync(node: WriterNode) -> None:
    node.start_writer("no sync")
    number_before_tracking = node.last_acknowledged_number()
    node.disks.start_tracking_syncs("n1")
    node.await_more_acknowledgements()
    node.disks.prepare_power_cut("n1")
    node.kill()
    last_number = node.last_acknowledged_number()
    assert node.has_stored_number(last_number)
    assert node.disks.cut_power("n1", 0)["blocks"] > 0
    assert not node.has_stored_number(last_number)
    assert node.has_stored_number(number_before_tracking)


def test_delayed_sync_blocks_the_program_until_the_fault_is_removed(node: WriterNode) -> None:
    node.start_writer()
    long_delay = SyncFault(delay_seconds=2 * TIMEOUT_SECONDS)
    node.disks.add_sync_fault("n1", long_delay)
    wait_until(lambda: node.disks.sync_counts("n1").waiting)
    last_number = node.last_acknowledged_number()
    time.sleep(0.1)
    assert node.last_acknowledged_number() == last_number
    node.disks.remove_sync_fault("n1", long_delay)
    node.await_more_acknowledgements()
    assert node.disks.sync_counts("n1").delayed == 1


def test_failing_sync_returns_its_errno_to_the_program(node: WriterNode) -> None:
    node.start_writer()
    node.disks.add_sync_fault("n1", SyncFault(error=errno.ENOSPC))
    wait_until(lambda: node.output.read_text().split()[-2:] == ["failed", str(errno.ENOSPC)])
    assert node.disks.sync_counts("n1").failed == 1


# This script writes one file with each mechanism that does or does not make data durable, and names the file after it.
SYNC_VARIANTS_SCRIPT = """
import ctypes, fcntl, mmap, os, struct, time

DURABLE, VOLATILE = b"durable", b"volatile"
AT_FDCWD, IOCB_CMD_PWRITE, IOCB_CMD_FDSYNC = -100, 1, 3
SYSCALL_NUMBERS = {"x86_64": (206, 209, 208, 277, 437), "aarch64": (0, 2, 4, 84, 437)}
IO_SETUP, IO_SUBMIT, IO_GETEVENTS, SYNC_FILE_RANGE, OPENAT2 = SYSCALL_NUMBERS[os.uname().machine]
syscall = ctypes.CDLL(None, use_errno=True).syscall
syscall.restype = ctypes.c_long


def make_syscall(number, *arguments):
    result = syscall(*(value if isinstance(value, bytes) else ctypes.c_long(value) for value in (number, *arguments)))
    assert result >= 0, (number, os.strerror(ctypes.get_errno()))
    return result


def allocate_buffer(content, length):
    buffer = ctypes.create_string_buffer(content, length)
    return buffer, ctypes.addressof(buffer)


def submit_aio_request(fd, opcode, content=b"", flags=0):
    context = ctypes.c_ulong()
    make_syscall(IO_SETUP, 1, ctypes.addressof(context))
    data, data_address = allocate_buffer(content, len(content) + 1)
    fields = (0, 0, flags, opcode, 0, fd, data_address if content else 0, len(content), 0, 0, 0, 0)
    iocb, iocb_address = allocate_buffer(struct.pack("=QIIHhIQQQQII", *fields), 64)
    pointers, pointers_address = allocate_buffer(struct.pack("=Q", iocb_address), 8)
    events, events_address = allocate_buffer(b"", 32)
    make_syscall(IO_SUBMIT, context.value, 1, pointers_address)
    make_syscall(IO_GETEVENTS, context.value, 1, 1, events_address, 0)


def create_file(name, flags=0):
    return os.open(name, os.O_RDWR | os.O_CREAT | flags)


def write_and_then(fd, content, after_write=lambda fd: None):
    os.write(fd, content)
    after_write(fd)


def write_after_openat2():
    open_how, address = allocate_buffer(struct.pack("=QQQ", os.O_RDWR | os.O_CREAT | os.O_DSYNC, 0o600, 0), 24)
    os.write(make_syscall(OPENAT2, AT_FDCWD, b"openat2", address, 24), DURABLE)


def fsync_in_child_process(fd):
    if not os.fork():
        os.fsync(fd)
        os._exit(0)
    os.wait()


def write_through_mmap(name, with_msync):
    fd = create_file(name)
    os.truncate(fd, mmap.PAGESIZE)
    os.fsync(fd)
    with mmap.mmap(fd, mmap.PAGESIZE) as memory:
        memory[:9] = (DURABLE if with_msync else VOLATILE).ljust(9)
        if with_msync:
            memory.flush()


early_fd = create_file("early", os.O_DSYNC)
fds = {name: create_file(name) for name in ("plain", "range", "flags", "aio-plain", "map")}
open("ready", "w").close()
while not os.path.exists("go"):
    time.sleep(0.01)
# The kernel rejects these invalid pointers, and the disk daemon must survive them.
for invalid_pointer in (8, -8):
    for number in (IO_SUBMIT, OPENAT2):
        assert syscall(*map(ctypes.c_long, (number, -1, -1, invalid_pointer, 24))) < 0
os.write(early_fd, DURABLE)
write_and_then(create_file("fsync"), DURABLE, os.fsync)
write_and_then(create_file("fdatasync"), DURABLE, os.fdatasync)
RWF_DSYNC, RWF_SYNC = 2, 4
def pwritev2(fd, parts, flags):  # conda's Python lacks it.
    vectors = (ctypes.c_char_p * 4)(*(field for part in parts for field in (part, len(part))))
    assert ctypes.CDLL(None).pwritev2(fd, vectors, len(parts), ctypes.c_long(0), flags) > 0
pwritev2(create_file("pwritev2"), [DURABLE[:4], DURABLE[4:]], RWF_DSYNC)
pwritev2(create_file("pwritev2-sync"), [DURABLE], RWF_SYNC)
pwritev2(create_file("appended", os.O_APPEND), [DURABLE], RWF_DSYNC)
os.write(create_file("o-dsync", os.O_DSYNC), DURABLE)
os.write(os.open("o-sync", os.O_RDWR | os.O_CREAT | os.O_SYNC, dir_fd=os.open(".", os.O_RDONLY)), DURABLE)
os.write(create_file(os.path.abspath("absolute"), os.O_DSYNC), DURABLE)
submit_aio_request(create_file("aio-write"), IOCB_CMD_PWRITE, DURABLE, RWF_DSYNC)
write_and_then(create_file("aio-sync"), DURABLE, lambda fd: submit_aio_request(fd, IOCB_CMD_FDSYNC))
write_after_openat2()
write_and_then(create_file("fork"), DURABLE, fsync_in_child_process)
write_through_mmap("msync", True)
write_through_mmap("map", False)
write_and_then(fds["plain"], VOLATILE)
write_and_then(fds["range"], VOLATILE, lambda fd: make_syscall(SYNC_FILE_RANGE, fd, 0, 0, 7))
fcntl.fcntl(fds["flags"], fcntl.F_SETFL, os.O_DSYNC)  # The kernel ignores O_DSYNC in F_SETFL.
write_and_then(fds["flags"], VOLATILE)
submit_aio_request(fds["aio-plain"], IOCB_CMD_PWRITE, VOLATILE)
os.write(create_file("new", os.O_DSYNC), DURABLE)
os.rename("new", "renamed")
try:
    os.open("missing", os.O_RDWR | os.O_DSYNC)  # Stores probe for the next segment of their log like this.
except FileNotFoundError:
    write_and_then(create_file("after-missing"), VOLATILE)
os.rename("go", "done")
time.sleep(600)
"""


def test_power_cut_keeps_data_from_every_kind_of_sync_and_no_other_data(node: WriterNode) -> None:
    node.start_script(SYNC_VARIANTS_SCRIPT)
    wait_until((node.data_folder / "ready").exists)
    node.disks.start_tracking_syncs("n1")
    (node.data_folder / "go").touch()
    wait_until((node.data_folder / "done").exists)
    node.kill()
    node.disks.cut_power("n1", 0)
    contents = {path.name: path.read_bytes().strip(b"\0 ") for path in node.data_folder.iterdir()}
    durable_files = {name for name, content in contents.items() if content == b"durable"}
    assert {name for name, content in contents.items() if content} == durable_files
    empty_files = contents.keys() - durable_files
    assert empty_files == {"ready", "done", "plain", "range", "flags", "aio-plain", "map", "after-missing"}


def test_daemon_survives_a_node_that_is_killed_during_a_delayed_sync(node: WriterNode) -> None:
    """The daemon must not respond to the sync through the closed seccomp listener when the delay expires."""
    node.start_writer()
    short_delay = SyncFault(delay_seconds=0.2)
    node.disks.add_sync_fault("n1", short_delay)
    wait_until(lambda: node.disks.sync_counts("n1").waiting)
    node.kill()
    wait_until(lambda: not node.disks.sync_counts("n1").waiting)
    time.sleep(0.3)
    node.disks.remove_sync_fault("n1", short_delay)
    node.start_writer()


def test_copies_of_synced_files_are_removed_on_close(node: WriterNode) -> None:
    node.start_writer()
    node.disks.start_tracking_syncs("n1")
    copies_folder = node.data_folder.with_name("synced")
    assert copies_folder.is_dir()
    node.disks.close()
    assert not copies_folder.exists()


def test_death_of_a_disk_daemon_is_reported_with_its_exit_status(tmp_path: Path) -> None:
    errors = []
    with (tmp_path / "errors").open("ab") as error_log:
        disks = DiskDaemonClient(error_log, errors.append)
    (tmp_path / "data").mkdir()
    try:
        with disks.open_launcher_socket("n1", tmp_path / "data"):
            os.kill(disks._daemons["n1"].pid, signal.SIGKILL)
        wait_until(lambda: errors)
    finally:
        disks.close()
    assert len(errors) == 1
    assert "the disk daemon of n1 has ended (exit status -9)" in str(errors[0])


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("torn_bytes, rest", [(2, b"lo"), (0, b""), (99, b"los")])
def test_torn_append_and_truncation_are_reported_once(node, torn_bytes, rest):
    log = node.data_folder / "log"
    log.write_bytes(b"synced")
    node.start_script("import os; os.truncate('log', 4); print(1)")
    wait_until(lambda: node.output.stat().st_size)
    node.kill()
    node.disks.prepare_power_cut("n1")
    with log.open("ab") as file:
        file.write(b"lost")
    node.disks.cut_power("n1", 0, torn_bytes=torn_bytes)
    assert log.read_bytes() == b"sync" + rest
    assert node.disks.take_activity("n1") == FileActivity({"truncate log"}, was_torn=bool(rest))
    assert node.disks.take_activity("n1") == FileActivity()


@pytest.mark.skipif(os.geteuid() == 0, reason="root may read any process's memory")
def test_refused_access_is_not_taken_for_a_dead_process(node):
    node.start_script("import ctypes; ctypes.CDLL(None).prctl(4, 0); open('log', 'w')")  # PR_SET_DUMPABLE
    wait_until((node.data_folder / "log").exists)
    assert "cannot be read from its memory" in node.disks.collect_observations().refused_access


def test_interrupted_call_is_harmless_to_later_power_cuts(monkeypatch):
    monkeypatch.setattr(SeccompListener, "is_call_pending", lambda *_: False)
    call = SystemCall(0, os.getpid(), "renameat", ())
    with pytest.raises(ProcessLookupError) as raised, SeccompListener(0).open_caller_memory(call):
        pass
    assert raised.value.errno in HARMLESS_ERRNOS
