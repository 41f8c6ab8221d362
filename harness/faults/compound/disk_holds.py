"""Holds real nodes in their syncs, so that a move can strike between two steps of an election.

Nothing here knows a file name. The sync of the log is the one that comes with every update. The start of a campaign is
the first file system call that a restarted node makes after it has been idle.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import partial

from splitbrain.harness.faults.compound.controls import Injection
from splitbrain.harness.faults.compound.real import real_controls
from splitbrain.harness.faults.compound.script import (
    ELECTION_TIMEOUT_SECONDS,
    LEADER_POLL_SECONDS,
    NoLeaderError,
    Script,
)
from splitbrain.harness.ground.disks import Trap, TrapMode

NO_POINT = ""  # a trap for it only records the points that the node passes
SAMPLES = 3
UPDATES_PER_SAMPLE = 2
POLL_SECONDS = 0.005  # each poll is a request to the process that answers the node's system calls
IDLE_SHARE = 1 / 5  # of the failover time: longer than the gaps within a start, and shorter than an election timeout


class DiskHold:
    """Holds a node at its next call of one kind. All of its later file system calls then wait too."""

    def __init__(self, script: Script, node: str, point: str | None, description: str) -> None:
        """Releases the node from any earlier hold. Without a `point`, any call that changes its files is held."""
        self.node = node
        self._script, self._description = script, description
        self._disks = real_controls(script).context.disks
        self._trap = Trap(TrapMode.BEFORE, only=point)
        self._has_fired = False
        self._is_recorded = False  # whether the steps of the move show the current wait
        self._disks.arm_trap(node, self._trap)
        injection = Injection("held sync", partial(self._disks.disarm_trap, node), lambda: self._has_fired or None)
        self.effect = script.track(
            injection, f"set a trap for {description} of {node}", f"removed the trap from {node}"
        )

    def is_waiting(self) -> bool:
        is_waiting = self._disks.trap_state(self.node).fired_at is not None
        self._has_fired |= is_waiting
        return is_waiting

    async def wait(self, timeout_seconds: float) -> None:
        await wait_for_all(self._script, [self], timeout_seconds)

    def record_if_waiting(self) -> None:
        step = f"{self.node} waits in {self._description}"
        if self.is_waiting() and not self._is_recorded:
            self._is_recorded = True
            self._script.record(step)

    def advance(self) -> None:
        """Lets the calls that wait continue, and holds the node at the next one."""
        self._is_recorded = False
        self._disks.arm_trap(self.node, self._trap)


class CampaignHold(DiskHold):
    """Lets a node get through its start, and holds it when it is about to save its vote for itself.

    The node then asks for votes as soon as it is released, without waiting for an election timeout.
    """

    def __init__(self, script: Script, node: str) -> None:
        super().__init__(script, node, None, "the first campaign")
        self._last_busy_seconds = script.elapsed_seconds
        self._is_campaigning = False

    def is_waiting(self) -> bool:
        """Must be called often, because the node's start advances only then."""
        if not self._is_campaigning and super().is_waiting():
            idle_seconds = self._script.elapsed_seconds - self._last_busy_seconds
            is_serving = self._script.controls.is_serving(self.node)
            self._is_campaigning = is_serving and idle_seconds >= IDLE_SHARE * self._script.failover_seconds
            if not self._is_campaigning:
                self.advance()
                self._last_busy_seconds = self._script.elapsed_seconds
        return self._is_campaigning


class Logs:
    """Holds the syncs of the nodes' logs."""

    def __init__(self, script: Script, point: str) -> None:
        self._script, self._point = script, point

    @classmethod
    async def find(cls, script: Script) -> Logs:
        """Watches a few updates to learn which sync belongs to the log. If there is none, holds never take effect."""
        disks = real_controls(script).context.disks
        counts: Counter[str] = Counter()
        try:
            for _ in range(SAMPLES):
                for node in script.nodes:
                    disks.arm_trap(node, Trap(TrapMode.BEFORE, only=NO_POINT))
                if not await script.wait_for_updates(UPDATES_PER_SAMPLE):
                    break
                for node in script.nodes:
                    counts.update(point for point in disks.trap_state(node).seen if point.startswith("sync "))
        finally:
            for node in script.nodes:
                disks.disarm_trap(node)
        point = max(counts, key=counts.__getitem__, default=NO_POINT)
        script.record(f"updates come with `{point}`" if point else "updates come without a sync")
        return cls(script, point)

    def hold(self, node: str) -> DiskHold:
        return DiskHold(self._script, node, self._point, "the sync of the log")


async def wait_for_all(script: Script, holds: Sequence[DiskHold], timeout_seconds: float) -> None:
    """Waits until all of the nodes are held, or the time is over. Each of them is polled all the time."""

    def are_all_waiting() -> bool:
        return sum(hold.is_waiting() for hold in holds) == len(holds)

    await script.wait_until(are_all_waiting, timeout_seconds, POLL_SECONDS)
    for hold in holds:
        hold.record_if_waiting()


async def catch_new_leader(script: Script, holds: Sequence[DiskHold]) -> DiskHold:
    """Waits until one of the nodes is elected, before any of them has synced an entry of the new term.

    Returns the hold of that node. Raises `NoLeaderError`.

    Some stores keep their votes in the log. So a node that waits is let on, one sync at a time, until there is a leader.
    """
    by_node = {hold.node: hold for hold in holds}
    waiting: list[DiskHold] = []

    deadline = script.elapsed_seconds + max(
        ELECTION_TIMEOUT_SECONDS * script.controls.tempo, 3 * script.failover_seconds
    )
    while script.elapsed_seconds < deadline:
        waiting += [hold for hold in holds if hold not in waiting and hold.is_waiting()]
        if leader := script.current_leader(list(by_node)):
            script.record(f"{leader} leads")
            return by_node[leader]
        if waiting:
            waiting.pop(0).advance()
        await script.sleep(POLL_SECONDS if waiting else LEADER_POLL_SECONDS)
    script.record("no leader appeared in time")
    raise NoLeaderError
