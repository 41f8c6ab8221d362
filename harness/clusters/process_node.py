"""Nodes as processes of this machine: how they are started, and what is known of them.

Not here: which node is up (`harness/nodes/cluster_node.py`), and what they write (`log_tailer.py`).
"""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from pathlib import Path
from typing import IO

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.disk.daemon_client import DiskDaemonClient, wrap_in_seccomp_launcher
from splitbrain.harness.net.interface import ProcessHandle, ProcessStarter
from splitbrain.harness.nodes.cluster_node import NodeProgram
from splitbrain.harness.nodes.node_output import STDERR
from splitbrain.harness.process import init, pdeathsig, tree
from splitbrain.harness.process.orphans import ProcessLedger
from splitbrain.harness.util.errors import HostError

AGAIN_SECONDS = 0.002
PARENT_DEATH = Path(pdeathsig.__file__)


class LocalMachine:
    """A program that runs on this machine. See `Machine`."""

    is_pid_visible = True

    def __init__(
        self,
        program: NodeProgram,
        starter: ProcessStarter,
        ledger: ProcessLedger,
        disks: DiskDaemonClient | None = None,
    ) -> None:
        """`disks`: who is to hear of its syncs."""
        self._program, self._starter, self._ledger, self._disks = program, starter, ledger, disks
        self._process: ProcessHandle | None = None
        self._killed: set[int] = set()  # all of the node, when it was last killed

    @property
    def pid(self) -> int:
        return self._process.pid if self._process else 0

    def set_program(self, program: NodeProgram) -> None:
        self._program = program

    def start(self) -> None:
        """Raises `ClusterError` if it cannot be started."""
        program = self._program
        data = (program.folder / "data").resolve()
        name, places = program.command[0], program.environment.get("PATH")
        if not shutil.which(name, path=places) and not (data / name).exists():
            raise ClusterError(f"{program.name} could not be started: {name}: No such file or directory")
        command = wrap_in_seccomp_launcher(program.command) if self._disks else program.command
        try:
            data.mkdir(parents=True, exist_ok=True)
            terminate_last_line(program.folder / program.output)
            with (
                (program.folder / program.output).open("ab") as output,
                (program.folder / STDERR).open("ab") as errors,
                self._input(data) as source,
            ):
                self._process = self._starter.start(
                    program.address,
                    (sys.executable, "-I", "-S", init.__file__, *command),
                    program.environment,
                    data,
                    (source.fileno(), output.fileno(), errors.fileno()),
                )
        except (OSError, HostError) as error:
            raise ClusterError(f"{program.name} could not be started: {error}") from error
        self._killed = set()  # the kernel may reuse these ids
        self._ledger.record_process(self.pid, program.name)

    def _input(self, data: Path) -> AbstractContextManager[IO[bytes] | socket.socket]:
        return self._disks.open_launcher_socket(self._program.name, data) if self._disks else open(os.devnull, "rb")

    def send_signal(self, number: signal.Signals) -> None:
        if self._process and self._process.poll() is None:
            reached = tree.signal_tree(self.pid, number)
            self._killed = reached if number == signal.SIGKILL else self._killed

    def is_stopped(self) -> bool:
        return tree.is_tree_stopped(self.pid)

    def process_ids(self) -> set[int]:
        return tree.descendant_pids(self.pid) if self.pid and self.exit_status() is None else set()

    def exit_status(self) -> int | None:
        return self._process.poll() if self._process else None

    def await_exit(self, seconds: float) -> int | None:
        end = time.monotonic() + seconds
        code = self._process.wait(seconds) if self._process else None
        while not tree.have_all_exited(self._killed) and time.monotonic() < end:
            time.sleep(AGAIN_SECONDS)
        return code


def terminate_last_line(path: Path) -> None:
    """Ends the line that a kill may have torn, so that the next process's first event is not glued to it."""
    with path.open("a+b") as file:
        if file.tell():
            file.seek(-1, os.SEEK_END)
            if file.read(1) != b"\n":
                file.write(b"\n")


class ChildProcess:
    """A process that this one has started, at this machine's own addresses. See `Process`."""

    def __init__(self, popen: subprocess.Popen[bytes]) -> None:
        self._popen = popen
        self.pid = popen.pid

    def poll(self) -> int | None:
        return self._popen.poll()

    def wait(self, seconds: float) -> int | None:
        try:
            return self._popen.wait(seconds)
        except subprocess.TimeoutExpired:
            return None


class ChildProcessStarter:
    """Starts processes at this machine's own addresses, which the kernel kills when this one dies. See `Starter`."""

    def __init__(self) -> None:
        # The kernel takes the thread that started a process for its parent: this one outlives them all.
        self._starter = ThreadPoolExecutor(1, thread_name_prefix="starter")

    def start(
        self,
        address: str,
        command: Sequence[str],
        environment: Mapping[str, str],
        folder: Path,
        streams: tuple[int, int, int],
    ) -> ChildProcess:
        """See `Starter`. Raises `OSError`."""
        source, output, errors = streams

        def spawn() -> subprocess.Popen[bytes]:
            return subprocess.Popen(
                [sys.executable, "-I", "-S", str(PARENT_DEATH), str(os.getpid()), *command],
                env=dict(environment),
                stdin=source,
                stdout=output,
                stderr=errors,
                cwd=folder,
                start_new_session=True,  # Ctrl-C at a terminal is for the harness alone
            )

        return ChildProcess(self._starter.submit(spawn).result())

    def close(self) -> None:
        """Ends the thread; may be called twice. Processes that still run are killed by the kernel."""
        self._starter.shutdown()
