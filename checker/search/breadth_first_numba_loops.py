"""Implements the inner loops of the breadth-first linearizability search, in a form that numba can compile.

`compiled_breadth_first_search.py` allocates the arrays and calls these loops.

This is the algorithm of `breadth_first_search.py`, which defines configurations and explains why the sweep is exact.
`encode_operations_as_integers.py` lists the numbered reductions. Each reduction is restated here at the code that
relies on it.

When the compiled code cannot continue, it returns a status and may be called again. The next call either restarts the
current event, or resumes with the partial linearization (path) that was being extended. Extending a path twice is
harmless, because the extensions from the first attempt are recognized as duplicates.

An operation is *open* from its invocation to its return. During that time it has a *slot*, a small number that is
reused afterwards. A set of open operations is stored as a bit mask, with bit i for the operation in slot i. The loops
visit the members of such a set with `lowest_set_bit(mask)`, followed by `mask &= mask - 1`, which clears that bit.

A *move* is a column of `SweepMemory.moves`. The first `SLOT_COUNT` columns belong to the slots of the open operations.
Each further column belongs to a *group*, which consists of identical indeterminate (info) operations.
"""

from __future__ import annotations

from typing import NamedTuple

from numba import uint64

from .breadth_first_search import BEAM_PATHS_PER_CONFIGURATION
from .encode_operations_as_arrays import NONE, SLOT_COUNT, UNKNOWN, Int8Array, Int32Array, Int64Array, StepArrays
from .encode_operations_as_integers import NEVER, OpKind
from .numba_helpers import (
    SOURCE_CHECKSUM,
    compile_numba_helper,
    compile_with_numba,
    hash_int,
    look_up_next_state,
    lowest_set_bit,
)

# The compiled functions return one of these status codes.
CONTINUE = 0  # An inner function completed its work. The entry point never returns this status.
FINISHED = 1  # All requested events were processed.
# An operation returned but cannot be linearized. The search states from before that return are left unchanged.
IMPOSSIBLE = 2
MISSING_TRANSITION = 3  # The caller must ask the model for the next state after (MISSING_STATE, MISSING_CLASS).
PAUSED = 4  # The sweep paused so that the caller can check the budget.
OUT_OF_SLOTS = 5  # More than SLOT_COUNT operations are open.
OUT_OF_ROWS = 6  # The array of search states is full.
# A new kind of indeterminate operation, such as the first timed-out write(7), found no free column in `moves`.
OUT_OF_GROUPS = 7
COUNTER_OVERFLOW = 8  # A search state would use more than MAX_COUNTER interchangeable indeterminate operations.

# Row indices of the array `SweepInput.by_class`, which has one column per class of interchangeable operations.
OPEN_UPDATES = 0  # This row holds the bit mask of the running updates of one kind, such as all running write(3).
# The column of `SweepMemory.moves` that tracks this class's indeterminate operations, or NONE if it has none.
GROUP_MOVE = 1
BY_CLASS_ROWS = 2

# Column indices of the array `SweepMemory.rows`, in which each row is one search state (configuration).
STATE = 0
DONE = 1  # This column holds the bit mask of the open operations that are linearized.
# This column holds the bit mask of the running writes that can still be inserted just before a write in the past.
# That other write then overwrites them at once, so the insertion changes nothing that any operation has seen.
HIDEABLE = 2
UNOBSERVED = 3  # 1 if a partial linearization in the queue ends with an update whose effect no operation has seen yet.
NEXT = 4  # The index of the next row in a linked list of rows.
# The columns from here on count how many indeterminate operations of each kind the search state has linearized.
USED = 5
# To save memory, two columns double as scratch space while the search states after a return are thinned out.
# One then marks the redundant states. The other holds the total of linearized indeterminate operations.
_IS_DOMINATED = UNOBSERVED
_TOTAL_USED = NEXT

# Row indices of the array `SweepMemory.moves`, which describes the operations that could be linearized next.
# It has one column per open operation, followed by one per group of interchangeable indeterminate operations.
CLASS = 0  # The operation's class number (all write(3) share one, for example), or NONE if the column is unused.
RETURN = 1  # The position of an open operation's return.
# This row holds the bit mask of the running updates that do the same as the column's operation but return earlier, and
# so are linearized first.
GOES_AFTER = 2
KIND = 3  # For indeterminate operations: whether they are plain writes or other updates, as an `OpKind`.
# How many indeterminate operations of this kind have been invoked so far.
# Those that all search states have already linearized are subtracted, because they offer no choice any more.
AVAILABLE = 4
MOVE_ROWS = 5

NO_MOVE = -1

# Row indices of the array `SweepMemory.states`, which tracks the operations that expect each value of a register.
# The array has one column per model state, and is used only for register-like models.
# Values that no remaining read or cas expects are indistinguishable, so they all share one extra last column.
REQUIRED_BY_OPEN = 0  # This row holds the bit mask of the open operations that require the state.
# How many of the indeterminate operations invoked so far expect this value, as cas(1, 2) expects 1.
REQUIRED_BY_INFO = 1
REQUIRED_BY_FUTURE = 2  # How many operations later in the history expect this value, as a read of 1 expects 1.
STATE_ROWS = 3

