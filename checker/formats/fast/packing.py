"""Translates one value from JSON or EDN to MessagePack, as part of the kernel in `scanner.py`.

It knows integers, strings without escapes, keywords, constants, lists, maps and sets, and writes the first four exactly
as msgspec would. Any other scalar becomes an extension with its text, which the general parser reads later.

Each function returns the position after what it has read, or REFUSED. Indexes are not checked, so two rules keep them
in bounds: the text ends with a newline, at which every loop stops; and a byte of text yields at most `MAX_GROWTH`.
"""

from __future__ import annotations

from typing import TypeAlias

import numpy as np
import numpy.typing as npt
from numpy import int64, uint64

from ...value_interning import Integers

Bytes: TypeAlias = npt.NDArray[np.uint8]

JSON, EDN, COLUMNS = range(3)
"""The syntaxes. `COLUMNS` is EDN in which a tab ends a column."""
COLUMNS_MARK = 1
"""In the syntax `COLUMNS`, a line starts with this byte. The process, type, function and value follow."""
REFUSED = -1
TOKEN_EXTENSION, SET_EXTENSION = 1, 2
MAX_GROWTH = 8
MAX_DEPTH = 32
STACK_COLUMNS = 3

SCALAR, PLAIN_LIST, OTHER = range(3)
"""The shapes of values. A plain list has no map, set or extension, and `ValueTable` stores it in just these bytes. So
a pair of scalars is no plain list, and neither is a pair that may be a transaction with its key."""

NEWLINE, TAB, SPACE, QUOTE, COMMA, COLON, OPEN_MAP, CLOSE_MAP = b'\n\t ",:{}'
NIL = 0xC0
_BACKSLASH, _HASH, _MINUS, _ZERO, _NINE, _OPEN_LIST, _CLOSE_LIST, _OPEN_PAREN, _CLOSE_PAREN, _DELETE = b"\\#-09[]()\x7f"
_FALSE, _TRUE, _UINT8, _INT8, _STR8, _EXT32 = 0xC2, 0xC3, 0xCC, 0xD0, 0xD9, 0xC9
_FIXSTR, _FIXARRAY, _FIXMAP, _ARRAY16, _MAP16 = 0xA0, 0x90, 0x80, 0xDC, 0xDE
_EXTENSION_HEADER_BYTES = 6
_NULL_WORD, _NIL_WORD, _TRUE_WORD, _FALSE_WORD = map(int.from_bytes, (b"null", b"nil", b"true", b"false"))
_MAX_CONSTANT_BYTES = 5
_MAX_TENTH = (1 << 62) // 10  # One more digit after a smaller number still fits into a column.
_START, _COUNT, _OPENER = range(STACK_COLUMNS)

_IS_SPACE = np.array([[byte in spaces for byte in range(256)] for spaces in (b" \t\r", b" \t\r,", b" ,")])
_ENDS_TOKEN = np.array([byte <= SPACE or byte in b',[]{}()";' for byte in range(256)])


def peek(text: Bytes, position: int) -> int:
    return int(int64(text[uint64(position)]))  # An unsigned index spares numba the test for a negative one.


def put(out: Bytes, size: int, number: int, width: int) -> int:
    """Appends a number in big-endian order, and returns the new size."""
    for offset in range(width):
        out[uint64(size + offset)] = number >> 8 * (width - 1 - offset) & 0xFF
    return size + width


def make_room(out: Bytes, start: int, end: int, width: int) -> int:
    """Moves a span to the right, and returns its new end."""
    for offset in range(end - start):
        out[uint64(end - 1 - offset + width)] = out[uint64(end - 1 - offset)]
    return end + width


def skip_spaces(text: Bytes, position: int, syntax: int) -> int:
    while _IS_SPACE[uint64(syntax), text[uint64(position)]]:
        position += 1
    return position


def read_natural_number(text: Bytes, start: int) -> tuple[int, int]:
    """Reads a whole token of digits, without leading zeros, that fits into a column. Returns (end, number)."""
    end, number = start, 0
    while _ZERO <= peek(text, end) <= _NINE and number < _MAX_TENTH:
        number = 10 * number + peek(text, end) - _ZERO
        end += 1
    if end == start or not _ENDS_TOKEN[text[uint64(end)]] or (peek(text, start) == _ZERO and end > start + 1):
        return REFUSED, 0
    return end, number


