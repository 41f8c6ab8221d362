"""Reads and writes Jepsen's history formats: EDN, `history.txt`, and log files."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, BinaryIO

from ..history import FAIL, INFO, INVOKE, NEMESIS, OK, TYPES, History, HistoryError
from ..models.base import is_integer
from ..models.registers import Register
from ..value_interning import short_repr
from .edn import EdnError, parse_first_value, parse_top_level_values, quote_string, to_edn
from .reader_helpers import (
    OTHER_LOG_LINE,
    NumberedEvents,
    TruncatedInputError,
    iter_numbered_lines,
    make_malformed_line_error,
)
from .writer_helpers import (
    can_write_as_key_value_pairs,
    convert_micro_op_names_for_output,
    describe_information_lost,
    iter_events,
    remove_fail_and_info_events,
    renumber_processes,
)

# ---- Functions that read EDN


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


def is_continuation(line: str, entry: str, line_start: re.Pattern[str]) -> bool:
    """Returns whether the line belongs to the error message of the entry before it."""
    return not line_start.match(line) and _EVENT_WITH_ERROR.search(entry) is not None


def _join_continuation_lines(text: str, line_start: re.Pattern[str]) -> Iterator[tuple[int, str, bool]]:
    """Yields (line number, entry, is_last) for each line, but keeps a multi-line error message in one entry."""
    entry = ""
    entry_line_number = 1
    for number, line, _ in iter_numbered_lines(text):
        if is_continuation(line, entry, line_start):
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
        if (event := parse_log_entry(line, number, is_last=is_last)) is not None:
            has_client_events |= event is not OTHER_LOG_LINE and event["process"] != NEMESIS
            yield number, event
    if text.strip() and not has_client_events:
        raise HistoryError(
            "no event in the whole log, expected lines such as 'INFO  jepsen.util - 0 :invoke :read nil'", 1
        )


def parse_log_entry(line: str, number: int, *, is_last: bool) -> Any:
    """Returns an event, `OTHER_LOG_LINE`, or None for a blank line."""
    match = _LOG_EVENT.match(line)
    if match is not None and match["process"] != f":{NEMESIS}":
        return _parse_event_line(match, number, is_last=is_last)
    if is_last and not line.endswith("\n") and LOG_LINE_START.match(line):
        raise TruncatedInputError(number, f"expected a whole log line, this is {line[:40]!r}")
    if match is not None:
        return {"process": NEMESIS}
    if _LOOKS_LIKE_LOG_EVENT.match(line):
        raise HistoryError(
            "a line with an event that can't be read, expected 'jepsen.util - 0 :invoke :read nil', "
            f"this is {line[:80]!r}",
            number,
        )
    return OTHER_LOG_LINE if line.strip() else None


def read_history_txt_events(text: str) -> NumberedEvents:
    """Yields the events in a `history.txt`. A line has a process, a type, a function, a value and an optional error."""
    for number, line, is_last in _join_continuation_lines(text, TXT_LINE_START):
        if (event := parse_txt_entry(line, number, is_last=is_last)) is not None:
            yield number, event


def parse_txt_entry(line: str, number: int, *, is_last: bool) -> dict[str, Any] | None:
    """Returns None for a blank line."""
    if not line.strip():
        return None
    match = _TXT_EVENT.match(line)
    if match is None:
        message = (
            f"expected a process, a type, a function and a value, such as '0 :invoke :read nil', this is {line[:40]!r}"
        )
        raise make_malformed_line_error(message, number, is_last=is_last)
    return {"process": NEMESIS} if match["process"] == NEMESIS else _parse_event_line(match, number, is_last=is_last)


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
