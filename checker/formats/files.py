"""Reads histories from files: the format is found by content, and every error names the line and what was expected.

Each format lives in a module of its own. A usual history is read by the quick reader of its format, straight into columns;
one that looks unusual anywhere is read by the general reader, which gives the same history or says what is wrong with it. What
makes a history well formed is not decided here (`history.Pairing`).
"""

from __future__ import annotations

import errno
import json
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain, islice
from pathlib import Path
from typing import Any, BinaryIO

import msgspec

from ..columns import Columns
from ..history import INVOKE, NEMESIS, History, HistoryError, Op, process_of
from . import etcd, jepsen, jsonl, limo, porcupine, rows, sheets, tables, times
from .quick import DoubtfulError, asks_for_keys
from .reading import Numbered, TornError, is_transaction, paired, plain, with_own_keys
from .source import Source

_HALF = re.compile(r"\\u[dD][89a-fA-F]")
_ETCD = re.compile(r'\s*\{\s*"ClientId"\s*:')
_ARRAY = re.compile(r'\s*(\[\s*\{\s*|\{\s*\n\s*)"')
"""Also objects that stretch over lines, as jq writes them."""
_PORCUPINE = re.compile(r'\s*\{\s*"(Partitions|Annotations)"\s*:')


class Format(msgspec.Struct, frozen=True):
    """How a format is read and written.

    `write` says what is lost. `events` gives the events of a text, `quick` the columns of a usual history, `whole` the history of a
    source where events are not what the format holds.
    """

    says: str
    suffix: str
    write: Callable[[History, BinaryIO], list[str]] | None = None
    events: Callable[[str], Numbered] | None = None
    quick: Callable[[Source], Columns] | None = None
    whole: Callable[[Source], History] | None = None


_EDN = jepsen.edn_events, jepsen.quick
FORMATS: dict[str, Format] = {
    "jsonl": Format("Splitbrain's JSON lines, one event per line", ".jsonl", jsonl.write, jsonl.events, jsonl.quick),
    "edn": Format("Jepsen's EDN: maps in lines, a vector or a list", ".edn", jepsen.write_edn, *_EDN),
    "jepsen-log": Format("the lines of a Jepsen log", ".log", jepsen.write_log, jepsen.log_events),
    "jepsen-txt": Format(
        "Jepsen's history.txt: process, type, function and value in columns",
        "history.txt",
        jepsen.write_columns,
        jepsen.column_events,
    ),
    "json": Format("elle-cli's JSON, one array of events", ".json", jsonl.write_array, jsonl.array_events),
    "porcupine-kv": Format("logs of Porcupine's key-value tests", ".txt", jepsen.write_kv_log, *_EDN),
    "porcupine": Format("Porcupine's pages and their JSON", ".porcupine.json", porcupine.write, whole=porcupine.load),
    "limo": Format("LiMo's logs of queues and stacks", ".hist", limo.write, limo.events),
    "etcd": Format("the operations of etcd's robustness tests, JSON", ".operations.json", whole=etcd.load),
    "parquet": Format("a Parquet table, one operation per row", ".parquet", tables.write, whole=tables.load),
    "csv": Format("a table of operations or events, its columns named", ".csv", whole=sheets.load_csv),
    "xlsx": Format("the same in a workbook: XLSX, XLS or ODS", ".xlsx", whole=sheets.load_workbook),
}
"""The formats by name."""


def load(path: str | Path, format_name: str | None = None, *, allow_torn_tail: bool = False) -> History:
    """The history in a file or a folder (`folders`). Raises `HistoryError` on what is not well formed, `OSError` where there is none.

    `format_name` is one of `FORMATS`; None finds it by content. With `allow_torn_tail` a last event that was cut off in the middle is
    dropped, and `History.warnings` says so.
    """
    return recognized(path, format_name, allow_torn_tail=allow_torn_tail)[1]


def recognized(
    path: str | Path, format_name: str | None = None, *, allow_torn_tail: bool = False
) -> tuple[str, History]:
    """The name of the format in which a history is, and the history; see `load`."""
    places = _files_in(path)
    if len(places) > 1:
        return "etcd", etcd.load(*map(Source, places))
    try:
        source = Source(places[0])
        name = format_name or format_of(source)
        return name, read(source, name, allow_torn_tail=allow_torn_tail)
    except HistoryError as error:
        if places == [Path(path)]:
            raise
        raise HistoryError(f"{places[0].name}: {error}") from None


def loads(data: bytes, format_name: str | None = None, *, allow_torn_tail: bool = False) -> History:
    """The history in these bytes; see `load`."""
    return read(Source(data), format_name, allow_torn_tail=allow_torn_tail)


