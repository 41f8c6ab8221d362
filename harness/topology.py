"""Describes which nodes a cluster has, and what kind of node each one is, such as `db` or `cache`.

A kind of node is called a role. This is unrelated to Raft's roles, such as leader. If a store's adapter declares no
roles, the nodes are named n1, n2 and so on, and all share one unnamed role.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property

import msgspec

UNNAMED_ROLE = ""
NO_PORT = 0
"""The placeholder port for a kind of node (role) that accepts no connections, such as a background worker."""

MULTI_NODE_TARGETS = frozenset({"minority", "majority", "all", "followers"})
SYMBOLIC_TARGETS = MULTI_NODE_TARGETS | {"leader", "one", "actor"}
"""Faults use these words to select nodes (see `harness/faults/targets.py`), so no role or node may have such a name."""


class RoleLayout(msgspec.Struct, frozen=True):
    """Holds the nodes that share one role, such as `db` or `cache`, and the adapter's settings for that role.

    `Role` in the adapter API describes the settings.
    """

    name: str
    nodes: tuple[str, ...]
    port: int = NO_PORT
    serves_clients: bool = True
    has_leader: bool = False
    durable: bool = True
    fails_fast: bool = False
    at_most_down: int | None = None
    starts_after: tuple[str, ...] = ()
    run_as: str = ""
    image: str = ""
    node_ports: tuple[int, ...] = ()
    """The port of each node, if the nodes do not all use `port`."""

    @property
    def max_nodes_down(self) -> int:
        return len(self.nodes) if self.at_most_down is None else min(self.at_most_down, len(self.nodes))

    @property
    def limits_outages(self) -> bool:
        """Returns whether faults must leave at least one node of this role (such as `db` or `cache`) running."""
        return self.max_nodes_down < len(self.nodes)


class Topology(msgspec.Struct, frozen=True, dict=True):
    """Lists the nodes of a cluster by role, such as `db` or `cache`. The roles are in the adapter's order."""

    roles: tuple[RoleLayout, ...]

    @property
    def has_named_roles(self) -> bool:
        return self.roles[0].name != UNNAMED_ROLE

    @cached_property
    def node_ids(self) -> tuple[str, ...]:
        return tuple(node for role in self.roles for node in role.nodes)

    @cached_property
    def client_nodes(self) -> tuple[str, ...]:
        """Returns the nodes that clients send operations to."""
        return tuple(node for role in self.roles if role.serves_clients for node in role.nodes)

    @property
    def roles_with_leader(self) -> tuple[RoleLayout, ...]:
        return tuple(role for role in self.roles if role.has_leader)

    def home_node_of(self, worker: int) -> str:
        """Returns the node that a client is assigned to. A partition always puts the client on that node's side."""
        return self.client_nodes[worker % len(self.client_nodes)]

    def role_named(self, name: str) -> RoleLayout:
        return next(role for role in self.roles if role.name == name)

    def port_of(self, node: str) -> int:
        role = self.role_of(node)
        return role.node_ports[role.nodes.index(node)] if role.node_ports else role.port

    def role_of(self, node: str) -> RoleLayout:
        return next(role for role in self.roles if node in role.nodes)


def generate_node_names(count: int) -> tuple[str, ...]:
    """Returns the default node names: n1, n2 and so on."""
    return tuple(f"n{number}" for number in range(1, count + 1))


def make_uniform_topology(node_ids: Sequence[str], *, has_leader: bool, port: int = NO_PORT) -> Topology:
    """Returns the topology of a cluster whose nodes are all alike, with no separate roles such as `db` and `cache`."""
    return Topology((RoleLayout(UNNAMED_ROLE, tuple(node_ids), port, has_leader=has_leader),))
