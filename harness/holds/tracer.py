"""Holds threads in the Go processes of a cluster's nodes, through the daemon in `tracer_daemon.py`.

A session covers one node for the time of one fault. It starts a new trace whenever the node has a new process.
"""

from __future__ import annotations

import platform
import tempfile
import threading
import time
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import IO, Any

import msgspec

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.holds import tracer_daemon
from splitbrain.harness.holds.breakpoints import identify_executable
from splitbrain.harness.holds.go_process import GoProcessFinder
from splitbrain.harness.holds.places import Place, UnsupportedProgramError
from splitbrain.harness.holds.tracer_daemon import PROCESS_GONE, TraceReport, TraceRequest
from splitbrain.harness.process.code_patches import NO_PATCHES
from splitbrain.harness.process.rpc_client import DaemonProcess
from splitbrain.harness.process.rpc_server import format_os_error
from splitbrain.harness.process.yama import advise_on_refused_access
from splitbrain.harness.util.errors import HostError

STALLED_AFTER_SECONDS = 1.0
DAEMON_EXIT_SECONDS = 3.0
INVISIBLE_REASON = "the node's processes are not visible on this machine"


class HoldRequest(msgspec.Struct, frozen=True):
    """What a session holds. With `kills`, each process gets one hold, which lasts until the caller kills it."""

    kills: bool
    seed: int
    count_tries: Callable[[Place], int] = lambda _place: 0
    select_places: Callable[[Sequence[Place]], Iterable[Place]] = list


class Hold(msgspec.Struct, frozen=True):
    """A time during which the kernel kept one thread stopped at a place."""

    place: Place
    started_ns: int  # by `time.monotonic_ns`
    duration_ns: int


class HoldProgress(msgspec.Struct, frozen=True):
    """The holds that have ended, and the places that threads have reached, since the last poll."""

    holds: list[Hold] = []
    reached: list[Place] = []


class Tracer:
    """Starts the daemon when it is first needed. Methods may be called from any thread."""

    def __init__(self, log_path: Path, on_error: Callable[[BaseException], None]) -> None:
        """`on_error` is called if the daemon dies or hangs. What the nodes do from then on is not their fault."""
        self.processes = GoProcessFinder()
        self.last_success_at = time.monotonic()  # The cluster sets it whenever an operation succeeds.
        self._log_path = log_path
        self._on_error = on_error
        self._daemon: DaemonProcess | None = None
        self._has_set_breakpoints = False
        self._is_closed = False
        self._lock = threading.Lock()

    def list_places(self, pids: Collection[int]) -> list[Place]:
        """Returns the places of the node with these processes. A node that does not run Go has none."""
        try:
            return list(dict.fromkeys(self.processes.find_server(pids).places.values()))
        except UnsupportedProgramError:
            return []

    def unsupported_reason(self, pids: Collection[int]) -> str | None:
        """Returns why no thread can be held in the node with these processes, or None."""
        try:
            return self.untraceable_reason([self.processes.find_server(pids).pid]) if pids else INVISIBLE_REASON
        except UnsupportedProgramError as error:
            return error.reason

    def untraceable_reason(self, pids: Collection[int]) -> str | None:
        """Attaches to these processes for a moment, whatever their language. Returns why that fails, or None."""
        if platform.machine() != "x86_64":
            return "holds need an x86-64 processor"
        try:
            for pid in pids:
                with suppress(*PROCESS_GONE):
                    trace_id = self.start_trace(TraceRequest(pid, identify_executable(pid), {}, seed=0, kills=False))
                    if trace_id is not None:
                        self.call_daemon("stop", trace_id)
        except (PermissionError, HostError) as error:
            hint = "" if NO_PATCHES in str(error) else f"; {advise_on_refused_access()}"
            return f"the node cannot be traced: {format_os_error(error)}{hint}"
        return None if pids else INVISIBLE_REASON

    def start_holds(self, list_pids: Callable[[], Collection[int]], request: HoldRequest) -> HoldSession:
        """`list_pids` returns the processes of a node while it serves. Holds begin with the session's first poll."""
        return HoldSession(self, list_pids, request)

    def start_trace(self, request: TraceRequest) -> int | None:
        """Returns the trace's id, or None if the process is gone or still traced. Raises `HostError` if refused."""
        self._has_set_breakpoints |= bool(request.tries)
        with tempfile.TemporaryFile() as file:
            file.write(msgspec.msgpack.encode(request))
            file.flush()
            trace_id: int | None = self.call_daemon("start", fds=[file.fileno()])
        return trace_id

    def call_daemon(self, method: str, *arguments: object, fds: Sequence[int] = ()) -> Any:
        """Raises `HostError`. Only a refusal to start leaves the nodes in a known state; all else ends the run."""
        try:
            return self._ensure_daemon().rpc.call_method(method, *arguments, fds=fds)
        except HostError as error:
            if method == "start":
                self.call_daemon("ping")
            else:
                self._on_error(ClusterError(str(error)))
                self.close()  # Nodes cannot even exit while their tracer hangs.
            raise

    def claim_exit(self, node: str, *, is_trap: bool) -> bool:
        """Returns whether tracing may have ended a node. If so, that is reported as an error of the infrastructure."""
        if self._daemon is None:
            return False
        try:
            self.call_daemon("ping")
        except HostError:
            return True
        if is_trap and self._has_set_breakpoints:
            self._on_error(ClusterError(f"{node} has ended with SIGTRAP, perhaps at a breakpoint of the fault `hold`"))
            return True
        return False

    def fork_daemon(self, module: str, control_fd: int, error_log: IO[bytes]) -> tuple[int, Callable[[], int | None]]:
        """Acts as the fork server for a daemon that starts nodes, because Yama may let only ancestors trace."""
        exit_reply_id, exit_status = self._ensure_daemon().rpc.expect_reply()
        pid = self.call_daemon("fork", module, exit_reply_id, fds=[control_fd, error_log.fileno(), error_log.fileno()])

        def await_exit() -> int | None:
            with suppress(HostError, TimeoutError):
                return int(exit_status.result(DAEMON_EXIT_SECONDS))
            return None

        return pid, await_exit

    def _ensure_daemon(self) -> DaemonProcess:
        with self._lock:
            if self._is_closed:
                raise HostError("the tracer has been stopped")
            if self._daemon is None:
                with self._log_path.open("ab") as log:
                    self._daemon = DaemonProcess("the tracer", tracer_daemon.__name__, log, self._on_error)
            return self._daemon

    def close(self) -> None:
        """Stops the daemon, which kills the processes that it still traces."""
        with self._lock:
            self._is_closed = True
        if self._daemon:
            self._daemon.close()


