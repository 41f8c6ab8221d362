"""Checks the linearizability of a register in which each observed value was written only once.

This is the zone algorithm of Gibbons & Korach 1997 ("Testing shared memories"), extended to compare-and-set (cas).
Indeterminate operations must first be eliminated by `search/info_ops.py`.

The operations are grouped into *blocks*. A block is a write, the reads of its value, the cas that replaces that value,
the reads of the new value, and so on. For example, write(1), read 1, cas(1, 2), read 2 is one block. The initial value
starts a block too. No other write can take effect in the middle of a block, so a linearization is an order of blocks.

Block A must precede block B if some operation of A returned before some operation of B was invoked. The history is
linearizable if and only if each block is valid on its own, and no two blocks must each precede the other. A block is
valid if its own order respects real time, and none of its values is replaced by two cas operations. Every observed
value must also belong to some block.

The loops run as plain Python for small histories and are compiled for large ones (see `transactions/jit.py`).
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from ..search.problem import NEVER
from ..search.problem_arrays import NONE, Int64Array, OrderFound, ProblemArrays, Refuted
from ..transactions.jit import run_interpreted_or_compiled
from ..transactions.numba_graph_loops import Column
from ..verdict import GaveUp

_INITIAL_PRODUCER = -2
"""Takes the place of the writer's operation index for the initial value, which no operation wrote."""
_BEFORE_HISTORY = -1
"""An event index before all real events. The initial value counts as written at this index."""

# The status codes that `index_writers_and_readers` and `group_writes_with_dependent_ops` return.
_CONSISTENT = 0
_INCONSISTENT = 1  # The history is invalid. The `evidence` array holds the operations that prove it.
_SEVERAL_PRODUCERS = 2  # A value was written more than once, so this algorithm cannot decide the history.


class Blocks(NamedTuple):
    """Groups a register's operations into blocks, which must each be contiguous in any linearization.

    A block is a write, the chain of cas operations that build on it, and the reads of their values. For example,
    write(1), read 1, cas(1, 2), read 2 is one block. Each field is an integer array, in which NONE marks a missing
    value.
    """

    # The following arrays have one entry per register value.
    is_required: Column  # 1 if some read returned the value or some cas expected it, and 0 otherwise.
    producer: Column  # For each register value, the operation that wrote it, or `_INITIAL_PRODUCER`.
    consumer: Column  # For each register value, the cas that overwrites it.
    first_reader: Column  # For each register value, the read of it that finished first.
    last_reader: Column  # Of the reads that returned the value, the one that was invoked last.
    block: Column
    # The value's depth in its cas chain. For write(1), cas(1, 2), value 1 has depth 0 and value 2 has depth 1.
    link: Column
    # The remaining arrays have one entry per block. A block is a write with the reads and cas operations that depend on
    # it. In block 0, the register's initial value takes the place of the write.
    earliest_return: Column
    latest_invocation: Column
    earliest_return_op: Column
    latest_invocation_op: Column
    # The operation indices of the plain writes (not cas). Each starts a block of operations that depend on it. Block 0
    # is reserved for the initial value, so `roots[i]` starts block i + 1.
    roots: Column


_VALUE_COLUMN_COUNT = 7
_BLOCK_COLUMN_COUNT = 4


