"""Reads and writes events as JSON: Splitbrain's format with one object per line, and elle-cli's single array."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from decimal import Decimal
from functools import lru_cache
from itertools import chain
from typing import Any, BinaryIO

import msgspec
import numpy as np

from ..garbage_collection import pause_cycle_collector
from ..history import EVENT_FIELDS, NEMESIS, History, HistoryError, extract_nonstandard_event_fields
from ..value_interning import Integers
from .fast_history_parser import EventBlock, FastEvent, FastHistoryBuilder, FastPathError, FastRunEvent
from .input_limits import exempt_from_memory_budget
from .reader_helpers import NumberedEvents, TruncatedInputError, iter_numbered_lines, make_malformed_line_error
from .source import Source
from .tabular.column_roles import is_result_column_name, is_time_column_name
from .tabular.rows import rename_aliased_fields
from .writer_helpers import convert_micro_op_names_for_output, iter_events, require_json_representable

_HIGH_PRECISION_NUMBER = re.compile(r"[1-9]\d{8,}\.\d{7}")
"""Matches a number that has more significant digits than a float can store."""
_OBJECT_START = re.compile(r"\s*\{")
_TRAILING_COMMA = re.compile(r",\s*(?:[]}]|$)")
_SEPARATOR = re.compile(r"[\s,]*")
_EVENT_DECODERS = msgspec.json.Decoder(FastEvent), msgspec.json.Decoder(FastRunEvent)
_MAP_DECODER = msgspec.json.Decoder(dict[str, Any])
_MIN_LINES_FOR_SPLITTER = 40_000
_COMPILED_FUNCTIONS = frozenset({"read", "write", "cas", "txn", msgspec.UNSET})
"""The check of a long history with only these functions uses numba."""


class _ExtendedEvent(FastEvent, forbid_unknown_fields=False):
    """An event whose non-standard fields are decoded separately."""

    final: Any = None


_EXTENDED_DECODER = msgspec.json.Decoder(_ExtendedEvent)


def read_events(text: str) -> NumberedEvents:
    """Yields one event per line. Invalid JSON raises `HistoryError`, or `TruncatedInputError` in the last line."""
    for number, line, is_last in iter_numbered_lines(text):
        if not line.strip():
            continue
        try:
            yield (
                number,
                _restore_precise_times(json.loads(line, parse_constant=convert_nan_or_infinity_to_string), line),
            )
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


@pause_cycle_collector()
def read_json_lines_fast(source: Source) -> History:
    """Reads ordinary JSON lines. Raises `FastPathError` if the input needs the general reader."""
    pairing = FastHistoryBuilder()
    first_line = 1
    for events in _decode_blocks(source):
        lines = first_line + np.arange(len(events.template_picks))
        pairing.add_events(events, lines)
        first_line += len(lines)
    return pairing.finish()


def _decode_blocks(source: Source) -> Iterator[EventBlock]:
    """Decodes whole lines at first, and changes to the splitter once the history has proved long and suitable."""
    blocks = (block.replace(b"\r\n", b"\n") if b"\r" in block else block for block in source.blocks())
    line_count = 0
    is_suitable = True
    for block in blocks:
        if is_suitable and line_count >= _MIN_LINES_FOR_SPLITTER:
            yield from _split_and_decode(chain([block], blocks))
            return
        events = _decode_block(block)
        line_count += len(events)
        is_suitable = is_suitable and _suits_splitter(events)
        yield EventBlock.from_events(events)


def _suits_splitter(events: Sequence[FastEvent]) -> bool:
    """Loading numba takes a second and over 100 MB. That pays if lines share templates, and the check needs it too."""
    return all(
        event.f in _COMPILED_FUNCTIONS and event.extra is None and event.op is None
        for event in events
        if event.process != NEMESIS
    )


def _split_and_decode(blocks: Iterable[bytes]) -> Iterator[EventBlock]:
    with exempt_from_memory_budget():
        from .line_splitter import load_kernels, split_lines

        load_kernels()
    for block in blocks:
        parts = split_lines(block)
        if parts is None:
            yield EventBlock.from_events(_decode_block(block))
            continue
        try:
            values = msgspec.json.decode(parts.values)
        except ValueError:
            raise FastPathError from None
        templates = _decode_block(parts.templates)
        yield EventBlock(templates, values, parts.template_picks, parts.key_picks, parts.value_picks, parts.numbers)


def _decode_block(block: bytes) -> list[FastEvent]:
    return decode_json_lines_block(block, len(_find_newlines(block)) + (not block.endswith(b"\n")))


def decode_json_lines_block(block: bytes, line_count: int) -> list[FastEvent]:
    """Decodes a block that has exactly one event per line. Raises `FastPathError` for any other block."""
    try:
        if not block.isascii():
            block.decode()  # msgspec does not validate the UTF-8 of fields that it skips.
        events = list(_decode_lines(block))
    except (ValueError, RecursionError):  # msgspec's errors and UnicodeDecodeError are all ValueErrors.
        raise FastPathError from None
    # msgspec accepts empty lines, two objects on one line, and objects that span lines. To reject these, require that
    # every line starts with "{" and ends with "}", and that the numbers of events and lines are equal. One object
    # cannot span two such lines, because JSON does not allow "}" followed by "{" inside an object.
    characters = np.frombuffer(block, dtype=np.uint8)
    newlines = _find_newlines(block)
    opening_count = np.sum(characters.take(newlines + 1, mode="clip") == ord("{")) + block.startswith(b"{")
    closing_count = np.sum(characters.take(newlines - 1, mode="clip") == ord("}")) + block.endswith(b"}")
    if not len(events) == opening_count == closing_count == line_count:
        raise FastPathError
    return events


def _find_newlines(block: bytes) -> Integers:
    return np.flatnonzero(np.frombuffer(block, dtype=np.uint8) == ord("\n"))


def _decode_lines(block: bytes) -> Sequence[FastEvent]:
    """Decodes JSON lines into events. Tries the fastest decoder first, and slower ones if there are unusual fields."""
    for decoder in _EVENT_DECODERS:
        with suppress(msgspec.ValidationError):
            return decoder.decode_lines(block)
    events = _EXTENDED_DECODER.decode_lines(block)
    for event, fields in zip(events, _MAP_DECODER.decode_lines(block), strict=True):
        event.extra = _extract_extra_fields(fields)
    return events


def convert_json_object_to_event_struct(fields: dict[str, Any]) -> FastEvent:
    """Converts a decoded JSON object, which may have non-standard fields, to a `FastEvent`.

    Raises `ValueError` if a field has an unusual type. Raises `FastPathError` if a non-standard field may be another
    name for a standard one, such as `register` for `key`.
    """
    event = msgspec.convert({name: fields[name] for name in EVENT_FIELDS.intersection(fields)}, _ExtendedEvent)
    event.final = fields.get("final")
    event.extra = _extract_extra_fields(fields)
    return event


def _extract_extra_fields(fields: dict[str, Any]) -> dict[str, Any] | None:
    if EVENT_FIELDS.issuperset(fields):
        return None
    null_names = tuple(name for name in fields if fields[name] is None) if None in fields.values() else ()
    names, may_have_alias = _classify_field_names(tuple(fields), null_names)
    if may_have_alias and rename_aliased_fields(dict(fields)):
        raise FastPathError
    return {name: fields[name] for name in names} or None


@lru_cache(1 << 10)
def _classify_field_names(names: tuple[str, ...], null_names: tuple[str, ...]) -> tuple[tuple[str, ...], bool]:
    """Returns the names of an event's extra fields, and whether one of them may stand for a standard field."""
    if any(map(is_result_column_name, names)):
        raise FastPathError
    event = {name: None if name in null_names else "" for name in names}
    extra_names = tuple(extract_nonstandard_event_fields(event) or ())
    return extra_names, bool(extra_names) and rename_aliased_fields(event)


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
