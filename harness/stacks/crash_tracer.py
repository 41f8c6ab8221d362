"""Traces a node's processes from its init process, and saves the stack of the crash that ends the node.

It also notes each crash of a *worker*: any other process, whose parent may replace it without a word.

Init is an ancestor of all these processes, as Yama demands, and it sees their files even in a container. A thread stops
only for signals, and when it creates a thread or a process. System calls cost nothing more.

A traced thread gets a signal only once init has passed it on. So `harness/process/tree.py` stops each thread directly.
"""

import _signal as signal  # type: ignore[import-not-found]
import os
import resource
import time

from splitbrain.harness.stacks import libdw, patch_mailbox, ptrace, symbolizer
from splitbrain.harness.stacks.traced_process import WORKERS_SUFFIX, TracedProcess

CRASH_SIGNALS = {signal.SIGSEGV, signal.SIGBUS, signal.SIGABRT, signal.SIGILL, signal.SIGTRAP, signal.SIGFPE}
OPTIONS = ptrace.O_TRACEFORK | ptrace.O_TRACEVFORK | ptrace.O_TRACECLONE | ptrace.O_TRACEEXEC | ptrace.O_EXITKILL
SHELL_SIGNAL_OFFSET = 128
RELAY_SECONDS = 2.0  # A wrapper such as timeout(1) raises the signal of its crashed child within this time.
SYMBOLIZER_CPU_SECONDS = 4.0
WORKER_SYMBOLIZER_CPU_SECONDS = 0.5  # Meanwhile, the node cannot get signals or create threads.
MAX_WORKER_CRASHES = 20

REFUSED = "the node cannot be traced ({}): that needs kernel.yama.ptrace_scope of 0 or 1, and no other tracer"
FOREIGN_PROC = "the nodes have no /proc of their own: run Splitbrain's container with --privileged"
NO_SYMBOLS = "elfutils could not read the program's symbols"
NO_SIGNAL = "no traced process of the node died of this signal"


