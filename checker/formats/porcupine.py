"""Reads and writes Porcupine's HTML visualizations and the JSON data inside them (see its visualization.go)."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from typing import Any, BinaryIO

import msgspec

from ..history import FAIL, INFO, OK, History, HistoryError, Op
from ..ignored_input import Ignored, IgnoredKind
from ..value_interning import freeze, thaw, truncate_text
from .input_limits import iter_with_budget_checks
from .source import Source
from .tabular.cell_parsing import is_failure_word
from .writer_helpers import require_json_representable

NEVER = 2**63 - 1
"""The end time of an operation that never returned: Go's `math.MaxInt64`."""
_POSITION_SPACING = 100
"""Porcupine draws consecutive events this far apart, which leaves room for the labels."""


class PageOperation(msgspec.Struct, frozen=True):
    """An operation as Porcupine's visualization shows it.

    `start` and `end` only determine the order of the events. `original_start` and `original_end` are the times that the
    page displays.
    """

    client: int
    start: int
    end: int
    original_start: int | None
    original_end: int | None
    description: str
    metadata: str


class PageAnnotation(msgspec.Struct, frozen=True):
    """An annotation that Porcupine's visualization shows on the timeline, from `start` to `end`.

    `fields` holds the annotation's remaining JSON fields, which are copied to the output unchanged.
    """

    start: int
    end: int
    fields: dict[str, Any]


class PagePartition(msgspec.Struct, frozen=True):
    """The operations on one object, and their partial linearizations, longest first.

    Each step of a partial linearization has the fields `Index` and `StateDescription`.
    """

    operations: Sequence[PageOperation]
    partials: Sequence[Sequence[dict[str, Any]]] = ()


def build_visualization(
    partitions: Sequence[PagePartition], annotations: Sequence[PageAnnotation] = ()
) -> dict[str, Any]:
    """Returns the JSON data of a Porcupine visualization, with the events evenly spaced on the time axis."""
    spans: list[PageOperation | PageAnnotation] = list(annotations)
    for partition in partitions:
        spans += partition.operations
    positions = sorted({span.start for span in spans} | {span.end for span in spans})
    page_positions = {position: _POSITION_SPACING * rank for rank, position in enumerate(positions)}
    return {
        "Partitions": [_partition_to_json(partition, page_positions) for partition in partitions],
        "Annotations": [
            {"Start": page_positions[annotation.start], "End": page_positions[annotation.end], **annotation.fields}
            for annotation in annotations
        ],
    }


def _partition_to_json(partition: PagePartition, page_positions: dict[int, int]) -> dict[str, Any]:
    return {
        "History": [
            {
                "ClientId": operation.client,
                "Start": page_positions[operation.start],
                "OriginalStart": str(operation.original_start),
                "End": page_positions[operation.end],
                "OriginalEnd": str(operation.original_end),
                "Description": operation.description,
                "Metadata": operation.metadata,
            }
            for operation in partition.operations
        ],
        "PartialLinearizations": [list(partial) for partial in partition.partials],
        "Largest": _find_longest_partial_linearizations(partition.partials),
    }


def _find_longest_partial_linearizations(partials: Sequence[Sequence[dict[str, Any]]]) -> dict[str, int]:
    """Maps each operation's index to the index of the longest entry of `partials` that contains the operation.

    Each entry is a legal order of some of the operations. The entries must be sorted with the longest first.
    """
    longest: dict[int, int] = {}
    for number, partial in enumerate(partials):
        for step in partial:
            longest.setdefault(step["Index"], number)
    return {str(index): longest[index] for index in sorted(longest)}


def write_porcupine_json(history: History, file: BinaryIO) -> list[str]:
    """Writes the history as the JSON data of a Porcupine visualization. Raises `HistoryError` if that is not possible.

    Each operation is also stored in full in its metadata, so no information is lost. The visualization includes failed
    operations. Only a program that reads the metadata can tell that they had no effect.
    """
    operations_by_key: dict[Any, list[PageOperation]] = {}
    for op in history:
        operations_by_key.setdefault(op.key, []).append(_to_page_operation(op))
    content = build_visualization([PagePartition(operations) for operations in operations_by_key.values()])
    file.write(msgspec.json.encode(content) + b"\n")
    return []


