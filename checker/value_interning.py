"""Makes the values of a history hashable, and interns them as small integer codes.

Equal values share a code. Types are never coerced, so 1, "1" and true are three different values.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence
from typing import Any, TypeAlias, TypeGuard, TypeVar

import msgspec
import numpy as np
import numpy.typing as npt

Integers: TypeAlias = npt.NDArray[np.int64]
Flags: TypeAlias = npt.NDArray[np.bool_]
_Record = TypeVar("_Record")

NONE_CODE = 0
"""The code of None, which stands for a missing argument or result."""
MAX_NESTING = 100
"""The maximum nesting depth of lists and maps in a value. It keeps recursive code far from Python's recursion limit."""
TOO_DEEP = f"a value that can't be read: lists in lists, too deep (the limit is {MAX_NESTING} levels)"

_MAX_QUOTED_LENGTH = 60
_ELLIPSIS = "..."


class Truth(enum.Enum):
    """Stands in for True and False when values are compared, because Python treats True as equal to 1."""

    FALSE = "false"
    TRUE = "true"


class Shape(enum.Enum):
    """Marks a tuple as the hashable form of a map or a set, as in `(Shape.SET, (1, 2))`.

    The marker is an enum because a string could also be the first element of an ordinary list.
    """

    MAP = "map"
    SET = "set"


_SCALAR_TYPES = frozenset({int, str, float, bool, type(None), Truth})
_KEY_TYPES = frozenset({int, str, type(None)})  # These values are their own keys in a `ValueTable`.
_CONTAINER_TYPES = (list, tuple, Mapping, set, frozenset)
# The types whose values survive a round trip through msgpack unchanged, also inside lists.
_PLAIN_TYPES = frozenset({int, str, bool, type(None)})

# These constants name the ways in which a `ValueTable` can store a value.
_STORED_AS_OBJECT, _STORED_AS_PAIR, _STORED_AS_BYTES = range(3)
# To save memory, a list [a, b] is packed into one integer: the ID of a in the high bits, and the ID of b in the low
# bits. This is the number of bits for each ID.
_CODE_BITS = 32
_CODE_MASK = (1 << _CODE_BITS) - 1

_pack = msgspec.msgpack.Encoder().encode
_unpack = msgspec.msgpack.Decoder().decode
_pack_sorted = msgspec.msgpack.Encoder(order="deterministic").encode
_PACKED_PAIR_HEADER = _pack([0, 0])[0]
_MAX_PACKED_MAP_DEPTH = 5
_MAX_SHORT_LIST_LENGTH = 6  # Up to this length, a loop is faster than `map`.


def _build_plain_type(depth: int) -> Any:
    scalar = int | str | bool | None
    if depth == 0:
        return scalar
    item = _build_plain_type(depth - 1)
    return scalar | list[item] | dict[str, item]  # type: ignore[valid-type]


_unpack_plain = msgspec.msgpack.Decoder(_build_plain_type(_MAX_PACKED_MAP_DEPTH)).decode


def freeze(value: Any) -> Hashable:
    """Returns a hashable form of a JSON or EDN value. Two frozen values are equal if and only if the values are.

    Nothing is coerced: 6 and "6" differ, and so do true and 1. Lists become tuples, and maps become sorted tuples of
    pairs.
    """
    kind = type(value)
    # Strings, integers and None are by far the most common values, so they are tested first.
    if kind is str or kind is int or value is None:
        return value  # type: ignore[no-any-return]
    if value is True or value is False:
        return Truth.TRUE if value else Truth.FALSE
    if isinstance(value, list | tuple):
        return tuple(freeze(item) for item in value)
    if isinstance(value, Mapping):
        return (Shape.MAP, tuple(sorted(((freeze(k), freeze(v)) for k, v in value.items()), key=repr)))
    if isinstance(value, set | frozenset):
        return (Shape.SET, tuple(sorted((freeze(item) for item in value), key=repr)))
    return value  # type: ignore[no-any-return]


