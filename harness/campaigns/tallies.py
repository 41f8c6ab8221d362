"""Enters a campaign's runs into its table (`night_table.py`), and groups their failures by their likely cause.

A "cell" is one configuration in the campaign's test matrix. A failure's "signature" is a short label for its symptom,
such as `stale-read/follower`.
"""

from __future__ import annotations

import shlex
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

import msgspec
import numpy as np
import scipy
from msgspec.structs import replace

from splitbrain.checker import rules
from splitbrain.harness.campaigns.jobs import JobResult, SeedResult
from splitbrain.harness.campaigns.known_failures import compute_failure_group_id
from splitbrain.harness.campaigns.matrix import Cell
from splitbrain.harness.campaigns.night_table import CellTally, RunRow
from splitbrain.harness.campaigns.night_table import RunId as RunId  # noqa: PLC0414 - It is part of `FailureBucket`.
from splitbrain.harness.campaigns.sightings import GroupStatus, Target, TargetSighting, are_unexplained, judge_sightings
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.rerun_command import format_rerun_command_outside_campaign
from splitbrain.harness.config.spec import CHAOS
from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.failure import find_group_signature, identify
from splitbrain.harness.diagnosis.marks import KnownFailure
from splitbrain.harness.diagnosis.observation import Observation
from splitbrain.harness.diagnosis.signatures import compute_finding_signature, select_failures
from splitbrain.harness.failures.other_violations import OTHER_VIOLATIONS_FOLDER
from splitbrain.harness.failures.replay import format_command_to_repeat_run
from splitbrain.harness.faults.catalog import FAULT_TYPES, parse_fault_type_from_name
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.causes.experiment import Experiment, OtherViolation
from splitbrain.harness.reports.overview.summary import REPLAY_BUDGET
from splitbrain.harness.run_dir import relative_to_cwd
from splitbrain.harness.runner.classification import Classification, classify_run, judge_failure
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.search.allowed_faults import should_track_faults_across_runs
from splitbrain.harness.util.build_blame import BuildBlame, BuildStage
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.harness.util.stats import Estimate, wilson_interval
from splitbrain.harness.util.text import format_count

# How different two failures may look and still be attributed to the same bug. Each failure is described by a vector
# that counts its symptoms over repeated simulations. This limit applies to the cosine distance between the vectors: 0
# means the same mix of symptoms, and 1 means no symptom in common. `benchmarks/triage.py` measures how well the limit
# works.
MAX_DISTANCE_WITHIN_CAUSE = 0.7

MAX_FAILED_STARTS = 3


class FailureExample(msgspec.Struct, frozen=True):
    """A failing run that the report shows as an example of one kind of failure."""

    cell: int
    seed: int
    build: str
    reason: str  # The message for this one failure. The run may have other failures too.
    operation_count: int
    command: str
    run: str = ""  # The path of the run's folder, or "" if the run has no folder yet.
    scenario: str = ""  # This is the path of the shrunk scenario, or "" if the run was not shrunk.
    story: tuple[str, ...] = ()
    is_primary: bool = True  # whether the run's report and its experiment are about this failure
    is_from_experiment: bool = False
    is_unexplained: bool = False
    is_replay: bool = False  # whether `command` replays the run, instead of running its seed
    first_start_crash: str = ""  # see `Finding`
    is_recheck: bool = False
    fault_type_count: int = 0

    @property
    def rank(self) -> tuple[int, ...]:
        """The best example has the lowest rank. Of those with a report about this failure, it is the simplest."""
        origin = self.is_from_experiment, self.is_recheck
        return (
            self.is_unexplained,
            not self.run,
            *origin,
            not self.is_primary,
            self.fault_type_count,
            self.operation_count,
        )


