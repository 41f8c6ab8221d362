"""Defines `Role`, which lets an adapter declare different kinds of nodes, and derives the cluster's nodes from them.

docs/roles.md is the reference. This module runs in the adapter's environment, so it uses only the standard library and
msgspec.
"""

from __future__ import annotations

import graphlib
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from splitbrain.harness.topology import SYMBOLIC_TARGETS, RoleLayout
from splitbrain.harness.util.errors import UsageError, require_known_name

# Names of roles and nodes are restricted to these characters, because they appear in folder names, host names and the
# `--faults` option. A comma, colon or slash would be taken for a separator there.
NAME_PATTERN = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,49}")
MAX_PORT = 65535


@dataclass(frozen=True, kw_only=True)
class Role:
    """One kind of node, such as a database, a cache or the replicas of one shard."""

    count: int = 1
    """The number of nodes. `--nodes ROLE=COUNT` changes it."""
    port: int | Sequence[int] | None = None
    """The port on which the role's nodes listen. The default is `System.port`.

    Use a list to give each node its own port, or 0 if the nodes do not listen on any port.
    """
    clients: bool = False
    """Whether clients send operations to these nodes. If no role sets this, all roles with a port serve clients."""
    leader: bool = False
    """Whether one of these nodes is the role's leader, according to the adapter's `is_leader`."""
    run_as: str | None = None
    """The user that runs the nodes. The default is `System.run_as`."""
    durable: bool | None = None
    """Whether a node keeps its data when it is killed. The default is `System.durable`."""
    fails_fast: bool | None = None
    """Whether a node may exit when it cannot continue, and expects a restart. The default is `System.fails_fast`."""
    at_most_down: int | None = None
    """How many of the nodes may be down at once. By default, all of them may."""
    starts_after: Sequence[str] | None = None
    """The roles that must be ready before these nodes first start. The default is all roles that are listed earlier."""
    image: str = ""
    """The container image of the nodes. The default is the adapter's image."""
    names: Sequence[str] = ()
    """The names of the nodes, in place of `count`. By default, nodes are named after the role: db, or app1 and app2."""
    services: Sequence[str] = ()
    """The services of the adapter's Compose file that form the role. The default is the one with the role's name."""


@dataclass(frozen=True)
class RoleDefaults:
    """The default settings for each kind of node (`Role`). They come from the adapter's own attributes."""

    port: int
    run_as: str
    durable: bool
    fails_fast: bool
    has_leader: bool


class RoleError(Exception):
    """An adapter's `roles` or `compose` declaration is invalid. The message starts with the faulty attribute's name."""


def read_roles(adapter: object) -> Mapping[str, Role]:
    """Raises `RoleError` unless the attribute `roles` is a dict, or absent."""
    roles = getattr(adapter, "roles", None) or {}
    if not isinstance(roles, Mapping):
        found = "a method" if callable(roles) else f"a {type(roles).__name__}"
        raise RoleError(f'roles is {found}; it must be a dict that names each role, as in {{"db": Role(port=5432)}}')
    return roles


def assign_node_names_to_roles(
    roles: Mapping[str, Role], counts: Mapping[str, int], defaults: RoleDefaults
) -> tuple[RoleLayout, ...]:
    """Validates an adapter's roles (kinds of nodes), and gives each node a name.

    `counts` holds the user's `--nodes ROLE=COUNT` options. Raises `RoleError` for a mistake in the adapter, and
    `UsageError` for a mistake in `counts`.
    """
    for name, role in roles.items():
        validate_role(name, role, list(roles))
    for name in counts:
        if roles[require_known_name("role", name, roles)].names:
            raise UsageError(f"--nodes cannot change the role {name}, because its adapter names each of its nodes")
    _validate_leaders(roles, has_is_leader=defaults.has_leader)
    all_serve_clients = not any(role.clients for role in roles.values())
    layouts = []
    for index, (name, role) in enumerate(roles.items()):
        nodes = tuple(role.names) or _name_nodes(name, counts.get(name, role.count))
        node_ports = tuple(role.port) if isinstance(role.port, Sequence) else ()
        if node_ports and len(node_ports) != len(nodes):
            raise RoleError(f"roles[{name!r}] has {len(nodes)} nodes, but a list of {len(node_ports)} ports")
        port = role.port if isinstance(role.port, int) else (*node_ports, defaults.port)[0]
        layout = RoleLayout(
            name,
            nodes=nodes,
            port=port,
            serves_clients=role.clients or (all_serve_clients and bool(port)),
            has_leader=role.leader or (defaults.has_leader and len(roles) == 1),
            durable=defaults.durable if role.durable is None else role.durable,
            fails_fast=defaults.fails_fast if role.fails_fast is None else role.fails_fast,
            at_most_down=role.at_most_down,
            starts_after=tuple(list(roles)[:index] if role.starts_after is None else role.starts_after),
            run_as=defaults.run_as if role.run_as is None else role.run_as,
            image=role.image,
            node_ports=node_ports,
        )
        layouts.append(layout)
    _validate_layouts(layouts)
    return tuple(layouts)


