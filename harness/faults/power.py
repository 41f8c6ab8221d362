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
from splitbrain.harness.faults.context import FaultContext, Hit
from splitbrain.harness.faults.describe import after_effects, who
from splitbrain.harness.faults.family import Deck, Drawn, Family, OnNodes, OnSimulatedNodes, Tempo, shuffled, without
from splitbrain.harness.faults.kill import KILLS, end_for_a_while, kill, restart
from splitbrain.harness.faults.lifecycle import Evidence, FaultLife
from splitbrain.harness.util.threads import in_parallel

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
        kill = msgspec.structs.replace(without(fault, "effects"), family="kill", kind="kill")
        return kill, "power failure becomes kill -9: unsynced data survives it"
    if fault.parameters.get("effects"):
        return without(fault, "effects"), "a power cut during a step happens between two steps"
    return fault, ""


def mark_durable(context: FaultContext) -> None:
    """Treats everything that the nodes have written so far as durable, and tracks their syncs from now on.

    What a node writes during its first start would have reached the disk long before a real power cut.
    """
    in_parallel(context.disks.keep, list(context.nodes))


def refusal(stage: FaultContext) -> str:
    """Raises `HostError` if the files of the nodes cannot be copied here."""
    in_parallel(stage.disks.check_readable, list(stage.nodes))
    return ""


def _live(life: FaultLife, stage: FaultContext, hit: Hit) -> None:
    """The load goes on until the cut: what clients were told last is what a store loses that syncs too late."""

    def cut(name: str) -> Evidence | None:
        survives = life.fault.parameters.get("survives", 0)
        strict_names = life.fault.kind == UNSYNCED_NAMES
        return stage.nodes[name].while_down(partial(stage.disks.cut, name, survives, strict_names=strict_names))

    def lose(ended: Collection[str]) -> Evidence:
        lost = {name: taken for name, taken in zip(ended, in_parallel(cut, list(ended)), strict=True) if taken}
        if not lost:
            raise ClusterError("its nodes were started again before their power was gone")
        return {"lost": lost}

    before = stage.acknowledged()
    in_parallel(stage.disks.expect_cut, hit.nodes)
    life.rest(EXPECTED)
    if not life.tries(lambda: stage.acknowledged() > before or None):
        in_parallel(stage.disks.cancel_cut, hit.nodes)
        life.tell("not-reached", reason="no update was acknowledged in time, so there was nothing to lose")
        return
    end_for_a_while(life, stage, hit, MECHANISM, lose)


def _draw(card: str, rng: Random, _number: int) -> Drawn:
    parameters = {"survives": rng.choice((0, rng.randrange(1, MOST_SEEDS)))}
    if card == UNSYNCED_NAMES:
        return card, ("all",), parameters
    return "", (card,), parameters


def _describe(fault: Fault) -> str:
    return "power cut that loses unsynced names" if fault.kind == UNSYNCED_NAMES else fault.kind


POWER = Family(
    name="power",
    says="a machine loses power; any part of the unsynced data may survive",
    fatal=True,
    on_nodes=OnNodes(_live, refusal, mark_durable, disks=True, there=lambda node: not node.down),
    simulated=OnSimulatedNodes(kill, restart),
    deck=Deck(
        Tempo(lasts=(0.9, 1.4), gap=(1.2, 2.4), lead=5.0, share=0.4),
        cards=KILLS,
        opening=("all", "leader"),
        on_request=(UNSYNCED_NAMES,),
        draws=_draw,
    ),
    at_random=lambda draw, ids: (
        "",
        (draw.choice(("leader", "one", "majority", "all")),),
        {"order": shuffled(draw, ids), "effects": draw.choice((0, 0, 1, 3))},
    ),
    stand_in=_stand_in,
    describe=_describe,
    begins=lambda fault, nodes, _resolved: f"{who(nodes)} {dark(nodes)}{after_effects(fault)}",
)
