"""Reads and writes Jepsen's history formats: EDN, `history.txt`, and log files."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import Any, BinaryIO

import numpy as np
from msgspec import UNSET

from ..history import FAIL, INFO, INVOKE, NEMESIS, OK, TYPES, History, HistoryError
from ..models.base import is_integer
from ..models.registers import Register
from ..value_interning import short_repr
from .edn import EdnError, parse_first_value, parse_top_level_values, quote_string, to_edn
from .fast_history_parser import EventBlock, FastEvent, FastHistoryBuilder, FastPathError
from .jsonl import convert_json_object_to_event_struct, decode_json_lines_block
from .reader_helpers import (
    OTHER_LOG_LINE,
    NumberedEvents,
    TruncatedInputError,
    is_transaction,
    iter_numbered_lines,
    make_malformed_line_error,
    strip_edn_keyword_colons,
)
from .source import Source
from .writer_helpers import (
    can_write_as_key_value_pairs,
    convert_micro_op_names_for_output,
    describe_information_lost,
    iter_events,
    remove_fail_and_info_events,
    renumber_processes,
)

# ---- Functions that read EDN

_CLOSING_BRACKETS = {"[": "]", "(": ")"}
_OP_TAG = "#jepsen.history.Op"
_SPECIAL_SYNTAX = re.compile(r"[#\\(;]")
"""Matches the EDN syntax that has no JSON equivalent: tags, sets, characters, lists and comments."""
_SYMBOL_CHARACTER = r"[^\s\0,\[\]{}()]"
_SYMBOLS = re.compile(rf"([{{,:A-Za-z] ?:?{_SYMBOL_CHARACTER}*+ ?(?::{_SYMBOL_CHARACTER}++)?)")
"""Matches one or two keywords or symbols. A keyword after a brace or a comma is a field name."""
_JSON_CONSTANTS = {"nil": "null", "true": "true", "false": "false"}
_KEYWORD_FIELDS = ("type", "process", "f", "node", "op", "workload")
"""The values of these fields are identifiers, so a keyword in them loses its colon."""


def read_edn_events(text: str) -> NumberedEvents:
    """Yields EDN maps, top-level or inside one vector or list.

    Raises `HistoryError` if the text is not EDN, and `TruncatedInputError` if it ends within an event.
    """
    try:
        yield from parse_top_level_values(text)
    except EdnError as error:
        if error.at_end:
            raise TruncatedInputError(error.line, str(error)) from None
        raise HistoryError(f"not EDN: {error}", error.line) from None


def read_edn_fast(source: Source) -> History:
    """Reads EDN that has one map per line, optionally inside one vector or list.

    Raises `FastPathError` if the input needs the general reader.
    """
    pairing = FastHistoryBuilder()
    has_started = False
    closing_bracket = None  # Becomes "]" or ")" if the first line opens a vector or list.
    is_closed = False
    first_line_number = 1
    for block in source.blocks():
        try:
            lines = block.decode().split("\n")
        except UnicodeDecodeError:
            raise FastPathError from None
        if b"\0" in block:
            raise FastPathError
        event_texts = []
        line_numbers = []
        for number, line in enumerate(lines, first_line_number):
            text = line.strip()
            if not text or text[0] == ";":
                continue
            if not has_started:
                has_started = True
                closing_bracket = _CLOSING_BRACKETS.get(text[0])
                if closing_bracket:
                    text = text[1:]
            if closing_bracket:
                if is_closed:
                    raise FastPathError
                text = text.rstrip(" ,")
                if text.endswith(closing_bracket):
                    is_closed = True
                    text = text[:-1].rstrip(" ,")
            if text:
                event_texts.append(text.strip().removeprefix(_OP_TAG))
                line_numbers.append(number)
        pairing.add_events(
            EventBlock.from_events(_decode_edn_lines(event_texts)), np.array(line_numbers, dtype=np.int64)
        )
        first_line_number += len(lines) - 1
    if closing_bracket and not is_closed:
        raise FastPathError
    return pairing.finish()


def _decode_edn_lines(lines: Sequence[str]) -> list[FastEvent]:
    """Decodes one event per line.

    Simple lines are translated to JSON and decoded together. Lines with special syntax or nested maps go through the
    much slower EDN parser, one at a time.
    """
    text = "".join(lines)
    complex_events = {}
    simple_lines = lines
    if text.count("{") > len(lines) or _SPECIAL_SYNTAX.search(text):
        for index, line in enumerate(lines):
            if line.rfind("{") > 0 or _SPECIAL_SYNTAX.search(line):
                complex_events[index] = _parse_complex_line(line)
        simple_lines = [line for index, line in enumerate(lines) if index not in complex_events]
    events = _decode_simple_lines(simple_lines)
    for index, event in complex_events.items():
        events.insert(index, event)
    for event in events:
        if event.f is UNSET and event.type == INVOKE and event.process != NEMESIS:
            if not is_transaction(event.value):
                raise FastPathError
            event.f = "txn"  # Elle's histories omit the function.
    return events


def _decode_simple_lines(lines: Sequence[str]) -> list[FastEvent]:
    """Parses lines of simple EDN by rewriting them as JSON and decoding the JSON.

    For example, `{:f :read, :value 1}` becomes `{"f":"read","value":1}`. Unusual EDN turns into invalid JSON, which
    raises `FastPathError`.
    """
    if not lines:
        return []
    segments = "\n".join(lines).split('"')  # The odd-numbered segments are the contents of strings.
    # The rewriting below must not alter text inside quotes. So replace each quoted string with a zero byte, and put the
    # strings back at the end.
    pieces = _SYMBOLS.split("\0".join(segments[::2]))
    # `split` leaves the EDN keywords and symbols at the odd indices, because `_SYMBOLS` has a capture group.
    pieces[1::2] = map(_symbols_to_json, pieces[1::2])
    segments[::2] = "".join(pieces).replace('"time":-1', '"time":null').replace(" ", ",").split("\0")
    return decode_json_lines_block('"'.join(segments).encode(), len(lines))


@lru_cache(1 << 14)
def _symbols_to_json(text: str) -> str:
    """Translates a run of EDN keywords and symbols to JSON. For example, `, :type :ok` becomes `,"type":"ok"`."""
    symbols = text.strip("{, ").split(" ")
    if text[0] not in "{,":
        # A field name always comes after a brace or a comma, as in `{:f :read, :value nil}`. `text` starts with neither
        # character, so its symbols are values and not field names.
        json_values = ",".join(_JSON_CONSTANTS.get(symbol, f'"{symbol}"') for symbol in symbols)
        if text[-1] == " ":
            json_values += ","
        return json_values
    if not symbols[0].startswith(":"):
        # A field name starts with a colon, as in `:value`. This symbol has no colon, so it is a list item, like `nil`
        # in `[1, nil]`.
        return text.replace(" ", "")
    field_name = symbols[0][1:]
    values = symbols[1:]
    if field_name in _KEYWORD_FIELDS:
        values = [value.removeprefix(":") for value in values]
    return f'{text[0]}"{field_name}":' + "".join(f'"{value}"' for value in values)


def _parse_complex_line(line: str) -> FastEvent:
    """Parses a line with the EDN parser. Raises `FastPathError` unless it is one event with the usual field types."""
    try:
        ((_, form),) = parse_top_level_values(f"[{line}\n]")
        return convert_json_object_to_event_struct(strip_edn_keyword_colons(form))
    except (ValueError, AttributeError, RecursionError):
        raise FastPathError from None


# ---- Functions that write EDN

_KEYWORD_NAME = re.compile(r'[^\s,{}\[\]()"\\;#]+')
_KV_LOG_MAX_LINE_BYTES = 4096
"""Porcupine's tests abort on longer lines."""


