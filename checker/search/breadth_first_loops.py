"""Implements the inner loops of the breadth-first linearizability search, in a form that numba can compile.

The search goes through the history event by event, and keeps a set of search states. Each search state describes one
way to linearize the operations so far. `breadth_first_search.py` has the same algorithm in plain Python, and explains
why it is correct. `problem.py` lists the pruning rules. `compiled_breadth_first.py`
allocates the arrays and calls these loops.

An operation is *open* from its invocation until its return. While it is open, it has a small, reusable number called
its *slot*. A set of open operations is stored as a bit mask, in which bit i stands for the operation in slot i. To
iterate over a mask, the loops take its lowest set bit, and then clear that bit with `mask &= mask - 1`.

Indeterminate operations never return, so they get no slot. Identical ones, such as several calls of write(1), form a
*group* and are only counted.
"""

from __future__ import annotations

from typing import NamedTuple

from numpy import uint64

from ..machine_code.kernels import kernel
from .breadth_first_search import BEAM_PATHS_PER_CONFIGURATION
from .kernel_helpers import (
    find_lowest_set_bit_index,
    hash_int,
    look_up_model_state_after_operation,
)
from .problem import NEVER, OpKind
from .problem_arrays import NONE, SLOT_COUNT, UNKNOWN, Int8Array, Int32Array, Int64Array, StepArrays

# The status codes that the compiled functions return.
#
# If the search stops early, for example because an array is full, the caller can fix the problem and resume the search.
# The search may then repeat some work. That is harmless, because it drops duplicate search states.
CONTINUE = 0  # A helper function succeeded, and the search goes on. The Python caller never sees this status.
FINISHED = 1  # All requested events were processed.
# The search failed: it found no way to linearize the operation that just returned. The arrays still hold the search
# states from before that return.
IMPOSSIBLE = 2
# The search needs to know what an operation does in some state, and the answer is not cached yet. The Python caller
# must ask the model. `scalars[MISSING_STATE]` and `scalars[MISSING_CLASS]` identify the state and the operation.
MISSING_TRANSITION = 3
PAUSED = 4  # The search paused so that the caller can check the time and memory limits.
OUT_OF_SLOTS = 5  # More than SLOT_COUNT operations are running at once, too many for a bit mask.
OUT_OF_ROWS = 6  # The array of search states is full.
# There are too many different indeterminate operations to track. Each distinct one, such as write(7), needs
# a column in the array `SweepMemory.moves`.
OUT_OF_GROUPS = 7
# A counter overflowed: the search tried to linearize more than MAX_COUNTER identical indeterminate operations.
COUNTER_OVERFLOW = 8

# Row indices of the array `SweepInput.by_class`. The array has one column per class, which is a set of identical
# operations such as all write(3).
OPEN_UPDATES = 0  # For each distinct update, such as write(3): a bit mask of the calls that are still running.
# Identical indeterminate operations, such as all timed-out calls of write(3), share one column of `SweepMemory.moves`.
# This row holds the index of that column, or NONE if no such call is being tracked.
GROUP_MOVE = 1
BY_CLASS_ROWS = 2

# Column indices of the array `SweepMemory.rows`, in which each row is one search state (configuration).
STATE = 0
DONE = 1  # A bit mask of the operations that have not returned yet, but that this search state has already linearized.
# This column holds a bit mask of the running writes that may already have happened without anyone seeing them.
#
# For example, suppose that the search linearizes write(2) while write(1) is running. Then write(1) could have happened
# just before write(2) and been overwritten at once. So write(1) is "hideable": the search can later count it as done
# without changing the register's value.
HIDEABLE = 2
# This flag lets the search skip pointless orders such as write(1), write(2), in which nothing reads the 1. While the
# flag is set, the search does not linearize an unconditional write next.
#
# The flag is set if both of these hold:
# - The last linearized operation is an unconditional write or an indeterminate update.
# - No read has seen the result of that operation.
UNOBSERVED = 3
NEXT = 4  # The index of the next row in a linked list of rows.
# The remaining columns hold counters, one per distinct indeterminate operation, such as write(1). Each
# counter says how many such calls the search state has linearized.
USED = 5
# While the search removes redundant search states, it reuses two columns of `SweepMemory.rows` to save memory.
_IS_DOMINATED = UNOBSERVED  # 1 if the search state is redundant and will be removed.
_TOTAL_USED = NEXT  # The number of indeterminate operations that the search state has linearized.

