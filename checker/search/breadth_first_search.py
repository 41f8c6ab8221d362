"""Checks linearizability with a breadth-first search over the events of a history, called the frontier sweep.

After each event, the search holds every way in which the operations so far could have been linearized. Each possibility
is a *configuration*, as in Knossos, and the set of all of them is the *frontier*. For example, while write(1) is
running on a register that held 0, the write either has taken effect or has not. If a read then returns 1, only the
first possibility remains.

An operation must have taken effect by the time it returns. So at each return, the search extends every configuration
until the returning operation is linearized. Concurrent operations may be linearized before it (just-in-time
linearization, Lowe 2017). A configuration that cannot be extended in this way is dropped.

If no configuration is left, the history is invalid. The search never looks ahead, so it fails at the first event that
no linearization can explain.

`problem.py` defines the terms that the code uses, and lists the rules that prune the search.
"""

from __future__ import annotations

from typing import NamedTuple

from ..budget import BudgetMeter
from ..verdict import GaveUp, Invalid, Outcome, Valid
from .problem import ILLEGAL, NEVER, OpKind, Problem

CONFIGURATION_BYTES = 500
"""The size of one search state, including its list of operations and its dict entry, measured on CPython 3.11."""
BEAM_PATHS_PER_CONFIGURATION = 4
"""Limits the work that a beam search does for one return event.

The search moves on once it has found `width` search states, and has tried to extend
`BEAM_PATHS_PER_CONFIGURATION * width` partial linearizations.
"""
_MAX_COMPARISONS = 64
"""The maximum number of comparisons made to find out whether a search state is redundant.

Any limit is safe, because keeping a redundant search state only causes extra work.
"""
_CONFIGURATIONS_PER_STEP = 16
"""How many search states a cheap loop may visit for the cost of one step of the search budget."""

RELAXED_INCONCLUSIVE = "valid if indeterminate operations could take effect any number of times"
"""The message for an approximate (`relaxed`) search that found no violation, which does not prove validity."""

# A configuration describes one possible order of the operations so far. It is the tuple (state, done, hideable, used):
# - `state` is the state of the model, such as the value of a register.
# - `done` is the bit mask of the running operations that are already in the order (linearized).
# - `hideable` is the bit mask of the running writes that could have happened unnoticed.
# - `used` counts the indeterminate operations in the order. Identical operations share one counter.
#
# For example, write(1) and write(2) are both running, and the search linearizes only write(2). Perhaps write(1)
# happened just before write(2), and was overwritten at once. The register holds 2 either way. So write(1) is marked in
# `hideable`, and the search can still insert it there later.
_Configuration = tuple[int, int, int, tuple[int, ...]]
"""One way in which the operations so far could have been linearized."""
Trail = tuple["Trail | None", int]
"""A linked list of the indices of the linearized operations, newest first.

An entry `~index` is a hidden write. It belongs earlier in the order, just before a write that overwrote it unseen.
"""


class Reductions(NamedTuple):
    """Turns the pruning rules (reductions) of the breadth-first search on or off. The rules never change a verdict."""

    # Skip the orders in which a write is overwritten before any operation sees it.
    hidden_writes: bool = True
    # If two identical updates are concurrent, such as two write(1), linearize them in the order of their returns.
    earliest_first: bool = True
    # If two partial linearizations differ only in that one contains extra indeterminate operations, drop that one. The
    # other can still linearize those operations later, so it has more options.
    fewest_used: bool = True
    dominance: bool = True  # Drop a search state if another search state allows all of the same continuations.
    # Merge the register values that no remaining read or cas expects. Nothing can tell those values apart, so the
    # search can treat them as one value. Only the compiled search implements this rule.
    merging: bool = True


ALL_REDUCTIONS = Reductions()


class SweepResult(NamedTuple):
    """Describes where the breadth-first search stopped, and why.

    If the search got through all requested events, `impossible_op` and `give_up_reason` are both None.
    """

    position: int  # The first event that was not processed.
    impossible_op: int | None = None  # The index of the operation that could not be linearized before its return.
    give_up_reason: str | None = None


