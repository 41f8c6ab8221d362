"""Defines the kinds and the parameters of a `hold` fault, for all that plan or read one."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Annotated

import msgspec

from splitbrain.harness.cluster import Fault
from splitbrain.harness.faults.fault_type import InvalidParameter
from splitbrain.harness.holds.places import Place, PlaceKind
from splitbrain.harness.util.text import join_with_and

HOLD_TYPE_NAME = "hold"
RESUME_KIND, KILL_KIND = "resume", "kill"
MAX_NAMED_PLACES = 2
EXPECTED_VALUES = {
    "seed": "a whole number",
    "hot_key": "true or false",
    "places": (
        "a list of one or more objects, each with the strings function and file, the whole numbers offset and line,"
        f" and a kind out of {join_with_and(list(PlaceKind))}"
    ),
}


class HoldParameters(msgspec.Struct, frozen=True):
    seed: int = 0
    # Whether the load goes to one key at a time. Most races need a second request for the same key during the hold.
    hot_key: bool = False
    # None allows all places. The fault then stores here where it has held, so that a replay needs no search history.
    places: Annotated[tuple[Place, ...], msgspec.Meta(min_length=1)] | None = None

    @classmethod
    def from_fault(cls, fault: Fault) -> HoldParameters:
        return msgspec.convert(fault.parameters, cls)


def wants_hot_key(fault: Fault) -> bool:
    return fault.family == HOLD_TYPE_NAME and bool(fault.parameters.get("hot_key"))


def find_invalid_hold_parameters(fault: Fault) -> Iterator[InvalidParameter]:
    for name in sorted(EXPECTED_VALUES.keys() & fault.parameters.keys()):
        try:
            msgspec.convert({name: fault.parameters[name]}, HoldParameters)
        except msgspec.ValidationError:
            yield InvalidParameter(name, fault.parameters[name], EXPECTED_VALUES[name])


def list_held_places(faults: Iterable[Fault]) -> tuple[Place, ...]:
    """Returns the places to which the holds among these faults are restricted."""
    holds = (HoldParameters.from_fault(fault) for fault in faults if fault.family == HOLD_TYPE_NAME)
    return tuple(sorted({place for hold in holds for place in hold.places or ()}))


def is_hold_with_kill(fault: Fault) -> bool:
    return (fault.family, fault.kind) == (HOLD_TYPE_NAME, KILL_KIND)


def describe_places(places: Sequence[Place]) -> str:
    """Returns a phrase such as "in `store.Apply` (store.go:212)", or "at 40 places"."""
    names = list(dict.fromkeys(place.describe() for place in places))
    return f"in {join_with_and(names)}" if len(names) <= MAX_NAMED_PLACES else f"at {len(places)} places"
