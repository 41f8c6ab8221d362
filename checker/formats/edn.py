"""Reads and writes EDN, the notation that Jepsen, Knossos and Elle use for histories.

The `edn_format` package is well maintained, but does not fit here for three reasons. It reads only 8,000 events per
second, while a published history has 18,000 events and a long run has a million. Its errors have no line numbers. And
it fails on unknown tags. This parser evaluates nothing: it skips a tag and keeps the tagged value.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Iterator, Mapping
from typing import Any

from .input_limits import ITEMS_PER_BUDGET_CHECK, raise_if_read_budget_exhausted

_TOKEN = re.compile(
    r"""(?>[\s,]+|;[^\n]*)*+                    # whitespace, commas and comments
    (?P<token>
        \#_ | \#\{ | \#\#-?\w+ | \#[A-Za-z][\w.\-/]* | [\[\]{}()]
      | "(?:\\.|[^"\\])*"                       # a string
      | \\(?:[^\s,\[\]{}()";\\]+|.)             # a character, literal or named
      | [^\s,\[\]{}()";]+                       # a number, a keyword or a symbol
      | "                                       # an unterminated string
    )""",
    re.VERBOSE | re.DOTALL,
)
_INTEGER = re.compile(r"[+-]?\d+N?\Z")
_FLOAT = re.compile(r"[+-]?\d+(\.\d*)?([eE][+-]?\d+)?M?\Z")
_ESCAPE_SEQUENCE = re.compile(
    r"\\(u[dD][89abAB][0-9a-fA-F]{2}\\u[dD][c-fC-F][0-9a-fA-F]{2}|u[0-9a-fA-F]{4}|[0-7]{1,3}|.)", re.DOTALL
)
"""Matches an escape sequence in a string. A surrogate pair is one match, because it encodes one character."""
_SIMPLE_ESCAPES = {"n": "\n", "t": "\t", "r": "\r", "b": "\b", "f": "\f", '"': '"', "\\": "\\"}
_CONSTANTS = {"nil": None, "true": True, "false": False}
_NAMED_CHARACTERS = {"newline": "\n", "space": " ", "tab": "\t", "return": "\r", "backspace": "\b", "formfeed": "\f"}
_CHARACTER_CODE = re.compile(r"u([0-9a-fA-F]{4})|o([0-7]{1,3})")
_CLOSING_BRACKETS = {"(": ")", "[": "]", "{": "}", "#{": "}"}
_LINE_WITH_MAP = re.compile(r"\n[ \t,]*(?:#[\w.]+ ?)?\{.*\}")
_DISCARD = "#_"
"""This token tells the parser to skip the next form."""


class EdnError(ValueError):
    """Raised for invalid EDN. `line` counts from 1. `at_end` is true if the text ends in the middle of a value."""

    def __init__(self, problem: str, line: int, *, at_end: bool) -> None:
        super().__init__(problem)
        self.line = line
        self.at_end = at_end


class _EdnParser:
    """A recursive-descent parser that keeps track of the line number of the current token."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._position = 0
        self._token_start = 0
        self._line = 1
        self._lines_counted_until = 0
        self._items_read = 0

    def next_token(self) -> str | None:
        """Returns the next token, or None if only whitespace and comments remain."""
        match = _TOKEN.match(self._text, self._position)
        if match is None:
            return None
        self._token_start, self._position = match.span("token")
        return match["token"]

    def current_line(self) -> int:
        self._line += self._text.count("\n", self._lines_counted_until, self._token_start)
        self._lines_counted_until = self._token_start
        return self._line

    def remaining_text(self) -> str:
        return self._text[self._position :]

    def parse_event(self, token: str) -> Any:
        """Like `parse_value`. An event that is cut short swallows those in later lines, so the error names its own."""
        line, start = self.current_line(), self._position
        try:
            return self.parse_value(token)
        except EdnError as error:
            if _LINE_WITH_MAP.search(self._text, start, len(self._text) if error.at_end else self._token_start + 1):
                raise EdnError("the event in this line does not end before the next one", line, at_end=False) from None
            raise

    def parse_value(self, token: str) -> Any:
        """Parses the value that starts with `token`."""
        if token in _CLOSING_BRACKETS:
            return self._parse_collection(token)
        first = token[0]
        if first == ":":
            return token
        if first == '"':
            if len(token) == 1:
                raise EdnError("the text ends inside a string: expected '\"'", self.current_line(), at_end=True)
            if "\\" in token:
                return _ESCAPE_SEQUENCE.sub(self._decode_escape, token[1:-1])
            return token[1:-1]
        if first == "#":
            if token.startswith("##"):
                # Keep ##NaN and ##Inf as strings. A float NaN does not equal itself, so the checker could never match a
                # read of NaN with its write. They cannot become None either, because None stands for nil.
                return token
            return self.parse_next_form(token)
        if token in _CONSTANTS:
            return _CONSTANTS[token]
        if _INTEGER.match(token):
            return int(token.rstrip("N"))
        if first == "\\":
            return self._parse_character(token[1:])
        if token in {")", "]", "}"}:
            raise EdnError(f"a {token!r} that closes nothing", self.current_line(), at_end=False)
        if _FLOAT.match(token):
            return float(token.rstrip("M"))
        return token

    def parse_next_form(self, previous_token: str) -> Any:
        """Parses the value that follows a tag or EDN's discard marker `#_`.

        Discard markers can be nested: `#_ #_ a b` skips both `a` and `b`.
        """
        while (token := self.next_token()) == _DISCARD:
            self.parse_next_form(token)
        if token is None:
            problem = f"the text ends after {previous_token!r}: expected a value"
            raise EdnError(problem, self.current_line(), at_end=True)
        return self.parse_value(token)

    def _parse_collection(self, opening: str) -> Any:
        items = list(self._parse_items(opening, _CLOSING_BRACKETS[opening]))
        if opening == "{":
            if len(items) % 2:
                raise EdnError("a map with a key that has no value", self.current_line(), at_end=False)
            return {_make_hashable(key): value for key, value in zip(items[::2], items[1::2], strict=True)}
        if opening == "#{":
            return {_make_hashable(item) for item in items}
        return items

    def _parse_items(self, opening: str, closing: str) -> Iterator[Any]:
        start_line = None
        if opening in "([":
            start_line = self.current_line()
        while (token := self.next_token()) != closing:
            if token is None:
                collection = repr(opening)
                if start_line is not None:
                    collection += f" that begins in line {start_line}"
                problem = f"the text ends inside a {collection}: expected {closing!r}"
                raise EdnError(problem, self.current_line(), at_end=True)
            self._items_read += 1
            if self._items_read % ITEMS_PER_BUDGET_CHECK == 0:
                raise_if_read_budget_exhausted()
            if token == _DISCARD:
                self.parse_next_form(token)
            else:
                yield self.parse_value(token)

    def _parse_character(self, name: str) -> str:
        code = _CHARACTER_CODE.fullmatch(name)
        if code is None:
            if len(name) > 1 and name not in _NAMED_CHARACTERS:
                raise EdnError(f"no character has the name \\{name}", self.current_line(), at_end=False)
            return _NAMED_CHARACTERS.get(name, name)
        hex_digits, octal_digits = code.groups()
        if hex_digits:
            return chr(int(hex_digits, 16))
        return chr(int(octal_digits, 8))

    def _decode_escape(self, match: re.Match[str]) -> str:
        code = match[1]
        if len(code) > 3:
            # This is a Unicode escape such as \u00e9, or two of them. JSON has the same syntax, so its parser decodes
            # it.
            return str(json.loads(f'"\\{code}"'))
        if code.isdecimal():
            return chr(int(code, 8))
        if code not in _SIMPLE_ESCAPES:
            raise EdnError(f"a string with the unknown escape \\{code}", self.current_line(), at_end=False)
        return _SIMPLE_ESCAPES[code]


def parse_top_level_values(text: str) -> Iterator[tuple[int, Any]]:
    """Yields each top-level EDN value together with the number of the line on which it starts.

    If the text is a list or vector, its items are yielded instead. Keywords become strings that start with a colon.

    Raises `EdnError` if the text is not valid EDN.
    """
    parser = _EdnParser(text)
    closing_bracket = None  # "]" or ")" if the values are inside a top-level vector or list.
    is_closed = False
    while (token := parser.next_token()) is not None:
        if closing_bracket is None and token in {"(", "["}:
            closing_bracket = _CLOSING_BRACKETS[token]
        elif token == _DISCARD:
            parser.parse_next_form(token)
        elif is_closed:
            raise EdnError("text after the end of the history", parser.current_line(), at_end=False)
        elif token == closing_bracket:
            is_closed = True
        else:
            yield parser.current_line(), parser.parse_event(token)
    if closing_bracket is not None and not is_closed:
        problem = f"the text ends inside the history: expected {closing_bracket!r}"
        raise EdnError(problem, parser.current_line(), at_end=True)


def parse_first_value(text: str) -> tuple[Any, str]:
    """Returns the first value in the text and the text after that value.

    Raises `EdnError` if the text is not valid EDN.
    """
    parser = _EdnParser(text)
    return parser.parse_next_form(""), parser.remaining_text()


_KEYWORD = re.compile(r""":[^\s,\[\]{}()";\\#]+""")
_NEEDS_ESCAPE = re.compile(r'["\\\x00-\x1f\x7f]')
_OUTPUT_ESCAPES = {"\n": "\\n", "\t": "\\t", "\r": "\\r", '"': '\\"', "\\": "\\\\"}


def to_edn(value: Any) -> str:
    """Serializes a value as EDN. Raises `TypeError` for an unsupported type.

    A string that starts with a colon is written as a keyword, because `parse_top_level_values` represents keywords that
    way.
    """
    if value is None:
        return "nil"
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, int):
        return str(value)
    if isinstance(value, float):
        return _float_to_edn(value)
    if isinstance(value, str):
        if _KEYWORD.fullmatch(value):
            return value
        return quote_string(value)
    if isinstance(value, list | tuple):
        return f"[{' '.join(map(to_edn, value))}]"
    if isinstance(value, Mapping):
        return "{" + ", ".join(f"{to_edn(key)} {to_edn(item)}" for key, item in value.items()) + "}"
    if isinstance(value, set | frozenset):
        return "#{" + " ".join(sorted(map(to_edn, value))) + "}"
    raise TypeError(f"EDN has no form for {value!r}")


def _float_to_edn(value: float) -> str:
    if math.isfinite(value):
        return repr(value)
    if math.isnan(value):
        return "##NaN"
    if value < 0:
        return "##-Inf"
    return "##Inf"


def quote_string(text: str) -> str:
    """Returns the text as a quoted EDN string. Text such as ":ok" stays a string, and does not become a keyword."""
    return f'"{_NEEDS_ESCAPE.sub(_escape_character, text)}"'


def _escape_character(match: re.Match[str]) -> str:
    character = match[0]
    return _OUTPUT_ESCAPES.get(character) or f"\\u{ord(character):04x}"


def _make_hashable(value: Any) -> Any:
    if isinstance(value, list):
        return tuple(_make_hashable(item) for item in value)
    if isinstance(value, dict):
        return tuple((key, _make_hashable(item)) for key, item in value.items())
    if isinstance(value, set):
        return frozenset(value)
    return value
