"""Tracks whether a real node is up, and starts, kills and pauses it, whether it is a process or a container.

`harness/clusters/` implements the runtimes in which nodes run, and `harness/faults/` decides when to act on a node.
"""

from __future__ import annotations

import math
import signal
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Protocol, TypeVar

import msgspec

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.containers.images import Image
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.nodes.crash_kinds import CRASH_SIGNALS, find_exit_signal
from splitbrain.harness.nodes.output import NodeOutput
from splitbrain.harness.stacks.stack_file import StackFile

Result = TypeVar("Result")

EXIT_TIMEOUT_SECONDS = 10.0
# The id of the clock that the kernel uses for file timestamps. It lags behind the exact time by up to one timer tick;
# see clock_gettime(2).
CLOCK_REALTIME_COARSE = 5
EVENTS_FILE = "events.jsonl"  # If a node reports Raft events on its standard output, that output is saved in this file.

# The next three constants name the ways in which a node can be started:
# 1. With the version of the store that is under test.
# 2. With a second version, to test an upgrade or a downgrade.
# 3. As a new member, which has an empty data folder and waits to be added to the cluster.
PRIMARY_BUILD = "as asked"
OTHER_BUILD = "as the other build"
JOINING_NODE = "to join"


class NodeProgram(msgspec.Struct, frozen=True):
    """The command line, environment, address and folder used to start a node."""

    name: str
    address: str
    command: tuple[str, ...]
    environment: Mapping[str, str]
    folder: Path  # The node's folder holds its logs and the subfolder `data`.
    output: str  # The name of the file in `folder` that receives the node's standard output.
    image: Image | None = None  # Only a node in a container has an image.
    run_as: str = ""  # The user that runs the node. If it is empty, the node runs as the user of the harness.
    role: str = ""
    stack_file: StackFile | None = None  # None if crash stacks are off
    sdk_output: Path | None = None  # for the Antithesis SDK, in a folder of its own


class NodeRuntime(Protocol):
    """Runs a node as a local process, in a container, or on an external cluster.

    Methods block until they are done, and pass on the errors of the kernel or the container engine.
    """

    @property
    def pid(self) -> int:
        """Returns the pid of the node's latest top-level process, as seen from this machine.

        Returns 0 if there is no such process, or if its pid cannot be seen from here.
        """
        ...

    @property
    def is_pid_visible(self) -> bool:
        """Returns whether the node's pid is valid on this machine.

        If it is not, faults must not use the pid. For example, the pid of a node on another machine could belong to an
        unrelated process here.
        """
        ...

    def set_program(self, program: NodeProgram) -> None:
        """Sets the program for the next start. The node must have exited."""
        ...

    def start(self) -> None:
        """Starts or restarts the node."""
        ...

    def send_signal(self, signal_number: signal.Signals) -> None:
        """Sends a signal to all processes of the node. Does nothing if they have exited."""
        ...

    def is_stopped(self) -> bool:
        """Returns whether the kernel or the container engine reports all processes of the node as stopped."""
        ...

    def process_ids(self) -> set[int]:
        """Returns the ids of the node's processes, including daemons. The result is empty if they are not visible."""
        ...

    def exit_status(self) -> int | None:
        """Returns the exit status without blocking, or None if the node still runs or was never started.

        A status of -N means death by signal N.
        """
        ...

    def await_exit(self, timeout_seconds: float) -> int | None:
        """Waits for the node to exit and returns its exit status, or None after the timeout."""
        ...


