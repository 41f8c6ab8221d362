"""Plans the follow-ups of chaos: kills that make nodes recover from the files that earlier faults have left.

A node may run well on files from which it cannot recover, such as a log with records behind a torn one. The *final
restart* kills all nodes after the final reads (`harness/driver/final_restart.py`). Other follow-ups kill nodes soon
after a rare effect (`harness/driver/follow_ups.py`).
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from random import Random
from typing import Any

from msgspec.structs import replace

from splitbrain.harness.cluster import Fault, Trigger
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.faults.compound.catalog import COMPOUND
from splitbrain.harness.faults.crashes.crash import CRASH
from splitbrain.harness.faults.process.kill import KILL
from splitbrain.harness.faults.scheduling.triggers import FINAL_READS_EVENT, OWN_START_EVENT, is_final_restart
from splitbrain.harness.faults.step import FINAL_RESTART_ID, FOLLOW_UP_SUFFIX
from splitbrain.harness.faults.storage.disk import DISK
from splitbrain.harness.faults.targets import ROLE_PARAMETER
from splitbrain.harness.search.allowed_faults import (
    excluded_fault_types,
    list_avoided_fault_types,
    list_equivalent_fault_names,
)
from splitbrain.harness.topology import RoleLayout
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.workload import FinalPhase

# Marks a follow-up or promotion that a search has inserted. It holds the id of the fault before it.
FOLLOWS_PARAMETER = "follows"
# Less than most records, since a compound fault relies on the loss of all that were not synced.
MAX_TORN_BYTES = 32


def is_inserted(fault: Fault) -> bool:
    """Returns whether the fault only serves to expose the damage of earlier ones."""
    return FOLLOWS_PARAMETER in fault.parameters or is_final_restart(fault)


def list_restartable_roles(plan: Plan, target: str, unavailable_types: Collection[str]) -> list[RoleLayout]:
    names = {KILL.name, *list_equivalent_fault_names(f"{KILL.name}:{target}", plan.nodes)}
    if names & {*excluded_fault_types(plan, unavailable_types), *list_avoided_fault_types(plan)}:
        return []
    return [role for role in plan.topology.roles if role.durable and role.max_nodes_down]


def has_lasting_state(workload: str) -> bool:
    """Returns whether the workload's final reads can be repeated with the same results."""
    return WORKLOADS[workload].final_phase is FinalPhase and not WORKLOADS[workload].timer_seconds


def prepare_follow_ups(
    plan: Plan, faults: Sequence[Fault], unavailable_types: Collection[str] = ()
) -> tuple[Fault, ...]:
    """Lets the power cuts that would lose all unsynced data tear a record, and adds the final restart if allowed."""
    rng = Random(f"{plan.seed}/nemesis/follow-ups")  # noqa: S311 - not used for security
    schedule = []
    for fault in faults:
        if fault.family in {COMPOUND.name, CRASH.name, DISK.name} and not fault.parameters.get("survives"):
            fault = replace(fault, parameters={**fault.parameters, "torn_bytes": rng.randint(1, MAX_TORN_BYTES)})
        schedule.append(fault)
    roles = [role for role in list_restartable_roles(plan, "all", unavailable_types) if not role.limits_outages]
    if schedule and roles and any(map(has_lasting_state, plan.workloads)):
        # Chaos never kills two roles at once, since one may need the other to start.
        parameters = aim_at_role(rng.choice(roles))
        times = Trigger(FINAL_READS_EVENT), Trigger(OWN_START_EVENT)
        schedule.append(Fault(FINAL_RESTART_ID, KILL.name, KILL.name, ("all",), parameters, *times))
    return tuple(schedule)


def build_follow_up(plan: Plan, node: str, earlier_id: str, effect: str, now_ns: int, target: str = "one") -> Fault:
    """The target names no node, so that it changes with the earlier fault's in `replay` and `shrink`."""
    parameters = {**aim_at_role(plan.topology.role_of(node), node), FOLLOWS_PARAMETER: earlier_id, "effect": effect}
    return Fault(earlier_id + FOLLOW_UP_SUFFIX, KILL.name, KILL.name, (target,), parameters, now_ns, now_ns + 1)


def aim_at_role(role: RoleLayout, first_node: str = "") -> dict[str, Any]:
    parameters: dict[str, Any] = {"order": tuple(sorted(role.nodes, key=lambda node: node != first_node))}
    if role.name:
        parameters[ROLE_PARAMETER] = role.name
    return parameters