# Row indices of the array `SweepMemory.moves`, which describes the operations that could be linearized next.
#
# Each running operation has one of the first SLOT_COUNT columns. Indeterminate operations use the remaining columns,
# and identical ones share a column. A variable named `move` holds a column index.
CLASS = 0  # An ID that identical operations share, such as all calls of write(3). It is NONE in an unused column.
RETURN = 1  # The event number at which a running operation will return.
# Identical updates, such as two concurrent calls of write(1), are interchangeable. So the search tries only the order
# in which they return. For each update, this row holds a bit mask of the identical updates that must go before it.
GOES_AFTER = 2
KIND = 3  # For indeterminate operations: whether they are plain writes or other updates, as an `OpKind`.
# This row counts the calls of each indeterminate operation, such as write(1), that the search is still tracking. A call
# is counted from its invocation until every search state has linearized it.
AVAILABLE = 4
MOVE_ROWS = 5

NO_MOVE = -1

# Row indices of the array `SweepMemory.states`, which is used only for registers and similar models.
#
# For each register value, the array records which operations expect that value. For example, a read of 1 and cas(1, 2)
# both expect 1.
#
# There are three rows: for running operations, indeterminate operations, and operations not invoked yet. There is one
# column per value. An extra last column stands for all values that no operation expects any more.
REQUIRED_BY_OPEN = 0  # A bit mask of the running operations that expect the register to hold a given value.
# How many of the indeterminate operations invoked so far expect a given value. For example, cas(1, 2) expects 1.
REQUIRED_BY_INFO = 1
# How many of the operations that have not been invoked yet expect a given value. For example, cas(1, 2) expects 1.
REQUIRED_BY_FUTURE = 2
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
CAPACITY = 8  # The maximum number of partial linearizations that the search can carry from one event to the next.
# The next entries of the array `SweepMemory.scalars` record how far the search has got.
EVENT = 9  # This entry holds the index of the current event.
PHASE = 10  # The progress in handling the current return event: NOT_STARTED, _EXTENDING or _PRUNING.
FRONTIER_SIZE = 11
REACHED_COUNT = 12  # The number of search states found so far for the current return event.
QUEUE_SIZE = 13
CURSOR = 14  # The index of the next search state to process, so that the search can resume after a pause.
# Incrementing this counter clears the hash tables: an entry counts as empty unless it is stamped with the counter's
# current value.
GENERATION = 15
STEPS = 16  # The steps taken in this call of `run_breadth_first_search_loop`.
# Indices of three bit masks in `SweepMemory.scalars`. OPEN has all running operations, and READERS has the running
# reads. BLIND_WRITES has the running writes that ignore the old value.
OPEN = 17
READERS = 18
BLIND_WRITES = 19
# `scalars[UNCONDITIONAL]` is a bit mask of the running operations that succeed whatever value the register holds, such
# as plain writes. It is used only for registers and similar models.
UNCONDITIONAL = 20
# When the search stops with MISSING_TRANSITION, these two entries of `SweepMemory.scalars` hold a state and an
# operation. The Python caller must ask the model what that operation does in that state.
MISSING_STATE = 21
MISSING_CLASS = 22
SCALAR_COUNT = 23

# The stages of handling a return event. `scalars[PHASE]` holds the current one.
NOT_STARTED = 0
_EXTENDING = 1
_PRUNING = 2

# The search detects duplicate rows with the two hash tables in `SweepMemory.hash_tables`. These are their indices.
_REACHED_TABLE = 0
_QUEUE_TABLE = 1
HASH_TABLE_COUNT = 2
# A hash table entry holds a row index in its low bits, and the current value of `scalars[GENERATION]` in its high bits.
# Entries from older generations count as empty, so incrementing GENERATION clears the tables.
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
"""The maximum number of comparisons made to find out whether a search state is redundant.

Any limit is safe, because keeping a redundant search state only causes extra work.
"""


