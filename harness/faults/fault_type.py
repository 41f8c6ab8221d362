"""Defines `FaultType`, the record that says how a type of fault is scheduled, described, injected and healed.

Each fault type fills in this record in its own module, and has an entry in `catalog.py`. A *kind* is a subtype, such as
`no-space` for `disk`. One that differs from the rest of its type says how in a `FaultKind`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from random import Random
from typing import Any, NamedTuple, NoReturn

import msgspec

from splitbrain.harness.cluster import Edge, Fault
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.fault_lifecycle import Evidence, FaultLifecycle
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.nodes.error_lines import DISK_ERROR
from splitbrain.harness.simenv.fault_injection_primitives import SimulatedFault, SimulatedFaultContext
from splitbrain.harness.util.errors import UsageError

EdgeSelector = Callable[[Fault, str, Sequence[str], str], list[Edge]]
"""Returns the directed links that a fault affects.

The arguments are the fault, the current leader, all nodes in the fault's random order, and the previous leader.
"""

FaultDescriber = Callable[[Fault, Sequence[str], Mapping[str, Any]], str | None]
"""Returns a clause for the summary of a failure, such as "n1 is paused", or None if there is nothing to mention.

The arguments are the fault, its target nodes, and the choices made at run time (`FaultProgress.resolved`).
"""

RealFaultTranslator = Callable[[Fault], tuple[Fault | None, str | None]]
"""Translates a simulated fault for a cluster of processes or containers.

Returns (real fault, message). The message describes how the two faults differ, and is None if they do not. If the fault
is impossible on real nodes, returns (None, reason).
"""


VARIANT_PARAMETER = "card"
"""The key in `Fault.parameters` that holds the part of the fault's name after the type: `db:one` for `kill:db:one`.

