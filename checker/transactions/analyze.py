"""The verdict on a history of transactions: the anomalies, the cycles, and the consistency models that they leave.

A cycle of edges that are certain rules a model out. Without one it holds if the order of versions is known, as it mostly is for lists.
Where it is not, some order has to be found that closes no cycle (`orders.py`): only then the verdict is valid.
Whether a kind of cycle exists is decided in linear time; only the search for its shortest one is capped. If that leaves open whether the
requested consistency model holds, the verdict is unknown.
"""

from __future__ import annotations

import contextlib
from typing import Any, NamedTuple

from ..budget import BudgetMeter, OutOfBudgetError
from ..explain import rules
from ..history import History
from ..verdict import INVALID, UNKNOWN, VALID, Verdict
from . import consistency, cycles, explain, list_append, lost_writes, order_search, rw_register, visibility
from .constraints import ANY_CYCLE, OrderFacts
from .cycles import Cycle, CycleReport
from .explain import Refutation
from .findings import Anomaly, AnomalyExample, Findings
from .graph import DependencyGraph
from .kernels import RW
from .table import TransactionTable, build_table

ALGORITHM_NAME = "dependency graph"
_CALLED = {
    rules.LOST_WRITE: ", an acknowledged write that is gone",
    "G-single-realtime": ", a stale read",
    "G-single-process": ", a stale read",
}
"""What engineers call these anomalies: a read is the impossible operation."""


class Analysis:
    """What is known about a history of transactions: findings, cycles, and the reason why more is not known, if so.

    `refutation` shows that a model does not hold, although no cycle of certain edges does.
    """

    def __init__(
        self, findings: Findings, found: CycleReport, unknown: str, refutation: Refutation | None = None
    ) -> None:
        self.findings = findings
        self.cycles = found
        self.unknown = unknown
        self.refutation = refutation
        self.anomalies = dict(findings.anomalies)
        if refutation:
            example = AnomalyExample(tuple(refutation.rows), refutation.sentence)
            self.anomalies[refutation.kind] = Anomaly(refutation.kind, 1, [example])

    def anomaly_counts(self) -> dict[str, int]:
        """Anomalies by kind with their counts, the worst first: cycles by the components that show them, others one by one."""
        counts = {kind: anomaly.count for kind, anomaly in self.anomalies.items()}
        for kind, count in self.cycles.counts.items():
            counts[kind] = counts.get(kind, 0) + count
        return {kind: counts[kind] for kind in sorted(counts, key=rules.severity)}


