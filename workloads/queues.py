"""Queue, stack and log workloads: clients insert unique elements and take them out one at a time.

A work queue redelivers an element until a client acknowledges it. It is drained at the end, which reveals lost
elements. A log keeps its elements, and each client polls from its last offset. At the end, logs are polled from the
beginning.
"""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from splitbrain.checker.models.work_queues import UNACKNOWLEDGED
from splitbrain.workloads.adapter_checks import ANY_SUCCESS, WITHOUT_ACK
from splitbrain.workloads.generator import DRAIN, Op
from splitbrain.workloads.healed_cluster import HealedCluster
from splitbrain.workloads.keys import KeyedGenerator
from splitbrain.workloads.workload import FinalPhase, Workload

# The number of queues in use at a time. Having several reduces contention, because all clients that take from one queue
# compete for the same element.
ACTIVE_KEYS = 6
USES_PER_KEY = 60
PUT_PROBABILITY = 0.55
FIRST_OFFSET = 0  # A poll from this offset reads the whole log.
PILE_MODELS = frozenset({"queue", "unordered-queue", "stack"})  # They deliver each element exactly once.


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


class QueueDrain(FinalPhase):
    """Empties the work queues, so that the checker can tell whether elements were lost.

    An element that was delivered but not acknowledged may take a while to reappear. So while elements are missing, the
    clients keep receiving until the recovery timeout.
    """

    def __init__(self) -> None:
        self._elements: dict[Op, set[Any]] = {}  # what each queue should hold, by the operation that receives from it

    def observe(self, workload: Workload, op: Op) -> None:
        if op.type != "ok" or workload.final != DRAIN:  # A user's copy of a work queue may end differently.
            return
        elements = self._elements.setdefault(Op(workload.name, workload.asked(DRAIN), op.key), set())
        if op.f == workload.update:
            elements.add(op.value)
        elif isinstance(op.value, dict):
            elements.discard(op.value[UNACKNOWLEDGED])
        else:
            elements.discard(op.value)

    def before_final_reads(self, cluster: HealedCluster) -> None:
        deadline_ns = cluster.now() + cluster.recovery_timeout_ns
        while (remaining := self._count_elements()) and cluster.can_wait_until(deadline_ns):
            cluster.send_to_every_node([op for op, elements in self._elements.items() if elements], deadline_ns)
            if self._count_elements() == remaining:
                cluster.wait_before_retry(deadline_ns)

    def _count_elements(self) -> int:
        return sum(map(len, self._elements.values()))


QUEUE = Workload(
    name="queue",
    model="queue",
    description=(
        "put elements into queues and take out the oldest; finds elements that are lost, repeated or out of order"
    ),
    kinds=("enqueue", "dequeue"),
    generator=lambda seed: PileGenerator(seed, "queue", "q", "enqueue", "dequeue"),
    update="enqueue",
    final="dequeue",
    returns_value=frozenset({"dequeue"}),
    adapter_scripts=(
        (
            ("enqueue", 1, ANY_SUCCESS),
            ("enqueue", 2, ANY_SUCCESS),
            ("dequeue", None, 1),
            ("dequeue", None, 2),
            ("dequeue", None, None),
        ),
    ),
)

KAFKA = replace(
    QUEUE,
    name="kafka",
    model="kafka",
    description=(
        "send messages to logs and poll them by their offsets; finds those that are lost, repeated or out of order"
    ),
    kinds=("send", "poll"),
    generator=lambda seed: PileGenerator(seed, "kafka", "log", "send", "poll"),
    update="send",
    # As in Maelstrom's Kafka workload, a poll may lag behind and omit the newest messages. But each poll must continue
    # at the offset where the same client's previous poll ended.
    eventual=True,
    final="poll",
    returns_value=frozenset({"send", "poll"}),
    final_arguments=lambda _: (FIRST_OFFSET,),
    adapter_scripts=(),
    checks_order=False,
)

STACK = Workload(
    name="stack",
    model="stack",
    description="like queue, but the newest element comes out first",
    kinds=("push", "pop"),
    generator=lambda seed: PileGenerator(seed, "stack", "st", "push", "pop"),
    update="push",
    final="pop",
    returns_value=frozenset({"pop"}),
    adapter_scripts=(
        (("push", 1, ANY_SUCCESS), ("push", 2, ANY_SUCCESS), ("pop", None, 2), ("pop", None, 1), ("pop", None, None)),
    ),
)

WORK_QUEUE = replace(
    QUEUE,
    name="work-queue",
    model="work-queue",
    description=(
        "receive elements and acknowledge them; finds those that are lost, out of order, or redelivered afterwards"
    ),
    kinds=("enqueue", "receive"),
    generator=lambda seed: PileGenerator(seed, "work-queue", "wq", "enqueue", "receive"),
    final=DRAIN,
    final_phase=QueueDrain,
    adapter_methods={DRAIN: "receive"},
    returns_value=frozenset({"receive", DRAIN}),
    adapter_scripts=(
        (
            ("enqueue", 1, ANY_SUCCESS),
            ("receive", WITHOUT_ACK, ANY_SUCCESS),
            ("receive", None, lambda element, _earlier: element is not None),
        ),
    ),
    checks_order=False,
)

UNORDERED_WORK_QUEUE = replace(
    WORK_QUEUE,
    name="unordered-work-queue",
    model="unordered-work-queue",
    description="like work-queue, but any element may come out first",
    generator=lambda seed: PileGenerator(seed, "unordered-work-queue", "uq", "enqueue", "receive"),
)
