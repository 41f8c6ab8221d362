"""Stores what further runs have shown about the cause of a run's primary violation, and puts it into a sentence.

An experiment consists of trials. A trial runs the same load several times with some of the failed run's faults, and
counts how often the same failure comes back. The control is the trial without faults. Further runs change a
setting or omit kinds of request. What the failure needs follows from all of them, and from the runs of the search.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from pathlib import Path

import msgspec

from splitbrain.harness.cluster import Fault
from splitbrain.harness.diagnosis.conditions import KILL, POWER, Condition, ConditionKind, ConditionSet
from splitbrain.harness.diagnosis.evidence import Evidence, Support
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.observation import Observation
from splitbrain.harness.holds.places import Place
from splitbrain.harness.migrations.decoding import decode_versioned
from splitbrain.harness.migrations.runs import upgrade_experiment
from splitbrain.harness.util.files import JSON_READ_ERRORS, write_atomically
from splitbrain.harness.util.stats import fisher_exact_p_value
from splitbrain.harness.util.text import format_count

EXPERIMENT_FILE = "experiment.json"
EXPERIMENT_VERSION = 2
# The fewest runs that reach this level are 3 failures in 3 runs, against 0 in 3.
SIGNIFICANCE_LEVEL = 0.05
MILDER_FAULTS = {POWER: "a kill", KILL: "a clean restart"}
NO_EVIDENCE = Evidence()


class Conclusion(StrEnum):
    """What the trials show about the failed run's faults."""

    NEEDS_NO_FAULT = "needs-no-fault"
    FAULTS_ARE_ENOUGH = "faults-are-enough"
    UNDECIDED = "undecided"


class Setup(msgspec.Struct, frozen=True, omit_defaults=True):
    """How one run of an experiment differs from the failed run."""

    faults: tuple[Fault, ...]  # one round, each with the id of the fault that it repeats or stands for
    seconds: float
    settings: tuple[str, ...] = ()  # in place of those that chaos drew
    omitted_requests: tuple[str, ...] = ()

    def with_usual_load(self) -> Setup:
        return Setup(self.faults, self.seconds)


class Trial(msgspec.Struct, frozen=True):
    faults: str = ""  # a noun phrase, such as "a power cut of all nodes"; empty for the control
    fault_ids: tuple[str, ...] = ()  # in the failed run
    failed: int = 0  # runs with the same failure
    runs: int = 0  # runs with a verdict on that failure
    places: tuple[Place, ...] = ()  # to which its holds were restricted
    contrasts: tuple[Trial, ...] = ()  # They test whether those places matter, such as "without the hold".

    @property
    def counts(self) -> str:
        return f"{self.failed} of {format_count(self.runs, 'run')}"


class OtherViolation(msgspec.Struct, frozen=True):
    """A violation that a run of the experiment had, and the failed run did not."""

    signature: str
    reason: str
    run: str  # the run's folder
    finding: Finding
    is_primary: bool  # whether that run's report is about it
    conditions: ConditionSet | None = None  # all that came before it; earlier releases did not record them


class Clause(msgspec.Struct, frozen=True, omit_defaults=True):
    text: str
    need: Condition | None = None  # that it states


class Experiment(msgspec.Struct, frozen=True):
    """The contents of experiment.json. `conclude_experiment` creates it."""

    conclusion: Conclusion
    sentence: str
    control: Trial
    trials: tuple[Trial, ...]  # the strongest evidence first
    other_violations: tuple[OtherViolation, ...] = ()
    wall_seconds: float = 0.0
    observations: tuple[Observation, ...] = ()  # one for each of its runs
    setups: tuple[Setup, ...] = ()  # of the same runs
    needs: ConditionSet = ConditionSet()
    # Runs whose observations are marked as incomplete only because no failed run is comparable with them so far.
    unmatched_runs: tuple[str, ...] = ()
    clauses: tuple[Clause, ...] = ()  # of `sentence`, if it states a need
    version: int = EXPERIMENT_VERSION

    @property
    def summary(self) -> Experiment:
        """Leaves out the records of single runs, which are too long for a terminal."""
        return msgspec.structs.replace(self, observations=(), setups=(), unmatched_runs=())

    @property
    def sufficient_fault_ids(self) -> tuple[str, ...]:
        return self.trials[0].fault_ids if self.conclusion == Conclusion.FAULTS_ARE_ENOUGH else ()

    @property
    def sufficient_places(self) -> tuple[Place, ...]:
        return self.trials[0].places if self.conclusion == Conclusion.FAULTS_ARE_ENOUGH else ()

    @property
    def lines(self) -> list[str]:
        """Returns all that a page or the terminal should say."""
        return self.list_lines_without(ConditionSet())

    def with_clauses(self, clauses: Sequence[Clause]) -> Experiment:
        sentence, has_need = "; ".join(each.text for each in clauses), any(each.need for each in clauses)
        return msgspec.structs.replace(self, sentence=sentence, clauses=tuple(clauses) if has_need else ())

    def list_clauses(self) -> tuple[Clause, ...]:
        return self.clauses or (Clause(self.sentence),)

    def list_lines_without(self, stated: ConditionSet) -> list[str]:
        """Leaves out the needs that the caller has stated already."""
        sentence = "; ".join(clause.text for clause in self.list_clauses() if clause.need not in set(stated))
        signatures_by_run: dict[str, list[str]] = {}
        for other in self.other_violations:
            signatures_by_run.setdefault(other.run, []).append(other.signature)
        others = [f"the experiment also found: {', '.join(names)} ({run})" for run, names in signatures_by_run.items()]
        return [sentence, *others] if sentence else others


