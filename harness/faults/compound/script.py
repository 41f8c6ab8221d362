"""The toolkit with which moves are written: it injects simple faults, waits for events, and records each step.

Waiting methods are coroutines. They suspend the move with the number of seconds to sleep, so that a driver can run it
in real or in simulated time. Every wait is bounded. Whatever a move leaves in force is undone at its end.
"""

from __future__ import annotations

import math
import statistics
import types
from collections.abc import Callable, Collection, Generator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from itertools import combinations
from random import Random

from splitbrain.harness.cluster import Edge, Fault
from splitbrain.harness.faults.compound.cluster_controls import ClusterControls, Injection
from splitbrain.harness.faults.targets import edges_touching
from splitbrain.harness.util.text import join_with_and

POLL_SECONDS = 0.002
LONGEST_BLOCK_SECONDS = 0.1  # the driver has to notice when the run ends
LEADER_POLL_SECONDS = 0.02  # each poll is a request to the store
FEW_UPDATES = 5
STABILITY_CHECKS = 3

# These are multiplied by the store's tempo.
ELECTION_TIMEOUT_SECONDS = 5.0
UPDATE_TIMEOUT_SECONDS = 3.0
START_TIMEOUT_SECONDS = 10.0
ASSUMED_FAILOVER_SECONDS = 0.8  # until one has been observed

# These are shares of the store's failover time, which is usually two or three election timeouts.
SLOW_LINK_SHARE = 0.04
DELAY_STEP_SHARE = 0.12


class GaveUpError(Exception):
    """The cluster is not in the state that the move needs. That is no violation: the move just ends early."""


class NoLeaderError(GaveUpError):
    """No leader appeared in time."""


@dataclass(eq=False)
class ActiveInjection:
    """A simple fault of a move. Pass it to `Script.end` to undo it before the move is over."""

    injection: Injection
    end_step: str
    silenced_nodes: Sequence[str]  # they are paused or down, and so are not asked whether they lead
    isolated_nodes: Sequence[str] = ()


def parse_script_step(line: str) -> tuple[float, str]:
    """Splits an entry of `Script.steps` into the seconds since the start of the move, and the text."""
    seconds, _, step = line.partition(" s: ")
    return float(seconds), step


@types.coroutine
def _suspend(seconds: float) -> Generator[float, None, None]:
    yield seconds


