"""Lists the moves, and defines the fault family `compound`, which has one kind for each of them."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from random import Random

from splitbrain.harness.faults.compound import blocked_syncs, failovers, recoveries, stale_leaders
from splitbrain.harness.faults.compound.real_driver import run_move, track_syncs_if_possible
from splitbrain.harness.faults.compound.simulated_driver import end_move, start_move
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    NumberParameter,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
    SimulatedImplementation,
)
from splitbrain.harness.faults.partition import PARTITION

COMPOUND_FAULTS = {
    move.name: move for move in (*failovers.MOVES, *stale_leaders.MOVES, *recoveries.MOVES, *blocked_syncs.MOVES)
}
DEFAULT_COMPOUND_FAULTS = tuple(name for name, move in COMPOUND_FAULTS.items() if not move.opt_in)

MAX_SEED = 2**31


def possible_compound_kinds(families: Collection[str], *, node_count: int, has_leader: bool) -> list[str]:
    """Returns the moves for a cluster that cannot have these fault families, as `compound:KIND`."""
    if COMPOUND.name in families:
        return []
    return [
        f"{COMPOUND.name}:{move.name}"
        for move in COMPOUND_FAULTS.values()
        if not move.opt_in and move.is_possible(families, node_count=node_count, has_leader=has_leader)
    ]


def expand_to_possible_compound_faults(
    names: Sequence[str], excluded_families: Collection[str], *, node_count: int, has_leader: bool
) -> tuple[str, ...]:
    """Replaces `compound` in a list of faults with the moves that suit the store, unless all of them do."""
    kinds = possible_compound_kinds(excluded_families, node_count=node_count, has_leader=has_leader)
    if COMPOUND.name not in names or len(kinds) in {0, len(DEFAULT_COMPOUND_FAULTS)}:
        return tuple(names)
    return tuple(dict.fromkeys(kind for name in names for kind in (kinds if name == COMPOUND.name else [name])))


def compound_faults_needing_leader(names: Collection[str]) -> list[str]:
    """Returns those names in a list of faults that ask for such a move."""
    return [
        name
        for move in COMPOUND_FAULTS.values()
        if move.needs_leader and (name := f"{COMPOUND.name}:{move.name}") in names
    ]


def _draw(kind: str, rng: Random, _number: int) -> SampledFault:
    return kind, ("all",), {"seed": rng.randrange(MAX_SEED)}


assert PARTITION.real is not None

COMPOUND = FaultType(
    name="compound",
    description="short scripts that combine faults and react to the cluster, such as striking each new leader at once",
    needs_other_nodes=True,
    sequential=True,
    exclusive=True,
    real=RealImplementation(
        lambda life, context, _hit: run_move(COMPOUND_FAULTS[life.fault.kind], life, context),
        PARTITION.real.unsupported_reason,
        track_syncs_if_possible,
    ),
    simulated=SimulatedImplementation(
        lambda scene, done: start_move(COMPOUND_FAULTS[done.fault.kind], scene, done), end_move
    ),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(duration_seconds=(2.0, 2.4), gap_seconds=(0.2, 0.4)),
        DEFAULT_COMPOUND_FAULTS,
        _draw,
        opening_variants=(),
        leader_variant="handover",
        opt_in_variants=tuple(name for name, move in COMPOUND_FAULTS.items() if move.opt_in),
    ),
    valid_kinds=tuple(COMPOUND_FAULTS),
    parameters=(NumberParameter("seed", 0, MAX_SEED),),
    describe_start=lambda fault, _nodes, _resolved: COMPOUND_FAULTS[fault.kind].summary,
)