def index_writers_and_readers(arrays: ProblemArrays, blocks: Blocks, initial_value: int, evidence: Column) -> int:
    """Records, for each register value, which operations wrote it, read it, and overwrote it with a cas.

    Returns `_INCONSISTENT` if an observed value was never written, or if two cas operations replaced the same value.
    Returns `_SEVERAL_PRODUCERS` if an observed value was written twice, and otherwise `_CONSISTENT`.
    """
    requires, produces, invoked, returned = arrays.requires, arrays.produces, arrays.invoked, arrays.returned
    for index in range(len(requires)):
        if requires[index] != NONE:
            blocks.is_required[requires[index]] = 1
    blocks.producer[initial_value] = _INITIAL_PRODUCER
    for index in range(len(requires)):
        value = produces[index]
        if value != NONE and blocks.is_required[value] == 1:
            if blocks.producer[value] != NONE:
                return _SEVERAL_PRODUCERS
            blocks.producer[value] = index
    for index in range(len(requires)):
        value = requires[index]
        if value == NONE:
            continue
        evidence[0] = index
        if blocks.producer[value] == NONE:
            return _INCONSISTENT
        if produces[index] != NONE:
            if blocks.consumer[value] != NONE:
                evidence[1] = blocks.consumer[value]
                return _INCONSISTENT
            blocks.consumer[value] = index
        else:
            first, last = blocks.first_reader[value], blocks.last_reader[value]
            if first == NONE or returned[index] < returned[first]:
                blocks.first_reader[value] = index
            if last == NONE or invoked[index] > invoked[last]:
                blocks.last_reader[value] = index
    return _CONSISTENT


def group_writes_with_dependent_ops(arrays: ProblemArrays, blocks: Blocks, initial_value: int, evidence: Column) -> int:
    """Groups each write with the reads and cas operations that depend on it, and stores the result in `blocks`.

    For example, write(1), read 1, cas(1, 2), read 2 form one block. The initial value counts as a write.

    Returns `_INCONSISTENT` for a violation, and `_SEVERAL_PRODUCERS` if a value that was read or compared has more than
    one write. Otherwise returns `_CONSISTENT`.
    """
    status = index_writers_and_readers(arrays, blocks, initial_value, evidence)
    if status != _CONSISTENT:
        return status
    produces, invoked, returned = arrays.produces, arrays.invoked, arrays.returned
    for block in range(len(blocks.earliest_return)):
        if block == 0:
            earliest_return_op = latest_invocation_op = NONE
            earliest_return = latest_invocation = _BEFORE_HISTORY
            value = initial_value
        else:
            write = blocks.roots[block - 1]
            earliest_return_op = latest_invocation_op = write
            earliest_return, latest_invocation = returned[write], invoked[write]
            value = produces[write]
        link = 0
        while value != NONE and blocks.is_required[value] == 1:
            blocks.block[value] = block
            blocks.link[value] = link
            consumer = blocks.consumer[value]
            # Visit the reads of this value and then the cas that overwrites it, since they take effect in that order.
            for first, last in ((blocks.first_reader[value], blocks.last_reader[value]), (consumer, consumer)):
                if first == NONE:
                    continue
                # A chain such as write(1), read 1, cas(1, 2) must take effect in that order. So it is a violation if an
                # operation returned before an earlier operation of its chain was invoked.
                if returned[first] < latest_invocation:
                    evidence[0] = latest_invocation_op
                    evidence[1] = first
                    return _INCONSISTENT
                if returned[first] < earliest_return:
                    earliest_return, earliest_return_op = returned[first], first
                if invoked[last] > latest_invocation:
                    latest_invocation, latest_invocation_op = invoked[last], last
            if consumer == NONE:
                break
            value = produces[consumer]
            link += 1
        blocks.earliest_return[block] = earliest_return
        blocks.latest_invocation[block] = latest_invocation
        blocks.earliest_return_op[block] = earliest_return_op
        blocks.latest_invocation_op[block] = latest_invocation_op
    # Every observed value must trace back to a write or to the initial value. A value that the loop above did not reach
    # comes from a cycle, such as cas(1, 2) and cas(2, 1) without a write of either value.
    for index in range(len(produces)):
        if arrays.requires[index] != NONE and blocks.block[arrays.requires[index]] == NONE:
            evidence[0] = index
            return _INCONSISTENT
    return _CONSISTENT


