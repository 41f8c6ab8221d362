"""Starts and controls the daemons that intercept the nodes' file system calls with seccomp, one daemon per node."""

from __future__ import annotations

import os
import shutil
import socket
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Any

import msgspec

from splitbrain.harness.disk.container_volumes import MountTable, read_mount_table
from splitbrain.harness.disk.disk_fault_interface import (
    DiskObservations,
    FileActivity,
    PowerCutLosses,
    SyncCounts,
    SyncFault,
    TrapSpec,
    TrapState,
    WriteCounts,
)
from splitbrain.harness.process import seccomp_launcher
from splitbrain.harness.process.ledger import temp_folder_prefix
from splitbrain.harness.process.rpc_client import DaemonProcess
from splitbrain.harness.process.rpc_server import UCRED
from splitbrain.harness.process.seccomp import (
    AIO_COMPLETION_SYSCALLS,
    ALL_WRITE_SYSCALLS,
    FILE_CHANGE_SYSCALLS,
    SYNC_SYSCALLS,
    XATTR_SYSCALLS,
    serialize_seccomp_filter,
)
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.threads import map_in_threads

DISK_DAEMON_MODULE = "splitbrain.harness.disk.syscall_interceptor_daemon"
SOCKET_FILE_NAME = "socket"
DAEMON_START_TIMEOUT_SECONDS = 20.0
DATA_COPY_TIMEOUT_SECONDS = 60.0