class SweepMemory(NamedTuple):
    """Holds the working arrays of the compiled search. The constants above describe their layout.

    Each row of `rows` is a search state: one way to order the operations so far. When an operation returns, the search
    must extend each order until it includes that operation. `rows` has three regions for this:

    - From row 0: the orders from before the return. The code calls these the frontier.
    - From row CAPACITY: the finished orders, which include the operation.
    - From row 2 * CAPACITY: a queue of unfinished orders, which still lack the operation.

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

    events: Int32Array  # `problem_arrays.encode_invoke_and_return_order` describes the encoding.
    classes: Int64Array
    kinds: Int8Array
    returned: Int64Array
    slot_of_op: Int8Array  # Each operation's bit number in the bit masks. It is valid only while the operation runs.
    by_class: Int64Array


@kernel
def run_breadth_first_search_loop(
    inputs: SweepInput,
    memory: SweepMemory,
    end_event: int,
    max_steps: int,
) -> int:
    """Runs the breadth-first linearizability search up to the event at index `end_event`, and returns a status code.

    After about `max_steps` steps it returns PAUSED, and the next call resumes there.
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
        # Add to the work counter, which decides when the search pauses. Handling an event takes longer if there are
        # more search states, so count 1 per event, plus 1 per 16 search states.
        scalars[STEPS] += 1 + (scalars[FRONTIER_SIZE] >> 4)
        if scalars[STEPS] >= max_steps:
            return PAUSED
    return FINISHED


# ---- Handlers for invocations and returns


def _process_invocation(inputs: SweepInput, memory: SweepMemory, index: int) -> int:
    """Processes the invocation of an operation that is not indeterminate, and returns a status code.

    Sets of running operations are stored as bit masks. The new operation gets the lowest free bit, called its slot.
    """
    scalars, moves = memory.scalars, memory.moves
    if scalars[OPEN] == (1 << SLOT_COUNT) - 1:
        return OUT_OF_SLOTS
    slot = find_lowest_set_bit_index(~scalars[OPEN])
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


def _linearize_new_reader(memory: SweepMemory, slot: int) -> bool:
    """Linearizes a newly invoked read right away, in every search state in which its result is legal.

    A read does not change the value, so there is no reason to postpone it.

    Compiled code cannot ask the model whether the read is legal, so it relies on cached answers. If an answer is
    missing, this changes nothing and returns False, and the Python caller must fill the cache.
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


def _order_within_class(by_class: Int64Array, moves: Int64Array, op_class: int, slot: int) -> None:
    """Decides in which order to linearize a newly invoked update and the identical updates that are still running.

    For example, if two calls of write(1) overlap, the call that returns first is linearized first. An indeterminate
    call is linearized last.
    """
    bit = 1 << slot
    others = by_class[OPEN_UPDATES, op_class]
    while others:
        other = find_lowest_set_bit_index(others)
        others &= others - 1
        if moves[RETURN, other] < moves[RETURN, slot]:
            moves[GOES_AFTER, slot] |= 1 << other
        elif moves[RETURN, other] > moves[RETURN, slot]:
            moves[GOES_AFTER, other] |= bit
    by_class[OPEN_UPDATES, op_class] |= bit
    if by_class[GROUP_MOVE, op_class] != NONE:
        moves[GOES_AFTER, by_class[GROUP_MOVE, op_class]] = by_class[OPEN_UPDATES, op_class]


def _release_slot(inputs: SweepInput, memory: SweepMemory, index: int) -> None:
    """Clears a completed operation's bit in all bit masks of running operations, so that the bit can be reused."""
    scalars, moves, by_class = memory.scalars, memory.moves, inputs.by_class
    slot = inputs.slot_of_op[index]
    other_slots = ~(1 << slot)
    op_class = moves[CLASS, slot]
    by_class[OPEN_UPDATES, op_class] &= other_slots
    same_class = by_class[OPEN_UPDATES, op_class]
    while same_class:
        moves[GOES_AFTER, find_lowest_set_bit_index(same_class)] &= other_slots
        same_class &= same_class - 1
    if by_class[GROUP_MOVE, op_class] != NONE:
        moves[GOES_AFTER, by_class[GROUP_MOVE, op_class]] &= other_slots
    scalars[OPEN] &= other_slots
    scalars[READERS] &= other_slots
    scalars[BLIND_WRITES] &= other_slots
    scalars[UNCONDITIONAL] &= other_slots
    if scalars[HAS_ASSIGNMENT_FORM] and memory.steps.requires[op_class] != NONE:
        memory.states[REQUIRED_BY_OPEN, memory.steps.requires[op_class]] &= other_slots


