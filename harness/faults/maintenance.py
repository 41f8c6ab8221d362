"""Maintenance under load: the actions that the adapter declares, such as a compaction, run while clients work.

A fault calls every action once, in an order that the parameter `shuffle` decides, or only the one that the parameter
`action` names. Its kind says on which nodes: the `leader`, one `follower`, or `all` at the same time.

The only maintenance of the built-in store is a snapshot, so that is what simulated nodes do.
"""

from __future__ import annotations

from functools import partial
from random import Random

from splitbrain.harness.adapters.admin import MAINTENANCE_SECONDS
from splitbrain.harness.cluster import ClusterError, Fault
from splitbrain.harness.faults.context import FaultContext, Hit
from splitbrain.harness.faults.describe import who
from splitbrain.harness.faults.family import Deck, Drawn, Family, OnNodes, Tempo
from splitbrain.harness.faults.lifecycle import FaultLife, await_serving
from splitbrain.harness.faults.snapshot import SNAPSHOT
from splitbrain.harness.util.threads import in_parallel

TARGETS = {"leader": "leader", "follower": "followers", "all": "all"}
NO_ACTIONS = "the adapter declares no `maintenance` actions"
NOT_APPLICABLE = "every action returned False, because it does not apply to these nodes"
SETTLE_SECONDS = 2.0  # the longest wait for an update after an action, which may have forced an election
MAX_SHUFFLE = 2**31


def _unsupported_reason(context: FaultContext) -> str:
    return "" if context.operator.maintenance_actions else NO_ACTIONS


def _live(life: FaultLife, context: FaultContext, hit: Hit) -> None:
    """Calls the actions one after the other. The fault ends when they are done, not at its planned time."""
    operator = context.operator
    actions = _actions_of(life.fault, operator.maintenance_actions)
    nodes = list(hit.nodes)
    if life.fault.kind == "follower":
        nodes = nodes[:1]
    life.resolved["nodes"] = nodes
    life.tell("installed", mechanism="the adapter's maintenance actions", actions=actions)
    acknowledged_before = context.acknowledged()
    completed: dict[str, list[str]] = {}
    for action in actions:
        maintain = partial(operator.maintain, action=action, seconds=MAINTENANCE_SECONDS * life.tempo)
        results = in_parallel(maintain, nodes)
        if any(results):
            completed[action] = [node for node, is_done in zip(nodes, results, strict=True) if is_done]
            _await_update(life, context)
    errors = operator.recent_errors(actions)
    if completed:
        updates = context.acknowledged() - acknowledged_before
        life.tell("bitten", completed=completed, updates_meanwhile=updates, errors=errors)
    elif errors:
        life.tell("not-bitten", reason="; ".join(errors))
    else:
        life.tell("not-reached", reason=NOT_APPLICABLE)
        return
    await_serving(life, [context.nodes[node] for node in nodes])


def _actions_of(fault: Fault, declared: tuple[str, ...]) -> list[str]:
    """Returns the actions of a fault in their order. Raises `ClusterError` if it names one that is not declared."""
    if "action" in fault.parameters:
        action = fault.parameters["action"]
        if action not in declared:
            raise ClusterError(f"the adapter has no maintenance action {action!r}; it has {', '.join(declared)}")
        return [action]
    actions = list(declared)
    Random(str(fault.parameters.get("shuffle"))).shuffle(actions)  # noqa: S311 - a schedule, not a secret
    return actions


def _await_update(life: FaultLife, context: FaultContext) -> None:
    """Waits briefly for a further update, so that the next action meets a cluster that works and has new data."""
    acknowledged = context.acknowledged()
    life.tries(lambda: context.acknowledged() > acknowledged or None, SETTLE_SECONDS * life.tempo)


def _draw(kind: str, rng: Random, _number: int) -> Drawn:
    return kind, (TARGETS[kind],), {"shuffle": rng.randrange(MAX_SHUFFLE)}


MAINTENANCE = Family(
    name="maintenance",
    says="the adapter's maintenance actions, such as a compaction, run under load",
    in_turn=True,
    exclusive=True,
    on_nodes=OnNodes(_live, _unsupported_reason, there=lambda node: node.serving, elsewhere=frozenset()),
    simulated=SNAPSHOT.simulated,
    deck=Deck(Tempo(lasts=(0.3, 0.6), gap=(0.8, 1.6), lead=5.0, share=0.4), tuple(TARGETS), _draw),
    shapes=tuple(TARGETS),
    describe=lambda fault: f"{fault.parameters.get('action', 'maintenance')} {', '.join(fault.targets)}",
    begins=lambda _fault, nodes, _resolved: f"maintenance runs on {who(nodes)}",
)
