"""Checks the session guarantees on a register, and finds its stale reads.

This works only if every value that was read was written exactly once.

Each guarantee demands that certain writes come before others. For example, if a client writes 1 and then reads 2,
read-your-writes demands that 1 was written before 2. A guarantee holds if one order of all updates meets the demands of
every client. That order must also follow two rules:

- It respects real time. An update that has returned, or whose value a read has returned, comes before every update that
  is invoked later. Reads themselves may return old values.
- Each cas comes directly after the update whose value it replaced. So a chain such as write(1), cas(1, 2), cas(2, 3)
  stays together. The code calls such a chain a *block*.

Such an order exists exactly if the demands and the rules form no cycle. A history can have a million operations, so the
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
from ..history_columns import UNKNOWN, convert_unknown_sentinel_to_none
from ..models.base import Model
from ..search import encode_operations_as_arrays, resolve_info_ops
from ..search.encode_operations_as_arrays import NONE, BoolArray, Int64Array, ProblemArrays, Refuted
from ..search.encode_operations_as_integers import NEVER, Problem
from ..split_history import SelectedOperations
from .guarantee_definitions import (
    HOLDS,
    MONOTONIC_READS,
    MONOTONIC_WRITES,
    READ_YOUR_WRITES,
    WRITES_FOLLOW_READS,
    GuaranteeResult,
    make_all_guarantees_undecided,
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
from .topological_sort_writes import can_order_version_blocks


class _BlockSpans(NamedTuple):
    """Holds the two times that decide whether one block of updates must come before another.

    A block is a chain such as write(1), cas(1, 2), cas(2, 3). No other update can come between its updates, so one
    block lies entirely before or entirely after another.

    Block a must come before block b if any update of a ended before any update of b started. So only the earliest end
    and the latest start in each block matter, and the test is `ends[a] < starts[b]`.
    """

    # For each block of updates, the event index by which its first update had certainly taken effect.
    ends: Int64Array
    # For each block of updates, the event index of its latest invocation.
    starts: Int64Array


class _Versions(NamedTuple):
    """The successive values (versions) of a register.

    A version is identified by the index of the update that wrote it. The initial value has the last index.
    """

    # The next four arrays have one entry per operation, plus a last one for the register's initial value.
    # True if the operation is an update that is known to have taken effect. The initial value's entry is also True.
    is_version: BoolArray
    # The updates of a chain such as write(1), cas(1, 2), cas(2, 3) form a block, and have the same number here. The
    # register's initial value belongs to block 0.
    block: Int64Array
    index_in_block: Int64Array
    end: Int64Array  # The event index by which the update had certainly taken effect.
    # Maps a register value to the index of the update that wrote it. Only values that were observed have a valid entry.
    by_state: Int64Array
    # The next two fields have one entry per block, which is a chain of updates such as write(1), cas(1, 2).
    spans: _BlockSpans
    # A first guess at the order of the writes, based on their times. The entry of a block is its place in that order.
    rank: Int64Array
    # True if the updates alone have a legal order that respects real time. Stale reads do not make this False.
    respects_real_time: bool


class _OpMetadata(NamedTuple):
    """The process, event index and timestamps of each operation, as arrays. Missing entries are UNKNOWN."""

    process: Int64Array
    invoke_index: Int64Array
    invoke_time: Int64Array
    return_time: Int64Array


class _RegisterHistory(NamedTuple):
    """The operations of a register as arrays. `operations_at` turns entries of `ops.rows` back into `Op` objects."""

    model: Model
    ops: ProblemArrays
    metadata: _OpMetadata
    operations_at: Callable[[Int64Array], Sequence[Op]]

    def describe_access(self, index: int, *, is_write: bool) -> tuple[Op, str]:
        """Returns the operation at `index`, and the text of the value that it wrote (if `is_write`) or read."""
        op = self.operations_at(self.ops.rows[[index]])[0]
        effect = self.model.effect(op)
        assert effect is not None
        if is_write:
            return op, self.model.describe(effect.produces)
        return op, self.model.describe(effect.requires)


def check_register_session_guarantees(
    model: Model, operations: Sequence[Op], before_position: int = NEVER
) -> tuple[dict[str, GuaranteeResult], StaleReads | None]:
    """Checks the four session guarantees on a register, and finds its stale reads.

    Returns (result by guarantee, stale reads). Only reads invoked before the event index `before_position` can count as
    stale. The stale reads are None if they cannot be determined.
    """
    register = _encode_register(model, operations)
    if register is None:
        return make_all_guarantees_undecided("some operation is not a plain read, write or cas"), None
    ops = register.ops
    # Work out which indeterminate updates took effect. Normally this step rejects a history in which a value was read
    # before its write was invoked. The analysis must go on even then, so all invocation times are set to 0 for this
    # step.
    resolved = resolve_info_ops.resolve_indeterminate_operations(
        ops._replace(rows=np.arange(len(ops.rows)), invoked=np.zeros_like(ops.invoked))
    )
    assert not isinstance(resolved, Refuted)
    ambiguity = _describe_ambiguous_value(register, resolved)
    if ambiguity is not None:
        return make_all_guarantees_undecided(ambiguity), None
    blocks = unique_value_registers.group_operations_by_cas_chain(resolved)
    if not isinstance(blocks, unique_value_registers.Blocks):
        return make_all_guarantees_undecided("the updates have no order: cas operations form a cycle"), None
    versions = _build_versions(ops, resolved, blocks)
    stale_reads = None
    if versions.respects_real_time:
        stale_reads = _find_stale_reads(register, versions, before_position)
    return _SessionAccesses(register, versions).check_guarantees(), stale_reads


def _encode_register(model: Model, operations: Sequence[Op]) -> _RegisterHistory | None:
    """Converts a register's operations to arrays. Returns None unless each one is a plain read, write or cas."""
    if isinstance(operations, SelectedOperations):
        columns = operations.columns
        ops = encode_operations_as_arrays.encode_register_history_as_arrays(model, columns)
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
    ops = encode_operations_as_arrays.convert_problem_lists_to_arrays(problem)
    return _RegisterHistory(model, ops, metadata, lambda rows: problem.operations_at(rows.tolist()))