class FailureBucket(msgspec.Struct):
    """The failures of one campaign configuration that have the same signature."""

    signature: str
    cell: int
    example: FailureExample  # the best one among the sightings with the worst status
    tally: CellTally = msgspec.field(default_factory=CellTally)  # of its cell
    # How often each symptom, such as `stale-read/follower`, appeared when failing runs were simulated again with
    # different timing. One bug can cause several symptoms. So failures with a similar mix of symptoms are attributed to
    # the same bug.
    variant_signatures: Counter[str] = msgspec.field(default_factory=Counter)
    is_from_experiment: bool = False  # whether only an experiment has met it, and none of the campaign's own runs
    examples: dict[TargetSighting, FailureExample] = {}
    status: GroupStatus = GroupStatus.NEW
    is_unexplained: bool = False

    @property
    def runs(self) -> int:
        return self.tally.count_failed([self.signature])

    @property
    def run_ids(self) -> set[RunId]:
        return self.tally.find_failed(self.signature)

    def add_sighting(self, sighting: TargetSighting, example: FailureExample) -> None:
        if sighting not in self.examples or example.rank < self.examples[sighting].rank:
            self.examples[sighting] = example

    def apply_marks(self, known: Sequence[KnownFailure]) -> None:
        self.status = judge_sightings(known, self.examples)
        self.is_unexplained = are_unexplained(known, self.examples)
        worst = [example for sighting, example in self.examples.items() if sighting.judge(known) == self.status]
        if not self.example.scenario:  # A shrunk example stays.
            self.example = min(worst, key=lambda example: example.rank)


def _count_runs(buckets: Iterable[FailureBucket]) -> int:
    """A run with several signatures is in several buckets."""
    signatures: dict[CellTally, set[str]] = {}
    for bucket in buckets:
        signatures.setdefault(bucket.tally, set()).add(bucket.signature)
    return sum(tally.count_failed(own) for tally, own in signatures.items())


class FailureGroup(msgspec.Struct):
    """A group of failures that probably have the same cause. The group is named after its most frequent symptom."""

    buckets: list[FailureBucket]

    @property
    def signatures(self) -> list[str]:
        """Returns the labels of the failures in this group, such as `stale-read/follower`, the most frequent first."""
        counts: Counter[str] = Counter()
        for bucket in self.buckets:
            counts[bucket.signature] += bucket.runs
        # A group is not named after a signature that has only joined it, or after an undecided anomaly.
        joined = {name for name in counts if find_group_signature(name, counts) != name}
        return sorted(
            counts, key=lambda name: (name.endswith(rules.STALE_OR_LOST), name in joined, -counts[name], name)
        )

    @property
    def id(self) -> str:
        return compute_failure_group_id(self.signatures[0])

    @property
    def run_count(self) -> int:
        return _count_runs(self.buckets)

    @property
    def cell_indexes(self) -> list[int]:
        return sorted({bucket.cell for bucket in self.buckets})

    @property
    def runs_by_build(self) -> dict[str, int]:
        """Returns the number of failing runs of each build, the highest number first."""
        counts: Counter[str] = Counter()
        for build in dict.fromkeys(bucket.example.build for bucket in self.buckets):
            counts[build] = _count_runs(bucket for bucket in self.buckets if bucket.example.build == build)
        return dict(counts.most_common())

    @property
    def build_signatures(self) -> list[tuple[str, str]]:
        """Returns the distinct pairs of (tested build of the store, failure label) in this group of failures."""
        return sorted({(bucket.example.build, bucket.signature) for bucket in self.buckets})

    @property
    def status(self) -> GroupStatus:
        return min((bucket.status for bucket in self.buckets), key=list(GroupStatus).index)

    @property
    def sightings(self) -> list[TargetSighting]:
        """Returns the distinct sightings, the example's first."""
        best = self.best_bucket
        first = [sighting for sighting, example in best.examples.items() if example == best.example]
        return list(dict.fromkeys([*first, *(sighting for bucket in self.buckets for sighting in bucket.examples)]))

    @property
    def follows_first_start_kill(self) -> bool:
        return all(example.first_start_crash for bucket in self.buckets for example in bucket.examples.values())

    @property
    def best_bucket(self) -> FailureBucket:
        """Chooses the example run to show for this group of failures, and returns the `FailureBucket` holding it.

        It has the group's status. A violation is preferred, and then a run with a results folder. Ties go to a run that
        shows the group's most frequent signature, and then to the simplest run.
        """
        usual_signature = self.signatures[0]
        return min(
            (bucket for bucket in self.buckets if bucket.status == self.status),
            key=lambda bucket: (
                bucket.is_unexplained,
                not bucket.example.run,
                bucket.signature != usual_signature,
                bucket.example.rank,
            ),
        )


