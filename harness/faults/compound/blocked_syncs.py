"""Blocks real nodes in their fsync calls, so that a fault can be injected between two steps of an election.

To block the right call, this module must recognize when a node syncs its log, and when it starts an election. File
names do not help, because they differ from store to store. So it uses two heuristics:

- If the same sync call recurs with every update, that call syncs the log.
- If a node has no leader, has been idle for a while, and then makes a file system call, it is starting an election.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial

from msgspec.structs import replace

from splitbrain.harness.disk.disk_fault_interface import TrapMode, TrapSpec
from splitbrain.harness.faults.compound.fault_injection_interface import Injection
from splitbrain.harness.faults.compound.real import get_real_node_controller
from splitbrain.harness.faults.compound.scenario_scripting_api import (
    ASSUMED_FAILOVER_SECONDS,
    LEADER_POLL_SECONDS,
    START_TIMEOUT_SECONDS,
    ActiveInjection,
    NoLeaderError,
    Script,
    ScriptAbortedError,
)
from splitbrain.harness.faults.process.clock import call_on_each_process_clock
from splitbrain.harness.faults.step import LEADER_LINE, Effect
from splitbrain.harness.process.faketime import CLOCK_MONOTONIC, ClockBusyError

ANY_CALL = TrapSpec(TrapMode.BEFORE)
ANY_SYNC = TrapSpec(TrapMode.BEFORE, pattern="sync *")
ANY_RENAME = TrapSpec(TrapMode.BEFORE, pattern="rename *")
# A rule for intercepting a node's file system calls that records them, but blocks none.
RECORD_ONLY = TrapSpec(None)

LOG_SYNC_SAMPLE_COUNT = 3
UPDATES_PER_SAMPLE = 2
# How often to check whether a node is blocked in a system call. Each check is a request to the helper process that
# intercepts the node's system calls. Polling faster would keep that process busy, and so slow the node down.
TRAP_POLL_SECONDS = 0.005

# This threshold helps to detect when a restarted node begins an election. The node makes file system calls during
# startup, and is then idle until its election timer fires. So the first call after a long idle period marks the start
# of an election.
#
# The value is the minimum length of that idle period, as a fraction of the leader failover time. It should be longer
# than any pause during startup, but shorter than an election timeout.
IDLE_SHARE = 1 / 5
# A disk is stalled for this fraction of the time that the cluster needs to replace a leader. The stall then lasts
# several heartbeats, but less than an election timeout.
STALL_SHARE = 1 / 4
LONG_STALL_SHARE = 1.5
# After its clock has resumed, a candidate gets this fraction of a failover to reconnect to restarted nodes.
RECONNECT_SHARE = 0.1
MAX_HELD_RENAMES = 3


class SyncBlocker:
    """Freezes a node's disk: blocks the next file system call that matches `trap`, and all calls after it."""

    def __init__(self, script: Script, node: str, trap: TrapSpec) -> None:
        """Starts to watch the node's system calls. `trap` says which call to block.

        Any earlier rule for blocking calls is replaced atomically, so that no call slips through.
        """
        self.node = node
        self.blocked_point: str | None = None
        self._script, self._trap = script, trap
        self._disks = get_real_node_controller(script).ctx.disks
        self.has_ever_blocked = False
        step = script.controls.steps.begin_anew(Effect.SLOWDOWN, [node], f"the disk of {node} was held")
        self._disks.arm_trap(node, trap)
        injection = Injection(
            "held sync", partial(self._disks.disarm_trap, node), lambda: self.has_ever_blocked or None
        )
        self.active_injection = script.track_injection(
            step, injection, f"began to hold the disk of {node}", f"released the disk of {node}"
        )

    def is_node_blocked(self) -> bool:
        self.blocked_point = self.blocked_point or self._disks.trap_state(self.node).fired_at
        self.has_ever_blocked |= self.blocked_point is not None
        return self.blocked_point is not None

    async def wait_until_blocked(self, timeout_seconds: float) -> None:
        await wait_until_all_blocked(self._script, [self], timeout_seconds)

    def advance_to_next_call(self) -> None:
        """Lets the blocked calls continue, and blocks the node again at its next matching call."""
        self.blocked_point = None
        self._disks.arm_trap(self.node, self._trap)

    def record_blocked_point(self) -> None:
        self._script.record_line(f"{self.node} waits before `{self.blocked_point}`")


