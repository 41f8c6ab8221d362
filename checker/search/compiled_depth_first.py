"""Implements the depth-first linearizability search in a form that numba can compile.

`depth_first.py` has the same algorithm in plain Python, and explains why it is exact.

Here, a node of the search tree does not store which operations are running. Instead, a cursor moves through the events
and keeps track of them. The cursor moves backwards when the search backtracks.

The data is packed into a few arrays with several columns, because every array argument makes a call slower.
"""

from __future__ import annotations

import math
from typing import NamedTuple

import numpy as np
from numpy import int64

from ..budget import BudgetMeter, KernelPacer
from ..machine_code.kernels import kernel
from ..verdict import GaveUp
from .kernel_helpers import find_lowest_set_bit_index, hash_int, look_up_model_state_after_operation
from .problem import NEVER, OpKind
from .problem_arrays import (
    NONE,
    SLOT_COUNT,
    UNKNOWN,
    Int32Array,
    Int64Array,
    OrderFound,
    ProblemArrays,
    Refuted,
    StepArrays,
    TransitionTable,
    build_transition_arrays,
    encode_invoke_and_return_order,
)

# The status codes that the compiled functions return.
#
# `_SUCCESS` means that the function reached its goal. For the whole search, the goal is a complete linearization. For
# `_descend_to_next_successor`, it is to linearize one more operation.
_SUCCESS = 0
_EXHAUSTED = 1  # There is no operation left that the search could try next.
# The compiled code needs to know what an operation does in some state, but the answer is not cached. Only Python can
# ask the model. So the caller must cache the answer and then resume the search. `cursor[_MISSING_KEY]` identifies the
# state and the operation.
_MISSING_TRANSITION = 2
_OUT_OF_NODES = 3  # The array of visited search nodes is full, or the search has made no progress for too long.
_PAUSED = 4  # The search paused so that the caller can check the budget.

_READER = int(OpKind.READER)
_BLIND = int(OpKind.BLIND)

_MAX_COMPARISONS = 64
"""The maximum number of comparisons made to find out whether a new search node is redundant.

Any limit is safe, because exploring a redundant node only causes extra work.
"""
_INITIAL_STEPS_PER_CALL = 1 << 12
_MAX_STEPS_PER_CALL = 1 << 17
"""The maximum number of steps that the compiled search takes between two checks of the time and memory limits."""
_INITIAL_NODE_CAPACITY = 1 << 12
_REHASH_CHUNK_NODES = 1 << 17
"""How many search nodes are rehashed between checks of the budget.

That takes tens of milliseconds if each node causes a CPU cache miss.
"""
_HASH_BYTES_PER_NODE = 20
"""An upper bound on the memory per node in `_NodeStore.buckets` and `_NodeStore.next_node`."""

# The search counts how many indeterminate operations it has linearized. Identical operations, such as all write(1),
# share one 16-bit counter, and four counters are packed into a 64-bit word.
#
# `_record_visited_node` compares all four counters with one subtraction. A counter uses only 15 bits, and the spare top
# bit keeps that subtraction from borrowing from the next counter.
_COUNTERS_PER_WORD = 4
_COUNTER_BITS = 16
_MAX_COUNTER = (1 << 15) - 1
_COUNTER_TOP_BITS = -9223231297218904064  # 0x8000800080008000 as a signed integer.

# Column indices of `_EventTable.operations`, an array with one row per operation.
_CLASS = 0
_KIND = 1
_SLOT = 2  # The index of this operation's bit in the bit masks of running operations.
_RETURN_EVENT = 3  # This column holds the index of the operation's return in `events`.
_GROUP = 4  # An index that identical indeterminate operations share. It is -1 for a completed operation.
_OPERATION_COLUMNS = 5

# Column indices of the `groups` array, which has one row per group. A group is a set of identical indeterminate
# operations, such as all calls of write(1) that timed out.
_GROUP_CLASS = 0
# This column is 1 if the operation depends on the current state, as a cas does, and 0 for an unconditional write.
_IS_OBSERVER = 1
_AVAILABLE = 2  # How many copies of this indeterminate operation have been invoked so far.
_USED = 3  # How many operations in this group of identical indeterminate operations the search has linearized.
_GROUP_COLUMNS = 4

