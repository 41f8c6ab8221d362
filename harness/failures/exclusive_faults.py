"""Prepares exclusive faults, such as crash points and compound faults, for replays and for shrinking.

Such a fault is a script. It waits for updates, elections and restarts, so it takes another time in each run, and all
later faults shift. A repetition therefore needs spare time, and a load that follows the script instead of the clock.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Any

from msgspec.structs import replace

from splitbrain.harness.cluster import NANOSECONDS, Fault
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.faults.crash import CRASH
from splitbrain.harness.faults.describe_crash import Crash, crashes_from_parameters, crashes_to_parameters
from splitbrain.harness.faults.maintenance import MAINTENANCE
from splitbrain.harness.faults.schedule import postpone_faults
from splitbrain.harness.faults.triggers import remove_dangling_references

SPARE_SHARE = 0.5  # by this much, scripts may take longer than they did before the last fault is left out
TAIL_NS = 2 * NANOSECONDS  # of load after the time for faults
PLAIN_CRASH: dict[str, Any] = {"again": [], "promote": False, "restart_again": False, "survives": 0}
"""The parameters of a single crash, after which the node only starts again."""


def is_exclusive(fault: Fault) -> bool:
    return FAULT_TYPES[fault.family].exclusive


def has_exclusive_faults(scenario: Scenario) -> bool:
    """Returns whether the scenario runs exclusive faults on real nodes."""
    return scenario.plan.cluster != "sim" and any(map(is_exclusive, scenario.faults))


def prepare_replay(scenario: Scenario, reached: Collection[str]) -> Scenario:
    """Returns the scenario that repeats a run with scripts. `reached` has the ids of the faults that it has reached.

    The other faults are left out: they have chosen no crash point, so in a faster run they would be new faults. The
    recorded operations are left out too, because they pause during each outage of the first run.
    """
    plan = scenario.plan
    calibration_end_ns = scenario.periods[0] or plan.baseline_ns
    faults_end_ns = scenario.periods[1] or plan.faults_end_ns
    faults = remove_dangling_references([fault for fault in scenario.faults if fault.id in reached], faults_end_ns)
    last_start_ns = max((fault.at for fault in faults if isinstance(fault.at, int)), default=0)
    faults_end_ns = max(faults_end_ns, last_start_ns + extra_time_ns(faults))
    # The first run may have gone on for long, while its last script waited for a node that could not start.
    plan = replace(plan, seconds=round((faults_end_ns + TAIL_NS) / NANOSECONDS, 1))
    # With a planned end in its periods, a run adds no faults of its own.
    periods = calibration_end_ns, faults_end_ns, faults_end_ns
    return replace(scenario, plan=plan, faults=faults, operations=None, periods=periods)


def extra_time_ns(faults: Sequence[Fault]) -> int:
    """Returns the time to add to a run, so that its last fault still starts if the earlier scripts are slower."""
    earlier = sorted(_timed(faults), key=lambda fault: fault.at)[:-1]
    scripts_ns: int = sum(fault.until - fault.at for fault in earlier if is_exclusive(fault))
    return round(SPARE_SHARE * scripts_ns)


def close_gaps(faults: Sequence[Any], max_gap_ns: int) -> list[Any]:
    """Moves timed faults forward, so that no long pause is left before or after a script. They are sorted by start."""
    moved: list[Any] = []
    shift_ns = 0
    for fault in faults:
        if moved and (is_exclusive(fault) or is_exclusive(moved[-1])):
            gap_ns = fault.at - shift_ns - max(earlier.until for earlier in moved)
            shift_ns += max(0, gap_ns - max_gap_ns)
        moved += postpone_faults([fault], -shift_ns)
    return moved


def without_torn_writes(fault: Fault) -> Fault:
    """Returns the fault with a power cut that keeps no unsynced data. Which data a seed keeps differs in each run."""
    return _with_parameters(fault, {"survives": 0})


def simpler_crashes(fault: Fault) -> Iterator[Fault]:
    """Yields a crash fault with fewer steps: each of its crashes alone, the last first, then without each extra."""
    if fault.family != CRASH.name:
        return
    plain = _with_parameters(fault, PLAIN_CRASH)
    # The first crash may have had fields that a later one lacks.
    common = {name: value for name, value in plain.parameters.items() if name not in Crash.__struct_fields__}
    later_crashes = crashes_from_parameters(fault.parameters)[1:]
    variants = [replace(plain, parameters=common | crashes_to_parameters([crash])) for crash in reversed(later_crashes)]
    variants.append(plain)
    variants += [_with_parameters(fault, {name: value}) for name, value in PLAIN_CRASH.items()]
    further_crashes = list(fault.parameters.get("again", ()))
    for index in range(len(further_crashes)):
        variants.append(_with_parameters(fault, {"again": further_crashes[:index] + further_crashes[index + 1 :]}))
    yield from (variant for variant in variants if variant != fault)


def single_actions(fault: Fault, actions: Sequence[str]) -> Iterator[Fault]:
    """Yields a maintenance fault with each of the actions that it has called, alone."""
    if fault.family == MAINTENANCE.name and "action" not in fault.parameters:
        for action in actions:
            yield replace(fault, parameters={**fault.parameters, "action": action})


def _with_parameters(fault: Fault, values: dict[str, Any]) -> Fault:
    """Changes only the parameters that the fault has, and that affect it."""
    changes = {name: value for name, value in values.items() if fault.parameters.get(name)}
    if fault.family == CRASH.name and fault.kind in {"kill", "stall"}:
        changes.pop("survives", None)
    return replace(fault, parameters={**fault.parameters, **changes})


def _timed(faults: Iterable[Fault]) -> list[Any]:
    return [fault for fault in faults if isinstance(fault.at, int) and isinstance(fault.until, int)]
