"""Loads the users' code that a plan refers to: its workloads and their models."""

from __future__ import annotations

from msgspec.structs import replace

from splitbrain.checker import ModelError
from splitbrain.harness.config.adapter_workloads import set_plan_workloads_from_adapter
from splitbrain.harness.config.plan import Plan, make_plan
from splitbrain.harness.config.plan_validation import validate_plan
from splitbrain.harness.config.spec import SpecT, register_user_workloads
from splitbrain.harness.faults.catalog import yield_names_to_custom_faults
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.workload import Workload


def resolve_spec(spec: SpecT) -> SpecT:
    """Returns the spec with the full names of its cluster and its workloads. Raises `UsageError` if it is invalid."""
    plan = validate_plan(resolve_plan(make_plan(spec)))
    return replace(spec, cluster=plan.cluster, workloads=plan.workloads, workload_files=plan.workload_files)


def resolve_plan(plan: Plan) -> Plan:
    """Imports the plan's workloads, adds them to `WORKLOADS`, and returns the plan with their names and files.

    Raises:
        UsageError: A workload is unknown, cannot be loaded, or has no model that fits it.
    """
    yield_names_to_custom_faults(plan.custom_faults)
    plan = set_plan_workloads_from_adapter(register_user_workloads(plan), plan.workloads)
    for name in plan.workloads:
        _validate_workload_model(WORKLOADS[require_known_name("workload", name, WORKLOADS)])
    return plan


def _validate_workload_model(workload: Workload) -> None:
    """Checks that the workload has a model for the checker, and that the model supports the workload's operations."""
    try:
        model = workload.judge()
    except ModelError as error:
        raise UsageError(f"workload {workload.name!r} has no model: {error}") from error
    for kind in workload.kinds:
        if kind not in model.functions and kind not in model.aliases:
            raise UsageError(
                f"workload {workload.name!r} has the operation {kind!r}, but its model {model.name!r} knows only"
                f" {', '.join(sorted(model.functions))}; choose another model (`{PROGRAM} list models`), or write one"
            )
