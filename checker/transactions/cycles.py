"""Determines which kinds of cycles a dependency graph contains, and finds a shortest cycle of each kind.

The kinds follow Adya, "Weak Consistency" (1999), sections 3 and 4:

- G0 consists only of ww edges.
- G1c consists of ww and wr edges, with at least one wr.
- G-single has exactly one rw edge.
- G-nonadjacent has several rw edges, no two of them in a row. Snapshot isolation forbids these cycles (Cerone &
  Gotsman, PODC 2016).
- G2-item has two rw edges in a row.

If the dependencies alone form no cycle of some kind, the search tries again with two more types of edges:

- A process edge leads from a transaction to the next one of the same process. Such cycles get the suffix -process.
- A real-time edge leads from T1 to T2 if T1 returned before T2 began. Such cycles get the suffix -realtime.
"""

from __future__ import annotations

import msgspec
import numpy as np

from ..budget import BudgetMeter
from . import numba_graph_loops
from .graph import CsrGraph, DependencyGraph
from .jit import compile_kernels_if_total_input_is_large, run_interpreted_or_compiled
from .numba_graph_loops import (
    AUXILIARY,
    BASE_ONLY,
    LEADING_RW,
    NONADJACENT_RW,
    PROCESS,
    REALTIME,
    RW,
    SINGLE_RW,
    WR,
    WW,
    PathRule,
)
from .transaction_table import NEVER, Ints

_MAX_COMPONENTS = 1_000
"""At most this many strongly connected components are searched for cycles. The rest are only counted."""
_MAX_REALTIME_STARTS = 64
"""The search for a shortest real-time cycle starts from at most this many transactions."""
_MAX_EDGE_VISITS = 20_000_000
"""The maximum number of edges that one search for a cycle may visit.

In a huge strongly connected component, a short cycle is found quickly, but finding the shortest may take much longer.
"""
_MAX_EDGE_VISITS_IN_SMALL_COMPONENT = 400_000
_MAX_EDGES_OF_SMALL_COMPONENT = 4_096
_MAX_STARTS_IN_ONE_ROUND = 64
"""The maximum number of edges from which to search for cycles all at once.

With more edges, `_ComponentSearch.find_shortest_cycle` works in several rounds.
"""
_EDGES_PER_BUDGET_STEP = 64


class CycleStep(msgspec.Struct, frozen=True):
    """One dependency in a cycle, from one transaction to another.

    In the graph, a dependency is a path of one or more edges (see `EdgeList.add_all_pairs`). Each edge is caused by a
    micro-operation (mop), which is a single read or write. `first_mop` and `last_mop` are the indices of the
    micro-operations behind the first and the last edge. Usually the path has just one edge, so the two are equal.
    """

    source: int
    target: int
    kind: int
    first_mop: int = -1
    last_mop: int = -1


class Cycle(msgspec.Struct, frozen=True):
    """A dependency cycle between transactions. Each step leads to the start of the next, and the last to the first."""

    kind: str
    steps: tuple[CycleStep, ...]


class CycleReport(msgspec.Struct):
    """The result of a cycle search.

    - `counts` maps each kind of cycle to the number of strongly connected components in which that kind occurs.
    - `shortest` maps each kind to the shortest cycle found.
    - `limit_messages` has a message for each search that was stopped by a limit.
    """

    counts: dict[str, int] = {}
    shortest: dict[str, Cycle] = {}
    limit_messages: list[str] = []

    def add(self, cycle: Cycle, count: int = 1) -> None:
        """Counts a cycle, and keeps it if it is the shortest one of its kind."""
        self.counts[cycle.kind] = self.counts.get(cycle.kind, 0) + count
        best = self.shortest.get(cycle.kind)
        if best is None or len(cycle.steps) < len(best.steps):
            self.shortest[cycle.kind] = cycle


class _CyclePattern(msgspec.Struct, frozen=True):
    """Describes how to search for one kind of dependency cycle, such as G1c.

    The search follows an edge of type `first_edge`, and then looks for a path back. `rule` says which edges that path
    may use. `all_edges` is the bit mask of all edge types (ww, wr, rw) that the cycle may contain.
    """

    all_edges: int
    first_edge: int
    rule: PathRule


