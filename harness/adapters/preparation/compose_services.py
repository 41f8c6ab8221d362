"""Prepares an adapter that uses Docker Compose: turns its services into groups of nodes, and builds their images."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

import msgspec

from splitbrain.harness.adapters.declarations.compose import ComposeDeclaration
from splitbrain.harness.adapters.declarations.roles import Role, RoleDefaults, RoleError, assign_node_names_to_roles
from splitbrain.harness.adapters.loader import AdapterCapabilities, AdapterChoice
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.compose.docker_compose_cli import ComposeSource
from splitbrain.harness.compose.mounts import choose_host_paths_for_volumes
from splitbrain.harness.compose.project_containers import Deployment, Instance
from splitbrain.harness.compose.project_loader import load_project
from splitbrain.harness.compose.project_model import Project
from splitbrain.harness.compose.service_images import describe_platform_mismatches, ensure_service_images
from splitbrain.harness.compose.stop_signal import find_stop_signal
from splitbrain.harness.containers.docker_engine import connect_to_engine
from splitbrain.harness.topology import NO_PORT, RoleLayout
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.text import join_with_and

MAX_ONE_SHOT_CONTAINERS = 50


def load_compose_file_and_build_images(
    selected_adapter: AdapterChoice,
    capabilities: AdapterCapabilities,
    image_build: str | None,
    print_message: Callable[[str], None],
) -> tuple[AdapterCapabilities, Deployment]:
    """Loads an adapter's Compose file. Returns the adapter's updated capabilities, and the containers to run.

    Raises `UsageError` if the user has passed `--build image:NAME` (`image_build`), because the Compose file already
    names the images. Other problems raise `UsageError` or `ClusterError`.
    """
    if image_build:
        raise UsageError(
            "the Compose file names the images, so --build cannot; use a variable there, and change it with --set"
        )
    declaration = capabilities.compose
    assert declaration is not None
    source = ComposeSource(
        _locate_files(declaration, capabilities.repository, selected_adapter.source),
        declaration.profiles,
        {name: _format_variable(value) for name, value in capabilities.settings.items()},
    )
    loaded = load_project(source, declaration.skip)
    loaded.require_supported()
    project = loaded.project
    defaults = RoleDefaults(
        capabilities.port, "", capabilities.durable, capabilities.fails_fast, capabilities.has_leader
    )
    try:
        layouts, instances = assign_compose_services_to_roles(
            project, declaration, selected_adapter.role_counts, defaults
        )
    except RoleError as error:
        raise ClusterError(f"{capabilities.name}.{error}") from error
    with contextlib.closing(connect_to_engine()) as engine:
        images = ensure_service_images(engine, source, project, print_message)
    deployment = Deployment(project, images, instances, declaration.host_ports)
    for service in project.services:
        find_stop_signal(deployment, service)  # Reject an unknown signal before anything starts.
    notes = [
        *loaded.notes,
        *describe_platform_mismatches(project, images),
        *choose_host_paths_for_volumes(deployment).notes,
    ]
    if selected_adapter.settings.get("cluster") == "local":
        notes.insert(0, "the services run in Docker, not on the cluster `local`")
    if unlisted := [layout.name for layout in layouts if layout.name not in declaration.roles]:
        notes.append(f"the adapter has no role for {join_with_and(unlisted)}, so no port is checked there")
    for note in notes:
        print_message(f"{source.label}: {note}")
    capabilities = msgspec.structs.replace(
        capabilities,
        roles=layouts,
        durable=any(layout.durable for layout in layouts),
        fails_fast=any(layout.fails_fast for layout in layouts),
    )
    return capabilities, deployment


def _locate_files(declaration: ComposeDeclaration, repository: str, sources_under_test: str) -> tuple[Path, ...]:
    """Returns the paths of the Compose files.

    If a file is part of the store's git repository, its copy in the revision under test is used.
    """
    files = []
    for file in map(Path, declaration.files):
        if repository and file.is_relative_to(repository):
            files.append(Path(sources_under_test) / file.relative_to(repository))
        else:
            files.append(file)
    return tuple(files)


def _format_variable(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def assign_compose_services_to_roles(
    project: Project, declaration: ComposeDeclaration, role_counts: Mapping[str, int], defaults: RoleDefaults
) -> tuple[tuple[RoleLayout, ...], tuple[Instance, ...]]:
    """Groups the services of a Compose project into roles (kinds of nodes).

    Returns the roles and the containers to run. One-shot services, which run once during setup, belong to no role.

    Raises `RoleError` if the adapter's roles do not match the services, and `UsageError` if there are too many one-shot
    containers.
    """
    for name in declaration.one_shot:
        require_known_name("service in `one_shot`:", name, project.services)
    one_shots = {*declaration.one_shot, *project.find_awaited_one_shots()}
    roles = {
        name: dataclasses.replace(role, services=tuple(role.services) or (name,))
        for name, role in declaration.roles.items()
    }
    _validate_services_of_roles(project, roles, one_shots)
    assigned = one_shots.union(*(role.services for role in roles.values()))
    for name in project.services:
        if name not in assigned:
            if name in roles:
                raise RoleError(f"roles[{name!r}] has the name of a service that is not among its `services`")
            roles[name] = Role(port=NO_PORT, services=(name,))
    roles = {name: _complete_role(project, name, role) for name, role in roles.items()}
    layouts = assign_node_names_to_roles(roles, role_counts, defaults)
    nodes = [node for layout in layouts for node in _list_nodes(project, roles[layout.name].services, layout.nodes)]
    one_shot_instances = [
        Instance(name if service.replica_count == 1 else f"{name}-{replica}", name, replica, is_node=False)
        for name, service in project.services.items()
        if name in one_shots
        for replica in range(1, service.replica_count + 1)
    ]
    if len(one_shot_instances) > MAX_ONE_SHOT_CONTAINERS:
        raise UsageError(f"a project can have at most {MAX_ONE_SHOT_CONTAINERS} one-shot containers")
    return layouts, (*nodes, *one_shot_instances)


def _validate_services_of_roles(project: Project, roles: Mapping[str, Role], one_shots: set[str]) -> None:
    role_by_service: dict[str, str] = {}
    for name, role in roles.items():
        for service in role.services:
            if service not in project.services:
                raise RoleError(
                    f"roles[{name!r}] needs a service {service!r}, but the services are"
                    f" {join_with_and(list(project.services))}; name the role's services with Role(services=[...])"
                )
            if service in one_shots:
                raise RoleError(f"roles[{name!r}] has {service}, which is a one-shot service and so cannot be a node")
            if service in role_by_service:
                raise RoleError(f"roles has the service {service} twice: in {role_by_service[service]} and in {name}")
            role_by_service[service] = name


def _complete_role(project: Project, name: str, role: Role) -> Role:
    """Returns a copy of `role` (one kind of node), with missing details filled in from the Compose file.

    The details are the number or the names of the nodes, and whether a node is allowed to exit and be restarted.
    """
    services = [project.services[service] for service in role.services]
    fails_fast = role.fails_fast
    if fails_fast is None and any(service.expects_restart for service in services):
        fails_fast = True
    # Ignore the start order that the adapter declares (`starts_after`), and rely on `depends_on` in the Compose file.
    # `starts_after` can only order whole groups of nodes, but `depends_on` can also order the nodes within a group.
    role = dataclasses.replace(role, fails_fast=fails_fast, starts_after=())
    if len(services) == 1:
        is_sized_by_adapter = role.names or role.count != 1
        return role if is_sized_by_adapter else dataclasses.replace(role, count=services[0].replica_count)
    names = [
        service_name if service.replica_count == 1 else f"{service_name}-{replica}"
        for service_name, service in zip(role.services, services, strict=True)
        for replica in range(1, service.replica_count + 1)
    ]
    if role.count not in {1, len(names)} or len(role.names) not in {0, len(names)}:
        raise RoleError(f"roles[{name!r}] has {len(names)} containers; `count` and `names` cannot change that number")
    return dataclasses.replace(role, names=role.names or names)


def _list_nodes(project: Project, services: Sequence[str], node_names: Sequence[str]) -> Iterator[Instance]:
    remaining_names = iter(node_names)
    for service in services:
        count = len(node_names) if len(services) == 1 else project.services[service].replica_count
        for replica in range(1, count + 1):
            yield Instance(next(remaining_names), service, replica)
