"""Lists the methods of an adapter that a run may call, as opposed to its helpers."""

from __future__ import annotations

from splitbrain.harness.adapters.loader import AdapterCapabilities
from splitbrain.harness.adapters.protocols import administration
from splitbrain.harness.adapters.protocols.declaration import DECLARED_METHODS
from splitbrain.workloads.catalog import WORKLOADS

# An adapter declares such a protocol by its first method. The other names may be those of helpers.
ADMINISTRATION_PROTOCOLS = (
    administration.SupportsSnapshots,
    administration.SupportsLeadershipTransfer,
    administration.SupportsMembership,
    administration.SupportsFailpoints,
    administration.SupportsKill,
    administration.SupportsPause,
    administration.SupportsPartition,
)


def list_operation_methods() -> set[str]:
    return {workload.asked(kind).replace("-", "_") for workload in WORKLOADS.values() for kind in workload.kinds}


def list_declared_methods(capabilities: AdapterCapabilities) -> set[str]:
    """Custom faults count as `NAME.do`."""
    known = {*list_operation_methods(), *capabilities.maintenance, "is_leader"}
    for protocol in ADMINISTRATION_PROTOCOLS:
        names = list(DECLARED_METHODS[protocol])
        if names[0] in capabilities.methods:
            known.update(names)
    if "change_members" in capabilities.methods:
        known.add("join")
    if capabilities.has_local_state:
        known.add("local_state")
    return known.intersection(capabilities.methods) | {f"{name}.do" for name in capabilities.custom_faults}
