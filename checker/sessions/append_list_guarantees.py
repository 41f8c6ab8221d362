"""Checks the session guarantees on an append-only list.

A read returns the entire content of the replica that served it. So each guarantee can be checked directly, by looking
at which elements the reads contain and in what order.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable, Iterator, Mapping, Sequence
from itertools import pairwise
from typing import NamedTuple

from ..explain.text_formatting import format_completion_time, format_value
from ..history import FAIL, OK, Op, freeze
from .guarantee_definitions import (
    HOLDS,
    MONOTONIC_READS,
    MONOTONIC_WRITES,
    READ_YOUR_WRITES,
    WRITES_FOLLOW_READS,
    GuaranteeResult,
    build_undecided_result_per_guarantee,
    make_violated_guarantee_result,
    split_into_sessions,
)

MAX_COMPARISONS = 4_000_000
"""The maximum number of element comparisons for one list. If more are needed, the check gives up.

The limit applies only if the reads disagree on the order of the elements, so that every read must be examined.
"""
_ALREADY_FROZEN_TYPES = {int, str}

Elements = tuple[Hashable, ...]
ElementsByRead = Mapping[int, Elements]
"""Maps the invocation position of each successful read to the elements that it returned."""


class _IndexedRead(NamedTuple):
    """A read of a list. `indices` maps each element that the read returned to its position in the result."""

    op: Op
    indices: dict[Hashable, int]

    def respects_order(self, first: Hashable, second: Hashable) -> bool:
        """Returns True if this read shows `first` before `second`, or does not contain `second` at all."""
        second_index = self.indices.get(second)
        return second_index is None or self.indices.get(first, second_index) < second_index


def check_list_session_guarantees(initial: Sequence[Hashable], operations: Sequence[Op]) -> dict[str, GuaranteeResult]:
    """Checks the four session guarantees on an append-only list, and returns the result of each."""
    reads = {op.invoked: get_elements_returned_by_read(op) for op in operations if op.f == "read" and op.type == OK}
    append_counts = Counter(initial)
    append_counts.update(freeze(op.value) for op in operations if op.f == "append" and op.type != FAIL)
    has_repeated_append = any(count > 1 for count in append_counts.values())
    if has_repeated_append or any(len(set(elements)) < len(elements) for elements in reads.values()):
        return build_undecided_result_per_guarantee("an element was appended, or appears in a read, more than once")

    effective_ops = [op for op in operations if op.invoked in reads or (op.f == "append" and op.type != FAIL)]
    representatives = []
    for op in select_reads_needed_to_check_order(effective_ops, reads):
        representatives.append(_IndexedRead(op, {element: index for index, element in enumerate(reads[op.invoked])}))
    if len(representatives) > 1 and len(representatives) * sum(map(len, reads.values())) > MAX_COMPARISONS:
        return build_undecided_result_per_guarantee(
            "the reads do not agree on one order, and there are too many to compare"
        )
    sessions = split_into_sessions(effective_ops)
    return {
        READ_YOUR_WRITES: next(_read_your_writes_violations(sessions, reads), HOLDS),
        MONOTONIC_READS: next(_monotonic_reads_violations(sessions, reads), HOLDS),
        MONOTONIC_WRITES: next(_monotonic_writes_violations(sessions, representatives), HOLDS),
        WRITES_FOLLOW_READS: next(_writes_follow_reads_violations(sessions, reads, representatives), HOLDS),
    }


def get_elements_returned_by_read(op: Op) -> Elements:
    """Returns the elements of the list that a read returned, converted to hashable values."""
    elements = op.result or ()
    if set(map(type, elements)) <= _ALREADY_FROZEN_TYPES:
        return tuple(elements)
    return tuple(freeze(element) for element in elements)


def select_reads_needed_to_check_order(operations: Sequence[Op], reads: ElementsByRead) -> list[Op]:
    """Returns the reads of a list that must be examined to check the order of its elements.

    If all reads are prefixes of the longest one, the shorter ones add nothing, so only the longest is returned.
    Otherwise all reads are returned, shortest first.
    """
    by_length = sorted((op for op in operations if op.invoked in reads), key=lambda op: len(reads[op.invoked]))
    lists = [reads[op.invoked] for op in by_length]
    if all(longer[: len(shorter)] == shorter for shorter, longer in pairwise(lists)):
        return by_length[-1:]
    return by_length


def _read_your_writes_violations(sessions: Sequence[Sequence[Op]], reads: ElementsByRead) -> Iterator[GuaranteeResult]:
    """Finds reads that lack an element which their own session had appended."""
    for session in sessions:
        appends: dict[Hashable, Op] = {}
        for op in session:
            if op.f == "append":
                appends[freeze(op.value)] = op
            elif appends and (missing := appends.keys() - set(reads[op.invoked])):
                first = min((appends[element] for element in missing), key=lambda append: append.invoked)
                yield make_violated_guarantee_result(
                    f"process {op.process} appended {format_value(first.value)} ({format_completion_time(first)}) and "
                    "then read a list "
                    f"without it ({format_completion_time(op)})",
                    first,
                    op,
                )


def _monotonic_reads_violations(sessions: Sequence[Sequence[Op]], reads: ElementsByRead) -> Iterator[GuaranteeResult]:
    """Finds reads that lack an element which the previous read of their session returned."""
    for session in sessions:
        for earlier, later in pairwise(op for op in session if op.f == "read"):
            earlier_list, later_list = reads[earlier.invoked], reads[later.invoked]
            if later_list[: len(earlier_list)] == earlier_list:
                continue
            present = set(later_list)
            missing = next((element for element in earlier_list if element not in present), None)
            if missing is not None:
                yield make_violated_guarantee_result(
                    f"process {later.process} read a list with {format_value(missing)} and then one without it "
                    f"({format_completion_time(later)})",
                    earlier,
                    later,
                )


def _monotonic_writes_violations(
    sessions: Sequence[Sequence[Op]], representatives: Sequence[_IndexedRead]
) -> Iterator[GuaranteeResult]:
    """Finds violations of monotonic writes: reads that show a client's appends out of order.

    For example, a client appends 1 and then 2. Any read that contains 2 must then contain 1 before it. Only consecutive
    appends are compared, because if each such pair is in order, all of the client's appends are.
    """
    for session in sessions:
        appends = [op for op in session if op.f == "append"]
        for first, second in pairwise(appends):
            for read in representatives:
                if not read.respects_order(freeze(first.value), freeze(second.value)):
                    yield make_violated_guarantee_result(
                        f"process {first.process} appended {format_value(first.value)} and then "
                        f"{format_value(second.value)}, but {_describe_wrong_order(read)}",
                        first,
                        second,
                        read.op,
                    )


def _writes_follow_reads_violations(
    sessions: Sequence[Sequence[Op]], reads: ElementsByRead, representatives: Sequence[_IndexedRead]
) -> Iterator[GuaranteeResult]:
    """Finds violations of the guarantee "writes follow reads" in a list.

    For example, a client reads [1] and then appends 2. Any read that contains 2 must then contain 1 before it.
    """
    for session in sessions:
        for read in representatives:
            # Check that `read` lists each of the session's appends after everything that the session had seen by then.
            # For example, if the session saw 1 and 2 and then appended 3, both 1 and 2 must come before 3.
            #
            # It is enough to check whichever of 1 and 2 comes last in `read`. That is `last_element`. An element that
            # is missing from `read` counts as coming last.
            last_element: Hashable = None
            last_index = -1
            for op in session:
                if op.f == "read":
                    elements = reads[op.invoked]
                    if len(representatives) == 1:
                        # Every read is a prefix of the same list, so this read repeats the elements that the session
                        # has already seen. Only the new elements need to be examined.
                        elements = elements[last_index + 1 :]
                    for element in elements:
                        index = read.indices.get(element, len(read.indices))
                        if index > last_index:
                            last_element, last_index = element, index
                elif last_index >= 0 and not read.respects_order(last_element, freeze(op.value)):
                    source = next(
                        other for other in session if other.f == "read" and last_element in reads[other.invoked]
                    )
                    yield make_violated_guarantee_result(
                        f"process {op.process} read a list with {format_value(last_element)} and then appended "
                        f"{format_value(op.value)}, but {_describe_wrong_order(read)}",
                        source,
                        op,
                        read.op,
                    )


def _describe_wrong_order(read: _IndexedRead) -> str:
    return (
        f"the read by process {read.op.process} ({format_completion_time(read.op)}) has the second without or before "
        "the first"
    )
