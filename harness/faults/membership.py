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

from splitbrain.harness.adapters.cluster_operator import (
    OPERATOR_POLL_SECONDS,
    OPERATOR_TIMEOUT_SECONDS,
    ClusterOperator,
)
from splitbrain.harness.cluster import Fault
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.description_helpers import format_nodes, is_or_are
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
    SimulatedImplementation,
    format_kind_and_targets,
    shuffled_copy,
)
from splitbrain.harness.faults.lifecycle import Evidence, FaultLifecycle
from splitbrain.harness.sim.env.admin import (
    ADMIN_RETRY_INTERVAL_NS,
    is_leader,
    latest_configuration_index,
    request_membership_change,
    schedule_membership_restore,
)
from splitbrain.harness.sim.env.config import MILLISECOND
from splitbrain.harness.sim.env.fault_context import SimulatedFault, SimulatedFaultContext
from splitbrain.harness.sim.env.host import SimulatedHost
from splitbrain.harness.util.text import join_with_and
from splitbrain.harness.util.threads import map_in_threads

LEAVING = ("leader", "one", "minority")
SHRINK, HASTY = "shrink", "hasty"
SOON = 3 * MILLISECOND  # from a change to the next one, which comes before the first is over
MEMBERSHIP_METHODS = frozenset({"cluster_members", "change_members"})
NOT_CHANGED = "after change_members, cluster_members must return the new members as settled, with a higher index"


def _card(card: str, _draw: Random, _number: int) -> SampledFault:
    if card == SHRINK:
        return card, ("followers",), {}
    return (card, ("one",), {"times": 2}) if card == HASTY else ("remove", (card,), {})


def _at_random(draw: Random, ids: tuple[str, ...]) -> SampledFault:
    """Who is to vote, drawn anew; or somebody is to go, the leader more often than others."""
    kind = draw.choice(("set", "set", "remove"))
    parameters: dict[str, Any] = {"order": shuffled_copy(draw, ids), "times": draw.choice((1, 1, 2))}
    if kind == "set":
        chosen, voters = shuffled_copy(draw, ids), draw.randint(1, len(ids))
        parameters |= {"voters": chosen[:voters], "learners": chosen[voters : voters + draw.randint(0, 2)]}
    return kind, (draw.choice(("leader", "leader", "one")),), parameters


def _begins(fault: Fault, nodes: Sequence[str], _resolved: Mapping[str, Any]) -> str:
    if fault.kind == "set":
        voters, learners = (sorted(fault.parameters.get(each, ())) for each in ("voters", "learners"))
        beside = f", with {join_with_and(learners)} as learners" if learners else ""
        return f"an operator wants the voters {join_with_and(voters)}{beside}"
    how = {SHRINK: ", one after the other", HASTY: ", and at once another change"}.get(fault.kind, "")
    return f"{format_nodes(nodes)} {is_or_are(nodes)} asked to leave the cluster{how}"


def refusal(stage: FaultContext) -> str:
    def reports_members(_leader: str) -> bool:
        return stage.admin.fetch_membership() is not None

    return stage.admin.find_unsupported_reason(
        "members", MEMBERSHIP_METHODS, reports_members, "cluster_members must return `Members`"
    )


def _live(life: FaultLifecycle, stage: FaultContext, hit: FaultTargets) -> None:
    """These nodes leave by another configuration, which is committed, and everybody is in it again at the end."""
    operator, parameters = stage.admin, life.fault.parameters
    voters = tuple(parameters.get("voters", [node for node in operator.nodes if node not in hit.nodes]))
    learners = tuple(parameters.get("learners", ()))
    with in_turn(life, operator):
        before = operator.fetch_membership()
        index = before.index if before else 0

        def changed() -> Evidence | None:
            return operator.reconcile_membership(voters, learners, index)

        def by_one(count: int) -> None:
            """So many nodes of those that leave are out, in the end."""
            left = [node for node in operator.nodes if node not in hit.nodes[:count]]
            life.poll_for_result(lambda: operator.reconcile_membership(left, (), -1), 0)

        life.report_phase(
            "installed",
            mechanism="another configuration, asked of the leader",
            voters=sorted(voters),
            configured_before=index,
        )
        if life.fault.kind == HASTY:
            _ask_for_two(operator, voters)
        for count in range(1, len(hit.nodes)) if life.fault.kind == SHRINK else ():
            by_one(count)
        life.await_effect_and_heal_request(changed, OPERATOR_TIMEOUT_SECONDS, reason=NOT_CHANGED)
        for count in range(len(hit.nodes) - 1, 0, -1) if life.fault.kind == SHRINK else ():
            by_one(count)


