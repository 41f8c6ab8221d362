"""Reads the cells of XLSX, XLS and ODS workbooks with python-calamine, which is imported on first use.

calamine allocates memory for every cell in the rectangle that encloses a sheet's data. One stray cell far from the
table can therefore cost a gigabyte. So for XLSX and ODS files, the size of each sheet is checked before loading. An
XLSX file with large gaps is first rewritten without its empty rows and columns.
"""

from __future__ import annotations

import io
import re
import zipfile
import zlib
from collections.abc import Iterator
from typing import Any, NamedTuple

from ...history import HistoryError
from .. import input_limits
from .rows import TableRow

ZIP_MAGIC = b"PK\x03\x04"
MAGICS = (ZIP_MAGIC, b"\xd0\xcf\x11\xe0")
_CELL_BYTES = 32
"""calamine allocates this many bytes for each cell in the rectangle around a sheet's data, even an empty cell."""
_SMALL_AREA = 100_000
_MAX_AREA_PER_FILLED_CELL = 4
"""Sets how sparse a sheet may be before it is rewritten without its empty rows and columns.

The rectangle around the sheet's data may have `_SMALL_AREA` cells, plus this many for each filled cell.
"""

_XLSX_DATA = re.compile(rb"<((?:\w+:)?)sheetData\b[^>/]*>")
_XLSX_TAG = re.compile(rb"<(?:\w+:)?(row|c)(?=[\s/>])([^<>]*)>")
_XLSX_CELL_END = re.compile(rb"</(?:\w+:)?c\s*>")
_XLSX_REFERENCE = re.compile(rb"""\sr\s*=\s*["']\$?([A-Za-z]{0,7})\$?(\d{1,10})["']""")
_ODS_TAG = re.compile(rb"<table:(table|table-row|table-cell|covered-table-cell)(?=[\s/>])([^<>]*)>")
_ODS_REPEATED = re.compile(rb"""-repeated\s*=\s*["'](\d{1,18})["']""")


def read_sheets(data: bytes) -> dict[str, list[TableRow]]:
    """Returns the rows that have content, by the name of their sheet.

    Raises `HistoryError` if the file is not a complete workbook.
    """
    import python_calamine as calamine

    try:
        compacted = None
        if data.startswith(ZIP_MAGIC):
            compacted = _compact_archive(data)
        workbook = calamine.load_workbook(io.BytesIO(compacted or data))
        return {
            name: _read_non_empty_rows(workbook.get_sheet_by_name(name), has_row_numbers=compacted is not None)
            for name in workbook.sheet_names
        }
    except (calamine.CalamineError, zipfile.BadZipFile, zlib.error, EOFError, RuntimeError) as error:
        raise HistoryError(f"not a workbook, or an incomplete one: {error}") from None


def _read_non_empty_rows(sheet: Any, *, has_row_numbers: bool) -> list[TableRow]:
    if sheet.start is None:
        return []
    _enforce_sheet_size_limit(sheet.height, sheet.width)
    rows = []
    # `iter_rows` begins with the first row of the sheet, even if that is empty.
    for number, cells in enumerate(input_limits.iter_with_budget_checks(sheet.iter_rows()), 1):
        if cells.count("") == len(cells):
            continue
        if has_row_numbers:
            rows.append(TableRow(int(cells[0]), cells[1:]))
        else:
            rows.append(TableRow(number, cells))
    return rows


def _enforce_sheet_size_limit(rows: int, columns: int) -> None:
    if rows * columns > input_limits.MAX_SHEET_CELLS:
        raise HistoryError(
            f"a sheet spans {rows:,} rows and {columns:,} columns, more than the limit of "
            f"{input_limits.MAX_SHEET_CELLS:,} "
            "cells: delete stray cells outside the table, or save the table as CSV"
        )
    input_limits.raise_if_over_memory_budget(rows * columns * _CELL_BYTES)


def _compact_archive(data: bytes) -> bytes | None:
    """Returns a copy of a zipped workbook without its empty rows and columns, or None if no sheet is mostly empty.

    Raises `HistoryError` if the workbook is too large.
    """
    with zipfile.ZipFile(io.BytesIO(data)) as archive:
        size = sum(member.file_size for member in archive.infolist())
        if size > input_limits.MAX_WORKBOOK_BYTES:
            raise HistoryError(
                f"the workbook unpacks to {size:,} bytes, more than the limit of "
                f"{input_limits.MAX_WORKBOOK_BYTES >> 30} GiB: save the table as CSV"
            )
        input_limits.raise_if_over_memory_budget(size)
        members = {member.filename: archive.read(member) for member in archive.infolist()}
    _enforce_ods_size_limits(members.get("content.xml", b""))
    sheets = [name for name, content in members.items() if _XLSX_DATA.search(content)]
    # `_has_large_gaps` also enforces the size limit, so it must run for every sheet.
    sparse_sheets = [name for name in sheets if _has_large_gaps(members[name])]
    if not sparse_sheets:
        return None
    copy = io.BytesIO()
    with zipfile.ZipFile(copy, "w") as archive:
        for name, content in members.items():
            if name in sheets:
                content = _remove_empty_rows_and_columns(content)
            archive.writestr(name, content)
    return copy.getvalue()


