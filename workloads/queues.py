"""Queue, stack and log workloads: clients insert unique elements and take them out one at a time.

A work queue redelivers an element until a client acknowledges it. It is drained at the end, which reveals lost
elements. A log keeps its elements, and each client polls from its last offset. At the end, logs are polled from the
beginning.
"""

from __future__ import annotations

from msgspec.structs import replace

from splitbrain.workloads.generator import DRAIN, Op
from splitbrain.workloads.keys import KeyedGenerator
from splitbrain.workloads.workload import Workload

# The number of queues in use at a time. Having several reduces contention, because all clients that take from one queue
# compete for the same element.
ACTIVE_KEYS = 6
USES_PER_KEY = 60
PUT_PROBABILITY = 0.55
FIRST_OFFSET = 0  # A poll from this offset reads the whole log.


class PileGenerator(KeyedGenerator):
    """Generates queue or stack operations. `puts` and `takes` name the two operations, such as "push" and "pop"."""

    def __init__(self, seed: int, workload: str, prefix: str, puts: str, takes: str) -> None:
        super().__init__(seed, workload, prefix, ACTIVE_KEYS, USES_PER_KEY)
        self._put_function = puts
        self._take_function = takes

    def next_op(self, now: int, free: int) -> Op | None:
        key = self._next_key()
        if self._draw.random() >= PUT_PROBABILITY:
            return Op(self._workload, self._take_function, key)
        return Op(self._workload, self._put_function, key, self._new_value())


QUEUE = Workload(
    name="queue",
    model="queue",
    says="put elements into queues and take out the oldest; finds elements that are lost, repeated or out of order",
    kinds=("enqueue", "dequeue"),
    make=lambda seed: PileGenerator(seed, "queue", "q", "enqueue", "dequeue"),
    update="enqueue",
    final="dequeue",
    answers=frozenset({"dequeue"}),
)

KAFKA = replace(
    QUEUE,
    name="kafka",
    model="kafka",
    says="send messages to logs and poll them by their offsets; finds those that are lost, repeated or out of order",
    kinds=("send", "poll"),
    make=lambda seed: PileGenerator(seed, "kafka", "log", "send", "poll"),
    update="send",
    # As in Maelstrom's Kafka workload, a poll may lag behind and omit the newest messages. But each poll must continue
    # at the offset where the same client's previous poll ended.
    eventual=True,
    final="poll",
    answers=frozenset({"send", "poll"}),
    closing=lambda _: (FIRST_OFFSET,),
)

STACK = Workload(
    name="stack",
    model="stack",
    says="like queue, but the newest element comes out first",
    kinds=("push", "pop"),
    make=lambda seed: PileGenerator(seed, "stack", "st", "push", "pop"),
    update="push",
    final="pop",
    answers=frozenset({"pop"}),
)

WORK_QUEUE = replace(
    QUEUE,
    name="work-queue",
    model="work-queue",
    says="receive elements and acknowledge them; finds those that are lost, out of order, or redelivered afterwards",
    kinds=("enqueue", "receive"),
    make=lambda seed: PileGenerator(seed, "work-queue", "wq", "enqueue", "receive"),
    final=DRAIN,
    asked_as={DRAIN: "receive"},
    answers=frozenset({"receive", DRAIN}),
)

UNORDERED_WORK_QUEUE = replace(
    WORK_QUEUE,
    name="unordered-work-queue",
    model="unordered-work-queue",
    says="like work-queue, but any element may come out first",
    make=lambda seed: PileGenerator(seed, "unordered-work-queue", "uq", "enqueue", "receive"),
)
