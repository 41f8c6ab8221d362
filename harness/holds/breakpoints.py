"""Sets and removes breakpoints in the code of a running process.

A place is named by its offset in the executable file. It is *armed* while its first byte is `int3`. Writes to
/proc/PID/mem change only the process's private copy of the code, and only one byte of any instruction.

A large store has 100,000 places. So a *span* of nearby places is read and written at once, with the code between them.
"""

from __future__ import annotations

import errno
import fcntl
import os
import struct
from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from splitbrain.harness.process.code_patches import NO_PATCHES
from splitbrain.harness.process.tree import has_lost_memory

INT3 = 0xCC
AT_ENTRY = 9
MAX_SPAN_BYTES = 16_384

ExecutableId = tuple[int, int, int]


def identify_executable(pid: int) -> ExecutableId:
    """Returns what distinguishes the process's executable. The device does not: each container has its own."""
    status = Path(f"/proc/{pid}/exe").stat()
    return status.st_ino, status.st_size, status.st_mtime_ns


class Breakpoints:
    """The breakpoints of one process. After its exit or exec, changes have no effect."""

    def __init__(self, pid: int) -> None:
        self.original_bytes: dict[int, int] = {}
        self.armed: set[int] = set()
        self._pid = pid
        self._memory_fd = os.open(f"/proc/{pid}/mem", os.O_RDWR)
        try:
            self.base_address = _find_base_address(pid)
            self.executable_id = identify_executable(pid)
        except OSError:
            self.close()
            raise

    def add_places(self, places: Iterable[int]) -> None:
        """Reads the original bytes. Skips code that differs from the file, because nobody has decoded that code."""
        with open(f"/proc/{self._pid}/exe", "rb", buffering=0) as executable:
            for span in _split_into_spans(places):
                code = self._read_span(span)
                if code and code == os.pread(executable.fileno(), span[-1] + 1 - span[0], span[0]):
                    self.original_bytes.update({place: code[place - span[0]] for place in span})

    def arm(self, places: Collection[int]) -> None:
        self.armed.update(places)
        self.write_bytes(dict.fromkeys(places, INT3))

    def disarm(self, places: Collection[int]) -> None:
        self.write_bytes({place: self.original_bytes[place] for place in places})
        self.armed.difference_update(places)

    def write_bytes(self, bytes_by_place: Mapping[int, int]) -> None:
        for span in _split_into_spans(bytes_by_place):
            if code := bytearray(self._read_span(span)):
                start = span[0]
                for place in span:
                    code[place - start] = bytes_by_place[place]
                self._write(self.base_address + start, code)

    def check_writable(self) -> None:
        address = _find_entry_point(self._pid)
        self._write(address, os.pread(self._memory_fd, 1, address))

    def _write(self, address: int, code: bytes | bytearray) -> None:
        try:
            os.pwrite(self._memory_fd, code, address)
        except OSError as error:
            if not has_lost_memory(self._pid):
                raise OSError(error.errno, NO_PATCHES if error.errno == errno.EIO else error.strerror) from error

    def _read_span(self, span: list[int]) -> bytes:
        """Returns nothing if the process is gone."""
        size = span[-1] + 1 - span[0]
        code = os.pread(self._memory_fd, size, self.base_address + span[0])
        return code if len(code) == size else b""

    @contextmanager
    def lock_memory(self) -> Iterator[None]:
        """Excludes clock faults, which need all threads to stay stopped (`harness/process/faketime.py`)."""
        fcntl.flock(self._memory_fd, fcntl.LOCK_EX)
        try:
            yield
        finally:
            fcntl.flock(self._memory_fd, fcntl.LOCK_UN)

    def close(self) -> None:
        os.close(self._memory_fd)


def _split_into_spans(places: Iterable[int]) -> Iterator[list[int]]:
    ordered, start = sorted(places), 0
    while start < len(ordered):
        end = bisect_left(ordered, ordered[start] + MAX_SPAN_BYTES)
        yield ordered[start:end]
        start = end


def _find_entry_point(pid: int) -> int:
    return int(dict(struct.iter_unpack("=QQ", Path(f"/proc/{pid}/auxv").read_bytes())).get(AT_ENTRY, 0))


def _find_base_address(pid: int) -> int:
    """Returns what to add to an offset in the executable file to get the address of that code."""
    entry_point = _find_entry_point(pid)
    for line in Path(f"/proc/{pid}/maps").read_bytes().splitlines():
        addresses, _, offset, *_ = line.split()
        start, end = (int(address, 16) for address in addresses.split(b"-"))
        if start <= entry_point < end:
            return start - int(offset, 16)
    raise ProcessLookupError
