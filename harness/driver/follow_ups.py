"""Decides when chaos restarts a node after a rare effect: once it has written more, and before the next episode.

A later restart may find nothing, since the node's next snapshot replaces its files.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from splitbrain.harness.cluster import Fault, RareEffect
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.record.fault_history import find_nodes_with_unhealed_faults
from splitbrain.harness.record.file_damage import find_corrupted_nodes
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.search.follow_ups import build_follow_up, is_inserted, list_restartable_roles
from splitbrain.harness.util.units import NEVER_NS, SECOND

MIN_SYNCS = 3
# These are scaled up for slow stores.
MAX_WORK_NS = SECOND  # Some nodes never sync.
# The least time between two follow-ups of one effect. Most new log lines are harmless.
INTERVALS_NS = {RareEffect.TORN_RECORD: 3 * SECOND, RareEffect.FILE_CALL: 10 * SECOND, RareEffect.LOG_LINE: 15 * SECOND}


class _Pending(NamedTuple):
    node: str
    effect: RareEffect
    sync_count: int
    deadline_ns: int
    target: str


def find_last_recovered_fault_id(log: RunLog) -> str:
    return next((step.fault for step in reversed(log.faults.steps) if step.phase == FaultPhase.HEAL_CONFIRMED), "")


class FollowUps:
    def __init__(
        self, log: RunLog, take_effects: Callable[[], list[tuple[str, RareEffect]]], count_syncs: Callable[[str], int]
    ) -> None:
        self._log, self._take_effects, self._count_syncs = log, take_effects, count_syncs
        roles = list_restartable_roles(log.plan, "one", log.faults.unsupported_types)
        self._restartable = {node for role in roles for node in role.nodes}
        self._allowed_from_ns = dict.fromkeys(RareEffect, 0)
        self._last_fault_id: str | None = None
        self._pending: _Pending | None = None

    @property
    def is_waiting(self) -> bool:
        return self._pending is not None

    def take_due_kill(self, now_ns: int) -> Fault | None:
        """Call this between episodes. While `is_waiting`, the next episode has to wait too."""
        fault_id = find_last_recovered_fault_id(self._log)
        if self._restartable and fault_id != self._last_fault_id:
            self._last_fault_id, effects = fault_id, self._take_effects()
            if fault_id and not is_inserted(self._log.fault_by_id(fault_id)):
                self._pending = self._pending or self._choose(effects, now_ns)
        pending = self._pending
        if pending is None or (now_ns < pending.deadline_ns and self._count_syncs(pending.node) < pending.sync_count):
            return None
        self._pending = None
        return build_follow_up(self._log.plan, pending.node, fault_id, pending.effect.value, now_ns, pending.target)

    def _choose(self, effects: list[tuple[str, RareEffect]], now_ns: int) -> _Pending | None:
        log = self._log
        deadline_ns = now_ns + round(MAX_WORK_NS * log.time_scale)
        if deadline_ns >= log.times.faults_end_ns or log.nodes.abandoned or find_nodes_with_unhealed_faults(log, ()):
            return None
        nodes = self._restartable - find_corrupted_nodes(log)
        allowed = [
            (node, effect) for node, effect in effects if node in nodes and now_ns >= self._allowed_from_ns[effect]
        ]
        if not allowed:
            return None
        # A follower's restart costs no election.
        leaders = {log.leader_before(NEVER_NS, role)[1] for role in log.plan.topology.roles_with_leader}
        node, effect = min(allowed, key=lambda each: (each[1] is not RareEffect.TORN_RECORD, each[0] in leaders))
        self._allowed_from_ns[effect] = now_ns + round(INTERVALS_NS[effect] * log.time_scale)
        target = "all" if self._are_all_torn(node, allowed) else "one"
        return _Pending(node, effect, self._count_syncs(node) + MIN_SYNCS, deadline_ns, target)

    def _are_all_torn(self, node: str, effects: list[tuple[str, RareEffect]]) -> bool:
        """Then they restart together, if that is allowed, so that none can repair what another one loses."""
        log, role = self._log, self._log.plan.topology.role_of(node)
        may_kill_all = role in list_restartable_roles(log.plan, "all", log.faults.unsupported_types)
        are_torn = len(role.nodes) > 1 and all((name, RareEffect.TORN_RECORD) in effects for name in role.nodes)
        return are_torn and may_kill_all and not role.limits_outages