class _Cell(NamedTuple):
    """A filled cell of an XLSX sheet. Rows and columns count from 1."""

    row: int
    column: int
    tag: re.Match[bytes]


def _iter_xlsx_cells(sheet: bytes) -> Iterator[_Cell]:
    """Yields the filled cells of a sheet.

    The XML may omit the address of a cell (such as "B7") or of a row. That cell or row then comes right after the
    previous one.
    """
    row = column = 0
    for tag in input_limits.iter_with_budget_checks(_XLSX_TAG.finditer(sheet)):
        reference = _XLSX_REFERENCE.search(tag[2])
        if tag[1] == b"row":
            if reference:
                row = int(reference[2])
            else:
                row += 1
            column = 0
            continue
        if reference:
            cell_row = int(reference[2])
            column = _column_number(reference[1])
        else:
            cell_row = row
            column += 1
        if not tag[2].endswith(b"/"):  # A self-closing tag is an empty cell.
            yield _Cell(cell_row, column, tag)


def _has_large_gaps(sheet: bytes) -> bool:
    """Checks whether a sheet's filled cells are so far apart that loading the empty ones would waste much memory.

    Raises `HistoryError` if the sheet would be too large even without its empty rows and columns.
    """
    rows = set()
    columns = set()
    filled = 0
    for cell in _iter_xlsx_cells(sheet):
        rows.add(cell.row)
        columns.add(cell.column)
        filled += 1
    _enforce_sheet_size_limit(len(rows), len(columns))
    area = max(rows, default=0) * max(columns, default=0)
    return area > min(input_limits.MAX_SHEET_CELLS, _SMALL_AREA + _MAX_AREA_PER_FILLED_CELL * filled)


def _remove_empty_rows_and_columns(sheet: bytes) -> bytes:
    """Rewrites a sheet without its empty rows and columns. A new first column holds the original row numbers."""
    by_row: dict[int, list[_Cell]] = {}
    for cell in _iter_xlsx_cells(sheet):
        by_row.setdefault(cell.row, []).append(cell)
    columns = sorted({cell.column for cells in by_row.values() for cell in cells})
    letters = {column: _column_letters(number) for number, column in enumerate(columns, 2)}
    opening = _XLSX_DATA.search(sheet)
    assert opening is not None
    parts = [sheet[: opening.end()]]
    for number, row in enumerate(sorted(by_row), 1):
        parts.append(b'<row r="%d"><c r="A%d"><v>%d</v></c>' % (number, number, row))
        for _, column, tag in by_row[row]:
            end = _XLSX_CELL_END.search(sheet, tag.end())
            if end is None:
                raise HistoryError("not a workbook, or an incomplete one: a cell does not end", row)
            attributes = _XLSX_REFERENCE.sub(b"", tag[2])
            content = sheet[tag.end() : end.start()]
            parts.append(b'<c r="%s%d"%s>%s</c>' % (letters[column], number, attributes, content))
        parts.append(b"</row>")
    parts.append(b"</%ssheetData></%sworksheet>" % (opening[1], opening[1]))
    return b"".join(parts)


def _column_number(letters: bytes) -> int:
    number = 0
    for letter in letters.upper():
        number = 26 * number + letter - ord("A") + 1
    return number


def _column_letters(number: int) -> bytes:
    letters = b""
    while number:
        number, digit = divmod(number - 1, 26)
        letters = bytes([ord("A") + digit]) + letters
    return letters


def _enforce_ods_size_limits(content: bytes) -> None:
    """Raises an error if a sheet of an ODS file has too many cells to load.

    The file's size does not show this, because one XML element can stand for any number of repeated rows or cells.
    """
    row = column = width = 0
    for tag in input_limits.iter_with_budget_checks(_ODS_TAG.finditer(content)):
        count = 1
        if repeated := _ODS_REPEATED.search(tag[2]):
            count = int(repeated[1])
        if tag[1] == b"table":
            row = width = 0
        elif tag[1] == b"table-row":
            row += count
            column = 0
        else:
            column += count
            if b"value" in tag[2]:
                width = max(width, column)
                _enforce_sheet_size_limit(row, width)
