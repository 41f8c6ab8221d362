"""Runs the steps of a multi-step (compound) fault on processes or containers, in real time."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from functools import partial

from splitbrain.harness.cluster import Edge
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.admin.reconfiguration import LEAVING, MEMBERS_UNCHANGED, would_wipe_second_node
from splitbrain.harness.faults.compound.background_operator import BackgroundOperator
from splitbrain.harness.faults.compound.compound_fault_definition import MIN_NODES, CompoundFault
from splitbrain.harness.faults.compound.fault_injection_interface import Injection
from splitbrain.harness.faults.compound.records import FAILOVERS_EVIDENCE, SKIPPED_STEPS_EVIDENCE
from splitbrain.harness.faults.compound.scenario_scripting_api import Script, ScriptAbortedError
from splitbrain.harness.faults.context import FaultContext
from splitbrain.harness.faults.fault_lifecycle import Evidence, FaultLifecycle, wait_until_nodes_serve_again
from splitbrain.harness.faults.network.packets import (
    add_impairment_or_roll_back,
    require_network_supporting_packet_faults,
)
from splitbrain.harness.faults.network.partition import select_initially_reachable_pairs
from splitbrain.harness.faults.network.request import explain_why_request_faults_are_unsupported, release_held_data
from splitbrain.harness.faults.process.clock import FROZEN_RATE_PPM, call_on_each_process_clock
from splitbrain.harness.faults.process.kill import await_exit_of_killed_nodes, kill_and_record_nodes
from splitbrain.harness.faults.step import Effect
from splitbrain.harness.faults.storage.data_loss_limit import ONLY_ONE_DAMAGED_NODE
from splitbrain.harness.faults.storage.power import mark_all_data_durable
from splitbrain.harness.faults.storage.records import PowerCutParameters
from splitbrain.harness.net.network_fault_interface import AddressPair, Impairment
from splitbrain.harness.net.request_faults import LATE_DATA, RequestFaultSettings
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.process.faketime import CLOCK_MONOTONIC, CLOCK_REALTIME, ProcessClocks
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.threads import map_in_threads
from splitbrain.harness.util.units import SECOND

DISK_FAULT_TYPES = frozenset({"power", "stall", "disk"})
# To confirm a delay, a test packet is sent over the link. Its timeout is the delay plus this margin.
PROBE_MARGIN_SECONDS = 0.25
# The time limit for all steps of one multi-step fault. For a store that reacts slowly, the limit is multiplied by
# `time_scale`.
MAX_SCRIPT_SECONDS = 15.0
UPDATE_POLL_SECONDS = 0.02


class RealControls:
    """Lets multi-step faults observe real nodes and inject faults into them.

    Methods raise `HostError` or `ClusterError` if they cannot inject a fault.
    """

    def __init__(self, lifecycle: FaultLifecycle, ctx: FaultContext) -> None:
        self.lifecycle, self.ctx = lifecycle, ctx
        self.steps = lifecycle.steps
        self.has_leader = bool(lifecycle.resolved["leader"])
        self.time_scale = lifecycle.time_scale
        self.now_seconds = lifecycle.now_seconds
        self.failover_seconds = ctx.failover_seconds
        self.acknowledged_updates = ctx.acknowledged_updates
        self.is_under_load = ctx.is_under_load
        self.await_progress = ctx.waiters.wait_for
        self.leader_term = ctx.admin.fetch_leader_term
        self.operator = BackgroundOperator(lifecycle, ctx)
        self.request_transfer = self.operator.request_transfer
        self.remove_member = self.operator.remove_member
        self.can_remove_leader = ctx.admin.can_remove_leader
        self.request_voters = self.operator.request_voters
        self.has_voters = self.operator.has_voters
        self.has_killed_nodes = False
        self._prepared_for_power_cut: set[str] = set()

    @property
    def can_change_members(self) -> bool:
        admin = self.ctx.admin
        has_methods = admin.can("cluster_members", "change_members") and (
            admin.can("join") or not admin.removal_is_final
        )
        return has_methods and not would_wipe_second_node(self.ctx, ())

    def is_serving(self, node: str) -> bool:
        return self.ctx.nodes[node].is_serving

    def block_links(self, edges: Sequence[Edge]) -> Injection:
        partitions, pairs = self.ctx.partitions, self._edges_to_node_addresses(edges)
        partitions.install_partition(pairs)
        return Injection(
            "partition", partial(partitions.heal_partition, pairs), partial(self._verify_links_blocked, pairs)
        )

    def hold_messages(self, edges: Sequence[Edge], window_seconds: float | None) -> Injection:
        pairs = self._edges_to_node_addresses(edges)
        impairment = {"held": 1.0}
        if window_seconds is not None:
            impairment["window"] = window_seconds
        try:
            undo = self._impair_links(pairs, impairment)
        except HostError:
            # Single packets cannot be held back if this run routes the nodes' traffic through a TCP proxy. Block the
            # links instead, which has the same effect: the proxy buffers the data of a blocked link, and delivers it
            # once the link is unblocked.
            return self.block_links(edges)
        partitions = self.ctx.partitions
        partitions.meter.begin_cut(pairs)
        held = Injection(
            "held messages", undo, lambda: self._verify_links_blocked(partitions.filter_unpartitioned(pairs))
        )
        return held.after_undo(partial(partitions.meter.end_held_cut, pairs))

    def hold_connection(self, edge: Edge) -> Injection:
        undo = self._impair_links(self._edges_to_node_addresses([edge]), {"held_connection": 1.0})
        # Other network faults are verified by sending a probe over the link, but this one cannot be. It stalls only one
        # of the store's TCP connections, so a probe would get through.
        return Injection("held connection", undo, lambda: None)

    def reset_and_hold_data(self, edge: Edge) -> Injection:
        """Soon resets the source's end of its busy connections to the target. The undo delivers what was in flight."""
        network, fault_id = require_network_supporting_packet_faults(self.ctx), self.lifecycle.fault.id
        settings = RequestFaultSettings(LATE_DATA, share=1.0, hold_seconds=MAX_SCRIPT_SECONDS * self.time_scale)
        network.start_request_fault(self._edges_to_node_addresses([edge]), fault_id, settings)
        undo = partial(release_held_data, self.lifecycle, network)
        return Injection("late data", undo, lambda: bool(network.count_faulty_requests(fault_id)["hit"]) or None)

    def delay_messages(self, edges: Sequence[Edge], seconds: float) -> Injection:
        partitions, pairs = self.ctx.partitions, self._edges_to_node_addresses(edges)

        def verify_delay() -> bool | None:
            probed_pairs = select_initially_reachable_pairs(partitions, partitions.filter_unpartitioned(pairs))[:1]
            if not probed_pairs:
                return None
            latencies_ms = partitions.network.probe_latencies_ms(probed_pairs, seconds + PROBE_MARGIN_SECONDS)
            if not latencies_ms:
                return None
            return min(latencies_ms.values()) >= seconds * 1000

        return Injection("delay", self._impair_links(pairs, {"delay": seconds, "jitter": 0.0}), verify_delay)

    def pause_node(self, node: str) -> Injection:
        target, since_ns = self.ctx.nodes[node], self.steps.now_ns()
        paused = [node] if target.pause() else []
        step = self.steps.begin(Effect.PAUSE, paused, since_ns=since_ns)

        def resume_node() -> None:
            target.resume()
            self.steps.end(step)

        return Injection("pause", resume_node, lambda: target.runtime.is_stopped() if paused else None)

    def kill_nodes(self, nodes: Sequence[str]) -> Injection:
        killed = self._kill_and_await_exit(nodes, Effect.KILL)
        undo = partial(self._restart_nodes, ClusterNode.start, killed)
        return Injection("kill", undo, partial(self._verify_nodes_dead, killed))

    def prepare_power_cut(self, nodes: Sequence[str]) -> None:
        self._prepared_for_power_cut.update(nodes)
        map_in_threads(self.ctx.disks.prepare_power_cut, nodes)

    def cancel_power_cuts(self) -> None:
        """Stops the tracking that `prepare_power_cut` started, because copying files at every fsync is slow."""
        for node in sorted(self._prepared_for_power_cut):
            self.ctx.disks.cancel_power_cut(node)

    def cut_power(self, nodes: Sequence[str]) -> Injection:
        killed = self._kill_and_await_exit(nodes, Effect.POWER_CUT)
        torn_bytes = PowerCutParameters.from_fault(self.lifecycle.fault).torn_bytes

        def drop_unsynced_data_and_start(node: ClusterNode) -> None:
            try:
                if losses := node.call_while_down(
                    partial(self.ctx.disks.cut_power, node.name, 0, torn_bytes=torn_bytes)
                ):
                    self.lifecycle.report_phase(FaultPhase.STEP, lost={node.name: losses})
            finally:
                node.start()

        undo = partial(self._restart_nodes, drop_unsynced_data_and_start, killed)
        return Injection("power cut", undo, partial(self._verify_nodes_dead, killed))

    def stop_clock(self, node: str) -> Injection:
        return self._make_clock_lag(node, CLOCK_MONOTONIC, rate_ppm=FROZEN_RATE_PPM)

    def set_wall_clock_back(self, node: str, seconds: float) -> Injection:
        return self._make_clock_lag(node, CLOCK_REALTIME, jump_ns=-round(seconds * SECOND))

    def _edges_to_node_addresses(self, edges: Sequence[Edge]) -> list[AddressPair]:
        """Converts links between named nodes to (source, target) pairs of node addresses."""
        addresses = self.ctx.partitions.node_addresses
        return [(addresses[source], addresses[target]) for source, target in edges]

    def _impair_links(self, pairs: Sequence[AddressPair], impairment: Impairment) -> Callable[[], None]:
        """Applies a packet fault, such as a delay, to the links. Returns a function that removes the fault."""
        network = self.ctx.partitions.network
        add_impairment_or_roll_back(network, pairs, impairment)
        return partial(network.remove_impairment, pairs, impairment)

    def _verify_links_blocked(self, pairs: Sequence[AddressPair]) -> bool | None:
        partitions = self.ctx.partitions
        reachable = partitions.network.probe_reachability(select_initially_reachable_pairs(partitions, pairs))
        if not reachable:
            return None
        return not any(reachable.values())

    def _kill_and_await_exit(self, names: Sequence[str], effect: Effect) -> list[ClusterNode]:
        """Kills the nodes and waits until they have exited. Returns the nodes that this fault must restart later."""
        killed = kill_and_record_nodes(self.lifecycle, [self.ctx.nodes[name] for name in names], effect)
        self.has_killed_nodes |= bool(killed)
        await_exit_of_killed_nodes(self.ctx, killed)
        return killed

    def _restart_nodes(self, start_node: Callable[[ClusterNode], None], nodes: Sequence[ClusterNode]) -> None:
        map_in_threads(start_node, nodes)
        self.steps.end_downtime([node.name for node in nodes])

    def _verify_nodes_dead(self, killed: Sequence[ClusterNode]) -> bool | None:
        if not killed:
            return None
        have_exited = all(node.runtime.exit_status() is not None for node in killed)
        return have_exited and not self.ctx.find_kill_survivors(killed)

    def _make_clock_lag(self, name: str, clock_id: int, rate_ppm: int = 0, jump_ns: int = 0) -> Injection:
        node = self.ctx.nodes[name]
        call_on_each_process_clock(node, lambda clocks: clocks.skew_clock(clock_id, rate_ppm, jump_ns))

        def verify_clock_is_behind() -> bool | None:
            offsets_ns = call_on_each_process_clock(node, lambda clocks: clocks.offset_ns(clock_id))
            if not offsets_ns:
                return None
            return min(offsets_ns.values()) < 0

        undo = partial(call_on_each_process_clock, node, ProcessClocks.reset_clocks)
        return Injection("clock", undo, verify_clock_is_behind)