# Indices into the array `SweepMemory.scalars` for the settings that the Python caller provides.
HAS_ASSIGNMENT_FORM = 0
# The next five entries switch the search's pruning rules on or off. `breadth_first_search.Reductions` describes them.
HIDDEN_WRITES = 1
EARLIEST_FIRST = 2
FEWEST_USED = 3
DOMINANCE = 4
MERGING = 5
RELAXED = 6  # 1 for an approximate search, in which one indeterminate operation may take effect any number of times.
BEAM_WIDTH = 7  # The number of search states that a beam search keeps, or 0 for an exhaustive search.
CAPACITY = 8  # The maximum number of search states that can be held between two events.
# Indices into `SweepMemory.scalars` for the progress of the sweep. Each comment describes the entry at that index.
EVENT = 9  # This entry holds the index of the current event.
PHASE = 10  # How far the current return event has been processed: NOT_STARTED, _EXTENDING or _PRUNING.
FRONTIER_SIZE = 11
REACHED_COUNT = 12  # The number of search states found so far that are possible after the current return event.
QUEUE_SIZE = 13
CURSOR = 14  # The index of the next search state to process, so that the search can resume after a pause.
GENERATION = 15  # Hash table entries carry this number, so incrementing it empties the hash tables at no cost.
STEPS = 16  # The steps taken in this call of `run_frontier_sweep`.
# Indices into `SweepMemory.scalars`. The entry at each of these indices is a bit mask of open operations: all of them,
# the read-only ones, and the writes that ignore the old state (blind writes).
OPEN = 17
READERS = 18
BLIND_WRITES = 19
# The entry at this index is the bit mask of the open operations that are legal in every state. It is used only for
# register-like models.
UNCONDITIONAL = 20
# Indices into `SweepMemory.scalars` that tell the caller which state transition the model must compute.
MISSING_STATE = 21
MISSING_CLASS = 22
SCALAR_COUNT = 23

# The entry PHASE has one of these values.
NOT_STARTED = 0
_EXTENDING = 1
_PRUNING = 2

# Row indices of `SweepMemory.hash_tables`, which holds the two hash tables that detect duplicate search states.
# An entry holds a row number and a GENERATION number. Entries from an older generation count as empty.
_REACHED_TABLE = 0
_QUEUE_TABLE = 1
HASH_TABLE_COUNT = 2
_ROW_BITS = 32
_ROW_MASK = (1 << _ROW_BITS) - 1

# Each search state counts the indeterminate operations that it has linearized, in 16-bit counters.
# Four counters are packed into one 64-bit word.
# The top bit of each counter is kept free, so that one subtraction can compare two words counter by counter.
# `_has_used_no_more_info_ops` explains how.
COUNTERS_PER_WORD = 4
MAX_COUNTER = (1 << 15) - 1
_COUNTER_BITS = 16
_COUNTER_TOP_BITS = 0x8000800080008000

_READER = int(OpKind.READER)
_BLIND = int(OpKind.BLIND)

_MAX_COMPARISONS = 64
"""A configuration is checked for dominance against at most this many others with the same state. Any limit is sound."""


class SweepMemory(NamedTuple):
    """Holds the working arrays of the compiled search. The constants above describe their layout.

    Each row of `rows` is one search state (configuration). The array has three regions:

    - From row 0: the search states before the current return event (the frontier).
    - From row CAPACITY: the search states after that return.
    - From row 2 * CAPACITY: the queue of search states that are still being extended.

    `hash_tables` indexes the last two regions.
    """

    scalars: Int64Array
    rows: Int64Array
    hash_tables: Int64Array
    moves: Int64Array
    states: Int64Array
    steps: StepArrays


class SweepInput(NamedTuple):
    """Holds the input arrays of the compiled breadth-first search, and lookup tables of running operations."""

    events: Int32Array  # `encode_operations_as_arrays.encode_events` describes the encoding.
    classes: Int64Array
    kinds: Int8Array
    returned: Int64Array
    slot_of_op: Int8Array  # An entry is valid only while its operation is open.
    by_class: Int64Array


@compile_with_numba
def run_frontier_sweep(
    inputs: SweepInput,
    memory: SweepMemory,
    end_event: int,
    max_steps: int,
    source_checksum: int = SOURCE_CHECKSUM,  # noqa: ARG001
) -> int:
    """Runs the breadth-first linearizability search up to the event at index `end_event`, and returns a status code.

    After about `max_steps` steps it returns PAUSED, and the next call resumes there.

    Callers must not pass `source_checksum`. It exists because its default value changes with the source files, and that
    makes numba recompile this function instead of loading outdated code from its cache.
    """
    scalars, events, returned = memory.scalars, inputs.events, inputs.returned
    scalars[STEPS] = 0
    while scalars[EVENT] < end_event:
        # An event is stored as 2 * (the operation's index), plus 1 if the event is a return.
        index = int(events[scalars[EVENT]]) >> 1
        if events[scalars[EVENT]] & 1:
            status = _process_return(inputs, memory, index, max_steps)
        elif returned[index] == NEVER:
            status = _process_info_op(inputs, memory, index)
        else:
            status = _process_invocation(inputs, memory, index)
        if status != CONTINUE:
            return status
        scalars[EVENT] += 1
        # Most events take one pass over the current search states. Charge one budget step per 16 of them.
        scalars[STEPS] += 1 + (scalars[FRONTIER_SIZE] >> 4)
        if scalars[STEPS] >= max_steps:
            return PAUSED
    return FINISHED


