"""Parses fault names that target a node or a group of nodes, and expands them into specific faults.

A name in `--faults` has the form TYPE[:AIM][:KIND]. For example, `kill:app:one` kills one of the app nodes.

- TYPE (`kill`) is the fault type.
- AIM (`app`) names a node, or a group of nodes. The code calls such a group a "role". A partition may name two sides,
  as in `partition:app/cache`. So may a request fault: first the senders, then the receivers.
- KIND (`one`) is the subtype of the fault.

The code calls the part AIM:KIND an "aimed variant". This module has no side effects.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import combinations
from random import Random
from typing import NamedTuple

from splitbrain.harness.faults.catalog import (
    DATA_LOSING_TYPES,
    FAULT_TYPES,
    get_named_kind,
    list_all_fault_variants,
    list_default_fault_variants,
)
from splitbrain.harness.faults.compound.catalog import COMPOUND, COMPOUND_FAULTS
from splitbrain.harness.faults.network.partition import PARTITION
from splitbrain.harness.faults.network.request import REQUEST
from splitbrain.harness.faults.process.restart import SUCCESSION
from splitbrain.harness.faults.scheduling.cluster_size import fault_fits_cluster
from splitbrain.harness.faults.targets import resolve_targets
from splitbrain.harness.topology import NO_PORT, RoleLayout, Topology
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.text import format_count

SIDE_SEPARATOR = "/"
# A partition between two groups of nodes has two forms. `all` cuts every link between the groups. `one` picks a node
# from each group, and cuts only their link.
KINDS_BETWEEN_SIDES = ("all", "one")
# The `isolate-*` partitions cut their targets off from the whole cluster. For example, `partition:db:isolate-one` cuts
# one db node off from all other nodes. In contrast, `partition:db:halves` cuts only links between db nodes.
TARGET_BY_ISOLATION_KIND = {"isolate-leader": "leader", "isolate-one": "one", "isolate-all": "all"}
LEADER_WORDS = frozenset({"leader", "leaders", "follower", "followers"})


class FaultName(NamedTuple):
    """The parts of a name in `--faults`. A part that the name leaves out is ""."""

    fault_type: str
    aim: str
    kind: str


def split_fault_name_at_colons(name: str, topology: Topology) -> FaultName:
    """Splits a name such as `kill`, `kill:leader`, `kill:cache` or `kill:master:leader`, without validating it."""
    fault_type, _, rest = name.partition(":")
    aim, colon, kind = rest.partition(":")
    if colon or SIDE_SEPARATOR in aim or (aim and aim in _list_aims(topology)):
        return FaultName(fault_type, aim, kind)
    return FaultName(fault_type, "", rest)


def does_fault_name_specify_target(name: str, topology: Topology) -> bool:
    return bool(split_fault_name_at_colons(name, topology).aim)


def _list_aims(topology: Topology) -> list[str]:
    return list(dict.fromkeys([*(role.name for role in topology.roles if role.name), *topology.node_ids]))


def resolve_fault_target_to_role(target_name: str, topology: Topology) -> RoleLayout:
    """Returns the role (a named group of nodes) called `target_name`. Given a node's name, returns that node's role."""
    return topology.role_of(target_name) if target_name in topology.node_ids else topology.role_named(target_name)


def resolve_fault_target_to_nodes(target_name: str, topology: Topology) -> tuple[str, ...]:
    return (target_name,) if target_name in topology.node_ids else topology.role_named(target_name).nodes


def expand_fault_name_per_target(name: str, topology: Topology) -> list[list[str]]:
    """Expands a name from `--faults` into the specific faults that it stands for.

    For example, `kill:cache` may give `[["cache:one", "cache:all"]]`: kill one cache node, or kill all of them. There
    is one inner list for each targeted node or group of nodes. The prefix `kill:` is left out.

    Raises `UsageError` if the name is invalid, or if no such fault is possible in this cluster.
    """
    if "" in name.split(":"):
        raise UsageError(f"the fault {name!r} has an empty part; write TYPE, TYPE:KIND, TYPE:AIM or TYPE:AIM:KIND")
    fault_type, aim, kind = split_fault_name_at_colons(name, topology)
    if SIDE_SEPARATOR in aim:
        return [_expand_fault_between_sides(FaultName(fault_type, aim, kind), topology)]
    known_kinds = _list_all_kinds(fault_type)
    if aim:
        require_known_name("role or node", aim, _list_aims(topology))
    if kind:
        choices = known_kinds if aim else [*known_kinds, *_list_aims(topology)]
        require_known_name(
            f"kind of {fault_type} fault" if aim else f"role, node or kind of {fault_type}", kind, choices
        )
    kinds = [kind] if kind else list_default_fault_variants_by_priority(fault_type)
    if aim:
        groups = [_list_variants_for_aim(fault_type, kinds, aim, topology)]
    else:
        groups = list_fault_variants_per_role(fault_type, kinds, topology)
        if fault_type == PARTITION.name and not kind:
            groups.append(list_partitions_between_roles(topology))
    if not any(groups):
        raise UsageError(
            f"{name} faults are not possible here: {_explain_no_variant(fault_type, kinds, aim, topology)}"
        )
    return [group for group in groups if group]


def list_fault_variants_per_role(fault_type: str, kinds: Sequence[str], topology: Topology) -> list[list[str]]:
    """Returns one list of possible faults for each group of nodes, such as `["app:one", "app:all"]`.

    Some groups, such as an in-memory cache, lose their data in a restart. Those groups are left out for kills and disk
    errors, unless that would leave no group at all. The user can still target such a group by naming it, as in
    `kill:cache`.
    """
    killable_roles = tuple(role for role in topology.roles if role.durable) or topology.roles
    harmless_kinds = [kind for kind in kinds if not get_named_kind(f"{fault_type}:{kind}").adds_kill]
    return [
        _list_variants_for_aim(fault_type, kinds if role in killable_roles else harmless_kinds, role.name, topology)
        for role in (killable_roles if fault_type in DATA_LOSING_TYPES else topology.roles)
    ]


def list_partitions_between_roles(topology: Topology) -> list[str]:
    """Returns a partition for each pair of roles (groups of nodes).

    For example, `app/cache:one` cuts one app node off from one cache node. With only two roles the list is empty,
    because isolating a node already tests the same thing.
    """
    if len(topology.roles) < 3:
        return []
    return [f"{left.name}{SIDE_SEPARATOR}{right.name}:one" for left, right in combinations(topology.roles, 2)]


def list_default_fault_variants_by_priority(fault_type: str) -> list[str]:
    """Returns the subtypes, such as `leader` and `all` for `kill`, that run if the user names only the fault type.

    The subtype that hits the leader comes first.
    """
    policy = FAULT_TYPES[fault_type].schedule_policy
    assert policy is not None
    kinds = sorted(list_default_fault_variants(fault_type), key=lambda kind: kind != policy.leader_variant)
    if fault_type == PARTITION.name:
        return list(dict.fromkeys([*TARGET_BY_ISOLATION_KIND, *kinds]))
    return kinds


def _list_all_kinds(fault_type: str) -> list[str]:
    return list(
        dict.fromkeys([*list_default_fault_variants_by_priority(fault_type), *list_all_fault_variants(fault_type)])
    )


def _expand_fault_between_sides(name: FaultName, topology: Topology) -> list[str]:
    sides = name.aim.split(SIDE_SEPARATOR)
    if name.fault_type not in {PARTITION.name, REQUEST.name} or len(sides) != 2:
        raise UsageError(
            f"{name.fault_type}:{name.aim} is not a fault: only partitions and request faults have two sides,"
            " as in partition:app/cache"
        )
    left, right = (
        resolve_fault_target_to_nodes(require_known_name("role or node", side, _list_aims(topology)), topology)
        for side in sides
    )
    if shared := [node for node in left if node in right]:
        raise UsageError(f"{name.fault_type}:{name.aim} has {shared[0]} on both sides")
    kinds: Sequence[str]
    if name.fault_type == REQUEST.name:
        kinds = list_all_fault_variants(REQUEST.name)
        if name.kind:
            kinds = [require_known_name("kind of request fault", name.kind, kinds)]
        if obstacle := _find_obstacle(REQUEST.name, kinds[0], sides[1], topology):
            raise UsageError(f"request:{name.aim} faults are not possible here: {obstacle}")
    elif name.kind:
        kinds = [require_known_name("kind of partition between two sides", name.kind, KINDS_BETWEEN_SIDES)]
    elif len(left) == len(right) == 1:
        kinds = KINDS_BETWEEN_SIDES[:1]
    else:
        kinds = KINDS_BETWEEN_SIDES
    return [f"{name.aim}:{kind}" for kind in kinds]


def _list_variants_for_aim(fault_type: str, kinds: Sequence[str], aim: str, topology: Topology) -> list[str]:
    """Returns the fault subtypes from `kinds` that can run on a target, each prefixed with the target's name.

    The target, `aim`, is a node or a group of nodes. For example, `aim="app"` and `kinds=["one", "all"]` give
    `["app:one", "app:all"]`.

    If two different subtypes have the same effect, only the first is kept. With a single app node, the example gives
    just `["app:one"]`. Exact repeats in `kinds`, as in `["one", "one"]`, are not removed.
    """
    kind_by_effect: dict[_Effect, str] = {}
    variants = []
    for kind in kinds:
        if _find_obstacle(fault_type, kind, aim, topology) is None:
            effect = _predict_effect(fault_type, kind, aim, topology)
            if kind_by_effect.setdefault(effect, kind) == kind:
                variants.append(f"{aim}:{kind}")
    return variants


class _Effect(NamedTuple):
    """Summarizes what a fault does, so that two names for the same fault can be recognized as duplicates."""

    kind: str
    node_count: int
    hits_leader: bool
    parameter_names: frozenset[str]


def _predict_effect(fault_type: str, kind: str, aim: str, topology: Topology) -> _Effect:
    nodes = resolve_fault_target_to_nodes(aim, topology)
    has_leader = resolve_fault_target_to_role(aim, topology).has_leader and len(nodes) > 1
    if fault_type == PARTITION.name and kind in TARGET_BY_ISOLATION_KIND:
        node_count = len(nodes) if kind == "isolate-all" else 1
        return _Effect("isolate", node_count, has_leader and kind == "isolate-leader", frozenset())
    policy = FAULT_TYPES[fault_type].schedule_policy
    assert policy is not None
    fault = policy.build_fault(fault_type, 1, kind, nodes, Random(0), 0, 1)  # noqa: S311 - not used for security
    node_count = len(resolve_targets(fault, "", nodes))
    return _Effect(fault.kind, node_count, has_leader and "leader" in fault.targets, frozenset(fault.parameters))


def _find_obstacle(fault_type: str, kind: str, aim: str, topology: Topology) -> str | None:
    """Returns why this fault cannot run on the node or group of nodes named `aim`, or None if it can."""
    role, nodes = resolve_fault_target_to_role(aim, topology), resolve_fault_target_to_nodes(aim, topology)
    definition = FAULT_TYPES[fault_type]
    if definition.hits_requests and not role.serves_clients and topology.port_of(nodes[0]) == NO_PORT:
        return f"{aim} has no port, so it receives no requests"
    is_administrative = bool(definition.real and definition.real.adapter_methods)
    names_leader = not LEADER_WORDS.isdisjoint(kind.split("-"))
    if (is_administrative or names_leader) and not role.has_leader:
        return f"{aim} has no leader"
    follows_leader = role.has_leader and (names_leader or get_named_kind(f"{fault_type}:{kind}").follows_leader)
    if follows_leader and nodes != role.nodes:
        return f"{aim} is one node, which need not be the leader"
    if follows_leader and kind == SUCCESSION and role.limits_outages:
        # Reject `restart:succession`, because it could take down more nodes at once than this group of nodes allows. It
        # kills each new leader even if the previous one has not restarted yet.
        return _describe_outage_limit(role)
    if _reaches_other_roles(fault_type, kind):
        other_count = len(topology.node_ids) - (len(nodes) if kind == "isolate-all" else 1)
        return None if other_count else f"{aim} has no links to other nodes"
    # Each fault needs a minimum number of nodes. Which nodes count depends on the fault:
    #
    # - A partition or a multi-step fault takes place entirely among the nodes that the user has named, so only those
    #   count.
    # - For other faults, the target's whole group counts. For example, when one of three db nodes is killed, the count
    #   is three.
    node_count = len(nodes) if fault_type in {PARTITION.name, COMPOUND.name} else len(role.nodes)
    if not fault_fits_cluster(f"{fault_type}:{kind}", node_count):
        return f"{aim} has only {format_count(node_count, 'node')}"
    if fault_type == COMPOUND.name:
        return _find_obstacle_to_compound_fault(kind, role)
    is_rolling = FAULT_TYPES[fault_type].rolling
    down_count = 1 if is_rolling else _predict_effect(fault_type, kind, aim, topology).node_count
    if definition.can_cause_outage and down_count > role.max_nodes_down:
        return _describe_outage_limit(role)
    return None


def _reaches_other_roles(fault_type: str, kind: str) -> bool:
    """Returns whether a fault affects the links between its targets and every other node in the cluster."""
    if fault_type == PARTITION.name:
        return kind in TARGET_BY_ISOLATION_KIND
    return FAULT_TYPES[fault_type].select_edges is not None


def _find_obstacle_to_compound_fault(kind: str, role: RoleLayout) -> str | None:
    if role.limits_outages:
        return _describe_outage_limit(role)
    excluded_types = () if role.durable else DATA_LOSING_TYPES
    if not COMPOUND_FAULTS[kind].is_possible(excluded_types, node_count=len(role.nodes), has_leader=role.has_leader):
        return f"it needs a leader and durable nodes, which {role.name} does not both have"
    return None


def _describe_outage_limit(role: RoleLayout) -> str:
    return f"at most {format_count(role.max_nodes_down, 'node')} of {role.name} may be down (`at_most_down`)"


def _explain_no_variant(fault_type: str, kinds: Sequence[str], aim: str, topology: Topology) -> str:
    aims = [aim] if aim else [role.name for role in topology.roles]
    # None of the fault's subtypes (such as `leader` and `one`) can run here. Report the reason for the last subtype,
    # which is the most general. The first subtype targets the leader, so its reason might be an unhelpful "has no
    # leader".
    reasons = [_find_obstacle(fault_type, kinds[-1], name, topology) or f"{name} is not durable" for name in aims]
    return "; ".join(reasons)
