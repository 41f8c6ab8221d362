"""Runs a move on processes or containers."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from functools import partial

from splitbrain.harness.cluster import NANOSECONDS, Edge
from splitbrain.harness.faults.clock_skew import each_clock
from splitbrain.harness.faults.compound.cluster_controls import Injection
from splitbrain.harness.faults.compound.definition import MIN_NODES, CompoundFault
from splitbrain.harness.faults.compound.script import GaveUpError, Script
from splitbrain.harness.faults.context import FaultContext
from splitbrain.harness.faults.kill import await_killed, kill_nodes
from splitbrain.harness.faults.lifecycle import FaultLifecycle, await_serving
from splitbrain.harness.faults.packet_impairment import harm
from splitbrain.harness.faults.power_cut import mark_durable
from splitbrain.harness.net.interface import AddressPair, Impairment
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.process.faketime import CLOCK_MONOTONIC, CLOCK_REALTIME, ProcessClocks
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.threads import map_in_threads

DISK_FAMILIES = frozenset({"power", "stall", "disk"})
PROBE_SECONDS = 0.25
STOPPED_PPM = -1_000_000
MAX_MOVE_SECONDS = 15.0  # times the store's tempo


class RealControls:
    """See `Controls`. Methods raise `HostError` or `ClusterError` if the machine refuses a fault."""

    def __init__(self, life: FaultLifecycle, context: FaultContext) -> None:
        self.life, self.context = life, context
        self.has_leader = bool(life.resolved["leader"])
        self.time_scale = life.time_scale
        self.now_seconds = life.now_seconds
        self.failover_seconds = context.failover_seconds
        self.acknowledged_updates = context.acknowledged_updates
        self.is_under_load = context.is_under_load
        self.await_progress = context.waiters.wait_for
        self.leader_term = context.admin.fetch_leader_term
        self.has_killed = False
        self._expecting_cut: set[str] = set()

    def is_serving(self, node: str) -> bool:
        return self.context.nodes[node].is_serving

    def cut(self, edges: Sequence[Edge]) -> Injection:
        cuts, pairs = self.context.partitions, self._pairs(edges)
        cuts.install_partition(pairs)
        return Injection("partition", partial(cuts.heal_partition, pairs), partial(self._are_blocked, pairs))

    def hold(self, edges: Sequence[Edge], window_seconds: float | None) -> Injection:
        pairs = self._pairs(edges)
        damage = {"held": 1.0} if window_seconds is None else {"held": 1.0, "window": window_seconds}
        try:
            undo = self._impair(pairs, damage)
        except HostError:
            return self.cut(edges)  # relays do not handle packets, but they deliver what a cut has held back
        return Injection(
            "held messages", undo, lambda: self._are_blocked(self.context.partitions.filter_unpartitioned(pairs))
        )

    def hold_connection(self, edge: Edge) -> Injection:
        undo = self._impair(self._pairs([edge]), {"held_connection": 1.0})
        return Injection("held connection", undo, lambda: None)  # a probe is not part of the connection

    def delay(self, edges: Sequence[Edge], seconds: float) -> Injection:
        cuts, pairs = self.context.partitions, self._pairs(edges)

        def verify() -> bool | None:
            probed = [pair for pair in cuts.filter_unpartitioned(pairs) if pair in cuts.probeable_pairs][:1]
            times_ms = cuts.network.probe_latencies_ms(probed, seconds + PROBE_SECONDS) if probed else {}
            return min(times_ms.values()) >= seconds * 1000 if times_ms else None

        return Injection("delay", self._impair(pairs, {"delay": seconds, "jitter": 0.0}), verify)

    def pause(self, node: str) -> Injection:
        target = self.context.nodes[node]
        was_serving = target.pause()
        self.life.report_step("paused", [target] if was_serving else [])

        def resume() -> None:
            target.resume()
            self.life.report_step("resumed", [target] if was_serving else [])

        return Injection("pause", resume, lambda: target.runtime.is_stopped() if was_serving else None)

    def kill(self, nodes: Sequence[str]) -> Injection:
        killed = self._kill(nodes)
        return Injection("kill", partial(self._start, ClusterNode.start, killed), partial(self._are_gone, killed))

    def expect_power_cut(self, nodes: Sequence[str]) -> None:
        self._expecting_cut.update(nodes)
        map_in_threads(self.context.disks.prepare_power_cut, nodes)

    def cancel_power_cuts(self) -> None:
        """Undoes `expect_power_cut`, which slows down every sync of a node until its power is cut."""
        for node in sorted(self._expecting_cut):
            self.context.disks.cancel_power_cut(node)

    def cut_power(self, nodes: Sequence[str]) -> Injection:
        killed = self._kill(nodes)

        def drop_unsynced_data_and_start(node: ClusterNode) -> None:
            try:
                node.call_while_down(partial(self.context.disks.cut_power, node.name, 0))
            finally:
                node.start()

        undo = partial(self._start, drop_unsynced_data_and_start, killed)
        return Injection("power cut", undo, partial(self._are_gone, killed))

    def stop_clock(self, node: str) -> Injection:
        return self._change_clock(node, CLOCK_MONOTONIC, rate_ppm=STOPPED_PPM)

    def set_wall_clock_back(self, node: str, seconds: float) -> Injection:
        return self._change_clock(node, CLOCK_REALTIME, jump_ns=-round(seconds * NANOSECONDS))

    def _pairs(self, edges: Sequence[Edge]) -> list[AddressPair]:
        addresses = self.context.partitions.node_addresses
        return [(addresses[source], addresses[target]) for source, target in edges]

    def _impair(self, pairs: Sequence[AddressPair], damage: Impairment) -> Callable[[], None]:
        network = self.context.partitions.network
        harm(network, pairs, damage)
        return partial(network.remove_impairment, pairs, damage)

    def _are_blocked(self, pairs: Sequence[AddressPair]) -> bool | None:
        cuts = self.context.partitions
        passing = cuts.network.probe_reachability([pair for pair in pairs if pair in cuts.probeable_pairs])
        return not any(passing.values()) if passing else None

    def _kill(self, names: Sequence[str]) -> list[ClusterNode]:
        """Kills the nodes, and returns those that the move has to start again."""
        killed = kill_nodes(self.life, [self.context.nodes[name] for name in names])
        self.has_killed |= bool(killed)
        await_killed(self.context, killed)
        return killed

    def _start(self, start: Callable[[ClusterNode], None], nodes: Sequence[ClusterNode]) -> None:
        map_in_threads(start, nodes)
        self.life.report_step("started", nodes)

    def _are_gone(self, killed: Sequence[ClusterNode]) -> bool | None:
        if not killed:
            return None
        return all(node.runtime.exit_status() is not None for node in killed) and not self.context.find_kill_survivors(
            killed
        )

    def _change_clock(self, name: str, clock: int, rate_ppm: int = 0, jump_ns: int = 0) -> Injection:
        node = self.context.nodes[name]
        each_clock(node, lambda clocks: clocks.skew_clock(clock, rate_ppm, jump_ns))

        def verify() -> bool | None:
            offsets_ns = each_clock(node, lambda clocks: clocks.offset_ns(clock))
            return min(offsets_ns.values()) < 0 if offsets_ns else None

        return Injection("clock", partial(each_clock, node, ProcessClocks.reset_clocks), verify)


def real_controls(script: Script) -> RealControls:
    """Gives a move access to what only real nodes have, such as their syncs. Such a move needs a `simulated_play`."""
    assert isinstance(script.controls, RealControls)
    return script.controls


def track_syncs_if_possible(context: FaultContext) -> None:
    """Prepares for power cuts. Where syncs cannot be tracked, the moves that do not need them still work."""
    if context.optional_disks is not None:
        with suppress(HostError):
            mark_durable(context)


def run_move(move: CompoundFault, life: FaultLifecycle, context: FaultContext) -> None:
    """Plays a move and waits for the recovery. The fault ends when that is done, not at its planned time."""
    controls = RealControls(life, context)
    if reason := _why_impossible(move, controls):
        life.report_phase("not-reached", reason=reason)
        return
    script = Script(life.fault, controls, context.nodes)
    life.report_phase("installed", mechanism=move.summary)

    def undo() -> None:
        try:
            script.end_all()
        finally:
            controls.cancel_power_cuts()

    with life.heal_on_exit(undo):
        ran_to_end = _drive(move, script, life)
    if not script.verified and not controls.has_killed:
        life.report_phase(
            "not-reached", reason="the cluster did not get into the state that the move needs", steps=script.steps
        )
        return
    # A move that has killed nodes has acted, even if the state that it aims at never came.
    phase = "bitten" if all(script.verified.values()) else "not-bitten"
    life.report_phase(phase, effective=script.verified, completed=ran_to_end and bool(script.verified))
    await_serving(life, list(context.nodes.values()), steps=script.steps)


def _why_impossible(move: CompoundFault, controls: RealControls) -> str | None:
    """Chaos never draws such a move, but `--faults compound` and a schedule from another machine may have one."""
    context = controls.context
    if not move.is_possible((), node_count=len(context.nodes), has_leader=controls.has_leader):
        return "the move needs a leader" if len(context.nodes) >= MIN_NODES else f"the move needs {MIN_NODES} nodes"
    if context.optional_partitions is None:
        return context.no_network_reason
    node = next(iter(context.nodes.values()))
    try:
        if move.fault_types & DISK_FAMILIES:
            if context.optional_disks is None:
                return context.no_disks_reason
            context.disks.sync_counts(node.name)
        if "clock" in move.fault_types:
            each_clock(node, lambda clocks: clocks.offset_ns(CLOCK_MONOTONIC))
    except HostError as error:
        return str(error)
    return None


def _drive(move: CompoundFault, script: Script, life: FaultLifecycle) -> bool:
    """Runs the move in real time, unless it takes too long or the load is over. Returns whether it ran to its end."""
    with closing(move.run(script)) as coroutine, suppress(GaveUpError):
        while script.elapsed_seconds < MAX_MOVE_SECONDS * life.time_scale:
            try:
                seconds = coroutine.send(None)
            except StopIteration:
                return True
            life.sleep_ns(round(seconds * NANOSECONDS))
            if life.wait_for_heal_request(0) and not script.controls.is_under_load():
                break
    return False
