"""Unwinds the stack of a thread that has stopped for its tracer. That takes milliseconds; names are looked up later."""

import ctypes
import os
from ctypes import byref, c_bool, c_uint64, c_void_p

from splitbrain.harness.stacks import libdw, ptrace

MAX_FRAMES = 64
NT_PRSTATUS = 1
# Positions in `struct user_regs_struct`.
X86_RIP, X86_RSP = 16, 19
ARM_LR, ARM_PC = 30, 32
X86_CALL, ARM_BL = 0xE8, 0b100101
Registers = c_uint64 * 34


class UnwindError(Exception):
    pass


class Backtrace:
    """The addresses of a stack, innermost first, and the modules of its process. It outlives that process.

    The address of a caller lies inside the call instruction, since the next one may belong to another function.
    """

    def __init__(self, dw: ctypes.CDLL, tid: int) -> None:
        """Raises `UnwindError`, or `ProcessLookupError`."""
        self.dw = dw
        os.unsetenv("DEBUGINFOD_URLS")  # libdw would download debug information.
        finders = (dw.dwfl_linux_proc_find_elf, dw.dwfl_standard_find_debuginfo)
        self._callbacks = (c_void_p * 4)(*(ctypes.cast(finder, c_void_p) for finder in finders))
        self._session = dw.dwfl_begin(self._callbacks)
        self._check(dw.dwfl_linux_proc_report(self._session, tid))
        self._check(dw.dwfl_report_end(self._session, None, None))
        self._check(dw.dwfl_linux_proc_attach(self._session, tid, True))
        self.addresses = self._unwind(tid)
        if not self.find_module(self.addresses[0]):
            self.addresses[1:] = self._unwind_from_caller(tid) or self.addresses[1:]
        self.callees = {address: _read_callee(tid, address + 1) for address in set(self.addresses[1:])}

    def __del__(self) -> None:
        self.dw.dwfl_end(self._session)

    def find_module(self, address: int) -> tuple[int, bytes, int] | None:
        """Returns libdw's handle, the path and the start of the module at an address."""
        module, start, end = self.dw.dwfl_addrmodule(self._session, address), c_uint64(), c_uint64()
        path = self.dw.dwfl_module_info(module, None, byref(start), byref(end), None, None, None, None)
        return (module, path, start.value) if start.value <= address < end.value else None

    def _check(self, result: int) -> None:
        if result:
            raise UnwindError(os.strerror(result) if result > 0 else self.dw.dwfl_errmsg(-1).decode(errors="replace"))

    def _unwind(self, tid: int) -> list[int]:
        addresses: list[int] = []

        def add_frame(frame: int, _argument: int) -> bool:
            address, is_activation = c_uint64(), c_bool()
            if not self.dw.dwfl_frame_pc(frame, byref(address), byref(is_activation)):
                return True
            addresses.append(address.value if is_activation.value else address.value - 1)
            return len(addresses) == MAX_FRAMES

        self.dw.dwfl_getthread_frames(self._session, tid, libdw.Callback(add_frame), None)
        self._check(0 if addresses else -1)  # Many complete stacks end with an error too.
        return addresses

    def _unwind_from_caller(self, tid: int) -> list[int]:
        """Undoes a call through a bad pointer for a moment, because its target has no unwind table."""
        original = Registers()
        _transfer_registers(ptrace.GETREGSET, tid, original)
        caller = Registers(*original)
        if os.uname().machine == "aarch64":
            address = caller[ARM_PC] = original[ARM_LR] - 1
        else:
            try:
                address = caller[X86_RIP] = ptrace.send_request(ptrace.PEEKDATA, tid, address=original[X86_RSP]) - 1
            except OSError:  # The stack pointer is bad too.
                return []
            caller[X86_RSP] += ctypes.sizeof(c_uint64)
        if not self.find_module(address):
            return []
        _transfer_registers(ptrace.SETREGSET, tid, caller)
        try:
            return self._unwind(tid)
        finally:
            _transfer_registers(ptrace.SETREGSET, tid, original)


def _read_callee(tid: int, return_address: int) -> int | None:
    """Returns the target of the instruction before this address, if that is a direct call."""
    try:
        code = (ptrace.send_request(ptrace.PEEKDATA, tid, address=return_address - 8) % 2**64).to_bytes(8, "little")
    except OSError:
        return None
    operand = int.from_bytes(code[4:], "little", signed=True)
    if os.uname().machine == "aarch64":
        words = (operand + 2**25) % 2**26 - 2**25
        return return_address - 4 + 4 * words if code[7] >> 2 == ARM_BL else None
    return return_address + operand if code[3] == X86_CALL else None


def _transfer_registers(request: int, tid: int, registers: "ctypes.Array[c_uint64]") -> None:
    iovec = (c_uint64 * 2)(ctypes.addressof(registers), ctypes.sizeof(registers))
    ptrace.send_request(request, tid, ctypes.addressof(iovec), NT_PRSTATUS)
