"""Moves a real cluster towards a membership, and does for the nodes what an operator has to do meanwhile.

If the adapter sets `removal_is_final`, a removed node cannot return with its data. It is *retired*: killed, wiped and
kept down. Once the cluster lists it again, it starts with the adapter's command `join`.
"""

from __future__ import annotations

from collections.abc import Collection

from splitbrain.harness.adapters.cluster_admin_actions import Membership
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.context import FaultContext
from splitbrain.harness.faults.fault_lifecycle import Evidence, FaultLifecycle
from splitbrain.harness.faults.step import Effect
from splitbrain.harness.nodes.cluster_node import JOINING_NODE, PRIMARY_BUILD, ClusterNode

ANY_CONFIGURATION_INDEX = -1
LEAVING = "leaving"
"""The key in a fault's `resolved` for the nodes that it has asked the cluster to remove. These may exit."""
# A fault can ruin a node's first start. A learner that has been restarted gets this long to become a voter, times
# `time_scale`. Then it is removed and added once more.
REJOIN_AFTER_SECONDS = 6.0


class Reconfiguration:
    """The changes of members that one fault makes."""

    def __init__(self, lifecycle: FaultLifecycle, ctx: FaultContext) -> None:
        self._lifecycle, self._ctx = lifecycle, ctx
        self._start_counts_before_join: dict[str, int] = {}
        self._restart_seconds: dict[str, float] = {}
        self._repeated_joins: set[str] = set()
        self._join_error: str | None = None
        self.request_count = 0
        self.deleted_file_count = 0

    def advance(
        self, voters: Collection[str], learners: Collection[str] = (), after_index: int = ANY_CONFIGURATION_INDEX
    ) -> Evidence | None:
        """Takes one step. Returns evidence once this membership is committed at an index above `after_index`."""
        admin = self._ctx.admin
        current = admin.fetch_membership()
        if current is None or not current.settled:
            return None
        if admin.removal_is_final:
            self._retire_and_start_nodes(current)
        if (current.voters, current.learners) != (frozenset(voters), frozenset(learners)):
            self.announce_voters(voters)
            stuck = set(filter(self._is_join_stuck, current.learners))
            self._repeated_joins |= stuck
            self.request_count += 1
            admin.request_membership_change(current, set(voters) - stuck, learners)
            return None
        if current.index <= after_index or any(self._ctx.nodes[name].is_retired for name in voters):
            return None
        evidence: Evidence = {"configured": current.index, "voters": sorted(voters)}
        if self._repeated_joins:
            evidence["joined_again"] = sorted(self._repeated_joins)
        return evidence

    def restore(self) -> Evidence | None:
        return self.advance(self._ctx.admin.nodes)

    def announce_voters(self, voters: Collection[str]) -> None:
        """Records that all other nodes may be removed from now on."""
        resolved = self._lifecycle.resolved
        leaving = sorted(set(self._ctx.admin.nodes).difference(voters).union(resolved.get(LEAVING, ())))
        if leaving != resolved.get(LEAVING, []):
            resolved[LEAVING] = leaving
            self._lifecycle.report_phase(FaultPhase.STEP)

    def describe_state(self) -> Evidence:
        evidence: Evidence = {"membership": self._ctx.admin.fetch_membership()}
        if self._join_error:
            evidence["reason"] = self._join_error
        return evidence

    def _retire_and_start_nodes(self, current: Membership) -> None:
        for name in self._ctx.admin.nodes:
            node = self._ctx.nodes[name]
            is_member = name in current.voters | current.learners
            if is_member and node.is_retired:
                self._start_as_new_member(node)
            elif not is_member and not node.is_retired:
                self._lifecycle.steps.begin(Effect.KILL, [name], f"{name} was taken down and wiped after its removal")
                node.retire()
                self.deleted_file_count += node.wipe_data()
                self._start_counts_before_join[name] = node.start_count
                self._restart_seconds.pop(name, None)

    def _is_join_stuck(self, name: str) -> bool:
        start_count = self._ctx.nodes[name].start_count
        if start_count - self._start_counts_before_join.get(name, start_count) < 2:
            return False
        now = self._lifecycle.now_seconds()
        return now - self._restart_seconds.setdefault(name, now) > REJOIN_AFTER_SECONDS * self._lifecycle.time_scale

    def _start_as_new_member(self, node: ClusterNode) -> None:
        try:
            program = self._ctx.get_program(node.name, JOINING_NODE)
        except ClusterError as error:  # `join` may need the cluster, which another fault may have cut off.
            self._join_error = str(error)
            return
        self._join_error = None
        with node.kill_then_restart():
            node.runtime.set_program(program)
            node.program_variant = PRIMARY_BUILD
            node.is_retired = False
        self._lifecycle.steps.end_downtime([node.name])


def would_wipe_second_node(ctx: FaultContext, leaving: Collection[str]) -> bool:
    """Returns whether these nodes would lose their data although the files of a remaining node are damaged."""
    remaining = set(ctx.admin.nodes).difference(leaving)
    return ctx.admin.removal_is_final and any(ctx.nodes[name].was_damaged for name in remaining)