class Script:
    """One execution of a move. All of its random choices follow from the parameters of the fault."""

    def __init__(self, fault: Fault, controls: ClusterControls, node_ids: Collection[str]) -> None:
        self.controls = controls
        self.rng = Random(fault.parameters.get("seed", 0))  # noqa: S311 - a schedule, not a secret
        self.nodes = [node for node in dict.fromkeys([*fault.parameters["order"], *node_ids]) if node in node_ids]
        self.steps: list[str] = []
        self.verified: dict[str, bool] = {}  # mechanism -> whether it was seen to be effective
        self._effects: list[ActiveInjection] = []
        self._claims: set[tuple[str, int]] = set()  # (node, term) of the leaders that were seen
        self._obsolete_claims: set[tuple[str, int]] = set()
        self._start_seconds = controls.now_seconds()

    @property
    def elapsed_seconds(self) -> float:
        return self.controls.now_seconds() - self._start_seconds

    @property
    def took_effect(self) -> bool:
        return bool(self.verified) and all(self.verified.values())

    @property
    def failover_seconds(self) -> float:
        """How long the store usually takes to replace its leader. Moves derive their durations from this."""
        return statistics.median(
            self.controls.failover_seconds or [ASSUMED_FAILOVER_SECONDS * self.controls.time_scale]
        )

    def record(self, step: str) -> None:
        self.steps.append(f"+{self.elapsed_seconds:.2f} s: {step}")

    def log_uniform(self, low: float, high: float) -> float:
        return math.exp(self.rng.uniform(math.log(low), math.log(high)))

    # Choosing nodes

    def others(self, *excluded: str) -> list[str]:
        """Returns the other nodes, in the order that was drawn for the fault."""
        return [node for node in self.nodes if node not in excluded]

    def largest_minority(self, *excluded: str) -> list[str]:
        """Returns as many other nodes as the cluster can do without. Every remaining node is then needed."""
        return self.others(*excluded)[: (len(self.nodes) - 1) // 2]

    def edges_from(self, node: str) -> list[Edge]:
        return [(node, other) for other in self.others(node)]

    def edges_to(self, node: str) -> list[Edge]:
        return [(other, node) for other in self.others(node)]

    def all_edges(self) -> list[Edge]:
        return edges_touching(self.nodes, self.nodes)

    # Waiting

    async def sleep(self, seconds: float) -> None:
        await _suspend(seconds)

    async def wait_until(
        self, condition: Callable[[], object], timeout_seconds: float, poll_seconds: float = POLL_SECONDS
    ) -> bool:
        """Polls until the condition holds, and returns whether it does. The timeout is not scaled."""
        deadline = self.controls.now_seconds() + timeout_seconds
        while not condition():
            if self.controls.now_seconds() >= deadline:
                return False
            await self.sleep(poll_seconds)
        return True

    async def _wait_for_progress(self, condition: Callable[[], bool], timeout_seconds: float) -> bool:
        """Like `wait_until`, for a condition on acknowledged updates or serving nodes."""
        controls = self.controls
        deadline = controls.now_seconds() + timeout_seconds

        def has_progressed() -> bool:
            return controls.await_progress(condition, min(LONGEST_BLOCK_SECONDS, deadline - controls.now_seconds()))

        return await self.wait_until(has_progressed, timeout_seconds)

    async def wait_for_updates(self, count: int = FEW_UPDATES, timeout_seconds: float | None = None) -> bool:
        """Waits until clients have had so many more updates acknowledged, and returns whether they have."""
        controls = self.controls
        if timeout_seconds is None:
            timeout_seconds = max(UPDATE_TIMEOUT_SECONDS * controls.time_scale, 2 * self.failover_seconds)
        wanted = controls.acknowledged_updates() + count
        await self._wait_for_progress(
            lambda: controls.acknowledged_updates() >= wanted or not controls.is_under_load(), timeout_seconds
        )
        return controls.acknowledged_updates() >= wanted

    async def wait_until_serving(self, nodes: Sequence[str]) -> bool:
        timeout_seconds = START_TIMEOUT_SECONDS * self.controls.time_scale
        return await self._wait_for_progress(lambda: all(map(self.controls.is_serving, nodes)), timeout_seconds)

    def current_leader(self, among: Sequence[str] | None = None) -> str | None:
        """Asks the nodes once, and returns the one that claims to lead in the highest term."""
        silenced = {node for effect in self._effects for node in effect.silenced_nodes}
        asked = [node for node in among or self.nodes if node not in silenced and self.controls.is_serving(node)]
        terms = {node: self.controls.leader_term(node) for node in asked}
        claimants = [node for node in asked if terms[node] and (node, terms[node]) not in self._obsolete_claims]
        # A store without terms always reports 1, so its claims cannot be told apart.
        self._claims.update((node, terms[node]) for node in claimants if terms[node] > 1)
        return max(claimants, key=terms.__getitem__, default=None)

    async def wait_for_leader(self, among: Sequence[str] | None = None) -> str:
        """Returns the leader as soon as one of these nodes claims to be it. Raises `NoLeaderError`.

        In a store without leaders, the first of the nodes stands in once an update has been acknowledged.
        """
        if not self.controls.has_leader:
            await self.wait_for_updates(1)
            return (among or self.nodes)[0]
        timeout_seconds = max(ELECTION_TIMEOUT_SECONDS * self.controls.time_scale, 3 * self.failover_seconds)
        deadline = self.controls.now_seconds() + timeout_seconds
        while (leader := self.current_leader(among)) is None:
            if self.controls.now_seconds() >= deadline:
                self.record(f"no leader appeared within {timeout_seconds:.3g} s")
                raise NoLeaderError
            await self.sleep(LEADER_POLL_SECONDS)
        self.record(f"{leader} leads")
        return leader

    async def wait_for_stable_leader(self) -> str:
        """Returns a leader that has kept its role for some updates. Raises `NoLeaderError`.

        A node that returns from an earlier fault often causes one more election, which would spoil the move.
        """
        leader = await self.wait_for_leader()
        for _ in range(STABILITY_CHECKS):
            await self.wait_for_updates()
            if not self.controls.has_leader or self.current_leader() == leader:
                break
            leader = await self.wait_for_leader()
        return leader

    async def wait_for_successor(self, *absent: str) -> str:
        """Waits for a leader among the other nodes, right after the last one was struck. Raises `NoLeaderError`."""
        self._obsolete_claims |= self._claims  # an earlier leader may return before it has heard of its successor
        start_seconds = self.controls.now_seconds()
        successor = await self.wait_for_leader(self.others(*absent))
        if self.controls.has_leader:
            self.controls.failover_seconds.append(self.controls.now_seconds() - start_seconds)
        return successor

    # Injecting and undoing faults

    def track(
        self, injection: Injection, step: str, end_step: str, silenced_nodes: Sequence[str] = ()
    ) -> ActiveInjection:
        """Records a fault that has just been injected, and makes sure that it is undone."""
        effect = ActiveInjection(injection, end_step, silenced_nodes)
        self._effects.append(effect)
        self.record(step)
        return effect

    def end(self, *effects: ActiveInjection) -> None:
        """Undoes those of the faults that are still in force."""
        for effect in effects:
            if effect not in self._effects:
                continue
            self._effects.remove(effect)
            try:
                self._verify(effect.injection)
            finally:
                effect.injection.undo()
            self.record(effect.end_step)

    def end_all(self) -> None:
        """Undoes all faults, the latest first, even if undoing one of them fails."""
        with ExitStack() as stack:
            for effect in self._effects:
                stack.callback(partial(self.end, effect))

    def _verify(self, injection: Injection) -> None:
        """Checks each mechanism only until it has been seen to work, because probes take time."""
        if not self.verified.get(injection.mechanism) and (is_effective := injection.verify()) is not None:
            self.verified[injection.mechanism] = is_effective

    def isolate(self, *nodes: str) -> ActiveInjection:
        """Cuts each of the nodes off from all other nodes.

        Messages are held back instead of dropped. TCP would deliver them afterwards as well, but only after a backoff
        that can last as long as the isolation did.
        """
        injection = self.controls.hold(edges_touching(nodes, self.nodes), None)
        effect = self.track(injection, f"isolated {join_with_and(nodes)}", f"reconnected {join_with_and(nodes)}")
        effect.isolated_nodes = nodes
        return effect

    def mute(self, node: str) -> ActiveInjection:
        injection = self.controls.cut(self.edges_from(node))
        return self.track(injection, f"cut the links from {node}", f"restored the links from {node}")

    def deafen(self, node: str) -> ActiveInjection:
        injection = self.controls.cut(self.edges_to(node))
        return self.track(injection, f"cut the links to {node}", f"restored the links to {node}")

    def separate(self, first: str, second: str) -> ActiveInjection:
        injection = self.controls.cut([(first, second), (second, first)])
        link = f"the link between {first} and {second}"
        return self.track(injection, f"cut {link}", f"restored {link}")

    def hold(self, edges: Sequence[Edge], window_seconds: float | None = None) -> ActiveInjection:
        messages = f"messages {self._describe_edges(edges)}"
        injection = self.controls.hold(edges, window_seconds)
        return self.track(injection, f"held back {messages}", f"delivered the held {messages}")

    def hold_connection(self, source: str, target: str) -> ActiveInjection:
        connection = f"connection from {source} to {target}"
        injection = self.controls.hold_connection((source, target))
        return self.track(injection, f"held back one {connection}", f"delivered the held {connection}")

    def delay(self, edges: Sequence[Edge], seconds: float) -> ActiveInjection:
        messages, duration = f"messages {self._describe_edges(edges)}", f"{seconds * 1000:.0f} ms"
        injection = self.controls.delay(edges, seconds)
        return self.track(injection, f"delayed {messages} by {duration}", f"ended the delay of {messages}")

    def slow_down_links(self) -> ActiveInjection:
        """Adds about a heartbeat interval to every round trip between nodes. More would cause many split votes."""
        seconds = SLOW_LINK_SHARE * self.failover_seconds
        injection = self.controls.delay(list(combinations(self.nodes, 2)), seconds)
        return self.track(injection, f"slowed all round trips by {seconds * 1000:.0f} ms", "ended the slowdown")

    async def delay_responses(self, leader: str, step_count: int) -> ActiveInjection:
        """Delays the messages to the leader more and more, in steps that are too small to make the leader step down."""
        step_seconds = DELAY_STEP_SHARE * self.failover_seconds
        undos = ExitStack()
        effect = self.track(
            Injection("growing delay", undos.close, lambda: None),  # a probe would take as long as the delay
            f"began to delay messages to {leader}, by up to {step_count * step_seconds * 1000:.0f} ms",
            f"ended the delay of messages to {leader}",
        )
        for _ in range(step_count):
            undos.callback(self.controls.delay(self.edges_to(leader), step_seconds).undo)
            await self.sleep(step_seconds / 2)
        return effect

    def pause(self, node: str) -> ActiveInjection:
        return self.track(self.controls.pause(node), f"paused {node}", f"resumed {node}", [node])

    def kill(self, *nodes: str) -> ActiveInjection:
        return self.track(
            self.controls.kill(nodes), f"killed {join_with_and(nodes)}", f"started {join_with_and(nodes)}", nodes
        )

    def cut_power(self, *nodes: str) -> ActiveInjection:
        """Call `controls.expect_power_cut` a few updates earlier, or else the latest writes may survive."""
        injection = self.controls.cut_power(nodes)
        return self.track(
            injection, f"cut the power of {join_with_and(nodes)}", f"started {join_with_and(nodes)}", nodes
        )

    def stop_clock(self, node: str) -> ActiveInjection:
        injection = self.controls.stop_clock(node)
        return self.track(injection, f"stopped the monotonic clock of {node}", f"corrected the clock of {node}")

    def set_wall_clock_back(self, node: str, seconds: float) -> ActiveInjection:
        injection = self.controls.set_wall_clock_back(node, seconds)
        step = f"set the wall clock of {node} back by {seconds:g} s"
        return self.track(injection, step, f"corrected the clock of {node}")

    def _describe_edges(self, edges: Sequence[Edge]) -> str:
        if set(edges) == set(self.all_edges()):
            return "between all nodes"
        sources, targets = (join_with_and(sorted(set(ends))) for ends in zip(*edges, strict=True))
        return f"from {sources} to {targets}"

    # Sequences that several moves share

    async def promote(self, node: str) -> bool:
        """Makes the node the leader, because in many stores clients see only the leader's state.

        A minority, which includes the nodes that are isolated already, misses some updates that the node acknowledges.
        Then that minority returns, and other nodes that have the updates are isolated instead, until the move ends or
        calls `end_all`. Returns whether the node leads. Raises `NoLeaderError`.
        """
        isolated = self._isolated_nodes()
        leader = await self.wait_for_leader(self.others(*isolated))
        if leader == node:
            return True
        minority_size = (len(self.nodes) - 1) // 2
        if missing := self.others(leader, node, *isolated)[: max(0, minority_size - len(isolated))]:
            self.isolate(*missing)
        await self.wait_for_updates()
        isolations = [effect for effect in self._effects if effect.isolated_nodes]
        rivals = [leader, *self.others(leader, node, *self._isolated_nodes())][:minority_size]
        self.isolate(*rivals)
        self.end(*isolations)
        return await self.wait_for_successor(*rivals) == node

    def _isolated_nodes(self) -> list[str]:
        return sorted({node for effect in self._effects for node in effect.isolated_nodes})
