"""Who judges a scenario: the simulator's invariants. The right node must not break one; a wrong one may go on after it did."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from meeting_watch import LazyInvariantWatch
from memory_cluster import Node, Watcher

from splitbrain.harness.simulation.seen import BrokenInvariant, is_quorum
from splitbrain.raftnode.messages import Effect, Event, Persist, Reply, Send
from splitbrain.raftnode.storage import Recovered


class Judge(Watcher):
    """`broken`: what was broken, as NAME: SENTENCE. Strict: that is an error at once."""

    def __init__(self, *, strict: bool) -> None:
        self.strict = strict
        self.broken: list[str] = []
        self.empty: list[str] = []  # nodes that have lost their disks, and commits with them
        self.lost = False  # they are so many that nothing more can be judged
        self.stopped: list[str] = []  # nodes that would not follow a leader that has lost what is committed
        self._watch = LazyInvariantWatch()

    def claim(self, name: str, sentence: str) -> None:
        """Something that must hold does not."""
        assert not self.strict, f"{name}: {sentence}"
        self.broken.append(f"{name}: {sentence}")

    def _ask(self, judge: Callable[..., None], *facts: Any) -> None:
        """Only the first broken invariant counts: what comes after it may follow from it."""
        if not self.broken and not self.lost:
            try:
                judge(*facts)
            except BrokenInvariant as error:
                self.claim(error.name, error.sentence)

    def before(self, node: Node, event: Event) -> None:
        self._ask(self._watch.before, node, event)

    def after(self, node: Node, event: Event, effects: list[Effect]) -> None:
        self._ask(self._watch.after, node, event, effects)

    def durable(self, node: Node, batch: Sequence[Persist]) -> None:
        self._ask(self._watch.durable, node, batch)

    def left(self, node: Node, effects: Sequence[Send | Reply]) -> None:
        self._ask(self._watch.left, node, effects)

    def crashed(self, node: Node) -> None:
        self._ask(self._watch.crashed, node)

    def restarted(self, node: Node, recovered: Recovered) -> None:
        self._ask(self._watch.restarted, node, recovered)

    def wiped(self, node: Node) -> None:
        """Once most nodes have lost what was committed, nothing holds of the cluster as a whole any more."""
        self._watch.wiped(node)
        if self._watch.record.commit:
            self.empty.append(node.id)
            self.lost = is_quorum(self._watch.record.groups, self.empty)

    def overruled(self, node: Node, why: str) -> None:
        self.stopped.append(f"{node.id} stops: {why}")
