"""Skews the clocks of a running process, whatever its language: a clock can run at another rate, jump or stand still.

Programs read the time without a system call, through functions that the kernel maps into their memory; see vdso(7).
This module patches those functions through /proc/PID/mem, and redirects them to the code of `clock.c`. That code reads
the kernel's clock and applies a skew. Patching needs only the permission to trace the process.

Limits:

- The monotonic clock must stay close to the true time, because the kernel's timers are not skewed. If the clock is one
  second ahead, a timer with an absolute deadline fires one second late.
- The skew is lost when the program restarts.
- CLOCK_BOOTTIME and CLOCK_MONOTONIC_RAW are never skewed. The built-in store uses CLOCK_BOOTTIME for its events.
"""

from __future__ import annotations

import fcntl
import os
import platform
import struct
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

import msgspec

from splitbrain.harness.process.code_patches import write_as_tracer
from splitbrain.harness.process.ledger import read_process_start_time
from splitbrain.harness.process.tree import has_lost_memory, have_all_stopped
from splitbrain.harness.process.yama import advise_on_refused_access
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.units import SECOND

CLOCK_REALTIME = time.CLOCK_REALTIME
CLOCK_MONOTONIC = time.CLOCK_MONOTONIC

# `CLOCK_CODE` is compiled from `clock.c`. The compiler command is in tests/harness/process/test_faketime.py.
CLOCK_CODE = bytes.fromhex(
    "4863ffb8e40000004989f80f054885c0756f85ff0f94c283ff050f94c109ca83f20183ff01400f95c74183f8060f95c14084cf740484d275"
    "4883e201488d05bd000000486bd2184801d0488b4808488b38488b501048690600ca9a3b480346084829f848f7ea480facd02031d24801c8"
    "b900ca9a3b48f7f14889560848890631c0c34989f24885ff742e564989f94889fe31ffe868ffffff498b4108b9e8030000489948f7f94989"
    "41084d85d2740531c949890a31c05ac34885f6740531c048890631c0c34883ec184989f931ff4889e6e82affffff4d85c9488b0424740349"
    "89014883c418c3"
)
# The following offsets are relative to the start of `CLOCK_CODE`.
SKEWS_OFFSET = 256
REPLACEMENT_OFFSETS = {"__vdso_clock_gettime": 0, "__vdso_gettimeofday": 0x82, "__vdso_time": 0xC5}
SYSCALL_INSTRUCTION = b"\x0f\x05"
# `CLOCK_CODE` replaces a process's clock functions. It first gets the true time with a system call, and then adds the
# skew. This is the offset of the instruction right after that system call. A thread that is paused there has not added
# the skew yet.
AFTER_SYSCALL_OFFSET = CLOCK_CODE.index(SYSCALL_INSTRUCTION) + len(SYSCALL_INSTRUCTION)

NR_CLOCK_GETTIME = "228"  # The system call number of clock_gettime(2), as text to match /proc/PID/syscall.
TIMESPEC_STRUCT = struct.Struct("=qq")
CLOCK_REALTIME_COARSE = 5
CLOCK_MONOTONIC_COARSE = 6
SKEWED_CLOCKS = frozenset({CLOCK_REALTIME, CLOCK_MONOTONIC, CLOCK_REALTIME_COARSE, CLOCK_MONOTONIC_COARSE})

CODE_ALIGNMENT_BYTES = 64
JMP_REL32_OPCODE = b"\xe9"
JMP_REL32_BYTES = 5
CLOCK_SKEW_STRUCT = struct.Struct("=qqQ")
TRUE_RATE = 1 << 32

# The following definitions are from elf.h.
ELF64_EHDR = struct.Struct("<16sHHIQQQIHHHHHH")
ELF64_SHDR = struct.Struct("<IIQQQQIIQQ")
ELF64_SYM = struct.Struct("<IBBHQQ")
SHT_DYNSYM = 11

THREAD_RUNNING = -1
THREAD_EXITED = 0
MAX_STOP_POLLS = 100
STOP_POLL_INTERVAL_SECONDS = 0.0005
RETRY_PAUSE_STEP_SECONDS = 0.001


class ClockBusyError(HostError):
    """The clock cannot be changed now, because the process was paused while reading it, or has just exited.

    The caller should resume the process briefly, pause it again, and retry.
    """