def analyze_history(
    history: History, meter: BudgetMeter, *, of_lists: bool, linearizable_keys: bool = False
) -> Analysis:
    """Infers and searches a history of appends and reads of lists, or of writes and reads of registers.

    Raises `HistoryError` on what is none.
    """
    found = CycleReport()
    findings = Findings(TransactionTable(history.operations))
    try:
        table = build_table(history, meter, of_lists=of_lists)
        # A dozen columns of micro-operations, and as many of edges, are held at once.
        meter.spend(1, 8 * (len(table.elements) + 16 * len(table.kind)))
        findings = Findings(table)
        (list_append if of_lists else rw_register).infer(findings, meter, linearizable_keys=linearizable_keys)
    except OutOfBudgetError as error:
        return Analysis(findings, found, f"{error} before all was inferred")
    if findings.unclear:
        return Analysis(findings, found, findings.unclear)
    try:
        meter.spend(1 + len(table.kind) // 64)
        cycles.find_cycles(DependencyGraph(table, findings.edges), findings.committed, found, meter)
    except OutOfBudgetError as error:
        return Analysis(findings, found, f"{error} while cycles were searched")
    return Analysis(findings, found, "")


class Decision(NamedTuple):
    """Whether a consistency model holds; why that is not known; and what shows that it does not, beside anomalies: see `orders.py`."""

    verdict: str
    reason: str = ""
    without_order: OrderFacts | None = None


def decide_consistency(analysis: Analysis, asked: str, meter: BudgetMeter) -> Decision:
    """Whether the consistency model holds, without an explanation."""
    kinds, findings, question = analysis.anomaly_counts(), analysis.findings, consistency.order_query(asked)
    if any(consistency.forbids(asked, kind) for kind in kinds):
        return Decision(INVALID)
    # A search that was cut short may have missed the kind that this model forbids: what it did not find is not known.
    unknown = analysis.unknown or "; ".join(analysis.cycles.capped)
    if unknown:
        return Decision(UNKNOWN, unknown)
    if question.instead and any(consistency.forbids(question.instead, kind) for kind in kinds):
        return Decision(UNKNOWN, _undecided(asked, question.instead, f"there are {_listed(kinds)}"))
    # Appends that nobody read can stand in the order of any serial execution, and without a cycle there is one.
    # Cycles that need an edge which this model does not ask about, as that of a stale read may, leave such an execution.
    stronger = consistency.SERIAL[question.suffix]
    has_serial = question.kind == ANY_CYCLE or not any(consistency.forbids(stronger, kind) for kind in kinds)
    serial = findings.position is not None and has_serial
    if not question.kind or findings.facts is None or serial:
        return Decision(VALID)
    try:
        left = order_search.find_unorderable_subset(findings.facts(), question.kind, question.suffix, meter)
    except (OutOfBudgetError, order_search.UndecidedError) as error:
        reason = (
            f"the reads do not show the order of all writes, and the search for an order that is {asked} found none: {error}. "
            "Anomalies that do not depend on this order are excluded"
        )
        return Decision(UNKNOWN, reason)
    if left is None:
        return Decision(VALID)
    if question.instead:
        return Decision(UNKNOWN, _undecided(asked, question.instead, "no order of the versions allows it"))
    return Decision(INVALID, "", left)


def build_verdict(analysis: Analysis, model: str, asked: str, meter: BudgetMeter) -> Verdict:
    """The verdict for the consistency model that was asked for, with its explanation."""
    decision = decide_consistency(analysis, asked, meter)
    if decision.verdict == UNKNOWN and consistency.order_query(asked).instead and not analysis.unknown:
        with contextlib.suppress(OutOfBudgetError):
            if anomaly := visibility.find(analysis.findings, analysis.cycles, asked, meter):
                analysis.anomalies[anomaly.kind] = anomaly
                decision = Decision(INVALID)
    if decision.without_order is not None:  # no anomaly refutes the model
        refutation = Refutation(analysis.findings, decision.without_order, asked, meter)
        analysis = Analysis(analysis.findings, analysis.cycles, "", refutation)
    if decision.verdict == INVALID and consistency.forbids(asked, rules.LOST_WRITE):
        lost = lost_writes.find(analysis.findings, meter)
        analysis.anomalies |= {lost.kind: lost} if lost else {}
    kinds = analysis.anomaly_counts()
    broken = [kind for kind in kinds if consistency.forbids(asked, kind)]
    table = analysis.findings.table
    holds = {VALID: True, INVALID: False}.get(decision.verdict)
    result = Verdict(
        verdict=decision.verdict,
        reason=decision.reason,
        model=model,
        way=ALGORITHM_NAME,
        operations=len(table.operations),
        anomalies=_rows(analysis, broken),
        consistency={"asked": asked, "holds": holds, **consistency.summarize_models(kinds)},
    )
    if broken:
        cycle = _shown(analysis, broken)
        anomalies = [analysis.anomalies[kind] for kind in broken if kind in analysis.anomalies]
        rows = [] if cycle is None else [step.source for step in explain.closing_last(cycle)]
        if cycle is None or broken[0] in analysis.anomalies:
            rows = list(anomalies[0].examples[0].transactions)
        result.core = [table.operations[row].as_dict() for row in rows]
        if broken[0] in _CALLED:
            result.first_impossible = table.operations[_old_read(analysis, cycle, rows)].as_dict()
        result.explanation = _explanation(analysis, broken, cycle, asked)
    elif kinds and holds:
        result.explanation = f"{asked} holds; there are anomalies that it allows: {_listed(kinds)}"
    elif kinds:
        result.explanation = f"{asked} may hold; these anomalies are not known to rule it out: {_listed(kinds)}"
    return result


def _undecided(asked: str, stronger: str, why: str) -> str:
    return f"the checker can't find all that {asked} forbids, and the stronger {stronger} does not hold: {why}"


def _shown(analysis: Analysis, broken: list[str]) -> Cycle | None:
    """The cycle to tell of: of the worst that the model forbids the shortest one, the first kind among equals."""
    shown = [analysis.cycles.shortest[kind] for kind in broken if kind in analysis.cycles.shortest]
    return min(shown, key=lambda cycle: (rules.severity(cycle.kind), len(cycle.steps)), default=None)


def _old_read(analysis: Analysis, cycle: Cycle | None, rows: list[int]) -> int:
    """The transaction that did not see what another one wrote: the source of the rw, or the last one of an anomaly without a cycle."""
    if analysis.refutation and analysis.refutation.proof:
        cycle = analysis.refutation.proof[0].cycle
    old = (step.source for step in cycle.steps if step.kind == RW) if cycle else iter(())
    return next((row for row in old if row in rows), rows[-1])


def _listed(kinds: dict[str, int]) -> str:
    return ", ".join(f"{kind} ({count:,}{_CALLED.get(kind, '')})" for kind, count in kinds.items())


def _explanation(analysis: Analysis, broken: list[str], cycle: Cycle | None, asked: str) -> str:
    """What was found, the first example of each kind without a cycle, the shortest cycle, and what may still hold."""
    kinds = analysis.anomaly_counts()
    placed = consistency.summarize_models(kinds)
    left = f"; it may still be {', '.join(placed['may_hold'])}" if placed["may_hold"] else ""
    lines = [f"Not {asked}: {_listed({kind: kinds[kind] for kind in broken})}{left}."]
    for kind in broken:
        anomaly = analysis.anomalies.get(kind)
        if anomaly:
            lines.append(f"{kind}: {anomaly.examples[0].sentence}.")
    if analysis.refutation:
        lines.append(analysis.refutation.told())
    elif cycle:
        lines.append(f"{cycle.kind}:")
        lines.append(explain.describe_cycle(cycle, analysis.findings))
    lines += [f"({each})" for each in analysis.cycles.capped]
    return "\n".join(lines)


def _rows(analysis: Analysis, broken: list[str]) -> dict[str, Any]:
    """Each kind of anomaly as JSON: how many, whether the model forbids it, sentences, and the shortest cycle."""
    rows: dict[str, Any] = {}
    for kind, count in analysis.anomaly_counts().items():
        row: dict[str, Any] = {"count": count, "forbidden": kind in broken}
        anomaly = analysis.anomalies.get(kind)
        if anomaly:
            row["examples"] = [example.sentence for example in anomaly.examples]
        cycle = analysis.cycles.shortest.get(kind)
        if cycle:
            steps = explain.closing_last(cycle)
            row["cycle"] = explain.as_rows(cycle, analysis.findings)
            row["transactions"] = [analysis.findings.table.operations[step.source].as_dict() for step in steps]
        rows[kind] = row
    return rows
