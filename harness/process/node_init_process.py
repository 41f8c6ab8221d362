"""The init process of a node: it starts the node's program and adopts all processes that the program orphans.

    python -I -S node_init_process.py [--stack-file PATH] PROGRAM ARGUMENTS...

Many stores daemonize: their start script returns at once, and the server leaves its process group and session. This
process is a subreaper (PR_SET_CHILD_SUBREAPER), so such a server becomes its child. A node therefore consists of
exactly this process and its descendants (`tree.py`).

SIGTERM is forwarded to the program alone, so that a supervisor can stop its workers in its own order. Once the program
has exited, the processes that it has left behind get the signal.

With a stack file, this process also traces the node (`harness/stacks/crash_tracer.py`).

Local nodes usually run this code in a forked child instead of a new interpreter (`forked_child.py`).
"""

# This file also runs in containers, so it may import only the standard library. It avoids `contextlib`, `signal` and
# `enum`, because they would double the time spent on imports whenever a node starts.
import _signal as signal  # type: ignore[import-not-found]
import ctypes
import os
import sys

# `_collections_abc` is used instead of `collections.abc` so that nodes start faster: `os` has already loaded it.
from _collections_abc import Callable, Sequence

# These options of prctl(2) are from linux/prctl.h.
PR_SET_PDEATHSIG = 1
PR_SET_DUMPABLE = 4
PR_SET_NAME = 15
PR_SET_CHILD_SUBREAPER = 36

STACK_FILE_OPTION = "--stack-file"
PROGRAM_ENDED_NAME = "program-ended"
EXIT_NOT_STARTED = 127
# The positions of the fields `arg_start` and `arg_end` in /proc/PID/stat, counted from the first field after the
# command name. These two fields give the address range of the process's argv.
STAT_ARGV_RANGE_FIELDS = slice(45, 47)

ExecFunction = Callable[[Sequence[str]], None]

_libc = ctypes.CDLL(None)


class Suppress:
    """Ignores the given exceptions like `contextlib.suppress`, which is too slow to import here."""

    def __init__(self, *exceptions: type[BaseException]) -> None:
        self._exceptions = exceptions

    def __enter__(self) -> None:
        pass

    def __exit__(self, _type: object, error: object, _traceback: object) -> bool:
        return isinstance(error, self._exceptions)


def become_subreaper() -> None:
    """Makes this process the new parent of any descendant whose parent exits."""
    _libc.prctl(PR_SET_CHILD_SUBREAPER, *map(ctypes.c_ulong, (1, 0, 0, 0)))


def read_env_vars_at_process_start() -> dict[str, str]:
    """Returns the environment that this process was started with.

    This can differ from `os.environ`, because Python may add variables during start-up.
    """
    with open("/proc/self/environ", "rb") as file:
        assignments = [os.fsdecode(entry).partition("=") for entry in file.read().split(b"\0") if entry]
    return {name: value for name, _, value in assignments}


def exec_with_original_env_vars(command: Sequence[str]) -> None:
    """Executes a command with the environment that this process was started with.

    Raises `OSError` if the command cannot be executed.
    """
    os.execvpe(command[0], list(command), read_env_vars_at_process_start())  # noqa: S606 - No shell must be involved.


def exec_node_program(command: Sequence[str], parent_pid: int, exec_command: ExecFunction) -> None:
    """Replaces this process with the node's program. The program gets a new session, and dies if its parent dies."""
    os.setsid()
    _libc.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    # If the parent died before the call of prctl(2), the kernel will never send the parent-death signal.
    if os.getppid() != parent_pid:
        os._exit(EXIT_NOT_STARTED)
    # Python ignores SIGPIPE and SIGXFSZ. Their defaults are restored, or the node's program would ignore them too.
    for ignored_signal in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(ignored_signal, signal.SIG_DFL)
    try:
        exec_command(command)
    except OSError as error:
        print(f"{command[0]} cannot be started: {error.strerror}", file=sys.stderr, flush=True)
    os._exit(EXIT_NOT_STARTED)


def list_children(pid_or_self: str = "self") -> list[str]:
    """Returns the ids of a process's children, as /proc shows them."""
    children: list[str] = []
    with Suppress(FileNotFoundError, ProcessLookupError):
        for thread in os.listdir(f"/proc/{pid_or_self}/task"):  # noqa: PTH208 - pathlib is slow to import.
            with open(f"/proc/{pid_or_self}/task/{thread}/children", "rb", buffering=0) as file:
                children += file.read().decode().split()
    return children


def list_descendants(pid_or_self: str = "self") -> list[str]:
    """Returns the ids of all descendants of a process, as /proc shows them."""
    descendants = list_children(pid_or_self)
    for descendant in descendants:
        descendants += list_children(descendant)
    return descendants


def pid_in_current_namespace(pid_or_self: str) -> int:
    """Converts a pid from /proc into the pid that kill(2) needs.

    They differ if /proc belongs to an outer PID namespace, as in containers that forbid mounting a new /proc.
    """
    with open(f"/proc/{pid_or_self}/status", encoding="utf-8", errors="replace") as file:
        return next(int(line.split()[-1]) for line in file if line.startswith("NSpid:"))


