"""The inner loops of dependency inference and cycle search, written so that numba can compile them.

`jit.run_interpreted_or_compiled` runs each function as plain Python on small histories and compiles it for large ones.
So the same source serves both.

A function takes arrays of integers (columns), either on their own or grouped in named tuples. It fills its output
arrays in place, and returns an integer.

In names, `mop` stands for micro-operation: a single read, write or append within a transaction (`txn`).
"""

from __future__ import annotations

from typing import Any, NamedTuple, TypeAlias

from .transaction_table import ABORTED, NEVER, READ, WRITE

Column: TypeAlias = Any
"""A list of integers in plain Python, and a numpy array in compiled code. No static type covers both."""

# These are the kinds of edges. Each is one bit, so that a set of kinds is a bit mask.
WW = 1
WR = 2
RW = 4
PROCESS = 8
# AUXILIARY marks an edge that leaves an auxiliary node, which is a graph node that is not a transaction.
#
# Auxiliary nodes keep the graph small. Connecting m transactions to n others takes m * n direct edges, but only
# O(m + n) edges through auxiliary nodes. Only the first edge of such a path has the real dependency type, such as WW.
AUXILIARY = 16
REALTIME = 32

# The next four constants are the modes of `find_shortest_path`, which searches for dependency cycles. Each mode puts a
# different limit on anti-dependency (rw) edges, because anomalies differ in how many they allow.
#
# To enforce the limit, the search keeps a flag called `state` for each path, such as "has used an rw edge".
BASE_ONLY = 0  # A path may use only the edge types in the bit mask `PathRule.base_edges`, such as ww and wr.
# A path may contain at most one rw (anti-dependency) edge. The search sets `state` to 1 once the path has used it.
SINGLE_RW = 1
# A path may not contain two anti-dependency (rw) edges in a row. The search sets `state` to 1 after an rw edge, and
# back to 0 after any other dependency.
NONADJACENT_RW = 2
# In the mode LEADING_RW, a path must start with an anti-dependency (rw) edge, and may contain more of them. The search
# sets `state` to 1 after that first edge.
#
# This mode finds G2-item cycles, which have two rw edges in a row. The caller picks one rw edge, A -> B. The search
# then looks for a path from B back to A that starts with another rw edge.
LEADING_RW = 3

# These constants are indices into `SearchBuffers.counters`.
EDGES_LEFT = 0  # This entry says how many more edges the search may examine.
# This counter holds the ID of the current search. A search marks a node by writing this ID to the node's entry in
# `visited`. Each search gets a new ID, so `visited` never needs clearing.
VISIT_STAMP = 1
BEST_START = 2  # The search stores here which of its start nodes gave the shortest path, as an index into `starts`.
BEST_LENGTH = 3  # Output: the number of dependencies on the shortest path that the search found.

_VALUE_MULTIPLIER = 0x1E3779B97F4A7C15
_KEY_MULTIPLIER = 0x2545F4914F6CDD1D


class MopColumns(NamedTuple):
    """The columns of a `TransactionTable` that describe its micro-operations."""

    txn: Column
    kind: Column
    key: Column
    value: Column
    start: Column
    length: Column
    elements: Column


class InternalCheckColumns(NamedTuple):
    """The output of `check_internal_consistency`, with one entry per micro-operation."""

    # 1 for a read that disagrees with an earlier read or append of the same transaction.
    is_inconsistent: Column
    # 1 if the operation is out of order within its transaction. There are two cases:
    # - A read returned an element that its transaction appends only later.
    # - A transaction appended 1 and then 2, but the list has 2 before 1. The append of 2 is marked.
    is_premature: Column
    # For an append, this is 1 if it is its transaction's last append to that key, and 0 otherwise.
    is_final: Column
    # For a transaction's first append to a key: the index of the transaction's latest read of that key before the
    # append. The entry is -1 if there is no such read, and for all other micro-operations.
    prior_read: Column


class GraphColumns(NamedTuple):
    """The dependency graph in compressed sparse row form, as arrays that compiled code can read.

    `component` holds each node's strongly connected component. `returned` holds the event index at which each
    transaction completed.

    `find_shortest_path` treats the first `len(returned)` nodes as transactions. The remaining nodes are junctions that
    save edges: m transactions can reach n others through junctions with O(m + n) edges instead of m * n.
    """

    first_edge: Column
    target: Column
    kind: Column
    component: Column
    returned: Column