# ---- Handlers for invocations and returns


@compile_numba_helper
def _process_invocation(inputs: SweepInput, memory: SweepMemory, index: int) -> int:
    """Processes the invocation of an operation that later returns, and assigns it a bit (slot) in the bit masks."""
    scalars, moves = memory.scalars, memory.moves
    if scalars[OPEN] == (1 << SLOT_COUNT) - 1:
        return OUT_OF_SLOTS
    slot = lowest_set_bit(~scalars[OPEN])
    bit = 1 << slot
    op_class = inputs.classes[index]
    moves[CLASS, slot] = op_class
    moves[RETURN, slot] = inputs.returned[index]
    moves[GOES_AFTER, slot] = 0
    if inputs.kinds[index] == _READER:
        if not _linearize_new_reader(memory, slot):
            return MISSING_TRANSITION
        scalars[READERS] |= bit
    else:
        if inputs.kinds[index] == _BLIND and scalars[HIDDEN_WRITES]:
            scalars[BLIND_WRITES] |= bit
        if scalars[EARLIEST_FIRST]:
            _order_within_class(inputs.by_class, moves, op_class, slot)
    inputs.slot_of_op[index] = slot
    scalars[OPEN] |= bit
    if scalars[HAS_ASSIGNMENT_FORM]:
        required = memory.steps.requires[op_class]
        if required == NONE:
            scalars[UNCONDITIONAL] |= bit
        else:
            memory.states[REQUIRED_BY_OPEN, required] |= bit
            memory.states[REQUIRED_BY_FUTURE, required] -= 1
    return CONTINUE


@compile_numba_helper
def _linearize_new_reader(memory: SweepMemory, slot: int) -> bool:
    """Linearizes a newly invoked read at once, in every search state that matches the read's result.

    This loses no linearization, because a read does not change the state. Returns False, and changes nothing, if the
    model must first compute a state transition.
    """
    scalars, rows = memory.scalars, memory.rows
    frontier_size = scalars[FRONTIER_SIZE]
    op_class = memory.moves[CLASS, slot]
    if not scalars[HAS_ASSIGNMENT_FORM]:
        for row in range(frontier_size):
            if _look_up_transition(memory, rows[row, STATE], op_class) == UNKNOWN:
                return False
    for row in range(frontier_size):
        if _look_up_transition(memory, rows[row, STATE], op_class) != NONE:
            rows[row, DONE] |= 1 << slot
    return True


@compile_numba_helper
def _order_within_class(by_class: Int64Array, moves: Int64Array, op_class: int, slot: int) -> None:
    """Records the order in which a newly invoked update and its equivalent running updates must be linearized.

    For example, of two concurrent write(1), the one that returns first goes first. Indeterminate operations go last.
    """
    bit = 1 << slot
    others = by_class[OPEN_UPDATES, op_class]
    while others:
        other = lowest_set_bit(others)
        others &= others - 1
        if moves[RETURN, other] < moves[RETURN, slot]:
            moves[GOES_AFTER, slot] |= 1 << other
        elif moves[RETURN, other] > moves[RETURN, slot]:
            moves[GOES_AFTER, other] |= bit
    by_class[OPEN_UPDATES, op_class] |= bit
    if by_class[GROUP_MOVE, op_class] != NONE:
        moves[GOES_AFTER, by_class[GROUP_MOVE, op_class]] = by_class[OPEN_UPDATES, op_class]


@compile_numba_helper
def _release_slot(inputs: SweepInput, memory: SweepMemory, index: int) -> None:
    """Removes an operation that has returned from all bit masks of open operations."""
    scalars, moves, by_class = memory.scalars, memory.moves, inputs.by_class
    slot = inputs.slot_of_op[index]
    other_slots = ~(1 << slot)
    op_class = moves[CLASS, slot]
    by_class[OPEN_UPDATES, op_class] &= other_slots
    same_class = by_class[OPEN_UPDATES, op_class]
    while same_class:
        moves[GOES_AFTER, lowest_set_bit(same_class)] &= other_slots
        same_class &= same_class - 1
    if by_class[GROUP_MOVE, op_class] != NONE:
        moves[GOES_AFTER, by_class[GROUP_MOVE, op_class]] &= other_slots
    scalars[OPEN] &= other_slots
    scalars[READERS] &= other_slots
    scalars[BLIND_WRITES] &= other_slots
    scalars[UNCONDITIONAL] &= other_slots
    if scalars[HAS_ASSIGNMENT_FORM] and memory.steps.requires[op_class] != NONE:
        memory.states[REQUIRED_BY_OPEN, memory.steps.requires[op_class]] &= other_slots


@compile_numba_helper
def _process_info_op(inputs: SweepInput, memory: SweepMemory, index: int) -> int:
    """Processes the invocation of an indeterminate operation, which the search may linearize at any later point.

    Identical indeterminate operations, such as several timed-out write(1), are interchangeable. So the search does not
    give each a bit in its masks, as it does for other operations. It keeps one count for the whole group.
    """
    moves, requires = memory.moves, memory.steps.requires
    op_class = inputs.classes[index]
    move = inputs.by_class[GROUP_MOVE, op_class]
    if move == NONE:
        move = SLOT_COUNT
        while move < moves.shape[1] and moves[CLASS, move] != NONE:
            move += 1
        if move == moves.shape[1]:
            return OUT_OF_GROUPS
    inputs.by_class[GROUP_MOVE, op_class] = move
    moves[CLASS, move] = op_class
    moves[KIND, move] = inputs.kinds[index]
    moves[GOES_AFTER, move] = inputs.by_class[OPEN_UPDATES, op_class]
    moves[AVAILABLE, move] += 1
    if memory.scalars[HAS_ASSIGNMENT_FORM] and requires[op_class] != NONE:
        memory.states[REQUIRED_BY_INFO, requires[op_class]] += 1
        memory.states[REQUIRED_BY_FUTURE, requires[op_class]] -= 1
    return CONTINUE


