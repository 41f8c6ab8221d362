"""Lists the compound faults, which are scripts that combine simple faults, and defines the fault type `compound`."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from random import Random

from splitbrain.harness.cluster import Fault
from splitbrain.harness.faults.compound import (
    blocked_fsync_scenarios,
    leader_election_scenarios,
    operator_scenarios,
    restart_scenarios,
    sick_leader_scenarios,
    stale_leader_scenarios,
)
from splitbrain.harness.faults.compound.random_steps import STEPS
from splitbrain.harness.faults.compound.real import run_real_compound_fault, try_start_tracking_fsyncs
from splitbrain.harness.faults.compound.records import find_invalid_compound_parameters
from splitbrain.harness.faults.compound.simulated import (
    end_simulated_compound_fault,
    start_simulated_compound_fault,
)
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    NumberParameter,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
    SimulatedImplementation,
)
from splitbrain.harness.faults.network.partition import explain_why_partitions_are_unsupported

COMPOUND_FAULTS = {
    compound.name: compound
    for compound in (
        *leader_election_scenarios.MOVES,
        *stale_leader_scenarios.MOVES,
        *restart_scenarios.MOVES,
        *blocked_fsync_scenarios.MOVES,
        *operator_scenarios.MOVES,
        *sick_leader_scenarios.MOVES,
        STEPS,
    )
}
DEFAULT_COMPOUND_FAULTS = tuple(name for name, compound in COMPOUND_FAULTS.items() if not compound.opt_in)
# These types need adapter methods.
OPERATOR_TYPES = frozenset({"members", "transfer"})
# The plain name `compound` lacks these moves, so that seeds keep their faults.
EXTRA_COMPOUND_FAULTS = tuple(
    move.name
    for move in (
        *operator_scenarios.MOVES,
        *sick_leader_scenarios.MOVES,
        leader_election_scenarios.LATE_DATA,
        restart_scenarios.STALLED_CATCH_UP,
        STEPS,
    )
)
BASIC_COMPOUND_FAULTS = tuple(name for name in DEFAULT_COMPOUND_FAULTS if name not in EXTRA_COMPOUND_FAULTS)

MAX_SEED = 2**31


def list_supported_compound_faults(excluded_types: Collection[str], *, node_count: int, has_leader: bool) -> list[str]:
    """Returns the default multi-step (compound) faults that this cluster can run, such as `compound:handover`.

    A fault is left out if one of its steps uses one of `excluded_types`, such as `kill`.
    """
    if COMPOUND.name in excluded_types:
        return []
    return [
        f"{COMPOUND.name}:{name}"
        for name in DEFAULT_COMPOUND_FAULTS
        if COMPOUND_FAULTS[name].is_possible(excluded_types, node_count=node_count, has_leader=has_leader)
    ]


def expand_compound_fault_name(
    names: Sequence[str], excluded_types: Collection[str], *, node_count: int, has_leader: bool
) -> tuple[str, ...]:
    """Replaces `compound` in a list of fault names with the multi-step faults that this cluster can run.

    The name `compound` stands for `BASIC_COMPOUND_FAULTS`, such as `compound:handover`. The list stays unchanged if the
    cluster can run all of them, or none.
    """
    supported = list_supported_compound_faults(excluded_types, node_count=node_count, has_leader=has_leader)
    kinds = [kind for kind in supported if kind.partition(":")[2] in BASIC_COMPOUND_FAULTS]
    if COMPOUND.name not in names or len(kinds) in {0, len(BASIC_COMPOUND_FAULTS)}:
        return tuple(names)
    expanded: list[str] = []
    for name in names:
        if name == COMPOUND.name:
            expanded += kinds
        else:
            expanded.append(name)
    return tuple(dict.fromkeys(expanded))


def list_compound_faults_needing_leader(names: Collection[str]) -> list[str]:
    """Returns the multi-step faults in `names` that need a leader, such as `compound:handover`."""
    candidates = (f"{COMPOUND.name}:{name}" for name, compound in COMPOUND_FAULTS.items() if compound.needs_leader)
    return [name for name in candidates if name in names]


def makes_leader_sick(fault: Fault) -> bool:
    return fault.family == COMPOUND.name and any(move.name == fault.kind for move in sick_leader_scenarios.MOVES)


def takes_steps(fault: Fault) -> bool:
    return fault.family == COMPOUND.name and fault.kind == STEPS.name


def makes_demands(fault: Fault) -> bool:
    return fault.family == COMPOUND.name and fault.kind in COMPOUND_FAULTS and COMPOUND_FAULTS[fault.kind].makes_demands


def _sample_compound_variant(kind: str, rng: Random, _number: int) -> SampledFault:
    return SampledFault(kind, ("all",), {"seed": rng.randrange(MAX_SEED)})


COMPOUND = FaultType(
    name="compound",
    description="short scripts that combine faults and react to the cluster, such as isolating each new leader at once",
    needs_other_nodes=True,
    sequential=True,
    exclusive=True,
    needs_spare_node=True,
    real=RealImplementation(
        lambda lifecycle, ctx, _targets: run_real_compound_fault(COMPOUND_FAULTS[lifecycle.fault.kind], lifecycle, ctx),
        unsupported_reason=explain_why_partitions_are_unsupported,
        before_load=try_start_tracking_fsyncs,
    ),
    simulated=SimulatedImplementation(
        lambda ctx, active: start_simulated_compound_fault(COMPOUND_FAULTS[active.fault.kind], ctx, active),
        end_simulated_compound_fault,
    ),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(duration_seconds=(2.0, 2.4), gap_seconds=(0.2, 0.4)),
        variants=BASIC_COMPOUND_FAULTS,
        sample_variant=_sample_compound_variant,
        opening_variants=(),
        leader_variant="handover",
        opt_in_variants=tuple(name for name in COMPOUND_FAULTS if name not in BASIC_COMPOUND_FAULTS),
    ),
    long_name_kinds=(*EXTRA_COMPOUND_FAULTS, leader_election_scenarios.PROMOTION.name),
    valid_kinds=tuple(COMPOUND_FAULTS),
    parameters=(NumberParameter("seed", 0, MAX_SEED),),
    find_invalid_parameters=find_invalid_compound_parameters,
    describe_start=lambda fault, _nodes, _resolved: COMPOUND_FAULTS[fault.kind].summary,
)