_WW_WR = WW | WR
_DEPENDENCIES = WW | WR | RW

_PATTERNS = {
    "G0": _CyclePattern(WW, WW, PathRule(BASE_ONLY, WW, initial_state=0, accepting_states=0b01)),
    "G1c": _CyclePattern(_WW_WR, WR, PathRule(BASE_ONLY, _WW_WR, initial_state=0, accepting_states=0b01)),
    "G-single": _CyclePattern(_DEPENDENCIES, RW, PathRule(BASE_ONLY, _WW_WR, initial_state=0, accepting_states=0b01)),
    "G-nonadjacent": _CyclePattern(
        _DEPENDENCIES, RW, PathRule(NONADJACENT_RW, _WW_WR, initial_state=1, accepting_states=0b01)
    ),
    "G2-item": _CyclePattern(_DEPENDENCIES, RW, PathRule(LEADING_RW, _WW_WR, initial_state=0, accepting_states=0b10)),
}

_REALTIME_PATH_RULES = {
    "G0": PathRule(BASE_ONLY, WW, initial_state=0, accepting_states=0b01),
    "G1c": PathRule(BASE_ONLY, _WW_WR, initial_state=0, accepting_states=0b01),
    "G-single": PathRule(SINGLE_RW, _WW_WR, initial_state=0, accepting_states=0b10),
    "G-nonadjacent": PathRule(NONADJACENT_RW, _WW_WR, initial_state=0, accepting_states=0b11),
    "G2-item": PathRule(BASE_ONLY, _DEPENDENCIES, initial_state=0, accepting_states=0b01),
}
"""For each kind of cycle with one real-time edge, the rule that the cycle's other edges must follow."""

_IMPLIED_BY = {"G1c": ("G0",), "G-nonadjacent": ("G-single",), "G2-item": ("G-single", "G-nonadjacent")}
"""Maps a kind of cycle to the more severe kinds that imply it.

If a strongly connected component has one of the more severe kinds, it is not searched for the milder one.
"""


def find_cycles(graph: DependencyGraph, committed: Ints, report: CycleReport, meter: BudgetMeter) -> None:
    """Adds the cycles of the graph to `report`. After an `OutOfBudgetError`, `report` has the cycles found so far."""
    _charge_budget_for_graph_pass(meter, graph)
    if not graph.is_acyclic(_DEPENDENCIES):
        with compile_kernels_if_total_input_is_large(len(graph.target)):
            _search_components_for_cycles(graph, list(_PATTERNS), 0, report, meter)
    realtime_kinds = _kinds_closed_by_real_time(graph, _kinds_without_cycle(graph, 0))
    # A process runs one transaction at a time, so process order is a subset of real-time order.
    # So if adding real-time edges creates no new kind of cycle, adding process edges cannot create one either.
    if not realtime_kinds:
        return
    _charge_budget_for_graph_pass(meter, graph)
    process_graph = graph.with_process_edges(committed)
    kinds_needing_real_time = _kinds_without_cycle(process_graph, PROCESS)
    process_kinds = [kind for kind in realtime_kinds if kind not in kinds_needing_real_time]
    if process_kinds:
        with compile_kernels_if_total_input_is_large(len(process_graph.target)):
            _search_components_for_cycles(process_graph, process_kinds, PROCESS, report, meter)
    for kind in realtime_kinds:
        if kind in kinds_needing_real_time:
            _find_realtime_cycle(graph, kind, report, meter)


