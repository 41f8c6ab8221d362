"""The clocks of a running process are bent, as it says itself, and are true again in the end."""

from __future__ import annotations

import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import pytest

from splitbrain.harness.process import faketime
from splitbrain.harness.process.faketime import (
    CLOCK_MONOTONIC,
    CLOCK_REALTIME,
    ClockBusyError,
    ProcessClocks,
    live_process_tree,
)

SECOND = 1_000_000_000
HOUR = 3600 * SECOND
SOURCE = Path(faketime.__file__).with_name("clock.c")
COMPILED_BY = "12"  # the version of gcc
FLAGS = (
    *("-Os", "-fPIC", "-ffreestanding", "-fno-builtin", "-fcf-protection=none", "-fno-stack-protector"),
    *("-fno-asynchronous-unwind-tables", "-fvisibility=hidden", "-nostdlib", "-static", "-Wl,-Ttext=0"),
    *("-Wl,--build-id=none", "-Wl,-e,time", "-Wl,-z,noseparate-code"),
)
TELLS = """
import sys, time
for _ in sys.stdin:
    print(time.time_ns(), time.monotonic_ns(), time.clock_gettime_ns(time.CLOCK_BOOTTIME), flush=True)
"""


class Teller:
    """A process that says what its clocks show."""

    def __init__(self) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-c", TELLS], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        self.ahead()

    def ahead(self) -> tuple[int, int, int]:
        """By how many whole tenths of a second each of them is ahead: it takes less than that to answer, or is asked again."""
        assert self._process.stdin
        assert self._process.stdout
        while True:
            began = time.monotonic_ns()
            self._process.stdin.write("\n")
            self._process.stdin.flush()
            shown = [int(word) for word in self._process.stdout.readline().split()]
            now = [time.time_ns(), time.monotonic_ns(), time.clock_gettime_ns(time.CLOCK_BOOTTIME)]
            if now[1] - began < SECOND // 50:
                wall, monotonic, boot = (
                    round((theirs - ours) / SECOND * 10) for theirs, ours in zip(shown, now, strict=True)
                )
                return wall, monotonic, boot

    @contextmanager
    def stopped(self) -> Iterator[int]:
        pid = self._process.pid
        self._process.send_signal(signal.SIGSTOP)
        while "T" not in Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]:
            time.sleep(0.001)
        try:
            yield pid
        finally:
            self._process.send_signal(signal.SIGCONT)

    def change(self, act: Callable[[ProcessClocks], object]) -> None:
        while True:
            with suppress(ClockBusyError), self.stopped() as pid, closing(ProcessClocks(pid)) as found:
                act(found)
                return

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()


@pytest.fixture
def teller() -> Iterator[Teller]:
    with closing(Teller()) as made:
        yield made


def test_each_clock_jumps_by_itself(teller: Teller) -> None:
    assert teller.ahead() == (0, 0, 0)
    teller.change(lambda found: found.skew_clock(CLOCK_REALTIME, jump_ns=HOUR))
    assert teller.ahead() == (36_000, 0, 0)
    teller.change(lambda found: found.skew_clock(CLOCK_MONOTONIC, jump_ns=SECOND))
    assert teller.ahead() == (36_000, 10, 0)
    teller.change(lambda found: found.skew_clock(CLOCK_REALTIME, jump_ns=-2 * HOUR))
    assert teller.ahead() == (-36_000, 10, 0)


def test_a_monotonic_clock_never_goes_back(teller: Teller) -> None:
    """One that is ahead stands still until it is true."""
    teller.change(lambda found: found.skew_clock(CLOCK_MONOTONIC, jump_ns=SECOND // 2))
    left: list[int] = []
    teller.change(lambda found: left.append(found.reset_clocks()))
    assert 0 < left[0] <= SECOND // 2
    assert 0 <= teller.ahead()[1] <= 5
    time.sleep(left[0] / SECOND)
    teller.change(lambda found: left.append(found.reset_clocks()))
    assert left[1] == 0
    assert teller.ahead() == (0, 0, 0)


def test_a_clock_runs_at_another_rate(teller: Teller) -> None:
    """Three times as fast: as far ahead as twice the time since then."""
    since = time.monotonic_ns()
    teller.change(lambda found: found.skew_clock(CLOCK_MONOTONIC, rate_ppm=2_000_000))
    time.sleep(0.5)
    least = time.monotonic_ns()
    ahead = teller.ahead()[1]
    assert 9 <= ahead <= 2 * (time.monotonic_ns() - since) / SECOND * 10 + 1
    assert least > since


def test_a_stopped_clock_is_corrected_although_threads_always_ask_for_the_time(
    teller: Teller, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The threads of a JVM do that, because their timed waits end at once."""

    def stop_clock_and_spin(found: ProcessClocks) -> None:
        found.skew_clock(CLOCK_MONOTONIC, rate_ppm=-1_000_000, jump_ns=-SECOND)
        monkeypatch.setattr(faketime, "_place", lambda _task: found._after_syscall)

    teller.change(stop_clock_and_spin)
    with teller.stopped() as pid, closing(ProcessClocks(pid)) as found:
        assert found.offset_ns(CLOCK_MONOTONIC) < 0
        with pytest.raises(ClockBusyError):
            found.skew_clock(CLOCK_MONOTONIC, rate_ppm=1_000_000)
        assert found.reset_clocks() == 0
    assert teller.ahead() == (0, 0, 0)


def test_the_processes_of_a_node_are_found() -> None:
    with subprocess.Popen(["sh", "-c", "sleep 60 & echo; wait"], stdout=subprocess.PIPE) as shell:
        assert shell.stdout
        shell.stdout.readline()
        found = live_process_tree(shell.pid)
        assert len(found) == 2
        for pid in found:
            subprocess.run(["kill", "-9", str(pid)], check=True)


def test_the_machine_code_is_that_of_its_source(tmp_path: Path) -> None:
    if not shutil.which("gcc") or subprocess.check_output(["gcc", "-dumpversion"], text=True).strip() != COMPILED_BY:
        pytest.skip(f"needs gcc {COMPILED_BY}, which compiled it")
    made, code = tmp_path / "clock", tmp_path / "code"
    subprocess.run(["gcc", *FLAGS, "-o", made, SOURCE], check=True, stderr=subprocess.DEVNULL)
    subprocess.run(["objcopy", "-O", "binary", "-j", ".text", made, code], check=True)
    assert code.read_bytes()[: len(faketime.CODE)] == faketime.CODE


def test_a_process_that_has_just_ended_is_looked_for_again() -> None:
    """A store may end because its clock is wrong, while that is being set right."""
    with pytest.raises(ClockBusyError, match="has ended"):
        ProcessClocks(2**22 + 1)  # more than any process has


def test_a_process_that_is_killed_during_a_change_is_looked_for_again() -> None:
    teller = Teller()
    with teller.stopped() as pid, closing(ProcessClocks(pid)) as found:
        teller.close()
        with pytest.raises(ClockBusyError, match="has ended"):
            found.skew_clock(CLOCK_REALTIME, jump_ns=HOUR)
