"""Loads histories from files and detects their format from the content.

Each format has its own module. `fast/reader.py` is tried first, if it knows the format. If the input is unusual in any
way, the general reader starts over, and either produces the same history or raises an error that gives the line number
and the expected input. The rules for a well-formed history are in `history.EventPairer`, not here.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, BinaryIO, TypeAlias

import msgspec

from ..budget import BudgetMeter
from ..history import INFO, INVOKE, NEMESIS, OK, TYPES, History, HistoryError, Op, get_event_process
from ..ignored_input import NEMESIS_EVENTS, IgnoredKind, IgnoredTally
from ..questions import TORN_TAIL_ANSWER
from ..value_interning import TOO_DEEP, freeze
from . import etcd, folders, jepsen, jsonl, limo, pandas_frames, parquet, porcupine
from .fast import reader as fast_reader
from .fast.dialects import DIALECTS
from .fast.events import FastPathError
from .field_roles import FieldRoles
from .http_status import set_outcomes_from_http_statuses
from .input_limits import enforce_budget_while_reading, iter_with_budget_checks
from .reader_helpers import (
    OTHER_LOG_LINE,
    OTHER_LOG_LINES,
    NumberedEvents,
    TruncatedInputError,
    has_jepsen_independent_tuples,
    is_transaction,
    is_two_element_list,
    pair_invocations_with_completions,
    strip_edn_keyword_colons,
    unwrap_jepsen_independent_transaction,
)
from .source import HEAD_BYTES, Source
from .tabular import column_roles, loader, rows, timestamps, workbooks
from .tabular.cell_parsing import normalize_event_type

_SURROGATE_ESCAPE = re.compile(r"\\u[dD][89a-fA-F]")
_ETCD_START = re.compile(r'\s*\{\s*"(ClientId"\s*:|Request"\s*:\s*\{\s*"Key")')
_PORCUPINE_START = re.compile(r'\s*\{\s*"(Partitions|Annotations)"\s*:')
_JSON_LINES_START = re.compile(r'\{\s*"')
_JSON_ARRAY_START = re.compile(r'\s*(\[\s*\{\s*|\{\s*\n\s*)"')
"""Matches the start of a JSON array of objects, or of a series of multi-line objects as jq prints them."""

HistoryFileWriter: TypeAlias = Callable[[History, BinaryIO], list[str]]
"""Writes a history to a file and returns one message for each kind of information that was lost."""


class Format(msgspec.Struct, frozen=True):
    """The functions that read and write one file format.

    A format that stores events has `read_events`, and one that stores whole operations has `read_history`.
    `write` is None for a read-only format.
    """

    description: str
    suffix: str
    write: HistoryFileWriter | None = None
    read_events: Callable[[str], NumberedEvents] | None = None
    read_history: Callable[[Source], History] | None = None


FORMATS: dict[str, Format] = {
    "jsonl": Format(
        "Splitbrain's JSON lines, one event per line",
        ".jsonl",
        write=jsonl.write_json_lines,
        read_events=jsonl.read_events,
    ),
    "edn": Format(
        "Jepsen's EDN: maps in lines, a vector or a list",
        ".edn",
        write=jepsen.write_edn,
        read_events=jepsen.read_edn_events,
    ),
    "jepsen-log": Format(
        "the lines of a Jepsen log", ".log", write=jepsen.write_jepsen_log, read_events=jepsen.read_log_events
    ),
    "jepsen-txt": Format(
        "Jepsen's history.txt: process, type, function and value in columns",
        "history.txt",
        write=jepsen.write_history_txt,
        read_events=jepsen.read_history_txt_events,
    ),
    "json": Format(
        "elle-cli's JSON, one array of events",
        ".json",
        write=jsonl.write_json_array,
        read_events=jsonl.read_json_array_events,
    ),
    "porcupine-kv": Format(
        "logs of Porcupine's key-value tests",
        ".txt",
        write=jepsen.write_porcupine_kv_log,
        read_events=jepsen.read_edn_events,
    ),
    "porcupine": Format(
        "Porcupine's pages and their JSON",
        ".porcupine.json",
        write=porcupine.write_porcupine_json,
        read_history=porcupine.load,
    ),
    "limo": Format(
        "LiMo's logs of queues and stacks",
        ".hist",
        write=limo.write_history_in_limo_format,
        read_events=limo.read_events_in_limo_format,
    ),
    "etcd": Format("the operations of etcd's robustness tests, JSON", ".operations.json", read_history=etcd.load),
    "parquet": Format(
        "a Parquet table, one operation per row",
        ".parquet",
        write=parquet.write_parquet_history,
        read_history=parquet.load,
    ),
    "csv": Format("a table of operations or events, its columns named", ".csv", read_history=loader.load_csv),
    "xlsx": Format("the same in a workbook: XLSX, XLS or ODS", ".xlsx", read_history=loader.load_workbook),
}


def load(
    path: str | Path,
    format_name: str | None = None,
    *,
    allow_torn_tail: bool = False,
    meter: BudgetMeter | None = None,
    fields: Mapping[str, str] | None = None,
) -> History:
    """Reads the history in a file or a folder. Raises `HistoryError` if it is malformed, `OSError` if it is missing.

    `format_name` is a key of `FORMATS`; None detects the format from the content. With `allow_torn_tail`, an incomplete
    last event is dropped with a warning. With a `meter`, reading raises `OutOfBudgetError` when the budget is used up.
    `fields` maps the names of fields or columns to their roles, as `--field` does.
    """
    with enforce_budget_while_reading(meter):
        _, history = load_format_name_and_history(path, format_name, allow_torn_tail=allow_torn_tail, fields=fields)
    return history


def load_format_name_and_history(
    path: str | Path,
    format_name: str | None = None,
    *,
    allow_torn_tail: bool = False,
    fields: Mapping[str, str] | None = None,
) -> tuple[str, History]:
    """Returns the name of the format and the history; see `load`."""
    history_files = folders.list_history_files(Path(path))
    if len(history_files) > 1:  # Only etcd's tests spread a history over several files.
        format_name = "etcd"
        history = FieldRoles(fields).resolve_history(etcd.load(*map(Source, history_files)))
    else:
        try:
            source = Source(history_files[0], fields)
            format_name = format_name or detect_format(source)
            history = read_history_from_source(source, format_name, allow_torn_tail=allow_torn_tail)
        except HistoryError as error:
            if history_files == [Path(path)]:
                raise
            raise HistoryError(f"{history_files[0].name}: {error}").with_answers(*error.answers) from None
    history.ignored += folders.list_unread_files(Path(path), history_files)
    return format_name, history


def load_from_bytes(data: bytes, format_name: str | None = None, *, allow_torn_tail: bool = False) -> History:
    """Reads a history from bytes; see `load`."""
    return read_history_from_source(Source(data), format_name, allow_torn_tail=allow_torn_tail)


def load_from_events(events: NumberedEvents, fields: Mapping[str, str]) -> History:
    roles = FieldRoles(fields)
    renamed = ((line, roles.rename_event(event)) for line, event in events)
    return _resolve_fields(History.paired(renamed, keeps_tuples=True), roles)


def load_from_frame(frame: Any, fields: Mapping[str, str] | None) -> History:
    roles = FieldRoles(fields)
    return _resolve_fields(pandas_frames.from_frame(frame, roles), roles)


def _resolve_fields(history: History, fields: FieldRoles) -> History:
    history = set_outcomes_from_http_statuses(fields.resolve_history(history))
    if fields.has_versions:
        history.declared_model = "versioned"
    return history


def read_history_from_source(
    source: Source, format_name: str | None = None, *, allow_torn_tail: bool = False
) -> History:
    if format_name is not None and format_name not in FORMATS:
        raise HistoryError(f"unknown format {format_name!r}, expected one of {', '.join(FORMATS)}")
    format_name = format_name or detect_format(source)
    file_format = FORMATS[format_name]
    try:
        if file_format.read_history is not None:
            history = _split_keys_from_operations(file_format.read_history(source))
        else:
            history = _read_event_format(source, format_name, allow_torn_tail=allow_torn_tail)
        if file_format is FORMATS["limo"]:
            history.declared_model = limo.find_declared_model(source.head())
        return _resolve_fields(history, source.fields)
    except RecursionError:
        raise HistoryError(TOO_DEEP) from None


def detect_format(source: Source) -> str:
    """Returns the name of the source's format. Raises `HistoryError` if the content matches no format."""
    head = source.head()
    if head.startswith(parquet.MAGIC):
        return "parquet"
    if head.startswith(workbooks.MAGICS):
        return "xlsx"
    if source.fits_in(HEAD_BYTES):
        try:
            text = head.decode()
        except UnicodeDecodeError:
            # The file is either binary or cut off in the middle of a character. `source.text` raises a helpful error in
            # the first case, and drops the incomplete character in the second.
            text = source.text(allow_torn_tail=True)
    else:
        text = head.decode(errors="ignore")  # The first bytes may end in the middle of a character.
    if "\0" in text:
        text = source.text()  # Raises a helpful error if the file is binary.
    return detect_text_format(text, source.fields)


