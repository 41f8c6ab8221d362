"""Tests what a real program sees while the disk daemon fails its writes."""

import ast
import errno
import socket
import subprocess
import sys

import pytest

from splitbrain.harness.disk.disk_fault_interface import WriteCounts
from splitbrain.harness.disk.syscall_interceptor_client import DiskDaemonClient, wrap_in_seccomp_launcher
from splitbrain.harness.disk.write_errors import CAN_CUT_WRITES, choose_short_length
from tests.support.harness.real_time_polling import TIMEOUT_SECONDS, wait_until

# Evaluates each line from a socket, and responds with the result or a negative errno.
SCRIPT = """
import ctypes, os, queue, struct, sys, threading
SETUP, SUBMIT, GETEVENTS = {"x86_64": (206, 209, 208), "aarch64": (0, 2, 4)}[os.uname().machine]
buffers, context, eventfd = [], ctypes.c_ulong(), os.eventfd(0)
fd = os.open("log", os.O_RDWR | os.O_CREAT)

def syscall(*arguments):
    return ctypes.CDLL(None).syscall(*map(ctypes.c_long, arguments))

def allocate(content):
    buffers.append(ctypes.create_string_buffer(content))
    return ctypes.addressof(buffers[-1])

def submit(data, to=fd, context=context):
    iocb = allocate(struct.pack("=QIIHhIQQQQII", 77, 0, 0, 1, 0, to, allocate(data), len(data), 0, 0, 1, eventfd))
    assert syscall(SUBMIT, context.value, 1, allocate(struct.pack("=Q", iocb))) == 1
    assert os.eventfd_read(eventfd) == 1
    return iocb

def collect(timeout=0):
    event = ctypes.create_string_buffer(32)
    count = syscall(GETEVENTS, context.value, 1, 1, ctypes.addressof(event), timeout)
    return struct.unpack_from("=QQq", event) if count == 1 else count

def write_with_aio(data, timeout=0):
    iocb = submit(data)
    *request, result = collect(timeout)
    assert request == [77, iocb]
    return result

def collect_forever():
    while True:
        results.put(collect()[2])

def is_collector_blocked():
    return open(f"/proc/self/task/{collector.native_id}/syscall").read().startswith(f"{GETEVENTS} ")

results, collector = queue.Queue(), threading.Thread(target=collect_forever, daemon=True)
other_context = ctypes.c_ulong()
syscall(SETUP, 1, ctypes.addressof(context))
syscall(SETUP, 1, ctypes.addressof(other_context))
for line in open(int(sys.argv[1])):
    try:
        print(eval(line), flush=True)
    except OSError as error:
        print(-error.errno, flush=True)
"""


@pytest.fixture
def disks(tmp_path):
    with (tmp_path / "errors").open("ab") as error_log:
        client = DiskDaemonClient(error_log, pytest.fail)
    client.expect_write_errors(lambda: True)
    yield client
    client.close()


@pytest.fixture
def evaluate(tmp_path, disks):
    data = tmp_path / "data"
    data.mkdir()
    ours, theirs = socket.socketpair()
    command = wrap_in_seccomp_launcher([sys.executable, "-ISc", SCRIPT, str(theirs.fileno())])
    with theirs, disks.open_launcher_socket("n1", data) as stdin:
        process = subprocess.Popen(command, stdin=stdin, stdout=subprocess.PIPE, cwd=data, pass_fds=[theirs.fileno()])

    def evaluate_in_program(expression):
        ours.sendall(f"{expression}\n".encode())
        return ast.literal_eval(process.stdout.readline().decode())

    with process, ours:
        assert evaluate_in_program("os.write(fd, b'old')") == 3
        yield evaluate_in_program


@pytest.mark.sampled(every=3)
@pytest.mark.skipif(not CAN_CUT_WRITES, reason="short writes need Linux 5.19")
@pytest.mark.parametrize(
    "write, position",
    [("os.write(fd, b'abcdef')", 6), ("os.writev(fd, [b'ab', b'cdef'])", 6), ("os.pwrite(fd, b'abcdef', 3)", 3)],
)
def test_disk_fills_up_with_a_short_write_and_later_has_room(disks, evaluate, write, position):
    disks.begin_write_errors("n1", errno.ENOSPC, 0)
    assert evaluate(write) == 3
    for call in (write, "os.mkdir('new')", "os.posix_fallocate(fd, 0, 9999)"):
        assert evaluate(call) == -errno.ENOSPC
    assert evaluate("os.fsync(fd), os.pread(fd, 99, 0), os.lseek(fd, 0, os.SEEK_CUR)") == (None, b"oldabc", position)
    assert evaluate("open('../outside', 'wb', 0).write(b'x')") == 1
    disks.end_write_errors("n1")
    assert evaluate(write) == 6
    counts = disks.write_counts("n1")
    assert (counts.first_call, counts.short, counts.failed, counts.later) == ("write log", 1, 3, 1)


