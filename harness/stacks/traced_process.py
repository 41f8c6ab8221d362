"""What the crash tracer knows about one process of a node, until its next exec."""

import ctypes
import os
import stat
import sys

from splitbrain.harness.stacks import exemptions, ptrace
from splitbrain.harness.stacks.unwinder import Backtrace, UnwindError

SWITCH_VARIABLE = "SPLITBRAIN_CRASH_STACKS"
WORKERS_SUFFIX = ".workers"  # see `stack_file.py`
MAX_HANDLED_SIGNALS = 100
SI_USER = 0
WHOLE_PROCESS = "the program sent itself the signal with kill(2), and another thread got it: use raise(3) instead"
NO_ACCESS = (
    "the program cannot be inspected, since it has changed its user or is not dumpable: start it as that user, with"
    " `run_as` in the adapter or `user` in the Compose file"
)


class TracedProcess:
    """The *origin* of a crash is its first signal. A handler often reports that signal, and then raises another."""

    def __init__(self, pid: int, parent_pid: int) -> None:
        self.pid = pid
        self.parent_pid = parent_pid
        self.is_exempt = False
        self.origin: Backtrace | None = None
        self.is_origin_raised = False  # by kill(2) or raise(3), and not by the processor
        self.was_signalled = False  # Another process has sent its first crash signal.
        self.problem: str | None = None  # why there is no origin
        self._origin_signal = self._origin_thread = 0
        self._signal_count = 0
        self._has_threads = False

    def inspect_program(self) -> None:
        executable = f"/proc/{self.pid}/exe"
        try:
            with ptrace.ProcAccess(self.pid):
                name = os.readlink(executable).rpartition("/")[2]  # noqa: PTH115 - pathlib is slow to import.
                self._exempt_as(exemptions.recognize_program(self.pid, name))
                file = os.stat(executable)  # noqa: PTH116
        except PermissionError:
            self.is_exempt, self.problem = True, NO_ACCESS
            return
        if file.st_mode & stat.S_ISUID:
            status = ptrace.read_status(self.pid)
            if not file.st_uid and status["Uid"].split()[1] != "0" and status["NoNewPrivs"] == "0":
                advice = f"if it needs to, set {SWITCH_VARIABLE}=off"
                print(f"splitbrain: {name} cannot become root under a tracer: {advice}", file=sys.stderr, flush=True)

    def handle_new_thread(self, tid: int) -> None:
        if not self._has_threads:  # By now, a launcher has loaded its virtual machine.
            self._has_threads = True
            self._inspect_libraries(tid)

    def handle_crash_signal(self, dw: ctypes.CDLL, tid: int, signal_number: int) -> None:
        self._signal_count += 1
        if self._signal_count > MAX_HANDLED_SIGNALS:
            self._exempt_as("a program that handles such signals routinely")
        self._inspect_libraries(tid)
        code, sender = ptrace.read_signal(tid)
        is_raised = code <= 0
        if self._signal_count == 1:
            self.was_signalled = is_raised and sender != self.pid
        if self.is_exempt or (is_raised and (signal_number == self._origin_signal or self._is_handled_elsewhere(tid))):
            return
        if (code, sender) == (SI_USER, self.pid) and self._has_threads and not _is_sender(tid, signal_number):
            self.problem = WHOLE_PROCESS
            return
        try:
            with ptrace.ProcAccess(tid):
                backtrace = Backtrace(dw, tid)
        except UnwindError as error:
            backtrace = None
            self.problem = self.problem or f"elfutils could not unwind the stack: {error}"
        ptrace.read_signal(tid)  # This fails if the crash of another thread has ended the process meanwhile.
        # libdw takes the address 0 for the end of the stack.
        is_in_handler = self.origin and backtrace and self.origin.addresses[0] in {*backtrace.addresses[1:], 0}
        if not is_in_handler:
            self.origin, self.is_origin_raised = backtrace, is_raised
            self._origin_signal, self._origin_thread = signal_number, tid

    def _is_handled_elsewhere(self, tid: int) -> bool:
        """A handler may wait for another thread to report its signal, which stays blocked until it returns."""
        if self._origin_thread in {0, tid}:
            return False
        try:
            return bool(int(ptrace.read_status(self._origin_thread)["SigBlk"], 16) >> (self._origin_signal - 1) & 1)
        except ProcessLookupError:
            return False

    def _inspect_libraries(self, tid: int) -> None:
        try:
            with ptrace.ProcAccess(tid):
                self._exempt_as(exemptions.recognize_libraries(tid))
        except PermissionError:
            self.problem = NO_ACCESS

    def _exempt_as(self, description: str | None) -> None:
        if description:
            self.is_exempt, self.origin = True, None
            self.problem = f"Splitbrain does not trace {description}, or what it starts: see the node's own output"


def _is_sender(tid: int, signal_number: int) -> bool:
    """Returns whether the signal is the second argument of the call at whose end the thread has stopped."""
    try:
        with ptrace.ProcAccess(tid):
            return ptrace.read_thread_file(tid, "syscall").split()[2:3] == [hex(signal_number).encode()]
    except PermissionError:
        return False
