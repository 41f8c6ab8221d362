"""Starts the nodes of a real cluster in dependency order, and waits until they are ready."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence

from splitbrain.harness.adapters.loader import AdapterCapabilities, AdapterError
from splitbrain.harness.cluster import ClusterError, StartupError
from splitbrain.harness.clusters.cluster_backend_base import ClusterBackend
from splitbrain.harness.clusters.crash_stacks import quote_stack
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.nodes.output import summarize_node_output
from splitbrain.harness.topology import RoleLayout, Topology
from splitbrain.harness.util.threads import map_in_threads

NODE_START_TIMEOUT_SECONDS = 20.0
# The start-up timeout for a store with several kinds of node (roles). It is longer than usual, because some nodes may
# have to wait until a database has been initialized.
ROLE_START_TIMEOUT_SECONDS = 60.0
NODE_START_POLL_SECONDS = 0.02
READINESS_CHECK_SECONDS = 2.0
NOT_LAUNCHED_STATUSES = (126, 127)  # of a shell, of the dynamic loader, and of the init process


class NodeNotLaunchedError(ClusterError):
    """A node's program is missing or cannot be executed, so the store is not to blame."""


class NodeNotServingError(StartupError):
    """A node exited before it accepted connections, or did not accept any in time."""


class NodeStartup:
    """Starts nodes for the first time, checks that they are ready, and explains the problem if one is not."""

    def __init__(
        self,
        nodes: Mapping[str, ClusterNode],
        topology: Topology,
        capabilities: AdapterCapabilities,
        backend: ClusterBackend,
        raise_reported_error: Callable[[], None],
    ) -> None:
        self._nodes = nodes
        self._topology = topology
        self._capabilities = capabilities
        self._backend = backend
        self._raise_reported_error = raise_reported_error
        self._timeout_scale = max(1.0, capabilities.time_scale)
        # For each node that is not ready yet, this dict says what its last readiness check has returned.
        self._readiness_problems: dict[str, str] = {}
        self._unexpected_exit_statuses: dict[str, int | None] = {}

    def start_first_roles(self) -> None:
        """Starts the nodes that do not have to wait for other nodes. Raises `ClusterError` if a start fails."""
        if not self._backend.starts_all_nodes_itself:
            self._start_roles([role for role in self._topology.roles if not role.starts_after])

    def start_remaining_roles(self) -> None:
        """Starts the remaining nodes, such as an application that has to wait for its database.

        The caller must already be monitoring the nodes' ports and exits. Raises `ClusterError` if a start fails.
        """
        if self._backend.starts_all_nodes_itself:
            self._backend.start_all_nodes(self._nodes, self._describe_slow_start)
        self._start_waiting_roles()

    def record_unexpected_exit(self, name: str, exit_status: int | None) -> None:
        self._unexpected_exit_statuses[name] = exit_status

    def _start_roles(self, roles: Sequence[RoleLayout]) -> None:
        map_in_threads(self._start_node_with_install_hint, [self._nodes[name] for role in roles for name in role.nodes])

    def _start_waiting_roles(self) -> None:
        """Starts each group of nodes as soon as the nodes that it depends on are ready.

        Raises `ClusterError` if a node does not start.
        """
        waiting = [role for role in self._topology.roles if role.starts_after]

        def list_startable_roles() -> list[RoleLayout]:
            ready = {role.name for role in self._topology.roles if self._has_role_served(role)}
            return [role for role in waiting if ready.issuperset(role.starts_after)]

        while waiting:
            self._await_starting_nodes(until=lambda: bool(list_startable_roles()))
            startable = list_startable_roles()
            self._start_roles(startable)
            waiting = [role for role in waiting if role not in startable]

    def _has_role_served(self, role: RoleLayout) -> bool:
        return all(self._nodes[name].is_serving for name in role.nodes)

    def is_node_ready(self, name: str) -> bool:
        """Returns whether a node whose port is open passes its readiness checks. If not, the reason is saved."""
        problem = None
        if not self._backend.is_node_healthy(name):
            problem = "its container's health check has not passed"
        elif self._capabilities.has_readiness_check:
            seconds = READINESS_CHECK_SECONDS * self._timeout_scale
            try:
                if not self._backend.client_processes.call_adapter(name, "ready", seconds=seconds):
                    problem = "ready() returns a false value"
            except AdapterError as error:
                problem = f"ready() fails: {error}"
        if problem is None:
            self._readiness_problems.pop(name, None)
        else:
            self._readiness_problems[name] = problem
        return problem is None

    def _start_node_with_install_hint(self, node: ClusterNode) -> None:
        """Starts a node. If its program is missing, the `ClusterError` names the packages that provide the program."""
        try:
            node.start()
        except ClusterError as error:
            message = str(error)
            packages = self._capabilities.packages
            if packages and "No such file" in message:
                message += f"; on Debian and Ubuntu `apt install {' '.join(packages)}` installs it"
            raise ClusterError(message) from error

    def await_all_serving(self) -> None:
        """Waits until every node accepts connections and is ready.

        Raises `NodeNotServingError` if a node exits or takes too long.
        """
        self._await_starting_nodes(until=lambda: all(node.is_serving for node in self._nodes.values()))

    def _await_starting_nodes(self, until: Callable[[], bool]) -> None:
        """Waits until `until()` is true. Raises `NodeNotServingError` if a node exits or takes too long to start."""
        timeout_seconds = ROLE_START_TIMEOUT_SECONDS if self._topology.has_named_roles else NODE_START_TIMEOUT_SECONDS
        timeout_seconds = max(timeout_seconds * self._timeout_scale, self._capabilities.recovery_timeout_seconds or 0)
        deadline = time.monotonic() + timeout_seconds
        while not until():
            if self._unexpected_exit_statuses:
                name = next(iter(self._unexpected_exit_statuses))
                raise self._build_not_serving_error(name, f"exited with {self._unexpected_exit_statuses[name]}")
            self._raise_reported_error()  # The thread that would notice a start or an exit may have failed.
            pending = [name for name, node in self._nodes.items() if node.start_count and not node.is_serving]
            if pending and time.monotonic() > deadline:
                raise self._build_not_serving_error(pending[0], self._describe_slow_start(pending[0], timeout_seconds))
            time.sleep(NODE_START_POLL_SECONDS)

    def _describe_slow_start(self, name: str, seconds: float) -> str:
        if problem := self._readiness_problems.get(name):
            return f"was not ready after {seconds:g} s ({problem})"
        port = self._topology.port_of(name)
        return (
            f"accepted no connection at `port` ({port}) in {seconds:g} s (standby nodes must listen there too, and at"
            " `node.host`: local nodes all have this machine's host name)"
        )

    def _build_not_serving_error(self, name: str, problem: str) -> NodeNotServingError:
        output = self._nodes[name].output
        log_file, _ = output.last_lines()
        message = f"{name} {problem}; {summarize_node_output(output.exit_details()) or 'it wrote nothing'}"
        if log_file:
            message = f"see nodes/{name}/{log_file}: {message}"
        return NodeNotServingError(message + quote_stack(self._nodes[name]))