class Sweep:
    """Checks linearizability with a breadth-first search over the events, in plain Python.

    After each event, the search holds all partial linearizations that are still possible. This set is the frontier.

    The search is exact by default. Two options select variants that can each prove only one verdict:

    - A nonzero `width` keeps only that many partial linearizations (a beam search). It prefers those with the fewest
      indeterminate operations. It may drop the right one, so it can only prove a history valid.
    - `relaxed` lets each indeterminate operation take effect any number of times. This accepts some invalid histories,
      so it can only prove a history invalid.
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
        # The distinct indeterminate operations. For example, five calls of write(3) share one entry. In a search state,
        # `used[i]` says how many calls of entry i have been linearized.
        self.info_classes = list(problem.info_ops_by_class)
        # Counts the indeterminate operations invoked so far, separately for each class of identical operations.
        self.available = dict.fromkeys(self.info_classes, 0)
        self.bits: dict[int, int] = {}  # Maps the index of each open operation to its bit in the bit masks.
        # Maps the index of each running read-only operation to its bit in the bit masks.
        self.readers: dict[int, int] = {}
        # The running updates, such as writes and cas operations. Maps each one's index to its bit in the bit masks.
        self.updates: dict[int, int] = {}
        self.blind_bits = 0  # The bit mask of the running unconditional writes, which ignore the old state.
        self.frontier: dict[_Configuration, Trail | None] = {(0, 0, 0, (0,) * len(self.info_classes)): None}
        # The model states, such as register values, that the search has tried. The report of a violation uses them to
        # show which values an operation could have seen.
        #
        # Up to event number `watched_from`, the set is reset at every return event. After that, it only grows.
        self.visited_states: set[int] = set()
        self._watched_from = watched_from

    def decide(self) -> Outcome:
        """Checks whether the history is linearizable, and returns `Valid`, `Invalid` or `GaveUp`.

        The search gives up if it has to track more than `limit` possible orders at once. Raises `OutOfBudgetError` if
        the budget runs out.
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
        """Processes the return event of an operation. Returns None if the search can continue.

        Returns a `SweepResult` if the search must stop, because the operation cannot be linearized or there are too
        many search states.
        """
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
        """Handles the invocation of an operation whose outcome is known."""
        used_bits = sum(self.bits.values())
        bit = ~used_bits & (used_bits + 1)  # This expression isolates the lowest zero bit of `used_bits`.
        self.bits[index] = bit
        kind = self.problem.kinds[index]
        if kind != OpKind.READER:
            self.updates[index] = bit
            if kind == OpKind.BLIND:
                self.blind_bits |= bit
            return
        # Linearize the new read right away wherever its result is legal. For example, a read of 3 is added to every
        # search state in which the register holds 3. This is safe, because a read never changes the state.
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

        A search state A is redundant if there is a search state B that can continue in every way that A can. If `width`
        is set (a beam search), at most that many of the remaining search states are kept.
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
        """Checks whether the search can drop the partial linearization `weak` and keep only `strong`.

        That is safe if every way to complete `weak` also works for `strong`. Both must leave the model in the same
        state, such as the same register value. The caller ensures this.
        """
        _, done, hideable, used = strong
        _, weak_done, weak_hideable, weak_used = weak
        differing = done ^ weak_done
        # For the candidate order `strong` to replace the candidate order `weak`, their sets of operations may differ in
        # only two ways:
        # - `strong` has an extra read. That is harmless, because a read changes nothing.
        # - `strong` lacks a write, but can still add it without any effect. For example, `weak` is write(1), write(2),
        #   and `strong` is just write(2). If the two writes overlapped, `strong` can later insert write(1) before
        #   write(2).
        if differing:
            reader_bits = sum(self.readers.values())
            if differing & ~((differing & hideable & ~done) | (differing & done & reader_bits)):
                return False
        # Keep the order `weak` if it has an option that the order `strong` lacks. The option tested here is to insert a
        # running write just before an already linearized write, which then overwrites it unseen.
        if weak_hideable & ~weak_done & ~done & ~hideable:
            return False
        # An indeterminate operation can be linearized only once, so using it leaves fewer options for later. The order
        # `strong` can therefore replace the order `weak` only if it has used no more of each kind than `weak` has.
        return all(count <= weak_count for count, weak_count in zip(used, weak_used, strict=True))


def _count_info_ops_used(configuration: _Configuration) -> int:
    return sum(configuration[3])


class _Path(NamedTuple):
    """An unfinished order of operations. The search extends it until it includes the operation that just returned."""

    configuration: _Configuration
    # This flag lets the search skip pointless orders such as write(1), write(2), in which nothing reads the 1. No
    # solution is lost: the search also tries write(2) alone, and can insert write(1) before it later.
    #
    # The flag is true if both of these hold:
    # - The last linearized operation is an unconditional write or an indeterminate update.
    # - No read has seen the result of that operation.
    is_unobserved: bool
    trail: Trail | None


