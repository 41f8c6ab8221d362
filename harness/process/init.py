"""The first process of a node: it starts the node's program, and stays the parent of all that the program leaves behind.

`python -I -S init.py <program> <arguments>`. Stores daemonise: they leave their group, their session and their parent, and a
start script returns at once. What loses its parent becomes a child of this process (PR_SET_CHILD_SUBREAPER). So all that it has started,
and nothing else, is the node (`tree.py`).

A node ends with its program. If that ends with status 0 and leaves others behind, the node goes on until the last of them has ended, or until
SIGHUP says that none of them serves. This process is called LEFT from then on. SIGTERM is passed on.

It may run in any container that has a Python, so only the standard library is imported. Every start of a node waits
for these imports, so `contextlib` and `signal` are avoided: with `enum`, they would double the time. Local nodes
usually skip the interpreter's start altogether (`forking.py`).
"""

import _signal as signal  # type: ignore[import-not-found]
import ctypes
import os
import sys
from _collections_abc import Callable, Sequence  # `os` has loaded these

PR_SET_PDEATHSIG, PR_SET_DUMPABLE, PR_SET_NAME, PR_SET_CHILD_SUBREAPER = 1, 4, 15, 36
PROGRAM_ENDED_NAME = "program-ended"
EXIT_NOT_STARTED = 127
COMMAND_LINE = slice(
    45, 47
)  # places in /proc/<pid>/stat behind the name: where it begins and ends in the process's memory

_libc = ctypes.CDLL(None)


class Suppress:
    """Like `contextlib.suppress`."""

    def __init__(self, *exceptions: type[BaseException]) -> None:
        self._exceptions = exceptions

    def __enter__(self) -> None:
        pass

    def __exit__(self, _type: object, error: object, _traceback: object) -> bool:
        return isinstance(error, self._exceptions)


def become_subreaper() -> None:
    """From now on what this process's descendants leave behind is its own child."""
    _libc.prctl(PR_SET_CHILD_SUBREAPER, *map(ctypes.c_ulong, (1, 0, 0, 0)))


def execute_with_initial_environment(command: Sequence[str]) -> None:
    """Python may have added to its own environment, which the program must not see. Raises `OSError`."""
    with open("/proc/self/environ", "rb") as file:
        variables = [each.partition(b"=") for each in file.read().split(b"\0") if each]
    os.execvpe(command[0], list(command), {name: value for name, _, value in variables})  # noqa: S606 - no shell is wanted


Execute = Callable[[Sequence[str]], None]


def exec_node_program(command: Sequence[str], parent: int, execute: Execute = execute_with_initial_environment) -> None:
    """Turns this process into the program, which leads a session and dies with its parent."""
    os.setsid()
    _libc.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent:  # it was killed before the line above, so the signal will never come
        os._exit(EXIT_NOT_STARTED)
    for ignored in (signal.SIGPIPE, signal.SIGXFSZ):  # by Python; that would last
        signal.signal(ignored, signal.SIG_DFL)
    try:
        execute(command)
    except OSError as error:
        print(f"{command[0]} cannot be started: {error.strerror}", file=sys.stderr, flush=True)
    os._exit(EXIT_NOT_STARTED)


def list_children(process: str = "self") -> list[str]:
    """What a process has started or adopted, by its id in /proc."""
    found: list[str] = []
    with Suppress(FileNotFoundError, ProcessLookupError):
        for thread in os.listdir(f"/proc/{process}/task"):  # noqa: PTH208 - each start would wait for the import
            with open(f"/proc/{process}/task/{thread}/children", "rb", buffering=0) as file:
                found += file.read().decode().split()
    return found


def list_descendants(process: str = "self") -> list[str]:
    """The same of all that these have started in turn."""
    family = list_children(process)
    for each in family:
        family += list_children(each)
    return family


def id_here(process: str) -> int:
    """In some containers nobody can mount /proc: it has the ids of outside."""
    with open(f"/proc/{process}/status", encoding="utf-8", errors="replace") as file:
        return next(int(line.split()[-1]) for line in file if line.startswith("NSpid:"))


def stop(number: int, _frame: object) -> None:
    """Asks all to stop. Whoever wants that awaits their end."""
    signal.signal(number, signal.SIG_IGN)
    for each in list_descendants():
        with Suppress(OSError):
            os.kill(id_here(each), number)


def give_up(_number: int, _frame: object) -> None:
    """Ends the wait for what the program has left, as if nothing were."""
    raise ChildProcessError


def await_end(program: int) -> int:
    """The exit status of the node: that of the program if it failed, else of the last failure among those that it has left."""
    ended, status = os.wait()
    while ended != program:
        ended, status = os.wait()
    if not status or signal.getsignal(signal.SIGTERM) == signal.SIG_IGN:
        with Suppress(ChildProcessError):  # none is left
            signal.signal(signal.SIGHUP, give_up)
            _libc.prctl(PR_SET_NAME, PROGRAM_ENDED_NAME.encode())
            while True:
                status = os.wait()[1] or status
    return os.waitstatus_to_exitcode(status)


def kill_remaining_children() -> None:
    """Kills what a program has left."""
    with Suppress(OSError):  # none is left
        while True:
            for child in list_children():
                os.kill(id_here(child), signal.SIGKILL)
            os.wait()  # its own children are ours now


def set_command_line(text: str) -> None:
    """Changes what ps(1) shows of this process. The text is cut to the length of the original command line."""
    with open("/proc/self/stat", "rb") as file:
        fields = file.read().rpartition(b") ")[2].split()
    begin, end = map(int, fields[COMMAND_LINE])
    ctypes.memset(begin, 0, end - begin)
    encoded = text.encode()[: end - begin - 1]
    ctypes.memmove(begin, encoded, len(encoded))


def main(command: Sequence[str], execute: Execute = execute_with_initial_environment) -> None:
    become_subreaper()
    signal.signal(signal.SIGTERM, stop)
    parent = os.getpid()
    program = os.fork()
    if not program:
        exec_node_program(command, parent, execute)
    set_command_line("")  # a script that looks for the store by its command line must find the store alone
    status = await_end(program)
    kill_remaining_children()
    if status < 0:  # it ends by the same signal, but leaves no dump of its memory
        _libc.prctl(PR_SET_DUMPABLE, 0)
        with Suppress(OSError):  # SIGKILL has no other effect anyway
            signal.signal(-status, signal.SIG_DFL)
        os.kill(os.getpid(), -status)
    os._exit(status if status >= 0 else 128 - status)  # the first process of a container gets no signal from itself


if __name__ == "__main__":
    main(sys.argv[1:])
