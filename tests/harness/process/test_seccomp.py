"""The filter of system calls, as a kernel reads it on each kind of processor."""

from __future__ import annotations

import struct

import pytest

from splitbrain.harness.net.proxy.connect_intercept import CONNECTS
from splitbrain.harness.process.seccomp import ALLOW, ARCHITECTURES, KILL, REFUSE, REPORT, SYNCS, build_bpf_filter

I386 = 0x40000003  # AUDIT_ARCH_I386
ENOSYS = 38
O_WRONLY, O_SYNC = 1, 0x101000


def verdict(steps: bytes, processor: int, number: int, *arguments: int) -> int:
    """What a filter returns for a system call; the four instructions that it has do what they do in the kernel."""
    call = struct.pack("=IIQ6Q", number, processor, 0, *arguments, *[0] * (6 - len(arguments)))
    place = value = 0
    while True:
        code, if_so, if_not, operand = struct.unpack_from("=HBBI", steps, place * 8)
        place += 1
        if code == 0x20:
            (value,) = struct.unpack_from("=I", call, operand)
        elif code in {0x15, 0x45}:
            place += if_so if (value == operand if code == 0x15 else value & operand) else if_not
        else:
            assert code == 0x06
            return int(operand)


@pytest.mark.parametrize("name, connect, write", [("x86_64", 42, 1), ("aarch64", 203, 64)])
def test_connect_is_reported_and_io_uring_is_missing(name: str, connect: int, write: int) -> None:
    numbers = ARCHITECTURES[name]
    steps = build_bpf_filter(numbers, CONNECTS)
    assert verdict(steps, numbers.audit, connect) == REPORT
    assert verdict(steps, numbers.audit, write) == ALLOW
    assert verdict(steps, numbers.audit, 425) == REFUSE | ENOSYS
    assert verdict(steps, I386, 102) == KILL


@pytest.mark.parametrize("name, fsync, fdatasync, openat", [("x86_64", 74, 75, 257), ("aarch64", 82, 83, 56)])
def test_syncs_are_reported_and_files_whose_writes_are_syncs(
    name: str, fsync: int, fdatasync: int, openat: int
) -> None:
    numbers = ARCHITECTURES[name]
    steps = build_bpf_filter(numbers, SYNCS)
    assert [verdict(steps, numbers.audit, call, 3) for call in (fsync, fdatasync)] == [REPORT, REPORT]
    assert verdict(steps, numbers.audit, openat, 0, 0, O_WRONLY | O_SYNC) == REPORT
    assert verdict(steps, numbers.audit, openat, 0, 0, O_WRONLY) == ALLOW
    assert verdict(steps, numbers.audit, 425) == REFUSE | ENOSYS
