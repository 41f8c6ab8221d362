"""The searches of one object: in plain Python if it is small, else compiled.

Each of them exists twice, since neither text can serve both: as plain Python the compiled ones take fifteen times as long as their
readable twins, and to load them takes a second. The twins are also the reference for tests, and of the two sweeps only the readable
one knows the order that it found.
"""

from __future__ import annotations

import importlib
from functools import cached_property
from typing import Any

import numpy as np

from ..budget import BudgetMeter
from ..fast import zones
from ..verdict import GaveUp, Invalid, Outcome, Valid
from . import depth, resolve_info_ops
from .arrays import SLOT_COUNT, OrderFound, Refuted, TransitionTable, encode_events, encode_problem
from .infer_model import infer_declarations
from .problem import NEVER, Problem
from .sweep import Sweep

_RELAXED = 1 << 9
"""Appends that never run out make states without end, each of which is asked of the model."""


class ObjectSearch:
    """The algorithms on the operations of a problem that are left when the unanswered ones are settled.

    With `witness` what is valid comes with its order.
    """

    def __init__(self, problem: Problem, meter: BudgetMeter, *, witness: bool = True, large: bool = False) -> None:
        self._problem, self._witness, self._large = problem, witness, large
        form, transitions, self._named = encode_problem(problem, large=large)
        if large and transitions is not None:
            form = infer_declarations(form, transitions, meter)
        self._table: TransitionTable | None = None
        if large and transitions is not None and not form.has_assignment_form:
            self._table = TransitionTable(transitions, int(form.classes.max(initial=0)) + 1)
        settled = resolve_info_ops.resolve(form) if form.has_assignment_form else form
        self._is_whole = settled is form
        self.arrays = form if isinstance(settled, Refuted) else settled
        self._refuted = self._told(settled) if isinstance(settled, Refuted) else None

    def __len__(self) -> int:
        return len(self.arrays.rows)

    @cached_property
    def compiled(self) -> tuple[Any, Any] | None:
        """The compiled searches, depth first and sweep, if the object is large."""
        # By name and only now: to import numba takes a second.
        names = (".compiled_depth", ".compiled_sweep") if self._large else ()
        return tuple(importlib.import_module(name, __package__) for name in names) or None  # type: ignore[return-value]

    @cached_property
    def _plain(self) -> Problem:
        """The problem that is left, for searches in plain Python."""
        if self._is_whole:
            return self._problem
        plain = Problem(self._problem.model, self._named(self.arrays.rows), self._problem.meter)
        plain.returned = self.arrays.returned.tolist()
        return plain

    @property
    def has_info_ops(self) -> bool:
        """Whether some operation never returned and could not be settled."""
        return bool((self.arrays.returned == NEVER).any())

    @property
    def has_too_many_open_ops(self) -> bool:
        """Whether more operations are open at once than a word has bits: then no compiled search can decide."""
        codes = encode_events(self.arrays)
        answered = self.arrays.returned[codes >> 1] != NEVER
        return bool(np.cumsum(np.where(codes & 1, -1, 1) * answered).max(initial=0) > SLOT_COUNT)

    def check_info_ops(self) -> Outcome:
        """Whether an answer came from an operation that was not invoked yet."""
        return self._refuted or GaveUp("every answer may come from operations that had been invoked")

    def check_zones(self) -> Outcome:
        """Near linear, if each value that an operation requires has one producer."""
        return self._told(zones.decide(self.arrays, witness=self._witness))

    def run_depth_first(
        self, meter: BudgetMeter, limit: int, *, oldest_first: bool = False, patience: int = 1 << 62
    ) -> Outcome:
        """Exact, up to so many nodes, or to so many that led no further than before."""
        if self.compiled is None:
            return depth.search(self._plain, meter, limit, oldest_first=oldest_first, patience=patience)
        options = {"oldest_first": oldest_first, "patience": patience, "witness": self._witness}
        return self._told(self.compiled[0].search(self.arrays, self._table, meter, limit, **options))

    def run_sweep(self, meter: BudgetMeter, limit: int, *, width: int = 0, relaxed: bool = False) -> Outcome:
        """Exact, up to so many configurations at one event; see `sweep.Sweep`."""
        if relaxed and not (self.compiled and self.arrays.has_assignment_form):
            limit = min(limit, _RELAXED)
        if self.compiled is not None:
            options = {"width": width, "relaxed": relaxed}
            said = self.compiled[1].CompiledSweep(self.arrays, self._table, meter, limit, **options).decide()
            if not (self._witness and isinstance(said, OrderFound)):
                return self._told(said)
        return Sweep(self._plain, meter, limit, width=width, relaxed=relaxed).decide()

    def _told(self, said: OrderFound | Refuted | GaveUp) -> Outcome:
        if isinstance(said, GaveUp):
            return said
        if isinstance(said, Refuted):
            return Invalid(self._named(self.arrays.rows[np.array(said.evidence, np.int64)]))
        return Valid(() if said.order is None else self._named(self.arrays.rows[said.order]))
