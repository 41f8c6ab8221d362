"""Tests whether a shrunk simulated failure needs its remaining faults. Such a short scenario is cheap to simulate."""

from __future__ import annotations

import logging
from pathlib import Path

from msgspec.structs import replace

from splitbrain.harness.diagnosis.failure import Failure, identify_primary
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.episode_names import name_faults
from splitbrain.harness.failures.same_failure import has_repeat
from splitbrain.harness.failures.shrink.simulated import HELD_OUT_SALTS, ShrinkEnd, ShrinkResult
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.causes.experiment import Experiment, Trial, conclude_experiment, write_experiment
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.run_report import write_report
from splitbrain.harness.sim.run import simulate

logger = logging.getLogger("splitbrain")

TRIAL_SALTS = HELD_OUT_SALTS[:12]
MAX_NAMED_FAULTS = 3


def record_experiment_from_shrinking(failed_run: Path, result: ShrinkResult) -> None:
    """Adds the cause to the run's folder and report, unless the scenario is still too complex to name one."""
    scenario = result.scenario
    if result.ended_by == ShrinkEnd.INTERRUPT or len(scenario.faults) > MAX_NAMED_FAULTS:
        return
    if _has_faulty_environment(scenario):
        return
    try:
        if failure := identify_primary(read_run(failed_run).findings):
            write_experiment(failed_run, _simulate_experiment(scenario, failure))
            write_report(failed_run)
    except OSError as error:
        logger.warning("the cause could not be added to %s: %s", failed_run, error)


def _simulate_experiment(scenario: Scenario, failure: Failure) -> Experiment:
    control = _simulate_trial(replace(scenario, faults=()), failure)
    return conclude_experiment(control, [_simulate_trial(scenario, failure)] if scenario.faults else [])


def _has_faulty_environment(scenario: Scenario) -> bool:
    """Such faults are not in the schedule, so neither "is enough" nor "without faults" would be true."""
    conditions, network = scenario.conditions, scenario.conditions.network
    return bool(network.loss or network.double or conditions.lost_disks)


def _simulate_trial(scenario: Scenario, failure: Failure) -> Trial:
    runs = [simulate(replace(scenario, salt=salt)) for salt in TRIAL_SALTS]
    failed = sum(has_repeat(failure, run.analysis.findings) for run in runs)
    # A shrunk scenario has too few operations for a pass, but all of them are checked.
    clean = sum(run.outcome in {Outcome.PASS, Outcome.INCONCLUSIVE} for run in runs)
    name = name_faults(scenario.faults, scenario.plan) if scenario.faults else ""
    return Trial(name, tuple(fault.id for fault in scenario.faults), failed, failed + clean)
