"""Tests that the clocks of a running process can be skewed and reset, by asking that process for the time."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple, TypeVar

import pytest

from splitbrain.harness.process import faketime
from splitbrain.harness.process.faketime import (
    CLOCK_MONOTONIC,
    CLOCK_REALTIME,
    ClockBusyError,
    ProcessClocks,
    list_live_pids_in_tree,
)
from splitbrain.harness.util.units import MILLISECOND, SECOND
from tests.support.harness.real_time_polling import wait_until

HOUR = 3600 * SECOND
TENTH_OF_SECOND = 100 * MILLISECOND
MAX_ROUND_TRIP_NS = 20 * MILLISECOND
PID_MAX_LIMIT = 2**22

CLOCK_SOURCE = Path(faketime.__file__).with_name("clock.c")
GCC_VERSION = "12"
GCC_FLAGS = (
    *("-Os", "-fPIC", "-ffreestanding", "-fno-builtin", "-fcf-protection=none", "-fno-stack-protector"),
    *("-fno-asynchronous-unwind-tables", "-fvisibility=hidden", "-nostdlib", "-static", "-Wl,-Ttext=0"),
    *("-Wl,--build-id=none", "-Wl,-e,time", "-Wl,-z,noseparate-code"),
)

PRINT_CLOCKS_SCRIPT = """
import sys, time
for _ in sys.stdin:
    print(time.time_ns(), time.monotonic_ns(), time.clock_gettime_ns(time.CLOCK_BOOTTIME), flush=True)
"""

Result = TypeVar("Result")


class ClockOffsets(NamedTuple):
    """Says by how many tenths of a second each clock of a process is ahead of the true time."""

    realtime: int = 0
    monotonic: int = 0
    boottime: int = 0


class ClockPrinter:
    """Runs a process that prints its clocks on request."""

    def __init__(self) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-c", PRINT_CLOCKS_SCRIPT], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        self.measure_offsets()

    def measure_offsets(self) -> ClockOffsets:
        """Repeats the request until the round trip is so short that it cannot affect the rounded offsets."""
        assert self._process.stdin
        assert self._process.stdout
        while True:
            start_ns = time.monotonic_ns()
            self._process.stdin.write("\n")
            self._process.stdin.flush()
            fake_times = [int(field) for field in self._process.stdout.readline().split()]
            true_times = [time.time_ns(), time.monotonic_ns(), time.clock_gettime_ns(time.CLOCK_BOOTTIME)]
            if time.monotonic_ns() - start_ns < MAX_ROUND_TRIP_NS:
                pairs = zip(fake_times, true_times, strict=True)
                return ClockOffsets(*(round((fake_ns - true_ns) / TENTH_OF_SECOND) for fake_ns, true_ns in pairs))

    @contextmanager
    def stop_and_open_clocks(self) -> Iterator[ProcessClocks]:
        pid = self._process.pid
        self._process.send_signal(signal.SIGSTOP)
        wait_until(lambda: Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "T")
        try:
            with closing(ProcessClocks(pid)) as clocks:
                yield clocks
        finally:
            self._process.send_signal(signal.SIGCONT)

    def change_clocks(self, change: Callable[[ProcessClocks], Result]) -> Result:
        """Applies a change, and retries for as long as the process happens to be reading a clock."""
        while True:
            with suppress(ClockBusyError), self.stop_and_open_clocks() as clocks:
                return change(clocks)

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()


@pytest.fixture
def printer() -> Iterator[ClockPrinter]:
    with closing(ClockPrinter()) as clock_printer:
        yield clock_printer


def test_jump_affects_only_the_chosen_clock(printer: ClockPrinter) -> None:
    assert printer.measure_offsets() == ClockOffsets()
    printer.change_clocks(lambda clocks: clocks.skew_clock(CLOCK_REALTIME, jump_ns=HOUR))
    assert printer.measure_offsets() == ClockOffsets(realtime=36_000)
    printer.change_clocks(lambda clocks: clocks.skew_clock(CLOCK_MONOTONIC, jump_ns=SECOND))
    assert printer.measure_offsets() == ClockOffsets(realtime=36_000, monotonic=10)
    printer.change_clocks(lambda clocks: clocks.skew_clock(CLOCK_REALTIME, jump_ns=-2 * HOUR))
    assert printer.measure_offsets() == ClockOffsets(realtime=-36_000, monotonic=10)


def test_reset_freezes_a_monotonic_clock_that_is_ahead_until_the_true_time_catches_up(printer: ClockPrinter) -> None:
    printer.change_clocks(lambda clocks: clocks.skew_clock(CLOCK_MONOTONIC, jump_ns=SECOND // 2))
    start_ns = time.monotonic_ns()
    frozen_ns = printer.change_clocks(ProcessClocks.reset_clocks)
    assert 0 < frozen_ns <= SECOND // 2
    offset = printer.measure_offsets().monotonic
    elapsed_tenths = (time.monotonic_ns() - start_ns) / TENTH_OF_SECOND
    assert 5 - elapsed_tenths - 1 <= offset <= 5
    time.sleep(frozen_ns / SECOND)
    assert printer.change_clocks(ProcessClocks.reset_clocks) == 0
    assert printer.measure_offsets() == ClockOffsets()


def test_clock_at_three_times_the_rate_gains_twice_the_elapsed_time(printer: ClockPrinter) -> None:
    start_ns = time.monotonic_ns()
    printer.change_clocks(lambda clocks: clocks.skew_clock(CLOCK_MONOTONIC, rate_ppm=2_000_000))
    time.sleep(0.5)
    offset = printer.measure_offsets().monotonic
    assert 9 <= offset <= 2 * (time.monotonic_ns() - start_ns) / TENTH_OF_SECOND + 1


def test_frozen_clock_can_be_reset_while_a_thread_is_in_the_clock_system_call(
    printer: ClockPrinter, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With a frozen clock, the timed waits of a JVM end at once, so one of its threads is always in that call."""

    def freeze_clock_and_fake_spinning_thread(clocks: ProcessClocks) -> None:
        clocks.skew_clock(CLOCK_MONOTONIC, rate_ppm=-1_000_000, jump_ns=-SECOND)
        after_syscall = clocks._code_address + faketime.AFTER_SYSCALL_OFFSET
        monkeypatch.setattr(faketime, "_read_program_counter", lambda _task: after_syscall)

    printer.change_clocks(freeze_clock_and_fake_spinning_thread)
    with printer.stop_and_open_clocks() as clocks:
        assert clocks.offset_ns(CLOCK_MONOTONIC) < 0
        with pytest.raises(ClockBusyError):
            clocks.skew_clock(CLOCK_MONOTONIC, rate_ppm=1_000_000)
        assert clocks.reset_clocks() == 0
    assert printer.measure_offsets() == ClockOffsets()


