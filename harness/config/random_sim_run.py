"""Generates a random simulated run from a seed: the cluster, the load, the environment and the faults.

The seed first selects one of three strategies:

- "storm" makes short runs that inject faults right after Raft events, such as each election. It finds the most bugs.
- "swarm" enables only a random subset of the fault types, and varies the cluster size and the Raft settings.
- "uniform" injects all fault types at random times. It is the baseline for the other two strategies.

A correct Raft implementation must survive all of these runs. A fourth strategy, "lying-disk", loses data on purpose to
test the checks, and runs only on request.

Raft settings that a planted bug needs take precedence over the random ones.

Do not change the order of the random draws in this module, because that would change the run of every seed.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from random import Random
from typing import Any

import msgspec
from msgspec.structs import replace

from splitbrain.harness.cluster import Fault, Trigger
from splitbrain.harness.config.chaos_strategies import CONTROL_STRATEGY, STRATEGY_WEIGHTS
from splitbrain.harness.config.random_sim_environment import (
    draw_network_disk_and_raft_settings,
    draw_node_raft_settings,
    has_low_snapshot_threshold,
)
from splitbrain.harness.config.random_sim_faults import (
    FAULTS_PER_SERIES,
    TRIGGER_EVENT_STRIDES,
    compute_fault_end_deadline_ns,
    draw_background_packet_faults,
    draw_event_triggered_faults,
    draw_faults_forcing_snapshot_install,
    draw_timed_faults,
)
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.faults.admin.members import MEMBERS
from splitbrain.harness.faults.catalog import FAULT_TYPES, TIMED_SIM_CHAOS_TYPES
from splitbrain.harness.faults.fault_type import shuffled_copy
from splitbrain.harness.faults.scheduling.triggers import list_faults_awaited_by_trigger
from splitbrain.harness.faults.storage.lie import LYING_FSYNC
from splitbrain.harness.simenv.environment_parameters import Conditions, NetworkConditions
from splitbrain.harness.util.units import MILLISECOND

TRANSFER_EVENT = EventKind.TRANSFER_BEGUN
SNAPSHOT_EVENTS = (EventKind.SNAPSHOT_BEGUN, EventKind.SNAPSHOT_TAKEN, EventKind.SNAPSHOT_INSTALLED)

# A random run may get optional features, such as membership changes, only if one of these strategies generated it.
STRATEGIES_WITH_EXTRAS = ("storm", "swarm")
MEMBERSHIP_CHANGE_PROBABILITY = 0.25
SMALL_APPLY_BATCH_PROBABILITY = 0.25
MIXED_LIMITS_PROBABILITY = 0.5
PAIR_WORKLOAD_PROBABILITY = 0.2
STORM_TRANSFER_PROBABILITY = 0.3
# The next two probabilities apply only to runs in which nodes take snapshots and compact their logs.
OUTAGE_UNTIL_SNAPSHOT_PROBABILITY = 0.3
FAULT_AFTER_SNAPSHOT_PROBABILITY = 0.3
# The next two probabilities apply only to runs in which each node has its own Raft settings.
LIMITS_CHANGE_AT_RESTART_PROBABILITY = 0.4
QUORUM_LOSS_PROBABILITY = 0.4
# In a run with lease reads, this is the probability that a node's clock runs too fast or too slow throughout.
CLOCK_RATE_FAULT_PROBABILITY = 0.5
# Even correct lease reads are unsafe if clocks drift more than the leases are configured to tolerate. So for each
# configured tolerance, this lists the drifts that a clock fault may safely inject. They leave room for the small drift
# that every simulated clock has anyway. All numbers are in parts per million: 50_000 is a clock that runs 5 % fast.
CLOCK_RATES_BY_LEASE_DRIFT = {110_000: (-50_000, 50_000), 600_000: (-500_000, -500_000, -50_000, 50_000)}

ChaosOverrides = Mapping[str, Any]
"""Fixed values for settings that a simulated chaos run would otherwise pick at random.

