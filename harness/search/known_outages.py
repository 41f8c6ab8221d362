"""Keeps a search from spending its time on outages that it knows.

Chaos does not repeat a fault under which the store stays stuck, since each try costs a recovery timeout. And most runs
do not wait the overtime for a known standstill (`harness/driver/standstills.py`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from statistics import median_low

from splitbrain.harness.analysis.late_recoveries import SLOW_RULE
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.spec import CHAOS
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.diagnosis.observation import Observation, collect_signatures
from splitbrain.harness.faults.catalog import parse_fault_type_from_name
from splitbrain.harness.faults.compound import sick_leader_scenarios
from splitbrain.harness.faults.compound.catalog import COMPOUND
from splitbrain.harness.search.history import SearchHistory

REPEAT_AFTER_SECONDS = 1200  # of load, times `time_scale`; an outage then takes about 2 % of a search
SHORT_WAITS_PER_FULL_WAIT = 9  # Only a full wait can show that the store also recovers slowly, with the same error.


def list_standstill_errors(observations: Iterable[Observation | None], known: Iterable[Failure]) -> tuple[str, ...]:
    """Returns the errors of the known standstills, for the next run of a series or a night with these runs.

    The search history does not count: every search must prove its violation, and the store may have changed.
    """
    runs = list(filter(None, observations))
    failures = [*known, *(sighting.failure for run in runs for sighting in run.sightings)]
    if any(failure.signature == f"liveness/{SLOW_RULE}" for failure in failures):
        return ()
    short_waits_left: Counter[str] = Counter()
    for run in runs:
        if run.standstill and run.standstill.is_cut_short:
            short_waits_left[run.standstill.error] -= 1
        elif run.standstill and any(each.startswith("liveness/reads") for each in collect_signatures([run])):
            short_waits_left[run.standstill.error] += SHORT_WAITS_PER_FULL_WAIT
    return tuple(sorted(error for error, count in short_waits_left.items() if count > 0))


def list_known_outages(plan: Plan, search_history: SearchHistory) -> list[str]:
    """Returns the kinds that chaos leaves out: those with a recent outage, unless `--faults` names them."""
    since_seconds = search_history.totals.seconds - REPEAT_AFTER_SECONDS * max(1.0, plan.time_scale)
    recent = {kind for kind, seconds in search_history.outages.items() if seconds > since_seconds}
    return sorted(recent.difference(plan.faults, plan.kept_faults)) if CHAOS in plan.faults else []


def drop_known_outages(
    kinds_by_type: dict[str, list[str]], plan: Plan, search_history: SearchHistory
) -> dict[str, list[str]]:
    dropped = list_known_outages(plan, search_history)
    remaining = {name: [kind for kind in kinds if kind not in dropped] for name, kinds in kinds_by_type.items()}
    return {name: kinds for name, kinds in remaining.items() if kinds} or kinds_by_type


def count_turns_by_kind(search_history: SearchHistory) -> Counter[str]:
    """Returns the attempts, with a sick leader at most one round behind. Catching up would fill whole runs with it."""
    turns = search_history.attempts_by_kind()
    moves = {kind: count for kind, count in turns.items() if parse_fault_type_from_name(kind) == COMPOUND.name}
    for kind, count in moves.items():
        if any(kind.endswith(f":{move.name}") for move in sick_leader_scenarios.MOVES):
            turns[kind] = max(count, median_low(moves.values()) - 1)
    return turns