def is_frozen_list(frozen_value: Hashable) -> TypeGuard[tuple[Hashable, ...]]:
    """Checks whether a value that `freeze` returned was originally a list.

    Frozen maps and sets are tuples too. They differ from frozen lists in that their first item is a `Shape` marker.
    """
    return isinstance(frozen_value, tuple) and not (frozen_value and isinstance(frozen_value[0], Shape))


def thaw(frozen_value: Hashable) -> Any:
    """Reverses `freeze`. The elements of sets and the compound keys of maps stay frozen, so they remain hashable."""
    if isinstance(frozen_value, Truth):
        return frozen_value is Truth.TRUE
    if not isinstance(frozen_value, tuple):
        return frozen_value
    if frozen_value and frozen_value[0] is Shape.MAP:
        return {_thaw_map_key(key): thaw(value) for key, value in frozen_value[1]}
    if frozen_value and frozen_value[0] is Shape.SET:
        return frozenset(frozen_value[1])
    return [thaw(item) for item in frozen_value]


def _thaw_map_key(key: Hashable) -> Any:
    if isinstance(key, tuple):
        return key
    return thaw(key)


def stringify_value_ignoring_type(frozen_value: Hashable) -> str:
    """Converts a value from `freeze` to text that ignores its type. For example, 1, 1.0 and "1" all give "1".

    The EDN keyword :x gives "x".
    """
    if isinstance(frozen_value, Truth):
        return frozen_value.value
    if isinstance(frozen_value, float) and frozen_value.is_integer():
        return str(int(frozen_value))
    return str(frozen_value).removeprefix(":")


def truncate_text(text: str) -> str:
    """Shortens a text so that it can be quoted in an error message."""
    if len(text) <= _MAX_QUOTED_LENGTH:
        return text
    return text[: _MAX_QUOTED_LENGTH - len(_ELLIPSIS)] + _ELLIPSIS


def short_repr(value: Any) -> str:
    """Returns the `repr` of a value, shortened so that it can be quoted in an error message."""
    return truncate_text(repr(value))


def restore_key_types_of_json_object(mapping: Mapping[Any, Any], keys: Collection[Hashable]) -> dict[Any, Any]:
    """Returns a copy of a JSON object whose string keys are converted back to the types used in the history.

    For example, `{"1": 5}` becomes `{1: 5}` if the history's `keys` contain the integer 1. A string is left unchanged
    if it is itself in `keys`, or if it matches no key or several.
    """
    keys_by_text: dict[str, list[Hashable]] = {}
    for key in keys:
        keys_by_text.setdefault(stringify_value_ignoring_type(key), []).append(key)
    matched = {}
    for name, value in mapping.items():
        candidates = keys_by_text.get(stringify_value_ignoring_type(freeze(name)), [])
        if len(candidates) == 1 and freeze(name) not in keys:
            matched[candidates[0]] = value
        else:
            matched[name] = value
    return matched