def pack_label(text: Bytes, start: int, out: Bytes, size: int, syntax: int) -> tuple[int, int]:
    """Packs a string or keyword without a leading colon, and refuses all else. Returns (end, size)."""
    first, last, end = _find_string(text, start, syntax)
    if end == REFUSED:
        return REFUSED, size
    return end, _pack_string(text, first + (peek(text, first) == COLON), last, out, size)


def pack_value(text: Bytes, position: int, out: Bytes, size: int, stack: Integers, syntax: int) -> tuple[int, int, int]:
    """Returns (end, size, shape). `stack` has a row for each of up to `MAX_DEPTH` open collections."""
    depth = deepest = 0
    shape = SCALAR
    while True:
        opener = peek(text, position)
        is_set = syntax != JSON and opener == _HASH and peek(text, position + 1) == OPEN_MAP
        if is_set or opener == OPEN_MAP or opener == _OPEN_LIST or (opener == _OPEN_PAREN and syntax != JSON):
            if depth == MAX_DEPTH:
                return REFUSED, size, shape
            may_be_keyed = depth == 2 and stack[0, _COUNT] == 1 and stack[1, _COUNT] == 0
            if is_set or opener == OPEN_MAP or may_be_keyed:
                shape = OTHER
            size += _EXTENSION_HEADER_BYTES * is_set
            stack[depth, _START], stack[depth, _COUNT], stack[depth, _OPENER] = size, 0, opener
            depth, size = depth + 1, size + 1
            deepest = max(depth, deepest)
            position = skip_spaces(text, position + 1 + is_set, syntax)
            if peek(text, position) != _find_closer(opener):
                if syntax == JSON and opener == OPEN_MAP and peek(text, position) != QUOTE:
                    return REFUSED, size, shape
                continue
        else:
            position, size, is_plain = _pack_scalar(text, position, out, size, syntax)
            shape = shape if is_plain else OTHER
            if position == REFUSED or depth == 0:
                return position, size, shape
            stack[depth - 1, _COUNT] += 1
            position = skip_spaces(text, position, syntax)
        while peek(text, position) == _find_closer(stack[depth - 1, _OPENER]):
            depth -= 1
            count = stack[depth, _COUNT]
            if stack[depth, _OPENER] == OPEN_MAP and count & 1:
                return REFUSED, size, shape
            size = _close_collection(out, stack[depth, _START], size, count, stack[depth, _OPENER])
            if depth == 0:
                return position + 1, size, OTHER if shape == OTHER or (count == 2 and deepest == 1) else PLAIN_LIST
            stack[depth - 1, _COUNT] += 1
            position = skip_spaces(text, position + 1, syntax)
        if syntax == JSON:
            position = _skip_json_separator(text, position, stack[depth - 1, _OPENER], stack[depth - 1, _COUNT])
            if position == REFUSED:
                return REFUSED, size, shape


def _find_closer(opener: int) -> int:
    if opener == _OPEN_LIST:
        return _CLOSE_LIST
    return _CLOSE_PAREN if opener == _OPEN_PAREN else CLOSE_MAP


def _skip_json_separator(text: Bytes, position: int, opener: int, count: int) -> int:
    follows_name = opener == OPEN_MAP and count & 1 == 1
    if peek(text, position) != (COLON if follows_name else COMMA):
        return REFUSED
    position = skip_spaces(text, position + 1, JSON)
    return REFUSED if opener == OPEN_MAP and not follows_name and peek(text, position) != QUOTE else position


def _close_collection(out: Bytes, start: int, size: int, count: int, opener: int) -> int:
    """Writes the header, for which one byte was left at `start`."""
    is_map = opener == OPEN_MAP
    count >>= int(is_map)
    if count < 1 << 4:
        out[start] = (_FIXMAP if is_map else _FIXARRAY) | count
    else:
        is_long = count >= 1 << 16
        width = 4 if is_long else 2
        size = make_room(out, start + 1, size, width)
        out[start] = (_MAP16 if is_map else _ARRAY16) + is_long
        put(out, start + 1, count, width)
    if opener == _HASH:
        _put_extension_header(out, start - _EXTENSION_HEADER_BYTES, size - start, SET_EXTENSION)
    return size


