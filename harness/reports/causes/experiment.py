"""Stores what further runs have shown about the cause of a run's primary violation, and puts it into a sentence.

An experiment consists of trials. A trial runs the same load several times with some of the failed run's faults, and
counts how often the same failure comes back. The control is the trial without faults.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from pathlib import Path

import msgspec

from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.observation import Observation
from splitbrain.harness.util.files import JSON_READ_ERRORS, write_atomically
from splitbrain.harness.util.stats import fisher_exact_p_value
from splitbrain.harness.util.text import format_count

EXPERIMENT_FILE = "experiment.json"
# The fewest runs that reach this level are 3 failures in 3 runs, against 0 in 3.
SIGNIFICANCE_LEVEL = 0.05


class Conclusion(StrEnum):
    NEEDS_NO_FAULT = "needs-no-fault"
    FAULTS_ARE_ENOUGH = "faults-are-enough"
    UNDECIDED = "undecided"


class Trial(msgspec.Struct, frozen=True):
    faults: str = ""  # a noun phrase, such as "a power cut of all nodes"; empty for the control
    fault_ids: tuple[str, ...] = ()  # in the failed run
    failed: int = 0  # runs with the same failure
    runs: int = 0  # runs with a verdict on that failure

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


class Experiment(msgspec.Struct, frozen=True):
    """The contents of experiment.json. `conclude_experiment` creates it."""

    conclusion: Conclusion
    sentence: str
    control: Trial
    trials: tuple[Trial, ...]  # the strongest evidence first
    other_violations: tuple[OtherViolation, ...] = ()
    wall_seconds: float = 0.0
    observations: tuple[Observation, ...] = ()  # one for each of its runs

    @property
    def sufficient_fault_ids(self) -> tuple[str, ...]:
        return self.trials[0].fault_ids if self.conclusion == Conclusion.FAULTS_ARE_ENOUGH else ()

    @property
    def lines(self) -> list[str]:
        """Returns all that a page or the terminal should say."""
        signatures_by_run: dict[str, list[str]] = {}
        for other in self.other_violations:
            signatures_by_run.setdefault(other.run, []).append(other.signature)
        others = [f"the experiment also found: {', '.join(names)} ({run})" for run, names in signatures_by_run.items()]
        return [self.sentence, *others]


FAILED_BEFORE_ANY_FAULT = Experiment(
    Conclusion.NEEDS_NO_FAULT, "needs no fault: it came before the run's first fault", Trial(), ()
)


def conclude_experiment(
    control: Trial, trials: Sequence[Trial], other_violations: Sequence[OtherViolation] = ()
) -> Experiment:
    """Draws the conclusion from the counts. Each run of the control must have had as much load as those of a trial.

    One failure without faults proves that none is needed. A failure with faults proves less, because it might have
    happened anyway. So faults are called enough only if their trial fails significantly more often than the control.
    """
    ranked = sorted(
        (trial for trial in trials if trial.runs), key=lambda trial: (_compute_p_value(control, trial), -trial.failed)
    )
    if control.failed:
        conclusion, sentence = Conclusion.NEEDS_NO_FAULT, f"needs no fault: {control.counts} without faults"
    elif ranked and _compute_p_value(control, ranked[0]) <= SIGNIFICANCE_LEVEL:
        conclusion = Conclusion.FAULTS_ARE_ENOUGH
        sentence = f"{ranked[0].faults} is enough: {ranked[0].counts}, and 0 of {control.runs} without faults"
    else:
        conclusion, sentence = Conclusion.UNDECIDED, _describe_undecided_counts(control, ranked)
    return Experiment(conclusion, sentence, control, tuple(ranked), tuple(other_violations))


def _compute_p_value(control: Trial, trial: Trial) -> float:
    return fisher_exact_p_value((control.failed, trial.failed), (control.runs, trial.runs))


def _describe_undecided_counts(control: Trial, trials: Sequence[Trial]) -> str:
    counts = [f"{trial.counts} with {trial.faults}" for trial in trials]
    if control.runs:
        counts.append(f"{control.counts} without faults")
    if not counts:
        return "the experiment did not decide: none of its runs had a verdict on this failure"
    return f"the experiment did not decide: the failure came back in {'; '.join(counts)}"


def read_experiment(run_folder: Path) -> Experiment | None:
    """Returns None if the run has no readable experiment."""
    try:
        return msgspec.json.decode((run_folder / EXPERIMENT_FILE).read_bytes(), type=Experiment)
    except JSON_READ_ERRORS:
        return None


def read_other_violations(run_folder: Path) -> tuple[OtherViolation, ...]:
    experiment = read_experiment(run_folder)
    return experiment.other_violations if experiment else ()


def write_experiment(run_folder: Path, experiment: Experiment) -> None:
    content = msgspec.json.format(msgspec.json.encode(experiment), indent=1).decode()
    write_atomically(run_folder / EXPERIMENT_FILE, f"{content}\n")
