"""A control: a disk says that its syncs are done, and forgets at the next power cut. No protocol of this kind survives that.

It is never drawn by itself; `--strategy lying-disk` asks for it. A run with it must end in a violation, which shows that one would be seen.
"""

from __future__ import annotations

from typing import Any

from splitbrain.harness.faults.fault_type import FaultType, SimulatedImplementation
from splitbrain.harness.faults.slow_fsync import syncs_since
from splitbrain.harness.sim.env.fault_context import SimulatedFault, SimulatedFaultContext

NAME = "lie"


def _lie(scene: SimulatedFaultContext, done: SimulatedFault) -> None:
    for node in done.nodes:
        done.saved_state[node] = scene.hosts[node].disk.sync_count
        scene.disk_fault_kinds.setdefault(node, []).append(NAME)
        scene.hosts[node].disk.files.ignores_syncs = True


def _lie_no_more(scene: SimulatedFaultContext, done: SimulatedFault) -> dict[str, Any]:
    for node in done.nodes:
        scene.disk_fault_kinds[node].remove(NAME)
        scene.hosts[node].disk.files.ignores_syncs = NAME in scene.disk_fault_kinds[node]
    return {"syncs": syncs_since(scene, done)}


LYING_FSYNC = FaultType(
    name=NAME,
    description="a disk reports syncs that it never did, which no store survives; only `--strategy lying-disk` has it, as a control",
    simulated=SimulatedImplementation(_lie, _lie_no_more),
    to_real_fault=lambda _fault: (None, "sim only"),
)
