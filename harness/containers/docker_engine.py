"""The container engine: a connection to it, and what a run leaves in it, found again by labels.

Everything that a run makes carries three labels: the run, the process that owns it, and the machine (boot and process
namespace) on which that process number is valid. If an owner is gone, the next run removes what it left behind.
Nothing without these labels is ever touched. Not here: faults (`harness/clusters/nemesis.py`), the image (`images.py`).
"""

from __future__ import annotations

import ipaddress
import os
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec
from docker.client import DockerClient
from docker.errors import APIError, DockerException, NotFound
from docker.types import IPAMConfig, IPAMPool
from requests.exceptions import RequestException

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.process.orphans import pid_namespace_id, process_start_ticks
from splitbrain.harness.util.threads import map_in_threads

LABEL_RUN = "splitbrain.run"
LABEL_OWNER = "splitbrain.owner"
LABEL_MACHINE = "splitbrain.machine"
NAME_PREFIX = "splitbrain-"
INTERFACE_PREFIX = "sb-"  # Docker and Podman have different names for bridges, unless they are told one
LONGEST_INTERFACE = 15
CALL_SECONDS = 60
REMOVAL_SECONDS = 10.0  # for a removal that somebody else has begun
DOCKER_SOCKET = "/var/run/docker.sock"
PODMAN_SOCKET = "/run/podman/podman.sock"

SUBNETS = ipaddress.IPv4Network("10.213.0.0/16")
"""Where a run looks for a /24 of its own; the engine refuses one that overlaps with another network."""

# The engines answer these errors with different HTTP statuses, some with 500, so only the messages identify them.
SUBNET_IN_USE = ("overlap", "already in use", "conflicts", "already used on the host")  # the last one is Podman's
NETWORK_IN_USE = ("active endpoints", "network is being used")  # Docker, Podman

Engine = Any
"""A `docker.DockerClient`; the SDK carries no types."""


class DockerNetwork(msgspec.Struct, frozen=True):
    """The network of one run: its name, the engine's id, the /24, and the host's interface on it."""

    name: str
    id: str
    subnet: str
    interface: str

    def address(self, last: int) -> str:
        """The address of the subnet that ends in `last`."""
        return str(ipaddress.IPv4Network(self.subnet)[last])


def connect_to_engine() -> Engine:
    """A connection to the engine that the environment names, else to Docker's or Podman's usual socket.

    Raises `ClusterError` where there is none.
    """
    try:
        engine = DockerClient.from_env(timeout=CALL_SECONDS, environment=_environment())
    except DockerException as error:
        raise ClusterError(_unreachable(error)) from error
    try:
        engine.ping()
    except (DockerException, RequestException) as error:
        engine.close()
        raise ClusterError(_unreachable(error)) from error
    return engine


def _environment() -> Mapping[str, str]:
    if "DOCKER_HOST" in os.environ or os.access(DOCKER_SOCKET, os.F_OK) or not os.access(PODMAN_SOCKET, os.F_OK):
        return os.environ
    return {**os.environ, "DOCKER_HOST": f"unix://{PODMAN_SOCKET}"}


def _unreachable(error: Exception) -> str:
    words = str(error)
    if "Permission denied" in words or "PermissionError" in words:
        return (
            "the Docker engine refuses this user: add the user to the group docker or run as root, "
            "or use --cluster local, which needs neither"
        )
    address = os.environ.get("DOCKER_HOST", "its usual socket")
    return f"no Docker engine answers at {address}: start it, or use --cluster local, which needs none"


def format_engine_error(error: Exception) -> str:
    """What the engine said, without the SDK's preamble."""
    said = getattr(error, "explanation", None) or str(error)
    return str(said).strip().splitlines()[-1] if str(said).strip() else type(error).__name__


def labels_for_run(run: str) -> dict[str, str]:
    """The labels of everything that this process makes for `run`."""
    return {LABEL_RUN: run, LABEL_OWNER: owner_label(os.getpid()), LABEL_MACHINE: pid_namespace_id()}


def owner_label(pid: int) -> str:
    """`<pid>:<start time in clock ticks since boot>`, which names a process for good; "" if none can be seen."""
    try:
        since = process_start_ticks(pid)
    except PermissionError:  # a machine that hides other users' processes
        return ""
    return f"{pid}:{since}" if since else ""


def _abandoned(labels: dict[str, str]) -> bool:
    """Whether what carries these labels has lost its owner. An owner on another machine cannot be asked: it is left alone."""
    if LABEL_RUN not in labels or labels.get(LABEL_MACHINE) != pid_namespace_id():
        return False
    owner = labels.get(LABEL_OWNER, "")
    pid = owner.partition(":")[0]
    if not pid.isdigit() or owner_label(int(pid)) == owner:
        return False
    try:
        os.kill(int(pid), 0)
    except ProcessLookupError:
        return True
    except PermissionError:
        return bool(
            owner_label(int(pid))
        )  # another user's; machines may hide those, and then the owner may well be alive
    return True


