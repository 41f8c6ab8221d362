"""Splits JSON lines into templates, numbers and values, so that what repeats is decoded only once (requires numba).

A line's *template* is the line with 0 in place of its key, its value and its `NUMBER_FIELDS`. Null and unusual numbers
stay in the template. For example, `{"t":15,"f":"write","value":[7]}` has the template `{"t":0,"f":"write","value":0}`.

This module only finds where fields end. Every other byte reaches a JSON decoder, as part of a template or of a value,
and a line is valid JSON if all of its parts are.
"""

from __future__ import annotations

from typing import NamedTuple, TypeAlias

import numpy as np
import numpy.typing as npt

from ..search.numba_helpers import compile_with_numba, jit_compile_without_refcounting
from ..value_interning import Integers

Text: TypeAlias = npt.NDArray[np.uint8]

NUMBER_FIELDS = ("process", "i", "index", "t", "time")
_NUMBER_COUNT = len(NUMBER_FIELDS)
_PACKED_NAMES = np.array([int.from_bytes(name.encode()) for name in (*NUMBER_FIELDS, "key", "value")])
_MAX_NAME_BYTES = 7
_MAX_TENTH = (1 << 62) // 10  # One more digit after a smaller number still fits into a column.
_NEWLINE, _SPACE, _QUOTE, _BACKSLASH, _COMMA, _COLON, _ZERO, _NINE, _NULL_START = b'\n "\\,:09n'
_OPEN_MAP, _CLOSE_MAP, _OPEN_LIST, _CLOSE_LIST = b"{}[]"
_FNV_PRIME = 0x01000193


class SplitLines(NamedTuple):
    """Each array has one entry per line. A pick is an index into `templates` or `values`."""

    templates: bytes  # JSON lines
    values: bytes  # a JSON array that starts with null
    template_picks: Integers
    key_picks: Integers
    value_picks: Integers
    numbers: dict[str, Integers]  # 0 if the field is absent or has stayed in the template


def split_lines(block: bytes) -> SplitLines | None:
    """Returns None unless each line looks like one object, in which no name is escaped and no cut field repeated."""
    text = np.frombuffer(bytearray(block if block.endswith(b"\n") else block + b"\n"), dtype=np.uint8)
    line_count = int(np.count_nonzero(text == _NEWLINE))
    templates = np.empty_like(text)
    template_spans = np.zeros((line_count, 2), dtype=np.int64)
    value_spans = np.zeros((2 * line_count, 2), dtype=np.int64)
    numbers = np.zeros((_NUMBER_COUNT, line_count), dtype=np.int64)
    if not _cut_fields(text, templates, template_spans, value_spans, numbers):
        return None
    distinct_templates, template_picks = _join_distinct(templates, template_spans, _NEWLINE)
    values, picks = _join_distinct(text, value_spans, _COMMA)
    return SplitLines(
        templates=distinct_templates[1:],
        values=b"[null" + values + b"]",
        template_picks=template_picks - 1,
        key_picks=picks[::2],
        value_picks=picks[1::2],
        numbers=dict(zip(NUMBER_FIELDS, numbers, strict=True)),
    )


def load_kernels() -> None:
    """Makes numba compile the loops, or read them from its cache."""
    split_lines(b'{"i":0}')


def _join_distinct(text: Text, spans: Integers, separator: int) -> tuple[bytes, Integers]:
    """Returns the distinct spans, each after a separator, and numbers them from 1. An empty span gets 0."""
    joined = np.empty_like(text)
    picks = np.zeros(len(spans), dtype=np.int64)
    table = np.full(2 << len(spans).bit_length(), -1, dtype=np.int32)
    size = _copy_distinct(text, spans, separator, table, joined, picks)
    return joined[:size].tobytes(), picks


@compile_with_numba
def _cut_fields(
    text: Text, templates: Text, template_spans: Integers, value_spans: Integers, numbers: Integers
) -> bool:
    """Fills the arrays. Numba checks no bounds: every loop stops at a newline, and no template outgrows its line."""
    position = size = 0
    for line in range(len(template_spans)):
        template_spans[line, 0] = size
        copied = position
        seen_fields = 0
        separator = _OPEN_MAP
        while text[position] == separator:
            separator = _COMMA
            field, start = _read_name(text, position + 1)
            if start < 0:
                return False
            position = _find_value_end(text, start)
            if field < 0:
                continue
            if seen_fields & (1 << field) or position == start:
                return False
            seen_fields |= 1 << field
            if field >= _NUMBER_COUNT and text[start] != _NULL_START:
                value_spans[2 * line + field - _NUMBER_COUNT, 0] = start
                value_spans[2 * line + field - _NUMBER_COUNT, 1] = position
            else:
                number = _parse_number(text, start, position)
                if number < 0:
                    continue
                numbers[field, line] = number
            size = _copy(text, copied, start, templates, size) + 1
            templates[size - 1] = _ZERO
            copied = position
        if text[position] != _CLOSE_MAP or text[position + 1] != _NEWLINE:
            return False
        size = template_spans[line, 1] = _copy(text, copied, position + 1, templates, size)
        position += 2
    return True


