"""Describes transactions and dependency cycles in words, in Elle's format: "T1 < T2, because ..."."""

from __future__ import annotations

from typing import Any

from ..explain import text_formatting
from ..history import INFO, OK, Op
from .cycles import Cycle, CycleStep
from .inferred_dependencies import Findings
from .numba_graph_loops import PROCESS, REALTIME, RW, WR, WW
from .transaction_table import WRITE, TransactionTable

_MAX_ITEMS = 12
"""Limits the micro-operations that are printed for a transaction, and the elements that are printed for a list."""
_LEADING_STEPS = 16
_TRAILING_STEPS = 2
"""When a long cycle is printed, only its first `_LEADING_STEPS` and last `_TRAILING_STEPS` edges are shown."""
_EDGE_NAMES = {WW: "ww", WR: "wr", RW: "rw", PROCESS: "process", REALTIME: "realtime"}


def describe_cycle(cycle: Cycle, findings: Findings) -> str:
    """Lists the transactions of a cycle, and explains why each one precedes the next."""
    steps = rotate_cycle_for_display(cycle)
    names = _name_transactions(steps)
    omitted = range(_LEADING_STEPS, len(steps) - _TRAILING_STEPS)
    is_shortened = len(omitted) > 1
    omitted_names = set()
    if is_shortened:
        omitted_names = {f"T{index + 1}" for index in omitted}
        steps = steps[:_LEADING_STEPS] + steps[-_TRAILING_STEPS:]
    definitions = [
        f"  {name} = {describe_transaction(findings.table, txn)}"
        for txn, name in names.items()
        if name not in omitted_names
    ]
    deductions = [f"  - {describe_dependency_edge(step, findings, names)}." for step in steps[:-1]]
    deductions.append(f"  - However, {describe_dependency_edge(steps[-1], findings, names)}: a contradiction!")
    if is_shortened:
        ellipsis = f"  ... ({len(omitted):,} more)"
        definitions.insert(_LEADING_STEPS, ellipsis)
        deductions.insert(_LEADING_STEPS, ellipsis)
    return "\n".join(["Let:", *definitions, "Then:", *deductions])


def cycle_to_json(cycle: Cycle, findings: Findings) -> list[dict[str, str]]:
    """Returns one JSON object per edge of the cycle, with its two transactions, its type and an explanation."""
    steps = rotate_cycle_for_display(cycle)
    names = _name_transactions(steps)
    return [
        {
            "from": names[step.source],
            "to": names[step.target],
            "kind": _EDGE_NAMES[step.kind],
            "because": _explain_edge(step, findings, names),
        }
        for step in steps
    ]


def rotate_cycle_for_display(cycle: Cycle) -> tuple[CycleStep, ...]:
    """Chooses where the explanation of a cycle starts, and returns the cycle's steps in that order.

    The text presents the last step as the contradiction, so the most surprising step should come last. That is a
    real-time edge if there is one, and otherwise a process, rw or wr edge, in this order of preference.
    """
    steps = cycle.steps
    for kind in (REALTIME, PROCESS, RW, WR):
        for index, step in enumerate(steps):
            if step.kind == kind:
                return steps[index + 1 :] + steps[: index + 1]
    return steps


def _name_transactions(steps: tuple[CycleStep, ...]) -> dict[int, str]:
    return {step.source: f"T{number}" for number, step in enumerate(steps, 1)}


def describe_dependency_edge(step: CycleStep, findings: Findings, names: dict[int, str]) -> str:
    """Explains one edge of a dependency cycle as "T1 < T2, because ...". `names` holds the transactions' labels."""
    return f"{names[step.source]} < {names[step.target]}, because {_explain_edge(step, findings, names)}"


def _explain_edge(step: CycleStep, findings: Findings, names: dict[int, str]) -> str:
    table = findings.table
    source = names[step.source]
    target = names[step.target]
    if step.kind == PROCESS:
        return f"process {table.operations[step.source].process} ran {source} before {target}"
    if step.kind == REALTIME:
        returned = _format_completion_time(table.operations[step.source])
        invoked = _format_invocation_time(table.operations[step.target])
        return f"{source} returned {returned}, before {target} was invoked {invoked}"
    verb = "appended" if findings.is_list_append else "wrote"
    if step.kind == WR:
        write = _find_observed_write(findings, step.source, step.first_mop)
    else:
        write = _find_overwriting_write(findings, step)
    key = table.format_key_of(write)
    value = table.format_written_value(write)
    if step.kind == WR:
        return f"{target} observed {value}, which {source} {verb} to key {key}"
    if step.kind == RW:
        return f"{source} did not observe {value}, which {target} {verb} to key {key}"
    earlier_value = table.format_written_value(_find_preceding_write(findings, step.source, write))
    return f"{target} {verb} {value} to key {key} after {source} {verb} {earlier_value}"


