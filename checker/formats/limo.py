"""Reads and writes LiMo's queue and stack logs, which have lines such as `[3] call push(5)` and `[3] return`.

The reader also accepts the TeX form of these lines.
"""

from __future__ import annotations

import re
from typing import Any, BinaryIO

from ..history import INFO, INVOKE, History, HistoryError
from .reader_helpers import NumberedEvents, iter_numbered_lines
from .writer_helpers import iter_events, remove_fail_and_info_events

LOG_START = re.compile(r"# |#\s*@object|\[\w+\]\s+(call|return)\b|\\(call|ret)\b")
_CALL = re.compile(r"\[(?P<process>\d+)\]\s+call\s+(?P<f>\w+)\s*(?:\((?P<value>.*)\)|(?P<bare_value>\S+))?")
_RETURN = re.compile(r"\[(?P<process>\d+)\]\s+return(?:\s+(?P<result>\S+))?")
_TEX_CALL = re.compile(r"\\call\{(?P<process>\d+)\}\{\\(?P<f>\w+)(?:\{(?P<value>[^{}]*)\})?(?P<bare_value>)\}")
_TEX_RETURN = re.compile(r"\\ret(?:\[(?P<result>[^\]]*)\])?\{(?P<process>\d+)\}")
_OBJECT_HEADER = re.compile(rb"^\s*[#%]\s*@object\s+(?:atomic-)?(stack|queue)\s*$", re.MULTILINE)
_EMPTY = "empty"
_REMOVE_FUNCTIONS = frozenset({"pop", "deq", "dequeue", "remove", "poll"})


def read_events_in_limo_format(text: str) -> NumberedEvents:
    """Yields the events in a LiMo log, which has lines such as `[3] call push(5)`.

    The number in brackets becomes the process ID. A pop or dequeue that returned "empty" gets the result None. If its
    call line names an element, as in `call pop(5)`, that element becomes the result.

    Raises `HistoryError` at a line that is neither a call nor a return.
    """
    announced_results: dict[int, Any] = {}
    for number, line, _ in iter_numbered_lines(text):
        line = line.strip()
        if not line or line.startswith(("#", "%")):
            continue
        if match := _CALL.fullmatch(line) or _TEX_CALL.fullmatch(line):
            process = int(match["process"])
            value = _parse_value(match["value"] or match["bare_value"])
            announced_results[process] = None
            if match["f"] in _REMOVE_FUNCTIONS:
                announced_results[process] = value
                value = None
            yield number, {"process": process, "type": "invoke", "f": match["f"], "value": value}
        elif match := _RETURN.fullmatch(line) or _TEX_RETURN.fullmatch(line):
            process = int(match["process"])
            result = announced_results.pop(process, None)
            if match["result"]:
                result = _parse_value(match["result"])
            if result == _EMPTY:
                result = None
            yield number, {"process": process, "type": "ok", "value": result}
        else:
            raise HistoryError(
                f"expected '[1] call push(5)', '[1] call pop', '[1] return' or '[1] return 5', this is {line[:40]!r}",
                number,
            )


def find_declared_model(head: bytes) -> str | None:
    """Returns the model that a line such as `# @object atomic-stack` names."""
    match = _OBJECT_HEADER.search(head)
    return match[1].decode() if match else None


def _parse_value(text: str | None) -> Any:
    if not text:
        return None
    if re.fullmatch(r"-?\d{1,18}", text):
        return int(text)
    return text


def write_history_in_limo_format(history: History, file: BinaryIO) -> list[str]:
    """Writes a queue or stack history as a LiMo log. Returns messages about the information that the format loses.

    Raises `HistoryError` if the format cannot represent the history.
    """
    columns = history.columns
    if columns.key.any():
        raise HistoryError("a log of LiMo holds one object, but this history has keys")
    declared_model = history.declared_model
    history, losses = remove_fail_and_info_events(history, "limo")
    if declared_model == "stack" or (declared_model is None and {"push", "pop"} & set(columns.names)):
        file.write(b"# @object atomic-stack\n")
    else:
        file.write(b"# @object atomic-queue\n")
    arguments: dict[int, Any] = {}
    for event in iter_events(history):
        process, f, value = event["process"], event["f"], event.get("value")
        if event["type"] == INFO:
            continue
        if event["type"] == INVOKE:
            arguments[process] = value
            text = _format_call(f, value)
        else:
            text = _format_return(f, arguments[process], value)
        file.write(f"[{process}] {text}\n".encode())
    return losses


def _format_call(f: str, argument: Any) -> str:
    if argument is None:
        return f"call {f}"
    return f"call {f}({_format_value(argument)})"


def _format_return(f: str, argument: Any, result: Any) -> str:
    if f not in _REMOVE_FUNCTIONS:
        if result is not None and result != argument:
            raise HistoryError(f"LiMo's logs can't hold a result of {f}, here {result!r}")
        return "return"
    if result is None:
        return f"return {_EMPTY}"
    return f"return {_format_value(result)}"


def _format_value(value: Any) -> str:
    """Formats a value for the log. Raises `HistoryError` if the reader would not get the same value back."""
    text = str(value)
    if isinstance(value, bool) or not re.fullmatch(r"\w+|-\d+", text) or text == _EMPTY or _parse_value(text) != value:
        raise HistoryError(f"LiMo's logs can't hold {value!r}: expected a number or a word, other than {_EMPTY!r}")
    return text
