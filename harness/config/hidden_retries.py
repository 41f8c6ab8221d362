"""Decides whether request faults could get a correct store accused, because its client library retries silently."""

from __future__ import annotations

from collections.abc import Iterable

from splitbrain.harness.adapters.loader import AdapterCapabilities
from splitbrain.harness.config.custom_fault_names import is_shipped_adapter
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.spec import CHAOS
from splitbrain.harness.faults.network.request import REQUEST
from splitbrain.harness.faults.scheduling.aims import (
    SIDE_SEPARATOR,
    resolve_fault_target_to_role,
    split_fault_name_at_colons,
)
from splitbrain.workloads.catalog import BUILT_IN_WORKLOADS, WORKLOADS


def may_hide_retries(plan: Plan, workloads: Iterable[str], capabilities: AdapterCapabilities) -> bool:
    if is_shipped_adapter(plan.system) or capabilities.client_is_tested or REQUEST.name in plan.custom_faults:
        return False
    if _has_user_defined_updates(workloads):
        return True
    if capabilities.protocol:
        return False
    # The adapter check sees a retry only through the clients of a second node.
    return plan.skip_adapter_check or len(plan.topology.client_nodes) < 2


def _has_user_defined_updates(workloads: Iterable[str]) -> bool:
    """The adapter check cannot tell how often the store has applied such an update."""
    known_methods = {workload.asked(f) for workload in BUILT_IN_WORKLOADS for f in workload.kinds}
    for name in workloads:
        workload = WORKLOADS[name]
        methods = {workload.asked(f) for f in workload.kinds if f not in workload.reads}
        if workload.invariants is not None or not methods <= known_methods:
            return True
    return False


def describe_risk_of_hidden_retries(plan: Plan) -> str | None:
    if not plan.may_hide_retries:
        return None
    if any(_hits_requests_of_clients(name, plan) for name in plan.faults):
        return (
            "the adapter was not checked for retries: if its client library sends an update again after a request"
            " fault, a correct store can be accused"
        )
    if CHAOS in plan.faults and f"-{REQUEST.name}" not in plan.faults:
        return (
            "chaos spares the clients' requests, since the adapter was not checked for retries; if they are off, add"
            f" {REQUEST.name}:{plan.topology.client_nodes[0]} to --faults"
        )
    return None


def _hits_requests_of_clients(name: str, plan: Plan) -> bool:
    fault_type, aim, _ = split_fault_name_at_colons(name, plan.topology)
    if fault_type != REQUEST.name or SIDE_SEPARATOR in aim:
        return False
    return not aim or resolve_fault_target_to_role(aim, plan.topology).serves_clients
