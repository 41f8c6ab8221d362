"""Explains a cycle of transactions in words, "T1 < T2, because ...", and why no order of versions fits.

No order fits if each order of a pair of writes closes a cycle. The transactions are few (`orders.core`). For each two writes of a key both
orders are tried; if only one of them closes a cycle, the other order is a fact from then on. In the end there are two writes neither of
which can have come first.
"""

from __future__ import annotations

import itertools
from typing import Any, NamedTuple

from ..budget import Budget, BudgetMeter
from ..explain import phrases
from ..history import INFO, OK, Op
from . import consistency, kernels
from . import order_search as orders
from .constraints import INITIAL, ExternalRead, OrderFacts, WriteOrder
from .cycles import Cycle, CycleReport, CycleStep, find_cycles
from .findings import Findings
from .graph import DependencyGraph, EdgeList
from .kernels import PROCESS, REALTIME, RW, WR, WW
from .table import NIL, READ, WRITE, TransactionTable

_SHOWN = 12
"""Micro-operations of one transaction that are told."""
_TOLD = 16
"""Steps of a cycle that are told; of a longer one its last two as well."""
_NAMES = {WW: "ww", WR: "wr", RW: "rw", PROCESS: "process", REALTIME: "realtime"}


def describe_cycle(cycle: Cycle, findings: Findings) -> str:
    """The cycle as Elle tells it: the transactions, why each precedes the next one, and why that cannot be."""
    steps, names = _named(cycle)
    left_out = range(_TOLD, len(steps) - 2) if len(steps) > _TOLD + 3 else range(0)
    more = [f"  ... ({len(left_out):,} more)"] if left_out else []
    lets = [
        f"  {name} = {transaction(findings.table, row)}"
        for row, name in names.items()
        if int(name[1:]) - 1 not in left_out
    ]
    thens = []
    for number, step in enumerate(steps):
        if number not in left_out:
            order = f"{names[step.source]} < {names[step.target]}, because {because(step, findings, names)}"
            thens.append(f"  - However, {order}: a contradiction!" if number == len(steps) - 1 else f"  - {order}.")
    parts = ["Let:", *lets[:_TOLD], *more, *lets[_TOLD:], "Then:", *thens[:_TOLD], *more, *thens[_TOLD:]]
    return "\n".join(parts)


def _named(cycle: Cycle) -> tuple[tuple[CycleStep, ...], dict[int, str]]:
    steps = closing_last(cycle)
    return steps, {step.source: f"T{number}" for number, step in enumerate(steps, 1)}


def closing_last(cycle: Cycle) -> tuple[CycleStep, ...]:
    """The steps, turned so that the one which nobody would expect comes last: that of real time, else an rw."""
    steps = cycle.steps
    for kind in (REALTIME, PROCESS, RW, WR):
        for number, step in enumerate(steps):
            if step.kind == kind:
                return steps[number + 1 :] + steps[: number + 1]
    return steps


def because(step: CycleStep, findings: Findings, names: dict[int, str]) -> str:
    table, one, other = findings.table, names[step.source], names[step.target]
    if step.kind == PROCESS:
        return f"process {table.operations[step.source].process} ran {one} before {other}"
    if step.kind == REALTIME:
        before, after = table.operations[step.source], table.operations[step.target]
        ended = _moment(before.return_time, before.return_index, before.returned)
        return f"{one} returned {ended}, before {other} was invoked {_began(after)}"
    wrote = "appended" if findings.position is not None else "wrote"
    if step.kind == WR:
        read = step.note
        write = _last_seen(findings, step.source, read)
        key, value = table.show_key(int(table.key[read])), table.show_value(int(table.value[write]))
        return f"{other} observed {value}, which {one} {wrote} to key {key}"
    write = _overwriting(findings, step)
    key, value = table.show_key(int(table.key[write])), table.show_value(int(table.value[write]))
    if step.kind == RW:
        return f"{one} did not observe {value}, which {other} {wrote} to key {key}"
    earlier = _written_before(findings, step.source, write)
    return f"{other} {wrote} {value} to key {key} after {one} {wrote} {table.show_value(int(table.value[earlier]))}"


def _last_seen(findings: Findings, row: int, read: int) -> int:
    """The write of this transaction that a read ends with."""
    table = findings.table
    value = table.value[read]
    if findings.position is not None:
        value = table.elements_of(read)[-1]
    return next(mop for mop in table.steps(row, WRITE, int(table.key[read])) if table.value[mop] == value)


def _overwriting(findings: Findings, step: CycleStep) -> int:
    """The write at the end of a step, ww or rw: of lists the first one that the read does not hold, else the one behind what was read."""
    table, position = findings.table, findings.position
    if table.kind[step.end] == WRITE and table.owner[step.end] == step.target:
        return step.end
    writes = table.steps(step.target, WRITE, int(table.key[step.note]))
    if position is None:
        return writes[-1]
    held = set(table.elements_of(step.note).tolist())
    missing = [mop for mop in writes if int(table.value[mop]) not in held]
    return min(missing, key=lambda mop: (position[mop] < 0, int(position[mop]), mop))


