"""Makes a node run out of memory: its allocations fail, and then its largest process is killed, as by the OOM killer.

The node may exit by itself before that. A node that has exited is restarted when the fault is healed.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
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
from splitbrain.harness.faults.process.kill import heal_simulated_kill, inject_simulated_kill
from splitbrain.harness.nodes.cluster_node import EXIT_TIMEOUT_SECONDS, ClusterNode
from splitbrain.harness.nodes.error_lines import NO_MEMORY_ERROR
from splitbrain.harness.process.memory_limits import (
    MemoryLimits,
    address_space_bytes,
    get_or_set_memory_limits,
    kill_largest_process,
)

# How long a node's memory allocations fail before its largest process is killed.
OOM_KILL_DELAY_SECONDS = 0.5


def _memory_fault_unsupported_reason(ctx: FaultContext) -> str | None:
    """Returns why the nodes' memory cannot be limited here, or None if it can.

    As a test, it sets each node's limits to their current values. That raises `HostError` if it is not permitted.
    """
    for node in ctx.nodes.values():
        if not node.is_serving:
            continue
        if not node.runtime.is_pid_visible:
            return f"the process of {node.name} is not visible from this machine"
        get_or_set_memory_limits(node.pid, get_or_set_memory_limits(node.pid))
    return None


def restart_if_exited(node: ClusterNode, fault_id: str) -> None:
    # If the node has exited, mark it as down, so that `start` restarts it.
    #
    # `claim_unexpected_exit` does the check and the marking under one lock. Otherwise another fault could restart the
    # node in between, and `start` would launch a second process for it. That process would fail, and the store would
    # get the blame.
    node.claim_unexpected_exit()
    node.forbid_exit(fault_id)
    node.start()


def _run_real_out_of_memory(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> None:
    """Makes the nodes' allocations fail, and then kills each node's largest process, as the OOM killer would."""
    nodes = [ctx.nodes[name] for name in targets.nodes]
    original_limits_by_pid: dict[int, MemoryLimits] = {}
    killed_pids: dict[str, int] = {}

    def limit_memory_to_current_size() -> bool:
        for node in nodes:
            node.allow_exit(lifecycle.fault.id)
            if not node.is_serving:
                continue
            for pid in node.runtime.process_ids():
                if pid not in original_limits_by_pid and address_space_bytes(pid):
                    original_limits_by_pid[pid] = get_or_set_memory_limits(pid)
                    hard_limit = original_limits_by_pid[pid][1]
                    get_or_set_memory_limits(pid, (address_space_bytes(pid), hard_limit))
        return all(original_limits_by_pid.keys() & node.runtime.process_ids() for node in nodes)

    def kill_largest_processes() -> Evidence | None:
        for node in nodes:
            if node.name not in killed_pids and node.runtime.exit_status() is None:
                killed_pids[node.name] = kill_largest_process(sorted(node.runtime.process_ids()))
        statuses = {node.name: node.runtime.exit_status() for node in nodes}
        if not all(killed_pids.values()) and None in statuses.values():
            return None
        return {"exit_status": statuses, "killed": killed_pids}

    def has_exited_or_recovered(node: ClusterNode) -> bool:
        # Check that the killed process is gone, rather than that the node has exited. Many stores keep running and
        # restart their own workers.
        if killed_pids.get(node.name) in node.runtime.process_ids():
            return False
        return node.runtime.exit_status() is not None or ctx.accepts_connections(node.name)

    def restore_limits_and_restart_nodes() -> None:
        for node in nodes:
            _restore_memory_limits(node, original_limits_by_pid)
            lifecycle.poll_until(partial(has_exited_or_recovered, node), EXIT_TIMEOUT_SECONDS)
            restart_if_exited(node, lifecycle.fault.id)

    with lifecycle.heal_on_exit(restore_limits_and_restart_nodes):
        if not lifecycle.poll_until(limit_memory_to_current_size) and not original_limits_by_pid:
            raise TargetsDownError
        mechanism = "prlimit caps the memory at its current size, then SIGKILL ends the largest process"
        lifecycle.report_phase(FaultPhase.INSTALLED, mechanism=mechanism)
        lifecycle.wait_for_heal_request(OOM_KILL_DELAY_SECONDS)
        lifecycle.await_effect_and_heal_request(kill_largest_processes)
    wait_until_nodes_serve_again(lifecycle, nodes)


def _restore_memory_limits(node: ClusterNode, original_limits_by_pid: Mapping[int, MemoryLimits]) -> None:
    if not original_limits_by_pid:
        return
    # A process that started during the fault may have inherited the low memory limit. Its normal limit is unknown, so
    # it gets the original limit of another process of this node.
    default_limits = next(iter(original_limits_by_pid.values()))
    for pid in node.runtime.process_ids():
        if address_space_bytes(pid):
            get_or_set_memory_limits(pid, original_limits_by_pid.get(pid, default_limits))


def _describe_out_of_memory(_fault: Fault, nodes: Sequence[str], _resolved: Mapping[str, Any]) -> str:
    verb = "runs" if len(nodes) == 1 else "run"
    return f"{format_nodes(nodes)} {verb} out of memory"


MEMORY = FaultType(
    name="memory",
    description="a node gets no more memory, and then the kernel kills its largest process",
    conditions=("memory", "kill"),
    call_error=NO_MEMORY_ERROR,
    exhausts_memory=True,
    kills_nodes=True,
    real=RealImplementation(_run_real_out_of_memory, unsupported_reason=_memory_fault_unsupported_reason),
    simulated=SimulatedImplementation(inject_simulated_kill, heal_simulated_kill),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(1.0, 2.5), gap_seconds=(1.5, 2.5), first_delay_seconds=5.0, max_first_delay_share=0.4
        ),
        variants=("leader", "one", "minority"),
        sample_variant=lambda target, rng, _number: SampledFault(None, (target,), {"effects": rng.randint(1, 4)}),
    ),
    describe_start=_describe_out_of_memory,
)
