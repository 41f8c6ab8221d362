"""Set workloads: clients add elements and read the whole set, or add, remove and look up single elements.

The `g-set` and `broadcast` workloads come from Maelstrom. `g-set` adds elements to a set, and `broadcast` sends
messages that must reach every node. Both are checked in the same way: nodes may lag behind during the run, but every
node must have every element at the end.
"""

from __future__ import annotations

from msgspec.structs import replace

from splitbrain.workloads.adapter_checks import ANY_SUCCESS, ResultPredicate
from splitbrain.workloads.generator import Op
from splitbrain.workloads.keys import KeyedGenerator
from splitbrain.workloads.workload import Workload

# The fraction of operations that are reads. It is the same as in Maelstrom, so that both tools report comparable
# numbers of messages per operation.
READ_PROBABILITY = 0.5
ACTIVE_KEYS = 3
USES_PER_KEY = 300
DISTINCT_ELEMENTS = 4  # the number of different elements that the `elements` workload uses
READ_PAUSE_NS_PER_ELEMENT = 15_000
"""The minimum average time between reads, per element that has been added to the set.

A read returns the whole set, so large sets are read less often, regardless of the rate of operations.
"""


class GrowingGenerator(KeyedGenerator):
    """Generates additions to one set, and reads of it.

    Using only one set means that the workload also runs on stores that have no keys. The set's key is the workload's
    name.
    """

    def __init__(self, seed: int, workload: str) -> None:
        super().__init__(seed, workload, workload, ACTIVE_KEYS, USES_PER_KEY)
        self._next_read_ns = 0
        self._pending_reads = 0

    def next_op(self, now: int, free: int) -> Op | None:
        if self._draw.random() < READ_PROBABILITY:
            self._pending_reads += 1
        if self._pending_reads and now >= self._next_read_ns:
            self._next_read_ns += READ_PAUSE_NS_PER_ELEMENT * self._last_value
            self._pending_reads -= 1
            return Op(self._workload, "read", self._workload)
        return Op(self._workload, "add", self._workload, self._new_value())


def _expect_superset_of(*elements: int) -> ResultPredicate:
    """Returns a predicate that tests whether the result of reading a set contains all of these elements.

    Extra elements are allowed. Some stores ignore the key and keep a single set, so a read also returns the elements
    that other tests have added.
    """
    return lambda result, _earlier: set(elements) <= set(result or ())


G_SET = Workload(
    name="g-set",
    model="grow-only-set",
    description="add unique elements to a set; at the end, every node must have all of them",
    kinds=("add", "read"),
    generator=lambda seed: GrowingGenerator(seed, "g-set"),
    update="add",
    adapter_methods={"read": "members"},
    eventual=True,
    adapter_scripts=((("add", 1, ANY_SUCCESS), ("add", 2, ANY_SUCCESS), ("members", None, _expect_superset_of(1, 2))),),
)

BROADCAST = replace(
    G_SET,
    name="broadcast",
    description="send messages to single nodes; at the end, every node must have all of them",
    generator=lambda seed: GrowingGenerator(seed, "broadcast"),
    adapter_methods={"add": "broadcast", "read": "messages"},
    adapter_scripts=(
        (("broadcast", 1, ANY_SUCCESS), ("broadcast", 2, ANY_SUCCESS), ("messages", None, _expect_superset_of(1, 2))),
    ),
)

SET = Workload(
    name="set",
    model="set-full",
    description=(
        "add unique elements to a set and keep reading it; finds acknowledged elements that are lost or not listed"
    ),
    kinds=("add", "read"),
    generator=lambda seed: GrowingGenerator(seed, "set"),
    update="add",
    key="set",
    # After healing all faults, the harness adds one more element to check that writes work again. That element is a
    # negative number, so it cannot collide with the generator's elements.
    value=lambda number: -number,
    adapter_methods={"read": "members"},
    adapter_scripts=G_SET.adapter_scripts,
    is_flexible=True,
    linearizability_model="grow-only-set",
)


class ElementGenerator(KeyedGenerator):
    """Generates adds, removes and lookups on sets.

    It uses only a few distinct elements, so that concurrent operations often touch the same one.
    """

    def __init__(self, seed: int) -> None:
        super().__init__(seed, "elements", "e", ACTIVE_KEYS, USES_PER_KEY)

    def next_op(self, now: int, free: int) -> Op | None:
        kind = self._draw.choice(("add", "add", "remove", "contains", "contains"))
        return Op("elements", kind, self._next_key(), self._draw.randint(1, DISTINCT_ELEMENTS))


ELEMENT_SET = Workload(
    name="elements",
    model="set",
    description="add, remove and look up single elements; finds responses that contradict earlier operations",
    kinds=("add", "remove", "contains"),
    generator=ElementGenerator,
    update="add",
    adapter_methods={"add": "insert"},
    final="contains",
    returns_value=frozenset({"add", "remove", "contains"}),
    final_arguments=lambda _: (1,),
    adapter_scripts=(
        (
            ("contains", 1, False),
            ("insert", 1, True),
            ("insert", 1, False),
            ("contains", 1, True),
            ("remove", 1, True),
            ("remove", 1, False),
            ("contains", 1, False),
        ),
    ),
)