class ValueTable:
    """Interns values: gives each distinct value a small integer ID, called its code.

    `intern(value)` returns the code, and `table[code]` returns the value as it was first interned. Two values have the
    same code if and only if `freeze` makes them equal. For example, [1, 2] and (1, 2) share a code, but true and 1 do
    not.

    Code 0 is None. Codes are assigned in order of first appearance, so the same history always gets the same codes.
    """

    def __init__(self) -> None:
        self._codes: dict[Hashable, int] = {None: NONE_CODE}
        # A list of two scalars, such as the argument of a cas, is packed into one integer. This saves two thirds of the
        # memory.
        self._pair_codes: dict[int, int] = {}
        # Longer or nested lists, such as the steps of a transaction, are stored as msgpack bytes. This saves three
        # quarters of the memory.
        self._list_codes: dict[bytes, int] = {}
        # For each interned value, `_stored` holds its data and `_storage_forms` says how the data is encoded. The
        # value's integer code is the index into both.
        self._stored: list[Any] = [None]
        self._storage_forms = bytearray(1)
        # The integer IDs of the two-element lists whose elements still have to be interned. Transactions contain very
        # many such lists, so the elements are interned only when `element_codes` is called.
        self._pending_nested: list[int] = []
        self._nested_elements: dict[int, tuple[int, int]] = {}
        self._cached_element_codes: tuple[Integers, Integers] | None = None

    def __len__(self) -> int:
        return len(self._stored)

    def __getitem__(self, code: int) -> Any:
        stored = self._stored[code]
        form = self._storage_forms[code]
        if form == _STORED_AS_PAIR:
            return [self._stored[stored >> _CODE_BITS], self._stored[stored & _CODE_MASK]]
        if form == _STORED_AS_BYTES:
            return _unpack(stored)
        return stored

    def convert(self, code: int, decoder: msgspec.msgpack.Decoder[_Record]) -> _Record:
        """Returns the value as the decoder's type, or raises `msgspec.ValidationError`."""
        if self._storage_forms[code] == _STORED_AS_BYTES:
            return decoder.decode(self._stored[code])
        record: _Record = msgspec.convert(self[code], decoder.type)
        return record

    def decode_all(self, codes: Sequence[int]) -> list[Any]:
        stored, forms = self._stored, self._storage_forms
        return [stored[code] if forms[code] == _STORED_AS_OBJECT else self[code] for code in codes]

    def intern(self, value: Any) -> int:
        """Returns the value's integer ID, assigning a new ID if needed. Raises `TypeError` for an unhashable value."""
        kind = type(value)
        codes: dict[Any, int] = self._codes
        key, form = value, _STORED_AS_OBJECT
        if kind is not int and kind is not str:
            if kind is dict and (packed := _pack_plain_map(value)):
                return self._intern_plain_map(value, packed)
            if kind is list and (packed := _pack_plain_list(value)):
                codes, key, form = self._list_codes, packed, _STORED_AS_BYTES
            else:
                codes, key = self._locate_code_entry(value, self.intern)
        code = codes.get(key)
        if code is None:
            code = codes[key] = len(self._stored)
            if kind is list and codes is self._pair_codes and Truth not in map(type, value):
                form = _STORED_AS_PAIR
            if form == _STORED_AS_OBJECT:
                self._stored.append(value)
            else:
                self._stored.append(key)
            self._storage_forms.append(form)
            if form != _STORED_AS_PAIR and (kind is list or kind is tuple) and len(value) == 2:
                self._pending_nested.append(code)
        return code

    def intern_all(self, values: Iterable[Any], *, has_packed_lists: bool = False) -> list[int]:
        """Does what `intern` does for each value, but needs no call for the most common ones.

        With `has_packed_lists`, `bytes` stand for the list that `_pack_plain_list` would encode to them.
        """
        codes, pair_codes, stored, forms = self._codes, self._pair_codes, self._stored, self._storage_forms
        result = []
        for value in values:
            kind = type(value)
            if kind is int or kind is str:
                code = codes.get(value)
                if code is None:
                    code = codes[value] = len(stored)
                    stored.append(value)
                    forms.append(_STORED_AS_OBJECT)
            elif value is None:
                code = NONE_CODE
            elif kind is list and len(value) == 2 and type(value[0]) in _KEY_TYPES and type(value[1]) in _KEY_TYPES:
                first = codes.get(value[0]) or self._intern_key(value[0])
                pair = first << _CODE_BITS | self._intern_key(value[1])
                code = pair_codes.get(pair)
                if code is None:
                    code = pair_codes[pair] = len(stored)
                    stored.append(pair)
                    forms.append(_STORED_AS_PAIR)
            elif kind is bytes and has_packed_lists:
                code = self._list_codes.setdefault(value, len(stored))
                if code == len(stored):
                    stored.append(value)
                    forms.append(_STORED_AS_BYTES)
                    if value[0] == _PACKED_PAIR_HEADER:
                        self._pending_nested.append(code)
            elif kind is dict and (packed := _pack_plain_map(value)):
                code = self._intern_plain_map(value, packed)
            else:
                code = self.intern(value)
            result.append(code)
        return result

    def _intern_key(self, value: int | str | None) -> int:
        new_code = len(self._stored)
        code = self._codes.setdefault(value, new_code)
        if code == new_code:
            self._stored.append(value)
            self._storage_forms.append(_STORED_AS_OBJECT)
        return code

    def _intern_plain_map(self, value: dict[str, Any], key: bytes) -> int:
        new_code = len(self._stored)
        code = self._list_codes.setdefault(key, new_code)
        if code == new_code:
            in_order = _pack(value)
            self._stored.append(key if in_order == key else in_order)
            self._storage_forms.append(_STORED_AS_BYTES)
        return code

    def find_code(self, value: Any) -> int | None:
        """Returns the integer ID that `intern` assigned to the value, or None if the value was never interned."""
        codes, key = self._locate_code_entry(value, self.find_code)
        return codes.get(key)

    def _locate_code_entry(self, value: Any, element_code: Callable[[Any], int | None]) -> tuple[dict[Any, int], Any]:
        """Returns where to look up or store a value's integer ID, as (dictionary, key).

        There are three dictionaries: one for pairs of scalars, one for maps and other lists that msgpack can encode,
        and one for all remaining values.
        """
        kind = type(value)
        if kind is list or kind is tuple:
            if len(value) == 2 and _is_scalar(value[0]) and _is_scalar(value[1]):
                first, second = element_code(value[0]), element_code(value[1])
                if first is None or second is None:
                    return self._pair_codes, None
                return self._pair_codes, first << _CODE_BITS | second
            key = _pack_list(value)
            if key is not None:
                return self._list_codes, key
        if kind not in _SCALAR_TYPES:
            enforce_nesting_limit(value)
            if isinstance(value, Mapping) and (key := _pack_plain_map(make_plain(value))):
                return self._list_codes, key
        return self._codes, freeze(value)

    def may_contain(self, value: Any) -> bool:
        """Checks whether the value may occur in the table, even inside a list. False positives are possible."""
        return self.find_code(value) is not None or bool(self._list_codes) or tuple in set(map(type, self._codes))

    def flag_possible_holders(self, items: Collection[Hashable]) -> Flags:
        """Says for each code whether its value may hold one of the frozen items, without decoding any value."""
        flags = np.ones(len(self), dtype=np.bool_)
        flags[NONE_CODE] = False
        if all(type(item) in _KEY_TYPES and _pack_list([item]) for item in items):
            search = re.compile(b"|".join(re.escape(_pack(item)) for item in items)).search
            codes = np.flatnonzero(np.frombuffer(self._storage_forms, dtype=np.uint8) == _STORED_AS_BYTES)
            flags[codes] = [search(self._stored[code]) is not None for code in codes.tolist()]
        return flags

    def frozen_value(self, code: int) -> Hashable:
        return freeze(self[code])

    def element_codes(self) -> tuple[Integers, Integers]:
        """Unpacks the two-element lists in this table, such as the [expected, new] of a cas, into two arrays.

        Both arrays are indexed by a value's integer ID. One holds the ID of the list's first element, and the other
        holds the ID of its second element. Both hold -1 for a value that is not a two-element list.
        """
        if self._cached_element_codes is not None and len(self._cached_element_codes[0]) == len(self):
            return self._cached_element_codes
        # Some two-element lists were interned without their elements, so intern those elements now. An element may
        # itself be such a list and join the backlog, so repeat until the backlog is empty.
        while self._pending_nested:
            pending = self._pending_nested
            self._pending_nested = []
            for code in pending:
                first, second = self[code]
                self._nested_elements[code] = self.intern(first), self.intern(second)
        first_codes = np.full(len(self), -1, dtype=np.int64)
        second_codes = first_codes.copy()
        codes = np.flatnonzero(np.frombuffer(self._storage_forms, dtype=np.uint8) == _STORED_AS_PAIR)
        pairs = np.fromiter(map(self._stored.__getitem__, codes.tolist()), dtype=np.int64, count=len(codes))
        first_codes[codes] = pairs >> _CODE_BITS
        second_codes[codes] = pairs & _CODE_MASK
        for code, (first, second) in self._nested_elements.items():
            first_codes[code], second_codes[code] = first, second
        self._cached_element_codes = first_codes, second_codes
        return self._cached_element_codes


