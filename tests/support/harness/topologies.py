"""Topologies of stores with roles, for tests that start no nodes."""

from __future__ import annotations

from splitbrain.harness.adapters.declarations.roles import Role, RoleDefaults, assign_node_names_to_roles
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.topology import Topology


def lay_out(roles, counts=None):
    has_leader = any(role.leader for role in roles.values())
    defaults = RoleDefaults(port=8000, run_as="", durable=True, fails_fast=False, has_leader=has_leader)
    return Topology(assign_node_names_to_roles(roles, counts or {}, defaults))


def make_plan_with_roles(topology, **fields):
    has_leader = bool(topology.roles_with_leader)
    return Plan(system="store.py", roles=topology.roles, nodes=len(topology.node_ids), has_leader=has_leader, **fields)


SHOP = lay_out({"db": Role(port=5432), "cache": Role(durable=False), "app": Role(count=2, clients=True)})
FILE_STORE = lay_out(
    {
        "master": Role(count=3, leader=True),
        "volume": Role(count=3, at_most_down=1),
        "filer": Role(count=2, clients=True),
    }
)
SHARDS = lay_out({name: Role(count=3, leader=True, starts_after=()) for name in ("east", "west")})
