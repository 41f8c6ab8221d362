"""String workloads: clients put, get and delete strings.

The `big` workload uses very long keys and values, because stores often have separate code paths for sending and storing
large data.
"""

from __future__ import annotations

from msgspec.structs import replace

from splitbrain.workloads.generator import Op
from splitbrain.workloads.keys import KeyedGenerator
from splitbrain.workloads.workload import Workload

ACTIVE_KEYS = 4
USES_PER_KEY = 120
READ_PROBABILITY = 0.5
# The fraction of operations that are puts. Operations that are neither gets nor puts are deletes.
WRITE_PROBABILITY = 0.4
MAX_PADDING_CHARS = 64 * 1024
LONG_KEY = "b" * 480  # A key prefix that is close to the built-in store's limit of 512 bytes per key.
LARGE_VALUE_INTERVAL_NS = 50_000_000  # the minimum time between large values, regardless of the rate of operations


class TextGenerator(KeyedGenerator):
    """Generates gets, deletes and puts of unique strings. With `large`, some strings are padded to a large size."""

    def __init__(self, seed: int, workload: str, prefix: str, *, large: bool) -> None:
        super().__init__(seed, workload, prefix, ACTIVE_KEYS, USES_PER_KEY)
        self._has_large_values = large
        self._next_large_ns = 0

    def next_op(self, now: int, free: int) -> Op | None:
        key = self._next_key()
        roll = self._draw.random()
        if roll < READ_PROBABILITY:
            return Op(self._workload, "get", key)
        if roll >= READ_PROBABILITY + WRITE_PROBABILITY:
            return Op(self._workload, "delete", key)
        value = f"v{self._new_value()}"
        if self._has_large_values and now >= self._next_large_ns:
            self._next_large_ns = now + LARGE_VALUE_INTERVAL_NS
            value += "." * self._draw.randint(1, MAX_PADDING_CHARS)
        return Op(self._workload, "put", key, value)


STRINGS = Workload(
    name="strings",
    model="kv",
    description="put, get and delete strings on several keys",
    kinds=("get", "put", "delete"),
    generator=lambda seed: TextGenerator(seed, "strings", "s", large=False),
    update="put",
    request_kinds={"delete": "delete a key"},
    value=str,
    adapter_methods={"get": "read", "put": "write"},
    final="get",
    returns_value=frozenset({"get"}),
    has_ambiguous_reads=True,
)

BIG = replace(
    STRINGS,
    name="big",
    description=(
        "like strings, with keys and values near the size limits; finds values that are cut off or lost in part"
    ),
    generator=lambda seed: TextGenerator(seed, "big", LONG_KEY, large=True),
)
