"""Defines and runs the jobs of a campaign.

A job is either one run that writes a results folder, or a batch of seeds that are simulated without writing files.
A job contains everything that is needed to run it, so any process on any machine can run it.
"""

from __future__ import annotations

import logging
import shlex
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path

import msgspec
from msgspec.structs import replace

from splitbrain.harness.campaigns.seed_search import (
    find_failed_run,
    simulate_seeds,
)
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.rerun_command import format_rerun_command_outside_campaign
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.diagnosis.findings import Finding, format_outcome_counts
from splitbrain.harness.diagnosis.signatures import (
    compute_violation_signatures,
    select_failures,
    select_symptoms,
)
from splitbrain.harness.driver.scenario import Scenario, generate_scenario
from splitbrain.harness.failures.replay_scenario_loader import load_run_or_scenario_to_replay
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.text.findings import format_finding_as_line
from splitbrain.harness.run_dir import ResultsWriteError
from splitbrain.harness.runner.classification import (
    Classification,
    RunClass,
    Tolerance,
    classify_run,
    decide_unmarked_outcome,
)
from splitbrain.harness.runner.run import run_plan, run_scenario
from splitbrain.harness.runner.run_result import RunResult, make_run_result
from splitbrain.harness.search.history import SearchHistory
from splitbrain.harness.search.named_coverage import sum_named_faults
from splitbrain.harness.sim.coverage.counters import Coverage
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.build_blame import get_build_blame
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.harness.util.progress import ProgressReporter, SilentProgress
from splitbrain.harness.util.text import format_count

logger = logging.getLogger("splitbrain")

# How many failure messages to keep per seed, so that the result of a job with many seeds stays small. If a seed has
# more distinct violations than this, one message is kept for each of them.
MAX_REASONS_PER_SEED = 3
# A failed simulation is repeated once for each of these numbers, to see which other symptoms its bug can cause. The
# number (a salt) changes the random behaviour of the network, disks and clocks. The operations and faults stay the
# same.
VARIANT_SALTS = range(1, 7)

JobKey = tuple[int, int, bool]
"""Identifies a job as (index of its configuration, `Job.number`, whether it reruns a failing seed)."""


class Job(msgspec.Struct, frozen=True):
    """A unit of work in a campaign: one or more seeds to run with one configuration."""

    cell: int  # The index of the job's configuration in the campaign's test matrix.
    # The job's position among the jobs of its configuration, starting at 0. For a rerun of a failing seed, this field
    # holds the seed instead.
    number: int
    plan: Plan  # The run settings, including the job's first seed.
    seeds: tuple[int, ...]
    keeps_folder: bool = True  # If True, the job has exactly one seed and writes a results folder.
    # True if this job runs a failing seed again in order to write its results folder, which the first simulation
    # skipped.
    is_rerun: bool = False
    scenario: str = ""  # The path of a scenario file to run, or "" to generate a scenario from the plan.
    # Which faults earlier runs have tried, so that this run can prefer other faults. A local run reads this from the
    # results folder. A remote worker has no access to that folder, so the job carries copies, by type of
    # cluster and number of nodes.
    search_histories: tuple[tuple[str, int, SearchHistory], ...] = ()
    secrets: dict[str, str] = {}  # For a remote worker, the environment variables that the settings refer to.
    known: tuple[Failure, ...] = ()  # Chaos avoids their conditions in most runs.
    expected: tuple[str, ...] = ()  # the signatures of the store's violations so far
    standstill_errors: tuple[str, ...] = ()  # see `harness/driver/known_waits.py`
    stops_at_anomaly: bool = False

    @property
    def key(self) -> JobKey:
        return self.cell, self.number, self.is_rerun


class SeedResult(msgspec.Struct, array_like=True, omit_defaults=True):
    """The result of one seed. It is encoded as an array without field names, to keep a million results small."""

    seed: int
    outcome: Outcome
    operations: tuple[int, int, int]  # The numbers of operations that completed as ok, fail and info.
    wall_seconds: float
    simulated_seconds: float = 0.0
    # Messages that say why the run did not pass. The first messages describe the failures, one for each label in
    # `signatures` and in the same order.
    reasons: tuple[str, ...] = ()
    run: str = ""  # This is the name of the run's folder, if it has one.
    signatures: tuple[str, ...] = ()  # of the run's failures, with likely root causes first
    is_idle: bool = False  # Whether the run was inconclusive only because too few operations or faults happened.
    symptoms: dict[str, str] = {}  # the message of each further failure, by its signature
    unexplained: tuple[str, ...] = ()  # those of `signatures` and `symptoms` that prove no violation
    has_broken_invariant: bool = False

    @property
    def classification(self) -> Classification:
        return Classification.of(self.outcome, has_failure=bool(self.signatures), is_idle=self.is_idle)

    @property
    def reasons_by_signature(self) -> dict[str, str]:
        return dict(zip(self.signatures, self.reasons, strict=False))


