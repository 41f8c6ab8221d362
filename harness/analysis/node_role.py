"""Says which part a node played when it gave an answer: leader, new leader, deposed leader, follower, or just restarted.

That tells the causes of stale reads apart, in any store whose leaders are known. Followers that answer from their own state explain stale
reads of all others, but not of a healthy leader. A new leader may not have led yet, since elections are heard late, or may still lag.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from splitbrain.harness.analysis.run_log import RunLog, ends_process
from splitbrain.harness.cluster import NANOSECONDS

LEADER, NEW, DEPOSED, RESTARTED, FOLLOWER = "leader", "new-leader", "deposed-leader", "restarted", "follower"
HEARD_LATE = NANOSECONDS // 2  # so long after an election other stores may say who was elected
CATCH_UP_AFTER_RESTART_NS = 2 * NANOSECONDS  # after a restart, while a node may still be catching up
EXPLAINED_ROLES = {"": {RESTARTED}, FOLLOWER: {DEPOSED, RESTARTED, NEW}, RESTARTED: {DEPOSED}, LEADER: {NEW}}
"""Parts whose stale reads need no cause of their own where those of another part were seen."""


class NodeRoles:
    """Who led, who was deposed and who was down in a run."""

    def __init__(self, log: RunLog) -> None:
        self._led, self._tempo = log.plan.has_leader and bool(log.elections), max(1.0, log.plan.time_scale)
        self._elections = log.elections
        down = {fault.id for fault in log.schedule if ends_process(fault)}
        steps = [step for step in log.fault_steps if step.fault in down]
        hit = {step.fault: step.resolved.get("nodes", ()) for step in steps if step.phase == "installed"}
        self._deaths = [(step.at, node) for step in steps if step.phase == "installed" for node in hit[step.fault]]
        self._returns = [
            (step.at, node) for step in steps if step.phase == "healed" for node in hit.get(step.fault, ())
        ]
        self._ends = [*log.resignations, *self._deaths]

    def role_during(self, node: str, start: int, end: int) -> str:
        """What the node was while it answered; "" if nobody knows."""
        if not node:
            return ""
        if any(each == node and 0 <= end - at <= CATCH_UP_AFTER_RESTART_NS * self._tempo for at, each in self._returns):
            return RESTARTED
        if not self._led:
            return ""
        if any(is_newly_elected(at, start, end, self._tempo) for at, each, _ in self._elections if each == node):
            return NEW
        own = max(((at, term) for at, each, term in self._elections if each == node and at <= end), default=None)
        if own is None or any(each == node and own[0] < at <= start for at, each in self._ends):
            return FOLLOWER
        later = [at for at, each, term in self._elections if each != node and (term, at) > (own[1], own[0])]
        return DEPOSED if any(at <= end + HEARD_LATE * self._tempo for at in later) else LEADER


def is_newly_elected(elected: int, start: int, end: int, tempo: float) -> bool:
    """Whether a node was elected at about the time when it answered, and not before the run."""
    return elected > 0 and start - HEARD_LATE * tempo < elected <= end + HEARD_LATE * tempo


def independent_causes(parts: Iterable[str]) -> list[str]:
    """The parts that need a cause of their own, the one that gave the most wrong answers first."""
    counts = Counter(parts)
    covered = {other for part in counts for other in EXPLAINED_ROLES.get(part, ())}
    return [part for part, _ in counts.most_common() if part not in covered]
