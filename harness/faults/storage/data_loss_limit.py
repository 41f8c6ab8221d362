"""Makes sure that once a node's file has been corrupted, faults destroy data only on that node.

Two faults destroy data: `rot` corrupts a file, and `replace` wipes a node. After the first corruption, both may hit
only the corrupted node. A store with several roles (groups of nodes) may have one corrupted node per role.

The limit is one node even in a cluster of five, because a store may keep only three copies of its data. The limit lasts
for the whole run, because the harness cannot see whether the store has repaired the damage.
"""

from __future__ import annotations

from splitbrain.harness.faults.context import FaultContext
from splitbrain.harness.faults.fault_lifecycle import FaultLifecycle
from splitbrain.harness.faults.fault_type import VARIANT_PARAMETER
from splitbrain.harness.faults.targets import ROLE_PARAMETER
from splitbrain.harness.nodes.cluster_node import ClusterNode

ONLY_ONE_DAMAGED_NODE = "files of another node were damaged before, and only one node may lose data"


def select_node_to_lose_data(lifecycle: FaultLifecycle, ctx: FaultContext, target: str) -> ClusterNode | None:
    """Returns the node whose data a fault may destroy. That is `target`, unless another node is already damaged.

    Only one node of a replica group (role) may lose data. For example, if n1 was damaged earlier and `target` is n2,
    the result is n1. If the user explicitly asked for n2, the result is None instead.

    The caller must hold the lock on membership changes.
    """
    role_nodes = [node for name, node in ctx.nodes.items() if name in ctx.topology.role_of(target).nodes]
    damaged_node = next((node for node in role_nodes if node.was_damaged), None)
    if damaged_node is None or damaged_node.name == target:
        return ctx.nodes[target]
    fault = lifecycle.fault
    # Another node is already damaged, so the fault should hit that node instead of `target`. That is allowed only if
    # the user did not ask for `target` by name. If the user named only a group of nodes, as in `rot:db`, then `target`
    # was picked at random and may be replaced.
    aim = fault.parameters.get(VARIANT_PARAMETER, "").partition(":")[0]
    if target in fault.targets and aim != fault.parameters.get(ROLE_PARAMETER):
        return None
    lifecycle.resolved["nodes"] = [damaged_node.name]
    if "leader" in fault.targets:
        lifecycle.resolved["stands_in_for_leader"] = damaged_node.name
    return damaged_node
