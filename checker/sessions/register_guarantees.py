"""Checks the session guarantees on a register, and finds its stale reads.

This works only if every value that was read was written exactly once.

For each guarantee, the check looks for one order of all updates that suits every client. For example, a client writes 1
and then reads 2. Read-your-writes then requires that 1 was written before 2.

The order must also follow two general rules:

- Updates respect real time, although reads may return old values. If write(1) returns before write(2) is invoked, 1
  comes before 2. The same is true if a read returns 1 before write(2) is invoked.
- Each cas comes directly after the update whose value it replaced. So a chain such as write(1), cas(1, 2), cas(2, 3)
  stays together. The code calls such a chain a *block*.

The guarantee holds exactly if all these requirements form no cycle. A history can have a million operations, so the
work is done on NumPy arrays.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

import numpy as np

from ..explain import text_formatting
from ..explain.register_value_lifetimes import BEFORE_ALL
from ..fast import unique_value_registers
from ..history import Op
from ..history_columns import UNKNOWN, decode_optional_int
from ..models.base import Model
from ..search import info_ops, problem_arrays
from ..search.problem import NEVER, Problem
from ..search.problem_arrays import NONE, BoolArray, Int64Array, ProblemArrays, Refuted
from ..subhistories import SelectedOperations
from .guarantee_definitions import (
    HOLDS,
    MONOTONIC_READS,
    MONOTONIC_WRITES,
    READ_YOUR_WRITES,
    WRITES_FOLLOW_READS,
    GuaranteeResult,
    build_undecided_result_per_guarantee,
    make_violated_guarantee_result,
)
from .staleness import (
    MAX_LISTED_EVENTS,
    MAX_WORST_READS,
    StaleRead,
    StaleReads,
    make_stale_read,
    stalest_first_sort_key,
)
from .write_order import can_order_writes_by_time_and_edges


class _BlockSpans(NamedTuple):
    """Holds the two times that decide whether one block of updates must come before another.

    A block is a chain such as write(1), cas(1, 2), cas(2, 3). No other update can come between its updates, so one
    block lies entirely before or entirely after another.

    Block a must come before block b if any update of a ended before any update of b started. So only the earliest end
    and the latest start in each block matter, and the test is `ends[a] < starts[b]`.
    """

    # A block is a write and the cas operations that build on it, such as write(1), cas(1, 2). For each block, this
    # holds the event index by which the write had taken effect.
    ends: Int64Array
    # For each block (a write and the cas operations that build on it), this holds the event index of the block's latest
    # invocation.
    starts: Int64Array


class _Versions(NamedTuple):
    """The successive values (versions) of a register.

    A version is identified by the index of the operation that wrote it. No operation wrote the initial value, so it
    gets one extra index, after those of all operations.
    """

    # True for each update that is known to have taken effect, and for the register's initial value.
    #
    # This array and the next three have one entry per operation, plus a last entry for the initial value.
    is_version: BoolArray
    # A chain of updates such as write(1), cas(1, 2), cas(2, 3) is called a block. This holds the ID of each update's
    # block. The register's initial value belongs to block 0.
    block: Int64Array
    index_in_block: Int64Array
    end: Int64Array  # For each update, the event index by which it must have taken effect.
    # Maps a register value to the index of the update that wrote it. Only values that were observed have a valid entry.
    by_state: Int64Array
    # The next two fields have one entry per block, which is a chain of updates such as write(1), cas(1, 2).
    spans: _BlockSpans
    # A chain of updates such as write(1), cas(1, 2) is called a block. Sorting the blocks by time gives a first guess
    # at the order in which they took effect. `rank[b]` is the position of block b in that order.
    rank: Int64Array
    # True if the updates can be put in a legal order that respects real time. This can be true even if reads are stale.
    respects_real_time: bool


class _OpMetadata(NamedTuple):
    """The process, event index and timestamps of each operation, as arrays. Missing entries are UNKNOWN."""

    process: Int64Array
    invoke_index: Int64Array
    invoke_time: Int64Array
    return_time: Int64Array


class _RegisterHistory(NamedTuple):
    """The operations of a register as arrays, with a function that looks up the original `Op` objects for reports."""

    model: Model
    ops: ProblemArrays
    metadata: _OpMetadata
    operations_at: Callable[[Int64Array], Sequence[Op]]

    def describe_access(self, index: int, *, is_write: bool) -> tuple[Op, str]:
        """Returns the operation at `index` and its value as text: the value written if `is_write`, or the one read."""
        op = self.operations_at(self.ops.rows[[index]])[0]
        effect = self.model.effect(op)
        assert effect is not None
        if is_write:
            return op, self.model.describe(effect.produces)
        return op, self.model.describe(effect.requires)


def check_register_session_guarantees(
    model: Model, operations: Sequence[Op], before_position: int = NEVER
) -> tuple[dict[str, GuaranteeResult], StaleReads | None]:
    """Checks the session guarantees on a register, such as read-your-writes, and finds its stale reads.

    Returns a dictionary with the result for each guarantee, and the stale reads (None if they cannot be determined).
    Only reads invoked before the event index `before_position` can count as stale.
    """
    register = _encode_register(model, operations)
    if register is None:
        return build_undecided_result_per_guarantee("some operation is not a plain read, write or cas"), None
    ops = register.ops
    # Use `resolve_indeterminate_operations` to work out which indeterminate updates took effect. That function stops
    # early if a value was read before its write was invoked, but we need its answer even then. So pretend that every
    # operation was invoked at time 0.
    resolved = info_ops.resolve_indeterminate_operations(
        ops._replace(rows=np.arange(len(ops.rows)), invoked=np.zeros_like(ops.invoked))
    )
    assert not isinstance(resolved, Refuted)
    ambiguity = _describe_ambiguous_value(register, resolved)
    if ambiguity is not None:
        return build_undecided_result_per_guarantee(ambiguity), None
    blocks = unique_value_registers.group_operations_by_cas_chain(resolved)
    if not isinstance(blocks, unique_value_registers.Blocks):
        return build_undecided_result_per_guarantee("the updates have no order: cas operations form a cycle"), None
    versions = _build_versions(ops, resolved, blocks)
    stale_reads = None
    if versions.respects_real_time:
        stale_reads = _find_stale_reads(register, versions, before_position)
    return _SessionAccesses(register, versions).check_guarantees(), stale_reads


def _encode_register(model: Model, operations: Sequence[Op]) -> _RegisterHistory | None:
    """Converts a register's operations to arrays. Returns None unless each one is a plain read, write or cas."""
    if isinstance(operations, SelectedOperations):
        columns = operations.columns
        ops = problem_arrays.encode_register_history_as_arrays(model, columns)
        if ops is not None:
            metadata = _OpMetadata(*(getattr(columns, name)[ops.rows] for name in _OpMetadata._fields))
            return _RegisterHistory(model, ops, metadata, operations.operations_at)
    problem = Problem(model, operations)
    if None in problem.effects:
        return None
    process_numbers: dict[int | str, int] = {}
    processes = [process_numbers.setdefault(op.process, len(process_numbers)) for op in problem.operations]
    metadata = _OpMetadata(
        process=np.array(processes, np.int64),
        invoke_index=_to_column([op.invoke_index for op in problem.operations]),
        invoke_time=_to_column([op.invoke_time for op in problem.operations]),
        return_time=_to_column([op.return_time for op in problem.operations]),
    )
    ops = problem_arrays.convert_search_input_lists_to_numpy(problem)
    return _RegisterHistory(model, ops, metadata, lambda rows: problem.operations_at(rows.tolist()))


