"""Builds a readable proof that a few transactions form a forbidden cycle, no matter how their writes are ordered.

The transactions are first reduced to a minimal subset. The proof then tries both orders of each pair of writes to the
same key. If "A before B" creates a cycle, then B must come before A, and later steps may rely on that. The proof ends
with a pair of writes for which both orders create a cycle.
"""

from __future__ import annotations

import itertools
from typing import NamedTuple

from ..budget import Budget, BudgetMeter
from . import consistency_models, explain
from .cycles import Cycle, CycleReport, find_cycles
from .graph import DependencyGraph, EdgeList
from .inferred_dependencies import Findings
from .numba_graph_loops import RW, WR, WW
from .transaction_table import NIL, READ, WRITE, TransactionTable
from .version_order_constraints import INITIAL, ExternalRead, OrderFacts, WriteOrder
from .version_order_search import minimize_txns_cyclic_in_every_version_order

_MAX_TRANSACTIONS = 24
"""The maximum number of transactions in a counterexample for which a proof is built.

A counterexample can be larger, for example if the budget ran out while it was being shrunk.
"""


class ProofStep(NamedTuple):
    """One step of a proof by contradiction: ordering two writes as in `assumption` creates the forbidden `cycle`.

    If `assumption` is None, the cycle exists without any assumption.
    """

    assumption: WriteOrder | None
    cycle: Cycle


class Refutation:
    """A proof that the transactions violate a consistency model, whatever the order of their writes was.

    Usually one dependency cycle proves a violation. But if the order of some writes is unknown, each possible order may
    create a different cycle. The proof must then go through the cases.

    Each step in `proof` assumes an order of two writes and shows the resulting cycle. Each of these cycles is at least
    as severe as the anomaly `kind`. `proof` is empty if the violation is certain, but no such simple proof was found.
    """

    def __init__(self, findings: Findings, facts: OrderFacts, consistency_model: str, meter: BudgetMeter) -> None:
        query = consistency_models.get_forbidden_cycle_kinds(consistency_model)
        # This assertion only narrows the type. `cycle_kind` is None only for weak consistency models such as read
        # committed. Those are checked without trying different orders of the writes, so they never reach this code.
        assert query.cycle_kind is not None
        core = minimize_txns_cyclic_in_every_version_order(facts, query.cycle_kind, query.suffix, meter)
        self._findings = findings
        self.txns = core.transactions()
        self.proof: list[ProofStep] = []
        if len(self.txns) <= _MAX_TRANSACTIONS:
            self.proof = _build_proof(findings, core, consistency_model)
        anomalies = [step.cycle.kind for step in self.proof] or [query.cycle_kind + query.suffix]
        kinds, suffixes = zip(*map(consistency_models.split_off_realtime_or_process_suffix, anomalies), strict=True)
        self.kind = max(kinds, key=consistency_models.CYCLE_KINDS.index) + max(
            suffixes, key=consistency_models.SUFFIXES.index
        )

    def summarize(self) -> str:
        keys = sorted({step.assumption.key for step in self.proof if step.assumption})
        key_names = " and ".join(self._findings.table.format_key(key) for key in keys) or "their keys"
        return f"no order in which {len(self.txns)} transactions can have written {key_names} is without such a cycle"

    def describe_proof(self) -> str:
        """Formats the proof as text: the transactions, then the cycle that each order of their writes creates."""
        names = {txn: f"T{number}" for number, txn in enumerate(self.txns[:_MAX_TRANSACTIONS], 1)}
        lines = ["Let:"]
        lines += [
            f"  {name} = {explain.describe_transaction(self._findings.table, txn)}" for txn, name in names.items()
        ]
        lines.append("Then:")
        for assumption, cycle in self.proof:
            steps = explain.rotate_cycle_for_display(cycle)
            clauses = [explain.describe_dependency_edge(step, self._findings, names) for step in steps]
            clauses[-1] = f"however, {clauses[-1]}: a contradiction!"
            lines.append(f"  - {self._describe_assumption(assumption)}{'; '.join(clauses)}")
        if not self.proof:
            lines.append("  - Each order in which the versions of their keys can be written closes a cycle.")
        return "\n".join(lines)

    def _describe_assumption(self, order: WriteOrder | None) -> str:
        if order is None:
            return ""
        table = self._findings.table
        earlier_value = table.format_written_value(_find_final_write(table, order.earlier, order.key))
        later_value = table.format_written_value(_find_final_write(table, order.later, order.key))
        return f"If {earlier_value} was written to key {table.format_key(order.key)} before {later_value}: "


