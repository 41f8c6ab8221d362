"""Runs random sequences of file system calls on ext4 and under the disk daemon, and compares what a power cut leaves.

For ext4, a power cut is a copy of a mounted loop device's image. Mounting the copy replays its journal.
"""

from __future__ import annotations

import errno
import json
import mmap
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from splitbrain.harness.disk.syscall_interceptor_client import DiskDaemonClient, wrap_in_seccomp_launcher
from tests.support.harness import file_calls
from tests.support.harness.file_call_sequences import INITIAL_CELLS, PATHS, CallSequence, FileState
from tests.support.harness.file_calls import CELL_BYTES, XATTR
from tests.support.sampling import REPETITION

pytestmark = pytest.mark.skipif(mmap.PAGESIZE != 4096, reason="the sequences assume pages of 4 KiB")

MIN_SEEDS, MAX_SEEDS = 3, 32
MAX_EXCUSED_SHARE = 0.08
RunCalls = Callable[[list[tuple[Any, ...]]], None]
Files = dict[str, FileState]


@contextmanager
def start_caller(launcher_fd: int | None = None) -> Iterator[RunCalls]:
    read_fd, write_fd = os.pipe()
    command = [sys.executable, "-I", file_calls.__file__, str(read_fd)]
    if launcher_fd is not None:
        command = wrap_in_seccomp_launcher(command)
    process = subprocess.Popen(command, stdin=launcher_fd, stdout=subprocess.PIPE, pass_fds=[read_fd])
    os.close(read_fd)
    with process, os.fdopen(write_fd, "w") as requests:

        def run_calls(calls: list[tuple[Any, ...]]) -> None:
            print(json.dumps(calls), file=requests, flush=True)
            assert process.stdout.readline(), calls

        yield run_calls


@contextmanager
def mount_image(image: Path) -> Iterator[Path]:
    folder = image.with_suffix("")
    folder.mkdir(exist_ok=True)
    # Without the periodic commit, the result does not depend on the speed of the test.
    subprocess.run(["mount", "-o", "loop,commit=600", image, folder], check=True)
    try:
        yield folder
    finally:
        subprocess.run(["umount", "--lazy", folder], check=True)


def reset_files(folder: Path) -> None:
    (folder / "sub").mkdir(parents=True, exist_ok=True)
    for path in PATHS:
        (folder / path).unlink(missing_ok=True)
    for path, cells in INITIAL_CELLS.items():
        with (folder / path).open("xb", buffering=0) as file:
            for cell in cells:  # Small writes avoid large folios, which the kernel would sync as a whole.
                file.write(bytes([cell]) * CELL_BYTES)


def read_files(folder: Path) -> Files:
    files = {}
    for name in PATHS:
        if (path := folder / name).exists():
            xattr = os.getxattr(path, XATTR)[0] if XATTR in os.listxattr(path) else None
            files[name] = FileState(path.read_bytes(), xattr, path.stat().st_mtime)
    return files


class Ext4:
    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self._image = folder / "ext4.img"
        try:
            options = ["-q", "-b", "4096", "-I", "256", "-E", "lazy_itable_init=0"]
            subprocess.run(["mkfs.ext4", *options, self._image, "8M"], check=True)
            self._data = stack.enter_context(mount_image(self._image))
        except (OSError, subprocess.CalledProcessError) as error:
            pytest.skip(f"ext4 cannot be mounted on a loop device: {error}")
        self._run_calls = stack.enter_context(start_caller())

    def run_and_cut_power(self, sequence: CallSequence) -> tuple[Files, Files]:
        """Returns the files before and after the power cut."""
        self._run_calls([("enter", str(self._data))])
        reset_files(self._data)
        subprocess.run(["sync", "--file-system", self._data], check=True)
        self._run_calls(sequence.calls)
        snapshot = self._image.with_stem("snapshot")
        snapshot.unlink(missing_ok=True)
        shutil.copyfile(self._image, snapshot)
        with mount_image(snapshot) as folder:
            return read_files(self._data), read_files(folder)


