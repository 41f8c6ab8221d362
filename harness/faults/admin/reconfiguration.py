"""Moves a real cluster towards a membership, and does for the nodes what an operator has to do meanwhile.

If the adapter sets `removal_is_final`, a removed node cannot return with its data. It is *retired*: killed, wiped and
kept down. Once the cluster lists it again, it starts with the adapter's command `join`. With `joins_by_itself`, it
starts as soon as it is wanted, and is an *applicant* until the cluster lists it.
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
MEMBERS_UNCHANGED = "members_unchanged"
"""The key in the evidence of a recovery which says that none of those nodes has been removed after all."""
# A fault can ruin a node's first start. A learner that has been restarted gets this long to become a voter, times
# `time_scale`. Then it is removed and added once more. An applicant gets as long to be listed.
REJOIN_AFTER_SECONDS = 6.0


class Reconfiguration:
    """The changes of members that one fault makes."""

    def __init__(self, lifecycle: FaultLifecycle, ctx: FaultContext) -> None:
        self._lifecycle, self._ctx = lifecycle, ctx
        self._start_counts_before_join: dict[str, int] = {}
        self._waiting_since_seconds: dict[str, float] = {}
        self._applicants: set[str] = set()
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
            self._retire_and_start_nodes(current, {*voters, *learners})
        if (current.voters, current.learners) != (frozenset(voters), frozenset(learners)):
            self.announce_voters(voters)
            stuck = set(filter(self._is_join_stuck, current.learners))
            self._repeated_joins |= stuck
            self.request_count += 1
            admin.request_membership_change(current.leader, set(voters) - stuck, learners)
            return None
        retired = {name for name in admin.nodes if self._ctx.nodes[name].is_retired}
        removed = set(admin.nodes).difference(voters, learners)
        if current.index <= after_index or (admin.removal_is_final and retired != removed):
            return None
        evidence: Evidence = {"configured": current.index, "voters": sorted(voters)}
        if self._repeated_joins:
            evidence["joined_again"] = sorted(self._repeated_joins)
        return evidence

    def select_voters(self, count: int | None = None) -> list[str]:
        """Returns the nodes that remain without the fault's targets, or without the first `count` of them.

        If a target leads and cannot be removed, another node becomes a target in its place.
        """
        admin, resolved = self._ctx.admin, self._lifecycle.resolved
        claim = None if admin.can_remove_leader else admin.find_leader()
        if claim and claim[0] in resolved["nodes"]:
            stand_in = next((name for name in admin.nodes if name not in resolved["nodes"]), claim[0])
            resolved["nodes"] = [stand_in if name == claim[0] else name for name in resolved["nodes"]]
            if "leader" in self._lifecycle.fault.targets:
                resolved["stands_in_for_leader"] = stand_in
        return [name for name in admin.nodes if name not in resolved["nodes"][:count]]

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

    def _retire_and_start_nodes(self, current: Membership, wanted: Collection[str]) -> None:
        for name in self._ctx.admin.nodes:
            node = self._ctx.nodes[name]
            if name in current.voters | current.learners:
                if name in self._applicants:
                    self._applicants.remove(name)
                    self._waiting_since_seconds.pop(name, None)
                if node.is_retired:
                    self._start_as_new_member(node)
            elif node.is_retired:
                if self._ctx.admin.joins_by_itself and name in wanted:
                    self._applicants.add(name)
                    self._start_as_new_member(node)
            elif name not in self._applicants:
                self._retire(node, "after its removal")
            elif self._is_join_stuck(name):
                self._repeated_joins.add(name)
                self._retire(node, "because it had not joined")

    def _retire(self, node: ClusterNode, reason: str) -> None:
        name, steps = node.name, self._lifecycle.steps
        since_ns = steps.now_ns()
        node.retire()
        self._waiting_since_seconds.pop(name, None)
        if self._may_have_joined(name):
            steps.begin(Effect.KILL, [name], since_ns=since_ns)
            node.is_retired = False
            node.start()
            steps.end_downtime([name])
            return
        steps.begin(Effect.KILL, [name], f"{name} was taken down and wiped {reason}", since_ns=since_ns)
        self.deleted_file_count += node.wipe_data()
        self._start_counts_before_join[name] = node.start_count

    def _may_have_joined(self, name: str) -> bool:
        """A node that joins by itself can do so until it is down, and a member must keep its data."""
        if not self._ctx.admin.joins_by_itself:
            return False
        current = self._ctx.admin.fetch_membership()
        return current is None or not current.settled or name in current.voters | current.learners

    def _is_join_stuck(self, name: str) -> bool:
        node = self._ctx.nodes[name]
        was_restarted = node.start_count - self._start_counts_before_join.get(name, node.start_count) > 1
        if not was_restarted and not (name in self._applicants and node.is_serving):
            return False
        now = self._lifecycle.now_seconds()
        waited_seconds = now - self._waiting_since_seconds.setdefault(name, now)
        return waited_seconds > REJOIN_AFTER_SECONDS * self._lifecycle.time_scale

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
    # If the leader cannot be removed, any node may turn out to remain.
    remaining = set(ctx.admin.nodes).difference(leaving if ctx.admin.can_remove_leader else ())
    return ctx.admin.removal_is_final and any(ctx.nodes[name].was_damaged for name in remaining)