@compile_numba_helper
def _process_return(inputs: SweepInput, memory: SweepMemory, index: int, max_steps: int) -> int:
    """Processes a return event: computes all search states in which the returning operation is linearized.

    These replace the current search states. It is enough to try the sequences of open operations that end in the
    returning one (just-in-time linearization, Lowe 2017).
    """
    scalars, rows = memory.scalars, memory.rows
    slot = inputs.slot_of_op[index]
    if scalars[PHASE] == NOT_STARTED:
        if _clear_if_done_everywhere(scalars, rows, slot):
            _release_slot(inputs, memory, index)
            return CONTINUE
        if not _start_closure(memory, slot):
            return OUT_OF_ROWS
        scalars[PHASE] = _EXTENDING
    if scalars[PHASE] == _EXTENDING:
        status = _extend_queued_paths(memory, slot, max_steps)
        if status != CONTINUE:
            return status
        scalars[PHASE] = _PRUNING
        scalars[CURSOR] = 0
        scalars[GENERATION] += 1
    if scalars[DOMINANCE] and not _drop_dominated_configurations(scalars, rows, memory.hash_tables, max_steps):
        return PAUSED
    scalars[PHASE] = NOT_STARTED
    if scalars[REACHED_COUNT] == 0:
        return IMPOSSIBLE
    if scalars[BEAM_WIDTH] and scalars[REACHED_COUNT] > scalars[BEAM_WIDTH]:
        _truncate_to_beam(scalars, rows, memory.moves.shape[1] - SLOT_COUNT)
    _release_slot(inputs, memory, index)
    for row in range(scalars[REACHED_COUNT]):
        _copy_row(rows, scalars[CAPACITY] + row, row)
    scalars[FRONTIER_SIZE] = scalars[REACHED_COUNT]
    if memory.moves.shape[1] > SLOT_COUNT:
        _discard_used_info_ops(memory, inputs.by_class)
    return CONTINUE


@compile_numba_helper
def _clear_if_done_everywhere(scalars: Int64Array, rows: Int64Array, slot: int) -> bool:
    """Handles the easy case of a return event, in which every search state has already linearized the operation.

    In that case this clears the operation's bit and returns True, and no search is needed.
    """
    for row in range(scalars[FRONTIER_SIZE]):
        if not rows[row, DONE] >> slot & 1:
            return False
    for row in range(scalars[FRONTIER_SIZE]):
        rows[row, DONE] &= ~(1 << slot)
    return True


@compile_numba_helper
def _discard_used_info_ops(memory: SweepMemory, by_class: Int64Array) -> None:
    """Stops tracking the indeterminate operations that all search states have already linearized.

    They offer the search no choice any more. A group with no operations left frees its column of `moves`.
    """
    scalars, rows, moves = memory.scalars, memory.rows, memory.moves
    for move in range(SLOT_COUNT, moves.shape[1]):
        used_by_all = moves[AVAILABLE, move]
        row = 0
        while used_by_all and row < scalars[FRONTIER_SIZE]:
            used_by_all = min(used_by_all, _get_used_info_op_count(rows, row, move - SLOT_COUNT))
            row += 1
        if used_by_all == 0:
            continue
        for row in range(scalars[FRONTIER_SIZE]):
            _add_to_used_info_op_count(rows, row, move - SLOT_COUNT, -used_by_all)
        moves[AVAILABLE, move] -= used_by_all
        op_class = moves[CLASS, move]
        if scalars[HAS_ASSIGNMENT_FORM] and memory.steps.requires[op_class] != NONE:
            memory.states[REQUIRED_BY_INFO, memory.steps.requires[op_class]] -= used_by_all
        if moves[AVAILABLE, move] == 0:
            moves[CLASS, move] = NONE
            by_class[GROUP_MOVE, op_class] = NONE


# ---- Linearizing more open operations until the returning operation (`target`) is linearized


@compile_numba_helper
def _start_closure(memory: SweepMemory, target: int) -> bool:
    """Starts to process a return event by queueing the current search states. Returns False if the arrays are full."""
    scalars, rows = memory.scalars, memory.rows
    bit = 1 << target
    scalars[GENERATION] += 1
    scalars[REACHED_COUNT] = 0
    scalars[QUEUE_SIZE] = 0
    scalars[CURSOR] = 0
    for row in range(scalars[FRONTIER_SIZE]):
        state, done, hideable = rows[row, STATE], rows[row, DONE], rows[row, HIDEABLE]
        if not done & bit:
            if not _enqueue_path(memory, state, done, hideable, 0, row, NO_MOVE):
                return False
            # If the returning write is HIDEABLE, there is a second option: insert it just before a concurrent write.
            # That write overwrites it at once, so the operation counts as linearized and the state stays the same.
            if not hideable & bit:
                continue
        if not _record_reached_configuration(memory, state, done | bit, hideable, bit, row, NO_MOVE):
            return False
    return True