def check_register_with_unique_values(arrays: ProblemArrays, *, witness: bool = False) -> OrderFound | Refuted | GaveUp:
    """Checks the linearizability of a register with unique values, using the Gibbons-Korach algorithm.

    Unless an operation saw a value before any write of it began, this gives up at once in these cases:

    - An observed value was written by several operations.
    - An operation has an unknown outcome.
    - An operation is not a plain read, write or cas (see `ProblemArrays.has_assignment_form`).
    """
    blocks = group_operations_by_cas_chain(arrays)
    if isinstance(blocks, GaveUp) and arrays.has_assignment_form:
        # A search would try all orders of the earlier operations before it rejects such a read.
        early_observers = list_early_observers(arrays)
        if len(early_observers):
            return _build_refutation(early_observers[[np.argmin(arrays.returned[early_observers])]])
    if not isinstance(blocks, Blocks):
        return blocks
    # A block is a write plus the reads and cas operations that depend on it. Blocks cannot interleave, so sorting them
    # gives a candidate linearization. A block's sort key is min(its first return, its last invocation).
    #
    # On a tie, a block goes first if all its operations overlap. Gibbons & Korach call this a "backward zone".
    zone_starts = np.minimum(blocks.earliest_return, blocks.latest_invocation)
    is_forward_zone = blocks.earliest_return < blocks.latest_invocation
    order = np.argsort(2 * zone_starts + is_forward_zone, kind="stable")
    # Check whether the sorted order of the blocks respects real time. A block is a write plus the operations that
    # depend on it. Block A must precede block B if first_return(A) < last_invocation(B).
    #
    # If the sorted order fails, no other order can work, because two blocks must each precede the other. Proof:
    #
    # 1. The blocks are sorted by key = min(first_return, last_invocation).
    # 2. Suppose that A is sorted before B, although B must precede A.
    # 3. Then key(A) <= key(B) <= first_return(B) < last_invocation(A). So key(A) must be first_return(A).
    # 4. Hence first_return(A) <= key(B) <= last_invocation(B), so A must also precede B.
    invocations = blocks.latest_invocation[order]
    conflicts = np.flatnonzero(blocks.earliest_return[order[1:]] < np.maximum.accumulate(invocations)[:-1])
    # A block is a write plus the operations that depend on it. As evidence of the violation, report two blocks that
    # must each precede the other in real time.
    #
    # Two blocks are always enough. Suppose that A must precede B, B must precede C, and C must precede A:
    #
    # 1. Name the blocks so that A contains the latest invocation of all.
    # 2. B must precede C, so some operation of B returned before some operation of C was invoked.
    # 3. A's last invocation is later still, so B must also precede A. The pair is A and B.
    if len(conflicts):
        later = conflicts[0] + 1
        earlier = int(np.argmax(invocations[:later]))
        pair = order[[earlier, later]]
        return _build_refutation(
            np.stack([blocks.earliest_return_op[pair], blocks.latest_invocation_op[pair]], axis=1).ravel()
        )
    if not witness:
        return OrderFound()
    return OrderFound(_build_witness(arrays, blocks, order))


def list_early_observers(arrays: ProblemArrays) -> Int64Array:
    """Returns the operations that saw a value and returned before any write of that value was invoked."""
    is_update = arrays.produces != NONE
    first_produced = np.full(arrays.state_count, NEVER, np.int64)
    np.minimum.at(first_produced, arrays.produces[is_update], arrays.invoked[is_update])
    first_produced[arrays.initial_state] = _BEFORE_HISTORY
    return np.flatnonzero((arrays.requires != NONE) & (first_produced[arrays.requires] > arrays.returned))


