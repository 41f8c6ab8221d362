"""Runs the linearizability searches on one key: in plain Python for a small history, and with numba for a large one.

The depth-first and the breadth-first search are each implemented twice. The numba code takes ten seconds to compile,
which is too long for a small history. It cannot simply run uncompiled either, because it is then fifteen times slower
than the plain Python code.

The tests use the plain Python code as their reference. The numba breadth-first search cannot return a linearization.
"""

from __future__ import annotations

from functools import cached_property

import numpy as np

from ..budget import BudgetMeter
from ..fast import unique_value_registers
from ..verdict import GaveUp, Invalid, Outcome, Valid
from . import depth_first, info_ops
from .breadth_first_search import Sweep
from .operation_kinds import infer_operation_effects
from .problem import NEVER, NO_LIMIT, Problem
from .problem_arrays import (
    SLOT_COUNT,
    OrderFound,
    ProblemArrays,
    Refuted,
    TransitionTable,
    encode_invoke_and_return_order,
    encode_search_input_as_arrays,
)

_MAX_RELAXED_CONFIGURATIONS = 1 << 9
"""The maximum number of search states in an approximate (`relaxed`) search that has to call the model.

Such a search may repeat an indeterminate append any number of times, which would create infinitely many states.
"""


class ObjectSearch:
    """Prepares the history of one object (usually one key), and runs linearizability searches on it.

    Set `witness` to get the order of operations that proves a history valid. Set `large` to use the searches that are
    compiled with numba.
    """

    def __init__(self, problem: Problem, meter: BudgetMeter, *, witness: bool = True, large: bool = False) -> None:
        self._problem = problem
        self._witness = witness
        # Whether to use the searches compiled with numba. A caller may later set this to None to switch to plain
        # Python.
        self.compiled: bool | None = large
        arrays, transitions, self._operations_at = encode_search_input_as_arrays(problem, large=large)
        self._table: TransitionTable | None = None
        if large and transitions is not None:
            arrays = infer_operation_effects(arrays, transitions, meter)
            if not arrays.has_assignment_form:
                self._table = TransitionTable(transitions, int(arrays.classes.max(initial=0)) + 1)
        self.arrays: ProblemArrays = arrays
        self._is_reduced = False
        self._refutation: Outcome | None = None
        if arrays.has_assignment_form:
            # Before searching, work out where possible whether each indeterminate operation took effect.
            resolved = info_ops.resolve_indeterminate_operations(arrays)
            self._is_reduced = resolved is not arrays
            if isinstance(resolved, Refuted):
                self._refutation = self._to_outcome(resolved)
            else:
                self.arrays = resolved

    def __len__(self) -> int:
        return len(self.arrays.rows)

    @cached_property
    def _plain_problem(self) -> Problem:
        """The input for the plain Python searches, without the indeterminate operations that proved irrelevant."""
        if not self._is_reduced:
            return self._problem
        problem = Problem(self._problem.model, self._operations_at(self.arrays.rows), self._problem.meter)
        problem.returned = self.arrays.returned.tolist()
        return problem

    @property
    def has_info_ops(self) -> bool:
        """Returns whether any indeterminate operations remain whose outcome could not be deduced before the search."""
        return bool((self.arrays.returned == NEVER).any())

    def count_info_classes(self) -> int:
        """Returns how many different indeterminate operations remain."""
        return len(set(self.arrays.classes[self.arrays.returned == NEVER].tolist()))

    @property
    def has_too_many_open_ops(self) -> bool:
        """Returns whether too many operations run at once for the compiled searches, which need one bit for each."""
        codes = encode_invoke_and_return_order(self.arrays)
        is_completed = self.arrays.returned[codes >> 1] != NEVER
        open_counts = np.cumsum(np.where(codes & 1, -1, 1) * is_completed)
        return bool(open_counts.max(initial=0) > SLOT_COUNT)

    def check_info_ops(self) -> Outcome:
        """Checks whether a read returned a value before the only write of that value was invoked.

        Only indeterminate writes are considered. Returns `Invalid` if there is such a read. Otherwise returns `GaveUp`,
        because this test cannot prove a history valid.
        """
        return self._refutation or GaveUp("no value was observed before its writer was invoked")

    def check_zones(self) -> Outcome:
        """Checks a register with the Gibbons-Korach algorithm. Each value read must have been written only once."""
        return self._to_outcome(
            unique_value_registers.check_register_with_unique_values(self.arrays, witness=self._witness)
        )

    def run_depth_first(
        self, meter: BudgetMeter, limit: int, *, oldest_first: bool = False, patience: int = NO_LIMIT
    ) -> Outcome:
        """Runs the depth-first search for a linearization.

        The search gives up after visiting `limit` nodes of the search tree. It also gives up after `patience` nodes in
        a row that get it no further in the history.
        """
        if not self.compiled:
            return depth_first.run_depth_first_search(
                self._plain_problem, meter, limit, oldest_first=oldest_first, patience=patience
            )
        from . import compiled_depth_first

        result = compiled_depth_first.run_compiled_depth_first_search(
            self.arrays, self._table, meter, limit, oldest_first=oldest_first, patience=patience, witness=self._witness
        )
        return self._to_outcome(result)

    def run_sweep(self, meter: BudgetMeter, limit: int, *, width: int = 0, relaxed: bool = False) -> Outcome:
        """Runs the breadth-first search. Gives up if it must track more than `limit` possible orders at once."""
        if relaxed and not (self.compiled and self.arrays.has_assignment_form):
            limit = min(limit, _MAX_RELAXED_CONFIGURATIONS)
        if self.compiled:
            from .compiled_breadth_first import CompiledSweep

            result = CompiledSweep(self.arrays, self._table, meter, limit, width=width, relaxed=relaxed).decide()
            # The compiled search only finds out whether a linearization exists. If the caller wants the linearization
            # itself (a witness), search again with the plain Python version, which records the order.
            if not (self._witness and isinstance(result, OrderFound)):
                return self._to_outcome(result)
        return Sweep(self._plain_problem, meter, limit, width=width, relaxed=relaxed).decide()

    def _to_outcome(self, result: OrderFound | Refuted | GaveUp) -> Outcome:
        """Converts a search's result to an `Outcome`, replacing operation indices with the operations themselves."""
        if isinstance(result, GaveUp):
            return result
        if isinstance(result, Refuted):
            return Invalid(self._operations_at(self.arrays.rows[np.array(result.evidence, np.int64)]))
        if result.order is None:
            return Valid(())
        return Valid(self._operations_at(self.arrays.rows[result.order]))
