"""Reads tables from spreadsheets: CSV with any usual separator, and workbooks."""

from __future__ import annotations

import csv
import io
import re
from itertools import islice

from ...history import History, HistoryError
from ...ignored import Ignored, IgnoredKind
from .. import limits
from ..source import HEAD_BYTES, Source
from . import workbooks
from .cells import normalize_cell
from .rows import MAX_HEADER_SEARCH_ROWS, TableRow, find_header, header_width, read_table

_SEPARATORS = ",;\t|"
_RULE = re.compile(r":?-+:?")


def detect_separator(text: str) -> str | None:
    """What separates the fields: that which finds the names of the most columns; None if no row names those of operations."""
    found = {}
    for separator in _SEPARATORS:
        rows = _rows(text[:HEAD_BYTES], separator, MAX_HEADER_SEARCH_ROWS)
        place = find_header(rows)
        if place is not None:
            found[separator] = len(rows[place].cells)
    return max(found, key=found.__getitem__, default=None)


def _rows(text: str, separator: str, most: int | None = None) -> list[TableRow]:
    """The rows of a text; the rule below the names of a table in Markdown is left out."""
    lines = csv.reader(io.StringIO(text, newline=""), delimiter=separator, skipinitialspace=True, strict=most is None)
    rows = []
    try:
        for cells in limits.within_budget(islice(lines, most)):
            framed = separator == "|" and len(cells) > 1 and not cells[0] + cells[-1]
            inner = [cell.strip() for cell in (cells[1:-1] if framed else cells)]
            if not inner or not all(map(_RULE.fullmatch, inner)):
                rows.append(TableRow(lines.line_num, inner))
    except csv.Error as error:
        if most is None:
            raise HistoryError(f"not CSV: {error}", lines.line_num) from None
    return rows


def load_csv(source: Source) -> History:
    """The history in a table of text. Raises `HistoryError`."""
    text = source.text()
    separator = detect_separator(text)
    if separator is None:
        raise HistoryError(_NO_HEADING, 1)
    # The limit is global, and its default is too small for a read of a large set.
    csv.field_size_limit(max(csv.field_size_limit(), limits.MAX_LINE_BYTES))
    rows = _rows(text, separator)
    place = find_header(rows)
    assert place is not None
    return read_table(rows, place, decimal_comma=separator == ";")


_NO_HEADING = "no row names the columns: expected names such as process, function, key, value, result, start and end"


def load_workbook(source: Source) -> History:
    """The history in the one sheet of a workbook that holds a table of operations. Raises `HistoryError`."""
    sheets = workbooks.read_sheets(source.read_bytes())
    found = {name: place for name, rows in sheets.items() if (place := find_header(rows)) is not None}
    if not found:
        raise HistoryError(f"in no sheet ({', '.join(sheets)}) {_NO_HEADING}")
    if len(found) > 1:
        raise HistoryError(
            f"several sheets hold operations ({', '.join(found)}): save the right one as a separate file"
        )
    ((name, place),) = found.items()
    rows, outside = _crop(sheets[name], place)
    history = read_table(rows, place)
    history.ignored += outside
    history.ignored += [Ignored(IgnoredKind.SHEET, other) for other in sheets if other != name and sheets[other]]
    return history


def _crop(rows: list[TableRow], heading_index: int) -> tuple[list[TableRow], list[Ignored]]:
    """Cuts off the cells to the right of the named columns, such as notes, and lists them as ignored."""
    width = header_width(rows[heading_index].cells)
    body = rows[heading_index:]
    lines = [row.number for row in body if any(map(normalize_cell, row.cells[width:]))]
    outside = [Ignored(IgnoredKind.LINE, "cells to the right of the table", len(lines), lines[0])] if lines else []
    return [*rows[:heading_index], *(TableRow(row.number, row.cells[:width]) for row in body)], outside
