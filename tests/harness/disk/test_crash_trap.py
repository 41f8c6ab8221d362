"""Traps on the file system calls of a real process."""

import subprocess
import sys
import time

import pytest

from splitbrain.harness.disk.daemon_client import DiskDaemonClient, wrap_in_seccomp_launcher
from splitbrain.harness.disk.file_syscalls import generalize_path
from splitbrain.harness.disk.interface import TrapMode, TrapSpec

SAVE_SNAPSHOT = """
import os
os.mkdir("snap")
open("../outside", "w").close()
with open("snap/0007.tmp", "w") as file:
    os.write(file.fileno(), b"state")
    os.fsync(file.fileno())
try:
    os.rename("snap/0007.tmp", os.path.abspath("snap/0007.snap"))
except OSError as error:
    print("error", error.errno, flush=True)
    raise SystemExit
print("renamed", flush=True)
open("snap/0007.snap", "a").close()
open("snap/0007.snap", "w").close()
os.unlink("0007.snap", dir_fd=os.open("snap", os.O_RDONLY))
"""
RENAME = "rename snap/*.snap"


class Program:
    def __init__(self, folder):
        self.data, self._output = folder / "data", folder / "output"
        self.data.mkdir()
        with (folder / "errors").open("ab") as errors:
            self.disks = DiskDaemonClient(errors, pytest.fail)
        self.process = None

    def start(self, trap, *, end_startup=False):
        self.disks.arm_trap("n1", trap)
        with self.disks.open_launcher_socket("n1", self.data) as channel, self._output.open("wb") as output:
            if end_startup:
                self.disks.end_startup("n1")
            command = wrap_in_seccomp_launcher([sys.executable, "-I", "-S", "-c", SAVE_SNAPSHOT])
            self.process = subprocess.Popen(command, stdin=channel.fileno(), stdout=output, cwd=self.data)

    def files(self):
        return [path.name for path in (self.data / "snap").iterdir()]

    def output(self):
        return self._output.read_text()

    def is_stopped(self):
        return self.disks.trap_state("n1").has_stopped


@pytest.fixture
def program(tmp_path):
    program = Program(tmp_path)
    yield program
    program.process.kill()
    program.process.wait()
    program.disks.close()


def wait_until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)


def test_calls_that_change_the_data_folder_are_recorded_in_order(program):
    program.start(TrapSpec(TrapMode.BEFORE, only="nothing"))
    assert program.process.wait(60) == 0
    state = program.disks.trap_state("n1")
    assert state.fired_at is None
    assert state.seen == (
        "create snap",
        "create snap/*.tmp",
        "sync snap/*.tmp",
        RENAME,
        "truncate snap/*.snap",
        "unlink snap/*.snap",
    )


def test_a_call_is_held_before_it_happens_until_the_trap_is_released(program):
    program.start(TrapSpec(TrapMode.BEFORE, avoid=frozenset({"create snap", "create snap/*.tmp", "sync snap/*.tmp"})))
    wait_until(lambda: program.disks.trap_state("n1").fired_at == RENAME)
    assert (program.files(), program.process.poll()) == (["0007.tmp"], None)
    program.disks.release_trap("n1")
    assert program.process.wait(60) == 0
    assert program.output() == "renamed\n"


def test_a_process_stops_right_after_a_call(program):
    program.start(TrapSpec(TrapMode.AFTER, only=RENAME))
    wait_until(program.is_stopped)
    assert (program.files(), program.output()) == (["0007.snap"], "")


def test_writes_to_the_data_folder_are_points_on_request(program):
    program.disks.intercept_writes("n1", enabled=True)
    program.start(TrapSpec(None, modes={"write": TrapMode.BEFORE}))
    wait_until(lambda: program.disks.trap_state("n1").fired_at == "write snap/*.tmp")
    assert (program.data / "snap/0007.tmp").read_text() == ""
    program.disks.release_trap("n1")
    assert program.process.wait(60) == 0
    assert [point for point in program.disks.trap_state("n1").seen if "write" in point] == ["write snap/*.tmp"]


@pytest.mark.parametrize("is_over", [False, True])
def test_points_of_the_startup_count_only_once_that_is_over(program, is_over):
    program.start(TrapSpec(TrapMode.FAIL, only=RENAME, startup=frozenset({RENAME})), end_startup=is_over)
    program.process.wait(60)
    assert program.output() == ("error 5\n" if is_over else "renamed\n")
    assert (RENAME in program.disks.trap_state("n1").seen) == is_over


def test_a_call_can_fail(program):
    program.start(TrapSpec(TrapMode.FAIL, only=RENAME))
    program.process.wait(60)
    assert (program.files(), program.output()) == (["0007.tmp"], "error 5\n")


@pytest.mark.parametrize(
    "path, pattern",
    [
        ("wal/000000000000000a-00ff.wal", "wal/*-*.wal"),
        ("version-2/currentEpoch.tmp", "version-*/currentEpoch.tmp"),
        ("raft/.tmpAbCdEfGh", "raft/.*"),
        ("tmpqwertyui", "*"),
        ("MANIFEST-000004", "MANIFEST-*"),
    ],
)
def test_counters_and_random_parts_of_names_are_generalized(path, pattern):
    assert generalize_path(path) == pattern