def get_real_node_controller(script: Script) -> RealControls:
    """Returns the object that controls the real nodes, for faults that need features such as blocking an fsync.

    Calling this function in the simulator is an error. So a `CompoundFault` that calls it must provide a separate
    version for the simulator, in `simulated_run`.
    """
    assert isinstance(script.controls, RealControls)
    return script.controls


async def wait_for_new_update(script: Script, timeout_seconds: float) -> bool:
    """Only an update that is sent from now on, and that changes data, counts."""
    ctx, since = get_real_node_controller(script).ctx, script.controls.now_seconds()
    return await script.wait_until(lambda: ctx.newest_update_sent_at() > since, timeout_seconds, UPDATE_POLL_SECONDS)


def try_start_tracking_fsyncs(ctx: FaultContext) -> None:
    """Starts to track which data the nodes have synced, in preparation for power cuts. Does nothing if unsupported."""
    if ctx.optional_disks is not None:
        with suppress(HostError):
            mark_all_data_durable(ctx)


def run_real_compound_fault(compound: CompoundFault, lifecycle: FaultLifecycle, ctx: FaultContext) -> None:
    """Runs the steps of a multi-step fault, and waits until the cluster has recovered.

    The steps continue past the fault's planned end, as long as the clients are still sending updates and
    `MAX_SCRIPT_SECONDS` has not run out.
    """
    controls = RealControls(lifecycle, ctx)
    if reason := _compound_unsupported_reason(compound, controls):
        lifecycle.report_phase(FaultPhase.NOT_REACHED, reason=reason)
        return
    script = Script(
        lifecycle.fault, controls, ctx.nodes, lambda line: lifecycle.report_phase(FaultPhase.STEP, line=line)
    )
    lifecycle.report_phase(FaultPhase.INSTALLED, mechanism=compound.summary)

    def undo_remaining_faults() -> None:
        try:
            with closing(controls.operator):
                script.undo_all()
        finally:
            controls.cancel_power_cuts()

    earlier_failover_count = len(ctx.failover_seconds)
    with lifecycle.heal_on_exit(undo_remaining_faults):
        ran_to_end = _run_script_in_real_time(compound, script, lifecycle)
    has_changed_members = LEAVING in lifecycle.resolved
    if not script.verified and not controls.has_killed_nodes and not has_changed_members:
        reason = "the cluster did not reach the state that the compound fault needs"
        lifecycle.report_phase(FaultPhase.NOT_REACHED, reason=reason, steps=script.lines)
        return
    # At least one step of this multi-step fault was injected. Report whether the injected steps took effect, even if
    # the later steps never ran.
    phase = FaultPhase.TOOK_EFFECT if all(script.verified.values()) else FaultPhase.NO_EFFECT
    outcome: Evidence = {"effective": script.verified, "completed": ran_to_end and bool(script.verified)}
    if failovers := ctx.failover_seconds[earlier_failover_count:]:
        outcome[FAILOVERS_EVIDENCE] = [round(seconds, 3) for seconds in failovers]
    if script.skipped_steps:
        outcome[SKIPPED_STEPS_EVIDENCE] = script.skipped_steps
    lifecycle.report_phase(phase, **outcome)
    if has_changed_members:
        reconfiguration = controls.operator.reconfiguration

        def probe_recovery() -> Evidence | None:
            evidence = reconfiguration.restore()
            if evidence and ran_to_end and not reconfiguration.request_count:
                evidence[MEMBERS_UNCHANGED] = True
            return evidence if all(map(controls.is_serving, ctx.nodes)) else None

        lifecycle.await_recovery(probe_recovery, reconfiguration.describe_state, steps=script.lines)
    else:
        wait_until_nodes_serve_again(lifecycle, list(ctx.nodes.values()), steps=script.lines)