def detect_text_format(text: str, fields: FieldRoles | None = None) -> str:
    """Returns the name of the text's format. Raises `HistoryError` if the text matches no format."""
    fields = fields or FieldRoles()
    stripped_lines = map(str.strip, text.splitlines())
    first_line = next((line for line in stripped_lines if line and not line.startswith(";")), "")
    if _ETCD_START.match(text):
        return "etcd"
    if _PORCUPINE_START.match(text) or porcupine.HTML_PAGE_START.match(text):
        return "porcupine"
    if _JSON_LINES_START.match(first_line):
        return "jsonl"
    if not first_line.startswith(("{", "[", "(")) and loader.detect_separator(text, fields):
        return "csv"
    if limo.LOG_START.match(first_line):
        return "limo"
    if jepsen.TXT_LINE_START.match(first_line):
        return "jepsen-txt"
    if jepsen.LOG_LINE_START.match(first_line):
        return "jepsen-log"
    if _JSON_ARRAY_START.match(text):
        return "json"
    if not first_line or first_line.startswith(("{", "[", "(", "#")):
        return "edn"
    raise HistoryError(
        "not a history: expected JSON lines, EDN, JSON, Jepsen log lines or a table with column names; "
        f"this begins with {first_line[:40]!r}; known formats are {', '.join(FORMATS)}. "
        "If a table has unusual column names, give their roles with --field NAME=ROLE",
        1,
    )


