"""What a campaign has somebody do: one run with a folder, or many seeds in the simulator's memory; and what came of it.

An errand needs nothing but itself, so that any process on any machine can do it.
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

from splitbrain.harness.analysis import legacy
from splitbrain.harness.analysis.failure_signature import finding_signature, violation_signatures
from splitbrain.harness.analysis.findings import Finding, format_tally
from splitbrain.harness.analysis.legacy import load_stored_findings
from splitbrain.harness.campaigns.seed_search import is_idle, outcome_of, try_seeds
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.plan import Plan, format_standalone_command
from splitbrain.harness.driver.scenario import Scenario, generate_scenario
from splitbrain.harness.failures.replay import load_replay_source
from splitbrain.harness.reports.format_findings import format_reason
from splitbrain.harness.run_dir import ResultsWriteError
from splitbrain.harness.runner.run import run_plan, run_scenario
from splitbrain.harness.runner.run_result import RunResult, make_run_result
from splitbrain.harness.search.memory import SearchMemory
from splitbrain.harness.sim.coverage.counters import Coverage
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.program import PROGRAM
from splitbrain.harness.util.progress import ProgressReporter, SilentProgress
from splitbrain.harness.util.text import format_count

log = logging.getLogger("splitbrain")

MOST_REASONS = 3  # that are kept of a seed without a folder, unless it failed in more ways
WORLDS = range(1, 7)  # in which a failing seed is made again


Key = tuple[int, int, bool]
"""An errand: its cell, its number there, and whether it is a witness."""


class Job(msgspec.Struct, frozen=True):
    """Seeds of one cell. `whole`: one run, with a folder below that of the plan."""

    cell: int  # its place in the campaign
    number: int  # of this errand in its cell
    plan: Plan  # with the first seed
    seeds: tuple[int, ...]
    keeps_folder: bool = True
    is_rerun: bool = False  # a seed that has failed in memory, made again with a folder
    scenario: str = ""  # the file that is run, if not the plan alone says what
    memory: SearchMemory | None = None  # for a worker that cannot read the results folder

    @property
    def key(self) -> Key:
        return self.cell, self.number, self.is_rerun


class SeedResult(msgspec.Struct, array_like=True, omit_defaults=True):
    """What one seed came to, as short as it can be kept: there may be a million."""

    seed: int
    outcome: str
    operations: tuple[int, int, int]  # ok, fail, info
    wall_seconds: float
    simulated_seconds: float = 0.0
    reasons: tuple[str, ...] = ()  # unless it passed; those of its signatures come first, in their order
    run: str = ""  # the name of its folder
    signatures: tuple[str, ...] = ()  # of a violation, the most telling first
    idle: bool = False  # it proved nothing, since too little came to pass in it

    @property
    def failures(self) -> dict[str, str]:
        """The signatures with the reason of each, also of a campaign of an earlier release, which kept reasons only."""
        return dict(zip(self.signatures, self.reasons, strict=False)) or reasons_of(load_stored_findings(self))


class JobResult(msgspec.Struct, frozen=True):
    """What came of an errand. `record` is the whole as `campaign --json` shows it."""

    cell: int
    number: int
    record: RunResult
    rows: list[SeedResult]
    probe_counts: dict[str, int] = msgspec.field(
        default={}, name="seen"
    )  # situations of the simulator -> in how many runs
    variant_signatures: dict[str, dict[str, int]] = msgspec.field(
        default={}, name="ways"
    )  # of simulated failures, by signature: see `ways_of`
    tries: int = 1
    is_rerun: bool = msgspec.field(default=False, name="witness")
    elapsed_seconds: float = msgspec.field(default=0.0, name="at")  # seconds that the campaign had spent by then

    @property
    def key(self) -> Key:
        return self.cell, self.number, self.is_rerun


Runner = Callable[[Plan, ProgressReporter, list[str] | None], RunResult]


def run_beside(plan: Plan, progress: ProgressReporter, argv: list[str] | None = None) -> RunResult:
    """One run of many: whoever repeats it by its command leaves the folder of the others alone."""
    return run_plan(plan, progress, argv, format_standalone_command(plan))


def run_in_pair(plan: Plan, progress: ProgressReporter, argv: list[str] | None = None) -> RunResult:
    """Makes one of the two runs of a comparison. Both need the same faults, whatever each build has been through."""
    return run_plan(plan, progress, argv, format_standalone_command(plan), use_search_memory=False)


def run_again(file: str, plan: Plan, progress: ProgressReporter, argv: list[str] | None = None) -> RunResult:
    """A run of a scenario file, with its results where the plan says."""
    scenario = load_replay_source(Path(), file).scenario
    own = msgspec.structs.replace(scenario.plan, seed=plan.seed, out=plan.out, name=plan.name)
    command = shlex.join([PROGRAM, "replay", file, "--cluster", own.cluster])
    return run_scenario(msgspec.structs.replace(scenario, plan=own), progress, argv, command)


def run_job(errand: Job, runner: Runner = run_beside) -> JobResult:
    """Does it. Raises `StoreError` if results cannot be written; any other failure is what came of it."""
    if not errand.keeps_folder:
        return _in_memory(errand)
    record = _run_one(errand.plan, partial(run_again, errand.scenario) if errand.scenario else runner)
    rows, drawn = [to_seed_result(record)], errand.plan.cluster == "sim" and not errand.scenario
    ways = _ways(errand.plan, rows) if drawn and not errand.is_rerun else {}
    return JobResult(errand.cell, errand.number, record, rows, variant_signatures=ways, is_rerun=errand.is_rerun)


def _ways(plan: Plan, rows: Sequence[SeedResult]) -> dict[str, dict[str, int]]:
    """In which other ways the failures show, each looked at once."""
    found: dict[str, dict[str, int]] = {}
    for row in rows:
        signature = next(iter(row.signatures), "")
        if signature and signature not in found:
            found[signature] = count_variant_signatures(
                generate_scenario(msgspec.structs.replace(plan, seed=row.seed)), signature
            )
    return found


def count_variant_signatures(scenario: Scenario, signature: str) -> dict[str, int]:
    """The signatures of a failing run, here and with other delays, disks and clocks, and how often each came.

    A wrong rule can show in several ways, and what breaks first is chance. `causes_of` in `aggregate.py` puts together what turns into one another.
    """
    return dict(Counter([signature, *(each for salt in WORLDS for each in _signatures_in(scenario, salt)[:1])]))


def _signatures_in(scenario: Scenario, salt: int) -> tuple[str, ...]:
    """How it fails in another world; () if it does not, or cannot be run there."""
    try:
        done = simulate(msgspec.structs.replace(scenario, salt=salt))
    except Exception:  # noqa: BLE001 - such a world says nothing
        return ()
    return violation_signatures(done.judgement.findings)


def reasons_of(findings: Sequence[Finding]) -> dict[str, str]:
    """The signatures of a violation, the most telling first, with the sentence on the first finding of each."""
    said = {finding_signature(each): format_reason(each) for each in reversed(findings)}
    return {each: said[each] for each in violation_signatures(findings)}


def to_seed_result(record: RunResult) -> SeedResult:
    """A run with a folder, as a row."""
    operations, own = record.operations, reasons_of(load_stored_findings(record))
    others = [each for each in record.reasons if each not in own.values()]
    return SeedResult(
        seed=record.seed,
        outcome=record.outcome,
        operations=(operations.get("ok", 0), operations.get("fail", 0), operations.get("info", 0)),
        wall_seconds=record.wall_seconds,
        simulated_seconds=record.simulated_seconds or 0.0,
        reasons=() if record.outcome == "pass" else (*own.values(), *others),
        run=record.run.rpartition("/")[2],
        signatures=tuple(own),
        idle=is_idle(record),
    )


def _run_one(plan: Plan, runner: Runner) -> RunResult:
    """One run; a failure of our own is infrastructure, and the campaign goes on."""
    try:
        return runner(plan, SilentProgress(), None)
    except (ResultsWriteError, KeyboardInterrupt):
        raise
    except Exception as error:
        expected = isinstance(error, ClusterError | UsageError)
        if not expected:
            log.exception("a run of the campaign failed: %s, seed %s", plan.target_name, plan.seed)
        return make_empty_result(plan, str(error) if expected else f"internal error: {type(error).__name__}: {error}")


def make_empty_result(plan: Plan, reason: str, outcome: str = "infrastructure") -> RunResult:
    """The record of a run that came to nothing."""
    return make_run_result(plan, outcome, [reason])


def _in_memory(errand: Job) -> JobResult:
    """All seeds, whatever the first ones come to: a known failure must not hide what the others show."""
    begun, coverage = time.monotonic(), Coverage()
    plan = msgspec.structs.replace(errand.plan, block=1)
    records = try_seeds(plan, errand.seeds, coverage, stop_at_violation=False)
    rows = [to_seed_result(each) for each in records]
    for row in rows:
        row.reasons = row.reasons[: max(MOST_REASONS, len(row.signatures))]
    whole = make_run_result(errand.plan, outcome_of([(row.outcome, row.idle) for row in rows]), [])
    tally = format_tally(row.outcome for row in rows)
    violation = next((each for each in records if each.outcome == "violation"), None)
    whole.reasons = violation.reasons if violation else [f"{format_count(len(rows), 'seed')} ({tally})"]
    whole.seed = violation.seed if violation else errand.plan.seed
    whole.operations = {
        name: sum(row.operations[place] for row in rows) for place, name in enumerate(("ok", "fail", "info"))
    }
    whole.simulated_seconds = sum(row.simulated_seconds for row in rows)
    whole.wall_seconds = round(time.monotonic() - begun, 3)
    whole.command = format_standalone_command(msgspec.structs.replace(errand.plan, block=len(rows)))
    whole.failure, whole.findings = (violation.failure, violation.findings) if violation else (None, [])
    return JobResult(errand.cell, errand.number, whole, rows, coverage.runs_by_probe, _ways(plan, rows))


def is_interrupted(record: RunResult) -> bool:
    """Whether a run says nothing because somebody stopped it."""
    return legacy.is_interrupted(record) and record.outcome != "violation"
