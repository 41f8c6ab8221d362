"""Lets a pytest test kill and start one node, or pause it at a chosen file system call (a "crash point").

docs/pytest.md describes the API.
"""

from __future__ import annotations

import signal
import time
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters.node_startup import NODE_START_TIMEOUT_SECONDS
from splitbrain.harness.clusters.real_cluster import RealCluster
from splitbrain.harness.disk.crash_point_coverage import WRITE_CALL
from splitbrain.harness.disk.crash_points import SYSCALL_SIGNATURES
from splitbrain.harness.disk.disk_fault_interface import Disks, TrapMode, TrapSpec
from splitbrain.harness.disk.path_patterns import replace_path_counters_with_wildcards
from splitbrain.harness.nodes.output import summarize_node_output
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.text import escape_for_terminal

POLL_INTERVAL_SECONDS = 0.01
CRASH_POINT_TIMEOUT_SECONDS = 20.0
# The kinds of file system calls at which a test can pause a node. There is no kind "open", because open() is reported
# by its effect, as "create" or "truncate". Plain writes are not intercepted, because that would slow down every
# request.
CALL_KINDS = {signature.kind for signature in SYSCALL_SIGNATURES.values()} - {"open", WRITE_CALL}
# Used to record a node's file system calls without pausing the node. Calls are recorded only while a breakpoint (trap)
# is set. This breakpoint is never hit, because it waits for a call with an empty name.
RECORD_ONLY_TRAP = TrapSpec(TrapMode.BEFORE, only="")
# A node is allowed to exit after a test has injected an I/O error into it. This text is recorded as the reason.
FAILED_CALL_EXCUSE = "a call that the test has failed"


class ObservedNode:
    """Records the file system calls of one node, and can pause the node at one of them, like a breakpoint.

    Calls have labels such as `sync wal/*.wal`. In the method names, such a label is a "crash point", and the breakpoint
    is a "trap".
    """

    def __init__(self, cluster: RealCluster, name: str, raise_if_cluster_failed: Callable[[], None]) -> None:
        """Stores the cluster's node with this name.

        `raise_if_cluster_failed` is a callback that raises `ClusterError` if any node has exited unexpectedly.
        """
        self.name = name
        self.process = cluster.nodes[name]
        self.time_scale = max(1.0, cluster.adapter.capabilities.time_scale)
        self.raise_if_cluster_failed = raise_if_cluster_failed
        self._context = cluster.context
        # `_trap` names the file system call at which the node will be paused. Resuming or killing the node clears it.
        self._trap: TrapSpec | None = None
        self._is_in_hold_block = False
        # The distinct file system calls that the node has made so far. The dict is used as an ordered set.
        self._seen_points: dict[str, None] = {}

    @property
    def disks(self) -> Disks:
        if self._context.optional_disks is None:
            raise UsageError("crash points and power cuts need @pytest.mark.splitbrain(..., crash_points=True)")
        return self._context.disks

    @property
    def is_trapped(self) -> bool:
        """Returns whether a test has set a breakpoint on the node's file system calls, even if it is not hit yet."""
        return self._trap is not None

    @property
    def is_undisturbed(self) -> bool:
        return self.process.is_up and not self.is_trapped and not self.process.may_exit

    def start_recording(self) -> None:
        """Starts recording the node's file system calls. Does not cancel a pause that `NodeControl.hold` has set up."""
        self.disks.prepare_power_cut(self.name)
        if not self._is_in_hold_block:
            self._arm_trap(RECORD_ONLY_TRAP)

    def collect_crash_points(self) -> list[str]:
        self._seen_points.update(dict.fromkeys(self.disks.trap_state(self.name).seen))
        return list(self._seen_points)

    @contextmanager
    def use_trap(self, trap: TrapSpec) -> Iterator[None]:
        if self._is_in_hold_block:
            raise UsageError(f"{self.name} has a hold already; a node can have only one at a time")
        self._arm_trap(trap)
        self._trap = trap
        self._is_in_hold_block = True
        try:
            yield
        finally:
            self.release()
            self._is_in_hold_block = False
            self._arm_trap(RECORD_ONLY_TRAP)

    def is_held(self) -> bool:
        return self.is_trapped and self.disks.trap_state(self.name).fired_at is not None

    def release(self) -> None:
        trap, self._trap = self._trap, None
        if trap is None:
            return
        has_fired = self.disks.close_trap(self.name) is not None
        self.disks.release_trap(self.name)
        if has_fired and trap.mode is TrapMode.AFTER:
            self.process.runtime.send_signal(signal.SIGCONT)

    def kill(self) -> None:
        self.raise_if_cluster_failed()
        if self.process.kill_if_running() or self.process.may_exit:
            self.process.mark_down()
        if self.process.await_exit() is None:
            raise ClusterError(f"{self.name} did not exit after SIGKILL")
        # If the test has injected an I/O error, the old process was allowed to exit because of that error. Withdraw
        # that permission, so that the test fails if the restarted node exits by itself.
        self.process.forbid_exit(FAILED_CALL_EXCUSE)
        if self.is_held():
            self.release()

    def cut_power(self, seed: int) -> None:
        disks = self.disks
        self.kill()
        losses = self.process.call_while_down(partial(disks.cut_power, self.name, seed)) or {}
        for path in losses.get("mixed_paths", ()):
            warnings.warn(
                f"the power cut kept all writes to {path}, which {self.name} opens with and without O_DSYNC;"
                " restart the node before those writes, so that Splitbrain can tell them apart",
                stacklevel=3,
            )
        disks.prepare_power_cut(self.name)

    def wait_until(self, condition: Callable[[], bool], seconds: float) -> bool:
        """Polls the condition. Returns True as soon as it holds, or False after the timeout."""
        __tracebackhide__ = True  # pytest omits this frame, so that a failure points to the user's test.
        deadline = time.monotonic() + seconds
        while True:
            is_met = condition()
            self.raise_if_cluster_failed()
            if is_met or time.monotonic() >= deadline:
                return is_met
            time.sleep(POLL_INTERVAL_SECONDS)

    def _arm_trap(self, trap: TrapSpec) -> None:
        # Setting a new breakpoint clears the record of the node's file system calls, so that record is saved first.
        self.collect_crash_points()
        self.disks.arm_trap(self.name, trap)


