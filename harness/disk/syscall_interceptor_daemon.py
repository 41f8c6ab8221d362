"""The disk daemon: it intercepts fsync and the other file system calls of one node.

`harness/process/seccomp_launcher.py` starts the node under a seccomp filter, so each sync blocks until this daemon
responds. The daemon records the synced data before it responds, and it has a single thread. A power cut therefore never
loses data for which the node has seen a successful sync.
"""

from __future__ import annotations

import errno
import os
import socket
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import msgspec

from splitbrain.harness.disk.aio_completions import AioCompletions
from splitbrain.harness.disk.container_volumes import ContainerVolumes, MountTable
from splitbrain.harness.disk.crash_points import SYSCALL_SIGNATURES, CrashPointNamer
from splitbrain.harness.disk.disk_fault_interface import (
    FileActivity,
    PowerCutLosses,
    SyncCounts,
    SyncFault,
    TrapSpec,
    TrapState,
    WriteCounts,
)
from splitbrain.harness.disk.durable_directory_entries import inode_from_stat_result
from splitbrain.harness.disk.file_changes import FileChanges
from splitbrain.harness.disk.sync_syscalls import SyncEffect, SyncKind, find_data_synced_by_syscall
from splitbrain.harness.disk.synced_data import DurableState
from splitbrain.harness.disk.syscall_arguments import build_proc_fd_path
from splitbrain.harness.disk.syscall_trap import CrashTrap
from splitbrain.harness.disk.write_errors import WriteErrors
from splitbrain.harness.process.event_loop import EventLoop, Timer
from splitbrain.harness.process.fd_limit import raise_open_file_limit
from splitbrain.harness.process.rpc_server import STATUS_REPLY_ID, UCRED, RpcCall, RpcReply, RpcServer
from splitbrain.harness.process.seccomp import (
    AIO_COMPLETION_SYSCALLS,
    ALL_WRITE_SYSCALLS,
    RWF_DSYNC,
    RWF_SYNC,
    WRITE_SYSCALLS,
    MemoryAccess,
    SeccompListener,
    SystemCall,
)
from splitbrain.harness.process.yama import advise_on_refused_access

MAX_LAUNCHER_MESSAGE_BYTES = 4096
# These errors mean that the caller was killed, or that the kernel will reject the call.
HARMLESS_ERRNOS = frozenset({errno.ENOENT, errno.ESRCH, errno.ENOTDIR, errno.ELOOP, errno.ENAMETOOLONG})
FSYNC_SYSCALLS = frozenset({"fsync", "fdatasync"})
# These calls discard data. Naming all others too would slow the node down.
ACTIVITY_SYSCALLS = frozenset(name for name, call in SYSCALL_SIGNATURES.items() if call.kind in {"rename", "truncate"})
MAX_ACTIVITY_CALLS = 50
UNREADABLE_MEMORY = "the paths that a node creates, renames and unlinks cannot be read from its memory"


class InterceptedSync(NamedTuple):
    """An intercepted sync call that has not run yet, together with the data that it will make durable."""

    listener: SeccompListener
    call: SystemCall
    effects: list[SyncEffect]