def write_edn(history: History, file: BinaryIO) -> list[str]:
    """Writes the history as EDN with one event per line, as Jepsen's tools expect.

    Keys are written in Jepsen's style, as in `:value [key value]`. If Splitbrain could not read such pairs back as keys
    and values, a separate `:key` field is used instead.
    """
    keys_as_pairs = can_write_as_key_value_pairs(history)
    field_order = dict.fromkeys(("index", "time", "type", "process", "f", "key", "value"))
    for number, event in enumerate(iter_events(history, echo=True)):
        index = event.pop("i", number)
        time = event.pop("t", -1)
        event = {**field_order, "index": index, "time": time, **event}
        event["type"] = f":{event['type']}"
        event["value"] = convert_micro_op_names_for_output(event["f"], event["value"], keywords=True)
        if _KEYWORD_NAME.fullmatch(event["f"]):
            event["f"] = f":{event['f']}"
        if keys_as_pairs:
            event["value"] = [event["key"], event["value"]]
        if keys_as_pairs or event["key"] is None:
            del event["key"]
        entries = ", ".join(f"{_format_field_name(name)} {to_edn(value)}" for name, value in event.items())
        file.write(f"{{{entries}}}\n".encode())
    return []


def _format_field_name(name: str) -> str:
    """Formats a field name as a keyword, or as a string if it is not a valid keyword."""
    if _KEYWORD_NAME.fullmatch(name):
        return f":{name}"
    return quote_string(name)