class JobResult(msgspec.Struct, frozen=True):
    """The result of a job, which may have run many seeds.

    `rows` has one result per seed. `record` summarizes them all, and is what `splitbrain campaign --json` prints.
    """

    cell: int
    number: int
    record: RunResult
    rows: list[SeedResult]
    # The simulator measures coverage with named probes, each of which detects a rare event in Raft. This dict says in
    # how many runs each probe fired.
    probe_counts: dict[str, int] = msgspec.field(default_factory=dict, name="seen")
    # One bug can show different symptoms, so a failing seed is simulated again with different timing. This field maps
    # the original symptom to a count of all symptoms seen. For example, {"A": {"A": 5, "B": 2}} says that a seed first
    # failed with A. Over all its simulations, it failed five times with A and twice with B.
    variant_signatures: dict[str, dict[str, int]] = msgspec.field(default_factory=dict, name="ways")
    tries: int = 1
    is_rerun: bool = msgspec.field(default=False, name="witness")
    # The time from the campaign's start to the job's end.
    elapsed_seconds: float = msgspec.field(default=0.0, name="at")
    early_stops: tuple[str, ...] = ()  # what the limits on violations had cut off by then

    @property
    def key(self) -> JobKey:
        return self.cell, self.number, self.is_rerun


PlanRunner = Callable[[Plan, ProgressReporter, list[str] | None], RunResult]


def run_test_for_campaign(
    plan: Plan,
    progress: ProgressReporter,
    argv: list[str] | None = None,
    known: Sequence[Failure] = (),
    expected: Sequence[str] = (),
    *,
    standstill_errors: Sequence[str] = (),
    opens_night: bool = False,
    stops_at_anomaly: bool = False,
) -> RunResult:
    """Executes one run of a campaign.

    The run records a command with which the user can repeat it. That command writes to the default results folder, so
    that a manual repeat does not mix with the campaign's own runs.
    """
    command = format_rerun_command_outside_campaign(plan)
    return run_plan(
        plan,
        progress,
        argv,
        command,
        known=known,
        expected=expected,
        standstill_errors=standstill_errors,
        opens_night=opens_night,
        stops_at_anomaly=stops_at_anomaly,
    )


def run_test_for_build_comparison(
    plan: Plan, progress: ProgressReporter, argv: list[str] | None = None, expected: Sequence[str] = ()
) -> RunResult:
    """Runs the test on one of the two builds that are being compared.

    Fault selection normally prefers faults that earlier runs have not tried. That is turned off here, so that both
    builds get the same faults.
    """
    command = format_rerun_command_outside_campaign(plan)
    return run_plan(plan, progress, argv, command, use_search_memory=False, expected=expected)


def run_scenario_file(file: str, plan: Plan, progress: ProgressReporter, argv: list[str] | None = None) -> RunResult:
    """Runs the test case that is saved in a scenario file. `plan` supplies the seed, the folder and the job."""
    scenario = load_run_or_scenario_to_replay(Path(), file).scenario
    scenario_plan = replace(scenario.plan, seed=plan.seed, out=plan.out, name=plan.name, job_key=plan.job_key)
    scenario_plan = replace(scenario_plan, alias_namings=plan.alias_namings)  # The marks judge it.
    command = shlex.join([PROGRAM, "replay", file, "--cluster", scenario_plan.cluster])
    return run_scenario(replace(scenario, plan=scenario_plan), progress, argv, command)


def run_job(job: Job, runner: PlanRunner | None = None) -> JobResult:
    """Runs a job and returns its result.

    Raises `ResultsWriteError` if results cannot be written. Any other error is reported in the result.
    """
    if not job.keeps_folder:
        return _simulate_seeds_in_memory(job)
    if job.scenario:
        runner = partial(run_scenario_file, job.scenario)
    runner = runner or partial(
        run_test_for_campaign,
        known=job.known,
        expected=job.expected,
        standstill_errors=job.standstill_errors,
        opens_night=job.number == 0,
        stops_at_anomaly=job.stops_at_anomaly,
    )
    record = _run_plan_catching_errors(job.plan, runner)
    rows = [summarize_run_for_campaign(record)]
    variants = {}
    if job.plan.cluster == "sim" and not job.scenario and not job.is_rerun:
        variants = _find_variants_of_failures(job.plan, rows)
    return JobResult(job.cell, job.number, record, rows, variant_signatures=variants, is_rerun=job.is_rerun)


def _find_variants_of_failures(plan: Plan, rows: Sequence[SeedResult]) -> dict[str, dict[str, int]]:
    """Simulates failing seeds again with different timing, and returns which symptoms they then show.

    For example, a seed fails with symptom A and is simulated six more times. Four of those simulations show A, and two
    show B. The result is {"A": {"A": 5, "B": 2}}, because the original failure counts too.

    If several seeds failed with the same symptom, only the first seed is simulated again.
    """
    variants: dict[str, dict[str, int]] = {}
    for row in rows:
        if row.outcome == Outcome.VIOLATION and row.signatures and row.signatures[0] not in variants:
            scenario = generate_scenario(replace(plan, seed=row.seed))
            variants[row.signatures[0]] = count_violations_in_retimed_reruns(scenario, row.signatures[0])
    return variants