def group_operations_by_cas_chain(arrays: ProblemArrays) -> Blocks | Refuted | GaveUp:
    """Groups each write with the reads and cas operations that depend on it. Each group is called a block.

    For example, write(1), read 1, cas(1, 2), read 2 is one block. Returns Refuted if the operations within a block
    contradict each other. The order of the blocks is not checked here.
    """
    if not arrays.has_assignment_form:
        return GaveUp("some operation is not a plain read, write or cas")
    if (arrays.returned == NEVER).any():
        return GaveUp("an indeterminate operation could not be resolved, since several operations write its value")
    roots = np.flatnonzero((arrays.requires == NONE) & (arrays.produces != NONE))
    value_columns = np.full((_VALUE_COLUMN_COUNT, arrays.state_count), NONE, np.int64)
    block_columns = np.full((_BLOCK_COLUMN_COUNT, len(roots) + 1), NONE, np.int64)
    columns = [*value_columns, *block_columns, roots]
    blocks = Blocks(*columns)
    evidence = np.full(2, NONE, np.int64)
    status = run_interpreted_or_compiled(
        group_writes_with_dependent_ops, arrays, blocks, arrays.initial_state, evidence
    )
    if status == _SEVERAL_PRODUCERS:
        return GaveUp("an observed value was written by several operations")
    if status == _INCONSISTENT:
        return _build_refutation(evidence)
    return blocks


def _build_refutation(evidence: Int64Array) -> Refuted:
    """Returns a "not linearizable" result that lists the distinct operations in the array `evidence`."""
    return Refuted(tuple(dict.fromkeys(index for index in evidence.tolist() if index >= 0)))


def _build_witness(arrays: ProblemArrays, blocks: Blocks, block_order: Int64Array) -> Int64Array:
    """Builds the linearization, given the order of the writes in `block_order`.

    Each write is followed by the operations that depend on it, as in write(1), read 1, cas(1, 2), read 2.
    """
    block_of_op = np.zeros(len(arrays.invoked), np.int64)
    rank_in_block = np.zeros(len(arrays.invoked), np.int64)
    block_of_op[blocks.roots] = np.arange(1, len(block_order))
    observers = np.flatnonzero(arrays.requires != NONE)
    required = arrays.requires[observers]
    block_of_op[observers] = blocks.block[required]
    rank_in_block[observers] = 2 * blocks.link[required] + 1 + (arrays.produces[observers] != NONE)
    block_rank = np.empty(len(block_order), np.int64)
    block_rank[block_order] = np.arange(len(block_order))
    order: Int64Array = np.lexsort((rank_in_block, block_rank[block_of_op]))
    # An operation that neither reads nor writes a value, such as a ping, is legal anywhere. So order the other
    # operations first, and then fit each such operation in where real time allows.
    noops = np.flatnonzero((arrays.requires == NONE) & (arrays.produces == NONE))
    if not len(noops):
        return order
    return _insert_noops(arrays, np.setdiff1d(order, noops, assume_unique=True), noops)


def _insert_noops(arrays: ProblemArrays, order: Int64Array, noops: Int64Array) -> Int64Array:
    """Inserts no-ops, such as reads with an unknown result, into `order`, a linearization of the other operations.

    A no-op is legal in every state, so its position only has to respect real time. It goes directly after X, the last
    operation in `order` that returned before the no-op began.

    This also puts the no-op before every operation Y that began after the no-op returned: X returned before Y began, so
    Y comes after X in `order`.
    """
    by_return = np.argsort(arrays.returned[order], kind="stable")
    # Each no-op must be inserted after all operations that finished before it began. If there are k of those,
    # `prefix_lengths[k]` is the first position in `order` that comes after all of them.
    prefix_lengths = np.concatenate([[0], np.maximum.accumulate(by_return + 1)])
    earlier_return_counts = np.searchsorted(arrays.returned[order][by_return], arrays.invoked[noops])
    indices = np.concatenate([order, noops])
    primary_keys = np.concatenate([np.arange(1, len(order) + 1), prefix_lengths[earlier_return_counts]])
    # If several operations are inserted at the same position, sort them by invocation to respect real time.
    secondary_keys = np.concatenate([np.full(len(order), -1, np.int64), arrays.invoked[noops]])
    merged: Int64Array = indices[np.lexsort((secondary_keys, primary_keys))]
    return merged
