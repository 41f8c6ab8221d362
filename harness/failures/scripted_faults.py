"""Prepares scripted faults, which never overlap another fault, for replaying and minimizing a failure.

Examples are crashes at a chosen system call, and compound faults. Their fault types have the flag `exclusive`.

Such a fault waits for writes, elections and restarts. So its duration differs in each run, and all later faults shift.
A replay therefore needs extra time, and its clients must run until the faults are over.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Any

from msgspec.structs import replace

from splitbrain.harness.cluster import Fault
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.fault_times import fixed_end_ns, fixed_start_ns, has_fixed_times
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.faults.crash import CRASH
from splitbrain.harness.faults.describe_crash import Crash, crashes_from_parameters, crashes_to_parameters
from splitbrain.harness.faults.maintenance import MAINTENANCE
from splitbrain.harness.faults.schedule import postpone_faults
from splitbrain.harness.faults.triggers import remove_dangling_references
from splitbrain.harness.util.units import SECOND

# A replay allows non-overlapping faults to take this fraction longer than they did in the original run.
SLOWDOWN_ALLOWANCE = 0.5
LOAD_AFTER_FAULTS_NS = 2 * SECOND
SINGLE_CRASH_PARAMETERS: dict[str, Any] = {"again": [], "promote": False, "restart_again": False, "survives": 0}
"""These parameters describe a single crash, after which the node simply restarts."""


def is_scripted_fault(fault: Fault) -> bool:
    return FAULT_TYPES[fault.family].exclusive


def has_scripted_faults(scenario: Scenario) -> bool:
    """Returns whether the scenario runs on real nodes and has a fault that must not overlap any other fault."""
    return scenario.plan.cluster != "sim" and any(map(is_scripted_fault, scenario.faults))


def prepare_replay(scenario: Scenario, reached_fault_ids: Collection[str]) -> Scenario:
    """Returns a scenario for replaying a run whose faults had to wait for one another.

    Faults that the original run never reached are dropped. They have not chosen where to crash the node, so in a faster
    run they would act as new faults. The recorded operations are dropped too, because they have gaps wherever the
    original run had an outage.
    """
    plan = scenario.plan
    baseline_end_ns = scenario.periods[0] or plan.baseline_ns
    faults_end_ns = scenario.periods[1] or plan.faults_end_ns
    reached_faults = [fault for fault in scenario.faults if fault.id in reached_fault_ids]
    faults = remove_dangling_references(reached_faults, faults_end_ns)
    last_start_ns = max((fault.at for fault in faults if isinstance(fault.at, int)), default=0)
    faults_end_ns = max(faults_end_ns, last_start_ns + time_margin_for_slow_faults_ns(faults))
    # The original duration is not reused, because the last fault may have waited long for a node that could not start.
    plan = replace(plan, seconds=round((faults_end_ns + LOAD_AFTER_FAULTS_NS) / SECOND, 1))
    # The third value is the planned end of the faults. Setting it keeps the run from being extended with new faults.
    periods = baseline_end_ns, faults_end_ns, faults_end_ns
    return replace(scenario, plan=plan, faults=faults, operations=None, periods=periods)


def time_margin_for_slow_faults_ns(faults: Sequence[Fault]) -> int:
    """Returns the time to add to a run, so that its last fault still starts if the faults it waits for are slow."""
    all_but_last = sorted(filter(has_fixed_times, faults), key=fixed_start_ns)[:-1]
    exclusive_ns = sum(
        fixed_end_ns(fault) - fixed_start_ns(fault) for fault in all_but_last if is_scripted_fault(fault)
    )
    return round(SLOWDOWN_ALLOWANCE * exclusive_ns)


def close_gaps_between_faults(faults: Sequence[Fault], max_gap_ns: int) -> list[Fault]:
    """Moves faults earlier, to limit the idle time before and after each non-overlapping fault to `max_gap_ns`.

    The faults must have fixed times, and be sorted by their start.
    """
    moved_faults: list[Fault] = []
    shift_ns = 0
    for fault in faults:
        if moved_faults and (is_scripted_fault(fault) or is_scripted_fault(moved_faults[-1])):
            gap_ns = fixed_start_ns(fault) - shift_ns - max(map(fixed_end_ns, moved_faults))
            shift_ns += max(0, gap_ns - max_gap_ns)
        moved_faults += postpone_faults([fault], -shift_ns)
    return moved_faults


def without_torn_writes(fault: Fault) -> Fault:
    """Returns a copy of the fault whose power cut loses all unsynced data instead of a random part of it.

    This is easier to reproduce, because the part that survives differs between runs even with the same seed.
    """
    return _override_active_parameters(fault, {"survives": 0})


def simpler_crash_variants(fault: Fault) -> Iterator[Fault]:
    """Yields simpler variants of a `crash` fault, which may crash a node several times.

    The first variants keep only one of the crashes each, starting with the last crash. The remaining variants each turn
    off one option, such as a second restart.
    """
    if fault.family != CRASH.name:
        return
    first_crash_only = _override_active_parameters(fault, SINGLE_CRASH_PARAMETERS)
    # Drop all parameters of the first crash, so that none of them leaks into a variant that keeps a later crash.
    shared_parameters = {
        name: value for name, value in first_crash_only.parameters.items() if name not in Crash.__struct_fields__
    }
    variants = [
        replace(first_crash_only, parameters=shared_parameters | crashes_to_parameters([crash]))
        for crash in reversed(crashes_from_parameters(fault.parameters)[1:])
    ]
    variants.append(first_crash_only)
    variants += [_override_active_parameters(fault, {name: value}) for name, value in SINGLE_CRASH_PARAMETERS.items()]
    later_crashes = list(fault.parameters.get("again", ()))
    for index in range(len(later_crashes)):
        remaining_crashes = later_crashes[:index] + later_crashes[index + 1 :]
        variants.append(_override_active_parameters(fault, {"again": remaining_crashes}))
    yield from (variant for variant in variants if variant != fault)


def split_maintenance_fault_by_action(fault: Fault, actions: Sequence[str]) -> Iterator[Fault]:
    """Yields one variant of a maintenance fault for each of the actions, restricted to that action."""
    if fault.family == MAINTENANCE.name and "action" not in fault.parameters:
        for action in actions:
            yield replace(fault, parameters={**fault.parameters, "action": action})


def _override_active_parameters(fault: Fault, values: dict[str, Any]) -> Fault:
    """Returns a copy of the fault with the given parameter values. Unset or irrelevant parameters are skipped."""
    changes = {name: value for name, value in values.items() if fault.parameters.get(name)}
    if fault.family == CRASH.name and fault.kind in {"kill", "stall"}:
        changes.pop("survives", None)
    return replace(fault, parameters={**fault.parameters, **changes})