def count_violations_in_retimed_reruns(scenario: Scenario, signature: str) -> dict[str, int]:
    """Simulates a failing scenario several more times with different timing, and counts how often each symptom occurs.

    A symptom is a label such as `stale-read/follower`. The counts include the original run, whose symptom was
    `signature`.

    One bug can show different symptoms, depending on the timing. `group_failures_by_similar_symptoms` uses the counts
    to recognize which symptoms belong to the same bug.
    """
    counts = Counter([signature])
    for salt in VARIANT_SALTS:
        counts.update(_simulate_signatures_with_salt(scenario, salt)[:1])
    return dict(counts)


def _simulate_signatures_with_salt(scenario: Scenario, salt: int) -> tuple[str, ...]:
    """Simulates a scenario again with other random timing, and returns the labels of the violations that occur.

    `salt` is the seed for that timing. Returns () if the run passes or cannot be simulated.
    """
    try:
        simulation = simulate(replace(scenario, salt=salt))
    except Exception:  # noqa: BLE001 - a variant that cannot be simulated says nothing about the failure
        return ()
    return compute_violation_signatures(simulation.analysis.findings)


def format_failures(failures: Mapping[str, Finding]) -> dict[str, str]:
    return {signature: format_finding_as_line(finding) for signature, finding in failures.items()}


def summarize_run_for_campaign(record: RunResult) -> SeedResult:
    failures, symptoms = select_failures(record.findings), select_symptoms(record.findings, record.symptoms)
    failure_reasons = format_failures(failures)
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
        is_idle=classify_run(record).run_class is RunClass.IDLE,
        symptoms=format_failures(symptoms),
        unexplained=tuple(name for name, finding in (failures | symptoms).items() if finding.is_unexplained),
        has_broken_invariant=record.has_broken_invariant,
    )


def _run_plan_catching_errors(plan: Plan, runner: PlanRunner) -> RunResult:
    """Runs one test. A harness exception is reported as an infrastructure error, so that the campaign continues."""
    try:
        return runner(plan, SilentProgress(), None)
    except ResultsWriteError:
        raise
    except (ClusterError, UsageError) as error:
        result = make_result_for_unstarted_run(plan, str(error))
        result.findings = [replace(finding, build_blame=get_build_blame(error)) for finding in result.findings]
        return result
    except Exception as error:
        logger.exception("a run of the campaign failed: %s, seed %s", plan.target_name, plan.seed)
        return make_result_for_unstarted_run(plan, f"internal error: {type(error).__name__}: {error}")


def make_result_for_unstarted_run(plan: Plan, reason: str, outcome: Outcome = Outcome.INFRASTRUCTURE) -> RunResult:
    """Returns the result for a run that produced neither a history nor a folder."""
    return make_run_result(plan, outcome, [reason])


def _simulate_seeds_in_memory(job: Job) -> JobResult:
    """Simulates all seeds of a job without writing files.

    A violation does not stop the job. It may be a known failure, and stopping would hide new failures in the remaining
    seeds.
    """
    started, coverage = time.monotonic(), Coverage()
    plan = replace(job.plan, block=1)
    records = simulate_seeds(plan, job.seeds, coverage, stop_at_violation=False)
    rows = [summarize_run_for_campaign(record) for record in records]
    for row in rows:
        row.reasons = row.reasons[: max(MAX_REASONS_PER_SEED, len(row.signatures))]

    summary = make_run_result(job.plan, decide_unmarked_outcome(records, Tolerance.IDLE), [])
    if failed := find_failed_run(records):
        summary.seed, summary.reasons = failed.seed, failed.reasons
        summary.failure, summary.findings = failed.failure, failed.findings
    else:
        summary.reasons = [f"{format_count(len(rows), 'seed')} ({format_outcome_counts(row.outcome for row in rows)})"]
    summary.operations = {
        name: sum(row.operations[index] for row in rows) for index, name in enumerate(("ok", "fail", "info"))
    }
    summary.named_faults = sum_named_faults(record.named_faults for record in records)
    summary.simulated_seconds = sum(row.simulated_seconds for row in rows)
    summary.wall_seconds = round(time.monotonic() - started, 3)
    summary.command = format_rerun_command_outside_campaign(replace(job.plan, block=len(rows)))
    variants = _find_variants_of_failures(plan, rows)
    return JobResult(job.cell, job.number, summary, rows, coverage.runs_by_probe, variants)


def can_retry(record: RunResult) -> bool:
    """A retry may pass, so a run with a failure gets none."""
    return record.outcome == Outcome.INFRASTRUCTURE and not classify_run(record).has_failure


def is_interrupted_without_failure(record: RunResult) -> bool:
    return record.is_interrupted and not classify_run(record).has_failure
