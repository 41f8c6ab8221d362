"""Holds real nodes in their syncs, so that a move can strike between two steps of an election.

Nothing here knows a file name. The sync of the log is the one that comes with every update. A campaign begins with the
first file system call that a node without a leader makes after it has been idle.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import partial

from splitbrain.harness.disk.interface import TrapMode, TrapSpec
from splitbrain.harness.faults.compound.cluster_controls import Injection
from splitbrain.harness.faults.compound.real_driver import real_controls
from splitbrain.harness.faults.compound.script import (
    ELECTION_TIMEOUT_SECONDS,
    LEADER_POLL_SECONDS,
    START_TIMEOUT_SECONDS,
    ActiveInjection,
    NoLeaderError,
    Script,
)

ANY_CALL = TrapSpec(TrapMode.BEFORE)
ANY_SYNC = TrapSpec(TrapMode.BEFORE, pattern="sync *")
NO_CALL = TrapSpec(None)  # it only records the points that a node passes

SAMPLES = 3
UPDATES_PER_SAMPLE = 2
POLL_SECONDS = 0.005  # each poll is a request to the process that answers the node's system calls

# Durations are shares of the store's failover time.
IDLE_SHARE = 1 / 5  # longer than the gaps within a start, and shorter than an election timeout
STALL_SHARE = 1 / 4  # several heartbeats, but less than an election timeout


class DiskHold:
    """Holds a node at its next call that matches a trap. All of its later file system calls then wait too."""

    def __init__(self, script: Script, node: str, trap: TrapSpec) -> None:
        """Releases the node from any earlier hold, without letting a matching call slip through in between."""
        self.node = node
        self._script, self._trap = script, trap
        self._disks = real_controls(script).context.disks
        self.point: str | None = None  # at which the node waits
        self._has_fired = False
        self._disks.arm_trap(node, trap)
        injection = Injection("held sync", partial(self._disks.disarm_trap, node), lambda: self._has_fired or None)
        self.effect = script.track(injection, f"began to hold the disk of {node}", f"released the disk of {node}")

    def is_waiting(self) -> bool:
        self.point = self.point or self._disks.trap_state(self.node).fired_at
        self._has_fired |= self.point is not None
        return self.point is not None

    async def wait(self, timeout_seconds: float) -> None:
        await wait_for_all(self._script, [self], timeout_seconds)

    def advance(self) -> None:
        """Lets the calls that wait continue, and holds the node at the next matching one."""
        self.point = None
        self._disks.arm_trap(self.node, self._trap)


class CampaignHold(DiskHold):
    """Lets a node get through its start, and holds it when it is about to save its vote for itself.

    The node then asks for votes as soon as it is released, without waiting for an election timeout.
    """

    def __init__(self, script: Script, node: str) -> None:
        super().__init__(script, node, ANY_CALL)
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


async def wait_for_starts(script: Script, nodes: Sequence[str], campaigns: Sequence[CampaignHold]) -> None:
    """Waits until the nodes serve, and meanwhile polls the holds, which would otherwise block a start."""

    def are_serving() -> bool:
        for campaign in campaigns:
            campaign.is_waiting()
        return all(map(script.controls.is_serving, nodes))

    await script.wait_until(are_serving, START_TIMEOUT_SECONDS * script.controls.time_scale, POLL_SECONDS)


async def find_log_sync(script: Script) -> TrapSpec:
    """Watches a few updates, and returns a trap for the sync that most of them come with, or else for any sync."""
    disks = real_controls(script).context.disks
    counts: Counter[str] = Counter()
    try:
        for _ in range(SAMPLES):
            for node in script.nodes:
                disks.arm_trap(node, NO_CALL)
            if not await script.wait_for_updates(UPDATES_PER_SAMPLE):
                break
            for node in script.nodes:
                counts.update(point for point in disks.trap_state(node).seen if point.startswith("sync "))
    finally:
        for node in script.nodes:
            disks.disarm_trap(node)
    if not counts:
        return ANY_SYNC
    return TrapSpec(TrapMode.BEFORE, only=max(counts, key=counts.__getitem__))


async def wait_for_all(script: Script, holds: Sequence[DiskHold], timeout_seconds: float) -> bool:
    """Waits until all of the nodes are held, and returns whether they are. Each of them is polled all the time."""

    def are_all_waiting() -> bool:
        return sum(hold.is_waiting() for hold in holds) == len(holds)

    if not await script.wait_until(are_all_waiting, timeout_seconds, POLL_SECONDS):
        return False
    for hold in holds:
        script.record(f"{hold.node} waits before `{hold.point}`")
    return True


async def cut_power_in_sync(script: Script, nodes: Sequence[str]) -> ActiveInjection:
    """Cuts the power of the nodes while they wait in a sync of several updates, which they may have acknowledged.

    A node that works in a single loop takes no updates while it waits. So one sync is held for a batch to build up, and
    the power is cut in the next one.
    """
    stall_seconds = STALL_SHARE * script.failover_seconds
    holds = [DiskHold(script, node, ANY_SYNC) for node in nodes]
    await script.sleep(stall_seconds)
    for hold in holds:
        hold.advance()
    await script.sleep(stall_seconds)
    for hold in holds:
        if hold.is_waiting():
            script.record(f"{hold.node} waits before `{hold.point}`")
    outage = script.cut_power(*nodes)
    script.end(*(hold.effect for hold in holds))
    return outage


async def catch_new_leader(script: Script, holds: Sequence[DiskHold]) -> DiskHold:
    """Lets the nodes take one sync at a time until one of them is elected, and returns the hold of that node.

    Then none of them has synced an entry of the new term. A voter that responds before its vote is durable is even
    still held in the sync of that vote. Raises `NoLeaderError`.
    """
    by_node = {hold.node: hold for hold in holds}
    waiting: list[DiskHold] = []
    timeout_seconds = max(ELECTION_TIMEOUT_SECONDS * script.controls.time_scale, 3 * script.failover_seconds)
    deadline = script.elapsed_seconds + timeout_seconds
    while script.elapsed_seconds < deadline:
        waiting += [hold for hold in holds if hold not in waiting and hold.is_waiting()]
        # Messages that a node has sent before its sync arrive meanwhile.
        await script.sleep(POLL_SECONDS if waiting else LEADER_POLL_SECONDS / 2)
        if leader := script.current_leader(list(by_node)):
            script.record(f"{leader} leads")
            return by_node[leader]
        if waiting:
            waiting.pop(0).advance()
    script.record(f"no leader appeared within {timeout_seconds:.3g} s")
    raise NoLeaderError
