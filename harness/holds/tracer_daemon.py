"""The process that traces the nodes of one cluster, and holds their threads. Its client is `tracer.py`.

If this process dies, the kernel kills what it traces, so no node ever runs into a breakpoint alone.
"""

from __future__ import annotations

import importlib
import os
import socket
import time
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

import msgspec

from splitbrain.harness.holds.breakpoints import Breakpoints, ExecutableId
from splitbrain.harness.holds.pacer import Pacer
from splitbrain.harness.holds.tracee import Tracee, TraceState
from splitbrain.harness.process.event_loop import EventLoop
from splitbrain.harness.process.rpc_server import STATUS_REPLY_ID, ReapingRpcServer, RpcCall, RpcReply
from splitbrain.harness.stacks import patch_mailbox, ptrace
from splitbrain.harness.util.units import SECOND

TICK_SECONDS = 0.004
PROCESS_GONE = (ProcessLookupError, FileNotFoundError)


class TraceRequest(msgspec.Struct, frozen=True):
    """Asks for holds in a process. It travels in a file, because it can be too large for a message."""

    pid: int
    executable_id: ExecutableId
    tries: dict[int, int]  # each place's offset in the executable, and how often it has been held
    seed: int
    kills: bool


class TraceReport(msgspec.Struct):
    """What has happened in a process since the last report."""

    holds: list[tuple[int, int, int]] = []  # the place, and the start and duration in nanoseconds
    reached: set[int] = set()
    has_ended: bool = False


class Trace:
    """Carries out the pacer's decisions in one process."""

    def __init__(self, request: TraceRequest, breakpoints: Breakpoints, loop: EventLoop) -> None:
        self.tracee = Tracee(request.pid, breakpoints, self._begin_hold)
        self._request = request
        self._loop = loop
        self._report = TraceReport()
        self._pacer: Pacer | None = None
        self._hold: tuple[int, int] | None = None  # the place and the start
        loop.call_later(0, self._tick)

    @property
    def _is_active(self) -> bool:
        return bool(self.tracee.threads) and self.tracee.state is not TraceState.DETACHING

    def take_report(self, *, is_stalled: bool = False, turnaround_ms: float = 0.0) -> TraceReport:
        if self._pacer:
            self._pacer.is_stalled = is_stalled
            self._pacer.turnaround_ms = turnaround_ms
        report, self._report = self._report, TraceReport()
        report.has_ended = not self._is_active
        return report

    def stop(self) -> None:
        if self._is_active:
            self.tracee.detach()
            self._record_hold()

    def close(self) -> None:
        """Ends the trace of a process that has no traced thread left."""
        if not self._request.kills:  # The report of such a hold would ask for another kill.
            self._record_hold()
        self.tracee.breakpoints.close()

    def _tick(self) -> None:
        if not self._is_active:
            return
        request, breakpoints = self._request, self.tracee.breakpoints
        if self.tracee.state is TraceState.ATTACHING:
            try:
                self.tracee.attach_threads()
            except (*PROCESS_GONE, PermissionError):
                self.stop()
        elif self._pacer is None:
            breakpoints.arm(breakpoints.original_bytes)
            self._pacer = Pacer(request.tries, request.seed, time.monotonic_ns(), kills=request.kills)
        elif (queued_place := self._pacer.choose_place_to_arm(time.monotonic_ns())) is not None:
            breakpoints.arm([queued_place])
        self._loop.call_later(TICK_SECONDS, self._tick)

    def _begin_hold(self, place: int) -> bool:
        assert self._pacer
        self._report.reached.add(place)
        now_ns = time.monotonic_ns()
        duration_ns = self._pacer.begin_hold(place, now_ns)
        if duration_ns is None:
            return False
        self._hold = (place, now_ns)
        self._loop.call_later(duration_ns / SECOND, partial(self._end_hold, self._pacer, now_ns))
        return True

    def _end_hold(self, pacer: Pacer, started_ns: int) -> None:
        if not self._is_active:
            return
        if not self._request.kills:
            self.tracee.release()
            pacer.end_hold(started_ns, time.monotonic_ns())
        self._record_hold()

    def _record_hold(self) -> None:
        if self._hold:
            place, started_ns = self._hold
            self._report.holds.append((place, started_ns, time.monotonic_ns() - started_ns))
        self._hold = None


