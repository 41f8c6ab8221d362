"""Decides whether groups of register versions (blocks) have an order that respects real time and given constraints."""

from __future__ import annotations

from collections.abc import Sequence
from heapq import heapify, heappop, heappush


def can_order_version_blocks(ends: Sequence[int], starts: Sequence[int], edges: Sequence[tuple[int, int]]) -> bool:
    """Checks whether groups of writes (blocks) can be ordered so that they respect both real time and `edges`.

    Block a must precede block b if `ends[a] < starts[b]`, or if (a, b) is in `edges`.

    This is a topological sort that never builds the real-time edges. It repeatedly removes a block that can be next.
    Such a block has no incoming edge, and no other block ends before it starts.

    So each round has only two candidates. One is the block that ends first. The other is the block that starts first
    among those without incoming edges.
    """
    in_degree = [0] * len(ends)
    successors: dict[int, list[int]] = {}
    for source, target in edges:
        if source != target:
            in_degree[target] += 1
            successors.setdefault(source, []).append(target)
    # A block that has been placed in the order stays in the stack and the heap below, and is skipped when it comes up.
    by_end = sorted(range(len(ends)), key=ends.__getitem__, reverse=True)  # a stack, with the earliest end on top
    # The blocks that no edge forces to wait for another block, as a heap with the earliest start on top.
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
