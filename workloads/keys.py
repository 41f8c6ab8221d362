"""Provides the base class of most generators, which rotates through keys and hands out unique values."""

from __future__ import annotations

from random import Random

from splitbrain.workloads.generator import GENERATOR_VERSION, Op
from splitbrain.workloads.request_kinds import GeneratorSettings


class KeyedGenerator:
    """Spreads operations randomly over a small, changing set of keys named `<prefix>0`, `<prefix>1` and so on.

    `active` is the number of keys in use at a time. A key is replaced after `uses` operations, so that its history
    stays short enough to check. Each workload needs a different prefix.

    Subclasses implement `next_op` with the helpers `_next_key`, `_new_value` and `_draw` (a seeded random number
    generator). Do not rename these helpers, because users' generators rely on them. Also keep the order of the random
    draws, or a seed would no longer reproduce the same simulated run.
    """

    generator_version = GENERATOR_VERSION  # lower for a scenario of an earlier release
    disabled_requests: frozenset[str] = frozenset()

    def __init__(self, seed: int, workload: str, prefix: str, active: int, uses: int) -> None:
        self._workload = workload
        self._prefix = prefix
        self._uses = uses
        self._draw = Random(f"{seed}/workload/{workload}")  # noqa: S311 - not used for cryptography
        self._key_count = 0
        # Give the first keys different lifetimes, so that they are not all replaced at the same time. For example, with
        # 3 keys and `uses=60`, they last for 20, 40 and 60 operations.
        self._remaining_uses = {self._new_key(): uses * (index + 1) // active for index in range(active)}
        self._last_value = 0
        self._usual_active_keys = active
        self._resting_keys: dict[str, int] = {}  # the remaining uses of keys that a lower `key_scale` has set aside

    def apply_settings(self, settings: GeneratorSettings) -> None:
        self.disabled_requests = settings.disabled_requests
        if self._usual_active_keys <= 1:
            return  # A single key is the point of such a workload.
        count = max(1, round(self._usual_active_keys * settings.key_scale))
        while len(self._remaining_uses) > count:
            key, uses = self._remaining_uses.popitem()
            self._resting_keys[key] = uses
        while len(self._remaining_uses) < count:
            key, uses = self._resting_keys.popitem() if self._resting_keys else (self._new_key(), self._uses)
            self._remaining_uses[key] = uses

    def _new_key(self) -> str:
        key = f"{self._prefix}{self._key_count}"
        self._key_count += 1
        return key

    def _next_key(self) -> str:
        """Picks one of the keys in use at random. A key that reaches its limit of operations is replaced."""
        key = self._draw.choice(list(self._remaining_uses))
        self._remaining_uses[key] -= 1
        if self._remaining_uses[key] == 0:
            del self._remaining_uses[key]
            self._remaining_uses[self._new_key()] = self._uses
        return key

    def _new_value(self) -> int:
        """Returns a value that this generator has not used before."""
        self._last_value += 1
        return self._last_value

    def observe(self, op: Op) -> None:
        """Does nothing. Subclasses override this if their operations depend on the results of earlier ones."""
