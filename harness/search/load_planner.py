"""Plans the load of `--faults chaos` on real nodes: its periods, and the kinds of request that the whole run omits.

Omitting some kinds gives the others a larger share, and reaches states that the full mix rarely does (swarm testing).
The first step looks at earlier runs, and gives the words of `--vary-load`. The second needs only those and the seed.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from random import Random

from msgspec.structs import replace

from splitbrain.harness.config.load_variation import (
    ALL,
    OPENING,
    LoadAspect,
    list_flexible_workloads,
    list_optional_requests,
)
from splitbrain.harness.config.plan import LoadVariation, Plan, Steering
from splitbrain.harness.diagnosis.conditions import ConditionKind
from splitbrain.harness.search.history import RequestKindStats, SearchHistory
from splitbrain.workloads.request_kinds import select_request_kinds
from splitbrain.workloads.varied_load import LoadPeriod

MAX_OPENING_SECONDS = 3.0
MAX_SLOW_OPENING_SECONDS = 1.0  # At a fixed rate, the opening tests little that the gaps between faults do not.
OPENING_SHARE = 0.1
OPENING_RATE_SCALE = 4.0
SINGLE_CLIENT_SHARE = 0.25  # of the opening; failures of one client are the easiest to read

# A cycle is short enough for each run of an experiment or of `shrink` to go through it.
PERIODS_PER_CYCLE = 5
PERIOD_SECONDS = (1.2, 2.4)
RATE_SCALES = (0.3, 0.5, 1.0, 1.0, 3.0)
CLIENT_LIMITS = (2, 4, 8, 0, 0, 0)
KEY_SCALES = (0.4, 1.0, 1.0, 3.0)
RESTING_PROBABILITY = 0.25
OMISSION_PROBABILITIES = (0.0, 0.0, 0.3)
IDLE_PROBABILITY = 0.3
IDLE_SECONDS = (0.5, 2.5)
MIN_RUN_SECONDS_FOR_IDLE = 20.0

RUNS_WITH_ALL_REQUESTS = 4  # A new search reaches many states only once, and each should meet all requests.
# The chances that a run omits the least and the most tried kind. An adapter's kinds cannot change within a run.
WORKLOAD_OMISSION_RANGE = (0.0, 0.25)
ADAPTER_OMISSION_RANGE = (0.15, 0.45)


def choose_load_variation(plan: Plan, search_history: SearchHistory, steering: Steering) -> LoadVariation:
    if plan.vary_load:
        return draw_load_variation(plan, plan.vary_load)
    if not plan.varies_settings or plan.side:
        return LoadVariation((), plan.omitted_requests, plan.load_periods, plan.inspects_nodes)  # as it is
    words = _choose_words(plan, search_history, steering)
    return replace(draw_load_variation(plan, words), words=words)


def _choose_words(plan: Plan, search_history: SearchHistory, steering: Steering) -> tuple[str, ...]:
    """The avoided kinds of request are omitted in any case, and the kept ones never."""
    avoided = [name for kind, name in steering.avoided if kind == ConditionKind.REQUEST]
    is_given = {
        LoadAspect.RATE: not plan.has_default("rate"),
        LoadAspect.CLIENTS: not plan.has_default("concurrency"),
        LoadAspect.WORKLOADS: "workloads" in plan.explicit_fields or plan.as_requested().workloads != Plan().workloads,
    }
    words = [aspect.value for aspect in LoadAspect if not is_given.get(aspect)] if any(is_given.values()) else [ALL]
    if not search_history.totals.runs:
        words.append(OPENING)
    kinds = list_optional_requests(plan)
    workload_kinds = [kind for kind in kinds if kind not in plan.adapter_requests]
    adapter_kinds = [kind for kind in kinds if kind in plan.adapter_requests]
    if search_history.totals.runs < RUNS_WITH_ALL_REQUESTS:
        workload_kinds = []
    chances = _rate_by_tries(workload_kinds, search_history, *WORKLOAD_OMISSION_RANGE)
    chances |= _rate_by_tries(adapter_kinds, search_history, *ADAPTER_OMISSION_RANGE)
    chances |= dict.fromkeys(steering.kept_requests, 0.0)
    rng = Random(f"{plan.seed}/load/requests")  # noqa: S311 - not used for security
    words += [f"-{kind}" for kind in kinds if rng.random() < chances.get(kind, 0) or kind in avoided]
    return tuple(words)


def _rate_by_tries(kinds: Sequence[str], search_history: SearchHistory, low: float, high: float) -> dict[str, float]:
    """Returns the chance to omit each kind that was tried. An operation counts as its least tried variant."""
    tries = {
        kind: min(
            search_history.requests.get(name, RequestKindStats()).tries for name in select_request_kinds(kinds, [kind])
        )
        for kind in kinds
    }
    return {
        kind: low + (high - low) * sum(other < count for other in tries.values()) / len(kinds)
        for kind, count in tries.items()
        if count
    }


def draw_load_variation(plan: Plan, words: Collection[str]) -> LoadVariation:
    """Returns the load that the words of `--vary-load` and the seed determine."""
    plan = replace(plan, omitted_requests=tuple(word[1:] for word in words if word.startswith("-")))
    aspects = {aspect for aspect in LoadAspect if aspect in words or ALL in words}
    periods = _plan_opening(plan, aspects) if OPENING in words else []
    if aspects:
        periods += _draw_cycle(plan, aspects)
    return LoadVariation(
        omitted_requests=plan.omitted_requests, periods=tuple(periods), inspects_nodes=LoadAspect.KEYS in aspects
    )


def _plan_opening(plan: Plan, aspects: Collection[LoadAspect]) -> list[LoadPeriod]:
    max_seconds = MAX_OPENING_SECONDS if LoadAspect.RATE in aspects else MAX_SLOW_OPENING_SECONDS
    seconds = min(max_seconds, OPENING_SHARE * plan.seconds)
    period = LoadPeriod(seconds, OPENING_RATE_SCALE if LoadAspect.RATE in aspects else 1.0, is_opening=True)
    if LoadAspect.CLIENTS not in aspects:
        return [period]
    single_client = replace(period, seconds=SINGLE_CLIENT_SHARE * seconds, clients=1)
    return [single_client, replace(period, seconds=seconds - single_client.seconds)]


def _draw_cycle(plan: Plan, aspects: Collection[LoadAspect]) -> list[LoadPeriod]:
    rng = Random(f"{plan.seed}/load/periods")  # noqa: S311 - not used for security
    periods = [_draw_period(plan, aspects, rng) for _ in range(PERIODS_PER_CYCLE)]
    # Every workload gets its first successes before the faults.
    periods[0] = LoadPeriod(periods[0].seconds)
    may_idle = LoadAspect.RATE in aspects and plan.seconds >= MIN_RUN_SECONDS_FOR_IDLE * max(1.0, plan.time_scale)
    if may_idle and list_flexible_workloads(plan) and rng.random() < IDLE_PROBABILITY:
        periods[-1] = replace(periods[-1], idle_seconds=round(rng.uniform(*IDLE_SECONDS), 1))
    return periods


def _draw_period(plan: Plan, aspects: Collection[LoadAspect], rng: Random) -> LoadPeriod:
    period = LoadPeriod(round(rng.uniform(*PERIOD_SECONDS), 1))
    flexible_workloads = list_flexible_workloads(plan)
    if LoadAspect.RATE in aspects:
        period = replace(period, rate_scale=rng.choice(RATE_SCALES))
    if LoadAspect.CLIENTS in aspects and period.rate_scale <= 1:
        period = replace(period, clients=rng.choice(CLIENT_LIMITS))
    if LoadAspect.KEYS in aspects and flexible_workloads:
        period = replace(period, key_scale=rng.choice(KEY_SCALES))
    if LoadAspect.WORKLOADS in aspects:
        resting = tuple(name for name in flexible_workloads if rng.random() < RESTING_PROBABILITY)
        if len(resting) < len(flexible_workloads):
            period = replace(period, resting_workloads=resting)
    if LoadAspect.REQUESTS in aspects:
        chance = rng.choice(OMISSION_PROBABILITIES)
        kinds = list_optional_requests(replace(plan, workloads=tuple(flexible_workloads), adapter_requests=()))
        period = replace(period, omitted_requests=tuple(kind for kind in kinds if rng.random() < chance))
    return period