class Shutdown:
    """Forwards the harness's SIGTERM, at most once to each process."""

    def __init__(self, container_stop_signal: int) -> None:
        """With a `container_stop_signal`, the node stops as in Docker: by that signal, and when its program exits."""
        self.program_pid = 0
        self.is_requested = False
        self.ends_with_program = bool(container_stop_signal)
        self._signal_number = container_stop_signal or signal.SIGTERM
        self._signalled_pids: set[int] = set()

    def handle_sigterm(self, _signal_number: int, _frame: object) -> None:
        self.is_requested = True
        self.signal_children()

    def signal_children(self) -> None:
        if not self.is_requested:
            return
        pids = set()
        for child in list_children():
            with Suppress(OSError):
                pids.add(pid_in_current_namespace(child))
        if self.program_pid in pids:
            pids = {self.program_pid}
        for pid in pids - self._signalled_pids:
            self._signalled_pids.add(pid)
            with Suppress(OSError):
                os.kill(pid, self._signal_number)


def stop_waiting_for_children(_signal_number: int, _frame: object) -> None:
    """Handles SIGHUP. The harness sends it to make this process stop waiting for a node's leftover processes.

    The handler raises `ChildProcessError`, so that the loop around `os.wait` ends as if no child were left.
    """
    raise ChildProcessError


def await_node_exit(shutdown: Shutdown, wait: Callable[[], tuple[int, int]]) -> int:
    """Waits until the node has exited. Returns the exit status of the last process that failed, or 0.

    A node normally ends when its main program exits. In two cases, its other processes are awaited too:

    - The program has exited with status 0, so it may have left a daemon running.
    - The node is shutting down after SIGTERM, and not as in Docker.
    """
    exited_pid, wait_status = wait()
    while exited_pid != shutdown.program_pid:
        exited_pid, wait_status = wait()
    awaits_others = not shutdown.ends_with_program if shutdown.is_requested else not wait_status
    if awaits_others:
        with Suppress(ChildProcessError):
            # The main program has ended, but it may have left the server running as a daemon. So wait for all other
            # processes.
            #
            # This wait must not hang if the server is dead and only helper processes are left. So first notify the
            # harness, by changing the name of this process. The harness then checks the node's port, and sends SIGHUP
            # to end the wait if the port stays closed.
            signal.signal(signal.SIGHUP, stop_waiting_for_children)
            _libc.prctl(PR_SET_NAME, PROGRAM_ENDED_NAME.encode())
            while True:
                shutdown.signal_children()
                wait_status = wait()[1] or wait_status
    return os.waitstatus_to_exitcode(wait_status)


def kill_remaining_children() -> None:
    """Kills and reaps children until none is left. In a subreaper, this kills all descendants."""
    with Suppress(OSError):
        while True:
            for child in list_children():
                os.kill(pid_in_current_namespace(child), signal.SIGKILL)
            os.wait()


def set_process_title(text: str) -> None:
    """Changes the command line that ps(1) shows. The text is truncated to the length of the original command line."""
    with open("/proc/self/stat", "rb") as file:
        fields = file.read().rpartition(b") ")[2].split()
    arg_start, arg_end = map(int, fields[STAT_ARGV_RANGE_FIELDS])
    ctypes.memset(arg_start, 0, arg_end - arg_start)
    encoded = text.encode()[: arg_end - arg_start - 1]
    ctypes.memmove(arg_start, encoded, len(encoded))


def exit_with_node_status(exit_status: int) -> None:
    """Exits with the given status. If the status is -N, kills this process with signal N, without a core dump."""
    if exit_status >= 0:
        os._exit(exit_status)
    signal_number = -exit_status
    _libc.prctl(PR_SET_DUMPABLE, 0)
    # Restore the signal's default action. For SIGKILL this call fails, but SIGKILL always has its default action.
    with Suppress(OSError):
        signal.signal(signal_number, signal.SIG_DFL)
    os.kill(os.getpid(), signal_number)
    # The kill above has no effect if this process is PID 1 of a container, because the kernel does not let PID 1 kill
    # itself. So exit with 128 + N instead, which is how shells report death by signal N.
    os._exit(128 + signal_number)


def main(
    command: Sequence[str], exec_command: ExecFunction = exec_with_original_env_vars, container_stop_signal: int = 0
) -> None:
    tracer = None
    if command[0] == STACK_FILE_OPTION:
        from splitbrain.harness.stacks.crash_tracer import CrashTracer  # Other nodes start faster.

        tracer, command = CrashTracer(command[1]), command[2:]
    become_subreaper()
    shutdown = Shutdown(container_stop_signal)
    signal.signal(signal.SIGTERM, shutdown.handle_sigterm)
    init_pid = os.getpid()
    shutdown.program_pid = tracer.fork() if tracer else os.fork()
    if not shutdown.program_pid:
        exec_node_program(command, init_pid, exec_command)
    # Erase this process's command line. It includes the store's command, so a search such as `pgrep -f STORE` would
    # otherwise find this process too.
    set_process_title("")
    exit_status = await_node_exit(shutdown, tracer.wait if tracer else os.wait)
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    kill_remaining_children()
    if tracer:
        with Suppress(OSError):
            tracer.save_stack(exit_status)
    exit_with_node_status(exit_status)


if __name__ == "__main__":
    sys.path.append(__file__.rpartition("/splitbrain/harness/")[0])
    main(sys.argv[1:])