def _read_event_format(source: Source, format_name: str, *, allow_torn_tail: bool) -> History:
    """Tries the fast reader, and falls back to the general reader."""
    file_format = FORMATS[format_name]
    if source.fields.roles:
        file_format = _with_renamed_fields(file_format, source.fields)
    is_ordinary = not _detect_field_aliases(source, file_format) and not source.fields.roles
    if is_ordinary and format_name in DIALECTS:
        with suppress(FastPathError):
            return _ensure_nanoseconds(fast_reader.read_history(source, format_name), source)
    try:
        return read_history_with_general_parser(source, file_format, allow_torn_tail=allow_torn_tail)
    except timestamps.LateFractionError:
        return read_history_with_general_parser(source, file_format, allow_torn_tail=allow_torn_tail, lookahead=None)


def _with_renamed_fields(file_format: Format, fields: FieldRoles) -> Format:
    def read_events(text: str) -> NumberedEvents:
        assert file_format.read_events is not None
        return ((line, fields.rename_event(event)) for line, event in file_format.read_events(text))

    return msgspec.structs.replace(file_format, read_events=read_events)


def _detect_field_aliases(source: Source, file_format: Format) -> bool:
    """Returns whether the first events use other names for standard fields, such as `register` for `key`.

    Raises `HistoryError` if the values of reads or writes seem to be in a field with an unknown name.
    """
    events = _read_head_events(source, file_format)
    was_renamed = [rows.rename_aliased_fields(event) for event in events]
    if events and "type" in events[0] and not rows.should_read_as_table_row(events[0]):
        rows.reject_unrecognized_value_field(events)
    return any(was_renamed)


def _read_head_events(source: Source, file_format: Format) -> list[dict[str, Any]]:
    """Returns the client events at the start of the source, with their original field names."""
    assert file_format.read_events is not None
    events = []
    # Only the start of the file is parsed here, so ignore errors. Reading the whole file reports the real ones.
    with suppress(HistoryError, TruncatedInputError, ValueError, RecursionError):
        for _, raw_event in file_format.read_events(source.head().decode(errors="ignore")):
            if type(raw_event) is dict:
                event = strip_edn_keyword_colons(raw_event)
                if get_event_process(event) != NEMESIS:
                    events.append(event)
    return events


