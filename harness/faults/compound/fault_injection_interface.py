"""Defines the interface that multi-step (compound) faults use to control a real or simulated cluster."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Protocol

from splitbrain.harness.cluster import Edge
from splitbrain.harness.faults.recording.recorder import StepRecorder


@dataclass(frozen=True)
class Injection:
    """One injected fault, such as a kill or a partition, with functions to undo it and to check its effect."""

    mechanism: str
    undo: Callable[[], object]
    # `verify` checks whether the fault has taken effect. It returns None if that cannot be observed now.
    verify: Callable[[], bool | None]

    def after_undo(self, callback: Callable[[], object]) -> Injection:
        """Returns a copy whose undo ends by calling `callback`."""

        def undo() -> None:
            self.undo()
            callback()

        return Injection(self.mechanism, undo, self.verify)


class ClusterControls(Protocol):
    """Lets a multi-step fault observe the cluster and inject single faults, such as kills and partitions.

    Its network faults affect only the traffic between nodes. Clients can still reach every node.
    """

    # The controls record kills, power cuts and pauses, since they know which nodes ran. The script records the rest.
    steps: StepRecorder
    has_leader: bool
    can_remove_leader: bool
    time_scale: float
    # This list holds the duration of each failover that compound faults have observed in this run.
    failover_seconds: list[float]

    def now_seconds(self) -> float: ...

    def leader_term(self, node: str) -> int:
        """Returns the term in which the node claims to be the leader, or 0 if it makes no such claim."""
        ...

    def acknowledged_updates(self) -> int: ...

    def is_under_load(self) -> bool: ...

    def is_serving(self, node: str) -> bool: ...

    def await_progress(self, condition: Callable[[], bool], timeout_seconds: float, /) -> bool:
        """Waits until the condition holds or the timeout expires, and returns whether the condition holds.

        The condition may depend only on acknowledged updates and on which nodes are serving, because no other change
        ends the wait. In the simulator, this method checks the condition once and returns at once.
        """
        ...

    def block_links(self, edges: Sequence[Edge]) -> Injection: ...

    def hold_messages(self, edges: Sequence[Edge], window_seconds: float | None) -> Injection:
        """Queues the messages on these links, and delivers them when the fault is undone.

        With `window_seconds=0.1`, only the messages of the next 0.1 s are queued. Later messages are dropped, if the
        network supports that.
        """
        ...

    def hold_connection(self, edge: Edge) -> Injection:
        """Stalls one of the TCP connections on a link: the one with the largest messages. The others keep working."""
        ...

    def delay_messages(self, edges: Sequence[Edge], seconds: float) -> Injection: ...

    def pause_node(self, node: str) -> Injection: ...

    def kill_nodes(self, nodes: Sequence[str]) -> Injection: ...

    def prepare_power_cut(self, nodes: Sequence[str]) -> None:
        """Starts to record precisely which data these nodes have synced. Call this before `cut_power`.

        Without this record, a power cut cannot tell whether the latest writes were synced, so they may survive.
        """
        ...

    def cut_power(self, nodes: Sequence[str]) -> Injection: ...

    def stop_clock(self, node: str) -> Injection:
        """Stops the node's monotonic clock."""
        ...

    def set_wall_clock_back(self, node: str, seconds: float) -> Injection: ...

    def request_transfer(self, leader: str, heir: str) -> Injection:
        """Asks the leader to hand over, without waiting for the result."""
        ...

    def remove_member(self, node: str) -> Injection:
        """Begins to remove the node. Undoing that begins to add it again."""
        ...

    def request_voters(self, node: str, voters: Sequence[str]) -> Injection:
        """Asks this very node once for a change of members, with an unknown outcome. The undo awaits the request."""
        ...

    def has_voters(self, voters: Sequence[str]) -> bool:
        """Returns whether the change to these voters is complete."""
        ...
