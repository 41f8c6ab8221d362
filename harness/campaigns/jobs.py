"""Defines and runs the jobs of a campaign.

A job is either one run that writes a results folder, or a batch of seeds that are simulated without writing files.
A job contains everything that is needed to run it, so any process on any machine can run it.
"""

from __future__ import annotations

import logging
import shlex
import time
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

import msgspec
from msgspec.structs import replace

from splitbrain.harness.analysis.failure_signature import finding_signature, violation_signatures
from splitbrain.harness.analysis.findings import Finding, format_outcome_counts
from splitbrain.harness.campaigns.seed_search import (
    combine_seed_outcomes,
    is_inconclusive_from_low_activity,
    simulate_seeds,
)
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.rerun_command import format_rerun_command_outside_campaign
from splitbrain.harness.driver.scenario import Scenario, generate_scenario
from splitbrain.harness.failures.replay_scenario_loader import load_replay_source
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.format_findings import format_reason
from splitbrain.harness.run_dir import ResultsWriteError
from splitbrain.harness.runner.run import run_plan, run_scenario
from splitbrain.harness.runner.run_result import RunResult, make_run_result
from splitbrain.harness.search.search_history import SearchHistory
from splitbrain.harness.sim.coverage.counters import Coverage
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.harness.util.progress import ProgressReporter, SilentProgress
from splitbrain.harness.util.text import format_count

logger = logging.getLogger("splitbrain")

# A seed without a results folder keeps this many failure messages, or one per distinct violation if that is more.
MAX_REASONS_PER_SEED = 3
# A failing seed is rerun once per salt. A salt changes the simulator's random network, disk and clock behaviour.
VARIANT_SALTS = range(1, 7)

JobKey = tuple[int, int, bool]
"""Identifies a job by its cell's index, its number within that cell, and whether it is a rerun."""


class Job(msgspec.Struct, frozen=True):
    """A unit of work in a campaign: one or more seeds to run with one configuration."""

    cell: int  # The index of the job's configuration in the campaign's test matrix.
    # The job's index within its configuration. A job that reruns a failing seed uses the seed as its number.
    number: int
    plan: Plan  # The run settings, including the job's first seed.
    seeds: tuple[int, ...]
    keeps_folder: bool = True  # Whether the job writes a results folder. Such a job has exactly one seed.
    is_rerun: bool = False  # Whether the job reruns a failing seed in order to write its results folder.
    scenario: str = ""  # The path of a scenario file to run, or "" to generate a scenario from the plan.
    # The faults that earlier runs have tried.
    # Remote workers need this copy, because they cannot read the results folder.
    memory: SearchHistory | None = None

    @property
    def key(self) -> JobKey:
        return self.cell, self.number, self.is_rerun


class SeedResult(msgspec.Struct, array_like=True, omit_defaults=True):
    """The result of one seed. It is stored as a compact array, because a campaign may have a million seeds."""

    seed: int
    outcome: Outcome
    operations: tuple[int, int, int]  # The numbers of operations that completed as ok, fail and info.
    wall_seconds: float
    simulated_seconds: float = 0.0
    # Why the run did not pass. The list starts with one message for each element of `signatures`.
    reasons: tuple[str, ...] = ()
    run: str = ""  # This is the name of the run's folder, if it has one.
    signatures: tuple[str, ...] = ()  # Short labels for the run's violations, the most specific one first.
    is_idle: bool = False  # Whether the run was inconclusive only because too few operations or faults happened.

    @property
    def reasons_by_signature(self) -> dict[str, str]:
        return dict(zip(self.signatures, self.reasons, strict=False))


