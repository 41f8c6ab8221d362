"""What a seed draws for a simulated run of chaos: a strategy, then cluster, load, world and faults. Pure.

**storm**: short runs, few operations, and one to three rules that let a fault follow a moment of the protocol again and
again (just elected, just voted, between append and commit, ...). This finds the most: the bug of the paper's figure 8 takes a third of a
second under it, and did not appear in 550 runs of the other kinds.
**swarm**: each seed takes part of the faults at intensities of its own, a size from 1 to 9 nodes, and its own timeouts,
batches and windows (Groce et al., "Swarm testing", 2012): features suppress one another, so leaving some out finds more.
**uniform**: every fault, moderate, at random times, default limits: the baseline for the other two.

A network that is always bad is a fault too, so that it ends with the others: the cluster needs a working network to recover on. The
limits that come with a planted bug stay; all others are drawn. All strategies keep within what Raft must survive. A control
does not, and is drawn only by name: **lying-disk**.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from random import Random
from typing import Any

import msgspec
from msgspec.structs import replace

from splitbrain.harness.cluster import NANOSECONDS, Fault, FaultTime, Trigger
from splitbrain.harness.config.chaos_strategies import CONTROL_STRATEGY, STRATEGY_WEIGHTS
from splitbrain.harness.faults.catalog import FAULT_TYPES, TIMED_SIM_CHAOS_TYPES
from splitbrain.harness.faults.fault_type import shuffled_copy
from splitbrain.harness.faults.lying_fsync import LYING_FSYNC
from splitbrain.harness.faults.membership import MEMBERS
from splitbrain.harness.faults.triggers import awaited_fault_ids
from splitbrain.harness.sim.env.config import (
    MICROSECOND,
    MILLISECOND,
    Conditions,
    DiskConditions,
    HostConditions,
    NetworkConditions,
)
from splitbrain.raftnode.messages import Limits

# Moments of the protocol that a storm keys its faults to, with how often they come: (events between two faults, at most).
TRIGGER_EVENT_STRIDES = {
    "leader-elected": 1,
    "vote-granted": 2,
    "appended": 12,
    "committed": 8,
    "cut": 1,
    "started": 2,
    "resigned": 1,
    "transfer-begun": 1,
    "configured": 3,
    "snapshot-begun": 4,
    "snapshot-taken": 4,
    "snapshot-installed": 2,
    "op-invoked": 10,
    "op-ok": 10,
}
OF_TRANSFERS = "transfer-begun"
TRANSFERS = 0.3  # the share of storms in which an operator moves the leadership
MOVING, MOVES = ("storm", "swarm"), 0.25  # the strategies, and the share of their runs, in which nodes come and go
SMALL_STEPS = 0.25  # the share of runs in which what is committed is applied entry by entry, or a few at a time
REPEATS = 10
AFTER = (0, 200 * MICROSECOND, MILLISECOND, 5 * MILLISECOND, 40 * MILLISECOND, 300 * MILLISECOND)
WRITES = ("appended", "vote-granted", "cut")
LASTS = tuple(time * MILLISECOND for time in (5, 20, 100, 400, 1_000, 2_000))
BACK = tuple(time * MILLISECOND for time in (10, 25, 40, 70, 150))  # from a heal to its aftershock; a start takes 20
HAND_OVERS, AFTERSHOCKS, CRASHES = 0.25, 0.2, 0.15  # shares of rules
TRANSACTIONS = 0.2  # the share of runs whose registers are pairs of keys, written by transactions
SNAPSHOTS = 0.5  # the share of runs in which logs are compacted, at limits that a short run reaches again and again
OF_SNAPSHOTS = ("snapshot-begun", "snapshot-taken", "snapshot-installed")
BEHIND, HALFWAY = 0.3, 0.3  # the shares of those in which nodes are gone until one is taken, and faults follow them
# Late syncs take so long on the mean, at most: what stalls for longer is a fault, and ends before liveness is judged.
LATE = 200 * MILLISECOND
SETTLE = NANOSECONDS  # without faults at the end of the load
ODD = 0.5  # the share of runs whose nodes have limits of their own
ALIKE, CARELESS = 0.3, 0.2  # the shares of nodes there that have the shared ones, and that vote and stand too readily
CHANGING = 0.4  # the share of those runs in which a node has other options whenever it is started anew
LOST = 0.4  # the share of those runs after which most nodes lose their disks
UNLIKE = 0.5  # the share of hosts whose clocks run at another rate all the time, where there are leases
LEASES = {0: 0.8, 110_000: 0.1, 600_000: 0.1}  # bounds on clocks, for reads by lease, with their shares; 0: no leases
# Rates of clocks (millionths) that faults may give under such a bound: any two, and the hosts' own drifts, stay within it.
WITHIN = {110_000: (-50_000, 50_000), 600_000: (-500_000, -500_000, -50_000, 50_000)}


class ChaosConfig(msgspec.Struct, frozen=True):
    """Everything about one run of chaos that the seed decides, but the operations, which its generators draw."""

    strategy: str
    nodes: int
    seconds: float
    rate: float  # operations a simulated second
    concurrency: int
    conditions: Conditions
    faults: tuple[Fault, ...]
    workloads: tuple[str, ...] = ("register", "append")


def draw_chaos(seed: int, strategy: str = "", overrides: Mapping[str, Any] | None = None) -> ChaosConfig:
    """The run of chaos of a seed; `strategy` "": drawn by `SHARES`. What is `wanted` (nodes, seconds, ...) is not drawn."""
    draw, overrides = _stream(seed, "chaos"), overrides or {}
    strategy = strategy or draw.choices(list(STRATEGY_WEIGHTS), list(STRATEGY_WEIGHTS.values()))[0]
    chaos, moving = _DRAWERS[strategy](draw, overrides), strategy in MOVING
    # Each from a stream of its own: a run without changes of the membership is what it is without them.
    members, steps, unlike = (_stream(seed, name) for name in ("members", "steps", "unlike"))
    if moving and chaos.nodes > 1 and members.random() < MOVES:
        chaos = _with_moves(members, chaos)
    if moving and chaos.nodes > 1 and (overrides.get("compacts") or _compacts(chaos.conditions.limits)):
        chaos = _with_snapshots(_stream(seed, "snapshots"), chaos)
    if moving and steps.random() < SMALL_STEPS:
        chaos = _with_limits(chaos, apply_entries=steps.choice((1, 3)))
    if _stream(seed, "workloads").random() < TRANSACTIONS:
        chaos = replace(chaos, workloads=("pair", "append"))
    if bound := overrides.get("lease_drift", chaos.conditions.limits.lease_drift):
        chaos = _within(_stream(seed, "leases"), chaos, bound)
    return _with_own_limits(seed, unlike, chaos) if moving and unlike.random() < ODD else chaos


def _stream(seed: int, name: str) -> Random:
    return Random(f"{seed}/{name}")  # noqa: S311 - a schedule, not a secret


def _with_limits(chaos: ChaosConfig, **limits: Any) -> ChaosConfig:
    return _under(chaos, limits=replace(chaos.conditions.limits, **limits))


def _under(chaos: ChaosConfig, **conditions: Any) -> ChaosConfig:
    """The same run under other conditions."""
    return replace(chaos, conditions=replace(chaos.conditions, **conditions))


def _with_own_limits(seed: int, draw: Random, chaos: ChaosConfig) -> ChaosConfig:
    """The same run on nodes that were not all started with the same options, and perhaps with a disaster at its end."""
    shared, moving = chaos.conditions.limits, any(fault.family == MEMBERS.name for fault in chaos.faults)
    own = [_own_limits(_stream(seed, f"limits/{node}"), shared, moving=moving) for node in _ids(chaos.nodes)]
    by_turns, disaster = draw.random() < CHANGING, chaos.nodes > 2 and draw.random() < LOST
    lost = draw.randint(chaos.nodes // 2 + 1, chaos.nodes - 1) if disaster else 0
    host = replace(chaos.conditions.host, incarnations=True)
    return _under(chaos, own_limits=tuple(own), by_turns=by_turns, host=host, lost_disks=lost)


def _own_limits(draw: Random, shared: Limits, *, moving: bool) -> Limits:
    """One node's limits: those of the others, or its own ones.

    Elections are as careful as the others' are, or for once less so; not where nodes leave, who would disturb for ever.
    """
    own = _limits(draw)
    if _compacts(shared):
        own = _compacting(draw, own)
    careless = draw.random() < CARELESS and not moving
    own = replace(
        own,
        pre_vote=shared.pre_vote and not careless,
        sticky=shared.sticky and not careless,
        lease_drift=0 if careless else shared.lease_drift,
        apply_entries=draw.choice((1, 3, shared.apply_entries)),
    )
    return shared if draw.random() < ALIKE else own


def _compacts(limits: Limits) -> bool:
    """Whether logs lose their beginnings in a short run."""
    return limits.snapshot_entries < Limits().snapshot_entries


def _with_snapshots(draw: Random, chaos: ChaosConfig) -> ChaosConfig:
    """The same run with faults that come and go with snapshots."""
    faults = list(chaos.faults)
    if draw.random() < BEHIND:
        faults += _left_behind(draw, chaos)
    if draw.random() < HALFWAY:
        faults += _rule(draw, "snapshot", _ids(chaos.nodes), chaos.seconds, OF_SNAPSHOTS)
    return replace(chaos, faults=tuple(faults))


def _left_behind(draw: Random, chaos: ChaosConfig) -> list[Fault]:
    """Nodes that are gone until somebody takes a snapshot: what they lack then is in no log any more (paper section 7)."""
    ids, family = _ids(chaos.nodes), draw.choice(("partition", "partition", "partition", "kill"))
    kind, target = "isolate" if family == "partition" else "kill", draw.choice(("leader", "leader", "one"))
    hold, after, soon = _holds(draw), draw.choice(AFTER), draw.choice(LASTS)
    faults = []
    at: FaultTime = round(draw.uniform(0.2, 0.5) * NANOSECONDS)
    for number in range(1, REPEATS + 1):
        until = Trigger(on="snapshot-taken", after=_played(draw, after, 0.3))
        parameters = {"order": shuffled_copy(draw, ids), "hold": hold}
        faults.append(Fault(f"behind-{number}", family, kind, (target,), parameters, at, until))
        at = Trigger(on=f"behind-{number}:healed", after=_played(draw, soon, 0.3))
    return faults


def _within(draw: Random, chaos: ChaosConfig, bound: int) -> ChaosConfig:
    """Clocks as leases need them: none jumps or stands still, and some run at another rate, within the bound.

    Leases fail where a leader is replaced soon after it was heard last, so there are more of the faults that bring that about.
    """
    ids, faults = _ids(chaos.nodes), [fault for fault in chaos.faults if fault.family != "clock"]
    for node in ids:
        if draw.random() < UNLIKE:
            parameters = {"order": ids, "rate_ppm": draw.choice(WITHIN[bound])}
            faults.append(Fault(f"rate-{node}", "clock", "rate", (node,), parameters, 0, _end(chaos.seconds)))
    if chaos.nodes > 1:
        kinds = draw.choice((("partition",), ("partition", "delay"), ("partition", "kill", "transfer")))
        more = _timed(draw, ids, chaos.seconds, kinds, draw.uniform(0.5, 2.0))
        faults += [replace(fault, id=f"leased-{fault.id}") for fault in more]
    chaos = _with_limits(chaos, pre_vote=True, sticky=True)  # else there are none
    return replace(chaos, faults=tuple(faults))


# --- strategies ---------------------------------------------------------------------------------------------------------


def _storm(draw: Random, wanted: Mapping[str, Any]) -> ChaosConfig:
    nodes = wanted.get("nodes", draw.choice((3, 3, 3, 4, 5, 5)))
    seconds = wanted.get("seconds", draw.uniform(3.0, 10.0))
    ids = _ids(nodes)
    faults = _rough(draw, ids, seconds)
    moments = [moment for moment in TRIGGER_EVENT_STRIDES if moment not in {"configured", *OF_SNAPSHOTS}]
    if draw.random() < TRANSFERS and nodes > 1:
        faults += _timed(draw, ids, seconds, ("transfer",), draw.uniform(0.5, 3.0))
        moments += [OF_TRANSFERS] * 3  # one in four, where they come
    else:
        moments.remove(OF_TRANSFERS)
    for number in range(draw.randint(1, 3)):
        faults += _rule(draw, f"storm-{number + 1}", ids, seconds, moments)
    if draw.random() < 0.6:
        kinds = ("partition", "kill", "pause", "rot") if draw.random() < 0.2 else ("partition", "kill", "pause")
        faults += _timed(draw, ids, seconds, kinds, draw.uniform(0.3, 1.0))
    return ChaosConfig(
        strategy="storm",
        nodes=nodes,
        seconds=seconds,
        rate=wanted.get("rate", draw.choice((5, 10, 20, 40, 60))),
        concurrency=wanted.get("concurrency", draw.choice((2, 3, 4, 6, 12))),
        conditions=_conditions(draw),
        faults=tuple(faults),
    )


def _swarm(draw: Random, wanted: Mapping[str, Any]) -> ChaosConfig:
    nodes = wanted.get("nodes", draw.choice((1, 2, 3, 3, 3, 4, 5, 5, 5, 6, 7, 9)))
    seconds = wanted.get("seconds", draw.uniform(6.0, 15.0))
    ids = _ids(nodes)
    kinds = [
        kind
        for kind in TIMED_SIM_CHAOS_TYPES
        if draw.random() < 0.4 and (nodes > 1 or not FAULT_TYPES[kind].single_node_unsupported_reason)
    ] or ["kill"]
    return ChaosConfig(
        strategy="swarm",
        nodes=nodes,
        seconds=seconds,
        rate=wanted.get("rate", draw.choice((10, 30, 60, 100))),
        concurrency=wanted.get("concurrency", draw.randint(2, 12)),
        conditions=_conditions(draw),
        faults=(*_rough(draw, ids, seconds), *_timed(draw, ids, seconds, tuple(kinds), draw.uniform(0.3, 3.0))),
    )


def _uniform(draw: Random, wanted: Mapping[str, Any]) -> ChaosConfig:
    seconds, nodes = wanted.get("seconds", 15.0), wanted.get("nodes", 5)
    return ChaosConfig(
        strategy="uniform",
        nodes=nodes,
        seconds=seconds,
        rate=wanted.get("rate", 100),
        concurrency=wanted.get("concurrency", 8),
        conditions=Conditions(network=NetworkConditions(stream=False)),
        faults=tuple(_timed(draw, _ids(nodes), seconds, TIMED_SIM_CHAOS_TYPES, 1.0)),
    )


def _lying_disk(draw: Random, wanted: Mapping[str, Any]) -> ChaosConfig:
    """One disk says that its syncs are done, and is not; power goes where something was just acknowledged."""
    chaos = _storm(draw, wanted)
    ids = _ids(chaos.nodes)
    end = _end(chaos.seconds)
    faults = [Fault("lie", LYING_FSYNC.name, LYING_FSYNC.name, (draw.choice(ids),), {"order": ids}, 0, end)]
    for number in range(1, REPEATS + 1):
        at = Trigger(on="op-ok", nth=3 * number, within=end)
        until = Trigger(on="installed", after=200 * MILLISECOND)
        faults.append(
            Fault(f"power-{number}", "power", "power", ("all",), {"order": shuffled_copy(draw, ids)}, at, until)
        )
    return replace(chaos, strategy=CONTROL_STRATEGY, faults=tuple(faults))


_DRAWERS: dict[str, Callable[[Random, Mapping[str, Any]], ChaosConfig]] = {
    "storm": _storm,
    "swarm": _swarm,
    "uniform": _uniform,
    CONTROL_STRATEGY: _lying_disk,
}


def _ids(nodes: int) -> tuple[str, ...]:
    return tuple(f"n{number + 1}" for number in range(nodes))


def _end(seconds: float) -> int:
    """When the last fault of a run that long ends."""
    return round(seconds * NANOSECONDS - SETTLE)


# --- members that come and go ---------------------------------------------------------------------------------------------


def _with_moves(draw: Random, chaos: ChaosConfig) -> ChaosConfig:
    """The same run with changes of the membership: at random, and faults that follow each new configuration.

    Who has left is not stopped, so pre-votes are needed, and votes are withheld: else it would disturb for ever (thesis
    4.2.3). A disk that rots would take away what nobody can replace.
    """
    ids = _ids(chaos.nodes)
    faults = [fault for fault in chaos.faults if fault.family != "rot"]
    faults += _timed(draw, ids, chaos.seconds, (MEMBERS.name,), draw.uniform(0.5, 3.0))
    if draw.random() < 0.5:
        faults += _rule(draw, "moved", ids, chaos.seconds, ("configured",))
    if draw.random() < 0.3:
        faults += _rule(draw, "moving", ids, chaos.seconds, list(TRIGGER_EVENT_STRIDES), MEMBERS.name)
    chaos = _with_limits(chaos, pre_vote=True, sticky=True)
    founders = draw.choice((0, draw.randint(1, chaos.nodes)))
    chaos = _under(chaos, founders=founders, host=replace(chaos.conditions.host, incarnations=True))
    left = {fault.id for fault in faults}
    return replace(chaos, faults=tuple(fault for fault in faults if awaited_fault_ids(fault.at) <= left))


# --- the world ----------------------------------------------------------------------------------------------------------


def _limits(draw: Random) -> Limits:
    """Limits at their edges, but for those of snapshots."""
    choice = draw.choice
    election = choice((150, 150, 300)) * MILLISECOND
    careful = draw.random() < 0.6
    lease_drift = draw.choices(list(LEASES), list(LEASES.values()))[0]
    hint = choice((0, 0, 20)) * MILLISECOND
    return Limits(
        election_min=election,
        election_max=election + choice((50, 150, 300)) * MILLISECOND,
        heartbeat=choice((20, 40, 60)) * MILLISECOND,
        check_quorum=choice((0, 2 * election, 8 * election, 8 * election)),
        pre_vote=careful or draw.random() < 0.3,
        sticky=careful,
        lease_drift=lease_drift if careful else 0,
        hint=hint,
        entries_per_message=choice((1, 2, 3, 8, 256)),
        bytes_per_message=choice((1, 200, 1024 * 1024)),
        window=choice((1, 2, 8, 64)),
        uncommitted_bytes=choice((400, 1024 * 1024)),
        sessions=choice((1, 2, 3, 100)),
        request_timeout=choice((200, 400, 2_000)) * MILLISECOND,
    )


def _compacting(draw: Random, limits: Limits) -> Limits:
    """With snapshots as often as a short run needs them."""
    choice = draw.choice
    return replace(
        limits,
        snapshot_entries=choice((3, 10, 20, 50)),
        kept_entries=choice((0, 0, 1, 2, 5)),
        snapshot_part=choice((1, 60, 400)),
        segment_bytes=choice((1, 300, 2_000)),
    )


def _conditions(draw: Random) -> Conditions:
    """Limits at their edges, networks and disks from fast to slow."""
    choice, limits = draw.choice, _limits(draw)
    network = NetworkConditions(
        floor=choice((50, 150, 1_000)) * MICROSECOND,
        mean=choice((50, 300, 2_000, 5_000)) * MICROSECOND,
        late_times=choice((20, 50, 100, 500)),
        stream=draw.random() < 0.4,
    )
    disk = DiskConditions(
        floor=choice((50, 200)) * MICROSECOND,
        mean=choice((300, 300, 2_000, 8_000, 20_000)) * MICROSECOND,
        late=choice((0.0, 0.0, 0.05)),
        sector=choice((512, 512, 32)),
    )
    disk = replace(disk, late_times=min(disk.late_times, LATE // disk.mean))
    if draw.random() < SNAPSHOTS:
        limits = _compacting(draw, limits)
    host = HostConditions(turn=choice((0, 20, 200)) * MICROSECOND, drift_ppm=choice((200, 200, 50_000)))
    return Conditions(limits=limits, network=network, disk=disk, host=host)


# --- faults that follow a moment of the protocol --------------------------------------------------------------------------


def _rule(
    draw: Random, name: str, ids: tuple[str, ...], seconds: float, moments: Sequence[str], only: str = ""
) -> list[Fault]:
    """One fault again and again: the same moment, the same act, the same delays but for some play.

    It may be a hand-over: each lasts until the next one begins, so that a leader that was cut off comes back in the very
    moment in which its successor goes. Or it has an aftershock: whoever was hit is hit again as soon as it is back.
    """
    moment = draw.choice(moments)
    does = only or draw.choice(list(ACTS))
    hand_over = draw.random() < HAND_OVERS
    again = draw.choice(SHOCKS) if draw.random() < AFTERSHOCKS else ""
    if draw.random() < CRASHES and not only:
        # The process dies while it writes, and the power goes soon after it is back.
        moment, does, again = draw.choice(WRITES), "kill", "power"
    stride = draw.randint(1, TRIGGER_EVENT_STRIDES[moment])
    nth = draw.randint(1, stride)
    after, lasts = draw.choice(AFTER), draw.choice(LASTS)
    play = draw.choice((0.0, 0.3, 1.0))
    back, longer = draw.choice(BACK), draw.choice(LASTS)
    within, act, faults = _end(seconds), ACTS.get(does) or partial(_of_family, does), []
    for number in range(1, REPEATS + 1):
        own = f"{name}-{number}"
        at = Trigger(on=moment, nth=nth, after=_played(draw, after, play), within=within)
        until = Trigger(on="installed", after=max(MILLISECOND, _played(draw, lasts, play)))
        if hand_over and number < REPEATS:
            until = Trigger(on=f"{name}-{number + 1}:installed")
        faults.append(_fault(draw, own, act, ids, at, until))
        if again:
            at = Trigger(on=f"{own}:healed", after=_played(draw, back, play), within=within)
            until = Trigger(on="installed", after=max(MILLISECOND, _played(draw, longer, play)))
            faults.append(_fault(draw, f"{own}-again", ACTS[again], ids, at, until))
        nth += stride
    return faults


def _played(draw: Random, time: int, play: float) -> int:
    return round(time * (1.0 + play * draw.uniform(-1.0, 1.0)))


def _fault(draw: Random, name: str, act: Act, ids: tuple[str, ...], at: FaultTime, until: FaultTime) -> Fault:
    family, kind, targets, parameters = act(draw, ids)
    if "order" not in parameters:
        parameters = {"order": shuffled_copy(draw, ids), **parameters}
    return Fault(name, family, kind or family, targets, parameters, at, until)


def _holds(draw: Random) -> bool:
    """Whether a cut keeps what is sent until its end."""
    return draw.random() < 0.4


def _of_family(family: str, draw: Random, ids: tuple[str, ...]) -> Drawn:
    drawn = FAULT_TYPES[family].sample_for_chaos
    assert drawn is not None, f"chaos has no {family} faults"
    return family, *drawn(draw, ids)


Drawn = tuple[str, str, tuple[str, ...], dict[str, Any]]
"""A family, and what is drawn of its fault, as in `harness/faults/fault_type.py`."""

Act = Callable[[Random, tuple[str, ...]], Drawn]
"""Given all nodes."""

ACTOR = ("actor",)
ENDS, OTHERS = ("kill", "power"), ("one", "minority", "leader", "majority", "all")
ACTS: dict[str, Act] = {
    "kill": lambda _draw, _ids: ("kill", "", ACTOR, {}),
    "power": lambda _draw, _ids: ("power", "", ACTOR, {}),
    "cut-short": lambda draw, _ids: (draw.choice(ENDS), "", ACTOR, {"effects": draw.randint(1, 6)}),
    "kill-another": lambda draw, _ids: (draw.choice(ENDS), "", (draw.choice(OTHERS),), {}),
    "isolate": lambda draw, ids: (
        "partition",
        "isolate",
        ACTOR,
        {"order": shuffled_copy(draw, ids), "hold": _holds(draw)},
    ),
    "isolate-pair": lambda draw, _ids: ("partition", "isolate", (*ACTOR, "one"), {"hold": _holds(draw)}),
    "one-way": lambda draw, _ids: ("partition", "one-way", ACTOR, {"direction": draw.choice(("deaf", "mute"))}),
    "pause": lambda _draw, _ids: ("pause", "", ACTOR, {}),
    "reset": lambda _draw, _ids: ("reset", "", ACTOR, {}),
    "clog": lambda _draw, _ids: ("clog", "", ACTOR, {"hold": True}),
    "stall": lambda draw, _ids: ("stall", "", ACTOR, {"slow_ns": draw.choice((20, 200, 1_000)) * MILLISECOND}),
    "transfer": partial(_of_family, "transfer"),
}
SHOCKS = ("kill", "power", "power", "cut-short", "isolate", "one-way", "pause", "reset")  # what may follow a fault


# --- faults at random times ---------------------------------------------------------------------------------------------


def _rough(draw: Random, ids: tuple[str, ...], seconds: float) -> list[Fault]:
    """A network that is bad all the time, but for the end, when everything must come to rest."""
    rough = draw.random()
    rates = {
        "loss": draw.choice((0.0, 0.01, 0.1)) * rough,
        "double": draw.choice((0.0, 0.05, 0.2)) * rough,
        "late": draw.choice((0.0, 0.02, 0.05, 0.1)) * rough,
    }
    rough_links = Fault("rough", "packets", "packets", ("all",), {"order": ids, **rates}, 0, _end(seconds))
    return [rough_links] if any(rates.values()) else []


def _timed(draw: Random, ids: tuple[str, ...], seconds: float, kinds: tuple[str, ...], rate: float) -> list[Fault]:
    """Faults of these kinds, on the mean `rate` of them begun a second; they may overlap."""
    faults: list[Fault] = []
    end = seconds * NANOSECONDS - SETTLE
    at = draw.expovariate(rate) * NANOSECONDS
    while at < end:
        until = min(end, at + draw.choice((100, 500, 1_500, 3_000)) * draw.uniform(0.5, 1.5) * MILLISECOND)
        kind = draw.choice(kinds)
        # What a disk has lost nobody brings back here: one node of a cluster that can do without it.
        if kind == "rot" and (len(ids) < 3 or any(fault.family == "rot" for fault in faults)):
            kind = "power"
        act = partial(_of_family, kind)
        faults.append(_fault(draw, f"{kind}-{len(faults) + 1}", act, ids, round(at), round(until)))
        at += draw.expovariate(rate) * NANOSECONDS
    return faults
