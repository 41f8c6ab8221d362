"""Tells a replica that is only behind from one that has diverged, by the clients' writes.

A replica *may be behind* another if each of its values can be an earlier state of the other's. It *is behind* if,
besides, it lacks an acknowledged write and holds none that was sent after that acknowledgement.

Stores encode keys and values as they like. So a client's key may be a part of the replica's, and a value is read as the
numbers in it: `[1, 2]` and `"1,2"` are alike. Values that do not consist of written numbers prove nothing.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple

NUMBER = re.compile(r"\d+")
WRITING_OPERATIONS = frozenset({"write", "w", "cas", "append", "add"})

State = Mapping[str, Any]


class Lag(NamedTuple):
    nodes: list[str]  # those that may be behind the others
    is_shown: bool  # whether they are behind


class _Write(NamedTuple):
    f: str
    invoked_ns: int
    acknowledged_ns: float  # infinite if the outcome is unknown


def find_lag(states: Mapping[str, State], history: Iterable[Mapping[str, Any]]) -> Lag | None:
    """Returns None if no lag can explain the differences between the replicas."""
    writes = _Writes(history)
    present = {node: {key: each for key, each in state.items() if each is not None} for node, state in states.items()}
    lags = []
    for front in present.values():
        others = {node: state for node, state in present.items() if state != front}
        if others and all(writes.may_be_behind(state, front) for state in others.values()):
            lags.append(Lag(list(others), all(writes.is_behind(state, front) for state in others.values())))
    return max(lags, key=lambda lag: lag.is_shown, default=None)


class _Writes:
    """The writes that may have taken effect, for the keys that are changed only by writing unique values."""

    def __init__(self, history: Iterable[Mapping[str, Any]]) -> None:
        self._by_key: dict[str, dict[str, _Write]] = {}
        other_keys = set()
        for key, value, write in _iter_updates(history):
            by_value = self._by_key.setdefault(key, {})
            if write.f not in WRITING_OPERATIONS or value in by_value:
                other_keys.add(key)
            by_value[value] = write
        self._by_key.update({key: {} for key in sorted(other_keys)})

    def may_be_behind(self, state: State, front: State) -> bool:
        keys = (key for key in sorted({*state, *front}) if state.get(key) != front.get(key))
        return all(_may_precede(self._decode(state, key), self._decode(front, key)) for key in keys)

    def is_behind(self, state: State, front: State) -> bool:
        held, expected = (
            {(key, write) for key in each for write in self._decode(each, key) or ()} for each in (state, front)
        )
        first_missed_ns = min((write.acknowledged_ns for _, write in expected - held), default=math.inf)
        return first_missed_ns < math.inf and all(write.invoked_ns <= first_missed_ns for _, write in held)

    def _decode(self, state: State, key: str) -> list[_Write] | None:
        """Returns the writes that a value consists of, or None if they are unknown."""
        by_value = self._by_key.get(max((used for used in self._by_key if used in key), key=len, default=""))
        numbers = NUMBER.findall(str(state.get(key)))
        if not by_value or not by_value.keys() >= set(numbers) or (state.get(key) and not numbers):
            return None
        return [by_value[number] for number in numbers]


def _may_precede(earlier: list[_Write] | None, later: list[_Write] | None) -> bool:
    if earlier is None or later is None:
        return not earlier and not later  # Otherwise the encoding is known, and nobody wrote one of the values.
    kinds = {write.f for write in (*earlier, *later)}
    if "add" in kinds:
        return set(earlier) <= set(later)
    if "append" in kinds or not earlier or not later:
        return earlier == later[: len(earlier)]
    return earlier[-1].invoked_ns <= later[-1].acknowledged_ns


def _iter_updates(history: Iterable[Mapping[str, Any]]) -> Iterator[tuple[str, str, _Write]]:
    """Yields the key and the value of each update that has not failed."""
    invocations = {}
    for event in history:
        if event["type"] == "invoke":
            invocations[event["process"]] = event
        elif (request := invocations.pop(event["process"], None)) and event["type"] != "fail":
            acknowledged_ns = event["t"] if event["type"] == "ok" else math.inf
            for f, key, value in _list_steps(request):
                if f not in {"read", "r"}:
                    yield str(key), str(value), _Write(f, request["t"], acknowledged_ns)


def _list_steps(request: Mapping[str, Any]) -> list[tuple[str, Any, Any]]:
    """A user's workload may give any value to an operation of any name."""
    match request["f"], request.get("value"):
        case "txn", [[str(), _, _], *_] as steps:
            return [tuple(step) for step in steps if isinstance(step, list | tuple) and len(step) == len(steps[0])]
        case "cas", [_, written]:
            return [("cas", request["key"], written)]
    return [(request["f"], request["key"], request.get("value"))]
