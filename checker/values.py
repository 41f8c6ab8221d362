"""Values of histories as small numbers: equal ones share a code, and nothing is coerced on the way."""

from __future__ import annotations

import enum
from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from typing import Any, TypeAlias, TypeGuard

import msgspec
import numpy as np
import numpy.typing as npt

Integers: TypeAlias = npt.NDArray[np.int64]
Flags: TypeAlias = npt.NDArray[np.bool_]
NONE_CODE = 0
"""The code of None: nothing was given, or nothing was answered."""
MAX_NESTING = 100
"""The limit for lists and maps within each other. It keeps all recursive code far from the interpreter's limit."""
TOO_DEEP = f"a value that can't be read: lists in lists, too deep (the limit is {MAX_NESTING} levels)"


class Truth(enum.Enum):
    """Booleans as they appear in frozen values: in Python True equals 1, in a history it does not."""

    FALSE = "false"
    TRUE = "true"


class Shape(enum.Enum):
    """What marks a frozen map or set, so that no list in a history can equal it: ["set", [1]] is no set."""

    MAP = "map"
    SET = "set"


def freeze(value: Any) -> Hashable:
    """A hashable twin of a JSON or EDN value, equal to another one if and only if the values are the same.

    Nothing is coerced: 6 and "6" differ, and so do true and 1. Lists become tuples, maps sorted tuples of pairs.
    """
    kind = type(value)
    if kind is str or kind is int or value is None:  # as nearly always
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


def is_list(frozen: Hashable) -> TypeGuard[tuple[Hashable, ...]]:
    """Whether a frozen value is a list: maps and sets are frozen to tuples as well, which begin with what they are."""
    return isinstance(frozen, tuple) and not (frozen and isinstance(frozen[0], Shape))


def thaw(frozen: Hashable) -> Any:
    """A value that `freeze` turns into this one; sets come back as frozen sets, keys of maps as they are."""
    if isinstance(frozen, Truth):
        return frozen is Truth.TRUE
    if not isinstance(frozen, tuple):
        return frozen
    if frozen and frozen[0] is Shape.MAP:
        return {key if isinstance(key, tuple) else thaw(key): thaw(value) for key, value in frozen[1]}
    return frozenset(frozen[1]) if frozen and frozen[0] is Shape.SET else [thaw(item) for item in frozen]


def untyped_text(frozen: Hashable) -> str:
    """What a frozen value looks like, whatever its type: 1, 1.0 and "1" alike, and a keyword as its name."""
    if isinstance(frozen, Truth):
        return frozen.value
    if isinstance(frozen, float) and frozen.is_integer():
        return str(int(frozen))
    return str(frozen).removeprefix(":")


def truncate_text(text: str) -> str:
    """A text as it appears in an error: never longer than the error itself."""
    return text if len(text) <= 60 else text[:57] + "..."


def short_repr(value: Any) -> str:
    """The same of a value as Python writes it."""
    return truncate_text(repr(value))


def match_to_keys(given: Mapping[Any, Any], keys: Collection[Hashable]) -> dict[Any, Any]:
    """Values by the keys of a history: a name that is no key of it means the one that looks like it, as JSON has only strings for names."""
    alike: dict[str, list[Hashable]] = {}
    for key in keys:
        alike.setdefault(untyped_text(key), []).append(key)
    found = {}
    for name, value in given.items():
        meant = alike.get(untyped_text(freeze(name)), [])
        found[meant[0] if len(meant) == 1 and freeze(name) not in keys else name] = value
    return found


_SINGLE = frozenset({int, str, float, bool, type(None), Truth})
_CONTAINERS = (list, tuple, Mapping, set, frozenset)


