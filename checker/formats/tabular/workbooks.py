"""Reads the cells of workbooks: XLSX with openpyxl, and the other formats with python-calamine.

calamine allocates memory for every cell in the rectangle that encloses a sheet's data, so one stray cell far from the
table can cost a gigabyte. openpyxl streams the rows instead. Both are imported on first use.
"""

from __future__ import annotations

import io
import warnings
import zipfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from datetime import datetime, time
from typing import Any

from ...budget import OutOfBudgetError
from ...history import HistoryError
from .. import input_limits
from .rows import TableRow

ZIP_MAGIC = b"PK\x03\x04"
MAGICS = (ZIP_MAGIC, b"\xd0\xcf\x11\xe0")
_CELL_BYTES = 32
_ODS_TYPE = b"opendocument.spreadsheet"
_HEAD_BYTES = 128
_XLSX_WORKBOOK = "xl/workbook.xml"
_XLSX_NAMESPACE = b"http://schemas.openxmlformats.org/spreadsheetml/2006/main"
"""Excel's rare "Strict Open XML" has another namespace, which only calamine reads."""


def read_sheets(data: bytes) -> dict[str, list[TableRow]]:
    """Returns the rows that have content, by the name of their sheet.

    Raises `HistoryError` if the file is not a complete workbook, or is too large.
    """
    try:
        if data.startswith(ZIP_MAGIC):
            with zipfile.ZipFile(io.BytesIO(data)) as archive:
                _enforce_archive_size_limit(archive)
                if _XLSX_WORKBOOK in archive.namelist() and _XLSX_NAMESPACE in archive.read(_XLSX_WORKBOOK):
                    return _read_with_openpyxl(data, has_formulas=_has_formulas(archive))
        return _read_with_calamine(data)
    except (HistoryError, OutOfBudgetError, MemoryError, ImportError):
        raise
    except Exception as error:  # noqa: BLE001 - openpyxl passes on whatever a damaged file causes
        problem = f"not a workbook, or an incomplete one: {error}"
        if _ODS_TYPE in data[:_HEAD_BYTES]:  # calamine gives the same error for a sheet that exceeds its own limit.
            problem += "; or a sheet is over the size limit: delete stray cells outside the table"
        raise HistoryError(problem) from None


def _has_formulas(archive: zipfile.ZipFile) -> bool:
    return any(b"</f>" in archive.read(name) for name in archive.namelist() if name.startswith("xl/worksheets/"))


def _read_with_openpyxl(data: bytes, *, has_formulas: bool) -> dict[str, list[TableRow]]:
    with input_limits.exempt_from_memory_budget():
        import openpyxl

    with (
        warnings.catch_warnings(action="ignore"),  # They concern styles and other parts that hold no data.
        closing(openpyxl.load_workbook(io.BytesIO(data), read_only=True, data_only=True, keep_links=False)) as workbook,
    ):
        if has_formulas:
            with closing(openpyxl.load_workbook(io.BytesIO(data), read_only=True, keep_links=False)) as formulas:
                for sheets in zip(formulas.worksheets, workbook.worksheets, strict=True):
                    _require_results(*sheets)
        return {sheet.title: _collect_rows(_iter_openpyxl_rows(sheet)) for sheet in workbook.worksheets}


def _require_results(formulas: Any, results: Any) -> None:
    """A program that writes formulas does not calculate them. They would read as nil."""
    formulas.reset_dimensions()
    results.reset_dimensions()
    for rows in input_limits.iter_with_budget_checks(zip(formulas.iter_rows(), results.iter_rows(), strict=True)):
        for formula, result in zip(*rows, strict=True):
            if formula.data_type == "f" and result.value is None and result.data_type == "n":  # "" has another type.
                raise HistoryError(
                    f"the formula in {formula.coordinate} of the sheet {formulas.title!r} has no result: open the file"
                    " in a spreadsheet program, and save it"
                )


def _iter_openpyxl_rows(sheet: Any) -> Iterator[list[Any]]:
    from openpyxl.utils.escape import unescape

    sheet.reset_dimensions()  # The size that a sheet declares may be wrong, and would then cut off rows.
    for row in sheet.iter_rows(values_only=True):
        cells = list(row)
        for column, cell in enumerate(row):
            if isinstance(cell, str):
                cells[column] = unescape(cell)
            elif isinstance(cell, datetime) and cell.time() == time.min:
                cells[column] = cell.date()  # A sheet stores a date without a time as midnight.
        yield cells


def _read_with_calamine(data: bytes) -> dict[str, list[TableRow]]:
    import python_calamine

    workbook = python_calamine.load_workbook(io.BytesIO(data))
    sheets = {}
    for name in workbook.sheet_names:
        sheet = workbook.get_sheet_by_name(name, load_merged_cells=False)
        _enforce_sheet_size_limit(sheet.height, sheet.width)
        sheets[name] = [] if sheet.start is None else _collect_rows(sheet.iter_rows())
    return sheets


def _collect_rows(rows: Iterable[Sequence[Any]]) -> list[TableRow]:
    """Takes a sheet's rows from the first, and leaves out the empty rows and columns."""
    filled_rows = {}
    for number, cells in enumerate(input_limits.iter_with_budget_checks(rows), 1):
        if cells and (filled := {column: cell for column, cell in enumerate(cells) if cell not in (None, "")}):
            filled_rows[number] = filled
    columns = sorted(set().union(*filled_rows.values()))
    _enforce_sheet_size_limit(len(filled_rows), len(columns))
    return [TableRow(number, [cells.get(column, "") for column in columns]) for number, cells in filled_rows.items()]


def _enforce_sheet_size_limit(rows: int, columns: int) -> None:
    if rows * columns > input_limits.MAX_SHEET_CELLS:
        raise HistoryError(
            f"a sheet spans {rows:,} rows and {columns:,} columns, more than the limit of "
            f"{input_limits.MAX_SHEET_CELLS:,} "
            "cells: delete stray cells outside the table, or save the table as CSV"
        )
    input_limits.raise_if_over_memory_budget(rows * columns * _CELL_BYTES)


def _enforce_archive_size_limit(archive: zipfile.ZipFile) -> None:
    size = sum(member.file_size for member in archive.infolist())
    if size > input_limits.MAX_WORKBOOK_BYTES:
        raise HistoryError(
            f"the workbook unpacks to {size:,} bytes, more than the limit of "
            f"{input_limits.MAX_WORKBOOK_BYTES >> 30} GiB: save the table as CSV"
        )
    input_limits.raise_if_over_memory_budget(size)
