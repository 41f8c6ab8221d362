"""Events as JSON: our own format, one object a line, and elle-cli's, one array."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from contextlib import suppress
from decimal import Decimal
from typing import Any, BinaryIO

import msgspec

from ..history import EVENT_FIELDS, History, HistoryError, extra_fields
from .fast_reader import FastEvent, FastPairing, FastPathError, FastRunEvent
from .reading import NumberedEvents, TornError, numbered_lines
from .source import Source
from .tabular.rows import is_result, is_time, rename_fields
from .writing import iter_events, require_json, with_step_names


def read_events(text: str) -> NumberedEvents:
    """The events of a text, each with its line. Raises `HistoryError`, or `TornError` where the last line is no whole one."""
    for number, line, last in numbered_lines(text):
        if not line.strip():
            continue
        try:
            yield number, _exact(json.loads(line, parse_constant=constant_to_edn), line)
        except ValueError as error:
            what = f"expected one JSON object per line, this is {line[:40]!r} ({error})"
            if last:
                raise TornError(number, what) from None
            raise HistoryError(what, number) from None


_LONG = re.compile(r"[1-9]\d{8,}\.\d{7}")


def _exact(event: Any, text: str) -> Any:
    """The event with times of more digits than a float has, such as seconds since 1970 with nanoseconds, as they were written."""
    if isinstance(event, dict) and _LONG.search(text):
        whole = json.loads(text, parse_float=Decimal, parse_constant=constant_to_edn)
        event |= {name: number for name, number in whole.items() if isinstance(number, Decimal) and is_time(name)}
    return event


def constant_to_edn(name: str) -> str:
    """NaN and the infinities as EDN writes them: as floats NaN would differ from itself."""
    return f"##{name}"


def read_fast(source: Source) -> History:
    """Reads a usual history. Raises `DoubtfulError` where the general reader has to look."""
    pairing = FastPairing()
    line = 1
    for block in source.blocks():
        if b"\r" in block:
            block = block.replace(b"\r\n", b"\n")
        lines = block.count(b"\n") + (not block.endswith(b"\n"))
        pairing.add_events(decode_block(block, lines), range(line, line + lines))
        line += lines
    return pairing.finish()


def to_fast_event(fields: dict[str, Any]) -> FastEvent:
    """Converts an event that may have extra fields.

    Raises `ValueError` for a field of an unusual type, and `DoubtfulError` if an extra field may be a standard one under
    another name.
    """
    event = msgspec.convert({name: fields[name] for name in EVENT_FIELDS.intersection(fields)}, FastEvent)
    event.extra = extra_fields(fields)
    if any(map(is_result, fields)) or (event.extra is not None and rename_fields(dict(fields))):
        raise FastPathError
    return event


_DECODERS = msgspec.json.Decoder(FastEvent), msgspec.json.Decoder(FastRunEvent)
_MAP_DECODER = msgspec.json.Decoder(dict[str, Any])


def _decode_lines(block: bytes) -> Sequence[FastEvent]:
    """Decodes with the fastest decoder that knows all fields of the block."""
    for decoder in _DECODERS:
        with suppress(msgspec.ValidationError):
            return decoder.decode_lines(block)
    return [to_fast_event(fields) for fields in _MAP_DECODER.decode_lines(block)]


def decode_block(block: bytes, lines: int) -> list[FastEvent]:
    """The events of a block, one a line."""
    try:
        if not block.isascii():
            block.decode()  # what no event asks for is text, too
        found = list(_decode_lines(block))
    except (ValueError, RecursionError):  # both kinds of error of msgspec and UnicodeDecodeError are ValueErrors
        raise FastPathError from None
    # An object may stretch over lines, two may share one, lines may be empty: those are told apart elsewhere. Where each
    # line begins an object and ends one, a line's end inside of an object would stand between } and {, which is no JSON.
    begun = block.count(b"\n{") + block.startswith(b"{")
    ended = block.count(b"}\n") + block.endswith(b"}")
    if not len(found) == begun == ended == lines:
        raise FastPathError
    return found


def write(history: History, file: BinaryIO) -> list[str]:
    """Writes a history; nothing is lost. Raises `HistoryError` for what JSON can't hold."""
    encoder = msgspec.json.Encoder()
    for event in iter_events(history):
        require_json(event)
        file.write(encoder.encode(event) + b"\n")
    return []


_OBJECT = re.compile(r"\s*\{")
_GAP = re.compile(r"[\s,]*")


def read_array_events(text: str) -> NumberedEvents:
    """The events of an array, or objects that stretch over lines, each with its line. Raises `HistoryError`, `TornError`."""
    decoder = json.JSONDecoder(parse_constant=constant_to_edn)
    alone = _OBJECT.match(text) is not None
    position = text.index("[") + 1 if "[" in text and not alone else 0
    counted, line = 0, 1
    while True:
        match = _GAP.match(text, position)
        position = match.end() if match else position
        line += text.count("\n", counted, position)
        counted = position
        if position >= len(text) and alone:
            return
        if position >= len(text):
            raise TornError(line, "expected ']' at the end of the array")
        if text[position] == "]" and not alone:
            if text[position + 1 :].strip():
                raise HistoryError("text after the end of the array", line)
            return
        try:
            event, after = decoder.raw_decode(text, position)
            event, position = _exact(event, text[position:after]), after
        except ValueError as error:
            at = error.pos if isinstance(error, json.JSONDecodeError) else position
            if not text[at:].strip() or "Unterminated" in str(error):
                raise TornError(line, f"the last object does not end ({error})") from None
            raise HistoryError(f"expected a JSON object ({error})", line) from None
        yield line, event


def write_array(history: History, file: BinaryIO) -> list[str]:
    """Writes a history, an event a line, and says what is lost. Raises `HistoryError` for what JSON can't hold."""
    encoder = msgspec.json.Encoder()
    opening = b"["
    for number, event in enumerate(iter_events(history, echo=True)):
        require_json(event)
        value = with_step_names(event["f"], event.get("value"), keywords=False)
        renamed = {"index": event.pop("i", number), "time": event.pop("t", None), **event, "value": value}
        kept = {name: part for name, part in renamed.items() if name == "value" or part is not None}
        file.write(opening + encoder.encode(kept))
        opening = b",\n"
    file.write(b"[]\n" if opening == b"[" else b"]\n")
    return []
