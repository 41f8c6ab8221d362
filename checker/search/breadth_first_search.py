"""Checks linearizability with a breadth-first search over the events of a history, called the frontier sweep.

After each event, the search holds every way in which the operations so far could have been linearized. Each such
possibility is called a configuration, as in Knossos. For example, while write(1) is in progress on a register that held
0, the write either has taken effect or has not. If a read then returns 1, only the first possibility remains.

A *configuration* is a tuple (state, done, hideable, used):

- `done` is the bit mask of the open operations that are already linearized.
- `hideable` is the bit mask of the open blind writes that can be linearized retroactively, without changing the state.
  Another blind write was linearized while they were open, so they can be placed directly before that write, where
  nothing observes them (reduction 3).
- `used` counts the info operations of each class that have taken effect (reduction 2).

The *frontier* is the current set of configurations. At the return of x, each configuration is extended by the sequences
of open operations that end in x (just-in-time linearization, Lowe 2017). Configurations without such an extension are
dropped. The invariant is that every operation that returned before the current event is linearized in every
configuration of the frontier. The sweep never looks ahead, so the event at which the frontier becomes empty is the
first event that no linearization can explain.

The sweep is exact, but it has two one-sided variants. A *beam search* truncates the frontier, so it can only prove a
history valid. A *relaxed* sweep may use each info operation any number of times, so it can only prove it invalid.

`encode_operations_as_integers.py` defines the other terms and lists the numbered reductions.
"""

from __future__ import annotations

from typing import NamedTuple

from ..budget import BudgetMeter
from ..verdict import GaveUp, Invalid, Outcome, Valid
from .encode_operations_as_integers import ILLEGAL, NEVER, OpKind, Problem

CONFIGURATION_BYTES = 500
"""The memory per configuration, including its trail and its dictionary entry, measured on CPython 3.11."""
BEAM_PATHS_PER_CONFIGURATION = 4
"""Once a beam is full, the closure of a return stops after extending this many times the beam's width in paths."""
_MAX_COMPARISONS = 64
"""A configuration is checked for dominance against at most this many others with the same state. Any limit is sound."""
_CONFIGURATIONS_PER_STEP = 16
"""Cheap passes over the frontier cost one step of the budget per this many configurations."""

RELAXED_INCONCLUSIVE = "valid if indeterminate operations could take effect any number of times"
"""The reason for giving up when a relaxed sweep reaches the end of the history."""

_Configuration = tuple[int, int, int, tuple[int, ...]]
"""(state, done, hideable, used); see the module's docstring."""
Trail = tuple["Trail | None", int]
"""A linked list of the operations that led to a configuration, newest first. A hidden write is stored as `~index`."""


class Reductions(NamedTuple):
    """Switches the pruning rules (reductions) of the sweep on or off. No switch may change a verdict."""

    # Skip the orders in which a write is overwritten before any operation sees it.
    hidden_writes: bool = True
    # Of two equivalent updates, such as two write(1), linearize the one that returns first before the other.
    earliest_first: bool = True
    # If two search paths differ only in the indeterminate operations used, keep the one that used fewer.
    fewest_used: bool = True
    dominance: bool = True  # Drop a search state if another search state allows all of the same continuations.
    # Merge search states that differ only in a register value that no remaining read or cas expects.
    # Only the compiled search implements this rule.
    merging: bool = True


ALL_REDUCTIONS = Reductions()


class SweepResult(NamedTuple):
    """Describes where the breadth-first search stopped, and why.

    `impossible_op` and `give_up_reason` are both None if it simply reached the last event that it was asked to process.
    """

    position: int  # The first event that was not processed.
    impossible_op: int | None = None  # The index of the operation that could not be linearized before its return.
    give_up_reason: str | None = None


