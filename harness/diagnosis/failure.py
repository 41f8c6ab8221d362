"""Defines a failure, which is an anomaly together with its conditions, and decides whether two are the same."""

from __future__ import annotations

from enum import Enum, auto

import msgspec

from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.signatures import matches_known_failure_entry


class Failure(msgspec.Struct, frozen=True, omit_defaults=True):
    """A failure that is expected has the conditions that it needs. One that was seen has all that came before it."""

    signature: str
    conditions: ConditionSet = ConditionSet()


class Match(Enum):
    SAME = auto()
    POSSIBLE = auto()  # One bug can give both anomalies, as when one of them is undecided. So can two bugs.
    OUTSIDE = auto()  # the same anomaly, but without a condition that the expected failure needs
    DIFFERENT = auto()


def match_failure(expected: Failure, seen: Failure) -> Match:
    """Both signatures have the prefix of their store, such as `etcd: `, or neither has."""
    if not matches_known_failure_entry(expected.signature, seen.signature):
        return Match.DIFFERENT
    return Match.OUTSIDE if expected.conditions.find_unmet(seen.conditions) else Match.SAME
