"""Provides `Script`, which a multi-step (compound) fault uses to inject simple faults and to wait for events.

The methods that wait are coroutines. They yield the number of seconds to sleep, so the same code can run in real or in
simulated time. Every wait has a timeout. Faults that are still active when the script ends are undone.
"""

from __future__ import annotations

import statistics
import types
from collections.abc import Callable, Collection, Generator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from itertools import combinations
from random import Random

from splitbrain.harness.cluster import Edge, Fault
from splitbrain.harness.faults.admin.members import MEMBERS
from splitbrain.harness.faults.compound.fault_injection_interface import ClusterControls, Injection
from splitbrain.harness.faults.compound.records import CompoundParameters
from splitbrain.harness.faults.recording.recorder import StepStart
from splitbrain.harness.faults.step import LEADER_LINE, Effect, find_most_affected_nodes, format_clause
from splitbrain.harness.faults.targets import list_links_to_or_from_nodes
from splitbrain.harness.util.text import join_with_and

POLL_SECONDS = 0.002
# A long wait is split into steps of at most this length, so that the script stops promptly when the run ends.
LONGEST_BLOCK_SECONDS = 0.1
# The leader is polled less often than other conditions, because each poll is a request to the store.
LEADER_POLL_SECONDS = 0.02
FEW_UPDATES = 5
MAX_STABILITY_CHECKS = 3

# The following durations are multiplied by `time_scale`, which is above 1 for a store that reacts slowly.
ELECTION_TIMEOUT_SECONDS = 5.0
UPDATE_TIMEOUT_SECONDS = 3.0
START_TIMEOUT_SECONDS = 10.0
OUTAGE_SECONDS = 20.0  # for faults that no run loop starts, as under pytest
# The assumed duration of a leader failover. It is used until a real failover has been measured in this run.
ASSUMED_FAILOVER_SECONDS = 0.8

# These delays are fractions of the time that a leader failover takes. A failover usually takes two or three election
# timeouts.
SLOW_LINK_SHARE = 0.04
DELAY_STEP_SHARE = 0.12


class ScriptAbortedError(Exception):
    """Raised when the cluster does not reach the state that a multi-step fault needs for its next step.

    This does not count as a bug in the store. The fault just ends early.
    """


class NoLeaderError(ScriptAbortedError):
    """No leader appeared in time."""


@dataclass(eq=False)
class ActiveInjection:
    """A simple fault that a script has injected. Pass it to `Script.undo` to undo it before the script ends."""

    injection: Injection
    undo_line: str
    # These nodes are paused or down during the fault, so the script skips them when it looks for the leader.
    silenced_nodes: Sequence[str]
    isolated_nodes: Sequence[str] = ()


