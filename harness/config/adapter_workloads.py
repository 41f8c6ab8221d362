"""Finds the user-defined workloads that an adapter lists in its attribute `workloads`.

Each item of that list is the name of a built-in workload, a workload object, or the path of a Python file. A workload's
code runs in the harness process, so the harness has to import the file that defines the workload. Adapters run in
separate processes, so the harness imports the adapter's file only if a workload may be defined there.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from splitbrain.harness.adapters.catalog import find_adapter
from splitbrain.harness.adapters.shipped import SHIPPED_ADAPTERS
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.spec import copy_spec_with_workloads
from splitbrain.harness.config.user_workloads import (
    UserWorkloadError,
    is_workload_defined_in_adapter,
    register_adapter_workloads,
)
from splitbrain.harness.util.errors import UsageError
from splitbrain.workloads.catalog import WORKLOADS


def set_plan_workloads_from_adapter(plan: Plan, entries: Iterable[str]) -> Plan:
    """Returns the plan with the given workloads, and loads any that are defined by the store's adapter.

    Each entry is a workload's name, or a file path relative to the adapter. Unknown names are kept, so that the caller
    can report them.

    Raises `UsageError` if a workload file cannot be loaded.
    """
    if plan.system.partition(":")[0] in SHIPPED_ADAPTERS:
        return copy_spec_with_workloads(plan, list(entries))
    adapter_file = Path(find_adapter(plan.system).file)
    names = [str(adapter_file.parent / entry) if entry.endswith(".py") else entry for entry in entries]
    if any(_may_come_from_adapter(name) for name in names):
        try:
            register_adapter_workloads(adapter_file)
        except UserWorkloadError as error:
            raise UsageError(str(error)) from error
    return copy_spec_with_workloads(plan, names)


def _may_come_from_adapter(name: str) -> bool:
    if name.endswith(".py"):
        return False
    if name not in WORKLOADS:
        return True
    # The workload is already registered. But if an adapter defined it, it must be loaded again: an earlier run in this
    # process may have used a different adapter that has a workload with the same name.
    return is_workload_defined_in_adapter(name)