def _process_info_op(inputs: SweepInput, memory: SweepMemory, index: int) -> int:
    """Processes the invocation of an indeterminate operation, which the search may linearize at any later point.

    Other operations are tracked individually, in bit masks. But identical indeterminate operations, such as several
    calls of write(1), are interchangeable, so the search only counts them.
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


def _process_return(inputs: SweepInput, memory: SweepMemory, index: int, max_steps: int) -> int:
    """Processes a return event: extends each partial linearization to include the operation that returned.

    Other running updates may be placed before that operation. No update is placed after it yet, because the search can
    still do that at a later event. This is known as just-in-time linearization (Lowe 2017).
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


def _discard_used_info_ops(memory: SweepMemory, by_class: Int64Array) -> None:
    """Stops tracking the indeterminate operations that all search states have already linearized.

    The search has nothing left to decide about these operations, and forgetting them frees space in `memory.moves`.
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


def _start_closure(memory: SweepMemory, target: int) -> bool:
    """Starts to process the return of the operation `target`. Returns False if the search's arrays are full.

    Partial linearizations that lack `target` are queued to be extended. Those that already include it are kept as they
    are.
    """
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
            # If the returning operation is a write, it may have been overwritten before anything read it. Record that
            # order too, if the bit mask `hideable` says that it is possible.
            #
            # For example, write(1) returns, and a concurrent write(2) is already linearized. Then write(1) can be
            # inserted just before write(2), and the register still holds 2.
            if not hideable & bit:
                continue
        if not _record_reached_configuration(memory, state, done | bit, hideable, bit, row, NO_MOVE):
            return False
    return True


def _extend_queued_paths(memory: SweepMemory, target: int, max_steps: int) -> int:
    """Extends each queued partial linearization by one operation at a time, and returns a status code.

    The goal is to include `target`, the operation that just returned. An extended linearization that still lacks
    `target` is added to the queue, to be extended again.
    """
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


def _extend_path(memory: SweepMemory, row: int, target: int) -> int:
    """Tries every way to add one more update to a partial linearization.

    Updates that are still running are tried first, and then updates with an unknown outcome.
    """
    scalars, rows, moves = memory.scalars, memory.rows, memory.moves
    candidates = scalars[OPEN] & ~rows[row, DONE] & ~scalars[READERS]
    if rows[row, UNOBSERVED]:
        # Nothing has read the current value, so do not try to overwrite it. For example, skip the order write(1),
        # write(2). No solution is lost: the search also tries write(2) alone, and can insert write(1) before it later.
        candidates &= ~scalars[BLIND_WRITES]
    updates = _filter_legal_slots(memory, rows[row, STATE], candidates)
    if updates == UNKNOWN:
        return MISSING_TRANSITION
    group_move = SLOT_COUNT - 1
    while True:
        if updates:
            move = find_lowest_set_bit_index(updates)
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


def _must_wait_for_identical_update(must_go_first: int, hideable: int, bit: int) -> bool:
    """Returns whether an update may not be linearized yet, because an identical update has to go first.

    Identical updates can usually swap places, so the search tries them in only one order. For example, if calls A and B
    are both write(1) and A returns first, then B waits until A is linearized. An indeterminate call never returns, so
    it goes last.

    All arguments are bit masks of operations. `bit` is this update, and `must_go_first` holds the identical updates
    that return earlier and are not linearized yet.
    """
    # Identical writes are normally tried in one fixed order, but there is an exception. Suppose that A and B are both
    # write(1), and that a write(2) was linearized between their starts. Only A can still be placed just before the
    # write(2), where no read sees it; `hideable` holds such writes. So the search may choose B now, and save A for
    # later.
    if not hideable & bit:
        must_go_first &= ~hideable
    return must_go_first != 0


def _try_move(memory: SweepMemory, row: int, move: int, target: int) -> int:
    """Tries to extend a partial linearization by one operation (`move`), and stores the result.

    Nothing is stored if the operation is illegal at this point, or if a pruning rule shows that it need not be tried.
    """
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
    if _must_wait_for_identical_update(moves[GOES_AFTER, move] & ~done, hideable, bit):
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
        # Skip this indeterminate operation, because it is useless: it leaves the value unchanged, and it cannot explain
        # why a running write went unseen.
        #
        # Both conditions are needed. Suppose that a register holds 1 while write(2) is running. An indeterminate
        # write(1) leaves the value at 1. But it is useful, because it may have overwritten the 2 before any read saw
        # it. (The bit mask `hideable` lists the writes that may have been overwritten like this.)
        return CONTINUE
    # To save work, postpone this update if no read or cas could come next and see the new value. No valid order is
    # lost:
    # - A successful write is tried again when it returns. It can then still be inserted before a write that overwrote
    #   it.
    # - An indeterminate update does not have to take effect at all.
    if is_unobserved and move != target:
        has_observer = _can_any_op_observe_state(memory, next_state, done)
        if has_observer == UNKNOWN:
            return MISSING_TRANSITION
        if not has_observer:
            return CONTINUE
    if is_info and _get_used_info_op_count(rows, row, move - SLOT_COUNT) == MAX_COUNTER:
        return COUNTER_OVERFLOW
    # If a running read returned the new value, linearize that read right away.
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


def _can_any_op_observe_state(memory: SweepMemory, state: int, done: int) -> int:
    """Returns 1 if a read, a cas or a similar operation could be linearized next and see `state`, and 0 if not.

    Returns UNKNOWN if the answer depends on a state transition that is not cached yet. The Python caller must then get
    that transition from the model.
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


