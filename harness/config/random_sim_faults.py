"""Generates random sequences of faults for the simulator, which start at random times or after Raft events.

The order of the random draws in this module must not change, because that would change the run of every seed.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Any

from splitbrain.harness.cluster import Fault, FaultTime, Trigger
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.faults.fault_type import shuffled_copy
from splitbrain.harness.util.units import MICROSECOND, MILLISECOND, SECOND

NodeIds = tuple[str, ...]
FaultSpec = tuple[str, str | None, tuple[str, ...], dict[str, Any]]
"""A fault without its timing, as (type, kind, targets, parameters).

The kind is a variant of the type, such as "halves" for a partition. It is empty if the type has only one variant.
"""
FaultSampler = Callable[[Random, NodeIds], FaultSpec]

# A series of faults can be triggered by every Nth Raft event of one kind, where N is random. This is the largest N for
# each kind. For example, `"vote-granted": 2` allows a fault after every vote or after every second vote.
TRIGGER_EVENT_STRIDES: dict[str, int] = {
    EventKind.LEADER_ELECTED: 1,
    EventKind.VOTE_GRANTED: 2,
    EventKind.APPENDED: 12,
    EventKind.COMMITTED: 8,
    EventKind.TRUNCATED: 1,
    EventKind.STARTED: 2,
    EventKind.RESIGNED: 1,
    EventKind.TRANSFER_BEGUN: 1,
    EventKind.CONFIGURED: 3,
    EventKind.SNAPSHOT_BEGUN: 4,
    EventKind.SNAPSHOT_TAKEN: 4,
    EventKind.SNAPSHOT_INSTALLED: 2,
    EventKind.OP_INVOKED: 10,
    EventKind.OP_OK: 10,
}
DISK_WRITE_EVENTS = (EventKind.APPENDED, EventKind.VOTE_GRANTED, EventKind.TRUNCATED)

FAULTS_PER_SERIES = 10
FAULT_FREE_END_NS = SECOND
TRIGGER_DELAYS_NS = (0, 200 * MICROSECOND, MILLISECOND, 5 * MILLISECOND, 40 * MILLISECOND, 300 * MILLISECOND)
FAULT_DURATIONS_NS = tuple(ms * MILLISECOND for ms in (5, 20, 100, 400, 1_000, 2_000))
# The possible delays between the end of a fault and its follow-up fault, such as a second kill. They are close to the
# 20 ms that a simulated node needs to start, so the second fault may hit the node while it restarts.
FOLLOW_UP_DELAYS_NS = tuple(ms * MILLISECOND for ms in (10, 25, 40, 70, 150))
BACK_TO_BACK_PROBABILITY = 0.25
FOLLOW_UP_PROBABILITY = 0.2
KILL_THEN_POWER_CUT_PROBABILITY = 0.15


def compute_fault_end_deadline_ns(run_seconds: float) -> int:
    """Returns the time by which all faults must have ended in a run of this length."""
    return round(run_seconds * SECOND - FAULT_FREE_END_NS)


def _add_jitter(rng: Random, time_ns: int, jitter_ratio: float) -> int:
    return round(time_ns * (1.0 + jitter_ratio * rng.uniform(-1.0, 1.0)))


def _draw_hold_flag(rng: Random) -> bool:
    """Randomly decides whether a partition delivers the blocked messages when it heals (True) or drops them."""
    return rng.random() < 0.4


def _sample_fault_of_type(fault_type: str, rng: Random, node_ids: NodeIds) -> FaultSpec:
    sample = FAULT_TYPES[fault_type].sample_for_chaos
    assert sample is not None, f"chaos has no {fault_type} faults"
    return fault_type, *sample(rng, node_ids)


def _draw_fault(
    rng: Random, fault_id: str, sampler: FaultSampler, node_ids: NodeIds, at: FaultTime, until: FaultTime
) -> Fault:
    fault_type, kind, targets, parameters = sampler(rng, node_ids)
    if "order" not in parameters:
        parameters = {"order": shuffled_copy(rng, node_ids), **parameters}
    return Fault(fault_id, fault_type, kind or fault_type, targets, parameters, at, until)


# --- Faults that follow protocol events ---

# As the target of a fault, "actor" stands for the node whose event triggered the fault, such as a newly elected leader.
ACTOR = ("actor",)
CRASH_TYPES = ("kill", "power")
OTHER_TARGETS = ("one", "minority", "leader", "majority", "all")
TRIGGERED_FAULT_SAMPLERS: dict[str, FaultSampler] = {
    "kill": lambda _rng, _ids: ("kill", "", ACTOR, {}),
    "power": lambda _rng, _ids: ("power", "", ACTOR, {}),
    "crash-mid-step": lambda rng, _ids: (rng.choice(CRASH_TYPES), "", ACTOR, {"effects": rng.randint(1, 6)}),
    "crash-others": lambda rng, _ids: (rng.choice(CRASH_TYPES), "", (rng.choice(OTHER_TARGETS),), {}),
    "isolate": lambda rng, ids: (
        "partition",
        "isolate",
        ACTOR,
        {"order": shuffled_copy(rng, ids), "hold": _draw_hold_flag(rng)},
    ),
    "isolate-pair": lambda rng, _ids: ("partition", "isolate", (*ACTOR, "one"), {"hold": _draw_hold_flag(rng)}),
    "one-way": lambda rng, _ids: ("partition", "one-way", ACTOR, {"direction": rng.choice(("deaf", "mute"))}),
    "pause": lambda _rng, _ids: ("pause", "", ACTOR, {}),
    "reset": lambda _rng, _ids: ("reset", "", ACTOR, {}),
    "clog": lambda _rng, _ids: ("clog", "", ACTOR, {"hold": True}),
    "stall": lambda rng, _ids: ("stall", "", ACTOR, {"slow_ns": rng.choice((20, 200, 1_000)) * MILLISECOND}),
    "transfer": partial(_sample_fault_of_type, "transfer"),
}
FOLLOW_UP_SAMPLER_NAMES = ("kill", "power", "power", "crash-mid-step", "isolate", "one-way", "pause", "reset")


def draw_event_triggered_faults(
    rng: Random,
    name: str,
    node_ids: NodeIds,
    run_seconds: float,
    events: Sequence[str],
    fault_type: str | None = None,
) -> list[Fault]:
    """Generates a sequence of similar faults, each of which starts shortly after an event such as an election.

    The event is chosen at random from `events`. The fault is random too, unless `fault_type` is given. Some sequences
    also have follow-up faults, which hit the same node again shortly after it has recovered.
    """
    event = rng.choice(events)
    sampler_name = fault_type or rng.choice(list(TRIGGERED_FAULT_SAMPLERS))
    is_back_to_back = rng.random() < BACK_TO_BACK_PROBABILITY
    follow_up_name = rng.choice(FOLLOW_UP_SAMPLER_NAMES) if rng.random() < FOLLOW_UP_PROBABILITY else None
    if rng.random() < KILL_THEN_POWER_CUT_PROBABILITY and fault_type is None:
        # Inject two faults in a row: kill a node at a disk write, and cut its power soon after it restarts.
        event, sampler_name, follow_up_name = rng.choice(DISK_WRITE_EVENTS), "kill", "power"
    stride = rng.randint(1, TRIGGER_EVENT_STRIDES[event])
    nth_event = rng.randint(1, stride)
    delay_ns = rng.choice(TRIGGER_DELAYS_NS)
    duration_ns = rng.choice(FAULT_DURATIONS_NS)
    jitter_ratio = rng.choice((0.0, 0.3, 1.0))
    follow_up_delay_ns = rng.choice(FOLLOW_UP_DELAYS_NS)
    follow_up_duration_ns = rng.choice(FAULT_DURATIONS_NS)

    deadline_ns = compute_fault_end_deadline_ns(run_seconds)
    sampler = TRIGGERED_FAULT_SAMPLERS.get(sampler_name) or partial(_sample_fault_of_type, sampler_name)
    faults = []
    for number in range(1, FAULTS_PER_SERIES + 1):
        fault_id = f"{name}-{number}"
        at = Trigger(on=event, nth=nth_event, after=_add_jitter(rng, delay_ns, jitter_ratio), within=deadline_ns)
        until = _draw_end_trigger(rng, duration_ns, jitter_ratio)
        # With `is_back_to_back`, each fault lasts until the next one starts. For example, an isolated leader rejoins
        # the cluster just as the next leader is isolated.
        if is_back_to_back and number < FAULTS_PER_SERIES:
            until = Trigger(on=f"{name}-{number + 1}:installed")
        faults.append(_draw_fault(rng, fault_id, sampler, node_ids, at, until))
        if follow_up_name is not None:
            after_ns = _add_jitter(rng, follow_up_delay_ns, jitter_ratio)
            at = Trigger(on=f"{fault_id}:healed", after=after_ns, within=deadline_ns)
            until = _draw_end_trigger(rng, follow_up_duration_ns, jitter_ratio)
            follow_up_sampler = TRIGGERED_FAULT_SAMPLERS[follow_up_name]
            faults.append(_draw_fault(rng, f"{fault_id}-again", follow_up_sampler, node_ids, at, until))
        nth_event += stride
    return faults


def _draw_end_trigger(rng: Random, duration_ns: int, jitter_ratio: float) -> Trigger:
    return Trigger(on="installed", after=max(MILLISECOND, _add_jitter(rng, duration_ns, jitter_ratio)))


def draw_faults_forcing_snapshot_install(rng: Random, node_ids: NodeIds) -> list[Fault]:
    """Generates faults that isolate or kill a node until a snapshot is taken, so that it needs InstallSnapshot.

    See section 7 of the Raft paper.
    """
    fault_type = rng.choice(("partition", "partition", "partition", "kill"))
    kind = "isolate" if fault_type == "partition" else "kill"
    target = rng.choice(("leader", "leader", "one"))
    hold = _draw_hold_flag(rng)
    heal_delay_ns = rng.choice(TRIGGER_DELAYS_NS)
    gap_ns = rng.choice(FAULT_DURATIONS_NS)
    faults = []
    at: FaultTime = round(rng.uniform(0.2, 0.5) * SECOND)
    for number in range(1, FAULTS_PER_SERIES + 1):
        until = Trigger(on=EventKind.SNAPSHOT_TAKEN, after=_add_jitter(rng, heal_delay_ns, 0.3))
        parameters = {"order": shuffled_copy(rng, node_ids), "hold": hold}
        faults.append(Fault(f"behind-{number}", fault_type, kind, (target,), parameters, at, until))
        at = Trigger(on=f"behind-{number}:healed", after=_add_jitter(rng, gap_ns, 0.3))
    return faults


# --- Faults at random times ---


def draw_background_packet_faults(rng: Random, node_ids: NodeIds, run_seconds: float) -> list[Fault]:
    """Returns either no fault, or one fault that makes the whole network unreliable for almost the whole run."""
    severity = rng.random()
    rates = {
        "loss": rng.choice((0.0, 0.01, 0.1)) * severity,
        "double": rng.choice((0.0, 0.05, 0.2)) * severity,
        "late": rng.choice((0.0, 0.02, 0.05, 0.1)) * severity,
    }
    if not any(rates.values()):
        return []
    parameters = {"order": node_ids, **rates}
    # The bad network is modelled as a fault, so that it ends with the other faults and the cluster can recover.
    return [Fault("rough", "packets", "packets", ("all",), parameters, 0, compute_fault_end_deadline_ns(run_seconds))]


def draw_timed_faults(
    rng: Random, node_ids: NodeIds, run_seconds: float, fault_types: tuple[str, ...], faults_per_second: float
) -> list[Fault]:
    """Draws faults of these types whose start times form a Poisson process. The faults may overlap."""
    faults: list[Fault] = []
    end_ns = run_seconds * SECOND - FAULT_FREE_END_NS
    at_ns = rng.expovariate(faults_per_second) * SECOND
    while at_ns < end_ns:
        until_ns = min(end_ns, at_ns + rng.choice((100, 500, 1_500, 3_000)) * rng.uniform(0.5, 1.5) * MILLISECOND)
        fault_type = rng.choice(fault_types)
        # Bit rot can take a node down permanently, and the remaining nodes must still form a majority. So a run gets at
        # most one such fault, and only if it has at least three nodes.
        has_spare_node = len(node_ids) >= 3 and not any(FAULT_TYPES[fault.family].damages_files for fault in faults)
        if FAULT_TYPES[fault_type].damages_files and not has_spare_node:
            fault_type = "power"
        sampler = partial(_sample_fault_of_type, fault_type)
        fault_id = f"{fault_type}-{len(faults) + 1}"
        faults.append(_draw_fault(rng, fault_id, sampler, node_ids, round(at_ns), round(until_ns)))
        at_ns += rng.expovariate(faults_per_second) * SECOND
    return faults