class NodeDisk:
    """Handles the intercepted file system calls of one node, across all its restarts.

    The public methods carry out the harness's disk faults, and are documented in `disk_fault_interface.py`.
    """

    def __init__(self, loop: EventLoop, data_folder: Path) -> None:
        self.seccomp_error: str | None = None
        self._loop = loop
        self._data_folder = data_folder
        self._durable_state = DurableState(data_folder)
        self._changes = FileChanges(data_folder)
        self._are_writes_crash_points = False
        self._has_asked_for_io_uring = False
        self._memory_access = MemoryAccess()
        # The error message, if a sync could not be recorded. After such an error, `cut_power` refuses to run, because
        # it might discard data that the store has synced.
        self._tracking_error: str | None = None
        self._sync_faults: list[SyncFault] = []
        self._delayed_syncs: dict[Timer, InterceptedSync] = {}
        self._requested_count = 0
        self._failed_count = 0
        self._delayed_count = 0
        self._volumes: ContainerVolumes | None = None
        self._activity = FileActivity()
        self._namer = CrashPointNamer(data_folder)
        self._trap = CrashTrap(self._namer, self._handle_untrapped_call)
        self._aio = AioCompletions(loop)
        self._write_errors: WriteErrors | None = None

    def attach_launcher(
        self, launcher_socket: socket.socket, pending_trap: dict[str, Any] | None, mounts: MountTable | None
    ) -> None:
        """Starts to intercept the file system calls of a node that is being launched.

        The process that launches the node installs a seccomp filter. It then sends the filter's listener (a file
        descriptor) over `launcher_socket`. The node's calls arrive on that listener.

        `pending_trap` is a request to stop the node at a certain call, if one was made before this daemon started.
        `mounts` is None unless the node runs in a container.
        """
        self._volumes = None if mounts is None else ContainerVolumes(mounts)
        self._namer.set_volumes(self._volumes)
        self._aio.clear()
        if mounts is not None:  # The node may not name a file before its faults are chosen.
            pid, _, _ = UCRED.unpack(launcher_socket.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, UCRED.size))
            with suppress(OSError):
                os.close(self._memory_access.open_memory(pid))
        self._activity.earlier_calls, self._activity.calls = self._activity.earlier_calls | self._activity.calls, set()
        if pending_trap is not None:
            self.arm_trap(pending_trap)
        self._loop.set_reader(launcher_socket.fileno(), partial(self._receive_listener, launcher_socket))

    def plan_write_interception(self, are_crash_points: bool) -> bool:  # noqa: FBT001 - RPC calls have no keywords.
        """Returns whether the seccomp filter of a node that is about to start must intercept all writes."""
        self._are_writes_crash_points = are_crash_points
        with self._catch_tracking_errors():
            self._changes.record_created_files(self._durable_state)
            if self._changes.has_mixed_files:
                self._changes.are_writes_intercepted = True
                self._durable_state.end_unseen_writes()
        return are_crash_points or self._changes.are_writes_intercepted

    def _receive_listener(self, launcher_socket: socket.socket) -> None:
        """Receives the seccomp listener, or an error message, from the process that starts the node."""
        try:
            error_message, listener_fds, _, _ = socket.recv_fds(launcher_socket, MAX_LAUNCHER_MESSAGE_BYTES, 1)
        except ConnectionResetError:
            # The process that launches the node was killed before it replied, which reset the connection.
            error_message, listener_fds = b"", []
        self._loop.set_reader(launcher_socket.fileno(), None)
        launcher_socket.close()
        if listener_fds:
            listener = SeccompListener(listener_fds[0], self._memory_access)
            self._loop.set_reader(listener.fd, partial(self._handle_next_syscall, listener))
        else:
            # An empty reply is not an error. It means that the node was killed while it was starting.
            self.seccomp_error = error_message.decode() or None

    def _handle_next_syscall(self, listener: SeccompListener) -> None:
        try:
            call = listener.receive_call()
        except EOFError:
            self._close_listener(listener)
            return
        if call is None or self._try_fail_write(listener, call):
            return
        if self._is_only_for_write_errors(call):
            listener.continue_call(call)
            return
        with self._catch_tracking_errors():
            self._durable_state.end_sync_write(call.thread_id)
            self._changes.record_created_files(self._durable_state, call.thread_id)
        is_activity = call.name in ACTIVITY_SYSCALLS and len(self._activity.calls) < MAX_ACTIVITY_CALLS
        if is_activity and (point := self._namer.crash_point_of_call(listener, call)):
            self._activity.calls.add(point)
        if call.name == "io_uring_setup":
            self._has_asked_for_io_uring = True
            listener.fail_call(call, errno.ENOSYS)
        elif call.name in WRITE_SYSCALLS and not self._are_writes_crash_points:
            self._handle_untrapped_call(listener, call)
        else:
            self._trap.handle_syscall(listener, call)

    def _try_fail_write(self, listener: SeccompListener, call: SystemCall) -> bool:
        try:
            if call.name in AIO_COMPLETION_SYSCALLS:
                return self._aio.try_take_call(listener, call)
            return self._write_errors is not None and self._write_errors.try_fail_call(listener, call)
        except (OSError, OverflowError, struct.error):
            return False  # The caller has died, or the kernel will reject the call.

    def _is_only_for_write_errors(self, call: SystemCall) -> bool:
        """Other faults ignore such calls, and so act alike whether or not write errors are expected."""
        if call.name not in ALL_WRITE_SYSCALLS:
            return call.name in AIO_COMPLETION_SYSCALLS
        is_sync = call.name == "pwritev2" and call.arguments[5] & (RWF_DSYNC | RWF_SYNC)
        return not (is_sync or self._are_writes_crash_points or self._changes.are_writes_intercepted)

    def _record_short_write(self, listener: SeccompListener, call: SystemCall) -> None:
        """With O_DSYNC, the written part must survive a later power cut."""
        with self._catch_tracking_errors():
            self._durable_state.end_sync_write(call.thread_id)
            for effect in self._inspect_call(listener, call):
                self._record_effect(effect, call)

    def _close_listener(self, listener: SeccompListener) -> None:
        """Cleans up after a node has exited: forgets its delayed and blocked system calls, and closes its listener."""
        self._loop.set_reader(listener.fd, None)
        for timer, sync in list(self._delayed_syncs.items()):
            if sync.listener is listener:
                timer.cancel()
                del self._delayed_syncs[timer]
        self._trap.drop_calls_of_listener(listener)
        listener.close()

    def _handle_untrapped_call(self, listener: SeccompListener, call: SystemCall) -> None:
        """Handles a system call that has not hit a breakpoint. If it is a sync, a fault may still delay or fail it."""
        if self._try_fsync_fast_path(call):
            listener.continue_call(call)
            return
        sync = InterceptedSync(listener, call, self._inspect_call(listener, call))
        if not sync.effects:
            listener.continue_call(call)
            return
        self._requested_count += 1
        if error_number := next((fault.error for fault in self._sync_faults if fault.error), 0):
            self._failed_count += 1
            listener.fail_call(call, error_number)
        elif delay_seconds := sum(fault.delay_seconds for fault in self._sync_faults):
            self._delayed_count += 1
            self._delay_sync(sync, delay_seconds)
        else:
            self._record_and_continue_sync(sync)

    def _try_fsync_fast_path(self, call: SystemCall) -> bool:
        """Quickly handles an fsync of a file that is synced very often. Returns False if the shortcut does not apply.

        Normally a synced file is backed up, so that a simulated power cut can restore it. The shortcut only counts the
        sync and marks the backup as out of date. No synced data is lost, because the backup is refreshed later, at the
        latest just before the power cut discards anything.
        """
        if call.name not in FSYNC_SYSCALLS or self._sync_faults:
            return False
        try:
            status = os.stat(build_proc_fd_path(call, call.arguments[0]))  # noqa: PTH116 - pathlib would double the time.
        except OSError:
            return False
        if not self._durable_state.try_defer_sync(inode_from_stat_result(status)):
            return False
        self._requested_count += 1
        return True

    @contextmanager
    def _catch_tracking_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            if error.errno not in HARMLESS_ERRNOS:
                self._tracking_error = f"the synced data could not be recorded: {error}"

    def _inspect_call(self, listener: SeccompListener, call: SystemCall) -> list[SyncEffect]:
        """Records what a call changes, and returns what it syncs. In a container, only syncs in volumes count."""
        effects = []
        try:
            if call.name not in ALL_WRITE_SYSCALLS and call.name not in FSYNC_SYSCALLS:
                with self._catch_tracking_errors():
                    self._durable_state.record_deferred_names()
                self._changes.record_call(self._durable_state, listener, call)
            for effect in find_data_synced_by_syscall(listener, call):
                if self._volumes and effect.path and self._volumes.is_outside(effect.path):
                    with self._catch_tracking_errors():
                        self._durable_state.record_outside_sync(effect.path)
                else:
                    effects.append(effect)
        except (OverflowError, struct.error):
            pass  # The call has invalid arguments that the kernel will reject.
        except OSError as error:
            # EIO means that the call's pointer is invalid. Such a call fails and syncs nothing, so it is ignored.
            if error.errno not in {errno.EIO, *HARMLESS_ERRNOS}:
                self._tracking_error = f"it is not known what {call.name} has synced: {error}"
        return effects

    def _delay_sync(self, sync: InterceptedSync, delay_seconds: float) -> None:
        timer: Timer = self._loop.call_later(delay_seconds, lambda: self._resume_delayed_sync(timer))
        self._delayed_syncs[timer] = sync

    def _resume_delayed_sync(self, timer: Timer) -> None:
        timer.cancel()
        self._record_and_continue_sync(self._delayed_syncs.pop(timer))

    def _record_and_continue_sync(self, sync: InterceptedSync) -> None:
        """Records which data a sync makes durable, and then lets the sync continue.

        The order matters, because the node may acknowledge that data as soon as the call returns.
        """
        for effect in sync.effects:
            if sync.listener.is_call_pending(sync.call):
                with self._catch_tracking_errors():
                    self._record_effect(effect, sync.call)
        sync.listener.continue_call(sync.call)

    def _record_effect(self, effect: SyncEffect, call: SystemCall) -> None:
        match effect.kind:
            case SyncKind.ALL_FILES:
                self._durable_state.record_sync_of_all_files()
            case SyncKind.FSYNC | SyncKind.FDATASYNC:
                self._durable_state.record_sync(effect.path, is_data_only=effect.kind is SyncKind.FDATASYNC)
            case SyncKind.MSYNC:
                self._durable_state.record_msync(effect)
            case SyncKind.WRITE:
                self._durable_state.begin_sync_write(effect, None if call.name == "io_submit" else call.thread_id)

    def has_unseen_writes(self) -> bool:
        return self._changes.has_mixed_files and not self._changes.are_writes_intercepted

    def has_asked_for_io_uring(self) -> bool:
        return self._has_asked_for_io_uring

    def add_sync_fault(self, fault: dict[str, Any]) -> None:
        self._sync_faults.append(msgspec.convert(fault, SyncFault))

    def remove_sync_fault(self, fault: dict[str, Any]) -> None:
        self._sync_faults.remove(msgspec.convert(fault, SyncFault))
        for timer in list(self._delayed_syncs):
            self._resume_delayed_sync(timer)

    def sync_counts(self) -> SyncCounts:
        return SyncCounts(self._requested_count, self._failed_count, self._delayed_count, len(self._delayed_syncs))

    def begin_write_errors(self, error: int, delay_seconds: float) -> None:
        delay = partial(self._loop.call_later, delay_seconds)
        self._write_errors = WriteErrors(error, delay, self._namer, self._aio, self._record_short_write)

    def end_write_errors(self) -> None:
        if self._write_errors:
            self._write_errors.error = 0

    def forget_write_errors(self) -> None:
        self.end_write_errors()
        self._write_errors = None

    def write_counts(self) -> WriteCounts:
        return self._write_errors.counts if self._write_errors else WriteCounts()

    def take_activity(self) -> FileActivity:
        activity, self._activity = self._activity, FileActivity()
        return activity

    def explain_refused_access(self) -> str | None:
        return f"{UNREADABLE_MEMORY}; {advise_on_refused_access()}" if self._memory_access.was_refused else None

    def check_readable(self) -> None:
        if not self._memory_access.was_granted and (reason := self.explain_refused_access()):
            raise ValueError(reason)
        for path in (self._data_folder, *self._data_folder.rglob("*")):
            if not os.access(path, os.R_OK) and path.exists():
                raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(path))

    def start_tracking_syncs(self) -> None:
        self._durable_state.start_tracking()

    def prepare_power_cut(self) -> None:
        self._durable_state.prepare_power_cut()

    def cancel_power_cut(self) -> None:
        self._durable_state.cancel_power_cut()

    def cut_power(self, seed: int, strict_names: bool, zero_tails: bool, torn_bytes: int = 0) -> PowerCutLosses:  # noqa: FBT001 - RPC calls have no keywords.
        """Discards the unsynced data. All data that survives counts as synced from now on."""
        if self._tracking_error is not None:
            raise ValueError(self._tracking_error)
        if not self._durable_state.is_tracking:
            raise ValueError("it is not known what was synced")
        rng = Random(seed) if seed else None  # noqa: S311 - The random numbers are not used for security.
        self._changes.record_created_files(self._durable_state)
        losses = self._durable_state.cut_power(
            rng, strict_names=strict_names, zero_tails=zero_tails, torn_bytes=torn_bytes
        )
        self._durable_state = DurableState(self._data_folder)
        self._durable_state.start_tracking()
        self._activity.was_torn |= bool(losses.torn_paths)
        return losses

    def arm_trap(self, trap: dict[str, Any]) -> None:
        self._trap.arm(msgspec.convert(trap, TrapSpec))

    def end_startup(self) -> None:
        self._trap.end_startup()

    def trap_state(self) -> TrapState:
        return self._trap.current_state()

    def close_trap(self) -> str | None:
        return self._trap.prevent_firing()

    def release_trap(self) -> None:
        self._trap.release_blocked_calls()

    def fail_trap(self) -> None:
        self._trap.fail_blocked_call()

    def disarm_trap(self) -> None:
        self._trap.disarm()

    def remove_copies(self) -> None:
        self._durable_state.remove_copies()