def test_full_disk_fails_only_the_calls_that_need_space(disks, evaluate):
    disks.begin_write_errors("n1", errno.ENOSPC, 0)
    wait_until(lambda: evaluate("os.write(fd, b'abcdef')") == -errno.ENOSPC)
    zero_range, punch_hole = (f"ctypes.CDLL(None).fallocate(fd, {mode}, 8192, 8192)" for mode in (16, 3))
    assert evaluate("os.open('.', os.O_TMPFILE | os.O_RDWR)") == -errno.ENOSPC
    assert [evaluate(call) for call in (zero_range, punch_hole, "os.write(fd, b'')")] == [-1, 0, 0]


def test_writes_fail_and_those_of_aio_at_their_completion(disks, evaluate):
    assert evaluate("write_with_aio(b'one')") == 3
    disks.begin_write_errors("n1", errno.EIO, 0.01)
    assert evaluate("write_with_aio(b'two')") == evaluate("os.write(fd, b'two')") == -errno.EIO
    assert evaluate("os.pread(fd, 99, 0)") == b"one"
    disks.end_write_errors("n1")
    assert evaluate("write_with_aio(b'three')") == 5


def test_aio_of_a_program_that_polls_is_counted_as_missed(disks, evaluate):
    assert evaluate("write_with_aio(b'one', timeout=allocate(bytes(16)))") == 3
    disks.begin_write_errors("n1", errno.EIO, 0)
    assert evaluate("write_with_aio(b'two')") == 3
    assert disks.write_counts("n1").missed_aio == 1


def test_aio_error_reaches_a_thread_that_already_waits(disks, evaluate):
    def write(arguments):
        wait_until(lambda: evaluate("is_collector_blocked()"))
        evaluate("os.fsync(fd)")  # The daemon has now seen the collector's call too.
        return evaluate(f"submit({arguments}) and results.get(timeout={TIMEOUT_SECONDS})")

    evaluate("collector.start()")
    assert write("b'one'") == 3
    wait_until(lambda: evaluate("is_collector_blocked()"))
    evaluate("os.fsync(fd)")
    disks.begin_write_errors("n1", errno.EIO, 0.01)
    assert write("b'two'") in {3, -errno.EIO}  # It may be needed to wake the thread.
    assert write("b'three'") == -errno.EIO
    assert write("b'four', os.open('../outside', os.O_WRONLY | os.O_CREAT)") == 4
    assert write("b'three'") == -errno.EIO
    disks.end_write_errors("n1")
    assert write("b'five'") == 4
    counts = disks.write_counts("n1")
    assert (counts.missed_aio, counts.undelivered_aio) == (0, 0)


def test_held_call_keeps_its_timeout(disks, evaluate):
    assert evaluate("write_with_aio(b'one')") == 3
    disks.begin_write_errors("n1", errno.EIO, 0)
    assert evaluate("write_with_aio(b'two')") == -errno.EIO
    assert evaluate("collect(allocate(struct.pack('=qq', 0, 20_000_000)))") == 0


def test_aio_error_counts_only_once_it_is_collected(disks, evaluate):
    assert evaluate("write_with_aio(b'one')") == 3
    disks.begin_write_errors("n1", errno.EIO, 0)
    evaluate("submit(b'two')")
    assert disks.write_counts("n1") == WriteCounts(undelivered_aio=1)
    assert evaluate("collect()[2]") == -errno.EIO
    assert disks.write_counts("n1") == WriteCounts("write log", failed=1, failed_aio=1)


def test_aio_in_a_context_that_nobody_waits_for_is_counted_as_missed(disks, evaluate):
    assert evaluate("write_with_aio(b'one')") == 3
    disks.begin_write_errors("n1", errno.EIO, 0)
    assert evaluate("submit(b'two', context=other_context) and os.pread(fd, 99, 0)") == b"two"
    assert disks.write_counts("n1") == WriteCounts(missed_aio=1)


def test_expected_errors_do_not_turn_writes_into_syncs(disks, evaluate):
    assert evaluate("os.write(os.open('other', os.O_WRONLY | os.O_CREAT | os.O_DSYNC), b'x')") == 1
    assert disks.sync_counts("n1").requested == 0


@pytest.mark.parametrize(
    "offset, length, file_size, expected",
    [(4000, 200, 9999, 96), (0, 4097, 0, 4096), (10, 30, 10, 15), (10, 30, 9999, 0), (0, 30, 0, 0), (64, 32, 64, 0)],
)
def test_only_unaligned_appends_are_cut_within_a_block(offset, length, file_size, expected):
    assert choose_short_length(offset, length, file_size) == expected