def read(source: Source, format_name: str | None = None, *, allow_torn_tail: bool = False) -> History:
    if format_name is not None and format_name not in FORMATS:
        raise HistoryError(f"unknown format {format_name!r}, expected one of {', '.join(FORMATS)}")
    chosen = FORMATS[format_name or format_of(source)]
    try:
        if chosen.whole is not None:
            return _with_keys_apart(chosen.whole(source))
        return _read_events(source, chosen, allow_torn_tail=allow_torn_tail)
    except RecursionError:
        raise HistoryError("a value that can't be read: lists in lists, too deep") from None


def _read_events(source: Source, chosen: Format, *, allow_torn_tail: bool) -> History:
    others, unknown = _fields(source, chosen)
    history = None if others else _read_quickly(source, chosen)
    if history is None:
        try:
            history = read_generally(source, chosen, allow_torn_tail=allow_torn_tail)
        except times.LateFractionError:
            history = read_generally(source, chosen, allow_torn_tail=allow_torn_tail, ahead=None)
    if unknown:
        history.objects = partial(_objects_in, source, chosen, unknown)
    return history


def _read_quickly(source: Source, chosen: Format) -> History | None:
    """The history if it is a usual one."""
    try:
        return None if chosen.quick is None else _settled(History.of_columns(chosen.quick(source)), source)
    except DoubtfulError:
        return None


def _fields(source: Source, chosen: Format) -> tuple[bool, list[str]]:
    """Whether events in the head of a source have fields with other names than ours, and which fields of the first one may name its object."""
    events: list[dict[str, Any]] = []
    assert chosen.events is not None
    with suppress(HistoryError, TornError, ValueError, RecursionError):  # it will be raised again
        named = (
            plain(event) for _, event in chosen.events(source.head().decode(errors="ignore")) if type(event) is dict
        )
        events += (event for event in named if process_of(event) != NEMESIS)
    first = events[0] if events else {}
    unknown = [name for name, part in first.items() if type(part) is str and not rows.is_known(name)]
    renamed = [rows.rename(event) for event in events]
    if "type" in first and not rows.is_row(first):
        rows.refuse_nameless_values(events)
    return any(renamed), unknown


def _objects_in(source: Source, chosen: Format, names: Sequence[str]) -> dict[str, Mapping[int, str]]:
    """Those of some fields that may name the objects of operations."""
    found: dict[str, dict[int, Any]] = {name: {} for name in names}
    assert chosen.events is not None
    with suppress(TornError):
        for line, event in _plain_events(chosen.events(source.text(allow_torn_tail=True))):
            if event.get("type", INVOKE) == INVOKE and process_of(event) != NEMESIS:
                for name in names:
                    found[name][line] = event.get(name)
    return rows.naming_objects(found)


def _with_keys_apart(history: History) -> History:
    """A table may have values that are [key value] pairs, as events have them (`read_generally`)."""
    if any(op.key is not None for op in islice(history, 1)) or not asks_for_keys(history.columns):
        return history
    split = History(_apart(op) for op in history)
    split.warnings = history.warnings
    return split


def _apart(op: Op) -> Op:
    if not (isinstance(op.value, list) and len(op.value) == 2):
        return op
    result = op.result[1] if isinstance(op.result, list) and len(op.result) == 2 else op.result
    return msgspec.structs.replace(op, key=op.value[0], value=op.value[1], result=result)


def format_of(source: Source) -> str:
    """The name of the format that a source is in, by its content. Raises `HistoryError` if it looks like none."""
    head = source.head()
    if head.startswith(tables.MAGIC):
        return "parquet"
    if head.startswith(sheets.WORKBOOKS):
        return "xlsx"
    whole = source.size <= len(head)
    try:
        text = head.decode(errors="strict" if whole else "ignore")
    except UnicodeDecodeError:
        text = source.text(allow_torn_tail=True)  # which says what is wrong, if it is not just torn
    return detect(source.text() if "\0" in text else text)


def detect(text: str) -> str:
    """The name of the format that a text looks like. Raises `HistoryError` if it looks like none."""
    first = next((line for line in map(str.strip, text.splitlines()) if line and not line.startswith(";")), "")
    start = first.replace(" ", "")[:2]
    if _ETCD.match(text):
        return "etcd"
    if _PORCUPINE.match(text) or porcupine.PAGE.match(text):
        return "porcupine"
    if start == '{"' or (start[:1] == "{" and first.rstrip()[1:].lstrip()[:1] == '"'):
        return "jsonl"
    if start[:1] not in {"{", "[", "("} and sheets.separator_of(text):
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


