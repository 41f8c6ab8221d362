"""Starts the containers of a Compose project for the first time, in the order that `depends_on` gives.

Many services exit if their database is not up yet. So a container that exits during this start-up is started again,
provided that it has a restart policy. The analysis judges such exits as those of a start without peers.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters.compose_container import ONE_SHOT_ADVICE, ComposeContainer
from splitbrain.harness.clusters.crash_stacks import quote_stack
from splitbrain.harness.clusters.node_startup import ROLE_START_TIMEOUT_SECONDS, NodeNotServingError
from splitbrain.harness.compose.project_containers import Deployment, Instance
from splitbrain.harness.compose.project_model import Condition
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.nodes.output import summarize_node_output
from splitbrain.harness.util.threads import map_in_threads

EXCUSE = "the start of the cluster"
POLL_INTERVAL_SECONDS = 0.02
RESTART_DELAY_SECONDS = 0.5
ONE_SHOT_TIMEOUT_SECONDS = 180.0
# How long to wait for a node's port to open after its health check has passed. Services that depend on the node are not
# started during this wait.
#
# The health check alone is not enough. PostgreSQL and MySQL images pass it briefly during their set-up, while a
# temporary server listens only on a Unix socket. Docker usually misses that moment, but Splitbrain runs health checks
# much more often.
#
# The wait is limited to avoid a deadlock: the node might not open its port until a dependent service is up.
PORT_WAIT_SECONDS = ROLE_START_TIMEOUT_SECONDS / 2


class ComposeStartup:
    """Starts all containers, and waits until the nodes are ready and the one-off set-up jobs have finished."""

    def __init__(
        self,
        deployment: Deployment,
        containers: Mapping[Instance, ComposeContainer],
        nodes: Mapping[Instance, ClusterNode],
        describe_slow_start: Callable[[str, float], str],
        time_scale: float,
    ) -> None:
        """Prepares the start-up. Despite its name, `nodes` also includes the containers that run once and exit."""
        self._deployment = deployment
        self._containers = containers
        self._nodes = nodes
        self._describe_slow_start = describe_slow_start
        self._time_scale = time_scale
        self._finished: set[Instance] = set()
        self._restart_times: dict[Instance, float] = {}
        self._healthy_times: dict[Instance, float] = {}
        # The last time that any container was started or became ready. Start-up timeouts count from this time, because
        # a node may have to wait for another service before it can become healthy.
        self._last_progress_at = time.monotonic()

    def run(self) -> None:
        """Starts all containers and waits until they are ready. Raises `ClusterError` on a failure or a timeout."""
        for node in self._nodes.values():
            node.allow_exit(EXCUSE)
        while pending := [instance for instance in self._nodes if not self._is_finished(instance)]:
            if newly_finished := self._nodes.keys() - pending - self._finished:
                self._finished |= newly_finished
                self._last_progress_at = time.monotonic()
            started = [instance for instance in pending if self._nodes[instance].start_count]
            for instance in started:
                self._handle_exit(instance)
            self._check_timeouts(started)
            if startable := [instance for instance in pending if self._can_start(instance)]:
                map_in_threads(ClusterNode.start, [self._nodes[instance] for instance in startable])
                self._last_progress_at = time.monotonic()
            time.sleep(POLL_INTERVAL_SECONDS)
        for node in self._nodes.values():
            node.withdraw_exposure(EXCUSE)
            node.forbid_exit(EXCUSE)

    def _is_finished(self, instance: Instance) -> bool:
        exit_status = self._containers[instance].exit_status()
        if instance.is_node:
            return exit_status is None and self._nodes[instance].is_serving
        return exit_status == 0

    def _can_start(self, instance: Instance) -> bool:
        return not self._nodes[instance].start_count and all(
            self._meets_condition(other, dependency.condition)
            for service, dependency in self._deployment.service_of(instance).depends_on.items()
            for other in self._deployment.instances_of(service)
        )

    def _meets_condition(self, instance: Instance, condition: Condition) -> bool:
        container = self._containers[instance]
        if condition is Condition.STARTED:
            return self._nodes[instance].start_count > 0
        if self._is_finished(instance):
            return True
        if condition is Condition.HEALTHY and container.health_check and container.health_problem is None:
            waited_seconds = time.monotonic() - self._healthy_times.setdefault(instance, time.monotonic())
            return not instance.is_node or waited_seconds > PORT_WAIT_SECONDS * self._time_scale
        return False

    def _handle_exit(self, instance: Instance) -> None:
        """Restarts a container that has failed, after a delay. Raises `ClusterError` if it has no restart policy."""
        node, container = self._nodes[instance], self._containers[instance]
        exit_status = container.await_exit(0)
        if exit_status is None or self._is_finished(instance):
            return
        service = self._deployment.service_of(instance)
        if not (service.is_restarted_after_success if exit_status == 0 else service.expects_restart):
            advice = f" ({ONE_SHOT_ADVICE})" if exit_status == 0 else ""
            raise self._build_error(instance, f"exited with {exit_status}{advice}")
        if time.monotonic() < self._restart_times.setdefault(instance, time.monotonic() + RESTART_DELAY_SECONDS):
            return
        if self._is_overdue(instance):
            advice = f"; {ONE_SHOT_ADVICE}" if exit_status == 0 else ""
            problem = f"exited at each of {node.start_count} starts (the last time with {exit_status}{advice})"
            raise self._build_error(instance, problem)
        del self._restart_times[instance]
        self._healthy_times.pop(instance, None)
        node.mark_down()
        node.start()

    def _check_timeouts(self, started: list[Instance]) -> None:
        running = [instance for instance in started if self._containers[instance].exit_status() is None]
        # While a set-up job such as a migration is running, apply the timeout only to that job. The nodes may be slow
        # just because they are waiting for it.
        suspects = [instance for instance in running if not instance.is_node] or running
        for instance in suspects:
            # Double the start-up timeout for a container that keeps exiting and restarting. That lets `_handle_exit`
            # report the repeated exits first, which is a more helpful error than a timeout.
            if self._is_overdue(instance, factor=2 if self._nodes[instance].start_count > 1 else 1):
                raise self._build_error(instance, self._describe_timeout(instance))

    def _timeout_seconds(self, instance: Instance) -> float:
        seconds = ROLE_START_TIMEOUT_SECONDS if instance.is_node else ONE_SHOT_TIMEOUT_SECONDS
        if check := self._containers[instance].health_check:
            seconds = max(seconds, check.unhealthy_after_seconds)
        return seconds * self._time_scale

    def _is_overdue(self, instance: Instance, factor: int = 1) -> bool:
        return time.monotonic() - self._last_progress_at > factor * self._timeout_seconds(instance)

    def _describe_timeout(self, instance: Instance) -> str:
        seconds = self._timeout_seconds(instance)
        if not instance.is_node:
            return f"is a one-shot service, but still runs after {seconds:g} s (`time_scale` allows more time)"
        if problem := self._containers[instance].health_problem:
            return f"was not healthy after {seconds:g} s ({problem}); `time_scale` allows more time"
        return self._describe_slow_start(instance.name, seconds)

    def _build_error(self, instance: Instance, problem: str) -> ClusterError:
        node = self._nodes[instance]
        message = (
            f"{instance.name} {problem}; {summarize_node_output(node.output.exit_details()) or 'it wrote nothing'}"
        )
        if log_file := node.output.last_lines()[0]:
            message = f"see {node.folder.parent.name}/{node.folder.name}/{log_file}: {message}"
        return NodeNotServingError(message + quote_stack(node))