def _to_column(numbers: Sequence[int | None]) -> Int64Array:
    """Converts recorded numbers to an array, with UNKNOWN for those that are missing or out of range."""
    return np.array(
        [int(number) if number is not None and abs(number) < NEVER else UNKNOWN for number in numbers], np.int64
    )


def _describe_ambiguous_value(register: _RegisterHistory, resolved: ProblemArrays) -> str | None:
    """Explains why the order of a register's values cannot be reconstructed, or returns None if it can.

    The order cannot be reconstructed if:

    - a read returned a value that nobody wrote,
    - a read returned a value that was written more than once, or
    - two cas operations replaced the same value.
    """
    writer_counts = np.bincount(resolved.produces[resolved.produces != NONE], minlength=resolved.state_count)
    writer_counts[resolved.initial_state] += 1
    observers = np.flatnonzero(resolved.requires != NONE)
    ambiguous = observers[writer_counts[resolved.requires[observers]] != 1]
    if len(ambiguous):
        is_indeterminate = register.ops.returned[resolved.rows[ambiguous]] == NEVER
        # Pick an operation to show in the message, preferably one that is not indeterminate.
        example = ambiguous[np.argmin(is_indeterminate)]
        _, value = register.describe_access(int(resolved.rows[example]), is_write=False)
        if writer_counts[resolved.requires[example]]:
            return f"{value} was read, and several operations wrote it"
        return f"{value} was read, and no operation wrote it"
    cas_ops = observers[resolved.produces[observers] != NONE]
    _, first_occurrences = np.unique(resolved.requires[cas_ops], return_index=True)
    duplicates = np.delete(cas_ops, first_occurrences)
    if len(duplicates):
        _, value = register.describe_access(int(resolved.rows[duplicates[0]]), is_write=False)
        return f"{value} was replaced by two cas"
    return None


