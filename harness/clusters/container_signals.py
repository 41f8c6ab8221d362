"""Signals the main process of a container directly from the host, through a pidfd."""

from __future__ import annotations

import os
import signal
from pathlib import Path

from splitbrain.harness.process.pidfd import open_pidfd, signal_pidfd
from splitbrain.harness.util.errors import HostError


class ContainerProcess:
    """Holds a pidfd for a container's main process. Unlike a pid, a pidfd is never reused for another process.

    The constructor checks the process's cgroup, to make sure that the process really belongs to the container. If
    Docker runs in another PID namespace, the pid that it reports may belong to an unrelated process here.
    """

    def __init__(self, pid: int, container_id: str) -> None:
        """Opens a pidfd for the process.

        Raises `HostError` if the process has exited, is not visible in this PID namespace, or is not in the container.
        """
        try:
            self._pidfd = open_pidfd(pid)
        except OSError as error:
            raise HostError(f"process {pid} cannot be reached from here: {error}") from error
        self.pid = pid
        if not _is_in_container(pid, container_id):
            self.close()
            raise HostError(f"process {pid} of this machine is not known to belong to container {container_id[:12]}")

    def send_signal(self, number: signal.Signals) -> None:
        """Sends a signal unless the process has exited. Raises `HostError` if the kernel refuses."""
        try:
            signal_pidfd(self._pidfd, number)
        except ProcessLookupError:
            return
        except OSError as error:
            raise HostError(f"{number.name} to process {self.pid}: {error.strerror}") from error

    def close(self) -> None:
        """Closes the pidfd. It is safe to call this method twice."""
        if self._pidfd >= 0:
            os.close(self._pidfd)
            self._pidfd = -1


def _is_in_container(pid: int, container_id: str) -> bool:
    """Returns whether a process belongs to the container.

    Docker and Podman put the container's id in the name of the process's cgroup.
    """
    try:
        cgroups = Path(f"/proc/{pid}/cgroup").read_text(encoding="utf-8", errors="replace")
    except OSError:
        return False
    return bool(container_id) and container_id in cgroups