@compile_numba_helper
def _extend_queued_paths(memory: SweepMemory, target: int, max_steps: int) -> int:
    """Extends every search path in the queue, including the paths that are queued along the way."""
    scalars = memory.scalars
    width = scalars[BEAM_WIDTH]
    while scalars[CURSOR] < scalars[QUEUE_SIZE]:
        if width and scalars[REACHED_COUNT] >= width and scalars[CURSOR] >= BEAM_PATHS_PER_CONFIGURATION * width:
            break
        if scalars[STEPS] >= max_steps:
            return PAUSED
        status = _extend_path(memory, 2 * scalars[CAPACITY] + scalars[CURSOR], target)
        if status != CONTINUE:
            if status == OUT_OF_ROWS:
                scalars[PHASE] = NOT_STARTED
            return status
        scalars[CURSOR] += 1
        scalars[STEPS] += 1
    return CONTINUE


@compile_numba_helper
def _extend_path(memory: SweepMemory, row: int, target: int) -> int:
    """Tries each candidate as the next operation of a partial linearization: open updates, then indeterminate ones."""
    scalars, rows, moves = memory.scalars, memory.rows, memory.moves
    candidates = scalars[OPEN] & ~rows[row, DONE] & ~scalars[READERS]
    if rows[row, UNOBSERVED]:
        # The last update has not been seen by any operation, so do not overwrite it with a plain write now.
        # No order is lost: a write that is overwritten unseen can be inserted afterwards (see HIDEABLE).
        candidates &= ~scalars[BLIND_WRITES]
    updates = _filter_legal_slots(memory, rows[row, STATE], candidates)
    if updates == UNKNOWN:
        return MISSING_TRANSITION
    group_move = SLOT_COUNT - 1
    while True:
        if updates:
            move = lowest_set_bit(updates)
            updates &= updates - 1
        else:
            group_move += 1
            if group_move == moves.shape[1]:
                return CONTINUE
            if _get_used_info_op_count(rows, row, group_move - SLOT_COUNT) >= moves[AVAILABLE, group_move]:
                continue
            if rows[row, UNOBSERVED] and scalars[HIDDEN_WRITES] and moves[KIND, group_move] == _BLIND:
                continue
            move = group_move
        status = _try_move(memory, row, move, target)
        if status != CONTINUE:
            return status


@compile_numba_helper
def _try_move(memory: SweepMemory, row: int, move: int, target: int) -> int:
    """Appends one operation (`move`) to a partial linearization and stores it, unless it is illegal or pruned."""
    scalars, rows, moves = memory.scalars, memory.rows, memory.moves
    state, done, hideable = rows[row, STATE], rows[row, DONE], rows[row, HIDEABLE]
    is_info = move >= SLOT_COUNT
    if is_info:
        bit = 0
        is_blind = scalars[HIDDEN_WRITES] != 0 and moves[KIND, move] == _BLIND
        is_unobserved = scalars[HIDDEN_WRITES] != 0
    else:
        bit = 1 << move
        is_blind = scalars[BLIND_WRITES] & bit != 0
        is_unobserved = is_blind
    # Of two equivalent updates, such as two write(1), the one that returns earlier is linearized first.
    # An indeterminate operation never returns, so it waits for all running operations that do the same.
    # Trying only this one order loses nothing if the two updates could swap places in any linearization.
    # That may not hold if only the earlier one can still be inserted before a past write (it is HIDEABLE).
    # In that case this update does not wait, so both orders are tried.
    must_go_first = moves[GOES_AFTER, move] & ~done
    if not hideable & bit:
        must_go_first &= ~hideable
    if must_go_first:
        return CONTINUE
    next_state = _look_up_transition(memory, state, moves[CLASS, move])
    if next_state == UNKNOWN:
        return MISSING_TRANSITION
    if next_state == NONE:
        return CONTINUE
    next_done = done | bit
    next_hideable = hideable & ~bit
    if is_blind:
        next_hideable |= scalars[BLIND_WRITES] & ~next_done
    if is_info and next_state == state and next_hideable == hideable:
        # Skip an indeterminate operation that leaves the state as it is and makes no further write HIDEABLE.
        # The second condition is needed. Suppose that a register holds 1, that write(2), cas(1, 3) and an indeterminate
        # write(1) are concurrent, and that a later read returns 3. The only valid order is write(2), write(1), cas(1,
        # 3). The search finds this order by applying write(1) first, although the register already holds 1. That makes
        # write(2) HIDEABLE, so write(2) can later be inserted just before write(1).
        return CONTINUE
    if is_unobserved and move != target:
        has_observer = _can_any_op_observe_state(memory, next_state, done)
        if has_observer == UNKNOWN:
            return MISSING_TRANSITION
        if not has_observer:
            return CONTINUE
    if is_info and _get_used_info_op_count(rows, row, move - SLOT_COUNT) == MAX_COUNTER:
        return COUNTER_OVERFLOW
    # Linearize at once every running read that matches the new state.
    readers = _filter_legal_slots(memory, next_state, scalars[READERS] & ~next_done)
    if readers == UNKNOWN:
        return MISSING_TRANSITION
    next_done |= readers
    target_bit = 1 << target
    if next_done & target_bit:
        has_room = _record_reached_configuration(memory, next_state, next_done, next_hideable, target_bit, row, move)
    else:
        has_room = _enqueue_path(
            memory, next_state, next_done, next_hideable, int(is_unobserved and not readers), row, move
        )
    if not has_room:
        return OUT_OF_ROWS
    return CONTINUE


