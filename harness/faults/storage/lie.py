"""Makes a simulated disk acknowledge syncs without performing them, so that the next power cut loses synced data.

No consensus protocol survives this fault, and only `--strategy lying-disk` uses it. It serves as a positive control:
such a run must end in a violation, which proves that the checks can detect one.
"""

from __future__ import annotations

from splitbrain.harness.faults.fault_lifecycle import Evidence
from splitbrain.harness.faults.fault_type import FaultType, SimulatedImplementation
from splitbrain.harness.faults.storage.stall import count_syncs_during_fault
from splitbrain.harness.simenv.fault_injection_primitives import SimulatedFault, SimulatedFaultContext

FAULT_NAME = "lie"


def _inject_simulated_lying_fsync(ctx: SimulatedFaultContext, active: SimulatedFault) -> None:
    for node in active.nodes:
        disk = ctx.hosts[node].disk
        active.saved_state[node] = disk.sync_count
        ctx.disk_fault_kinds.setdefault(node, []).append(FAULT_NAME)
        disk.files.ignores_syncs = True


def _heal_simulated_lying_fsync(ctx: SimulatedFaultContext, active: SimulatedFault) -> Evidence:
    for node in active.nodes:
        ctx.disk_fault_kinds[node].remove(FAULT_NAME)
        # The disk keeps ignoring syncs if another lying-fsync fault is still active on it.
        ctx.hosts[node].disk.files.ignores_syncs = FAULT_NAME in ctx.disk_fault_kinds[node]
    return {"syncs": count_syncs_during_fault(ctx, active)}


LYING_FSYNC = FaultType(
    name=FAULT_NAME,
    description=(
        "a disk reports syncs that it never did, which no store survives; only `--strategy lying-disk` has it, as a"
        " control"
    ),
    is_control=True,
    simulated=SimulatedImplementation(_inject_simulated_lying_fsync, _heal_simulated_lying_fsync),
    to_real_fault=lambda _fault: (None, "sim only"),
)
