"""What a cell of a table means, as people and spreadsheets write it: a value, or how an operation ended."""

from __future__ import annotations

import ast
import json
import re
import unicodedata
from datetime import date, time, timedelta
from decimal import Decimal
from typing import Any

from ...history import FAIL, INFO, INVOKE, OK
from ..edn import EdnError, read_first_form

_NOTHING = frozenset({"", "nil", "<nil>", "(nil)", "null", "none"})
_TRUTH = {"true": True, "false": False}
_WHOLE = re.compile(r"[+-]?(0|[1-9]\d*)(\.0+)?")
_FRACTION = re.compile(r"[+-]?\d+\.\d+")
_GROUPED = re.compile(r"-?[1-9]\d{0,2}([.,' \u202f]\d{3})+")
"""Numbers that some read with separators of thousands, and others with a fraction."""
_BROKEN = frozenset({"#DIV/0!", "#N/A", "#NAME?", "#NULL!", "#NUM!", "#REF!", "#VALUE!"})
_EXPONENT = re.compile(r"[+-]?\d([.,](?P<digits>\d+))?E(?P<exponent>[+-]\d+)")
"""Numbers as spreadsheets shorten them; an identifier such as 12e4 is none."""
_SHORTENED = 11
"""From this exponent on spreadsheets write numbers with fewer digits than they have."""
_ENDS = {
    **dict.fromkeys(("invoke", "invoked", "invocation", "call", "request", "start", "begin"), INVOKE),
    **dict.fromkeys(("ok", "success", "succeeded", "successful", "done", "completed", "return", "response"), OK),
    **dict.fromkeys(("fail",), FAIL),
    **dict.fromkeys(("info", "unknown", "indeterminate", "timeout", "timed out", "pending"), INFO),
}
_UNCLEAR = frozenset({"failed", "failure", "error"})


class CellError(ValueError):
    """A cell that can't be read for certain; says what would be clear."""


def normalize_cell(cell: Any) -> str:
    """A cell as plain text in small letters, for words such as names of functions."""
    return "" if cell is None else unicodedata.normalize("NFKC", str(cell)).strip().casefold()


def parse_value(cell: Any) -> Any:
    """The value in a cell: a number, a truth value, nothing, a list or map in JSON, Python or EDN, else its text. Raises `CellError`."""
    if isinstance(cell, float) and cell.is_integer():
        return int(cell)  # spreadsheets know no other numbers
    if not isinstance(cell, str):
        return cell
    text = unicodedata.normalize("NFC", cell).replace("\u00a0", " ").strip()
    # Numbers as keyboards for other scripts write them.
    plain = unicodedata.normalize("NFKC", text).replace("\u2212", "-")
    if _GROUPED.fullmatch(plain):
        raise CellError(
            f"{text!r} may mean {re.sub(r'[^0-9-]', '', plain)} or a fraction: write numbers without separators of thousands"
        )
    if text in _BROKEN:
        raise CellError(f"{text} is an error of the spreadsheet, not a value")
    if text.casefold() in _NOTHING:
        return None
    if text.casefold() in _TRUTH:
        return _TRUTH[text.casefold()]
    if _WHOLE.fullmatch(plain):
        return int(plain.partition(".")[0])
    if _FRACTION.fullmatch(plain):
        return float(plain)
    if (whole := parse_scientific(plain)) is not None:
        return parse_value(float(whole))
    return _composed(text) if text[0] in '[{("#' and len(text) > 1 else text


def parse_extra_value(cell: Any) -> Any:
    """Reads a cell of an extra column. An ambiguous cell stays text, because most models never look at it."""
    try:
        value = parse_value(cell)
    except CellError:
        return cell
    return str(value) if isinstance(value, date | time | timedelta) else value


def parse_scientific(text: str) -> Decimal | None:
    """The number that a spreadsheet has written with an exponent; None for any other text. Raises `CellError`."""
    match = _EXPONENT.fullmatch(text)
    if match is None:
        return None
    if int(match["exponent"]) >= _SHORTENED > len(match["digits"] or ""):
        raise CellError(
            f"{text} has lost digits in a spreadsheet: format the column as text or as a number, and save it again"
        )
    return Decimal(text.replace(",", "."))


def _composed(text: str) -> Any:
    """A list, a map or a quoted text; what is none of them stays as it is."""
    for read in (json.loads, ast.literal_eval):
        try:
            value = read(text)
        except (ValueError, SyntaxError, RecursionError, MemoryError):
            continue
        return list(value) if isinstance(value, tuple) else value
    try:
        value, rest = read_first_form(text)
    except (EdnError, ValueError, RecursionError):
        return text
    return text if rest.strip() else value


def is_status_word(cell: Any) -> bool:
    """Whether a cell may say how an operation ended, or that it began."""
    word = normalize_cell(cell).removeprefix(":")
    return word in _ENDS or word in _UNCLEAR


def is_failure_word(cell: Any) -> bool:
    """Whether an answer may be none, but say that the operation went wrong."""
    word = normalize_cell(cell).removeprefix(":")
    return word in _UNCLEAR or _ENDS.get(word) in {FAIL, INFO}


def normalize_event_type(word: Any) -> Any:
    """Translates a word such as "call" or "timeout" into the type of an event. Other values are returned unchanged."""
    return _ENDS.get(normalize_cell(word), word)


def parse_event_type(cell: Any) -> str:
    """The type of an event: invoke, ok, fail or info. Raises `CellError`."""
    word = normalize_cell(cell).removeprefix(":")
    if word == "true":  # of a column "success"
        return OK
    if word not in _ENDS:
        raise CellError(
            f"{str(cell)!r} does not say how the operation ended: expected ok, fail (it certainly did nothing) or info (the outcome is unknown)"
        )
    return _ENDS[word]
