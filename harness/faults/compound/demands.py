"""Lets a script demand service of the nodes that it has left alone, and wait for the run loop's reply.

The loop sends the requests, and decides how long the store gets (`harness/driver/demands.py`). A demand travels in
a record of the fault's progress, and its reply through the fault's lifecycle.
"""

from __future__ import annotations

import msgspec

from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.compound.real import get_real_node_controller, wait_for_new_update
from splitbrain.harness.faults.compound.records import DEMAND_EVIDENCE, Demand
from splitbrain.harness.faults.compound.scenario_scripting_api import Script


async def demand_service(script: Script, demand: Demand) -> bool:
    """Returns whether the demand was met. Without a loop, as under pytest, any update of the test's own will do."""
    if not script.parameters.has_loop:
        return not demand.updates or demand.is_offer or await wait_for_new_update(script, script.outage_seconds)
    lifecycle = get_real_node_controller(script).lifecycle
    lifecycle.is_demand_met = None
    lifecycle.report_phase(FaultPhase.STEP, **{DEMAND_EVIDENCE: msgspec.to_builtins(demand)})
    await script.wait_until(lambda: lifecycle.is_demand_met is not None, float("inf"))
    return bool(lifecycle.is_demand_met)
