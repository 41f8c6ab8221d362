"""Several workloads at once: each operation comes from one of them, drawn by chance."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

from msgspec.structs import replace

from splitbrain.workloads.generator import Generator, Op
from splitbrain.workloads.workload import Workload


class WorkloadMix:
    """A generator over workloads whose keys do not overlap; completions go back to the workload that asked."""

    def __init__(self, workloads: Sequence[Workload], seed: int) -> None:
        self._draw = Random(f"{seed}/workload/mix")  # noqa: S311 - a load, not a secret
        self._workloads = {workload.name: workload for workload in workloads}
        self._generators: dict[str, Generator] = {workload.name: workload.make(seed) for workload in workloads}
        self._asked: dict[str, dict[str, Op]] = {name: {} for name in self._generators}  # the first of each key

    def next_op(self, now: int, free: int) -> Op | None:
        name = self._draw.choice(list(self._generators))
        op = self._generators[name].next_op(now, free)
        if op is None:
            return None
        for key in [step[1] for step in op.value] if op.f == "txn" else [op.key]:
            self._asked[name].setdefault(key, op)
        # A user may have copied a workload, and renamed half of it.
        return op if op.workload == name else replace(op, workload=name)

    def observe(self, op: Op) -> None:
        self._generators[op.workload].observe(op)

    def final_ops(self) -> list[Op]:
        """What is asked of every node once everything has healed, about all keys that were used. Generators of users may say it themselves."""
        found = []
        for name, generator in sorted(self._generators.items()):
            used = ((op.key, op.value) for op in self._asked[name].values())
            chosen = getattr(generator, "final_ops", lambda used=used, name=name: self._workloads[name].final_ops(used))
            found += [replace(op, workload=name) for op in chosen()]
        return found
