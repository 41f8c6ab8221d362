"""Splits lines into templates, numbers and values in MessagePack, so that what repeats is decoded only once.

A line's *template* is its event with 0 in place of the key, the value and the `NUMBER_FIELDS`. Null and unusual numbers
stay in it. So `{:t 15, :f :write, :value [7]}` has the template `{"t": 0, "f": "write", "value": 0}`.

The scanner refuses each line that it does not fully understand. `packing.py` says why its indexes stay in bounds.
"""

from __future__ import annotations

from typing import NamedTuple

import msgspec
import numpy as np
import numpy.typing as npt
from numpy import uint64

from ...machine_code.kernels import kernel
from ...value_interning import Integers
from .packing import (
    CLOSE_MAP,
    COLON,
    COLUMNS,
    COLUMNS_MARK,
    COMMA,
    EDN,
    JSON,
    MAX_DEPTH,
    MAX_GROWTH,
    NEWLINE,
    NIL,
    OPEN_MAP,
    PLAIN_LIST,
    REFUSED,
    SPACE,
    STACK_COLUMNS,
    TAB,
    Bytes,
    make_room,
    pack_label,
    pack_value,
    peek,
    put,
    read_natural_number,
    skip_spaces,
)

NUMBER_FIELDS = ("i", "index", "t", "time", "process")

_FIELDS = (*NUMBER_FIELDS, "key", "value", "type", "f", "node", "op", "workload", "client")
_T, _TIME, _PROCESS, _KEY, _VALUE, _TYPE, _F = range(2, 9)
_TEMPLATE, _ROWS = _TYPE, _TYPE + 1
"""The result has a row for each field up to the value, and then one for the templates."""
_OTHER_FIELD = len(_FIELDS)
_MAX_NAME_BYTES = 8
_NAME_WORDS = [int.from_bytes(name.encode()) for name in _FIELDS]
_NAME_SLOTS = next(size for size in range(1, 1000) if len({word % size for word in _NAME_WORDS}) == len(_FIELDS))
_WORD_BY_SLOT, _FIELD_BY_SLOT = np.zeros(_NAME_SLOTS, np.int64), np.full(_NAME_SLOTS, _OTHER_FIELD)
_WORD_BY_SLOT[np.mod(_NAME_WORDS, _NAME_SLOTS)] = _NAME_WORDS
_FIELD_BY_SLOT[np.mod(_NAME_WORDS, _NAME_SLOTS)] = range(len(_FIELDS))
_FIELD_BY_COLUMN = np.array([_PROCESS, _TYPE, _F, _VALUE])
_PACKED_NAMES = np.array([list(msgspec.msgpack.encode(name).ljust(_MAX_NAME_BYTES + 1)) for name in _FIELDS])

_MAP16, _ARRAY32, _BIN32, _MINUS_ONE = 0xDE, 0xDD, 0xC6, 0xFF
_MAP_HEADER_BYTES, _LONG_HEADER_BYTES = 3, 5
_MAX_FIELDS = 1000
_BYTES_PER_LINE = 64  # for the names and headers that the text lacks
_GOLDEN_RATIO = 0x9E3779B97F4A7C15 - (1 << 64)


class ScannedLines(NamedTuple):
    """Each array has one entry per line. A pick is an index into `templates` or `values`."""

    templates: memoryview  # a list in MessagePack
    values: memoryview  # the same, starting with nil; it has each plain list as the bytes of that list
    template_picks: Integers  # or REFUSED
    key_picks: Integers
    value_picks: Integers
    numbers: dict[str, Integers]  # 0 if the field is absent or has stayed in the template


class _Distinct(NamedTuple):
    """A list in MessagePack that has no item twice. A candidate is written behind its end, and then interned."""

    packed: Bytes
    starts: Integers  # of each item and of the candidate
    slots: npt.NDArray[np.int32]  # a hash table of indexes plus 1, with linear probing
    length: Integers  # has one entry, which counts the items


def scan_lines(block: bytes, syntax: int) -> ScannedLines:
    text = np.frombuffer(block if block.endswith(b"\n") else block + b"\n", dtype=np.uint8)
    templates, values, rows = _allocate(text)
    _scan(text, templates, values, rows, np.empty((MAX_DEPTH, STACK_COLUMNS), np.int64), syntax)
    numbers = dict(zip(NUMBER_FIELDS, rows, strict=False))
    return ScannedLines(_finish(templates), _finish(values), rows[_TEMPLATE], rows[_KEY], rows[_VALUE], numbers)