def _written_before(findings: Findings, row: int, later: int) -> int:
    """The last write of this transaction to the key of `later` that stands before it in the order of versions."""
    position = findings.position
    writes = findings.table.steps(row, WRITE, int(findings.table.key[later]))
    if position is None:
        return writes[-1]
    before = [mop for mop in writes if position[mop] >= 0 and (position[later] < 0 or position[mop] < position[later])]
    return max(before, key=lambda mop: int(position[mop]), default=writes[-1])


def transaction(table: TransactionTable, row: int) -> str:
    """A transaction in words: who asked for what, and what was answered."""
    op = table.operations[row]
    asked = op.result if op.type == OK else op.value
    shown = [_micro_operation(each, answered=op.type == OK) for each in asked[:_SHOWN]]
    more = f" and {len(asked) - _SHOWN} more" if len(asked) > _SHOWN else ""
    unknown = ", never answered" if op.type == INFO else ""
    return f"[{', '.join(shown)}{more}] (process {op.process}, invoked {_began(op)}{unknown})"


def _micro_operation(asked: Any, *, answered: bool) -> str:
    function, key, value, *revision = asked
    at = f" at revision {revision[0]}" if revision else ""
    name = str(function).removeprefix(":")
    if name in {"r", "read"}:
        return f"read {_short(key)} as {_short(value)}{at}" if answered else f"read {_short(key)}"
    return f"{'append' if name == 'append' else 'write'} {_short(value)} to {_short(key)}{at}"


def _short(value: Any) -> str:
    if isinstance(value, list | tuple):
        shown = [_short(each) for each in value]
        return "[" + " ".join(shown if len(shown) <= _SHOWN else [*shown[:3], "...", *shown[-5:]]) + "]"
    return "nil" if value is None else str(value)


def _began(op: Op) -> str:
    return _moment(op.invoke_time, op.invoke_index, op.invoked)


def _moment(time: int | None, index: int | None, place: int | None) -> str:
    if time is not None and index is not None:  # Transactions of Jepsen and of runs are often microseconds apart.
        return f"at {time / 1e9:.6f} s"
    return phrases.at_time(time, index, place)


def as_rows(cycle: Cycle, findings: Findings) -> list[dict[str, Any]]:
    """The steps of a cycle as JSON: places of transactions in `core`, the kind of the edge, and its reason."""
    steps, names = _named(cycle)
    return [
        {
            "from": names[step.source],
            "to": names[step.target],
            "kind": _NAMES[step.kind],
            "because": because(step, findings, names),
        }
        for step in steps
    ]


_MOST = 24
"""So many transactions are told of; more are only left if the budget ended."""


class Impossible(NamedTuple):
    """An order of two writes that closes a cycle; without an order the cycle is there whatever the order is."""

    order: WriteOrder | None
    cycle: Cycle


class Refutation:
    """Why a model does not hold: the weakest kind of anomaly that every order shows, the transactions, and the proof.

    The proof is empty if more than two writes have to be moved at once to see that nothing fits.
    """

    def __init__(self, findings: Findings, facts: OrderFacts, asked: str, meter: BudgetMeter) -> None:
        question = consistency.order_query(asked)
        core = orders.minimize_unorderable_subset(facts, question.kind, question.suffix, meter)
        self.rows = core.rows()
        self.proof = _proof(findings, core, asked) if len(self.rows) <= _MOST else []
        names = [each.cycle.kind for each in self.proof] or [question.kind + question.suffix]
        kinds, suffixes = zip(*map(consistency.split_suffix, names), strict=True)
        self.kind = max(kinds, key=consistency.CYCLES.index) + max(suffixes, key=consistency.SUFFIXES.index)
        self._findings = findings

    @property
    def sentence(self) -> str:
        keys = sorted({each.order.key for each in self.proof if each.order})
        named = " and ".join(self._findings.table.show_key(key) for key in keys) or "their keys"
        return f"no order in which {len(self.rows)} transactions can have written {named} is without such a cycle"

    def told(self) -> str:
        """The transactions, and the cycle that each order closes."""
        names = {row: f"T{number}" for number, row in enumerate(self.rows[:_MOST], 1)}
        table = self._findings.table
        lines = ["Let:", *(f"  {name} = {transaction(table, row)}" for row, name in names.items()), "Then:"]
        for each in self.proof:
            steps = closing_last(each.cycle)
            told = [
                f"{names[step.source]} < {names[step.target]}, because {because(step, self._findings, names)}"
                for step in steps
            ]
            told[-1] = f"however, {told[-1]}: a contradiction!"
            lines.append(f"  - {self._case(each.order)}{'; '.join(told)}")
        if not self.proof:
            lines.append("  - Each order in which the versions of their keys can be written closes a cycle.")
        return "\n".join(lines)

    def _case(self, order: WriteOrder | None) -> str:
        if order is None:
            return ""
        table = self._findings.table
        one, other = (
            table.show_value(int(table.value[_last_write(self._findings, row, order.key)]))
            for row in (order.earlier, order.later)
        )
        return f"If {one} was written to key {table.show_key(order.key)} before {other}: "


