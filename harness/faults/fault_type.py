"""What a family of faults is: a record of how it is drawn, how it is described, and how it is done to real and to simulated nodes.

Each family has a file of its own beside this one, which says what it does, and a line in `catalog.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from random import Random
from typing import Any

import msgspec

from splitbrain.harness.cluster import Edge, Fault
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.lifecycle import FaultLifecycle
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.sim.env.fault_context import SimulatedFault, SimulatedFaultContext

SampledFault = tuple[str, tuple[str, ...], dict[str, Any]]
"""What is drawn of a fault: its kind ("": its family has only one), its targets and its parameters."""

Links = Callable[[Fault, str, Sequence[str], str], list[Edge]]
"""(fault, who leads, all nodes in the fault's order, who led before) -> the directed links that it acts on."""

Sentence = Callable[[Fault, Sequence[str], Mapping[str, Any]], str]
"""(fault, the nodes that it hit, what its targets were resolved to) -> what happens, for a story; "": nothing to say."""

StandIn = Callable[[Fault], tuple[Fault | None, str]]
"""What processes and containers do in its place, and what is different then ("": nothing); or None, and why."""


class FaultTimeRanges(msgspec.Struct, frozen=True):
    """How long the faults of one family last and how far apart they are, in seconds: (least, most).

    The first comes after `lead` seconds, or after `share` of the time of faults where that is less.
    """

    duration_seconds: tuple[float, float]
    gap_seconds: tuple[float, float]
    first_delay_seconds: float = 0.0
    max_first_delay_share: float = 0.0


class SchedulePolicy(msgspec.Struct, frozen=True):
    """How a schedule draws a family: card by card from a shuffled deck, so that a short run still sees most kinds."""

    timing: FaultTimeRanges
    variants: tuple[str, ...]
    # (card, draw, number of the fault in its family, from 1) -> what is drawn of it.
    sample_variant: Callable[[str, Random, int], SampledFault] = lambda card, _draw, _number: ("", (card,), {})
    opening_variants: tuple[str, ...] = ("leader",)  # what every run, however short, should see first
    leader_variant: str = "leader"  # the card that acts on the leader
    long_run_variants: tuple[str, ...] = ()  # cards that only longer runs get to see
    opt_in_variants: tuple[str, ...] = ()  # cards that not every correct store survives; they are drawn only if named

    def build_fault(
        self, family: str, number: int, card: str, order: tuple[str, ...], draw: Random, at: int, until: int
    ) -> Fault:
        """The fault that a card stands for. `order`: all nodes in a drawn order."""
        kind, targets, parameters = self.sample_variant(card, draw, number)
        if len(order) == 1 and targets == ("followers",):  # a single node has none, so the fault would hit nobody
            targets = ("one",)
        return Fault(f"{family}-{number}", family, kind or family, targets, {"order": order, **parameters}, at, until)


class NumberParameter(msgspec.Struct, frozen=True):
    """A parameter that a fault must have, or only one of that kind: a number from `least` to `most`."""

    name: str
    minimum: float
    maximum: float
    kind: str = ""


class ChoiceParameter(msgspec.Struct, frozen=True):
    """The same, where only some words mean anything."""

    name: str
    allowed_values: tuple[str, ...]
    kind: str = ""


class RealImplementation(msgspec.Struct, frozen=True):
    """How a fault is done to processes and containers: evidence never comes from the code that made the fault."""

    # From its start to its end; raises what machines raise, or `Abandoned`.
    run: Callable[[FaultLifecycle, FaultContext, FaultTargets], None]
    # Why it cannot be done here, found by trying; "": it can.
    unsupported_reason: Callable[[FaultContext], str] = lambda _stage: ""
    before_load: Callable[[FaultContext], None] | None = None  # called once, just before the first operation
    needs_sync_tracking: bool = False  # whether it acts on what nodes sync
    can_target: Callable[[ClusterNode], bool] | None = None  # which nodes there are to be hit; None: all
    adapter_methods: frozenset[str] = frozenset()  # that it takes of a store's adapter
    external_methods: frozenset[str] = frozenset({"no adapter can"})  # the same where nodes run elsewhere


class SimulatedImplementation(msgspec.Struct, frozen=True):
    """How a fault is done to simulated nodes, and undone; `undo` returns what was seen of it, nothing if it did nothing."""

    inject: Callable[[SimulatedFaultContext, SimulatedFault], None]
    heal: Callable[[SimulatedFaultContext, SimulatedFault], dict[str, Any]]


class FaultType(msgspec.Struct, frozen=True, kw_only=True):
    """A family of faults. `harness/faults/schedule.py` has what several families have to do with each other."""

    name: str
    description: str  # what happens, for `splitbrain list faults`
    simulated: SimulatedImplementation
    real: RealImplementation | None = None  # None: real clusters have no such faults
    schedule_policy: SchedulePolicy | None = None  # None: a schedule has none of it, only chaos
    # What chaos draws of one fault, given all nodes. An `order` that is not among its parameters is drawn afterwards.
    # None: chaos has none of the family by itself.
    sample_for_chaos: Callable[[Random, tuple[str, ...]], SampledFault] | None = None
    select_edges: Links | None = None  # None: it acts on nodes
    targets_nodes: bool = True  # whether it acts on nodes, or on all that they say and hear; False: on chosen links
    parameters: tuple[NumberParameter | ChoiceParameter, ...] = ()
    valid_kinds: tuple[str, ...] = ()  # the kinds that there are, where another one would mean nothing
    kills_nodes: bool = False  # whether the processes of its nodes end by it
    needs_other_nodes: bool = False  # whether it needs other nodes
    sequential: bool = False  # whether a cluster has to get over one before the next begins
    # Whether it runs alone on real nodes. Such a fault is a script that takes nodes down and waits for the others, so
    # it ends when the script is done, and not at its planned time.
    exclusive: bool = False
    to_real_fault: StandIn = lambda fault: (fault, "")  # where a run of the simulator is to be made on real nodes
    format_label: Callable[[Fault], str] = lambda fault: (
        fault.kind
    )  # for progress lines and for the bands of the report
    describe_start: Sentence = lambda _fault, _nodes, _resolved: ""
    describe_end: Sentence = lambda _fault, _nodes, _resolved: ""

    @property
    def single_node_unsupported_reason(self) -> str:
        """Why a cluster of one node cannot have it; "": it can."""
        lacks = "links" if self.select_edges else "other nodes" if self.needs_other_nodes else ""
        return lacks and f"a cluster of one node has no {lacks}"


def shuffled_copy(draw: Random, ids: Sequence[str]) -> tuple[str, ...]:
    """The nodes in a drawn order, which decides who is chosen where a fault names none."""
    order = list(ids)
    draw.shuffle(order)
    return tuple(order)


def sample_targets(draw: Random) -> tuple[str, ...]:
    """Whom a fault of chaos hits: mostly the leader."""
    return (draw.choice(("leader", "leader", "one", "minority", "followers")),)


def without_parameters(fault: Fault, *names: str) -> Fault:
    """The same fault without some parameters."""
    parameters = {name: value for name, value in fault.parameters.items() if name not in names}
    return msgspec.structs.replace(fault, parameters=parameters)


def format_kind_and_targets(fault: Fault) -> str:
    return f"{fault.kind} {', '.join(fault.targets)}"