def _to_column(numbers: Sequence[int | None]) -> Int64Array:
    """Converts recorded numbers to an array, with UNKNOWN for those that are missing or out of range."""
    return np.array(
        [int(number) if number is not None and abs(number) < NEVER else UNKNOWN for number in numbers], np.int64
    )


def _describe_ambiguous_value(register: _RegisterHistory, resolved: ProblemArrays) -> str | None:
    """Explains why the order of a register's values cannot be reconstructed, or returns None if it can.

    There are three possible reasons. A read returned a value that nobody wrote. A read returned a value that was
    written more than once. Or two cas operations replaced the same value.
    """
    writer_counts = np.bincount(resolved.produces[resolved.produces != NONE], minlength=resolved.state_count)
    writer_counts[resolved.initial_state] += 1
    observers = np.flatnonzero(resolved.requires != NONE)
    ambiguous = observers[writer_counts[resolved.requires[observers]] != 1]
    if len(ambiguous):
        is_indeterminate = register.ops.returned[resolved.rows[ambiguous]] == NEVER
        # For the message, prefer a completed operation to an indeterminate one.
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
    # A version is numbered by the index of the operation that wrote it. The initial value gets the next free number.
    initial = len(ops.rows)
    updates = resolved.rows[resolved.produces != NONE]
    is_version = np.zeros(initial + 1, np.bool_)
    is_version[updates] = is_version[initial] = True

    block = np.zeros(initial + 1, np.int64)
    index_in_block = np.zeros(initial + 1, np.int64)
    # The unconditional writes. Each starts a block, which is a chain such as write(1), cas(1, 2), cas(2, 3).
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

    For example, if cas(1, 2) took effect by event 10, then write(1) did too. Such updates form a chain, and `block`
    holds the number of each update's chain. `updates` must be sorted by chain, and be in order within each chain.

    Returns the improved values of `end`, the event index by which each update took effect. Also returns False if the
    order of some chain contradicts real time, and True otherwise.
    """
    # The code below needs a running maximum or minimum of event indices, separately for each chain of cas operations.
    # NumPy computes these only over a whole array. So add a growing offset to each chain's indices, to keep the ranges
    # of different chains from overlapping.
    limit = 2 + int(max(ops.invoked.max(initial=0), ops.returned[ops.returned != NEVER].max(initial=0)))
    offset = block[updates] * limit
    latest_invocation = np.maximum.accumulate(ops.invoked[updates] + offset) - offset
    # An update cannot take effect before it is invoked, nor before the updates that it builds on are invoked.
    is_consistent = not (end[updates] < latest_invocation).any()
    # NEVER is so large that it would spill into the offset ranges of other chains of cas operations. So replace it with
    # a number just above all real event indices.
    stand_in_for_never = limit - 1
    shifted_ends = np.minimum(end[updates], stand_in_for_never) + offset
    tightened = np.minimum.accumulate(shifted_ends[::-1])[::-1] - offset
    return np.where(tightened == stand_in_for_never, NEVER, tightened), is_consistent


def _can_order_blocks(spans: _BlockSpans, rank: Int64Array, edges: Int64Array) -> bool:
    """Checks whether the register's writes have an order that respects both real time and the constraints in `edges`.

    The units to order are blocks: chains such as write(1), cas(1, 2) that must stay together. A row (a, b) of `edges`
    demands that block a comes before block b.

    `rank` is a guess at the order, which is right for a linearizable history. To save time, only the parts of the
    history where the guess breaks a constraint are sorted topologically.
    """
    backward_edges = edges[rank[edges[:, 0]] > rank[edges[:, 1]]]
    # Find where the guessed order, `rank`, contradicts real time. That is the case if it puts a write A before a write
    # B, although B had already taken effect when A was invoked.
    by_end = np.argsort(spans.ends, kind="stable")
    running_max_rank = np.concatenate([[-1], np.maximum.accumulate(rank[by_end])])
    max_predecessor_rank = running_max_rank[np.searchsorted(spans.ends[by_end], spans.starts)]
    has_backward_time_edge = max_predecessor_rank > rank
    if not len(backward_edges) and not has_backward_time_edge.any():
        return True

    # A constraint that the guessed order breaks points backwards, from a higher rank to a lower one. A cycle has to get
    # from its highest rank back to its lowest, so each of its blocks lies within the range of such a backward
    # constraint. Blocks outside all these ranges cannot be on a cycle, and are left out.
    range_starts = np.concatenate([rank[backward_edges[:, 1]], rank[has_backward_time_edge]])
    range_ends = np.concatenate([rank[backward_edges[:, 0]], max_predecessor_rank[has_backward_time_edge]])
    coverage_changes = np.zeros(len(rank) + 1, np.int64)
    np.add.at(coverage_changes, range_starts, 1)
    np.subtract.at(coverage_changes, range_ends + 1, 1)
    is_covered = np.cumsum(coverage_changes)[rank] > 0
    new_indices = np.cumsum(is_covered) - 1
    covered_edges = new_indices[edges[is_covered[edges].all(axis=1)]]
    return can_order_version_blocks(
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

        Only neighbors within a session are compared. For example, read-your-writes compares each read with the
        session's latest write before it. That is enough, because the order of the writes is transitive.

        A register cannot violate writes-follow-reads. A value that was read before a write began comes first in real
        time anyway.
        """
        reads = np.flatnonzero(~self._is_write)
        writes = np.flatnonzero(self._is_write)
        previous_write = np.maximum.accumulate(np.where(self._is_write, np.arange(len(self._op_index)), -1))[reads]
        next_write = np.append(writes, -1)[np.searchsorted(writes, reads)]
        spans = self._versions.spans
        # Check "monotonic writes" without real time, because real time alone would already force a session's writes
        # into order. So pretend that all writes are concurrent, and that only the initial value comes first. Cas
        # operations can then still reveal that a session's writes took effect out of order.
        #
        # If a client reads another client's second write and then its first, that violates only "monotonic reads". The
        # second read may have come from a replica that had only the first write.
        is_initial = np.arange(len(spans.ends)) == 0
        timeless_spans = _BlockSpans(
            ends=np.where(is_initial, BEFORE_ALL - 1, NEVER), starts=np.where(is_initial, BEFORE_ALL - 1, BEFORE_ALL)
        )
        results = {MONOTONIC_WRITES: self._check_access_pair_order(writes[:-1], writes[1:], timeless_spans)}
        if not self._versions.respects_real_time:
            reason = "the updates alone, whatever was read, have no order that respects real time"
            return make_all_guarantees_undecided(reason) | results
        return results | {
            READ_YOUR_WRITES: self._check_access_pair_order(previous_write, reads, spans),
            MONOTONIC_READS: self._check_access_pair_order(reads[:-1], reads[1:], spans),
            WRITES_FOLLOW_READS: self._check_access_pair_order(reads, next_write, spans),
        }

    def _check_access_pair_order(self, earlier: Int64Array, later: Int64Array, spans: _BlockSpans) -> GuaranteeResult:
        """Checks that no client session goes back to an older value between `earlier[i]` and `later[i]`, for any i.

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
    """Returns a session id for each operation. This is `split_into_sessions` on arrays."""
    by_process = np.argsort(process, kind="stable")
    # A process starts a new session after each indeterminate operation.
    # So a session is identified by its process and by the number of indeterminate operations before it.
    earlier_indeterminate = np.zeros(len(process), np.int64)
    earlier_indeterminate[by_process] = np.cumsum(is_indeterminate[by_process]) - is_indeterminate[by_process]
    return np.unique(process, return_inverse=True)[1] * (len(process) + 1) + earlier_indeterminate


def _find_stale_reads(register: _RegisterHistory, versions: _Versions, before_position: int) -> StaleReads:
    """Finds a register's stale reads, and measures how stale the worst of them were.

    Only reads that were invoked before the event index `before_position` are considered.
    """
    ops, metadata = register.ops, register.metadata
    updates = np.flatnonzero(versions.is_version[: len(ops.rows)])
    # Each update has a time by which it must have taken effect, `versions.end`. `earliest_from[i]` is the index of the
    # update with the earliest such time, among the updates from index i on.
    earliest_from = len(updates) - 1 - _running_argmin(versions.end[updates][::-1])[::-1]

    # A value is certainly overwritten by any update that began after the value had been written.
    # A read is stale if an update had certainly overwritten its value before the read began.
    reads = np.flatnonzero((ops.requires != NONE) & (ops.produces == NONE) & (ops.returned != NEVER))
    reads = reads[ops.invoked[reads] < before_position]
    read_versions = versions.by_state[ops.requires[reads]]
    first_later_update = np.searchsorted(ops.invoked[updates], versions.end[read_versions], "right")
    has_later_update = first_later_update < len(updates)
    reads = reads[has_later_update]
    replaced_at = versions.end[updates[earliest_from[first_later_update[has_later_update]]]]
    is_stale = replaced_at < ops.invoked[reads]
    reads, replaced_at = reads[is_stale], replaced_at[is_stale]

    # `replaced_at` is the index of the return event by which a stale value had been overwritten. Find its timestamp.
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
    """Computes a lower and an upper bound on how stale each read was, in time and in missed updates.

    `replaced_ns` holds, for each read, the time by which its value had certainly been overwritten.
    """
    ops = register.ops
    initial = len(ops.rows)
    updates = np.flatnonzero(versions.is_version[:initial])
    update_starts, update_ends = ops.invoked[updates], versions.end[updates]
    # For the upper bound on staleness, assume that every indeterminate update took effect, even if nothing read it.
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
        # overwritten. Two updates must have been invoked by then: the one that wrote the value, and one that could
        # overwrite it.
        earliest = int(candidates[is_possibly_missed][0])
        if version != initial:
            earliest = max(earliest, version)
        measured.append(
            make_stale_read(
                op,
                replaced_by_ns=convert_unknown_sentinel_to_none(int(replaced_by)),
                replaced_after_ns=convert_unknown_sentinel_to_none(int(register.metadata.invoke_time[earliest])),
                min_versions=int(is_certainly_missed.sum()),
                max_versions=int(is_possibly_missed.sum()),
            )
        )
    return measured


def _running_argmin(values: Int64Array) -> Int64Array:
    """Computes a running argmin: entry i is the index of the minimum of `values[: i + 1]`. The last index wins ties."""
    running_min = np.minimum.accumulate(values)
    return np.maximum.accumulate(np.where(values == running_min, np.arange(len(values)), -1))