class FailedStarts(msgspec.Struct):
    """What a cell's runs have shown about whether its build works."""

    has_started: bool = False  # whether the clients of any run have sent something
    count: int = 0
    error: str = ""  # of the first one
    blame: BuildBlame = BuildBlame(BuildStage.START)

    def add_run(self, record: RunResult) -> None:
        if _has_started(record):
            self.has_started = True
            return
        # Trouble of the machine may pass, and is no commit's fault.
        blame = next((finding.build_blame for finding in record.findings if finding.build_blame), None)
        if blame or any(finding.is_failure for finding in record.findings):
            self.count += MAX_FAILED_STARTS if blame and blame.stage is BuildStage.MAKE else 1
            if not self.error:
                self.error, self.blame = record.reasons[0], blame or self.blame


class CampaignResults:
    """Accumulates the results of a campaign's finished jobs."""

    def __init__(self, cells: Sequence[Cell], folder: Path) -> None:
        self.cells: list[Cell] = []
        self.targets: list[Target] = []
        self.folder = folder
        self.tallies: list[CellTally] = []
        self.starts: list[FailedStarts] = []
        # The failures, by the index of their campaign configuration and by their failure signature.
        self.buckets: dict[tuple[int, str], FailureBucket] = {}
        # Symptoms wait here, unless a fixed entry makes failures of them.
        self.symptoms: dict[tuple[int, TargetSighting], FailureExample] = {}
        self.renamed_signatures: set[tuple[str, str]] = set()  # see `add_current_signatures`
        self.rerun_folders: dict[tuple[int, int], str] = {}  # their names, by cell and seed
        self.records: list[RunResult] = []
        self.records_by_cell: list[list[RunResult]] = []
        # The simulator measures coverage with named probes, each of which detects a rare event in Raft. This counter
        # says in how many runs each probe fired.
        self.probe_counts: Counter[str] = Counter()
        self.elapsed_seconds = 0.0
        self.add_cells(cells)

    def add_cells(self, cells: Sequence[Cell]) -> None:
        self.cells += cells
        for cell in cells:
            if cell.recheck:  # The marks of the run that it replays must cover it.
                self.targets.append(self.targets[cell.recheck.cell])
            else:  # Shrinking may have taken nodes from a scenario.
                self.targets.append(replace(Target.of(cell.plan), nodes=0) if cell.scenario else Target.of(cell.plan))
        self.tallies += [CellTally() for _ in cells]
        self.starts += [FailedStarts() for _ in cells]
        self.records_by_cell += [[] for _ in cells]

    @property
    def run_count(self) -> int:
        """Returns the number of finished runs in the campaign. Every simulated seed counts as a run of its own."""
        return sum(tally.run_count for tally in self.tallies)

    @property
    def violation_count(self) -> int:
        """Returns the number of runs with a violation, including known failures."""
        return sum(tally.outcomes[Outcome.VIOLATION] for tally in self.tallies)

    @property
    def progress_text(self) -> str:
        """Returns a text such as "3 of 20 runs", or "3 runs" if the total is unknown."""
        cells, rechecks = [cell for cell in self.cells if not cell.recheck], self.recheck_count
        planned_runs, run_count = sum(cell.count for cell in cells), self.run_count - rechecks
        text = f"{run_count:,} of {format_count(planned_runs, 'run')}"
        if not planned_runs or any(cell.unlimited for cell in cells):
            text = format_count(run_count, "run")
        return f"{text} and {format_count(rechecks, 'recheck')}" if rechecks else text

    @property
    def recheck_count(self) -> int:
        return sum(tally.run_count for cell, tally in zip(self.cells, self.tallies, strict=True) if cell.recheck)

    def add_job_result(self, result: JobResult) -> None:
        self.elapsed_seconds = max(self.elapsed_seconds, result.elapsed_seconds)
        if result.is_rerun:
            self._attach_rerun_folder(result)
            return
        self.records.append(result.record)
        self.records_by_cell[result.cell].append(result.record)
        self.probe_counts.update(result.probe_counts)
        for finding in (*result.record.findings, *result.record.symptoms):
            if finding.aliases and (alias := identify(finding).varying_alias):
                prefix = self.targets[result.cell].prefix
                self.renamed_signatures.add((prefix + alias, prefix + compute_finding_signature(finding)))
        self.starts[result.cell].add_run(result.record)
        self._add_rows(result)

    def _add_rows(self, result: JobResult) -> None:
        tally, plan, record = self.tallies[result.cell], self.cells[result.cell].plan, result.record
        tally.retries += result.tries - 1
        tally.wall_seconds += record.wall_seconds
        build, seen = record.identify_tested_build(plan), record.observation or Observation("", ConditionSet())
        suspects = {each.failure.signature: each.suspects.faults for each in seen.sightings}
        rows: defaultdict[RunRow, list[RunId]] = defaultdict(list)
        for seed in result.rows:
            classification = seed.classification
            tally.ok_operations += seed.operations[0]
            tally.simulated_seconds += seed.simulated_seconds
            if classification.is_judged:
                tally.load_seconds += record.load_seconds or plan.seconds
            row = RunRow(
                classification,
                build,
                tuple(self._add_failure(result, seed, *each) for each in seed.reasons_by_signature.items()),
                tuple(self._add_symptom(result, seed, *each) for each in seed.symptoms.items()),
                tuple(suspects.get(name, ()) for name in seed.signatures) if record.observation else (),
                seen.conditions,
                seen.avoided,
                seen.crash_points,
                is_cut_short=not seen.is_complete or _was_stopped(seed, plan.seconds),
                no_result_reason=None if classification.is_judged else seed.reasons[0],
            )
            rows[row].append(seed.seed)
        for row, seeds in rows.items():
            tally.add_runs(row, seeds)

    def is_build_broken(self, cell_index: int) -> bool:
        """A recheck may replay a run whose very failure is that the nodes do not start."""
        starts = self.starts[cell_index]
        return not (starts.has_started or self.cells[cell_index].recheck) and starts.count >= MAX_FAILED_STARTS

    def _add_failure(self, result: JobResult, row: SeedResult, plain_signature: str, reason: str) -> TargetSighting:
        sighting = self._find_sighting(result, row, plain_signature)
        bucket = self._add_example(sighting, self._make_example(result, row, plain_signature, reason))
        # Collect the symptom counts that are later used to group failures by cause. If this failure was simulated again
        # with different timing, add the symptoms of all those simulations. Otherwise add just this run's symptom.
        bucket.variant_signatures.update(result.variant_signatures.get(plain_signature, {bucket.signature: 1}))
        return sighting

    def _add_symptom(self, result: JobResult, row: SeedResult, plain_signature: str, reason: str) -> TargetSighting:
        sighting = self._find_sighting(result, row, plain_signature)
        if (result.cell, sighting) not in self.symptoms:
            self.symptoms[result.cell, sighting] = self._make_example(result, row, plain_signature, reason)
        return sighting

    def _find_sighting(self, result: JobResult, row: SeedResult, plain_signature: str) -> TargetSighting:
        findings = (*result.record.findings, *result.record.symptoms)
        return self.targets[result.cell].find_sighting(
            plain_signature, result.record.observation, findings, is_unexplained=plain_signature in row.unexplained
        )

    def _add_example(self, sighting: TargetSighting, example: FailureExample) -> FailureBucket:
        key = cell_index, signature = example.cell, sighting.failure.signature
        if key not in self.buckets:
            self.buckets[key] = FailureBucket(signature, cell_index, example, self.tallies[cell_index])
        self.buckets[key].add_sighting(sighting, example)
        return self.buckets[key]

    def apply_marks(self, known: Sequence[KnownFailure]) -> None:
        """Gives each bucket its status and its example."""
        for cell_index, sighting in list(self.symptoms):
            if sighting.judge(known) == GroupStatus.BACK:
                self.tallies[cell_index].count_as_failure(sighting)
                self._add_example(sighting, self.symptoms.pop((cell_index, sighting)))
        for bucket in self.buckets.values():
            bucket.apply_marks(known)

    @property
    def symptom_signatures(self) -> list[str]:
        return sorted({sighting.failure.signature for _, sighting in self.symptoms})

    def judge_failures(self, cell_index: int) -> list[Outcome]:
        """Returns the outcomes of a cell's failures that the marks, as last applied, do not cover."""
        buckets = (bucket for bucket in self.buckets.values() if bucket.cell == cell_index)
        return [
            judge_failure(is_unexplained=each.is_unexplained) for each in buckets if each.status != GroupStatus.KNOWN
        ]

    def has_new_violation(self, cell_index: int) -> bool:
        return Outcome.VIOLATION in self.judge_failures(cell_index)

    def name_builds(self, cell_index: int, record: RunResult) -> str:
        """Names both builds of an upgrade, and otherwise the run's own, since a comparison's cell has two."""
        plan = self.cells[cell_index].plan
        return plan.builds_name if plan.other_build else record.build

    def _make_example(self, result: JobResult, row: SeedResult, plain_signature: str, reason: str) -> FailureExample:
        cell = self.cells[result.cell]
        if row.run:
            run_folder = str(self.folder / row.run)
            command = format_command_to_repeat_run(cell.plan, Path(run_folder), result.record.command, row.outcome)
        else:
            run_folder, command = "", format_rerun_command_outside_campaign(cell.make_plan_for_seed(row.seed))
        finding = select_failures(result.record.findings).get(plain_signature)
        return FailureExample(
            result.cell,
            row.seed,
            self.name_builds(result.cell, result.record),
            reason,
            sum(row.operations),
            command,
            run_folder,
            is_primary=plain_signature in row.signatures[:1],
            is_unexplained=plain_signature in row.unexplained,
            is_replay=bool(row.run) and (bool(cell.scenario) or should_track_faults_across_runs(cell.plan)),
            first_start_crash=finding.first_start_crash if finding else "",
            is_recheck=bool(cell.recheck),
            fault_type_count=_count_fault_types(cell.plan, result.record),
        )

    def add_experiment(self, subject: FailureExample, experiment: Experiment) -> None:
        """Adds what the experiment on `subject` has met. Its runs count only for a failure that the cell lacks."""
        failures: defaultdict[str, list[TargetSighting]] = defaultdict(list)  # by the name of the run
        symptoms: defaultdict[str, list[TargetSighting]] = defaultdict(list)
        for other in experiment.other_violations:
            failures[Path(other.run).name] += self._add_other_violation(subject, other)
        for run, seen in ((trial.run, each) for trial in experiment.observations for each in trial.sightings):
            sighting = self.targets[subject.cell].make_sighting(
                seen.failure.signature, seen.failure.conditions, [seen.failure]
            )
            sighting = replace(sighting, crash_point=seen.crash_point)
            signature = sighting.failure.signature
            reason = f"{signature} (in the experiment on this run)"
            example = replace(subject, reason=reason, is_primary=False, is_from_experiment=True)
            if seen.is_symptom:
                self.symptoms.setdefault((subject.cell, sighting), example)
                symptoms[run].append(sighting)
            elif (subject.cell, signature) in self.buckets:
                self._add_example(sighting, example)
        failed = RunRow(Classification.of(Outcome.VIOLATION), is_from_experiment=True)
        for run in failures | symptoms:
            row = failed._replace(failures=tuple(failures[run]), symptoms=tuple(symptoms[run]))
            self.tallies[subject.cell].add_runs(row, [run])

    def _add_other_violation(self, subject: FailureExample, other: OtherViolation) -> list[TargetSighting]:
        """Returns its sighting if the cell has lacked that failure."""
        # The campaign's folder may have been moved since the experiment.
        folder = Path(subject.run, OTHER_VIOLATIONS_FOLDER, Path(other.run).name)
        example = replace(
            subject,
            reason=f"{other.reason} (in an experiment)",
            command=shlex.join([PROGRAM, "replay", relative_to_cwd(folder), "--budget", REPLAY_BUDGET]),
            run=str(folder),
            scenario="",
            story=(),
            is_primary=other.is_primary,
            is_replay=True,
            first_start_crash=other.finding.first_start_crash,
            is_from_experiment=True,
        )
        sighting = self.targets[subject.cell].make_sighting(other.signature, other.conditions, [other.finding])
        is_new = (subject.cell, sighting.failure.signature) not in self.buckets
        self._add_example(sighting, example).is_from_experiment |= is_new
        return [sighting] if is_new else []

    def _attach_rerun_folder(self, rerun: JobResult) -> None:
        """Links the recorded failures of a seed to the results folder that a rerun of that seed has written.

        The first simulation of a seed writes no files, so a failing seed is run again to produce them.
        """
        for records in (self.records, self.records_by_cell[rerun.cell]):
            for index, record in enumerate(records):
                is_same_run = record.seed == rerun.number and record.build == rerun.record.build and not record.run
                if is_same_run and record.outcome == rerun.record.outcome and classify_run(record).has_failure:
                    records[index] = rerun.record
        (row,) = rerun.rows
        self.rerun_folders[rerun.cell, rerun.number] = row.run
        if not row.run:
            return
        # Meanwhile a seed with fewer operations may have become the example. The one with the report replaces it.
        for plain_signature, reason in (row.reasons_by_signature | row.symptoms).items():
            sighting = self._find_sighting(rerun, row, plain_signature)
            example = self._make_example(rerun, row, plain_signature, reason)
            if plain_signature in row.symptoms:
                if (symptom := self.symptoms.get((rerun.cell, sighting))) and not symptom.run:
                    self.symptoms[rerun.cell, sighting] = example
            elif bucket := self.buckets.get((rerun.cell, sighting.failure.signature)):
                bucket.add_sighting(sighting, example)

    def group_failures(self) -> list[FailureGroup]:
        """Groups the failures by cause, and returns the group with the most runs first."""
        buckets = [self.buckets[key] for key in sorted(self.buckets)]
        all_signatures = {bucket.signature for bucket in buckets}
        sightings = [sighting.failure for bucket in buckets for sighting in bucket.examples]
        signature_counts: list[Mapping[str, int]] = []
        for bucket in buckets:
            if len(bucket.variant_signatures) > 1:
                signature_counts.append(bucket.variant_signatures)
            else:
                signature_counts.append({find_group_signature(bucket.signature, all_signatures, sightings): 1})
        buckets_by_cause: dict[int, list[FailureBucket]] = {}
        for bucket, cause in zip(buckets, group_failures_by_similar_symptoms(signature_counts), strict=True):
            buckets_by_cause.setdefault(cause, []).append(bucket)
        return sorted(map(FailureGroup, buckets_by_cause.values()), key=lambda group: (-group.run_count, group.id))

    def estimate_failure_rate(self, group: FailureGroup) -> Estimate:
        """Estimates the fraction of runs that show the failures in `group`.

        Only the judged runs of the configurations in which those failures occurred are counted, and rechecks only if
        there are no others.
        """
        buckets = [bucket for bucket in group.buckets if not self.cells[bucket.cell].recheck] or group.buckets
        total_runs = sum(self.tallies[index].judged_count for index in {bucket.cell for bucket in buckets})
        failed_runs = _count_runs(bucket for bucket in buckets if not bucket.is_from_experiment)
        # A symptom that is back also counts in the runs of experiments, which the total lacks.
        return wilson_interval(min(failed_runs, total_runs), total_runs)