def conclude_experiment(
    control: Trial,
    trials: Sequence[Trial],
    other_violations: Sequence[OtherViolation] = (),
    evidence: Evidence = NO_EVIDENCE,
    *,
    has_failed_before_any_fault: bool = False,
) -> Experiment:
    """Draws the conclusion from the counts. Each run of the control must have had as much load as those of a trial.

    One failure without faults proves that none is needed. A failure with faults proves less, because it might have
    happened anyway. So faults are called enough only if their trial fails significantly more often than the control,
    or if `evidence`, which includes the runs of the search, shows that some fault is needed. Of the trials that are
    enough, one with the fewest held places says most.
    """
    ranked = sorted(
        (trial for trial in trials if trial.runs), key=lambda trial: (_compute_p_value(control, trial), -trial.failed)
    )

    def is_enough(trial: Trial) -> bool:
        is_significant = _compute_p_value(control, trial) <= SIGNIFICANCE_LEVEL
        return trial.failed > 0 and (is_significant or bool(evidence.conditions.faults))

    def measure_holds(trial: Trial) -> tuple[int, int]:
        return (len(trial.places), len(trial.fault_ids)) if trial.places and is_enough(trial) else (0, 0)

    ranked.sort(key=lambda trial: (not is_enough(trial), measure_holds(trial)))
    needs, clauses = [Clause(describe_need(support), support.condition) for support in evidence.needed], []
    if control.failed or has_failed_before_any_fault:
        conclusion = Conclusion.NEEDS_NO_FAULT
        proof = f"{control.counts} without faults" if control.failed else "it came before the run's first fault"
        clauses.append(f"needs no fault: {proof}")
    elif ranked and is_enough(best := ranked[0]):
        conclusion = Conclusion.FAULTS_ARE_ENOUGH
        contrast = "" if evidence.conditions.faults else f", and 0 of {control.runs} without faults"
        clauses.append(f"{best.faults} is enough: {best.counts}{contrast}")
        clauses += map(_describe_contrast, best.contrasts)
    else:
        conclusion = Conclusion.UNDECIDED
        if not needs:
            clauses.append(f"the experiment did not decide: {_describe_undecided_counts(control, ranked)}")
    experiment = Experiment(conclusion, "", control, tuple(ranked), tuple(other_violations), needs=evidence.conditions)
    return experiment.with_clauses([*needs, *map(Clause, clauses)])


def describe_need(support: Support) -> str:
    kind, name = support.condition
    if kind == ConditionKind.FAULT and name in MILDER_FAULTS:
        return f"{support.describe()} ({MILDER_FAULTS[name]} is not enough)"
    return support.describe()


def _describe_contrast(contrast: Trial) -> str:
    if not contrast.runs:
        return f"not tried {contrast.faults}"
    if contrast.failed:
        return f"but it also fails {contrast.faults}: {contrast.counts}"
    return f"{contrast.counts} {contrast.faults}"


def _compute_p_value(control: Trial, trial: Trial) -> float:
    return fisher_exact_p_value((control.failed, trial.failed), (control.runs, trial.runs))


def _describe_undecided_counts(control: Trial, ranked: Sequence[Trial]) -> str:
    """Names only the strongest trial. experiment.json has the others."""
    runs = control.runs + sum(trial.runs for trial in ranked)
    if not runs:
        return "none of its runs was tested enough for this failure"
    best = next((trial for trial in ranked if trial.failed), None)
    if best is None:
        return f"the failure did not come back in {format_count(runs, 'run')}"
    text = f"the failure came back in {best.counts} with {best.faults}"
    if other_runs := runs - best.runs:
        other_failures = sum(trial.failed for trial in ranked) - best.failed
        text += f", and in {other_failures} of {format_count(other_runs, 'other run')}"
    return text


def read_experiment(run_folder: Path) -> Experiment | None:
    """Returns None if the run has no readable experiment."""
    try:
        content = (run_folder / EXPERIMENT_FILE).read_bytes()
        return decode_versioned(content, Experiment, EXPERIMENT_VERSION, upgrade_experiment)
    except JSON_READ_ERRORS:
        return None


def write_experiment(run_folder: Path, experiment: Experiment) -> None:
    content = msgspec.json.format(msgspec.json.encode(experiment), indent=1).decode()
    write_atomically(run_folder / EXPERIMENT_FILE, f"{content}\n")