class NodeControl:
    """Controls one node of a test's cluster. `cluster.node("n1")` returns an instance."""

    def __init__(self, node: ObservedNode, await_recovery: Callable[[str], None]) -> None:
        """Wraps a node. `await_recovery` is called with the node's name after each start."""
        self.name = node.name
        self._node, self._await_recovery = node, await_recovery

    def crash_points(self) -> list[str]:
        """Returns the distinct file system calls that the node has made in this test, such as `sync wal/*.wal`.

        Each of them is a crash point that `hold` accepts. They are in the order of their first occurrence.
        """
        return self._node.collect_crash_points()

    def kill(self) -> None:
        """Kills the node with SIGKILL if it is running. Everything that the node has written stays on disk."""
        self._node.kill()

    def cut_power(self, seed: int = 0) -> None:
        """Simulates a power cut: kills the node, and discards the data that it has written but not synced.

        With the seed 0, all of that data is lost. Any other seed keeps a random part of it.
        """
        self._node.cut_power(seed)

    def start(self) -> None:
        """Starts the node if it is down, and waits until it accepts connections.

        Returns early if `hold` pauses the node during its start-up. Raises `ClusterError` on a timeout.
        """
        __tracebackhide__ = True
        node, process = self._node, self._node.process
        process.start()
        seconds = NODE_START_TIMEOUT_SECONDS * node.time_scale
        if not node.wait_until(lambda: process.is_serving or node.is_held(), seconds):
            output = summarize_node_output(process.output.exit_details()) or "it wrote nothing"
            raise ClusterError(escape_for_terminal(f"{self.name} did not serve within {seconds:g} s; {output}"))
        self._await_recovery(self.name)

    def restart(self) -> None:
        """Kills the node and starts it again."""
        __tracebackhide__ = True
        self.kill()
        self.start()

    @contextmanager
    def hold(self, *, before: str | None = None, after: str | None = None) -> Iterator[Hold]:
        """Pauses the node when it next makes the given file system call, as in `hold(before="sync wal/*.wal")`.

        The `with` block does not wait for the pause, so it can send the requests that cause the call. After the block,
        the node is resumed, or restarted if it is down. Raises `AssertionError` if the node never made the call.
        """
        __tracebackhide__ = True
        trap = _build_hold_trap(before, after)
        hold = Hold(self._node, trap)
        with self._node.use_trap(trap):
            yield hold
            hold.wait()
        # If the test has injected an I/O error, the node might exit because of it at any later time, and disturb the
        # rest of the test. So the node is restarted now.
        if self._node.process.may_exit:
            self.kill()
        self.start()


