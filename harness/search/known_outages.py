"""Keeps a search from spending its time on outages that it knows.

Chaos does not repeat a fault under which the store stays stuck, since each try costs a recovery timeout. Most runs do
not wait the overtime for a known failure of liveness (`harness/driver/known_waits.py`), and end at their first anomaly.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from statistics import median_low

from splitbrain.harness.analysis.late_recoveries import SLOW_RULE
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.spec import CHAOS
from splitbrain.harness.diagnosis.anomalies import LAG
from splitbrain.harness.diagnosis.failure import Failure, Match, match_accepted
from splitbrain.harness.diagnosis.findings import STORE_CHECKS
from splitbrain.harness.diagnosis.observation import Observation
from splitbrain.harness.diagnosis.signatures import parse_signature
from splitbrain.harness.faults.catalog import parse_fault_type_from_name
from splitbrain.harness.faults.compound import sick_leader_scenarios
from splitbrain.harness.faults.compound.catalog import COMPOUND
from splitbrain.harness.outcome import Check
from splitbrain.harness.search.history import SearchHistory

REPEAT_AFTER_SECONDS = 1200  # of load, times `time_scale`; an outage then takes about 2 % of a search
# Only a full run can show that the store also recovers slowly with the same symptom, or has a later bug.
SHORT_RUNS_PER_FULL_RUN = 9
WAITED_FOR = ("liveness/", f"{Check.REPLICAS}/{LAG}")


def list_standstill_errors(observations: Iterable[Observation | None], known: Iterable[Failure]) -> tuple[str, ...]:
    """Returns the symptoms of the known waits, for the next run of a series or a night with these runs.

    The search history does not count: every search must wait in full once, since the store may have changed.
    """
    runs, marks = list(filter(None, observations)), list(known)
    failures = [*marks, *(sighting.failure for run in runs for sighting in run.sightings)]
    if any(failure.signature == f"liveness/{SLOW_RULE}" for failure in failures):
        return ()
    short_waits_left: Counter[str] = Counter()
    for run in runs:
        if run.standstill and run.standstill.is_cut_short:
            short_waits_left[run.standstill.error] -= 1
        elif run.standstill and any(_is_proved_or_marked(each.failure, marks) for each in run.sightings):
            short_waits_left[run.standstill.error] += SHORT_RUNS_PER_FULL_RUN
    return tuple(sorted(error for error, count in short_waits_left.items() if count > 0))


def _is_proved_or_marked(failure: Failure, marks: Iterable[Failure]) -> bool:
    is_marked = any(match_accepted(mark, failure) is Match.SAME for mark in marks)
    return failure.signature.startswith(WAITED_FOR) and (is_marked or not failure.is_unexplained)


def should_stop_at_anomaly(observations: Iterable[Observation | None]) -> bool:
    short_runs = 0
    for run in filter(None, observations):
        has_anomaly = any(parse_signature(each.failure.signature).rule not in STORE_CHECKS for each in run.sightings)
        short_runs = short_runs + 1 if run.has_stopped_early else 0 if has_anomaly else short_runs
    return short_runs < SHORT_RUNS_PER_FULL_RUN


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
