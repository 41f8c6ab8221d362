"""Defines the move `steps`: simple steps at random, after most of which the store must make progress.

The other moves aim at states that somebody has thought of. This one finds the nodes and clusters that get stuck, and
does so before a restart cures them. Each episode draws its own subset of the steps (swarm testing), and stores those
that it has played in its parameter `steps`, for `replay` and `shrink`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.faults.compound.compound_fault_definition import CompoundFault
from splitbrain.harness.faults.compound.leader_election_scenarios import isolate_each_new_leader
from splitbrain.harness.faults.compound.scenario_scripting_api import Script
from splitbrain.harness.faults.compound.simple_steps import (
    FOLLOWER,
    LEADER,
    REQUESTS,
    STEP_TYPES,
    STEPS_MOVE,
    WAYS_OUT,
    SimpleStep,
    Verb,
    parse_step,
)
from splitbrain.harness.faults.compound.step_player import StepPlayer

EPISODE_SECONDS = 8.0  # times `time_scale`
# Off-by-one mistakes need a node that has missed nothing or one entry, and snapshots one that has missed many.
UPDATE_COUNTS = (0, 0, 0, 0, 1, 1, 1, 2, 3, 8, 60)
OFFER_COUNTS = (1, 1, 2, 5)
CHECK_PROBABILITY = 0.6  # The rest of the steps meet nodes that are still recovering.
OFFER_PROBABILITY = 0.6
LEADER_PROBABILITY = 0.3
ALL_SNAPSHOTS_PROBABILITY = 0.7
# The chance that an episode has a request at all, and its weight then.
REQUEST_ODDS = {
    Verb.SNAPSHOT: (0.8, 1.5),
    Verb.MAINTAIN: (0.6, 1.0),
    Verb.TRANSFER: (0.6, 0.8),
    Verb.REMOVE: (0.4, 0.6),
}

Choice = Callable[[], Iterator[SimpleStep]]


async def take_steps(script: Script) -> None:
    player, given = StepPlayer(script), script.parameters.steps
    drawer = _StepDrawer(player)
    steps = None if given is None else [parse_step(text, script.parameters.order) for text in given]
    verbs = drawer.ways if steps is None else [step.verb for step in steps]
    if lacking := [verb for verb in verbs if verb in REQUESTS and not player.can_send(verb)]:
        raise ClusterError(f"the adapter has no method for the step `{lacking[0]}`; see docs/reference/adapters.md")
    for step in steps or ():
        if step.action and step.action not in player.controls.ctx.admin.maintenance_actions:
            raise ClusterError(f"the adapter has no maintenance action for the step `{step}`")
    if Verb.POWER in verbs and player.controls.ctx.optional_disks:
        script.controls.prepare_power_cut(script.nodes)
    if steps is not None:
        for step in steps:
            await player.replay(step)
        return
    try:
        for step in drawer.draw_episode():
            await player.play(step)
    finally:
        player.controls.lifecycle.resolved["parameters"] = {"steps": list(map(str, player.played))}


class _StepDrawer:
    """Draws each step only once the one before it has been played."""

    def __init__(self, player: StepPlayer) -> None:
        self._player, self._script, self._rng = player, player.script, player.script.rng
        parameters = player.script.parameters
        ways = [verb for verb, fault_type in WAYS_OUT.items() if fault_type in parameters.step_types]
        self.ways = self._rng.sample(ways, self._rng.randint(min(2, len(ways)), len(ways)))
        self._request_weights = {
            verb: weight
            for verb, (chance, weight) in REQUEST_ODDS.items()
            if self._rng.random() < chance and player.can_send(verb) and REQUESTS[verb] in parameters.step_types
        }
        self._spares_majority = parameters.spares_majority
        self._leader: str | None = None

    def draw_episode(self) -> Iterator[SimpleStep]:
        script, player, rng = self._script, self._player, self._rng
        seconds = script.parameters.episode_seconds or EPISODE_SECONDS * script.controls.time_scale
        yield SimpleStep(Verb.CHECK)
        while script.elapsed_seconds < seconds:
            self._leader = player.find_leader()
            weights = self._weigh_choices()
            yield from rng.choices(list(weights), list(weights.values()))[0]()
            if player.has_majority and (rng.random() < CHECK_PROBABILITY or self._spares_majority):
                yield SimpleStep(Verb.CHECK)
            if player.has_majority and (count := rng.choice(UPDATE_COUNTS)):
                yield SimpleStep(Verb.WRITE, updates=count)
        if player.out:
            yield from self._bring_all_back()
        yield from (SimpleStep(Verb.CHECK), SimpleStep(Verb.WRITE, updates=1))

    def _weigh_choices(self) -> dict[Choice, float]:
        player, requests = self._player, self._request_weights
        has_spare_node = 2 * (len(player.healthy) - 1) > len(self._script.nodes)
        can_take = bool(self.ways and player.healthy) and (has_spare_node or not self._spares_majority)
        can_stop = not {Verb.KILL, Verb.POWER}.isdisjoint(self.ways)
        is_whole = not player.out and not player.removed
        weights: dict[Choice, float] = {
            self._take_out: can_take * (4 if has_spare_node else 0.7),
            self._bring_back: bool(player.out) * 2.5,
            self._swap: (bool(player.out) and can_take) * (2.5 if player.has_majority else 1),
            self._bring_all_back: len(player.out) > 1,
            self._restart: (can_take and can_stop) * (1 if is_whole else 0.4),
            self._restart_all: (can_stop and is_whole and not self._spares_majority) * 0.4,
            self._wait: 0.5 if player.has_majority else 1,
            self._snapshot: bool(player.healthy) * requests.get(Verb.SNAPSHOT, 0),
            self._maintain: bool(player.healthy) * requests.get(Verb.MAINTAIN, 0),
            self._transfer: bool(self._leader) * requests.get(Verb.TRANSFER, 0),
            self._remove: bool(self._list_removable()) * requests.get(Verb.REMOVE, 0),
            self._add: bool(player.removed and not player.out) * 4,
        }
        return {choice: weight for choice, weight in weights.items() if weight}

    def _aim(self, verb: Verb, node: str) -> SimpleStep:
        is_cast = self._leader and node in self._player.healthy
        return SimpleStep(verb, (node,), part=(LEADER if node == self._leader else FOLLOWER) if is_cast else "")

    def _choose_victim(self) -> str:
        if self._leader and self._rng.random() < LEADER_PROBABILITY:
            return self._leader
        return self._rng.choice(self._player.healthy)

    def _take_out(self) -> Iterator[SimpleStep]:
        """A leader that is left without a majority often gets updates, which it cannot commit."""
        player, leader = self._player, self._leader
        yield self._aim(self._rng.choice(self.ways), self._choose_victim())
        is_cut_off = player.out.get(leader or "") in {Verb.CUT, Verb.HOLD}
        is_alone = leader in player.healthy and not player.has_majority
        if leader and (is_cut_off or is_alone) and self._rng.random() < OFFER_PROBABILITY:
            yield SimpleStep(Verb.OFFER, (leader,), self._rng.choice(OFFER_COUNTS))

    def _bring_back(self) -> Iterator[SimpleStep]:
        yield SimpleStep(Verb.BACK, (self._rng.choice(list(self._player.out)),))

    def _bring_all_back(self) -> Iterator[SimpleStep]:
        yield SimpleStep(Verb.BACK, tuple(self._player.out))

    def _swap(self) -> Iterator[SimpleStep]:
        """Makes the majority need a node that has just come back."""
        node = self._rng.choice(list(self._player.out))
        yield from self._take_out()
        yield SimpleStep(Verb.BACK, (node,))

    def _choose_stop(self) -> Verb:
        return self._rng.choice([verb for verb in self.ways if verb in {Verb.KILL, Verb.POWER}])

    def _restart(self) -> Iterator[SimpleStep]:
        node = self._choose_victim()
        yield from (self._aim(self._choose_stop(), node), SimpleStep(Verb.BACK, (node,)))

    def _restart_all(self) -> Iterator[SimpleStep]:
        verb = self._choose_stop()
        yield from (SimpleStep(verb, (node,)) for node in self._script.nodes)
        yield from self._bring_all_back()

    def _wait(self) -> Iterator[SimpleStep]:
        yield SimpleStep(Verb.WAIT)

    def _snapshot(self) -> Iterator[SimpleStep]:
        if self._rng.random() < ALL_SNAPSHOTS_PROBABILITY:
            yield SimpleStep(Verb.SNAPSHOT, tuple(sorted(self._player.healthy)))
        else:
            yield self._aim(Verb.SNAPSHOT, self._choose_victim())

    def _maintain(self) -> Iterator[SimpleStep]:
        action = self._rng.choice(self._player.controls.ctx.admin.maintenance_actions)
        yield self._aim(Verb.MAINTAIN, self._choose_victim())._replace(action=action)

    def _transfer(self) -> Iterator[SimpleStep]:
        """The heir may be out."""
        yield self._aim(Verb.TRANSFER, self._rng.choice(self._script.other_nodes(self._leader or "")))

    def _list_removable(self) -> list[str]:
        spared = None if self._script.controls.can_remove_leader else self._leader
        return [
            node for node in self._script.nodes if self._leader and node != spared and self._player.can_remove(node)
        ]

    def _remove(self) -> Iterator[SimpleStep]:
        yield self._aim(Verb.REMOVE, self._rng.choice(self._list_removable()))

    def _add(self) -> Iterator[SimpleStep]:
        yield SimpleStep(Verb.ADD, (self._player.removed,))


STEPS = CompoundFault(
    name=STEPS_MOVE,
    summary="simple steps, between which the store must make progress",
    run=take_steps,
    fault_types=frozenset(),
    optional_types=STEP_TYPES,
    needs_leader=False,
    makes_demands=True,
    simulated_run=isolate_each_new_leader,
)
