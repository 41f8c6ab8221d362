"""Stops nodes with SIGTERM, as a service manager or a deployment does, and later restarts them on the same disk.

This tests the store's shutdown code, which may drain requests, flush buffers or hand over the leadership. A SIGKILL
never runs that code.

All target nodes get SIGTERM at the same time. A node that has not exited after a grace period gets SIGKILL, which is
recorded. The parameter `grace_ns` overrides the default grace period. A Compose service gets its own stop signal.

A simulated node has no shutdown code, so it exits at once.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.descriptions import choose_is_or_are_by_count, format_nodes
from splitbrain.harness.faults.fault_lifecycle import Evidence, FaultLifecycle, TargetsDownError
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SchedulePolicy,
    SimulatedImplementation,
    format_fault_type_and_targets,
)
from splitbrain.harness.faults.process.kill import (
    KILL_VARIANTS,
    UNMANAGED_PROCESSES,
    heal_simulated_kill,
    inject_simulated_kill,
    start_killed_nodes,
    wait_for_killed_nodes_to_restart,
)
from splitbrain.harness.faults.step import Effect, format_clause
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.nodes.crash_kinds import CRASH_SIGNALS, find_exit_signal
from splitbrain.harness.util.text import join_with_and
from splitbrain.harness.util.units import MILLISECOND, SECOND

DOWN_PHRASE = "was shut down"
GRACE_SECONDS = 5.0
EXIT_POLL_INTERVAL_NS = 20 * MILLISECOND


def _stop_and_restart_nodes(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> None:
    """Stops the target nodes, and restarts them once they have exited and the fault is healed."""
    nodes = [ctx.nodes[name] for name in targets.nodes]
    pids: dict[str, int] = {}

    def list_stopped_nodes() -> list[ClusterNode]:
        return [node for node in nodes if node.name in pids]

    with lifecycle.heal_on_exit(lambda: start_killed_nodes(lifecycle, list_stopped_nodes())):
        _signal_once_serving(lifecycle, nodes, pids)
        # The run's evaluation must decide which elections this fault has caused. Only elections after the last SIGTERM
        # count, so record how long ago that signal was sent.
        #
        # The fault's start time would not do. Another fault may have frozen the node, which delays the signal and can
        # itself cause an election.
        signal_seconds = lifecycle.now_seconds() - max(node.shutdown_requested_at for node in list_stopped_nodes())
        mechanism = _name_stop_signals(list_stopped_nodes())
        lifecycle.report_phase(
            FaultPhase.INSTALLED, mechanism=mechanism, pids=dict(pids), signal_seconds=round(signal_seconds, 4)
        )
        _await_shutdown(lifecycle, ctx, list_stopped_nodes(), pids)
        lifecycle.wait_for_heal_request()
    wait_for_killed_nodes_to_restart(lifecycle, list_stopped_nodes(), pids)


def _name_stop_signals(nodes: Sequence[ClusterNode]) -> str:
    return join_with_and(sorted({node.stop_signal_name for node in nodes}))


def _signal_once_serving(lifecycle: FaultLifecycle, nodes: Sequence[ClusterNode], pids: dict[str, int]) -> None:
    """Sends SIGTERM to the nodes that are serving, and records their process ids in `pids`.

    Nodes that are still starting are skipped, since they may have no signal handler yet. If no node is serving, this
    waits for one, and raises `TargetsDownError` after a timeout.
    """

    def signal_serving_nodes() -> bool:
        since_ns = lifecycle.steps.now_ns()
        for node in nodes:
            if node.name not in pids and (pid := node.request_shutdown()):
                pids[node.name] = pid
        text = format_clause(list(pids), DOWN_PHRASE)
        lifecycle.steps.begin(Effect.KILL, list(pids), text, since_ns=since_ns, is_graceful=True)
        return bool(pids)

    if not lifecycle.poll_until(signal_serving_nodes):
        lifecycle.report_phase(FaultPhase.NO_EFFECT, were_down=sorted(node.name for node in nodes))
        raise TargetsDownError
    lifecycle.resolved["nodes"] = [node.name for node in nodes if node.name in pids]


def _await_shutdown(
    lifecycle: FaultLifecycle, ctx: FaultContext, nodes: Sequence[ClusterNode], pids: Mapping[str, int]
) -> None:
    """Waits until the nodes have exited, kills those that take too long, and reports whether the fault took effect."""
    default_grace_ns = GRACE_SECONDS * lifecycle.time_scale * SECOND
    grace_seconds = lifecycle.fault.parameters.get("grace_ns", default_grace_ns) / SECOND
    excused = {node.name for node in nodes if node.may_exit}
    shutdown_seconds = _measure_shutdown_seconds(lifecycle, nodes, pids, grace_seconds)
    overdue = [node.name for node in nodes if node.name not in shutdown_seconds]
    lifecycle.steps.begin(Effect.KILL, overdue, format_clause(overdue, "was killed after the grace period"))
    for name in overdue:
        ctx.nodes[name].kill_unless_replaced(pids[name])
    # Skip nodes that another fault, such as a disk error, has already restarted. Their exit status is lost.
    statuses = {node.name: node.await_exit() for node in nodes if node.pid == pids[node.name]}
    evidence: Evidence = {"exit_status": statuses, "shutdown_seconds": shutdown_seconds}
    if overdue:
        signals = _name_stop_signals([ctx.nodes[name] for name in overdue])
        evidence["sigkill"] = f"{join_with_and(overdue)} had not exited {grace_seconds:g} s after {signals}"
    if survivors := ctx.find_kill_survivors(nodes):
        evidence["reason"] = f"{join_with_and(survivors)} still accepted connections: {UNMANAGED_PROCESSES}"
    has_worked = not survivors and None not in statuses.values()
    lifecycle.report_phase(FaultPhase.TOOK_EFFECT if has_worked else FaultPhase.NO_EFFECT, **evidence)
    for name, status in statuses.items():
        node = ctx.nodes[name]
        # Report a crash only if the node died of one of `CRASH_SIGNALS`. Any other exit status is fine, because correct
        # programs exit with all kinds of statuses after SIGTERM.
        if find_exit_signal(status) in CRASH_SIGNALS and name not in excused and not node.may_exit:
            ctx.on_unexpected_exit(node)


def _measure_shutdown_seconds(
    lifecycle: FaultLifecycle, nodes: Sequence[ClusterNode], pids: Mapping[str, int], grace_seconds: float
) -> dict[str, float]:
    """Returns how long each node took to exit. Nodes that still run after the grace period are left out."""
    start_seconds = lifecycle.now_seconds()
    shutdown_seconds: dict[str, float] = {}
    while True:
        elapsed_seconds = lifecycle.now_seconds() - start_seconds
        for node in nodes:
            if node.runtime.exit_status() is not None or node.pid != pids[node.name]:
                shutdown_seconds.setdefault(node.name, round(elapsed_seconds, 2))
        if len(shutdown_seconds) == len(nodes) or elapsed_seconds >= grace_seconds:
            return shutdown_seconds
        lifecycle.sleep_ns(EXIT_POLL_INTERVAL_NS)
        lifecycle.raise_if_abandoned()


STOP = FaultType(
    name="stop",
    description="an orderly shutdown by SIGTERM, then a restart from disk",
    conditions=("restart",),
    kills_nodes=True,
    down_phrase=DOWN_PHRASE,
    real=RealImplementation(_stop_and_restart_nodes, can_target=lambda node: node.is_serving),
    simulated=SimulatedImplementation(inject_simulated_kill, heal_simulated_kill),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(0.8, 1.5), gap_seconds=(1.2, 2.4), first_delay_seconds=5.0, max_first_delay_share=0.4
        ),
        variants=KILL_VARIANTS,
    ),
    sequential=True,
    format_label=format_fault_type_and_targets,
    describe_start=lambda _fault, nodes, _resolved: (
        f"{format_nodes(nodes)} {choose_is_or_are_by_count(nodes)} shut down"
    ),
)