def is_compiled() -> bool:
    return _scan.is_ready()


def _allocate(text: Bytes) -> tuple[_Distinct, _Distinct, Integers]:
    """Pages that are never touched cost nothing."""
    line_count = int(np.count_nonzero(text == NEWLINE))
    templates, values = (
        _Distinct(
            np.empty(MAX_GROWTH * len(text) + _BYTES_PER_LINE * line_count, np.uint8),
            np.empty(capacity + 1, np.int64),
            np.zeros(2 << capacity.bit_length(), np.int32),
            np.zeros(1, np.int64),
        )
        for capacity in (line_count, 2 * line_count + 1)
    )
    return templates, values, np.zeros((_ROWS, line_count), np.int64)


def _finish(items: _Distinct) -> memoryview:
    count = int(items.length[0])
    items.packed[:_LONG_HEADER_BYTES] = (_ARRAY32, *count.to_bytes(_LONG_HEADER_BYTES - 1))
    return items.packed[: items.starts[count]].data


@kernel
def _scan(text: Bytes, templates: _Distinct, values: _Distinct, rows: Integers, stack: Integers, syntax: int) -> None:
    templates.starts[0] = values.starts[0] = _LONG_HEADER_BYTES
    _intern(values, put(values.packed, _LONG_HEADER_BYTES, NIL, 1))
    position = 0
    for line in range(rows.shape[1]):
        end, size = _scan_event(text, position, templates, values, rows, line, stack, syntax)
        if end != REFUSED and peek(text, end) == NEWLINE:
            rows[_TEMPLATE, line], position = _intern(templates, size), end
        else:
            rows[_TEMPLATE, line] = REFUSED
            while peek(text, position) != NEWLINE:
                position += 1
        position += 1


def _scan_event(
    text: Bytes,
    position: int,
    templates: _Distinct,
    values: _Distinct,
    rows: Integers,
    line: int,
    stack: Integers,
    syntax: int,
) -> tuple[int, int]:
    """Writes a candidate for the templates. Returns the position after the event, and the candidate's end."""
    out, start = templates.packed, templates.starts[templates.length[0]]
    size, count, seen_fields, tab_count = start + _MAP_HEADER_BYTES, 0, 0, 0
    if syntax != COLUMNS:
        position = skip_spaces(text, position, syntax)
    if peek(text, position) != (COLUMNS_MARK if syntax == COLUMNS else OPEN_MAP):
        return REFUSED, size
    position += 1
    while count < _MAX_FIELDS:
        if syntax == COLUMNS:
            position, size, field, has_tab = _start_column(text, position, out, size, count)
            tab_count += has_tab
        else:
            position, size, field = _read_name(text, position, out, size, syntax)
        if position == REFUSED or (field != _OTHER_FIELD and seen_fields >> field & 1):
            break
        seen_fields, count = seen_fields | 1 << field, count + 1
        end, number = read_natural_number(text, position) if field <= _PROCESS else (REFUSED, 0)
        if end != REFUSED:
            rows[field, line], size = number, put(out, size, 0, 1)
        elif syntax == COLUMNS and field == _PROCESS:
            break
        else:
            end, size, number = _read_value(text, position, out, size, values, stack, syntax, field)
            if field == _KEY or field == _VALUE:
                rows[field, line] = number
        if end == REFUSED:
            break
        position, is_last = _finish_field(text, end, syntax, field)
        if position == REFUSED or (is_last and tab_count == 1):
            break
        if is_last:
            put(out, start, _MAP16 << 16 | count, _MAP_HEADER_BYTES)
            return position, size
    return REFUSED, size


def _read_name(text: Bytes, position: int, out: Bytes, start: int, syntax: int) -> tuple[int, int, int]:
    """Packs a field's name. Returns the start of its value, the new size, and the field."""
    position, size = pack_label(text, skip_spaces(text, position, syntax), out, start, syntax)
    if position == REFUSED:
        return REFUSED, size, _OTHER_FIELD
    position = skip_spaces(text, position, syntax)
    if syntax == JSON:
        position = skip_spaces(text, position + 1, JSON) if peek(text, position) == COLON else REFUSED
    word = 0
    if size - start - 1 <= _MAX_NAME_BYTES:
        for offset in range(start + 1, size):
            word = word << 8 | peek(out, offset)
    slot = uint64(word) % uint64(_NAME_SLOTS)
    return position, size, int(_FIELD_BY_SLOT[slot]) if _WORD_BY_SLOT[slot] == word else _OTHER_FIELD