@compile_numba_helper
def _can_any_op_observe_state(memory: SweepMemory, state: int, done: int) -> int:
    """Returns 1 if some read, cas or other operation that depends on the state is legal next in `state`, and else 0.

    The search uses this to avoid trying a write that nothing would see. No linearization is lost: an unseen write can
    be inserted later, just before the write that overwrites it, or be left out if it is indeterminate.

    Returns UNKNOWN if the model must first compute a state transition.
    """
    scalars, moves = memory.scalars, memory.moves
    observers = _filter_legal_slots(memory, state, scalars[OPEN] & ~done & ~scalars[BLIND_WRITES])
    if observers == UNKNOWN:
        return UNKNOWN
    if observers:
        return 1
    if scalars[HAS_ASSIGNMENT_FORM] and memory.states[REQUIRED_BY_INFO, state] == 0:
        return 0
    for move in range(SLOT_COUNT, moves.shape[1]):
        if moves[AVAILABLE, move] and moves[KIND, move] != _BLIND:
            next_state = _look_up_transition(memory, state, moves[CLASS, move])
            if next_state == UNKNOWN:
                return UNKNOWN
            if next_state != NONE:
                return 1
    return 0


@compile_numba_helper
def _look_up_transition(memory: SweepMemory, state: int, op_class: int) -> int:
    """Returns the model's state after an operation of `op_class` in `state`, from the cached transitions.

    On a cache miss this returns UNKNOWN, and notes both arguments so that the Python caller can ask the model.
    """
    next_state = look_up_next_state(memory.steps, state, op_class)
    if next_state == UNKNOWN:
        memory.scalars[MISSING_STATE] = state
        memory.scalars[MISSING_CLASS] = op_class
    return next_state


@compile_numba_helper
def _filter_legal_slots(memory: SweepMemory, state: int, slots: int) -> int:
    """Returns the bit mask of those open operations in the mask `slots` that are legal in `state`.

    Returns UNKNOWN if the model must first compute a state transition.
    """
    if memory.scalars[HAS_ASSIGNMENT_FORM]:
        return int(slots & (memory.states[REQUIRED_BY_OPEN, state] | memory.scalars[UNCONDITIONAL]))
    legal = 0
    while slots:
        next_state = _look_up_transition(memory, state, memory.moves[CLASS, lowest_set_bit(slots)])
        if next_state == UNKNOWN:
            return UNKNOWN
        if next_state != NONE:
            # `slots & -slots` keeps only the lowest set bit, which stands for the operation just tested.
            legal |= slots & -slots
        slots &= slots - 1
    return legal


# ---- Storing search states
# A new search state extends an existing one (the row `parent`) by one operation (`move`).


@compile_numba_helper
def _record_reached_configuration(
    memory: SweepMemory, state: int, done: int, hideable: int, target_bit: int, parent: int, move: int
) -> bool:
    """Stores a search state in which the returning operation has taken effect. Duplicates are skipped.

    Returns False if the array of search states is full.
    """
    scalars, rows, hash_tables = memory.scalars, memory.rows, memory.hash_tables
    if scalars[REACHED_COUNT] == scalars[CAPACITY]:
        return False
    row = scalars[CAPACITY] + scalars[REACHED_COUNT]
    done &= ~target_bit
    # A register's value matters only while some remaining operation expects to see it.
    # All values that no remaining operation expects are therefore replaced by one, so that more search states coincide.
    if scalars[MERGING] and not _is_state_still_required(memory.states, state, done):
        state = memory.states.shape[1] - 1
    _write_row(scalars, rows, row, state, done, hideable & ~target_bit, 0, parent, move)
    if _find_or_insert_row(scalars, rows, hash_tables, _REACHED_TABLE, row, rows.shape[1]) == NONE:
        scalars[REACHED_COUNT] += 1
    return True


@compile_numba_helper
def _is_state_still_required(states: Int64Array, state: int, done: int) -> bool:
    """Checks whether any operation that may still be linearized needs to see this state."""
    return bool(
        states[REQUIRED_BY_FUTURE, state] or states[REQUIRED_BY_INFO, state] or states[REQUIRED_BY_OPEN, state] & ~done
    )


@compile_numba_helper
def _enqueue_path(
    memory: SweepMemory, state: int, done: int, hideable: int, unobserved: int, parent: int, move: int
) -> bool:
    """Queues a partial linearization (a path) to be extended later. Returns False if the queue is full.

    The path is dropped if the queue has one that differs only by having linearized no more indeterminate operations of
    any kind, because that one can do everything that this one can. This also cuts off useless loops, such as switching
    back and forth between timed-out write(1) and write(2).
    """
    scalars, rows, hash_tables = memory.scalars, memory.rows, memory.hash_tables
    row = 2 * scalars[CAPACITY] + scalars[QUEUE_SIZE]
    if row == len(rows):
        return False
    _write_row(scalars, rows, row, state, done, hideable, unobserved, parent, move)
    head = _find_or_insert_row(scalars, rows, hash_tables, _QUEUE_TABLE, row, USED)
    if head != NONE:
        if _is_redundant_path(scalars, rows, head, row):
            return True
        # Link the new row in second place, behind `head`, so that the hash table's pointer to `head` stays valid.
        rows[row, NEXT] = rows[head, NEXT]
        rows[head, NEXT] = row
    else:
        rows[row, NEXT] = NONE
    scalars[QUEUE_SIZE] += 1
    return True