class Model:
    def __init__(self, folder: Path, stack: ExitStack, *, sees_writes: bool) -> None:
        self._data = folder / "data"
        reset_files(self._data)
        try:
            os.setxattr(self._data / "a", XATTR, b"1")
        except OSError as error:
            pytest.skip(f"{folder} has no extended attributes: {error}")
        with (folder / "errors").open("ab") as error_log:
            self._disks = stack.enter_context(closing(DiskDaemonClient(error_log, pytest.fail)))
        if sees_writes:
            with self._disks.open_launcher_socket("n1", self._data) as channel, start_caller(channel.fileno()) as run:
                run([("enter", str(self._data)), ("open", 0, "a", ""), ("open", 1, "a", "O_DSYNC")])
        with self._disks.open_launcher_socket("n1", self._data) as channel:
            self._run_calls = stack.enter_context(start_caller(channel.fileno()))

    def run_and_cut_power(self, sequence: CallSequence, seed: int, **options: bool) -> Files:
        """Returns the files after the power cut, and checks that they have everything that was synced."""
        self._run_calls([("enter", str(self._data))])
        reset_files(self._data)
        self._disks.start_tracking_syncs("n1")
        self._disks.prepare_power_cut("n1")
        self._run_calls(sequence.calls)
        self._disks.cut_power("n1", seed, **options)
        files = read_files(self._data)
        assert not sequence.find_illegal_paths(files), f"seed {seed}: {sequence.calls}"
        return files


def classify_losses(before: Files, after: Files) -> set[tuple[str, str]]:
    """Returns each path that a power cut has changed, with each kind of change."""
    losses = {(path, "missing" if path in before else "resurrected") for path in before.keys() ^ after.keys()}
    for path in before.keys() & after.keys():
        written, left = before[path].content, after[path].content
        wrong_bytes = {new for old, new in zip(written, left, strict=False) if old != new}
        kinds = {
            "empty": written and not left,
            "shorter": len(left) < len(written),
            "longer": len(left) > len(written),
            "zeros": 0 in wrong_bytes,
            "old data": wrong_bytes - {0},
            "old xattr": before[path].xattr != after[path].xattr,
        }
        losses |= {(path, kind) for kind, is_shown in kinds.items() if is_shown}
    return losses


@pytest.mark.slow
@pytest.mark.parametrize(
    "numbers",
    [
        range(3),
        *(
            pytest.param(range(start, start + 250), marks=REPETITION if start else pytest.mark.thorough)
            for start in range(0, 1000, 250)
        ),
    ],
    ids=lambda numbers: f"{numbers[0]}-{numbers[-1]}",
)
def test_model_keeps_what_was_synced_and_shows_each_loss_of_ext4(tmp_path: Path, numbers: range) -> None:
    excused, unexplained = {}, {}
    with ExitStack() as stack:
        ext4 = Ext4(tmp_path, stack)
        model = Model(tmp_path / "model", stack, sees_writes=True)
        model_before_restart = Model(tmp_path / "before-restart", stack, sees_writes=False)
        for number in numbers:
            sequence = CallSequence(number)
            before, after = ext4.run_and_cut_power(sequence)
            assert not sequence.find_illegal_paths(after), f"sequence {number} expects too much"
            model_before_restart.run_and_cut_power(sequence, 0)
            model_before_restart.run_and_cut_power(sequence, number, strict_names=True)
            hidden = classify_losses(before, after)
            for seed in range(MAX_SEEDS):
                if hidden or seed < MIN_SEEDS:
                    # Seed 0 loses the most. The others vary with the sequence.
                    files = model.run_and_cut_power(sequence, seed * (number + 1), zero_tails=seed > 0)
                    hidden -= classify_losses(before, files)
            if hidden:
                (excused if sequence.differences else unexplained)[number] = hidden, sequence.differences
    print(f"{len(excused)} of {len(numbers)} sequences differ as documented: {excused}")
    assert not unexplained
    assert len(excused) <= 1 + MAX_EXCUSED_SHARE * len(numbers)


# The file `a` has the three synced blocks A, B and C. A dot is a block of zeros.
WRITE_BLOCKS = [("open", 0, "a", ""), *(("write", 0, "pwrite", 4 * n, 4, ord("A") + n) for n in range(3)), ("fsync", 0)]
COMMIT = [("open", 1, "b", "O_APPEND"), ("write", 1, "writev", 0, 1, 9), ("fsync", 1)]


