"""Checks the linearizability of one object while its history is still growing.

This runs the search of `breadth_first_search.py` event by event. To save memory, it forgets the operations that can no
longer affect the verdict.

The search needs an operation's result before it can process the invocation. So it waits until the operation has ended,
and lags behind the history by about the duration of one operation.
"""

from __future__ import annotations

import heapq

from ..budget import BudgetMeter
from ..history import Op
from ..models.base import Model, State
from ..models.results.inference import has_ambiguous_update_result
from .breadth_first_search import Sweep
from .problem import NEVER, Problem, can_affect_verdict, classify_as_read_or_blind_write

_RENUMBER_AFTER_OPS = 512
"""The number of operations between cleanups. A cleanup frees unneeded states and operations, and renumbers the rest."""

_MAX_WAITING_EVENTS = 1024
"""How many events may queue up behind a running operation before the search treats that operation as indeterminate."""


class CannotCheckOnlineError(Exception):
    """Raised when a key can no longer be checked incrementally, for example because the search grew too large."""


def raise_if_not_checkable_online(model: Model, op: Op) -> None:
    """Raises `CannotCheckOnlineError` if the operation's result is ambiguous until the whole history is known.

    For example, some stores return the old value from an add, and others the new value. The checker infers the store's
    convention from the whole history.
    """
    if has_ambiguous_update_result(model, op):
        raise CannotCheckOnlineError(f"the meaning of the results of {op.f} depends on the whole history")


class _GrowingProblem(Problem):
    """The input of a linearizability search, to which operations are appended in the order of their invocations."""

    def __init__(self, model: Model) -> None:
        super().__init__(model, ())
        self.operations = []
        self.effects = []
        self.invoked = []
        self.returned = []
        self.kinds = []
        self.classes = []
        self.info_ops_by_class: dict[int, list[int]] = {}

    def add(self, op: Op) -> int:
        """Appends an operation and returns its index."""
        effect = self.model.effect(op)
        kind = classify_as_read_or_blind_write(self.model, op)
        op_class = self.transitions.class_of(op, effect)
        self.operations.append(op)
        self.effects.append(effect)
        self.invoked.append(op.invoked)
        if op.returned is None:
            self.returned.append(NEVER)
        else:
            self.returned.append(op.returned)
        self.kinds.append(kind)
        self.classes.append(op_class)
        return len(self.operations) - 1


