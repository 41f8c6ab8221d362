"""Guesses which services of a Compose file speak a standard protocol, and with which credentials."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from itertools import pairwise

from msgspec.structs import replace

from splitbrain.harness.compose.project_model import Project, Service
from splitbrain.harness.compose.service_purposes import RoleGuess, guess_product

LOAD_BALANCER = re.compile(r"(^|/)(nginx|haproxy|traefik|envoy|caddy)([:@]|$)")


def guess_load_balancers(project: Project) -> list[str]:
    """Returns the proxies that no service depends on. They would retry requests, and hide which node has responded."""
    needed = {other for service in project.services.values() for other in service.depends_on}
    return [
        name for name, service in project.services.items() if LOAD_BALANCER.search(service.image) and name not in needed
    ]


def aim_clients_at_protocol(
    project: Project, roles: Sequence[RoleGuess], ports: Sequence[int]
) -> list[RoleGuess] | None:
    """Returns the roles with clients at the servers of the protocol, whose usual `ports` are given.

    Returns None if no service seems to speak it.
    """
    servers = {role.name: server for role in roles if (server := _match_protocol(project, role, ports))}
    if not servers:
        return None
    # A primary and its replicas may be different roles. Another image is another store, such as a backend.
    main_role = max(servers.values(), key=lambda role: (role.serves_clients, len(role.ports)))
    image = project.services[main_role.services[0]].image
    return [
        replace(servers[role.name], serves_clients=True)
        if role.name in servers and project.services[role.services[0]].image == image
        else replace(role, serves_clients=False)
        for role in roles
    ]


def _match_protocol(project: Project, role: RoleGuess, ports: Sequence[int]) -> RoleGuess | None:
    if set(role.ports) & set(ports):
        return role
    service = project.services[role.services[0]]
    declared = {*(str(port.target) for port in service.ports), *(text.removesuffix("/tcp") for text in service.expose)}
    for port in ports:
        if str(port) in declared:
            return replace(role, ports=(port,) * len(role.ports), port_origin="the protocol")
    product = guess_product(role.services[0], service)
    return role if product and product.client_port in ports else None


def find_setting(services: Sequence[Service], patterns: Sequence[str]) -> tuple[str, str] | None:
    """Returns the name and value of the variable or command-line option that matches the earliest glob pattern."""
    settings = [setting for service in services for setting in _iter_settings(service)]
    for pattern in patterns:
        for name, value in settings:
            if value and fnmatchcase(name, pattern) and name.isprintable():
                return name, value
    return None


def _iter_settings(service: Service) -> Iterator[tuple[str, str | None]]:
    yield from service.environment.items()
    words = [*(service.entrypoint or ()), *(service.command or ())]
    if words[1:2] == ["-c"] and words[0].endswith("sh"):
        with suppress(ValueError):
            words = shlex.split(" ".join(words[2:]))
        words = [(service.environment.get(word.strip("${}")) or "") if "$" in word else word for word in words]
    for word, following in pairwise([*words, ""]):
        if word.startswith("-"):
            name, equals, value = word.partition("=")
            yield name, value if equals else following
