"""Builds a fault from a name such as `kill:leader`, for use in pytest tests and hand-written fault schedules."""

from __future__ import annotations

from collections.abc import Collection
from random import Random

from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.spec import FAULT_NAMES_BY_KIND
from splitbrain.harness.faults.catalog import SCHEDULABLE_TYPES, expand_short_fault_name, list_all_fault_variants
from splitbrain.harness.faults.scheduling.aimed_faults import build_scheduling_rules_for_fault_type
from splitbrain.harness.faults.scheduling.aims import expand_fault_name_per_target
from splitbrain.harness.topology import Topology
from splitbrain.harness.util.errors import UsageError, require_known_name


def build_fault_from_name(
    name: str, topology: Topology, number: int, at_ns: int, until_ns: int, custom_faults: Collection[str] = ()
) -> Fault:
    """Builds a fault from a name such as `kill` or `kill:leader`. Raises `UsageError` if there is no such fault.

    A general name such as `partition` covers several variants of the fault, and the first variant is used. `number`
    makes the fault's id unique, and seeds the fault's random choices.
    """
    full_name = expand_short_fault_name(name)
    fault_type, _, rest = full_name.partition(":")
    fault_types = (*SCHEDULABLE_TYPES, *custom_faults)
    require_known_name("fault", fault_type, (*fault_types, *FAULT_NAMES_BY_KIND))
    if fault_type not in fault_types:
        qualified_names = " or ".join(FAULT_NAMES_BY_KIND[fault_type])
        raise UsageError(f"several fault types have the kind {name!r}: choose {qualified_names}")
    if rest and rest not in list_all_fault_variants(fault_type):
        expand_fault_name_per_target(full_name, topology)
    policy = build_scheduling_rules_for_fault_type(fault_type, [full_name], topology)
    nodes = topology.node_ids
    order = tuple(Random(number).sample(nodes, len(nodes)))  # noqa: S311 - not used for security
    rng = Random(number)  # noqa: S311 - not used for security
    return policy.build_fault(fault_type, number, policy.variants[0], order, rng, at_ns, until_ns)
