"""Describes a move: its script, and what it needs of the store and of the cluster."""

from __future__ import annotations

from collections.abc import Callable, Collection, Coroutine
from dataclasses import dataclass

from splitbrain.harness.faults.compound.script import Script

Play = Callable[[Script], Coroutine[float, None, None]]

MIN_NODES = 3  # with fewer, no majority is left when one node is away


@dataclass(frozen=True, kw_only=True)
class CompoundFault:
    name: str  # the kind of the fault, as in `--faults compound:NAME`
    summary: str  # what happens, as a clause for reports
    run: Play
    # The fault families whose mechanisms the move uses. A store that is not meant to survive one of them, or a machine
    # that cannot inject it, does not get the move.
    fault_types: frozenset[str]
    needs_leader: bool = True
    opt_in: bool = False  # many correct stores need not survive it, so it is played only if the user names it
    caveat: str | None = None  # for reports: which correct stores need not survive the move
    simulated_run: Play | None = None  # the nearest equivalent, if `play` works on real nodes only

    def is_possible(self, excluded_families: Collection[str], *, node_count: int, has_leader: bool) -> bool:
        if node_count < MIN_NODES or (self.needs_leader and not has_leader):
            return False
        return self.fault_types.isdisjoint(excluded_families)