def _look_up_transition(memory: SweepMemory, state: int, op_class: int) -> int:
    """Returns the model's next state after an operation is applied to `state`, using the cache of transitions.

    `op_class` is a number that identifies the operation, such as write(3). On a cache miss, this returns UNKNOWN and
    saves `state` and `op_class`, so that the Python caller can ask the model.
    """
    next_state = look_up_model_state_after_operation(memory.steps, state, op_class)
    if next_state == UNKNOWN:
        memory.scalars[MISSING_STATE] = state
        memory.scalars[MISSING_CLASS] = op_class
    return next_state


def _filter_legal_slots(memory: SweepMemory, state: int, slots: int) -> int:
    """Takes a bit mask of running operations (`slots`), and returns the mask of those that are legal in `state`.

    Returns UNKNOWN if the Python caller must first ask the model about one of the operations.
    """
    if memory.scalars[HAS_ASSIGNMENT_FORM]:
        return int(slots & (memory.states[REQUIRED_BY_OPEN, state] | memory.scalars[UNCONDITIONAL]))
    legal = 0
    while slots:
        next_state = _look_up_transition(memory, state, memory.moves[CLASS, find_lowest_set_bit_index(slots)])
        if next_state == UNKNOWN:
            return UNKNOWN
        if next_state != NONE:
            # `slots & -slots` keeps only the lowest set bit, which stands for the operation just tested.
            legal |= slots & -slots
        slots &= slots - 1
    return legal


# ---- Storing search states
# A new search state extends an existing one (the row `parent`) by one operation (`move`).


def _record_reached_configuration(
    memory: SweepMemory, state: int, done: int, hideable: int, target_bit: int, parent: int, move: int
) -> bool:
    """Saves a search state in which the returning operation is linearized, to be used at the next event.

    Duplicates are skipped. Returns False if the array of search states is full.
    """
    scalars, rows, hash_tables = memory.scalars, memory.rows, memory.hash_tables
    if scalars[REACHED_COUNT] == scalars[CAPACITY]:
        return False
    row = scalars[CAPACITY] + scalars[REACHED_COUNT]
    done &= ~target_bit
    # If no remaining read or cas expects the register's value, replace the value with a shared placeholder. Search
    # states that differ only in such values then become duplicates, so fewer are kept.
    if scalars[MERGING] and not _is_state_still_required(memory.states, state, done):
        state = memory.states.shape[1] - 1
    _write_row(scalars, rows, row, state, done, hideable & ~target_bit, 0, parent, move)
    if _find_or_insert_row(scalars, rows, hash_tables, _REACHED_TABLE, row, rows.shape[1]) == NONE:
        scalars[REACHED_COUNT] += 1
    return True