class JobResult(msgspec.Struct, frozen=True):
    """The result of a job. `record` summarizes the whole job for `campaign --json`, and `rows` has each seed."""

    cell: int
    number: int
    record: RunResult
    rows: list[SeedResult]
    # The number of simulated runs that reached each coverage probe (a marker for a rare situation).
    probe_counts: dict[str, int] = msgspec.field(default_factory=dict, name="seen")
    # Failing runs are simulated again with different timing.
    # This maps each original failure signature to the counts of the signatures in those reruns.
    variant_signatures: dict[str, dict[str, int]] = msgspec.field(default_factory=dict, name="ways")
    tries: int = 1
    is_rerun: bool = msgspec.field(default=False, name="witness")
    # The time from the campaign's start to the job's end.
    elapsed_seconds: float = msgspec.field(default=0.0, name="at")

    @property
    def key(self) -> JobKey:
        return self.cell, self.number, self.is_rerun


PlanRunner = Callable[[Plan, ProgressReporter, list[str] | None], RunResult]


def run_test_for_campaign(plan: Plan, progress: ProgressReporter, argv: list[str] | None = None) -> RunResult:
    """Executes one run of a campaign.

    The run's files include a command that repeats it. That command writes its results outside the campaign's folder.
    """
    return run_plan(plan, progress, argv, format_rerun_command_outside_campaign(plan))


def run_test_for_build_comparison(plan: Plan, progress: ProgressReporter, argv: list[str] | None = None) -> RunResult:
    """Runs the test on one of the two builds that are being compared.

    Fault selection normally prefers faults that earlier runs have not tried. That is turned off here, so that both
    builds get the same faults.
    """
    return run_plan(plan, progress, argv, format_rerun_command_outside_campaign(plan), use_search_memory=False)


def run_scenario_file(file: str, plan: Plan, progress: ProgressReporter, argv: list[str] | None = None) -> RunResult:
    """Runs a scenario file with the seed and the output folder of `plan`."""
    scenario = load_replay_source(Path(), file).scenario
    scenario_plan = replace(scenario.plan, seed=plan.seed, out=plan.out, name=plan.name)
    command = shlex.join([PROGRAM, "replay", file, "--cluster", scenario_plan.cluster])
    return run_scenario(replace(scenario, plan=scenario_plan), progress, argv, command)


def run_job(job: Job, runner: PlanRunner = run_test_for_campaign) -> JobResult:
    """Runs a job. Raises `ResultsWriteError` if results cannot be written. Other errors become the job's outcome."""
    if not job.keeps_folder:
        return _simulate_seeds_in_memory(job)
    if job.scenario:
        runner = partial(run_scenario_file, job.scenario)
    record = _run_plan_catching_errors(job.plan, runner)
    rows = [convert_run_to_seed_result(record)]
    variants = {}
    if job.plan.cluster == "sim" and not job.scenario and not job.is_rerun:
        variants = _find_variants_of_failures(job.plan, rows)
    return JobResult(job.cell, job.number, record, rows, variant_signatures=variants, is_rerun=job.is_rerun)


def _find_variants_of_failures(plan: Plan, rows: Sequence[SeedResult]) -> dict[str, dict[str, int]]:
    """Simulates failing seeds again with other timing, and counts the symptoms (failure signatures) that appear.

    For each main signature, only the first seed that failed with that signature is simulated again.
    """
    variants: dict[str, dict[str, int]] = {}
    for row in rows:
        if row.signatures and row.signatures[0] not in variants:
            scenario = generate_scenario(replace(plan, seed=row.seed))
            variants[row.signatures[0]] = count_failure_signatures_under_other_timings(scenario, row.signatures[0])
    return variants


def count_failure_signatures_under_other_timings(scenario: Scenario, signature: str) -> dict[str, int]:
    """Simulates a failing scenario with other random timing, and counts how often each failure signature occurs.

    One bug can break several rules, and chance decides which rule breaks first. `cluster_failures_by_cause`
    uses these counts to recognize different symptoms of the same bug. The counts include the original signature.
    """
    counts = Counter([signature])
    for salt in VARIANT_SALTS:
        counts.update(_simulate_signatures_with_salt(scenario, salt)[:1])
    return dict(counts)


def _simulate_signatures_with_salt(scenario: Scenario, salt: int) -> tuple[str, ...]:
    """Simulates a scenario with other random timing, which `salt` selects, and returns its failure signatures.

    Returns () if the run passes or cannot be simulated.
    """
    try:
        simulation = simulate(replace(scenario, salt=salt))
    except Exception:  # noqa: BLE001 - a variant that cannot be simulated says nothing about the failure
        return ()
    return violation_signatures(simulation.analysis.findings)