def test_clock_that_was_ahead_can_be_reset_under_a_spinning_thread(
    printer: ClockPrinter, monkeypatch: pytest.MonkeyPatch
) -> None:
    def freeze_clock_long_ago(clocks: ProcessClocks) -> None:
        start_ns = time.monotonic_ns() - 3 * SECOND
        clocks._write_skew(CLOCK_MONOTONIC, faketime.ClockSkew(start_ns, start_ns + SECOND, 0))
        after_syscall = clocks._code_address + faketime.AFTER_SYSCALL_OFFSET
        monkeypatch.setattr(faketime, "_read_program_counter", lambda _task: after_syscall)

    printer.change_clocks(freeze_clock_long_ago)
    with printer.stop_and_open_clocks() as clocks:
        with pytest.raises(ClockBusyError):
            clocks.reset_clocks(is_running=False)
        assert clocks.reset_clocks(is_running=True) == 0


def test_live_process_tree_includes_the_process_and_its_child() -> None:
    with subprocess.Popen(["sh", "-c", "sleep 60 & echo; wait"], stdout=subprocess.PIPE) as shell:
        assert shell.stdout
        shell.stdout.readline()
        pids = list_live_pids_in_tree(shell.pid)
        assert len(pids) == 2
        for pid in pids:
            os.kill(pid, signal.SIGKILL)