@compile_numba_helper
def _is_redundant_path(scalars: Int64Array, rows: Int64Array, other: int, row: int) -> bool:
    """Checks whether the search path `row` is made redundant by a path in the linked list that starts at `other`.

    The paths in the list differ from `row` only in how many indeterminate operations they have used. A path that has
    used at most as many in every group makes `row` redundant. If that pruning rule is switched off, only
    an identical path does.
    """
    while other != NONE:
        if scalars[FEWEST_USED]:
            if _has_used_no_more_info_ops(rows, other, row):
                return True
        elif _are_rows_equal(rows, other, row, rows.shape[1]):
            return True
        other = rows[other, NEXT]
    return False


@compile_numba_helper
def _find_or_insert_row(
    scalars: Int64Array, rows: Int64Array, hash_tables: Int64Array, table: int, row: int, end_column: int
) -> int:
    """Looks up `row` in a hash table and returns the equal row, or inserts `row` and returns NONE if there is none.

    Only the columns before `end_column` are compared.
    """
    row_hash = hash_int(rows[row, STATE] + 2 * rows[row, UNOBSERVED])
    row_hash = hash_int(row_hash ^ rows[row, DONE])
    row_hash = hash_int(row_hash ^ rows[row, HIDEABLE])
    for word in range(USED, end_column):
        row_hash = hash_int(row_hash ^ rows[row, word])
    mask = hash_tables.shape[1] - 1
    bucket = row_hash & mask
    while hash_tables[table, bucket] >> _ROW_BITS == scalars[GENERATION]:
        other = hash_tables[table, bucket] & _ROW_MASK
        if _are_rows_equal(rows, other, row, end_column):
            return int(other)
        bucket = (bucket + 1) & mask
    hash_tables[table, bucket] = scalars[GENERATION] << _ROW_BITS | row
    return NONE


@compile_numba_helper
def _write_row(
    scalars: Int64Array,
    rows: Int64Array,
    row: int,
    state: int,
    done: int,
    hideable: int,
    unobserved: int,
    parent: int,
    move: int,
) -> None:
    """Fills `rows[row]` with a new search state: the one in `rows[parent]`, extended by the operation `move`.

    The caller has computed all fields except the counts of linearized indeterminate operations. These are copied from
    the parent. If `move` is indeterminate, its count grows by one, except in the approximate search (RELAXED), which
    lets such an operation take effect any number of times.
    """
    rows[row, STATE] = state
    rows[row, DONE] = done
    rows[row, HIDEABLE] = hideable
    rows[row, UNOBSERVED] = unobserved
    for word in range(USED, rows.shape[1]):
        rows[row, word] = rows[parent, word]
    if move >= SLOT_COUNT and not scalars[RELAXED]:
        _add_to_used_info_op_count(rows, row, move - SLOT_COUNT, 1)


@compile_numba_helper
def _copy_row(rows: Int64Array, source: int, destination: int) -> None:
    for column in range(rows.shape[1]):
        rows[destination, column] = rows[source, column]


@compile_numba_helper
def _are_rows_equal(rows: Int64Array, row: int, other: int, end_column: int) -> bool:
    """Checks whether two rows are equal in all columns before `end_column`, except for NEXT."""
    for column in range(NEXT):
        if rows[row, column] != rows[other, column]:
            return False
    for word in range(USED, end_column):  # noqa: SIM110 - kernels have no generators
        if rows[row, word] != rows[other, word]:
            return False
    return True


