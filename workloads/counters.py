"""Counter workloads: clients add to a counter and read its value.

`g-counter` and `pn-counter` come from Maelstrom. `g-counter` only increments, while `pn-counter` also decrements. Both
allow stale reads during the run, but every node must return the correct total at the end. The `counter` workload
requires every read to be linearizable.
"""

from __future__ import annotations

from msgspec.structs import replace

from splitbrain.workloads.adapter_checks import ANY_SUCCESS
from splitbrain.workloads.generator import Op
from splitbrain.workloads.keys import KeyedGenerator
from splitbrain.workloads.workload import Workload

READ_PROBABILITY = 0.3
ACTIVE_KEYS = 3
USES_PER_KEY = 80
# The largest amount that one operation adds. It is small to keep checking fast: the checker must consider every total
# that the additions with unknown outcomes could have produced.
MAX_AMOUNT = 5


class AmountGenerator(KeyedGenerator):
    """Generates additions to a counter and reads of it. If `negative` is true, half of the amounts are negative.

    By default there is one counter, so that stores without keys can be tested too. If `several` is true, the generator
    keeps moving on to new counters. That keeps each counter's history short enough to check for linearizability.
    """

    def __init__(self, seed: int, workload: str, *, negative: bool, several: bool = False) -> None:
        super().__init__(seed, workload, workload, ACTIVE_KEYS, USES_PER_KEY)
        self._signs = [1]
        if negative:
            self._signs.append(-1)
        self._has_several_keys = several

    def next_op(self, now: int, free: int) -> Op | None:
        key = self._workload
        if self._has_several_keys:
            key = self._next_key()
        if self._draw.random() < READ_PROBABILITY:
            return Op(self._workload, "read", key)
        amount = self._draw.choice(self._signs) * self._draw.randint(1, MAX_AMOUNT)
        return Op(self._workload, "add", key, amount)


G_COUNTER = Workload(
    name="g-counter",
    model="counter",
    description="add amounts to a counter; at the end, every node must return their sum",
    kinds=("add", "read"),
    generator=lambda seed: AmountGenerator(seed, "g-counter", negative=False),
    update="add",
    adapter_methods={"add": "increase", "read": "total"},
    eventual=True,
    adapter_scripts=((("increase", 2, ANY_SUCCESS), ("increase", 3, ANY_SUCCESS), ("total", None, 5)),),
)

PN_COUNTER = replace(
    G_COUNTER,
    name="pn-counter",
    description="like g-counter, with negative amounts too",
    generator=lambda seed: AmountGenerator(seed, "pn-counter", negative=True),
)

COUNTER = replace(
    G_COUNTER,
    name="counter",
    description="like g-counter, but every read must be linearizable; finds amounts that are lost or counted twice",
    generator=lambda seed: AmountGenerator(seed, "counter", negative=False, several=True),
    eventual=False,
)
