"""Tests what a power cut leaves after particular system calls of a real program."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from splitbrain.harness.disk.disk_fault_interface import Ext4Safeguard, PowerCutLosses, TrapSpec
from splitbrain.harness.disk.syscall_interceptor_client import DiskDaemonClient, wrap_in_seccomp_launcher

PRELUDE = """
from os import *
from mmap import mmap
from contextlib import suppress
RW = O_RDWR | O_CREAT
def sync_directory(): fsync(open('.', O_RDONLY))
def replace_f(): fd = open('t', RW); write(fd, b'new'); fsync(fd); rename('t', 'f')
"""


class Node:
    def __init__(self, folder: Path) -> None:
        self.file = folder / "data" / "f"
        self.file.parent.mkdir()
        with (folder / "errors").open("ab") as error_log:
            self.disks = DiskDaemonClient(error_log, pytest.fail)

    def run_and_cut_power(self, calls: str) -> PowerCutLosses:
        """Makes the calls in a folder whose only file, `f`, contains "old"."""
        data = self.file.parent
        for path in data.iterdir():
            path.unlink()
        self.file.write_bytes(b"old")
        os.utime(self.file, (1, 1))
        with self.disks.open_launcher_socket("n1", data) as channel:
            self.disks.start_tracking_syncs("n1")
            self.disks.prepare_power_cut("n1")
            command = wrap_in_seccomp_launcher([sys.executable, "-I", "-S", "-c", PRELUDE + calls])
            subprocess.run(command, stdin=channel.fileno(), cwd=data, check=True)
        self.disks.cut_power("n1", 0)
        return self.disks.collect_observations().power_cuts[-1][1]


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    node = Node(tmp_path)
    yield node
    node.disks.close()


CONTENT_AFTER_CALLS = {
    "fd = open('f', RW); m = mmap(fd, 0); link('f', 't'); unlink('f'); rename('t', 'f'); sync_directory();"
    " m[:] = b'new'; m.flush()": b"new",
    "fd = open('.', O_TMPFILE | O_RDWR | O_DSYNC); unlink('f');"
    " link(f'/proc/self/fd/{fd}', 'f', dst_dir_fd=open('.', 0)); sync_directory(); write(fd, b'new')": b"new",
    "fd = open('../t', RW | O_DSYNC); sync_directory(); rename('../t', 'f'); sync_directory();"
    " write(fd, b'new')": b"new",
    "rename('f', '../t'); sync_directory(); rename('../t', 'f'); sync_directory()": b"old",
    "fd = open('f', RW | O_TRUNC); write(fd, b'new'); sync_directory()": b"",
    "fd = open('f', RW | O_TRUNC); write(fd, b'new')": b"old",
    "fd = open('f', RW | O_TRUNC); write(fd, b'older'); sync_directory()": b"",
    "truncate('f', 1); sync_directory()": b"o",
    "with suppress(OSError): truncate('f/', 1)\npwrite(open('f', RW), b'x', 3); sync_directory()": b"old",
    "with suppress(OSError): ftruncate(open('f', O_RDONLY), 0)\nutime('f'); sync_directory()": b"old",
    "with suppress(OSError): open('f', RW | O_TRUNC | O_EXCL)\nutime('f'); sync_directory()": b"old",
    "fd = open('f', RW); ftruncate(fd, 1 << 17); m = mmap(fd, 0); m[:3] = b'new'; m.flush(1 << 16, 1)": b"old",
    "w = open('w', RW); write(w, b'1'); fsync(w); replace_f(); pwrite(w, b'2', 0); fdatasync(w)": b"old",
    "w = open('w', RW); write(w, b'1'); fsync(w); replace_f(); write(w, b'2'); fdatasync(w)": b"new",
}


def test_content_is_as_on_ext4(node: Node) -> None:
    for calls, content in CONTENT_AFTER_CALLS.items():
        node.run_and_cut_power(calls)
        assert node.file.read_bytes().rstrip(b"\0") == content, calls


@pytest.mark.parametrize(
    "failing_call",
    [
        "setrlimit(RLIMIT_NOFILE, (fd + 1, fd + 1)); open('f', O_WRONLY | O_TRUNC)",
        pytest.param("symlink('f', 'l'); open('l', O_WRONLY | O_TRUNC | O_NOFOLLOW)", marks=pytest.mark.thorough),
        pytest.param("truncate('f/', 0)", marks=pytest.mark.thorough),
    ],
)
def test_failed_truncation_loses_no_synced_data(node: Node, failing_call: str) -> None:
    for later_call in ("pwrite(fd, b'x', 3)", "write(fd, b'newer')", "ftruncate(fd, 9)"):
        node.run_and_cut_power(
            "from resource import *; d = open('.', O_RDONLY); fd = open('f', RW)\n"
            f"with suppress(OSError): {failing_call}\n{later_call}; fsync(d)"
        )
        assert node.file.read_bytes().rstrip(b"\0") == b"old", later_call


def test_synced_attributes_survive_and_a_later_xattr_does_not(node: Node) -> None:
    try:
        os.setxattr(node.file.parent, "user.v", b"0")
    except OSError as error:
        pytest.skip(f"no extended attributes here: {error}")
    node.run_and_cut_power(
        "mkdir('d')\nfor p in 'fd': setxattr(p, 'user.v', b'1'); utime(p, (7, 7)); fsync(open(p, O_RDONLY))\n"
        "for p in 'fd': setxattr(p, 'user.v', b'2')"
    )
    for path in (node.file, node.file.with_name("d")):
        assert (os.getxattr(path, "user.v"), path.stat().st_mtime) == (b"1", 7)


@pytest.mark.parametrize(
    "opens",
    [
        "p = open('f', RW); s = open('f', RW | O_DSYNC)",
        pytest.param("s = open('f', RW | O_DSYNC); p = open('f', O_WRONLY)", marks=pytest.mark.thorough),
    ],
)
def test_mixed_file_is_reported_and_loses_plain_writes_after_a_restart(node: Node, opens: str) -> None:
    calls = f"{opens}; write(dup(s), b'one'); write(p, b'two')"
    assert node.run_and_cut_power(calls).mixed_paths == ["f"]
    assert node.file.read_bytes() == b"two"
    node.disks.arm_trap("n1", TrapSpec(None))
    assert not node.run_and_cut_power(calls).mixed_paths
    assert node.file.read_bytes() == b"one"
    assert not node.disks.trap_state("n1").seen  # Nobody has asked for crash points at writes.
    node.run_and_cut_power(f"{opens}; t = open('t', RW); write(t, b'new'); sendfile(s, t, 0, 3)")
    assert node.file.read_bytes() == b"new"


def test_losses_say_what_ext4_would_have_kept(node: Node) -> None:
    for calls in (
        "fd = open('t', RW); write(fd, b'new'); rename('t', 'f'); sync_directory()",
        "fd = open('f', RW | O_TRUNC); write(fd, b'new'); close(fd); sync_directory()",
    ):
        assert node.run_and_cut_power(calls).safeguards == {"f": Ext4Safeguard.REPLACED}
    assert not node.run_and_cut_power("write(open('f', RW), b'new')").safeguards


def test_losses_say_where_the_node_has_synced(node: Node, tmp_path: Path) -> None:
    outside = node.run_and_cut_power("fsync(open('../t', RW))")
    assert (outside.has_recent_syncs, outside.outside_paths) == (False, [str(tmp_path / "t")])
    moved_in = node.run_and_cut_power("fsync(open('../t', RW)); rename('../t', 'f'); sync_directory()")
    assert (moved_in.has_recent_syncs, moved_in.outside_paths) == (True, [])


def test_msync_is_a_crash_point(node: Node) -> None:
    node.disks.arm_trap("n1", TrapSpec(None))
    node.run_and_cut_power("mmap(open('f', RW), 0).flush()")
    assert node.disks.trap_state("n1").seen == ("sync f",)


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize(
    "calls, is_reported",
    [("fsync(p); write(p, b'x')", True), ("ftruncate(p, 2); fsync(p)", False), ("read(p, 1)", False)],
)
def test_reopened_file_is_reported_only_after_an_unsynced_write(node: Node, calls: str, *, is_reported: bool) -> None:
    opens = "s = open('f', RW | O_DSYNC); write(s, b'one'); close(s); p = open('f', RW)"
    assert bool(node.run_and_cut_power(f"{opens}; {calls}").mixed_paths) == is_reported