@compile_numba_helper
def _get_used_info_op_count(rows: Int64Array, row: int, group: int) -> int:
    """Returns how many operations from a group of interchangeable indeterminate ones a search state has linearized."""
    word = rows[row, USED + group // COUNTERS_PER_WORD]
    return int((word >> (group % COUNTERS_PER_WORD * _COUNTER_BITS)) & MAX_COUNTER)


@compile_numba_helper
def _add_to_used_info_op_count(rows: Int64Array, row: int, group: int, count: int) -> None:
    """Records that the search state `row` has linearized `count` more indeterminate operations of the kind `group`.

    The caller must ensure that the 16-bit counter does not overflow.
    """
    rows[row, USED + group // COUNTERS_PER_WORD] += count << (group % COUNTERS_PER_WORD * _COUNTER_BITS)


@compile_numba_helper
def _has_used_no_more_info_ops(rows: Int64Array, row: int, other: int) -> bool:
    """Compares two search states by how many indeterminate operations of each kind they have linearized.

    Returns True if no count of `row` exceeds that of `other`.

    One subtraction compares the four 16-bit counters in a 64-bit word. For each counter, it computes 0x8000 + (the
    count of `other`) - (the count of `row`). Counts are below 0x8000, so the result is positive and never borrows from
    the next counter. The result keeps its top bit, 0x8000, unless `row` has the larger count.
    """
    top_bits = uint64(_COUNTER_TOP_BITS)
    for word in range(USED, rows.shape[1]):
        if ((uint64(rows[other, word]) | top_bits) - uint64(rows[row, word])) & top_bits != top_bits:
            return False
    return True


@compile_numba_helper
def _dominates(scalars: Int64Array, rows: Int64Array, strong: int, weak: int) -> bool:
    """Checks whether the search state `strong` allows every continuation that the search state `weak` allows.

    If so, `weak` is redundant. Both must have the same model state. `breadth_first_search.Sweep._dominates` is the
    plain Python version, and explains the three conditions.
    """
    done, hideable, weak_done = rows[strong, DONE], rows[strong, HIDEABLE], rows[weak, DONE]
    differing = done ^ weak_done
    # Where only one of the two has linearized an operation, that must be a write that `strong` can still insert into
    # the past (HIDEABLE), or a read that `strong` has linearized.
    if differing & ~((differing & hideable & ~done) | (differing & done & scalars[READERS])):
        return False
    # Of the writes that neither has linearized, each that is HIDEABLE in `weak` must be HIDEABLE in `strong` too.
    if rows[weak, HIDEABLE] & ~weak_done & ~done & ~hideable:
        return False
    return _has_used_no_more_info_ops(rows, strong, weak)


@compile_numba_helper
def _drop_dominated_configurations(
    scalars: Int64Array, rows: Int64Array, hash_tables: Int64Array, max_steps: int
) -> bool:
    """Removes redundant search states. One is redundant if another allows all the same future orders of operations.

    Only search states with the same model state are compared; they share a linked list. Returns False if it is time to
    check the budget. The next call then resumes at CURSOR.
    """
    if scalars[REACHED_COUNT] < 2:
        return True
    generation = scalars[GENERATION]
    mask = hash_tables.shape[1] - 1
    start = scalars[CAPACITY]
    end = start + scalars[REACHED_COUNT]
    while scalars[CURSOR] < scalars[REACHED_COUNT]:
        if scalars[STEPS] >= max_steps:
            return False
        row = start + scalars[CURSOR]
        bucket = hash_int(rows[row, STATE]) & mask
        head = NONE
        while hash_tables[_REACHED_TABLE, bucket] >> _ROW_BITS == generation:
            other = hash_tables[_REACHED_TABLE, bucket] & _ROW_MASK
            if rows[other, STATE] == rows[row, STATE]:
                head = other
                break
            bucket = (bucket + 1) & mask
        rows[row, NEXT] = head
        if not _mark_dominated_configurations(scalars, rows, row, head):
            hash_tables[_REACHED_TABLE, bucket] = generation << _ROW_BITS | row
        scalars[CURSOR] += 1
        # The comparison is true for every 16th search state, so the budget is charged one step per 16 of them.
        scalars[STEPS] += scalars[CURSOR] & 15 == 0
    destination = start
    for row in range(start, end):
        if not rows[row, _IS_DOMINATED]:
            if destination != row:
                _copy_row(rows, row, destination)
            destination += 1
    scalars[REACHED_COUNT] = destination - start
    return True


@compile_numba_helper
def _mark_dominated_configurations(scalars: Int64Array, rows: Int64Array, row: int, other: int) -> bool:
    """Marks redundant search states, by comparing `row` with those in the linked list that starts at `other`.

    A search state is redundant (dominated) if another one allows every order of the remaining operations that it
    allows. Returns True if `row` itself is redundant.
    """
    comparisons = 0
    while other != NONE and comparisons < _MAX_COMPARISONS:
        comparisons += 1
        if not rows[other, _IS_DOMINATED]:
            if _dominates(scalars, rows, other, row):
                rows[row, _IS_DOMINATED] = 1
                return True
            if _dominates(scalars, rows, row, other):
                rows[other, _IS_DOMINATED] = 1
        other = rows[other, NEXT]
    return False


@compile_numba_helper
def _truncate_to_beam(scalars: Int64Array, rows: Int64Array, group_count: int) -> None:
    """Keeps only the BEAM_WIDTH search states that have linearized the fewest indeterminate operations.

    Ties go to the earlier rows.
    """
    start = scalars[CAPACITY]
    end = start + scalars[REACHED_COUNT]
    for row in range(start, end):
        rows[row, _TOTAL_USED] = 0
        for group in range(group_count):
            rows[row, _TOTAL_USED] += _get_used_info_op_count(rows, row, group)
    # Find the smallest `cutoff` that keeps enough search states for the beam (BEAM_WIDTH).
    # A search state is within the cutoff if it has linearized at most that many indeterminate operations.
    cutoff = 0
    while _count_rows_up_to(rows, start, end, cutoff) < scalars[BEAM_WIDTH]:
        cutoff += 1
    room_at_cutoff = scalars[BEAM_WIDTH] - _count_rows_up_to(rows, start, end, cutoff - 1)
    destination = start
    for row in range(start, end):
        if rows[row, _TOTAL_USED] < cutoff or (rows[row, _TOTAL_USED] == cutoff and room_at_cutoff > 0):
            if rows[row, _TOTAL_USED] == cutoff:
                room_at_cutoff -= 1
            _copy_row(rows, row, destination)
            destination += 1
    scalars[REACHED_COUNT] = destination - start


@compile_numba_helper
def _count_rows_up_to(rows: Int64Array, start: int, end: int, max_total_used: int) -> int:
    count = 0
    for row in range(start, end):
        count += int(rows[row, _TOTAL_USED] <= max_total_used)
    return count