class TracerDaemon(ReapingRpcServer):
    """Passes the calls of the harness and the stops of threads to their traces."""

    def __init__(self, control_socket: socket.socket) -> None:
        super().__init__(control_socket)
        self._traces_by_id: dict[int, Trace] = {}  # until the harness stops them
        self._traces_by_pid: dict[int, Trace] = {}  # until their last thread is detached or dead
        self._original_bytes: dict[ExecutableId, dict[int, int]] = {}

    def handle_call(self, call: RpcCall, fds: list[int]) -> object:
        match call.method, call.arguments:
            case "start", []:
                request = msgspec.msgpack.decode(Path(f"/proc/self/fd/{fds[0]}").read_bytes(), type=TraceRequest)
                with suppress(*PROCESS_GONE):
                    return self._start_trace(call.call_id, request)
                return None
            case "poll", [trace_id, is_stalled, turnaround_ms]:
                return self._traces_by_id[trace_id].take_report(is_stalled=is_stalled, turnaround_ms=turnaround_ms)
            case "stop", [trace_id]:
                trace = self._traces_by_id.pop(trace_id)
                trace.stop()
                self._close_ended_traces()
                return trace.take_report()
            case "fork", [module, exit_reply_id]:
                # The fork server has imported this already, and the other users of this module need not.
                from splitbrain.harness.process.forked_child import run_module_main, start_forked_child

                pid = start_forked_child(partial(run_module_main, importlib.import_module(module)), fds)
                self.exit_reply_ids_by_pid[pid] = exit_reply_id
                return pid
            case "ping", []:
                return None
        raise ValueError(f"the tracer has no method {call.method}")

    def _start_trace(self, trace_id: int, request: TraceRequest) -> int | None:
        """Returns the trace's id, or None if the process is still traced or runs another program by now."""
        if request.pid in self._traces_by_pid:
            return None
        breakpoints = Breakpoints(request.pid)
        trace = self._traces_by_pid[request.pid] = Trace(request, breakpoints, self.loop)
        try:
            if breakpoints.executable_id != request.executable_id:
                return None
            breakpoints.add_places(request.tries)
            self._original_bytes.setdefault(request.executable_id, {}).update(breakpoints.original_bytes)
            trace.tracee.attach_threads()
            breakpoints.check_writable()
        except OSError:
            trace.stop()
            raise
        finally:
            self._close_ended_traces()
        self._traces_by_id[trace_id] = trace
        return trace_id

    def handle_wait_status(self, pid: int, wait_status: int) -> None:
        if os.WIFSTOPPED(wait_status):
            with suppress(*PROCESS_GONE):
                self._handle_stop(pid, wait_status)
        else:
            # Now that the tracer has seen this exit, the kernel reports it to the real parent.
            for trace in self._traces_by_pid.values():
                trace.tracee.forget_thread(pid)
            super().handle_wait_status(pid, wait_status)
        self._close_ended_traces()

    def _handle_stop(self, tid: int, wait_status: int) -> None:
        pid = next((pid for pid, trace in self._traces_by_pid.items() if tid in trace.tracee.threads), None)
        pid = pid or int(ptrace.read_status(tid)["Tgid"])
        if trace := self._traces_by_pid.get(pid):
            trace.tracee.handle_stop(tid, os.WSTOPSIG(wait_status), wait_status >> 16)
            return
        if tid == pid:  # A forked child has inherited the breakpoints, and has not run yet.
            with closing(Breakpoints(pid)) as inherited:
                inherited.write_bytes(self._original_bytes.get(inherited.executable_id, {}))
        ptrace.send_request(ptrace.DETACH, tid)

    def _close_ended_traces(self) -> None:
        for pid in [pid for pid, trace in self._traces_by_pid.items() if not trace.tracee.threads]:
            self._traces_by_pid.pop(pid).close()


def main() -> None:
    daemon = TracerDaemon(socket.socket(fileno=0))
    patch_mailbox.open_mailbox()
    daemon.send_reply(RpcReply(STATUS_REPLY_ID))
    daemon.serve_calls(daemon.handle_call)
