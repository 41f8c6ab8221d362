"""Porcupine's pages and the JSON from which they are drawn (visualization.go)."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from typing import Any, BinaryIO

import msgspec

from ..history import FAIL, INFO, OK, History, HistoryError, Op
from ..ignored import Ignored, IgnoredKind
from ..values import freeze, thaw, truncate_text
from .limits import within_budget
from .source import Source
from .tabular.cells import is_failure_word
from .writing import require_json

NEVER = 2**63 - 1
"""The end of an operation that never returned: Go's greatest int64."""


class PageOperation(msgspec.Struct, frozen=True):
    """An operation as the page shows it: `start` and `end` are places that order, the original ones are times to be read."""

    client: int
    start: int
    end: int
    original_start: int | None
    original_end: int | None
    description: str
    metadata: str


class PageAnnotation(msgspec.Struct, frozen=True):
    """A note on the page, from one place to another; `more` are its other fields, as the page names them."""

    start: int
    end: int
    fields: dict[str, Any]


class PagePartition(msgspec.Struct, frozen=True):
    """One object: its operations, and orders of some of them, longest first, as steps of `Index` and `StateDescription`."""

    operations: Sequence[PageOperation]
    partials: Sequence[Sequence[dict[str, Any]]] = ()


def build_visualization(partitions: Sequence[PagePartition], marks: Sequence[PageAnnotation] = ()) -> dict[str, Any]:
    """The content of the file. The page draws places by their rank, a hundred apart, so that all notes find room."""
    spans: list[PageOperation | PageAnnotation] = [
        *marks,
        *(each for partition in partitions for each in partition.operations),
    ]
    places = {place for each in spans for place in (each.start, each.end)}
    ranks = {place: 100 * rank for rank, place in enumerate(sorted(places))}
    return {
        "Partitions": [
            {
                "History": [
                    {
                        "ClientId": each.client,
                        "Start": ranks[each.start],
                        "OriginalStart": str(each.original_start),
                        "End": ranks[each.end],
                        "OriginalEnd": str(each.original_end),
                        "Description": each.description,
                        "Metadata": each.metadata,
                    }
                    for each in partition.operations
                ],
                "PartialLinearizations": [list(partial) for partial in partition.partials],
                "Largest": _largest(partition.partials),
            }
            for partition in partitions
        ],
        "Annotations": [{"Start": ranks[mark.start], "End": ranks[mark.end], **mark.fields} for mark in marks],
    }


def _largest(partials: Sequence[Sequence[dict[str, Any]]]) -> dict[str, int]:
    """By operation: the first, so the longest, of the orders that hold it."""
    found: dict[int, int] = {}
    for number, partial in enumerate(partials):
        for step in partial:
            found.setdefault(step["Index"], number)
    return {str(index): found[index] for index in sorted(found)}


def write(history: History, file: BinaryIO) -> list[str]:
    """Writes a history as a page to look at; what its descriptions leave out stands in each operation's metadata, as JSON.

    Operations that failed are shown, too; only a reader of the metadata knows that they did nothing. Raises `HistoryError`.
    """
    groups: dict[Any, list[PageOperation]] = {}
    for op in history:
        groups.setdefault(op.key, []).append(_shown(op))
    content = build_visualization([PagePartition(operations) for operations in groups.values()])
    file.write(msgspec.json.encode(content) + b"\n")
    return []


def _shown(op: Op) -> PageOperation:
    if not isinstance(op.process, int):
        raise HistoryError(f"porcupine numbers its clients: it can't hold the process {op.process!r}", op.line)
    facts = msgspec.structs.asdict(op)
    facts["key"] = thaw(op.key)
    facts = {name: fact for name, fact in facts.items() if name != "line" and fact is not None}
    require_json(facts, op.line)
    given = ", ".join(json.dumps(part) for part in (facts.get("key"), op.value) if part is not None)
    answer = {OK: "" if op.result is None else f" -> {json.dumps(op.result)}", FAIL: " failed", INFO: " -> unknown"}[
        op.type
    ]
    return PageOperation(
        client=op.process,
        start=op.invoked,
        end=NEVER if op.returned is None else op.returned,
        original_start=op.invoked if op.invoke_time is None else op.invoke_time,
        original_end=NEVER if op.returned is None else op.returned if op.return_time is None else op.return_time,
        description=f"{op.f}({given}){answer}",
        metadata=msgspec.json.encode(facts).decode(),
    )


PAGE = re.compile(r"\s*<!doctype html>.*<title>Porcupine</title>", re.DOTALL | re.IGNORECASE)
_DATA = re.compile(rb"^\s*const data = (\{.*\})\s*$", re.MULTILINE)
_DESCRIPTION = re.compile(r"(?P<f>\w+)\((?P<given>.*?)\)(?:\s*->\s*(?P<result>.*))?")
_ONE = re.compile(r"""\s*('(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"|[^,\s'"][^,]*?)\s*(?:,|$)""")


_REVISION = re.compile(r", rev: (\d+)$")
"""etcd's tests add the revision to each response."""
_VERSIONED_OUTCOMES = {"OK": OK, "ErrVersion": FAIL, "ErrNoKey": FAIL, "ErrMaybe": INFO}
"""The status codes of versioned key-value servers: `put('k', 'a', '0') -> ('OK')`, `get('k') -> ('a', '1', 'OK')`."""