def _build_proof(findings: Findings, facts: OrderFacts, consistency_model: str) -> list[ProofStep]:
    """Builds a proof that the writes have no valid order. Returns [] if it finds no proof.

    Each step shows that putting one write before another creates a forbidden cycle. It may rely on earlier steps. The
    last two steps do so for "A before B" and for "B before A", so no order is left.
    """
    cycle = _find_forbidden_cycle(findings, facts, consistency_model)
    if cycle:
        return [ProofStep(None, cycle)]
    # Maps each write order proved so far ("A precedes B") to its proof. The proof is the dependency cycle that the
    # opposite order would create.
    lemmas: dict[WriteOrder, ProofStep] = {}
    pairs = _find_unordered_pairs(facts)
    while pairs:
        undecided = []
        for pair in pairs:
            steps = []
            for order in (pair, _reverse_order(pair)):
                cycle = _find_forbidden_cycle(findings, facts.with_write_order(order), consistency_model)
                if cycle:
                    steps.append(ProofStep(order, cycle))
            if len(steps) == 2:
                return _drop_unused_lemmas(facts, lemmas, steps)
            if not steps:
                undecided.append(pair)
                continue
            derived_order = pair
            if steps[0].assumption == pair:
                derived_order = _reverse_order(pair)
            lemmas[derived_order] = steps[0]
            facts = facts.with_write_order(derived_order)
        if len(undecided) == len(pairs):
            return []
        pairs = undecided
    return []


def _reverse_order(order: WriteOrder) -> WriteOrder:
    return WriteOrder(order.key, earlier=order.later, later=order.earlier)


def _find_unordered_pairs(facts: OrderFacts) -> list[WriteOrder]:
    """Returns the pairs of writes to the same key for which `facts` states no order. Each pair is listed once."""
    known_orders = set(facts.write_orders)
    pairs = []
    for (key, first), (other_key, second) in itertools.combinations(facts.writes, 2):
        order = WriteOrder(key, first, second)
        if key == other_key and order not in known_orders and _reverse_order(order) not in known_orders:
            pairs.append(order)
    return pairs


def _drop_unused_lemmas(
    facts: OrderFacts, lemmas: dict[WriteOrder, ProofStep], final_steps: list[ProofStep]
) -> list[ProofStep]:
    """Shortens a proof by dropping the intermediate steps (lemmas) that its conclusion does not need.

    It works backwards from the final steps, and keeps each lemma that a kept step relies on.
    """
    steps = [*lemmas.values(), *final_steps]
    index_of_lemma = {order: index for index, order in enumerate(lemmas)}
    needed = set(range(len(lemmas), len(steps)))
    for index in reversed(range(len(steps))):
        if index not in needed:
            continue
        for order in _orders_used_by(facts, steps[index].cycle):
            # A step can rely only on lemmas that were proved before it.
            if order in index_of_lemma and index_of_lemma[order] < index:
                needed.add(index_of_lemma[order])
    return [steps[index] for index in sorted(needed)]


def _orders_used_by(facts: OrderFacts, cycle: Cycle) -> set[WriteOrder]:
    """Returns the facts of the form "A wrote the key before B" that a dependency cycle may rely on.

    For example, a write-write edge from A to B relies on that fact. So does a read-write edge from a reader of A's
    value to B. A proof that uses the cycle must first establish these facts.
    """
    orders = set()
    for step in cycle.steps:
        if step.kind in {WW, RW}:
            key = int(facts.table.key[step.last_mop])
            writers_read = [read.writer for read in facts.reads if read.reader == step.source and read.key == key]
            orders |= {WriteOrder(key, writer, step.target) for writer in [*writers_read, step.source]}
    return orders


def _find_forbidden_cycle(findings: Findings, facts: OrderFacts, consistency_model: str) -> Cycle | None:
    """Returns the shortest dependency cycle that the consistency model forbids, or None if there is none.

    The graph is built only from the reads, writes and write orders in `facts`.
    """
    table = findings.table
    edges = EdgeList(len(table.operations))
    later_writers: dict[tuple[int, int], list[int]] = {}
    for order in facts.write_orders:
        later_writers.setdefault((order.key, order.earlier), []).append(order.later)
        edges.add(order.earlier, order.later, WW, _find_final_write(table, order.later, order.key))
    for key, txn in facts.writes:
        later_writers.setdefault((key, INITIAL), []).append(txn)
    for read in facts.reads:
        mop = _find_read_mop(table, read)
        if read.writer != INITIAL:
            edges.add(read.writer, read.reader, WR, mop)
        for later_writer in later_writers.get((read.key, read.writer), ()):
            edges.add(read.reader, later_writer, RW, mop)
    committed = findings.committed & False
    committed[facts.transactions()] = True
    report = CycleReport()
    find_cycles(DependencyGraph(table, edges), committed, report, BudgetMeter(Budget(seconds=None, bytes=None)))
    cycles = [
        cycle
        for kind, cycle in report.shortest.items()
        if consistency_models.model_forbids_anomaly(consistency_model, kind)
    ]
    return min(cycles, key=lambda cycle: len(cycle.steps), default=None)


def _find_final_write(table: TransactionTable, txn: int, key: int) -> int:
    return table.find_mops(txn, WRITE, key)[-1]


def _find_read_mop(table: TransactionTable, read: ExternalRead) -> int:
    version = NIL
    if read.writer != INITIAL:
        version = int(table.value[_find_final_write(table, read.writer, read.key)])
    versions = table.versions()
    return next(mop for mop in table.find_mops(read.reader, READ, read.key) if versions[mop] == version)