# Column indices of `_NodeStore.nodes`, an array with one row per visited node of the depth-first search.
_NODE_EVENT = 0  # The index of the first return event whose operation is not linearized yet.
_NODE_STATE = 1
_NODE_DONE = 2
# The columns from here on hold one counter for each group of identical indeterminate operations. A counter says how
# many operations of its group are linearized.
_NODE_USED = 3

# Column indices of `_NodeStore.path`, which has one row per level of the current branch of the search tree.
_PATH_NODE = 0
# This column holds the operation that was linearized to reach a search node. A completed operation is stored as its
# index. An indeterminate one is stored as `-1 - g`, where g is its row in the array `groups`.
_PATH_MOVE = 1
_PATH_TRIED = 2  # How many candidates for the next operation have been tried at this search node.
_PATH_COLUMNS = 3

# Indices into the array `cursor`, which holds the search's variables: its current node and its progress. Each comment
# below describes the entry at that index. An operation is open if it has been invoked and has not returned yet.
_EVENT = 0
_STATE = 1
_DONE = 2  # `cursor[_DONE]` is the bit mask of the running operations that are already linearized.
_OPEN = 3  # `cursor[_OPEN]` is the bit mask of all running operations.
_READERS = 4  # `cursor[_READERS]` is the bit mask of the running read-only operations.
_BLIND_WRITES = 5  # `cursor[_BLIND_WRITES]` is the bit mask of the running unconditional writes.
_UPDATE_COUNT = 6  # `cursor[_UPDATE_COUNT]` is the number of running updates.
_DEPTH = 7  # This entry holds the current depth of the search, as an index into the `path` array.
_NODE_COUNT = 8
_FURTHEST_EVENT = 9
# This entry is used to detect a stalled search. It holds how many search nodes had been visited when the search last
# got further into the history than ever before.
_NODES_AT_LAST_PROGRESS = 10
# This entry holds the maximum number of search nodes to visit without getting further in the history. After that, the
# search gives up.
_MAX_STALLED_NODES = 11
_STEPS = 12
_PAUSE_AT_STEPS = 13
# Compiled code cannot call the model, so it looks up state transitions in a cache. On a cache miss, this entry tells
# the Python caller which transition to compute. It packs the IDs of the state and the operation into one number: `state
# * steps.width + op_class`.
_MISSING_KEY = 14
# The start of a table that maps bits to operations. `cursor[_SLOT_OPS + b]` is the running operation that bit b of the
# bit masks stands for.
_SLOT_OPS = 15
_OPEN_UPDATES = _SLOT_OPS + SLOT_COUNT  # Where the list of running updates starts. It is in invocation order.
_CURSOR_SIZE = _OPEN_UPDATES + SLOT_COUNT + 1

# These constants tell `_update_open_ops` whether to add an operation to the running ones, or to remove it.
_OPENS = 1
_CLOSES = -1


class _NodeStore(NamedTuple):
    """Holds the memory of the depth-first search: its current path, and a hash table of the visited search nodes.

    A search node is hashed by three things:

    - the index of the next event to process,
    - the state of the model, and
    - which of the running operations are already linearized.
    """

    nodes: Int64Array
    buckets: Int32Array  # Each hash bucket holds the index of its newest search node, or -1 if it is empty.
    # Links the search nodes in one hash bucket. Each entry is the index of the next older node, or -1 at the end.
    next_node: Int32Array
    path: Int32Array


class _EventTable(NamedTuple):
    """Holds the input of the search, which does not change while the search runs."""

    operations: Int32Array
    events: Int32Array  # `problem_arrays.encode_invoke_and_return_order` describes the encoding.
    # The indeterminate operations. Identical ones are adjacent and form a group. Each group is in invocation order.
    info_ops: Int64Array
    group_starts: Int64Array  # The index in `info_ops` at which each run of identical operations starts.


@kernel
def _assign_slots(events: Int32Array, operations: Int32Array) -> bool:
    """Assigns each operation a bit (its slot) in the bit masks of running operations.

    A bit is reused after its operation returns. Indeterminate operations get no bit. Returns False if too many
    operations run at once for each to have a bit.
    """
    occupied = int64(0)
    all_slots = (int64(1) << SLOT_COUNT) - 1
    for event in range(len(events)):
        # An event is stored as 2 * (the operation's index), plus 1 if the event is a return.
        index = events[event] >> 1
        if operations[index, _GROUP] >= 0:
            continue
        if events[event] & 1:
            occupied &= ~(int64(1) << operations[index, _SLOT])
            operations[index, _RETURN_EVENT] = event
        else:
            if occupied == all_slots:
                return False
            operations[index, _SLOT] = find_lowest_set_bit_index(int(~occupied))
            occupied |= int64(1) << operations[index, _SLOT]
    return True


