"""A throwaway fault type that takes a node down. It is not in the catalog."""

from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SchedulePolicy,
    SimulatedImplementation,
)
from splitbrain.harness.faults.process.kill import heal_simulated_kill, inject_simulated_kill, kill_and_restart_nodes

EVICT = FaultType(
    name="evict",
    description="a node is evicted from its machine",
    conditions=("evict", "kill"),
    kills_nodes=True,
    real=RealImplementation(kill_and_restart_nodes),
    simulated=SimulatedImplementation(inject_simulated_kill, heal_simulated_kill),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(duration_seconds=(0.8, 1.0), gap_seconds=(1.0, 1.5)), variants=("leader", "one")
    ),
)
