"""Disks that fail: one is full, or its next sync fails. A node must stop then, since it cannot keep its promises any more.

On real nodes every sync fails until the end of the fault, a full disk's for want of room: so it is on file systems that look for room
only when they write. A node may stop by itself. At the end it is ended if it did not, and loses what it could not sync: the kernel keeps
that no longer than it must. Then it starts again, as an operator would have it.
"""

from __future__ import annotations

import errno
from typing import Any

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.disk.interface import Manner
from splitbrain.harness.faults.context import FaultContext, Hit
from splitbrain.harness.faults.describe import who
from splitbrain.harness.faults.family import Deck, Family, OnNodes, OnSimulatedNodes, Range, Tempo
from splitbrain.harness.faults.lifecycle import NO_SYNC, NOBODY_UP, Evidence, FaultLife, await_serving
from splitbrain.harness.faults.power import mark_durable, refusal
from splitbrain.harness.sim.env.fault_context import Installed, SimulatedFaultContext, launch

DISKS = ("full", "failing-sync")
WHOM = ("leader", "one")
ERRORS = {"full": errno.ENOSPC, "failing-sync": errno.EIO}


def _live(life: FaultLife, stage: FaultContext, hit: Hit) -> None:
    """Failed syncs show the fault, and another process that accepts connections its end."""
    disks, manner = stage.disks, Manner(error=ERRORS[life.fault.kind])
    targets = [stage.nodes[node] for node in hit.nodes]
    before: dict[str, int] = {}  # node -> syncs that had failed; of those that are hit

    def refuse() -> bool | None:
        for each in targets:
            with each.held() as serves:
                if serves and each.node not in before:
                    before[each.node] = disks.syncs(each.node).failed
                    each.allow_exit(life.fault.id)
                    disks.keep(each.node)
                    disks.begin(each.node, manner)
        return True if len(before) == len(targets) else None

    def replace() -> None:
        for each in targets:
            if each.node in before:
                with each.between_lives():
                    disks.end(each.node, manner)
                    disks.cut(each.node, 0)
                    each.forbid_exit(life.fault.id)

    def failing() -> Evidence | None:
        failed = {node: disks.syncs(node).failed - count for node, count in before.items()}
        return {"failed_syncs": failed} if all(failed.values()) else None

    with life.undone_by(replace):
        if not life.tries(refuse) and not before:
            raise ClusterError(NOBODY_UP)
        life.tell("installed", mechanism="syncs are answered with an error", nodes=sorted(before))
        life.until_ended(failing, reason=NO_SYNC)
    await_serving(life, [each for each in targets if each.node in before])


def _refuse(scene: SimulatedFaultContext, done: Installed) -> None:
    for node in done.nodes:
        files = scene.hosts[node].disk.files
        scene.down.setdefault(node, [])
        scene.refusing.setdefault(node, []).append(done.fault.kind)
        done.before[node] = _refusals(scene, done, node)
        if done.fault.kind == "full":
            room = done.fault.parameters["room"]
            files.room = room if files.room is None else min(room, files.room)
        else:
            files.next_sync_fails = True


def _refusals(scene: SimulatedFaultContext, done: Installed, node: str) -> int:
    files = scene.hosts[node].disk.files
    return files.full_writes if done.fault.kind == "full" else files.failed_syncs


def _accept(scene: SimulatedFaultContext, done: Installed) -> dict[str, Any]:
    """The disk works again, if it has no other fault; a node that has stopped is started anew."""
    for node in done.nodes:
        host, left = scene.hosts[node], scene.refusing[node]
        left.remove(done.fault.kind)
        if "full" not in left:
            host.disk.files.room = None
        if "failing-sync" not in left:
            host.disk.files.next_sync_fails = False
        if not host.up and not scene.down[node]:
            launch(scene, node)
    return {"refused": [node for node, before in done.before.items() if _refusals(scene, done, node) > before]}


DISK = Family(
    name="disk",
    says="a disk is full, or its next sync fails",
    on_nodes=OnNodes(_live, refusal, mark_durable, disks=True, there=lambda node: node.serving),
    simulated=OnSimulatedNodes(_refuse, _accept),
    deck=Deck(
        Tempo(lasts=(0.8, 1.6), gap=(1.5, 3.0), lead=5.0, share=0.4),
        cards=DISKS,
        draws=lambda kind, draw, number: (kind, ("leader" if number == 1 else draw.choice(WHOM),), {"room": 0}),
        opening=("full",),
        on_leader="full",
    ),
    at_random=lambda draw, _ids: (draw.choice(DISKS), (draw.choice(WHOM),), {"room": draw.choice((0, 20, 300))}),
    parameters=(Range("room", 0, 2**62, kind="full"),),
    begins=lambda fault, nodes, _resolved: (
        f"the disk of {who(nodes)} is full" if fault.kind == "full" else f"the next sync of {who(nodes)} fails"
    ),
)
