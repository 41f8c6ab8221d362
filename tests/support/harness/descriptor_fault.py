"""A throwaway fault type, with and without declared properties. It borrows the mechanism of `pause`."""

import re

from msgspec.structs import replace

from splitbrain.harness.faults.fault_type import FaultKind, FaultTimeRanges, FaultType, SampledFault, SchedulePolicy
from splitbrain.harness.faults.process.pause import PAUSE

FATAL = FaultKind(
    "fatal",
    description="a node runs out of file descriptors, and is then killed",
    exclusive=True,
    needs_real_nodes=True,
    adds_kill=True,
)

UNDECLARED = FaultType(
    name="plain-descriptors",
    description="a node runs out of file descriptors",
    real=PAUSE.real,
    simulated=PAUSE.simulated,
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(duration_seconds=(0.8, 1.0), gap_seconds=(1.0, 1.5)),
        variants=("brief",),
        sample_variant=lambda kind, _rng, _number: SampledFault(kind, ("one",), {}),
        opening_variants=(),
        leader_variant="brief",
        opt_in_variants=FATAL.variants,
    ),
)

DECLARED = replace(
    UNDECLARED,
    name="descriptors",
    conditions=("descriptors", "pause"),
    call_error=re.compile("too many open files"),
    special_kinds=(FATAL,),
)