def load(source: Source) -> History:
    """Reads a page's operations from our own metadata, or from descriptions such as `put('x') -> ok`.

    Partitions are keys if there are several. Intervals are closed, as Porcupine's are. Raises `HistoryError`.
    """
    data = b"".join(source.blocks())
    page = _DATA.search(data)
    try:
        content = msgspec.json.decode(page[1] if page else data)
        partitions = content["Partitions"]
        rows = [(key, row) for key, partition in enumerate(partitions) for row in partition["History"]]
        spans = [(int(row["Start"]), int(row["End"])) for _, row in rows]
        operations = [_operation(key if len(partitions) > 1 else None, row) for key, row in within_budget(rows)]
        annotations = len(content.get("Annotations") or ())
    except HistoryError:
        raise
    except (ValueError, LookupError, TypeError) as error:
        expected = '{"Partitions": [{"History": [...]}]}'
        raise HistoryError(f"not a page of Porcupine: expected {expected} ({type(error).__name__}: {error})") from None
    if all(is_complete for _, is_complete in operations):
        history = History(op for op, _ in operations)
    else:
        history = _ordered([op for op, _ in operations], spans)
    if annotations:
        history.ignored.append(Ignored(IgnoredKind.EVENT, "annotations of the page", annotations))
    return history


def _ordered(operations: list[Op], spans: Sequence[tuple[int, int]]) -> History:
    """Orders the operations as the page draws them."""
    pairs = list(zip(operations, spans, strict=True))
    if all(start == 100 * (op.invoke_time or 0) for op, (start, _) in pairs):  # The times only count the events.
        operations = [msgspec.structs.replace(op, invoke_time=None, return_time=None) for op in operations]
    return History.placed(operations, [(start, None if op.type == INFO else end) for op, (start, end) in pairs])


def _operation(key: int | None, row: dict[str, Any]) -> tuple[Op, bool]:
    """Returns the operation of a row, and whether it comes from our own metadata, which includes its position."""
    try:
        facts = msgspec.json.decode(row.get("Metadata") or "")
        if isinstance(facts, dict) and {"f", "invoked", "process"} <= facts.keys():
            return msgspec.convert({**facts, "key": freeze(facts.get("key"))}, Op), True
    except msgspec.MsgspecError:
        pass  # metadata of another writer
    op = _described(row["Description"].strip(), key)
    kind = INFO if int(row["OriginalEnd"]) >= NEVER else op.type
    return msgspec.structs.replace(
        op,
        process=int(row["ClientId"]),
        type=kind,
        result=op.result if kind == OK else None,
        invoke_time=int(row["OriginalStart"]),
        return_time=None if kind == INFO else int(row["OriginalEnd"]),
        fields={"Metadata": row["Metadata"]} if row.get("Metadata") else None,
    ), False


def _described(description: str, key: int | None) -> Op:
    """Parses a description into an operation that has no process and no times yet."""
    match = _DESCRIPTION.fullmatch(description)
    if match is None:
        raise HistoryError(f"expected a description such as put('x') -> ok, this is {description[:40]!r}")
    f, arguments = match["f"], _literals(match["given"])
    revision = _REVISION.search(match["result"] or "")
    response = _REVISION.sub("", match["result"] or "ok")
    has_key = (len(arguments) > 1 and f in {"put", "append"}) or (f == "get" and arguments)
    values = arguments[1:] if has_key else arguments
    op = Op(
        process=0,
        f=f,
        key=freeze(arguments[0]) if has_key else key,
        value=values[0] if len(values) == 1 else values or None,
        invoked=0,
        result_fields={"rev": int(revision[1])} if revision else None,
    )
    if response.startswith("(") and response.endswith(")"):
        return _with_tuple_response(op, _literals(response[1:-1]), description)
    if response == "fail":
        return msgspec.structs.replace(op, type=FAIL)
    if response == "?" or response.startswith("err: ") or is_failure_word(response):
        return op
    return msgspec.structs.replace(op, type=OK, result=None if response == "ok" else _literal(response))


def _with_tuple_response(op: Op, response: list[Any], description: str) -> Op:
    """Reads the response of a versioned key-value server. Raises `HistoryError` for any other tuple."""
    match op.f, op.value, response:
        case "put", [value, version], [str(status)] if status in _VERSIONED_OUTCOMES and str(version).isdecimal():
            return msgspec.structs.replace(
                op,
                value={"value": value, "version": int(version)},
                type=_VERSIONED_OUTCOMES[status],
                error=None if status == "OK" else status,
            )
        case "get", None, [value, version, "OK"] if str(version).isdecimal():
            return msgspec.structs.replace(op, type=OK, result={"value": value, "version": int(version)})
        case "get", None, [_, _, "ErrNoKey"]:
            return msgspec.structs.replace(op, type=OK)
    raise HistoryError(
        f"the response of {truncate_text(description)} has several parts, and the page does not say what they mean: "
        "record the operations as JSON lines or as a table"
    )


def _literals(text: str) -> list[Any]:
    return [_literal(match[1]) for match in _ONE.finditer(text)]


def _literal(text: str) -> Any:
    """A value of a description: a quoted string, a number, or nothing at all."""
    stripped = text.strip()
    if stripped[:1] == stripped[-1:] == "'" and len(stripped) > 1:
        return re.sub(r"\\(.)", r"\1", stripped[1:-1])
    if stripped in {"nil", "null", "<nil>"}:
        return None
    try:
        return json.loads(stripped)
    except ValueError:
        return stripped