def write_porcupine_kv_log(history: History, file: BinaryIO) -> list[str]:
    """Writes the EDN subset that Porcupine's key-value tests read. Returns messages about the information that is lost.

    Keys and values must be strings and are always quoted. A missing key reads as the empty string. Failed operations
    are omitted, and so are indeterminate gets, because Porcupine would assume that they returned the empty string.
    """
    format_name = "porcupine-kv"
    history, losses = remove_fail_and_info_events(history, format_name)
    for event in iter_events(History(op for op in history if op.type == OK or op.f != "get"), echo=True):
        event_type, f, key, value = (event.get(name) for name in ("type", "f", "key", "value"))
        if not isinstance(key, str) or not isinstance(value, str | None) or f not in {"get", "put", "append"}:
            raise HistoryError(
                f"{format_name} can't hold {f} of key {key!r} with {value!r}: expected get, put or append of strings"
            )
        if event_type == INVOKE and f == "get":
            value_text = "nil"
        else:
            value_text = quote_string(value or "")
        line = (
            f"{{:process {event['process']}, :type :{event_type}, :f :{f}, "
            f":key {quote_string(key)}, :value {value_text}}}\n"
        ).encode()
        if len(line) > _KV_LOG_MAX_LINE_BYTES:
            raise HistoryError(
                f"{format_name} holds lines of {_KV_LOG_MAX_LINE_BYTES:,} bytes at most, "
                f"which {f} of key {short_repr(key)} exceeds"
            )
        if event_type != INFO:
            file.write(line)
    return losses


# ---- Functions that read Jepsen logs and history.txt

_LOG_LEVEL = r"\b(?:INFO|WARN|DEBUG|ERROR)\b"
_LOGGER = r"jepsen\.(?:util|print)"
LOG_LINE_START = re.compile(rf"^(?:[^\[{{(]*|[0-9][0-9-]* [0-9:,.]+\{{\w+\}}\s+){_LOG_LEVEL}")
"""Lines on the console start with the log level. Lines in `jepsen.log` start with a timestamp and `{GMT}`."""
_LOG_EVENT = re.compile(
    rf"^.*?{_LOG_LEVEL}.*?(?: - (?:{_LOGGER}:? )?|\b{_LOGGER}:? (?:- )?)"
    r"(?P<process>-?[0-9]+|:nemesis)\s+:(?P<rest>\S(?s:.*))$"
)
_LOOKS_LIKE_LOG_EVENT = re.compile(rf"^.*?{_LOG_LEVEL}.*?(?:\b{_LOGGER}\b| - ).*?:(?:invoke|ok|fail|info)\s")
TXT_LINE_START = re.compile(rf"^\s*:?[\w.-]+\s+:(?:{'|'.join(TYPES)})\s+:?[^\s:]")
_TXT_EVENT = re.compile(r"^\s*:?(?P<process>[\w.-]+)\s+:(?P<rest>\S(?s:.*))$")
_EVENT_WITH_ERROR = re.compile(r"\s:(?:fail|info)(?:(?:\t[^\t]*){3}| )")


def _join_continuation_lines(text: str, line_start: re.Pattern[str]) -> Iterator[tuple[int, str, bool]]:
    """Yields (line number, entry, is_last) for each line, but keeps a multi-line error message in one entry."""
    entry = ""
    entry_line_number = 1
    for number, line, _ in iter_numbered_lines(text):
        if not line_start.match(line) and _EVENT_WITH_ERROR.search(entry):
            entry = entry.removesuffix("\r") + "\n" + line
            continue
        if number > 1:
            yield entry_line_number, entry, False
        entry = line
        entry_line_number = number
    yield entry_line_number, entry, True


def read_log_events(text: str) -> NumberedEvents:
    """Yields the events in a Jepsen log, and `OTHER_LOG_LINE` for each line without an event.

    Three layouts are recognized: the oldest one, and those of the console and of `jepsen.log` since Jepsen 0.1.

        INFO  jepsen.util - 0 :invoke :read nil
        INFO [time] jepsen worker 0 - jepsen.util 0 :invoke :read nil
        time{GMT} INFO [jepsen worker 0] jepsen.util: 0 :invoke :read nil
    """
    has_client_events = False
    for number, line, is_last in _join_continuation_lines(text, LOG_LINE_START):
        match = _LOG_EVENT.match(line)
        if match is not None and match["process"] != f":{NEMESIS}":
            has_client_events = True
            yield number, _parse_event_line(match, number, is_last=is_last)
        elif is_last and not line.endswith("\n") and LOG_LINE_START.match(line):
            raise TruncatedInputError(number, f"expected a whole log line, this is {line[:40]!r}")
        elif match is not None:
            yield number, {"process": NEMESIS}
        elif _LOOKS_LIKE_LOG_EVENT.match(line):
            raise HistoryError(
                "a line with an event that can't be read, expected 'jepsen.util - 0 :invoke :read nil', "
                f"this is {line[:80]!r}",
                number,
            )
        elif line.strip():
            yield number, OTHER_LOG_LINE
    if text.strip() and not has_client_events:
        raise HistoryError(
            "no event in the whole log, expected lines such as 'INFO  jepsen.util - 0 :invoke :read nil'", 1
        )


