"""Runs several workloads at once by taking each operation from a randomly chosen one."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from random import Random

from msgspec.structs import replace

from splitbrain.workloads.evidence import EvidenceGuard
from splitbrain.workloads.generator import GENERATOR_VERSION, Generator, Op
from splitbrain.workloads.request_kinds import GeneratorSettings, select_request_kinds
from splitbrain.workloads.workload import Workload

# How often a generator is asked again after it has produced a request of a disabled kind.
MAX_DRAWS = 20
OPERATIONS_PER_TURN = 40


class WorkloadMix:
    """Mixes the operations of several workloads, and passes each result back to the workload that it belongs to.

    The workloads must not share any keys. `disabled_requests` has the kinds of request that are off, by workload.

    A generator starts a race by setting its attribute `is_in_race`: its next operation then follows at once.
    """

    def __init__(
        self,
        workloads: Sequence[Workload],
        seed: int,
        generator_version: int = GENERATOR_VERSION,
        disabled_requests: Mapping[str, Collection[str]] | None = None,
        flexible_workloads: Collection[str] = (),
    ) -> None:
        self._rng = Random(f"{seed}/workload/mix")  # noqa: S311 - not used for cryptography
        self._workloads = {workload.name: workload for workload in workloads}
        self._generators: dict[str, Generator] = {workload.name: workload.generator(seed) for workload in workloads}
        for generator in self._generators.values():
            if hasattr(generator, "generator_version"):
                generator.generator_version = generator_version
        # The keys used so far, which are read at the end of the run: workload name -> key -> first operation on that
        # key.
        self._first_ops: dict[str, dict[str, Op]] = {name: {} for name in self._generators}
        self._names = list(self._generators)
        self._settings = dict.fromkeys(self._generators, GeneratorSettings())
        self._disabled_requests = disabled_requests or {}
        self.flexible_workloads = flexible_workloads
        self.guards: dict[str, EvidenceGuard] = {}  # by workload; the run loop sets them, and keeps them informed
        self.racing_workload: str | None = None
        self.has_hot_key = False
        self._turn_workload, self._turn_operations = "", 0
        self.vary()

    def vary(
        self, resting_workloads: Collection[str] = (), omitted_requests: Collection[str] = (), key_scale: float = 1.0
    ) -> float:
        """Changes the flexible workloads until the next call. Returns the share of the workloads that do not rest."""
        self._variation = resting_workloads, omitted_requests, key_scale
        if self.has_hot_key:
            key_scale = 0.0  # Generators keep at least one key.
        for name, workload in self._workloads.items():
            disabled = workload.select_skipped_kinds(self._disabled_requests.get(name, ()))
            if name in self.flexible_workloads:
                omitted = select_request_kinds(workload.request_kinds, omitted_requests)
                self._apply_settings(name, GeneratorSettings(disabled.union(omitted), key_scale))
            else:
                self._apply_settings(name, GeneratorSettings(disabled))
        active_names = [name for name in self._workloads if name not in resting_workloads]
        self._names = active_names or list(self._workloads)  # `shrink` may have removed all the others.
        return len(active_names) / max(1, len(self._workloads))

    def set_hot_key(self, *, enabled: bool) -> None:
        """While enabled, the flexible workloads take turns, with one key each, so that concurrent requests conflict."""
        if enabled != self.has_hot_key:
            self.has_hot_key = enabled
            self.vary(*self._variation)

    def _apply_settings(self, name: str, settings: GeneratorSettings) -> None:
        generator = self._generators[name]
        if settings != self._settings[name] and hasattr(generator, "apply_settings"):
            generator.apply_settings(settings)
        self._settings[name] = settings

    def _draw_enabled_op(self, name: str, now: int, free: int) -> Op | None:
        disabled, classify = self._settings[name].disabled_requests, self._workloads[name].classify
        for _ in range(MAX_DRAWS):
            op = self._generators[name].next_op(now, free)
            if op is None or (op.f not in disabled and disabled.isdisjoint(classify(op.f, op.value))):
                return op
            self.observe_dropped(replace(op, workload=name))
        return None

    def _draw_workload(self) -> str:
        name = self._rng.choice(self._names)
        if not self.has_hot_key or name not in self.flexible_workloads:
            return name
        if self._turn_operations >= OPERATIONS_PER_TURN or self._turn_workload not in self._names:
            self._turn_workload, self._turn_operations = name, 0
        self._turn_operations += 1
        return self._turn_workload

    def next_op(self, now: int, free: int) -> Op | None:
        name = self.racing_workload or self._draw_workload()
        guard = self.guards.get(name)
        if guard and guard.held_update:
            op: Op | None = guard.held_update
        elif self._settings[name].disabled_requests:
            op = self._draw_enabled_op(name, now, free)
        else:
            op = self._generators[name].next_op(now, free)
        if op is None:
            self.racing_workload = None
            return None
        self.racing_workload = name if getattr(self._generators[name], "is_in_race", False) else None
        if op.workload != name:
            # A user-defined workload may be a renamed copy of another workload. Its generator then still puts the
            # original name on each operation, so correct the name here.
            op = replace(op, workload=name)
        if guard and (substitute := guard.choose_substitute(op, now)):
            if not guard.held_update:
                self.observe_dropped(op)
            return substitute
        for key in op.list_keys():
            self._first_ops[name].setdefault(key, op)
        return op

    def observe(self, op: Op) -> None:
        if not self._is_substitute(op):
            self._generators[op.workload].observe(op)

    def _is_substitute(self, op: Op) -> bool:
        return op.workload in self.guards and self.guards[op.workload].is_substitute(op)

    def observe_dropped(self, op: Op) -> None:
        """Tells the generator that created `op` that it was never sent, if the generator has `observe_dropped`."""
        generator = self._generators[op.workload]
        if hasattr(generator, "observe_dropped") and not self._is_substitute(op):
            generator.observe_dropped(op)

    def is_read(self, op: Op) -> bool:
        return self._workloads[op.workload].is_read(op.f, op.value)

    def final_ops(self) -> list[Op]:
        """Returns the operations to send to every node after all faults are healed. They cover every used key."""
        ops: list[Op] = []
        for name in sorted(self._generators):
            ops.extend(replace(op, workload=name) for op in self._final_ops_of(name))
            if guard := self.guards.get(name):
                ops += guard.list_final_ops()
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