class ClusterNode:
    """Holds the state of one real node. Methods may be called from any thread, and a lock serializes their actions."""

    def __init__(
        self,
        name: str,
        address: str,
        folder: Path,
        runtime: NodeRuntime,
        before_start: Callable[[], None] = lambda: None,
        on_allowed_exit: Callable[[ClusterNode], None] = lambda _node: None,
        stack_file: StackFile | None = None,
    ) -> None:
        """Creates a node that is down. `before_start` is called before each start, and may raise `ClusterError`.

        `on_allowed_exit` is called once for each process that has crashed, and that a fault restarts.
        """
        self.name = name
        self.address = address
        self.folder = folder
        self.runtime = runtime
        self.stack_file = stack_file
        self.output = NodeOutput(folder)
        # True from the moment that the node is killed, terminated or found dead, until it is started again.
        self.is_down = True
        # A retired node has left the cluster, and stays down whoever tries to start it.
        self.is_retired = False
        self.program_variant = PRIMARY_BUILD
        self.start_count = 0
        # This is the `time.monotonic()` value at which the node last exited unexpectedly.
        self.unexpected_exit_at = -math.inf
        self.exited_at: float | None = None  # when the current process was found dead, if it has exited by itself
        self.serving_since = -math.inf
        self.answered_ns = 0  # when the current process last served a client, on the cluster's clock
        self.before_restart: Callable[[ClusterNode], None] = lambda _node: None
        # This is the `time.monotonic()` value at which `request_shutdown` last began to send SIGTERM.
        self.shutdown_requested_at = -math.inf
        # What the node's init process turns that SIGTERM into. A Compose service can have another stop signal.
        self.stop_signal_name = "SIGTERM"
        # `was_damaged` says whether a fault has ever damaged a file of this node.
        self.was_damaged = False
        # Each of these functions undoes damage to one of the node's files. They are called after the node has exited by
        # itself, because the damage may have caused the exit.
        self.file_repairs: list[Callable[[], object]] = []
        # `has_written_file` must distinguish files that the node wrote from files that the store's adapter wrote while
        # preparing a start. It does so by modification time. This list holds the (start, end) times of each such
        # preparation, in nanoseconds since the epoch.
        self._preparation_periods_ns: list[tuple[int, int]] = []
        self._before_start = before_start
        self._faults_allowing_exit: set[str] = set()
        self.exposed_to: set[str] = set()  # those of these faults that make the node's calls fail
        self._on_allowed_exit = on_allowed_exit
        self._is_exit_reported = False
        self._is_stopping = False
        self._taken_down_by: threading.Thread | None = None
        self._listening_pid = 0
        self._paused_pid = 0
        self._is_closing = False
        self._lock = threading.RLock()

    @property
    def pid(self) -> int:
        return self.runtime.pid

    @property
    def is_serving(self) -> bool:
        """Returns whether the node has finished starting (has accepted a connection), and is running or paused."""
        return not self.is_down and self.has_served

    @property
    def has_served(self) -> bool:
        """Returns whether the node's current or last process has ever accepted connections."""
        return self._listening_pid == self.pid

    @property
    def is_up(self) -> bool:
        """Returns whether the node is serving and is not paused."""
        return self.is_serving and self._paused_pid != self.pid

    @property
    def may_exit(self) -> bool:
        """Returns whether an active fault could make even a correct node exit, as an injected fsync error can."""
        return bool(self._faults_allowing_exit)

    def has_crashed(self) -> bool:
        """Returns whether the process has ended in a way that Splitbrain did not ask for."""
        status = self.runtime.exit_status()
        if self._is_stopping:  # Correct programs exit with all kinds of statuses after SIGTERM.
            return find_exit_signal(status) in CRASH_SIGNALS
        return status is not None and find_exit_signal(status) != signal.SIGKILL

    def _await_crash_stack(self) -> None:
        """Lets the init process of a crashed node finish the stack. A fault would otherwise hide that crash."""
        if not self.is_down and self.stack_file and self.stack_file.has_crash():
            self.runtime.send_signal(signal.SIGCONT)
            self.await_exit()

    def allow_exit(self, fault_id: str, *, exposes: bool = True) -> None:
        """Leaves restarts of the node to the fault, until it calls `forbid_exit`. The analysis judges the exits.

        With `exposes`, the fault makes calls of the node fail (`NodeOutput.mark_exposure`).
        """
        with self._lock:
            self._await_crash_stack()
            if not self.may_exit and self.runtime.exit_status() is not None:
                self.mark_down()
                self._is_exit_reported = True  # That process ended before the fault.
            self._faults_allowing_exit.add(fault_id)
            if exposes:
                self.exposed_to.add(fault_id)
                self.output.mark_exposure(fault_id)

    def withdraw_exposure(self, fault_id: str) -> None:
        """Records that no call has failed after all, so that the fault explains nothing. Precedes `forbid_exit`."""
        with self._lock:
            self.exposed_to.discard(fault_id)
            self.output.withdraw_exposure(fault_id)

    def forbid_exit(self, fault_id: str) -> None:
        with self._lock:
            self._report_allowed_exit()
            self._faults_allowing_exit.discard(fault_id)
            self.exposed_to.discard(fault_id)

    def _report_allowed_exit(self) -> None:
        """Reports as late as possible, because only then does the fault know whether it has made any call fail."""
        if self.may_exit and self.is_down and not self._is_exit_reported and self.has_crashed():
            self._is_exit_reported = True
            self._on_allowed_exit(self)

    def claim_unexpected_exit(self) -> bool:
        """Checks whether the node has exited, and marks it as down if so. Returns True if no fault explains the exit.

        The check for an exit and the check for an active fault happen under one lock. Otherwise the fault could end
        between the two (see `forbid_exit`), and the exit would wrongly count as unexpected.
        """
        with self._lock:
            if self.is_down or self.runtime.exit_status() is None:
                return False
            self.is_down, self.exited_at = True, time.monotonic()
            if self.may_exit:
                return False
            self.unexpected_exit_at = self.exited_at
            return True

    def start(self) -> None:
        """Starts or restarts the node, unless it is running. Raises `ClusterError` if the node cannot be started."""
        with self._lock:
            if self._is_closing:
                raise ClusterError(f"{self.name} is not started: the cluster is being closed")
            if self.is_down and not self.is_retired:
                self._report_allowed_exit()
                if self.start_count:
                    self.before_restart(self)
                preparation_start_ns = time.clock_gettime_ns(CLOCK_REALTIME_COARSE) if self.start_count else 0
                self._before_start()
                self._preparation_periods_ns.append((preparation_start_ns, time.time_ns()))
                self._listening_pid = 0
                self.output.mark_start(exposed_to=sorted(self.exposed_to))
                if self.stack_file:
                    self.stack_file.clear()
                self.runtime.start()
                self.start_count += 1
                self.exited_at = None
                self.answered_ns, self._taken_down_by = 0, None
                self.is_down = self._is_exit_reported = self._is_stopping = False

    def undo_kill(self) -> None:
        """Brings the node back if the calling thread has taken it down. A kill that has failed may have worked."""
        if self._taken_down_by is not threading.current_thread():
            return
        has_exited = self.await_exit() is not None
        with self._lock:
            if has_exited:
                self.start()
            elif self._taken_down_by is threading.current_thread():
                self.is_down, self._taken_down_by = False, None

    def restart_unless_replaced(self, pid: int) -> None:
        """Restarts the node after its process `pid` has exited.

        Does nothing if another thread, such as a fault, has started a new process in the meantime. Raises
        `ClusterError` if the start fails.
        """
        with self._lock:
            if self.is_down and self.pid == pid and not self._is_closing:
                self.repair_files()
                self.start()

    def repair_files(self) -> None:
        """Repairs the files that faults have corrupted, as far as possible. The node must be down."""
        while self.file_repairs:
            # If a corrupted file cannot be restored, leave it as it is. The analysis of the run already takes into
            # account that a fault has corrupted this node's files.
            with suppress(OSError):
                self.file_repairs.pop()()

    def has_written_file(self, path: Path) -> bool:
        """Returns whether the file was last modified by the node, rather than by the adapter's set-up code."""
        try:
            modified_ns = path.stat().st_mtime_ns
        except FileNotFoundError:
            return False
        return not any(start_ns <= modified_ns <= end_ns for start_ns, end_ns in self._preparation_periods_ns)

    def mark_listening(self, pid: int) -> None:
        """Records that process `pid` accepts connections, unless the node has been killed or restarted since."""
        with self._lock:
            if pid == self.pid and not self.is_down:
                self._listening_pid, self.serving_since = pid, time.monotonic()
                self.output.mark_serving()

    def mark_down(self) -> None:
        """Records that the node is being taken down on purpose, so that its exit is not reported as a crash."""
        with self._lock:
            self._await_crash_stack()
            if not self.is_down and not self.may_exit and not self._is_closing and self.has_crashed():
                self._is_exit_reported = True  # It has crashed just before, and nobody else will notice that now.
                self._on_allowed_exit(self)
            if not self.is_down:
                self.is_down, self._taken_down_by = True, threading.current_thread()

    @contextmanager
    def suspend_temporarily(self) -> Iterator[bool]:
        """Freezes the node with SIGSTOP during a `with` block. Yields whether the node had been accepting connections.

        A node that was already paused stays paused afterwards.
        """
        with self._lock:
            was_serving, was_up = self.is_serving, self.is_up
            if was_up:
                self.runtime.send_signal(signal.SIGSTOP)
            try:
                yield was_serving
            finally:
                if was_up:
                    self.runtime.send_signal(signal.SIGCONT)

    @contextmanager
    def kill_then_restart(self) -> Iterator[None]:
        """Kills the node before a `with` block and restarts it afterwards. No other thread can start it in between."""
        with self._lock:
            self.kill()
            self.await_exit()
            try:
                yield
            finally:
                self.start()

    def retire(self) -> None:
        """Kills the node, and keeps it down until `is_retired` is cleared."""
        with self._lock:
            self.is_retired = True
            self.kill()
            self.await_exit()

    def wipe_data(self) -> int:
        """Deletes all of the node's data files, and returns how many there were. The node must be down."""
        data_files = [path for path in (self.folder / "data").rglob("*") if not path.is_dir()]
        for path in data_files:
            path.unlink()
        self.file_repairs.clear()
        self.record_data_loss()
        return len(data_files)

    def record_data_loss(self) -> None:
        """Appends a `disk-replaced` event to the node's Raft event log, if the node has such a log.

        The event tells the later analysis that a fault, and not a bug, made the node lose data.
        """
        if (events_path := self.folder / EVENTS_FILE).exists():
            event = {"v": 1, "t": time.monotonic_ns(), "node": self.name, "kind": EventKind.DISK_REPLACED}
            with events_path.open("ab") as file:
                file.write(msgspec.json.encode(event) + b"\n")

    def call_while_down(self, function: Callable[[], Result]) -> Result | None:
        """Calls `function` and returns its result, while keeping other threads from restarting the node.

        The node must already have exited. If it has not, returns None without calling `function`.
        """
        with self._lock:
            if not self.is_down or self.runtime.exit_status() is None:
                return None
            return function()

    def kill(self) -> None:
        """Sends SIGKILL to the node, which also kills a paused node."""
        with self._lock:
            self.mark_down()
            self.runtime.send_signal(signal.SIGKILL)

    def kill_if_running(self) -> int:
        """Kills the node and returns the id of the killed process. Returns 0 if the node was not running."""
        with self._lock:
            if self.is_down or self.runtime.exit_status() is not None:
                return 0
            pid = self.pid
            self.kill()
            return pid

    def kill_unless_replaced(self, pid: int) -> None:
        """Kills the node if `pid` is still its current process. Does nothing if the node has been restarted since."""
        with self._lock:
            if pid == self.pid:
                self.kill()

    def request_shutdown(self) -> int:
        """Sends SIGTERM to a serving node, and returns the id of its process. Returns 0 if the node is not serving.

        A paused node is resumed, as systemd would do, because it could not handle the signal otherwise.
        """
        with self._lock:
            if not self.is_serving or self.runtime.exit_status() is not None:
                return 0
            self.mark_down()
            self._is_stopping = True
            self.shutdown_requested_at = time.monotonic()
            self.runtime.send_signal(signal.SIGTERM)
            self.runtime.send_signal(signal.SIGCONT)
            return self.pid

    def kill_leftover_processes(self, pid: int) -> None:
        """Kills the child processes that remain after the store's main process has exited.

        This sends SIGHUP to the node's supervisor process `pid`, which kills those processes and then exits.
        """
        with self._lock:
            if pid == self.pid and not self.is_down:
                self.runtime.send_signal(signal.SIGHUP)

    def terminate(self) -> None:
        """Asks the node to shut down with SIGTERM, and prevents any further start."""
        with self._lock:
            self._is_closing = True
            self.mark_down()
            self.runtime.send_signal(signal.SIGTERM)
            self.runtime.send_signal(signal.SIGCONT)

    def pause(self) -> bool:
        """Stops the node with SIGSTOP. Returns False, and does nothing, if the node is not serving."""
        with self._lock:
            if not self.is_serving:
                return False
            self._paused_pid = self.pid
            self.runtime.send_signal(signal.SIGSTOP)
            return True

    def resume(self) -> bool:
        """Resumes a paused node with SIGCONT. Returns False if the node was killed or restarted during the pause."""
        with self._lock:
            is_same_process = bool(self._paused_pid) and self._paused_pid == self.pid and not self.is_down
            self._paused_pid = 0
            if is_same_process:
                self.runtime.send_signal(signal.SIGCONT)
            return is_same_process

    def await_exit(self, timeout_seconds: float = EXIT_TIMEOUT_SECONDS) -> int | None:
        """Waits for the node to exit and returns its exit status, or None after the timeout."""
        return self.runtime.await_exit(timeout_seconds)
