"""Lists the moves, and defines the fault family `compound`, which has one kind for each of them."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from random import Random

from splitbrain.harness.faults.compound import failovers, held_syncs, recoveries, stale_leaders
from splitbrain.harness.faults.compound.real import run_move, track_syncs_if_possible
from splitbrain.harness.faults.compound.simulated import end_move, start_move
from splitbrain.harness.faults.family import Deck, Drawn, Family, OnNodes, OnSimulatedNodes, Range, Tempo
from splitbrain.harness.faults.partition import PARTITION

MOVES = {move.name: move for move in (*failovers.MOVES, *stale_leaders.MOVES, *recoveries.MOVES, *held_syncs.MOVES)}
DEFAULT_MOVES = tuple(name for name, move in MOVES.items() if not move.on_request)

MAX_SEED = 2**31


def kinds_without(families: Collection[str], *, node_count: int, has_leader: bool) -> list[str]:
    """Returns the moves for a cluster that cannot have these fault families, as `compound:KIND`."""
    if COMPOUND.name in families:
        return []
    return [
        f"{COMPOUND.name}:{move.name}"
        for move in MOVES.values()
        if not move.on_request and move.is_possible(families, node_count=node_count, has_leader=has_leader)
    ]


def expand_to_possible_moves(
    names: Sequence[str], excluded_families: Collection[str], *, node_count: int, has_leader: bool
) -> tuple[str, ...]:
    """Replaces `compound` in a list of faults with the moves that suit the store, unless all of them do."""
    kinds = kinds_without(excluded_families, node_count=node_count, has_leader=has_leader)
    if COMPOUND.name not in names or len(kinds) in {0, len(DEFAULT_MOVES)}:
        return tuple(names)
    return tuple(dict.fromkeys(kind for name in names for kind in (kinds if name == COMPOUND.name else [name])))


def moves_that_need_a_leader(names: Collection[str]) -> list[str]:
    """Returns those names in a list of faults that ask for such a move."""
    return [name for move in MOVES.values() if move.needs_leader and (name := f"{COMPOUND.name}:{move.name}") in names]


def _draw(kind: str, rng: Random, _number: int) -> Drawn:
    return kind, ("all",), {"seed": rng.randrange(MAX_SEED)}


assert PARTITION.on_nodes is not None

COMPOUND = Family(
    name="compound",
    says="short scripts that combine faults and react to the cluster, such as striking each new leader at once",
    others=True,
    in_turn=True,
    exclusive=True,
    on_nodes=OnNodes(
        lambda life, context, _hit: run_move(MOVES[life.fault.kind], life, context),
        PARTITION.on_nodes.refusal,
        track_syncs_if_possible,
    ),
    simulated=OnSimulatedNodes(lambda scene, done: start_move(MOVES[done.fault.kind], scene, done), end_move),
    deck=Deck(
        Tempo(lasts=(2.0, 2.4), gap=(0.2, 0.4)),
        DEFAULT_MOVES,
        _draw,
        opening=(),
        on_leader="handover",
        on_request=tuple(name for name, move in MOVES.items() if move.on_request),
    ),
    shapes=tuple(MOVES),
    parameters=(Range("seed", 0, MAX_SEED),),
    begins=lambda fault, _nodes, _resolved: MOVES[fault.kind].summary,
)