class CampaignBlocker(SyncBlocker):
    """Blocks a restarted node when it starts an election, just before it persists its vote for itself.

    This lets a fault choose the moment of the election. Once the node is unblocked, it requests votes at once, without
    waiting for an election timeout.

    A node whose timers run during a sync would give the election up meanwhile. `stops_clock` prevents that.
    """

    def __init__(self, script: Script, node: str) -> None:
        super().__init__(script, node, ANY_CALL)
        self._last_call_seconds = script.elapsed_seconds
        self._has_made_calls = False
        self._is_campaigning = False
        self.stops_clock = False
        self.is_clock_stopped = False

    def is_node_blocked(self) -> bool:
        """Returns whether the restarted node has begun an election, and is now blocked in a file system call.

        This method also drives the node's startup. The node stops at every file system call, and continues only when
        this method is called. So callers must poll often, or the node starts very slowly.
        """
        if not self._has_made_calls and not self._script.controls.is_serving(self.node):
            self._last_call_seconds = self._script.elapsed_seconds  # Loading the program is not idle time.
        if not self._is_campaigning and super().is_node_blocked():
            self._has_made_calls = True
            idle_seconds = self._script.elapsed_seconds - self._last_call_seconds
            is_serving = self._script.controls.is_serving(self.node)
            self._is_campaigning = is_serving and idle_seconds >= IDLE_SHARE * self._script.failover_seconds
            if not self._is_campaigning:
                self.advance_to_next_call()
                self._last_call_seconds = self._script.elapsed_seconds
            elif self.stops_clock:
                self._script.stop_clock(self.node)
                self.is_clock_stopped = True
        return self._is_campaigning

    async def resume_clock(self) -> None:
        """Lets the clock go on from where it stopped. Correcting it would fire the election timer."""
        if not self.is_clock_stopped:
            return
        self.is_clock_stopped = False
        script = self._script
        node = get_real_node_controller(script).ctx.nodes[self.node]
        try:
            call_on_each_process_clock(node, lambda clocks: clocks.skew_clock(CLOCK_MONOTONIC))
        except ClockBusyError as error:
            raise ScriptAbortedError from error
        script.record_line(f"let the clock of {self.node} go on")
        await script.sleep(RECONNECT_SHARE * script.failover_seconds)


class RenameBlocker(SyncBlocker):
    """Holds a node before a rename, and cuts it off until its election timer has fired.

    Most stores install a snapshot with a rename. They rename other files too, so each kind of file is held once.
    """

    def __init__(self, script: Script, node: str) -> None:
        super().__init__(script, node, ANY_RENAME)

    async def interrupt_until(self, condition: Callable[[], bool], timeout_seconds: float) -> bool:
        """Returns False after a timeout, which starts anew with each held rename."""
        script = self._script
        # A measured failover is far too short if its election was already under way.
        min_seconds = ASSUMED_FAILOVER_SECONDS * script.controls.time_scale
        while await script.wait_until(
            lambda: self.is_node_blocked() or condition(), timeout_seconds, TRAP_POLL_SECONDS
        ):
            if self.blocked_point is None:
                return True
            self.record_blocked_point()
            isolation = script.isolate(self.node)
            await script.sleep(max(min_seconds, LONG_STALL_SHARE * script.failover_seconds))
            held_points = self._trap.avoid | {self.blocked_point}
            self._trap = replace(ANY_RENAME, avoid=held_points) if len(held_points) < MAX_HELD_RENAMES else RECORD_ONLY
            self.advance_to_next_call()
            script.undo(isolation)
        return False


async def wait_until_started(script: Script, nodes: Sequence[str], blockers: Sequence[CampaignBlocker]) -> None:
    """Waits until the nodes accept connections.

    Each of the `blockers` stops a starting node at every file system call, and lets it continue only when the blocker
    is polled. So this function keeps polling the blockers while it waits. Otherwise their nodes would never finish
    starting.
    """

    def poll_blockers_and_check_serving() -> bool:
        for blocker in blockers:
            blocker.is_node_blocked()
        return all(map(script.controls.is_serving, nodes))

    timeout_seconds = START_TIMEOUT_SECONDS * script.controls.time_scale
    await script.wait_until(poll_blockers_and_check_serving, timeout_seconds, TRAP_POLL_SECONDS)


