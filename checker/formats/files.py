"""Reads histories from files: the format is found by content, and every error names the line and what was expected.

Each format lives in a module of its own. A usual history is read by the quick reader of its format, straight into columns;
one that looks unusual anywhere is read by the general reader, which gives the same history or says what is wrong with it. What
makes a history well formed is not decided here (`history.Pairing`).
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, BinaryIO

import msgspec

from ..budget import BudgetMeter
from ..history import INFO, INVOKE, NEMESIS, OK, TYPES, History, HistoryError, Op, event_process
from ..ignored import NEMESIS_EVENTS, IgnoredKind, IgnoredTally
from ..values import TOO_DEEP, freeze
from . import etcd, folders, jepsen, jsonl, limo, porcupine, tables
from .fast_reader import FastPathError, has_key_value_pairs
from .http_fields import apply_http_statuses
from .limits import reading_budget, within_budget
from .reading import (
    OTHER_LOG_LINE,
    NumberedEvents,
    TornError,
    flatten_keyed_transaction,
    is_transaction,
    pair_events,
    strip_keywords,
)
from .source import Source
from .tabular import rows, sheets, timestamps, workbooks
from .tabular.cells import normalize_event_type

_HALF = re.compile(r"\\u[dD][89a-fA-F]")
_ETCD = re.compile(r'\s*\{\s*"ClientId"\s*:')
_ARRAY = re.compile(r'\s*(\[\s*\{\s*|\{\s*\n\s*)"')
"""Also objects that stretch over lines, as jq writes them."""
_PORCUPINE = re.compile(r'\s*\{\s*"(Partitions|Annotations)"\s*:')


class Format(msgspec.Struct, frozen=True):
    """How a format is read and written.

    `write` says what is lost. `events` gives the events of a text, `quick` a usual history, `whole` the history of a
    source where events are not what the format holds.
    """

    description: str
    suffix: str
    write: Callable[[History, BinaryIO], list[str]] | None = None
    read_events: Callable[[str], NumberedEvents] | None = None
    read_fast: Callable[[Source], History] | None = None
    read_history: Callable[[Source], History] | None = None


_EDN = jepsen.read_edn_events, jepsen.read_edn_fast
FORMATS: dict[str, Format] = {
    "jsonl": Format(
        "Splitbrain's JSON lines, one event per line", ".jsonl", jsonl.write, jsonl.read_events, jsonl.read_fast
    ),
    "edn": Format("Jepsen's EDN: maps in lines, a vector or a list", ".edn", jepsen.write_edn, *_EDN),
    "jepsen-log": Format("the lines of a Jepsen log", ".log", jepsen.write_log, jepsen.read_log_events),
    "jepsen-txt": Format(
        "Jepsen's history.txt: process, type, function and value in columns",
        "history.txt",
        jepsen.write_txt,
        jepsen.read_txt_events,
    ),
    "json": Format("elle-cli's JSON, one array of events", ".json", jsonl.write_array, jsonl.read_array_events),
    "porcupine-kv": Format("logs of Porcupine's key-value tests", ".txt", jepsen.write_kv_log, *_EDN),
    "porcupine": Format(
        "Porcupine's pages and their JSON", ".porcupine.json", porcupine.write, read_history=porcupine.load
    ),
    "limo": Format("LiMo's logs of queues and stacks", ".hist", limo.write, limo.read_events),
    "etcd": Format("the operations of etcd's robustness tests, JSON", ".operations.json", read_history=etcd.load),
    "parquet": Format("a Parquet table, one operation per row", ".parquet", tables.write, read_history=tables.load),
    "csv": Format("a table of operations or events, its columns named", ".csv", read_history=sheets.load_csv),
    "xlsx": Format("the same in a workbook: XLSX, XLS or ODS", ".xlsx", read_history=sheets.load_workbook),
}
"""The formats by name."""


def load(
    path: str | Path, format_name: str | None = None, *, allow_torn_tail: bool = False, meter: BudgetMeter | None = None
) -> History:
    """Reads the history in a file or a folder. Raises `HistoryError` if it is malformed, `OSError` if there is none.

    `format_name` is one of `FORMATS`; None recognizes the format by the content. With `allow_torn_tail`, an incomplete
    last event is dropped with a warning. With a `meter`, reading raises `OutOfBudgetError` when its budget is used up.
    """
    with reading_budget(meter):
        return load_with_format(path, format_name, allow_torn_tail=allow_torn_tail)[1]


def load_with_format(
    path: str | Path, format_name: str | None = None, *, allow_torn_tail: bool = False
) -> tuple[str, History]:
    """Returns the name of the format, and the history; see `load`."""
    used = folders.history_files(Path(path))
    if len(used) > 1:
        name, history = "etcd", etcd.load(*map(Source, used))
    else:
        try:
            source = Source(used[0])
            name = format_name or detect_format(source)
            history = read_source(source, name, allow_torn_tail=allow_torn_tail)
        except HistoryError as error:
            if used == [Path(path)]:
                raise
            raise HistoryError(f"{used[0].name}: {error}") from None
    history.ignored += folders.ignored_files(Path(path), used)
    return name, history


def loads(data: bytes, format_name: str | None = None, *, allow_torn_tail: bool = False) -> History:
    """Reads the history in these bytes; see `load`."""
    return read_source(Source(data), format_name, allow_torn_tail=allow_torn_tail)


def read_source(source: Source, format_name: str | None = None, *, allow_torn_tail: bool = False) -> History:
    if format_name is not None and format_name not in FORMATS:
        raise HistoryError(f"unknown format {format_name!r}, expected one of {', '.join(FORMATS)}")
    chosen = FORMATS[format_name or detect_format(source)]
    try:
        if chosen.read_history is not None:
            return apply_http_statuses(_with_keys_apart(chosen.read_history(source)))
        return apply_http_statuses(_read_events(source, chosen, allow_torn_tail=allow_torn_tail))
    except RecursionError:
        raise HistoryError(TOO_DEEP) from None


def _read_events(source: Source, chosen: Format, *, allow_torn_tail: bool) -> History:
    uses_other_names = _inspect_head(source, chosen)
    if chosen.read_fast is not None and not uses_other_names:
        with suppress(FastPathError, RecursionError):  # The general reader names the line.
            return _settled(chosen.read_fast(source), source)
    try:
        return read_general(source, chosen, allow_torn_tail=allow_torn_tail)
    except timestamps.LateFractionError:
        return read_general(source, chosen, allow_torn_tail=allow_torn_tail, ahead=None)


def _has_amount_as_result(event: Mapping[str, Any]) -> bool:
    """Returns whether an update has a whole number in a field such as `result`."""
    is_update = event.get("f") not in ("read", "get")
    return is_update and any(type(content) is int and rows.is_result(name) for name, content in event.items())


def _head_events(source: Source, chosen: Format) -> list[dict[str, Any]]:
    """Returns the first events of clients, with the names that their fields have in the file."""
    events: list[dict[str, Any]] = []
    assert chosen.read_events is not None
    with suppress(HistoryError, TornError, ValueError, RecursionError):  # it will be raised again
        named = (
            strip_keywords(event)
            for _, event in chosen.read_events(source.head().decode(errors="ignore"))
            if type(event) is dict
        )
        events += (event for event in named if event_process(event) != NEMESIS)
    return events


def _inspect_head(source: Source, chosen: Format) -> bool:
    """Returns whether the first events have other names for standard fields.

    Raises `HistoryError` if their values seem to be in a field with an unknown name.
    """
    events = _head_events(source, chosen)
    renamed = [rows.rename_fields(event) for event in events]
    if events and "type" in events[0] and not rows.is_row(events[0]):
        rows.refuse_nameless_values(events)
    return any(renamed)


def _with_keys_apart(history: History) -> History:
    """Splits the values of a table that are [key value] pairs, as `read_generally` does for events."""
    columns = history.columns  # Building the columns also enforces the limit for nesting.
    if columns.key[:1].any() or not has_key_value_pairs(columns):
        return history
    return History(_apart(op) for op in history).with_notes_of(history)


def _apart(op: Op) -> Op:
    if not (isinstance(op.value, list) and len(op.value) == 2):
        return op
    result = op.result[1] if isinstance(op.result, list) and len(op.result) == 2 else op.result
    return msgspec.structs.replace(op, key=freeze(op.value[0]), value=op.value[1], result=result)


def detect_format(source: Source) -> str:
    """The name of the format that a source is in, by its content. Raises `HistoryError` if it looks like none."""
    head = source.head()
    if head.startswith(tables.MAGIC):
        return "parquet"
    if head.startswith(workbooks.MAGICS):
        return "xlsx"
    whole = source.fits_in_head()
    try:
        text = head.decode(errors="strict" if whole else "ignore")
    except UnicodeDecodeError:
        text = source.text(allow_torn_tail=True)  # which says what is wrong, if it is not just torn
    return detect_text_format(source.text() if "\0" in text else text)


def detect_text_format(text: str) -> str:
    """The name of the format that a text looks like. Raises `HistoryError` if it looks like none."""
    first = next((line for line in map(str.strip, text.splitlines()) if line and not line.startswith(";")), "")
    start = first.replace(" ", "")[:2]
    if _ETCD.match(text):
        return "etcd"
    if _PORCUPINE.match(text) or porcupine.PAGE.match(text):
        return "porcupine"
    if start == '{"' or (start[:1] == "{" and first.rstrip()[1:].lstrip()[:1] == '"'):
        return "jsonl"
    if start[:1] not in {"{", "[", "("} and sheets.detect_separator(text):
        return "csv"
    if limo.START.match(first):
        return "limo"
    if jepsen.COLUMNS_START.match(first):
        return "jepsen-txt"
    if jepsen.LOG_START.match(first):
        return "jepsen-log"
    if _ARRAY.match(text):
        return "json"
    if not first or start[:1] in {"{", "[", "(", "#"}:
        return "edn"
    raise HistoryError(
        f"not a history: expected JSON lines, EDN, JSON, Jepsen log lines or a table with names of columns; this begins with {first[:40]!r}; "
        f"known formats are {', '.join(FORMATS)}",
        1,
    )


def read_general(
    source: Source, chosen: Format, *, allow_torn_tail: bool = False, ahead: int | None = timestamps.LOOKAHEAD_EVENTS
) -> History:
    """What the general reader makes of a source; events are read anew where their values turn out to hold keys."""
    text = source.text(allow_torn_tail=allow_torn_tail)
    assert chosen.read_events is not None
    clock = timestamps.EventTimes(_plain_events(chosen.read_events(text), IgnoredTally()), ahead)

    def read_with(
        timed: Callable[[NumberedEvents], NumberedEvents], build: Callable[[NumberedEvents], History]
    ) -> History:
        warnings: list[str] = []
        skipped = IgnoredTally()
        history = build(_events(text, chosen, timed, warnings, skipped, allow_torn_tail=allow_torn_tail))
        history.warnings = [*warnings, *history.warnings]
        history.ignored = skipped.sorted_records()
        return history

    first = next(_events(text, chosen, clock.read, [], IgnoredTally(), allow_torn_tail=allow_torn_tail), None)
    if first is not None and rows.is_row(first[1]):  # The reader of tables reads the times, whatever their names.
        return _with_keys_apart(read_with(iter, rows.read_records))
    history = read_with(clock.read, pair_events)
    if has_key_value_pairs(history.columns):
        history = read_with(
            clock.read, lambda events: History.paired((n, split_key_from_value(event)) for n, event in events)
        )
    history.warnings += clock.warnings
    if clock.whole:
        history = _settled(history, source)
    history.has_separate_results = any(map(_has_amount_as_result, _head_events(source, chosen)))
    return history


def _settled(history: History, source: Source) -> History:
    """The history with its times in nanoseconds, as those are that we write ourselves, under the name "t"."""
    return history if b'"t":' in source.head() else timestamps.scale_to_nanoseconds(history)


def _events(
    text: str,
    chosen: Format,
    timed: Callable[[NumberedEvents], NumberedEvents],
    warnings: list[str],
    skipped: IgnoredTally,
    *,
    allow_torn_tail: bool,
) -> Iterator[tuple[int, Mapping[str, Any]]]:
    """The events of a text, named as ours are; what is wrong with the text is raised as a `HistoryError`."""
    halves = _HALF.search(text) is not None
    last = 0
    assert chosen.read_events is not None
    numbered = _with_processes(timed(_plain_events(chosen.read_events(text), skipped)))
    try:
        for last, event in numbered:
            if halves:
                _refuse_halves(event, last)
            yield last, event
    except TornError as torn:
        if not allow_torn_tail:
            what = f"the file is truncated: {torn} (--allow-torn-tail ignores an incomplete end)"
            raise HistoryError(what, torn.line) from None
        warnings.append(f"line {torn.line}: the file is truncated, its last event is ignored: {torn}")
    except HistoryError:
        raise
    except RecursionError:
        raise HistoryError(TOO_DEEP, last + 1) from None
    except ValueError as error:  # such as a number with thousands of digits
        raise HistoryError(f"a value that can't be read: {error}", last + 1) from None


def _plain_events(numbered: NumberedEvents, skipped: IgnoredTally) -> Iterator[tuple[int, dict[str, Any]]]:
    """Yields the events of clients, normalized, and counts everything else in `skipped`."""
    result_fields = rows.ResultFields()
    for line, event in within_budget(numbered):
        if event is OTHER_LOG_LINE:
            skipped.add(IgnoredKind.LINE, "log lines without an operation", line)
        elif not isinstance(event, dict):
            raise HistoryError(f"an event must be a map, this is {str(event)[:40]!r}", line)
        elif event_process(named := _normalize_event(event)) == NEMESIS:
            skipped.add(IgnoredKind.EVENT, NEMESIS_EVENTS, line)
        else:
            yield line, result_fields.apply(named)


def _normalize_event(event: Mapping[Any, Any]) -> dict[str, Any]:
    """Translates an event into our names and conventions. It accepts the same words as the reader of tables."""
    named = strip_keywords(event)
    if "type" in named and named["type"] not in TYPES:
        named["type"] = normalize_event_type(named["type"])
    rows.rename_fields(named)
    if "value" in named:
        named["value"] = flatten_keyed_transaction(named["value"])
    if named.get("type") == INVOKE:
        if "f" not in named and is_transaction(named.get("value")):
            named["f"] = "txn"  # Elle's histories leave it out: transactions are all they hold
    elif "type" in named and timestamps.means_never(named.get("t", named.get("time"))):
        named |= {"t": None, "type": INFO if named["type"] == OK else named["type"]}
    return named


def _with_processes(numbered: Iterator[tuple[int, dict[str, Any]]]) -> Iterator[tuple[int, dict[str, Any]]]:
    """Gives each operation a process of its own in a history of transactions that names none, as Elle's examples are.

    There a completion belongs to the invocation before it; and as nobody knows who asked, no two operations are taken for
    one client's.
    """
    process = 0
    nameless: bool | None = None
    completions_only = False
    for line, event in numbered:
        if nameless is None:
            nameless = event_process(event) is None and is_transaction(event.get("value"))
            completions_only = event.get("type") != INVOKE
        if nameless and event_process(event) is None:
            process += completions_only or event.get("type") == INVOKE
            yield line, {**event, "process": process}
        else:
            yield line, event


def split_key_from_value(event: Mapping[str, Any]) -> Mapping[str, Any]:
    """An event whose value is a [key value] pair, with the two apart."""
    value = event.get("value")
    if not (isinstance(value, list) and len(value) == 2):
        return event
    return {**event, "key": value[0], "value": value[1]}


def _refuse_halves(event: Any, line: int) -> None:
    """A string with half a pair of surrogates is no text: it could neither be shown nor written."""
    try:
        json.dumps(event, ensure_ascii=False, default=str).encode()
    except UnicodeEncodeError as error:
        half = f"\\u{ord(error.object[error.start]):04x}"
        raise HistoryError(f"not text: half of a surrogate pair ({half}), expected both halves", line) from None