def edit_blocks(modes: str, start: int, count: int, error: int = 0) -> tuple[Any, ...]:
    return "fallocate", 0, modes, round(4 * start), 4 * count, error


def write_block(index: int, method: str = "pwrite", handle: int = 0) -> tuple[Any, ...]:
    return "write", handle, method, 4 * index, 4, ord("X")


PUNCH, COLLAPSE = edit_blocks("PUNCH_HOLE KEEP_SIZE", 0, 2), edit_blocks("COLLAPSE_RANGE", 0, 1)
# The calls, and all that a cut can leave.
BLOCKS_AFTER_CALLS = {
    "punch": ([PUNCH], "ABC ..C"),
    "committed punch": ([PUNCH, *COMMIT], "..C"),
    "write into a hole": ([PUNCH, write_block(0)], "ABC ..C X.C"),
    "zero": ([edit_blocks("ZERO_RANGE", 1, 3)], "ABC A..."),
    "committed zero": ([edit_blocks("ZERO_RANGE", 1, 3), *COMMIT], "A..."),
    "zero within the size": ([edit_blocks("ZERO_RANGE KEEP_SIZE", 1, 3), *COMMIT], "A.."),
    "reserve": ([edit_blocks("KEEP_SIZE", 0, 5), *COMMIT], "ABC"),
    "collapse": ([COLLAPSE], "ABC BC"),
    "two collapses": ([COLLAPSE, COLLAPSE, *COMMIT], "C"),
    "write after a committed collapse": ([COLLAPSE, write_block(0), *COMMIT], "BC XC"),
    "synchronous append after a collapse": ([COLLAPSE, write_block(2, "RWF_DSYNC")], "BCX"),
    "insert": ([edit_blocks("INSERT_RANGE", 1, 1)], "ABC A.BC"),
    "committed insert": ([edit_blocks("INSERT_RANGE", 1, 1), *COMMIT], "A.BC"),
    "rejected punch": ([edit_blocks("PUNCH_HOLE", 0, 1, errno.EOPNOTSUPP), write_block(2), *COMMIT], "ABC ABX"),
    "rejected collapse": ([edit_blocks("COLLAPSE_RANGE", 0.25, 1, errno.EINVAL), write_block(2), *COMMIT], "ABC ABX"),
}


def list_blocks(files: Files) -> str:
    return files["a"].content[:: 4 * CELL_BYTES].replace(b"\0", b".").decode()


def compare_blocks(folder: Path, cases: dict[str, tuple[list[tuple[Any, ...]], str]]) -> None:
    on_ext4, in_model = {}, {}
    with ExitStack() as stack:
        ext4, model = Ext4(folder, stack), Model(folder / "model", stack, sees_writes=False)
        for name, (calls, _) in cases.items():
            sequence = SimpleNamespace(calls=[*WRITE_BLOCKS, *calls], find_illegal_paths=lambda _: [])
            on_ext4[name] = list_blocks(ext4.run_and_cut_power(sequence)[1])
            in_model[name] = {list_blocks(model.run_and_cut_power(sequence, seed)) for seed in range(12)}
    assert in_model == {name: set(states.split()) for name, (_, states) in cases.items()}
    assert {name: state for name, state in on_ext4.items() if state not in in_model[name]} == {}


@pytest.mark.slow
def test_each_mode_of_fallocate_survives_as_a_whole_with_the_journal(tmp_path: Path) -> None:
    if subprocess.check_output(["stat", "--file-system", "--format=%t", tmp_path], text=True).strip() != "ef53":
        pytest.skip("only ext4 is known to have every mode")
    compare_blocks(tmp_path, BLOCKS_AFTER_CALLS)


@pytest.mark.skipif(tuple(map(int, re.findall(r"\d+", os.uname().release)[:2])) < (6, 9), reason="needs RWF_NOAPPEND")
def test_synchronous_write_that_does_not_append_survives(tmp_path: Path) -> None:
    calls = [("open", 1, "a", "O_APPEND"), write_block(0, "RWF_DSYNC RWF_NOAPPEND", handle=1)]
    compare_blocks(tmp_path, {"overwrite": (calls, "XBC")})