class ValueTable:
    """A table of values: `code` gives a value its number, `values[code]` gives the value back as it first came.

    Two values have one code if and only if they are equal when frozen. Code 0 is None. Codes are given in the order in
    which values come, so the same history has the same codes.
    """

    def __init__(self) -> None:
        self._codes: dict[Hashable, int] = {None: NONE_CODE}
        # Lists of two, such as those of cas, are kept as the codes of their elements in one number: a third of the memory.
        self._pair_codes: dict[int, int] = {}
        self._objects: list[Any] = [None]
        self._packed = bytearray(1)
        # Longer lists, such as the steps of transactions, are kept as bytes, which take a quarter of the lists' memory.
        self._list_codes: dict[bytes, int] = {}
        self._others: dict[int, tuple[int, int]] = {}
        self._nested: list[int] = []
        self._pairs: tuple[Integers, Integers] | None = None

    def __len__(self) -> int:
        return len(self._objects)

    def __getitem__(self, code: int) -> Any:
        value = self._objects[code]
        packed = self._packed[code]
        if packed == _AS_PAIR:
            return [self._objects[value >> _HALF], self._objects[value & _LOW]]
        return _unpack(value) if packed == _AS_BYTES else value

    def intern(self, value: Any) -> int:
        """The code of a value, a new one if it never came before. Raises `TypeError` for what can't be hashed."""
        kind = type(value)
        codes, key = self._codes, value
        if kind is not int and kind is not str:
            codes, key = self._place(value, self.intern)
        code = codes.get(key)
        if code is None:
            code = codes[key] = len(self._objects)
            way = _AS_IT_IS
            if kind is list and codes is self._pair_codes:
                way = _AS_IT_IS if type(value[0]) is Truth or type(value[1]) is Truth else _AS_PAIR
            elif kind is list and codes is self._list_codes and _is_plain(value):
                way = _AS_BYTES
            self._objects.append(value if way == _AS_IT_IS else key)
            self._packed.append(way)
            if way != _AS_PAIR and (kind is list or kind is tuple) and len(value) == 2:
                self._nested.append(code)  # lists in lists wait until somebody asks: steps of transactions are many
        return code

    def find_code(self, value: Any) -> int | None:
        """The code of a value if it ever came."""
        codes, key = self._place(value, self.find_code)
        return codes.get(key)

    def _place(self, value: Any, code: Callable[[Any], int | None]) -> tuple[dict[Any, int], Any]:
        """Where the code of a value stands, and by which key; `code` gives those of its elements."""
        kind = type(value)
        if kind is list or kind is tuple:
            if len(value) == 2 and _is_single(value[0]) and _is_single(value[1]):
                first, second = code(value[0]), code(value[1])
                return self._pair_codes, None if first is None or second is None else first << _HALF | second
            key = _bytes_of(value)
            if key is not None:
                return self._list_codes, key
        if kind not in _SINGLE:
            require_shallow(value)
        return self._codes, freeze(value)

    def may_contain(self, value: Any) -> bool:
        """False only if the value never came, neither by itself nor within another one."""
        return self.find_code(value) is not None or bool(self._list_codes) or tuple in set(map(type, self._codes))

    def frozen_value(self, code: int) -> Hashable:
        """The frozen twin of the value of a code."""
        return freeze(self[code])

    def element_codes(self) -> tuple[Integers, Integers]:
        """By code: the codes of the first and of the second element of a list of exactly two, -1 for all other values.

        Elements have codes of their own: for a cas [expected, new] these are the codes of the states.
        """
        if self._pairs is not None and len(self._pairs[0]) == len(self):
            return self._pairs
        while self._nested:
            nested, self._nested = self._nested, []
            for code in nested:
                one, other = self[code]
                self._others[code] = self.intern(one), self.intern(other)
        first = np.full(len(self), -1, dtype=np.int64)
        second = first.copy()
        codes = np.flatnonzero(np.frombuffer(self._packed, dtype=np.uint8) == _AS_PAIR)
        numbers = np.fromiter((self._objects[code] for code in codes.tolist()), dtype=np.int64, count=len(codes))
        first[codes] = numbers >> _HALF
        second[codes] = numbers & _LOW
        for code, (one, other) in self._others.items():
            first[code], second[code] = one, other
        self._pairs = first, second
        return self._pairs


_HALF = 32
_LOW = (1 << _HALF) - 1
_AS_IT_IS, _AS_PAIR, _AS_BYTES = range(3)
_PLAIN = frozenset({int, str, bool, type(None)})
_PLAIN_OR_LIST = _PLAIN | {list}
_pack = msgspec.msgpack.Encoder().encode
_unpack = msgspec.msgpack.Decoder().decode


def require_shallow(value: Any, depth: int = 1) -> None:
    """Raises `RecursionError` if a value has more than `MAX_NESTING` levels."""
    if _is_single(value):
        return
    if depth > MAX_NESTING:
        raise RecursionError(TOO_DEEP)
    items = value.values() if isinstance(value, Mapping) else value
    if not _SINGLE.issuperset(map(type, items)):
        for item in items:
            require_shallow(item, depth + 1)


def _is_plain(value: list[Any], depth: int = 1) -> bool:
    """Whether a list holds numbers, strings, booleans, nothing, and lists of these: what bytes give back as it was."""
    kinds = set(map(type, value))
    if kinds <= _PLAIN:
        return True
    if depth == MAX_NESTING:
        return False
    return kinds <= _PLAIN_OR_LIST and all(_is_plain(item, depth + 1) for item in value if type(item) is list)


def _bytes_of(value: Sequence[Any]) -> bytes | None:
    """The same bytes for two lists if and only if they are equal when frozen; None for what has no such bytes."""
    try:
        if type(value) is list and _is_plain(value):
            return _pack(value)
        require_shallow(value)
        return _pack(_canonical(value))
    except (TypeError, OverflowError, UnicodeEncodeError):
        return None  # maps and sets, whole numbers beyond 64 bits, half a character


def _canonical(value: Any) -> Any:
    """A value in the one form that all its equals have. Raises `TypeError` for maps, sets and what is nothing of JSON."""
    if isinstance(value, Truth):
        return value is Truth.TRUE
    if isinstance(value, list | tuple):
        return [_canonical(item) for item in value]
    if isinstance(value, float) and value == value // 1:
        return int(value)  # 1.0 equals 1
    if isinstance(value, bool | str | int | float | None) and value == value:  # noqa: PLR0124 - NaN has no equal
        return value
    raise TypeError


def _is_single(value: Any) -> bool:
    return type(value) in _SINGLE or not isinstance(value, _CONTAINERS)
