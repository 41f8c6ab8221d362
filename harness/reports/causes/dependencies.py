"""Says which other nodes a node depends on, such as its database.

A store can consist of several groups of nodes. Some groups serve clients. Others, called backends, serve only other
nodes, as a database or a cache does.

A fault can explain a node's response only if it hit something that the node depends on:

- A node depends on all backends.
- A node normally depends on its own group. But if the group has no leader and the store has a backend, the group's
  nodes count as independent. An example is web servers that keep their state in a database.
- A node does not depend on other groups that serve clients, such as other shards.
"""

from __future__ import annotations

from collections.abc import Collection

from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.topology import NO_PORT, RoleLayout


def list_unreachable_required_peers(run: RunFiles, node: str, unreachable_peers: Collection[str]) -> list[str]:
    """Returns the peers that `node` needs for a correct response, but cannot reach.

    A node needs a majority of each group that it depends on, such as its own shard or its database. For example, in a
    shard of three nodes, one unreachable peer does not matter and is not returned. If two are unreachable, both are
    returned.
    """
    has_backend = any(_is_backend(role) for role in run.roles)
    groups = [
        role.nodes
        for role in run.roles
        if _is_backend(role) or (node in role.nodes and (role.has_leader or not has_backend))
    ]
    needed_peers = []
    for nodes in groups if run.roles else [tuple(run.nodes)]:
        unreachable = [peer for peer in unreachable_peers if peer in nodes]
        if len(unreachable) * 2 >= len(nodes):
            needed_peers += unreachable
    return needed_peers


def list_backend_nodes(run: RunFiles) -> set[str]:
    return {node for role in run.roles if _is_backend(role) for node in role.nodes}


def _is_backend(role: RoleLayout) -> bool:
    return not role.serves_clients and role.port != NO_PORT