class OnlineSweep:
    """Checks one object incrementally. Call `invoke` and `complete` for each operation, and then `advance`."""

    def __init__(self, model: Model, meter: BudgetMeter, limit: int) -> None:
        self._model = model
        self._meter = meter
        self._limit = limit
        # The operations that have been invoked and have not ended yet, keyed by the event index of their invocation.
        self._running_ops: dict[int, Op] = {}
        # The operations that are treated as indeterminate because they have been running for too long. Each is
        # identified by the event index of its invocation.
        self._presumed_info_ops: set[int] = set()
        # The operations for which the search has processed the invocation, but not yet the return. This maps the event
        # index of each invocation to the operation's index in `_problem`.
        self._open_op_indices: dict[int, int] = {}
        self._waiting_events: list[tuple[int, int, Op]] = []  # A heap of (position, is_return, operation).
        self._problem = _GrowingProblem(model)
        self._sweep = Sweep(self._problem, meter, limit)

    @property
    def processed_until(self) -> int:
        """Returns the event index at which the oldest running operation was invoked.

        The search must wait there until that operation's result is known.
        """
        return next(iter(self._running_ops), NEVER)

    @property
    def possible_states(self) -> list[State]:
        """Returns the states that the object could be in after the events processed so far."""
        states = self._problem.transitions.states
        return [states[number] for number in dict.fromkeys(state for state, *_ in self._sweep.frontier)]

    def invoke(self, op: Op) -> None:
        """Records the start of an operation. `op` looks like an indeterminate one, as its outcome is not known yet."""
        self._running_ops[op.invoked] = op

    def complete(self, op: Op) -> None:
        """Records that an operation ended as ok, fail or info.

        Raises `CannotCheckOnlineError` in two cases:

        - The operation's result can be interpreted only once the whole history is known.
        - The operation ended as ok or fail, but took so long that the search has already treated it as indeterminate.
        """
        raise_if_not_checkable_online(self._model, op)
        # If an operation runs for too long, the search stops waiting and treats it as indeterminate. If it then ends as
        # ok or fail after all, the search may have missed a violation. For example, it may have let a failed write take
        # effect. So give up on the incremental check. These operations are checked again once the history is complete.
        if op.invoked in self._presumed_info_ops:
            self._presumed_info_ops.remove(op.invoked)
            if op.returned is not None:
                raise CannotCheckOnlineError(
                    f"{op.f} of process {op.process} ended so late that it was treated as indeterminate"
                )
            return
        del self._running_ops[op.invoked]
        self._enqueue_events(op)

    def _enqueue_events(self, op: Op) -> None:
        if can_affect_verdict(self._model, op):
            heapq.heappush(self._waiting_events, (op.invoked, 0, op))
            if op.returned is not None:
                heapq.heappush(self._waiting_events, (op.returned, 1, op))

    def advance(self) -> Op | None:
        """Processes events up to the first invocation whose result is still unknown.

        Returns the first operation that cannot be linearized, or None. Raises `CannotCheckOnlineError` if the search
        gets too large.
        """
        while self._waiting_events:
            if self._waiting_events[0][0] >= self.processed_until:
                if len(self._waiting_events) < _MAX_WAITING_EVENTS:
                    break
                # The search is waiting for the result of the oldest running operation, and too many events have piled
                # up. That operation may never end, so treat it as indeterminate and move on. This cannot cause a false
                # alarm, because an indeterminate operation may either take effect or not.
                oldest = self._running_ops.pop(self.processed_until)
                self._presumed_info_ops.add(oldest.invoked)
                self._enqueue_events(oldest)
                continue
            _, is_return, op = heapq.heappop(self._waiting_events)
            if is_return:
                # The search may detect a violation a few events before the history itself shows it. That is because the
                # search lags behind the history, and already knows the results of the operations that are running at
                # this event. For example, it knows which element a running dequeue will return. The violation is real
                # all the same.
                if not self._process_return(op):
                    return op
            elif op.returned is None:
                self._add_info_op(op)
            else:
                index = self._problem.add(op)
                self._open_op_indices[op.invoked] = index
                self._sweep.process_invocation(index)
        return None

    def _process_return(self, op: Op) -> bool:
        """Processes the return of an operation. Returns False if the operation cannot be linearized."""
        index = self._open_op_indices.pop(op.invoked)
        result = self._sweep.process_return(op.returned or 0, index)
        if result is not None:
            if result.give_up_reason is not None:
                raise CannotCheckOnlineError(result.give_up_reason)
            return False
        self._trim_frontier()
        if len(self._problem) >= _RENUMBER_AFTER_OPS + len(self._open_op_indices):
            self._compact_problem_and_sweep()
        return True

    def _add_info_op(self, op: Op) -> None:
        """Makes an indeterminate operation available to the search, which may linearize it at any later point."""
        problem, sweep = self._problem, self._sweep
        index = problem.add(op)
        op_class = problem.classes[index]
        if op_class not in problem.info_ops_by_class:
            problem.info_ops_by_class[op_class] = []
            sweep.info_classes.append(op_class)
            sweep.available[op_class] = 0
            sweep.frontier = {
                (state, done, hideable, (*used, 0)): None for state, done, hideable, used in sweep.frontier
            }
        problem.info_ops_by_class[op_class].append(index)
        sweep.available[op_class] += 1

    def _trim_frontier(self) -> None:
        """Frees memory that the search no longer needs.

        This forgets the order in which past operations were linearized. It also forgets an indeterminate operation once
        that operation has taken effect in every linearization that is still possible.
        """
        sweep = self._sweep
        used_by_all = list(map(min, zip(*(used for *_, used in sweep.frontier), strict=True)))
        if not any(used_by_all):
            sweep.frontier = dict.fromkeys(sweep.frontier)
            return
        for op_class, count in zip(sweep.info_classes, used_by_all, strict=True):
            sweep.available[op_class] -= count
            del self._problem.info_ops_by_class[op_class][:count]
        old_frontier = sweep.frontier
        sweep.frontier = {}
        for state, done, hideable, used in old_frontier:
            remaining = tuple(count - common for count, common in zip(used, used_by_all, strict=True))
            sweep.frontier[state, done, hideable, remaining] = None

    def _compact_problem_and_sweep(self) -> None:
        """Frees the memory of finished operations, by rebuilding the search's data structures without them."""
        old_problem, old_sweep = self._problem, self._sweep
        problem = _GrowingProblem(self._model)
        sweep = Sweep(problem, self._meter, self._limit)

        for position, old_index in self._open_op_indices.items():
            index = problem.add(old_problem.operations[old_index])
            bit = old_sweep.bits[old_index]
            sweep.bits[index] = bit
            if old_index in old_sweep.readers:
                sweep.readers[index] = bit
            else:
                sweep.updates[index] = bit
            self._open_op_indices[position] = index
        sweep.blind_bits = old_sweep.blind_bits

        groups = [group for group, op_class in enumerate(old_sweep.info_classes) if old_sweep.available[op_class]]
        for group in groups:
            old_class = old_sweep.info_classes[group]
            old_indices = old_problem.info_ops_by_class[old_class]
            indices = [problem.add(old_problem.operations[old_index]) for old_index in old_indices]
            op_class = problem.classes[indices[0]]
            problem.info_ops_by_class[op_class] = indices
            sweep.info_classes.append(op_class)
            sweep.available[op_class] = old_sweep.available[old_class]

        sweep.frontier = {}
        for old_state, done, hideable, used in old_sweep.frontier:
            state = problem.transitions.state_number(old_problem.transitions.states[old_state])
            sweep.frontier[state, done, hideable, tuple(used[group] for group in groups)] = None
        self._problem, self._sweep = problem, sweep