def read_history_txt_events(text: str) -> NumberedEvents:
    """Yields the events in a `history.txt`. A line has a process, a type, a function, a value and an optional error."""
    for number, line, is_last in _join_continuation_lines(text, TXT_LINE_START):
        if not line.strip():
            continue
        match = _TXT_EVENT.match(line)
        if match is None:
            message = (
                "expected a process, a type, a function and a value, such as '0 :invoke :read nil', "
                f"this is {line[:40]!r}"
            )
            raise make_malformed_line_error(message, number, is_last=is_last)
        if match["process"] == NEMESIS:
            yield number, {"process": NEMESIS}
        else:
            yield number, _parse_event_line(match, number, is_last=is_last)


def _parse_event_line(match: re.Match[str], number: int, *, is_last: bool) -> dict[str, Any]:
    try:
        event_type, f, value, error = _split_event_fields(match["rest"])
    except (EdnError, ValueError):
        message = f"expected ':type :f value' after the process, this is {match['rest'][:40]!r}"
        raise make_malformed_line_error(message, number, is_last=is_last) from None
    event = {"process": match["process"], "type": event_type, "f": f, "value": value}
    if re.fullmatch("-?[0-9]+", match["process"]):
        event["process"] = int(match["process"])
    if error:
        event["error"] = error
    return event


def _split_event_fields(text: str) -> tuple[str, str, Any, str | None]:
    """Splits the text of a logged event into its type, function, value and error message.

    Jepsen separates the fields with tabs, which never occur inside a value. Some logs have spaces instead. In those,
    any text after the value of a `fail` or `info` event is taken as the error message.

    Raises `ValueError` or `EdnError` if the text is malformed.
    """
    has_tabs = text.count("\t") > 1
    if has_tabs:
        event_type, f, value_text, *error_field = text.split("\t", 3)
    else:
        event_type, f, value_text, *error_field = text.split(None, 2)
    value, trailing_text = parse_first_value(value_text)
    if trailing_text.strip() and (has_tabs or event_type in {INVOKE, OK}):
        raise ValueError
    error = "".join([trailing_text, *error_field]).strip()
    return event_type.strip(), f.strip(), value, error or None


# ---- Functions that write Jepsen logs and history.txt


def write_history_txt(history: History, file: BinaryIO) -> list[str]:
    """Writes a Jepsen `history.txt`. Returns messages about the information that the format loses."""
    return _write_event_lines(history, file, "jepsen-txt", prefix="")


def write_jepsen_log(history: History, file: BinaryIO) -> list[str]:
    """Writes a Jepsen log, and returns messages about the information that is lost.

    A register history is written so that Porcupine's tests can read it.
    """
    prefix = "INFO  jepsen.util - "
    register = Register()
    if not register.functions.issuperset(history.functions()):
        return _write_event_lines(history, file, "jepsen-log", prefix)
    # Porcupine's tests would treat most failed operations as still pending, so leave those out. Keep only a failed cas
    # whose error reports that the register held another value, because that is how Porcupine interprets a failed cas.
    filtered_history = History(op for op in history if op.type != FAIL or register.observes(op))
    losses = _write_event_lines(filtered_history, file, "jepsen-log", prefix)
    omitted_count = len(history) - len(filtered_history)
    if omitted_count:
        losses.append(f"jepsen-log omits failed operations: {omitted_count:,} are left out, which changes nothing")
    if not all(
        value is None or (is_integer(value) and value >= 0) for value in _iter_register_values(filtered_history)
    ):
        losses.append("Porcupine's tests skip all values in a jepsen-log that are not non-negative integers")
    return losses


def _iter_register_values(history: History) -> Iterator[Any]:
    for op in history:
        if op.f == "cas":
            yield from op.value
        else:
            yield op.value
            yield op.result


def _write_event_lines(history: History, file: BinaryIO, format_name: str, prefix: str) -> list[str]:
    """Writes one line of tab-separated fields per event, after `prefix`. Returns messages about lost information."""
    keys_as_pairs = can_write_as_key_value_pairs(history)
    if not keys_as_pairs and history.columns.key.any():
        raise HistoryError(f"{format_name} can hold keys only if every operation has one and reads have no other value")
    history, renumbering_messages = renumber_processes(history, format_name)
    for event in iter_events(history, echo=True):
        f = event["f"]
        if not _KEYWORD_NAME.fullmatch(f):
            raise HistoryError(f"{format_name} can't hold the function {f!r}")
        value = convert_micro_op_names_for_output(f, event.get("value"), keywords=True)
        if keys_as_pairs:
            value = [event["key"], value]
        file.write(f"{prefix}{event['process']}\t:{event['type']}\t:{f}\t{to_edn(value)}\n".encode())
    return [*describe_information_lost(history, format_name), *renumbering_messages]