def _update_open_ops(
    operations: Int32Array, event_code: int, groups: Int64Array, cursor: Int64Array, change: int
) -> None:
    """Adds an event's operation to the set of open operations (`_OPENS`), or removes it from that set (`_CLOSES`)."""
    index = event_code >> 1
    if operations[index, _GROUP] >= 0:
        groups[operations[index, _GROUP], _AVAILABLE] += change
        return
    bit = int64(1) << operations[index, _SLOT]
    cursor[_OPEN] ^= bit
    kind = operations[index, _KIND]
    if kind == _READER:
        cursor[_READERS] ^= bit
    elif kind == _BLIND:
        cursor[_BLIND_WRITES] ^= bit
    if change == _OPENS:
        cursor[_SLOT_OPS + operations[index, _SLOT]] = index
    if kind == _READER:
        return
    # The search tries the running updates in invocation order, which is also the order of their indices. So keep the
    # list of running updates sorted by index.
    entry = _OPEN_UPDATES + cursor[_UPDATE_COUNT]
    cursor[_UPDATE_COUNT] += change
    if change == _OPENS:
        while entry > _OPEN_UPDATES and cursor[entry - 1] > index:
            cursor[entry] = cursor[entry - 1]
            entry -= 1
        cursor[entry] = index
    else:
        entry -= 1
        displaced = cursor[entry]
        while displaced != index:
            entry -= 1
            displaced, cursor[entry] = cursor[entry], displaced


def _seek_event(operations: Int32Array, events: Int32Array, groups: Int64Array, cursor: Int64Array, event: int) -> None:
    """Moves the search backwards or forwards to an event, and updates the set of running operations to match."""
    while cursor[_EVENT] > event:
        cursor[_EVENT] -= 1
        event_code = events[cursor[_EVENT]]
        if event_code & 1:
            _update_open_ops(operations, event_code, groups, cursor, _OPENS)
        else:
            _update_open_ops(operations, event_code, groups, cursor, _CLOSES)
    while cursor[_EVENT] < event:
        event_code = events[cursor[_EVENT]]
        cursor[_EVENT] += 1
        if event_code & 1:
            _update_open_ops(operations, event_code, groups, cursor, _CLOSES)
        else:
            _update_open_ops(operations, event_code, groups, cursor, _OPENS)


def _advance_past_linearized_returns(
    operations: Int32Array,
    events: Int32Array,
    steps: StepArrays,
    groups: Int64Array,
    cursor: Int64Array,
    order: Int64Array,
    order_length: int,
) -> int:
    """Moves the search forward through the history until it has to choose between operations.

    It stops at the first return event whose operation is not linearized yet. On the way, it linearizes each running
    read that matches the current state.

    `order` is a buffer that holds the `order_length` operations linearized so far, and the reads are appended to it.
    Pass an empty array to record nothing.

    Returns the new `order_length`, or UNKNOWN if a state transition is not cached yet.
    """
    while True:
        while cursor[_EVENT] < len(events) and events[cursor[_EVENT]] & 1 == 0:
            _update_open_ops(operations, events[cursor[_EVENT]], groups, cursor, _OPENS)
            cursor[_EVENT] += 1
        readers = cursor[_READERS] & ~cursor[_DONE]
        while readers:
            slot = find_lowest_set_bit_index(readers)
            readers &= readers - 1  # Clears the lowest set bit.
            index = cursor[_SLOT_OPS + slot]
            next_state = _look_up_transition(steps, cursor, cursor[_STATE], operations[index, _CLASS])
            if next_state == UNKNOWN:
                return UNKNOWN
            if next_state != NONE:
                cursor[_DONE] |= int64(1) << slot
                if len(order):
                    order[order_length] = index
                    order_length += 1
        if cursor[_EVENT] == len(events):
            return order_length
        event_code = events[cursor[_EVENT]]
        bit = int64(1) << operations[event_code >> 1, _SLOT]
        if cursor[_DONE] & bit == 0:
            return order_length
        cursor[_DONE] &= ~bit
        _update_open_ops(operations, event_code, groups, cursor, _CLOSES)
        cursor[_EVENT] += 1


