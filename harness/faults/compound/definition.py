"""Defines `CompoundFault`, the record of a compound fault's script and its requirements on the store and cluster."""

from __future__ import annotations

from collections.abc import Callable, Collection, Coroutine
from dataclasses import dataclass

from splitbrain.harness.faults.compound.script import Script

ScriptFunction = Callable[[Script], Coroutine[float, None, None]]

# A smaller cluster has no majority left when one node is down or isolated.
MIN_NODES = 3


@dataclass(frozen=True, kw_only=True)
class CompoundFault:
    # The name is the kind of the fault, as in `--faults compound:NAME`.
    name: str
    # Reports use this clause to say what happens.
    summary: str
    run: ScriptFunction
    # The script uses the mechanisms of these fault types. It is left out if the store is not meant to survive one of
    # them, or if the machine cannot inject one.
    fault_types: frozenset[str]
    needs_leader: bool = True
    # Many correct stores do not survive an opt-in fault, so it runs only if the user names it.
    opt_in: bool = False
    # Reports add this sentence to a violation, in order to say which correct stores need not survive the fault.
    caveat: str | None = None
    # If `run` works only on real nodes, the simulator runs this nearest equivalent.
    simulated_run: ScriptFunction | None = None

    def is_possible(self, excluded_types: Collection[str], *, node_count: int, has_leader: bool) -> bool:
        if node_count < MIN_NODES or (self.needs_leader and not has_leader):
            return False
        return self.fault_types.isdisjoint(excluded_types)
