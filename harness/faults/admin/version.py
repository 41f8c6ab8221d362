"""Restarts nodes with another version of the same store, on their existing data and while the cluster serves.

The run starts with one version, and `--other-build` names a second one.

- `upgrade` switches each node in turn to the second version.
- `downgrade` switches each node in turn back to the first version.
- `mixed` makes a minority of the nodes swap versions until the fault is healed.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from splitbrain.harness.cluster import Fault
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.descriptions import format_nodes
from splitbrain.harness.faults.fault_lifecycle import (
    Evidence,
    FaultLifecycle,
    TargetsDownError,
    wait_until_nodes_serve_again,
)
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
    SimulatedImplementation,
)
from splitbrain.harness.faults.recording.recorder import make_simulated_recorder
from splitbrain.harness.nodes.cluster_node import OTHER_BUILD, PRIMARY_BUILD, ClusterNode
from splitbrain.harness.simenv.fault_injection_primitives import (
    SimulatedFault,
    SimulatedFaultContext,
    kill_node,
    launch_node,
)
from splitbrain.harness.util.units import MILLISECOND

TARGET_BY_KIND = {"upgrade": "all", "mixed": "minority", "downgrade": "all"}
UPGRADE_KIND = "version:upgrade"
SWITCH_PREDICATE = "was killed for a change of build"
VERSION_CHANGE_KINDS = tuple(TARGET_BY_KIND)
POLL_INTERVAL_NS = 20 * MILLISECOND
# The simulated time between the restarts of two consecutive nodes in a rolling upgrade or downgrade.
SIMULATED_SWITCH_INTERVAL_NS = 200 * MILLISECOND


def _check_other_build_exists(ctx: FaultContext) -> None:
    """Raises `ClusterError` if there is no second build of the store to switch the nodes to."""
    ctx.get_program(next(iter(ctx.nodes)), OTHER_BUILD)


def _should_run_other_build(kind: str, *, runs_other_build: bool) -> bool:
    """Returns True if the node should restart with the `--other-build` version, and False for the primary build."""
    if kind == "mixed":
        return not runs_other_build
    return kind == "upgrade"


def _restart_with_build(lifecycle: FaultLifecycle, ctx: FaultContext, node: ClusterNode, program_variant: str) -> None:
    program = ctx.get_program(node.name, program_variant)
    with lifecycle.steps.record_restart(node.name, SWITCH_PREDICATE), node.kill_then_restart():
        node.runtime.set_program(program)
        node.program_variant = program_variant


def _run_real_version_change(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> None:
    """Restarts the target nodes one at a time on a different build, and confirms that each has a new process id."""
    kind = lifecycle.fault.kind
    nodes = [ctx.nodes[name] for name in lifecycle.fault.parameters["order"] if name in targets.nodes]
    old_pids = {node.name: node.pid for node in nodes}
    old_variants = {node.name: node.program_variant for node in nodes}
    new_variants: dict[str, str] = {}

    def switch_build_and_await_serving(node: ClusterNode) -> None:
        use_other_build = _should_run_other_build(kind, runs_other_build=node.program_variant == OTHER_BUILD)
        _restart_with_build(lifecycle, ctx, node, OTHER_BUILD if use_other_build else PRIMARY_BUILD)
        new_variants[node.name] = node.program_variant
        while not node.is_serving:
            lifecycle.sleep_ns(POLL_INTERVAL_NS)
            lifecycle.raise_if_abandoned()

    def probe_all_processes_replaced() -> Evidence | None:
        new_pids = {node.name: node.pid for node in nodes if node.pid != old_pids[node.name]}
        if len(new_pids) != len(nodes):
            return None
        return {"runs": dict(new_variants), "pids": new_pids}

    def revert_mixed_builds() -> None:
        if kind == "mixed":
            for node in nodes:
                _restart_with_build(lifecycle, ctx, node, old_variants[node.name])

    if not any(node.is_serving for node in nodes):
        raise TargetsDownError
    with lifecycle.heal_on_exit(revert_mixed_builds):
        mechanism = "SIGKILL, and a start of the other build on the same data"
        lifecycle.report_phase(FaultPhase.INSTALLED, mechanism=mechanism)
        for node in nodes:
            switch_build_and_await_serving(node)
        lifecycle.await_effect_and_heal_request(probe_all_processes_replaced)
    wait_until_nodes_serve_again(lifecycle, nodes)


def _inject_simulated_version_change(ctx: SimulatedFaultContext, active: SimulatedFault) -> None:
    active.saved_state.update(changed=0, steps=make_simulated_recorder(ctx, active.fault.id))
    order = [node for node in active.fault.parameters["order"] if node in active.nodes]
    _switch_next_simulated_node(ctx, (active, order))


def _switch_next_simulated_node(ctx: SimulatedFaultContext, fault_and_nodes: tuple[SimulatedFault, list[str]]) -> None:
    """Performs one step of a rolling version change in the simulator, and schedules the next step.

    `fault_and_nodes` holds the fault, and the nodes that still have to change their build, in order. This step restarts
    the first of these nodes with its new build. If that node is down, the next step tries the same node again. The
    steps end when no node is left or the fault is healed.
    """
    active, remaining = fault_and_nodes
    if active.is_healed or not remaining:
        return
    node = remaining[0]
    if ctx.hosts[node].up and not ctx.down_reasons.setdefault(node, []):
        _switch_simulated_build(ctx, active, node)
        active.saved_state["changed"] += 1
        remaining = remaining[1:]
    next_ns = ctx.scheduler.now_ns + SIMULATED_SWITCH_INTERVAL_NS
    ctx.scheduler.call_at(next_ns, _switch_next_simulated_node, ctx, (active, remaining))


def _switch_simulated_build(ctx: SimulatedFaultContext, active: SimulatedFault, node: str) -> None:
    host = ctx.hosts[node]
    primary_builds, other_builds = ctx.builds[node]
    use_other_build = _should_run_other_build(active.fault.kind, runs_other_build=host.builds is not primary_builds)
    with active.saved_state["steps"].record_restart(node, SWITCH_PREDICATE):
        kill_node(ctx, node, power_cut=False)
        host.builds = other_builds if use_other_build else primary_builds
        launch_node(ctx, node)


def _heal_simulated_version_change(ctx: SimulatedFaultContext, active: SimulatedFault) -> Evidence:
    active.is_healed = True
    switched_count = active.saved_state["changed"]
    if active.fault.kind == "mixed":
        for node in active.nodes[:switched_count]:
            if ctx.hosts[node].up:
                _switch_simulated_build(ctx, active, node)
    return {"changed": switched_count}


def _describe_version_change(fault: Fault, nodes: Sequence[str], _resolved: Mapping[str, Any]) -> str:
    verb = "change" if len(nodes) > 1 else "changes"
    direction = "back to the first build" if fault.kind == "downgrade" else "to the other build"
    return f"{format_nodes(nodes)} {verb} {direction}"


VERSION = FaultType(
    name="version",
    description="nodes change to another build while the cluster serves, and back",
    conditions=("version", "kill"),
    kills_nodes=True,
    rolling=True,
    real=RealImplementation(_run_real_version_change, unsupported_reason=_check_other_build_exists),
    simulated=SimulatedImplementation(_inject_simulated_version_change, _heal_simulated_version_change),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(2.0, 4.0), gap_seconds=(1.5, 2.5), first_delay_seconds=4.0, max_first_delay_share=0.3
        ),
        variants=VERSION_CHANGE_KINDS,
        sample_variant=lambda kind, _rng, _number: SampledFault(kind, (TARGET_BY_KIND[kind],), {}),
        opening_variants=("upgrade", "mixed", "downgrade"),
        leader_variant="upgrade",
    ),
    sequential=True,
    valid_kinds=VERSION_CHANGE_KINDS,
    describe_start=_describe_version_change,
)
