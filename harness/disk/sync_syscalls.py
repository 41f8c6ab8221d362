"""What a system call makes safe on a disk, by its arguments as the kernel reads them.

A call is looked at before it happens. Most syncs make safe what a file has by then. A write can be a sync of itself, and so can each
write to a file that was opened for it (O_DSYNC): then what is written later is safe as well. `sync_file_range` is no sync, by its manual.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Iterator
from pathlib import Path

import msgspec

from splitbrain.harness.disk.syscall_arguments import AT_FDCWD, descriptor_link, open_flags, read_path
from splitbrain.harness.process.seccomp import O_DSYNC, RWF_SYNCS, SeccompListener, SystemCall

OPENS = {"open": 0, "openat": 1, "openat2": 1}  # where the path is among their arguments
UNKNOWN_PLACE = 1 << 63  # from here on, an offset is a negative number

ASYNCHRONOUS = struct.Struct("=QIIHhIQQQQII")  # struct iocb
WRITE, SYNC, SYNC_DATA, WRITE_MANY = 1, 2, 3, 8  # what it asks for
BUFFER = struct.Struct("=QQ")  # struct iovec
MOST_REQUESTS, MOST_BUFFERS = 1 << 16, 1 << 10  # in one call


class MadeSafe(msgspec.Struct, frozen=True):
    """What a call makes safe: what a file has now, or what is about to be written to it."""

    path: str = ""  # by which the file is found from here; "": everything
    writes: bool = False  # what is written from now on; between `start` and `end`, if that is known
    start: int = 0
    end: int = 0
    creates: bool = False  # the call may make the file


def made_safe(listener: SeccompListener, call: SystemCall) -> Iterator[MadeSafe]:
    """Raises `OSError` if the program is gone, or its memory cannot be read; `struct.error` or `OverflowError` if it asks for nonsense."""
    process, (first, second, third, fourth, *_) = f"/proc/{call.thread}", call.arguments
    match call.name:
        case "fsync" | "fdatasync":
            yield MadeSafe(_file(process, first))
        case "sync" | "syncfs":
            yield MadeSafe()
        case "msync":
            yield from map(MadeSafe, _mapped(process, first, first + second))
        case "pwritev2":
            with listener.memory(call) as memory:
                yield _written(process, first, fourth, _length(memory, second, third))
        case "io_submit":
            with listener.memory(call) as memory:
                for (place,) in struct.iter_unpack("=Q", os.pread(memory, 8 * min(second, MOST_REQUESTS), third)):
                    yield from _submitted(process, memory, place)
        case name if name in OPENS:
            flags = open_flags(listener, call)
            if flags & O_DSYNC:
                folder = first if OPENS[name] else AT_FDCWD
                path = _named(call, folder, read_path(listener, call, OPENS[name]))
                yield MadeSafe(path, writes=True, creates=bool(flags & os.O_CREAT))


def _file(process: str, number: int) -> str:
    return f"{process}/fd/{number & 0xFFFFFFFF}"


def _named(call: SystemCall, folder: int, name: str) -> str:
    if name.startswith("/"):
        return f"/proc/{call.thread}/root{name}"
    return f"{descriptor_link(call, folder)}/{name}"


def _mapped(process: str, start: int, end: int) -> Iterator[str]:
    """The files that a program has in a part of its memory."""
    for line in Path(f"{process}/maps").read_text(encoding="utf-8", errors="surrogateescape").splitlines():
        where, _, _, _, _, *path = line.split(maxsplit=5)
        begin, until = (int(place, 16) for place in where.split("-"))
        if path and path[0].startswith("/") and begin < end and start < until:
            yield f"{process}/root{path[0]}"


def _submitted(process: str, memory: int, place: int) -> Iterator[MadeSafe]:
    """What one request to Linux AIO makes safe."""
    _, _, flags, wish, _, file, buffer, length, offset, *_ = ASYNCHRONOUS.unpack(
        os.pread(memory, ASYNCHRONOUS.size, place)
    )
    if wish in {SYNC, SYNC_DATA}:
        yield MadeSafe(_file(process, file))
    elif wish in {WRITE, WRITE_MANY} and flags & RWF_SYNCS:
        yield _written(process, file, offset, length if wish == WRITE else _length(memory, buffer, length))


def _length(memory: int, place: int, buffers: int) -> int:
    return sum(
        length for _, length in BUFFER.iter_unpack(os.pread(memory, BUFFER.size * min(buffers, MOST_BUFFERS), place))
    )


def _written(process: str, file: int, offset: int, length: int) -> MadeSafe:
    """What one write makes safe. Where it goes is unknown if that depends on others before it."""
    flags = int(Path(f"{process}/fdinfo/{file & 0xFFFFFFFF}").read_text(encoding="ascii").split()[3], 8)
    if offset >= UNKNOWN_PLACE or flags & os.O_APPEND:
        return MadeSafe(_file(process, file), writes=True)
    return MadeSafe(_file(process, file), writes=True, start=offset, end=offset + length)
