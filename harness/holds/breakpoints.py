"""Sets and removes breakpoints in the code of a running process.

A place is named by its offset in the executable file. It is *armed* while its first byte is `int3`. Writes to
/proc/PID/mem change only the process's private copy of the code, and a write of one byte is atomic.
"""

from __future__ import annotations

import fcntl
import os
import struct
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

INT3 = b"\xcc"
AT_ENTRY = 9
COMPARED_BYTES = 16

ExecutableId = tuple[int, int, int]


def identify_executable(pid: int) -> ExecutableId:
    """Returns what distinguishes the process's executable. The device does not: each container has its own."""
    status = Path(f"/proc/{pid}/exe").stat()
    return status.st_ino, status.st_size, status.st_mtime_ns


class Breakpoints:
    """The breakpoints of one process. After its exit or exec, changes have no effect."""

    def __init__(self, pid: int) -> None:
        self.original_bytes: dict[int, bytes] = {}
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
            for place in places:
                code = os.pread(self._memory_fd, COMPARED_BYTES, self.base_address + place)
                if code == os.pread(executable.fileno(), COMPARED_BYTES, place) and not code.startswith(INT3):
                    self.original_bytes[place] = code[:1]

    def arm(self, place: int) -> None:
        self.armed.add(place)
        os.pwrite(self._memory_fd, INT3, self.base_address + place)

    def disarm(self, places: Iterable[int]) -> None:
        self.restore({place: self.original_bytes[place] for place in places})

    def restore(self, original_bytes: Mapping[int, bytes]) -> None:
        for place, byte in original_bytes.items():
            os.pwrite(self._memory_fd, byte, self.base_address + place)
            self.armed.discard(place)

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


def _find_base_address(pid: int) -> int:
    """Returns what to add to an offset in the executable file to get the address of that code."""
    entry_point = dict(struct.iter_unpack("=QQ", Path(f"/proc/{pid}/auxv").read_bytes())).get(AT_ENTRY, 0)
    for line in Path(f"/proc/{pid}/maps").read_bytes().splitlines():
        addresses, _, offset, *_ = line.split()
        start, end = (int(address, 16) for address in addresses.split(b"-"))
        if start <= entry_point < end:
            return start - int(offset, 16)
    raise ProcessLookupError