def read_history_with_general_parser(
    source: Source,
    file_format: Format,
    *,
    allow_torn_tail: bool = False,
    lookahead: int | None = timestamps.LOOKAHEAD_EVENTS,
) -> History:
    """Reads a source of events with the general reader, which handles every special case.

    The time unit is inferred from the first `lookahead` events, or from all events if `lookahead` is None. If the
    values turn out to be [key value] pairs, the events are read a second time to split them.
    """
    text = source.text(allow_torn_tail=allow_torn_tail)
    assert file_format.read_events is not None
    times = timestamps.EventTimes(_iter_client_events(file_format.read_events(text), IgnoredTally()), lookahead)

    def read_pass(build_history: Callable[[NumberedEvents], History], times: timestamps.EventTimes | None) -> History:
        warnings: list[str] = []
        skipped = IgnoredTally()
        events = _parse_events(text, file_format, times, warnings, skipped, allow_torn_tail=allow_torn_tail)
        history = build_history(events)
        history.warnings = [*warnings, *history.warnings]
        history.ignored = skipped.sorted_records()
        return history

    first_event = next(
        _parse_events(text, file_format, times, [], IgnoredTally(), allow_torn_tail=allow_torn_tail), None
    )
    if first_event is not None and rows.should_read_as_table_row(first_event[1]):
        # Pass `times=None` to leave the times unconverted, because the table reader converts them itself.
        return _split_keys_from_operations(read_pass(rows.read_history_from_row_dicts, times=None))
    history = read_pass(pair_invocations_with_completions, times)
    if has_jepsen_independent_tuples(history.columns):
        history = read_pass(_pair_keyed_events, times)
    history.warnings += times.warnings
    if times.all_integers:
        history = _ensure_nanoseconds(history, source)
    history.has_separate_results = any(map(_has_integer_update_result, _read_head_events(source, file_format)))
    return history


def _has_integer_update_result(event: Mapping[str, Any]) -> bool:
    """Returns whether the event belongs to an update and has an integer result field, as in `"result": 200`."""
    is_update = event.get("f") not in ("read", "get")
    return is_update and any(
        type(value) is int and column_roles.is_result_column_name(name) for name, value in event.items()
    )


def _ensure_nanoseconds(history: History, source: Source) -> History:
    """Converts the history's integer times to nanoseconds, if they are in another unit.

    A file with a time field named "t" is assumed to be in Splitbrain's own format, which already uses nanoseconds,
    unless its times are Unix timestamps.
    """
    return timestamps.scale_to_nanoseconds(history, may_guess=b'"t":' not in source.head())


def _parse_events(
    text: str,
    file_format: Format,
    times: timestamps.EventTimes | None,
    warnings: list[str],
    skipped: IgnoredTally,
    *,
    allow_torn_tail: bool,
) -> Iterator[tuple[int, Mapping[str, Any]]]:
    """Yields the normalized client events of a text, and translates all parse errors into `HistoryError`."""
    assert file_format.read_events is not None
    may_have_surrogates = _SURROGATE_ESCAPE.search(text) is not None
    events = _iter_client_events(file_format.read_events(text), skipped)
    if times is not None:
        events = times.convert_events(events)
    line = 0
    try:
        for line, event in _assign_missing_processes(events):
            if may_have_surrogates:
                _reject_lone_surrogates(event, line)
            yield line, event
    except TruncatedInputError as error:
        if not allow_torn_tail:
            message = f"the file is truncated: {error} (--allow-torn-tail ignores an incomplete end)"
            raise HistoryError(message, error.line).with_answers(TORN_TAIL_ANSWER) from None
        warnings.append(f"line {error.line}: the file is truncated, its last event is ignored: {error}")
    except HistoryError:
        raise
    except RecursionError:
        raise HistoryError(TOO_DEEP, line + 1) from None
    except ValueError as error:  # For example, Python refuses to parse an integer with thousands of digits.
        raise HistoryError(f"a value that can't be read: {error}", line + 1) from None


