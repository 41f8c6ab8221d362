"""Imagined stores, whose bugs strike in the runs that the real steering and planner choose.

A run is reduced to its conditions. For speed, its schedule comes from a pool. The faults that it keeps are put first,
and those that it avoids are replaced.
"""

from __future__ import annotations

import math
from functools import cache
from random import Random
from typing import NamedTuple, cast

from msgspec.structs import replace

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.conditions import Condition, ConditionKind, ConditionSet
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.diagnosis.observation import Sighting
from splitbrain.harness.search.allowed_faults import format_fault_type_and_variant
from splitbrain.harness.search.chaos_planner import plan_chaos_schedule
from splitbrain.harness.search.fault_conditions import can_give, list_fault_condition_names
from splitbrain.harness.search.history import FaultAttempt, SearchHistory, SearchRunRecord, SearchTotals
from splitbrain.harness.util.units import SECOND

REQUESTS = ("get", "put", "delete")
PLAN = Plan(faults=("chaos",), nodes=3, seconds=40, adapter_requests=REQUESTS)
VARIED = {"cache": ("on", "off")}
ANOMALIES = (
    *("lost-update", "stale-read/leader", "update-happened-twice"),
    *("lock-held-by-two", "expired-early", "watch-missing-event"),
)
TRIGGERS = ("kill", "power", "partition", "pause", "clock", "request")
POOL_SIZE = 120
REACHED_SHARE = 2 / 3  # A schedule is overbooked.
FAULT_SECONDS = {"crash": 7.0, "compound": 2.5}

Schedule = list[frozenset[str]]  # the conditions that each fault gives


class Bug(NamedTuple):
    signature: str
    trigger: str
    rate: float  # in runs that nothing steers, as far as its trigger allows
    setting: str = ""

    def strike(self, run: ConditionSet, schedule: Schedule, rng: Random, factor: float) -> Sighting | None:
        if self.setting and self.setting not in run.settings:
            return None
        chance = factor * _find_chance(self.trigger, self.rate * (2 if self.setting else 1))
        for index, fault in enumerate(schedule):
            if self.trigger in fault and rng.random() < chance:
                before = schedule[: index + rng.choice((1, 1, 2))]  # It may show only after the next fault.
                failure = Failure(self.signature, replace(run, faults=name_faults(before)))
                return Sighting(failure, ConditionSet(faults=name_faults(before[-2:])))
        return None


def draw_store(rng: Random) -> list[Bug]:
    """A third of the bugs are listed again, with a second trigger that is 10 to 50 times less likely."""
    bugs = []
    for signature in rng.sample(ANOMALIES, rng.randint(1, len(ANOMALIES))):
        first, second = rng.sample(TRIGGERS, 2)
        rate = math.exp(rng.uniform(math.log(0.002), math.log(0.5)))
        bugs.append(Bug(signature, first, rate, "cache=on" if rng.random() < 0.2 else ""))
        if rng.random() < 1 / 3:
            bugs.append(bugs[-1]._replace(trigger=second, rate=rate / rng.uniform(10, 50)))
    return bugs


def draw_schedule(plan: Plan, rng: Random) -> Schedule:
    avoided = {name for kind, name in plan.avoided if kind == ConditionKind.FAULT}
    schedule = [_list_given(kind) for kind in plan.kept_faults]
    drawn = rng.choice(_plan_pool())
    length = len(drawn)
    while len(schedule) < length:
        schedule += filter(avoided.isdisjoint, drawn)
        drawn = rng.choice(_plan_pool())
    return schedule[:length]


@cache
def _plan_pool() -> list[Schedule]:
    coverage, pool = SearchHistory(), []
    for seed in range(POOL_SIZE):
        faults, attempts = plan_chaos_schedule(replace(PLAN, seed=seed), coverage), []
        for fault in faults[: round(len(faults) * REACHED_SHARE)]:
            seconds = FAULT_SECONDS.get(fault.family, (cast("int", fault.until) - cast("int", fault.at)) / SECOND)
            attempts.append(FaultAttempt(format_fault_type_and_variant(fault), seconds, True))
        coverage.add_run(SearchRunRecord(SearchTotals(1, PLAN.seconds), attempts))
        pool.append([_list_given(attempt.kind) for attempt in attempts])
    return pool


def name_faults(schedule: Schedule) -> tuple[str, ...]:
    return _select_narrowest(frozenset().union(*schedule))


@cache
def _select_narrowest(names: frozenset[str]) -> tuple[str, ...]:
    return ConditionSet.of(Condition(ConditionKind.FAULT, name) for name in names).faults


@cache
def _list_given(kind: str) -> frozenset[str]:
    names = list_fault_condition_names()
    return frozenset(name for name in names if can_give(kind, Condition(ConditionKind.FAULT, name)))


@cache
def _find_chance(trigger: str, rate: float) -> float:
    """Returns the chance for each fault that gives this rate of runs."""
    counts = [sum(trigger in fault for fault in schedule) for schedule in _plan_pool()]
    low, high = 0.0, 1.0
    for _ in range(24):
        middle = (low + high) / 2
        is_too_low = sum(1 - (1 - middle) ** count for count in counts) < rate * len(counts)
        low, high = (middle, high) if is_too_low else (low, middle)
    return high
