"""Defines the parameters with which chaos adapts a compound fault to the store and to the run, and its evidence."""

from __future__ import annotations

import difflib
from collections.abc import Iterator

import msgspec

from splitbrain.harness.cluster import Fault
from splitbrain.harness.faults.compound.simple_steps import STEP_TYPES, STEPS_MOVE, Verb, parse_step
from splitbrain.harness.faults.fault_type import InvalidParameter
from splitbrain.harness.util.msgspec_race_workaround import make_struct_decoding_thread_safe

FAILOVERS_EVIDENCE = "failover_seconds"  # the key of the failovers that a compound fault has measured
SKIPPED_STEPS_EVIDENCE = "skipped_steps"
MAX_FAILOVER_SECONDS = 3600
SICKNESS_EVIDENCE = "sick_leader"  # the key of a `Sickness`
CONTROL_EVIDENCE = "served_without_sick_leader"
DEMAND_EVIDENCE = "demand"


@make_struct_decoding_thread_safe
class Demand(msgspec.Struct, frozen=True, omit_defaults=True):
    """What some nodes must serve before the next fault; see `demands.py`."""

    nodes: tuple[str, ...]
    updates: int = 0
    checks_nodes: bool = False  # Each must serve reads as it did before, and catch up.
    is_offer: bool = False  # The updates are only sent.


@make_struct_decoding_thread_safe
class Sickness(msgspec.Struct, frozen=True):
    """How updates fared under a sick leader; see `sick_leader_scenarios.py`."""

    node: str
    pause_seconds: float  # the longest time without a successful update
    is_outage: bool


@make_struct_decoding_thread_safe
class CompoundParameters(msgspec.Struct, frozen=True, omit_defaults=True):
    """The defaults give the behavior of schedules that lack these parameters."""

    failover_seconds: float | None = None  # what earlier runs have measured
    outlasts_failover: bool = False  # whether a sync is held beyond the store's timeouts before a power cut
    may_stop_clocks: bool = False
    restarts_peers: bool = False  # whether the other nodes restart before a node that is far behind returns
    has_loop: bool = False  # set by the run loop, which replies to demands
    outage_seconds: float | None = None  # how long a demand waits without it
    # For the move `steps`:
    order: tuple[str, ...] = ()
    steps: tuple[str, ...] | None = None  # see `simple_steps.py`; without them, it draws its own
    step_types: tuple[str, ...] = ()  # the fault types that it may draw
    episode_seconds: float | None = None  # for how long it draws
    spares_majority: bool = False  # It takes out a minority at most, and checks the nodes after every step.
    is_quiet: bool = False  # The clients send only what the steps demand.

    @property
    def is_adapted(self) -> bool:
        """Scripts that the simulator shares ask this before they deviate, so that stored scenarios replay exactly."""
        return self.failover_seconds is not None

    @classmethod
    def from_fault(cls, fault: Fault) -> CompoundParameters:
        return msgspec.convert(fault.parameters, cls)


def find_invalid_compound_parameters(fault: Fault) -> Iterator[InvalidParameter]:
    for name in ("failover_seconds", "outage_seconds", "episode_seconds"):
        seconds = fault.parameters.get(name, 0)
        if type(seconds) not in {int, float} or not 0 <= seconds <= MAX_FAILOVER_SECONDS:
            yield InvalidParameter(name, seconds, f"a number from 0 to {MAX_FAILOVER_SECONDS}")
    for name in ("outlasts_failover", "may_stop_clocks", "restarts_peers", "has_loop", "spares_majority", "is_quiet"):
        if not isinstance(value := fault.parameters.get(name, False), bool):
            yield InvalidParameter(name, value, "true or false")
    known_names = CompoundParameters.__struct_fields__
    for name in sorted(fault.parameters.keys() - set(known_names)) if fault.kind == STEPS_MOVE else ():
        for meant in difflib.get_close_matches(name, known_names, n=1, cutoff=0.75):
            yield InvalidParameter(name, fault.parameters[name], f"no such parameter; did you mean {meant}?")
    types = fault.parameters.get("step_types", ())
    if not isinstance(types, list | tuple) or not all(each in sorted(STEP_TYPES) for each in types):
        yield InvalidParameter("step_types", types, f"a list of some of {', '.join(sorted(STEP_TYPES))}")
    steps = fault.parameters.get("steps", ())
    if not isinstance(steps, list | tuple):
        yield InvalidParameter("steps", steps, 'a list such as ["cut n3", "write 1", "back n3", "check"]')
        return
    nodes = fault.parameters.get("order", ())
    for text in steps:
        try:
            parse_step(str(text), nodes)
        except ValueError:
            expected = f'a step such as "cut n3" or "write 1", at {", ".join(map(str, nodes)) or "a node of `order`"}'
            yield InvalidParameter("steps", text, f"{expected}; the steps are {', '.join(Verb)}")
