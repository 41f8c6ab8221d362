"""Decides whether a register's writes can be put in an order that respects both real time and extra constraints."""

from __future__ import annotations

from collections.abc import Sequence
from heapq import heapify, heappop, heappush


def can_order_writes_by_time_and_edges(
    ends: Sequence[int], starts: Sequence[int], edges: Sequence[tuple[int, int]]
) -> bool:
    """Checks whether groups of writes (blocks) can be ordered so that they respect both real time and `edges`.

    Block a must precede block b if `ends[a] < starts[b]`, or if (a, b) is in `edges`.

    This is a topological sort: it repeatedly removes a block that no remaining block must precede. It compares the
    times directly, so the real-time edges never have to be built.
    """
    in_degree = [0] * len(ends)
    successors: dict[int, list[int]] = {}
    for source, target in edges:
        if source != target:
            in_degree[target] += 1
            successors.setdefault(source, []).append(target)
    # `by_end` and `ready` hold the groups of writes (blocks) that have not been placed in the order yet. Deleting from
    # the middle of a stack or heap is slow. So a placed block is only marked in `is_removed`, and is popped when it
    # reaches the top.
    by_end = sorted(range(len(ends)), key=ends.__getitem__, reverse=True)  # a stack, with the earliest end on top
    # A heap of the blocks of writes that have no remaining predecessor in `edges`, with the earliest start on top.
    ready = [(starts[block], block) for block in by_end if not in_degree[block]]
    heapify(ready)
    is_removed = [False] * len(ends)
    while by_end:
        first_to_end = by_end.pop()
        if is_removed[first_to_end]:
            continue
        while by_end and is_removed[by_end[-1]]:
            by_end.pop()
        while ready and is_removed[ready[0][1]]:
            heappop(ready)
        # Choose the next group of writes (block) to place. A block can go next if it is in `ready`, so that no edge
        # makes it wait, and if no other remaining block ends before it starts.
        #
        # Only two candidates need a test. One is the block in `ready` that starts first. The other is the block that
        # ends first: its own end does not count, so its start is compared with the second earliest end.
        if ready and ready[0][1] != first_to_end and ready[0][0] <= ends[first_to_end]:
            chosen = ready[0][1]
            by_end.append(first_to_end)
        elif not in_degree[first_to_end] and (not by_end or starts[first_to_end] <= ends[by_end[-1]]):
            chosen = first_to_end
        else:
            return False
        is_removed[chosen] = True
        for target in successors.get(chosen, ()):
            in_degree[target] -= 1
            if not in_degree[target]:
                heappush(ready, (starts[target], target))
    return True