def _count_fault_types(plan: Plan, record: RunResult) -> int:
    """A simulation records only its plan, so chaos counts as all types there."""
    if record.observation:
        return len(record.observation.conditions.faults)
    return len(FAULT_TYPES if CHAOS in plan.faults else set(map(parse_fault_type_from_name, plan.faults)))


def _has_started(record: RunResult) -> bool:
    """Nodes that have broken an invariant of Raft were running, even if no client had begun."""
    return record.outcome == Outcome.PASS or any(record.operations.values()) or record.has_broken_invariant


def _was_stopped(row: SeedResult, planned_seconds: float) -> bool:
    """A simulation ends at the first invariant that breaks. Journals of 1.3.0 show that only by the time."""
    if row.has_broken_invariant and row.simulated_seconds:
        return True
    return row.outcome != Outcome.PASS and (not any(row.operations) or 0 < row.simulated_seconds < planned_seconds)


def group_failures_by_similar_symptoms(failures: Sequence[Mapping[str, int]]) -> list[int]:
    """Groups failures that have similar symptoms, and returns the group number of each failure.

    Each item of `failures` says how often one failure showed each symptom, as in {"stale-read/follower": 3}. The method
    is hierarchical clustering with average linkage and cosine distance.
    """
    if len(failures) < 2:
        return [0] * len(failures)
    signatures = sorted({signature for counts in failures for signature in counts})
    matrix = np.array([[counts.get(signature, 0) for signature in signatures] for counts in failures], dtype=float)
    tree = scipy.cluster.hierarchy.linkage(scipy.spatial.distance.pdist(matrix, "cosine"), "average")
    clusters = scipy.cluster.hierarchy.fcluster(tree, MAX_DISTANCE_WITHIN_CAUSE, "distance")
    return [int(cluster) for cluster in clusters]