class Sweep:
    """Checks linearizability with a breadth-first search over the events, in plain Python.

    The search holds the open operations and the frontier. The frontier is the set of all partial linearizations
    (configurations) that are still possible.

    A nonzero `width` selects a beam search, which keeps that many configurations and prefers those that have used the
    fewest info operations. Its result is conclusive only if it finds a linearization. With `relaxed`, info operations
    may take effect any number of times. If there is no linearization even then, the history is invalid.

    `visited_states` holds the states that the sweep passed through at the most recent return. It accumulates over all
    returns after the position `watched_from`.
    """

    def __init__(
        self,
        problem: Problem,
        meter: BudgetMeter,
        limit: int,
        *,
        width: int = 0,
        relaxed: bool = False,
        reductions: Reductions = ALL_REDUCTIONS,
        watched_from: int = NEVER,
    ) -> None:
        self.problem = problem
        self.meter = meter
        self.limit = limit
        self.width = width
        self.relaxed = relaxed
        self.reductions = reductions
        # The distinct classes of indeterminate operations. All timed-out write(3) form one class, for example.
        # A search state records how many of each class it has linearized in a tuple `used`, which has the same order.
        self.info_classes = list(problem.info_ops_by_class)
        # For each class of interchangeable operations, the number of indeterminate ones invoked so far.
        self.available = dict.fromkeys(self.info_classes, 0)
        self.bits: dict[int, int] = {}  # Maps the index of each open operation to its bit in the bit masks.
        self.readers: dict[int, int] = {}  # Like `bits`, but only for the open read-only operations.
        # Maps the index of each open operation that may change the state to its bit in the bit masks.
        self.updates: dict[int, int] = {}
        self.blind_bits = 0  # The bit mask of the open writes that ignore the old state (blind writes).
        self.frontier: dict[_Configuration, Trail | None] = {(0, 0, 0, (0,) * len(self.info_classes)): None}
        self.visited_states: set[int] = set()
        self._watched_from = watched_from

    def decide(self) -> Outcome:
        """Checks linearizability. Gives up if more than `limit` partial linearizations are possible at one event.

        Raises `OutOfBudgetError`.
        """
        result = self.run()
        if result.give_up_reason is not None:
            return GaveUp(result.give_up_reason)
        if result.impossible_op is None:
            if self.relaxed:
                return GaveUp(RELAXED_INCONCLUSIVE)
            order = reconstruct_linearization(self.problem, next(iter(self.frontier.values())))
            return Valid(self.problem.operations_at(order))
        if self.width:
            return GaveUp(f"a beam of {self.width} configurations found no order")
        return Invalid(self.problem.operations_at([result.impossible_op]))

    def run(self) -> SweepResult:
        """Processes events until the history ends, no linearization is possible, or the search gets too large."""
        returned = self.problem.returned
        for position, is_return, index in self.problem.events:
            if is_return:
                self.meter.progress = (position, self.problem.events[-1][0])
                result = self.process_return(position, index)
                if result is not None:
                    return result
            elif returned[index] == NEVER:
                self.available[self.problem.classes[index]] += 1
            else:
                self.process_invocation(index)
        return SweepResult(len(self.problem.events))

    def process_return(self, position: int, index: int) -> SweepResult | None:
        """Processes the return of an operation. Returns a result if the sweep has to stop, and None otherwise."""
        closure = _Closure(self, index)
        if not closure.compute():
            reason = f"more than {self.limit:,} configurations at event {position:,}"
            return SweepResult(position, give_up_reason=reason)
        earlier_states: set[int] = set()
        if self.problem.returned[index] > self._watched_from:
            earlier_states = self.visited_states
        self.visited_states = earlier_states | closure.states
        if not closure.reached:
            return SweepResult(position, index)
        self.blind_bits &= ~self.bits.pop(index)
        self.readers.pop(index, None)
        self.updates.pop(index, None)
        self.frontier = self._drop_dominated_configurations(closure.reached)
        return None

    def process_invocation(self, index: int) -> None:
        """Processes the invocation of an operation that has a return."""
        used_bits = sum(self.bits.values())
        bit = ~used_bits & (used_bits + 1)  # This expression isolates the lowest zero bit of `used_bits`.
        self.bits[index] = bit
        kind = self.problem.kinds[index]
        if kind != OpKind.READER:
            self.updates[index] = bit
            if kind == OpKind.BLIND:
                self.blind_bits |= bit
            return
        # Linearize the new read at once in every search state that matches its result.
        # Linearizing a read early is safe, because a read never changes the state.
        self.meter.spend(len(self.frontier) // _CONFIGURATIONS_PER_STEP)
        self.readers[index] = bit
        op_class = self.problem.classes[index]
        step = self.problem.transitions.step
        frontier: dict[_Configuration, Trail | None] = {}
        legal_states = {state for state, *_ in self.frontier if step(state, op_class) != ILLEGAL}
        for configuration, trail in self.frontier.items():
            state, done, hideable, used = configuration
            if state in legal_states:
                frontier[state, done | bit, hideable, used] = (trail, index)
            else:
                frontier[configuration] = trail
        self.frontier = frontier

    def _drop_dominated_configurations(
        self, reached: dict[_Configuration, Trail | None]
    ) -> dict[_Configuration, Trail | None]:
        """Shrinks the set of search states (configurations) by dropping the redundant ones.

        A search state is redundant if another one allows every order of the remaining operations that it allows. A beam
        search then keeps at most `width` of the rest.
        """
        frontier = reached
        if len(reached) > 1 and self.reductions.dominance:
            frontier = {}
            by_state: dict[int, list[_Configuration]] = {}
            size_bytes = 2 * len(reached) * CONFIGURATION_BYTES + self.problem.transitions.size_bytes
            for count, candidate in enumerate(sorted(reached, key=_count_info_ops_used), 1):
                self.meter.spend(count % _CONFIGURATIONS_PER_STEP == 0, size_bytes)
                same_state = by_state.setdefault(candidate[0], [])
                if not any(self._dominates(other, candidate) for other in same_state[:_MAX_COMPARISONS]):
                    same_state.append(candidate)
                    frontier[candidate] = reached[candidate]
        if self.width and len(frontier) > self.width:
            beam = sorted(frontier, key=_count_info_ops_used)[: self.width]
            frontier = {configuration: frontier[configuration] for configuration in beam}
        return frontier

    def _dominates(self, strong: _Configuration, weak: _Configuration) -> bool:
        """Checks whether the search state `strong` makes the search state `weak` redundant.

        It does if every order of the remaining operations that is legal after `weak` is also legal after `strong`. Both
        must have the same model state. To *hide* a write means to place it just before another write, so that nothing
        sees it. Three conditions must hold:

        - If only one of the two has linearized an open operation, there are two allowed cases. It is a read that
          `strong` has linearized. Or it is a blind write that `strong` has not linearized but can hide, so that
          `strong` can still choose between hiding and using it.
        - `strong` can hide every outstanding write that `weak` can hide.
        - `strong` has used no more info operations of any class, so it can repeat whatever `weak` does.
        """
        _, done, hideable, used = strong
        _, weak_done, weak_hideable, weak_used = weak
        differing = done ^ weak_done
        if differing:
            reader_bits = sum(self.readers.values())
            if differing & ~((differing & hideable & ~done) | (differing & done & reader_bits)):
                return False
        if weak_hideable & ~weak_done & ~done & ~hideable:
            return False
        return all(count <= weak_count for count, weak_count in zip(used, weak_used, strict=True))


def _count_info_ops_used(configuration: _Configuration) -> int:
    return sum(configuration[3])


class _Path(NamedTuple):
    """A search state that is still being extended, because the returning operation is not linearized yet."""

    configuration: _Configuration
    # True if the path ends with a plain write or an indeterminate operation whose effect nothing has seen yet.
    is_unobserved: bool
    trail: Trail | None


class _Closure:
    """Handles one return event: finds all ways in which the returning operation can have taken effect.

    Any of the concurrent operations may have taken effect before it.
    """

    def __init__(self, sweep: Sweep, target: int) -> None:
        self.sweep = sweep
        self.target = target  # The index of the returning operation.
        self.target_bit = sweep.bits[target]
        # The search states that are possible after the return, each with the order that led to it.
        self.reached: dict[_Configuration, Trail | None] = {}
        self.states: set[int] = set()  # All model states that the search visited while processing this return.
        self._queue: list[_Path] = []
        self._queued_used_counts: dict[tuple[int, int, int, bool], list[tuple[int, ...]]] = {}
        self._has_observer_cache: dict[tuple[int, int], bool] = {}
        self._updates_by_class: dict[int, dict[int, int]] = {}
        if sweep.reductions.earliest_first:
            for index, bit in sweep.updates.items():
                self._updates_by_class.setdefault(sweep.problem.classes[index], {})[index] = bit

    def compute(self) -> bool:
        """Fills `reached` with the search states possible after the return. Returns False if there are too
        many.
        """
        sweep, bit = self.sweep, self.target_bit
        for configuration, trail in sweep.frontier.items():
            state, done, hideable, used = configuration
            if done & bit:
                self._record_reached_configuration(configuration, trail)
                continue
            if hideable & bit:
                # The returning write can be inserted just before a concurrent write that is already linearized.
                # It is then overwritten at once, so it counts as linearized and the state stays the same.
                self._record_reached_configuration((state, done | bit, hideable, used), (trail, ~self.target))
            self._enqueue_path(_Path(configuration, is_unobserved=False, trail=trail))
        max_beam_paths = BEAM_PATHS_PER_CONFIGURATION * sweep.width
        for extended_count, path in enumerate(self._queue):  # The queue grows during the iteration.
            if sweep.width and len(self.reached) >= sweep.width and extended_count >= max_beam_paths:
                return True
            size = len(self._queue) + len(self.reached)
            if size > sweep.limit:
                return False
            sweep.meter.spend(1, size * CONFIGURATION_BYTES + sweep.problem.transitions.size_bytes)
            self._extend_by_open_updates(path)
            self._extend_by_info_ops(path)
        return True

    def _record_reached_configuration(self, configuration: _Configuration, trail: Trail | None) -> None:
        """Records a search state in which the returning operation is linearized, and frees that operation's bit."""
        state, done, hideable, used = configuration
        self.states.add(state)
        self.reached.setdefault((state, done & ~self.target_bit, hideable & ~self.target_bit, used), trail)

    def _enqueue_path(self, path: _Path) -> None:
        """Queues a search path to be extended later, unless it is redundant.

        A path is redundant if a queued path is the same except that it has used at most as many indeterminate
        operations of each class. Without this check, two indeterminate operations could lead back and forth between the
        same states.
        """
        state, done, hideable, used = path.configuration
        self.states.add(state)
        queued = self._queued_used_counts.setdefault((state, done, hideable, path.is_unobserved), [])
        if self.sweep.reductions.fewest_used:
            if any(all(old <= new for old, new in zip(other, used, strict=True)) for other in queued):
                return
        elif used in queued:
            return
        queued.append(used)
        self._queue.append(path)

    def _extend_by_open_updates(self, path: _Path) -> None:
        """Tries each running update as the next operation of a partial linearization.

        If nothing has seen the effect of the path's last update, plain writes are not tried, because they would only
        overwrite it. No order is lost: a write that is overwritten unseen can be inserted afterwards, which is what the
        `hideable` mask is for.
        """
        sweep = self.sweep
        problem = sweep.problem
        hides_writes = sweep.reductions.hidden_writes
        state, done, hideable, used = path.configuration
        for index, bit in sweep.updates.items():
            is_blind = hides_writes and bool(bit & sweep.blind_bits)
            if (
                done & bit
                or (path.is_unobserved and is_blind)
                or self._must_wait_for_earlier_update(index, bit, done, hideable)
            ):
                continue
            next_state = problem.transitions.step(state, problem.classes[index])
            if next_state == ILLEGAL:
                continue
            if is_blind and index != self.target and not self._can_any_op_observe_state(next_state, done):
                continue
            next_done = done | bit
            next_hideable = hideable & ~bit
            if is_blind:
                next_hideable |= sweep.blind_bits & ~next_done
            self._record_extended_path(
                _Path((next_state, next_done, next_hideable, used), is_blind, (path.trail, index))
            )

    def _extend_by_info_ops(self, path: _Path) -> None:
        """Tries each kind of indeterminate operation as the next operation of a partial linearization.

        Identical ones, such as several timed-out write(1), lead to the same result, so only one of them is tried. An
        indeterminate operation need not take effect at all, so it is skipped if no operation could see its effect.
        """
        sweep = self.sweep
        problem = sweep.problem
        hides_writes = sweep.reductions.hidden_writes
        state, done, hideable, used = path.configuration
        for group, op_class in enumerate(sweep.info_classes):
            if used[group] >= sweep.available[op_class]:
                continue
            next_state = problem.transitions.step(state, op_class)
            index = problem.info_ops_by_class[op_class][used[group]]
            is_blind = hides_writes and problem.kinds[index] == OpKind.BLIND
            # An indeterminate operation that changes nothing is useless, unless it can overwrite a running write.
            # For example, a register holds 1, and write(2), cas(1, 3) and an indeterminate write(1) are concurrent.
            # If 3 is read afterwards, write(1) may be needed to undo the 2, in the order write(2), write(1), cas(1, 3).
            hides_a_write = is_blind and bool(sweep.blind_bits & ~(done | hideable))
            if next_state == ILLEGAL or (next_state == state and not hides_a_write):
                continue
            if (path.is_unobserved and is_blind) or (
                hides_writes and not self._can_any_op_observe_state(next_state, done)
            ):
                continue
            if any(not bit & (done | hideable) for bit in self._updates_by_class.get(op_class, {}).values()):
                # A running update does the same as this indeterminate one, and must take effect before it returns.
                # So use that update first. The indeterminate one has no deadline, and stays available.
                continue
            next_used = used
            if not sweep.relaxed:
                next_used = (*used[:group], used[group] + 1, *used[group + 1 :])
            next_hideable = hideable
            if is_blind:
                next_hideable |= sweep.blind_bits & ~done
            self._record_extended_path(
                _Path((next_state, done, next_hideable, next_used), hides_writes, (path.trail, index))
            )

    def _record_extended_path(self, path: _Path) -> None:
        """Stores a partial linearization that has just grown by one operation, as a result or for further extension.

        First it is extended by every open read that matches the new state. If it then contains the operation whose
        return is being processed, it is a result. Otherwise it goes into the queue to be extended further.
        """
        (state, done_before, hideable, used), is_unobserved, trail = path
        done = done_before
        problem = self.sweep.problem
        for index, bit in self.sweep.readers.items():
            if not done & bit and problem.transitions.step(state, problem.classes[index]) != ILLEGAL:
                done |= bit
                trail = (trail, index)
        if done & self.target_bit:
            self._record_reached_configuration((state, done, hideable, used), trail)
        else:
            self._enqueue_path(_Path((state, done, hideable, used), is_unobserved and done == done_before, trail))

    def _must_wait_for_earlier_update(self, index: int, bit: int, done: int, hideable: int) -> bool:
        """Checks whether the search can skip this update for now, because an identical one should be linearized first.

        Of two concurrent write(1), for example, the search tries only the order in which the one that returns first
        goes first. This loses nothing as long as the two can swap places in any linearization.

        They may not be able to if only the earlier one can still be inserted before a past write (it is in `hideable`).
        In that case this update does not wait, so both orders are tried.
        """
        returned = self.sweep.problem.returned
        return any(
            not done & other_bit and returned[other] < returned[index] and (not hideable & other_bit or hideable & bit)
            for other, other_bit in self._updates_by_class.get(self.sweep.problem.classes[index], {}).items()
        )

    def _can_any_op_observe_state(self, state: int, done: int) -> bool:
        """Checks whether any operation that depends on the state, such as a read or a cas, is legal next in `state`.

        The search uses this to avoid trying a write that nothing would see. No linearization is lost: an unseen write
        can be inserted later, just before the write that overwrites it, or be left out if it is indeterminate.
        """
        if (state, done) not in self._has_observer_cache:
            sweep = self.sweep
            problem = sweep.problem
            step = problem.transitions.step
            has_open_observer = any(
                not bit & (done | sweep.blind_bits) and step(state, problem.classes[index]) != ILLEGAL
                for index, bit in (*sweep.readers.items(), *sweep.updates.items())
            )
            self._has_observer_cache[state, done] = has_open_observer or any(
                sweep.available[op_class]
                and problem.kinds[indices[0]] != OpKind.BLIND
                and step(state, op_class) != ILLEGAL
                for op_class, indices in problem.info_ops_by_class.items()
            )
        return self._has_observer_cache[state, done]


def reconstruct_linearization(problem: Problem, trail: Trail | None) -> list[int]:
    """Returns the linearization that the search found, as a list of operation indices.

    `trail` is a linked list of the search's choices, newest first. Most entries are the index of the operation that
    came next. A negative entry `~index` means that the search placed this write into the past, where it was overwritten
    unseen. It belongs just before the last plain write so far.
    """
    entries = []
    while trail is not None:
        trail, entry = trail
        entries.append(entry)
    order: list[int] = []
    for entry in reversed(entries):
        if entry >= 0:
            order.append(entry)
            continue
        hiding_write = next(i for i in reversed(range(len(order))) if problem.kinds[order[i]] == OpKind.BLIND)
        order.insert(hiding_write, ~entry)
    return order
