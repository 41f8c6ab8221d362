"""Runs the services of a Compose file as the nodes of a Docker cluster. `harness/compose/` translates the file."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path

import msgspec

from splitbrain.harness.adapters.catalog import PreparedAdapter
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters.cluster_event_queue import ReportQueue
from splitbrain.harness.clusters.compose_container import ComposeContainer
from splitbrain.harness.clusters.compose_startup import ComposeStartup
from splitbrain.harness.clusters.container_node import ContainerSpec
from splitbrain.harness.clusters.docker_cluster import DockerBackend, open_docker_cluster
from splitbrain.harness.compose import name_resolver
from splitbrain.harness.compose.container_options import ServiceTranslator
from splitbrain.harness.compose.create_mounts import RunMounts, chown_folders_to_current_user
from splitbrain.harness.compose.fixed_addresses import map_container_addresses
from splitbrain.harness.compose.host_names import describe_host_gateway_names, format_hosts_file
from splitbrain.harness.compose.project_containers import Instance
from splitbrain.harness.compose.published_ports import list_published_ports
from splitbrain.harness.compose.stop_signal import find_stop_signal
from splitbrain.harness.containers import sdk
from splitbrain.harness.containers.docker_engine import Engine, format_engine_error
from splitbrain.harness.net.client_routes import GATEWAY_OCTET, ClientRoutes
from splitbrain.harness.net.network_fault_interface import FIRST_CLIENT_OCTET, FIRST_NODE_OCTET
from splitbrain.harness.nodes.cluster_node import ClusterNode, NodeProgram, NodeRuntime
from splitbrain.harness.nodes.output import STDOUT
from splitbrain.harness.topology import NO_PORT

FIRST_ONE_SHOT_OCTET = 201
ONE_SHOT_LOGS_FOLDER = "one-shot"
HOSTS_FILE = Path("/etc/hosts")


class ComposeBackend(DockerBackend):
    """A Docker backend whose commands, containers and start order come from a Compose file, not the adapter."""

    starts_all_nodes_itself = True
    needs_client_routes = True  # Otherwise, a published port would lead to the user's own server.

    def __init__(
        self,
        engine: Engine,
        adapter: PreparedAdapter,
        run_folder: Path,
        reports: ReportQueue,
        print_message: Callable[[str], None],
    ) -> None:
        assert adapter.deployment is not None
        assert adapter.image is not None
        if adapter.other_build:
            raise ClusterError("--other-build is not supported together with a Compose file")
        super().__init__(engine, adapter.image, run_folder, reports, print_message)
        self._deployment = adapter.deployment
        roles = adapter.capabilities.roles
        self._nodes_without_port = {node for role in roles if role.port == NO_PORT for node in role.nodes}
        self._time_scale = max(1.0, adapter.capabilities.time_scale)
        self._containers_by_instance: dict[Instance, ComposeContainer] = {}

    def set_up_infrastructure(self, node_count: int) -> None:
        super().set_up_infrastructure(node_count)
        self._translator = self._assign_addresses()
        # Put Compose secrets and shared volumes in a temporary folder, to keep them out of the run's results.
        temporary_folder = self._temporary_folder
        self._mounts = RunMounts(self._translator.replace_addresses_in_configs(), self.folder, temporary_folder)
        self.cleanup_stack.append(("removing the copies of unchanged files", self._mounts.remove_unchanged_copies))
        if os.getuid() != 0:
            self.cleanup_stack.append(("taking over the volumes", partial(self._take_over_files, temporary_folder)))
        self._mounts.create_storages()
        self._client_hosts_file = temporary_folder / "hosts"
        machine_hosts = HOSTS_FILE.read_text(encoding="utf-8", errors="replace") if HOSTS_FILE.exists() else ""
        client_hosts = format_hosts_file(self._translator.hosts_entries, machine_hosts)
        self._client_hosts_file.write_text(client_hosts, encoding="utf-8")

    def _assign_addresses(self) -> ServiceTranslator:
        nodes = [instance for instance in self._deployment.instances if instance.is_node]
        one_shots = [instance for instance in self._deployment.instances if not instance.is_node]
        addresses = {
            instance: self.address_of_host(octet)
            for instances, first_octet in ((nodes, FIRST_NODE_OCTET), (one_shots, FIRST_ONE_SHOT_OCTET))
            for octet, instance in enumerate(instances, first_octet)
        }
        other_hosts = {"splitbrain-host": self.address_of_host(GATEWAY_OCTET)}
        for index in range(len(nodes)):
            other_hosts[f"splitbrain-client{index + 1}"] = self.address_of_host(FIRST_CLIENT_OCTET + index)
        return ServiceTranslator(self._deployment, addresses, other_hosts, self.bridge.subnet)

    def _build_client_routes(self) -> ClientRoutes:
        addresses = self._translator.addresses
        return msgspec.structs.replace(
            super()._build_client_routes(),
            published_ports=tuple(list_published_ports(self._deployment, addresses)),
            replaced_addresses=map_container_addresses(self._deployment, addresses),
            host_ports=self._deployment.host_ports,
        )

    def list_caveats(self) -> list[str]:
        return [*super().list_caveats(), *describe_host_gateway_names(self._deployment)]

    def _describe_host_connections(self, endpoints: str) -> str:
        return (
            f"connections of clients to {endpoints} were refused: that is this machine, outside the test. If a service"
            " advertises the address, publish its port with `ports`. For a helper of yours, add it to `host_ports`"
        )

    def _wrap_client_module(self, address: str, client_module: str) -> Sequence[str]:
        wrapped = super()._wrap_client_module(address, client_module)
        return (name_resolver.__name__, str(self._client_hosts_file), *wrapped)

    def wrap_program(self, program: NodeProgram) -> NodeProgram:
        return self._complete_program(self._deployment.find_node(program.name), program)

    def _complete_program(self, instance: Instance, program: NodeProgram) -> NodeProgram:
        """Returns the node's program with the image, environment and command of its Compose service filled in.

        A command or a variable that the adapter has set takes precedence.
        """
        command = program.command or self._translator.build_command(instance)
        if not command:
            raise ClusterError(f"the service {instance.service} has no command, and neither has its image")
        environment = {**self._translator.build_environment(instance), **program.environment}
        image = self._deployment.images[instance.service].image
        return msgspec.structs.replace(program, command=command, environment=environment, image=image)

    def create_runtime(self, program: NodeProgram) -> NodeRuntime:
        return self._add_container(self._deployment.find_node(program.name), program)

    def _add_container(self, instance: Instance, program: NodeProgram) -> ComposeContainer:
        service = self._deployment.service_of(instance)
        spec = ContainerSpec(
            self.run_id,
            self._deployment.images[instance.service].image,
            self.bridge,
            program,
            self._create_disk_socket_folder(program) if instance.is_node else None,
            self._translator.build_options(instance, self._mounts.prepare_mounts(instance)),
            is_node=instance.is_node,
        )
        container = ComposeContainer(
            self.engine,
            spec,
            self._reports.report_error,
            self._update_probe_address if instance.is_node else lambda _address, _pid: None,
            self._translator.build_health_check(instance),
            partial(self._mounts.prepare_sources, self.engine, self.run_id, instance),
            may_be_one_shot=instance.name in self._nodes_without_port and not service.is_restarted_after_success,
        )
        self._containers_by_instance[instance] = container
        self.containers.append(container)
        return container

    def _add_one_shot(self, instance: Instance) -> ClusterNode:
        folder = self.folder / ONE_SHOT_LOGS_FOLDER / instance.name
        folder.mkdir(parents=True, exist_ok=True)
        address = self._translator.addresses[instance]
        program = self._complete_program(instance, NodeProgram(instance.name, address, (), {}, folder, STDOUT))
        return ClusterNode(instance.name, address, folder, self._add_container(instance, program))

    def start_all_nodes(
        self, nodes: Mapping[str, ClusterNode], describe_slow_start: Callable[[str, float], str]
    ) -> None:
        nodes_by_instance = {
            instance: nodes[instance.name] if instance.is_node else self._add_one_shot(instance)
            for instance in self._deployment.instances
        }
        for instance, node in nodes_by_instance.items():
            node.stop_signal_name = find_stop_signal(self._deployment, instance.service).name
        containers = self._containers_by_instance
        ComposeStartup(self._deployment, containers, nodes_by_instance, describe_slow_start, self._time_scale).run()

    def is_node_healthy(self, node: str) -> bool:
        return self._containers_by_instance[self._deployment.find_node(node)].health_problem is None

    def has_memory_limit(self, node: str) -> bool:
        service = self._deployment.service_of(self._deployment.find_node(node))
        return bool(service.mem_limit or service.deploy.resources.limits.memory)

    def _take_over_files(self, temporary_folder: Path) -> None:
        """Makes the current user the owner of the containers' files, so that the user can read and delete them."""
        folders = [temporary_folder, *self.folder.glob("nodes/*/data")]
        try:
            chown_folders_to_current_user(self.engine, self._ensure_tools_image(), self.run_id, folders)
        except sdk.RequestException as error:
            raise ClusterError(format_engine_error(error)) from error


open_compose_cluster = partial(open_docker_cluster, create_backend=ComposeBackend)
