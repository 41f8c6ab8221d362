"""A control: a disk says that its syncs are done, and forgets at the next power cut. No protocol of this kind survives that.

It is never drawn by itself; `--strategy lying-disk` asks for it. A run with it must end in a violation, which shows that one would be seen.
"""

from __future__ import annotations

from typing import Any

from splitbrain.harness.faults.family import Family, OnSimulatedNodes
from splitbrain.harness.faults.slow_fsync import syncs_since
from splitbrain.harness.sim.env.fault_context import Installed, SimulatedFaultContext

NAME = "lie"


def _lie(scene: SimulatedFaultContext, done: Installed) -> None:
    for node in done.nodes:
        done.before[node] = scene.hosts[node].disk.syncs
        scene.refusing.setdefault(node, []).append(NAME)
        scene.hosts[node].disk.files.lying = True


def _lie_no_more(scene: SimulatedFaultContext, done: Installed) -> dict[str, Any]:
    for node in done.nodes:
        scene.refusing[node].remove(NAME)
        scene.hosts[node].disk.files.lying = NAME in scene.refusing[node]
    return {"syncs": syncs_since(scene, done)}


LIE = Family(
    name=NAME,
    says="a disk reports syncs that it never did, which no store survives; only `--strategy lying-disk` has it, as a control",
    simulated=OnSimulatedNodes(_lie, _lie_no_more),
    stand_in=lambda _fault: (None, "sim only"),
)