def _proof(findings: Findings, facts: OrderFacts, asked: str) -> list[Impossible]:
    """Which orders are impossible, each because of those before it; the last two are the two orders of one pair."""
    cycle = _cycle(findings, facts, asked)
    if cycle:
        return [Impossible(None, cycle)]
    known = dict.fromkeys(facts.ordered, ())
    lemmas: dict[WriteOrder, Impossible] = {}
    pairs = [
        (key, one, other)
        for (key, one), (again, other) in itertools.combinations(facts.writes, 2)
        if key == again and not {WriteOrder(key, one, other), WriteOrder(key, other, one)} & known.keys()
    ]
    while pairs:
        left = []
        for key, one, other in pairs:
            orders = WriteOrder(key, one, other), WriteOrder(key, other, one)
            closed = [
                Impossible(order, cycle)
                for order in orders
                if (cycle := _cycle(findings, facts._replace(ordered=[*facts.ordered, order]), asked))
            ]
            if len(closed) == 2:
                return _needed(facts, lemmas, closed)
            if closed:
                follows = orders[1] if closed[0].order == orders[0] else orders[0]
                lemmas[follows] = closed[0]
                facts = facts._replace(ordered=[*facts.ordered, follows])
            else:
                left.append((key, one, other))
        if len(left) == len(pairs):
            return []
        pairs = left
    return []


def _needed(facts: OrderFacts, lemmas: dict[WriteOrder, Impossible], last: list[Impossible]) -> list[Impossible]:
    """The last two, behind those whose orders their cycles use. Each rests on such as were proved before it, whatever `_used` names."""
    proved = [*lemmas.values(), *last]
    places = {order: place for place, order in enumerate(lemmas)}
    needed = set(range(len(lemmas), len(proved)))
    for place in reversed(range(len(proved))):
        if place in needed:
            used = [places[order] for order in _used(facts, proved[place].cycle) if order in places]
            needed.update(each for each in used if each < place)
    return [proved[place] for place in sorted(needed)]


def _used(facts: OrderFacts, cycle: Cycle) -> set[WriteOrder]:
    """The orders of versions that edges of a cycle rest on."""
    table = facts.table
    used = set()
    for step in cycle.steps:
        if step.kind in {kernels.WW, kernels.RW}:
            key = int(table.key[step.end])
            earlier = [each.writer for each in facts.reads if (each.reader, each.key) == (step.source, key)]
            used |= {WriteOrder(key, writer, step.target) for writer in [*earlier, step.source]}
    return used


def _cycle(findings: Findings, facts: OrderFacts, asked: str) -> Cycle | None:
    """The shortest cycle that the model forbids, if the versions are in the known order and nothing else is known."""
    edges = EdgeList(len(findings.table.operations))
    followers: dict[tuple[int, int], list[int]] = {}
    for order in facts.ordered:
        followers.setdefault((order.key, order.earlier), []).append(order.later)
        edges.add(order.earlier, order.later, kernels.WW, _last_write(findings, order.later, order.key))
    for key, row in facts.writes:
        followers.setdefault((key, INITIAL), []).append(row)
    for read in facts.reads:
        mop = _place_of(findings, read)
        if read.writer != INITIAL:
            edges.add(read.writer, read.reader, kernels.WR, mop)
        for later in followers.get((read.key, read.writer), ()):
            edges.add(read.reader, later, kernels.RW, mop)
    found = CycleReport()
    committed = findings.committed & False
    committed[facts.rows()] = True
    find_cycles(DependencyGraph(findings.table, edges), committed, found, BudgetMeter(Budget(seconds=None, bytes=None)))
    shown = [cycle for kind, cycle in found.shortest.items() if consistency.forbids(asked, kind)]
    return min(shown, key=lambda cycle: len(cycle.steps), default=None)


def _last_write(findings: Findings, row: int, key: int) -> int:
    return findings.table.steps(row, WRITE, key)[-1]


def _place_of(findings: Findings, read: ExternalRead) -> int:
    table = findings.table
    written = NIL if read.writer == INITIAL else int(table.value[_last_write(findings, read.writer, read.key)])
    versions = table.versions()
    return next(mop for mop in table.steps(read.reader, READ, read.key) if versions[mop] == written)
