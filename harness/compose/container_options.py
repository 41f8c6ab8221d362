"""Translates a Compose service into the command, the environment and the Docker options of one container."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Any

import msgspec

from splitbrain.harness.compose.create_mounts import DockerMount
from splitbrain.harness.compose.fixed_addresses import map_container_addresses, map_network_addresses, replace_addresses
from splitbrain.harness.compose.health_check import HealthCheck, find_health_check
from splitbrain.harness.compose.host_names import (
    choose_hostname,
    list_host_names,
    list_hosts_entries,
    list_service_specific_hosts_entries,
)
from splitbrain.harness.compose.project_containers import Deployment, Instance
from splitbrain.harness.compose.project_model import FileDefinition, Service, Ulimit
from splitbrain.harness.compose.service_images import ImageDefaults
from splitbrain.harness.compose.stop_signal import find_stop_signal
from splitbrain.harness.containers.container_options import ContainerOptions

# The upstream DNS server for containers. Nothing listens at this address, so containers cannot resolve external names.
# This keeps test requests from reaching, say, a production database that is named in an environment variable.
NO_UPSTREAM_DNS = ("127.0.0.1",)
NO_SEARCH_DOMAINS = (".",)
# These resolv.conf(5) options make the lookup of an unknown host name fail quickly. `ndots:1` makes Docker reject an
# unknown name without a dot, such as "db", at once. For an unknown name with a dot, Docker 20.10 never responds, so the
# resolver gives up after one attempt of one second.
FAIL_FAST_DNS_OPTIONS = ("ndots:1", "timeout:1", "attempts:1")
NANO_CPUS_PER_CPU = 1_000_000_000


def combine_entrypoint_and_command(service: Service, defaults: ImageDefaults) -> tuple[str, ...]:
    """Returns a container's full command line: the entrypoint, followed by the command.

    As in Docker, the image's command is ignored if the service sets its own entrypoint. An empty entrypoint has two
    forms: `[]` keeps the image's command, and `[""]` discards it.
    """
    if service.entrypoint == ("",):
        return service.command or ()
    if service.entrypoint:
        return (*service.entrypoint, *(service.command or ()))
    entrypoint = defaults.entrypoint if service.entrypoint is None else ()
    return (*entrypoint, *(service.command or defaults.cmd))


class ServiceTranslator:
    """Translates Compose services into the commands, environments and options of one run's Docker containers."""

    def __init__(
        self, deployment: Deployment, addresses: Mapping[Instance, str], other_hosts: Mapping[str, str], subnet: str
    ) -> None:
        """Prepares the host names and addresses of the run's containers.

        `other_hosts` maps the test clients' host names to their addresses, so that a server can look up a client
        without DNS.
        """
        self.addresses = addresses
        self.hosts_entries = list_hosts_entries(deployment, addresses)
        self._deployment = deployment
        self._other_hosts = other_hosts
        self._address_replacements = map_network_addresses(deployment.project, subnet)
        self._address_replacements |= map_container_addresses(deployment, addresses)

    def replace_addresses_in_configs(self) -> Deployment:
        """Returns the deployment with this run's addresses in the configs and secrets that Splitbrain writes."""

        def translate(definitions: Mapping[str, FileDefinition]) -> dict[str, FileDefinition]:
            return {
                name: msgspec.structs.replace(definition, content=self._replace_fixed_addresses(definition.content))
                for name, definition in definitions.items()
            }

        project = self._deployment.project
        project = msgspec.structs.replace(
            project, configs=translate(project.configs), secrets=translate(project.secrets)
        )
        return msgspec.structs.replace(self._deployment, project=project)

    def build_command(self, instance: Instance) -> tuple[str, ...]:
        command = combine_entrypoint_and_command(self._deployment.service_of(instance), self._image_defaults(instance))
        return tuple(map(self._replace_fixed_addresses, command))

    def build_environment(self, instance: Instance) -> dict[str, str]:
        """Returns the environment variables to set in a container, in addition to those that its image defines."""
        environment = {}
        if max(Counter(name for name, _ in self.hosts_entries).values()) > 1:
            # A service with replicas has several addresses in /etc/hosts. By default, glibc returns only the first.
            environment["RESOLV_MULTI"] = "on"
        for name, value in self._deployment.service_of(instance).environment.items():
            if value is not None:
                environment[name] = self._replace_fixed_addresses(value)
        return environment

    def build_health_check(self, instance: Instance) -> HealthCheck | None:
        check = find_health_check(self._deployment.service_of(instance), self._image_defaults(instance))
        if check is None:
            return None
        return msgspec.structs.replace(check, command=tuple(map(self._replace_fixed_addresses, check.command)))

    def build_options(self, instance: Instance, mounts: list[DockerMount]) -> ContainerOptions:
        service = self._deployment.service_of(instance)
        container_options = {
            "hostname": choose_hostname(self._deployment, instance),
            "domainname": service.domainname or None,
            "user": service.user or None,
            "working_dir": service.working_dir or None,
            "stdin_open": service.stdin_open,
            # Without `detach`, Docker would close the container's stdin as soon as the harness disconnects from it.
            "detach": True,
            "healthcheck": {"test": ["NONE"]},
        }
        host_options = {
            "mounts": mounts,
            "tmpfs": _translate_tmpfs(service),
            **self._translate_name_resolution(service),
            **_translate_privileges(service),
            **_translate_limits(service),
        }
        aliases = tuple(list_host_names(self._deployment, instance))
        stop_signal = find_stop_signal(self._deployment, instance.service)
        return ContainerOptions(container_options, host_options, aliases, stop_signal.number)

    def _image_defaults(self, instance: Instance) -> ImageDefaults:
        return self._deployment.images[instance.service].defaults

    def _replace_fixed_addresses(self, text: str) -> str:
        return replace_addresses(text, self._address_replacements)

    def _translate_name_resolution(self, service: Service) -> dict[str, Any]:
        private_entries = list_service_specific_hosts_entries(self._deployment, service, self.addresses)
        entries = [*private_entries, *self.hosts_entries, *self._other_hosts.items()]
        is_isolated = not service.dns
        return {
            "extra_hosts": [f"{name}:{self._replace_fixed_addresses(address)}" for name, address in entries],
            "dns": list(map(self._replace_fixed_addresses, service.dns or NO_UPSTREAM_DNS)),
            "dns_search": list(service.dns_search or NO_SEARCH_DOMAINS),
            "dns_opt": list(service.dns_opt or (FAIL_FAST_DNS_OPTIONS if is_isolated else ())),
        }