def _is_state_still_required(states: Int64Array, state: int, done: int) -> bool:
    """Returns whether a read or cas that is not linearized yet expects the register to hold the value `state`."""
    return bool(
        states[REQUIRED_BY_FUTURE, state] or states[REQUIRED_BY_INFO, state] or states[REQUIRED_BY_OPEN, state] & ~done
    )


def _enqueue_path(
    memory: SweepMemory, state: int, done: int, hideable: int, unobserved: int, parent: int, move: int
) -> bool:
    """Queues a partial linearization to be extended later, unless it is redundant. Returns False if the queue is full.

    For example, suppose that orders A and B reach the same state, but B includes one extra indeterminate write. B is
    redundant, because A can do everything that B can, and still has that write available.

    This also cuts off useless detours. The indeterminate sequence write(1), write(2), write(1) is dropped, because
    write(1) alone leaves the same value.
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
        # Insert the new entry into the linked list right after `head`. The hash table points to `head`, so `head` must
        # stay first.
        rows[row, NEXT] = rows[head, NEXT]
        rows[head, NEXT] = row
    else:
        rows[row, NEXT] = NONE
    scalars[QUEUE_SIZE] += 1
    return True


def _is_redundant_path(scalars: Int64Array, rows: Int64Array, other: int, row: int) -> bool:
    """Returns whether the search state `row` is redundant, because an equal or better one is already queued.

    `other` is the head of a linked list of queued search states. They differ from `row` only in which indeterminate
    operations they have used up. For example, one of them has used write(1), and `row` has used write(1) and write(2).
    Then `row` is redundant, because the queued state can still use write(2) later.

    If the pruning rule FEWEST_USED is switched off, only an exact duplicate is redundant.
    """
    while other != NONE:
        if scalars[FEWEST_USED]:
            if _has_used_no_more_info_ops(rows, other, row):
                return True
        elif _are_rows_equal(rows, other, row, rows.shape[1]):
            return True
        other = rows[other, NEXT]
    return False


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
    """Stores a new search state in `rows[row]`. It extends the search state `rows[parent]` by the operation `move`."""
    rows[row, STATE] = state
    rows[row, DONE] = done
    rows[row, HIDEABLE] = hideable
    rows[row, UNOBSERVED] = unobserved
    # Copy the parent's counts of how many indeterminate operations have been linearized.
    for word in range(USED, rows.shape[1]):
        rows[row, word] = rows[parent, word]
    # An indeterminate operation can take effect only once, so record that it has been used. The approximate search
    # (RELAXED) skips this step, because it lets such an operation take effect any number of times.
    if move >= SLOT_COUNT and not scalars[RELAXED]:
        _add_to_used_info_op_count(rows, row, move - SLOT_COUNT, 1)


def _copy_row(rows: Int64Array, source: int, destination: int) -> None:
    for column in range(rows.shape[1]):
        rows[destination, column] = rows[source, column]


def _are_rows_equal(rows: Int64Array, row: int, other: int, end_column: int) -> bool:
    """Returns whether two search states, each a row of `rows`, are equal in all columns before `end_column`.

    The column NEXT is ignored, because it is only a linked-list pointer.
    """
    for column in range(NEXT):
        if rows[row, column] != rows[other, column]:
            return False
    for word in range(USED, end_column):  # noqa: SIM110 - kernels have no generators
        if rows[row, word] != rows[other, word]:
            return False
    return True


def _get_used_info_op_count(rows: Int64Array, row: int, group: int) -> int:
    """Returns how many indeterminate operations of one kind (`group`) the search state `row` has linearized.

    For example, one kind is all indeterminate calls of write(1).
    """
    word = rows[row, USED + group // COUNTERS_PER_WORD]
    return int((word >> (group % COUNTERS_PER_WORD * _COUNTER_BITS)) & MAX_COUNTER)


def _add_to_used_info_op_count(rows: Int64Array, row: int, group: int, count: int) -> None:
    """Records that the search state `row` has linearized `count` more indeterminate calls of one kind (`group`).

    For example, one kind is all indeterminate calls of write(1). The caller must keep the total within MAX_COUNTER.
    """
    rows[row, USED + group // COUNTERS_PER_WORD] += count << (group % COUNTERS_PER_WORD * _COUNTER_BITS)


def _has_used_no_more_info_ops(rows: Int64Array, row: int, other: int) -> bool:
    """Returns whether search state `other` has linearized all indeterminate operations that search state `row` has.

    Identical operations are compared by count. For example, if `row` has linearized two indeterminate calls of
    write(1), then `other` must have linearized at least two.
    """
    top_bits = uint64(_COUNTER_TOP_BITS)
    for word in range(USED, rows.shape[1]):
        # Each 64-bit word packs four 16-bit counters, and one subtraction compares all four. To compare counts a and b,
        # compute 0x8000 + a - b. The top bit (0x8000) stays set exactly if a >= b. Counts are below 0x8000, so the
        # subtraction never borrows from the next counter.
        if ((uint64(rows[other, word]) | top_bits) - uint64(rows[row, word])) & top_bits != top_bits:
            return False
    return True


def _dominates(scalars: Int64Array, rows: Int64Array, strong: int, weak: int) -> bool:
    """Checks whether the search state `strong` allows every continuation that the search state `weak` allows.

    If so, `weak` is redundant. Both must have the same model state. `breadth_first_search.Sweep._dominates` is the
    plain Python version, and explains the three conditions.
    """
    done, hideable, weak_done = rows[strong, DONE], rows[strong, HIDEABLE], rows[weak, DONE]
    differing = done ^ weak_done
    # For the search state `strong` to replace the search state `weak`, their sets of linearized operations may differ
    # in only two ways:
    # - `strong` has an extra read. That is harmless, because a read changes nothing.
    # - `strong` lacks a write, but can still insert it just before another write, which overwrites it.
    if differing & ~((differing & hideable & ~done) | (differing & done & scalars[READERS])):
        return False
    # Keep the search state `weak` if it has an option that the search state `strong` lacks. The option tested here is
    # to insert a running write just before an already linearized write, which then overwrites it unseen.
    if rows[weak, HIDEABLE] & ~weak_done & ~done & ~hideable:
        return False
    return _has_used_no_more_info_ops(rows, strong, weak)


def _drop_dominated_configurations(
    scalars: Int64Array, rows: Int64Array, hash_tables: Int64Array, max_steps: int
) -> bool:
    """Removes redundant search states, and returns True when it has finished.

    Search state A is redundant if another search state can continue in every way that A can.

    When the step count reaches `max_steps`, the function returns False, so that the caller can check its time and
    memory limits. The next call resumes the work.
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
        # A search state can make another one redundant only if both have the same model state, such as a register's
        # value. So use the hash table to find the linked list of the search states with this model state.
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
        # Add 1 to the work counter for every 16 rows processed. The counter decides when the search pauses.
        scalars[STEPS] += scalars[CURSOR] & 15 == 0
    destination = start
    for row in range(start, end):
        if not rows[row, _IS_DOMINATED]:
            if destination != row:
                _copy_row(rows, row, destination)
            destination += 1
    scalars[REACHED_COUNT] = destination - start
    return True


