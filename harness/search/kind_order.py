"""Orders the kinds of fault that compete for an episode of chaos.

Most moves (compound faults) aim at a bug that no other fault shows, so a new search plays each of them once, the quick
ones first. Then it mostly repeats those that reach the most states in a second (`benchmarks/states.py`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from random import Random

from splitbrain.harness.faults.catalog import parse_fault_type_from_name
from splitbrain.harness.faults.compound.catalog import COMPOUND, COMPOUND_FAULTS
from splitbrain.harness.faults.process.kill import KILL

COARSE_MOVES = frozenset({"handover", "swizzle", "lagging-follower"})  # Random partitions reach their states too.
DENSE_MOVES = frozenset({"handover", "deposed-leader", "followers-lose-power", "all-disks-fail", "relapse"})
# A weight would not do: a long search history in which they had none would make them catch up for nights.
DENSE_MOVE_PROBABILITY = 0.55


def score_kinds(kinds: Iterable[str], attempts: Counter[str]) -> dict[str, float]:
    """The lowest score comes first. A kind that is listed twice is tried twice as often."""
    return {kind: _count_rounds(kind, attempts[kind]) / weight for kind, weight in Counter(kinds).items()}


def has_untried_moves(moves: Iterable[str], attempts: Counter[str]) -> bool:
    return any(not attempts[kind] and kind.rpartition(":")[2] not in COARSE_MOVES for kind in moves)


def favor_dense_moves(moves: Sequence[str], attempts: Counter[str], rng: Random) -> Sequence[str]:
    """Returns the moves among which to choose the next one."""
    if has_untried_moves(moves, attempts) or rng.random() >= DENSE_MOVE_PROBABILITY:
        return moves
    return [kind for kind in moves if kind.rpartition(":")[2] in DENSE_MOVES] or moves


def _count_rounds(kind: str, attempts: int) -> float:
    if parse_fault_type_from_name(kind) != COMPOUND.name:
        return attempts + 0.5  # so that weights order the untried kinds too
    move = kind.rpartition(":")[2]
    if move in COARSE_MOVES:
        return attempts + 0.2
    return attempts + 0.1 if KILL.name in COMPOUND_FAULTS[move].fault_types else attempts
