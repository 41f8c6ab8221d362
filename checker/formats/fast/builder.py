"""Pairs the invocations and completions of the fast reader, and writes them directly into columns.

A block of events is processed field by field, not event by event, so that most loops run inside NumPy.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import compress
from operator import attrgetter
from typing import Any

import msgspec
import numpy as np
from msgspec import UNSET

from ...history import FAIL, INFO, INVOKE, NEMESIS, OK, History, has_kafka_style_messages
from ...history_columns import (
    FAIL_CODE,
    FIELDS,
    INFO_CODE,
    NAMED_PROCESS_BASE,
    NEVER,
    OK_CODE,
    OPTIONAL_FIELDS,
    UNKNOWN,
    Columns,
    pack_integers,
)
from ...ignored_input import NEMESIS_EVENTS, IgnoredKind, IgnoredTally
from ...value_interning import NONE_CODE, Flags, Integers, ValueTable
from ..reader_helpers import has_jepsen_independent_tuples, is_transaction, unwrap_jepsen_independent_transaction
from ..tabular.timestamps import JAVASCRIPT_NEVER
from .events import FastEvent, FastPathError

_GROWTH_FACTOR = 8  # Pages that are never touched cost nothing, but each copy does.
_INVOKE_CODE = 3
_TYPE_CODES = {OK: OK_CODE, FAIL: FAIL_CODE, INFO: INFO_CODE, INVOKE: _INVOKE_CODE}
_COMPLETION_DEFAULTS = {
    "type": INFO_CODE,
    "returned": NEVER,
    "return_index": UNKNOWN,
    "return_time": UNKNOWN,
}
"""The columns that a completion fills in, with their values for an operation that has not completed."""


class EventBlock(msgspec.Struct):
    """Consecutive events, which may share their parts. Each array has one entry per event.

    An event is the template that it picks, with the key and the value that it picks from `values`. `numbers` are added
    to the template's fields of the same names. A value that is `bytes` is a list in MessagePack.
    """

    templates: list[FastEvent]
    values: list[Any]
    template_picks: Integers
    key_picks: Integers
    value_picks: Integers
    numbers: Mapping[str, Integers]

    @staticmethod
    def from_events(events: list[FastEvent]) -> EventBlock:
        picks = np.arange(len(events))
        values = [event.key for event in events] + [event.value for event in events]
        return EventBlock(events, values, picks, picks, picks + len(events), {})

    def put(self, offset: int, event: FastEvent) -> None:
        """Replaces an event with one that shares nothing. Its `numbers` must be 0."""
        self.template_picks[offset] = len(self.templates)
        self.key_picks[offset], self.value_picks[offset] = len(self.values), len(self.values) + 1
        self.templates.append(event)
        self.values += (event.key, event.value)

    def take(self, offsets: Integers) -> EventBlock:
        """Returns some of the events, with only their templates."""
        picks = self.template_picks[offsets]
        is_used = np.bincount(picks, minlength=len(self.templates)) > 0
        return EventBlock(
            list(compress(self.templates, is_used.tobytes())),
            self.values,
            (np.cumsum(is_used) - 1)[picks],
            self.key_picks[offsets],
            self.value_picks[offsets],
            {name: numbers[offsets] for name, numbers in self.numbers.items()},
        )

    def decode_value(self, pick: int) -> Any:
        value = self.values[pick]
        return msgspec.msgpack.decode(value) if type(value) is bytes else value

    def spread(self, numbers: Sequence[int]) -> Integers:
        """Turns a number for each template into a number for each event."""
        return pack_integers(numbers)[self.template_picks]

    def encode_numbers(self, name: str, alias: str) -> Integers:
        """Returns the field `name` of each event, or `alias` where that is absent. None becomes UNKNOWN."""
        numbers = list(map(attrgetter(name), self.templates))
        addends = self.numbers.get(name, 0)
        is_absent = [number is UNSET for number in numbers]
        if any(is_absent):
            pairs = zip(numbers, map(attrgetter(alias), self.templates), strict=True)
            numbers = [other if number is UNSET else number for number, other in pairs]
            addends = addends + self.spread(is_absent) * self.numbers.get(alias, 0)
        return _encode_optional_numbers(numbers)[self.template_picks] + addends


class _Pairing(msgspec.Struct):
    """Each array has one entry per event of a block."""

    types: Integers
    is_invocation: Flags
    rows: Integers  # the row of the event's operation


class FastHistoryBuilder:
    """Builds a history from events. Call `add_events` for each block of events in order, then call `finish`."""

    def __init__(self) -> None:
        self._columns: dict[str, Integers] = {}
        self._values = ValueTable()
        self._functions: dict[str, int] = {}
        self._row_count = 0
        self._next_position = 0
        self._last_index = -1
        self._open_rows: dict[int, int] = {}  # Maps each process to the row number of its pending operation.
        self._final_indexes: set[int] = set()
        self.skipped = IgnoredTally()
        # True if the value of some "fail" or "info" event is a list that differs from the invocation's value. This
        # matters if the values later turn out to be Jepsen's [key value] pairs. Only the slower, general parser can
        # split the key off such an event, so this parser must then give up.
        self._has_differing_list_value = False

    def add_events(self, block: EventBlock, lines: Integers) -> None:
        """Adds a block of events with their line numbers.

        Raises `FastPathError` if there is an event that only the general reader can handle.
        """
        processes = [event.process for event in block.templates]
        distinct_processes = dict.fromkeys(processes)
        if NEMESIS in distinct_processes:
            is_skipped = block.spread([process == NEMESIS for process in processes]) == 1
            self.skipped.add(IgnoredKind.EVENT, NEMESIS_EVENTS, int(lines[is_skipped][0]), int(is_skipped.sum()))
            self.add_events(block.take(np.flatnonzero(~is_skipped)), lines[~is_skipped])
            return
        if not processes:
            return
        codes = {process: self._encode_process(process) for process in distinct_processes}
        process_codes = block.spread([codes[process] for process in processes]) + block.numbers.get("process", 0)
        types = block.spread([_TYPE_CODES[event.type] for event in block.templates])
        is_invocation = types == _INVOKE_CODE
        pairing = _Pairing(types, is_invocation, self._assign_rows(process_codes, is_invocation))
        self._store("process", pairing, process_codes, is_invocation)
        self._store("line", pairing, lines, is_invocation)
        self._store("type", pairing, types, ~is_invocation)
        self._add_order(block, pairing)
        self._add_functions(block, pairing)
        self._add_optional_fields(block, pairing)
        self._add_keys_and_values(block, pairing)

    def _encode_process(self, process: int | str) -> int:
        if isinstance(process, int):
            _require(-NEVER < process < NEVER)
            return process
        _require(process)
        return NAMED_PROCESS_BASE - self._values.intern(process)

    def _assign_rows(self, processes: Integers, is_invocation: Flags) -> Integers:
        """Gives each invocation a new row, and each completion the row of the previous event of its process."""
        is_narrow = int(processes.max()) - int(processes.min()) < 1 << 16  # NumPy has a radix sort for 16 bits.
        order = np.argsort(processes.astype(np.uint16) if is_narrow else processes, kind="stable")
        rows = (self._row_count - 1 + np.cumsum(is_invocation))[order]
        processes, is_invocation = processes[order], is_invocation[order]
        is_first = np.append(True, processes[1:] != processes[:-1])
        is_last = np.append(is_first[1:], True)
        open_rows = np.append(UNKNOWN, np.where(is_invocation, rows, UNKNOWN)[:-1])
        open_rows[is_first] = [self._open_rows.pop(process, UNKNOWN) for process in processes[is_first].tolist()]
        _require(np.array_equal(is_invocation, open_rows == UNKNOWN))
        stays_open = is_last & is_invocation
        self._open_rows.update(zip(processes[stays_open].tolist(), rows[stays_open].tolist(), strict=True))
        self._row_count += int(is_invocation.sum())
        rows[order] = np.where(is_invocation, rows, open_rows)
        return rows

    def _add_order(self, block: EventBlock, pairing: _Pairing) -> None:
        """Stores the positions, indexes and times of the events."""
        is_invocation = pairing.is_invocation
        positions = self._next_position + np.arange(len(is_invocation))
        self._next_position += len(positions)
        self._store("invoked", pairing, positions, is_invocation)
        self._store("returned", pairing, positions, ~is_invocation & (pairing.types != INFO_CODE))

        indexes = block.encode_numbers("i", "index")
        known_indexes = np.append(self._last_index, indexes[indexes != UNKNOWN])
        _require(np.all(known_indexes[:-1] < known_indexes[1:]))
        self._last_index = int(known_indexes[-1])
        self._store("invoke_index", pairing, indexes, is_invocation)
        self._store("return_index", pairing, indexes, ~is_invocation)

        times = block.encode_numbers("t", "time")
        _require(JAVASCRIPT_NEVER not in times)
        self._store("invoke_time", pairing, times, is_invocation)
        self._store("return_time", pairing, times, ~is_invocation)
        _require(np.all((times == UNKNOWN) | (times >= self._grow_column("invoke_time")[pairing.rows])))

    def _add_functions(self, block: EventBlock, pairing: _Pairing) -> None:
        names = [event.f for event in block.templates]
        codes: dict[object, int] = dict.fromkeys(names, UNKNOWN)
        for name in codes:
            if isinstance(name, str):
                codes[name] = self._intern_function(name)
            else:
                _require(name is UNSET)
        functions = block.spread([codes[name] for name in names])
        if (is_nameless := pairing.is_invocation & (functions == UNKNOWN)).any():  # as in Elle's histories
            _require(all(is_transaction(block.decode_value(pick)) for pick in block.value_picks[is_nameless].tolist()))
            functions[is_nameless] = self._intern_function("txn")
        self._store("f", pairing, functions, pairing.is_invocation)
        invoked = self._grow_column("f")[pairing.rows]
        _require(np.all((functions == UNKNOWN) | (functions == invoked)))

    def _intern_function(self, name: str) -> int:
        return self._functions.setdefault(name, len(self._functions))

    def _add_keys_and_values(self, block: EventBlock, pairing: _Pairing) -> None:
        """Stores keys, arguments and results. The rules are those of `history.parse_completion_value_as_result`."""
        values, is_invocation = block.values, pairing.is_invocation
        is_stored = is_invocation | (pairing.types == OK_CODE)
        pairs = [value for value in values if type(value) is list and value and type(value[-1]) is list]
        _require(all(unwrap_jepsen_independent_transaction(pair) is pair for pair in pairs))
        picks, spread = np.unique(block.value_picks[~is_stored], return_inverse=True)
        has_messages = [has_kafka_style_messages(block.decode_value(pick)) for pick in picks.tolist()]
        is_stored[~is_stored] = np.array(has_messages, dtype=np.bool_)[spread]
        is_used = np.zeros(len(values), dtype=np.bool_)
        is_used[block.key_picks] = is_used[block.value_picks[is_stored]] = True
        codes = np.full(len(values), UNKNOWN)
        codes[is_used] = pack_integers(
            self._values.intern_all(compress(values, is_used.tobytes()), has_packed_lists=True)
        )

        keys, value_codes = codes[block.key_picks], codes[block.value_picks]
        self._store("key", pairing, keys, is_invocation)
        _require(np.all((keys == NONE_CODE) | (keys == self._grow_column("key")[pairing.rows])))
        self._store("value", pairing, value_codes, is_invocation)
        self._store("result", pairing, value_codes, is_stored & ~is_invocation)

        arguments = self._grow_column("value")[pairing.rows]
        may_differ = ~is_stored & (value_codes != arguments) & (value_codes != NONE_CODE)
        failures = np.stack([pairing.rows, block.template_picks, block.value_picks, arguments])[:, may_differ]
        result_fields = {}
        for row, template_pick, value_pick, argument in zip(*failures.tolist(), strict=True):
            value = block.decode_value(value_pick)
            if value is not None and value != self._values[argument]:
                result_fields[row] = {**(block.templates[template_pick].extra or {}), "value": value}
                self._has_differing_list_value |= isinstance(value, list)
        if result_fields:
            field_codes = self._values.intern_all(result_fields.values())
            self._grow_column("result_fields")[list(result_fields)] = field_codes

    def _add_optional_fields(self, block: EventBlock, pairing: _Pairing) -> None:
        events, is_invocation, intern_all = block.templates, pairing.is_invocation, self._values.intern_all
        if [event for event in events if event.extra is not None]:
            extras = block.spread(intern_all([event.extra for event in events]))
            self._store("fields", pairing, extras, is_invocation & (extras != NONE_CODE))
            self._store("result_fields", pairing, extras, ~is_invocation & (extras != NONE_CODE))
        if [event for event in events if event.error is not None]:
            self._store("error", pairing, block.spread(intern_all([event.error for event in events])), ~is_invocation)
        if [event for event in events if event.node is not UNSET]:
            nodes = block.spread(intern_all([None if event.node is UNSET else event.node for event in events]))
            has_node = block.spread([event.node is not UNSET for event in events]) == 1
            self._store("node", pairing, nodes, has_node & is_invocation)
            self._store("node", pairing, nodes, has_node & ~is_invocation)  # A completion's node takes precedence.
        if [event for event in events if event.op is not None]:
            self._store("op", pairing, block.spread(intern_all([event.op for event in events])), is_invocation)
        if [event for event in events if event.workload]:
            workloads = block.spread(intern_all([event.workload or None for event in events]))
            self._store("workload", pairing, workloads, is_invocation)
        if any(marks := [getattr(event, "final", None) is True for event in events]):
            is_final = block.spread(marks) == 1
            indexes = self._grow_column("invoke_index")[pairing.rows[is_final & is_invocation]]
            self._final_indexes.update(indexes[indexes != UNKNOWN].tolist())

    def _store(self, name: str, pairing: _Pairing, numbers: Integers, is_selected: Flags) -> None:
        """Writes the numbers of the selected events into their rows of a column."""
        offsets = is_selected.nonzero()[0]
        if len(offsets):
            self._grow_column(name)[pairing.rows[offsets]] = numbers[offsets]

    def _grow_column(self, name: str) -> Integers:
        """Fills a column up with its default, and returns it."""
        filled = self._columns.get(name, np.empty(0, np.int8 if name == "type" else np.int64))
        if len(filled) < self._row_count:
            memory: Any = filled.base
            if memory is None or len(memory) < self._row_count:
                memory = np.empty(_GROWTH_FACTOR * self._row_count, filled.dtype)
                memory[: len(filled)] = filled
            memory[len(filled) : self._row_count] = _COMPLETION_DEFAULTS.get(name, NONE_CODE)
            filled = self._columns[name] = memory[: self._row_count]
        return filled

    def finish(self) -> History:
        """Returns the finished history. If its values are Jepsen's [key value] pairs, the keys are split off.

        Raises `FastPathError` if the history needs the slower, general reader.
        """
        unused = {name for name in OPTIONAL_FIELDS if name not in self._columns or not self._columns[name].any()}
        arrays: dict[str, Any] = {name: self._grow_column(name) for name in FIELDS if name not in unused}
        columns = Columns(names=list(self._functions), values=self._values, **arrays)
        if has_jepsen_independent_tuples(columns):
            if self._has_differing_list_value:
                raise FastPathError
            _split_key_value_pairs(columns)
        history = History.of_columns(columns)
        history.final_indexes = self._final_indexes
        history.ignored = self.skipped.sorted_records()
        return history


def _require(condition: object) -> None:
    if not condition:
        raise FastPathError


def _encode_optional_numbers(numbers: list[int | None]) -> Integers:
    """Encodes None as UNKNOWN. Raises `FastPathError` for a number that is negative or too large for a column."""
    with suppress(struct.error):
        encoded = pack_integers(numbers)
        _require(encoded.min() >= 0 and encoded.max() < NEVER)
        return encoded
    _require(all(0 <= number < NEVER for number in numbers if number is not None))
    return pack_integers([UNKNOWN if number is None else number for number in numbers])


def _split_key_value_pairs(columns: Columns) -> None:
    """Splits each [key value] pair into the key column and the value or result column.

    Raises `FastPathError` if an invocation and its result name different keys.
    """
    first_items, second_items = columns.values.element_codes()
    value_is_pair = first_items[columns.value] >= 0
    columns.key = np.where(value_is_pair, first_items[columns.value], columns.key)
    columns.value = np.where(value_is_pair, second_items[columns.value], columns.value)
    result_keys = first_items[columns.result]
    result_is_pair = result_keys >= 0
    if np.any(result_is_pair & (result_keys != NONE_CODE) & (result_keys != columns.key)):
        raise FastPathError
    columns.result = np.where(result_is_pair, second_items[columns.result], columns.result)
