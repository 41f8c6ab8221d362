"""Defines the class `Compose`, which an adapter uses to declare its Docker Compose files, and reads such declarations.

docs/compose.md is the guide. This module runs in the adapter's environment, so it uses only the standard library
and msgspec.
"""

from __future__ import annotations

import inspect
import os
from collections.abc import Mapping, Sequence
from pathlib import Path

import msgspec

from splitbrain.harness.adapters.api import System
from splitbrain.harness.adapters.declarations.roles import Role, RoleError, validate_role

# An adapter that uses Docker Compose must not set these attributes, because its Compose file already determines them.
REPLACED_ATTRIBUTES = ("image", "dockerfile", "packages", "run_as")
REPLACED_ROLE_FIELDS = {"image": "image", "run_as": "user", "starts_after": "depends_on"}


class Compose:
    """A Compose project. `compose = "compose.yaml"` is short for `compose = Compose("compose.yaml")`."""

    def __init__(
        self,
        *files: str | os.PathLike[str],
        one_shot: Sequence[str] = (),
        skip: Sequence[str] = (),
        profiles: Sequence[str] = (),
        host_ports: Sequence[int] = (),
    ) -> None:
        """Describes which Compose files and services make up the store under test.

        Args:
            files: the Compose files, relative to the adapter's file. Later ones override earlier ones.
            one_shot: services that run to completion before the load starts. There is no need to list a service if
                another one depends on it with the condition `service_completed_successfully`.
            skip: services that are not started, such as dashboards.
            profiles: the profiles to enable.
            host_ports: the ports of this machine to which clients may connect, such as that of a helper. Published
                ports lead to the test's containers, and all others are refused.
        """
        if not files or not all(isinstance(file, str | os.PathLike) for file in files):
            raise TypeError('Compose needs the names of its files, as in Compose("compose.yaml", "test.yaml")')
        for name, value in {"one_shot": one_shot, "skip": skip, "profiles": profiles}.items():
            if not isinstance(value, list | tuple) or not all(isinstance(item, str) for item in value):
                raise TypeError(f"`{name}` of Compose is {value!r}; it must be a list of names")
        if not is_port_list(host_ports):
            raise TypeError(f"`host_ports` of Compose is {host_ports!r}; it must be a list of ports, such as [8474]")
        self.files = files
        self.one_shot = tuple(one_shot)
        self.skip = tuple(skip)
        self.profiles = tuple(profiles)
        self.host_ports = tuple(host_ports)


def is_port_list(value: object) -> bool:
    return isinstance(value, list | tuple | range) and all(type(port) is int and 0 < port < 1 << 16 for port in value)


class ComposeDeclaration(msgspec.Struct, frozen=True):
    """An adapter's Docker Compose settings and its kinds of nodes (roles), as plain data.

    The harness later fills in further details of each role, such as its number of nodes, from the Compose file.
    """

    files: tuple[str, ...]
    one_shot: tuple[str, ...]
    skip: tuple[str, ...]
    profiles: tuple[str, ...]
    roles: dict[str, Role]
    host_ports: tuple[int, ...] = ()


def read_compose_declaration(system: System) -> ComposeDeclaration | None:
    """Returns the adapter's Docker Compose settings, or None if it has none. Raises `RoleError` if they are invalid."""
    has_command = type(system).command is not System.command
    is_external = system.settings.get("cluster") not in {"local", "docker"}
    if has_command or is_external:
        # This adapter does not seem to use Docker Compose, so its attribute `compose` may be something unrelated. It
        # could even be a property that fails or starts containers. So look the attribute up without evaluating it.
        compose = inspect.getattr_static(system, "compose", None)
    else:
        compose = getattr(system, "compose", None)
        if isinstance(compose, str | os.PathLike):
            compose = Compose(compose)
    if not isinstance(compose, Compose):
        roles = inspect.getattr_static(system, "roles", None)
        for name, role in roles.items() if isinstance(roles, Mapping) else ():
            if isinstance(role, Role) and role.services:
                raise RoleError(f"roles[{name!r}] has `services`, so the adapter needs `compose`, and no `command`")
        return None
    if has_command:
        raise RoleError("command is not used, because the Compose file says how nodes start; remove it")
    for name in REPLACED_ATTRIBUTES:
        if getattr(system, name):
            raise RoleError(f"{name} is not used together with `compose`; say that in the Compose file")
    folder = Path(inspect.getfile(type(system))).parent
    files = tuple(os.path.normpath(folder / file) for file in compose.files)
    host_ports = (*compose.host_ports, *system.host_ports)
    return ComposeDeclaration(files, compose.one_shot, compose.skip, compose.profiles, _read_roles(system), host_ports)


def _read_roles(system: System) -> dict[str, Role]:
    roles = getattr(system, "roles", None)
    if not isinstance(roles, Mapping) or not roles:
        raise RoleError('roles must say which service serves clients, as in {"app": Role(port=8000, clients=True)}')
    for name, role in roles.items():
        validate_role(name, role, list(roles))
        for field, key in REPLACED_ROLE_FIELDS.items():
            if getattr(role, field):
                raise RoleError(f"roles[{name!r}].{field} is not used with `compose`; set `{key}` in the Compose file")
    return dict(roles)
