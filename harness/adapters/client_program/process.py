"""Runs an external client program, and exchanges lines of text with it without ever blocking past a deadline.

Each client is assigned to a node, and must be on that node's side of a network partition. This needs no code here.
Partitions are enforced through a network namespace or a seccomp filter, and the program inherits either one from its
parent process.
"""

from __future__ import annotations

import os
import select
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from splitbrain.harness.adapters.client_program.protocol import ProtocolError
from splitbrain.harness.process import pdeathsig

READ_BYTES = 1 << 16
MAX_LINE_BYTES = 1 << 26
LOG_TAIL_BYTES = 4096
EXIT_WAIT_SECONDS = 0.05
# Remove these variables from the program's environment, because requests through an HTTP proxy would bypass the
# partitions.
PROXY_VARIABLES = frozenset({"http_proxy", "https_proxy", "all_proxy"})


class ProgramExitedError(Exception):
    """The program has exited, or has closed one of its pipes."""


class ProgramProcess:
    """A running external client program. The kernel kills the program if the thread that launched it exits."""

    def __init__(self, command: Sequence[str], folder: Path, log_path: Path) -> None:
        """Starts the program, whose standard error is appended to `log_path`.

        Raises `OSError` if no process can be created. If the command cannot be executed, the process exits instead.
        """
        log_path.parent.mkdir(exist_ok=True)
        with log_path.open("ab") as log:
            self._log_offset = log.tell()
            self._process = subprocess.Popen(
                [sys.executable, "-I", "-S", pdeathsig.__file__, str(os.getpid()), *command],
                cwd=folder,
                env={name: value for name, value in os.environ.items() if name.lower() not in PROXY_VARIABLES},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                bufsize=0,
                process_group=0,  # The command may be a script, whose children have to be killed with it.
            )
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._stdin, self._stdout = self._process.stdin, self._process.stdout
        os.set_blocking(self._stdin.fileno(), False)
        self._log_path = log_path
        self._unsent = b""
        self._received = bytearray()

    def send(self, line: bytes) -> None:
        """Queues a line for the program's standard input. The next call of `receive_line` actually writes it."""
        self._unsent += line

    def receive_line(self, deadline: float) -> bytes:
        """Returns the program's next line.

        Raises `TimeoutError` if no line arrives in time, `ProgramExitedError` if the program has exited, and
        `ProtocolError` if its output breaks the protocol.
        """
        has_line = b"\n" in self._received
        while not has_line:
            # Once the deadline has passed, do not send the request any more. But still read a response that has already
            # arrived.
            remaining_seconds = max(0.0, deadline - time.monotonic())
            poll = select.poll()
            poll.register(self._stdout, select.POLLIN)
            if self._unsent and remaining_seconds:
                poll.register(self._stdin, select.POLLOUT)
            ready_fds = dict(poll.poll(remaining_seconds * 1000))
            if self._stdout.fileno() in ready_fds:
                has_line = b"\n" in self._read_output()
            elif ready_fds:
                self._write_input()
            if not has_line and not remaining_seconds:
                raise TimeoutError
        line, _, self._received = self._received.partition(b"\n")
        return bytes(line)

    def _read_output(self) -> bytes:
        data = os.read(self._stdout.fileno(), READ_BYTES)
        if not data:
            raise ProgramExitedError
        self._received += data
        if len(self._received) > MAX_LINE_BYTES:
            raise ProtocolError(f"wrote more than {MAX_LINE_BYTES >> 20} MiB without a line break")
        return data

    def _write_input(self) -> None:
        try:
            self._unsent = self._unsent[os.write(self._stdin.fileno(), self._unsent) :]
        except BrokenPipeError as error:
            raise ProgramExitedError from error

    def describe_exit(self) -> str:
        """Describes the exit status and the last line on standard error, as in "exited with 1: no such table"."""
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(EXIT_WAIT_SECONDS)
        status = self._process.returncode
        if status is None:
            description = "closed its standard input or output"
        elif status < 0:
            description = f"was killed by signal {-status}"
        else:
            description = f"exited with {status}"
        with self._log_path.open("rb") as log:
            log.seek(max(self._log_offset, self._log_path.stat().st_size - LOG_TAIL_BYTES))
            last_lines = log.read().decode(errors="replace").strip().splitlines()[-1:]
        return ": ".join([description, *map(str.strip, last_lines)])

    def kill(self) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._stdin.close()
        self._stdout.close()
        try:
            self._process.wait(EXIT_WAIT_SECONDS)
        except subprocess.TimeoutExpired:  # A large process may take longer to exit.
            threading.Thread(target=self._process.wait, daemon=True).start()