def test_embedded_machine_code_matches_its_c_source(tmp_path: Path) -> None:
    if not shutil.which("gcc") or subprocess.check_output(["gcc", "-dumpversion"], text=True).strip() != GCC_VERSION:
        pytest.skip(f"the embedded code was compiled with gcc {GCC_VERSION}, which is not installed")
    executable, text_section = tmp_path / "clock", tmp_path / "code"
    subprocess.run(["gcc", *GCC_FLAGS, "-o", executable, CLOCK_SOURCE], check=True, stderr=subprocess.DEVNULL)
    subprocess.run(["objcopy", "-O", "binary", "-j", ".text", executable, text_section], check=True)
    assert text_section.read_bytes()[: len(faketime.CLOCK_CODE)] == faketime.CLOCK_CODE


def test_opening_the_clocks_of_an_exited_process_raises_a_retryable_error() -> None:
    """A store may exit because of its wrong clock just when the fault resets that clock."""
    with pytest.raises(ClockBusyError, match="has ended"):
        ProcessClocks(PID_MAX_LIMIT + 1)


def test_skewing_the_clock_of_a_killed_process_raises_a_retryable_error() -> None:
    printer = ClockPrinter()
    with printer.stop_and_open_clocks() as clocks:
        printer.close()
        with pytest.raises(ClockBusyError, match="has ended"):
            clocks.skew_clock(CLOCK_REALTIME, jump_ns=HOUR)


SPIN_ON_CLOCK_SCRIPT = """
import time
print(flush=True)
previous = 0
while True:
    now = time.monotonic_ns()
    if now < previous:
        print("went back", flush=True)
    if previous and now - previous > 10**12:
        print("jumped", flush=True)
    previous = now
"""


class ClockSpinner(ClockPrinter):
    """Runs a process that does nothing but read its monotonic clock."""

    def __init__(self) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-c", SPIN_ON_CLOCK_SCRIPT], stdout=subprocess.PIPE, text=True
        )
        assert self._process.stdout
        self._process.stdout.readline()

    def read_outcome(self) -> str:
        assert self._process.stdout
        return self._process.stdout.readline().strip()

    def change_clocks_in_system_call(self, change: Callable[[ProcessClocks], Result]) -> Result:
        """Applies a change once, at a moment when the process is returning from clock_gettime(2)."""
        while True:
            time.sleep(0.005)
            with self.stop_and_open_clocks() as clocks:
                if Path(f"/proc/{self._process.pid}/syscall").read_text().split()[0] == faketime.NR_CLOCK_GETTIME:
                    return change(clocks)


@pytest.fixture
def spinner() -> Iterator[ClockSpinner]:
    with closing(ClockSpinner()) as clock_spinner:
        yield clock_spinner


def test_clock_can_be_changed_under_a_spinning_thread_and_never_goes_back(spinner: ClockSpinner) -> None:
    def speed_up_after_a_pause(clocks: ProcessClocks) -> None:
        # The thread's reading gets old meanwhile, and the faster clock would map it to a time in the past.
        time.sleep(0.05)
        clocks.skew_clock(CLOCK_MONOTONIC, rate_ppm=1_000_000)

    spinner.change_clocks(lambda clocks: clocks.skew_clock(CLOCK_MONOTONIC))
    spinner.change_clocks_in_system_call(speed_up_after_a_pause)
    frozen_ns = spinner.change_clocks_in_system_call(ProcessClocks.reset_clocks)
    time.sleep(frozen_ns / SECOND)
    assert spinner.change_clocks_in_system_call(ProcessClocks.reset_clocks) == 0
    spinner.change_clocks_in_system_call(lambda clocks: clocks.skew_clock(CLOCK_MONOTONIC, jump_ns=HOUR))
    assert spinner.read_outcome() == "jumped"


@pytest.mark.parametrize("good_writes", [1, 3])
def test_interrupted_patch_is_completed_later(printer, monkeypatch, good_writes):
    write, writes = ProcessClocks._write_memory, []

    def fail_once(*arguments):
        writes.append(arguments)
        if len(writes) == good_writes + 1:
            raise ClockBusyError
        write(*arguments)

    monkeypatch.setattr(ProcessClocks, "_write_memory", fail_once)
    printer.change_clocks(lambda clocks: clocks.skew_clock(CLOCK_REALTIME, jump_ns=SECOND))
    assert printer.measure_offsets() == ClockOffsets(realtime=10)
