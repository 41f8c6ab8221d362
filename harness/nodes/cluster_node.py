"""The nodes of a run, whatever they run in: which of them is up, and what is done to it by kills and pauses.

Not here: how a process or a container is started (`harness/clusters/`), and when what is done to whom (`harness/faults/`).
"""

from __future__ import annotations

import math
import signal
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Protocol, TypeVar

import msgspec

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.containers.images import Image
from splitbrain.harness.nodes.node_output import NodeOutput

Result = TypeVar("Result")

EXIT_TIMEOUT_SECONDS = 10.0  # for the kernel to end a process that was killed
EVENTS_FILE = "events.jsonl"  # standard output of nodes that write protocol events


class NodeProgram(msgspec.Struct, frozen=True):
    """All that a node is started from."""

    name: str
    address: str
    command: tuple[str, ...]
    environment: Mapping[str, str]
    folder: Path  # data/, and what it writes
    output: str  # the file of its standard output
    image: Image | None = None  # what it runs in, if it is a container


PRIMARY_BUILD, OTHER_BUILD, JOINING_NODE = "as asked", "as the other build", "to join"
"""Which program a node can be started from: that of the run, its other build, or one with an empty folder that waits to be taken in."""


class NodeRuntime(Protocol):
    """What a node runs in. Methods block for as long as that takes, and raise what the kernel or the engine refuse with."""

    @property
    def pid(self) -> int:
        """Its first process, which runs or has run last, as this machine counts; 0: none yet, or out of its sight."""
        ...

    @property
    def is_pid_visible(self) -> bool:
        """Whether `pid` is proved to be its process, so that it may be changed or ended."""
        ...

    def set_program(self, program: NodeProgram) -> None:
        """It has ended, and is started from another program the next time."""
        ...

    def start(self) -> None:
        """Starts it, for the first time or again."""
        ...

    def send_signal(self, number: signal.Signals) -> None:
        """Sends a signal to all of its processes; does nothing once they have ended."""
        ...

    def is_stopped(self) -> bool:
        """Whether all of its processes are stopped, by the word of the kernel or the engine."""
        ...

    def process_ids(self) -> set[int]:
        """All that the store runs now, wherever it has moved to; none if they are out of this machine's sight."""
        ...

    def exit_status(self) -> int | None:
        """The status with which it exited (-9: killed by signal 9); None while it runs, or was never started. Never blocks."""
        ...

    def await_exit(self, seconds: float) -> int | None:
        """The same, once it has ended; None if it has not after so many seconds."""
        ...