def _to_page_operation(op: Op) -> PageOperation:
    if not isinstance(op.process, int):
        raise HistoryError(f"porcupine numbers its clients: it can't hold the process {op.process!r}", op.line)
    metadata = msgspec.structs.asdict(op)
    metadata["key"] = thaw(op.key)
    metadata = {name: value for name, value in metadata.items() if name != "line" and value is not None}
    require_json_representable(metadata, op.line)
    if op.returned is None:
        end = original_end = NEVER
    else:
        end = op.returned
        original_end = _time_or_position(op.return_time, op.returned)
    return PageOperation(
        client=op.process,
        start=op.invoked,
        end=end,
        original_start=_time_or_position(op.invoke_time, op.invoked),
        original_end=original_end,
        description=_describe_operation(op),
        metadata=msgspec.json.encode(metadata).decode(),
    )


def _time_or_position(time: int | None, position: int) -> int:
    if time is None:
        return position
    return time


def _describe_operation(op: Op) -> str:
    arguments = ", ".join(json.dumps(argument) for argument in (thaw(op.key), op.value) if argument is not None)
    call = f"{op.f}({arguments})"
    if op.type == FAIL:
        return f"{call} failed"
    if op.type == INFO:
        return f"{call} -> unknown"
    if op.result is None:
        return call
    return f"{call} -> {json.dumps(op.result)}"


HTML_PAGE_START = re.compile(r"\s*<!doctype html>.*<title>Porcupine</title>", re.DOTALL | re.IGNORECASE)
_EMBEDDED_DATA = re.compile(rb"^\s*const data = (\{.*\})\s*$", re.MULTILINE)
_DESCRIPTION = re.compile(r"(?P<f>\w+)\((?P<arguments>.*?)\)(?:\s*->\s*(?P<result>.*))?")
_LITERAL = re.compile(r"""\s*('(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"|[^,\s'"][^,]*?)\s*(?:,|$)""")
_REVISION = re.compile(r", rev: (\d+)$")
"""etcd's tests add the revision to each response."""
_VERSIONED_OUTCOMES = {"OK": OK, "ErrVersion": FAIL, "ErrNoKey": FAIL, "ErrMaybe": INFO}
"""The status codes of versioned key-value servers: `put('k', 'a', '0') -> ('OK')`, `get('k') -> ('a', '1', 'OK')`."""


def load(source: Source) -> History:
    """Reads a history from a Porcupine visualization, given as HTML or JSON. Raises `HistoryError` if it cannot.

    If Splitbrain wrote the file, the operations are restored from its metadata. Otherwise they are parsed from labels
    such as `put('x') -> ok`.

    Porcupine may have split the history into independent partitions. Each partition then becomes one key. As in
    Porcupine, two operations overlap if one ends exactly when the other begins.
    """
    data = b"".join(source.blocks())
    if embedded_data := _EMBEDDED_DATA.search(data):
        data = embedded_data[1]
    try:
        content = msgspec.json.decode(data)
        rows = _list_partition_rows(content["Partitions"])
        spans = [(int(row["Start"]), int(row["End"])) for _, row in rows]
        operations = []
        all_from_metadata = True
        for key, row in iter_with_budget_checks(rows):
            op = _restore_from_metadata(row)
            if op is None:
                all_from_metadata = False
                op = _parse_row(row, key)
            operations.append(op)
        annotation_count = len(content.get("Annotations") or ())
    except HistoryError:
        raise
    except (ValueError, LookupError, TypeError) as error:
        expected = '{"Partitions": [{"History": [...]}]}'
        raise HistoryError(f"not a page of Porcupine: expected {expected} ({type(error).__name__}: {error})") from None
    if all_from_metadata:
        # Splitbrain wrote this file and saved each operation's position in the event order, so no sorting is needed.
        history = History(operations)
    else:
        history = _order_by_page_position(operations, spans)
    if annotation_count:
        history.ignored.append(Ignored(IgnoredKind.EVENT, "annotations of the page", annotation_count))
    return history


def _list_partition_rows(partitions: Sequence[dict[str, Any]]) -> list[tuple[int | None, dict[str, Any]]]:
    """Returns a (key, operation) pair for every operation in a Porcupine visualization.

    The key is the index of the operation's partition. It is None if there is only one partition.
    """
    rows: list[tuple[int | None, dict[str, Any]]] = []
    for index, partition in enumerate(partitions):
        key = None
        if len(partitions) > 1:
            key = index
        rows += [(key, row) for row in partition["History"]]
    return rows


def _order_by_page_position(operations: list[Op], spans: Sequence[tuple[int, int]]) -> History:
    intervals: list[tuple[int, int | None]] = []
    times_are_counters = True  # Some tests number their events instead of recording times.
    for op, (start, end) in zip(operations, spans, strict=True):
        if start != _POSITION_SPACING * (op.invoke_time or 0):
            times_are_counters = False
        if op.type == INFO:
            intervals.append((start, None))
        else:
            intervals.append((start, end))
    if times_are_counters:
        operations = [msgspec.structs.replace(op, invoke_time=None, return_time=None) for op in operations]
    return History.placed(operations, intervals)


