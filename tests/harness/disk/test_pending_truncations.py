"""Tests truncations that seccomp has shown, but that run late or fail."""

import os

import pytest

from splitbrain.harness.disk.synced_file_copy import DurableFile


@pytest.fixture
def synced_file(tmp_path):
    path = tmp_path / "file"
    path.write_bytes(b"A" * 16384)
    file = DurableFile(path, tmp_path)
    file.record_sync(copy_now=True)
    with path.open("r+b") as writer:
        yield file, writer.fileno()
    os.close(file.fd)


def test_truncation_that_runs_after_another_threads_sync_is_not_forgotten(synced_file):
    file, fd = synced_file
    file.record_resize(0, os.getpid())
    file.commit_resizes()
    os.ftruncate(fd, 0)
    os.pwrite(fd, b"B" * 4096, 12288)
    file.record_range_sync(12288, 16384)
    file.apply_power_cut_to_copy(None, zero_tails=False)
    assert file.copy_path.read_bytes()[::4096] == b"\0\0\0B"


def test_failed_truncation_within_the_last_page_loses_nothing(synced_file):
    file, fd = synced_file
    file.record_resize(16000, os.getpid())
    os.pwrite(fd, b"Z", 16383)
    file.commit_resizes()
    file.apply_power_cut_to_copy(None, zero_tails=False)
    assert file.copy_path.read_bytes() == b"A" * 16384
