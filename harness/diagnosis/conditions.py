"""Defines conditions: the settings, kinds of request and types of fault under which an anomaly shows.

A condition can be *narrower* than another, and then implies it. A power cut is a kill that also loses unsynced writes,
a kill is one way to restart, and `put:if-value` is a `put`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from enum import StrEnum
from functools import lru_cache
from typing import NamedTuple

import msgspec

from splitbrain.harness.adapters.declarations.varied_settings import extract_option_names
from splitbrain.harness.util.secrets.references import REFERENCE
from splitbrain.harness.util.text import join_with_and

ANY_FAULT = "any"
NETWORK = "network"
RESTART, KILL, POWER = "restart", "kill", "power"
# Every other type of fault implies only `any`.
WIDER_FAULTS = {POWER: KILL, KILL: RESTART, **dict.fromkeys(("partition", "delay", "reset", "request"), NETWORK)}
FAULT_PHRASES = {
    ANY_FAULT: "a fault",
    RESTART: "a restart",
    KILL: "a kill",
    POWER: "a power cut",
    "partition": "a partition",
    "pause": "a pause",
    "hold": "a hold",
}


class ConditionKind(StrEnum):
    """The values are the fields of `ConditionSet`."""

    SETTING = "settings"
    REQUEST = "requests"
    FAULT = "faults"


class Condition(NamedTuple):
    kind: ConditionKind
    name: str  # such as "sync=no", "transaction:old" or "power"

    @property
    def wider(self) -> Condition | None:
        if self.kind == ConditionKind.FAULT and self.name != ANY_FAULT:
            return Condition(self.kind, WIDER_FAULTS.get(self.name, ANY_FAULT))
        if self.kind == ConditionKind.REQUEST and ":" in self.name:
            return Condition(self.kind, self.name.partition(":")[0])
        return None

    def list_implied(self) -> list[Condition]:
        """Returns this condition and all wider ones, the narrowest first."""
        return [self, *self.wider.list_implied()] if self.wider else [self]

    def describe(self) -> str:
        if self.kind == ConditionKind.FAULT:
            return FAULT_PHRASES.get(self.name, f"{self.name} faults")
        return describe_requests([self.name]) if self.kind == ConditionKind.REQUEST else self.name


class ConditionSet(msgspec.Struct, frozen=True, omit_defaults=True):
    """Conditions that hold together. Several values of one setting are alternatives."""

    settings: tuple[str, ...] = ()
    requests: tuple[str, ...] = ()
    faults: tuple[str, ...] = ()

    @classmethod
    def of(cls, conditions: Iterable[Condition]) -> ConditionSet:
        """Leaves out the conditions that others imply."""
        given = set(conditions)
        narrowest = sorted(given - {wider for condition in given for wider in condition.list_implied()[1:]})
        return cls(*(tuple(name for own_kind, name in narrowest if own_kind == kind) for kind in ConditionKind))

    def __iter__(self) -> Iterator[Condition]:
        return (Condition(kind, name) for kind in ConditionKind for name in getattr(self, kind))

    def __bool__(self) -> bool:
        return bool(self.settings or self.requests or self.faults)

    def expand(self) -> frozenset[Condition]:
        """Returns the conditions with all that they imply."""
        return _expand(self)

    def find_unmet(self, present: ConditionSet) -> ConditionSet:
        met = present.expand()
        met_settings = extract_option_names(set(self.settings) & set(present.settings))
        met |= ConditionSet(select_settings(self.settings, met_settings)).expand()
        return ConditionSet.of(set(self) - met)

    def widen(self, other: ConditionSet) -> ConditionSet:
        """Returns the narrowest conditions that are met wherever these or the others are."""
        shared_settings = extract_option_names(self.settings) & extract_option_names(other.settings)
        alternatives = ConditionSet(select_settings((*self.settings, *other.settings), shared_settings))
        return ConditionSet.of((*alternatives, *sorted(self.expand() & other.expand())))

    def describe(self) -> str:
        """Returns a phrase such as "sync=no and a power cut"."""
        names = sorted(extract_option_names(self.settings))
        settings = [" or ".join(select_settings(self.settings, {name})) for name in names]
        others = [condition.describe() for condition in self if condition.kind != ConditionKind.SETTING]
        return join_with_and([*settings, *others]) if self else "no conditions"


def find_typical_conditions(sightings: Counter[ConditionSet]) -> set[Condition]:
    """Returns those that more than two thirds of them had. A failure may have a second, rarer trigger."""
    counts: Counter[Condition] = Counter()
    for conditions, count in sightings.items():
        counts.update(dict.fromkeys(sorted(conditions.expand()), count))
    total = sightings.total()
    return {condition for condition, count in counts.items() if 3 * count > 2 * total}


def describe_requests(kinds: Sequence[str]) -> str:
    names = join_with_and(kinds)
    return names if names.endswith("request") else f"{names} requests"


@lru_cache(maxsize=4096)
def _expand(conditions: ConditionSet) -> frozenset[Condition]:
    return frozenset(implied for condition in conditions for implied in condition.list_implied())


def select_settings(settings: Iterable[str], names: set[str]) -> tuple[str, ...]:
    return tuple(setting for setting in settings if setting.partition("=")[0] in names)


def omit_secret_settings(settings: Iterable[str]) -> tuple[str, ...]:
    """A secret's reference would say nothing about its value, and its number can change from night to night."""
    return tuple(sorted(setting for setting in settings if not REFERENCE.search(setting) and "***" not in setting))
