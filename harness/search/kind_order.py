"""Orders the kinds of fault that compete for an episode of chaos.

Most moves (compound faults) aim at a bug that no other fault shows, so a new search soon plays each of them once, the
quick ones first. Then it mostly repeats the *dense* moves, which reach the most states in a second
(`benchmarks/states.py`). These also get some earlier turns, since a slow store needs minutes for the first round.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from random import Random

from splitbrain.harness.faults.catalog import parse_fault_type_from_name
from splitbrain.harness.faults.compound.catalog import COMPOUND, COMPOUND_FAULTS
from splitbrain.harness.faults.process.kill import KILL

# Random partitions or `stalled-catch-up` reach their states too.
COARSE_MOVES = frozenset({"swizzle", "lagging-follower", "relapse"})
# For overwritten tails, torn records and snapshot installs, which take the longest. These moves are drawn at random. If
# their tries decided, the long search history of an earlier release would make them catch up for nights.
DENSE_MOVE_WEIGHTS = {
    "handover": 3,
    "deposed-leader": 1,
    "followers-lose-power": 2,
    "all-disks-fail": 2,
    "relapse": 2,
    "stalled-catch-up": 1,
}
LONE_RELAPSE_WEIGHT = 4  # where disks cannot be held
DENSE_MOVE_PROBABILITY = 0.65
FIRST_ROUND_DENSE_MOVE_PROBABILITY = 0.25


def score_kinds(kinds: Iterable[str], attempts: Counter[str]) -> dict[str, float]:
    """The lowest score comes first. A kind that is listed twice is tried twice as often."""
    return {kind: _count_rounds(kind, attempts[kind]) / weight for kind, weight in Counter(kinds).items()}


def has_untried_moves(moves: Iterable[str], attempts: Counter[str]) -> bool:
    return any(not attempts[kind] and kind.rpartition(":")[2] not in COARSE_MOVES for kind in moves)


def draw_dense_move(moves: Sequence[str], attempts: Counter[str], rng: Random) -> str | None:
    """Returns None if it is the turn of the least tried move."""
    probability = FIRST_ROUND_DENSE_MOVE_PROBABILITY if has_untried_moves(moves, attempts) else DENSE_MOVE_PROBABILITY
    names = [kind.rpartition(":")[2] for kind in moves]
    by_name = (
        DENSE_MOVE_WEIGHTS if "stalled-catch-up" in names else DENSE_MOVE_WEIGHTS | {"relapse": LONE_RELAPSE_WEIGHT}
    )
    weights = [by_name.get(name, 0) for name in names]
    if rng.random() >= probability or not any(weights):
        return None
    return rng.choices(moves, weights)[0]


def _count_rounds(kind: str, attempts: int) -> float:
    if parse_fault_type_from_name(kind) != COMPOUND.name:
        return attempts + 0.5  # so that weights order the untried kinds too
    move = kind.rpartition(":")[2]
    if move in COARSE_MOVES:
        return attempts + 0.2
    if KILL.name not in COMPOUND_FAULTS[move].fault_types:
        return attempts
    return attempts + (0.05 if move in DENSE_MOVE_WEIGHTS else 0.1)
