"""The clocks of a process that runs already, written in any language: they run at another rate, jump, or stand still.

Programs ask for the time without a system call, by functions that the kernel puts into their memory (the vDSO). These are replaced
there (/proc/PID/mem) by some of ours, which ask the kernel and bend what it says. No rights are needed but over the process. Timers that
the kernel keeps go on at the true rate, and one that is set to a moment comes as much too late as the clock is ahead: so a monotonic
clock must never be far from the true one. A program that starts anew has true clocks again.

CLOCK_BOOTTIME and CLOCK_MONOTONIC_RAW stay true: our own node dates its events by the first.
"""

from __future__ import annotations

import os
import platform
import struct
import time
from contextlib import suppress
from pathlib import Path

import msgspec

from splitbrain.harness.process.orphans import process_start_ticks
from splitbrain.harness.util.errors import HostError

# `clock.c` compiled; tests/harness/process/test_faketime.py has the command. Behind it stand the two bends.
CODE = bytes.fromhex(
    "4863ffb8e40000004989f80f054885c0756f85ff0f94c283ff050f94c109ca83f20183ff01400f95c74183f8060f95c14084cf740484d2754883e201"
    "488d05bd000000486bd2184801d0488b4808488b38488b501048690600ca9a3b480346084829f848f7ea480facd02031d24801c8b900ca9a3b48f7f1"
    "4889560848890631c0c34989f24885ff742e564989f94889fe31ffe868ffffff498b4108b9e8030000489948f7f9498941084d85d2740531c949890a"
    "31c05ac34885f6740531c048890631c0c34883ec184989f931ff4889e6e82affffff4d85c9488b042474034989014883c418c3"
)
BENDS = 256  # where they stand
GETTIMEOFDAY, TIME = 0x82, 0xC5  # places of its functions; the first is clock_gettime
AFTER_SYSCALL = (
    CODE.index(b"\x0f\x05") + 2
)  # a thread that stands here has the kernel's time, and has not read a bend yet
REPLACED = {"__vdso_clock_gettime": 0, "__vdso_gettimeofday": GETTIMEOFDAY, "__vdso_time": TIME}
BEND = struct.Struct("=qqQ")
ONE = 1 << 32  # the true rate
JUMP = b"\xe9"  # the instruction, before how far
DYNAMIC_SYMBOLS = 11  # a kind of section
RUNNING = -1
LOOKS, LOOK_SECONDS = 100, 0.0005
CLOCK_REALTIME, CLOCK_MONOTONIC = time.CLOCK_REALTIME, time.CLOCK_MONOTONIC


class ClockBusyError(HostError):
    """The process is in the midst of asking for the time, or has just ended: let its node go on for a moment, and try again."""


class ClockSkew(msgspec.Struct, frozen=True):
    """What a clock shows: `shown` at `since`, and from there on `rate` / 2**32 for each nanosecond."""

    since: int
    shown: int
    rate: int

    def at(self, now: int) -> int:
        return self.shown + ((now - self.since) * self.rate >> 32)

    @property
    def is_never_ahead(self) -> bool:
        return self.shown <= self.since and self.rate <= ONE