def _find_observed_write(findings: Findings, writer: int, read: int) -> int:
    """Returns the write in transaction `writer` that produced the version which `read` returned."""
    table = findings.table
    value = table.value[read]
    if findings.is_list_append:
        value = table.elements_of(read)[-1]
    return next(mop for mop in table.find_mops(writer, WRITE, int(table.key[read])) if table.value[mop] == value)


def _find_overwriting_write(findings: Findings, step: CycleStep) -> int:
    """Returns the write that overwrote a value, to explain a ww or rw dependency.

    The write belongs to the transaction that the edge points to.
    """
    table = findings.table
    if table.kind[step.last_mop] == WRITE and table.txn[step.last_mop] == step.target:
        return step.last_mop
    # This is an anti-dependency (rw): a read missed a write of the transaction `step.target`. The graph stores only the
    # read, so look up the write. For a register, it is the transaction's last write of the key. For a list, it is the
    # transaction's first append that the read lacks.
    read = step.first_mop
    writes = table.find_mops(step.target, WRITE, int(table.key[read]))
    position = findings.append_position
    if position is None:
        return writes[-1]
    elements = set(table.elements_of(read).tolist())
    missing_appends = [mop for mop in writes if int(table.value[mop]) not in elements]
    return min(missing_appends, key=lambda mop: (position[mop] < 0, int(position[mop]), mop))


def _find_preceding_write(findings: Findings, txn: int, later_write: int) -> int:
    """Returns the last write of the transaction `txn` that precedes `later_write` on the same key.

    The result is used to explain a write-write (ww) dependency.
    """
    writes = findings.table.find_mops(txn, WRITE, int(findings.table.key[later_write]))
    position = findings.append_position
    if position is None:
        return writes[-1]
    candidates = [mop for mop in writes if position[mop] >= 0]
    if position[later_write] >= 0:
        candidates = [mop for mop in candidates if position[mop] < position[later_write]]
    return max(candidates, key=lambda mop: int(position[mop]), default=writes[-1])


def describe_transaction(table: TransactionTable, txn: int) -> str:
    """Formats a transaction's micro-operations, its process and its invocation time."""
    op = table.operations[txn]
    has_results = op.type == OK
    mops = op.value
    if has_results:
        mops = op.result
    body = ", ".join(_format_micro_operation(mop, has_result=has_results) for mop in mops[:_MAX_ITEMS])
    if len(mops) > _MAX_ITEMS:
        body += f" and {len(mops) - _MAX_ITEMS} more"
    details = f"process {op.process}, invoked {_format_invocation_time(op)}"
    if op.type == INFO:
        details += ", outcome unknown"
    return f"[{body}] ({details})"


def _format_micro_operation(mop: Any, *, has_result: bool) -> str:
    function, key, value, *revision = mop
    function = str(function).removeprefix(":")
    if function == "append":
        text = f"append {_format_value(value)} to {_format_value(key)}"
    elif function not in {"r", "read"}:
        text = f"write {_format_value(value)} to {_format_value(key)}"
    elif has_result:
        text = f"read {_format_value(key)} as {_format_value(value)}"
    else:
        return f"read {_format_value(key)}"
    if revision:
        text += f" at revision {revision[0]}"
    return text


def _format_value(value: Any) -> str:
    if value is None:
        return "nil"
    if not isinstance(value, list | tuple):
        return str(value)
    items = [_format_value(item) for item in value]
    if len(items) > _MAX_ITEMS:
        items = [*items[:3], "...", *items[-5:]]
    return "[" + " ".join(items) + "]"


def _format_invocation_time(op: Op) -> str:
    return _format_time(op.invoke_time, op.invoke_index, op.invoked)


def _format_completion_time(op: Op) -> str:
    return _format_time(op.return_time, op.return_index, op.returned)


def _format_time(time_ns: int | None, recorded_index: int | None, event_index: int | None) -> str:
    if time_ns is not None and recorded_index is not None:
        return f"at {time_ns / 1e9:.6f} s"  # Print microseconds, because transactions are often only that far apart.
    return text_formatting.format_event_time(time_ns, recorded_index, event_index)
