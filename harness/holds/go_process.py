"""Finds the Go server among the processes of a node, which may include shells, supervisors and health checks."""

from __future__ import annotations

import stat
import threading
from collections.abc import Collection, Iterator
from contextlib import suppress
from itertools import chain
from pathlib import Path

import msgspec

from splitbrain.harness.holds.breakpoints import ExecutableId, identify_executable
from splitbrain.harness.holds.place_cache import list_places
from splitbrain.harness.holds.places import Place, UnsupportedProgramError


class GoProcess(msgspec.Struct, frozen=True):
    """A process whose executable has places."""

    pid: int
    executable_id: ExecutableId
    places: dict[int, Place]  # by their offset in the executable


class GoProcessFinder:
    """Reads each executable once. Methods may be called from any thread."""

    def __init__(self) -> None:
        self._places_or_reasons: dict[ExecutableId, dict[int, Place] | str] = {}
        self._lock = threading.Lock()

    def find_server(self, pids: Collection[int]) -> GoProcess:
        """Returns the process with the most sockets, or else the program that it wraps.

        Raises `UnsupportedProgramError` if neither has places. No other process will do: holds in an exporter would
        test nothing of the store.
        """
        socket_counts = {pid: _count_sockets(pid) for pid in pids}
        most_sockets = max(socket_counts.values(), default=0)
        newest_first = sorted(pids, reverse=True)
        servers = [pid for pid in newest_first if socket_counts[pid] == most_sockets]
        wrapped = (pid for server in servers for pid in _select_wrapped(server, newest_first))
        reasons = []
        for pid in chain(servers, wrapped):
            try:
                return self._inspect(pid)
            except (FileNotFoundError, ProcessLookupError):
                continue
            except OSError as error:
                reasons.append(f"the node's program cannot be read: {error.strerror}")
            except UnsupportedProgramError as error:
                reasons.append(error.reason)
        raise UnsupportedProgramError(reasons[0] if reasons else "the node is not running")

    def _inspect(self, pid: int) -> GoProcess:
        executable, executable_id = Path(f"/proc/{pid}/exe"), identify_executable(pid)
        with self._lock:
            found = self._places_or_reasons.get(executable_id)
            if found is None:
                try:
                    found = list_places(executable)
                except UnsupportedProgramError as error:
                    found = type(error.reason)(f"the node runs {executable.readlink().name}, and {error}")
                if identify_executable(pid) != executable_id:  # After an exec, these may be another program's places.
                    raise ProcessLookupError
                self._places_or_reasons[executable_id] = found
        if isinstance(found, str):
            raise UnsupportedProgramError(found)
        return GoProcess(pid, executable_id, found)


def _count_sockets(pid: int) -> int:
    return sum(target.startswith("socket:") for target, _ in _iter_open_files(pid))


def _select_wrapped(wrapper: int, pids: Collection[int]) -> Iterator[int]:
    """Yields the processes whose standard input the wrapper writes, and whose standard output it reads."""
    pipe_ends = {(target, writes) for target, writes in _iter_open_files(wrapper) if target.startswith("pipe:")}
    for pid in pids:
        with suppress(OSError):
            stdin, stdout = (Path(f"/proc/{pid}/fd/{fd}").readlink().name for fd in (0, 1))
            if {(stdin, True), (stdout, False)} <= pipe_ends:
                yield pid


def _iter_open_files(pid: int) -> Iterator[tuple[str, bool]]:
    """Yields each file's name, and whether it is open for writing."""
    with suppress(OSError):
        for link in Path(f"/proc/{pid}/fd").iterdir():
            with suppress(OSError):
                yield link.readlink().name, bool(link.lstat().st_mode & stat.S_IWUSR)