def _mark_dominated_configurations(scalars: Int64Array, rows: Int64Array, row: int, other: int) -> bool:
    """Compares the search state `row` with the linked list that starts at `other`, and marks the redundant states.

    A search state is redundant if another one allows all of its continuations. Returns True if `row` itself is
    redundant.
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


def _truncate_to_beam(scalars: Int64Array, rows: Int64Array, group_count: int) -> None:
    """Keeps only BEAM_WIDTH search states: those that have linearized the fewest indeterminate operations.

    Ties are broken in favor of the earlier row.
    """
    start = scalars[CAPACITY]
    end = start + scalars[REACHED_COUNT]
    for row in range(start, end):
        rows[row, _TOTAL_USED] = 0
        for group in range(group_count):
            rows[row, _TOTAL_USED] += _get_used_info_op_count(rows, row, group)
    # The beam search keeps the BEAM_WIDTH search states that have used the fewest indeterminate operations. Find
    # `cutoff`, the highest such count among the kept states. For example, if four states have used 0, 1, 1 and 3
    # operations and BEAM_WIDTH is 2, then `cutoff` is 1.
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


def _count_rows_up_to(rows: Int64Array, start: int, end: int, max_total_used: int) -> int:
    count = 0
    for row in range(start, end):
        count += int(rows[row, _TOTAL_USED] <= max_total_used)
    return count
