"""Checks a history of transactions against a consistency model, and builds the verdict with its explanation.

The analysis has four steps:

1. Flatten the history into a table (`transaction_table.py`).
2. Infer the dependencies between transactions (`list_append.py` or `rw_register.py`).
3. Search the dependency graph for cycles (`cycles.py`).
4. Work out which consistency models the anomalies rule out (`consistency_models.py`).

If there is a cycle or another anomaly that the model forbids, the history is invalid. If there is none, the history is
valid, provided that the order of each key's writes is known. For lists, it mostly is. Otherwise
`version_order_search.py` must find an order of the writes that creates no forbidden cycle.

Testing whether the graph has any cycle takes linear time. Finding the shortest cycle of each kind can take longer, so
that search has a limit. If the search hits the limit and no forbidden anomaly was found, the verdict is unknown.
"""

from __future__ import annotations

import contextlib
from typing import Any, NamedTuple

from ..budget import BudgetMeter, OutOfBudgetError
from ..explain import rules
from ..history import History
from ..verdict import INVALID, UNKNOWN, VALID, Verdict
from . import consistency_models, explain, list_append, rw_register, version_order_search
from .cycles import Cycle, CycleReport, find_cycles
from .graph import DependencyGraph
from .inferred_dependencies import Anomaly, AnomalyExample, Findings
from .numba_graph_loops import RW
from .transaction_table import TransactionTable, build_transaction_table
from .version_order_constraints import G2_ITEM, OrderFacts
from .violation_proof import Refutation
from .visibility_anomalies import find_visibility_anomaly

ALGORITHM_NAME = "dependency graph"
_COMMON_NAMES = {
    "G-single-realtime": ", a read of an old state",
    "G-single-process": ", a read of an old state",
}
"""Plain-language descriptions that are printed after the names of some anomalies.

For these anomalies, the verdict also names the offending reader in `first_impossible`.
"""


class TransactionAnalysis:
    """The anomalies and dependency cycles that were found in a history of transactions.

    `incomplete_reason` says why the analysis stopped early, if it did. `refutation` applies to histories that do not
    reveal the order of all writes. If set, it is a proof that every possible order violates the consistency model.
    """

    def __init__(
        self,
        findings: Findings,
        cycles: CycleReport,
        incomplete_reason: str | None = None,
        refutation: Refutation | None = None,
    ) -> None:
        self.findings = findings
        self.cycles = cycles
        self.incomplete_reason = incomplete_reason
        self.refutation = refutation
        self.anomalies = dict(findings.anomalies)
        if refutation:
            example = AnomalyExample(tuple(refutation.txns), refutation.summarize())
            self.anomalies[refutation.kind] = Anomaly(refutation.kind, 1, [example])

    def anomaly_counts(self) -> dict[str, int]:
        """Returns how often each kind of anomaly occurred, most severe kind first.

        Cycles of one kind count once per strongly connected component of the dependency graph.
        """
        counts = {kind: anomaly.count for kind, anomaly in self.anomalies.items()}
        for kind, count in self.cycles.counts.items():
            counts[kind] = counts.get(kind, 0) + count
        return {kind: counts[kind] for kind in sorted(counts, key=rules.severity)}