def pause_before_retry(failed_attempts: int) -> None:
    """Sleeps before the next attempt to change a process's clock. Each failed attempt makes the sleep longer.

    A clock cannot be changed while a thread is reading it, so the sleep gives that thread time to finish. The sleep
    grows because on a busy machine, the thread may first have to wait for a CPU.
    """
    time.sleep(failed_attempts * RETRY_PAUSE_STEP_SECONDS)


class ClockSkew(msgspec.Struct, frozen=True):
    """Maps the true time to a fake time. This mirrors `struct clock_skew` in `clock.c`."""

    true_start_ns: int
    fake_start_ns: int
    rate: int  # The fake clock advances by `rate / TRUE_RATE` nanoseconds in each true nanosecond.

    def fake_time_ns(self, true_time_ns: int) -> int:
        return self.fake_start_ns + ((true_time_ns - self.true_start_ns) * self.rate >> 32)

    @property
    def is_never_ahead(self) -> bool:
        return self.fake_start_ns <= self.true_start_ns and self.rate <= TRUE_RATE


NO_SKEW = ClockSkew(0, 0, TRUE_RATE)


class PendingReading(NamedTuple):
    """A clock_gettime(2) call that a thread was making when its process was stopped.

    The thread has not used the result yet, so the result can still be overwritten at `timespec_address`.
    """

    clock_id: int
    timespec_address: int


