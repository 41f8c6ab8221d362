"""Reads and writes events as JSON: Splitbrain's format with one object per line, and elle-cli's single array."""

from __future__ import annotations

import json
import re
from decimal import Decimal
from typing import Any, BinaryIO

import msgspec

from ..history import History, HistoryError
from .reader_helpers import NumberedEvents, TruncatedInputError, iter_numbered_lines, make_malformed_line_error
from .tabular.column_roles import is_time_column_name
from .writer_helpers import convert_micro_op_names_for_output, iter_events, require_json_representable

_HIGH_PRECISION_NUMBER = re.compile(r"[1-9]\d{8,}\.\d{7}")
"""Matches a number that has more significant digits than a float can store."""
_OBJECT_START = re.compile(r"\s*\{")
_TRAILING_COMMA = re.compile(r",\s*(?:[]}]|$)")
_SEPARATOR = re.compile(r"[\s,]*")


def read_events(text: str) -> NumberedEvents:
    """Yields one event per line. Invalid JSON raises `HistoryError`, or `TruncatedInputError` in the last line."""
    decoder = json.JSONDecoder(parse_constant=convert_nan_or_infinity_to_string)
    for number, line, is_last in iter_numbered_lines(text):
        if not line.strip():
            continue
        try:
            yield number, _restore_precise_times(decoder.decode(line), line)
        except ValueError as error:
            message = f"expected one JSON object per line, this is {line[:40]!r} ({_describe_error(error)})"
            raise make_malformed_line_error(message, number, is_last=is_last) from None


def _describe_error(error: ValueError) -> str:
    """The decoder sees a single line, so its own message would always name line 1."""
    if not isinstance(error, json.JSONDecodeError):
        return str(error)
    # Depending on its version, Python points at the comma or at the bracket.
    comma = error.doc.rfind(",", 0, error.pos + 1)
    if (match := _TRAILING_COMMA.match(error.doc, comma)) and error.pos < match.end():
        return f"a stray comma in column {comma + 1}"
    return f"{error.msg}: column {error.colno}"


def _restore_precise_times(event: Any, text: str) -> Any:
    """Re-parses times as `Decimal` if a float would round them, as with epoch seconds that have nine decimals."""
    if isinstance(event, dict) and "." in text and _HIGH_PRECISION_NUMBER.search(text):
        exact_event = json.loads(text, parse_float=Decimal, parse_constant=convert_nan_or_infinity_to_string)
        event |= {
            name: value
            for name, value in exact_event.items()
            if isinstance(value, Decimal) and is_time_column_name(name)
        }
    return event


def convert_nan_or_infinity_to_string(name: str) -> str:
    """Turns NaN and the infinities into strings such as `##NaN`, because a float NaN would not equal itself."""
    return f"##{name}"


def write_json_lines(history: History, file: BinaryIO) -> list[str]:
    """Writes the history losslessly as JSON lines. Raises `HistoryError` for a value that JSON cannot represent."""
    encoder = msgspec.json.Encoder()
    for event in iter_events(history):
        require_json_representable(event)
        file.write(encoder.encode(event) + b"\n")
    return []


def read_json_array_events(text: str) -> NumberedEvents:
    """Yields the events from a JSON array, or from a series of JSON objects that may span several lines.

    Raises `HistoryError` if the text is neither, and `TruncatedInputError` if it ends too early.
    """
    decoder = json.JSONDecoder(parse_constant=convert_nan_or_infinity_to_string)
    is_array = _OBJECT_START.match(text) is None
    position = 0
    if is_array and "[" in text:
        position = text.index("[") + 1
    line = 1
    lines_counted_until = 0
    while True:
        if separator := _SEPARATOR.match(text, position):
            position = separator.end()
        line += text.count("\n", lines_counted_until, position)
        lines_counted_until = position
        if position >= len(text):
            if is_array:
                raise TruncatedInputError(line, "expected ']' at the end of the array")
            return
        if is_array and text[position] == "]":
            if text[position + 1 :].strip():
                raise HistoryError("text after the end of the array", line)
            return
        try:
            event, end = decoder.raw_decode(text, position)
            event = _restore_precise_times(event, text[position:end])
        except ValueError as error:
            if isinstance(error, json.JSONDecodeError):
                position = error.pos
            if not text[position:].strip() or "Unterminated" in str(error):
                raise TruncatedInputError(line, f"the last object does not end ({error})") from None
            raise HistoryError(f"expected a JSON object ({error})", line) from None
        position = end
        yield line, event


def write_json_array(history: History, file: BinaryIO) -> list[str]:
    """Writes a JSON array with one event per line. Raises `HistoryError` for a value that JSON cannot represent."""
    encoder = msgspec.json.Encoder()
    prefix = b"["
    for number, event in enumerate(iter_events(history, echo=True)):
        require_json_representable(event)
        index = event.pop("i", number)
        time = event.pop("t", None)
        value = convert_micro_op_names_for_output(event["f"], event.get("value"), keywords=False)
        fields = {"index": index, "time": time, **event, "value": value}
        fields = {name: content for name, content in fields.items() if name == "value" or content is not None}
        file.write(prefix + encoder.encode(fields))
        prefix = b",\n"
    if prefix == b"[":  # The history is empty.
        file.write(prefix)
    file.write(b"]\n")
    return []
