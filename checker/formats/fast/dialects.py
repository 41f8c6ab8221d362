"""Says for each format of the fast reader what the scanner gets, and has the general parser read what it refuses."""

from __future__ import annotations

import re
from typing import Any, ClassVar

import msgspec

from .. import jepsen, jsonl
from ..edn import parse_first_value, parse_top_level_values
from .events import FastPathError
from .packing import COLUMNS, COLUMNS_MARK, EDN, JSON

_MARK = bytes([COLUMNS_MARK])
_SURROGATE_ESCAPE = re.compile(r"\\u[dD][89a-fA-F]")
_OP_TAG = b"#jepsen.history.Op"
# The usual starts of an event in the three layouts of `jepsen.read_log_events`
_LOG_PREFIX = re.compile(
    rb"\n(?:INFO +jepsen\.util - "
    rb"|INFO \[[0-9 :,.-]+\] jepsen worker [0-9]+ - jepsen\.(?:util|print) "
    rb"|[0-9][0-9-]* [0-9:,.]+\{\w+\}[ \t]+INFO[ \t]+\[jepsen worker [0-9]+\] jepsen\.(?:util|print): )"
)


class Dialect:
    """Reads one file. The methods raise `FastPathError` or `ValueError` if that needs the general reader."""

    syntax: ClassVar[int] = EDN

    def prepare(self, block: bytes) -> bytes:
        """Returns the text for the scanner, which has the same number of lines."""
        return block

    def parse_token(self, token: bytes) -> Any:
        value, rest = parse_first_value(_refuse_surrogates(token.decode()))
        if rest or not token.strip() or token.decode()[0].isspace():
            raise FastPathError
        return value

    def parse_line(self, line: str, number: int, previous_line: str) -> list[Any]:
        """Returns the raw events of a line that the scanner has refused."""
        raise NotImplementedError

    def finish(self, event_lines: range, last_block: bytes) -> None:
        """Checks the file as a whole. `event_lines` reaches from the first event to the last."""


class JsonLines(Dialect):
    syntax = JSON

    def parse_token(self, token: bytes) -> Any:
        return msgspec.json.decode(token)

    def parse_line(self, line: str, number: int, previous_line: str) -> list[Any]:
        return [event for _, event in jsonl.read_events(_refuse_surrogates(line) + "\n")]


class Edn(Dialect):
    """Has one map in a line, and may have a vector or a list around them all."""

    def __init__(self) -> None:
        self._brackets = ""
        self._opening_line = self._closing_line = 0

    def prepare(self, block: bytes) -> bytes:
        return (b"\n" + block).replace(b"\n" + _OP_TAG + b"{", b"\n{")[1:] if _OP_TAG in block else block

    def parse_line(self, line: str, number: int, previous_line: str) -> list[Any]:
        start = _refuse_surrogates(line).lstrip()[:1]
        if start in {"[", "("} and not self._brackets:
            self._brackets, self._opening_line = "[]" if start == "[" else "()", number
            return _parse_edn(f"{line}\n{self._brackets[1]}")
        try:
            return _parse_edn(f"[{line}\n]")
        except ValueError:
            if not self._brackets or self._closing_line:
                raise
        self._closing_line = number
        return _parse_edn(self._brackets[0] + line)

    def finish(self, event_lines: range, last_block: bytes) -> None:
        if self._brackets and not self._opening_line <= event_lines[0] <= event_lines[-1] <= self._closing_line:
            raise FastPathError


class HistoryTxt(Dialect):
    syntax = COLUMNS
    _line_start = jepsen.TXT_LINE_START

    def prepare(self, block: bytes) -> bytes:
        if _MARK in block:
            raise FastPathError
        return self._mark_events(b"\n" + block.removesuffix(b"\n"))[1:] + b"\n"

    def _mark_events(self, text: bytes) -> bytes:
        return text.replace(b"\n", b"\n" + _MARK)

    def parse_line(self, line: str, number: int, previous_line: str) -> list[Any]:
        if jepsen.is_continuation(line, previous_line, self._line_start):
            raise FastPathError
        event = self._parse_entry(_refuse_surrogates(line), number)
        return [] if event is None else [event]

    def _parse_entry(self, line: str, number: int) -> Any:
        return jepsen.parse_txt_entry(line, number, is_last=False)

    def finish(self, event_lines: range, last_block: bytes) -> None:
        if not last_block.endswith(b"\n"):  # The last line may be cut short.
            raise FastPathError


class Log(HistoryTxt):
    _line_start = jepsen.LOG_LINE_START

    def _mark_events(self, text: bytes) -> bytes:
        return _LOG_PREFIX.sub(b"\n" + _MARK, text)

    def _parse_entry(self, line: str, number: int) -> Any:
        return jepsen.parse_log_entry(line, number, is_last=False)


DIALECTS = {"jsonl": JsonLines, "edn": Edn, "porcupine-kv": Edn, "jepsen-txt": HistoryTxt, "jepsen-log": Log}


def _parse_edn(text: str) -> list[Any]:
    return [event for _, event in parse_top_level_values(text)]


def _refuse_surrogates(text: str) -> str:
    """Only the general reader finds half of a pair."""
    if _SURROGATE_ESCAPE.search(text):
        raise FastPathError
    return text
