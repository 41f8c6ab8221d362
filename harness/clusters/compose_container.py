"""Runs one container of a Compose project. Prepares its mounts, and runs its health check after each start."""

from __future__ import annotations

import signal
from collections.abc import Callable

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters.container_node import ContainerNodeRuntime, ContainerSpec, PidChangeCallback
from splitbrain.harness.compose.health_check import HealthCheck, HealthMonitor
from splitbrain.harness.containers.docker_engine import Engine

ONE_SHOT_ADVICE = "if it is meant to run once and exit, list it in Compose(..., one_shot=[...]) instead of `roles`"


class ComposeContainer(ContainerNodeRuntime):
    def __init__(
        self,
        engine: Engine,
        spec: ContainerSpec,
        on_error: Callable[[BaseException], None],
        on_pid_change: PidChangeCallback,
        health_check: HealthCheck | None,
        prepare_mounts: Callable[[], None],
        *,
        may_be_one_shot: bool = False,
    ) -> None:
        """Prepares the container.

        Set `may_be_one_shot` if the service could be a set-up job that the user has wrongly declared as a node. If that
        service exits with status 0, the user is told to fix the adapter, and no crash is reported.
        """
        super().__init__(engine, spec, on_error, on_pid_change)
        self.health_check = health_check
        self._prepare_mounts = prepare_mounts
        self._may_be_one_shot = may_be_one_shot
        self._is_asked_to_stop = False
        self._health_monitor: HealthMonitor | None = None

    @property
    def health_problem(self) -> str | None:
        """Returns why the container is not healthy yet. Returns None if it is healthy or has no health check."""
        monitor = self._health_monitor
        if self.health_check is None or (monitor and monitor.has_passed):
            return None
        return f"its health check {monitor.last_problem if monitor else 'has not started'}"

    def create_container(self) -> str:
        self._prepare_mounts()
        return super().create_container()

    def send_signal(self, number: signal.Signals) -> None:
        if number not in {signal.SIGSTOP, signal.SIGCONT}:
            self._is_asked_to_stop = True
        super().send_signal(number)

    def exit_status(self) -> int | None:
        """Returns the container's exit status, or None if it is still running.

        Also returns None if the service looks like a one-off job, such as a migration, that has finished successfully.
        That exit must not be reported as a crash of the store.
        """
        return None if self._has_completed() else super().exit_status()

    def _has_completed(self) -> bool:
        return self._may_be_one_shot and self._exit_status == 0 and not self._is_asked_to_stop

    def _record_exit(self, container_id: str) -> None:
        super()._record_exit(container_id)
        if self._has_completed():
            self._on_error(ClusterError(f"{self.node} has exited with 0: {ONE_SHOT_ADVICE}"))

    def start(self) -> None:
        self._is_asked_to_stop = False
        self._health_monitor = None
        super().start()
        if self.health_check and self._container_id:
            has_exited = self._output_drained
            self._health_monitor = HealthMonitor(self._engine, self._container_id, self.health_check, has_exited)
