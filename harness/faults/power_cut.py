"""Power cuts: a machine loses its power, and any part of what its disk was told and has not synced survives, in any order.

A node that answers before its disk has what it promises loses that here, and nowhere else: `kill -9` leaves what was written.

Real nodes are killed, and what they never synced is taken from their data (`harness/disk/interface.py`). Where a fault says that something
of it survives (`survives`, a seed), torn writes are part of that.

The kind `unsynced-names` cuts the power of all nodes and follows POSIX strictly: a file's creation, rename or removal
is undone unless its directory was synced. ext4 and XFS promise more and many stores rely on that, so this kind is drawn
only on request. The simulator's disk is always that strict.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import partial
from random import Random

import msgspec

from splitbrain.harness.cluster import NANOSECONDS, ClusterError, Fault, Trigger
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.description_helpers import after_effects, format_nodes
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
    SimulatedImplementation,
    shuffled_copy,
    without_parameters,
)
from splitbrain.harness.faults.kill import KILLS, end_for_a_while, kill, restart
from splitbrain.harness.faults.lifecycle import Evidence, FaultLifecycle
from splitbrain.harness.util.threads import map_in_threads

MECHANISM = "SIGKILL; then what was not synced is taken from the data"
EXPECTED = NANOSECONDS // 2  # so long before the cut each sync is followed at once
MOST_SEEDS = 2**31
UNSYNCED_NAMES = "unsynced-names"


def dark(nodes: Sequence[str]) -> str:
    return "loses its power" if len(nodes) == 1 else "lose their power"


def _stand_in(fault: Fault) -> tuple[Fault | None, str]:
    """Which effect of a step was the last cannot be chosen in a real process.

    Where a fault follows an event, the moment counts, and there is none to find out first what is synced.
    """
    if isinstance(fault.at, Trigger):
        kill = msgspec.structs.replace(without_parameters(fault, "effects"), family="kill", kind="kill")
        return kill, "power failure becomes kill -9: unsynced data survives it"
    if fault.parameters.get("effects"):
        return without_parameters(fault, "effects"), "a power cut during a step happens between two steps"
    return fault, ""


def mark_durable(context: FaultContext) -> None:
    """Treats everything that the nodes have written so far as durable, and tracks their syncs from now on.

    What a node writes during its first start would have reached the disk long before a real power cut.
    """
    map_in_threads(context.disks.start_tracking_syncs, list(context.nodes))


def refusal(stage: FaultContext) -> str:
    """Raises `HostError` if the files of the nodes cannot be copied here."""
    map_in_threads(stage.disks.check_readable, list(stage.nodes))
    return ""


def _live(life: FaultLifecycle, stage: FaultContext, hit: FaultTargets) -> None:
    """The load goes on until the cut: what clients were told last is what a store loses that syncs too late."""

    def cut(name: str) -> Evidence | None:
        survives = life.fault.parameters.get("survives", 0)
        strict_names = life.fault.kind == UNSYNCED_NAMES
        return stage.nodes[name].call_while_down(
            partial(stage.disks.cut_power, name, survives, strict_names=strict_names)
        )

    def lose(ended: Collection[str]) -> Evidence:
        lost = {name: taken for name, taken in zip(ended, map_in_threads(cut, list(ended)), strict=True) if taken}
        if not lost:
            raise ClusterError("its nodes were started again before their power was gone")
        return {"lost": lost}

    before = stage.acknowledged_updates()
    map_in_threads(stage.disks.prepare_power_cut, hit.nodes)
    life.sleep_ns(EXPECTED)
    if not life.poll_for_result(lambda: stage.acknowledged_updates() > before or None):
        map_in_threads(stage.disks.cancel_power_cut, hit.nodes)
        life.report_phase("not-reached", reason="no update was acknowledged in time, so there was nothing to lose")
        return
    end_for_a_while(life, stage, hit, MECHANISM, lose)


def _draw(card: str, rng: Random, _number: int) -> SampledFault:
    parameters = {"survives": rng.choice((0, rng.randrange(1, MOST_SEEDS)))}
    if card == UNSYNCED_NAMES:
        return card, ("all",), parameters
    return "", (card,), parameters


def _describe(fault: Fault) -> str:
    return "power cut that loses unsynced names" if fault.kind == UNSYNCED_NAMES else fault.kind


POWER = FaultType(
    name="power",
    description="a machine loses power; any part of the unsynced data may survive",
    kills_nodes=True,
    real=RealImplementation(
        _live, refusal, mark_durable, needs_sync_tracking=True, can_target=lambda node: not node.is_down
    ),
    simulated=SimulatedImplementation(kill, restart),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(0.9, 1.4), gap_seconds=(1.2, 2.4), first_delay_seconds=5.0, max_first_delay_share=0.4
        ),
        variants=KILLS,
        opening_variants=("all", "leader"),
        opt_in_variants=(UNSYNCED_NAMES,),
        sample_variant=_draw,
    ),
    sample_for_chaos=lambda draw, ids: (
        "",
        (draw.choice(("leader", "one", "majority", "all")),),
        {"order": shuffled_copy(draw, ids), "effects": draw.choice((0, 0, 1, 3))},
    ),
    to_real_fault=_stand_in,
    format_label=_describe,
    describe_start=lambda fault, nodes, _resolved: f"{format_nodes(nodes)} {dark(nodes)}{after_effects(fault)}",
)
