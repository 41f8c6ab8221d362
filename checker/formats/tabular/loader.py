"""Reads tables from CSV files with any common separator, and from workbooks."""

from __future__ import annotations

import csv
import io
import re
from itertools import islice

from ...garbage_collection import pause_cycle_collector
from ...history import OPS_PER_BLOCK, History, HistoryError
from ...ignored_input import Ignored, IgnoredKind
from .. import input_limits
from ..field_roles import FieldRoles
from ..source import HEAD_BYTES, Source
from . import workbooks
from .cell_parsing import strip_and_lowercase_cell
from .column_roles import is_header_row
from .rows import (
    MAX_HEADER_SEARCH_ROWS,
    TableRow,
    count_header_columns,
    read_history_from_table,
)

_SEPARATORS = ",;\t|"
_MARKDOWN_RULE = re.compile(r":?-+:?")
_NO_HEADER_MESSAGE = (
    "no row names the columns: expected names such as process, function, key, value, result, start and end, "
    "or --field NAME=ROLE for other names"
)


def detect_separator(text: str, fields: FieldRoles) -> str | None:
    """Guesses the CSV separator by trying each one and picking the one that yields the most header columns.

    Returns None if no separator yields a recognizable header row.
    """
    column_counts = {}
    for separator in _SEPARATORS:
        rows = _parse_rows(text[:HEAD_BYTES], separator, MAX_HEADER_SEARCH_ROWS)
        header_index = _find_and_rename_header(rows, FieldRoles(fields.roles))
        if header_index is not None:
            column_counts[separator] = len(rows[header_index].cells)
    return max(column_counts, key=column_counts.__getitem__, default=None)


def _find_and_rename_header(rows: list[TableRow], fields: FieldRoles) -> int | None:
    """Applies `fields` to the row that names the columns. Returns its index, or None if there is no such row."""
    for index, row in enumerate(rows[:MAX_HEADER_SEARCH_ROWS]):
        names = fields.rename_columns(row.cells)
        if is_header_row(names):
            rows[index] = TableRow(row.number, names)
            return index
    return None


def _parse_rows(text: str, separator: str, max_rows: int | None = None) -> list[TableRow]:
    """Splits CSV or a Markdown table into rows.

    If `max_rows` is given, syntax errors are ignored, because the text may then be only the start of the file.
    """
    is_strict = max_rows is None
    reader = csv.reader(io.StringIO(text, newline=""), delimiter=separator, skipinitialspace=True, strict=is_strict)
    rows = []
    try:
        for cells in input_limits.iter_with_budget_checks(islice(reader, max_rows)):
            if separator == "|" and len(cells) > 1 and not cells[0] and not cells[-1]:
                cells = cells[1:-1]  # A Markdown row starts and ends with the separator.
            cells = list(map(str.strip, cells))
            is_markdown_rule = cells and "-" in cells[0] and all(map(_MARKDOWN_RULE.fullmatch, cells))
            if not is_markdown_rule:
                rows.append(TableRow(reader.line_num, cells))
    except csv.Error as error:
        if is_strict:
            raise HistoryError(f"not CSV: {error}", reader.line_num) from None
    return rows


@pause_cycle_collector()
def load_csv(source: Source) -> History:
    """Reads a history from CSV or a Markdown table. Raises `HistoryError` if the table is not a valid history."""
    text = source.text()
    separator = detect_separator(text, source.fields)
    if separator is None:
        raise HistoryError(_NO_HEADER_MESSAGE, 1)
    # The csv module's field size limit is global, and its default is too small for a read of a large set.
    csv.field_size_limit(max(csv.field_size_limit(), input_limits.MAX_LINE_BYTES))
    rows = _parse_rows(text, separator)
    header_index = _find_and_rename_header(rows, source.fields)
    assert header_index is not None
    history = read_history_from_table(rows, header_index, decimal_comma=separator == ";")
    if len(history) < OPS_PER_BLOCK:
        return history
    return History.of_columns(history.columns, history.kept).with_notes_of(history)


def load_workbook(source: Source) -> History:
    """Reads a history from a workbook. Raises `HistoryError` unless exactly one sheet has a table of operations."""
    sheets = workbooks.read_sheets(source.read_bytes())
    header_indices = {}
    for name, rows in sheets.items():
        header_index = _find_and_rename_header(rows, source.fields)
        if header_index is not None:
            header_indices[name] = header_index
    if not header_indices:
        raise HistoryError(f"in no sheet ({', '.join(sheets)}) {_NO_HEADER_MESSAGE}")
    if len(header_indices) > 1:
        raise HistoryError(
            f"several sheets hold operations ({', '.join(header_indices)}): save the right one as a separate file"
        )
    ((name, header_index),) = header_indices.items()
    rows, ignored_cells = _crop_to_header(sheets[name], header_index)
    history = read_history_from_table(rows, header_index)
    history.ignored += ignored_cells
    history.ignored += [Ignored(IgnoredKind.SHEET, other) for other in sheets if other != name and sheets[other]]
    return history


def _crop_to_header(rows: list[TableRow], header_index: int) -> tuple[list[TableRow], list[Ignored]]:
    """Removes the cells to the right of the named columns, such as notes, and lists them as ignored."""
    width = count_header_columns(rows[header_index].cells)
    table = rows[header_index:]
    cropped_rows = rows[:header_index] + [TableRow(row.number, row.cells[:width]) for row in table]
    lines = [row.number for row in table if any(map(strip_and_lowercase_cell, row.cells[width:]))]
    if not lines:
        return cropped_rows, []
    return cropped_rows, [Ignored(IgnoredKind.LINE, "cells to the right of the table", len(lines), lines[0])]
