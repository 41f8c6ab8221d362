"""Keeps the simple steps of a run (`harness/faults/compound/simple_steps.py`) within its `--faults` and its store."""

from __future__ import annotations

from collections.abc import Collection

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.faults.catalog import DATA_LOSING_TYPES
from splitbrain.harness.faults.compound.simple_steps import STEP_TYPES, WAYS_OUT
from splitbrain.harness.record.answers import list_proving_updates
from splitbrain.harness.topology import MULTI_NODE_TARGETS
from splitbrain.workloads.catalog import WORKLOADS


def list_step_types(plan: Plan, excluded_types: Collection[str], *, is_durable: bool = True) -> list[str]:
    """A step may hit any node, so one excluded kind such as `-kill:leader` rules out its type."""
    narrowed = {fault_type for fault_type, target in _list_exclusions(plan) if target not in MULTI_NODE_TARGETS}
    return sorted(STEP_TYPES.difference(excluded_types, narrowed, () if is_durable else DATA_LOSING_TYPES))


def must_spare_majority(plan: Plan) -> bool:
    return any(name in STEP_TYPES and target in MULTI_NODE_TARGETS for name, target in _list_exclusions(plan))


def can_take_steps(plan: Plan, excluded_types: Collection[str]) -> bool:
    workloads = [WORKLOADS[name] for name in plan.workloads if name in WORKLOADS]
    has_updates = any(list_proving_updates(each) and not each.timer_seconds for each in workloads)
    return has_updates and not set(WAYS_OUT.values()).isdisjoint(list_step_types(plan, excluded_types))


def _list_exclusions(plan: Plan) -> list[tuple[str, str]]:
    """Returns the type and the last word of each excluded kind."""
    names = (name[1:] for name in plan.faults if name.startswith("-") and ":" in name)
    return [(name.partition(":")[0], name.rpartition(":")[2]) for name in names]
