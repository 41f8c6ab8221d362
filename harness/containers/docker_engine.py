"""Connects to Docker or Podman, creates the network of a run, and removes the containers and networks of dead runs.

Everything that a run creates has three labels: the run, the process that owns it, and the PID namespace in which that
process id is valid. If an owner has died, the next run removes its resources. Nothing without these labels is touched.
"""

from __future__ import annotations

import ipaddress
import os
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.containers import sdk
from splitbrain.harness.process.ledger import pid_namespace_id, read_process_start_time
from splitbrain.harness.util.threads import map_in_threads

LABEL_RUN = "splitbrain.run"
LABEL_OWNER = "splitbrain.owner"
LABEL_MACHINE = "splitbrain.machine"
NAME_PREFIX = "splitbrain-"
# Docker and Podman name their bridges differently, so Splitbrain chooses the name itself.
BRIDGE_NAME_PREFIX = "sb-"
IFNAMSIZ = 16  # The kernel's limit for the name of an interface includes the terminating null byte.
API_TIMEOUT_SECONDS = 60
CONCURRENT_REMOVAL_TIMEOUT_SECONDS = 10.0
REMOVAL_POLL_INTERVAL_SECONDS = 0.05
DOCKER_SOCKET = "/var/run/docker.sock"
PODMAN_SOCKET = "/run/podman/podman.sock"

SUBNET_POOL = ipaddress.IPv4Network("10.213.0.0/16")
"""Each run takes a /24 from this range. The engine rejects a subnet that overlaps with another of its networks."""

# Error messages which mean that a subnet or a network is still in use. The HTTP status cannot identify these errors: it
# differs between Docker and Podman, and is sometimes just 500.
SUBNET_IN_USE_MESSAGES = ("overlap", "already in use", "conflicts", "already used on the host")
NETWORK_IN_USE_MESSAGES = ("active endpoints", "network is being used")

Engine = Any
"""This stands for `docker.DockerClient`, because the Docker SDK has no type annotations."""


class DockerNetwork(msgspec.Struct, frozen=True):
    """Describes the bridge network of one run. `interface` is the name of the bridge on the host."""

    name: str
    id: str
    subnet: str
    interface: str

    def address(self, last_octet: int) -> str:
        """Returns an IP address in this network. For example, `last_octet` 5 in 10.1.2.0/24 gives "10.1.2.5"."""
        return str(ipaddress.IPv4Network(self.subnet)[last_octet])


def connect_to_engine() -> Engine:
    """Connects to DOCKER_HOST, or else to the default socket of Docker or Podman.

    Raises `ClusterError` if the engine is unreachable.
    """
    try:
        engine = create_client(API_TIMEOUT_SECONDS)
    except sdk.DockerException as error:
        raise ClusterError(_format_connection_error(error)) from error
    try:
        engine.ping()
    except (sdk.DockerException, sdk.RequestException) as error:
        engine.close()
        raise ClusterError(_format_connection_error(error)) from error
    return engine


def choose_context_variables() -> dict[str, str]:
    """Splitbrain ignores Docker contexts. These variables make Docker's commands do so too."""
    return {} if os.environ.get("DOCKER_HOST") else {"DOCKER_CONTEXT": "default"}


def create_client(timeout_seconds: float) -> Engine:
    """Always names the engine, since the SDK would otherwise follow the user's context, which may be a remote one."""
    has_only_podman = os.access(PODMAN_SOCKET, os.F_OK) and not os.access(DOCKER_SOCKET, os.F_OK)
    address = os.environ.get("DOCKER_HOST") or f"unix://{PODMAN_SOCKET if has_only_podman else DOCKER_SOCKET}"
    return sdk.DockerClient.from_env(timeout=timeout_seconds, environment={**os.environ, "DOCKER_HOST": address})