class DiskDaemon(RpcServer):
    """The server side of `DiskDaemonClient`: handles the harness's requests to control one node's disk."""

    def __init__(self, control_socket: socket.socket) -> None:
        super().__init__(control_socket)
        self._disk: NodeDisk | None = None

    def serve_until_disconnected(self) -> None:
        """Serves calls until the harness closes the control socket, and then removes the copies of synced files."""
        self.send_reply(RpcReply(STATUS_REPLY_ID))
        self.serve_calls(self._handle_rpc_call)
        if self._disk:
            self._disk.remove_copies()

    def _handle_rpc_call(self, call: RpcCall, fds: list[int]) -> Any:
        if call.method == "attach_launcher":
            data_folder, pending_trap, mounts, are_writes_crash_points = call.arguments
            if self._disk is None:
                self._disk = NodeDisk(self.loop, Path(data_folder))
            self._disk.attach_launcher(socket.socket(fileno=os.dup(fds[0])), pending_trap, mounts)
            return self._disk.plan_write_interception(are_writes_crash_points)
        assert self._disk is not None, "the first call is always attach_launcher"
        if self._disk.seccomp_error is not None:
            raise ValueError(f"syncs cannot be intercepted (seccomp user notification): {self._disk.seccomp_error}")
        return getattr(self._disk, call.method)(*call.arguments)


def main() -> None:
    # The daemon keeps every file of the node open, which may exceed the default descriptor limit.
    raise_open_file_limit()
    DiskDaemon(socket.socket(fileno=os.dup(0))).serve_until_disconnected()
