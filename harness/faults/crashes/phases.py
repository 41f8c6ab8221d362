"""Prepares a node for a crash, and afterwards exposes any damage that the crash has done.

The node should crash during a chosen activity, such as restarting or catching up with the leader. The code calls that
activity a phase.

Damage to one node stays invisible as long as the other nodes can serve without it. So after the crash, other nodes are
killed or paused, until the crashed node has to become the leader or is needed for a majority.

A correct store must survive all of this, because nodes are only killed, started and paused. Every wait has a timeout,
because a damaged store may never reach the awaited state.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence

from splitbrain.harness.disk.crash_point_coverage import CrashAttempt, NodePhase
from splitbrain.harness.disk.disk_fault_interface import TrapSpec
from splitbrain.harness.faults.context import FaultContext
from splitbrain.harness.faults.crashes.records import CrashParameters
from splitbrain.harness.faults.fault_lifecycle import FaultLifecycle
from splitbrain.harness.faults.process.kill import (
    await_exit_of_killed_nodes,
    kill_and_record_nodes,
    start_killed_nodes,
)
from splitbrain.harness.faults.step import Effect
from splitbrain.harness.nodes.cluster_node import ClusterNode

POLL_INTERVAL_SECONDS = 0.02
# The number of acknowledged updates that show that the cluster still works after nodes were killed or started.
FEW_UPDATES = 5
# The number of updates to wait for after a previously crashed node was forced to become the leader. Meanwhile clients
# are served from that node's data, so they can notice if the crash lost anything.
UPDATES_AS_LEADER = 25
# This many updates are enough to trigger a snapshot, if the store's snapshot threshold is set low.
MANY_UPDATES = 150
MANY_UPDATES_TIMEOUT_SECONDS = 4.0
MAX_ABSENCE_SECONDS = 6.0
LOADING_SECONDS = 0.7  # A store may listen before it has loaded its data.
# How long a crash fault waits, before it begins, for a node that exited unexpectedly to come back.
HEALTH_TIMEOUT_SECONDS = 2.0
# The time that must pass after a node's last unexpected exit before the node counts as healthy. An open port does not
# prove health, because a node in a crash loop also listens briefly.
MIN_STABLE_SECONDS = 3.0
# The crash fault waits at most this long for a node to start or for an election to finish.
STEP_TIMEOUT_SECONDS = 10.0


def list_node_states_to_crash_in(ctx: FaultContext, *, has_leader: bool, spares_majority: bool) -> list[NodePhase]:
    """Returns the states, such as leading or catching up, in which a node of this cluster can be crashed."""
    node_count = len(ctx.nodes)
    phases = [NodePhase.LEADER if has_leader else NodePhase.SERVING]
    if node_count >= 3:
        phases.append(NodePhase.CATCH_UP)
        if not spares_majority:
            phases.append(NodePhase.QUORUM)
    if ctx.admin.maintenance_actions:
        phases.append(NodePhase.MAINTENANCE)
    if has_leader and node_count >= 2:
        phases.append(NodePhase.FOLLOWER)
    return [*phases, NodePhase.RESTART]


class CrashScript:
    """Kills, starts and pauses nodes to set up one crash, and afterwards to expose any damage from it.

    The node that crashes is called the victim. Methods block, and raise `FaultAbandonedError` if the cluster shuts down
    meanwhile.
    """

    def __init__(self, lifecycle: FaultLifecycle, ctx: FaultContext, phase: NodePhase, preferred: str) -> None:
        """Selects the node to crash: `preferred` if possible, or else the leader or a follower, as `phase` requires."""
        self.phase = phase
        self._lifecycle, self._ctx = lifecycle, ctx
        self._ever_killed: dict[str, ClusterNode] = {}
        self._awaiting_start: set[str] = set()
        # This becomes True if the cluster does not acknowledge new updates within a timeout.
        self._has_cluster_stalled = False
        leader = lifecycle.resolved["leader"]
        names = list(dict.fromkeys([preferred, *lifecycle.fault.parameters["order"]]))
        # The first node in `names` will be crashed. If the crash is meant for the leader, sort the leader first.
        # Otherwise sort it last, so that a follower is crashed.
        names.sort(key=lambda name: (name == leader) != (phase is NodePhase.LEADER))
        self.victim, *self._others = (ctx.nodes[name] for name in names)
        self._minority_size = len(self._others) // 2

    @property
    def affected_nodes(self) -> list[ClusterNode]:
        """Returns the crashed node, and all other nodes that this fault has killed along the way."""
        return list({self.victim.name: self.victim, **self._ever_killed}.values())

    def await_healthy_cluster(self) -> bool:
        """Waits until all nodes are up and the cluster acknowledges an update. Returns False after a timeout.

        If no update has been acknowledged in the whole run so far, this method waits only for the nodes.
        """
        nodes = self._ctx.nodes.values()
        timeout_seconds = HEALTH_TIMEOUT_SECONDS + MIN_STABLE_SECONDS
        if not self.wait_until(lambda: all(map(self._is_node_stable, nodes)), timeout_seconds):
            return False
        return not self._ctx.acknowledged_updates() or self.await_updates(1)

    def prepare_restart_phase(self) -> None:
        """Kills the target node, so that it can be crashed during its next start.

        For `CATCH_UP`, the cluster then commits many updates, so that the node falls far behind. For `QUORUM`, more
        nodes are killed, so that the cluster has no majority without the target node.
        """
        self.kill_nodes([self.victim])
        if not self._minority_size:
            return
        if self.phase is NodePhase.CATCH_UP:
            self._leave_victim_behind()
            return
        self.await_updates()
        if self.phase is NodePhase.QUORUM:
            self.kill_nodes(self._others[: self._minority_size])

    def _leave_victim_behind(self) -> None:
        """Lets the victim, which is down, miss so many updates that it should need a snapshot."""
        self._await_acknowledgements(MANY_UPDATES, MAX_ABSENCE_SECONDS, lambda: False)
        parameters = CrashParameters.from_fault(self._lifecycle.fault)
        if parameters.spares_majority:
            return
        # A leader may keep the missing entries in memory, and send those instead. A restart clears its memory.
        self.kill_nodes(self._others)
        if parameters.point or self._ctx.crash_coverage.typical_points(NodePhase.RESTART):
            self.start_nodes(self._others)
        else:
            self._learn_startup_calls()

    def _learn_startup_calls(self) -> None:
        """Starts the other nodes and watches one, since a crash that is meant for catching up must skip its calls."""
        disks, node = self._ctx.disks, self._others[0]
        disks.arm_trap(node.name, TrapSpec(None, frozenset()))
        try:
            self.start_nodes(self._others)
            self.wait_until(lambda: node.is_serving or node.is_down, STEP_TIMEOUT_SECONDS)
            self._await_acknowledgements(1, LOADING_SECONDS * self._lifecycle.time_scale, lambda: False)
            calls = disks.trap_state(node.name).seen
        finally:
            disks.disarm_trap(node.name)
        self._ctx.crash_coverage.add_attempt(CrashAttempt(NodePhase.RESTART, "", None, calls, follow_up=True))

    def start_victim(
        self, unless: Callable[[], bool] = lambda: False, on_listening: Callable[[], None] = lambda: None
    ) -> None:
        """Starts the target node, and waits until it accepts connections and the cluster acknowledges updates.

        The wait ends early if the node exits, or if the callback `unless` returns True.
        """
        victim = self.victim
        self.start_nodes([victim])
        self.wait_until(lambda: unless() or victim.is_serving or victim.is_down, STEP_TIMEOUT_SECONDS)
        on_listening()
        self.await_updates(unless=lambda: unless() or victim.is_down)

    def restart_victim(self) -> None:
        self.kill_nodes([self.victim])
        self.start_victim()

    def swap_majority(self) -> None:
        """Brings up a majority that has to rely on the crashed node's data, to expose any updates that it has lost.

        For example, n1 and n2 commit updates while n3 is down, and n1 crashes. This method then kills n2, and starts n1
        and n3. If n1 has lost those updates, no running node has them.
        """
        self.kill_nodes(self._others[-self._minority_size :])
        self.start_nodes([self.victim, *self._others[: self._minority_size]])

    def promote_victim(self) -> None:
        """Forces the election of the node that was crashed earlier, so that clients can see any damage to its data.

        In many stores, clients see only the leader's data. For example, to make n1 take over from n2:

        1. n3 is killed, and misses a few updates.
        2. n2 is paused, and n3 restarts.
        3. Only n1 can win the election, because n3's log is behind.
        """
        if not self._minority_size or not self._lifecycle.resolved["leader"] or not self.is_worth_continuing():
            return
        leader = self._find_leader()
        if leader in {None, self.victim.name}:
            return
        others = sorted(self._others, key=lambda node: node.name == leader)
        lagging = others[: self._minority_size]
        self.kill_nodes(lagging)
        self.await_updates()
        steps = self._lifecycle.steps
        since_ns = steps.now_ns()
        paused = [node for node in others[-self._minority_size :] if node.pause()]
        pause = steps.begin(Effect.PAUSE, [node.name for node in paused], since_ns=since_ns)
        try:
            self.start_nodes(lagging)
            self.wait_until(lambda: self._find_leader() is not None or self.victim.is_down, STEP_TIMEOUT_SECONDS)
        finally:
            for node in paused:
                node.resume()
            steps.end(pause)
        self.await_updates(UPDATES_AS_LEADER)

    def is_worth_continuing(self) -> bool:
        """Returns whether the remaining steps of the crash fault can still test anything.

        They cannot if the target node has exited by itself, the cluster has stopped acknowledging updates, or the
        clients have finished.
        """
        has_exited = self.victim.is_down and self.victim.name not in self._awaiting_start
        return not has_exited and not self._has_cluster_stalled and self._ctx.is_under_load()

    def start_all_killed_nodes(self) -> None:
        self.start_nodes(list(self._ever_killed.values()))

    def kill_nodes(
        self, nodes: Sequence[ClusterNode], effect: Effect = Effect.KILL, text: str = "", crash_point: str | None = None
    ) -> None:
        killed = kill_and_record_nodes(self._lifecycle, nodes, effect, text, crash_point)
        for node in killed:
            self._ever_killed[node.name] = node
            self._awaiting_start.add(node.name)
        await_exit_of_killed_nodes(self._ctx, killed)

    def start_nodes(self, nodes: Sequence[ClusterNode]) -> None:
        """Starts the given nodes. Skips any node that this fault has not killed, or has already restarted."""
        down_nodes = [node for node in nodes if node.name in self._awaiting_start]
        self._awaiting_start -= {node.name for node in down_nodes}
        start_killed_nodes(self._lifecycle, down_nodes)

    def await_updates(self, count: int = FEW_UPDATES, unless: Callable[[], bool] = lambda: False) -> bool:
        """Waits until the cluster has acknowledged `count` more updates. Returns False if the wait times out."""
        has_served = self._await_acknowledgements(count, STEP_TIMEOUT_SECONDS * self._lifecycle.time_scale, unless)
        self._has_cluster_stalled |= not has_served
        return has_served

    def await_many_updates(self, unless: Callable[[], bool] = lambda: False) -> None:
        """Waits for enough updates to trigger a snapshot, provided that the store is set to take snapshots often."""
        self._await_acknowledgements(MANY_UPDATES, MANY_UPDATES_TIMEOUT_SECONDS, unless)

    def _await_acknowledgements(self, count: int, timeout_seconds: float, unless: Callable[[], bool]) -> bool:
        ctx = self._ctx
        required_total = ctx.acknowledged_updates() + count
        return self.wait_until(
            lambda: ctx.acknowledged_updates() >= required_total or not ctx.is_under_load() or unless(),
            timeout_seconds,
            scaled=False,
        )

    def wait_until(self, condition: Callable[[], bool], timeout_seconds: float, *, scaled: bool = True) -> bool:
        """Polls until the condition holds, and returns False if the timeout expires first.

        With `scaled`, the timeout is multiplied by `time_scale`, which is above 1 for a store that reacts slowly. Use
        this for waits that depend on the store's timers.
        """
        if scaled:
            timeout_seconds *= self._lifecycle.time_scale
        deadline = time.monotonic() + timeout_seconds
        while not condition():
            if time.monotonic() >= deadline:
                return False
            self._lifecycle.raise_if_abandoned()
            time.sleep(POLL_INTERVAL_SECONDS)
        return True

    def sleep(self, seconds: float, *, scaled: bool = True) -> None:
        """Sleeps in short intervals, so that the fault can stop promptly if the cluster shuts down."""
        self.wait_until(lambda: False, seconds, scaled=scaled)

    def run_in_thread_until(self, function: Callable[[], object], condition: Callable[[], bool]) -> None:
        """Calls a function in another thread, and waits until it returns or the condition holds."""
        thread = threading.Thread(target=function, name=f"call-{self._lifecycle.fault.id}", daemon=True)
        thread.start()
        self.wait_until(lambda: condition() or not thread.is_alive(), STEP_TIMEOUT_SECONDS)

    def _is_node_stable(self, node: ClusterNode) -> bool:
        seconds_since_exit = time.monotonic() - node.unexpected_exit_at
        return node.is_serving and seconds_since_exit >= MIN_STABLE_SECONDS * self._lifecycle.time_scale

    def _find_leader(self) -> str | None:
        leader = self._ctx.admin.find_leader()
        return leader[0] if leader else None
