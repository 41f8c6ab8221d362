"""Builds a scenario that repeats some episodes of a failed run, to give the failure many chances in one run.

An episode is a multi-step fault, or a simple fault together with those that overlapped it. Its faults have the times
that they really had in the failed run.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from msgspec.structs import replace

from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.spec import CHAOS
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.fault_times import scheduled_end_time_ns, scheduled_start_time_ns
from splitbrain.harness.failures.scripted_faults import extra_run_time_for_slow_faults_ns
from splitbrain.harness.faults.scheduling.schedule import postpone_faults
from splitbrain.harness.util.units import SECOND

Episode = tuple[Fault, ...]

# Too short for a baseline, so the run has the coverage requirements of chaos. The others ask for faults that the
# episodes may not include, such as one that replaces the leader.
LOAD_BEFORE_FAULTS_NS = SECOND
# These are scaled up for slow stores.
GAP_BETWEEN_ROUNDS_NS = SECOND
MAX_GAP_IN_ROUND_NS = 2 * SECOND
LOAD_AFTER_FAULTS_NS = SECOND


def build_repeating_scenario(scenario: Scenario, episodes: Sequence[Episode], seconds: float) -> Scenario:
    """Returns a scenario with the same kind of load, in which the episodes repeat in their original order.

    It lasts `seconds`, or longer if one round needs that. It is never extended with other faults. Without episodes,
    it has no faults.
    """
    scale = max(1.0, scenario.plan.time_scale)
    faults = _close_gaps([fault for episode in episodes for fault in episode], round(scale * MAX_GAP_IN_ROUND_NS))
    first_end_ns = max(map(scheduled_end_time_ns, faults), default=LOAD_BEFORE_FAULTS_NS)
    tail_ns = round(scale * LOAD_AFTER_FAULTS_NS)
    faults_end_ns = max(round(seconds * SECOND) - tail_ns, first_end_ns + extra_run_time_for_slow_faults_ns(faults))
    fault_names = tuple(dict.fromkeys(fault.family for fault in faults))
    if faults and CHAOS in scenario.plan.faults:
        fault_names = scenario.plan.faults
    plan = replace(
        scenario.plan,
        faults=fault_names,
        seconds=math.ceil((faults_end_ns + tail_ns) * 10 / SECOND) / 10,
        schedule="",
        scheduled_faults=(),
        side="",
        requested_workloads=(),
        requested_faults=(),
        explicit_fields=(),
    )
    round_ns = first_end_ns - LOAD_BEFORE_FAULTS_NS + round(scale * GAP_BETWEEN_ROUNDS_NS)
    # The pass criteria recognize a control by its baseline, which lasts as long as the faults would.
    baseline_end_ns = 0 if faults else faults_end_ns
    return replace(
        scenario,
        plan=plan,
        faults=faults,
        operations=None,
        periods=(baseline_end_ns, faults_end_ns, faults_end_ns),
        round_ns=round_ns if faults else 0,
    )


def _close_gaps(faults: Sequence[Fault], max_gap_ns: int) -> tuple[Fault, ...]:
    """Moves the faults to the start of a run, and shortens the periods without a fault between them."""
    moved: list[Fault] = []
    shift_ns = min(map(scheduled_start_time_ns, faults), default=0) - LOAD_BEFORE_FAULTS_NS
    for fault in sorted(faults, key=scheduled_start_time_ns):
        if moved:
            gap_ns = scheduled_start_time_ns(fault) - shift_ns - max(map(scheduled_end_time_ns, moved))
            shift_ns += max(0, gap_ns - max_gap_ns)
        moved += postpone_faults([fault], -shift_ns)
    return tuple(moved)
