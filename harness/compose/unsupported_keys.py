"""Finds the settings in a Compose file that Splitbrain does not support.

A key is supported if `project_model.py` has a field for it. Any other key is an error, unless this module lists it as
harmless. So if a later version of Compose adds a key, Splitbrain will not ignore it silently.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.compose.project_model import Project, Service

HARMLESS_SERVICE_KEYS = frozenset(
    {
        # These keys are safe to ignore, because they are meant for Compose's own commands or for monitoring tools.
        *("annotations", "attach", "develop", "label_file", "labels", "logging", "pull_policy", "tty"),
        *("pull_refresh_after", "build.cache_to", "build.tags"),
        # These keys are ignored because Splitbrain provides its own init process, and decides when nodes stop.
        *("init", "stop_grace_period", "pre_stop", "healthcheck.start_interval"),
        *("deploy.restart_policy.delay", "deploy.restart_policy.max_attempts", "deploy.restart_policy.window"),
        # These keys are safe to ignore. They control how containers share a machine, or where a swarm places them.
        *("blkio_config", "cgroup_parent", "cpu_count", "cpu_percent", "cpu_period", "cpu_quota", "cpu_shares"),
        *("cpuset", "mem_reservation", "mem_swappiness", "oom_kill_disable", "oom_score_adj", "storage_opt"),
        *("deploy.endpoint_mode", "deploy.labels", "deploy.mode", "deploy.placement", "deploy.rollback_config"),
        *("deploy.update_config", "deploy.resources.reservations"),
        *("mac_address", "networks.driver_opts", "networks.gw_priority", "networks.ipv6_address"),
        *("networks.link_local_ips", "networks.mac_address", "networks.priority"),
        *("volumes.bind.propagation", "volumes.consistency", "volumes.volume.labels", "userns_mode"),
    }
)
# Keys of a Compose service that are ignored without a warning. `docker compose config` has either added them by itself,
# or has already applied them.
SETTLED_SERVICE_KEYS = frozenset({"depends_on.required", "depends_on.restart", "env_file", "extends", "volumes.bind"})
# These sections are keyed by names that the user chooses. Error messages leave those names out of the dotted path of a
# setting: `networks.backend.priority` is reported as `networks.priority`.
MAPPINGS_BY_NAME = frozenset({"depends_on", "networks", "ulimits"})
PROJECT_KEYS = frozenset({"name", "version", "services", "networks", "volumes", "configs", "secrets"})
BRIDGE_NETWORK_MODES = frozenset({"", "bridge", "default"})
MOUNT_TYPES = frozenset({"bind", "tmpfs", "volume"})
KERNEL_FOLDERS = (Path("/dev"), Path("/proc"), Path("/sys"))
ENGINE_SOCKET_NAMES = frozenset({"docker.sock", "podman.sock", "containerd.sock"})


class UnsupportedKeys(msgspec.Struct, frozen=True):
    errors_by_service: dict[str, list[str]]
    """The reasons why a service cannot run as its file describes it."""
    notes: list[str]


def find_unsupported_keys(document: Mapping[str, Any], project: Project) -> UnsupportedKeys:
    """Returns errors and notes about the settings in a Compose file that Splitbrain cannot apply.

    `document` is the output of `docker compose config`, and `project` holds the supported part of it.
    """
    errors_by_service = {}
    users_by_ignored_key: defaultdict[str, list[str]] = defaultdict(list)
    for name, service in project.services.items():
        keys = _list_unapplied_keys(document["services"][name], service)
        for key in sorted(keys & HARMLESS_SERVICE_KEYS):
            users_by_ignored_key[key].append(name)
        errors = [f"`{key}` is not supported" for key in sorted(keys - HARMLESS_SERVICE_KEYS - SETTLED_SERVICE_KEYS)]
        errors += _find_unsupported_values(service)
        errors += _find_unsupported_files(service, document)
        if errors:
            errors_by_service[name] = errors
    notes = []
    if users_by_ignored_key:
        ignored = [f"{key} ({', '.join(users)})" for key, users in sorted(users_by_ignored_key.items())]
        notes.append(f"not needed for a test, and ignored: {'; '.join(ignored)}")
    return UnsupportedKeys(errors_by_service, [*notes, *_describe_replaced_resources(document, project)])


def _list_unapplied_keys(definition: Mapping[str, Any], service: Service) -> set[str]:
    keys = set(_find_missing_keys(definition, msgspec.to_builtins(service), ""))
    # The other settings of a port, such as its name or its mode in a swarm, do not change where it leads.
    keys = {key for key in keys if not key.startswith("ports.")}
    if any(mount.get("bind", {}).get("propagation") for mount in definition.get("volumes", ())):
        keys.add("volumes.bind.propagation")
    keys.update(f"build.{key}" for key in ("cache_to", "tags") if key in (service.build or {}))
    return keys


def _find_missing_keys(given: Any, supported: Any, path: str) -> Iterator[str]:
    """Yields the keys that are set in `given` but are missing from `supported`, as paths such as `deploy.mode`."""
    if isinstance(given, list):
        for given_item, supported_item in zip(given, supported, strict=True):
            yield from _find_missing_keys(given_item, supported_item, path)
    elif isinstance(given, dict) and path in MAPPINGS_BY_NAME:
        for name, settings in given.items():
            # `name` is missing from `supported` if it is a `depends_on` entry for a service that is left out of the
            # test. Do not report such an entry as an unsupported setting.
            if isinstance(settings, dict) and name in supported:
                yield from (f"{path}.{key}" for key in _find_missing_keys(settings, supported[name], ""))
    elif isinstance(given, dict):
        for key, value in given.items():
            key_path = f"{path}.{key}" if path else key
            if key in supported:
                yield from _find_missing_keys(value, supported[key], key_path)
            elif value and not key.startswith("x-"):
                yield key_path


def _find_unsupported_values(service: Service) -> Iterator[str]:
    if service.network_mode not in BRIDGE_NETWORK_MODES:
        yield f"`network_mode: {service.network_mode}` is not supported, because each node needs an address of its own"
    for source in service.volumes_from:
        if source.startswith("container:"):
            yield f"`volumes_from: {source}` is not supported, because that container is no part of the test"
    for option in service.security_opt:
        if option.startswith("seccomp") and not option.endswith("unconfined"):
            yield f"`security_opt: {option}` is not supported"
    for mount in service.volumes:
        source_path = Path(mount.source)
        if mount.type not in MOUNT_TYPES:
            yield f"the mount at {mount.target} has the type `{mount.type}`, which is not supported"
        elif mount.type != "bind":
            continue
        elif source_path.name in ENGINE_SOCKET_NAMES or source_path.is_socket():
            yield f"it mounts the socket {source_path}, through which it could change things outside of the test"
        elif not mount.read_only and any(map(source_path.is_relative_to, KERNEL_FOLDERS)):
            yield f"it mounts {source_path} for writing, which cannot be copied: add `:ro`"


def _find_unsupported_files(service: Service, document: Mapping[str, Any]) -> Iterator[str]:
    for kind, references in (("configs", service.configs), ("secrets", service.secrets)):
        for reference in references:
            definition = document[kind][reference.source]
            for key in sorted(definition.keys() - {"name", "labels", "file", "environment", "content"}):
                if definition[key] and not key.startswith("x-"):
                    yield f"`{kind}.{reference.source}.{key}` is not supported: use `file`"
            if "file" in definition and not Path(definition["file"]).exists():
                yield f"there is no file {definition['file']}, which `{kind}.{reference.source}` names"


def _describe_replaced_resources(document: Mapping[str, Any], project: Project) -> Iterator[str]:
    """Yields notes that tell the user which network and volume settings of the Compose file are ignored.

    They are ignored because each run creates a new network and new volumes.
    """
    networks = {name for service in project.services.values() for name in service.networks}
    has_network_settings = any(_list_settings(document.get("networks", {}).get(name)) for name in networks)
    if len(networks) > 1 or has_network_settings:
        yield f"all services share one new network, which replaces {', '.join(sorted(networks))}"
    volumes = {mount.source for service in project.services.values() for mount in service.volumes}
    for name, definition in document.get("volumes", {}).items():
        if name in volumes and (settings := _list_settings(definition)):
            yield f"the volume {name} is a new local folder in each run; ignored: {', '.join(settings)}"
    for key, value in document.items():
        if value and key not in PROJECT_KEYS and not key.startswith("x-"):
            yield f"the top-level key `{key}` is ignored"


def _list_settings(definition: Mapping[str, Any] | None) -> list[str]:
    """Returns the names of the non-default settings of a Compose network or volume."""
    return [
        key
        for key, value in (definition or {}).items()
        if value and key != "name" and (key, value) not in (("driver", "bridge"), ("driver", "local"))
    ]