It is set for faults that target a named node or group of nodes, and for those that `--faults chaos` picks on real
nodes.
"""


class SampledFault(NamedTuple):
    """The randomly chosen subtype, targets and parameters of one fault."""

    # `kind` is the subtype, such as "halves" for a partition. It is None if the fault type has no subtypes.
    kind: str | None
    targets: tuple[str, ...]
    parameters: dict[str, Any]


class FaultTimeRanges(msgspec.Struct, frozen=True):
    """Holds (minimum, maximum) ranges for the duration of one type of fault, and for the gaps between such faults.

    The first fault is delayed by `first_delay_seconds`. In a short run, `max_first_delay_share` caps that delay. For
    example, 0.4 limits it to 40 % of the time available for faults.
    """

    duration_seconds: tuple[float, float]
    gap_seconds: tuple[float, float]
    first_delay_seconds: float = 0.0
    max_first_delay_share: float = 0.0
    # On real nodes, this (minimum, maximum) gap between two faults is used instead of `gap_seconds`, if it is set.
    gap_seconds_on_real_nodes: tuple[float, float] | None = None


def _use_variant_as_target(variant: str, _rng: Random, _number: int) -> SampledFault:
    return SampledFault(None, (variant,), {})


class SchedulePolicy(msgspec.Struct, frozen=True):
    """Holds the rules for scheduling the faults of one type: their timing, and which variants to run.

    A variant is a form of the fault, such as the `leader` in `kill:leader`. Variants are drawn without replacement, so
    that even a short run includes most of them.
    """

    timing: FaultTimeRanges
    variants: tuple[str, ...]
    # `sample_variant(variant, rng, number)` chooses the targets and parameters of one fault. For example, if the second
    # kill of a run is `kill:leader`, then `variant` is "leader" and `number` is 2.
    sample_variant: Callable[[str, Random, int], SampledFault] = _use_variant_as_target
    # The variants that find the most bugs. They come early, so that even a short run includes most of them.
    opening_variants: tuple[str, ...] = ("leader",)
    # The variant to use when a run needs a fault that hits the leader, such as `isolate-leader` for partitions.
    leader_variant: str = "leader"
    # Extra variants of the fault that mostly appear in long runs. They are normally scheduled only after every entry of
    # `variants` has run once.
    long_run_variants: tuple[str, ...] = ()
    # Opt-in variants run only if the user names them, because some correct stores do not survive them.
    opt_in_variants: tuple[str, ...] = ()

    def draw_round(self, rng: Random, *, is_first_round: bool) -> list[str]:
        """Returns the next batch of faults to run, such as `halves` and `isolate-leader` for partitions.

        The batch is shuffled. With `is_first_round`, the faults in `opening_variants` come first.
        """
        if is_first_round:
            opening, variants = self.opening_variants, list(self.variants)
        else:
            opening, variants = (), [*self.variants, *self.long_run_variants]
        for variant in opening:
            variants.remove(variant)
        rng.shuffle(variants)
        if opening:
            return [*opening, *variants]
        if {"leaders-apart", "isolate-leader"} <= set(variants):
            # `leaders-apart` cuts the link between the old and the new leader, so it needs a recent failover. Put it
            # right after `isolate-leader`, which causes one.
            variants.remove("leaders-apart")
            variants.insert(variants.index("isolate-leader") + 1, "leaders-apart")
        return variants

    def build_fault(
        self, fault_type: str, number: int, variant: str, order: tuple[str, ...], rng: Random, at_ns: int, until_ns: int
    ) -> Fault:
        """Builds one fault, such as `kill:leader`, with random parameters. `order` lists all nodes in random order."""
        kind, targets, parameters = self.sample_variant(variant, rng, number)
        if len(order) == 1 and targets == ("followers",):
            # A one-node cluster has no followers, so the fault targets the only node instead of doing nothing.
            targets = ("one",)
        fault_id = f"{fault_type}-{number}"
        return Fault(fault_id, fault_type, kind or fault_type, targets, {"order": order, **parameters}, at_ns, until_ns)


class NumberParameter(msgspec.Struct, frozen=True):
    """A required numeric parameter of a fault. If `kind` is set, only faults of that kind require it."""

    name: str
    minimum: float
    maximum: float
    kind: str = ""


class ChoiceParameter(msgspec.Struct, frozen=True):
    """A required fault parameter that must have one of `allowed_values`.

    If `kind` is set, only faults of that subtype require the parameter.
    """

    name: str
    allowed_values: tuple[str, ...]
    kind: str = ""


class InvalidParameter(NamedTuple):
    name: str
    value: object
    expected: str


class RealImplementation(msgspec.Struct, frozen=True):
    """Says how a fault is injected into processes and containers.

    Evidence that the fault took effect must come from an independent observation, such as a probe or an exit status,
    and never from the code that injected the fault.
    """

    # `run` injects the fault, heals it, and waits for the recovery.
    # `run` may raise infrastructure errors, or `FaultAbandonedError` if the cluster shuts down.
    run: Callable[[FaultLifecycle, FaultContext, FaultTargets], None]
    # This function returns the reason why the fault cannot be injected into a given cluster, or None if it can.
    unsupported_reason: Callable[[FaultContext], str | None] = lambda _ctx: None
    # `before_load` is called once, just before the first client operation.
    before_load: Callable[[FaultContext], None] | None = None
    # If `needs_sync_tracking` is set, the fault type works only if the nodes' fsync calls are intercepted.
    needs_sync_tracking: bool = False
    # This predicate selects the nodes that can be targets when the fault starts. None allows all nodes.
    can_target: Callable[[ClusterNode], bool] | None = None
    # To run this fault on a local or Docker cluster, the store's adapter must implement the methods named here.
    adapter_methods: frozenset[str] = frozenset()
    # To run this fault on an existing cluster that the user manages, the adapter must implement the methods named here.
    # None means that the fault is not available on such clusters.
    external_methods: frozenset[str] | None = None


class SimulatedImplementation(msgspec.Struct, frozen=True):
    """Says how a fault is injected into simulated nodes, and how it is healed.

    `heal` returns a dict of observations, such as {"killed": ["n1"]}. The fault counts as having taken effect if any
    value in the dict is truthy.
    """

    inject: Callable[[SimulatedFaultContext, SimulatedFault], None]
    heal: Callable[[SimulatedFaultContext, SimulatedFault], Evidence]


NEEDS_REAL_NODES = "faults need real nodes: the simulator does not have them"


def _refuse_simulation(_ctx: SimulatedFaultContext, active: SimulatedFault) -> NoReturn:
    raise UsageError(f"{active.fault.family} {NEEDS_REAL_NODES}")


NOT_SIMULATED = SimulatedImplementation(_refuse_simulation, _refuse_simulation)


class FaultKind(msgspec.Struct, frozen=True):
    """Says how one kind differs from the rest of its fault type. Look it up with `get_fault_kind` in `catalog.py`."""

    name: str
    targets: tuple[str, ...] = ()  # If there are any, `--faults` names the kind with one, as in `no-space-leader`.
    description: str = ""  # replaces that of the type in reports
    exclusive: bool = False  # as in `FaultType`
    needs_real_nodes: bool = False
    records_steps: bool = False  # It records all its steps itself, so none are inferred from its phases.
    follows_leader: bool = False  # Its targets depend on who leads, although its name does not say so.
    is_partial: bool = False  # Despite `stops_messages`, it does not keep the nodes apart throughout.
    # It also kills its targets. Make it opt-in: chaos on real nodes then adds it wherever it may kill.
    adds_kill: bool = False
    fails_writes: bool = False  # It is a write fault, with the steps and the evidence of `storage/write_faults.py`.

    @property
    def variants(self) -> tuple[str, ...]:
        return tuple(f"{self.name}-{target}" for target in self.targets) or (self.name,)


class FaultType(msgspec.Struct, frozen=True, kw_only=True):
    """A type of fault, such as `partition` or `kill`. `scheduling/` coordinates faults of different types."""

    name: str
    # `splitbrain list faults` prints this description.
    description: str
    simulated: SimulatedImplementation
    # `real` injects the fault into processes and containers. It is None if only the simulator has this fault type.
    real: RealImplementation | None = None
    # The schedule policy is None if the fault type cannot be requested with `--faults`.
    schedule_policy: SchedulePolicy | None = None
    # `sample_for_chaos(rng, node_ids)` generates one random fault for `--faults chaos` in the simulator. The function
    # need not set the parameter `order` (the shuffled node list), because the caller adds that.
    #
    # Simulated chaos runs never use a fault type that lacks this function.
    sample_for_chaos: Callable[[Random, tuple[str, ...]], SampledFault] | None = None
    # `select_edges` returns the network links that a fault affects. It is None if the fault leaves the network alone.
    select_edges: EdgeSelector | None = None
    # True if the fault affects whole nodes (a kill) or all of their traffic (packet loss). False if it affects selected
    # network links, as a partition does.
    targets_nodes: bool = True
    parameters: tuple[NumberParameter | ChoiceParameter, ...] = ()
    # If `valid_kinds` is not empty, a scenario file may use only these subtypes of the fault.
    valid_kinds: tuple[str, ...] = ()
    # `--faults KIND` stands for `TYPE:KIND`, except for these. List new kinds here: custom faults may have their names.
    long_name_kinds: tuple[str, ...] = ()
    # `find_invalid_parameters` checks what `parameters` cannot express.
    find_invalid_parameters: Callable[[Fault], Iterable[InvalidParameter]] = lambda _fault: ()

    # What the fault does. Planners, the analysis and reports ask for these properties, and keep no lists of types.
    special_kinds: tuple[FaultKind, ...] = ()
    # The conditions that it can give (`diagnosis/conditions.py`), its own first. By default, only the one of its name.
    conditions: tuple[str, ...] = ()
    kills_nodes: bool = False
    non_killing_kinds: tuple[str, ...] = ()  # the exceptions to `kills_nodes`
    rolling: bool = False  # It takes its targets down one at a time.
    pauses_nodes: bool = False
    slows_nodes: bool = False  # It slows down their CPUs or their disks.
    wipes_nodes: bool = False  # Its target comes back with an empty disk.
    cuts_power: bool = False  # Its targets lose their unsynced writes.
    fails_disks: bool = False  # Disk calls may return errors, and a correct node may then exit.
    # How a store quotes the error of the calls that the fault fails. That excuses a crash (`review/excuses.py`).
    call_error: re.Pattern[str] = DISK_ERROR
    exhausts_memory: bool = False  # Even a stack may fail to grow, so a segfault proves no bug.
    damages_files: bool = False  # It corrupts synced data, so its target may be lost for the rest of the run.
    skews_clocks: bool = False
    changes_membership: bool = False
    stops_messages: bool = False  # It drops or holds back all messages on its links.
    hits_requests: bool = False  # It breaks or delays single requests, also those of administrative calls.
    # If aimed at the leader, these kinds cut it off from the majority without killing it.
    leader_isolating_kinds: tuple[str, ...] = ()
    # Most bugs show only if the leader changes, so chaos puts one such fault into each group of overlapping faults.
    causes_failover: bool = False
    is_control: bool = False  # It breaks even a correct store, to show that the checks notice.

    needs_spare_node: bool = False  # It relies on a majority that keeps working without its targets.
    # If `needs_other_nodes` is set, the fault type makes no sense in a cluster of one node.
    needs_other_nodes: bool = False
    # If `sequential` is set, the cluster must recover from one fault of this type before the next one starts.
    sequential: bool = False
    # If `exclusive` is set, a fault of this type never overlaps any other fault on real nodes. This is for faults with
    # several steps, such as `crash`. Such a fault ends when its last step is done, not at its planned time.
    exclusive: bool = False
    # `to_real_fault` translates a simulated fault, so that a failure from the simulator can be tried on real nodes.
    to_real_fault: RealFaultTranslator = lambda fault: (fault, None)
    # This function returns a fault's short label, which appears in progress lines and in the report's timeline.
    format_label: Callable[[Fault], str] = lambda fault: fault.kind
    describe_start: FaultDescriber = lambda _fault, _nodes, _resolved: None
    describe_end: FaultDescriber = lambda _fault, _nodes, _resolved: None
    # This replaces the generic wording in "n1 went down".
    down_phrase: str | None = None

    @property
    def keeps_nodes_down(self) -> bool:
        """Returns whether all targets are down from the start of the fault until it is healed."""
        return self.kills_nodes and not self.rolling and not self.exclusive

    @property
    def can_cause_outage(self) -> bool:
        """Returns whether the fault must respect `at_most_down`, a role's limit on the nodes that are down at once."""
        return self.kills_nodes or self.pauses_nodes or self.fails_disks or self.wipes_nodes

    @property
    def needs_durable_store(self) -> bool:
        return self.kills_nodes or self.fails_disks

    @property
    def single_node_unsupported_reason(self) -> str | None:
        """Returns why a cluster of one node cannot have this fault type, or None if it can."""
        if self.select_edges:
            return "a cluster of one node has no links"
        if self.needs_other_nodes:
            return "a cluster of one node has no other nodes"
        return None


def shuffled_copy(rng: Random, names: Sequence[str]) -> tuple[str, ...]:
    """Returns the names in random order. A fault picks its random target nodes from such a list."""
    order = list(names)
    rng.shuffle(order)
    return tuple(order)


def pick_random_fault_target(rng: Random) -> tuple[str, ...]:
    """Picks a random target for a simulated fault. The leader is twice as likely as any other target."""
    return (rng.choice(("leader", "leader", "one", "minority", "followers")),)


def copy_fault_without_parameters(fault: Fault, *names: str) -> Fault:
    """Returns a copy of the fault that lacks the named parameters."""
    parameters = {name: value for name, value in fault.parameters.items() if name not in names}
    return msgspec.structs.replace(fault, parameters=parameters)


def format_fault_type_and_targets(fault: Fault) -> str:
    """Returns a label such as "kill leader"."""
    return f"{fault.kind} {', '.join(fault.targets)}"