def _build_versions(ops: ProblemArrays, resolved: ProblemArrays, blocks: unique_value_registers.Blocks) -> _Versions:
    # Each value of the register is identified by the index of the operation that wrote it. No operation wrote the
    # initial value, so it gets the first unused index.
    initial = len(ops.rows)
    updates = resolved.rows[resolved.produces != NONE]
    is_version = np.zeros(initial + 1, np.bool_)
    is_version[updates] = is_version[initial] = True

    block = np.zeros(initial + 1, np.int64)
    index_in_block = np.zeros(initial + 1, np.int64)
    # The unconditional writes. Each one starts a chain of updates, such as write(1), cas(1, 2), cas(2, 3).
    roots = resolved.rows[blocks.roots]
    block[roots] = np.arange(1, len(roots) + 1)
    cas_ops = updates[ops.requires[updates] != NONE]
    block[cas_ops] = blocks.block[ops.requires[cas_ops]]
    index_in_block[cas_ops] = blocks.link[ops.requires[cas_ops]] + 1

    by_state = np.full(ops.state_count, initial, np.int64)
    by_state[ops.produces[updates]] = updates
    by_state[ops.initial_state] = initial

    # Find the event index by which each update must have taken effect, and store it in `end`. That is the update's own
    # return, or the return of the first operation that saw its value, whichever comes first.
    observers = np.flatnonzero((ops.requires != NONE) & (ops.returned != NEVER))
    first_observed = np.full(ops.state_count, NEVER, np.int64)
    np.minimum.at(first_observed, ops.requires[observers], ops.returned[observers])
    end = np.full(initial + 1, BEFORE_ALL, np.int64)
    end[updates] = np.minimum(ops.returned[updates], first_observed[ops.produces[updates]])
    in_block_order = updates[np.lexsort((index_in_block[updates], block[updates]))]
    end[in_block_order], are_blocks_consistent = _tighten_effect_deadlines(ops, in_block_order, block, end)

    spans = _BlockSpans(*np.full((2, len(roots) + 1), BEFORE_ALL, np.int64))
    spans.ends[block[roots]] = end[roots]
    np.maximum.at(spans.starts, block[updates], ops.invoked[updates])
    # Guess the order in which the updates took effect. A good guess saves most of a topological sort later.
    #
    # A chain of updates such as write(1), cas(1, 2) must stay together, and is called a block. Sort the blocks by the
    # earlier of two times:
    # - the time by which the block's write had taken effect, and
    # - the last invocation of an operation that read or wrote one of the block's values.
    starts_with_reads = spans.starts.copy()
    np.maximum.at(starts_with_reads, block[by_state[ops.requires[observers]]], ops.invoked[observers])
    sort_keys = 2 * np.minimum(spans.ends, starts_with_reads) + (spans.ends < starts_with_reads)
    rank = np.empty(len(spans.ends), np.int64)
    rank[np.argsort(sort_keys, kind="stable")] = np.arange(len(spans.ends))

    respects_real_time = are_blocks_consistent and _can_order_blocks(spans, rank, np.zeros((0, 2), np.int64))
    return _Versions(is_version, block, index_in_block, end, by_state, spans, rank, respects_real_time)