def format_one_message_per_violation_type(findings: Sequence[Finding]) -> dict[str, str]:
    """Maps each type of violation in a run, such as `stale-read/follower`, to a message that describes it.

    The most specific type comes first. If several findings have the same type, the first finding's message is used.
    """
    reasons = {finding_signature(finding): format_reason(finding) for finding in reversed(findings)}
    return {signature: reasons[signature] for signature in violation_signatures(findings)}


def convert_run_to_seed_result(record: RunResult) -> SeedResult:
    failure_reasons = format_one_message_per_violation_type(record.findings)
    other_reasons = [reason for reason in record.reasons if reason not in failure_reasons.values()]
    counts = record.operations
    return SeedResult(
        seed=record.seed,
        outcome=record.outcome,
        operations=(counts.get("ok", 0), counts.get("fail", 0), counts.get("info", 0)),
        wall_seconds=record.wall_seconds,
        simulated_seconds=record.simulated_seconds or 0.0,
        reasons=() if record.outcome == Outcome.PASS else (*failure_reasons.values(), *other_reasons),
        run=record.run.rpartition("/")[2],
        signatures=tuple(failure_reasons),
        is_idle=is_inconclusive_from_low_activity(record),
    )


def _run_plan_catching_errors(plan: Plan, runner: PlanRunner) -> RunResult:
    """Makes one run. An error in the harness becomes an infrastructure outcome, so that the campaign can continue."""
    try:
        return runner(plan, SilentProgress(), None)
    except ResultsWriteError:
        raise
    except (ClusterError, UsageError) as error:
        return make_result_for_unstarted_run(plan, str(error))
    except Exception as error:
        logger.exception("a run of the campaign failed: %s, seed %s", plan.target_name, plan.seed)
        return make_result_for_unstarted_run(plan, f"internal error: {type(error).__name__}: {error}")


def make_result_for_unstarted_run(plan: Plan, reason: str, outcome: Outcome = Outcome.INFRASTRUCTURE) -> RunResult:
    """Returns the result for a run that produced neither a history nor a folder."""
    return make_run_result(plan, outcome, [reason])


def _simulate_seeds_in_memory(job: Job) -> JobResult:
    """Simulates all seeds of a job, even after a violation, so that a known failure cannot hide new ones."""
    started, coverage = time.monotonic(), Coverage()
    plan = replace(job.plan, block=1)
    records = simulate_seeds(plan, job.seeds, coverage, stop_at_violation=False)
    rows = [convert_run_to_seed_result(record) for record in records]
    for row in rows:
        row.reasons = row.reasons[: max(MAX_REASONS_PER_SEED, len(row.signatures))]

    summary = make_run_result(job.plan, combine_seed_outcomes([(row.outcome, row.is_idle) for row in rows]), [])
    if violation := next((record for record in records if record.outcome == Outcome.VIOLATION), None):
        summary.seed, summary.reasons = violation.seed, violation.reasons
        summary.failure, summary.findings = violation.failure, violation.findings
    else:
        summary.reasons = [f"{format_count(len(rows), 'seed')} ({format_outcome_counts(row.outcome for row in rows)})"]
    summary.operations = {
        name: sum(row.operations[index] for row in rows) for index, name in enumerate(("ok", "fail", "info"))
    }
    summary.simulated_seconds = sum(row.simulated_seconds for row in rows)
    summary.wall_seconds = round(time.monotonic() - started, 3)
    summary.command = format_rerun_command_outside_campaign(replace(job.plan, block=len(rows)))
    variants = _find_variants_of_failures(plan, rows)
    return JobResult(job.cell, job.number, summary, rows, coverage.runs_by_probe, variants)


def is_interrupted_without_violation(record: RunResult) -> bool:
    return record.is_interrupted and record.outcome != Outcome.VIOLATION
