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
    # The stack `by_end` and the heap `ready` hold the groups of writes (blocks) that still have to be ordered. Both use
    # lazy deletion, because deleting from the middle is slow: a finished block is only marked in `is_removed`, and is
    # popped when it reaches the top.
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
        # Choose the group of writes (block) that goes next in the order. It must meet two conditions:
        # - It has no remaining predecessor in `edges`. The heap `ready` holds these blocks.
        # - No other remaining block ends before it starts.
        #
        # The block in `ready` that starts first has the best chance, so compare its start with the earliest end. If
        # that fails, only the block with that earliest end can still qualify. It need not wait for itself, so compare
        # its start with the second earliest end.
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
