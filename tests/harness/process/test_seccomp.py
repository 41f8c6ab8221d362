"""Tests the seccomp filters for all supported architectures, by running them in a small BPF interpreter."""

from __future__ import annotations

import errno
import struct

import pytest

from splitbrain.harness.net.proxy.connect_intercept import CONNECT_SYSCALLS
from splitbrain.harness.process.seccomp import (
    FILE_CHANGE_SYSCALLS,
    SECCOMP_RET_ALLOW,
    SECCOMP_RET_ERRNO,
    SECCOMP_RET_KILL_PROCESS,
    SECCOMP_RET_USER_NOTIF,
    SYNC_SYSCALLS,
    build_bpf_filter,
)
from splitbrain.harness.process.syscall_numbers import ARCHITECTURES

# These values are repeated here on purpose, so that the tests also check the constants of the filter.
BPF_LD_W_ABS = 0x20
BPF_JMP_JEQ_K = 0x15
BPF_JMP_JSET_K = 0x45
BPF_RET_K = 0x06
AUDIT_ARCH_I386 = 0x40000003
I386_SOCKETCALL = 102
IO_URING_SETUP = 425
O_WRONLY = 1
O_SYNC = 0x101000


def run_bpf_filter(program: bytes, audit_arch: int, syscall_number: int, *arguments: int) -> int:
    """Returns the action that a seccomp filter chooses for a system call."""
    seccomp_data = struct.pack("=IIQ6Q", syscall_number, audit_arch, 0, *arguments, *[0] * (6 - len(arguments)))
    program_counter = accumulator = 0
    while True:
        opcode, skip_if_true, skip_if_false, operand = struct.unpack_from("=HBBI", program, program_counter * 8)
        program_counter += 1
        if opcode == BPF_LD_W_ABS:
            (accumulator,) = struct.unpack_from("=I", seccomp_data, operand)
        elif opcode == BPF_JMP_JEQ_K:
            program_counter += skip_if_true if accumulator == operand else skip_if_false
        elif opcode == BPF_JMP_JSET_K:
            program_counter += skip_if_true if accumulator & operand else skip_if_false
        else:
            assert opcode == BPF_RET_K
            return int(operand)


@pytest.mark.parametrize("machine, connect, write", [("x86_64", 42, 1), ("aarch64", 203, 64)])
def test_connect_filter_intercepts_connect_and_rejects_io_uring_and_32_bit_calls(
    machine: str, connect: int, write: int
) -> None:
    audit_arch = ARCHITECTURES[machine].audit_arch
    program = build_bpf_filter(ARCHITECTURES[machine], CONNECT_SYSCALLS)
    assert run_bpf_filter(program, audit_arch, connect) == SECCOMP_RET_USER_NOTIF
    assert run_bpf_filter(program, audit_arch, write) == SECCOMP_RET_ALLOW
    assert run_bpf_filter(program, audit_arch, IO_URING_SETUP) == SECCOMP_RET_ERRNO | errno.ENOSYS
    assert run_bpf_filter(program, AUDIT_ARCH_I386, I386_SOCKETCALL) == SECCOMP_RET_KILL_PROCESS


@pytest.mark.parametrize("machine, fsync, fdatasync, openat", [("x86_64", 74, 75, 257), ("aarch64", 82, 83, 56)])
def test_sync_filter_intercepts_fsync_and_only_opens_for_writing(
    machine: str, fsync: int, fdatasync: int, openat: int
) -> None:
    audit_arch = ARCHITECTURES[machine].audit_arch
    program = build_bpf_filter(ARCHITECTURES[machine], SYNC_SYSCALLS | FILE_CHANGE_SYSCALLS)
    assert run_bpf_filter(program, audit_arch, fsync, 3) == SECCOMP_RET_USER_NOTIF
    assert run_bpf_filter(program, audit_arch, fdatasync, 3) == SECCOMP_RET_USER_NOTIF
    assert run_bpf_filter(program, audit_arch, openat, 0, 0, O_WRONLY | O_SYNC) == SECCOMP_RET_USER_NOTIF
    assert run_bpf_filter(program, audit_arch, openat, 0, 0, O_WRONLY) == SECCOMP_RET_USER_NOTIF
    assert run_bpf_filter(program, audit_arch, openat, 0, 0, 0) == SECCOMP_RET_ALLOW
    assert run_bpf_filter(program, audit_arch, IO_URING_SETUP) == SECCOMP_RET_ERRNO | errno.ENOSYS