def _look_up_transition(steps: StepArrays, cursor: Int64Array, state: int, op_class: int) -> int:
    """Looks up the state after an operation in the cache of state transitions.

    On a cache miss, returns UNKNOWN and records the missing transition, so that the Python caller can ask the model.
    """
    next_state = look_up_model_state_after_operation(steps, state, op_class)
    if next_state == UNKNOWN:
        cursor[_MISSING_KEY] = state * steps.width + op_class
    return next_state


def _find_bucket(nodes: Int64Array, buckets: Int32Array, node: int) -> int:
    """Looks up a search node in the hash table of visited nodes, with linear probing.

    Returns the bucket that holds the node's key, or else the empty bucket in which that key belongs.
    """
    size = len(buckets)
    event, state, done = nodes[node, _NODE_EVENT], nodes[node, _NODE_STATE], nodes[node, _NODE_DONE]
    bucket = hash_int(hash_int(hash_int(event) + state) + done) & (size - 1)
    head = buckets[bucket]
    while head >= 0 and not (
        nodes[head, _NODE_EVENT] == event and nodes[head, _NODE_STATE] == state and nodes[head, _NODE_DONE] == done
    ):
        bucket = (bucket + 1) & (size - 1)
        head = buckets[bucket]
    return bucket


def _record_visited_node(store: _NodeStore, groups: Int64Array, cursor: Int64Array) -> bool:
    """Marks the current search node as visited and returns True, or returns False if the node is redundant.

    A node is redundant if it was visited before. It is also redundant if it differs from a visited node only by having
    used up more indeterminate operations, because the visited node then had all of the same options.
    """
    nodes = store.nodes
    new = cursor[_NODE_COUNT]
    nodes[new, _NODE_EVENT] = cursor[_EVENT]
    nodes[new, _NODE_STATE] = cursor[_STATE]
    nodes[new, _NODE_DONE] = cursor[_DONE]
    for word in range(_NODE_USED, nodes.shape[1]):
        nodes[new, word] = 0
    for group in range(len(groups)):
        shift = _COUNTER_BITS * (group % _COUNTERS_PER_WORD)
        nodes[new, _NODE_USED + group // _COUNTERS_PER_WORD] |= groups[group, _USED] << shift
    bucket = _find_bucket(nodes, store.buckets, new)
    other = store.buckets[bucket]
    store.next_node[new] = other
    comparisons = 0
    while other >= 0 and comparisons < _MAX_COMPARISONS:
        is_dominated = True
        for word in range(_NODE_USED, nodes.shape[1]):
            # Each node counts the indeterminate operations that it has linearized, in 16-bit counters. Check that no
            # counter is lower in the node `new` than in the node `other`.
            #
            # One subtraction compares the four counters in a word. It computes 0x8000 + new - other for each counter,
            # so the bit 0x8000 stays set exactly if new >= other.
            if ((nodes[new, word] | _COUNTER_TOP_BITS) - nodes[other, word]) & _COUNTER_TOP_BITS != _COUNTER_TOP_BITS:
                is_dominated = False
        if is_dominated:
            return False
        other = store.next_node[other]
        comparisons += 1
    store.buckets[bucket] = new
    cursor[_NODE_COUNT] += 1
    return True


def _can_any_op_observe_state(
    operations: Int32Array, steps: StepArrays, groups: Int64Array, cursor: Int64Array, state: int
) -> int:
    """Checks whether a pending operation could see the value `state`, such as a read that returns that value.

    Returns 1 for yes and 0 for no, or UNKNOWN if a state transition is not cached yet.
    """
    observers = cursor[_OPEN] & ~cursor[_DONE] & ~cursor[_BLIND_WRITES]
    while observers:
        index = cursor[_SLOT_OPS + find_lowest_set_bit_index(observers)]
        observers &= observers - 1  # Clears the lowest set bit.
        next_state = _look_up_transition(steps, cursor, state, operations[index, _CLASS])
        if next_state == UNKNOWN:
            return UNKNOWN
        if next_state != NONE:
            return 1
    for group in range(len(groups)):
        if groups[group, _IS_OBSERVER] and groups[group, _AVAILABLE] > 0:
            next_state = _look_up_transition(steps, cursor, state, groups[group, _GROUP_CLASS])
            if next_state == UNKNOWN:
                return UNKNOWN
            if next_state != NONE:
                return 1
    return 0


def _try_candidate_move(
    operations: Int32Array, steps: StepArrays, groups: Int64Array, cursor: Int64Array, candidate: int
) -> int:
    """Returns the state that the model would have if the operation `candidate` were linearized next.

    Returns NONE if the operation is illegal here, or if the search can safely skip it. Returns UNKNOWN if a state
    transition is not cached yet.
    """
    state = cursor[_STATE]
    # `candidate` is an index into all operations that could go next. The running updates come first, in invocation
    # order. The indeterminate operations follow, with one index for each group of identical ones.
    group = candidate - cursor[_UPDATE_COUNT]
    if group >= 0:
        if groups[group, _USED] >= min(groups[group, _AVAILABLE], _MAX_COUNTER):
            return NONE
        next_state = _look_up_transition(steps, cursor, state, groups[group, _GROUP_CLASS])
        if next_state < 0:
            return next_state
        if next_state == state:
            return NONE
        has_observer = _can_any_op_observe_state(operations, steps, groups, cursor, next_state)
        if has_observer == UNKNOWN:
            return UNKNOWN
        if has_observer:
            return next_state
        return NONE
    index = cursor[_OPEN_UPDATES + candidate]
    if cursor[_DONE] & int64(1) << operations[index, _SLOT]:
        return NONE
    op_class = operations[index, _CLASS]
    next_state = _look_up_transition(steps, cursor, state, op_class)
    if next_state >= 0:
        for entry in range(_OPEN_UPDATES, _OPEN_UPDATES + cursor[_UPDATE_COUNT]):
            other = cursor[entry]
            if (
                operations[other, _CLASS] == op_class
                and operations[other, _RETURN_EVENT] < operations[index, _RETURN_EVENT]
                and cursor[_DONE] & int64(1) << operations[other, _SLOT] == 0
            ):
                # Of two equivalent updates, such as two write(1), the one that returns first must be linearized first.
                return NONE
    return next_state


def _move_passes_next_return(
    operations: Int32Array, returning_op: int, steps: StepArrays, cursor: Int64Array, next_state: int, move: int
) -> int:
    """Checks whether choosing the update `move` also linearizes `returning_op`, the next operation to return.

    The search cannot advance until `returning_op` is linearized. There are two cases:
    - `returning_op` is an update. Then `move` must be that same update.
    - `returning_op` is a read. Then it must match `next_state`, the state after `move`. For a read of 3, any write of 3
      will do.

    Returns 1 for yes and 0 for no, or UNKNOWN if a state transition is not cached yet.
    """
    if operations[returning_op, _KIND] != _READER:
        return int(move == returning_op)
    state_after_read = _look_up_transition(steps, cursor, next_state, operations[returning_op, _CLASS])
    if state_after_read == UNKNOWN:
        return UNKNOWN
    return int(state_after_read != NONE)


def _apply_move(operations: Int32Array, groups: Int64Array, cursor: Int64Array, next_state: int, move: int) -> None:
    cursor[_STATE] = next_state
    if move >= 0:
        cursor[_DONE] |= int64(1) << operations[move, _SLOT]
    else:
        groups[-1 - move, _USED] += 1


def _descend_to_next_successor(
    event_table: _EventTable,
    steps: StepArrays,
    groups: Int64Array,
    cursor: Int64Array,
    store: _NodeStore,
    order: Int64Array,
    rounds: int,
) -> int:
    """Goes one level deeper in the search tree, by linearizing one more operation.

    Returns `_EXHAUSTED` if no operation leads to a new search node.

    `rounds` is the number of passes over the candidate operations. With 1, they are tried in order. With 2, the first
    pass tries only the promising ones, and the second pass tries the rest. A candidate is promising if it is the next
    operation to return, or if that operation is a read and the candidate writes the value that was read.
    """
    operations, events, path = event_table.operations, event_table.events, store.path
    depth = cursor[_DEPTH]
    event, state, done = cursor[_EVENT], cursor[_STATE], cursor[_DONE]
    update_count = cursor[_UPDATE_COUNT]
    returning_op = events[event] >> 1
    candidate_count = update_count + len(groups)
    while path[depth, _PATH_TRIED] < candidate_count * rounds:
        cursor[_STEPS] += 1
        candidate = path[depth, _PATH_TRIED] % candidate_count
        if candidate < update_count:
            move = cursor[_OPEN_UPDATES + candidate]
        else:
            move = -1 - (candidate - update_count)
        next_state = _try_candidate_move(operations, steps, groups, cursor, candidate)
        if next_state == UNKNOWN:
            return _MISSING_TRANSITION
        if next_state >= 0 and rounds == 2:
            passes_return = _move_passes_next_return(operations, returning_op, steps, cursor, next_state, move)
            if passes_return == UNKNOWN:
                return _MISSING_TRANSITION
            is_first_round = path[depth, _PATH_TRIED] < candidate_count
            if passes_return != is_first_round:
                next_state = NONE
        if next_state >= 0:
            _apply_move(operations, groups, cursor, next_state, move)
            has_advanced = (
                _advance_past_linearized_returns(operations, events, steps, groups, cursor, order, 0) != UNKNOWN
            )
            if has_advanced and _record_visited_node(store, groups, cursor):
                path[depth, _PATH_TRIED] += 1
                path[depth + 1, _PATH_NODE] = cursor[_NODE_COUNT] - 1
                path[depth + 1, _PATH_MOVE] = move
                path[depth + 1, _PATH_TRIED] = 0
                cursor[_DEPTH] += 1
                return _SUCCESS
            # Undo the last operation. The new search node is redundant, or needs a transition that is not cached yet.
            if move < 0:
                groups[-1 - move, _USED] -= 1
            _seek_event(operations, events, groups, cursor, event)
            cursor[_STATE], cursor[_DONE] = state, done
            if not has_advanced:
                return _MISSING_TRANSITION
        path[depth, _PATH_TRIED] += 1
    return _EXHAUSTED


@kernel
def run_depth_first_search_loop(
    event_table: _EventTable,
    steps: StepArrays,
    groups: Int64Array,
    cursor: Int64Array,
    store: _NodeStore,
    order: Int64Array,
    rounds: int,
) -> int:
    """Runs the main loop of the depth-first search, and returns a status code.

    The loop pauses when the Python caller has to allocate memory, call the model or check the budget. Calling this
    function again resumes the search.
    """
    nodes, path = store.nodes, store.path
    if cursor[_NODE_COUNT] == 0:
        # Create the root of the search tree. Reset the cursor first, because an earlier call may have been interrupted
        # halfway through this setup.
        cursor[_DONE] = 0
        _seek_event(event_table.operations, event_table.events, groups, cursor, 0)
        if (
            _advance_past_linearized_returns(
                event_table.operations, event_table.events, steps, groups, cursor, order, 0
            )
            == UNKNOWN
        ):
            return _MISSING_TRANSITION
        _record_visited_node(store, groups, cursor)
    while cursor[_DEPTH] >= 0:
        if cursor[_EVENT] == len(event_table.events):
            return _SUCCESS
        stalled_nodes = cursor[_NODE_COUNT] - cursor[_NODES_AT_LAST_PROGRESS]
        if cursor[_NODE_COUNT] == len(nodes) or stalled_nodes > cursor[_MAX_STALLED_NODES]:
            return _OUT_OF_NODES
        if cursor[_STEPS] >= cursor[_PAUSE_AT_STEPS]:
            return _PAUSED
        status = _descend_to_next_successor(event_table, steps, groups, cursor, store, order, rounds)
        if status == _MISSING_TRANSITION:
            return _MISSING_TRANSITION
        if cursor[_EVENT] > cursor[_FURTHEST_EVENT]:
            cursor[_FURTHEST_EVENT] = cursor[_EVENT]
            cursor[_NODES_AT_LAST_PROGRESS] = cursor[_NODE_COUNT]
        if status == _EXHAUSTED:  # Backtrack to the parent node.
            depth = cursor[_DEPTH]
            cursor[_DEPTH] -= 1
            if depth > 0:
                if path[depth, _PATH_MOVE] < 0:
                    groups[-1 - path[depth, _PATH_MOVE], _USED] -= 1
                parent = path[depth - 1, _PATH_NODE]
                _seek_event(event_table.operations, event_table.events, groups, cursor, nodes[parent, _NODE_EVENT])
                cursor[_STATE], cursor[_DONE] = nodes[parent, _NODE_STATE], nodes[parent, _NODE_DONE]
    return _EXHAUSTED


@kernel
def _replay_path(
    event_table: _EventTable,
    steps: StepArrays,
    groups: Int64Array,
    cursor: Int64Array,
    path: Int32Array,
    final_depth: int,
    order: Int64Array,
) -> int:
    """Rebuilds the linearization after a successful search, by replaying the choices that are recorded in `path`.

    Writes the operations' indices to `order`, and returns how many there are.
    """
    operations, events = event_table.operations, event_table.events
    order_length = _advance_past_linearized_returns(operations, events, steps, groups, cursor, order, 0)
    for depth in range(1, final_depth + 1):
        move = path[depth, _PATH_MOVE]
        if move >= 0:
            op_class = operations[move, _CLASS]
            order[order_length] = move
        else:
            group = -1 - move
            op_class = groups[group, _GROUP_CLASS]
            order[order_length] = event_table.info_ops[event_table.group_starts[group] + groups[group, _USED]]
        _apply_move(
            operations, groups, cursor, look_up_model_state_after_operation(steps, cursor[_STATE], op_class), move
        )
        order_length = _advance_past_linearized_returns(
            operations, events, steps, groups, cursor, order, order_length + 1
        )
    return order_length


@kernel
def _rehash_nodes(nodes: Int64Array, buckets: Int32Array, next_node: Int32Array, start: int, end: int) -> None:
    """Adds the search nodes in `range(start, end)` to the hash table of visited nodes, when that table is rebuilt.

    The nodes before `start` must already be in the table.
    """
    for node in range(start, end):
        bucket = _find_bucket(nodes, buckets, node)
        next_node[node] = buckets[bucket]
        buckets[bucket] = node


def run_compiled_depth_first_search(
    arrays: ProblemArrays,
    table: TransitionTable | None,
    meter: BudgetMeter,
    limit: int,
    *,
    oldest_first: bool = False,
    patience: int | None = None,
    witness: bool = False,
) -> OrderFound | Refuted | GaveUp:
    """Searches depth-first for a linearization, in code compiled with numba.

    The operations must be in invocation order. By default, the search first tries to linearize the operation that
    returns next. With `oldest_first`, it first tries the one that was invoked earliest.

    Returns `GaveUp` after exploring `limit` partial linearizations in total, or `patience` in a row that get no further
    in the history. Raises `OutOfBudgetError` if the time or memory budget runs out.
    """
    event_table, groups = _build_event_table(arrays)
    if not _assign_slots(event_table.events, event_table.operations):
        return GaveUp(f"more than {SLOT_COUNT} operations were open at once")
    node_words = _NODE_USED + math.ceil(len(groups) / _COUNTERS_PER_WORD)
    path = np.zeros((len(arrays.invoked) + 1, _PATH_COLUMNS), np.int32)
    store = _allocate_node_store(min(limit, _INITIAL_NODE_CAPACITY) + 1, node_words, path)
    cursor = _initial_cursor(arrays)
    if patience is None:
        patience = limit
    cursor[_MAX_STALLED_NODES] = patience
    steps = build_transition_arrays(arrays, table, event_table.operations[:, _CLASS])
    no_order = np.zeros(0, np.int64)
    rounds = 1 if oldest_first else 2
    pace = KernelPacer(meter, _INITIAL_STEPS_PER_CALL, _MAX_STEPS_PER_CALL)
    while True:
        steps_before = int(cursor[_STEPS])
        cursor[_PAUSE_AT_STEPS] = steps_before + pace.steps
        status = run_depth_first_search_loop(event_table, steps, groups, cursor, store, no_order, rounds)
        size_bytes = sum(array.nbytes for array in (*event_table, *store))
        if table is not None:
            size_bytes += table.size_bytes
        meter.progress = (
            _event_position(arrays, event_table, max(0, cursor[_FURTHEST_EVENT] - 1)),
            _event_position(arrays, event_table, -1),
        )
        pace.spend(int(cursor[_STEPS]) - steps_before, size_bytes)
        if status == _MISSING_TRANSITION:
            assert table is not None
            table.fill(*divmod(int(cursor[_MISSING_KEY]), table.width))
            steps = build_transition_arrays(arrays, table, event_table.operations[:, _CLASS])
        elif status == _OUT_OF_NODES:
            if cursor[_NODE_COUNT] - cursor[_NODES_AT_LAST_PROGRESS] > patience or cursor[_NODE_COUNT] > limit:
                progress = f"got past {cursor[_FURTHEST_EVENT]:,} of {len(event_table.events):,} events"
                return GaveUp(f"a depth-first search of {cursor[_NODE_COUNT]:,} nodes {progress}")
            capacity = min(limit + 1, 2 * len(store.nodes))
            meter.spend(0, size_bytes + capacity * (store.nodes.itemsize * node_words + _HASH_BYTES_PER_NODE))
            store = _grow_node_store(store, capacity, meter)
        elif status == _EXHAUSTED:
            return Refuted(_find_blocking_op(event_table, int(cursor[_FURTHEST_EVENT])))
        elif status == _SUCCESS:
            if not witness:
                return OrderFound()
            groups[:, [_AVAILABLE, _USED]] = 0
            order = np.zeros(len(arrays.invoked), np.int64)
            length = _replay_path(event_table, steps, groups, _initial_cursor(arrays), path, cursor[_DEPTH], order)
            return OrderFound(order[:length])


def _find_blocking_op(event_table: _EventTable, furthest_event: int) -> tuple[int, ...]:
    """Returns the index of the operation at which a failed search got stuck, as a one-element tuple.

    This is the operation that returns at `furthest_event`. If that event is not a return, the tuple is empty.
    """
    if furthest_event >= len(event_table.events):
        return ()
    index, is_return = divmod(int(event_table.events[furthest_event]), 2)
    if not is_return:
        return ()
    return (index,)


def _event_position(arrays: ProblemArrays, event_table: _EventTable, event: int) -> int:
    """Converts an index into this key's events to an index into the events of the whole history."""
    if not len(event_table.events):
        return 0
    index, is_return = divmod(int(event_table.events[event]), 2)
    if is_return:
        return int(arrays.returned[index])
    return int(arrays.invoked[index])


def _build_event_table(arrays: ProblemArrays) -> tuple[_EventTable, Int64Array]:
    """Converts the operations to the arrays that the compiled search reads.

    Returns the event table, and an array with one row for each distinct indeterminate operation.

    The table does not yet say which bit represents each operation in the search's bit masks. Call `_assign_slots` to
    fill that in.
    """
    classes = arrays.classes
    info_ops = np.flatnonzero(arrays.returned == NEVER)
    group_classes, first_members, group_of_op = np.unique(classes[info_ops], return_index=True, return_inverse=True)
    groups = np.zeros((len(group_classes), _GROUP_COLUMNS), np.int64)
    groups[:, _GROUP_CLASS] = group_classes
    groups[:, _IS_OBSERVER] = arrays.kinds[info_ops[first_members]] != _BLIND
    operations = np.full((len(arrays.invoked), _OPERATION_COLUMNS), -1, np.int32)
    operations[:, _CLASS] = classes
    operations[:, _KIND] = arrays.kinds
    operations[info_ops, _GROUP] = group_of_op
    by_group = np.argsort(group_of_op, kind="stable")
    group_starts = np.searchsorted(group_of_op[by_group], np.arange(len(group_classes)))
    return _EventTable(operations, encode_invoke_and_return_order(arrays), info_ops[by_group], group_starts), groups


def _initial_cursor(arrays: ProblemArrays) -> Int64Array:
    cursor = np.zeros(_CURSOR_SIZE, np.int64)
    cursor[_STATE] = arrays.initial_state
    return cursor


def _allocate_node_store(capacity: int, node_words: int, path: Int32Array) -> _NodeStore:
    return _NodeStore(
        nodes=np.empty((capacity, node_words), np.int64),
        # The number of buckets is the smallest power of two that is at least twice the capacity.
        buckets=np.full(1 << (2 * capacity - 1).bit_length(), -1, np.int32),
        next_node=np.empty(capacity, np.int32),
        path=path,
    )


def _grow_node_store(old_store: _NodeStore, capacity: int, meter: BudgetMeter) -> _NodeStore:
    """Copies the visited search nodes into larger arrays, which have room for `capacity` nodes.

    Raises `OutOfBudgetError` if time or memory runs out.
    """
    node_count, node_words = old_store.nodes.shape
    store = _allocate_node_store(capacity, node_words, old_store.path)
    for start in range(0, node_count, _REHASH_CHUNK_NODES):
        end = min(node_count, start + _REHASH_CHUNK_NODES)
        store.nodes[start:end] = old_store.nodes[start:end]
        _rehash_nodes(store.nodes, store.buckets, store.next_node, start, end)
        meter.check_limits()
    return store
