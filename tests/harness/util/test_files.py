"""Tests atomic writes and locks."""

import errno
import fcntl
import stat

import pytest

from splitbrain.harness.util.files import lock_folder, write_atomically


def test_replaced_file_keeps_its_mode(tmp_path):
    path = write_atomically(tmp_path / "file", "old")
    path.chmod(0o640)
    assert write_atomically(path, "né").read_bytes() == "né".encode()
    assert stat.S_IMODE(path.stat().st_mode) == 0o640
    assert list(tmp_path.iterdir()) == [path]


@pytest.mark.parametrize("link", ["symlink_to", "hardlink_to"])
def test_nothing_is_written_through_a_link(tmp_path, link):
    original, path = tmp_path / "original", tmp_path / "link"
    original.write_text("the user's")
    getattr(path, link)(original)
    write_atomically(path, "new")
    assert (original.read_text(), path.read_text()) == ("the user's", "new")


def test_folder_has_one_lock_at_a_time(tmp_path):
    with lock_folder(tmp_path, wait=True) as first, lock_folder(tmp_path, wait=False) as second:
        assert (first, second) == (True, False)
    with lock_folder(tmp_path, wait=False) as third:
        assert third


def test_lock_does_not_create_its_folder(tmp_path):
    with pytest.raises(FileNotFoundError), lock_folder(tmp_path / "deleted", wait=False):
        pass


def test_file_system_without_locks_is_no_obstacle(tmp_path, monkeypatch):
    def refuse(*_):
        raise OSError(errno.ENOLCK, "No locks available")

    monkeypatch.setattr(fcntl, "flock", refuse)
    with lock_folder(tmp_path, wait=True) as has_lock:
        assert has_lock