def _charge_budget_for_graph_pass(meter: BudgetMeter, graph: CsrGraph) -> None:
    """Counts one pass over the graph against the check's time and memory limits."""
    edge_count = len(graph.target)
    meter.spend(1 + edge_count // _EDGES_PER_BUDGET_STEP, 8 * (8 * graph.node_count + 5 * edge_count))


def _kinds_without_cycle(graph: DependencyGraph, extra_edges: int) -> list[str]:
    """Returns the kinds of cycles (G0, G1c, ...) that do not occur in the dependency graph.

    This takes linear time, because it only tests for cycles and does not list them. For example, G0 is ruled out if the
    write-write edges alone are acyclic.

    `extra_edges` is a bit mask of further edge types, such as process edges, that the cycles may use.
    """
    if graph.is_acyclic(_DEPENDENCIES | extra_edges):
        return list(_PATTERNS)
    kinds = []
    if graph.is_acyclic(WW | extra_edges):
        kinds.append("G0")
    if graph.is_acyclic(_WW_WR | extra_edges):
        kinds.append("G1c")
        # Neither a G-single nor a G-nonadjacent cycle has two anti-dependency (rw) edges in a row. So build a graph in
        # which no path can take two in a row. If that graph is acyclic, both anomalies are ruled out.
        if _build_nonadjacent_rw_graph(graph, extra_edges).is_acyclic(_DEPENDENCIES | extra_edges):
            kinds += ["G-single", "G-nonadjacent"]
    return kinds


def _build_nonadjacent_rw_graph(graph: CsrGraph, extra_edges: int) -> CsrGraph:
    """Builds a copy of the dependency graph in which no path can take two anti-dependency (rw) edges in a row.

    Each node v gets a twin, `node_count + v`, which means "at v, having just taken an rw edge". Every rw edge leads to
    a twin, and no rw edge leaves a twin.
    """
    count = graph.node_count
    is_rw = graph.kind == RW
    is_auxiliary = graph.kind == AUXILIARY
    leaves_second_copy = ((graph.kind & (_WW_WR | extra_edges)) != 0) | is_auxiliary
    leaves_first_copy = leaves_second_copy | is_rw
    first_copy_target = np.where(is_rw, graph.target + count, graph.target)
    second_copy_target = np.where(is_auxiliary, graph.target + count, graph.target)
    # `CsrGraph` needs its edges sorted by source node. The two arrays that are joined here are each sorted already, and
    # the second has only higher node numbers. So no sort is needed.
    source = np.concatenate([graph.source[leaves_first_copy], graph.source[leaves_second_copy] + count])
    target = np.concatenate([first_copy_target[leaves_first_copy], second_copy_target[leaves_second_copy]])
    kind = np.concatenate([graph.kind[leaves_first_copy], graph.kind[leaves_second_copy]])
    return CsrGraph(source, target, kind, node_count=2 * count, txn_count=graph.txn_count)


def _kinds_closed_by_real_time(graph: DependencyGraph, candidates: list[str]) -> list[str]:
    """Returns those kinds of cycles in `candidates`, such as G1c, that appear when real-time edges are added."""

    def has_path_to_the_past(kind: str) -> bool:
        starts, _ = _find_realtime_starts(graph, kind)
        return len(starts) > 0

    # Test the last kind of cycle in `candidates` first, because its test also detects all the other kinds. Usually it
    # finds nothing, and then no further test is needed.
    if not candidates or not has_path_to_the_past(candidates[-1]):
        return []
    kinds = {kind for kind in candidates if kind != "G-nonadjacent" and has_path_to_the_past(kind)}
    # The G-nonadjacent test is expensive, so skip it if it is sure to succeed. It looks for any cycle without two
    # anti-dependency (rw) edges in a row. A G0, G1c or G-single cycle has at most one rw edge. So if one of these was
    # found, the test would succeed.
    if "G-nonadjacent" in candidates and (kinds & {"G0", "G1c", "G-single"} or has_path_to_the_past("G-nonadjacent")):
        kinds.add("G-nonadjacent")
    return [kind for kind in candidates if kind in kinds]


def _find_realtime_starts(graph: DependencyGraph, kind: str) -> tuple[Ints, Ints]:
    """Finds the transactions at which a cycle with one real-time edge can start.

    A transaction T qualifies if the graph has a path from T to a transaction U that returned before T began. The
    real-time edge from U to T then closes the cycle. The path may use only the edge types that the anomaly `kind`
    allows.

    Returns two arrays. The first lists every such T. The second holds, for each T, the earliest event index at which
    such a U returned.
    """
    # This function looks only for cycles with one real-time edge. That misses no anomaly, because a cycle with several
    # real-time edges can always be shortened to a cycle with one.
    #
    # Take two real-time edges of a cycle, A -> B and C -> D, where A returned before C did. C returned before D began,
    # so A did too. So A -> D is also a real-time edge, and the cycle can take it as a shortcut. Repeat this until only
    # one real-time edge is left.
    #
    # The shortcut adds no dependency, and never puts two anti-dependency (rw) edges in a row. So the shorter cycle is
    # at least as severe an anomaly as the original.
    search_graph: CsrGraph = graph
    returned = graph.completion_indices()
    base_edges = {"G0": WW, "G1c": _WW_WR, "G-single": _WW_WR}.get(kind, _DEPENDENCIES)
    if kind == "G-nonadjacent":
        search_graph = _build_nonadjacent_rw_graph(graph, 0)
        returned = np.concatenate([returned, returned])
    # A transaction T is on a real-time cycle if a path leads from T to a transaction that returned before T began. So
    # for each T, find the reachable transaction that returned first, and compare its return with T's invocation. This
    # takes linear time, and the real-time edges never have to be added to the graph.
    component, _ = search_graph.find_components(base_edges)
    order = np.argsort(component, kind="stable")
    earliest = np.full(search_graph.node_count, NEVER, np.int64)
    earliest_via_rw = np.full(search_graph.node_count, NEVER, np.int64)
    columns = numba_graph_loops.GraphColumns(
        search_graph.first_edge, search_graph.target, search_graph.kind, np.zeros(0, np.int32), returned
    )
    run_interpreted_or_compiled(
        numba_graph_loops.find_earliest_end_among_graph_descendants,
        columns,
        order,
        base_edges,
        earliest,
        earliest_via_rw,
    )
    if kind == "G-single":
        # A G-single cycle has exactly one anti-dependency (rw) edge. The call above only followed paths without rw
        # edges. Call the function again to extend its results to the paths with one rw edge.
        run_interpreted_or_compiled(
            numba_graph_loops.find_earliest_end_among_graph_descendants,
            columns,
            order,
            base_edges,
            earliest,
            earliest_via_rw,
        )
        earliest = earliest_via_rw
    starts = np.flatnonzero(earliest[: graph.txn_count] < graph.table.invoked)
    return starts, earliest[starts]


def _search_components_for_cycles(
    graph: DependencyGraph, kinds: list[str], extra_edges: int, report: CycleReport, meter: BudgetMeter
) -> None:
    """Searches each strongly connected component of the graph for the cycle anomalies in `kinds`, such as G1c.

    `extra_edges` is a bit mask of further edge types, such as process edges, that the cycles may use.
    """
    mask = max(_PATTERNS[kind].all_edges for kind in kinds) | extra_edges
    components = _group_cyclic_components(graph, mask)
    if len(components) > _MAX_COMPONENTS:
        report.limit_messages.append(
            f"{len(components) - _MAX_COMPONENTS:,} of {len(components):,} components with cycles "
            "were not searched for more kinds"
        )
    for nodes in components[:_MAX_COMPONENTS]:
        search = _ComponentSearch(graph, nodes, extra_edges, report, meter)
        kinds_present: list[str] = []
        for kind in kinds:
            if any(more_severe in kinds_present for more_severe in _IMPLIED_BY.get(kind, ())):
                continue
            cycle = search.find_shortest_cycle(kind)
            if cycle is not None:
                kinds_present.append(kind)
                report.add(cycle)
        if not kinds_present and not extra_edges:
            report.add(search.find_any_cycle(mask))


def _group_cyclic_components(graph: CsrGraph, mask: int) -> list[Ints]:
    """Returns the nodes of each strongly connected component with more than one node, ordered by their first node."""
    component, count = graph.find_components(mask)
    sizes = np.bincount(component, minlength=count)
    nodes = np.flatnonzero(sizes[component] > 1)
    nodes = nodes[np.argsort(component[nodes], kind="stable")]
    boundaries = np.flatnonzero(np.diff(component[nodes])) + 1
    return sorted(np.split(nodes, boundaries), key=lambda members: int(members[0]))


class _ComponentSearch:
    """Searches one strongly connected component for cycles."""

    def __init__(
        self, graph: DependencyGraph, nodes: Ints, extra_edges: int, report: CycleReport, meter: BudgetMeter
    ) -> None:
        self.graph = graph
        self.subgraph, self.original_edges = graph.extract_subgraph(nodes)
        self.extra_edges = extra_edges
        self.report = report
        self.meter = meter
        self.path_finder = _PathFinder(self.subgraph)
        txn_count = self.subgraph.txn_count
        self.invoked = np.full(len(nodes), -1, np.int64)
        self.invoked[:txn_count] = graph.table.invoked[nodes[:txn_count]]

    def find_shortest_cycle(self, kind: str) -> Cycle | None:
        """Returns a shortest dependency cycle of the anomaly `kind`, such as G1c, or None if the search finds none.

        Searching from every edge would take quadratic time. That is too slow, because even one stale read can create
        cycles through a large number of transactions.

        So a large graph is searched in rounds. The first round finds the shortest cycle through one edge, and then
        deletes that edge. The deletion may break many other cycles, whose edges then need no search. Each further round
        does the same with four times as many edges, until none are left to try.
        """
        subgraph = self.subgraph
        pattern = _PATTERNS[kind]
        mask = pattern.all_edges | self.extra_edges
        rule = pattern.rule._replace(base_edges=pattern.rule.base_edges | self.extra_edges)
        starts = np.flatnonzero(subgraph.kind == pattern.first_edge)
        component, starts = _keep_edges_on_cycles(subgraph, mask, starts)
        round_size = len(starts)
        # If there are many edges to search from, save time by taking a few at a time, starting with those that point
        # furthest back in time. Delete each edge after its search. This breaks cycles, so fewer of the other edges need
        # a search.
        #
        # Deleting an edge is safe only if its search covered all cycles through it. That is not true for G2-item (the
        # mode LEADING_RW), whose search covers only the cycles in which an anti-dependency (rw) edge comes next.
        if round_size > _MAX_STARTS_IN_ONE_ROUND and rule.mode != LEADING_RW:
            time_advance = self.invoked[subgraph.target[starts]] - self.invoked[subgraph.source[starts]]
            starts = starts[np.argsort(time_advance, kind="stable")]
            round_size = 1
        max_visits = _MAX_EDGE_VISITS_IN_SMALL_COMPONENT
        if len(subgraph.target) > _MAX_EDGES_OF_SMALL_COMPONENT:
            max_visits = _MAX_EDGE_VISITS
        visits_left = max_visits
        edge_kinds = subgraph.kind.copy()  # The array is copied because an edge is removed by setting its kind to 0.
        best_cycle: list[int] = []
        best_length = NEVER
        while len(starts) and visits_left > 0:
            batch, starts = starts[:round_size], starts[round_size:]
            path, start_index = self._find_return_path(batch, component, rule, visits_left)
            visits_left -= self.path_finder.edges_visited
            self.meter.spend(1 + self.path_finder.edges_visited // _EDGES_PER_BUDGET_STEP)
            if path:
                length = int(np.count_nonzero(subgraph.kind[path] != AUXILIARY))
                if length < best_length:
                    best_cycle = [int(batch[start_index]), *path]
                    best_length = length
            if best_length <= 1:
                break  # A cycle of two transactions is the shortest possible.
            if len(starts):
                edge_kinds[batch] = 0
                rest = CsrGraph(subgraph.source, subgraph.target, edge_kinds, subgraph.node_count, subgraph.txn_count)
                _charge_budget_for_graph_pass(self.meter, rest)
                component, starts = _keep_edges_on_cycles(rest, mask, starts)
                round_size *= 4
        if visits_left <= 0:
            self.report.limit_messages.append(
                f"the search for {kind} in a component of {subgraph.txn_count:,} transactions "
                f"ended after {max_visits:,} edges"
            )
        if not best_cycle:
            return None
        return self._build_cycle(best_cycle)

    def find_any_cycle(self, mask: int) -> Cycle:
        """Returns an arbitrary cycle that uses only the edge types in the bit mask `mask`."""
        start = np.flatnonzero(self.subgraph.kind & mask)[:1]
        rule = PathRule(BASE_ONLY, mask, initial_state=0, accepting_states=0b01)
        path, _ = self._find_return_path(start, np.zeros(self.subgraph.node_count, np.int32), rule, _MAX_EDGE_VISITS)
        cycle = self._build_cycle([int(start[0]), *path])
        # `_build_cycle` returns None only for a path that visits a node twice. This shortest path cannot do that.
        assert cycle is not None
        return cycle

    def _find_return_path(self, edges: Ints, component: Ints, rule: PathRule, max_visits: int) -> tuple[list[int], int]:
        """Finds the shortest path that turns one of `edges` into a cycle: for an edge A -> B, a path from B to A."""
        no_limits = np.full(len(edges), -1, np.int64)
        return self.path_finder.find_shortest_path(
            self.subgraph.target[edges], self.subgraph.source[edges], no_limits, component, rule, max_visits
        )

    def _build_cycle(self, edges: list[int]) -> Cycle | None:
        """Converts edges of the subgraph to a cycle. Returns None if they visit a transaction twice.

        Such a path is really two shorter cycles, joined like a figure eight. At least one of the two is an anomaly of
        the same kind or a more severe one. The search finds that cycle separately, so the figure eight can be dropped.
        """
        steps = _edges_to_steps(self.graph, [int(self.original_edges[edge]) for edge in edges])
        # Reject a path that visits a transaction twice. The path search can return such a path, because it may visit
        # each transaction in two ways: for example, once by an anti-dependency (rw) edge and once by another edge.
        if len({step.source for step in steps}) < len(steps):
            return None
        return Cycle(classify_cycle(steps), steps)


def _keep_edges_on_cycles(graph: CsrGraph, mask: int, edges: Ints) -> tuple[Ints, Ints]:
    """Drops the edges that lie on no cycle, because their ends are in different strongly connected components.

    Returns the component of each node, and the remaining edges.
    """
    component, _ = graph.find_components(mask)
    return component, edges[component[graph.source[edges]] == component[graph.target[edges]]]


class _PathFinder:
    """Runs `numba_graph_loops.find_shortest_path` on one graph, and reuses its buffers from one search to the next."""

    def __init__(self, graph: CsrGraph, returned: Ints | None = None) -> None:
        if returned is None:
            returned = np.full(graph.txn_count, NEVER, np.int64)
        self.graph = graph
        self.returned = returned
        self.edges_visited = 0  # This counts the edges that the most recent search visited.
        columns = [np.zeros(2 * graph.node_count, np.int64) for _ in range(6)]
        self._buffers = numba_graph_loops.SearchBuffers._make([*columns, np.zeros(4, np.int64)])

    def find_shortest_path(
        self, starts: Ints, goals: Ints, limits: Ints, component: Ints, rule: PathRule, max_visits: int
    ) -> tuple[list[int], int]:
        """Finds the shortest path that leads from one of the nodes in `starts` to that node's goal.

        A path from `starts[i]` may end at `goals[i]`, or at any transaction that returned before event `limits[i]`.

        Returns the path's edges (an empty list if there is no path), and the index in `starts` of the node where it
        begins.
        """
        graph = self.graph
        counters = self._buffers.counters
        counters[numba_graph_loops.EDGES_LEFT] = max_visits
        columns = numba_graph_loops.GraphColumns(graph.first_edge, graph.target, graph.kind, component, self.returned)
        endpoints = [column.astype(np.int64) for column in (starts, goals, limits)]
        edge_count = run_interpreted_or_compiled(
            numba_graph_loops.find_shortest_path, *endpoints, columns, rule, self._buffers
        )
        self.edges_visited = max_visits - int(counters[numba_graph_loops.EDGES_LEFT])
        return self._buffers.path[:edge_count][::-1].tolist(), int(counters[numba_graph_loops.BEST_START])


def _edges_to_steps(graph: DependencyGraph, edges: list[int]) -> tuple[CycleStep, ...]:
    """Converts a path in the graph to a list of dependencies between transactions.

    To save edges, the graph routes some dependencies through intermediate nodes that are not transactions. The edges of
    such a route are merged into one dependency, whose type (ww, wr or rw) is that of the first edge.
    """
    steps: list[CycleStep] = []
    first_edge = edges[0]
    for edge in edges:
        if graph.source[edge] < graph.txn_count:
            first_edge = edge
        if graph.target[edge] < graph.txn_count:
            step = CycleStep(
                source=int(graph.source[first_edge]),
                target=int(graph.target[edge]),
                kind=int(graph.kind[first_edge]),
                first_mop=int(graph.mop[first_edge]),
                last_mop=int(graph.mop[edge]),
            )
            steps.append(step)
    return tuple(steps)


def classify_cycle(steps: tuple[CycleStep, ...]) -> str:
    """Returns the name of the anomaly that a cycle represents, such as "G-single-realtime"."""
    kinds = [step.kind for step in steps]
    suffix = ""
    if REALTIME in kinds:
        suffix = "-realtime"
    elif PROCESS in kinds:
        suffix = "-process"
    rw_count = kinds.count(RW)
    if rw_count == 0 and WR not in kinds:
        return "G0" + suffix
    if rw_count == 0:
        return "G1c" + suffix
    if rw_count == 1:
        return "G-single" + suffix
    if any(kind == next_kind == RW for kind, next_kind in zip(kinds, [*kinds[1:], kinds[0]], strict=True)):
        return "G2-item" + suffix
    return "G-nonadjacent" + suffix


def _find_realtime_cycle(graph: DependencyGraph, kind: str, report: CycleReport, meter: BudgetMeter) -> None:
    """Searches for a short cycle that has exactly one real-time edge, and adds the cycle to `report`.

    `kind` names the anomaly to look for, such as G2-item. The search is skipped if a more severe anomaly in `report`
    already implies it. For example, once G-single-realtime has been reported, G2-item-realtime would add nothing new.
    """
    if any(f"{more_severe}-realtime" in report.counts for more_severe in _IMPLIED_BY.get(kind, ())):
        return
    if kind in {"G-nonadjacent", "G2-item"} and {"G0-realtime", "G1c-realtime"} & report.counts.keys():
        # A G0 or G1c cycle with a real-time edge has already been reported. Skip this search, which might just find the
        # same cycle again.
        return
    _charge_budget_for_graph_pass(meter, graph)
    all_starts, returned = _find_realtime_starts(graph, kind)
    invoked = graph.table.invoked[all_starts]
    starts = all_starts[np.argsort(invoked, kind="stable")[:_MAX_REALTIME_STARTS]]
    path, _ = _PathFinder(graph, graph.table.returned).find_shortest_path(
        starts,
        goals=np.full(len(starts), -1, np.int64),
        limits=graph.table.invoked[starts],
        component=np.zeros(graph.node_count, np.int32),
        rule=_REALTIME_PATH_RULES[kind],
        max_visits=_MAX_EDGE_VISITS,
    )
    path_steps = _edges_to_steps(graph, path)
    steps = (*path_steps, CycleStep(path_steps[-1].target, path_steps[0].source, REALTIME))
    # Count the anomalies for the report. Cycles in the same strongly connected component count as one anomaly.
    #
    # The graph does not store real-time edges, so work out from the times which cycles are connected. Each cycle has
    # one real-time edge A -> B, which spans the time from A's return to B's invocation. If that span overlaps the span
    # of another cycle's edge C -> D, then A -> D and C -> B are real-time edges too, and connect the two cycles. So
    # each group of overlapping spans is one anomaly.
    report.add(Cycle(classify_cycle(steps), steps), _count_merged_intervals(returned, invoked))


def _count_merged_intervals(begin: Ints, end: Ints) -> int:
    """Returns the number of intervals that remain after overlapping ones are merged."""
    order = np.argsort(begin, kind="stable")
    covered_until = np.maximum.accumulate(end[order])
    return 1 + int((begin[order][1:] > covered_until[:-1]).sum())