def _iter_client_events(raw_events: NumberedEvents, skipped: IgnoredTally) -> Iterator[tuple[int, dict[str, Any]]]:
    """Yields the events of clients, normalized, and counts everything else in `skipped`."""
    result_fields = rows.ResultFields()
    for line, raw_event in iter_with_budget_checks(raw_events):
        if raw_event is OTHER_LOG_LINE:
            skipped.add(IgnoredKind.LINE, OTHER_LOG_LINES, line)
            continue
        if not isinstance(raw_event, dict):
            raise HistoryError(f"an event must be a map, this is {str(raw_event)[:40]!r}", line)
        event = normalize_event(raw_event)
        if get_event_process(event) == NEMESIS:
            skipped.add(IgnoredKind.EVENT, NEMESIS_EVENTS, line)
        else:
            yield line, result_fields.apply(event)


def normalize_event(raw_event: Mapping[Any, Any]) -> dict[str, Any]:
    """Converts a raw event to Splitbrain's standard field names and event types."""
    event = strip_edn_keyword_colons(raw_event)
    if "type" in event and event["type"] not in TYPES:
        event["type"] = normalize_event_type(event["type"])
    rows.rename_aliased_fields(event)
    if "value" in event:
        event["value"] = unwrap_jepsen_independent_transaction(event["value"])
    if event.get("type") == INVOKE:
        if "f" not in event and is_transaction(event.get("value")):
            event["f"] = "txn"  # Elle's histories omit the function, because they contain only transactions.
    elif "type" in event and timestamps.is_never_returned_sentinel(event.get("t", event.get("time"))):
        event["t"] = None
        if event["type"] == OK:
            event["type"] = INFO
    return event


def _assign_missing_processes(events: Iterator[tuple[int, dict[str, Any]]]) -> Iterator[tuple[int, dict[str, Any]]]:
    """Adds process IDs to a transaction history that has none, such as Elle's examples.

    Each operation gets a new process ID, because nothing shows that any two operations come from the same client. A
    completion gets the ID of the invocation just before it. If the first event has a process ID or is not a
    transaction, nothing is changed.
    """
    process = 0
    lacks_processes: bool | None = None
    has_only_completions = False
    for line, event in events:
        if lacks_processes is None:
            lacks_processes = get_event_process(event) is None and is_transaction(event.get("value"))
            has_only_completions = event.get("type") != INVOKE
        if lacks_processes and get_event_process(event) is None:
            if has_only_completions or event.get("type") == INVOKE:
                process += 1
            yield line, {**event, "process": process}
        else:
            yield line, event


def _reject_lone_surrogates(event: Any, line: int) -> None:
    """Raises `HistoryError` if a string has half of a surrogate pair, because it could not be printed or written."""
    try:
        json.dumps(freeze(event), ensure_ascii=False, default=str).encode()
    except UnicodeEncodeError as error:
        surrogate = f"\\u{ord(error.object[error.start]):04x}"
        raise HistoryError(f"not text: half of a surrogate pair ({surrogate}), expected both halves", line) from None


def split_key_from_value(event: Mapping[str, Any]) -> Mapping[str, Any]:
    """Splits a [key value] pair into the fields `key` and `value`. Other events are returned unchanged."""
    if not is_two_element_list(event.get("value")):
        return event
    key, value = event["value"]
    return {**event, "key": key, "value": value}


def _pair_keyed_events(events: NumberedEvents) -> History:
    return History.paired((line, split_key_from_value(event)) for line, event in events)


def _split_keys_from_operations(history: History) -> History:
    """If the values in a table are Jepsen-style [key value] pairs, moves each key into the operation's `key` field."""
    # The first access to `columns` encodes all values as arrays, which raises an error if one is nested too deeply.
    columns = history.columns
    if columns.key[:1].any() or not has_jepsen_independent_tuples(columns):
        return history
    return History(_split_key_from_operation(op) for op in history).with_notes_of(history)


def _split_key_from_operation(op: Op) -> Op:
    if not is_two_element_list(op.value):
        return op
    key, value = op.value
    result = op.result
    if is_two_element_list(result):
        result = result[1]
    return msgspec.structs.replace(op, key=freeze(key), value=value, result=result)
