"""Converts ("exports") a failing simulated run into a scenario for a real cluster.

Real nodes run at a different speed, so a fault at a fixed time would hit them in a different state. Each fault is
therefore tied to an event, such as "3 ms after the 2nd election" (see `trigger_inference.py`).

There may be several candidate events for a fault. They are tried in a simulation that imitates a real cluster, with TCP
and slow node starts. The event that reproduces the failure most often is kept.

To get a minimal scenario, first export the run, then shrink it, and then export it again. Do not shrink first: the
simulator detects a bug inside a node before any client notices, so the shrunk run may end before a real cluster would
show the bug. An exported scenario is safe to shrink, because it uses only faults and checks that work on a real
cluster.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import msgspec

from splitbrain.harness.cluster import Fault, FaultTime, Trigger
from splitbrain.harness.diagnosis.failure import Failure, identify_primary
from splitbrain.harness.driver.scenario import Scenario, build_replay_scenario, record_failure
from splitbrain.harness.failures.failure_summary import simulate_and_record_events, simulate_and_summarize_failure
from splitbrain.harness.failures.same_failure import judge_findings
from splitbrain.harness.failures.shrink.metrics import FailureRate
from splitbrain.harness.failures.shrink.passes import replace_scenario_fields
from splitbrain.harness.failures.sim_to_real import (
    convert_sim_faults_to_real_faults,
)
from splitbrain.harness.failures.trigger_inference import generate_fault_timing_variants
from splitbrain.harness.faults.catalog import describe_fault
from splitbrain.harness.faults.descriptions import describe_trigger
from splitbrain.harness.sim.run import SimulatedRun, simulate
from splitbrain.harness.simenv.environment_parameters import (
    Conditions,
    DiskConditions,
    HostConditions,
    NetworkConditions,
)
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import ProgressReporter
from splitbrain.harness.util.units import MILLISECOND

MEASUREMENT_SALTS = range(1, 21)
# This is how long a restarted node takes to accept connections. The values are medians from a busy 2-core machine,
# measured over 412 restarts of local processes and 34 restarts in Docker.
NODE_START_NS = {"local": 600 * MILLISECOND, "docker": 2_700 * MILLISECOND}
# The time that is added to a simulated run when it is converted for real nodes, which are slower.
EXTRA_RUN_SECONDS = {"local": 2.0, "docker": 5.0}
# The export simulates several timings of each fault, to find those that reproduce the failure best. That is too slow
# for a scenario with more than this many faults. Each fault then gets its most promising timing, without a search.
MAX_FAULTS_TO_OPTIMIZE = 8


class ExportResult(msgspec.Struct, frozen=True):
    """Holds a scenario that was converted for a real cluster, with details about the conversion.

    Attributes:
        fault_timings: Messages that say when each fault starts and ends.
        changed: Messages about faults that the real cluster runs differently.
        left_out: Messages about faults that the real cluster cannot run.
        is_reproduced: Whether the converted scenario, with its stored random seed, still fails in the simulator.
        rate_with_fixed_times: How often it fails in the simulator if the faults keep their original timing.
        rate_with_triggers: How often it fails in the simulator if the faults start on events, such as elections.
    """

    scenario: Scenario
    fault_timings: tuple[str, ...] = msgspec.field(name="keyed")
    changed: tuple[str, ...]
    left_out: tuple[str, ...]
    is_reproduced: bool = msgspec.field(name="fails")
    rate_with_fixed_times: FailureRate = msgspec.field(name="before")
    rate_with_triggers: FailureRate = msgspec.field(name="chance")


def convert_scenario_for_real_cluster(scenario: Scenario, cluster: str, progress: ProgressReporter) -> ExportResult:
    """Converts a failing simulated scenario for a real cluster. `cluster` is "local" or "docker".

    Returns the converted scenario, and how often it fails in simulations that imitate that cluster.

    Raises:
        UsageError: The scenario does not fail in the simulator, so there is no failure to reproduce.
        ClusterError: The scenario's build cannot be simulated.
    """
    simulation = simulate_and_record_events(scenario)
    findings = simulation.run.analysis.findings
    failure = identify_primary(findings)
    if failure is None:
        raise UsageError(
            f"when it was repeated, the run ended as {simulation.run.outcome} and did not fail:"
            " there is nothing to export"
        )
    scenario = build_replay_scenario(scenario, simulation.run.log, simulation.run.failure, findings)
    schedule = convert_sim_faults_to_real_faults(scenario.faults, scenario.plan.nodes)
    with_fixed_times = make_simulation_resemble_real_cluster(scenario, cluster, schedule.faults)
    rate_with_fixed_times = measure_failure_rate(with_fixed_times, failure)
    variants_per_fault = [list(generate_fault_timing_variants(fault, simulation)) for fault in schedule.faults]
    with_triggers, rate_with_triggers = _choose_best_triggers(with_fixed_times, variants_per_fault, failure, progress)
    failing_scenario = _find_failing_salt(with_triggers, failure)
    return ExportResult(
        scenario=failing_scenario or with_triggers,
        fault_timings=tuple(_describe_fault_timings(with_fixed_times.faults, with_triggers.faults)),
        changed=schedule.changed,
        left_out=schedule.left_out,
        is_reproduced=failing_scenario is not None,
        rate_with_fixed_times=rate_with_fixed_times,
        rate_with_triggers=rate_with_triggers,
    )


def make_simulation_resemble_real_cluster(scenario: Scenario, cluster: str, faults: tuple[Fault, ...]) -> Scenario:
    """Returns a copy of the scenario that makes the simulator behave like a real cluster.

    The network is fast and keeps messages in order, and nodes are slow to start. The nodes keep their Raft settings.
    Only the history and the nodes' event logs are checked, because the harness cannot look into a real node's memory.

    `faults` must contain only faults that real nodes support, as returned by `convert_sim_faults_to_real_faults`.
    """
    host = HostConditions(start=NODE_START_NS[cluster])
    conditions = Conditions(scenario.conditions.limits, NetworkConditions(), DiskConditions(), host)
    seconds = scenario.plan.seconds + EXTRA_RUN_SECONDS[cluster]
    return replace_scenario_fields(scenario, conditions=conditions, faults=faults, seconds=seconds, black_box=True)


def _choose_best_triggers(
    scenario: Scenario, variants_per_fault: list[list[Fault]], failure: Failure, progress: ProgressReporter
) -> tuple[Scenario, FailureRate]:
    """Returns the scenario with the fault timings that reproduce the failure best, and its failure rate.

    `variants_per_fault` lists the possible timings of each fault. The search starts with the first timing of every
    fault. It then changes one fault at a time, and keeps a change only if more simulations fail.
    """
    best = replace_scenario_fields(scenario, faults=tuple(variants[0] for variants in variants_per_fault))
    best_rate = measure_failure_rate(best, failure)
    if len(variants_per_fault) > MAX_FAULTS_TO_OPTIMIZE:
        return best, best_rate
    for index, variants in enumerate(variants_per_fault):
        for variant in variants[1:]:
            progress.print_message(f"{variant.id}: {best_rate} so far; trying {describe_fault(variant)}")
            candidate = replace_scenario_fields(best, faults=(*best.faults[:index], variant, *best.faults[index + 1 :]))
            rate = measure_failure_rate(candidate, failure)
            if rate.failed > best_rate.failed:
                best, best_rate = candidate, rate
    return best, best_rate


def _find_failing_salt(scenario: Scenario, failure: Failure) -> Scenario | None:
    """Searches for a seed for the simulator's random timing that makes the scenario reproduce its expected failure.

    Returns the scenario with that seed (`salt`) and a summary of the failure, or None if no seed works.
    """
    for salt in (scenario.salt, *MEASUREMENT_SALTS):
        candidate = replace_scenario_fields(scenario, salt=salt)
        if run := _reproduce_failure(candidate, failure):
            candidate = record_failure(candidate, run.failure, run.analysis.findings)
            return replace_scenario_fields(candidate, summary=simulate_and_summarize_failure(candidate))
    return None


def measure_failure_rate(scenario: Scenario, failure: Failure) -> FailureRate:
    """Simulates the scenario repeatedly with different random timing, and counts the runs that reproduce the failure.

    Some failures can be seen only inside the simulator. So a run also counts if it shows what the same bug would cause
    on a real cluster, such as an invalid history.
    """
    variants = (replace_scenario_fields(scenario, salt=salt) for salt in MEASUREMENT_SALTS)
    failed = sum(_reproduce_failure(variant, failure) is not None for variant in variants)
    return FailureRate(failed, len(MEASUREMENT_SALTS))


def _reproduce_failure(scenario: Scenario, failure: Failure) -> SimulatedRun | None:
    try:
        run = simulate(scenario)
    except Exception:  # noqa: BLE001 - The cluster may never elect a leader, or a buggy node may raise any exception.
        return None
    return run if judge_findings(failure, run.analysis.findings, run.analysis.symptoms).is_same_or_related else None


def _describe_fault_timings(original_faults: Sequence[Fault], exported_faults: Sequence[Fault]) -> Iterator[str]:
    for original, fault in zip(original_faults, exported_faults, strict=True):
        end = _describe_fault_time(fault.until)
        if isinstance(fault.at, int):
            yield f"{fault.id}: {describe_fault(fault)} stays at {_describe_fault_time(fault.at)}, until {end}"
        elif fault != original:
            yield f"{fault.id}: {describe_fault(fault)}, until {end}"


def _describe_fault_time(time: FaultTime) -> str:
    return describe_trigger(time) if isinstance(time, Trigger) else f"{time / MILLISECOND:g} ms"