The keys can be `nodes`, `seconds`, `rate`, `concurrency` and `lease_drift`. In addition, the flag `compacts` adds
snapshot faults to a run with more than one node.
"""


class ChaosConfig(msgspec.Struct, frozen=True):
    """Holds the randomly generated settings of a simulated run: its cluster size, load, environment and faults.

    The clients' operations are not included, because the workloads generate them.
    """

    strategy: str
    nodes: int
    seconds: float
    # `rate` is the number of operations per simulated second.
    rate: float
    concurrency: int
    conditions: Conditions
    faults: tuple[Fault, ...]
    workloads: tuple[str, ...] = ("register", "append")


def generate_random_sim_run(seed: int, strategy: str = "", overrides: ChaosOverrides | None = None) -> ChaosConfig:
    """Generates the settings and faults of a simulated run from a seed.

    If `strategy` is empty, the seed also chooses the strategy. Values in `overrides` replace the generated ones. They
    come from the user, or from a planted bug that needs certain settings.
    """
    overrides = overrides or {}
    rng = _create_rng(seed, "chaos")
    strategy = strategy or rng.choices(list(STRATEGY_WEIGHTS), list(STRATEGY_WEIGHTS.values()))[0]
    chaos = _STRATEGY_FUNCTIONS[strategy](rng, overrides)
    has_extras = strategy in STRATEGIES_WITH_EXTRAS
    # Each optional feature has its own random generator, so a new feature does not change what old seeds generate.
    if has_extras:
        members_rng = _create_rng(seed, "members")
        if chaos.nodes > 1 and members_rng.random() < MEMBERSHIP_CHANGE_PROBABILITY:
            chaos = _add_membership_changes(members_rng, chaos)
        if chaos.nodes > 1 and (overrides.get("compacts") or has_low_snapshot_threshold(chaos.conditions.limits)):
            chaos = _add_snapshot_faults(_create_rng(seed, "snapshots"), chaos)
        apply_batch_rng = _create_rng(seed, "steps")
        if apply_batch_rng.random() < SMALL_APPLY_BATCH_PROBABILITY:
            chaos = _replace_limits(chaos, apply_entries=apply_batch_rng.choice((1, 3)))
    if _create_rng(seed, "workloads").random() < PAIR_WORKLOAD_PROBABILITY:
        chaos = replace(chaos, workloads=("pair", "append"))
    if lease_drift := overrides.get("lease_drift", chaos.conditions.limits.lease_drift):
        chaos = _adapt_faults_to_leases(_create_rng(seed, "leases"), chaos, lease_drift)
    mixed_limits_rng = _create_rng(seed, "unlike")
    if has_extras and mixed_limits_rng.random() < MIXED_LIMITS_PROBABILITY:
        chaos = _add_mixed_limits(seed, mixed_limits_rng, chaos)
    return chaos


def _create_rng(seed: int, stream_name: str) -> Random:
    return Random(f"{seed}/{stream_name}")  # noqa: S311 - a fault schedule needs no cryptographic randomness


def _make_node_ids(node_count: int) -> tuple[str, ...]:
    return tuple(f"n{number + 1}" for number in range(node_count))


def _replace_conditions(chaos: ChaosConfig, **changes: Any) -> ChaosConfig:
    return replace(chaos, conditions=replace(chaos.conditions, **changes))


def _replace_limits(chaos: ChaosConfig, **changes: Any) -> ChaosConfig:
    return _replace_conditions(chaos, limits=replace(chaos.conditions.limits, **changes))


# --- Strategies ---
# These functions draw a random value even for a setting that is overridden, and then discard it. That way, overriding
# one setting does not shift the random numbers for the others.


# The "storm" strategy triggers faults right after Raft events, such as elections. It finds the bug from figure 8 of the
# Raft paper almost at once (in a third of a second). The other strategies missed that bug in 550 runs.
def _draw_storm_run(rng: Random, overrides: ChaosOverrides) -> ChaosConfig:
    node_count = overrides.get("nodes", rng.choice((3, 3, 3, 4, 5, 5)))
    seconds = overrides.get("seconds", rng.uniform(3.0, 10.0))
    node_ids = _make_node_ids(node_count)
    faults = draw_background_packet_faults(rng, node_ids, seconds)
    events = [event for event in TRIGGER_EVENT_STRIDES if event not in {EventKind.CONFIGURED, *SNAPSHOT_EVENTS}]
    if rng.random() < STORM_TRANSFER_PROBABILITY and node_count > 1:
        faults += draw_timed_faults(rng, node_ids, seconds, ("transfer",), rng.uniform(0.5, 3.0))
        # Make leadership transfers a more likely trigger for faults. Triggers are picked at random from `events`, so
        # repeating an entry gives it more weight.
        events += [TRANSFER_EVENT] * 3
    else:
        events.remove(TRANSFER_EVENT)
    for number in range(rng.randint(1, 3)):
        faults += draw_event_triggered_faults(rng, f"storm-{number + 1}", node_ids, seconds, events)
    if rng.random() < 0.6:
        fault_types: tuple[str, ...] = ("partition", "kill", "pause")
        if rng.random() < 0.2:
            fault_types += ("rot",)
        faults += draw_timed_faults(rng, node_ids, seconds, fault_types, rng.uniform(0.3, 1.0))
    return ChaosConfig(
        strategy="storm",
        nodes=node_count,
        seconds=seconds,
        rate=overrides.get("rate", rng.choice((5, 10, 20, 40, 60))),
        concurrency=overrides.get("concurrency", rng.choice((2, 3, 4, 6, 12))),
        conditions=draw_network_disk_and_raft_settings(rng),
        faults=tuple(faults),
    )


# Each run enables only a random subset of the fault types. This finds more bugs than enabling all types, because one
# type can hide the bugs that another would expose. See Groce et al., "Swarm testing", 2012.
def _draw_swarm_run(rng: Random, overrides: ChaosOverrides) -> ChaosConfig:
    node_count = overrides.get("nodes", rng.choice((1, 2, 3, 3, 3, 4, 5, 5, 5, 6, 7, 9)))
    seconds = overrides.get("seconds", rng.uniform(6.0, 15.0))
    node_ids = _make_node_ids(node_count)
    fault_types = tuple(
        fault_type
        for fault_type in TIMED_SIM_CHAOS_TYPES
        if rng.random() < 0.4 and (node_count > 1 or not FAULT_TYPES[fault_type].single_node_unsupported_reason)
    )
    rate = overrides.get("rate", rng.choice((10, 30, 60, 100)))
    concurrency = overrides.get("concurrency", rng.randint(2, 12))
    conditions = draw_network_disk_and_raft_settings(rng)
    faults = draw_background_packet_faults(rng, node_ids, seconds)
    faults += draw_timed_faults(rng, node_ids, seconds, fault_types or ("kill",), rng.uniform(0.3, 3.0))
    return ChaosConfig("swarm", node_count, seconds, rate, concurrency, conditions, tuple(faults))


def _draw_uniform_run(rng: Random, overrides: ChaosOverrides) -> ChaosConfig:
    node_count = overrides.get("nodes", 5)
    seconds = overrides.get("seconds", 15.0)
    return ChaosConfig(
        strategy="uniform",
        nodes=node_count,
        seconds=seconds,
        rate=overrides.get("rate", 100),
        concurrency=overrides.get("concurrency", 8),
        conditions=Conditions(network=NetworkConditions(stream=False)),
        faults=tuple(draw_timed_faults(rng, _make_node_ids(node_count), seconds, TIMED_SIM_CHAOS_TYPES, 1.0)),
    )


def _draw_lying_disk_run(rng: Random, overrides: ChaosOverrides) -> ChaosConfig:
    """Generates a run that is meant to lose data, in order to prove that the checks can detect a loss.

    One disk reports success for syncs that it does not perform. All nodes then repeatedly lose power, each time just
    after a client operation has succeeded.
    """
    chaos = _draw_storm_run(rng, overrides)
    node_ids = _make_node_ids(chaos.nodes)
    end_ns = compute_fault_end_deadline_ns(chaos.seconds)
    lying_node = rng.choice(node_ids)
    faults = [Fault("lie", LYING_FSYNC.name, LYING_FSYNC.name, (lying_node,), {"order": node_ids}, 0, end_ns)]
    for number in range(1, FAULTS_PER_SERIES + 1):
        at = Trigger(on=EventKind.OP_OK, nth=3 * number, within=end_ns)
        until = Trigger(on="installed", after=200 * MILLISECOND)
        parameters = {"order": shuffled_copy(rng, node_ids)}
        faults.append(Fault(f"power-{number}", "power", "power", ("all",), parameters, at, until))
    return replace(chaos, strategy=CONTROL_STRATEGY, faults=tuple(faults))


_STRATEGY_FUNCTIONS: dict[str, Callable[[Random, ChaosOverrides], ChaosConfig]] = {
    "storm": _draw_storm_run,
    "swarm": _draw_swarm_run,
    "uniform": _draw_uniform_run,
    CONTROL_STRATEGY: _draw_lying_disk_run,
}


# --- Optional features of a random run ---


def _add_membership_changes(rng: Random, chaos: ChaosConfig) -> ChaosConfig:
    """Adds membership changes to a run. May also add faults that start right after a membership change."""
    node_ids = _make_node_ids(chaos.nodes)
    # A run with membership changes gets no bit rot faults. Bit rot can take a node down for good. Once other members
    # have been removed, the cluster may need that node for its majority.
    faults = [fault for fault in chaos.faults if not FAULT_TYPES[fault.family].damages_files]
    faults += draw_timed_faults(rng, node_ids, chaos.seconds, (MEMBERS.name,), rng.uniform(0.5, 3.0))
    if rng.random() < 0.5:
        faults += draw_event_triggered_faults(rng, "moved", node_ids, chaos.seconds, (EventKind.CONFIGURED,))
    if rng.random() < 0.3:
        all_events = list(TRIGGER_EVENT_STRIDES)
        faults += draw_event_triggered_faults(rng, "moving", node_ids, chaos.seconds, all_events, MEMBERS.name)
    # A removed node keeps running, and could disrupt the cluster with elections forever. Pre-vote and leader stickiness
    # prevent that (Raft thesis, 4.2.3).
    chaos = _replace_limits(chaos, pre_vote=True, sticky=True)
    founder_count = rng.choice((0, rng.randint(1, chaos.nodes)))
    chaos = _replace_conditions(chaos, founders=founder_count, host=replace(chaos.conditions.host, incarnations=True))
    fault_ids = {fault.id for fault in faults}
    return replace(
        chaos, faults=tuple(fault for fault in faults if list_faults_awaited_by_trigger(fault.at) <= fault_ids)
    )


def _add_snapshot_faults(rng: Random, chaos: ChaosConfig) -> ChaosConfig:
    """Adds faults that test snapshots. Each of two kinds is added with some probability.

    One kind isolates a node until it needs a snapshot to catch up. The other kind starts right after a node takes or
    installs a snapshot.
    """
    node_ids = _make_node_ids(chaos.nodes)
    faults = list(chaos.faults)
    if rng.random() < OUTAGE_UNTIL_SNAPSHOT_PROBABILITY:
        faults += draw_faults_forcing_snapshot_install(rng, node_ids)
    if rng.random() < FAULT_AFTER_SNAPSHOT_PROBABILITY:
        faults += draw_event_triggered_faults(rng, "snapshot", node_ids, chaos.seconds, SNAPSHOT_EVENTS)
    return replace(chaos, faults=tuple(faults))


def _adapt_faults_to_leases(rng: Random, chaos: ChaosConfig, lease_drift: int) -> ChaosConfig:
    """Adjusts the faults of a run in which the leader serves reads under a lease.

    Even correct leases break if a clock jumps or stops. So the clock faults are replaced with clocks that run too fast
    or too slow, but stay within the drift that the leases tolerate.

    Lease bugs show when a leader is replaced soon after its last heartbeat, so faults that cause this are added too.
    """
    node_ids = _make_node_ids(chaos.nodes)
    end_ns = compute_fault_end_deadline_ns(chaos.seconds)
    faults = [fault for fault in chaos.faults if not FAULT_TYPES[fault.family].skews_clocks]
    for node in node_ids:
        if rng.random() < CLOCK_RATE_FAULT_PROBABILITY:
            parameters = {"order": node_ids, "rate_ppm": rng.choice(CLOCK_RATES_BY_LEASE_DRIFT[lease_drift])}
            faults.append(Fault(f"rate-{node}", "clock", "rate", (node,), parameters, 0, end_ns))
    if chaos.nodes > 1:
        fault_types = rng.choice((("partition",), ("partition", "delay"), ("partition", "kill", "transfer")))
        extra_faults = draw_timed_faults(rng, node_ids, chaos.seconds, fault_types, rng.uniform(0.5, 2.0))
        faults += [replace(fault, id=f"leased-{fault.id}") for fault in extra_faults]
    # Nodes grant leases only if pre-vote and leader stickiness are both on.
    chaos = _replace_limits(chaos, pre_vote=True, sticky=True)
    return replace(chaos, faults=tuple(faults))


def _add_mixed_limits(seed: int, rng: Random, chaos: ChaosConfig) -> ChaosConfig:
    """Gives each node its own random Raft settings, such as timeouts and batch sizes.

    With some probability, a test of disaster recovery is added too: a majority of the nodes lose their disks at the
    end.
    """
    shared = chaos.conditions.limits
    has_membership_changes = any(fault.family == MEMBERS.name for fault in chaos.faults)
    node_limits = tuple(
        draw_node_raft_settings(
            _create_rng(seed, f"limits/{node}"), shared, has_membership_changes=has_membership_changes
        )
        for node in _make_node_ids(chaos.nodes)
    )
    limits_change_at_restart = rng.random() < LIMITS_CHANGE_AT_RESTART_PROBABILITY
    lost_disk_count = 0
    if chaos.nodes > 2 and rng.random() < QUORUM_LOSS_PROBABILITY:
        lost_disk_count = rng.randint(chaos.nodes // 2 + 1, chaos.nodes - 1)
    return _replace_conditions(
        chaos,
        own_limits=node_limits,
        by_turns=limits_change_at_restart,
        host=replace(chaos.conditions.host, incarnations=True),
        lost_disks=lost_disk_count,
    )
