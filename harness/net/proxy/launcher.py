"""Programs that are started with their connect() reported, and the end of everything that they have started.

Nothing outlives the network. Programs die with the process that started them (PR_SET_PDEATHSIG); daemons, which lose that wish with
their parent, become children of the nearest process that asks for them (PR_SET_CHILD_SUBREAPER), which kills them at its end.
There is no namespace of processes here that would do both. Not here: what their connect() leads to (`daemon.py`).
"""

from __future__ import annotations

import os
import resource
import socket
import sys
import traceback
from collections.abc import Callable, Mapping, Sequence

from splitbrain.harness.net.proxy.connect_intercept import CONNECTS
from splitbrain.harness.process.init import EXIT_NOT_STARTED, kill_remaining_children
from splitbrain.harness.process.pdeathsig import die_with_parent
from splitbrain.harness.process.rpc_server import format_os_error
from splitbrain.harness.process.seccomp import execute, report


def start_reported(run: Callable[[], None]) -> tuple[int, socket.socket]:
    """Runs something in a child in a session of its own; for a process with one thread.

    Over the socket come the file descriptor of its reports, then the words of a failure, if any; the socket ends when `run`
    has become another program or has returned.
    """
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    parent = os.getpid()
    child = os.fork()
    if child:
        theirs.close()
        return child, ours
    status = EXIT_NOT_STARTED
    try:
        die_with_parent(parent)
        os.setsid()
        listener = report(CONNECTS)
        socket.send_fds(theirs, [b"reports"], [listener])
        os.close(listener)
        run()
        status = 0
    except (OSError, ValueError) as error:
        theirs.send(format_os_error(error).encode())
    except BaseException:  # noqa: BLE001 - this copy of the parent ends here whatever comes
        traceback.print_exc()
    finally:
        sys.stderr.flush()
        os._exit(status)


def become(
    command: list[bytes],
    environment: Mapping[bytes, bytes],
    folder: bytes,
    streams: Sequence[int],
    files: tuple[int, int],
) -> None:
    """Turns this process into another program, with `files` as its limits of open files. Raises `OSError`."""
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
    os.chdir(folder)
    resource.setrlimit(resource.RLIMIT_NOFILE, files)
    try:
        execute(command, environment)
    except OSError as error:
        raise OSError(error.errno, error.strerror) from error  # the file is known: it is the command


def outlive(child: int) -> int:
    """Awaits a child's exit status, then kills everything that it has left; for a process that adopts orphans."""
    ended, status = os.wait()
    while ended != child:
        ended, status = os.wait()
    kill_remaining_children()
    return os.waitstatus_to_exitcode(status)