class Hold:
    """Lets a test resume or kill a node that is stopped at a file system call, or make the call fail.

    Every method first waits until the node has reached that call.
    """

    def __init__(self, node: ObservedNode, trap: TrapSpec) -> None:
        self._node, self._trap = node, trap
        self._point: str | None = None

    def wait(self, seconds: float | None = None) -> str:
        """Waits until the node has stopped at the chosen file system call, and returns the full name of that call.

        Raises `AssertionError` if the node does not make the call in time.
        """
        __tracebackhide__ = True
        if self._point is not None:
            return self._point
        node = self._node
        if seconds is None:
            seconds = CRASH_POINT_TIMEOUT_SECONDS * node.time_scale
        node.wait_until(lambda: node.is_held() or node.process.is_down, seconds)
        state = node.disks.trap_state(node.name)
        if state.fired_at is None:
            raise AssertionError(self._explain_unreached_point(state.seen, seconds))
        if self._trap.mode is TrapMode.AFTER:
            node.wait_until(lambda: node.disks.trap_state(node.name).has_stopped, seconds)
        self._point = state.fired_at
        return self._point

    def release(self) -> None:
        """Lets the node continue."""
        __tracebackhide__ = True
        self.wait()
        self._node.release()

    def fail(self) -> None:
        """Injects an I/O error into the file system call at which the node is paused.

        The error is ENOSPC if the call needs disk space, and EIO otherwise. If the node exits because of the error,
        that does not count as a test failure.
        """
        __tracebackhide__ = True
        node = self._node
        if self._trap.mode is TrapMode.AFTER:
            raise UsageError("a call that has completed cannot fail: use hold(before=...)")
        if not node.is_trapped:
            raise UsageError(f"{node.name} is not held any more, so its call cannot fail")
        self.wait()
        node.process.allow_exit(FAILED_CALL_EXCUSE)
        node.disks.fail_trap(node.name)
        node.release()

    def kill(self) -> None:
        """Kills the node while it is stopped at the chosen file system call."""
        __tracebackhide__ = True
        self.wait()
        self._node.kill()

    def cut_power(self, seed: int = 0) -> None:
        """Kills the stopped node and discards its unsynced data; see `NodeControl.cut_power`."""
        __tracebackhide__ = True
        self.wait()
        self._node.cut_power(seed)

    def _explain_unreached_point(self, seen_points: tuple[str, ...], seconds: float) -> str:
        name, pattern = self._node.name, self._trap.pattern
        if self._node.process.is_down:
            lines = [f"{name} is down, so it cannot reach `{pattern}`: call start() inside the hold"]
        else:
            lines = [f"{name} did not reach `{pattern}` within {seconds:g} s"]
        if seen_points:
            lines += ["During the hold it passed:", *(f"  {point}" for point in seen_points)]
        else:
            lines.append("During the hold it passed no crash point.")
        if earlier := [point for point in self._node.collect_crash_points() if point not in seen_points]:
            lines += ["Before the hold it passed:", *(f"  {point}" for point in earlier)]
        return "\n".join(map(escape_for_terminal, lines))


def _build_hold_trap(before: str | None, after: str | None) -> TrapSpec:
    """Returns the breakpoint for a call such as `hold(before="sync wal/*.wal")`.

    Exactly one of `before` and `after` must be given. Its value must be a kind of file system call, followed by a
    relative path. Raises `UsageError` otherwise.
    """
    point = before or after
    if not isinstance(point, str) or (before and after):
        raise UsageError('hold() takes either before or after, as in hold(before="sync wal/*.wal")')
    kind, _, path = point.partition(" ")
    if not path or path.startswith("/"):
        raise UsageError(f"a crash point is a call and a path in the data folder, like 'sync wal/*.wal', not {point!r}")
    require_known_name("kind of call", kind, CALL_KINDS)
    mode = TrapMode.BEFORE if before else TrapMode.AFTER
    # Numbers in file names are recorded as `*`: `wal/0007.wal` becomes `wal/*.wal`. The user's path is converted in the
    # same way, or it would never match.
    return TrapSpec(mode, pattern=f"{kind} {replace_path_counters_with_wildcards(path)}")
