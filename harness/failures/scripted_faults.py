"""Adapts faults with several steps ("scripted faults"), so that a failed run can be replayed and minimized.

For example, the `crash` fault waits for a chosen system call, kills the node there, and restarts it. No other fault
runs at the same time as a scripted fault (see `FaultType.exclusive`).

Between its steps, a scripted fault waits for writes, elections and restarts. So its duration differs from run to run,
and it may delay all later faults. A replay therefore needs extra time, and its clients must keep running until the last
fault has ended.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Any

from msgspec.structs import replace

from splitbrain.harness.cluster import Fault
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.fault_times import (
    has_fixed_times,
    scheduled_end_time_ns,
    scheduled_start_time_ns,
)
from splitbrain.harness.faults.admin.maintenance import MAINTENANCE
from splitbrain.harness.faults.catalog import is_exclusive_fault
from splitbrain.harness.faults.crashes.crash import CRASH
from splitbrain.harness.faults.crashes.records import (
    Crash,
    encode_crashes_as_fault_parameters,
    is_first_start_crash,
    parse_crashes_from_fault_parameters,
)
from splitbrain.harness.faults.scheduling.triggers import drop_references_to_removed_faults
from splitbrain.harness.record.run_log import find_baseline_end_ns
from splitbrain.harness.util.units import SECOND

# The extra time that a replay allows for multi-step faults, as a fraction of their original duration.
SLOWDOWN_ALLOWANCE = 0.5
LOAD_AFTER_FAULTS_NS = 2 * SECOND
SINGLE_CRASH_PARAMETERS: dict[str, Any] = {
    "again": [],
    "promote": False,
    "restart_again": False,
    "survives": 0,
    "torn_bytes": 0,
}
"""These parameters reduce a `crash` fault to its simplest form: the node crashes once, and then restarts normally."""


def has_scripted_faults(scenario: Scenario) -> bool:
    """Returns whether the scenario runs on real nodes and has a multi-step fault, such as a crash at a system call."""
    return scenario.plan.cluster != "sim" and any(map(is_exclusive_fault, scenario.faults))


def adapt_scripted_faults_for_replay(scenario: Scenario, reached_fault_ids: Collection[str]) -> Scenario:
    """Returns a copy of a scenario with multi-step faults, adapted for a replay in two ways.

    First, faults that never started in the original run are dropped. A faster replay might get far enough to start
    them, and would then test something that the original run did not.

    Second, the clients generate new operations. The recorded operations are unsuitable, because they pause wherever the
    original cluster was down. In a replay the outages come at other times, so the clients would pause while the cluster
    works.
    """
    plan = scenario.plan
    baseline_end_ns = scenario.periods[0] or find_baseline_end_ns(plan)
    faults_end_ns = scenario.periods[1] or plan.faults_end_ns
    # A crash during the first start is not recorded as reached if the cluster never came up.
    reached_faults = [
        fault for fault in scenario.faults if fault.id in reached_fault_ids or is_first_start_crash(fault)
    ]
    faults = drop_references_to_removed_faults(reached_faults, faults_end_ns)
    last_start_ns = max((fault.at for fault in faults if isinstance(fault.at, int)), default=0)
    faults_end_ns = max(faults_end_ns, last_start_ns + extra_run_time_for_slow_faults_ns(faults))
    # End the replay shortly after its faults. The original run's duration is not reused, because that run may have
    # spent a long time waiting for a node that could not start.
    plan = replace(plan, seconds=round((faults_end_ns + LOAD_AFTER_FAULTS_NS) / SECOND, 1))
    # Keep the harness from extending this replay, as it would extend a normal run that has tested too little. `periods`
    # is (start of the faults, actual end, planned end). The third value is normally 0 until a run gets extended, and a
    # run is extended only once. So filling in that value prevents an extension.
    periods = baseline_end_ns, faults_end_ns, faults_end_ns
    return replace(scenario, plan=plan, faults=faults, operations=None, periods=periods)


def extra_run_time_for_slow_faults_ns(faults: Sequence[Fault]) -> int:
    """Returns the time to add to a run, so that its last fault can start even if the earlier faults take longer.

    Multi-step faults, such as a series of crashes, never overlap with other faults. So a slow one delays all later
    faults.
    """
    all_but_last = sorted(filter(has_fixed_times, faults), key=scheduled_start_time_ns)[:-1]
    exclusive_ns = sum(
        scheduled_end_time_ns(fault) - scheduled_start_time_ns(fault)
        for fault in all_but_last
        if is_exclusive_fault(fault)
    )
    return round(SLOWDOWN_ALLOWANCE * exclusive_ns)


def generate_simpler_crash_faults(fault: Fault) -> Iterator[Fault]:
    """Yields simpler versions of a `crash` fault, for the shrinker to try.

    Suppose that the fault crashes a node three times and then makes it the leader. This function first yields three
    faults with a single crash each, starting with the last crash. It then yields faults that each omit just one step,
    such as making the node the leader.
    """
    if fault.family != CRASH.name:
        return
    first_crash_only = _override_active_parameters(fault, SINGLE_CRASH_PARAMETERS)
    # The fault may crash a node several times, and each crash should also be tried alone. `first_crash_only` already
    # covers the first crash. For each later crash, copy that fault and replace the parameters that describe the crash,
    # such as its system call.
    shared_parameters = {
        name: value for name, value in first_crash_only.parameters.items() if name not in Crash.__struct_fields__
    }
    variants = [
        replace(first_crash_only, parameters=shared_parameters | encode_crashes_as_fault_parameters([crash]))
        for crash in reversed(parse_crashes_from_fault_parameters(fault.parameters)[1:])
    ]
    variants.append(first_crash_only)
    variants += [_override_active_parameters(fault, {name: value}) for name, value in SINGLE_CRASH_PARAMETERS.items()]
    later_crashes = list(fault.parameters.get("again", ()))
    for index in range(len(later_crashes)):
        remaining_crashes = later_crashes[:index] + later_crashes[index + 1 :]
        variants.append(_override_active_parameters(fault, {"again": remaining_crashes}))
    yield from (variant for variant in variants if variant != fault)


def split_maintenance_fault_by_action(fault: Fault, actions: Sequence[str]) -> Iterator[Fault]:
    """Splits a fault that runs admin commands, such as compactions, into faults that each run only one command."""
    if fault.family == MAINTENANCE.name and "action" not in fault.parameters:
        for action in actions:
            yield replace(fault, parameters={**fault.parameters, "action": action})


def _override_active_parameters(fault: Fault, values: dict[str, Any]) -> Fault:
    """Returns a copy of the fault with new parameter values. Only parameters that the fault uses are changed."""
    changes = {name: value for name, value in values.items() if fault.parameters.get(name)}
    if fault.family == CRASH.name and fault.kind in {"kill", "stall"}:
        changes.pop("survives", None)
    return replace(fault, parameters={**fault.parameters, **changes})