def _format_connection_error(error: Exception) -> str:
    if "Permission denied" in str(error) or "PermissionError" in str(error):
        return (
            "the Docker engine refuses this user: add the user to the group docker or run as root, "
            "or use --cluster local, which needs neither"
        )
    address = os.environ.get("DOCKER_HOST", "its usual socket")
    return f"no Docker engine responds at {address}: start it, or use --cluster local, which needs none"


def format_engine_error(error: Exception) -> str:
    """Returns the last line of the engine's error message, without the HTTP details that the Docker SDK adds."""
    message = str(getattr(error, "explanation", None) or error).strip()
    if not message:
        return type(error).__name__
    return message.splitlines()[-1]


def make_docker_labels_for_run(run: str) -> dict[str, str]:
    """Returns the labels for a container or network that this process creates for `run`."""
    return {LABEL_RUN: run, LABEL_OWNER: format_owner_process_label(os.getpid()), LABEL_MACHINE: pid_namespace_id()}


def format_owner_process_label(pid: int) -> str:
    """Returns "PID:START_TIME", which identifies a process even if its id is reused, or "" if it is not visible."""
    try:
        start_ticks = read_process_start_time(pid)
    except PermissionError:  # This machine hides the processes of other users.
        return ""
    if not start_ticks:
        return ""
    return f"{pid}:{start_ticks}"


def _is_owner_dead(labels: dict[str, str]) -> bool:
    """Returns True if the process that created a container or network is known to have exited.

    The resource's labels identify that process. If it ran in another PID namespace, its pid cannot be looked up here,
    so the result is False.
    """
    if LABEL_RUN not in labels or labels.get(LABEL_MACHINE) != pid_namespace_id():
        return False
    recorded_owner = labels.get(LABEL_OWNER, "")
    pid = recorded_owner.partition(":")[0]
    if not pid.isdigit() or format_owner_process_label(int(pid)) == recorded_owner:
        return False
    try:
        os.kill(int(pid), 0)
    except ProcessLookupError:
        return True
    except PermissionError:
        # The pid now belongs to another user's process. If /proc hides that process, it may be the one that created the
        # Docker resource, so return False. If /proc shows it, then it is not the creator, or the comparison of start
        # times above would have matched. The creator has then exited, and its pid was reused.
        return bool(format_owner_process_label(int(pid)))
    return True


def remove_orphaned_resources(engine: Engine) -> list[str]:
    """Removes the containers, volumes and networks that dead Splitbrain processes left behind, and lists them.

    A network is skipped if the engine says that it is still in use, and a later call tries again. That can happen even
    if its containers are gone: some engines count removed containers as attached until the engine restarts.
    """
    labelled_containers = engine.containers.list(all=True, filters={"label": LABEL_RUN}, ignore_removed=True)
    orphaned_containers = [container for container in labelled_containers if _is_owner_dead(container.labels)]
    map_in_threads(lambda container: remove_container(engine, container.id), orphaned_containers)
    removed = [f"container {container.name}" for container in orphaned_containers]
    for network in engine.networks.list(filters={"label": LABEL_RUN}):
        if not _is_owner_dead(network.attrs.get("Labels") or {}):
            continue
        try:
            remove_network(engine, network.id)
        except sdk.APIError as error:
            if not any(message in str(error) for message in NETWORK_IN_USE_MESSAGES):
                raise
        else:
            removed.append(f"network {network.name}")
    return removed


def remove_container(engine: Engine, container_id: str) -> None:
    """Kills and removes a container and its anonymous volumes. Raises the errors of the Docker SDK.

    If another client is already removing the container, this function waits for that, because a network can be removed
    only after its containers.
    """
    deadline = time.monotonic() + CONCURRENT_REMOVAL_TIMEOUT_SECONDS
    while True:
        try:
            engine.api.remove_container(container_id, force=True, v=True)
        except sdk.NotFound:
            return
        except sdk.APIError as error:
            if "already in progress" not in str(error) or time.monotonic() > deadline:
                raise
            time.sleep(REMOVAL_POLL_INTERVAL_SECONDS)
        else:
            return


