"""Checks the simulator's invariants during a scenario. A buggy node may continue after a violation."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from splitbrain.harness.sim.invariants.shadow_state import InvariantViolation, is_quorum
from splitbrain.raftnode.messages import Effect, Event, Persist, Reply, Send
from splitbrain.raftnode.storage import Recovered
from tests.support.raftnode.lazy_invariant_checker import LazyInvariantWatch
from tests.support.raftnode.memory_cluster import Node, Watcher


class InvariantMonitor(Watcher):
    """Collects violations as "NAME: MESSAGE". With `strict`, the first violation fails the test instead."""

    def __init__(self, *, strict: bool) -> None:
        self.strict = strict
        self.violations: list[str] = []
        self.wiped_nodes: list[str] = []  # The nodes that lost their disks after something was committed.
        self.has_lost_quorum = False  # A quorum has lost its disks, so the invariants no longer apply.
        self.stop_messages: list[str] = []  # From nodes that refused a leader that lacks committed entries.
        self._watch = LazyInvariantWatch()

    def report_violation(self, name: str, message: str) -> None:
        assert not self.strict, f"{name}: {message}"
        self.violations.append(f"{name}: {message}")

    def _run_check(self, check: Callable[..., None], *arguments: Any) -> None:
        """Runs a check unless an invariant is already violated: later violations may just follow from the first."""
        if not self.violations and not self.has_lost_quorum:
            try:
                check(*arguments)
            except InvariantViolation as error:
                self.report_violation(error.rule, error.message)

    def before_step(self, node: Node, event: Event) -> None:
        self._run_check(self._watch.before_step, node, event)

    def on_step(self, node: Node, event: Event, effects: list[Effect]) -> None:
        self._run_check(self._watch.on_step, node, event, effects)

    def on_durable(self, node: Node, batch: Sequence[Persist]) -> None:
        self._run_check(self._watch.on_durable, node, batch)

    def on_send(self, node: Node, effects: Sequence[Send | Reply]) -> None:
        self._run_check(self._watch.on_send, node, effects)

    def on_crash(self, node: Node) -> None:
        self._run_check(self._watch.on_crash, node)

    def on_restart(self, node: Node, recovered: Recovered) -> None:
        self._run_check(self._watch.on_restart, node, recovered)

    def wiped(self, node: Node) -> None:
        """Stops all checks once a quorum has lost committed entries, because Raft then guarantees nothing."""
        self._watch.wiped(node)
        if self._watch.shadow.commit:
            self.wiped_nodes.append(node.id)
            self.has_lost_quorum = is_quorum(self._watch.shadow.commit_groups, self.wiped_nodes)

    def overruled(self, node: Node, reason: str) -> None:
        self.stop_messages.append(f"{node.id} stops: {reason}")