def _name_nodes(role_name: str, count: int) -> tuple[str, ...]:
    if count == 1:
        return (role_name,)
    # If the role's name ends in a digit, put a hyphen before the node's number: `shard1-1` rather than `shard11`.
    separator = "-" if role_name[-1].isdigit() else ""
    return tuple(f"{role_name}{separator}{number}" for number in range(1, count + 1))


def validate_role(name: object, role: object, all_names: Sequence[str]) -> None:
    _validate_name(name, "a role")
    if not isinstance(role, Role):
        raise RoleError(f"roles[{name!r}] is {role!r}; it must be a Role")
    expectations = {
        "count": (_is_integer_from(role.count, 1), "a number of nodes, at least 1"),
        "port": (role.port is None or _is_port_or_ports(role.port), "a port, 0, or a list with the port of each node"),
        "clients": (isinstance(role.clients, bool), "True or False"),
        "leader": (isinstance(role.leader, bool), "True or False"),
        "run_as": (isinstance(role.run_as, str | None), "the name of a user"),
        "durable": (isinstance(role.durable, bool | None), "True or False"),
        "fails_fast": (isinstance(role.fails_fast, bool | None), "True or False"),
        "at_most_down": (role.at_most_down is None or _is_integer_from(role.at_most_down, 0), "a number of nodes"),
        "starts_after": (
            isinstance(role.starts_after, list | tuple | None)
            and all(other in all_names for other in role.starts_after or ()),
            f"a list of roles out of {', '.join(map(str, all_names))}",
        ),
        "image": (isinstance(role.image, str), "the name of a container image"),
        "names": (isinstance(role.names, list | tuple), "a list of node names"),
        "services": (
            isinstance(role.services, list | tuple) and all(isinstance(service, str) for service in role.services),
            "a list of the Compose file's services",
        ),
    }
    for field, (is_valid, expected) in expectations.items():
        if not is_valid:
            raise RoleError(f"roles[{name!r}].{field} is {getattr(role, field)!r}; it must be {expected}")
    for node in role.names:
        _validate_name(node, "a node")
    if role.names and role.count not in {1, len(role.names)}:
        raise RoleError(f"roles[{name!r}] has {len(role.names)} names, but a count of {role.count}; leave out `count`")


def _is_port_or_ports(value: object) -> bool:
    if isinstance(value, list | tuple):
        return bool(value) and all(_is_integer_from(port, 1) and port <= MAX_PORT for port in value)
    return isinstance(value, int) and _is_integer_from(value, 0) and value <= MAX_PORT


def _is_integer_from(value: object, minimum: int) -> bool:
    return isinstance(value, int) and not isinstance(value, bool) and value >= minimum


def _validate_name(name: object, noun: str) -> None:
    if not isinstance(name, str) or not NAME_PATTERN.fullmatch(name):
        raise RoleError(f"roles has {noun} called {name!r}; use up to 50 letters, digits, dots, dashes and underscores")
    if name in SYMBOLIC_TARGETS:
        raise RoleError(f"roles has {noun} called {name!r}, a word with which faults select nodes; choose another name")


def _validate_leaders(roles: Mapping[str, Role], *, has_is_leader: bool) -> None:
    names = [name for name, role in roles.items() if role.leader]
    if names and not has_is_leader:
        raise RoleError(f"roles[{names[0]!r}] has a leader, so the adapter needs a method is_leader(self, node)")
    if has_is_leader and not names and len(roles) > 1:
        raise RoleError("roles does not say which nodes `is_leader` is for; add leader=True to each role with a leader")


def _validate_layouts(layouts: Sequence[RoleLayout]) -> None:
    """Checks that the adapter's roles (kinds of nodes) fit together, and raises `RoleError` if they do not.

    All names must be unique, at least one role must serve clients, and no roles may wait for each other to start.
    """
    names = Counter(name for layout in layouts for name in {layout.name, *layout.nodes})
    node_names = Counter(node for layout in layouts for node in layout.nodes)
    if repeated := [name for name, count in (names | node_names).items() if count > 1]:
        raise RoleError(f"roles uses the name {repeated[0]!r} twice; each role and each node needs a name of its own")
    if not any(layout.serves_clients for layout in layouts):
        raise RoleError("roles has no role that serves clients; give one a port and clients=True")
    try:
        graphlib.TopologicalSorter({layout.name: layout.starts_after for layout in layouts}).prepare()
    except graphlib.CycleError as error:
        cycle = " after ".join(reversed(error.args[1]))
        raise RoleError(f"roles cannot start, since they wait for each other ({cycle}); set `starts_after`") from error
