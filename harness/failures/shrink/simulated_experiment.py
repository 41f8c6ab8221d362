"""Tests whether a shrunk simulated failure needs its remaining faults. Such a short scenario is cheap to simulate."""

from __future__ import annotations

from pathlib import Path

from msgspec.structs import replace

from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.episode_names import name_faults
from splitbrain.harness.failures.shrink.simulated import HELD_OUT_SALTS, ShrinkEnd, ShrinkResult
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.causes.experiment import Trial, conclude_experiment, write_experiment
from splitbrain.harness.reports.run_report import write_report
from splitbrain.harness.sim.run import simulate

CONTROL_SALTS = HELD_OUT_SALTS[:12]
MAX_NAMED_FAULTS = 3


def record_experiment_from_shrinking(failed_run: Path, result: ShrinkResult) -> None:
    """Adds the cause to the run's folder and report, unless the scenario is still too complex to name one."""
    scenario = result.scenario
    if result.ended_by == ShrinkEnd.INTERRUPT or len(scenario.faults) > MAX_NAMED_FAULTS:
        return
    if _has_faulty_environment(scenario):
        return
    measured = Trial(failed=result.rate.failed, runs=result.rate.tried)
    if scenario.faults:
        fault_ids = tuple(fault.id for fault in scenario.faults)
        trial = replace(measured, faults=name_faults(scenario.faults, scenario.plan), fault_ids=fault_ids)
        experiment = conclude_experiment(_simulate_control(scenario), [trial])
    else:
        experiment = conclude_experiment(measured, [])
    write_experiment(failed_run, experiment)
    write_report(failed_run)


def _has_faulty_environment(scenario: Scenario) -> bool:
    """Such faults are not in the schedule, so neither "is enough" nor "without faults" would be true."""
    conditions, network = scenario.conditions, scenario.conditions.network
    return bool(network.loss or network.double or conditions.lost_disks)


def _simulate_control(scenario: Scenario) -> Trial:
    runs = [simulate(replace(scenario, faults=(), salt=salt)) for salt in CONTROL_SALTS]
    failed = sum(run.failure == scenario.failure for run in runs)
    # A shrunk scenario has too few operations for a pass, but all of them are checked.
    clean = sum(run.outcome in {Outcome.PASS, Outcome.INCONCLUSIVE} for run in runs)
    return Trial(failed=failed, runs=failed + clean)