@jit_compile_without_refcounting
def _read_name(text: Text, position: int) -> tuple[int, int]:
    """Returns the name's index in `_PACKED_NAMES` or -1, and the start of its value, or -1 for an unusual name."""
    position = _skip_spaces(text, position)
    if text[position] != _QUOTE:
        return -1, -1
    start = position = position + 1
    packed = 0
    while text[position] != _QUOTE:
        if text[position] == _BACKSLASH or text[position] == _NEWLINE:
            return -1, -1
        packed = (packed << 8) + int(text[position])
        position += 1
    if text[position + 1] != _COLON:
        return -1, -1
    field = -1
    for index in range(len(_PACKED_NAMES)):
        if packed == _PACKED_NAMES[index] and position - start <= _MAX_NAME_BYTES:
            field = index
    return field, _skip_spaces(text, position + 2)


@jit_compile_without_refcounting
def _skip_spaces(text: Text, position: int) -> int:
    while text[position] <= _SPACE and text[position] != _NEWLINE:
        position += 1
    return position


@jit_compile_without_refcounting
def _find_value_end(text: Text, position: int) -> int:
    """Returns the position of the comma or bracket after a value, or else that of the newline."""
    depth = 0
    is_in_string = False
    while text[position] != _NEWLINE:
        character = text[position]
        if character == _QUOTE:
            is_in_string = not is_in_string
        elif is_in_string:
            if character == _BACKSLASH and text[position + 1] != _NEWLINE:
                position += 1
        else:
            depth += (character == _OPEN_MAP) + (character == _OPEN_LIST)
            depth -= (character == _CLOSE_MAP) + (character == _CLOSE_LIST)
            if depth < 0 or (character == _COMMA and depth == 0):
                break
        position += 1
    return position


@jit_compile_without_refcounting
def _parse_number(text: Text, start: int, end: int) -> int:
    """Returns -1 unless the span is a natural number that fits into a column."""
    if text[start] == _ZERO and end > start + 1:
        return -1
    number = 0
    for position in range(start, end):
        if text[position] < _ZERO or text[position] > _NINE or number >= _MAX_TENTH:
            return -1
        number = 10 * number + int(text[position]) - _ZERO
    return number


@compile_with_numba
def _copy_distinct(
    text: Text, spans: Integers, separator: int, table: npt.NDArray[np.int32], joined: Text, picks: Integers
) -> int:
    """`table` is a hash table with linear probing, which holds the index of the first span with each content."""
    size = count = 0
    mask = len(table) - 1
    for index in range(len(spans)):
        start, end = spans[index, 0], spans[index, 1]
        if start == end:
            continue
        digest = 0
        for position in range(start, end):
            digest = (digest ^ int(text[position])) * _FNV_PRIME & 0xFFFFFFFF
        slot = (digest ^ digest >> 15) & mask
        while table[slot] >= 0 and not _are_equal(text, start, end, spans[table[slot], 0], spans[table[slot], 1]):
            slot = (slot + 1) & mask
        if table[slot] < 0:
            table[slot] = index
            count += 1
            picks[index] = count
            joined[size] = separator
            size = _copy(text, start, end, joined, size + 1)
        picks[index] = picks[table[slot]]
    return size


@jit_compile_without_refcounting
def _are_equal(text: Text, start: int, end: int, other_start: int, other_end: int) -> bool:
    if end - start != other_end - other_start:
        return False
    difference = 0
    for offset in range(end - start):
        difference |= text[np.uint64(start + offset)] ^ text[np.uint64(other_start + offset)]
    return difference == 0


@jit_compile_without_refcounting
def _copy(text: Text, start: int, end: int, target: Text, size: int) -> int:
    """Appends a span to the first `size` bytes of the target, and returns the new size."""
    for offset in range(end - start):
        # An unsigned index spares numba the test for a negative one.
        target[np.uint64(size + offset)] = text[np.uint64(start + offset)]
    return size + end - start