def enforce_nesting_limit(value: Any, depth: int = 1) -> None:
    """Raises `RecursionError` if a value has more than `MAX_NESTING` levels."""
    if _is_scalar(value):
        return
    if depth > MAX_NESTING:
        raise RecursionError(TOO_DEEP)
    items = value
    if isinstance(value, Mapping):
        items = value.values()
    if not _SCALAR_TYPES.issuperset(map(type, items)):
        for item in items:
            enforce_nesting_limit(item, depth + 1)


def has_tuple(value: Any) -> bool:
    kind = type(value)
    if kind is not list and kind is not dict:
        return kind is tuple
    items = value if kind is list else value.values()
    return not _SCALAR_TYPES.issuperset(map(type, items)) and any(map(has_tuple, items))


def is_too_deep(value: Any) -> bool:
    try:
        enforce_nesting_limit(value)
    except RecursionError:
        return True
    return False


def _is_msgpack_safe(value: list[Any], depth: int = 1) -> bool:
    """Checks whether msgpack can store a list exactly.

    The list may hold only integers, strings, booleans, None, and nested lists of these.
    """
    if len(value) > _MAX_SHORT_LIST_LENGTH and _PLAIN_TYPES.issuperset(map(type, value)):
        return True
    for item in value:
        if type(item) in _PLAIN_TYPES:
            continue
        if type(item) is not list or depth == MAX_NESTING or not _is_msgpack_safe(item, depth + 1):
            return False
    return True


