"""Kills nodes with SIGKILL, and later restarts them on the same disk. Data that was written but not synced survives.

The target is `one` node, the `leader`, a `minority`, a `majority`, `all` nodes, or the `followers`. Killing the
followers leaves the leader without a majority.

If there are several targets, they die shortly after one another, as when a rack loses power. The leader dies last.

The simulator can also kill a node in the middle of its work, for example between writing an entry and sending it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from random import Random

from splitbrain.harness.cluster import Fault
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.descriptions import (
    choose_is_or_are_by_count,
    describe_crash_within_raft_step,
    format_nodes,
)
from splitbrain.harness.faults.fault_lifecycle import Evidence, FaultLifecycle, TargetsDownError
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
    SimulatedImplementation,
    copy_fault_without_parameters,
    format_fault_type_and_targets,
)
from splitbrain.harness.faults.step import PREDICATES, Effect, format_clause
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.simenv.fault_injection_primitives import (
    SimulatedFault,
    SimulatedFaultContext,
    kill_node,
    kill_starting_node,
    launch_node,
)
from splitbrain.harness.util.text import join_with_and
from splitbrain.harness.util.threads import map_in_threads
from splitbrain.harness.util.units import MILLISECOND, SECOND

KILL_VARIANTS = ("leader", "all", "followers", "one", "majority", "leader", "minority")
# When a fault kills several nodes, the delay between two kills is drawn from this (minimum, maximum) range.
STAGGER_SECONDS = (0.0, 0.04)
UNMANAGED_PROCESSES = "the store runs in processes that the adapter's command did not start"
SIGKILL_EXIT_STATUS = -9


def kill_and_restart_nodes(
    lifecycle: FaultLifecycle,
    ctx: FaultContext,
    targets: FaultTargets,
    mechanism: str = "SIGKILL",
    while_down: Callable[[Collection[str]], Evidence] = lambda _nodes: {},
    effect: Effect = Effect.KILL,
) -> None:
    """Kills the target nodes, and restarts them when the fault ends.

    To confirm the kill, this function checks the exit statuses and that the ports are closed. To confirm the recovery,
    it waits until the new processes accept connections.

    `while_down` is called with the names of the nodes that have exited. Its result is added to the fault's report.
    """
    nodes = [ctx.nodes[name] for name in targets.nodes]
    killed_pids: dict[str, int] = {}

    def restart_killed_nodes() -> None:
        start_killed_nodes(lifecycle, [node for node in nodes if node.name in killed_pids])

    with lifecycle.heal_on_exit(restart_killed_nodes):
        excused = _kill_once_running(lifecycle, nodes, killed_pids, effect)
        lifecycle.report_phase(FaultPhase.INSTALLED, mechanism=mechanism, pids=dict(killed_pids))
        statuses = {node.name: node.await_exit() for node in nodes if node.name in killed_pids}
        survivors = ctx.find_kill_survivors([node for node in nodes if statuses.get(node.name) is not None])
        evidence = while_down(
            [name for name, status in statuses.items() if status is not None and name not in survivors]
        )
        were_down = sorted(node.name for node in nodes if node.name not in killed_pids)
        # Find the nodes that crashed by themselves before the kill: their exit status is not SIGKILL. Leave out nodes
        # that another fault, such as a disk error, may have caused to exit.
        crashed = {name for name, status in statuses.items() if status not in {SIGKILL_EXIT_STATUS, None}} - excused
        if not were_down and not survivors and not crashed and None not in statuses.values():
            descriptions = {name: _describe_exit_status(status) for name, status in statuses.items()}
            lifecycle.report_phase(FaultPhase.TOOK_EFFECT, wait_status=descriptions, pids=dict(killed_pids), **evidence)
        else:
            evidence = {"exit_status": statuses, "were_down": were_down, **evidence}
            if survivors:
                evidence["reason"] = f"{join_with_and(survivors)} still accepted connections: {UNMANAGED_PROCESSES}"
            lifecycle.report_phase(FaultPhase.NO_EFFECT, **evidence)
            for node in nodes:
                if node.name in crashed:
                    ctx.on_unexpected_exit(node)
        lifecycle.wait_for_heal_request()
    wait_for_killed_nodes_to_restart(lifecycle, [node for node in nodes if node.name in killed_pids], killed_pids)


def _kill_once_running(
    lifecycle: FaultLifecycle, nodes: Sequence[ClusterNode], killed_pids: dict[str, int], effect: Effect
) -> set[str]:
    """Kills the nodes, and records their process ids in `killed_pids`.

    If a node is already down, this waits for it to restart and then kills it. Otherwise the caller would see the exit
    status of an earlier kill, and wrongly conclude that this kill worked. Raises `TargetsDownError` if no node could be
    killed.

    Another fault, such as a disk error, may make a node exit just before the kill. Returns the nodes on which such a
    fault was active, so that the caller does not report their exit as a bug.
    """
    excused: set[str] = set()
    stagger_ns = lifecycle.fault.parameters.get("stagger_ns", 0)

    def kill_running_nodes() -> bool:
        since_ns, killed = lifecycle.steps.now_ns(), []
        for node in nodes:
            # `may_exit` is True while another fault, such as a disk error, gives the node a valid reason to exit. That
            # fault can end at any moment, so read the flag both before and after the kill.
            was_allowed_to_exit = node.may_exit
            if node.name in killed_pids or not (pid := node.kill_if_running()):
                continue
            killed_pids[node.name] = pid
            killed.append(node.name)
            if was_allowed_to_exit or node.may_exit:
                excused.add(node.name)
            if len(killed_pids) < len(nodes):
                lifecycle.sleep_ns(stagger_ns)
        manner = " one after another" if stagger_ns and len(killed) > 1 else ""
        lifecycle.steps.begin(effect, killed, format_clause(killed, PREDICATES[effect] + manner), since_ns=since_ns)
        return len(killed_pids) == len(nodes)

    if not lifecycle.poll_until(kill_running_nodes) and not killed_pids:
        lifecycle.report_phase(FaultPhase.NO_EFFECT, were_down=sorted(node.name for node in nodes))
        raise TargetsDownError
    lifecycle.resolved["nodes"] = [node.name for node in nodes if node.name in killed_pids]
    return excused


def _describe_exit_status(status: int | None) -> str:
    if status == SIGKILL_EXIT_STATUS:
        return "killed by signal 9"
    return f"exited with status {status} just before the signal"


def wait_for_killed_nodes_to_restart(
    lifecycle: FaultLifecycle, killed: Sequence[ClusterNode], old_pids: dict[str, int]
) -> None:
    """Reports the end of the fault, and waits until each killed node has restarted and accepted a connection."""
    new_pids = {node.name: node.pid for node in killed}
    # Remember each node that has served since its restart, even if it is down again now. The next fault may kill a node
    # at any time, so waiting until all nodes are up at the same moment might never end.
    serving_pids: dict[str, int] = {}

    def probe_all_restarted() -> Evidence | None:
        for node in killed:
            if node.is_serving and node.pid != old_pids[node.name]:
                serving_pids.setdefault(node.name, node.pid)
        if len(serving_pids) != len(new_pids):
            return None
        return {"pids_before": old_pids, "pids_listening": serving_pids}

    def describe_restart_timeout() -> Evidence:
        return {"pids_before": old_pids, "pids_after": new_pids, "pids_listening": serving_pids}

    lifecycle.await_recovery(probe_all_restarted, describe_restart_timeout, pids=new_pids)


def kill_and_record_nodes(
    lifecycle: FaultLifecycle,
    nodes: Sequence[ClusterNode],
    effect: Effect = Effect.KILL,
    text: str = "",
    crash_point: str | None = None,
) -> list[ClusterNode]:
    """Kills nodes as one step of a fault. Returns the nodes that the caller must restart."""
    since_ns = lifecycle.steps.now_ns()
    killed = [node for node in nodes if node.kill_if_running()]
    # The caller must also restart nodes that exited because of a fault such as a disk error. It must not restart nodes
    # that exited unexpectedly, because the cluster does that automatically.
    down = [node for node in nodes if node in killed or node.may_exit]
    for node in down:
        node.mark_down()
    hit = down if effect is Effect.POWER_CUT else killed  # A node that has exited can still lose its unsynced writes.
    lifecycle.steps.begin(effect, [node.name for node in hit], text, since_ns=since_ns, crash_point=crash_point)
    return down


def try_kill_node(lifecycle: FaultLifecycle, node: ClusterNode) -> bool:
    """Kills the node as one step of a fault. Returns False if it was not running."""
    since_ns = lifecycle.steps.now_ns()
    if not node.kill_if_running():
        return False
    lifecycle.steps.begin(Effect.KILL, [node.name], since_ns=since_ns)
    return True


def start_killed_nodes(lifecycle: FaultLifecycle, nodes: Sequence[ClusterNode]) -> None:
    # The nodes start in parallel, because a busy Docker daemon takes seconds for each container.
    map_in_threads(ClusterNode.start, nodes)
    lifecycle.steps.end_downtime([node.name for node in nodes])


def await_exit_of_killed_nodes(ctx: FaultContext, killed_nodes: Sequence[ClusterNode]) -> None:
    """Waits until the killed nodes have exited, and reports any that had crashed before SIGKILL reached them."""
    for node in killed_nodes:
        if node.await_exit() not in {SIGKILL_EXIT_STATUS, None} and not node.may_exit:
            ctx.on_unexpected_exit(node)


def inject_simulated_kill(ctx: SimulatedFaultContext, active_fault: SimulatedFault) -> None:
    """Kills the simulated target nodes one after another, with a delay of `stagger_ns` between two kills.

    If the fault is a power cut, the nodes also lose their unsynced data.
    """
    stagger_ns = active_fault.fault.parameters.get("stagger_ns", 0)
    for index, node in enumerate(active_fault.nodes):
        ctx.down_reasons.setdefault(node, []).append(active_fault.fault.id)
        if index and stagger_ns:
            ctx.scheduler.call_at(
                ctx.scheduler.now_ns + index * stagger_ns, _kill_unless_healed, ctx, (active_fault, node)
            )
        else:
            _kill_now_or_mid_step(ctx, active_fault, node)


def _kill_unless_healed(ctx: SimulatedFaultContext, fault_and_node: tuple[SimulatedFault, str]) -> None:
    active, node = fault_and_node
    if active.fault.id in ctx.down_reasons[node]:
        _kill_now_or_mid_step(ctx, active, node)


def _kill_now_or_mid_step(ctx: SimulatedFaultContext, active_fault: SimulatedFault, node: str) -> None:
    """Kills a simulated node, either at once or partway through its handling of a later event.

    The parameter `effects` counts the node's next actions, such as sending a message or writing to disk. With 3, the
    node dies at its third action from now. With 0, it dies at once.
    """
    host = ctx.hosts[node]
    effects = active_fault.fault.parameters.get("effects", 0)
    if host.up and effects:
        # The node should die at its nth action from now (such as sending a message), where n is `effects`. Start a
        # countdown to that action. If another fault has already started a countdown, keep the shorter one.
        if host.effects_until_crash < 0 or effects <= host.effects_until_crash:
            host.effects_until_crash = effects - 1
            ctx.pending_crashes[node] = active_fault
    elif host.up:
        _kill_and_record_node(ctx, active_fault, node)
    elif ctx.starting_since_ns.pop(node, None) is not None:
        kill_starting_node(ctx, node, power_cut=active_fault.fault.family == "power")


def kill_node_within_raft_step(ctx: SimulatedFaultContext, node: str) -> None:
    """Kills a simulated node in the middle of its work, for example just as it sends a message.

    A fault can ask to kill a node at its n-th action from now. This function is called when the node reaches that
    action.
    """
    _kill_and_record_node(ctx, ctx.pending_crashes.pop(node), node)


def _kill_and_record_node(ctx: SimulatedFaultContext, active_fault: SimulatedFault, node: str) -> None:
    active_fault.saved_state[node] = ctx.hosts[node].start_count
    kill_node(ctx, node, power_cut=active_fault.fault.family == "power")


def heal_simulated_kill(ctx: SimulatedFaultContext, active_fault: SimulatedFault) -> Evidence:
    """Ends a simulated kill by restarting the target nodes, except those that another fault keeps down.

    If the fault had scheduled a delayed kill that has not happened yet, that kill is cancelled.
    """
    for node in active_fault.nodes:
        down_reasons = ctx.down_reasons[node]
        if active_fault.fault.id in down_reasons:
            down_reasons.remove(active_fault.fault.id)
        host = ctx.hosts[node]
        if ctx.pending_crashes.get(node) is active_fault:
            del ctx.pending_crashes[node]
            host.effects_until_crash = -1
        if not host.up and not down_reasons:
            launch_node(ctx, node)
    return {"killed": list(active_fault.saved_state)}


def _sample_kill_variant(target: str, rng: Random, _number: int) -> SampledFault:
    return SampledFault(None, (target,), {"stagger_ns": round(rng.uniform(*STAGGER_SECONDS) * SECOND)})


def _sample_kill_for_chaos(rng: Random, _node_ids: tuple[str, ...]) -> SampledFault:
    target = rng.choice(("leader", "leader", "one", "minority", "majority", "all", "followers"))
    parameters = {"stagger_ns": round(rng.uniform(0, 40) * MILLISECOND), "effects": rng.choice((0, 0, 1, 2, 4))}
    return SampledFault(None, (target,), parameters)


def _translate_kill_for_real_nodes(fault: Fault) -> tuple[Fault | None, str | None]:
    """Converts a simulated kill into one that can run on real nodes.

    The simulator can kill a node at an exact action, such as sending a message. On real nodes, this becomes a plain
    kill.
    """
    if fault.parameters.get("effects"):
        return copy_fault_without_parameters(fault, "effects"), "kill during a step happens between two steps"
    return fault, None


KILL = FaultType(
    name="kill",
    description="kill -9, then a restart from disk",
    kills_nodes=True,
    causes_failover=True,
    down_phrase="was killed",
    real=RealImplementation(
        kill_and_restart_nodes, can_target=lambda node: not node.is_down, external_methods=frozenset({"kill", "start"})
    ),
    simulated=SimulatedImplementation(inject_simulated_kill, heal_simulated_kill),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(0.4, 0.9), gap_seconds=(1.2, 2.4), first_delay_seconds=5.0, max_first_delay_share=0.4
        ),
        variants=KILL_VARIANTS,
        opening_variants=("followers", "leader", "all"),
        sample_variant=_sample_kill_variant,
    ),
    sample_for_chaos=_sample_kill_for_chaos,
    sequential=True,
    to_real_fault=_translate_kill_for_real_nodes,
    format_label=format_fault_type_and_targets,
    describe_start=lambda fault, nodes, _resolved: (
        f"{format_nodes(nodes)} {choose_is_or_are_by_count(nodes)} killed{describe_crash_within_raft_step(fault)}"
    ),
)
