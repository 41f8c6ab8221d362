"""Parses table cells, as people and spreadsheets write them, into values and event types."""

from __future__ import annotations

import ast
import json
import re
import unicodedata
from datetime import date, time, timedelta
from decimal import Decimal
from typing import Any

from ...history import FAIL, INFO, INVOKE, OK
from ..edn import EdnError, parse_first_value

_NULL_WORDS = frozenset({"", "nil", "<nil>", "(nil)", "null", "none"})
_BOOLEANS = {"true": True, "false": False}
_SPECIAL_WORDS = _NULL_WORDS | set(_BOOLEANS)
_INTEGER = re.compile(r"[+-]?(0|[1-9]\d*)(\.0+)?")
_DECIMAL = re.compile(r"[+-]?\d+\.\d+")
_GROUPED_DIGITS = re.compile(r"-?[1-9]\d{0,2}([.,' \u202f]\d{3})+")
"""Matches numbers such as 1.250, whose separator marks thousands in some locales and a fraction in others."""
_SPREADSHEET_ERRORS = frozenset({"#DIV/0!", "#N/A", "#NAME?", "#NULL!", "#NUM!", "#REF!", "#VALUE!"})
_SCIENTIFIC = re.compile(r"[+-]?\d([.,](?P<digits>\d+))?E(?P<exponent>[+-]\d+)")
"""Matches scientific notation as spreadsheets write it. It does not match an identifier such as 12e4."""
_MIN_LOSSY_EXPONENT = 11
"""Spreadsheets drop digits when they export a number with this exponent or a larger one."""
_EVENT_TYPES = {
    **dict.fromkeys(("invoke", "invoked", "invocation", "call", "request", "start", "begin"), INVOKE),
    **dict.fromkeys(("ok", "success", "succeeded", "successful", "done", "completed", "return", "response"), OK),
    "fail": FAIL,
    **dict.fromkeys(("info", "unknown", "indeterminate", "timeout", "timed out", "pending"), INFO),
}
_AMBIGUOUS_FAILURES = frozenset({"failed", "failure", "error"})
"""These words do not show whether the operation had no effect (`fail`) or may have had one (`info`)."""


class CellError(ValueError):
    """Raised for an ambiguous or malformed cell. The message explains how to write the cell unambiguously."""


def strip_and_lowercase_cell(cell: Any) -> str:
    """Returns a cell as stripped, lowercase text, for comparing it with known words. An empty cell gives ""."""
    if cell is None:
        return ""
    return unicodedata.normalize("NFKC", str(cell)).strip().casefold()


def is_filled(cell: Any) -> bool:
    return bool(cell.strip()) if isinstance(cell, str) else cell is not None


def parse_cell_value(cell: Any) -> Any:
    """Parses a number, a boolean, null, or a collection in JSON, Python or EDN syntax. Other text stays a string.

    Raises `CellError` if the cell is ambiguous.
    """
    if isinstance(cell, float) and cell.is_integer():
        return int(cell)  # Spreadsheets store all numbers as floats.
    if not isinstance(cell, str):
        return cell
    if cell.isascii():  # Most cells are plain numbers or words.
        if cell.isdigit() and cell[0] != "0":
            return int(cell)
        if cell[:1].isalpha() and cell.lower().rstrip() not in _SPECIAL_WORDS:
            return cell.rstrip()
    text = unicodedata.normalize("NFC", cell).replace("\u00a0", " ").strip()
    # Numbers typed on a Chinese or Japanese keyboard may have full-width digits or a Unicode minus sign. Convert these
    # characters to ASCII.
    number_text = unicodedata.normalize("NFKC", text).replace("\u2212", "-")
    if _GROUPED_DIGITS.fullmatch(number_text):
        digits = re.sub(r"[^0-9-]", "", number_text)
        raise CellError(f"{text!r} may mean {digits} or a fraction: write numbers without thousands separators")
    if text in _SPREADSHEET_ERRORS:
        raise CellError(f"{text} is an error of the spreadsheet, not a value")
    if text.casefold() in _NULL_WORDS:
        return None
    if text.casefold() in _BOOLEANS:
        return _BOOLEANS[text.casefold()]
    if _INTEGER.fullmatch(number_text):
        return int(number_text.partition(".")[0])
    if _DECIMAL.fullmatch(number_text):
        return float(number_text)
    if (number := parse_scientific_notation(number_text)) is not None:
        return parse_cell_value(float(number))
    if text[0] in '[{("#' and len(text) > 1:
        return _parse_literal(text)
    return text


def parse_cell_of_unknown_column(cell: Any) -> Any:
    """Parses a cell from a non-standard column of a table.

    An ambiguous cell is kept as text instead of causing an error, because most models never look at these columns.
    """
    try:
        value = parse_cell_value(cell)
    except CellError:
        return cell
    if isinstance(value, date | time | timedelta):
        return str(value)
    return value


def parse_scientific_notation(text: str) -> Decimal | None:
    """Parses a number such as 1.5E+03, or returns None for other text.

    Raises `CellError` if it seems to be a large number that a spreadsheet has rounded.
    """
    match = _SCIENTIFIC.fullmatch(text)
    if match is None:
        return None
    if int(match["exponent"]) >= _MIN_LOSSY_EXPONENT > len(match["digits"] or ""):
        raise CellError(
            f"{text} has lost digits in a spreadsheet: format the column as text or as a number, and save it again"
        )
    return Decimal(text.replace(",", "."))


def _parse_literal(text: str) -> Any:
    """Parses a collection or a quoted string as JSON, Python or EDN. Returns the text itself if all three fail."""
    for parse in (json.loads, ast.literal_eval):
        try:
            value = parse(text)
        except (ValueError, SyntaxError, RecursionError, MemoryError):
            continue
        if isinstance(value, tuple):
            return list(value)
        return value
    try:
        value, trailing_text = parse_first_value(text)
    except (EdnError, ValueError, RecursionError):
        return text
    if trailing_text.strip():
        return text
    return value


def is_status_word(cell: Any) -> bool:
    """Checks whether a cell could be an event type or a status, such as "call", "ok" or "failed"."""
    word = strip_and_lowercase_cell(cell).removeprefix(":")
    return word in _EVENT_TYPES or word in _AMBIGUOUS_FAILURES


def is_failure_word(cell: Any) -> bool:
    """Checks whether a cell suggests that the operation did not succeed, as "error" and "timeout" do."""
    word = strip_and_lowercase_cell(cell).removeprefix(":")
    return word in _AMBIGUOUS_FAILURES or _EVENT_TYPES.get(word) in {FAIL, INFO}


def normalize_event_type(word: Any) -> Any:
    """Translates a word such as "call" or "timeout" into an event type. Other values are returned unchanged."""
    return _EVENT_TYPES.get(strip_and_lowercase_cell(word), word)


def parse_event_type(cell: Any) -> str:
    """Returns invoke, ok, fail or info. Raises `CellError` if the cell is unknown or ambiguous."""
    word = strip_and_lowercase_cell(cell).removeprefix(":")
    if word == "true":
        # The outcome may come from a boolean column, such as one named "success".
        return OK
    if word not in _EVENT_TYPES:
        raise CellError(
            f"{str(cell)!r} does not say how the operation ended: expected ok, fail (it certainly did nothing) or "
            "info (the outcome is unknown)"
        )
    return _EVENT_TYPES[word]
