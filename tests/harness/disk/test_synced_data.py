"""Tests what a power cut leaves of a data folder: all synced data, and none or any part of the unsynced data."""

from __future__ import annotations

import os
import stat
from pathlib import Path
from random import Random

import pytest

from splitbrain.harness.disk import synced_file_copy
from splitbrain.harness.disk.durable_directory_entries import inode_from_stat_result
from splitbrain.harness.disk.sparse_files import BLOCK_BYTES, copy_sparse_file
from splitbrain.harness.disk.sync_syscalls import SyncEffect, SyncKind
from splitbrain.harness.disk.synced_data import MAX_LOST_PATHS, DurableState
from tests.support.sampling import seeds

SEED_COUNT = 200


@pytest.fixture
def data(tmp_path: Path) -> Path:
    folder = tmp_path / "data"
    (folder / "deep").mkdir(parents=True)
    (folder / "log").write_bytes(b"old")
    (folder / "deep" / "table").write_bytes(b"1" * 3 * BLOCK_BYTES)
    return folder


@pytest.fixture(autouse=True)
def clock(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Replaces `time.monotonic` with a clock that only the test advances, so copying a file takes no time."""
    now = [0.0]
    monkeypatch.setattr(synced_file_copy.time, "monotonic", lambda: now[0])
    return now


def start_tracking_folder(data: Path) -> DurableState:
    state = DurableState(data)
    state.start_tracking()
    return state


def read_all_files(folder: Path) -> dict[str, bytes]:
    return {str(path.relative_to(folder)): path.read_bytes() for path in sorted(folder.rglob("*")) if path.is_file()}


def test_data_from_before_the_tracking_survives(data: Path) -> None:
    before, inode = read_all_files(data), data.stat().st_ino
    losses = start_tracking_folder(data).cut_power(None)
    assert (losses.damaged_file_count, losses.lost_block_count) == (0, 0)
    assert read_all_files(data) == before
    assert data.stat().st_ino == inode  # The folder itself must stay, because a container may have mounted it.
    assert not data.with_name("synced").exists()


def test_synced_data_survives_and_unsynced_data_is_lost(data: Path) -> None:
    state = start_tracking_folder(data)
    (data / "log").write_bytes(b"old and safe")
    state.record_sync(data / "log")
    with (data / "log").open("ab") as log:
        log.write(b" and lost")
    (data / "deep" / "table").write_bytes(b"2" * 3 * BLOCK_BYTES)
    losses = state.cut_power(None)
    assert read_all_files(data) == {"log": b"old and safe", "deep/table": b"1" * 3 * BLOCK_BYTES}
    assert (losses.damaged_file_count, losses.lost_block_count, losses.sync_count) == (2, 4, 1)
    assert losses.damaged_paths == ["deep/table", "log"]


def test_losses_list_a_bounded_number_of_paths_with_surviving_files_first(data: Path) -> None:
    state = start_tracking_folder(data)
    (data / "log").write_bytes(b"changed")
    for number in range(MAX_LOST_PATHS):
        (data / f"added-{number}").write_bytes(b"new")
    losses = state.cut_power(None)
    assert (losses.damaged_file_count, len(losses.damaged_paths)) == (MAX_LOST_PATHS + 1, MAX_LOST_PATHS)
    assert losses.damaged_paths[:2] == ["log", "added-0"]


def test_sync_of_any_file_makes_all_names_durable(data: Path) -> None:
    state = start_tracking_folder(data)
    (data / "new").write_bytes(b"never synced")
    (data / "deep" / "table").rename(data / "moved")
    state.record_sync(data / "log")
    (data / "log").unlink()
    (data / "newer").write_bytes(b"not even its name")
    state.cut_power(None)
    assert read_all_files(data) == {"log": b"old", "new": b"", "moved": b"1" * 3 * BLOCK_BYTES}


def test_write_sync_and_rename_replaces_a_file_atomically(data: Path) -> None:
    """Whichever unsynced changes survive, the store must find either the old file or the complete new one."""
    for seed in seeds(SEED_COUNT):
        (data / "log").write_bytes(b"old")
        state = start_tracking_folder(data)
        (data / "log.new").write_bytes(b"new" * BLOCK_BYTES)
        state.record_sync(data / "log.new")
        (data / "log.new").rename(data / "log")
        if seed % 2:
            state.record_sync(data)
        state.cut_power(Random(seed))
        assert (data / "log").read_bytes() in ({b"new" * BLOCK_BYTES} if seed % 2 else {b"new" * BLOCK_BYTES, b"old"})
        (data / "log.new").unlink(missing_ok=True)


def test_prefix_of_appended_data_and_any_overwritten_blocks_may_survive(data: Path) -> None:
    logs, tables = set(), set()
    for seed in range(SEED_COUNT):
        (data / "log").write_bytes(b"old")
        (data / "deep" / "table").write_bytes(b"1" * 3 * BLOCK_BYTES)
        state = start_tracking_folder(data)
        (data / "log").write_bytes(b"older")
        (data / "deep" / "table").write_bytes(b"2" * 3 * BLOCK_BYTES)
        state.cut_power(Random(seed))
        logs.add((data / "log").read_bytes())
        table = (data / "deep" / "table").read_bytes()
        tables.add(
            tuple(
                table[offset : offset + BLOCK_BYTES] == b"2" * BLOCK_BYTES
                for offset in range(0, len(table), BLOCK_BYTES)
            )
        )
    assert logs == {b"old", b"olde", b"older"}
    assert len(tables) == 8


def test_zero_tail_reaches_to_the_end_of_the_last_block(data: Path) -> None:
    state = start_tracking_folder(data)
    (data / "log").write_bytes(b"old" * BLOCK_BYTES)
    state.cut_power(None, zero_tails=True)
    assert (data / "log").read_bytes() == b"old".ljust(BLOCK_BYTES, b"\0")


def test_hard_links_holes_and_modes_are_preserved(data: Path) -> None:
    (data / "same").hardlink_to(data / "log")
    with (data / "sparse").open("wb") as file:
        file.truncate(1 << 30)
        file.seek(1 << 20)
        file.write(b"here")
    (data / "sparse").chmod(0o640)
    start_tracking_folder(data).cut_power(None)
    assert (data / "same").samefile(data / "log")
    status = (data / "sparse").stat()
    assert (status.st_size, status.st_mode & 0o777) == (1 << 30, 0o640)
    assert status.st_blocks * 512 < 1 << 20


def test_symbolic_links_are_preserved(data: Path) -> None:
    (data / "current").symlink_to("log")
    (data / "elsewhere").symlink_to("deep", target_is_directory=True)
    start_tracking_folder(data).cut_power(None)
    assert ((data / "current").readlink(), (data / "elsewhere").readlink()) == (Path("log"), Path("deep"))


def test_new_file_does_not_get_the_content_of_a_removed_file(data: Path) -> None:
    """File systems reuse the inode number of a removed file for the next new file."""
    state = start_tracking_folder(data)
    for _ in range(20):
        (data / "log").unlink()
        (data / "log").touch()
    state.record_sync(data)
    (data / "log").write_bytes(b"new")
    state.cut_power(None)
    assert (data / "log").read_bytes() == b""


def test_failed_copy_is_repeated_at_the_power_cut(data: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    state = start_tracking_folder(data)
    (data / "log").write_bytes(b"older")

    def fail_during_copy(_source: int, target: Path) -> None:
        target.write_bytes(b"o")
        raise OSError("no space left")

    with monkeypatch.context() as patched:
        patched.setattr(synced_file_copy, "copy_sparse_file", fail_during_copy)
        with pytest.raises(OSError, match="no space left"):
            state.record_sync(data / "log")
    state.cut_power(None)
    assert (data / "log").read_bytes() == b"older"


def test_busy_file_is_copied_rarely_until_a_power_cut_is_prepared(
    data: Path, clock: list[float], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A deferred sync is never lost, because all data that the file has at its next copy counts as synced."""
    copied: list[str] = []

    def copy_slowly(source: int, target: Path) -> None:
        copy_sparse_file(source, target)
        copied.append((data / "log").read_text())
        clock[0] += 1.0

    state = start_tracking_folder(data)
    monkeypatch.setattr(synced_file_copy, "copy_sparse_file", copy_slowly)
    clock[0] += 1.0
    for content in ("1", "2", "3"):
        (data / "log").write_text(content)
        state.record_sync(data / "log")
    assert copied == ["1"]
    (data / "log").write_text("4")
    state.prepare_power_cut()
    assert copied == ["1", "4"]
    (data / "log").write_text("5")
    state.record_sync(data / "log")
    (data / "log").write_text("6")
    state.cut_power(None)
    assert (data / "log").read_text() == "5"


def test_unsynced_change_is_lost_however_often_other_files_are_synced(data: Path) -> None:
    state = start_tracking_folder(data)
    (data / "deep" / "table").write_bytes(b"2")
    state.record_sync(data / "deep" / "table")
    (data / "deep" / "table").write_bytes(b"3")
    for number in range(50):
        (data / "log").write_text(f"{number}")
        state.record_sync(data / "log")
    state.prepare_power_cut()
    state.cut_power(None)
    assert read_all_files(data) == {"log": b"49", "deep/table": b"2"}


def test_file_that_was_synced_before_it_moved_into_the_folder_survives(data: Path) -> None:
    state = start_tracking_folder(data)
    before = data.with_name("elsewhere")
    before.write_bytes(b"whole")
    state.record_sync(before)
    before.rename(data / "moved")
    state.record_sync(data)
    state.cut_power(None)
    assert (data / "moved").read_bytes() == b"whole"


def test_copies_of_removed_files_are_deleted(data: Path) -> None:
    state = start_tracking_folder(data)
    for number in range(10):
        (data / "log").write_bytes(b"1" * BLOCK_BYTES)
        state.record_sync(data / "log")
        (data / "log").rename(data / f"{number}")
        (data / f"{number - 1}").unlink(missing_ok=True)
        state.record_sync(data)
    assert len(list(data.with_name("synced").iterdir())) == 2


def test_synced_hole_replaces_earlier_data(data: Path) -> None:
    state = start_tracking_folder(data)
    table = data / "deep" / "table"
    with table.open("r+b") as file:
        file.truncate(BLOCK_BYTES)
        file.truncate(3 * BLOCK_BYTES)
    state.record_sync(table)
    state.cut_power(None)
    assert table.read_bytes() == b"1" * BLOCK_BYTES + bytes(2 * BLOCK_BYTES)


def begin_sync_write(state: DurableState, path: Path, start: int, end: int, thread_id: int | None = 1) -> None:
    state.begin_sync_write(SyncEffect(SyncKind.WRITE, str(path), start, end), thread_id)


def test_synchronous_write_makes_only_its_own_blocks_durable(data: Path) -> None:
    state = start_tracking_folder(data)
    begin_sync_write(state, data / "deep" / "table", BLOCK_BYTES, BLOCK_BYTES + 1)
    (data / "deep" / "table").write_bytes(b"2" * 3 * BLOCK_BYTES)
    state.track_file(data / "log").are_all_writes_synchronous = True
    (data / "log").write_bytes(b"each write")
    state.cut_power(None)
    assert read_all_files(data) == {
        "log": b"each write",
        "deep/table": b"1" * BLOCK_BYTES + b"2" * BLOCK_BYTES + b"1" * BLOCK_BYTES,
    }


def test_synchronous_write_makes_an_earlier_truncation_durable(data: Path) -> None:
    state = start_tracking_folder(data)
    with (data / "deep" / "table").open("wb") as file:
        begin_sync_write(state, data / "deep" / "table", 0, 6)
        file.write(b"term 7")
    state.cut_power(None)
    assert (data / "deep" / "table").read_bytes() == b"term 7"


def test_synchronous_write_does_not_make_later_writes_durable(data: Path) -> None:
    state, log = start_tracking_folder(data), data / "log"
    begin_sync_write(state, log, 0, 3)
    log.write_bytes(b"one")
    state.end_sync_write(1)
    log.write_bytes(b"two")
    state.cut_power(None)
    assert log.read_bytes() == b"one"


@pytest.mark.parametrize("thread_id", [1, None], ids=["thread", "aio"])
def test_synchronous_write_survives_if_a_sync_overtakes_it(data: Path, thread_id: int | None) -> None:
    state, log = start_tracking_folder(data), data / "log"
    state.prepare_power_cut()
    begin_sync_write(state, log, 0, 3, thread_id)
    state.record_sync(log)
    log.write_bytes(b"new")
    state.cut_power(None)
    assert log.read_bytes() == b"new"


def test_removed_file_comes_back_with_its_synchronous_writes(data: Path) -> None:
    state = start_tracking_folder(data)
    with (data / "log").open("ab") as log:
        (data / "log").unlink()
        begin_sync_write(state, Path(f"/proc/self/fd/{log.fileno()}"), 3, 5)
        log.write(b"er")
    state.cut_power(None, strict_names=True)
    assert (data / "log").read_bytes() == b"older"


def test_synced_file_survives_in_a_directory_whose_mtime_was_set_back(data: Path) -> None:
    """Rsync and tar do that."""
    for directory in (data, data / "deep"):
        os.utime(directory, (0, 1))
    state = start_tracking_folder(data)
    (data / "new").write_bytes(b"synced")
    os.utime(data, (0, 1))
    state.record_sync(data / "new")
    state.record_sync(data)
    state.cut_power(None)
    assert (data / "new").read_bytes() == b"synced"


def test_new_file_may_keep_its_name_and_lose_part_of_its_content(data: Path) -> None:
    outcomes = set()
    for seed in range(60):
        state = start_tracking_folder(data)
        (data / "new").write_bytes(b"ab")
        state.cut_power(Random(seed))
        outcomes.add(read_all_files(data).get("new"))
        (data / "new").unlink(missing_ok=True)
    assert outcomes == {None, b"", b"a", b"ab"}


def replace_log_atomically(state: DurableState, data: Path) -> None:
    (data / "log.new").write_bytes(b"new")
    state.record_sync(data / "log.new")
    (data / "log.new").rename(data / "log")
    state.record_sync(data / "log")


def test_strict_names_are_not_made_durable_by_the_sync_of_a_file_or_another_directory(data: Path) -> None:
    before = read_all_files(data)
    state = start_tracking_folder(data)
    replace_log_atomically(state, data)
    (data / "created").write_bytes(b"synced")
    state.record_sync(data / "created")
    state.record_sync(data / "deep")
    (data / "deep" / "table").unlink()
    state.record_sync(data / "log")
    losses = state.cut_power(None, strict_names=True)
    assert read_all_files(data) == before
    assert losses.reverted_name_count == 3


@pytest.mark.parametrize(
    "sync", [lambda state, data: state.record_sync(data), lambda state, _data: state.record_sync_of_all_files()]
)
def test_strict_names_are_made_durable_by_the_sync_of_their_directory(data: Path, sync) -> None:
    state = start_tracking_folder(data)
    replace_log_atomically(state, data)
    (data / "current").symlink_to("log")
    sync(state, data)
    assert state.cut_power(None, strict_names=True).reverted_name_count == 0
    assert (data / "current").read_bytes() == b"new"


def test_strict_names_may_survive_in_one_directory_and_not_in_another(data: Path) -> None:
    outcomes = set()
    for seed in range(40):
        state = start_tracking_folder(data)
        paths = (data / f"{seed}", data / "deep" / f"{seed}")
        for path in paths:
            path.touch()
        state.cut_power(Random(seed), strict_names=True)
        outcomes.add(tuple(path.exists() for path in paths))
    assert len(outcomes) == 4


@pytest.mark.parametrize("directory", [".", "deep"])
def test_rename_between_directories_is_atomic_with_strict_names(data: Path, directory: str) -> None:
    state = start_tracking_folder(data)
    (data / "log").rename(data / "deep" / "table")
    state.record_sync(data / directory)
    state.cut_power(None, strict_names=True)
    assert read_all_files(data) == {"deep/table": b"old"}


@pytest.mark.parametrize("syncs_parent", [False, True])
def test_directory_that_replaces_another_needs_the_sync_of_its_parent(data: Path, syncs_parent) -> None:
    """The file system would give the new directory the inode number of the removed one."""
    before = read_all_files(data)
    state = start_tracking_folder(data)
    (data / "deep" / "table").unlink()
    (data / "deep").rmdir()
    (data / "next.tmp").mkdir()
    (data / "next.tmp" / "state").write_bytes(b"state")
    state.record_sync(data / "next.tmp" / "state")
    state.record_sync(data / "next.tmp")
    (data / "next.tmp").rename(data / "next")
    if syncs_parent:
        state.record_sync(data)
    state.cut_power(None, strict_names=True)
    assert read_all_files(data) == ({"log": b"old", "next/state": b"state"} if syncs_parent else before)


def test_small_busy_file_is_copied_again_only_after_a_pause(data, clock, monkeypatch):
    state, copies = start_tracking_folder(data), []
    monkeypatch.setattr(synced_file_copy, "copy_sparse_file", lambda *_: copies.append(clock[0]))
    for _ in range(1000):
        clock[0] += 0.01
        state.record_sync(data / "log")
    assert copies[:3] == [0.01, 0.02, 0.03]
    assert copies[-1] < 0.1
    clock[0] = 11.0
    state.record_sync(data / "log")
    assert copies[-1] == 11.0


def make_file_busy(state, path):
    """Syncs a file until its syncs are deferred, and returns its inode."""
    for _ in range(20):
        state.record_sync(path)
    return inode_from_stat_result(path.stat())


@pytest.mark.parametrize("is_prepared", [False, True])
def test_deferred_sync_makes_the_content_and_all_names_durable(data, is_prepared):
    state = start_tracking_folder(data)
    inode = make_file_busy(state, data / "log")
    (data / "log").write_bytes(b"safe")
    (data / "deep" / "table").rename(data / "moved")
    assert state.try_defer_sync(inode)
    if is_prepared:
        state.prepare_power_cut()
        (data / "log").write_bytes(b"lost")
        (data / "moved").unlink()
    state.cut_power(None)
    assert read_all_files(data) == {"log": b"safe", "moved": b"1" * 3 * BLOCK_BYTES}


def test_no_sync_is_deferred_while_a_power_cut_is_prepared(data):
    state = start_tracking_folder(data)
    inode = make_file_busy(state, data / "log")
    state.prepare_power_cut()
    assert not state.try_defer_sync(inode)
    state.cancel_power_cut()
    assert state.try_defer_sync(inode)


def test_name_that_changes_after_a_deferred_sync_can_be_lost(data):
    state = start_tracking_folder(data)
    inode = make_file_busy(state, data / "log")
    (data / "log").rename(data / "safe")
    assert state.try_defer_sync(inode)
    state.record_deferred_names()
    (data / "safe").rename(data / "lost")
    state.cut_power(None)
    assert read_all_files(data).keys() == {"safe", "deep/table"}


@pytest.mark.skipif(os.getuid() != 0, reason="only root can give files to another user")
@pytest.mark.parametrize("strict_names", [False, True])
def test_power_cut_keeps_modes_and_owners_that_changed_after_the_last_listing(
    data: Path, *, strict_names: bool
) -> None:
    """The start script of PostgreSQL's image changes the owner and mode of the data, which changes no mtime."""
    (data / "link").symlink_to("log")
    for directory in (data, data / "deep"):
        os.utime(directory, (0, 1))
    state = start_tracking_folder(data)
    paths = [data, *data.rglob("*")]
    for path in paths:
        os.lchown(path, 1234, 5678)
    (data / "deep").chmod(0o700)
    (data / "log").chmod(0o750 | stat.S_ISGID)
    state.record_sync(data / "log")

    def read_modes_and_owners() -> list[tuple[int, int, int]]:
        return [(status.st_mode, status.st_uid, status.st_gid) for status in map(Path.lstat, paths)]

    before = read_modes_and_owners()
    state.cut_power(None, strict_names=strict_names)
    assert read_modes_and_owners() == before
