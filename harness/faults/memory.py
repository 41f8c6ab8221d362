"""Memory: a node gets no more of it, so each allocation that needs some fails; soon the kernel would kill its largest process.

A node may end before that by itself. Whoever has ended is started again at the end of the fault.
"""

from __future__ import annotations

from functools import partial

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.faults.context import FaultContext, Hit
from splitbrain.harness.faults.describe import who
from splitbrain.harness.faults.family import Deck, Family, OnNodes, OnSimulatedNodes, Tempo
from splitbrain.harness.faults.kill import kill, restart
from splitbrain.harness.faults.lifecycle import NOBODY_UP, Evidence, FaultLife, await_serving
from splitbrain.harness.nodes.node import EXIT_SECONDS, ClusterNode
from splitbrain.harness.process.memory import Bounds, bound, kill_largest, size_of

STARVES_SECONDS = 0.5  # until the kernel would kill


def _refusal(stage: FaultContext) -> str:
    """Tries it on each node, without a change."""
    for each in stage.nodes.values():
        if each.serving and not each.machine.in_sight:
            return f"the process of {each.node} is out of this machine's sight"
        if each.serving:
            bound(each.pid, bound(each.pid))
    return ""


def restart_if_exited(node: ClusterNode, fault_id: str) -> None:
    # Testing for the exit and marking the node as down must be one step. If another fault restarted the node in
    # between, a second process would start beside the running one, and the store would be blamed for its failure.
    node.claim_unexpected_exit()
    node.forbid_exit(fault_id)
    node.start()


def _live(life: FaultLife, stage: FaultContext, hit: Hit) -> None:
    """Exit statuses show the fault, and that the nodes may have more memory again and serve its end."""
    targets = [stage.nodes[node] for node in hit.nodes]
    before: dict[int, Bounds] = {}  # process -> what it might have
    killed: dict[str, int] = {}

    def starve() -> bool | None:
        for each in targets:
            each.allow_exit(life.fault.id)
            for pid in each.machine.processes() if each.serving else ():
                if pid not in before and size_of(pid):
                    before[pid] = bound(pid)
                    bound(pid, (size_of(pid), before[pid][1]))
        return True if all(before.keys() & each.machine.processes() for each in targets) else None

    def settled(each: ClusterNode) -> bool | None:
        """Whether the node has ended after a kill, or serves again: many stores start their processes again themselves."""
        gone = killed.get(each.node) not in each.machine.processes()
        return True if gone and (each.machine.ended() is not None or stage.listens(each.node)) else None

    def feed() -> None:
        for each in targets:
            # Those that were started meanwhile have inherited what was left.
            for pid in each.machine.processes() if before else ():
                if size_of(pid):
                    bound(pid, before.get(pid, next(iter(before.values()))))
            life.tries(partial(settled, each), EXIT_SECONDS)
            restart_if_exited(each, life.fault.id)

    def dies() -> Evidence | None:
        for each in targets:
            if each.node not in killed and each.machine.ended() is None:
                killed[each.node] = kill_largest(sorted(each.machine.processes()))
        ended = {each.node: each.machine.ended() for each in targets}
        return {"exit_status": ended, "killed": killed} if all(killed.values()) or None not in ended.values() else None

    with life.undone_by(feed):
        if not life.tries(starve) and not before:
            raise ClusterError(NOBODY_UP)
        life.tell("installed", mechanism="no more memory than it has (prlimit), then SIGKILL to the largest process")
        life.wait_for_end(STARVES_SECONDS)
        life.until_ended(dies)
    await_serving(life, targets)


MEMORY = Family(
    name="memory",
    says="a node gets no more memory, and then the kernel kills its largest process",
    fatal=True,
    on_nodes=OnNodes(_live, _refusal),
    simulated=OnSimulatedNodes(kill, restart),
    deck=Deck(
        Tempo(lasts=(1.0, 2.5), gap=(1.5, 2.5), lead=5.0, share=0.4),
        cards=("leader", "one", "minority"),
        draws=lambda whom, draw, _number: ("", (whom,), {"effects": draw.randint(1, 4)}),
    ),
    begins=lambda _fault, nodes, _resolved: f"{who(nodes)} {'gets' if len(nodes) == 1 else 'get'} no more memory",
)