class DiskDaemonClient:
    """Controls the nodes' disks through one daemon per node, which intercepts the node's file system calls.

    This class implements `Disks`. With separate daemons, no node waits while the data of another node is copied.
    """

    def __init__(self, error_log: IO[bytes], on_error: Callable[[BaseException], None]) -> None:
        """Creates a client whose daemons start on demand. `on_error` is called if a daemon exits unexpectedly."""
        # The log's file descriptor is duplicated, because the caller may close `error_log` before all disk daemons have
        # been started.
        self._error_log = open(error_log.name, "ab", opener=lambda *_: os.dup(error_log.fileno()))  # noqa: SIM115
        self._on_error = on_error
        self._daemons: dict[str, DaemonProcess] = {}
        self._servers_by_launcher_folder: dict[Path, socket.socket] = {}
        self._nodes_with_intercepted_writes: set[str] = set()
        self._expects_write_errors: Callable[[], bool] = lambda: False
        self._nodes_with_failable_writes: set[str] = set()
        # Breakpoints on system calls that were set before a node's first start. They are kept here until the daemon
        # that intercepts the node's calls is running.
        self._pending_traps: dict[str, TrapSpec] = {}
        # Maps a node to an error message, if the harness cannot inspect the processes in the node's container.
        self._inspection_errors: dict[str, str] = {}
        self._power_cuts: list[tuple[str, PowerCutLosses]] = []

    def _attach_launcher(
        self, node: str, data_folder: Path, launcher_socket: socket.socket, mounts: MountTable | None = None
    ) -> None:
        """Sets up the interception of a starting node's file system calls.

        `launcher_socket` leads to the process that launches the node. This method hands the socket to the daemon that
        will handle the intercepted calls, and then sends a seccomp filter over it.
        """
        if node not in self._daemons:
            name = f"the disk daemon of {node}"
            self._daemons[node] = DaemonProcess(name, DISK_DAEMON_MODULE, self._error_log, self._on_error)
        intercepts_writes = self._daemons[node].rpc.call_method(
            "attach_launcher",
            str(data_folder),
            self._pending_traps.get(node),
            mounts,
            node in self._nodes_with_intercepted_writes,
            extra_seconds=DAEMON_START_TIMEOUT_SECONDS,
            fds=[launcher_socket.fileno()],
        )
        self._pending_traps.pop(node, None)
        syscalls = SYNC_SYSCALLS | FILE_CHANGE_SYSCALLS | XATTR_SYSCALLS | {"io_uring_setup": None}
        if intercepts_writes:
            syscalls |= ALL_WRITE_SYSCALLS
        if self._expects_write_errors():
            syscalls |= ALL_WRITE_SYSCALLS | AIO_COMPLETION_SYSCALLS
            self._nodes_with_failable_writes.add(node)
        else:
            self._nodes_with_failable_writes.discard(node)
        # Sending fails if the node's container has just been killed. That is harmless, so the error is ignored.
        with suppress(ConnectionError):
            launcher_socket.send(serialize_seccomp_filter(syscalls))

    def _call_daemon(self, node: str, method: str, *arguments: Any, extra_seconds: float = 0.0) -> Any:
        return self._daemons[node].rpc.call_method(method, *arguments, extra_seconds=extra_seconds)

    @contextmanager
    def open_launcher_socket(self, node: str, data_folder: Path) -> Iterator[socket.socket]:
        """Yields a socket through which a starting node receives its seccomp filter.

        The socket must be the standard input of a command from `wrap_in_seccomp_launcher`.
        """
        daemon_end, launcher_end = socket.socketpair()
        with daemon_end, launcher_end:
            self._attach_launcher(node, data_folder, daemon_end)
            yield launcher_end

    def create_launcher_folder(self, node: str, data_folder: Path) -> Path:
        """Creates a folder with the Unix socket through which a node's container receives its seccomp filter."""
        # The container may run as any user, so its Unix socket must be open to all users. To keep other users of this
        # machine out, the socket's folder is placed inside a private folder.
        private_folder = Path(tempfile.mkdtemp(prefix=temp_folder_prefix()))
        folder = private_folder / "disk"
        folder.mkdir()
        folder.chmod(0o755)
        server = socket.socket(socket.AF_UNIX)
        server.bind(str(folder / SOCKET_FILE_NAME))
        (folder / SOCKET_FILE_NAME).chmod(0o666)
        server.listen()
        self._servers_by_launcher_folder[private_folder] = server
        threading.Thread(
            target=self._accept_launchers, args=(server, node, data_folder), name=f"disk-of-{node}", daemon=True
        ).start()
        return folder

    def _accept_launchers(self, server: socket.socket, node: str, data_folder: Path) -> None:
        """Sets up the interception of system calls at each start of the node's container, until `close` is called.

        The container connects to `server` when it starts, in order to receive its seccomp filter.
        """
        with suppress(OSError, HostError):
            while True:
                launcher_socket, _ = server.accept()
                with launcher_socket:
                    mounts = self._read_mounts_of_launcher(node, data_folder, launcher_socket)
                    self._attach_launcher(node, data_folder, launcher_socket, mounts)

    def _read_mounts_of_launcher(
        self, node: str, data_folder: Path, launcher_socket: socket.socket
    ) -> MountTable | None:
        """Returns the mounts of the container at the other end of the socket, or None if they cannot be read."""
        pid, uid, _ = UCRED.unpack(launcher_socket.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, UCRED.size))
        if not pid:
            self._inspection_errors[node] = (
                f"the processes of {node} are not visible from here: start Splitbrain's container with --pid host"
            )
            return None
        try:
            return read_mount_table(pid, data_folder)
        except PermissionError:
            self._inspection_errors[node] = (
                f"{node} runs as user {uid}, whose processes Splitbrain may not inspect: run Splitbrain as root"
            )
        except OSError:
            pass  # The container has just been killed, so it has no mounts to read.
        return None

    def close(self) -> None:
        """Stops all disk daemons, and removes the folders of their Unix sockets. It is safe to call this twice."""
        map_in_threads(DaemonProcess.close, list(self._daemons.values()))
        for folder, server in self._servers_by_launcher_folder.items():
            server.shutdown(socket.SHUT_RDWR)
            server.close()
            shutil.rmtree(folder, ignore_errors=True)
        self._servers_by_launcher_folder.clear()
        self._error_log.close()

    def collect_observations(self) -> DiskObservations:
        observations = DiskObservations(list(self._power_cuts))
        for node in sorted(self._daemons):
            with suppress(HostError):  # The failure of a daemon has been reported already.
                if self._call_daemon(node, "has_asked_for_io_uring"):
                    observations.io_uring_nodes.append(node)
                if reason := self._call_daemon(node, "explain_refused_access"):
                    observations.refused_access = reason
        return observations

    def has_unseen_writes(self, node: str) -> bool:
        return bool(self._call_daemon(node, "has_unseen_writes"))

    def add_sync_fault(self, node: str, fault: SyncFault) -> None:
        self._call_daemon(node, "add_sync_fault", fault)

    def remove_sync_fault(self, node: str, fault: SyncFault) -> None:
        self._call_daemon(node, "remove_sync_fault", fault)

    def sync_counts(self, node: str) -> SyncCounts:
        return msgspec.convert(self._call_daemon(node, "sync_counts"), SyncCounts)

    def expect_write_errors(self, is_expected: Callable[[], bool]) -> None:
        self._expects_write_errors = is_expected

    def can_fail_writes(self, node: str) -> bool:
        return node in self._nodes_with_failable_writes

    def begin_write_errors(self, node: str, error: int, delay_seconds: float) -> None:
        self._call_daemon(node, "begin_write_errors", error, delay_seconds)

    def end_write_errors(self, node: str) -> None:
        self._call_daemon(node, "end_write_errors")

    def forget_write_errors(self, node: str) -> None:
        self._call_daemon(node, "forget_write_errors")

    def write_counts(self, node: str) -> WriteCounts:
        return msgspec.convert(self._call_daemon(node, "write_counts"), WriteCounts)

    def take_activity(self, node: str) -> FileActivity:
        return msgspec.convert(self._call_daemon(node, "take_activity"), FileActivity)

    def check_readable(self, node: str) -> None:
        if node in self._inspection_errors:
            raise HostError(self._inspection_errors[node])
        self._call_daemon(node, "check_readable", extra_seconds=DATA_COPY_TIMEOUT_SECONDS)

    def start_tracking_syncs(self, node: str) -> None:
        self._call_daemon(node, "start_tracking_syncs", extra_seconds=DATA_COPY_TIMEOUT_SECONDS)

    def prepare_power_cut(self, node: str) -> None:
        self._call_daemon(node, "prepare_power_cut", extra_seconds=DATA_COPY_TIMEOUT_SECONDS)

    def cancel_power_cut(self, node: str) -> None:
        self._call_daemon(node, "cancel_power_cut")

    def cut_power(
        self, node: str, seed: int, *, strict_names: bool = False, zero_tails: bool = False, torn_bytes: int = 0
    ) -> dict[str, Any]:
        losses: dict[str, Any] = self._call_daemon(
            node, "cut_power", seed, strict_names, zero_tails, torn_bytes, extra_seconds=DATA_COPY_TIMEOUT_SECONDS
        )
        self._power_cuts.append((node, msgspec.convert(losses, PowerCutLosses)))
        return losses

    def intercept_writes(self, node: str, *, enabled: bool) -> None:
        if enabled:
            self._nodes_with_intercepted_writes.add(node)
        else:
            self._nodes_with_intercepted_writes.discard(node)

    def arm_trap(self, node: str, trap: TrapSpec) -> None:
        if node in self._daemons:
            self._call_daemon(node, "arm_trap", trap)
        else:
            self._pending_traps[node] = trap

    def end_startup(self, node: str) -> None:
        self._call_daemon(node, "end_startup")

    def trap_state(self, node: str) -> TrapState:
        if node in self._pending_traps:
            return TrapState(None, ())
        return msgspec.convert(self._call_daemon(node, "trap_state"), TrapState)

    def close_trap(self, node: str) -> str | None:
        if self._pending_traps.pop(node, None):
            return None
        fired_at: str | None = self._call_daemon(node, "close_trap")
        return fired_at

    def release_trap(self, node: str) -> None:
        self._call_daemon(node, "release_trap")

    def fail_trap(self, node: str) -> None:
        self._call_daemon(node, "fail_trap")

    def disarm_trap(self, node: str) -> None:
        self._call_daemon(node, "disarm_trap")


def wrap_in_seccomp_launcher(command: Sequence[str]) -> tuple[str, ...]:
    """Returns a command that runs `command` on this machine with its file system calls intercepted."""
    return (sys.executable, "-I", "-S", seccomp_launcher.__file__, seccomp_launcher.STANDARD_INPUT, *command)
