"""Remembers which keys have changed, and builds the reads that check them in mid-run."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import islice, zip_longest
from random import Random
from typing import NamedTuple

from splitbrain.harness.config.workload_reads import can_read_at_any_time
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import Op

# For each workload:
MIN_NEWEST_KEYS = 4
MAX_NEWEST_KEYS = 32
OLDER_KEYS = 4
MAX_REMEMBERED_KEYS = 1000
# A key may stand for many, as a round of `ordered` does. Only its earlier updates say what a range delete has hit.
MAX_UPDATES_PER_KEY = 32


class _Change(NamedTuple):
    number: int  # of the key's last update
    updates: tuple[Op, ...]


class ChangedKeys:
    """Numbers the acknowledged updates. A parameter `since` is an earlier `update_count`."""

    def __init__(self, workloads: Iterable[str], seed: int) -> None:
        self.update_count = 0
        self.last_update: Op | None = None  # of a workload that can be read
        self._rng = Random(f"{seed}/changed-keys")  # noqa: S311 - not used for security
        # By workload and key, the newest last.
        self._changes: dict[str, dict[str, _Change]] = {name: {} for name in workloads if can_read_at_any_time(name)}

    def record_update(self, update: Op) -> None:
        self.update_count += 1
        if (changes := self._changes.get(update.workload)) is None:
            return
        self.last_update = update
        for key in update.list_keys():
            earlier = changes.pop(key).updates if key in changes else ()
            changes[key] = _Change(self.update_count, (*earlier, update)[-MAX_UPDATES_PER_KEY:])
            if len(changes) > MAX_REMEMBERED_KEYS:
                del changes[next(iter(changes))]

    def choose_reads(self, since: int, limit: int) -> list[Op]:
        """Returns reads of the keys that have changed, and of a few older ones. The workloads take turns."""
        reads_by_workload = []
        for changes in self._changes.values():
            newest_first = list(reversed(changes.values()))
            count = max(MIN_NEWEST_KEYS, sum(change.number > since for change in newest_first[:MAX_NEWEST_KEYS]))
            chosen, older = newest_first[:count], newest_first[count:]
            chosen += self._rng.sample(older, min(OLDER_KEYS, len(older)))
            updates_by_key: dict[str, list[Op]] = {}  # All transactions have the same `key`, and so share their reads.
            for change in chosen:
                updates_by_key.setdefault(change.updates[0].key, []).extend(change.updates)
            reads_by_workload.append([op for updates in updates_by_key.values() for op in build_reads(updates)])
        return list(islice((op for turn in zip_longest(*reads_by_workload) for op in turn if op), limit))


def build_reads(updates: Sequence[Op]) -> list[Op]:
    """Returns the reads that show the effect of some updates of one workload."""
    return WORKLOADS[updates[0].workload].build_reads(updates)
