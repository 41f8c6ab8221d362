"""Runs `loader.py` in a process of its own. The fork server has its imports already, for the client processes."""

from __future__ import annotations

import os
import selectors
import signal
from contextlib import ExitStack, suppress
from io import FileIO
from pathlib import Path
from typing import NamedTuple

import msgspec

from splitbrain.harness.adapters import loader
from splitbrain.harness.adapters.clients.framing import READ_BYTES
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.process.fork_server_client import FORK_SERVER
from splitbrain.harness.util.errors import HostError

STDERR_FD = 2


class LoaderExit(NamedTuple):
    status: int | None  # None if the fork server has died
    output: bytes
    errors: bytes


def run_loader(choice: loader.AdapterChoice, *, captures_errors: bool) -> LoaderExit:
    """The process gets the current environment and folder. Unless they are captured, its errors go to ours."""
    request = msgspec.msgpack.encode((msgspec.json.encode(choice), dict(os.environb), bytes(Path.cwd())))
    with ExitStack() as stack:
        (stdin, requests), (output, stdout), (errors, stderr) = (_open_pipe(stack) for _ in range(3))
        with stdin, stdout, stderr:
            streams = stdin.fileno(), stdout.fileno(), stderr.fileno() if captures_errors else STDERR_FD
            try:
                pid, await_exit = FORK_SERVER.fork_module(loader.__name__, streams)
            except HostError as error:
                raise ClusterError(f"the adapter {choice.file} cannot be loaded: {error}") from error
        try:
            with requests, suppress(BrokenPipeError):
                while request:
                    request = request[requests.write(request) :]
            contents = _read_until_closed([output, errors])
        except BaseException:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)  # It may not lead its group yet.
                os.killpg(pid, signal.SIGKILL)  # with all that `prepare` has started
            raise
        finally:
            status = await_exit()
    return LoaderExit(status, *contents)


def _open_pipe(stack: ExitStack) -> tuple[FileIO, FileIO]:
    read_fd, write_fd = os.pipe()
    return stack.enter_context(FileIO(read_fd)), stack.enter_context(FileIO(write_fd, "w"))


def _read_until_closed(pipes: list[FileIO]) -> list[bytes]:
    contents = {pipe.fileno(): b"" for pipe in pipes}
    with selectors.PollSelector() as selector:
        for fd in contents:
            selector.register(fd, selectors.EVENT_READ)
        while selector.get_map():
            for key, _ in selector.select():
                chunk = os.read(key.fd, READ_BYTES)
                contents[key.fd] += chunk
                if not chunk:
                    selector.unregister(key.fd)
    return list(contents.values())
