"""Says which faults can destroy data. A *mild* one only delays or repeats things, and takes no node away."""

from __future__ import annotations

from splitbrain.harness.cluster import Fault
from splitbrain.harness.faults.catalog import FAULT_TYPES, is_exclusive_fault
from splitbrain.harness.faults.fault_type import FaultType
from splitbrain.harness.faults.process.hold import HOLD
from splitbrain.harness.faults.step import Effect

MILD_EFFECTS = frozenset({Effect.BAD_LINKS, Effect.BAD_REQUESTS, Effect.SLOWDOWN, Effect.CLOCK, Effect.HOLD})


def is_mild(fault_type: FaultType) -> bool:
    if fault_type.select_edges:
        return not fault_type.stops_messages
    return fault_type.hits_requests or fault_type.slows_nodes or fault_type.skews_clocks or fault_type is HOLD


def can_strike_at_any_time(fault: Fault) -> bool:
    """Returns whether a fault goes on taking nodes away after it has taken effect, as a rolling restart does."""
    fault_type = FAULT_TYPES[fault.family]
    makes_nodes_exit = fault_type.fails_disks or fault_type.exhausts_memory
    return is_exclusive_fault(fault) or fault_type.rolling or fault_type.changes_membership or makes_nodes_exit
