"""The interface between a move and the cluster on which it runs, real or simulated."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Protocol

from splitbrain.harness.cluster import Edge


@dataclass(frozen=True)
class Injection:
    """A simple fault that is in force."""

    mechanism: str
    undo: Callable[[], object]
    # Checks from outside whether the fault is effective, and returns None if that cannot be seen at the moment.
    verify: Callable[[], bool | None]


class ClusterControls(Protocol):
    """Observes a cluster and injects simple faults. Faults on links spare the clients, who can reach every node."""

    has_leader: bool
    time_scale: float
    failover_seconds: list[float]  # how long each failover of this run has taken

    def now_seconds(self) -> float: ...

    def leader_term(self, node: str) -> int:
        """Returns the term in which the node claims to lead, or 0."""
        ...

    def acknowledged_updates(self) -> int: ...

    def is_under_load(self) -> bool: ...

    def is_serving(self, node: str) -> bool: ...

    def await_progress(self, condition: Callable[[], bool], timeout_seconds: float, /) -> bool:
        """Returns whether a condition on acknowledged updates or serving nodes holds.

        On real nodes, this blocks until the condition holds or the time is up, which is cheaper and quicker than a poll.
        """
        ...

    def cut(self, edges: Sequence[Edge]) -> Injection: ...

    def hold(self, edges: Sequence[Edge], window_seconds: float | None) -> Injection:
        """Holds messages back, and delivers them at the end.

        Messages that are sent after the window are dropped, if the network can tell them apart.
        """
        ...

    def hold_connection(self, edge: Edge) -> Injection:
        """Holds back the connection that carries the largest messages. Other connections keep working."""
        ...

    def delay(self, edges: Sequence[Edge], seconds: float) -> Injection: ...

    def pause(self, node: str) -> Injection: ...

    def kill(self, nodes: Sequence[str]) -> Injection: ...

    def expect_power_cut(self, nodes: Sequence[str]) -> None:
        """Tracks the syncs of these nodes exactly from now on, so that a power cut loses the latest writes too."""
        ...

    def cut_power(self, nodes: Sequence[str]) -> Injection: ...

    def stop_clock(self, node: str) -> Injection:
        """Stops the node's monotonic clock."""
        ...

    def set_wall_clock_back(self, node: str, seconds: float) -> Injection: ...
