"""Runs nodes, and the harness's other child programs, as processes on this host.

`ClusterNode` in `harness/nodes/` tracks whether a node is up, and `log_tailer.py` reads the node's output.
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
from splitbrain.harness.clusters.temporary_folders import find_entries
from splitbrain.harness.containers.container_launch import SDK_OUTPUT_VARIABLE
from splitbrain.harness.disk.syscall_interceptor_client import DiskDaemonClient, wrap_in_seccomp_launcher
from splitbrain.harness.net.network_fault_interface import ProcessHandle, ProcessStarter
from splitbrain.harness.nodes.cluster_node import NodeProgram
from splitbrain.harness.nodes.command_file import write_command
from splitbrain.harness.nodes.output import STDERR
from splitbrain.harness.process import node_init_process, pdeathsig, tree
from splitbrain.harness.process.ledger import ProcessLedger
from splitbrain.harness.util.errors import HostError

EXIT_POLL_SECONDS = 0.002


class ProcessNodeRuntime:
    """Implements `NodeRuntime` with a process tree on this host."""

    is_pid_visible = True

    def __init__(
        self,
        program: NodeProgram,
        starter: ProcessStarter,
        ledger: ProcessLedger,
        disks: DiskDaemonClient | None = None,
    ) -> None:
        """Prepares the node without starting it. `disks` is the optional daemon that intercepts the node's fsyncs."""
        self._program = program
        self._starter = starter
        self._ledger = ledger
        self._disks = disks
        self._process: ProcessHandle | None = None
        # The node's processes that have been sent SIGKILL. The node counts as exited only when all of them are gone.
        self._killed_pids: set[int] = set()

    @property
    def pid(self) -> int:
        return self._process.pid if self._process else 0

    def set_program(self, program: NodeProgram) -> None:
        self._program = program

    def start(self) -> None:
        """Starts the node's program under an init process. Raises `ClusterError` if that fails."""
        program = self._program
        data_folder = (program.folder / "data").resolve()
        executable = program.command[0]
        is_on_path = shutil.which(executable, path=program.environment.get("PATH")) is not None
        # The adapter may have written it into the run's own /tmp.
        is_out_of_sight = not all(map(Path.exists, find_entries([data_folder / executable])))
        if not (is_on_path or is_out_of_sight or (data_folder / executable).exists()):
            raise ClusterError(f"{program.name} could not be started: {executable}: No such file or directory")
        command = wrap_in_seccomp_launcher(program.command) if self._disks else program.command
        if program.stack_file:
            command = (node_init_process.STACK_FILE_OPTION, str(program.stack_file.path), *command)
        environment = dict(program.environment)
        if program.sdk_output:
            environment[SDK_OUTPUT_VARIABLE] = str(program.sdk_output)
        try:
            data_folder.mkdir(parents=True, exist_ok=True)
            write_command(program.folder, program.command)
            append_newline_if_missing(program.folder / program.output)
            with (
                (program.folder / program.output).open("ab") as stdout,
                (program.folder / STDERR).open("ab") as stderr,
                self._open_stdin(data_folder) as stdin,
            ):
                self._process = self._starter.start(
                    program.address,
                    (sys.executable, "-I", "-S", node_init_process.__file__, *command),
                    environment,
                    data_folder,
                    (stdin.fileno(), stdout.fileno(), stderr.fileno()),
                )
        except (OSError, HostError) as error:
            raise ClusterError(f"{program.name} could not be started: {error}") from error
        # Forget the pids that were killed before this restart, because the kernel may reuse them for other processes.
        self._killed_pids = set()
        self._ledger.record_process(self.pid, program.name)

    def _open_stdin(self, data_folder: Path) -> AbstractContextManager[IO[bytes] | socket.socket]:
        """Opens the standard input for a node: a socket to the daemon that intercepts its fsyncs, or else /dev/null.

        `seccomp_launcher.py`, which starts the node's program, uses that socket to set up the interception.
        """
        if self._disks:
            return self._disks.open_launcher_socket(self._program.name, data_folder)
        return open(os.devnull, "rb")

    def send_signal(self, number: signal.Signals) -> None:
        if self._process and self._process.poll() is None:
            signalled_pids = tree.signal_process_tree(self.pid, number)
            if number == signal.SIGKILL:
                self._killed_pids = signalled_pids

    def is_stopped(self) -> bool:
        return tree.is_process_tree_stopped(self.pid)

    def process_ids(self) -> set[int]:
        if not self.pid or self.exit_status() is not None:
            return set()
        return tree.descendant_pids(self.pid)

    def exit_status(self) -> int | None:
        return self._process.poll() if self._process else None

    def await_exit(self, seconds: float) -> int | None:
        deadline = time.monotonic() + seconds
        exit_status = self._process.wait(seconds) if self._process else None
        while not tree.have_all_exited(self._killed_pids) and time.monotonic() < deadline:
            time.sleep(EXIT_POLL_SECONDS)
        return exit_status


def append_newline_if_missing(path: Path) -> None:
    """Ends the file's last line if a kill has cut it short, so that the next event starts on a new line."""
    with path.open("a+b") as file:
        if file.tell():
            file.seek(-1, os.SEEK_END)
            if file.read(1) != b"\n":
                file.write(b"\n")


class ChildProcess:
    """Implements `ProcessHandle` for a direct child of this process."""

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
    """Starts plain child processes, which use the host's network and are killed when this process exits."""

    def __init__(self) -> None:
        # With PR_SET_PDEATHSIG, a child is killed when its parent *thread* ends, even if the parent process lives on.
        # One long-lived thread starts all child processes, so that none of them is killed too early.
        self._spawn_thread = ThreadPoolExecutor(1, thread_name_prefix="starter")
        self._children: list[subprocess.Popen[bytes]] = []

    def start(
        self,
        address: str,
        command: Sequence[str],
        environment: Mapping[str, str],
        folder: Path,
        streams: tuple[int, int, int],
    ) -> ChildProcess:
        """Starts a child process. It uses the host's own network, so `address` is ignored.

        Raises `OSError` if no process can be created. If the command cannot be executed, the process exits instead.
        """
        stdin, stdout, stderr = streams

        def spawn_child() -> subprocess.Popen[bytes]:
            child = subprocess.Popen(
                [sys.executable, "-I", "-S", pdeathsig.__file__, str(os.getpid()), *command],
                env=dict(environment),
                stdin=stdin,
                stdout=stdout,
                stderr=stderr,
                cwd=folder,
                # In its own session the child does not receive Ctrl-C from the terminal. Only the harness handles that.
                start_new_session=True,
            )
            self._children.append(child)
            return child

        return ChildProcess(self._spawn_thread.submit(spawn_child).result())

    def close(self) -> None:
        """Kills all remaining child processes, and waits for them so that no zombies remain. May be called twice."""
        self._spawn_thread.shutdown()
        for child in self._children:
            child.kill()
        while self._children:
            self._children.pop().wait()