def _pack_scalar(text: Bytes, start: int, out: Bytes, size: int, syntax: int) -> tuple[int, int, bool]:
    """Returns (end, size, whether it needed no extension)."""
    first_byte = peek(text, start)
    is_negative = first_byte == _MINUS
    end, number = read_natural_number(text, start + is_negative)
    if end != REFUSED and (number or not is_negative):
        return end, _pack_integer(out, size, -number if is_negative else number), True
    first, last, end = _find_string(text, start, syntax)
    if end != REFUSED:
        return end, _pack_string(text, first, last, out, size), True
    end, word = start, 0
    if first_byte == QUOTE:
        end = _find_end_of_escaped_string(text, start)
    elif first_byte != _HASH and first_byte != _BACKSLASH:  # Tags and characters do not end like other tokens.
        while not _ENDS_TOKEN[text[uint64(end)]]:
            word = word << 8 | peek(text, end) if end - start < _MAX_CONSTANT_BYTES else -1
            end += 1
    if end <= start:
        return REFUSED, size, False
    if word == (_NULL_WORD if syntax == JSON else _NIL_WORD):
        return end, put(out, size, NIL, 1), True
    if word == _TRUE_WORD or word == _FALSE_WORD:
        return end, put(out, size, _TRUE if word == _TRUE_WORD else _FALSE, 1), True
    size = _put_extension_header(out, size, end - start, TOKEN_EXTENSION)
    return end, _copy(text, start, end, out, size), False


def _find_string(text: Bytes, start: int, syntax: int) -> tuple[int, int, int]:
    """Returns the span of a keyword or of the content of a string without escapes, and then its end."""
    last = start + 1
    if peek(text, start) == QUOTE:
        while peek(text, last) != QUOTE:
            if peek(text, last) < SPACE or peek(text, last) == _BACKSLASH:
                return start, start, REFUSED
            last += 1
        return start + 1, last, last + 1
    if peek(text, start) != COLON or syntax == JSON:
        return start, start, REFUSED
    while not _ENDS_TOKEN[text[uint64(last)]]:
        if peek(text, last) >= _DELETE:  # It may belong to a space of Unicode.
            return start, start, REFUSED
        last += 1
    return start, last, last


def _find_end_of_escaped_string(text: Bytes, start: int) -> int:
    position = start + 1
    while peek(text, position) != QUOTE:
        position += peek(text, position) == _BACKSLASH
        if peek(text, position) < SPACE:
            return REFUSED
        position += 1
    return position + 1


def _pack_integer(out: Bytes, size: int, number: int) -> int:
    if -(1 << 5) <= number < 1 << 7:
        return put(out, size, number, 1)
    magnitude = number if number > 0 else ~number << 1
    power = int(magnitude >= 1 << 8) + int(magnitude >= 1 << 16) + int(magnitude >= 1 << 32)
    return put(out, put(out, size, (_UINT8 if number > 0 else _INT8) + power, 1), number, 1 << power)


def _pack_string(text: Bytes, first: int, last: int, out: Bytes, size: int) -> int:
    length = last - first
    if length < 1 << 5:
        size = put(out, size, _FIXSTR | length, 1)
    else:
        power = int(length >= 1 << 8) + int(length >= 1 << 16)
        size = put(out, put(out, size, _STR8 + power, 1), length, 1 << power)
    return _copy(text, first, last, out, size)


def _put_extension_header(out: Bytes, size: int, length: int, extension: int) -> int:
    return put(out, size, _EXT32 << 40 | length << 8 | extension, _EXTENSION_HEADER_BYTES)


def _copy(text: Bytes, start: int, end: int, out: Bytes, size: int) -> int:
    for offset in range(end - start):
        out[uint64(size + offset)] = text[uint64(start + offset)]
    return size + end - start
