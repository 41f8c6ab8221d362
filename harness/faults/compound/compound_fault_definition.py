"""Defines `CompoundFault`, which holds the steps of a multi-step fault and what that fault needs from the cluster."""

from __future__ import annotations

from collections.abc import Callable, Collection, Coroutine
from dataclasses import dataclass

from splitbrain.harness.faults.compound.scenario_scripting_api import Script

ScriptFunction = Callable[[Script], Coroutine[float, None, None]]

# The smallest cluster that can run a multi-step fault. These faults kill or isolate a node, and the other nodes must
# still form a majority.
MIN_NODES = 3


@dataclass(frozen=True, kw_only=True)
class CompoundFault:
    # Users select the fault by this name, as in `--faults compound:NAME`.
    name: str
    # This text describes the fault in reports, for example "the syncs of all nodes fail".
    summary: str
    run: ScriptFunction
    # These are the simple faults, such as "kill", that this fault combines. If the user excludes any of them, this
    # fault is left out too.
    fault_types: frozenset[str]
    optional_types: frozenset[str] = frozenset()  # It uses those of these that the run allows.
    needs_leader: bool = True
    makes_demands: bool = False  # see `demands.py`; the loop then bounds its waits
    # The fault works without stopped clocks too, so it gets them only if the run allows `clock` faults.
    wants_stopped_clocks: bool = False
    # If `opt_in` is set, the fault runs only when the user names it, because even correct stores may fail under it.
    opt_in: bool = False
    # `caveat` warns that some correct stores do not survive this fault. Reports print it next to a violation.
    caveat: str | None = None
    # For `sick_leader_scenarios.py`: a clause with {} for the node, and the adapter's attribute that forbids an outage.
    sickness: str = ""
    promise: str = ""
    # The simulator runs `simulated_run` instead of `run`, if `run` needs features that only real nodes have.
    simulated_run: ScriptFunction | None = None

    def is_possible(self, excluded_types: Collection[str], *, node_count: int, has_leader: bool) -> bool:
        if node_count < MIN_NODES or (self.needs_leader and not has_leader):
            return False
        return self.fault_types.isdisjoint(excluded_types)
