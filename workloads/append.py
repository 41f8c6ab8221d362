"""List workloads: clients append unique elements to lists and read whole lists.

A read of a list shows every append that took effect, in order. A single read can therefore reveal a lost, duplicated
or reordered write that a register would have overwritten. In our measurements, this finds about twice as many lost
writes.

The `sessions` workload sends each append twice, like a client that missed the first response. Both requests carry the
same session and sequence number, so the append must take effect only once. A store that forgets its earlier response
appends the element twice, and every later read shows the duplicate.
"""

from __future__ import annotations

from msgspec.structs import replace

from splitbrain.workloads.adapter_checks import ANY_SUCCESS
from splitbrain.workloads.generator import Op
from splitbrain.workloads.keys import KeyedGenerator
from splitbrain.workloads.workload import Workload

NAME = "append"
ACTIVE_KEYS = 4
USES_PER_KEY = 160
APPEND_PROBABILITY = 0.5


class AppendGenerator(KeyedGenerator):
    def __init__(self, seed: int, name: str = NAME, prefix: str = "a") -> None:
        super().__init__(seed, name, prefix, ACTIVE_KEYS, USES_PER_KEY)

    def next_op(self, now: int, free: int) -> Op | None:
        key = self._next_key()
        if self._draw.random() >= APPEND_PROBABILITY:
            return Op(self._workload, "read", key)
        return Op(self._workload, "append", key, self._new_value())


APPEND = Workload(
    name=NAME,
    model="append",
    description="append unique elements to lists and read whole lists; finds lost, repeated and reordered writes",
    kinds=("append", "read"),
    generator=AppendGenerator,
    update="append",
    adapter_methods={"read": "elements"},
    is_flexible=True,
)

SESSIONS = replace(
    APPEND,
    name="sessions",
    description="append to lists, and send each request twice; finds updates that take effect twice",
    generator=lambda seed: AppendGenerator(seed, "sessions", "once"),
    adapter_methods={"append": "append-twice", "read": "elements"},
    adapter_scripts=((("append-twice", 1, ANY_SUCCESS), ("append-twice", 2, ANY_SUCCESS), ("elements", None, [1, 2])),),
)
