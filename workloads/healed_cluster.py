"""Declares what a workload's final phase can do with the cluster, in real and in simulated time alike."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from splitbrain.workloads.generator import Op


class HealedCluster(Protocol):
    """The cluster after the last fault. Operations go into the history, and deadlines are on the cluster's clock."""

    @property
    def time_scale(self) -> float:
        """The factor by which fixed timeouts must be lengthened for this store."""

    @property
    def recovery_timeout_ns(self) -> int: ...

    def now(self) -> int: ...

    def can_wait_until(self, deadline_ns: int) -> bool:
        """Returns False once the deadline has passed or a node has failed. Every loop must test this."""

    def has_node_failure(self) -> bool:
        """Returns whether a node has failed in a way that ends the run."""

    def has_lasting_disagreement(self) -> bool:
        """Returns whether final reads still differed between the nodes when their time to catch up was over."""

    def has_had_clock_fault(self) -> bool: ...

    def count_disruptions(self) -> int:
        """Returns a number that grows with each election and each crash of a node."""

    def wait_before_retry(self, deadline_ns: int) -> None:
        """Pauses briefly, but not beyond the deadline."""

    def list_nodes(self) -> list[str]:
        """Returns the nodes that are expected to serve and have a client of their own."""

    def is_corrupted(self, node: str) -> bool:
        """Returns whether a fault has damaged the node's files, which allows it to stop serving."""

    def run_operation(self, op: Op, node: str, timeout_ns: int) -> Op | None:
        """Sends `op` through a client of one of `list_nodes`. Returns its completion if that is ok, or else None."""

    def send_to_every_node(self, ops: Sequence[Op], deadline_ns: int) -> None:
        """Sends each operation once to every node, concurrently, and waits for their completions."""

    def report_unresponsive_node(self, workload: str, node: str) -> None:
        """Records that the node has not served the workload within the recovery timeout, so the run cannot pass."""

    def print_message(self, message: str) -> None: ...
