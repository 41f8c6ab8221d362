"""Warns before a run starts if its options would leave something untested, or keep a correct store from passing."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator

import msgspec

from splitbrain.harness.analysis.pass_criteria import MIN_SUCCESSES_PER_KIND
from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.spec import CHAOS
from splitbrain.harness.faults.catalog import parse_fault_type_from_name
from splitbrain.harness.faults.fault_type import VARIANT_PARAMETER
from splitbrain.harness.faults.process.kill import KILL
from splitbrain.harness.faults.scheduling.schedule import generate_schedule
from splitbrain.harness.util.text import join_with_and

# A run passes only if every kind of operation succeeds a few times. This constant is used to estimate how many
# operations that takes. The rarest success is a compare-and-set, which occurs about once in this many operations.
OPERATIONS_PER_RAREST_SUCCESS = 10


def iter_run_option_warnings(plan: Plan, faults: Iterable[Fault]) -> Iterator[str]:
    """Yields warnings about a run that would test too little. Each warning says which option to change."""
    # Do not warn for `--faults chaos`. A single chaos run is not meant to cover every fault type, and chaos has its own
    # report of what was not tested.
    if CHAOS in plan.faults:
        return
    kills = [fault for fault in faults if fault.family == KILL.name]
    kills_leader = any(target in {"leader", "all"} for fault in kills for target in fault.targets)
    are_kills_aimed = any(VARIANT_PARAMETER in fault.parameters for fault in kills)
    if plan.has_leader and kills and not kills_leader and not are_kills_aimed:
        yield "no kill in this run aims at the leader: use a longer --time to have such kills"

    min_seconds = math.ceil(plan.seconds)
    if missing_types := _fault_types_without_time(plan):
        min_seconds += 1
        while _fault_types_without_time(msgspec.structs.replace(plan, seconds=min_seconds)):
            min_seconds += 1
        yield (
            f"{plan.seconds:g} s are too short for {join_with_and(missing_types)} faults:"
            f" use --time {min_seconds} or longer"
        )

    # A run passes only if each kind of operation succeeds often enough in two periods: before and during the faults.
    needed_operations = 2 * MIN_SUCCESSES_PER_KIND * OPERATIONS_PER_RAREST_SUCCESS * len(plan.workloads)
    # A run can be extended to twice its planned duration, so warn only if even that would be too short.
    if plan.rate and plan.rate * 2 * plan.seconds < needed_operations:
        min_rate = math.ceil(needed_operations / plan.seconds)
        min_seconds = max(min_seconds, math.ceil(needed_operations / plan.rate))
        yield (
            f"this run will probably end inconclusive: {plan.rate:g} operations per second for {plan.seconds:g} s are"
            f" too few to get {MIN_SUCCESSES_PER_KIND} successes of each kind both before and during the faults;"
            f" use --rate {min_rate} or more, or --time {min_seconds} or longer"
        )


def _fault_types_without_time(plan: Plan) -> list[str]:
    """Returns the requested fault types that are missing from the schedule because the run is too short."""
    if plan.scheduled_faults:
        return []
    faults = generate_schedule(
        plan.seed,
        plan.faults,
        plan.topology,
        plan.baseline_ns,
        plan.faults_end_ns,
        plan.time_scale,
        version=plan.schedule_version,
    )
    return sorted({parse_fault_type_from_name(name) for name in plan.faults} - {fault.family for fault in faults})
