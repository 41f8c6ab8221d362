"""Finds the container to which each published port of a Compose file leads."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Mapping

from splitbrain.harness.compose.project_containers import Deployment, Instance
from splitbrain.harness.net.client_routes import PublishedPort


def list_published_ports(deployment: Deployment, addresses: Mapping[Instance, str]) -> Iterator[PublishedPort]:
    """Yields the published TCP ports. The replicas of a service take turns in a range such as "9092-9094:9092"."""
    for name, service in deployment.project.services.items():
        for port in service.ports:
            if port.protocol == "tcp":
                for host_port, instance in zip(port.host_ports, itertools.cycle(deployment.instances_of(name))):
                    yield PublishedPort(port.host_ip, host_port, (addresses[instance], port.target))
