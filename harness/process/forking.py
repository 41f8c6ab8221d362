"""Runs Splitbrain's own Python programs in a fork of this process, which has imported them already.

A new interpreter costs 20 ms of CPU time for each of a node's two launchers, and 100 ms for a client process or a
keeper (see `fork_server.py`). A fork costs a few. The child has to undo by hand what execve(2) would have undone: open
files, signal handlers and capabilities.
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

from splitbrain.harness.adapters import client_daemon
from splitbrain.harness.process import init, seccomp_launcher
from splitbrain.harness.process.rpc_server import format_os_error
from splitbrain.harness.process.setns import checked, enter_network
from splitbrain.harness.util.errors import HostError

LINUX_CAPABILITY_VERSION_3 = 0x20080522
NO_CAPABILITIES = bytes(24)  # two of struct __user_cap_data_struct

Main = Callable[[], int | None]
"""The main function of a program, which returns its exit status."""

_libc = ctypes.CDLL(None, use_errno=True)


def find_forkable_main(command: Sequence[bytes]) -> Main | None:
    """Returns a function that does the same as the command, or None if the command has to be executed."""
    match [os.fsdecode(word) for word in command]:
        case [sys.executable, "-P", "-m", client_daemon.__name__]:
            return partial(run_module, client_daemon)
        case [sys.executable, "-I", "-S", init.__file__, *program]:
            return partial(init.main, program, _execute)
    return None


def run_module(module: ModuleType) -> int | None:
    """Calls the module's `main`, and makes ps(1) show the module's name."""
    init.set_command_line(module.__name__)
    status: int | None = module.main()
    return status


def _execute(command: Sequence[str]) -> None:
    match command:
        case [sys.executable, "-I", "-S", seccomp_launcher.__file__, *arguments]:
            seccomp_launcher.main(*arguments)
        case _:
            os.execvp(command[0], list(command))  # noqa: S606 - no shell is wanted


def enter_namespace_and_folder(namespace: str, environment: Mapping[bytes, bytes], folder: bytes) -> None:
    """Moves a child to a network namespace and a folder, and drops its capabilities. Raises `OSError`."""
    enter_network(namespace)
    if os.geteuid():  # root keeps its capabilities in execve(2), too
        header = ctypes.create_string_buffer(struct.pack("=Ii", LINUX_CAPABILITY_VERSION_3, 0))
        checked(_libc.capset(header, NO_CAPABILITIES))
    os.chdir(folder)
    for name in os.environb.keys() - environment.keys():
        del os.environb[name]
    os.environb.update(environment.items() - os.environb.items())


def start_forked(main: Main, streams: Sequence[int], prepare: Callable[[], None] = lambda: None) -> int:
    """Starts a process in a new session, and returns its id. Raises `HostError` if `prepare` fails there.

    Only the main thread may call this. Its stack survives in the child, so no socket there is collected as garbage,
    which would close a file descriptor that has another meaning by then.
    """
    read_end, write_end = os.pipe()
    with open(read_end, "rb", buffering=0) as failures:
        with open(write_end, "wb", buffering=0) as report:
            pid = os.fork()
            if not pid:
                try:
                    prepare()
                    _detach(streams)
                except BaseException as error:  # noqa: BLE001 - the child must never return to the parent's code
                    report.write(format_os_error(error).encode(errors="replace"))
                    os._exit(init.EXIT_NOT_STARTED)
                _run_and_exit(main)
        if failure := failures.read():  # waits until the child has closed its files
            raise HostError(f"{sys.executable} cannot be started: {failure.decode()}")
    return pid


def _detach(streams: Sequence[int]) -> None:
    """Leaves the parent's session and event loop, and closes all files but the new standard streams."""
    gc.freeze()
    signal.set_wakeup_fd(-1)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    os.setsid()
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
    os.closerange(len(streams), max(map(int, os.listdir("/proc/self/fd"))) + 1)  # noqa: PTH208


def _run_and_exit(main: Main) -> NoReturn:
    """Ends as the interpreter would, but never returns to the parent's code."""
    status = 1
    try:
        status = main() or 0
    except SystemExit as request:
        if isinstance(request.code, int | None):
            status = request.code or 0
        else:
            sys.stderr.write(f"{request.code}\n")
    except BaseException:  # noqa: BLE001
        traceback.print_exc()
    finally:
        with suppress(OSError, ValueError):
            sys.stdout.flush()
            sys.stderr.flush()
        os._exit(status)