def estimate_failover(measured_seconds: Sequence[float]) -> float:
    """Returns the lower quartile, since many failovers under faults take several elections."""
    return sorted(measured_seconds)[len(measured_seconds) // 4]


@types.coroutine
def _yield_to_driver(seconds: float) -> Generator[float, None, None]:
    yield seconds


class Script:
    """Holds the state of one multi-step (compound) fault while it runs, and provides the actions for its steps.

    All random choices are determined by the fault's parameters.
    """

    def __init__(
        self,
        fault: Fault,
        controls: ClusterControls,
        node_ids: Collection[str],
        on_line: Callable[[str], None] = lambda _line: None,
    ) -> None:
        self.controls = controls
        self.parameters = CompoundParameters.from_fault(fault)
        self._on_line = on_line
        self.rng = Random(fault.parameters.get("seed", 0))  # noqa: S311 - not used for security
        self.nodes = [node for node in dict.fromkeys([*fault.parameters["order"], *node_ids]) if node in node_ids]
        self.lines: list[str] = []
        self.skipped_steps: list[str] = []  # of the given simple steps
        # Maps each kind of fault that this script has checked, such as "partition", to whether it was seen to take
        # effect.
        self.verified: dict[str, bool] = {}
        self._active_injections: list[ActiveInjection] = []
        # `_claims` holds each (node, term) pair for which the node has reported that it is the leader.
        self._claims: set[tuple[str, int]] = set()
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
        """Returns how long the store usually takes to replace its leader. Scripts derive their durations from this."""
        if expected_seconds := self.parameters.failover_seconds:
            # One split vote must not stretch the delays beyond an election timeout, nor one instant election void them.
            return max(expected_seconds / 2, estimate_failover([expected_seconds, *self.controls.failover_seconds]))
        return statistics.median(
            self.controls.failover_seconds or [ASSUMED_FAILOVER_SECONDS * self.controls.time_scale]
        )

    @property
    def election_timeout_seconds(self) -> float:
        """Returns how long the script waits for a leader before it gives up."""
        return max(ELECTION_TIMEOUT_SECONDS * self.controls.time_scale, 3 * self.failover_seconds)

    @property
    def outage_seconds(self) -> float:
        """Returns how long the script waits for an update, if no run loop does."""
        return self.parameters.outage_seconds or OUTAGE_SECONDS * self.controls.time_scale

    def record_line(self, line: str) -> None:
        """Tells the reader of the report what the script has done or seen."""
        self.lines.append(f"+{self.elapsed_seconds:.2f} s: {line}")
        self._on_line(line)

    def other_nodes(self, *excluded: str) -> list[str]:
        """Returns all nodes except the excluded ones, in the random order that was chosen for this fault."""
        return [node for node in self.nodes if node not in excluded]

    def largest_minority(self, *excluded: str) -> list[str]:
        """Returns a largest possible minority, for example 2 nodes out of 5, chosen from the nodes not in `excluded`.

        If the returned nodes fail, the cluster still has a majority, but needs every remaining node for it.
        """
        return self.other_nodes(*excluded)[: (len(self.nodes) - 1) // 2]

    def edges_from(self, node: str) -> list[Edge]:
        return [(node, other) for other in self.other_nodes(node)]

    def edges_to(self, node: str) -> list[Edge]:
        return [(other, node) for other in self.other_nodes(node)]

    def all_edges(self) -> list[Edge]:
        return list_links_to_or_from_nodes(self.nodes, self.nodes)

    async def sleep(self, seconds: float) -> None:
        await _yield_to_driver(seconds)

    async def wait_until(
        self, condition: Callable[[], object], timeout_seconds: float, poll_seconds: float = POLL_SECONDS
    ) -> bool:
        """Polls until `condition` holds. Returns False if the timeout expires first.

        The timeout is used as given. It is not multiplied by `time_scale` for slow stores.
        """
        deadline = self.controls.now_seconds() + timeout_seconds
        while not condition():
            if self.controls.now_seconds() >= deadline:
                return False
            await self.sleep(poll_seconds)
        return True

    async def _wait_for_progress(self, condition: Callable[[], bool], timeout_seconds: float) -> bool:
        """Waits until the condition holds, and returns False after a timeout.

        The wait is woken up when an update is acknowledged or a node starts to serve. So the condition must depend only
        on those two things.
        """
        controls = self.controls
        deadline = controls.now_seconds() + timeout_seconds

        def has_progressed() -> bool:
            return controls.await_progress(condition, min(LONGEST_BLOCK_SECONDS, deadline - controls.now_seconds()))

        return await self.wait_until(has_progressed, timeout_seconds)

    async def wait_for_updates(self, count: int = FEW_UPDATES, timeout_seconds: float | None = None) -> bool:
        """Waits until the store has acknowledged `count` more updates.

        Returns False if the timeout expires or the clients stop first.
        """
        controls = self.controls
        if timeout_seconds is None:
            timeout_seconds = max(UPDATE_TIMEOUT_SECONDS * controls.time_scale, 2 * self.failover_seconds)
        required_total = controls.acknowledged_updates() + count
        await self._wait_for_progress(
            lambda: controls.acknowledged_updates() >= required_total or not controls.is_under_load(), timeout_seconds
        )
        return controls.acknowledged_updates() >= required_total

    async def wait_until_serving(self, nodes: Sequence[str]) -> bool:
        timeout_seconds = START_TIMEOUT_SECONDS * self.controls.time_scale
        return await self._wait_for_progress(lambda: all(map(self.controls.is_serving, nodes)), timeout_seconds)

    def current_leader(self, among: Sequence[str] | None = None) -> str | None:
        """Asks the nodes once, and returns the one that claims to lead in the highest term."""
        silenced = {node for active in self._active_injections for node in active.silenced_nodes}
        responsive_nodes = [
            node for node in among or self.nodes if node not in silenced and self.controls.is_serving(node)
        ]
        terms = {node: self.controls.leader_term(node) for node in responsive_nodes}
        claimants = [
            node for node in responsive_nodes if terms[node] and (node, terms[node]) not in self._obsolete_claims
        ]
        # A deposed leader may keep claiming to lead in its old term. Remember each (leader, term) claim, so that such
        # outdated claims can be ignored after a failover.
        #
        # Do not remember claims for term 1, because a store without terms always reports 1. In such a store, a
        # reelected leader repeats its old claim, and would wrongly be ignored.
        self._claims.update((node, terms[node]) for node in claimants if terms[node] > 1)
        return max(claimants, key=terms.__getitem__, default=None)

    async def wait_for_leader(self, among: Sequence[str] | None = None) -> str:
        """Waits until one of these nodes claims to be the leader, and returns that node.

        In a store without leaders, returns the first of the nodes once an update has been acknowledged.

        Raises `NoLeaderError` if no leader appears in time.
        """
        if not self.controls.has_leader:
            await self.wait_for_updates(1)
            return (among or self.nodes)[0]
        timeout_seconds = self.election_timeout_seconds
        deadline = self.controls.now_seconds() + timeout_seconds
        while (leader := self.current_leader(among)) is None:
            if self.controls.now_seconds() >= deadline:
                self.record_line(f"no leader appeared within {timeout_seconds:.3g} s")
                raise NoLeaderError
            await self.sleep(LEADER_POLL_SECONDS)
        self.record_line(LEADER_LINE.format(leader))
        return leader

    async def wait_for_stable_leader(self) -> str:
        """Returns a node that has stayed the leader while several updates were acknowledged.

        A node that returns from an earlier fault often causes one more election, which would disrupt the steps that
        follow. If the leader keeps changing, the latest leader is returned. Raises `NoLeaderError` if no leader appears
        in time.
        """
        leader = await self.wait_for_leader()
        for _ in range(MAX_STABILITY_CHECKS):
            await self.wait_for_updates()
            if not self.controls.has_leader or self.current_leader() == leader:
                break
            leader = await self.wait_for_leader()
        return leader

    async def wait_for_successor(self, *absent: str) -> str:
        """Waits for a new leader after a fault has hit the old one. Raises `NoLeaderError` after a timeout.

        The nodes in `absent` are not considered.
        """
        # Leaders that were seen before are ignored, because a deposed leader may return and still claim to lead.
        self._obsolete_claims |= self._claims
        if self._claims and self.parameters.is_adapted:  # The store has terms, so its first one is over too.
            self._obsolete_claims.update((node, 1) for node in self.nodes)
        start_seconds = self.controls.now_seconds()
        successor = await self.wait_for_leader(self.other_nodes(*absent))
        if self.controls.has_leader:
            self.controls.failover_seconds.append(self.controls.now_seconds() - start_seconds)
        return successor

    def track_injection(self, step: StepStart, injection: Injection, line: str, undo_line: str) -> ActiveInjection:
        """Makes sure that a fault is undone, which ends its step. The step must have begun before the injection."""
        return self.track(injection.after_undo(partial(self.controls.steps.end, step)), line, undo_line)

    def track(
        self, injection: Injection, line: str, undo_line: str, silenced_nodes: Sequence[str] = ()
    ) -> ActiveInjection:
        active = ActiveInjection(injection, undo_line, silenced_nodes)
        self._active_injections.append(active)
        self.record_line(line)
        return active

    def _begin_network_step(self, effect: Effect, edges: Sequence[Edge], text: str) -> StepStart:
        return self.controls.steps.begin(effect, find_most_affected_nodes(edges), text, links=edges)

    def undo(self, *injections: ActiveInjection) -> None:
        """Undoes the given faults, after checking that they took effect. Skips faults that were already undone."""
        for active in injections:
            if active not in self._active_injections:
                continue
            self._active_injections.remove(active)
            try:
                self._verify_injection(active.injection)
            finally:
                active.injection.undo()
            self.record_line(active.undo_line)

    def undo_all(self) -> None:
        """Undoes all faults, the latest first, even if undoing one of them fails."""
        with ExitStack() as stack:
            for active in self._active_injections:
                stack.callback(partial(self.undo, active))

    def _verify_injection(self, injection: Injection) -> None:
        """Checks whether an injected fault has taken effect, and stores the result in `self.verified`.

        The check takes time, so it is skipped if an earlier fault of the same kind, such as another kill, has already
        passed it.
        """
        if not self.verified.get(injection.mechanism) and (is_effective := injection.verify()) is not None:
            self.verified[injection.mechanism] = is_effective

    def isolate(self, *nodes: str) -> ActiveInjection:
        """Cuts each of the nodes off from all other nodes.

        Messages are held back instead of dropped, so that they arrive as soon as the isolation ends. Dropped messages
        would have to wait for TCP's retransmission, which can take as long as the isolation lasted.
        """
        edges, names = list_links_to_or_from_nodes(nodes, self.nodes), join_with_and(nodes)
        step = self.controls.steps.begin(Effect.CUT_OFF, nodes, format_clause(nodes, "was cut off"), links=edges)
        injection = self.controls.hold_messages(edges, None)
        active = self.track_injection(step, injection, f"isolated {names}", f"reconnected {names}")
        active.isolated_nodes = nodes
        return active

    def cut_off(self, node: str) -> ActiveInjection:
        """Like `isolate`, but the messages are lost."""
        edges = list_links_to_or_from_nodes([node], self.nodes)
        step = self.controls.steps.begin(Effect.CUT_OFF, [node], f"{node} was cut off", links=edges)
        return self.track_injection(step, self.controls.block_links(edges), f"cut off {node}", f"reconnected {node}")

    def block_outgoing(self, node: str) -> ActiveInjection:
        return self._block_links(self.edges_from(node), f"the links from {node}", "were cut")

    def block_incoming(self, node: str) -> ActiveInjection:
        return self._block_links(self.edges_to(node), f"the links to {node}", "were cut")

    def block_link_between(self, first: str, second: str) -> ActiveInjection:
        edges = [(first, second), (second, first)]
        return self._block_links(edges, f"the link between {first} and {second}", "was cut")

    def _block_links(self, edges: Sequence[Edge], links: str, predicate: str) -> ActiveInjection:
        step = self._begin_network_step(Effect.CUT_OFF, edges, f"{links} {predicate}")
        return self.track_injection(step, self.controls.block_links(edges), f"cut {links}", f"restored {links}")

    def hold_messages(self, edges: Sequence[Edge], window_seconds: float | None = None) -> ActiveInjection:
        messages = f"messages {self._describe_edges(edges)}"
        step = self._begin_network_step(Effect.CUT_OFF, edges, f"{messages} were held")
        injection = self.controls.hold_messages(edges, window_seconds)
        return self.track_injection(step, injection, f"held back {messages}", f"delivered the held {messages}")

    def hold_connection(self, source: str, target: str) -> ActiveInjection:
        connection = f"connection from {source} to {target}"
        step = self._begin_network_step(Effect.BAD_LINKS, [(source, target)], f"one {connection} was held")
        injection = self.controls.hold_connection((source, target))
        return self.track_injection(step, injection, f"held back one {connection}", f"delivered the held {connection}")

    def delay_messages(self, edges: Sequence[Edge], seconds: float) -> ActiveInjection:
        messages, duration = f"messages {self._describe_edges(edges)}", f"{seconds * 1000:.0f} ms"
        step = self._begin_network_step(Effect.BAD_LINKS, edges, f"{messages} were delayed by {duration}")
        injection = self.controls.delay_messages(edges, seconds)
        return self.track_injection(
            step, injection, f"delayed {messages} by {duration}", f"ended the delay of {messages}"
        )

    def slow_down_links(self) -> ActiveInjection:
        """Delays each round trip between nodes by about one heartbeat interval, which slows down replication.

        The delay is kept this short because longer delays often cause split votes.
        """
        seconds = SLOW_LINK_SHARE * self.failover_seconds
        duration = f"{seconds * 1000:.0f} ms"
        step = self._begin_network_step(Effect.BAD_LINKS, self.all_edges(), f"all round trips took {duration} longer")
        injection = self.controls.delay_messages(list(combinations(self.nodes, 2)), seconds)
        return self.track_injection(step, injection, f"slowed all round trips by {duration}", "ended the slowdown")

    async def delay_responses(self, leader: str, step_count: int) -> ActiveInjection:
        """Gradually increases the delay of the messages to the leader. A sudden long delay would make it step down."""
        step_seconds = DELAY_STEP_SHARE * self.failover_seconds
        undos = ExitStack()
        limit = f"up to {step_count * step_seconds * 1000:.0f} ms"
        text = f"messages to {leader} were delayed by {limit}"
        # Do not measure whether the messages really are delayed. That would mean waiting for a delayed packet, which
        # would hold up the rest of the fault.
        active = self.track_injection(
            self._begin_network_step(Effect.BAD_LINKS, self.edges_to(leader), text),
            Injection("growing delay", undos.close, lambda: None),
            f"began to delay messages to {leader}, by {limit}",
            f"ended the delay of messages to {leader}",
        )
        for _ in range(step_count):
            undos.callback(self.controls.delay_messages(self.edges_to(leader), step_seconds).undo)
            await self.sleep(step_seconds / 2)
        return active

    def pause(self, node: str) -> ActiveInjection:
        return self.track(self.controls.pause_node(node), f"paused {node}", f"resumed {node}", [node])

    def kill(self, *nodes: str) -> ActiveInjection:
        return self.track(
            self.controls.kill_nodes(nodes), f"killed {join_with_and(nodes)}", f"started {join_with_and(nodes)}", nodes
        )

    def cut_power(self, *nodes: str) -> ActiveInjection:
        """Cuts the nodes' power, so that they lose their unsynced writes.

        Call `controls.prepare_power_cut` beforehand. Otherwise the most recent unsynced writes may survive.
        """
        injection = self.controls.cut_power(nodes)
        return self.track(
            injection, f"cut the power of {join_with_and(nodes)}", f"started {join_with_and(nodes)}", nodes
        )

    def stop_clock(self, node: str) -> ActiveInjection:
        step = self.controls.steps.begin(Effect.CLOCK, [node], f"the monotonic clock of {node} was stopped")
        injection = self.controls.stop_clock(node)
        return self.track_injection(
            step, injection, f"stopped the monotonic clock of {node}", f"corrected the clock of {node}"
        )

    def set_wall_clock_back(self, node: str, seconds: float) -> ActiveInjection:
        clock, shift = f"the wall clock of {node}", f"back by {seconds:g} s"
        step = self.controls.steps.begin(Effect.CLOCK, [node], f"{clock} was set {shift}")
        injection = self.controls.set_wall_clock_back(node, seconds)
        return self.track_injection(step, injection, f"set {clock} {shift}", f"corrected the clock of {node}")

    def request_transfer(self, leader: str, heir: str) -> None:
        self._record_request(leader, f"hand over to {heir}")
        injection = self.controls.request_transfer(leader, heir)
        self.track(injection, f"asked {leader} to hand over to {heir}", "stopped waiting for the transfer")

    def remove_member(self, node: str) -> ActiveInjection:
        text = f"{node} was asked to leave the cluster"
        step = self.controls.steps.begin(Effect.ADMIN, [node], text, fault_type=MEMBERS.name)
        injection = self.controls.remove_member(node)
        injection = injection.after_undo(partial(self._record_request, node, "join the cluster again"))
        return self.track_injection(step, injection, f"began to remove {node}", f"began to add {node}")

    def request_removal(self, leader: str, nodes: Sequence[str]) -> ActiveInjection:
        request = f"remove {join_with_and(sorted(nodes))}"
        self._record_request(leader, request)
        injection = self.controls.request_voters(leader, self.other_nodes(*nodes))
        return self.track(injection, f"asked {leader} to {request}", f"stopped waiting for {leader} to {request}")

    def _record_request(self, node: str, request: str) -> None:
        steps = self.controls.steps
        steps.end(steps.begin(Effect.ADMIN, [node], f"{node} was asked to {request}"))

    async def wait_for_voters(self, voters: Sequence[str]) -> None:
        """Waits for the end of a change of members. Raises `ScriptAbortedError` after a timeout."""
        is_complete = partial(self.controls.has_voters, voters)
        if not await self.wait_until(is_complete, self.election_timeout_seconds, LEADER_POLL_SECONDS):
            self.record_line("the change of members was not completed in time")
            raise ScriptAbortedError
        self.record_line(f"the voters are {join_with_and(sorted(voters))}")

    def _describe_edges(self, edges: Sequence[Edge]) -> str:
        if set(edges) == set(self.all_edges()):
            return "between all nodes"
        sources, targets = (join_with_and(sorted(set(ends))) for ends in zip(*edges, strict=True))
        return f"from {sources} to {targets}"

    async def promote(self, node: str) -> bool:
        """Tries to make `node` the leader, and returns whether that worked.

        The purpose is to let clients read the node's data, because in many stores they see only the leader's state.

        For example, these steps move the leadership from n2 to n1:

        1. n3 is isolated, unless it already is, and misses a few updates.
        2. n2 is isolated, and n3 is reconnected.
        3. Only n1 can win the election, because n3's log is behind.

        n2 is still isolated when this returns. Raises `NoLeaderError` if no node is elected.
        """
        isolated = self._list_isolated_nodes()
        leader = await self.wait_for_leader(self.other_nodes(*isolated))
        if leader == node:
            return True
        minority_size = (len(self.nodes) - 1) // 2
        if missing := self.other_nodes(leader, node, *isolated)[: max(0, minority_size - len(isolated))]:
            self.isolate(*missing)
        await self.wait_for_updates()
        isolations = [active for active in self._active_injections if active.isolated_nodes]
        rivals = [leader, *self.other_nodes(leader, node, *self._list_isolated_nodes())][:minority_size]
        self.isolate(*rivals)
        self.undo(*isolations)
        return await self.wait_for_successor(*rivals) == node

    def _list_isolated_nodes(self) -> list[str]:
        return sorted({node for active in self._active_injections for node in active.isolated_nodes})