async def identify_log_fsync(script: Script) -> TrapSpec:
    """Finds out which sync call writes the store's log, and returns a rule (`TrapSpec`) for blocking that call.

    It watches a few updates, and picks the sync that occurs most often. If it sees none, the rule blocks any sync.
    """
    disks = get_real_node_controller(script).ctx.disks
    counts: Counter[str] = Counter()
    try:
        for _ in range(LOG_SYNC_SAMPLE_COUNT):
            for node in script.nodes:
                disks.arm_trap(node, RECORD_ONLY)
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


async def wait_until_all_blocked(script: Script, blockers: Sequence[SyncBlocker], timeout_seconds: float) -> bool:
    """Waits until the node of each `SyncBlocker` is blocked in a system call. Returns False after a timeout."""

    def are_all_nodes_blocked() -> bool:
        # `is_node_blocked` must be called for every node, because it has a side effect: it lets a node that is still
        # starting continue to its next file system call. So use `sum`, because `all` would stop at the first False.
        return sum(blocker.is_node_blocked() for blocker in blockers) == len(blockers)

    if not await script.wait_until(are_all_nodes_blocked, timeout_seconds, TRAP_POLL_SECONDS):
        return False
    for blocker in blockers:
        blocker.record_blocked_point()
    return True


async def cut_power_during_sync(script: Script, nodes: Sequence[str]) -> ActiveInjection:
    """Cuts the nodes' power in the middle of syncing several updates, which they may have acknowledged already.

    Blocking one sync is not enough to collect several unsynced updates, because a node with a single event loop handles
    no requests while it is blocked. So this function blocks two syncs:

    1. While the first sync is blocked, new updates queue up.
    2. The first sync is released. The node writes the queued updates, and starts a second sync.
    3. The second sync is blocked, and the power is cut.
    """
    stall_seconds = STALL_SHARE * script.failover_seconds
    blockers = [SyncBlocker(script, node, ANY_SYNC) for node in nodes]
    await script.sleep(stall_seconds)
    for blocker in blockers:
        blocker.advance_to_next_call()
    if script.parameters.outlasts_failover:
        stall_seconds = LONG_STALL_SHARE * script.failover_seconds
    await script.sleep(stall_seconds)
    for blocker in blockers:
        if blocker.is_node_blocked():
            blocker.record_blocked_point()
    outage = script.cut_power(*nodes)
    script.undo(*(blocker.active_injection for blocker in blockers))
    return outage


async def release_syncs_one_by_one_until_elected(
    script: Script, blockers: Sequence[SyncBlocker], timeout_seconds: float | None = None
) -> SyncBlocker:
    """Runs an election one fsync at a time, and stops as soon as a node has won.

    Each of the `blockers` holds one node in its sync calls. This function releases those calls one by one, so that it
    can stop before any node has synced an entry of the new term. That is a good moment for a power cut: a buggy node
    that has sent its vote without syncing it then forgets the vote.

    Returns the winner's blocker. Raises `NoLeaderError` if no node wins in time.
    """
    blocker_by_node = {blocker.node: blocker for blocker in blockers}
    release_queue: list[SyncBlocker] = []
    timeout_seconds = timeout_seconds or script.election_timeout_seconds
    deadline = script.elapsed_seconds + timeout_seconds
    while script.elapsed_seconds < deadline:
        release_queue += [blocker for blocker in blockers if blocker not in release_queue and blocker.is_node_blocked()]
        # A node may have sent messages just before its sync was blocked. The sleep lets those messages arrive.
        await script.sleep(TRAP_POLL_SECONDS if release_queue else LEADER_POLL_SECONDS / 2)
        if leader := script.current_leader(list(blocker_by_node)):
            script.record_line(LEADER_LINE.format(leader))
            return blocker_by_node[leader]
        if release_queue:
            release_queue.pop(0).advance_to_next_call()
    script.record_line(f"no leader appeared within {timeout_seconds:.3g} s")
    raise NoLeaderError
