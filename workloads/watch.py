"""The watch workload: clients write and delete keys with a common prefix, and read the store's change feed.

As in etcd, each change has an increasing number, its revision. A watcher is a stream of changes that stays open between
operations (`harness/adapters/watch_stream_readers.py`). The clients of each node share three watchers, which look for
different bugs:

| watcher | behaviour | tests |
|---|---|---|
| 0 | reconnects only if its stream fails | streams that stay open during partitions and snapshots |
| 1 | often reconnects, and resumes after its last event | resuming a stream, possibly at another node |
| 2 | often jumps to an earlier or a future revision | catching up, and compaction |

A `watch` operation says which watcher to use, and whether to reconnect or jump. Jumps are relative, so that a replay
can repeat them. For example, -50 means 50 revisions before the newest one that the node's watchers have seen.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from splitbrain.workloads.generator import Op
from splitbrain.workloads.keys import KeyedGenerator
from splitbrain.workloads.workload import Workload

WATCH_GUARANTEES = "ordered and complete watches"
KEY_PREFIX = "watched."
WATCHERS = (STEADY_WATCHER, RESUMING_WATCHER, JUMPING_WATCHER) = (0, 1, 2)
# The workload uses many keys and changes each only a few times, so that the checker can detect lost watch events. Some
# stores report only the latest change of a key. So a missing event is not an error if its key changed again later. If
# keys changed often, that would hide nearly every lost event.
ACTIVE_KEYS = 12
USES_PER_KEY = 4
WATCH_PROBABILITY = 0.35
DELETE_PROBABILITY = 0.3
RECONNECT_PROBABILITY = 0.2
JUMPS = (-1000, -200, -50, -10, -3, 5, 30)


class WatchGenerator(KeyedGenerator):
    def __init__(self, seed: int) -> None:
        super().__init__(seed, "watch", KEY_PREFIX, ACTIVE_KEYS, USES_PER_KEY)

    def next_op(self, now: int, free: int) -> Op | None:
        if self._draw.random() < WATCH_PROBABILITY:
            return Op("watch", "watch", KEY_PREFIX, self._choose_watch_request())
        if self._draw.random() < DELETE_PROBABILITY:
            return Op("watch", "delete", self._next_key())
        return Op("watch", "write", self._next_key(), self._new_value())

    def final_ops(self) -> list[Op]:
        return WATCH.final_ops(())

    def _choose_watch_request(self) -> dict[str, Any]:
        watcher = self._draw.choice(WATCHERS)
        if watcher == STEADY_WATCHER or self._draw.random() >= RECONNECT_PROBABILITY:
            return {"watcher": watcher}
        if watcher == RESUMING_WATCHER:
            return {"watcher": watcher, "resume": True}
        return {"watcher": watcher, "jump": self._draw.choice(JUMPS)}


class WatchWorkload(Workload, frozen=True):
    def final_ops(self, asked: Iterable[tuple[str, Any]]) -> list[Op]:
        """Returns a single delete, which is sent at the end of the run to test whether each node still responds.

        A watch would be useless for this test, because even a healthy watch is silent while no key changes.

        No final reads are needed. Instead, `harness/driver/wait_for_watch_clients.py` waits for the watchers to catch
        up.
        """
        return [Op(self.name, self.final, f"{KEY_PREFIX}end")]


WATCH = WatchWorkload(
    name="watch",
    model="watch",
    says="write and delete keys while watching them; finds events that are missing, repeated or out of order",
    kinds=("write", "delete", "watch"),
    make=WatchGenerator,
    update="write",
    asked_as={"watch": "watch-changes"},
    promise=WATCH_GUARANTEES,  # Watches must be ordered and complete even if the store allows stale reads.
    final="delete",
    answers=frozenset({"write", "delete", "watch"}),
    reads=frozenset({"watch"}),
)
