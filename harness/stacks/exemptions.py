"""Recognizes the programs that must not be traced. Each function returns what the program is, or None.

- Go, the JVM, .NET and Erlang report their own crashes, and some use signals all the time. Holds need to trace Go.
- LeakSanitizer and debuggers trace the program themselves, and a thread can have only one tracer.
"""

import ctypes
import os
import struct
from _collections_abc import Mapping

from splitbrain.harness.stacks import ptrace

SANITIZER = "a build with a sanitizer"
DOTNET = "a .NET program"
JVM = "a JVM"
DEBUGGERS = ("gdb", "gdbserver", "lldb", "lldb-server", "ltrace", "rr", "strace", "valgrind", "valgrind.bin")
NAMES = {"java": JVM, "beam.smp": "Erlang's virtual machine", **dict.fromkeys(DEBUGGERS, "a debugger")}
GO_WRAPPER = "gosu"  # Many images start a native server through it.

SANITIZER_LIBRARIES = dict.fromkeys(
    (b"libasan.so", b"libhwasan.so", b"liblsan.so", b"libtsan.so", b"libclang_rt."), SANITIZER
)
LIBRARIES = {b"/libjvm.so": JVM, b"/libcoreclr.so": DOTNET, **SANITIZER_LIBRARIES}
# These survive stripping and static linking.
WRITABLE_MARKERS = {b"\xff Go buildinf:": "a Go program"}
READ_ONLY_MARKERS = {b"SanitizerTool\0": SANITIZER, b"DotNetRuntime": DOTNET, **SANITIZER_LIBRARIES}
CHUNK_BYTES = 1 << 18
OVERLAP_BYTES = 32

# From elf.h, with only the fields that are needed.
ELF64_MAGIC = b"\x7fELF\x02"
ELF64_EHDR = struct.Struct("=32xQ16xH")
ELF64_PHDR = struct.Struct("=IIQ16xQ16x")
PT_LOAD = 1
PF_W = 2

_memmem = ctypes.CDLL(None).memmem  # It is several times as fast as `in`, and programs can be large.
_memmem.restype = ctypes.c_void_p
_memmem.argtypes = (ctypes.c_char_p, ctypes.c_size_t) * 2


def recognize_program(pid: int, name: str) -> str | None:
    """Inspects a process right after its exec, when it has no libraries yet."""
    if name in NAMES or name == GO_WRAPPER:
        return NAMES.get(name)
    for variable in ptrace.read_thread_file(pid, "environ").split(b"\0"):
        if variable.startswith(b"LD_PRELOAD=") and _find_marker(variable, SANITIZER_LIBRARIES):
            return SANITIZER
    with open(f"/proc/{pid}/exe", "rb", buffering=0) as executable:
        return _recognize_executable(executable.fileno())


def recognize_libraries(tid: int) -> str | None:
    return _find_marker(ptrace.read_thread_file(tid, "maps"), LIBRARIES)


def _recognize_executable(fd: int) -> str | None:
    header = os.pread(fd, ELF64_EHDR.size, 0)
    if not header.startswith(ELF64_MAGIC):
        return "a 32-bit program"
    table_offset, count = ELF64_EHDR.unpack(header)
    segments = ELF64_PHDR.iter_unpack(os.pread(fd, count * ELF64_PHDR.size, table_offset))
    for segment_type, flags, start, size in reversed(list(segments)):  # The data is small, and comes last.
        if segment_type != PT_LOAD:
            continue
        markers = WRITABLE_MARKERS if flags & PF_W else READ_ONLY_MARKERS
        for offset in range(start, start + size, CHUNK_BYTES):
            chunk = os.pread(fd, min(CHUNK_BYTES + OVERLAP_BYTES, start + size - offset), offset)
            if found := _find_marker(chunk, markers):
                return found
    return None


def _find_marker(content: bytes, markers: Mapping[bytes, str]) -> str | None:
    return next((markers[marker] for marker in markers if _memmem(content, len(content), marker, len(marker))), None)
