"""Assigns the host names by which the containers of a Compose project reach each other.

The names are written into /etc/hosts, because Docker's DNS server stops resolving the name of a stopped container. It
would forward the query to the host's DNS servers instead. With /etc/hosts, the name of a killed node still resolves,
just like the name of a machine that is switched off.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence

from splitbrain.harness.compose.project_containers import Deployment, Instance
from splitbrain.harness.compose.project_model import Service

MAX_LABEL_LENGTH = 63
HOST_GATEWAY = "host-gateway"  # In `extra_hosts`, Docker replaces this with an address of the host.


def choose_hostname(deployment: Deployment, instance: Instance) -> str:
    """Returns a container's host name: its `hostname` setting, or else a name derived from the service's name.

    Docker's own default would be a random name.
    """
    if hostname := deployment.service_of(instance).hostname:
        return hostname
    name = instance.service
    if len(deployment.instances_of(instance.service)) > 1:
        name = f"{name}-{instance.replica}"
    return re.sub(r"[^A-Za-z0-9-]", "-", name)[-MAX_LABEL_LENGTH:]


def list_host_names(deployment: Deployment, instance: Instance) -> list[str]:
    """Returns all names of a container. A reverse lookup returns the first one."""
    service, project_name = deployment.service_of(instance), deployment.project.name
    hostname = choose_hostname(deployment, instance)
    names = [f"{hostname}.{service.domainname}"] if service.domainname else []
    names += [hostname, instance.service]
    if service.container_name:
        names.append(service.container_name)
    else:
        # Compose 2 joins the parts of a container's name with dashes, and Compose 1 did so with underscores.
        names += [separator.join((project_name, instance.service, str(instance.replica))) for separator in "-_"]
    names += [alias for attachment in service.network_attachments for alias in attachment.aliases]
    return list(dict.fromkeys(names))


def list_hosts_entries(deployment: Deployment, addresses: Mapping[Instance, str]) -> list[tuple[str, str]]:
    """Returns (name, address) for all names of all containers. The name of a service has an entry for each replica."""
    return [
        (name, address) for instance, address in addresses.items() for name in list_host_names(deployment, instance)
    ]


def list_service_specific_hosts_entries(
    deployment: Deployment, service: Service, addresses: Mapping[Instance, str]
) -> Iterator[tuple[str, str]]:
    """Yields (name, address) for the extra host names that a service defines in `links` and `extra_hosts`."""
    for link in service.links:
        linked_service, _, alias = link.partition(":")
        if alias:
            yield from ((alias, addresses[instance]) for instance in deployment.instances_of(linked_service))
    for name, address in _parse_extra_hosts(service):
        # The name still has to resolve: a proxy such as nginx would not start otherwise.
        is_refused = address == HOST_GATEWAY and not deployment.host_ports
        yield name, "127.0.0.1" if is_refused else address


def describe_host_gateway_names(deployment: Deployment) -> list[str]:
    """Returns a warning if `extra_hosts` gives services a name for this machine."""
    users = [
        f"{host_name} in {name}"
        for name, service in deployment.project.services.items()
        for host_name, address in _parse_extra_hosts(service)
        if address == HOST_GATEWAY
    ]
    if not users:
        return []
    if not deployment.host_ports:
        return [f"`{HOST_GATEWAY}` does not lead to this machine, since `host_ports` is empty: {', '.join(users)}"]
    advice = "Without `host_ports`, they cannot"
    return [f"services can reach any server on this machine through `{HOST_GATEWAY}`: {', '.join(users)}. {advice}"]


def _parse_extra_hosts(service: Service) -> Iterator[tuple[str, str]]:
    if isinstance(service.extra_hosts, Mapping):
        yield from service.extra_hosts.items()
        return
    for entry in service.extra_hosts:
        name, address = re.split("[=:]", entry, maxsplit=1)
        yield name, address.strip("[]")


def format_hosts_file(entries: Sequence[tuple[str, str]], machine_hosts: str) -> str:
    """Returns the contents of /etc/hosts for client processes: `entries`, followed by this machine's own entries.

    The Compose project's host names are left out of this machine's entries. Developers often map those names to
    127.0.0.1, which would send the test's requests to their development containers.
    """
    project_names = {name.lower() for name, _ in entries} - {"localhost"}
    lines = [f"{address} {name}" for name, address in entries if name.lower() in project_names]
    for line in machine_hosts.splitlines():
        lines.append(" ".join(word for word in line.split() if word.lower() not in project_names))
    return "".join(f"{line}\n" for line in lines)