def remove_network(engine: Engine, network_id: str) -> None:
    """Removes a network, if it still exists."""
    with suppress(sdk.NotFound):
        engine.api.remove_network(network_id)


def create_network(engine: Engine, run: str) -> DockerNetwork:
    """Creates a bridge network on a free /24 subnet of `SUBNET_POOL`.

    Raises `ClusterError` if no subnet is free, or if Docker returns an error.
    """
    name = f"{NAME_PREFIX}{run}"
    interface = f"{BRIDGE_NAME_PREFIX}{run}"[: IFNAMSIZ - 1]
    routed_subnets = _read_routed_subnets()
    subnets = list(SUBNET_POOL.subnets(new_prefix=24))
    # The first subnet to try depends on the run's name, so runs that start at the same time rarely collide.
    first_index = int.from_bytes(run.encode()[-2:]) % len(subnets)
    for subnet in subnets[first_index:] + subnets[:first_index]:
        if any(subnet.overlaps(routed_subnet) for routed_subnet in routed_subnets):
            continue
        try:
            network = engine.networks.create(
                name,
                driver="bridge",
                options={"com.docker.network.bridge.name": interface},
                ipam=sdk.IPAMConfig(pool_configs=[sdk.IPAMPool(subnet=str(subnet), gateway=str(subnet[1]))]),
                labels=make_docker_labels_for_run(run),
                check_duplicate=True,
            )
        except sdk.APIError as error:
            if _is_subnet_in_use_error(error):
                continue
            raise ClusterError(f"the Docker engine cannot create a network: {format_engine_error(error)}") from error
        return DockerNetwork(name=name, id=network.id, subnet=str(subnet), interface=interface)
    raise ClusterError(f"every /24 of {SUBNET_POOL} is in use; remove unused networks (docker network prune)")


def _is_subnet_in_use_error(error: sdk.APIError) -> bool:
    text = str(error).lower()
    return any(message in text for message in SUBNET_IN_USE_MESSAGES) and "with name" not in text


def _read_routed_subnets() -> list[ipaddress.IPv4Network]:
    """Returns the subnets in this machine's routing table, which a new container network must not overlap.

    Docker and Podman check only for overlaps with their own networks.
    """
    try:
        routes = Path("/proc/net/route").read_text(encoding="utf-8").splitlines()[1:]
    except OSError:
        return []
    subnets = []
    for route in routes:
        fields = route.split()
        destination = int.from_bytes(bytes.fromhex(fields[1]), "little")
        netmask = int.from_bytes(bytes.fromhex(fields[7]), "little")
        if netmask:
            subnets.append(ipaddress.IPv4Network((destination, netmask.bit_count())))
    return subnets


def start_idle_container_to_keep_bridge(engine: Engine, image: str, run: str, network: DockerNetwork) -> str:
    """Starts an idle container that keeps the network's bridge alive, and returns the container's id.

    Podman removes a bridge when its last container stops. Without the idle container, killing all nodes would remove
    the bridge, along with the clients' IP addresses on it. Errors from the Docker SDK are not caught.
    """
    container = engine.containers.create(
        image,
        entrypoint=["sleep", "infinity"],
        name=f"{NAME_PREFIX}{run}-bridge",
        labels=make_docker_labels_for_run(run),
        network=network.name,
        cap_drop=["ALL"],
    )
    container.start()
    return str(container.id)


def is_bridge_on_host(network: DockerNetwork) -> bool:
    """Returns whether a network's bridge exists on this machine. The engine may run on another machine or in a VM."""
    return Path("/sys/class/net", network.interface).exists()


def list_runs_owning_docker_networks(engine: Engine) -> set[str]:
    """Returns the names of the test runs that currently have a Docker or Podman network."""
    return {network.name.removeprefix(NAME_PREFIX) for network in engine.networks.list(filters={"label": LABEL_RUN})}
