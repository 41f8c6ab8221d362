"""Runs several workloads at once by taking each operation from a randomly chosen one."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from random import Random

from msgspec.structs import replace

from splitbrain.workloads.generator import GENERATOR_VERSION, Generator, Op
from splitbrain.workloads.keys import KeyedGenerator
from splitbrain.workloads.workload import Workload


class WorkloadMix:
    """Mixes the operations of several workloads, and passes each result back to the workload that it belongs to.

    The workloads must not share any keys.
    """

    def __init__(self, workloads: Sequence[Workload], seed: int, generator_version: int = GENERATOR_VERSION) -> None:
        self._rng = Random(f"{seed}/workload/mix")  # noqa: S311 - not used for cryptography
        self._workloads = {workload.name: workload for workload in workloads}
        self._generators: dict[str, Generator] = {workload.name: workload.generator(seed) for workload in workloads}
        for generator in self._generators.values():
            if isinstance(generator, KeyedGenerator):
                generator.generator_version = generator_version
        # The keys used so far, which are read at the end of the run: workload name -> key -> first operation on that
        # key.
        self._first_ops: dict[str, dict[str, Op]] = {name: {} for name in self._generators}

    def next_op(self, now: int, free: int) -> Op | None:
        name = self._rng.choice(list(self._generators))
        op = self._generators[name].next_op(now, free)
        if op is None:
            return None
        for key in op.list_keys():
            self._first_ops[name].setdefault(key, op)
        if op.workload != name:
            # A user-defined workload may be a renamed copy of another workload. Its generator then still puts the
            # original name on each operation, so correct the name here.
            return replace(op, workload=name)
        return op

    def observe(self, op: Op) -> None:
        self._generators[op.workload].observe(op)

    def observe_dropped(self, op: Op) -> None:
        """Tells the generator that created `op` that it was never sent, if the generator has `observe_dropped`."""
        generator = self._generators[op.workload]
        if hasattr(generator, "observe_dropped"):
            generator.observe_dropped(op)

    def is_read(self, op: Op) -> bool:
        return self._workloads[op.workload].is_read(op.f, op.value)

    def final_ops(self) -> list[Op]:
        """Returns the operations to send to every node after all faults are healed. They cover every used key."""
        ops: list[Op] = []
        for name in sorted(self._generators):
            ops.extend(replace(op, workload=name) for op in self._final_ops_of(name))
        return ops

    def _final_ops_of(self, name: str) -> Iterable[Op]:
        """Returns the operations, usually reads, that one workload sends at the end of the run.

        A generator can override the default ones by defining a `final_ops` method.
        """
        generator = self._generators[name]
        if hasattr(generator, "final_ops"):
            custom_ops: Iterable[Op] = generator.final_ops()
            return custom_ops
        return self._workloads[name].final_ops((op.key, op.value) for op in self._first_ops[name].values())
