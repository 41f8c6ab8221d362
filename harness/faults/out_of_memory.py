"""Memory: a node gets no more of it, so each allocation that needs some fails; soon the kernel would kill its largest process.

A node may end before that by itself. Whoever has ended is started again at the end of the fault.
"""

from __future__ import annotations

from functools import partial

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.description_helpers import format_nodes
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SchedulePolicy,
    SimulatedImplementation,
)
from splitbrain.harness.faults.kill import kill, restart
from splitbrain.harness.faults.lifecycle import Evidence, FaultLifecycle, TargetsDownError, await_serving
from splitbrain.harness.nodes.cluster_node import EXIT_TIMEOUT_SECONDS, ClusterNode
from splitbrain.harness.process.memory_limits import (
    MemoryLimits,
    address_space_bytes,
    kill_largest_process,
    swap_memory_limits,
)

STARVES_SECONDS = 0.5  # until the kernel would kill


def _refusal(stage: FaultContext) -> str:
    """Tries it on each node, without a change."""
    for each in stage.nodes.values():
        if each.is_serving and not each.runtime.is_pid_visible:
            return f"the process of {each.name} is out of this machine's sight"
        if each.is_serving:
            swap_memory_limits(each.pid, swap_memory_limits(each.pid))
    return ""


def restart_if_exited(node: ClusterNode, fault_id: str) -> None:
    # Testing for the exit and marking the node as down must be one step. If another fault restarted the node in
    # between, a second process would start beside the running one, and the store would be blamed for its failure.
    node.claim_unexpected_exit()
    node.forbid_exit(fault_id)
    node.start()


def _live(life: FaultLifecycle, stage: FaultContext, hit: FaultTargets) -> None:
    """Exit statuses show the fault, and that the nodes may have more memory again and serve its end."""
    targets = [stage.nodes[node] for node in hit.nodes]
    before: dict[int, MemoryLimits] = {}  # process -> what it might have
    killed: dict[str, int] = {}

    def starve() -> bool | None:
        for each in targets:
            each.allow_exit(life.fault.id)
            for pid in each.runtime.process_ids() if each.is_serving else ():
                if pid not in before and address_space_bytes(pid):
                    before[pid] = swap_memory_limits(pid)
                    swap_memory_limits(pid, (address_space_bytes(pid), before[pid][1]))
        return True if all(before.keys() & each.runtime.process_ids() for each in targets) else None

    def settled(each: ClusterNode) -> bool | None:
        """Whether the node has ended after a kill, or serves again: many stores start their processes again themselves."""
        gone = killed.get(each.name) not in each.runtime.process_ids()
        return (
            True if gone and (each.runtime.exit_status() is not None or stage.accepts_connections(each.name)) else None
        )

    def feed() -> None:
        for each in targets:
            # Those that were started meanwhile have inherited what was left.
            for pid in each.runtime.process_ids() if before else ():
                if address_space_bytes(pid):
                    swap_memory_limits(pid, before.get(pid, next(iter(before.values()))))
            life.poll_for_result(partial(settled, each), EXIT_TIMEOUT_SECONDS)
            restart_if_exited(each, life.fault.id)

    def dies() -> Evidence | None:
        for each in targets:
            if each.name not in killed and each.runtime.exit_status() is None:
                killed[each.name] = kill_largest_process(sorted(each.runtime.process_ids()))
        ended = {each.name: each.runtime.exit_status() for each in targets}
        return {"exit_status": ended, "killed": killed} if all(killed.values()) or None not in ended.values() else None

    with life.heal_on_exit(feed):
        if not life.poll_for_result(starve) and not before:
            raise TargetsDownError
        life.report_phase(
            "installed", mechanism="no more memory than it has (prlimit), then SIGKILL to the largest process"
        )
        life.wait_for_heal_request(STARVES_SECONDS)
        life.await_effect_and_heal_request(dies)
    await_serving(life, targets)


MEMORY = FaultType(
    name="memory",
    description="a node gets no more memory, and then the kernel kills its largest process",
    kills_nodes=True,
    real=RealImplementation(_live, _refusal),
    simulated=SimulatedImplementation(kill, restart),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(1.0, 2.5), gap_seconds=(1.5, 2.5), first_delay_seconds=5.0, max_first_delay_share=0.4
        ),
        variants=("leader", "one", "minority"),
        sample_variant=lambda whom, draw, _number: ("", (whom,), {"effects": draw.randint(1, 4)}),
    ),
    describe_start=lambda _fault, nodes, _resolved: (
        f"{format_nodes(nodes)} {'gets' if len(nodes) == 1 else 'get'} no more memory"
    ),
)