class ProcessClocks:
    """The clocks of one process, which has to be stopped for as long as this is used."""

    def __init__(self, pid: int) -> None:
        """Replaces its functions, unless that was done. Raises `HostError`."""
        if platform.machine() != "x86_64":
            raise HostError(f"Splitbrain cannot change clocks on {platform.machine()} processors")
        self._pid = pid
        try:
            self._memory = os.open(f"/proc/{pid}/mem", os.O_RDWR)
            self._begin, self._end = _place_of(pid)
            self._replace()
        except (FileNotFoundError, ProcessLookupError) as error:
            raise ClockBusyError(f"process {pid} has ended") from error
        except OSError as error:
            raise HostError(f"the clocks of process {pid} cannot be replaced: {error.strerror or error}") from error

    def _replace(self) -> None:
        image = self._read(self._begin, self._end - self._begin)
        places = [RUNNING]
        for _ in range(LOOKS):  # a signal to stop takes a moment to reach all threads
            places = [_place(task) for task in Path(f"/proc/{self._pid}/task").iterdir()]
            if RUNNING not in places:
                break
            time.sleep(LOOK_SECONDS)
        if RUNNING in places:
            raise ClockBusyError(f"process {self._pid} has not stopped yet")
        self._caller_places = {place for place in places if self._begin <= place < self._end}
        functions = _functions_in(image)
        at = image.find(CODE)
        if at < 0:
            self._require_no_callers()
            at = len(image.rstrip(b"\0")) + 63 & ~63
            if at + BENDS + 2 * BEND.size > len(image):
                raise OSError("this kernel leaves no room beside its own clock functions")
            self._bends = self._begin + at + BENDS
            self._write(self._begin + at, CODE)
            self._bend(CLOCK_MONOTONIC, ClockSkew(0, 0, ONE))
            self._bend(CLOCK_REALTIME, ClockSkew(0, 0, ONE))
            for name, place in REPLACED.items():
                far = at + place - functions[name] - 5
                self._write(self._begin + functions[name], JUMP + struct.pack("<i", far))
        self._bends = self._begin + at + BENDS
        self._after_syscall = self._begin + at + AFTER_SYSCALL

    def _require_no_callers(self, except_at: int | None = None) -> None:
        """Raises `Busy` if a thread is inside the clock functions, where it could combine old and new values."""
        if self._caller_places - {except_at}:
            raise ClockBusyError(f"process {self._pid} is asking for the time")

    def _read(self, place: int, size: int) -> bytes:
        content = os.pread(self._memory, size, place)
        if not content:  # even a stopped process can be killed
            raise ClockBusyError(f"process {self._pid} has ended")
        return content

    def _write(self, place: int, content: bytes) -> None:
        written = os.pwrite(self._memory, content, place)
        if not written:
            raise ClockBusyError(f"process {self._pid} has ended")
        if written != len(content):
            raise OSError("its memory cannot be written")

    def _bend(self, clock: int, bend: ClockSkew) -> None:
        self._write(self._bends + BEND.size * clock, BEND.pack(bend.since, bend.shown, bend.rate))

    def read_skew(self, clock: int) -> ClockSkew:
        """How a clock is bent now."""
        return ClockSkew(*BEND.unpack(self._read(self._bends + BEND.size * clock, BEND.size)))

    def offset_ns(self, clock: int) -> int:
        """By how many nanoseconds it shows more than the true one."""
        now = time.clock_gettime_ns(clock)
        return self.read_skew(clock).at(now) - now

    def skew_clock(self, clock: int, rate_ppm: int = 0, jump_ns: int = 0) -> None:
        """From now on it runs so much faster than the true one, after a jump (ns). Raises `Busy`."""
        self._require_no_callers()
        now = time.clock_gettime_ns(clock)
        self._bend(clock, ClockSkew(now, self.read_skew(clock).at(now) + jump_ns, ONE + ONE * rate_ppm // 1_000_000))

    def reset_clocks(self) -> int:
        """Both are true again, but that a monotonic clock never goes back: one that is ahead stands still first.

        Returns for how long (ns); then this has to be called again. Raises `Busy`.
        """
        # While a clock is behind, timed waits end at once. Threads then spin, so some are always in the system call.
        # They may return the true time that they have got there, unless the clock has shown a later one.
        self._require_no_callers(self._after_syscall if self.read_skew(CLOCK_MONOTONIC).is_never_ahead else None)
        self._bend(CLOCK_REALTIME, ClockSkew(0, 0, ONE))
        ahead = max(0, self.offset_ns(CLOCK_MONOTONIC))
        if ahead:
            self.skew_clock(CLOCK_MONOTONIC, rate_ppm=-1_000_000)
        else:
            self._bend(CLOCK_MONOTONIC, ClockSkew(0, 0, ONE))
        return ahead

    def close(self) -> None:
        os.close(self._memory)


def live_process_tree(pid: int) -> list[int]:
    """A process and all that it has started, as far as they are still its own and run."""
    found = [pid]
    for each in found:
        with suppress(FileNotFoundError, ProcessLookupError):
            for task in Path(f"/proc/{each}/task").iterdir():
                found += [int(child) for child in (task / "children").read_text(encoding="ascii").split()]
    return [each for each in found if process_start_ticks(each)]


def _place_of(pid: int) -> tuple[int, int]:
    """Where the kernel has put its functions, from and to."""
    for line in Path(f"/proc/{pid}/maps").read_text(encoding="utf-8", errors="replace").splitlines():
        if line.endswith("[vdso]"):
            begin, end = line.split()[0].split("-")
            return int(begin, 16), int(end, 16)
    raise OSError("the kernel has given it no clock functions")


def _place(task: Path) -> int:
    """Where a thread stands that is stopped; 0 if it is gone, `RUNNING` if it has not stopped yet."""
    try:
        words = (task / "syscall").read_text(encoding="ascii").split()
    except (FileNotFoundError, ProcessLookupError):
        return 0
    return RUNNING if words == ["running"] else int(words[-1], 16)


def _functions_in(image: bytes) -> dict[str, int]:
    """The functions of a shared object (ELF, 64 bits) and where they begin."""
    (sections,) = struct.unpack_from("<Q", image, 40)
    size, count = struct.unpack_from("<HH", image, 58)
    found = {}
    for section in range(sections, sections + size * count, size):
        _, kind, _, _, place, length, names, _, _, entry = struct.unpack_from("<IIQQQQIIQQ", image, section)
        if kind != DYNAMIC_SYMBOLS:
            continue
        (text,) = struct.unpack_from("<Q", image, sections + size * names + 24)
        for symbol in range(place, place + length, entry):
            name, _, _, _, value = struct.unpack_from("<IBBHQ", image, symbol)
            found[image[text + name : image.index(b"\0", text + name)].decode()] = value
    return found