def _start_column(text: Bytes, start: int, out: Bytes, size: int, column: int) -> tuple[int, int, int, bool]:
    """Does what `_read_name` does, and says whether a tab parts the function from one of its neighbours.

    The general reader splits at tabs only if there are both.
    """
    field = int(_FIELD_BY_COLUMN[column])
    for offset in range(1 + (_PACKED_NAMES[field, 0] & 0x1F)):
        size = put(out, size, _PACKED_NAMES[field, offset], 1)
    position, tab_count = start, 0
    while peek(text, position) == SPACE or peek(text, position) == TAB:
        tab_count += peek(text, position) == TAB
        position += 1
    is_label = field == _TYPE or field == _F
    if (column > 0) != (position > start) or tab_count > 1 or (is_label and peek(text, position) != COLON):
        return REFUSED, size, field, False
    if field == _TYPE and peek(text, position + 1) == COLON:
        return REFUSED, size, field, False
    return position, size, field, tab_count == 1 and field != _TYPE


def _finish_field(text: Bytes, position: int, syntax: int, field: int) -> tuple[int, bool]:
    """Skips what follows a value, and says whether the event has ended."""
    if syntax == COLUMNS:
        while field == _VALUE and (peek(text, position) == SPACE or peek(text, position) == ord("\r")):
            position += 1
        return position, field == _VALUE
    position = skip_spaces(text, position, syntax)
    if peek(text, position) == CLOSE_MAP:
        return skip_spaces(text, position + 1, syntax), True
    if syntax == EDN:
        return position, False
    return position + 1 if peek(text, position) == COMMA else REFUSED, False


def _read_value(
    text: Bytes, position: int, out: Bytes, size: int, values: _Distinct, stack: Integers, syntax: int, field: int
) -> tuple[int, int, int]:
    """Extends the template. Returns the value's end, the template's size, and the pick of a key or value."""
    is_label = field == _PROCESS or _VALUE < field < _OTHER_FIELD
    if is_label:
        end, label_size = pack_label(text, position, out, size, syntax)
        if end != REFUSED or syntax == COLUMNS:
            return end, label_size, 0
    is_picked = field == _KEY or field == _VALUE
    target, start = (values.packed, values.starts[values.length[0]]) if is_picked else (out, size)
    end, target_size, shape = pack_value(text, position, target, start, stack, syntax)
    if end == REFUSED or (is_label and shape > PLAIN_LIST):  # An extension may hide a colon.
        return REFUSED, size, 0
    if not is_picked:
        if (field == _T or field == _TIME) and peek(out, size) == _MINUS_ONE:  # Jepsen's unknown time
            out[size] = NIL
        return end, target_size, 0
    if shape == PLAIN_LIST:
        length, target_size = target_size - start, make_room(target, start, target_size, _LONG_HEADER_BYTES)
        put(target, start, _BIN32 << 32 | length, _LONG_HEADER_BYTES)
    pick = _intern(values, target_size)
    return end, put(out, size, 0 if pick else NIL, 1), pick


def _intern(items: _Distinct, end: int) -> int:
    """Returns the index of the candidate, and keeps it if it is new."""
    packed, starts, slots, count = items.packed, items.starts, items.slots, items.length[0]
    start, digest = starts[count], 0
    for position in range(start, end):
        digest = 257 * digest + peek(packed, position)
    mask = len(slots) - 1
    slot = digest * _GOLDEN_RATIO >> 32 & mask
    while slots[slot]:
        index = slots[slot] - 1
        other = starts[index]
        if starts[index + 1] - other == end - start:
            difference = 0
            for offset in range(end - start):
                difference |= packed[uint64(start + offset)] ^ packed[uint64(other + offset)]
            if difference == 0:
                return int(index)
        slot = (slot + 1) & mask
    slots[slot], starts[count + 1], items.length[0] = count + 1, end, count + 1
    return int(count)
