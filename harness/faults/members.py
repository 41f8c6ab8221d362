"""Members: nodes leave the cluster and rejoin; chaos also changes which nodes are voters and learners.

- `shrink`: they leave one after the other until one is left, and come back in the same way.
- `hasty`: two changes are asked for at once, of a leader that was just elected. It has to refuse what it cannot do yet.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from random import Random
from typing import Any

import msgspec

from splitbrain.harness.adapters.admin import AGAIN_SECONDS, PATIENCE_SECONDS, Operator
from splitbrain.harness.cluster import Fault
from splitbrain.harness.faults.context import FaultContext, Hit
from splitbrain.harness.faults.describe import are, who
from splitbrain.harness.faults.family import (
    Deck,
    Drawn,
    Family,
    OnNodes,
    OnSimulatedNodes,
    Tempo,
    kind_and_targets,
    shuffled,
)
from splitbrain.harness.faults.lifecycle import Evidence, FaultLife
from splitbrain.harness.sim.env.admin import AGAIN, ask_for_members, call_home, configured, leads
from splitbrain.harness.sim.env.config import MILLISECOND
from splitbrain.harness.sim.env.fault_context import Installed, SimulatedFaultContext
from splitbrain.harness.sim.env.host import Host
from splitbrain.harness.util.text import joined
from splitbrain.harness.util.threads import in_parallel

LEAVING = ("leader", "one", "minority")
SHRINK, HASTY = "shrink", "hasty"
SOON = 3 * MILLISECOND  # from a change to the next one, which comes before the first is over
METHODS = frozenset({"cluster_members", "change_members"})
NOT_CHANGED = "after change_members, cluster_members must return the new members as settled, with a higher index"


def _card(card: str, _draw: Random, _number: int) -> Drawn:
    if card == SHRINK:
        return card, ("followers",), {}
    return (card, ("one",), {"times": 2}) if card == HASTY else ("remove", (card,), {})


def _at_random(draw: Random, ids: tuple[str, ...]) -> Drawn:
    """Who is to vote, drawn anew; or somebody is to go, the leader more often than others."""
    kind = draw.choice(("set", "set", "remove"))
    parameters: dict[str, Any] = {"order": shuffled(draw, ids), "times": draw.choice((1, 1, 2))}
    if kind == "set":
        chosen, voters = shuffled(draw, ids), draw.randint(1, len(ids))
        parameters |= {"voters": chosen[:voters], "learners": chosen[voters : voters + draw.randint(0, 2)]}
    return kind, (draw.choice(("leader", "leader", "one")),), parameters


def _begins(fault: Fault, nodes: Sequence[str], _resolved: Mapping[str, Any]) -> str:
    if fault.kind == "set":
        voters, learners = (sorted(fault.parameters.get(each, ())) for each in ("voters", "learners"))
        beside = f", with {joined(learners)} as learners" if learners else ""
        return f"an operator wants the voters {joined(voters)}{beside}"
    how = {SHRINK: ", one after the other", HASTY: ", and at once another change"}.get(fault.kind, "")
    return f"{who(nodes)} {are(nodes)} asked to leave the cluster{how}"


def refusal(stage: FaultContext) -> str:
    def reports_members(_leader: str) -> bool:
        return stage.operator.membership() is not None

    return stage.operator.refusal("members", METHODS, reports_members, "cluster_members must return `Members`")


def _live(life: FaultLife, stage: FaultContext, hit: Hit) -> None:
    """These nodes leave by another configuration, which is committed, and everybody is in it again at the end."""
    operator, parameters = stage.operator, life.fault.parameters
    voters = tuple(parameters.get("voters", [node for node in operator.nodes if node not in hit.nodes]))
    learners = tuple(parameters.get("learners", ()))
    with in_turn(life, operator):
        before = operator.membership()
        index = before.index if before else 0

        def changed() -> Evidence | None:
            return operator.brought_to(voters, learners, index)

        def by_one(count: int) -> None:
            """So many nodes of those that leave are out, in the end."""
            left = [node for node in operator.nodes if node not in hit.nodes[:count]]
            life.tries(lambda: operator.brought_to(left, (), -1), 0)

        life.tell(
            "installed",
            mechanism="another configuration, asked of the leader",
            voters=sorted(voters),
            configured_before=index,
        )
        if life.fault.kind == HASTY:
            _ask_for_two(operator, voters)
        for count in range(1, len(hit.nodes)) if life.fault.kind == SHRINK else ():
            by_one(count)
        life.until_ended(changed, PATIENCE_SECONDS, reason=NOT_CHANGED)
        for count in range(len(hit.nodes) - 1, 0, -1) if life.fault.kind == SHRINK else ():
            by_one(count)


def _ask_for_two(operator: Operator, voters: Sequence[str]) -> None:
    """Two changes at nearly the same time, of the next leader: as soon as it is known, and once more."""
    present = operator.membership()
    if present is None:
        return
    heir = operator.hand_over(present.leader, "") or present.leader
    present = msgspec.structs.replace(present, leader=heir)
    fewer = [node for node in voters if node != next(each for each in voters if each != heir)]

    def change(wish: tuple[int, Sequence[str]]) -> None:
        FaultLife.rest(wish[0])
        operator.change(present, wish[1], ())

    for _ in range(2):
        in_parallel(change, [(0, voters), (SOON, fewer)])


@contextmanager
def in_turn(life: FaultLife, operator: Operator) -> Iterator[None]:
    """Waits until nobody else changes the members, and brings all nodes back at the end. Raises `Abandoned`."""
    all_home = partial(operator.brought_to, operator.nodes, (), -1)
    while not operator.turn.acquire(timeout=AGAIN_SECONDS):
        life.wait_for_end(0)
    try:
        with life.undone_by(all_home):
            yield
        life.until_healed(all_home, lambda: {"membership": operator.membership()})
    finally:
        operator.turn.release()


def _change(scene: SimulatedFaultContext, done: Installed) -> None:
    """Asks every leader there is, in its own eyes, for a cluster of these voters and learners."""
    parameters = done.fault.parameters
    scene.moves += 1
    done.before["configured"] = configured(scene)
    if done.fault.kind == SHRINK:
        _shrink(scene, (done, 1))
        return
    for host in scene.hosts.values():
        for _ in range(parameters.get("times", 1)):
            if leads(host):  # it may have died of what it was asked first
                ask_for_members(scene, host, _voters(host, done), parameters.get("learners", ()))


def _shrink(scene: SimulatedFaultContext, what: tuple[Installed, int]) -> None:
    """One more node is to leave."""
    done, count = what
    if done.over or count > len(done.nodes):
        return
    for host in scene.hosts.values():
        if leads(host):
            ask_for_members(scene, host, [node for node in scene.hosts if node not in done.nodes[:count]])
    scene.world.at(scene.world.now + AGAIN, _shrink, scene, (done, count + 1))


def _voters(host: Host, done: Installed) -> list[str]:
    """Whom a fault wants to vote: those that it names, or all that vote now but its targets."""
    parameters = done.fault.parameters
    if "voters" in parameters:
        return list(parameters["voters"])
    return [voter for voter in host.core.configuration.voters if voter not in done.nodes]


def _changed(scene: SimulatedFaultContext, done: Installed) -> dict[str, Any]:
    """It was shown to act where some node goes by a newer configuration now."""
    done.over = True
    call_home(scene)
    return {"configurations": max(0, configured(scene) - done.before["configured"])}


MEMBERS = Family(
    name="members",
    says="nodes are removed from the cluster and added again; chaos also changes which nodes are voters and learners",
    on_nodes=OnNodes(_live, refusal, methods=METHODS, elsewhere=METHODS),
    simulated=OnSimulatedNodes(_change, _changed),
    deck=Deck(
        Tempo(lasts=(1.0, 2.0), gap=(1.2, 2.4), lead=4.5, share=0.35), cards=LEAVING, draws=_card, more=(SHRINK, HASTY)
    ),
    at_random=_at_random,
    others=True,
    in_turn=True,
    describe=lambda fault: (
        kind_and_targets(fault) if fault.kind == "remove" else "set members" if fault.kind == "set" else fault.kind
    ),
    begins=_begins,
)