def remove_orphaned_resources(engine: Engine) -> list[str]:
    """Removes the containers, volumes and networks of runs whose owner is gone; says what went.

    A network that the engine does not give up waits for a later call. Some engines count ends of containers that they have removed
    until they are restarted.
    """
    gone: list[str] = []
    containers = [
        each
        for each in engine.containers.list(all=True, filters={"label": LABEL_RUN}, ignore_removed=True)
        if _abandoned(each.labels)
    ]
    map_in_threads(lambda each: remove_container(engine, each.id), containers)
    gone += [f"container {each.name}" for each in containers]
    for network in engine.networks.list(filters={"label": LABEL_RUN}):
        if _abandoned(network.attrs.get("Labels") or {}):
            try:
                remove_network(engine, network.id)
            except APIError as error:
                if not any(message in str(error) for message in NETWORK_IN_USE):
                    raise
            else:
                gone.append(f"network {network.name}")
    return gone


def remove_container(engine: Engine, container_id: str) -> None:
    """Kills and removes a container with its anonymous volumes; it is gone when this returns, whoever removed it.

    A network cannot be removed before its containers are. Raises what the engine raises.
    """
    end = time.monotonic() + REMOVAL_SECONDS
    while True:
        try:
            engine.api.remove_container(container_id, force=True, v=True)
        except NotFound:
            return
        except APIError as error:
            if "already in progress" not in str(error) or time.monotonic() > end:
                raise
            time.sleep(0.05)
        else:
            return


def remove_network(engine: Engine, network_id: str) -> None:
    """Removes a network; it may be gone already."""
    with suppress(NotFound):
        engine.api.remove_network(network_id)


def create_network(engine: Engine, run: str) -> DockerNetwork:
    """A bridge network on the first /24 that nobody uses. Raises `ClusterError` if all are taken, or the engine refuses."""
    name, interface = f"{NAME_PREFIX}{run}", f"{INTERFACE_PREFIX}{run}"[:LONGEST_INTERFACE]
    taken = _networks_here()
    subnets = list(SUBNETS.subnets(new_prefix=24))
    # Runs that start at once look in different places first.
    first = int.from_bytes(run.encode()[-2:]) % len(subnets)
    for subnet in subnets[first:] + subnets[:first]:
        if any(subnet.overlaps(other) for other in taken):
            continue
        pool = IPAMPool(subnet=str(subnet), gateway=str(subnet[1]))
        try:
            made = engine.networks.create(
                name,
                driver="bridge",
                options={"com.docker.network.bridge.name": interface},
                ipam=IPAMConfig(pool_configs=[pool]),
                labels=labels_for_run(run),
                check_duplicate=True,
            )
        except APIError as error:
            if _is_subnet_in_use(error):
                continue
            raise ClusterError(f"the Docker engine made no network: {format_engine_error(error)}") from error
        return DockerNetwork(name=name, id=made.id, subnet=str(subnet), interface=interface)
    raise ClusterError(f"every /24 of {SUBNETS} is in use; remove networks that nobody needs (docker network prune)")


def _is_subnet_in_use(error: APIError) -> bool:
    text = str(error).lower()
    return any(message in text for message in SUBNET_IN_USE) and "with name" not in text


def _networks_here() -> list[ipaddress.IPv4Network]:
    """The networks that this machine has routes to; the engine itself compares with its own networks only."""
    try:
        lines = Path("/proc/net/route").read_text(encoding="utf-8").splitlines()[1:]
    except OSError:
        return []
    found = []
    for line in lines:
        fields = line.split()
        address = int.from_bytes(bytes.fromhex(fields[1]), "little")
        mask = int.from_bytes(bytes.fromhex(fields[7]), "little")
        if mask:
            found.append(ipaddress.IPv4Network((address, mask.bit_count())))
    return found


def start_bridge_placeholder(engine: Engine, image: str, run: str, network: DockerNetwork) -> str:
    """Starts a container that does nothing on the run's network, and returns its id.

    Podman makes a bridge with the first container on it and removes it with the last: a kill of every node would take the
    clients' addresses away. Raises what the engine raises.
    """
    container = engine.containers.create(
        image,
        entrypoint=["sleep", "infinity"],
        name=f"{NAME_PREFIX}{run}-bridge",
        labels=labels_for_run(run),
        network=network.name,
        cap_drop=["ALL"],
    )
    container.start()
    return str(container.id)


def is_bridge_on_host(network: DockerNetwork) -> bool:
    """Whether a network's bridge stands on this machine; the engine may serve another one, or a virtual one."""
    return Path("/sys/class/net", network.interface).exists()


def list_runs_with_network(engine: Engine) -> set[str]:
    """The runs that have a network in the engine now."""
    return {network.name.removeprefix(NAME_PREFIX) for network in engine.networks.list(filters={"label": LABEL_RUN})}