def _compound_unsupported_reason(compound: CompoundFault, controls: RealControls) -> str | None:
    """Returns why this cluster cannot run the compound fault, or None if it can.

    `--faults chaos` never chooses an unsupported fault, but `--faults compound` or a schedule from another machine may
    contain one.
    """
    ctx = controls.ctx
    if len(ctx.nodes) < MIN_NODES:
        return f"the compound fault needs {MIN_NODES} nodes"
    if compound.needs_leader and not controls.has_leader:
        return "the compound fault needs a leader"
    if ctx.optional_partitions is None:
        return ctx.no_network_reason
    if "members" in compound.fault_types and would_wipe_second_node(ctx, ()):
        return ONLY_ONE_DAMAGED_NODE
    node = next(iter(ctx.nodes.values()))
    try:
        if compound.fault_types & DISK_FAULT_TYPES:
            if ctx.optional_disks is None:
                return ctx.no_disks_reason or "this run does not intercept the nodes' syncs"
            ctx.disks.sync_counts(node.name)
            if compound.fault_types & DISK_FAULT_TYPES - {"stall"}:
                ctx.disks.check_readable(node.name)
        if "clock" in compound.fault_types:
            call_on_each_process_clock(node, lambda clocks: clocks.offset_ns(CLOCK_MONOTONIC))
        if "request" in compound.fault_types:
            return explain_why_request_faults_are_unsupported(ctx)
    except HostError as error:
        return str(error)
    return None


def _run_script_in_real_time(compound: CompoundFault, script: Script, lifecycle: FaultLifecycle) -> bool:
    """Runs the steps of a multi-step fault, and returns whether all of them ran.

    It stops early if the fault aborts, if it takes too long, or if the clients have finished.
    """
    with closing(compound.run(script)) as coroutine, suppress(ScriptAbortedError):
        while compound.makes_demands or script.elapsed_seconds < MAX_SCRIPT_SECONDS * lifecycle.time_scale:
            try:
                sleep_seconds = coroutine.send(None)
            except StopIteration:
                return True
            lifecycle.sleep_ns(round(sleep_seconds * SECOND))
            if lifecycle.wait_for_heal_request(0) and not script.controls.is_under_load():
                break
    return False
