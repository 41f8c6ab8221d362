"""Defines data classes for the parts of a Compose file that Splitbrain supports.

The fields are named as in the Compose specification. `unsupported_keys.py` tells the user about any Compose key that
has no field here. So add a field only if Splitbrain uses it. Otherwise that key would be ignored without a warning.
"""

from __future__ import annotations

import re
from enum import StrEnum
from typing import Any

import durationpy
import msgspec


class Condition(StrEnum):
    STARTED = "service_started"
    HEALTHY = "service_healthy"
    COMPLETED = "service_completed_successfully"


class Dependency(msgspec.Struct, frozen=True):
    condition: Condition = Condition.STARTED


class HealthCheckSettings(msgspec.Struct, frozen=True):
    test: tuple[str, ...] = ()
    disable: bool = False
    timeout: str = ""
    interval: str = ""
    start_period: str = ""
    retries: int = 0


class VolumeOptions(msgspec.Struct, frozen=True):
    nocopy: bool = False
    subpath: str = ""


class TmpfsOptions(msgspec.Struct, frozen=True):
    size: int = 0
    mode: int = 0


class Mount(msgspec.Struct, frozen=True):
    type: str
    target: str
    source: str = ""
    read_only: bool = False
    volume: VolumeOptions = VolumeOptions()
    tmpfs: TmpfsOptions = TmpfsOptions()


class FileReference(msgspec.Struct, frozen=True):
    """An entry in a service's `configs` or `secrets` list. It says which file to mount, and where."""

    source: str
    target: str = ""
    uid: int | None = None
    gid: int | None = None
    mode: int | str | None = None
    """The file's permission bits, as a number or as a string of octal digits such as "0440"."""


class FileDefinition(msgspec.Struct, frozen=True):
    """An entry under `configs` or `secrets` in a Compose file.

    Its content comes from a file, from an environment variable, or from text in the Compose file itself.
    """

    file: str = ""
    environment: str = ""
    content: str = ""


class Port(msgspec.Struct, frozen=True):
    target: int
    protocol: str = "tcp"
    host_ip: str = ""
    published: int | str = ""

    @property
    def host_ports(self) -> range:
        """The published ports. There are none if Docker would pick a free one."""
        bounds = [int(number) for number in re.findall(r"\d+", str(self.published))]
        return range(bounds[0], bounds[-1] + 1) if any(bounds) else range(0)


class AddressPool(msgspec.Struct, frozen=True):
    subnet: str = ""
    gateway: str = ""


class Ipam(msgspec.Struct, frozen=True):
    config: tuple[AddressPool, ...] = ()


class Network(msgspec.Struct, frozen=True):
    ipam: Ipam = Ipam()


class NetworkAttachment(msgspec.Struct, frozen=True):
    aliases: tuple[str, ...] = ()
    ipv4_address: str = ""


class Ulimit(msgspec.Struct, frozen=True):
    soft: int = 0
    hard: int = 0


class ResourceLimits(msgspec.Struct, frozen=True):
    cpus: float = 0.0
    memory: int = 0
    pids: int = 0


class Resources(msgspec.Struct, frozen=True):
    limits: ResourceLimits = ResourceLimits()


class RestartPolicy(msgspec.Struct, frozen=True):
    condition: str = "any"


class Deploy(msgspec.Struct, frozen=True):
    replicas: int | None = None
    resources: Resources = Resources()
    restart_policy: RestartPolicy | None = None


class Service(msgspec.Struct, frozen=True):
    image: str = ""
    build: dict[str, Any] | None = None
    """The service's `build` section. It stays an untyped dict, because Compose builds the image."""
    platform: str = ""
    entrypoint: tuple[str, ...] | None = None
    command: tuple[str, ...] | None = None
    environment: dict[str, str | None] = {}
    user: str = ""
    group_add: tuple[str, ...] = ()
    working_dir: str = ""
    stdin_open: bool = False

    depends_on: dict[str, Dependency] = {}
    healthcheck: HealthCheckSettings = HealthCheckSettings()
    restart: str = ""
    stop_signal: str = ""
    scale: int | None = None
    deploy: Deploy = Deploy()
    profiles: tuple[str, ...] = ()

    volumes: tuple[Mount, ...] = ()
    volumes_from: tuple[str, ...] = ()
    tmpfs: tuple[str, ...] = ()
    configs: tuple[FileReference, ...] = ()
    secrets: tuple[FileReference, ...] = ()
    read_only: bool = False

    hostname: str = ""
    domainname: str = ""
    container_name: str = ""
    network_mode: str = ""
    networks: dict[str, NetworkAttachment | None] = {}
    links: tuple[str, ...] = ()
    extra_hosts: tuple[str, ...] | dict[str, str] = ()
    dns: tuple[str, ...] = ()
    dns_opt: tuple[str, ...] = ()
    dns_search: tuple[str, ...] = ()
    ports: tuple[Port, ...] = ()
    expose: tuple[str, ...] = ()

    privileged: bool = False
    cap_add: tuple[str, ...] = ()
    cap_drop: tuple[str, ...] = ()
    security_opt: tuple[str, ...] = ()
    sysctls: dict[str, str] = {}
    ulimits: dict[str, int | Ulimit] = {}
    shm_size: int = 0
    mem_limit: int = 0
    memswap_limit: int = 0
    cpus: float = 0.0
    pids_limit: int = 0

    @property
    def replica_count(self) -> int:
        if self.scale is not None:
            return self.scale
        return 1 if self.deploy.replicas is None else self.deploy.replicas

    @property
    def expects_restart(self) -> bool:
        """Whether Docker would restart the service after it has failed."""
        if self.deploy.restart_policy:
            return self.deploy.restart_policy.condition != "none"
        return self.restart not in {"", "no"}

    @property
    def is_restarted_after_success(self) -> bool:
        if self.deploy.restart_policy:
            return self.deploy.restart_policy.condition == "any"
        return self.restart in {"always", "unless-stopped"}

    @property
    def network_attachments(self) -> list[NetworkAttachment]:
        return [attachment for attachment in self.networks.values() if attachment]


class Project(msgspec.Struct, frozen=True):
    name: str
    services: dict[str, Service] = {}
    networks: dict[str, Network | None] = {}
    configs: dict[str, FileDefinition] = {}
    secrets: dict[str, FileDefinition] = {}

    def find_awaited_one_shots(self) -> set[str]:
        """Returns the services that must run to completion before another service starts, according to `depends_on`."""
        return {
            name
            for service in self.services.values()
            for name, dependency in service.depends_on.items()
            if dependency.condition is Condition.COMPLETED and name in self.services
        }


def parse_duration_seconds(duration: str) -> float:
    """Converts a duration such as "1m30s" into seconds. The empty string gives 0."""
    seconds: float = durationpy.from_str(duration or "0").total_seconds()
    return seconds