class PathRule(NamedTuple):
    """Restricts which edges a path search may follow, so that it finds only one kind of anomaly."""

    # Limits the rw (anti-dependency) edges on a path. For example, SINGLE_RW allows at most one.
    mode: int
    # A bit mask of the edge types, such as ww and wr, that a path may use any number of times.
    base_edges: int
    # 1 if the search should start as if the path had just taken an anti-dependency (rw) edge, and 0 otherwise.
    initial_state: int
    # Says which paths count as a result. The search keeps a flag for each path, such as "has used an rw edge". At the
    # end of the path, 0b01 requires the flag to be clear, 0b10 requires it to be set, and 0b11 accepts either.
    accepting_states: int


class SearchBuffers(NamedTuple):
    """The working memory of `find_shortest_path`.

    The search keeps a flag for each path, such as "has used an anti-dependency edge". It may visit a node once with the
    flag clear and once with the flag set. So every array except `counters` has two entries per graph node.
    """

    visited: Column
    parent: Column
    parent_edge: Column
    queue: Column
    next_queue: Column
    path: Column
    counters: Column


def find_longest_list_read_per_key(kind: Column, key: Column, length: Column, longest: Column) -> int:
    """Stores the index of each key's longest read in `longest`, which the caller must fill with -1.

    If several reads are equally long, the first one is chosen.
    """
    for mop in range(len(kind)):
        if kind[mop] == READ:
            best = longest[key[mop]]
            if best < 0 or length[mop] > length[best]:
                longest[key[mop]] = mop
    return 0


def compare_reads_with_longest_read(
    kind: Column, key: Column, start: Column, length: Column, elements: Column, longest: Column, mismatch: Column
) -> int:
    """Checks that each read of a list is a prefix of the longest read of the same key.

    Sets `mismatch[read]` to the first list index at which the two differ, or to -1 if the read is a prefix.
    """
    for mop in range(len(kind)):
        mismatch[mop] = -1
        if kind[mop] != READ:
            continue
        read_start = start[mop]
        longest_start = start[longest[key[mop]]]
        for offset in range(length[mop]):
            if elements[read_start + offset] != elements[longest_start + offset]:
                mismatch[mop] = offset
                break
    return 0


def build_write_hash_table(
    kind: Column, key: Column, value: Column, txn: Column, status: Column, slots: Column, duplicates: Column
) -> int:
    """Fills the array `slots` with a hash table that maps (key, value) to the index of the write.

    If a write aborted and the client retried it, the table points to the retry. To achieve that, aborted writes are
    inserted last and never replace an entry.

    If two writes that did not abort have the same key and value, the first such pair is stored in `duplicates`.
    """
    slot_mask = len(slots) - 1
    for pass_number in range(2):
        for mop in range(len(kind)):
            if kind[mop] != WRITE or (status[txn[mop]] == ABORTED) != (pass_number == 1):
                continue
            hashed = value[mop] * _VALUE_MULTIPLIER + key[mop] * _KEY_MULTIPLIER
            slot = (hashed ^ (hashed >> 31)) & slot_mask
            while slots[slot] >= 0 and (value[slots[slot]] != value[mop] or key[slots[slot]] != key[mop]):
                slot = (slot + 1) & slot_mask
            if slots[slot] < 0:
                slots[slot] = mop
            elif pass_number == 0 and duplicates[0] < 0:
                duplicates[0] = slots[slot]
                duplicates[1] = mop
    return 0


def find_write_of_each_queried_value(
    key: Column, value: Column, slots: Column, query_key: Column, query_value: Column, writes: Column
) -> int:
    """Sets `writes[i]` to the index of the micro-operation that wrote `query_value[i]` to `query_key[i]`.

    The index is -1 if there is no such write. `slots` is the hash table from `build_write_hash_table`.
    """
    slot_mask = len(slots) - 1
    for query in range(len(query_key)):
        hashed = query_value[query] * _VALUE_MULTIPLIER + query_key[query] * _KEY_MULTIPLIER
        slot = (hashed ^ (hashed >> 31)) & slot_mask
        while slots[slot] >= 0 and (value[slots[slot]] != query_value[query] or key[slots[slot]] != query_key[query]):
            slot = (slot + 1) & slot_mask
        writes[query] = slots[slot]
    return 0