class HoldSession:
    """Holds threads in one node. Its methods raise `HostError` if tracing fails."""

    def __init__(self, tracer: Tracer, list_pids: Callable[[], Collection[int]], request: HoldRequest) -> None:
        self._tracer = tracer
        self._list_pids = list_pids
        self._request = request
        self._rng = Random(request.seed)  # noqa: S311 - not used for security
        self._trace_id: int | None = None
        self._places: dict[int, Place] = {}

    def poll(self, turnaround_ms: float = 0.0) -> HoldProgress:
        """Returns the news, and attaches to the node's process if necessary. Call it many times per second."""
        if self._trace_id is None:
            # The node may be down, or dying. A failure of the daemon has gone to `on_error`.
            with suppress(UnsupportedProgramError, HostError):
                self._start_trace()
            return HoldProgress()
        is_stalled = time.monotonic() - self._tracer.last_success_at > STALLED_AFTER_SECONDS
        return self._read_report(self._tracer.call_daemon("poll", self._trace_id, is_stalled, turnaround_ms))

    def stop(self) -> HoldProgress:
        """Removes all breakpoints, releases a held thread, and returns the last news. May be called twice."""
        trace_id, self._trace_id = self._trace_id, None
        return HoldProgress() if trace_id is None else self._read_report(self._tracer.call_daemon("stop", trace_id))

    def _start_trace(self) -> None:
        process, request = self._tracer.processes.find_server(self._list_pids()), self._request
        self._places = process.places
        selected = set(request.select_places(list(process.places.values())))
        tries = {offset: request.count_tries(place) for offset, place in process.places.items() if place in selected}
        self._trace_id = self._tracer.start_trace(
            TraceRequest(process.pid, process.executable_id, tries, self._rng.getrandbits(32), request.kills)
        )

    def _read_report(self, reply: object) -> HoldProgress:
        report = msgspec.convert(reply, TraceReport)
        if report.has_ended:
            self.stop()
        reached = {self._places[offset] for offset in report.reached}
        return HoldProgress([Hold(self._places[offset], *times) for offset, *times in report.holds], sorted(reached))
