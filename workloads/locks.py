"""Lock workloads: clients acquire and release locks.

Mutual exclusion is violated if an acquire succeeds while another holder has the lock.

Normally, a holder is just a number that is passed to `acquire` and `release`. So one client can acquire a lock as
holder 7, and another client can release it as holder 7. A lock with fencing tokens is different: only the client that
acquired it can release it.
"""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from splitbrain.workloads.adapter_checks import ANY_SUCCESS, REFUSAL
from splitbrain.workloads.generator import Op
from splitbrain.workloads.keys import KeyedGenerator
from splitbrain.workloads.workload import Workload

ACTIVE_KEYS = 5
USES_PER_KEY = 60
RELEASE_PROBABILITY = 0.5  # the probability of releasing a lock that is or may be held
REACQUIRE_PROBABILITY = 0.4  # the probability that the holder of a reentrant lock acquires it again
# At the end of a run, the harness tries to acquire each lock, to see whether it is still held. It uses this holder id.
# All other holder ids are 1 or higher.
FINAL_HOLDER = 0


class LockGenerator(KeyedGenerator):
    """Generates operations that acquire and release locks.

    If `again` is true, the lock is reentrant: its holder may acquire it again. If `own` is true, only the client that
    acquired a lock can release it.
    """

    def __init__(self, seed: int, workload: str, prefix: str, *, again: bool = False, own: bool = False) -> None:
        super().__init__(seed, workload, prefix, ACTIVE_KEYS, USES_PER_KEY)
        self._is_reentrant = again
        self._is_owned_by_process = own
        self._releases: dict[str, Op] = {}  # for each lock that may be held, the operation that releases it

    def next_op(self, now: int, free: int) -> Op | None:
        key = self._next_key()
        release = self._releases.get(key)
        if release and self._draw.random() < RELEASE_PROBABILITY:
            return release
        if release and self._is_reentrant and self._draw.random() < REACQUIRE_PROBABILITY:
            return Op(self._workload, "acquire", key, release.value)
        if self._is_owned_by_process:
            return Op(self._workload, "acquire", key)
        return Op(self._workload, "acquire", key, self._new_value())

    def observe(self, op: Op) -> None:
        """Tracks which locks may be held, so that the generator releases them later and none stays locked forever."""
        if op.f == "release" and op.type != "info":
            self._releases.pop(op.key, None)
        elif op.f == "acquire" and self._is_owned_by_process and op.type == "ok":
            self._releases[op.key] = Op(self._workload, "release", op.key, process=op.process)
        elif op.f == "acquire" and not self._is_owned_by_process and op.type != "fail":
            self._releases[op.key] = Op(self._workload, "release", op.key, op.value)


def _exceeds_earlier_tokens(token: Any, earlier_results: list[Any]) -> bool:
    return all(token > earlier for earlier in earlier_results if isinstance(earlier, int))


LOCK = Workload(
    name="lock",
    model="mutex",
    description="acquire and release locks; finds a lock that two clients hold at once",
    kinds=("acquire", "release"),
    generator=lambda seed: LockGenerator(seed, "lock", "l"),
    update="acquire",
    final="acquire",
    final_arguments=lambda _: (FINAL_HOLDER,),
    allows_rejection=True,
    adapter_scripts=(
        (
            ("acquire", 1, ANY_SUCCESS),
            ("acquire", 2, REFUSAL),
            ("acquire", 1, REFUSAL),
            ("release", 2, REFUSAL),
            ("release", 1, ANY_SUCCESS),
            ("release", 1, REFUSAL),
            ("acquire", 2, ANY_SUCCESS),
        ),
    ),
)

OWNED_LOCK = replace(
    LOCK,
    name="owned-lock",
    model="owner-lock",
    description="like lock; also finds a lock that another client could release",
    generator=lambda seed: LockGenerator(seed, "owned-lock", "ol"),
)

REENTRANT_LOCK = replace(
    LOCK,
    name="reentrant-lock",
    model="reentrant-lock",
    description="like owned-lock, but the holder can acquire the lock again, and must release it as often",
    generator=lambda seed: LockGenerator(seed, "reentrant-lock", "rl", again=True),
    adapter_methods={"acquire": "acquire-again", "release": "release-again"},
    adapter_scripts=(
        (
            ("acquire-again", 1, ANY_SUCCESS),
            ("acquire-again", 1, ANY_SUCCESS),
            ("release-again", 1, ANY_SUCCESS),
            ("acquire-again", 2, REFUSAL),
            ("release-again", 1, ANY_SUCCESS),
            ("release-again", 1, REFUSAL),
            ("acquire-again", 2, ANY_SUCCESS),
        ),
    ),
)

FENCED_LOCK = replace(
    LOCK,
    name="fenced-lock",
    model="fencing-lock",
    description="like owned-lock, with a token for each acquire; finds tokens that do not grow",
    generator=lambda seed: LockGenerator(seed, "fenced-lock", "fl", own=True),
    value=lambda _: None,
    adapter_methods={"acquire": "acquire-fenced", "release": "release-fenced"},
    final_arguments=lambda _: (None,),
    returns_value=frozenset({"acquire"}),
    owned=True,
    adapter_scripts=(
        (
            ("acquire-fenced", None, ANY_SUCCESS),
            ("acquire-fenced", None, REFUSAL),
            ("release-fenced", None, ANY_SUCCESS),
            ("acquire-fenced", None, _exceeds_earlier_tokens),
        ),
    ),
)
