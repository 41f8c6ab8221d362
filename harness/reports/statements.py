"""Finds the statements that the adapter has sent for the operations of a counterexample."""

from __future__ import annotations

import msgspec

from splitbrain.harness.adapters.clients.statements import STATEMENTS_FILE, StatementLog
from splitbrain.harness.reports.counterexample import find_dependency_cycle, list_counterexample_operations
from splitbrain.harness.reports.jsonl_files import iter_jsonl_records
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.util.text import format_count
from splitbrain.harness.util.units import SECOND

MAX_PRINTED_OPERATIONS = 4
MAX_PRINTED_STATEMENTS = 16


class SentStatements(msgspec.Struct, frozen=True):
    operation: str
    statements: list[str]


def list_sent_statements(run: RunFiles) -> list[SentStatements]:
    path = run.folder / STATEMENTS_FILE
    if not path.is_file():
        return []
    cycle = [operation for operation, _ in find_dependency_cycle(run)]
    titles = {}
    for number, operation in enumerate(cycle or list_counterexample_operations(run), start=1):
        period = f"{operation.start_ns / SECOND:.3f} to {operation.last_event_ns / SECOND:.3f} s"
        title = f"process {operation.invocation.process}, {period}, {operation.type}"
        titles[operation.invocation.op] = f"T{number}, {title}" if cycle else title
    statements = {log.op: log.statements for log in iter_jsonl_records(path, StatementLog) if log.op in titles}
    return [SentStatements(title, statements[op]) for op, title in titles.items() if op in statements]


def format_statements_for_terminal(operations: list[SentStatements]) -> list[str]:
    lines = []
    omitted_count = sum(len(sent.statements) for sent in operations)
    for sent in operations[-MAX_PRINTED_OPERATIONS:]:
        printed = sent.statements[:MAX_PRINTED_STATEMENTS]
        lines += [f"{sent.operation}:", *(f"  {statement};" for statement in printed)]
        if printed != sent.statements:
            lines.append("  …")
        omitted_count -= len(printed)
    if omitted_count:
        lines.append(f"and {format_count(omitted_count, 'more statement')}, in the report")
    return lines
