"""Starts Splitbrain's own Python programs quickly, by forking instead of executing a new interpreter.

The parent has already imported these programs, so the child only has to call their `main`. A fork costs a few
milliseconds of CPU time. A new interpreter costs much more:

- 20 ms each for `node_init_process.py` and `seccomp_launcher.py`, which start a node.
- 100 ms for a client process or a daemon (see `fork_server.py`).

The child has to reset the state that execve(2) would have reset: open files, signal handlers and capabilities.
"""

from __future__ import annotations

import ctypes
import gc
import os
import signal
import struct
import sys
import traceback
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from types import ModuleType
from typing import NoReturn

from splitbrain.harness.adapters.clients import process
from splitbrain.harness.process import node_init_process, seccomp_launcher
from splitbrain.harness.process.environment import replace_environment
from splitbrain.harness.process.rpc_server import format_os_error
from splitbrain.harness.process.setns import check_libc_result, enter_netns
from splitbrain.harness.stacks import crash_tracer  # noqa: F401 - Each init process would import it again.
from splitbrain.harness.util.errors import HostError

_LINUX_CAPABILITY_VERSION_3 = 0x20080522
# The argument that makes capset(2) drop all capabilities: two `struct __user_cap_data_struct` filled with zeros.
NO_CAPABILITIES = bytes(24)

MainFunction = Callable[[], int | None]
"""The main function of a program, which returns the exit status."""

_libc = ctypes.CDLL(None, use_errno=True)


def find_in_process_entry_point(command: Sequence[bytes]) -> MainFunction | None:
    """If the command runs one of Splitbrain's own Python programs, returns a function that does the same work.

    Calling that function in a forked child is faster than starting a new Python. Returns None for other commands.
    """
    match [os.fsdecode(argument) for argument in command]:
        case [sys.executable, "-P", "-m", process.__name__]:
            return partial(run_module_main, process)
        case [sys.executable, "-I", "-S", node_init_process.__file__, *node_command]:
            return partial(node_init_process.main, node_command, _exec_node_command)
    return None


def run_module_main(module: ModuleType) -> int | None:
    """Calls the module's `main`, and makes ps(1) show the module's name."""
    node_init_process.set_process_title(module.__name__)
    exit_status: int | None = module.main()
    return exit_status


def _exec_node_command(command: Sequence[str]) -> None:
    """Replaces this process with the given command.

    If the command is `seccomp_launcher.py`, its `main` is called directly, which avoids starting another Python.
    """
    match command:
        case [sys.executable, "-I", "-S", seccomp_launcher.__file__, *arguments]:
            seccomp_launcher.main(*arguments)
        case _:
            os.execvp(command[0], list(command))  # noqa: S606 - The command must not go through a shell.


def enter_netns_and_chdir(netns_path: str, environment: Mapping[bytes, bytes], folder: bytes) -> None:
    """Prepares a forked child to run a program.

    The child enters a network namespace, changes its working directory, drops its capabilities and sets its environment
    variables. Raises `OSError` if one of these steps fails.
    """
    enter_netns(netns_path)
    # Drop all capabilities, unless the process runs as root. Normally execve(2) does this, but this child runs its
    # program without calling execve.
    if os.geteuid():
        header = ctypes.create_string_buffer(struct.pack("=Ii", _LINUX_CAPABILITY_VERSION_3, 0))
        check_libc_result(_libc.capset(header, NO_CAPABILITIES))
    replace_environment(environment, folder)


def start_forked_child(main: MainFunction, stdio_fds: Sequence[int], prepare: Callable[[], None] = lambda: None) -> int:
    """Forks, and runs `main` in the child in a new session. Returns the child's pid.

    Raises `HostError` if `prepare` fails in the child. Only the main thread may call this function.
    """
    read_fd, write_fd = os.pipe()
    with open(read_fd, "rb", buffering=0) as error_reader:
        with open(write_fd, "wb", buffering=0) as error_writer:
            # Fork only from the main thread, or the child may close the wrong files. After a fork from another thread,
            # the main thread does not exist in the child. Python then frees that thread's socket objects, which closes
            # their file descriptors. By then, the child may have reused those descriptor numbers for other files.
            pid = os.fork()
            if not pid:
                try:
                    prepare()
                    _detach_from_parent(stdio_fds)
                except BaseException as error:  # noqa: BLE001 - The child must never return to the parent's code.
                    error_writer.write(format_os_error(error).encode(errors="replace"))
                    os._exit(node_init_process.EXIT_NOT_STARTED)
                _run_main_and_exit(main)
        # Wait until the child has finished its set-up. On failure it writes an error message to the pipe. On success it
        # just closes the pipe.
        if error_message := error_reader.read():
            raise HostError(f"{sys.executable} cannot be started: {error_message.decode()}")
    return pid


def _detach_from_parent(stdio_fds: Sequence[int]) -> None:
    """Gives a forked child its own session and standard streams, and closes all other inherited files."""
    gc.freeze()
    signal.set_wakeup_fd(-1)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    os.setsid()
    for target_fd, source_fd in enumerate(stdio_fds):
        os.dup2(source_fd, target_fd)
    os.closerange(len(stdio_fds), max(map(int, os.listdir("/proc/self/fd"))) + 1)  # noqa: PTH208


def _run_main_and_exit(main: MainFunction) -> NoReturn:
    """Runs `main` in a forked child, and then exits as the interpreter would.

    The child must never return from this function, or it would go on to run the parent's code.
    """
    exit_status = 1
    try:
        exit_status = main() or 0
    except SystemExit as exit_request:
        if isinstance(exit_request.code, int | None):
            exit_status = exit_request.code or 0
        else:
            sys.stderr.write(f"{exit_request.code}\n")
    except BaseException:  # noqa: BLE001
        traceback.print_exc()
    finally:
        with suppress(OSError, ValueError):
            sys.stdout.flush()
            sys.stderr.flush()
        os._exit(exit_status)
