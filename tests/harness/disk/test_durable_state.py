"""What a power cut leaves of a folder: all that was synced, and of the rest nothing, or any part."""

from __future__ import annotations

from pathlib import Path
from random import Random

import pytest

from splitbrain.harness.disk.durable_names import inode_of
from splitbrain.harness.disk.durable_state import BLOCK, MAX_LOST_PATHS, DurableState, copy

DRAWS = 200


@pytest.fixture
def data(tmp_path: Path) -> Path:
    folder = tmp_path / "data"
    (folder / "deep").mkdir(parents=True)
    (folder / "log").write_bytes(b"old")
    (folder / "deep" / "table").write_bytes(b"1" * 3 * BLOCK)
    return folder


@pytest.fixture(autouse=True)
def clock(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """It stands still unless a test moves it, so copies take no time, and none is put off."""
    now = [0.0]
    monkeypatch.setattr("splitbrain.harness.disk.durable_state.time.monotonic", lambda: now[0])
    return now


def begin(data: Path) -> DurableState:
    synced = DurableState(data)
    synced.start_tracking()
    return synced


def contents(folder: Path) -> dict[str, bytes]:
    return {str(path.relative_to(folder)): path.read_bytes() for path in sorted(folder.rglob("*")) if path.is_file()}


def test_what_was_there_stays(data: Path) -> None:
    before, inode = contents(data), data.stat().st_ino
    lost = begin(data).cut_power(None)
    assert (lost.files, lost.blocks) == (0, 0)
    assert contents(data) == before
    assert data.stat().st_ino == inode  # a container may have it mounted
    assert not data.with_name("synced").exists()


def test_synced_data_is_kept_and_the_rest_is_lost(data: Path) -> None:
    synced = begin(data)
    (data / "log").write_bytes(b"old and safe")
    synced.sync(data / "log")
    with (data / "log").open("ab") as log:
        log.write(b" and lost")
    (data / "deep" / "table").write_bytes(b"2" * 3 * BLOCK)
    lost = synced.cut_power(None)
    assert contents(data) == {"log": b"old and safe", "deep/table": b"1" * 3 * BLOCK}
    assert (lost.files, lost.blocks, lost.synced) == (2, 4, 1)
    assert lost.paths == ["deep/table", "log"]


def test_a_cut_names_a_bounded_number_of_files_and_first_those_that_still_exist(data: Path) -> None:
    synced = begin(data)
    (data / "log").write_bytes(b"changed")
    for number in range(MAX_LOST_PATHS):
        (data / f"added-{number}").write_bytes(b"new")
    lost = synced.cut_power(None)
    assert (lost.files, len(lost.paths)) == (MAX_LOST_PATHS + 1, MAX_LOST_PATHS)
    assert lost.paths[:2] == ["log", "added-0"]


def test_names_are_safe_with_the_next_sync_of_anything(data: Path) -> None:
    synced = begin(data)
    (data / "new").write_bytes(b"never synced")
    (data / "deep" / "table").rename(data / "moved")
    synced.sync(data / "log")
    (data / "log").unlink()
    (data / "newer").write_bytes(b"not even its name")
    synced.cut_power(None)
    assert contents(data) == {"log": b"old", "new": b"", "moved": b"1" * 3 * BLOCK}


def test_a_file_is_replaced_whole_or_not_at_all(data: Path) -> None:
    """Write, sync, rename: whoever keeps to that finds the old file or the new one, whatever survives."""
    for seed in range(DRAWS):
        (data / "log").write_bytes(b"old")
        synced = begin(data)
        (data / "log.new").write_bytes(b"new" * BLOCK)
        synced.sync(data / "log.new")
        (data / "log.new").rename(data / "log")
        if seed % 2:
            synced.sync(data)
        synced.cut_power(Random(seed))
        assert (data / "log").read_bytes() in ({b"new" * BLOCK} if seed % 2 else {b"new" * BLOCK, b"old"})
        (data / "log.new").unlink(missing_ok=True)


def test_any_part_of_what_was_not_synced_may_survive(data: Path) -> None:
    """What was appended survives up to some place, and of what was overwritten any blocks do."""
    logs, tables = set(), set()
    for seed in range(DRAWS):
        (data / "log").write_bytes(b"old")
        (data / "deep" / "table").write_bytes(b"1" * 3 * BLOCK)
        synced = begin(data)
        (data / "log").write_bytes(b"older")
        (data / "deep" / "table").write_bytes(b"2" * 3 * BLOCK)
        synced.cut_power(Random(seed))
        logs.add((data / "log").read_bytes())
        found = (data / "deep" / "table").read_bytes()
        tables.add(tuple(found[place : place + BLOCK] == b"2" * BLOCK for place in range(0, len(found), BLOCK)))
    assert logs == {b"old", b"olde", b"older"}
    assert len(tables) == 8


def test_files_with_two_names_and_holes_stay_what_they_are(data: Path) -> None:
    (data / "same").hardlink_to(data / "log")
    with (data / "sparse").open("wb") as file:
        file.truncate(1 << 30)
        file.seek(1 << 20)
        file.write(b"here")
    (data / "sparse").chmod(0o640)
    begin(data).cut_power(None)
    assert (data / "same").samefile(data / "log")
    found = (data / "sparse").stat()
    assert (found.st_size, found.st_mode & 0o777) == (1 << 30, 0o640)
    assert found.st_blocks * 512 < 1 << 20


def test_links_stay(data: Path) -> None:
    (data / "current").symlink_to("log")
    (data / "elsewhere").symlink_to("deep", target_is_directory=True)
    begin(data).cut_power(None)
    assert ((data / "current").readlink(), (data / "elsewhere").readlink()) == (Path("log"), Path("deep"))


def test_a_new_file_never_has_what_a_removed_one_had(data: Path) -> None:
    """File systems give the number of a removed file to the next one."""
    synced = begin(data)
    for _ in range(20):
        (data / "log").unlink()
        (data / "log").touch()
    synced.sync(data)
    (data / "log").write_bytes(b"new")
    synced.cut_power(None)
    assert (data / "log").read_bytes() == b""


def test_a_sync_that_could_not_be_copied_is_made_up_for(data: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    synced = begin(data)
    (data / "log").write_bytes(b"older")

    def torn(_source: int, target: Path) -> None:
        target.write_bytes(b"o")
        raise OSError("no space left")

    with monkeypatch.context() as patched:
        patched.setattr("splitbrain.harness.disk.durable_state.copy", torn)
        with pytest.raises(OSError, match="no space left"):
            synced.sync(data / "log")
    synced.cut_power(None)
    assert (data / "log").read_bytes() == b"older"


def test_a_file_that_is_synced_all_the_time_is_copied_seldom_until_a_cut_is_expected(
    data: Path, clock: list[float], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A sync that was passed over is never lost: all that the file has when it is copied next counts as synced."""
    copied: list[str] = []

    def slow(source: int, target: Path) -> None:
        copy(source, target)
        copied.append((data / "log").read_text())
        clock[0] += 1.0

    synced = begin(data)
    monkeypatch.setattr("splitbrain.harness.disk.durable_state.copy", slow)
    clock[0] += 1.0
    for content in ("1", "2", "3"):
        (data / "log").write_text(content)
        synced.sync(data / "log")
    assert copied == ["1"]
    (data / "log").write_text("4")
    synced.prepare_power_cut()
    assert copied == ["1", "4"]
    (data / "log").write_text("5")
    synced.sync(data / "log")
    (data / "log").write_text("6")
    synced.cut_power(None)
    assert (data / "log").read_text() == "5"


def test_what_was_synced_long_ago_is_all_that_is_left(data: Path) -> None:
    """However much else was synced since."""
    synced = begin(data)
    (data / "deep" / "table").write_bytes(b"2")
    synced.sync(data / "deep" / "table")
    (data / "deep" / "table").write_bytes(b"3")
    for number in range(50):
        (data / "log").write_text(f"{number}")
        synced.sync(data / "log")
    synced.prepare_power_cut()
    synced.cut_power(None)
    assert contents(data) == {"log": b"49", "deep/table": b"2"}


def test_a_file_that_was_synced_before_it_got_its_name_is_whole(data: Path) -> None:
    synced = begin(data)
    before = data.with_name("elsewhere")
    before.write_bytes(b"whole")
    synced.sync(before)
    before.rename(data / "moved")
    synced.sync(data)
    synced.cut_power(None)
    assert (data / "moved").read_bytes() == b"whole"


def test_removed_files_take_no_space(data: Path) -> None:
    synced = begin(data)
    for number in range(10):
        (data / "log").write_bytes(b"1" * BLOCK)
        synced.sync(data / "log")
        (data / "log").rename(data / f"{number}")
        (data / f"{number - 1}").unlink(missing_ok=True)
        synced.sync(data)
    assert len(list(data.with_name("synced").iterdir())) == 2


def test_holes_are_copied_as_such(data: Path) -> None:
    """A file that has a hole where it had something is empty there."""
    synced = begin(data)
    table = data / "deep" / "table"
    with table.open("r+b") as file:
        file.truncate(BLOCK)
        file.truncate(3 * BLOCK)
    synced.sync(table)
    synced.cut_power(None)
    assert table.read_bytes() == b"1" * BLOCK + bytes(2 * BLOCK)


def test_a_write_that_is_a_sync_is_safe_and_those_beside_it_are_not(data: Path) -> None:
    synced = begin(data)
    synced.write_through(data / "deep" / "table", BLOCK, BLOCK + 1)
    (data / "deep" / "table").write_bytes(b"2" * 3 * BLOCK)
    synced.write_through(data / "log")
    (data / "log").write_bytes(b"each write")
    synced.cut_power(None)
    assert contents(data) == {"log": b"each write", "deep/table": b"1" * BLOCK + b"2" * BLOCK + b"1" * BLOCK}


def test_a_write_that_is_a_sync_makes_it_safe_that_the_file_was_cut_short(data: Path) -> None:
    synced = begin(data)
    with (data / "deep" / "table").open("wb") as file:
        synced.write_through(data / "deep" / "table", 0, 6)
        file.write(b"term 7")
    synced.cut_power(None)
    assert (data / "deep" / "table").read_bytes() == b"term 7"


def test_a_write_that_is_a_sync_vouches_for_no_later_one(data: Path) -> None:
    synced, log = begin(data), data / "log"
    synced.write_through(log, 0, 3)
    log.write_bytes(b"one")
    synced.sync(log)
    log.write_bytes(b"two")
    synced.cut_power(None)
    assert log.read_bytes() == b"one"


def test_a_file_that_was_renamed_at_once_vouches_for_no_later_one(data: Path, clock: list[float]) -> None:
    """NATS writes its votes like this, and then lost nothing at any power cut."""
    synced = begin(data)
    clock[0] = 1.0
    (data / "vote").write_bytes(b"written through")
    synced.trust_files_since(1.0)
    clock[0] = 2.0
    (data / "messages").write_bytes(b"never synced")
    synced.cut_power(None)
    assert contents(data).items() >= {"vote": b"written through", "messages": b""}.items()


def test_a_new_file_may_keep_its_name_and_lose_part_of_its_content(data: Path) -> None:
    outcomes = set()
    for seed in range(60):
        synced = begin(data)
        (data / "new").write_bytes(b"ab")
        synced.cut_power(Random(seed))
        outcomes.add(contents(data).get("new"))
        (data / "new").unlink(missing_ok=True)
    assert outcomes == {None, b"", b"a", b"ab"}


def replace_log(synced: DurableState, data: Path) -> None:
    (data / "log.new").write_bytes(b"new")
    synced.sync(data / "log.new")
    (data / "log.new").rename(data / "log")
    synced.sync(data / "log")


def test_strict_names_are_not_saved_by_the_sync_of_a_file_or_of_another_directory(data: Path) -> None:
    before = contents(data)
    synced = begin(data)
    replace_log(synced, data)
    (data / "created").write_bytes(b"synced")
    synced.sync(data / "created")
    synced.sync(data / "deep")
    (data / "deep" / "table").unlink()
    synced.sync(data / "log")
    lost = synced.cut_power(None, strict_names=True)
    assert contents(data) == before
    assert lost.names == 3


@pytest.mark.parametrize("sync", [lambda synced, data: synced.sync(data), lambda synced, _data: synced.sync_all()])
def test_strict_names_are_saved_by_the_sync_of_their_directory(data: Path, sync) -> None:
    synced = begin(data)
    replace_log(synced, data)
    (data / "current").symlink_to("log")
    sync(synced, data)
    assert synced.cut_power(None, strict_names=True).names == 0
    assert (data / "current").read_bytes() == b"new"


def test_strict_names_may_survive_in_one_directory_and_not_in_another(data: Path) -> None:
    outcomes = set()
    for seed in range(40):
        synced = begin(data)
        paths = (data / f"{seed}", data / "deep" / f"{seed}")
        for path in paths:
            path.touch()
        synced.cut_power(Random(seed), strict_names=True)
        outcomes.add(tuple(path.exists() for path in paths))
    assert len(outcomes) == 4


@pytest.mark.parametrize("directory", [".", "deep"])
def test_a_rename_between_directories_is_atomic_with_strict_names(data: Path, directory: str) -> None:
    synced = begin(data)
    (data / "log").rename(data / "deep" / "table")
    synced.sync(data / directory)
    synced.cut_power(None, strict_names=True)
    assert contents(data) == {"deep/table": b"old"}


@pytest.mark.parametrize("syncs_parent", [False, True])
def test_a_directory_that_replaces_another_needs_the_sync_of_its_parent(data: Path, syncs_parent) -> None:
    """The file system would give the new directory the inode number of the removed one."""
    before = contents(data)
    synced = begin(data)
    (data / "deep" / "table").unlink()
    (data / "deep").rmdir()
    (data / "next.tmp").mkdir()
    (data / "next.tmp" / "state").write_bytes(b"state")
    synced.sync(data / "next.tmp" / "state")
    synced.sync(data / "next.tmp")
    (data / "next.tmp").rename(data / "next")
    if syncs_parent:
        synced.sync(data)
    synced.cut_power(None, strict_names=True)
    assert contents(data) == ({"log": b"old", "next/state": b"state"} if syncs_parent else before)


def test_a_small_file_that_is_synced_all_the_time_is_copied_only_after_a_pause(data, clock, monkeypatch):
    synced, copies = begin(data), []
    monkeypatch.setattr("splitbrain.harness.disk.durable_state.copy", lambda *_: copies.append(clock[0]))
    for _ in range(1000):
        clock[0] += 0.01
        synced.sync(data / "log")
    assert copies[:3] == [0.01, 0.02, 0.03]
    assert copies[-1] < 0.1
    clock[0] = 11.0
    synced.sync(data / "log")
    assert copies[-1] == 11.0


def make_busy(synced, path):
    """Syncs a file until its syncs are passed over, and returns its inode."""
    for _ in range(20):
        synced.sync(path)
    return inode_of(path.stat())


@pytest.mark.parametrize("is_expected", [False, True])
def test_a_sync_that_is_passed_over_saves_the_content_and_all_names(data, is_expected):
    synced = begin(data)
    inode = make_busy(synced, data / "log")
    (data / "log").write_bytes(b"safe")
    (data / "deep" / "table").rename(data / "moved")
    assert synced.pass_over_sync(inode)
    if is_expected:
        synced.prepare_power_cut()
        (data / "log").write_bytes(b"lost")
        (data / "moved").unlink()
    synced.cut_power(None)
    assert contents(data) == {"log": b"safe", "moved": b"1" * 3 * BLOCK}


def test_no_sync_is_passed_over_while_a_cut_is_expected(data):
    synced = begin(data)
    inode = make_busy(synced, data / "log")
    synced.prepare_power_cut()
    assert not synced.pass_over_sync(inode)
    synced.cancel_power_cut()
    assert synced.pass_over_sync(inode)


def test_a_name_that_changes_after_a_passed_over_sync_can_be_lost(data):
    synced = begin(data)
    inode = make_busy(synced, data / "log")
    (data / "log").rename(data / "safe")
    assert synced.pass_over_sync(inode)
    synced.catch_up_names()
    (data / "safe").rename(data / "lost")
    synced.cut_power(None)
    assert contents(data).keys() == {"safe", "deep/table"}
