"""ptrace(2) and /proc, as the tracers of crashes and of holds use them on any processor.

All functions raise `ProcessLookupError` if the thread has been killed, which can happen at any time.
"""

import ctypes
import os

PEEKDATA = 2
POKEUSER = 6
CONT = 7
GETREGS = 12
DETACH = 17
GETSIGINFO = 0x4202
GETREGSET = 0x4204
SETREGSET = 0x4205
SEIZE = 0x4206
INTERRUPT = 0x4207
LISTEN = 0x4208

EVENT_CLONE = 3
EVENT_EXEC = 4
EVENT_STOP = 128

O_TRACEFORK = 0x2
O_TRACEVFORK = 0x4
O_TRACECLONE = 0x8
O_TRACEEXEC = 0x10
O_EXITKILL = 0x100000

SI_CODE_INDEX = 2
SI_PID_INDEX = 4

_libc = ctypes.CDLL(None, use_errno=True)
_libc.ptrace.restype = ctypes.c_long
_libc.ptrace.argtypes = (ctypes.c_long,) * 4


def send_request(request: int, tid: int, data: int = 0, address: int = 0) -> int:
    ctypes.set_errno(0)
    result: int = _libc.ptrace(request, tid, address, data)
    if error_number := ctypes.get_errno():
        raise OSError(error_number, os.strerror(error_number))
    return result


def read_signal(tid: int) -> tuple[int, int]:
    """Returns `si_code` and `si_pid` of the signal that has stopped a thread. The code of a fault is positive."""
    siginfo = (ctypes.c_int * 32)()
    send_request(GETSIGINFO, tid, ctypes.addressof(siginfo))
    return int(siginfo[SI_CODE_INDEX]), int(siginfo[SI_PID_INDEX])


def read_status(tid: int) -> dict[str, str]:
    lines = (line.partition(":\t") for line in read_thread_file(tid, "status").decode(errors="replace").split("\n"))
    return {name: value for name, _, value in lines}


def read_thread_file(tid: int, name: str) -> bytes:
    try:
        with open(f"/proc/{tid}/{name}", "rb", buffering=0) as file:
            return file.read()
    except FileNotFoundError as error:
        raise ProcessLookupError from error


class ProcAccess:
    """Opens files as a thread's user during a `with` block, if /proc demands that.

    Root in a container lacks CAP_SYS_PTRACE, so it cannot otherwise inspect a program that runs as another user.
    """

    def __init__(self, tid: int) -> None:
        self._tid = tid

    def __enter__(self) -> None:
        if not os.access(f"/proc/{self._tid}/exe", os.F_OK):
            status = read_status(self._tid)
            _libc.setfsgid(int(status["Gid"].split()[0]))
            _libc.setfsuid(int(status["Uid"].split()[0]))

    def __exit__(self, *_exception: object) -> None:
        _libc.setfsuid(os.geteuid())
        _libc.setfsgid(os.getegid())