def _tighten_effect_deadlines(
    ops: ProblemArrays, updates: Int64Array, block: Int64Array, end: Int64Array
) -> tuple[Int64Array, bool]:
    """Narrows down when each update took effect, using the cas operations that followed it.

    For example, write(1), cas(1, 2) is a chain: each update replaces the value of the previous one. If the cas took
    effect by event 10, then so did the write.

    `updates` must be sorted by chain, and then by position within the chain.

    Returns a pair:
    - for each update, the event index by which it must have taken effect
    - whether the order within every chain agrees with real time
    """
    # `updates` lists several chains of updates, such as write(1), cas(1, 2), one chain after another. We need a running
    # maximum of the invocation times that restarts with each chain, but NumPy's cannot restart.
    #
    # So temporarily add an offset to each chain's times, for example 100 for the first chain and 200 for the second. An
    # earlier chain's times are then too low to affect the maximum. The same offsets serve the backward running minimum
    # below.
    limit = 2 + int(max(ops.invoked.max(initial=0), ops.returned[ops.returned != NEVER].max(initial=0)))
    offset = block[updates] * limit
    latest_invocation = np.maximum.accumulate(ops.invoked[updates] + offset) - offset
    # Check that each chain of updates agrees with real time. For example, in the chain write(1), cas(1, 2), the cas
    # cannot have taken effect before both operations were invoked.
    is_consistent = not (end[updates] < latest_invocation).any()
    # `offset` keeps the times of different chains of updates apart, but only if all times are below `limit`. So
    # temporarily replace NEVER, the huge number that means "never completed", with `limit - 1`.
    stand_in_for_never = limit - 1
    shifted_ends = np.minimum(end[updates], stand_in_for_never) + offset
    tightened = np.minimum.accumulate(shifted_ends[::-1])[::-1] - offset
    return np.where(tightened == stand_in_for_never, NEVER, tightened), is_consistent


def _can_order_blocks(spans: _BlockSpans, rank: Int64Array, edges: Int64Array) -> bool:
    """Checks whether the register's writes can be ordered so that they respect both real time and `edges`.

    A chain of updates such as write(1), cas(1, 2) must stay together, and is called a block. A row (a, b) of `edges`
    demands that block a comes before block b.

    A full topological sort would be slow. So this starts from a guessed order, `rank`, and sorts only the parts that
    break a constraint. A linearizable history has no such parts, and most other histories have only a few.
    """
    backward_edges = edges[rank[edges[:, 0]] > rank[edges[:, 1]]]
    # `rank` is a guess at the order of the writes. Find the places where it contradicts real time: it puts write A
    # before write B, although B had already taken effect when A was invoked.
    by_end = np.argsort(spans.ends, kind="stable")
    running_max_rank = np.concatenate([[-1], np.maximum.accumulate(rank[by_end])])
    max_predecessor_rank = running_max_rank[np.searchsorted(spans.ends[by_end], spans.starts)]
    has_backward_time_edge = max_predecessor_rank > rank
    if not len(backward_edges) and not has_backward_time_edge.any():
        return True

    # The writes can be ordered unless their "must precede" constraints form a cycle. To save time, look for a cycle
    # only where the guessed order (`rank`) breaks a constraint. For example, if the write at position 7 must precede
    # the write at position 3, mark positions 3 to 7.
    #
    # This misses no cycle. A cycle has to get from its highest position back to its lowest. Only broken constraints
    # lead backward, and they mark every position on the way.
    range_starts = np.concatenate([rank[backward_edges[:, 1]], rank[has_backward_time_edge]])
    range_ends = np.concatenate([rank[backward_edges[:, 0]], max_predecessor_rank[has_backward_time_edge]])
    coverage_changes = np.zeros(len(rank) + 1, np.int64)
    np.add.at(coverage_changes, range_starts, 1)
    np.subtract.at(coverage_changes, range_ends + 1, 1)
    is_covered = np.cumsum(coverage_changes)[rank] > 0
    new_indices = np.cumsum(is_covered) - 1
    covered_edges = new_indices[edges[is_covered[edges].all(axis=1)]]
    return can_order_writes_by_time_and_edges(
        spans.ends[is_covered].tolist(), spans.starts[is_covered].tolist(), list(map(tuple, covered_edges.tolist()))
    )


