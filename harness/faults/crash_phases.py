"""Brings a node into a phase of its life before a crash, and makes the cluster depend on that node afterwards.

Damage to one node stays invisible as long as the others can serve without it. So after the crash the node has to
complete a majority, or to become the leader.

Every step only kills, starts or pauses nodes, which a correct store must survive in any order. Every wait is bounded,
because a damaged store may never get there.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence

from splitbrain.harness.disk.crash_coverage import NodePhase
from splitbrain.harness.faults.context import FaultContext
from splitbrain.harness.faults.kill import await_killed, kill_nodes
from splitbrain.harness.faults.lifecycle import FaultLifecycle
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.util.threads import map_in_threads

POLL_SECONDS = 0.02
FEW_UPDATES = 5
UPDATES_AS_LEADER = 25  # for clients to see the state of a promoted node
MANY_UPDATES = 150
LAG_SECONDS = 4.0  # the longest wait for many updates
HEALTH_SECONDS = 2.0  # for a node that the supervisor is restarting
STABLE_SECONDS = 3.0  # since a node has last exited: one in a crash loop may listen for a moment at each start
RECOVERY_SECONDS = 10.0  # the longest wait for a start or an election


def possible_phases(context: FaultContext, *, has_leader: bool, spares_majority: bool) -> list[NodePhase]:
    """Returns the phases into which a node of a running cluster can be brought."""
    node_count = len(context.nodes)
    phases = [NodePhase.LEADER if has_leader else NodePhase.SERVING]
    if node_count >= 3:
        phases += [NodePhase.CATCH_UP] if spares_majority else [NodePhase.CATCH_UP, NodePhase.QUORUM]
    if context.admin.maintenance_actions:
        phases.append(NodePhase.MAINTENANCE)
    if has_leader and node_count >= 2:
        phases.append(NodePhase.FOLLOWER)
    return [*phases, NodePhase.RESTART]


class CrashScript:
    """The steps around one crash. Methods block, and raise `Abandoned` if the cluster is closed meanwhile."""

    def __init__(self, life: FaultLifecycle, context: FaultContext, phase: NodePhase, preferred: str) -> None:
        """`preferred` is the node that crashes, unless the phase requires another role."""
        self.phase = phase
        self._life, self._context = life, context
        self._killed: dict[str, ClusterNode] = {}  # at any time
        self._held_down: set[str] = set()  # killed and not started again yet
        self._has_stalled = False  # whether the cluster has failed to acknowledge updates in time
        leader = life.resolved["leader"]
        names = list(dict.fromkeys([preferred, *life.fault.parameters["order"]]))
        # The leader comes last, so that it is neither the victim nor absent unless the phase is about it.
        names.sort(key=lambda name: (name == leader) != (phase is NodePhase.LEADER))
        self.victim, *self._others = (context.nodes[name] for name in names)
        self._minority = len(self._others) // 2

    @property
    def touched_nodes(self) -> list[ClusterNode]:
        return list({self.victim.name: self.victim, **self._killed}.values())

    def await_health(self) -> bool:
        """Returns whether all nodes are up, and the cluster still acknowledges updates if it ever has."""
        nodes = self._context.nodes.values()
        if not self.wait_until(lambda: all(map(self._is_stable, nodes)), HEALTH_SECONDS + STABLE_SECONDS):
            return False
        return not self._context.acknowledged_updates() or self.await_updates(1)

    def prepare_start(self) -> None:
        """Kills the victim, and puts the other nodes into the state in which it is to start again."""
        self.kill([self.victim])
        if not self._minority:
            return
        if self.phase is NodePhase.CATCH_UP:
            self.await_many_updates()
            if not self._life.fault.parameters.get("spares_majority"):
                # Leaders keep recent entries in memory. Only after a restart do they have to send a snapshot instead.
                self.kill(self._others)
                self.start(self._others)
            return
        self.await_updates()
        if self.phase is NodePhase.QUORUM:
            self.kill(self._others[: self._minority])

    def start_victim(
        self, unless: Callable[[], bool] = lambda: False, on_listening: Callable[[], None] = lambda: None
    ) -> None:
        """Starts the victim, and waits until it listens and the cluster serves, or until the victim has exited."""
        victim = self.victim
        self.start([victim])
        self.wait_until(lambda: unless() or victim.is_serving or victim.is_down, RECOVERY_SECONDS)
        on_listening()
        self.await_updates(unless=lambda: unless() or victim.is_down)

    def restart_victim(self) -> None:
        self.kill([self.victim])
        self.start_victim()

    def swap_majority(self) -> None:
        """Replaces the nodes that were up during a crash in the phase `quorum` with those that were down.

        These have missed what the victim has acknowledged since, so that only the victim knows of it.
        """
        self.kill(self._others[-self._minority :])
        self.start([self.victim, *self._others[: self._minority]])

    def promote_victim(self) -> None:
        """Makes the victim the leader, because in many stores clients see only the leader's state.

        A minority misses a few updates, and the leader is paused. Of the remaining nodes, only the victim is up to date.
        """
        if not self._minority or not self._life.resolved["leader"] or not self.is_worth_continuing():
            return
        leader = self._current_leader()
        if leader in {None, self.victim.name}:
            return
        others = sorted(self._others, key=lambda node: node.name == leader)
        lagging = others[: self._minority]
        self.kill(lagging)
        self.await_updates()
        paused = [node for node in others[-self._minority :] if node.pause()]
        self._life.report_step("paused", paused)
        try:
            self.start(lagging)
            self.wait_until(lambda: self._current_leader() is not None or self.victim.is_down, RECOVERY_SECONDS)
        finally:
            for node in paused:
                node.resume()
            self._life.report_step("resumed", paused)
        self.await_updates(UPDATES_AS_LEADER)

    def is_worth_continuing(self) -> bool:
        """Returns False once the victim has exited by itself, the cluster has stalled, or the clients have stopped."""
        has_exited = self.victim.is_down and self.victim.name not in self._held_down
        return not has_exited and not self._has_stalled and self._context.is_under_load()

    def restore(self) -> None:
        """Starts all nodes that this script has killed."""
        self.start(list(self._killed.values()))

    def kill(self, nodes: Sequence[ClusterNode]) -> None:
        killed = kill_nodes(self._life, nodes)
        for node in killed:
            self._killed[node.name] = node
            self._held_down.add(node.name)
        await_killed(self._context, killed)

    def start(self, nodes: Sequence[ClusterNode]) -> None:
        down = [node for node in nodes if node.name in self._held_down]
        self._held_down -= {node.name for node in down}
        map_in_threads(ClusterNode.start, down)
        self._life.report_step("started", down)

    def await_updates(self, count: int = FEW_UPDATES, unless: Callable[[], bool] = lambda: False) -> bool:
        """Waits until the cluster has shown that it serves. Returns False if it has not in time."""
        has_served = self._await_acknowledged(count, RECOVERY_SECONDS * self._life.time_scale, unless)
        self._has_stalled |= not has_served
        return has_served

    def await_many_updates(self, unless: Callable[[], bool] = lambda: False) -> None:
        """Waits for as many updates as a store with a low threshold needs to take a snapshot."""
        self._await_acknowledged(MANY_UPDATES, LAG_SECONDS, unless)

    def _await_acknowledged(self, count: int, seconds: float, unless: Callable[[], bool]) -> bool:
        context = self._context
        wanted = context.acknowledged_updates() + count
        return self.wait_until(
            lambda: context.acknowledged_updates() >= wanted or not context.is_under_load() or unless(),
            seconds,
            scaled=False,
        )

    def wait_until(self, condition: Callable[[], bool], seconds: float, *, scaled: bool = True) -> bool:
        """Polls until the condition holds, and returns whether it does.

        Waits that depend on the store's timeouts are `scaled` by its tempo.
        """
        deadline = time.monotonic() + seconds * (self._life.time_scale if scaled else 1.0)
        while not condition():
            if time.monotonic() >= deadline:
                return False
            self._life.wait_for_heal_request(0)  # raises if the fault was abandoned
            time.sleep(POLL_SECONDS)
        return True

    def call_until(self, function: Callable[[], object], condition: Callable[[], bool]) -> None:
        """Calls a function in another thread, and waits until it returns or the condition holds."""
        call = threading.Thread(target=function, name=f"call-{self._life.fault.id}", daemon=True)
        call.start()
        self.wait_until(lambda: condition() or not call.is_alive(), RECOVERY_SECONDS)

    def _is_stable(self, node: ClusterNode) -> bool:
        return node.is_serving and time.monotonic() - node.unexpected_exit_at >= STABLE_SECONDS * self._life.time_scale

    def _current_leader(self) -> str | None:
        leader = self._context.admin.find_leader()
        return leader[0] if leader else None
