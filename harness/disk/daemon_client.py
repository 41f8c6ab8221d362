"""The disks of real nodes under control: the harness's end of the processes that answer their syncs (`daemon.py`)."""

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

from splitbrain.harness.disk.interface import SyncCounts, SyncFault, TrapSpec, TrapState
from splitbrain.harness.process import seccomp_launcher
from splitbrain.harness.process.orphans import temp_folder_prefix
from splitbrain.harness.process.rpc_client import DaemonProcess
from splitbrain.harness.process.seccomp import FILE_CHANGES, SYNCS, WRITES, filter_message
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.threads import map_in_threads

MODULE = "splitbrain.harness.disk.daemon"
CONTAINER_LAUNCHER_FOLDER = "/splitbrain/syncs"
PROGRAM, SOCKET = "seccomp_launcher.py", "socket"
START_SECONDS = 20.0  # for its process, on a busy machine
COPY_SECONDS = 60.0  # for all data of a node


class DiskDaemonClient:
    """See `Disks`. Each disk has a process of its own: no node waits while another one's data is copied."""

    def __init__(self, errors: IO[bytes], broken: Callable[[BaseException], None]) -> None:
        self._errors = open(errors.name, "ab", opener=lambda *_: os.dup(errors.fileno()))  # noqa: SIM115 - until `close`
        self._broken = broken
        self._keepers: dict[str, DaemonProcess] = {}
        self._folders: dict[Path, socket.socket] = {}  # what containers find, and where they knock
        self._reporting_writes: set[str] = set()
        self._first_traps: dict[str, TrapSpec] = {}  # of nodes that have never started, and so have no keeper yet

    def _attach(self, node: str, data: Path, channel: socket.socket) -> None:
        """A node is about to start, which will tell there where its syncs are reported."""
        if node not in self._keepers:
            self._keepers[node] = DaemonProcess(f"the keeper of the disk of {node}", MODULE, self._errors, self._broken)
        writes = WRITES if node in self._reporting_writes else {}
        with suppress(ConnectionError):  # its container was killed meanwhile
            channel.send(filter_message(SYNCS | FILE_CHANGES | writes))
        first_trap = self._first_traps.get(node)
        self._ask(node, "attach", str(data), first_trap, seconds=START_SECONDS, files=[channel.fileno()])
        self._first_traps.pop(node, None)

    def _ask(self, node: str, method: str, *arguments: Any, seconds: float = 0.0, files: Sequence[int] = ()) -> Any:
        return self._keepers[node].rpc.call_method(method, *arguments, seconds=seconds, files=files)

    @contextmanager
    def open_launcher_socket(self, node: str, data: Path) -> Iterator[socket.socket]:
        """What has to be the standard input of a node that is started now with the words of `reporting`."""
        ours, theirs = socket.socketpair()
        with ours, theirs:
            self._attach(node, data, ours)
            yield theirs

    def create_launcher_folder(self, node: str, data: Path) -> Path:
        """What a container must have as `INSIDE` for a node that is started there with the words of `reporting_inside`."""
        folder = Path(tempfile.mkdtemp(prefix=temp_folder_prefix()))
        folder.chmod(0o755)
        shutil.copy(seccomp_launcher.__file__, folder / PROGRAM)
        door = socket.socket(socket.AF_UNIX)
        door.bind(str(folder / SOCKET))
        door.listen()
        self._folders[folder] = door
        threading.Thread(target=self._open, args=(door, node, data), name=f"disk-of-{node}", daemon=True).start()
        return folder

    def _open(self, door: socket.socket, node: str, data: Path) -> None:
        """Each life of the node comes to the door once."""
        with suppress(OSError, HostError):  # closed
            while True:
                channel, _ = door.accept()
                with channel:
                    self._attach(node, data, channel)

    def close(self) -> None:
        """May be called twice."""
        map_in_threads(DaemonProcess.close, list(self._keepers.values()))
        for folder, door in self._folders.items():
            door.shutdown(socket.SHUT_RDWR)
            door.close()
            shutil.rmtree(folder, ignore_errors=True)
        self._folders.clear()
        self._errors.close()

    def add_sync_fault(self, node: str, manner: SyncFault) -> None:
        self._ask(node, "begin", manner)

    def remove_sync_fault(self, node: str, manner: SyncFault) -> None:
        self._ask(node, "end", manner)

    def sync_counts(self, node: str) -> SyncCounts:
        return msgspec.convert(self._ask(node, "syncs"), SyncCounts)

    def check_readable(self, node: str) -> None:
        self._ask(node, "check_readable", seconds=COPY_SECONDS)

    def start_tracking_syncs(self, node: str) -> None:
        self._ask(node, "keep", seconds=COPY_SECONDS)

    def prepare_power_cut(self, node: str) -> None:
        self._ask(node, "expect_cut", seconds=COPY_SECONDS)

    def cancel_power_cut(self, node: str) -> None:
        self._ask(node, "cancel_cut")

    def cut_power(self, node: str, seed: int, *, strict_names: bool = False) -> dict[str, Any]:
        lost: dict[str, Any] = self._ask(node, "cut", seed, strict_names, seconds=COPY_SECONDS)
        return lost

    def intercept_writes(self, node: str, *, enabled: bool) -> None:
        if enabled:
            self._reporting_writes.add(node)
        else:
            self._reporting_writes.discard(node)

    def arm_trap(self, node: str, trap: TrapSpec) -> None:
        if node in self._keepers:
            self._ask(node, "arm_trap", trap)
        else:
            self._first_traps[node] = trap

    def end_startup(self, node: str) -> None:
        self._ask(node, "end_startup")

    def trap_state(self, node: str) -> TrapState:
        if node in self._first_traps:
            return TrapState(None, ())
        return msgspec.convert(self._ask(node, "trap_state"), TrapState)

    def close_trap(self, node: str) -> str | None:
        if self._first_traps.pop(node, None):
            return None
        point: str | None = self._ask(node, "close_trap")
        return point

    def release_trap(self, node: str) -> None:
        self._ask(node, "release_trap")

    def fail_trap(self, node: str) -> None:
        self._ask(node, "fail_trap")

    def disarm_trap(self, node: str) -> None:
        self._ask(node, "disarm_trap")


def wrap_in_seccomp_launcher(command: Sequence[str]) -> tuple[str, ...]:
    """The command of a program whose syncs are to be reported."""
    return (sys.executable, "-I", "-S", seccomp_launcher.__file__, seccomp_launcher.STANDARD_INPUT, *command)


def wrap_in_container_launcher(command: Sequence[str]) -> tuple[str, ...]:
    """The same in a container."""
    return (
        "python3",
        "-I",
        "-S",
        f"{CONTAINER_LAUNCHER_FOLDER}/{PROGRAM}",
        f"{CONTAINER_LAUNCHER_FOLDER}/{SOCKET}",
        *command,
    )
