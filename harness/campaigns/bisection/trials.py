"""Turns the runs of a search for a failure into trials, the facts that it stores."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from splitbrain.harness.campaigns.bisection.bisected_failure import BisectedFailure
from splitbrain.harness.campaigns.bisection.record import CommitEvidence, Trial
from splitbrain.harness.campaigns.bisection.reproducers import ObservedRun
from splitbrain.harness.runner.classification import classify_run
from splitbrain.harness.util.text import join_with_and


def make_trial(
    reproducer: str, run: ObservedRun, target: BisectedFailure, failed_ns: int | None, *, is_reused: bool
) -> Trial:
    effects = (name for name, at_ns in run.effects.items() if failed_ns is None or at_ns <= failed_ns)
    signatures, is_complete = target.list_signatures(run.result), target.is_checked_by(run.result)
    return Trial(reproducer, signatures, tuple(sorted(effects)), is_complete, is_reused, seconds=run.seconds)


def add_trial(commit: CommitEvidence, trial: Trial) -> None:
    for each in commit.trials:
        if replace(each, count=trial.count, seconds=trial.seconds) == trial:
            each.count += trial.count
            each.seconds = round(each.seconds + trial.seconds, 3)
            return
    commit.trials.append(replace(trial))


def explain_unjudged(runs: Sequence[ObservedRun], missing_faults: Sequence[str]) -> str:
    if failed := [run.result for run in runs if classify_run(run.result).has_failure]:
        return f"a run had another failure and does not count: {failed[0].headline}"
    if missing_faults:
        return f"the run lacked what the failure needs: {join_with_and(missing_faults)}"
    return runs[0].result.headline