class _SessionAccesses:
    """Lists the reads and writes of a register by client session, to check the session guarantees on them.

    A cas is listed twice: as a read of the old value, and then as a write of the new one.
    """

    def __init__(self, register: _RegisterHistory, versions: _Versions) -> None:
        self._register = register
        self._versions = versions
        ops = register.ops
        session_ids = _assign_sessions(register.metadata.process, ops.returned == NEVER)
        _, first_op_of_session, session = np.unique(session_ids, return_index=True, return_inverse=True)
        reads = np.flatnonzero((ops.requires != NONE) & (ops.returned != NEVER))
        writes = np.flatnonzero(versions.is_version[: len(ops.rows)])
        op_index = np.concatenate([reads, writes])
        is_write = np.repeat([False, True], [len(reads), len(writes)])
        version = np.concatenate([versions.by_state[ops.requires[reads]], writes])
        order = np.lexsort((is_write, op_index, first_op_of_session[session[op_index]]))
        # The next four arrays have one entry per read or write access.
        self._op_index = op_index[order]
        self._is_write = is_write[order]
        self._version = version[order]
        self._session = session[self._op_index]

    def check_guarantees(self) -> dict[str, GuaranteeResult]:
        """Checks the four session guarantees, and returns the result for each by name.

        Each operation is compared only with the nearest read or write in its session. For example, a session writes 1,
        writes 2 and then reads. The check for read-your-writes compares the read only with the write of 2, because a
        value that is at least as new as 2 is also newer than 1.
        """
        reads = np.flatnonzero(~self._is_write)
        writes = np.flatnonzero(self._is_write)
        previous_write = np.maximum.accumulate(np.where(self._is_write, np.arange(len(self._op_index)), -1))[reads]
        next_write = np.append(writes, -1)[np.searchsorted(writes, reads)]
        spans = self._versions.spans
        # "Monotonic writes" requires a session's writes to take effect in the order in which they were sent. To check
        # this, only cas operations count as evidence of the order: cas(1, 2) shows that 1 came before 2.
        #
        # - Real time does not count, so pretend that all writes are concurrent. Ordering them by real time would assume
        #   the very thing that we want to check.
        # - Reads do not count. A client may read 2 and then 1 because it switched to a stale replica, which violates
        #   only "monotonic reads".
        is_initial = np.arange(len(spans.ends)) == 0
        timeless_spans = _BlockSpans(
            ends=np.where(is_initial, BEFORE_ALL - 1, NEVER), starts=np.where(is_initial, BEFORE_ALL - 1, BEFORE_ALL)
        )
        results = {MONOTONIC_WRITES: self._check_access_pair_order(writes[:-1], writes[1:], timeless_spans)}
        if not self._versions.respects_real_time:
            reason = "the updates alone, whatever was read, have no order that respects real time"
            return build_undecided_result_per_guarantee(reason) | results
        return results | {
            READ_YOUR_WRITES: self._check_access_pair_order(previous_write, reads, spans),
            MONOTONIC_READS: self._check_access_pair_order(reads[:-1], reads[1:], spans),
            # A register cannot violate "writes follow reads". If a client reads 1 and then writes 2, real time already
            # orders the write of 1 before the write of 2.
            WRITES_FOLLOW_READS: self._check_access_pair_order(reads, next_write, spans),
        }

    def _check_access_pair_order(self, earlier: Int64Array, later: Int64Array, spans: _BlockSpans) -> GuaranteeResult:
        """Checks that sessions never go back in time: `later[i]` must not have an older value than `earlier[i]`.

        Both arrays hold indices of reads or writes. A pair is skipped if one index is -1, or if the two belong to
        different sessions.
        """
        is_relevant = (earlier >= 0) & (later >= 0)
        is_relevant &= self._session[earlier] == self._session[later]
        earlier, later = earlier[is_relevant], later[is_relevant]
        if not len(earlier):
            return HOLDS
        versions = self._versions
        earlier_version, later_version = self._version[earlier], self._version[later]
        earlier_block, later_block = versions.block[earlier_version], versions.block[later_version]
        is_reversed = np.where(
            earlier_block == later_block,
            versions.index_in_block[later_version] < versions.index_in_block[earlier_version],
            spans.ends[later_block] < spans.starts[earlier_block],
        )
        if is_reversed.any():
            pair = int(np.argmax(is_reversed))
            first_op, first_value, first_action = self._describe_access(int(earlier[pair]))
            second_op, _, second_action = self._describe_access(int(later[pair]))
            return make_violated_guarantee_result(
                f"process {first_op.process} {first_action} and then {second_action}, which came before {first_value}",
                first_op,
                second_op,
            )
        if _can_order_blocks(spans, versions.rank, np.stack((earlier_block, later_block), axis=1)):
            return HOLDS
        return make_violated_guarantee_result("no order of the updates satisfies it for all clients at once")

    def _describe_access(self, access: int) -> tuple[Op, str, str]:
        """Describes one read or write for a report.

        Returns (operation, value, phrase), with a phrase like "read 3 (...)".
        """
        is_write = bool(self._is_write[access])
        op, value = self._register.describe_access(int(self._op_index[access]), is_write=is_write)
        if is_write:
            return op, value, f"wrote {value} (invoked {text_formatting.format_invocation_time(op)})"
        if op.f == "read":
            return op, value, f"read {value} ({text_formatting.format_completion_time(op)})"
        return op, value, f"met {value} ({text_formatting.format_completion_time(op)})"