class ProcessClocks:
    """Controls the clocks of one process. The process must stay paused (SIGSTOP) while this object is in use."""

    def __init__(self, pid: int) -> None:
        """Patches the vDSO of the process, unless it is patched already.

        Raises `HostError` if the process cannot be patched.
        """
        if platform.machine() != "x86_64":
            raise HostError(f"Splitbrain cannot change clocks on {platform.machine()} processors")
        self._pid = pid
        cleanup = ExitStack()
        try:
            self._memory_fd = os.open(f"/proc/{pid}/mem", os.O_RDWR)
            cleanup.callback(self.close)
            vdso_start, vdso_end = _find_vdso(pid)
            vdso_image = self._read_memory(vdso_start, vdso_end - vdso_start)
            self._program_counter_by_reader = {
                task: address
                for task, address in self._await_stopped_threads().items()
                if vdso_start <= address < vdso_end
            }
            self._pending_readings: list[PendingReading] = []
            self._patch_vdso(vdso_start, vdso_image)
            self._set_aside_readers_in_syscall()
            cleanup.pop_all()
        except OSError as error:
            raise self._explain_error(error) from error
        finally:
            cleanup.close()

    def _explain_error(self, error: OSError) -> HostError:
        if isinstance(error, FileNotFoundError | ProcessLookupError) or has_lost_memory(self._pid):
            return ClockBusyError(f"process {self._pid} has ended")
        advice = f"; {advise_on_refused_access()}" if isinstance(error, PermissionError) else ""
        return HostError(f"the clocks of process {self._pid} cannot be replaced: {error.strerror or error}{advice}")

    def _await_stopped_threads(self) -> dict[Path, int]:
        """Waits until SIGSTOP has paused all threads of the process, and returns their program counters.

        The keys of the result are the threads' folders, /proc/PID/task/TID.

        A traced thread also looks stopped while it waits for the tracer of `harness/holds/`. That tracer resumes no
        thread while /proc/PID/mem is locked, so the lock is kept until `close`.
        """
        for _ in range(MAX_STOP_POLLS):
            with suppress(BlockingIOError):
                fcntl.flock(self._memory_fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                if have_all_stopped([self._pid]):
                    tasks = Path(f"/proc/{self._pid}/task").iterdir()
                    program_counters = {task: _read_program_counter(task) for task in tasks}
                    if THREAD_RUNNING not in program_counters.values():
                        return program_counters
                fcntl.flock(self._memory_fd, fcntl.LOCK_UN)
            time.sleep(STOP_POLL_INTERVAL_SECONDS)
        raise ClockBusyError(f"process {self._pid} has not stopped yet")

    def _patch_vdso(self, vdso_start: int, vdso_image: bytes) -> None:
        """Copies `CLOCK_CODE` into the unused end of the vDSO, and redirects the clock functions to it."""
        code_offset = vdso_image.find(CLOCK_CODE)
        is_new = code_offset < 0
        if is_new:
            used_bytes = len(vdso_image.rstrip(b"\0"))
            code_offset = used_bytes + -used_bytes % CODE_ALIGNMENT_BYTES
        self._code_address = vdso_start + code_offset
        if is_new:
            code = CLOCK_CODE.ljust(SKEWS_OFFSET, b"\0") + 2 * CLOCK_SKEW_STRUCT.pack(0, 0, TRUE_RATE)
            if code_offset + len(code) > len(vdso_image):
                raise OSError("the vDSO of this kernel has no room for more code")
            self._write_memory(self._code_address, code)
        symbol_offsets = _read_dynamic_symbols(vdso_image)
        for symbol, replacement_offset in REPLACEMENT_OFFSETS.items():
            offset = symbol_offsets[symbol]
            jump = JMP_REL32_OPCODE + struct.pack("<i", code_offset + replacement_offset - offset - JMP_REL32_BYTES)
            if not vdso_image.startswith(jump, offset):  # An earlier attempt may have ended halfway.
                self._require_no_clock_readers()
                self._write_memory(vdso_start + offset, jump)

    def _set_aside_readers_in_syscall(self) -> None:
        """Allows the clock to be changed even while threads are paused inside clock_gettime(2).

        Normally, a clock change is refused while any thread is reading the clock. But a process that polls the clock in
        a loop nearly always has a thread in this system call, so its clock could hardly ever be changed.

        This method therefore stops counting those threads as readers. That is safe, because `_write_skew` later
        replaces the outdated results of their calls with the current time.
        """
        for task, address in list(self._program_counter_by_reader.items()):
            if address != self._code_address + AFTER_SYSCALL_OFFSET:
                continue
            fields = (task / "syscall").read_text(encoding="ascii").split()
            if fields[0] != NR_CLOCK_GETTIME:
                continue
            del self._program_counter_by_reader[task]
            reading = PendingReading(int(fields[1], 16), int(fields[2], 16))
            # This thread was paused after it had fetched the true time, but before it added the skew. If it later added
            # a new skew to that outdated time, its clock could appear to go backwards. So remember where the fetched
            # time is stored. `_write_skew` overwrites it with the current time.
            if reading.clock_id in SKEWED_CLOCKS:
                self._pending_readings.append(reading)

    def _require_no_clock_readers(self, allowed_address: int | None = None) -> None:
        """Raises `ClockBusyError` if a thread is in the middle of reading a clock.

        Changing the skew at such a moment could give that thread a wrong time.
        """
        if set(self._program_counter_by_reader.values()) - {allowed_address}:
            raise ClockBusyError(f"process {self._pid} is reading a clock")

    def _read_memory(self, address: int, size_bytes: int) -> bytes:
        content = os.pread(self._memory_fd, size_bytes, address)
        # An empty read means that the process was killed while it was paused.
        if not content:
            raise ClockBusyError(f"process {self._pid} has ended")
        return content

    def _write_memory(self, address: int, content: bytes) -> None:
        with suppress(OSError):
            if os.pwrite(self._memory_fd, content, address) == len(content):
                return
        try:
            write_as_tracer(self._pid, address, content)
        except OSError as error:
            raise self._explain_error(error) from error

    def _skew_address(self, clock_id: int) -> int:
        return self._code_address + SKEWS_OFFSET + CLOCK_SKEW_STRUCT.size * clock_id

    def _write_skew(self, clock_id: int, skew: ClockSkew) -> None:
        packed = CLOCK_SKEW_STRUCT.pack(skew.true_start_ns, skew.fake_start_ns, skew.rate)
        self._write_memory(self._skew_address(clock_id), packed)
        for reading in self._pending_readings:
            true_time = divmod(time.clock_gettime_ns(reading.clock_id), SECOND)
            self._write_memory(reading.timespec_address, TIMESPEC_STRUCT.pack(*true_time))

    def read_skew(self, clock_id: int) -> ClockSkew:
        packed = self._read_memory(self._skew_address(clock_id), CLOCK_SKEW_STRUCT.size)
        return ClockSkew(*CLOCK_SKEW_STRUCT.unpack(packed))

    def offset_ns(self, clock_id: int) -> int:
        """Returns how far a clock of the process is ahead of the true time. A clock that is behind has offset < 0."""
        now_ns = time.clock_gettime_ns(clock_id)
        return self.read_skew(clock_id).fake_time_ns(now_ns) - now_ns

    def skew_clock(self, clock_id: int, rate_ppm: int = 0, jump_ns: int = 0) -> None:
        """Makes a clock jump by `jump_ns`, and then run `rate_ppm` parts per million faster than the true time.

        Raises `ClockBusyError` if the process is reading a clock or has exited.
        """
        self._require_no_clock_readers()
        now_ns = time.clock_gettime_ns(clock_id)
        fake_now_ns = self.read_skew(clock_id).fake_time_ns(now_ns) + jump_ns
        self._write_skew(clock_id, ClockSkew(now_ns, fake_now_ns, TRUE_RATE + TRUE_RATE * rate_ppm // 1_000_000))

    def reset_clocks(self, *, is_running: bool = False) -> int:
        """Removes the skew from the realtime and monotonic clocks. Returns 0 if the reset is complete.

        A monotonic clock that is ahead cannot be reset at once, because it must never go back. In that case, this
        method freezes the clock, and returns the nanoseconds until the true time catches up. Call it again after that
        time. `is_running` says that the process is stopped only for this call.

        Raises `ClockBusyError` if the process is reading a clock or has exited.
        """
        # Normally, a clock is changed only while no thread is reading it. Under that rule, a fake clock that is behind
        # could hardly ever be reset. Deadlines computed from such a clock have already passed for the kernel. So
        # sleeping threads wake up at once, and read the clock in a busy loop.
        #
        # Therefore, tolerate readers that have fetched the true time but have not added the skew yet. After the reset,
        # they simply return the true time. Do this only if the fake clock was never ahead, because otherwise their time
        # could go backwards, or if it fell behind too long ago for a running thread to hold such an old time.
        allowed_address = None
        is_far_behind = is_running and self.offset_ns(CLOCK_MONOTONIC) < -SECOND
        if is_far_behind or self.read_skew(CLOCK_MONOTONIC).is_never_ahead:
            allowed_address = self._code_address + AFTER_SYSCALL_OFFSET
        self._require_no_clock_readers(allowed_address)
        self._write_skew(CLOCK_REALTIME, NO_SKEW)
        ahead_ns = max(0, self.offset_ns(CLOCK_MONOTONIC))
        if ahead_ns:
            self.skew_clock(CLOCK_MONOTONIC, rate_ppm=-1_000_000)
        else:
            self._write_skew(CLOCK_MONOTONIC, NO_SKEW)
        return ahead_ns

    def close(self) -> None:
        os.close(self._memory_fd)


def list_live_pids_in_tree(root_pid: int) -> list[int]:
    """Returns the ids of a process and its descendants, without zombies."""
    pids = [root_pid]
    for pid in pids:
        with suppress(FileNotFoundError, ProcessLookupError):
            for task in Path(f"/proc/{pid}/task").iterdir():
                pids += [int(child) for child in (task / "children").read_text(encoding="ascii").split()]
    return [pid for pid in pids if read_process_start_time(pid)]


def _find_vdso(pid: int) -> tuple[int, int]:
    """Returns the start and end addresses of the vDSO in a process."""
    for line in Path(f"/proc/{pid}/maps").read_text(encoding="utf-8", errors="replace").splitlines():
        if line.endswith("[vdso]"):
            start, end = line.split()[0].split("-")
            return int(start, 16), int(end, 16)
    raise OSError("it has no vDSO")


def _read_program_counter(task: Path) -> int:
    """Returns the program counter of a stopped thread, or else `THREAD_RUNNING` or `THREAD_EXITED`."""
    try:
        fields = (task / "syscall").read_text(encoding="ascii").split()
    except (FileNotFoundError, ProcessLookupError):
        return THREAD_EXITED
    if fields == ["running"]:
        return THREAD_RUNNING
    return int(fields[-1], 16)


def _read_dynamic_symbols(image: bytes) -> dict[str, int]:
    """Returns the offset of each dynamic symbol in a 64-bit ELF shared object."""
    _, _, _, _, _, _, e_shoff, _, _, _, _, e_shentsize, e_shnum, _ = ELF64_EHDR.unpack_from(image)
    sections = [ELF64_SHDR.unpack_from(image, e_shoff + index * e_shentsize) for index in range(e_shnum)]
    offsets = {}
    for _, sh_type, _, _, sh_offset, sh_size, sh_link, _, _, sh_entsize in sections:
        if sh_type != SHT_DYNSYM:
            continue
        _, _, _, _, string_table_offset, *_ = sections[sh_link]
        for symbol_offset in range(sh_offset, sh_offset + sh_size, sh_entsize):
            st_name, _, _, _, st_value, _ = ELF64_SYM.unpack_from(image, symbol_offset)
            name_offset = string_table_offset + st_name
            offsets[image[name_offset : image.index(b"\0", name_offset)].decode()] = st_value
    return offsets
