"""Models a key whose value is a string, as in Porcupine's key-value logs, extended with delete and cas."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping, Sequence
from itertools import islice
from typing import Any, ClassVar

from ..history import FAIL, OK, History, Op
from ..history_columns import Columns
from ..value_interning import Flags
from .base import NOTHING, BuiltInModel, Effect, Model, State
from .string_pieces import Piece, Splits, split_strings
from .value_maps import flag_rejected_values

_SAMPLE_SIZE = 100
"""How many operations are examined to guess whether the store holds strings."""
_OBSERVERS = frozenset({"get", "cas"})
_TWO_PLACES = ("after one piece", "and after another")
"""The state that an append requires if reads show it in two places. No operation produces it."""


class KeyValueStrings(BuiltInModel):
    """A key-value store of strings with get, put, append, delete and cas, as in Porcupine's kv logs. A missing key \
reads as the empty string.

    A failed cas says nothing about the state.
    """

    name = "kv"
    expected_init = "a string"
    init: State = ""
    functions = frozenset({"get", "put", "append", "delete", "cas"})
    aliases: ClassVar[Mapping[str, str]] = {"read": "get", "write": "put", "set": "put"}

    def parse_initial_value(self, init: Any) -> State | None:
        if isinstance(init, str):
            return init
        return None

    def step(self, state: State, op: Op) -> State | None:
        if op.f == "delete":
            return ""
        if op.f == "cas":
            if state != (op.value[0] or ""):
                return None
            return str(op.value[1] or "")
        if op.f == "put":
            return op.value or ""
        if op.f == "append":
            return str(state) + (op.value or "")
        if op.type == OK and state != (op.result or ""):
            return None
        return state

    def blind(self, op: Op) -> bool:
        return op.f in {"put", "delete"}

    def narrowed(self, operations: Sequence[Op]) -> Model:
        """Returns an equivalent model with fewer states. Without it, k concurrent appends produce k! states."""
        relevant = [op for op in operations if op.type != FAIL]
        read = {_get_expected_string(op) for op in relevant if op.type == OK and op.f in _OBSERVERS}
        unconfirmed = [op for op in relevant if op.f == "cas" and _get_expected_string(op) not in read]
        suffixes = [op.value for op in relevant if op.f == "append"]
        if not suffixes:
            return _StringRegister(self, Splits({}, {}, is_ambiguous=False))
        if all(suffixes) and len(set(suffixes)) == len(suffixes):
            splits = self._split(read, relevant)
            # An indeterminate cas may have found a string that nobody read. That matters only if its own was read.
            if not splits.is_ambiguous and splits.predecessors.keys().isdisjoint(map(_get_written_piece, unconfirmed)):
                return _StringRegister(self, splits)
        return _NarrowedStrings(self, sorted(read.union(map(_get_expected_string, unconfirmed))))

    def list_unobservable_updates(self, operations: Sequence[Op]) -> list[Op]:
        """Returns the updates that no get or cas among `operations` can have seen, in any order."""
        observers = (op for op in operations if op.f == "cas" or (op.f == "get" and op.type == OK))
        pieces = self._split(set(map(_get_expected_string, observers)), operations).predecessors
        return [op for op in operations if op.f != "get" and _get_written_piece(op) not in pieces]

    def _split(self, strings: set[str], operations: Sequence[Op]) -> Splits:
        pieces = [self.init, *(_get_written_piece(op) for op in operations if op.f != "get")]
        bases = {piece for piece in pieces if isinstance(piece, str)}
        return split_strings(strings, bases, (piece[0] for piece in pieces if isinstance(piece, tuple)))

    def suits(self, history: History) -> bool:
        """Returns whether the values and results are strings, judging by a sample from the start of the history."""
        with_values = (op for op in history if op.value is not None or op.result is not None)
        return not any(self.refuses(op) for op in islice(with_values, _SAMPLE_SIZE))

    def doubtful(self, columns: Columns) -> Flags:
        is_get = columns.f == columns.function_code("get")
        is_doubtful: Flags = columns.f == columns.function_code("cas")
        for codes, rows in ((columns.value, ~is_doubtful), (columns.result, is_get)):
            is_doubtful |= flag_rejected_values(columns, codes, rows, lambda value: value is None or type(value) is str)
        return is_doubtful

    def refuses(self, op: Op) -> str:
        """Returns an error message if a value is neither a string nor nil, and otherwise an empty string.

        Nothing is converted, so the number 0 is not accepted in place of "0".
        """
        if op.f == "cas":
            is_pair = isinstance(op.value, list | tuple) and len(op.value) == 2
            if not is_pair or not all(isinstance(argument, str | None) for argument in op.value):
                return f"the value of a cas must be [expected, new], two strings, this is {op.value!r}"
            return ""
        if not isinstance(op.value, str | None):
            return f"the value of a {op.f} must be a string, this is {op.value!r}"
        if op.f == "get" and not isinstance(op.result, str | None):
            return f"the result of a get must be a string, this is {op.result!r}"
        return ""


def _get_expected_string(op: Op) -> str:
    return (op.value[0] if op.f == "cas" else op.result) or ""


def _get_written_piece(op: Op) -> Piece:
    if op.f == "append":
        return (op.value or "",)
    if op.f == "delete":
        return ""
    return (op.value[1] if op.f == "cas" else op.value) or ""


class _StringRegister(KeyValueStrings):
    """Treats a string as a register that holds its last piece, so that the algorithms for registers apply.

    This requires that each suffix is appended once, and that no string that was read has several splits. If "ab" was
    read, the append of "b" must then have found "a": it works like a cas from "a" to "b". An append that no read shows
    works like a write, because nothing can be read between it and the next put.
    """

    def __init__(self, model: KeyValueStrings, splits: Splits) -> None:
        super().__init__(name=model.name)
        self.init = model.init
        # A string without a split stands for itself, and no operation writes it.
        self._states = {string: pieces[0] for string, pieces in splits.last_pieces.items() if pieces}
        self._required_states = {
            piece: earlier.pop() if len(earlier) == 1 else _TWO_PLACES
            for piece, earlier in splits.predecessors.items()
            if earlier
        }

    def effect(self, op: Op) -> Effect:
        if op.f not in _OBSERVERS:
            piece = _get_written_piece(op)
            return Effect(self._required_states.get(piece, NOTHING), piece)
        if op.f == "get" and op.type != OK:
            return Effect(NOTHING, NOTHING)
        string = _get_expected_string(op)
        return Effect(self._states.get(string, string), _get_written_piece(op) if op.f == "cas" else NOTHING)

    def step(self, state: State, op: Op) -> State | None:
        requires, produces = self.effect(op)
        if requires is not NOTHING and state != requires:
            return None
        return state if produces is NOTHING else produces

    def blind(self, op: Op) -> bool:
        return op.f not in _OBSERVERS and _get_written_piece(op) not in self._required_states


class ObservedPrefixModel(BuiltInModel):
    """Mixin that speeds up the search for models whose values grow by appends.

    It merges all values that no get or cas in the history can ever match into one state, `unobservable`. For example,
    if the only get returned "ab", then "b" and "ba" are merged, because no append can turn them into "ab".
    """

    unobservable: State = ("a value", "that nobody sees")

    def step(self, state: State, op: Op) -> State | None:
        if state == self.unobservable:
            if op.f == "append" or (op.f == "get" and op.type != OK):
                return self.unobservable
            if not self.blind(op):
                return None
        after = super().step(state, op)
        if after is None:
            return None
        return self.narrow_state(after)

    def narrow_state(self, state: State) -> State:
        """Returns `state`, or the placeholder `unobservable` if no get or cas in the history can ever see this value.

        For example, if the only get returned "ab", then "a" is kept, because an append can still turn it into "ab". But
        "b" is replaced. Sharing one placeholder gives the search fewer states to explore.
        """
        raise NotImplementedError


class _NarrowedStrings(ObservedPrefixModel, KeyValueStrings):
    """A string model that speeds up the search by merging states that make no difference to the history.

    For example, suppose that the history has no cas, and its only get returned "ab". The string "a" matters, because an
    append can turn it into "ab". The strings "b" and "ba" can never become "ab", so they are merged into one state.

    Merging them is safe, because no get or cas can match either string, whatever is appended. A put or a delete
    discards the old string, so it has the same effect on both.
    """

    def __init__(self, model: KeyValueStrings, sorted_observations: Sequence[str]) -> None:
        super().__init__(name=model.name)
        self._observations = sorted_observations
        self.init = self.narrow_state(model.init)

    def narrow_state(self, state: State) -> State:
        # Test whether some observed string starts with `state`. The strings are sorted, so only the first string that
        # is >= `state` has to be tested.
        index = bisect_left(self._observations, state)
        if index < len(self._observations) and self._observations[index].startswith(state):
            return state
        return self.unobservable