def _assign_sessions(process: Int64Array, is_indeterminate: BoolArray) -> Int64Array:
    """Returns a session ID for each operation. A process starts a new session after each indeterminate operation.

    The sessions must match those of `split_into_sessions`, which does the same job without NumPy.
    """
    by_process = np.argsort(process, kind="stable")
    # A process starts a new session after each indeterminate operation. So the number of its earlier indeterminate
    # operations tells which session an operation belongs to.
    earlier_indeterminate = np.zeros(len(process), np.int64)
    earlier_indeterminate[by_process] = np.cumsum(is_indeterminate[by_process]) - is_indeterminate[by_process]
    return np.unique(process, return_inverse=True)[1] * (len(process) + 1) + earlier_indeterminate


def _find_stale_reads(register: _RegisterHistory, versions: _Versions, before_position: int) -> StaleReads:
    """Finds a register's stale reads, and measures how stale the worst of them were.

    Only reads that were invoked before the event index `before_position` are considered.
    """
    ops, metadata = register.ops, register.metadata
    updates = np.flatnonzero(versions.is_version[: len(ops.rows)])
    # To find out when a value was overwritten, we need to know which of the later updates took effect first. So for
    # each i, precompute `earliest_from[i]`: the index of the update in `updates[i:]` whose effect was confirmed first.
    earliest_from = len(updates) - 1 - _running_argmin(versions.end[updates][::-1])[::-1]

    # A read is stale if its value was overwritten before the read began. We know that this happened if another update
    # started after the value was written, and took effect before the read began.
    reads = np.flatnonzero((ops.requires != NONE) & (ops.produces == NONE) & (ops.returned != NEVER))
    reads = reads[ops.invoked[reads] < before_position]
    read_versions = versions.by_state[ops.requires[reads]]
    first_later_update = np.searchsorted(ops.invoked[updates], versions.end[read_versions], "right")
    has_later_update = first_later_update < len(updates)
    reads = reads[has_later_update]
    replaced_at = versions.end[updates[earliest_from[first_later_update[has_later_update]]]]
    is_stale = replaced_at < ops.invoked[reads]
    reads, replaced_at = reads[is_stale], replaced_at[is_stale]

    # For each stale read, `replaced_at` is the event by which its value must have been overwritten. Look up that
    # event's timestamp.
    completed = np.flatnonzero(ops.returned != NEVER)
    completed = completed[np.argsort(ops.returned[completed])]
    replaced_ns = metadata.return_time[completed[np.searchsorted(ops.returned[completed], replaced_at)]]
    invoked_ns = metadata.invoke_time[reads]
    has_times = (replaced_ns != UNKNOWN) & (invoked_ns != UNKNOWN)
    age = np.where(has_times, invoked_ns - replaced_ns, ops.invoked[reads] - replaced_at)

    worst = np.argsort(-age, kind="stable")[:MAX_WORST_READS]
    measured = _measure_stale_reads(register, versions, reads[worst], replaced_ns[worst])
    events = metadata.invoke_index[reads[:MAX_LISTED_EVENTS]]
    return StaleReads(len(reads), sorted(measured, key=stalest_first_sort_key), events[events != UNKNOWN].tolist())


