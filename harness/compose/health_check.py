"""Runs a service's health check in its container until the check passes.

Splitbrain runs the check itself, and turns off Docker's health checking. Docker waits many seconds between checks,
which would delay each recovery. Docker would also keep checking during faults, when the result is not needed.
"""

from __future__ import annotations

import threading

import msgspec

from splitbrain.harness.compose.project_model import Service, parse_duration_seconds
from splitbrain.harness.compose.service_images import ImageDefaults
from splitbrain.harness.containers import sdk
from splitbrain.harness.containers.docker_engine import Engine, format_engine_error
from splitbrain.harness.util.secrets.masking import mask_secrets
from splitbrain.harness.util.units import SECOND

# Docker's default settings for health checks.
DEFAULT_TIMEOUT_SECONDS = 30.0
DEFAULT_INTERVAL_SECONDS = 30.0
DEFAULT_RETRIES = 3

MIN_RETRY_INTERVAL_SECONDS = 0.1
MAX_RETRY_INTERVAL_SECONDS = 1.0
MAX_OUTPUT_CHARACTERS = 300


class HealthCheck(msgspec.Struct, frozen=True):
    command: tuple[str, ...]
    timeout_seconds: float
    """The timeout for one execution of the health check's command."""
    unhealthy_after_seconds: float
    """The time after which Docker would mark a starting container as unhealthy if its health check kept failing."""


def find_health_check(service: Service, defaults: ImageDefaults) -> HealthCheck | None:
    """Combines the `healthcheck` of a service with the HEALTHCHECK of its image, as Docker does."""
    given, inherited = service.healthcheck, defaults.healthcheck
    kind, *words = given.test or inherited.test or ("NONE",)
    if given.disable or kind == "NONE":
        return None
    timeout = parse_duration_seconds(given.timeout) or inherited.timeout / SECOND or DEFAULT_TIMEOUT_SECONDS
    interval = parse_duration_seconds(given.interval) or inherited.interval / SECOND or DEFAULT_INTERVAL_SECONDS
    start_period = parse_duration_seconds(given.start_period) or inherited.start_period / SECOND
    retries = given.retries or inherited.retries or DEFAULT_RETRIES
    command = (*defaults.shell, *words) if kind == "CMD-SHELL" else tuple(words)
    return HealthCheck(command, timeout, start_period + retries * interval)


class HealthMonitor:
    """Repeats a container's health check in a background thread, until the check passes or the container exits."""

    def __init__(self, engine: Engine, container_id: str, check: HealthCheck, has_exited: threading.Event) -> None:
        self.has_passed = False
        self.last_problem = "has not finished yet"
        self._engine = engine
        self._container_id = container_id
        self._check = check
        self._has_exited = has_exited
        threading.Thread(target=self._repeat_until_passed, name="health-check", daemon=True).start()

    def _repeat_until_passed(self) -> None:
        interval_seconds = MIN_RETRY_INTERVAL_SECONDS
        while not self.has_passed and not self._has_exited.wait(interval_seconds):
            # A health check cannot be interrupted. If one hangs, its thread is abandoned, and a new check is started.
            attempt = threading.Thread(target=self._run_once, name="health-check-attempt", daemon=True)
            attempt.start()
            attempt.join(self._check.timeout_seconds)
            interval_seconds = min(2 * interval_seconds, MAX_RETRY_INTERVAL_SECONDS)

    def _run_once(self) -> None:
        api = self._engine.api
        try:
            execution_id = api.exec_create(self._container_id, list(self._check.command))["Id"]
            output = mask_secrets(api.exec_start(execution_id).decode(errors="replace"))
            exit_status = api.exec_inspect(execution_id)["ExitCode"]
        except (sdk.RequestException, OSError) as error:
            self.last_problem = f"could not be run: {format_engine_error(error)}"
            return
        if exit_status == 0:
            self.has_passed = True
            return
        text = " ".join(output.split())[-MAX_OUTPUT_CHARACTERS:]
        self.last_problem = f"exited with {exit_status}: {text or 'it wrote nothing'}"