def _translate_tmpfs(service: Service) -> dict[str, str]:
    """Maps the path of each tmpfs to its mount options."""
    options_by_path = {path: options for path, _, options in (entry.partition(":") for entry in service.tmpfs)}
    for mount in service.volumes:
        if mount.type != "tmpfs":
            continue
        options = ["ro"] if mount.read_only else []
        if mount.tmpfs.size:
            options.append(f"size={mount.tmpfs.size}")
        if mount.tmpfs.mode:
            options.append(f"mode={mount.tmpfs.mode:o}")
        options_by_path[mount.target] = ",".join(options)
    return options_by_path


def _translate_privileges(service: Service) -> dict[str, Any]:
    return {
        "read_only": service.read_only,
        "privileged": service.privileged,
        "cap_add": list(service.cap_add),
        "cap_drop": list(service.cap_drop),
        "group_add": list(service.group_add),
        # SELinux is turned off for the container, because it would deny access to the mounts. The alternative is to
        # relabel the mounted files, but that would change the user's files.
        "security_opt": [*service.security_opt, "label=disable"],
        "sysctls": service.sysctls,
    }


def _translate_limits(service: Service) -> dict[str, Any]:
    limits = service.deploy.resources.limits
    ulimits = []
    for name, value in service.ulimits.items():
        ulimit = value if isinstance(value, Ulimit) else Ulimit(value, value)
        ulimits.append({"name": name, "soft": ulimit.soft, "hard": ulimit.hard})
    options = {
        "ulimits": ulimits,
        "shm_size": service.shm_size,
        "mem_limit": service.mem_limit or limits.memory,
        "memswap_limit": service.memswap_limit,
        "nano_cpus": round((service.cpus or limits.cpus) * NANO_CPUS_PER_CPU),
        "pids_limit": service.pids_limit or limits.pids,
    }
    return {name: value for name, value in options.items() if value}