def check_internal_consistency(mops: MopColumns, position: Column, output: InternalCheckColumns) -> int:
    """Checks each list-append transaction against its own operations. For example, it must read its own appends.

    The input `position` gives, for each append, the index of its element in the list, or -1 if that is unknown. The
    results are written to `output`.
    """
    for mop in range(len(mops.txn)):
        output.is_inconsistent[mop] = 0
        output.is_premature[mop] = 0
        output.is_final[mop] = 1
        kind = mops.kind[mop]
        start = mops.start[mop]
        append_count = 0
        last_read = -1
        is_consistent = True
        earlier = mop - 1
        while earlier >= 0 and mops.txn[earlier] == mops.txn[mop]:
            if mops.key[earlier] == mops.key[mop]:
                if mops.kind[earlier] == WRITE:
                    append_count += 1
                    if kind == WRITE:
                        output.is_final[earlier] = 0
                        # An append that was never read comes after all appends that were read.
                        if position[mop] >= 0 and (position[earlier] < 0 or position[mop] < position[earlier]):
                            output.is_premature[mop] = 1
                    elif is_consistent and last_read < 0:
                        # A read must end with the elements that its own transaction has just appended.
                        offset = mops.length[mop] - append_count
                        is_consistent = offset >= 0 and mops.elements[start + offset] == mops.value[earlier]
                else:
                    if last_read < 0 and kind == READ and is_consistent:
                        # If a transaction reads a list twice, the second read must return the first result, followed by
                        # whatever the transaction appended in between.
                        is_consistent = mops.length[mop] == mops.length[earlier] + append_count
                        offset = 0
                        while is_consistent and offset < mops.length[earlier]:
                            is_consistent = mops.elements[start + offset] == mops.elements[mops.start[earlier] + offset]
                            offset += 1
                    if kind == WRITE and 0 <= position[mop] < mops.length[earlier]:
                        output.is_premature[earlier] = 1
                    if last_read < 0:
                        last_read = earlier
            earlier -= 1
        if kind == READ and not is_consistent:
            output.is_inconsistent[mop] = 1
        if kind == WRITE and append_count == 0:
            output.prior_read[mop] = last_read
        else:
            output.prior_read[mop] = -1
    return 0


def find_strongly_connected_components(
    graph: GraphColumns, mask: int, index: Column, lowlink: Column, stack: Column, path: Column, next_edge: Column
) -> int:
    """Fills `graph.component` with the strongly connected components over the edges in `mask`, and returns their count.

    Components are numbered in reverse topological order, sinks first. This is Tarjan's algorithm (1972). `path` and
    `next_edge` replace the call stack, so that a long chain of dependencies cannot cause a recursion error.
    `graph.component` and `index` must be initialized to -1.
    """
    next_index = 0
    component_count = 0
    stack_size = 0
    for root in range(len(graph.first_edge) - 1):
        if index[root] >= 0:
            continue
        depth = 0
        path[0] = root
        while depth >= 0:
            node = path[depth]
            if index[node] < 0:
                index[node] = next_index
                lowlink[node] = next_index
                next_edge[node] = graph.first_edge[node]
                next_index += 1
                stack[stack_size] = node
                stack_size += 1
            if next_edge[node] < graph.first_edge[node + 1]:
                edge = next_edge[node]
                successor = graph.target[edge]
                next_edge[node] = edge + 1
                if graph.kind[edge] & mask == 0:
                    continue
                if index[successor] < 0:
                    depth += 1
                    path[depth] = successor
                elif graph.component[successor] < 0 and index[successor] < lowlink[node]:
                    lowlink[node] = index[successor]
                continue
            if lowlink[node] == index[node]:
                stack_size -= 1
                while stack[stack_size] != node:
                    graph.component[stack[stack_size]] = component_count
                    stack_size -= 1
                graph.component[node] = component_count
                component_count += 1
            depth -= 1
            if depth >= 0 and lowlink[node] < lowlink[path[depth]]:
                lowlink[path[depth]] = lowlink[node]
    return component_count


def find_earliest_end_among_graph_descendants(
    graph: GraphColumns, order: Column, base_edges: int, earliest: Column, earliest_via_rw: Column
) -> int:
    """For each transaction, finds the earliest completion among the transactions that it can reach in the graph.

    The results are event indices, and go into two arrays:
    - `earliest` covers the paths that use only the edge types in the bit mask `base_edges`.
    - `earliest_via_rw` covers the paths that also use exactly one anti-dependency (rw) edge.

    To get `earliest_via_rw`, call this function twice with the same arrays. It depends on `earliest`, which is complete
    only after the first call.

    The edges in `base_edges` must form no cycle, and `order` must list the transactions in reverse topological order.
    """
    for node in order:
        best = NEVER
        best_via_rw = NEVER
        for edge in range(graph.first_edge[node], graph.first_edge[node + 1]):
            successor = graph.target[edge]
            candidate = min(graph.returned[successor], earliest[successor])
            if graph.kind[edge] == AUXILIARY or graph.kind[edge] & base_edges != 0:
                best = min(best, candidate)
                best_via_rw = min(best_via_rw, earliest_via_rw[successor])
            elif graph.kind[edge] == RW:
                best_via_rw = min(best_via_rw, candidate)
        earliest[node] = best
        earliest_via_rw[node] = best_via_rw
    return 0