class CrashTracer:
    """Replaces `os.fork` and `os.wait` in init."""

    def __init__(self, stack_path: str) -> None:
        self._stack_path = stack_path
        self._processes_by_thread: dict[int, TracedProcess] = {}
        self._crashes_by_signal: dict[int, TracedProcess] = {}  # the last of each
        self._last_crash_at = 0.0
        self._program_pid = 0
        self._worker_crash_count = 0
        self._exemption: str | None = None  # the last one
        self._problem = _find_obstacle()

    def fork(self) -> int:
        """Returns in the child only once that is traced, or cannot be."""
        # A core dump would hold secrets, and end up in the run's folder. Docker allows them by default.
        resource.setrlimit(resource.RLIMIT_CORE, (0, resource.getrlimit(resource.RLIMIT_CORE)[1]))
        read_fd, write_fd = os.pipe()
        pid = self._program_pid = os.fork()
        if pid and not self._problem:
            try:
                patch_mailbox.open_mailbox()
                ptrace.send_request(ptrace.SEIZE, pid, OPTIONS)
            except OSError as error:
                self._problem = REFUSED.format(error.strerror)
        os.close(write_fd)
        if not pid:
            os.read(read_fd, 1)
        os.close(read_fd)
        return pid

    def wait(self) -> tuple[int, int]:
        """Serves the traced threads until a child of init exits."""
        while not self._problem:
            # The event is not consumed yet, so that /proc still says whose child an exited process is.
            event = os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT)
            assert event is not None
            try:
                if (wait_status := self._handle_event(event.si_pid, event.si_code)) is not None:
                    return event.si_pid, wait_status
            except (ProcessLookupError, FileNotFoundError):
                continue  # The thread has been killed, and its exit is the next event.
        return os.wait()

    def _handle_event(self, tid: int, code: int) -> int | None:
        """Returns the wait status if a child of init has exited."""
        if code == os.CLD_TRAPPED:
            try:
                stop = os.waitid(os.P_PID, tid, os.WSTOPPED | os.WNOHANG)
            except ChildProcessError as error:
                raise ProcessLookupError from error
            if stop:
                self._handle_stop(tid, *divmod(stop.si_status, 256))
            return None
        process = self._processes_by_thread.pop(tid, None)
        status = None if process and process.pid != tid else ptrace.read_status(tid)
        wait_status = os.waitpid(tid, 0)[1]
        if status is None or int(status["Tgid"]) != tid:
            return None
        self._record_exit(process, os.waitstatus_to_exitcode(wait_status))
        return wait_status if int(status["PPid"]) == os.getpid() else None

    def _handle_stop(self, tid: int, event: int, signal_number: int) -> None:
        if event == ptrace.EVENT_EXEC:  # It has ended all other threads, and its thread now has the process's id.
            threads = self._processes_by_thread
            self._processes_by_thread = {thread: process for thread, process in threads.items() if process.pid != tid}
        process = self._find_process(tid)
        if event == ptrace.EVENT_EXEC:
            process.inspect_program()
        elif event == ptrace.EVENT_CLONE:
            process.handle_new_thread(tid)
        elif not event and signal_number in CRASH_SIGNALS:
            assert libdw.library
            process.handle_crash_signal(libdw.library, tid, signal_number)
        if process.is_exempt:
            self._exemption = process.problem
            self._crashes_by_signal.clear()  # A crash of this process must not get the stack of an earlier helper.
            del self._processes_by_thread[tid]
            request = ptrace.DETACH
        else:
            is_group_stop = event == ptrace.EVENT_STOP and signal_number != signal.SIGTRAP
            request = ptrace.LISTEN if is_group_stop else ptrace.CONT
        ptrace.send_request(request, tid, 0 if event else signal_number)

    def _find_process(self, tid: int) -> TracedProcess:
        if tid not in self._processes_by_thread:
            status = ptrace.read_status(tid)
            pid = int(status["Tgid"])
            process = self._processes_by_thread.get(pid)
            if process is None:
                process = TracedProcess(pid, int(status["PPid"]))
                if tid != pid:  # The main thread has been detached.
                    process.is_exempt, process.problem = True, self._exemption
            self._processes_by_thread[tid] = process
        return self._processes_by_thread[tid]

    def _record_exit(self, process: TracedProcess | None, exit_status: int) -> None:
        if not (signal_number := _find_crash_signal(exit_status)):
            return
        earlier = self._crashes_by_signal.get(signal_number)
        if process is None:
            self._crashes_by_signal.pop(signal_number, None)  # The stack of an earlier helper would mislead.
        elif process.origin or process.problem:
            now = time.clock_gettime(time.CLOCK_BOOTTIME)  # Clock faults leave this one alone.
            may_relay = process.is_origin_raised and now - self._last_crash_at < RELAY_SECONDS
            if earlier and earlier.parent_pid == process.pid and may_relay:
                process.origin, process.problem = earlier.origin, earlier.problem
            elif exit_status < 0 and process.pid != self._program_pid and not process.was_signalled:
                self._save_worker_crash(process, exit_status)
            self._crashes_by_signal[signal_number], self._last_crash_at = process, now

    def _save_worker_crash(self, process: TracedProcess, exit_status: int) -> None:
        self._worker_crash_count += 1
        if self._worker_crash_count > MAX_WORKER_CRASHES:
            return

        def write(frames: list[symbolizer.Frame], missing: str | None) -> None:
            fields = {"status": exit_status, "stack": {"frames": frames, "missing": missing}}
            with open(self._stack_path + WORKERS_SUFFIX, "a", encoding="utf-8") as file:
                file.write(f"{fields!a}\n")

        try:
            if not process.origin:
                write([], process.problem)
            elif not (pid := os.fork()):  # for the same reason as in `save_stack`
                has_written = False
                try:
                    signal.setitimer(signal.ITIMER_PROF, WORKER_SYMBOLIZER_CPU_SECONDS)
                    write(symbolizer.list_frames(process.origin, reads_dwarf=False), None)
                    has_written = True
                finally:
                    os._exit(0 if has_written else 1)
            elif os.waitpid(pid, 0)[1]:
                write([], NO_SYMBOLS)
        except OSError:
            pass  # Init must go on serving the node.

    def save_stack(self, exit_status: int) -> None:
        """Writes the stack file (`stack_file.py`) if the node has crashed. Its processes must be gone."""
        if not (signal_number := _find_crash_signal(exit_status)):
            return
        crash = self._crashes_by_signal.get(signal_number)
        if not crash or not crash.origin:
            self._append([], crash.problem if crash else self._problem or self._exemption or NO_SIGNAL)
            return
        self._append([], NO_SYMBOLS)
        # In a child, so that damaged or huge debug information cannot change the node's exit status, or withhold it.
        if pid := os.fork():
            os.waitpid(pid, 0)
            self._write({"delay_seconds": round(time.clock_gettime(time.CLOCK_BOOTTIME) - self._last_crash_at, 3)})
            return
        try:
            signal.setitimer(signal.ITIMER_PROF, SYMBOLIZER_CPU_SECONDS)
            for reads_dwarf in (False, True):
                self._append(symbolizer.list_frames(crash.origin, reads_dwarf=reads_dwarf))
        finally:
            os._exit(0)

    def _append(self, frames: list[symbolizer.Frame], missing: str | None = None) -> None:
        self._write({"frames": frames, "missing": missing})

    def _write(self, fields: dict[str, object]) -> None:
        with open(self._stack_path, "a", encoding="utf-8") as file:
            file.write(f"\n{fields!a}")


def _find_obstacle() -> str | None:
    if libdw.library is None:
        return libdw.NOT_INSTALLED
    if os.uname().machine not in {"x86_64", "aarch64"}:
        return "crash stacks need an x86-64 or arm64 processor"
    if not os.access("/proc/1/status", os.R_OK):
        return "/proc hides processes: mount it without `hidepid`, or allow user namespaces"
    return None if os.readlink("/proc/self") == str(os.getpid()) else FOREIGN_PROC  # noqa: PTH115


def _find_crash_signal(exit_status: int) -> int | None:
    signal_number = -exit_status if exit_status < 0 else exit_status - SHELL_SIGNAL_OFFSET
    return signal_number if signal_number in CRASH_SIGNALS else None