def _measure_stale_reads(
    register: _RegisterHistory, versions: _Versions, reads: Int64Array, replaced_ns: Int64Array
) -> list[StaleRead]:
    """Computes lower and upper bounds on how stale each read was, in milliseconds and in missed updates.

    `replaced_ns` holds, for each read, the time by which the value that it returned must have been overwritten.
    """
    ops = register.ops
    initial = len(ops.rows)
    updates = np.flatnonzero(versions.is_version[:initial])
    update_starts, update_ends = ops.invoked[updates], versions.end[updates]
    # List every update that a read could have missed, for the upper bound on staleness. This includes indeterminate
    # updates whose values nobody read, because they may still have taken effect.
    candidates = np.flatnonzero(ops.produces != NONE)
    candidate_starts = ops.invoked[candidates]
    candidate_ends = np.where(versions.is_version[candidates], versions.end[candidates], NEVER)

    measured = []
    for read, op, replaced_by in zip(reads, register.operations_at(ops.rows[reads]), replaced_ns, strict=True):
        version = int(versions.by_state[ops.requires[read]])
        written_at = BEFORE_ALL
        if version != initial:
            written_at = int(ops.invoked[version])
        is_certainly_missed = (update_starts > versions.end[version]) & (update_ends < op.invoked)
        is_possibly_missed = (
            (candidate_starts < (op.returned or 0)) & (candidate_ends >= written_at) & (candidate_starts != written_at)
        )
        # For the upper bound on staleness, find the earliest time at which the read's value could have been
        # overwritten. For example, the read returned 1 and may have missed write(2). The 1 cannot have been overwritten
        # until both write(1) and write(2) were invoked, so take the later of those two invocations.
        earliest = int(candidates[is_possibly_missed][0])
        if version != initial:
            earliest = max(earliest, version)
        measured.append(
            make_stale_read(
                op,
                replaced_by_ns=decode_optional_int(int(replaced_by)),
                replaced_after_ns=decode_optional_int(int(register.metadata.invoke_time[earliest])),
                min_versions=int(is_certainly_missed.sum()),
                max_versions=int(is_possibly_missed.sum()),
            )
        )
    return measured


def _running_argmin(values: Int64Array) -> Int64Array:
    """Computes a running argmin: entry i is the index of the minimum of `values[: i + 1]`. The last index wins ties."""
    running_min = np.minimum.accumulate(values)
    return np.maximum.accumulate(np.where(values == running_min, np.arange(len(values)), -1))