def _pack_plain_list(value: list[Any]) -> bytes | None:
    """Encodes a list that msgpack can store exactly, unless it is a pair of scalars."""
    if len(value) == 2 and type(value[0]) is not list and type(value[1]) is not list:
        return None
    try:
        return _pack(value) if _is_msgpack_safe(value) else None
    except (OverflowError, UnicodeEncodeError):
        return None


def _pack_plain_map(value: dict[Any, Any]) -> bytes | None:
    """Encodes a map with its keys sorted, if it holds only integers, strings, booleans, None, lists and such maps."""
    try:
        packed = _pack_sorted(value)
        return packed if _unpack_plain(packed) == value else None
    except (TypeError, OverflowError, ValueError, msgspec.MsgspecError):
        return None


def make_plain(value: Any) -> Any:
    """Replaces tuples, whole floats and the like with the equal values that `_pack_plain_map` accepts."""
    if isinstance(value, Mapping):
        return {key: make_plain(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [make_plain(item) for item in value]
    if isinstance(value, float) and value.is_integer():
        return int(value)
    return thaw(value)


def _pack_list(value: Sequence[Any]) -> bytes | None:
    """Encodes a list as msgpack bytes. Two lists get the same bytes if and only if they count as equal.

    For example, [1] and [1.0] get the same bytes, but [true] does not. Returns None if the list contains a map, a set,
    an integer beyond 64 bits or a lone surrogate.
    """
    try:
        enforce_nesting_limit(value)
        return _pack(_canonicalize_value(value))
    except (TypeError, OverflowError, UnicodeEncodeError):
        return None


def _canonicalize_value(value: Any) -> Any:
    """Normalizes a value so that equal values look the same: 1.0 becomes 1, and a tuple becomes a list.

    Raises `TypeError` for maps, sets, and values that JSON cannot represent.
    """
    if isinstance(value, Truth):
        return value is Truth.TRUE
    if isinstance(value, list | tuple):
        return [_canonicalize_value(item) for item in value]
    if isinstance(value, float) and value == value // 1:
        return int(value)  # A whole float becomes an integer, because 1.0 equals 1.
    if isinstance(value, bool | str | int | float | None) and value == value:  # noqa: PLR0124 - excludes NaN
        return value
    raise TypeError


def _is_scalar(value: Any) -> bool:
    return type(value) in _SCALAR_TYPES or not isinstance(value, _CONTAINER_TYPES)
