"""Draws the picture of a story as lines of text, for the terminal."""

from __future__ import annotations

from rich.cells import cell_len, set_cell_size

from splitbrain.checker.terminal_escaping import escape_control_characters
from splitbrain.harness.reports.overview.picture import Picture, Row
from splitbrain.harness.util.units import SECOND

MIN_COLUMNS = 3
GAP = "  "


def format_picture(picture: Picture, width: int) -> list[str]:
    """Leaves out the least important moments until the lines fit into `width`."""
    count = len(picture.moments)
    lines = _format_columns(picture, count)
    while count > MIN_COLUMNS and max(map(cell_len, lines)) > width:
        count -= 1
        lines = _format_columns(picture, count)
    return lines


def _format_columns(picture: Picture, count: int) -> list[str]:
    columns = [["", "", *(row.node or "?" for row in picture.rows)]]
    for moment in picture.list_columns(count):
        cells = [moment.text if row.node in moment.nodes else "." for row in picture.rows]
        columns.append([f"{moment.at_ns / SECOND:.3f} s", moment.caption, *cells])
    if picture.has_last_reads:
        columns.append(["last read", "", *map(_format_last_read, picture.rows)])
    padded_columns = []
    for column in columns:
        cells = [escape_control_characters(cell) for cell in column]
        column_width = max(map(cell_len, cells))
        padded_columns.append([set_cell_size(cell, column_width) for cell in cells])
    return [GAP.join(line).rstrip() for line in zip(*padded_columns, strict=True)]


def _format_last_read(row: Row) -> str:
    if row.last_read is None:
        return row.note or "."
    return f"{row.last_read.text} ({row.note})" if row.note else row.last_read.text