def _restore_from_metadata(row: dict[str, Any]) -> Op | None:
    """Returns the operation that `write_porcupine_json` stored in the row's metadata, or None for any other row."""
    try:
        metadata = msgspec.json.decode(row.get("Metadata") or "")
        if isinstance(metadata, dict) and {"f", "invoked", "process"} <= metadata.keys():
            return msgspec.convert({**metadata, "key": freeze(metadata.get("key"))}, Op)
    except msgspec.MsgspecError:
        return None
    return None


def _parse_row(row: dict[str, Any], key: int | None) -> Op:
    op = _parse_description(row["Description"].strip(), key)
    end_time = int(row["OriginalEnd"])
    op = msgspec.structs.replace(
        op, process=int(row["ClientId"]), invoke_time=int(row["OriginalStart"]), return_time=end_time
    )
    if row.get("Metadata"):
        op = msgspec.structs.replace(op, fields={"Metadata": row["Metadata"]})
    if op.type == INFO or end_time >= NEVER:
        op = msgspec.structs.replace(op, type=INFO, result=None, return_time=None)
    return op


def _parse_description(description: str, key: int | None) -> Op:
    """Parses a Porcupine description such as `put('x') -> ok` into an operation. The caller sets process and times."""
    match = _DESCRIPTION.fullmatch(description)
    if match is None:
        raise HistoryError(f"expected a description such as put('x') -> ok, this is {description[:40]!r}")
    op = _parse_call(match["f"], _parse_literals(match["arguments"]), key)
    response = match["result"] or "ok"
    if revision := _REVISION.search(response):
        op = msgspec.structs.replace(op, result_fields={"rev": int(revision[1])})
        response = _REVISION.sub("", response)
    if response.startswith("(") and response.endswith(")"):
        return _with_tuple_response(op, _parse_literals(response[1:-1]), description)
    if response == "fail":
        return msgspec.structs.replace(op, type=FAIL)
    if response == "?" or response.startswith("err: ") or is_failure_word(response):
        return op
    if response == "ok":
        return msgspec.structs.replace(op, type=OK)
    return msgspec.structs.replace(op, type=OK, result=_parse_literal(response))


def _parse_call(f: str, arguments: list[Any], key: Any) -> Op:
    """Builds an operation from a call such as `put('k', 'v')`, with its outcome still unknown.

    For put, append and get, the first argument is the key, and overrides `key`.
    """
    if (f in {"put", "append"} and len(arguments) > 1) or (f == "get" and arguments):
        key = freeze(arguments[0])
        arguments = arguments[1:]
    if len(arguments) == 1:
        value = arguments[0]
    else:
        value = arguments or None
    return Op(process=0, f=f, key=key, value=value, invoked=0)


def _with_tuple_response(op: Op, response: list[Any], description: str) -> Op:
    """Returns a copy of `op` with the outcome and result taken from a response such as (value, version, "OK").

    Versioned key-value stores respond in this form. Raises `HistoryError` for any other tuple.
    """
    match op.f, op.value, response:
        case "put", [value, version], [str(status)] if status in _VERSIONED_OUTCOMES and str(version).isdecimal():
            op = msgspec.structs.replace(op, value={"value": value, "version": int(version)})
            if status == "OK":
                return msgspec.structs.replace(op, type=OK)
            return msgspec.structs.replace(op, type=_VERSIONED_OUTCOMES[status], error=status)
        case "get", None, [value, version, "OK"] if str(version).isdecimal():
            return msgspec.structs.replace(op, type=OK, result={"value": value, "version": int(version)})
        case "get", None, [_, _, "ErrNoKey"]:
            return msgspec.structs.replace(op, type=OK)
    raise HistoryError(
        f"the response of {truncate_text(description)} has several parts, and the page does not say what they mean: "
        "record the operations as JSON lines or as a table"
    )


def _parse_literals(text: str) -> list[Any]:
    return [_parse_literal(match[1]) for match in _LITERAL.finditer(text)]


def _parse_literal(text: str) -> Any:
    """Parses a single-quoted string, nil, or a JSON value. Any other text is returned as a string."""
    text = text.strip()
    if len(text) > 1 and text[0] == text[-1] == "'":
        return re.sub(r"\\(.)", r"\1", text[1:-1])
    if text in {"nil", "null", "<nil>"}:
        return None
    try:
        return json.loads(text)
    except ValueError:
        return text
