"""The numbers of the Linux system calls that the harness intercepts or makes itself, for each architecture."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

# The following values are from linux/audit.h.
AUDIT_ARCH_X86_64 = 0xC000003E
AUDIT_ARCH_AARCH64 = 0xC00000B7

# On x86-64, the system calls of the x32 ABI have this bit in their numbers (__X32_SYSCALL_BIT in asm/unistd.h).
X32_SYSCALL_BIT = 0x40000000

# The system call numbers are the __NR_* values of asm/unistd_64.h.
X86_64_SYSCALL_NUMBERS = {
    "write": 1,
    "open": 2,
    "pwrite64": 18,
    "writev": 20,
    "msync": 26,
    "sendfile": 40,
    "connect": 42,
    "bind": 49,
    "fsync": 74,
    "fdatasync": 75,
    "truncate": 76,
    "ftruncate": 77,
    "rename": 82,
    "mkdir": 83,
    "rmdir": 84,
    "creat": 85,
    "link": 86,
    "unlink": 87,
    "sync": 162,
    "setxattr": 188,
    "lsetxattr": 189,
    "fsetxattr": 190,
    "removexattr": 197,
    "lremovexattr": 198,
    "fremovexattr": 199,
    "tkill": 200,
    "io_destroy": 207,
    "io_getevents": 208,
    "io_submit": 209,
    "openat": 257,
    "mkdirat": 258,
    "unlinkat": 263,
    "renameat": 264,
    "linkat": 265,
    "splice": 275,
    "fallocate": 285,
    "pwritev": 296,
    "syncfs": 306,
    "renameat2": 316,
    "seccomp": 317,
    "copy_file_range": 326,
    "pwritev2": 328,
    "io_pgetevents": 333,
    "io_uring_setup": 425,
    "openat2": 437,
}

# The system call numbers are the __NR_* values of asm-generic/unistd.h, which lacks old calls such as open and rename.
AARCH64_SYSCALL_NUMBERS = {
    "io_destroy": 1,
    "io_submit": 2,
    "io_getevents": 4,
    "setxattr": 5,
    "lsetxattr": 6,
    "fsetxattr": 7,
    "removexattr": 14,
    "lremovexattr": 15,
    "fremovexattr": 16,
    "mkdirat": 34,
    "unlinkat": 35,
    "linkat": 37,
    "renameat": 38,
    "truncate": 45,
    "ftruncate": 46,
    "fallocate": 47,
    "openat": 56,
    "write": 64,
    "writev": 66,
    "pwrite64": 68,
    "pwritev": 70,
    "sendfile": 71,
    "splice": 76,
    "sync": 81,
    "fsync": 82,
    "fdatasync": 83,
    "tkill": 130,
    "bind": 200,
    "connect": 203,
    "msync": 227,
    "syncfs": 267,
    "renameat2": 276,
    "seccomp": 277,
    "copy_file_range": 285,
    "pwritev2": 287,
    "io_pgetevents": 292,
    "io_uring_setup": 425,
    "openat2": 437,
}


class Architecture(NamedTuple):
    """Holds the constants that a seccomp filter needs for one processor architecture."""

    audit_arch: int
    syscall_numbers: Mapping[str, int]


ARCHITECTURES = {
    "x86_64": Architecture(AUDIT_ARCH_X86_64, X86_64_SYSCALL_NUMBERS),
    "aarch64": Architecture(AUDIT_ARCH_AARCH64, AARCH64_SYSCALL_NUMBERS),
}
"""Maps each supported value of `platform.machine()` to its seccomp architecture id and its system call numbers."""
