"""Tests crash traps on the file system calls of a real process."""

import os
import subprocess
import sys

import pytest

from splitbrain.harness.disk.disk_fault_interface import TrapMode, TrapSpec
from splitbrain.harness.disk.path_patterns import replace_path_counters_with_wildcards
from splitbrain.harness.disk.syscall_interceptor_client import DiskDaemonClient, wrap_in_seccomp_launcher
from splitbrain.harness.stacks import ptrace
from tests.support.harness.real_time_polling import TIMEOUT_SECONDS, wait_until

SAVE_SNAPSHOT_SCRIPT = """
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
RENAME_POINT = "rename snap/*.snap"


class SnapshotWriter:
    """Runs a script that saves and removes a snapshot, with its file system calls intercepted."""

    def __init__(self, folder):
        self.data_folder, self._output = folder / "data", folder / "output"
        self.data_folder.mkdir()
        with (folder / "errors").open("ab") as errors:
            self.disks = DiskDaemonClient(errors, pytest.fail)
        self.process = None

    def start(self, trap, *, end_startup=False):
        self.disks.arm_trap("n1", trap)
        with self.disks.open_launcher_socket("n1", self.data_folder) as channel, self._output.open("wb") as output:
            if end_startup:
                self.disks.end_startup("n1")
            command = wrap_in_seccomp_launcher([sys.executable, "-I", "-S", "-c", SAVE_SNAPSHOT_SCRIPT])
            self.process = subprocess.Popen(command, stdin=channel.fileno(), stdout=output, cwd=self.data_folder)

    def list_snapshot_files(self):
        return [path.name for path in (self.data_folder / "snap").iterdir()]

    def read_output(self):
        return self._output.read_text()

    def is_stopped(self):
        return self.disks.trap_state("n1").has_stopped


@pytest.fixture
def writer(tmp_path):
    writer = SnapshotWriter(tmp_path)
    yield writer
    writer.process.kill()
    writer.process.wait()
    writer.disks.close()


def test_calls_that_change_the_data_folder_are_recorded_in_order(writer):
    writer.start(TrapSpec(TrapMode.BEFORE, only="nothing"))
    assert writer.process.wait(TIMEOUT_SECONDS) == 0
    state = writer.disks.trap_state("n1")
    assert state.fired_at is None
    assert state.seen == (
        "create snap",
        "create snap/*.tmp",
        "sync snap/*.tmp",
        RENAME_POINT,
        "truncate snap/*.snap",
        "unlink snap/*.snap",
    )


def test_trap_in_mode_before_blocks_the_call_until_it_is_released(writer):
    writer.start(TrapSpec(TrapMode.BEFORE, avoid=frozenset({"create snap", "create snap/*.tmp", "sync snap/*.tmp"})))
    wait_until(lambda: writer.disks.trap_state("n1").fired_at == RENAME_POINT)
    assert (writer.list_snapshot_files(), writer.process.poll()) == (["0007.tmp"], None)
    writer.disks.release_trap("n1")
    assert writer.process.wait(TIMEOUT_SECONDS) == 0
    assert writer.read_output() == "renamed\n"


def test_trap_in_mode_after_stops_the_process_right_after_the_call(writer):
    writer.start(TrapSpec(TrapMode.AFTER, only=RENAME_POINT))
    wait_until(writer.is_stopped)
    assert (writer.list_snapshot_files(), writer.read_output()) == (["0007.snap"], "")


def test_traced_process_counts_as_stopped_after_the_call(writer):
    writer.start(TrapSpec(TrapMode.AFTER, only=RENAME_POINT))
    wait_until(writer.is_stopped)
    pid = writer.process.pid
    ptrace.send_request(ptrace.SEIZE, pid)
    os.waitpid(pid, 0)
    assert writer.disks.trap_state("n1").has_stopped


def test_plain_writes_are_crash_points_if_they_are_intercepted(writer):
    writer.disks.intercept_writes("n1", enabled=True)
    writer.start(TrapSpec(None, modes={"write": TrapMode.BEFORE}))
    wait_until(lambda: writer.disks.trap_state("n1").fired_at == "write snap/*.tmp")
    assert (writer.data_folder / "snap/0007.tmp").read_text() == ""
    writer.disks.release_trap("n1")
    assert writer.process.wait(TIMEOUT_SECONDS) == 0
    assert [point for point in writer.disks.trap_state("n1").seen if "write" in point] == ["write snap/*.tmp"]


@pytest.mark.parametrize("has_startup_ended", [False, True])
def test_startup_points_count_only_after_the_end_of_the_startup(writer, has_startup_ended):
    writer.start(
        TrapSpec(TrapMode.FAIL, only=RENAME_POINT, startup=frozenset({RENAME_POINT})), end_startup=has_startup_ended
    )
    writer.process.wait(TIMEOUT_SECONDS)
    assert writer.read_output() == ("error 5\n" if has_startup_ended else "renamed\n")
    assert (RENAME_POINT in writer.disks.trap_state("n1").seen) == has_startup_ended


def test_trap_in_mode_fail_makes_the_call_return_eio(writer):
    writer.start(TrapSpec(TrapMode.FAIL, only=RENAME_POINT))
    writer.process.wait(TIMEOUT_SECONDS)
    assert (writer.list_snapshot_files(), writer.read_output()) == (["0007.tmp"], "error 5\n")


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
    assert replace_path_counters_with_wildcards(path) == pattern