def _ask_for_two(operator: ClusterOperator, voters: Sequence[str]) -> None:
    """Two changes at nearly the same time, of the next leader: as soon as it is known, and once more."""
    present = operator.fetch_membership()
    if present is None:
        return
    heir = operator.transfer_leadership(present.leader, "") or present.leader
    present = msgspec.structs.replace(present, leader=heir)
    fewer = [node for node in voters if node != next(each for each in voters if each != heir)]

    def change(wish: tuple[int, Sequence[str]]) -> None:
        FaultLifecycle.sleep_ns(wish[0])
        operator.request_membership_change(present, wish[1], ())

    for _ in range(2):
        map_in_threads(change, [(0, voters), (SOON, fewer)])


@contextmanager
def in_turn(life: FaultLifecycle, operator: ClusterOperator) -> Iterator[None]:
    """Waits until nobody else changes the members, and brings all nodes back at the end. Raises `Abandoned`."""
    all_home = partial(operator.reconcile_membership, operator.nodes, (), -1)
    while not operator.membership_lock.acquire(timeout=OPERATOR_POLL_SECONDS):
        life.wait_for_heal_request(0)
    try:
        with life.heal_on_exit(all_home):
            yield
        life.await_recovery(all_home, lambda: {"membership": operator.fetch_membership()})
    finally:
        operator.membership_lock.release()


def _change(scene: SimulatedFaultContext, done: SimulatedFault) -> None:
    """Asks every leader there is, in its own eyes, for a cluster of these voters and learners."""
    parameters = done.fault.parameters
    scene.membership_change_count += 1
    done.saved_state["configured"] = latest_configuration_index(scene)
    if done.fault.kind == SHRINK:
        _shrink(scene, (done, 1))
        return
    for host in scene.hosts.values():
        for _ in range(parameters.get("times", 1)):
            if is_leader(host):  # it may have died of what it was asked first
                request_membership_change(scene, host, _voters(host, done), parameters.get("learners", ()))


def _shrink(scene: SimulatedFaultContext, what: tuple[SimulatedFault, int]) -> None:
    """One more node is to leave."""
    done, count = what
    if done.is_healed or count > len(done.nodes):
        return
    for host in scene.hosts.values():
        if is_leader(host):
            request_membership_change(scene, host, [node for node in scene.hosts if node not in done.nodes[:count]])
    scene.scheduler.call_at(scene.scheduler.now_ns + ADMIN_RETRY_INTERVAL_NS, _shrink, scene, (done, count + 1))


def _voters(host: SimulatedHost, done: SimulatedFault) -> list[str]:
    """Whom a fault wants to vote: those that it names, or all that vote now but its targets."""
    parameters = done.fault.parameters
    if "voters" in parameters:
        return list(parameters["voters"])
    return [voter for voter in host.core.configuration.voters if voter not in done.nodes]


def _changed(scene: SimulatedFaultContext, done: SimulatedFault) -> dict[str, Any]:
    """It was shown to act where some node goes by a newer configuration now."""
    done.is_healed = True
    schedule_membership_restore(scene)
    return {"configurations": max(0, latest_configuration_index(scene) - done.saved_state["configured"])}


MEMBERS = FaultType(
    name="members",
    description="nodes are removed from the cluster and added again; chaos also changes which nodes are voters and learners",
    real=RealImplementation(_live, refusal, adapter_methods=MEMBERSHIP_METHODS, external_methods=MEMBERSHIP_METHODS),
    simulated=SimulatedImplementation(_change, _changed),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(1.0, 2.0), gap_seconds=(1.2, 2.4), first_delay_seconds=4.5, max_first_delay_share=0.35
        ),
        variants=LEAVING,
        sample_variant=_card,
        long_run_variants=(SHRINK, HASTY),
    ),
    sample_for_chaos=_at_random,
    needs_other_nodes=True,
    sequential=True,
    format_label=lambda fault: (
        format_kind_and_targets(fault)
        if fault.kind == "remove"
        else "set members"
        if fault.kind == "set"
        else fault.kind
    ),
    describe_start=_begins,
)