def read_generally(
    source: Source, chosen: Format, *, allow_torn_tail: bool = False, ahead: int | None = times.AHEAD
) -> History:
    """What the general reader makes of a source; events are read anew where their values turn out to hold keys."""
    text = source.text(allow_torn_tail=allow_torn_tail)
    assert chosen.events is not None
    clock = times.EventTimes(_plain_events(chosen.events(text)), ahead)
    warnings: list[str] = []
    events = _events(text, chosen, clock.read, warnings, allow_torn_tail=allow_torn_tail)
    first = list(islice(events, 1))
    if first and rows.is_row(first[0][1]):  # whose times are read there, whatever they are called
        events = _events(text, chosen, iter, warnings, allow_torn_tail=allow_torn_tail)
        history = _with_keys_apart(rows.of_records(events))
        history.warnings = [*warnings, *history.warnings]
        return history
    history = paired(chain(first, events))
    if asks_for_keys(history.columns):
        warnings.clear()
        events = _events(text, chosen, clock.read, warnings, allow_torn_tail=allow_torn_tail)
        history = History.paired((line, with_key(event)) for line, event in events)
    history.warnings = [*warnings, *clock.warnings, *history.warnings]
    return _settled(history, source) if clock.whole else history


def _settled(history: History, source: Source) -> History:
    """The history with its times in nanoseconds, as those are that we write ourselves, under the name "t"."""
    return history if b'"t":' in source.head() else times.settled(history)


def _events(
    text: str, chosen: Format, timed: Callable[[Numbered], Numbered], warnings: list[str], *, allow_torn_tail: bool
) -> Iterator[tuple[int, Mapping[str, Any]]]:
    """The events of a text, named as ours are; what is wrong with the text is raised as a `HistoryError`."""
    halves = _HALF.search(text) is not None
    last = 0
    assert chosen.events is not None
    numbered = _with_processes(timed(_plain_events(chosen.events(text))))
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
    except (RecursionError, ValueError) as error:  # a number of thousands of digits, a thousand brackets
        raise HistoryError(f"a value that can't be read: {error}", last + 1) from None


def _plain_events(numbered: Numbered) -> Iterator[tuple[int, dict[str, Any]]]:
    for line, event in numbered:
        if not isinstance(event, dict):
            raise HistoryError(f"an event must be a map, this is {str(event)[:40]!r}", line)
        named = plain(event)
        rows.rename(named)
        if "value" in named:
            named["value"] = with_own_keys(named["value"])
        if "f" not in named and named.get("type") == INVOKE and is_transaction(named.get("value")):
            named["f"] = "txn"  # Elle's histories leave it out: transactions are all they hold
        yield line, named


def _with_processes(numbered: Iterator[tuple[int, dict[str, Any]]]) -> Iterator[tuple[int, dict[str, Any]]]:
    """Gives each operation a process of its own in a history of transactions that names none, as Elle's examples are.

    There a completion belongs to the invocation before it; and as nobody knows who asked, no two operations are taken for
    one client's.
    """
    process = 0
    nameless: bool | None = None
    completions_only = False
    for line, event in numbered:
        if nameless is None and event.get("process") != NEMESIS:
            nameless = process_of(event) is None and is_transaction(event.get("value"))
            completions_only = event.get("type") != INVOKE
        if nameless and process_of(event) is None:
            process += completions_only or event.get("type") == INVOKE
            yield line, {**event, "process": process}
        else:
            yield line, event


def with_key(event: Mapping[str, Any]) -> Mapping[str, Any]:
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


_FILES = ("history.jsonl", "history.edn", "history.txt", "jepsen.log")
"""The files in which a history may stand, the fullest first."""
_OF_CLIENTS = "client-*/operations.json"


def _files_in(path: str | Path) -> list[Path]:
    """The files of a history: the one that was named, or those in the folder that was named. Raises `OSError` where there are none."""
    folder = Path(path)
    if not folder.is_dir():
        return [folder]
    for name in _FILES:
        if (folder / name).is_file():
            return [folder / name]
    if clients := list(folder.glob(_OF_CLIENTS)):
        return sorted(clients, key=lambda file: (int(re.sub(r"\D", "", file.parent.name) or 0), file.parent.name))
    inner = sorted(each.parent for name in _FILES for each in folder.glob(f"*/{name}"))
    hint = f"; name one folder in it, such as {inner[0]}" if inner else ""
    raise FileNotFoundError(errno.ENOENT, f"the folder has no {', '.join(_FILES)} or {_OF_CLIENTS}{hint}", str(path))