class ClusterNode:
    """One node. Methods may be called from any thread; what one of them does is done before the next begins."""

    def __init__(
        self,
        name: str,
        address: str,
        folder: Path,
        runtime: NodeRuntime,
        before_start: Callable[[], None] = lambda: None,
    ) -> None:
        """`before` is called before each start. It may raise `ClusterError`."""
        self._before = before_start
        self.name, self.address, self.folder = name, address, folder
        self.runtime = runtime
        self.is_down = True  # on purpose, or known to have died: killed and not yet started again, or being closed
        self.program_variant = PRIMARY_BUILD  # the program of its last start
        self.start_count = 0
        self.unexpected_exit_at = -math.inf  # the latest one, by `time.monotonic`
        self.output = NodeOutput(folder)
        self._exit_allowed_by: set[str] = set()  # ids of faults
        self._log_excused_by: set[str] = set()  # those of them that also excuse errors in the log
        self._ready = 0  # the process that listens
        self._paused = 0  # the process that is stopped
        self._closing = False
        self._lock = threading.RLock()

    @property
    def pid(self) -> int:
        """See `Machine.pid`."""
        return self.runtime.pid

    @property
    def is_serving(self) -> bool:
        """Whether it runs and listens; it may be stopped."""
        return not self.is_down and self.has_served

    @property
    def has_served(self) -> bool:
        """Whether the process that runs, or has run last, has ever listened."""
        return self._ready == self.pid

    @property
    def is_up(self) -> bool:
        """Whether it serves and is not stopped."""
        return self.is_serving and self._paused != self.pid

    @property
    def may_exit(self) -> bool:
        """Whether a fault is active under which a correct node may exit, for example on a failed fsync."""
        return bool(self._exit_allowed_by)

    def allow_exit(self, fault_id: str, *, excuse_log: bool = True) -> None:
        """Excuses exits until `forbid_exit` is called for the same fault. Faults that overlap do not affect each other."""
        self._exit_allowed_by.add(fault_id)
        if excuse_log:
            self._log_excused_by.add(fault_id)
            self.output.excuse_errors(fault_id)

    def forbid_exit(self, fault_id: str) -> None:
        self._exit_allowed_by.discard(fault_id)
        self._log_excused_by.discard(fault_id)

    def claim_unexpected_exit(self) -> bool:
        """Marks the node as down if its process has exited, and returns whether no fault explains the exit.

        This is one atomic step: otherwise a fault could restart the node and withdraw its excuse in between.
        """
        with self._lock:
            if self.is_down or self.runtime.exit_status() is None:
                return False
            self.is_down = True
            if self.may_exit:
                return False
            self.unexpected_exit_at = time.monotonic()
            return True

    def start(self) -> None:
        """Starts it, for the first time or again; does nothing if it runs. Raises `ClusterError`."""
        with self._lock:
            if self._closing:
                raise ClusterError(f"{self.name} is not started: the cluster is being closed")
            if self.is_down:
                self._before()
                self._ready = 0
                self.output.mark_start(excused_by=tuple(self._log_excused_by))
                self.runtime.start()
                self.start_count += 1
                self.is_down = False

    def restart_unless_replaced(self, pid: int) -> None:
        """Starts it if that process was its last one: a fault may have done so already. Raises `ClusterError`."""
        with self._lock:
            if self.is_down and self.pid == pid and not self._closing:
                self.start()

    def mark_listening(self, pid: int) -> None:
        """A process of this node was seen to accept connections."""
        with self._lock:
            if pid == self.pid and not self.is_down:
                self._ready = pid
                self.output.mark_serving()

    def mark_down(self) -> None:
        """It is about to end, or was found to have ended."""
        with self._lock:
            self.is_down = True

    @contextmanager
    def suspend_temporarily(self) -> Iterator[bool]:
        """Keeps it from doing anything for a moment; says whether there is a process that serves. One that is paused stays so."""
        with self._lock:
            serving, up = self.is_serving, self.is_up
            if up:
                self.runtime.send_signal(signal.SIGSTOP)
            try:
                yield serving
            finally:
                if up:
                    self.runtime.send_signal(signal.SIGCONT)

    @contextmanager
    def kill_then_restart(self) -> Iterator[None]:
        """It ends, and starts again after this block; nobody else starts it meanwhile."""
        with self._lock:
            self.kill()
            self.await_exit()
            try:
                yield
            finally:
                self.start()

    def wipe_data(self) -> int:
        """Removes all that it had on its disk, between two lives; how many files that were. Its events say so from there on."""
        files = [path for path in (self.folder / "data").rglob("*") if not path.is_dir()]
        for path in files:
            path.unlink()
        if (events := self.folder / EVENTS_FILE).exists():
            line = {"v": 1, "t": time.monotonic_ns(), "node": self.name, "kind": "disk-replaced"}
            with events.open("ab") as file:
                file.write(msgspec.json.encode(line) + b"\n")
        return len(files)

    def call_while_down(self, act: Callable[[], Result]) -> Result | None:
        """What `act` returns, if nobody has started it again; nobody does so meanwhile."""
        with self._lock:
            return act() if self.is_down and self.runtime.exit_status() is not None else None

    def kill(self) -> None:
        """SIGKILL; a stopped process dies of it, too."""
        with self._lock:
            self.mark_down()
            self.runtime.send_signal(signal.SIGKILL)

    def kill_if_running(self) -> int:
        """SIGKILL to the process that runs; which one that was, 0 if none runs: only the living can be killed."""
        with self._lock:
            if self.is_down or self.runtime.exit_status() is not None:
                return 0
            pid = self.pid
            self.kill()
            return pid

    def kill_leftover_processes(self, pid: int) -> None:
        """Ends what the program of that process has left behind."""
        with self._lock:
            if pid == self.pid and not self.is_down:
                self.runtime.send_signal(signal.SIGHUP)

    def terminate(self) -> None:
        """Asks it to stop in order, for good."""
        with self._lock:
            self._closing = True
            self.mark_down()
            self.runtime.send_signal(signal.SIGTERM)
            self.runtime.send_signal(signal.SIGCONT)

    def pause(self) -> bool:
        """SIGSTOP; returns whether there was a node to stop that served its clients."""
        with self._lock:
            if not self.is_serving:
                return False
            self._paused = self.pid
            self.runtime.send_signal(signal.SIGSTOP)
            return True

    def resume(self) -> bool:
        """SIGCONT; returns whether the process that was stopped is still the one that runs."""
        with self._lock:
            same = bool(self._paused) and self._paused == self.pid and not self.is_down
            self._paused = 0
            if same:
                self.runtime.send_signal(signal.SIGCONT)
            return same

    def await_exit(self, seconds: float = EXIT_TIMEOUT_SECONDS) -> int | None:
        """See `Machine.await_exit`."""
        return self.runtime.await_exit(seconds)