def infer_dependencies_and_find_cycles(
    history: History, meter: BudgetMeter, *, of_lists: bool, linearizable_keys: bool = False
) -> TransactionAnalysis:
    """Infers the dependencies between a history's transactions, and searches them for cycles.

    The history is treated as Elle's list-append workload if `of_lists` is true, and as rw-register otherwise. Raises
    `HistoryError` if an operation is not a transaction of that workload.
    """
    cycles = CycleReport()
    findings = Findings(TransactionTable(history.operations))
    try:
        table = build_transaction_table(history, meter, of_lists=of_lists)
        # Stop now if inferring the dependencies would exceed the memory budget.
        # The estimate is 16 array entries of 8 bytes per micro-operation, plus one for each entry of `table.elements`.
        meter.spend(1, 8 * (len(table.elements) + 16 * len(table.kind)))
        findings = Findings(table)
        if of_lists:
            list_append.infer_dependencies(findings, meter, linearizable_keys=linearizable_keys)
        else:
            rw_register.infer_dependencies(findings, meter, linearizable_keys=linearizable_keys)
    except OutOfBudgetError as error:
        return TransactionAnalysis(findings, cycles, f"{error} before all was inferred")
    if findings.malformed_reason is not None:
        return TransactionAnalysis(findings, cycles, findings.malformed_reason)
    try:
        meter.spend(1 + len(table.kind) // 64)
        find_cycles(DependencyGraph(table, findings.edges), findings.committed, cycles, meter)
    except OutOfBudgetError as error:
        return TransactionAnalysis(findings, cycles, f"{error} while cycles were searched")
    return TransactionAnalysis(findings, cycles)


class ConsistencyDecision(NamedTuple):
    """States whether a consistency model holds. `reason` explains an unknown verdict.

    `unorderable` is set if the history is invalid because every possible order of some writes creates a forbidden
    cycle. It holds the reads and writes of the transactions involved.
    """

    verdict: str
    reason: str = ""
    unorderable: OrderFacts | None = None


def decide_consistency(
    analysis: TransactionAnalysis, consistency_model: str, meter: BudgetMeter
) -> ConsistencyDecision:
    """Decides whether the consistency model holds, without building an explanation."""
    counts = analysis.anomaly_counts()
    if _forbids_any_anomaly(consistency_model, counts):
        return ConsistencyDecision(INVALID)
    # No forbidden anomaly was found. But if the analysis stopped early, it may have missed one, so the verdict is
    # unknown.
    incomplete_reason = analysis.incomplete_reason or "; ".join(analysis.cycles.limit_messages)
    if incomplete_reason:
        return ConsistencyDecision(UNKNOWN, incomplete_reason)
    query = consistency_models.get_forbidden_cycle_kinds(consistency_model)
    if query.stronger_model and _forbids_any_anomaly(query.stronger_model, counts):
        return _undecided_because_stronger_model_fails(
            consistency_model, query.stronger_model, f"there are {_format_counts(counts)}"
        )
    findings = analysis.findings
    if query.cycle_kind is None or findings.build_order_facts is None:
        return ConsistencyDecision(VALID)
    # No forbidden cycle was found so far. But the reads may not reveal the order of all writes to a key, and each
    # possible order adds edges to the graph. So the code below must search for an order that creates no forbidden
    # cycle.
    serializable_model = consistency_models.SERIALIZABLE_BY_SUFFIX[query.suffix]
    # A list-append history without any dependency cycle is serializable. It then satisfies the requested consistency
    # model too, so there is no need to search for an order of its writes.
    #
    # The history is known to have no cycle in either of these cases:
    # - The requested model forbids every kind of cycle, even G2-item. A cycle would have been reported above.
    # - None of the anomalies that were found violates serializability.
    #
    # Cycles with process or real-time edges count here only if the requested model uses those edges.
    if findings.is_list_append and (
        query.cycle_kind == G2_ITEM or not _forbids_any_anomaly(serializable_model, counts)
    ):
        return ConsistencyDecision(VALID)
    try:
        facts = findings.build_order_facts()
        unorderable = version_order_search.find_txns_cyclic_in_every_version_order(
            facts, query.cycle_kind, query.suffix, meter
        )
    except (OutOfBudgetError, version_order_search.UndecidedError) as error:
        reason = (
            "the reads do not show the order of all writes, "
            f"and the search for an order that is {consistency_model} found none: {error}. "
            "Anomalies that do not depend on this order are excluded"
        )
        return ConsistencyDecision(UNKNOWN, reason)
    if unorderable is None:
        return ConsistencyDecision(VALID)
    if query.stronger_model:
        return _undecided_because_stronger_model_fails(
            consistency_model, query.stronger_model, "no order of the versions allows it"
        )
    return ConsistencyDecision(INVALID, unorderable=unorderable)


def _forbids_any_anomaly(consistency_model: str, counts: dict[str, int]) -> bool:
    return any(consistency_models.model_forbids_anomaly(consistency_model, kind) for kind in counts)


def _undecided_because_stronger_model_fails(
    consistency_model: str, stronger_model: str, cause: str
) -> ConsistencyDecision:
    """Returns the verdict "unknown" after an indirect check of a consistency model has failed.

    The checker can confirm some models only by confirming a stronger one. If the history violates the stronger model,
    the requested one may or may not hold.
    """
    reason = (
        f"the checker can't find all that {consistency_model} forbids, "
        f"and the stronger {stronger_model} does not hold: {cause}"
    )
    return ConsistencyDecision(UNKNOWN, reason)


def build_verdict(
    analysis: TransactionAnalysis, model_name: str, consistency_model: str, meter: BudgetMeter
) -> Verdict:
    """Returns the verdict for the requested consistency model, with its explanation."""
    decision = decide_consistency(analysis, consistency_model, meter)
    stronger_model = consistency_models.get_forbidden_cycle_kinds(consistency_model).stronger_model
    if decision.verdict == UNKNOWN and stronger_model and analysis.incomplete_reason is None:
        with contextlib.suppress(OutOfBudgetError):
            anomaly = find_visibility_anomaly(analysis.findings, analysis.cycles, consistency_model, meter)
            if anomaly:
                analysis.anomalies[anomaly.kind] = anomaly
                decision = ConsistencyDecision(INVALID)
    if decision.unorderable is not None:
        refutation = Refutation(analysis.findings, decision.unorderable, consistency_model, meter)
        analysis = TransactionAnalysis(analysis.findings, analysis.cycles, refutation=refutation)

    counts = analysis.anomaly_counts()
    violations = [kind for kind in counts if consistency_models.model_forbids_anomaly(consistency_model, kind)]
    holds = {VALID: True, INVALID: False}.get(decision.verdict)
    verdict = Verdict(
        verdict=decision.verdict,
        reason=decision.reason,
        model=model_name,
        way=ALGORITHM_NAME,
        operations=len(analysis.findings.table.operations),
        anomalies=_anomalies_to_json(analysis, violations),
        consistency={
            "asked": consistency_model,
            "holds": holds,
            **consistency_models.list_violated_and_possible_models(counts),
        },
    )
    if violations:
        _add_counterexample(verdict, analysis, violations, consistency_model)
    elif counts and holds:
        verdict.explanation = f"{consistency_model} holds; there are anomalies that it allows: {_format_counts(counts)}"
    elif counts:
        verdict.explanation = (
            f"{consistency_model} may hold; these anomalies are not known to rule it out: {_format_counts(counts)}"
        )
    return verdict


def _add_counterexample(
    verdict: Verdict, analysis: TransactionAnalysis, violations: list[str], consistency_model: str
) -> None:
    """Adds the most severe violation (`violations[0]`) to the verdict, with its explanation and its transactions."""
    operations = analysis.findings.table.operations
    cycle = _select_cycle(analysis, violations)
    if cycle is None or violations[0] in analysis.anomalies:
        anomaly = next(analysis.anomalies[kind] for kind in violations if kind in analysis.anomalies)
        txns = list(anomaly.examples[0].txns)
    else:
        txns = [step.source for step in explain.rotate_cycle_for_display(cycle)]
    verdict.core = [operations[txn].as_dict() for txn in txns]
    if violations[0] in _COMMON_NAMES:
        verdict.first_impossible = operations[_find_stale_reader(analysis, cycle, txns)].as_dict()
    verdict.explanation = _explain_violations(analysis, violations, cycle, consistency_model)


def _select_cycle(analysis: TransactionAnalysis, violations: list[str]) -> Cycle | None:
    """Returns the forbidden cycle to explain: the most severe one, and among those the shortest."""
    cycles = [analysis.cycles.shortest[kind] for kind in violations if kind in analysis.cycles.shortest]
    return min(cycles, key=lambda cycle: (rules.severity(cycle.kind), len(cycle.steps)), default=None)


def _find_stale_reader(analysis: TransactionAnalysis, cycle: Cycle | None, txns: list[int]) -> int:
    """Chooses which of `txns` the report names as the offender, preferably one that read an outdated value.

    A transaction with an outgoing anti-dependency (rw) edge missed a write. So this follows the cycle, and returns the
    first member of `txns` that has such an edge. If none has, it returns the last of `txns`.
    """
    if analysis.refutation and analysis.refutation.proof:
        cycle = analysis.refutation.proof[0].cycle
    if cycle:
        for step in cycle.steps:
            if step.kind == RW and step.source in txns:
                return step.source
    return txns[-1]


def _format_counts(counts: dict[str, int]) -> str:
    return ", ".join(f"{kind} ({count:,}{_COMMON_NAMES.get(kind, '')})" for kind, count in counts.items())


def _explain_violations(
    analysis: TransactionAnalysis, violations: list[str], cycle: Cycle | None, consistency_model: str
) -> str:
    """Builds the text that explains why the transactions violate the consistency model.

    It has a summary line and one example of each non-cycle anomaly. It ends with the dependency cycle, or with the
    proof that every order of the writes has a cycle.
    """
    counts = analysis.anomaly_counts()
    summary = f"Not {consistency_model}: {_format_counts({kind: counts[kind] for kind in violations})}"
    remaining_models = consistency_models.list_violated_and_possible_models(counts)["may_hold"]
    if remaining_models:
        summary += f"; it may still be {', '.join(remaining_models)}"
    lines = [f"{summary}."]
    for kind in violations:
        anomaly = analysis.anomalies.get(kind)
        if anomaly:
            lines.append(f"{kind}: {anomaly.examples[0].message}.")
    if analysis.refutation:
        lines.append(analysis.refutation.describe_proof())
    elif cycle:
        lines.append(f"{cycle.kind}:")
        lines.append(explain.describe_cycle(cycle, analysis.findings))
    lines += [f"({message})" for message in analysis.cycles.limit_messages]
    return "\n".join(lines)


def _anomalies_to_json(analysis: TransactionAnalysis, violations: list[str]) -> dict[str, Any]:
    """Returns, for each kind of anomaly, its count, whether the model forbids it, examples, and the shortest cycle."""
    operations = analysis.findings.table.operations
    entries: dict[str, Any] = {}
    for kind, count in analysis.anomaly_counts().items():
        entry: dict[str, Any] = {"count": count, "forbidden": kind in violations}
        anomaly = analysis.anomalies.get(kind)
        if anomaly:
            entry["examples"] = [example.message for example in anomaly.examples]
        cycle = analysis.cycles.shortest.get(kind)
        if cycle:
            entry["cycle"] = explain.cycle_to_json(cycle, analysis.findings)
            entry["transactions"] = [
                operations[step.source].as_dict() for step in explain.rotate_cycle_for_display(cycle)
            ]
        entries[kind] = entry
    return entries