class _Closure:
    """Handles one return event: finds all ways to linearize the operation that returned.

    Any of the concurrent operations may be linearized before that operation.
    """

    def __init__(self, sweep: Sweep, target: int) -> None:
        self.sweep = sweep
        self.target = target  # The index of the operation whose return event is being processed.
        self.target_bit = sweep.bits[target]
        # The search states that are possible once the operation `target` has returned. Each maps to one order of
        # operations that leads to that state.
        self.reached: dict[_Configuration, Trail | None] = {}
        self.states: set[int] = set()  # Every state of the model that the search has tried so far for this event.
        self._queue: list[_Path] = []
        self._queued_used_counts: dict[tuple[int, int, int, bool], list[tuple[int, ...]]] = {}
        self._has_observer_cache: dict[tuple[int, int], bool] = {}
        self._updates_by_class: dict[int, dict[int, int]] = {}
        if sweep.reductions.earliest_first:
            for index, bit in sweep.updates.items():
                self._updates_by_class.setdefault(sweep.problem.classes[index], {})[index] = bit

    def compute(self) -> bool:
        """Fills `reached` with the search states that are possible after the return event.

        Returns False if the number of search states exceeds the search's limit.
        """
        sweep, bit = self.sweep, self.target_bit
        for configuration, trail in sweep.frontier.items():
            state, done, hideable, used = configuration
            if done & bit:
                self._record_reached_configuration(configuration, trail)
                continue
            if hideable & bit:
                # The write that returns now may have been overwritten before anything saw it. For example, write(1)
                # returns, and write(2) was linearized while write(1) was running. Then write(1) fits just before
                # write(2), which leaves the register's current value unchanged. Record that possibility.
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
        """Saves a search state in which the operation that just returned has been linearized.

        That operation is no longer running. So its bit is cleared in the bit masks of running operations, and a later
        operation can reuse the bit.
        """
        state, done, hideable, used = configuration
        self.states.add(state)
        self.reached.setdefault((state, done & ~self.target_bit, hideable & ~self.target_bit, used), trail)

    def _enqueue_path(self, path: _Path) -> None:
        """Queues a partial linearization to be extended later, unless it is redundant.

        An order A is redundant if a queued order B ends in the same state, and A differs from B only by having extra
        indeterminate operations. Without this check, the search could loop, for example by alternating an indeterminate
        write(1) and an indeterminate write(2).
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

        To save work, a write is left out for now if nothing would see its value. For example, write(1) and write(2) are
        running, and only 2 is read. The search then linearizes just write(2). No linearization is lost, because
        write(1) can still be inserted before write(2) later, when write(1) returns.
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
        """Tries to extend a partial linearization by one indeterminate operation.

        If several are identical, such as three write(1), only one of them is tried. An operation is skipped
        if nothing could see its effect, because an indeterminate operation need not take effect at all.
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
            # Skip an indeterminate operation that would not change the state, unless it may be needed to overwrite a
            # running write.
            #
            # For example, a register holds 1, so an indeterminate write(1) looks useless. But suppose that write(2) and
            # cas(1, 3) both succeed concurrently, and a later read returns 3. The read shows that the cas came last.
            # The cas must find 1, so the only valid order is write(2), write(1), cas(1, 3).
            hides_a_write = is_blind and bool(sweep.blind_bits & ~(done | hideable))
            if next_state == ILLEGAL or (next_state == state and not hides_a_write):
                continue
            if (path.is_unobserved and is_blind) or (
                hides_writes and not self._can_any_op_observe_state(next_state, done)
            ):
                continue
            if any(not bit & (done | hideable) for bit in self._updates_by_class.get(op_class, {}).values()):
                # Prefer a successful update to an identical indeterminate one, for example if both are write(1). The
                # successful one must be linearized before it returns. The indeterminate one has no such deadline, so
                # save it for later.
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
        """Saves an order of operations that the search has just extended by one operation.

        First, all running reads that match the new state are appended to the order. If the order now contains the
        operation that is returning, it is finished and goes into `reached`. Otherwise it is queued to be extended
        again.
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

        For example, two clients run write(1) concurrently, and client A's write returns first. Then the search tries
        only the order that starts with A's write. The other order adds nothing, because the two writes can swap places.
        """
        returned = self.sweep.problem.returned
        # An update waits for an identical one that returns earlier, but only if the two are interchangeable.
        #
        # Sometimes they are not. For example, client A starts write(1), then a write(2) takes effect, and then client B
        # starts write(1). A's write can be placed before the write(2), but B's began too late for that. So B's write
        # does not wait for A's.
        return any(
            not done & other_bit and returned[other] < returned[index] and (not hideable & other_bit or hideable & bit)
            for other, other_bit in self._updates_by_class.get(self.sweep.problem.classes[index], {}).items()
        )

    def _can_any_op_observe_state(self, state: int, done: int) -> bool:
        """Returns whether an operation that is not linearized yet, such as a read, could see the value `state`.

        If not, the search postpones any write of that value. This cannot make it miss a valid order:

        - An indeterminate write does not have to take effect at all.
        - A successful write is tried again when it returns. The search can then still insert it earlier in the order,
          just before a concurrent write that overwrote it.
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

    `trail` is a linked list of the operations that the search chose, newest first.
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
        # The search records a write as the negative number `~index` if it was overwritten before anything saw it.
        # Insert this write just before the latest unconditional write in `order`, which is the one that overwrote it.
        hiding_write = next(i for i in reversed(range(len(order))) if problem.kinds[order[i]] == OpKind.BLIND)
        order.insert(hiding_write, ~entry)
    return order