def extend_path_within_rw_edge_limit(kind: int, state: int, mode: int, base_edges: int) -> int:
    """Checks whether a path may continue with an edge of type `kind`, without using too many rw edges.

    `state` is a flag that tracks the path's anti-dependency (rw) edges. For example, the mode SINGLE_RW allows one rw
    edge. The flag changes from 0 to 1 at that edge, and a second rw edge is refused.

    Returns the new `state`, or -1 if the edge is refused.
    """
    if kind == AUXILIARY:
        return state
    if kind == RW and mode != BASE_ONLY:
        if mode == LEADING_RW or state == 0:
            return 1
        return -1
    if kind & base_edges == 0 or (mode == LEADING_RW and state == 0):
        return -1
    if mode == NONADJACENT_RW:
        return 0
    return state


# `find_shortest_path` runs a breadth-first search from each node in `starts`, and keeps the shortest path found. It
# stores the edges of that path in `buffers.path`, last edge first.
#
# The search from `starts[i]` can succeed in two ways:
# - It reaches the node `goals[i]`.
# - It reaches a transaction that returned before the event index `limits[i]`. Callers use this to find a path to a
#   transaction that returned before `starts[i]` began. A real-time edge turns such a path into a cycle.
#
# Each search stays within one strongly connected component, and stops once it cannot beat the best path so far.
def find_shortest_path(
    starts: Column, goals: Column, limits: Column, graph: GraphColumns, rule: PathRule, buffers: SearchBuffers
) -> int:
    """Finds a shortest path in the dependency graph, and returns its number of edges, or 0 if there is none."""
    visited, parent, parent_edge, queue, next_queue, path, counters = buffers
    txn_count = len(graph.returned)
    best_length = NEVER
    edge_count = 0
    for start in range(len(starts)):
        if counters[EDGES_LEFT] <= 0:
            break
        counters[VISIT_STAMP] += 1
        stamp = counters[VISIT_STAMP]
        # A queue entry packs a node and a flag as `2 * node + flag`. The flag describes the path to the node, for
        # example whether it has used an rw edge.
        queue[0] = starts[start] * 2 + rule.initial_state
        visited[queue[0]] = stamp
        parent[queue[0]] = -1
        queue_size = 1
        depth = 0
        end = -1
        while queue_size > 0 and end < 0 and depth + 1 < best_length:
            next_queue_size = 0
            head = 0
            while head < queue_size and end < 0:
                entry = queue[head]
                node = entry >> 1
                head += 1
                counters[EDGES_LEFT] -= graph.first_edge[node + 1] - graph.first_edge[node]
                for edge in range(graph.first_edge[node], graph.first_edge[node + 1]):
                    target = graph.target[edge]
                    state = extend_path_within_rw_edge_limit(graph.kind[edge], entry & 1, rule.mode, rule.base_edges)
                    successor = target * 2 + state
                    if state < 0 or graph.component[target] != graph.component[node] or visited[successor] == stamp:
                        continue
                    visited[successor] = stamp
                    parent[successor] = entry
                    parent_edge[successor] = edge
                    is_end = target < txn_count and (target == goals[start] or graph.returned[target] < limits[start])
                    # Accept the path only if it satisfies `rule`. For example, a rule may require exactly one
                    # anti-dependency (rw) edge.
                    if is_end and rule.accepting_states >> state & 1:
                        end = successor
                        break
                    # Some graph nodes are not transactions, but only junctions between them. An edge that leaves a
                    # junction adds nothing to the path's length, so its target joins the current level of the
                    # breadth-first search.
                    if node >= txn_count:
                        queue[queue_size] = successor
                        queue_size += 1
                    else:
                        next_queue[next_queue_size] = successor
                        next_queue_size += 1
            if end >= 0:
                best_length = depth
                if queue[head - 1] >> 1 < txn_count:
                    best_length += 1
                counters[BEST_START] = start
                counters[BEST_LENGTH] = best_length
                edge_count = 0
                while parent[end] >= 0:
                    path[edge_count] = parent_edge[end]
                    edge_count += 1
                    end = parent[end]
                break
            queue, next_queue = next_queue, queue
            queue_size = next_queue_size
            depth += 1
    return edge_count
