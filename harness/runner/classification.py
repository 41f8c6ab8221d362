"""Classifies a run, and decides the outcome of many. `run`, campaigns and `compare` all follow these rules.

A *failure* is a finding with a signature. A run belongs to the first class that fits it:

| class | the run has |
|---|---|
| violation | a proof that the store is wrong. It may have unexplained failures too |
| unexplained | a failure without such a proof, such as a crash or a hung restart. The store may be the reason |
| pass | met all its coverage requirements |
| idle | only missed coverage requirements: too little load, or a fault without effect |
| shortfall | any other reason to have no verdict. Splitbrain or the machine fell short |

A run of the first three classes is *judged*. Many runs have the worst outcome that these rules give:

1. **Each failure counts, unless a mark covers it, or in `compare` the other build has it too.** One is enough, and no
   allowance applies: a store that hangs once in twenty restarts is broken. A run's failures count separately, so a
   known violation hides no unexplained failure. That one is inconclusive, since it accuses nobody.
2. **The runs that are not judged count, unless they are tolerated.** They say nothing about the store, and a long night
   always has some. Only a minority is tolerated, or a pass would rest on too little.
3. **If every run has an infrastructure error, so has the whole,** whatever is marked. Nothing was tested.

The commands differ only in what they tolerate:

| runs | tolerated | because |
|---|---|---|
| on real nodes, of `run` or with a campaign's fixed seeds | none | the user has asked for each of them |
| of a simulated search or `block`, or with fresh seeds | idle ones | too little happens in some random runs |
| with fresh seeds, within a campaign's allowance | all | the next night tries other seeds |
| pairs of `compare` | all | the other pairs still compare the builds |

For example, take a night of 100 runs with fresh seeds, and the default allowance. If two runs have an infrastructure
error and the others pass, the night passes. With three, it has an infrastructure error. If a single run hangs at a
restart instead, and no mark covers that, the night is inconclusive whatever the allowance.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from enum import Enum, auto
from typing import NamedTuple

from splitbrain.harness.diagnosis.failure import identify
from splitbrain.harness.diagnosis.findings import worst_outcome
from splitbrain.harness.diagnosis.observation import Sighting
from splitbrain.harness.diagnosis.signatures import select_failures, select_symptoms
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.runner.run_result import RunResult

DEFAULT_ALLOWED_RUNS = 2
DEFAULT_ALLOWED_PERCENT = 2
MIN_JUDGED_SHARE_FOR_ALLOWANCE = 4 / 5


class RunClass(Enum):
    VIOLATION = auto()
    UNEXPLAINED = auto()
    PASS = auto()
    IDLE = auto()
    SHORTFALL = auto()


class Tolerance(Enum):
    NONE = frozenset[RunClass]()
    IDLE = frozenset({RunClass.IDLE})
    ALL = frozenset({RunClass.IDLE, RunClass.SHORTFALL})


class Classification(NamedTuple):
    run_class: RunClass
    outcome: Outcome

    @classmethod
    def of(cls, outcome: Outcome, *, has_failure: bool = False, is_idle: bool = False) -> Classification:
        if outcome == Outcome.VIOLATION:
            return cls(RunClass.VIOLATION, outcome)
        if has_failure:
            return cls(RunClass.UNEXPLAINED, outcome)
        if outcome == Outcome.PASS:
            return cls(RunClass.PASS, outcome)
        return cls(RunClass.IDLE if is_idle else RunClass.SHORTFALL, outcome)

    @property
    def has_failure(self) -> bool:
        return self.run_class in {RunClass.VIOLATION, RunClass.UNEXPLAINED}

    @property
    def is_judged(self) -> bool:
        return self.has_failure or self.run_class is RunClass.PASS


RunCounts = Counter[Classification]


def classify_run(result: RunResult) -> Classification:
    has_failure = any(finding.is_failure for finding in result.findings)
    has_only_missed_requirements = all(finding.check == Check.PASS_CRITERION for finding in result.findings)
    is_idle = result.outcome == Outcome.INCONCLUSIVE and has_only_missed_requirements
    return Classification.of(result.outcome, has_failure=has_failure, is_idle=is_idle)


def list_sightings(result: RunResult) -> list[Sighting]:
    """Returns a run's failures and their symptoms. They have their conditions if the run was observed."""
    observed = {each.failure.signature: each for each in (result.observation.sightings if result.observation else ())}
    failures, symptoms = select_failures(result.findings), select_symptoms(result.findings, result.symptoms)
    return [
        observed.get(signature) or Sighting(identify(finding), is_symptom=signature in symptoms)
        for signature, finding in (failures | symptoms).items()
    ]


def judge_failure(*, is_unexplained: bool) -> Outcome:
    """Returns what a failure that counts makes of a night or a comparison."""
    return Outcome.INCONCLUSIVE if is_unexplained else Outcome.VIOLATION


def decide_outcome(runs: RunCounts, failures: Iterable[Outcome], tolerance: Tolerance) -> Outcome:
    """`failures` has the outcomes of the failures that count."""
    if not has_tested_anything(runs):
        return worst_outcome([*failures, Outcome.INFRASTRUCTURE if runs else Outcome.INCONCLUSIVE])
    unjudged = [] if are_unjudged_tolerated(runs, tolerance) else [run.outcome for run in runs if not run.is_judged]
    return worst_outcome([*failures, *unjudged, Outcome.PASS])


def decide_unmarked_outcome(results: Sequence[RunResult], tolerance: Tolerance = Tolerance.NONE) -> Outcome:
    """For a command without marks. After Ctrl-C, only a violation stands."""
    runs = Counter(map(classify_run, results))
    outcome = decide_outcome(runs, (run.outcome for run in runs if run.has_failure), tolerance)
    if outcome != Outcome.VIOLATION and any(result.is_interrupted for result in results):
        return Outcome.INCONCLUSIVE
    return outcome


def has_tested_anything(runs: RunCounts) -> bool:
    return any(run.outcome != Outcome.INFRASTRUCTURE for run in runs)


def count_unjudged(runs: RunCounts) -> int:
    return sum(count for run, count in runs.items() if not run.is_judged)


def are_unjudged_tolerated(runs: RunCounts, tolerance: Tolerance) -> bool:
    is_minority = 2 * count_unjudged(runs) < runs.total()
    return is_minority and all(run.is_judged or run.run_class in tolerance.value for run in runs)


def share_allowance(fresh_runs: Sequence[RunCounts], tolerate: int | str | None) -> list[Tolerance]:
    """Returns the tolerance for each of a night's combinations with fresh seeds. `tolerate` may be such as "5%".

    The allowance is for the whole night, and only shortfalls use it up. If they exceed it, none is tolerated. A
    combination with too few judged runs gets no part of it: in a long night, the allowance could otherwise cover a
    large share of a small combination's runs.
    """
    run_count = sum(runs.total() for runs in fresh_runs)
    if tolerate is None:
        allowance = max(DEFAULT_ALLOWED_RUNS, run_count * DEFAULT_ALLOWED_PERCENT / 100)
    else:
        allowance = tolerate if isinstance(tolerate, int) else run_count * float(tolerate.removesuffix("%")) / 100
    eligible = [
        runs
        for runs in fresh_runs
        if runs.total() - count_unjudged(runs) >= MIN_JUDGED_SHARE_FOR_ALLOWANCE * runs.total()
    ]
    needed = sum(count for runs in eligible for run, count in runs.items() if run.run_class is RunClass.SHORTFALL)
    return [Tolerance.ALL if runs in eligible and needed <= allowance else Tolerance.IDLE for runs in fresh_runs]
