"""Register workloads: clients read, write and compare-and-set several independent keys.

Every written value is unique, so each read shows which write it saw. A cas expects the value that was last seen at its
key. So concurrent cas operations compete, and about half of all cas operations succeed. A cas on a new or deleted key
expects a value that is never written, and so must fail.

The variants are:

- `hot-key` makes all clients compete for one key.
- `cas` uses cas for almost all updates. The values then form a chain, which even a single wrong cas breaks.
- `stale` reads a node's local state, without contacting other nodes.
- `kv` uses many keys and also deletes them.
- `pair` stores each register in two keys, which transactions write and read together. If a transaction is only partly
  applied, a read finds different values in the two keys, although each key alone looks correct.
"""

from __future__ import annotations

from msgspec.structs import replace

from splitbrain.workloads.adapter_checks import ANY_SUCCESS, REFUSAL
from splitbrain.workloads.generator import UNWRITTEN_VALUE, Op, is_cas_on_missing_key
from splitbrain.workloads.keys import KeyedGenerator
from splitbrain.workloads.workload import Workload

NAME = "register"
ACTIVE_KEYS = 5
USES_PER_KEY = 200
READ_PROBABILITY = 0.45
# The fraction of operations that are writes. Operations that are neither reads nor writes are compare-and-sets.
WRITE_PROBABILITY = 0.30
CAS_ON_MISSING_KEY = "cas:missing-key"


class RegisterGenerator(KeyedGenerator):
    """Generates reads, writes, deletes and compare-and-sets.

    `writes` and `deletes` are the probabilities of a write and of a delete. The remaining updates are compare-and-sets,
    or plain writes if `cas` is false.
    """

    def __init__(
        self,
        seed: int,
        workload: str = NAME,
        prefix: str = "r",
        *,
        cas: bool = True,
        active: int = ACTIVE_KEYS,
        uses: int = USES_PER_KEY,
        writes: float = WRITE_PROBABILITY,
        deletes: float = 0.0,
    ) -> None:
        super().__init__(seed, workload, prefix, active, uses)
        self._has_cas = cas
        self._write_probability = writes
        self._delete_probability = deletes
        self._last_observed: dict[str, object] = {}  # each key's value according to the latest successful operation
        self._updated_keys: set[str] = set()  # the keys with a write or cas since their last delete

    def next_op(self, now: int, free: int) -> Op | None:
        key = self._next_key()
        roll = self._draw.random()
        if roll < READ_PROBABILITY:
            return Op(self._workload, "read", key)
        if roll < READ_PROBABILITY + self._delete_probability and "delete" not in self.disabled_requests:
            self._updated_keys.discard(key)
            return Op(self._workload, "delete", key)
        value = self._new_value()
        is_write = roll < READ_PROBABILITY + self._delete_probability + self._write_probability
        is_missing = key not in self._updated_keys and key not in self._last_observed
        self._updated_keys.add(key)
        has_cas = self._has_cas and "cas" not in self.disabled_requests
        may_cas_missing_key = (
            has_cas and self.generator_version >= 2 and CAS_ON_MISSING_KEY not in self.disabled_requests
        )
        # The very first update is always such a cas, so that even a run with few keys has one.
        if may_cas_missing_key and is_missing and (value == 1 or not is_write):
            return Op(self._workload, "cas", key, [UNWRITTEN_VALUE, value])
        if is_write or not has_cas or key not in self._last_observed:
            return Op(self._workload, "write", key, value)
        return Op(self._workload, "cas", key, [self._last_observed[key], value])

    def observe(self, op: Op) -> None:
        if op.type != "ok":
            return
        if op.f == "cas":
            self._last_observed[op.key] = op.value[1]
        elif op.value is not None:
            self._last_observed[op.key] = op.value
        elif self._delete_probability:
            self._last_observed.pop(op.key, None)


REGISTER = Workload(
    name=NAME,
    model="cas-register",
    description=(
        "read, write and compare-and-set on several keys, with unique values; finds stale reads and lost updates"
    ),
    kinds=("read", "write", "cas"),
    generator=RegisterGenerator,
    update="write",
    request_kinds={
        "cas": "compare-and-set",
        CAS_ON_MISSING_KEY: "compare-and-set on a key that does not exist, which must fail",
    },
    classify=lambda f, argument: (CAS_ON_MISSING_KEY,) if is_cas_on_missing_key(f, argument) else (),
    is_flexible=True,
)

LIN_KV = replace(
    REGISTER,
    name="lin-kv",
    description="the same as register, under its Maelstrom name",
    generator=lambda seed: RegisterGenerator(seed, "lin-kv", "y"),
)

READ_WRITE = replace(
    REGISTER,
    name="read-write",
    model="register",
    description="like register, for stores without compare-and-set",
    kinds=("read", "write"),
    request_kinds={},
    generator=lambda seed: RegisterGenerator(seed, "read-write", "w", cas=False),
)

STALE = replace(
    READ_WRITE,
    name="stale",
    description="read a node's local state, which may be old; finds clients that go back, or miss their own writes",
    generator=lambda seed: RegisterGenerator(seed, "stale", "old", cas=False),
    adapter_methods={"read": "peek"},
    promise="sessions",
    adapter_scripts=((("write", 1, ANY_SUCCESS), ("peek", None, 1)),),
)

HOT_KEY = replace(
    REGISTER,
    name="hot-key",
    description="like register, with all clients on one key",
    generator=lambda seed: RegisterGenerator(seed, "hot-key", "h", active=1),
)

CAS = replace(
    REGISTER,
    name="cas",
    description="change values step by step with compare-and-set; finds a step that was lost or done twice",
    generator=lambda seed: RegisterGenerator(seed, "cas", "c", active=2, writes=0.05),
)

KV = replace(
    REGISTER,
    name="kv",
    model="key-value",
    description="read, write, delete and compare-and-set on many keys; finds deleted values that come back",
    kinds=("read", "write", "delete", "cas"),
    request_kinds={**REGISTER.request_kinds, "delete": "delete a key"},
    generator=lambda seed: RegisterGenerator(seed, "kv", "k", active=20, uses=100, writes=0.25, deletes=0.12),
    adapter_scripts=((("write", 1, ANY_SUCCESS), ("delete", None, ANY_SUCCESS), ("read", None, None)),),
    has_ambiguous_reads=True,
)

PAIR = replace(
    REGISTER,
    name="pair",
    description="read and write two keys in one transaction; finds transactions that take effect only in part",
    generator=lambda seed: RegisterGenerator(seed, "pair", "p"),
    adapter_methods={kind: f"{kind}-pair" for kind in REGISTER.kinds},
    adapter_scripts=(
        (
            ("read-pair", None, None),
            ("write-pair", 1, ANY_SUCCESS),
            ("cas-pair", [5, 6], REFUSAL),
            ("cas-pair", [1, 2], ANY_SUCCESS),
            ("read-pair", None, 2),
        ),
    ),
    needs_snapshot_reads=True,
)
