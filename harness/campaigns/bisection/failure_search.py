"""Searches for the commit that introduced a failure, even if the failure occurs in only some of the runs.

1. The bad end must show the failure, with any reproducer (`reproducer_choice.py`). The good end gets a run meanwhile.
2. `failure_model.py` chooses the commits. It returns to the good end as long as that may be bad too. A commit that no
   reproducer fits is skipped (`failure_evidence.py`).
3. Once one suspect is clearly the likeliest, its confirmation begins (`confirmation.py`). Those runs count
   for the model too, so a parent that fails sends the search on. The search ends when both agree.

If the failure seems much rarer on the earliest commits that have it, the search first finds and confirms the *rise*:
the commit that made it frequent. That takes few runs, and is what a team needs first. Then it traces the origin among
the earlier commits, at their own rate. If that lies before the good end, or is too rare to find, the search *follows
the rise*, which becomes its answer. Meanwhile a headline has the *jump*, the steepest step that any runs have shown.

If the adapter reuses builds, one may have had another revision's program. Unless a confirmation on clean builds bears
their runs out, the search forgets them, and goes on with clean builds.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
from msgspec.structs import replace

from splitbrain.harness.adapters.build_identity import SHORT_HASH_LENGTH
from splitbrain.harness.campaigns.bisection import confirmation as confirming
from splitbrain.harness.campaigns.bisection.bisected_failure import BisectedFailure, may_be_same
from splitbrain.harness.campaigns.bisection.conclusion import BisectionState, Conclusion, Confirmation
from splitbrain.harness.campaigns.bisection.failure_estimate import FailureEstimate
from splitbrain.harness.campaigns.bisection.failure_evidence import FailureEvidence, IsRenamed, sum_tallies
from splitbrain.harness.campaigns.bisection.failure_model import has_hidden_origin, may_have_risen
from splitbrain.harness.campaigns.bisection.record import CommitEvidence, SearchState, Trial
from splitbrain.harness.campaigns.bisection.reproducer_choice import (
    MAX_BATCHES_UNTIL_FIRST_FAILURE,
    has_missed_failure,
    list_usable,
    rank_reproducers,
)
from splitbrain.harness.campaigns.bisection.reproducers import ObservedRun, Reproducer
from splitbrain.harness.campaigns.bisection.search import BAD_BASE_REASON, MAX_UNSTARTED_RUNS, Probabilities, Search
from splitbrain.harness.campaigns.bisection.trials import add_trial, explain_unjudged, make_trial
from splitbrain.harness.campaigns.bisection.twins import separate_twins
from splitbrain.harness.defaults import DEFAULT_BISECTION_ERROR
from splitbrain.harness.diagnosis.anomalies import get_anomaly_type
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.runner.classification import classify_run
from splitbrain.harness.util.text import format_count

# The probabilities of a suspect at which its confirmation begins and is given up. Clean builds can take long.
CONFIRMATION_START, CONFIRMATION_START_AFTER_REUSE, CONFIRMATION_STOP = 0.6, 0.9, 0.3
MAX_BATCHES_TO_COMPARE_ENDS = 12  # on each end


class FailureSearchSpec(NamedTuple):
    error: float = DEFAULT_BISECTION_ERROR
    older_prior: float | None = None  # By default, the good end is as suspect as any other commit.
    culprits: frozenset[str] = frozenset()  # the commits of other failures
    usual_rate: float = 0.0  # see `FailureModel`
    may_fail_anywhere: bool = False
    may_adopt_related_form: bool = False
    is_renamed: IsRenamed = lambda *_: False


class Step(NamedTuple):
    """A batch of runs."""

    commit_index: int
    reproducer: Reproducer
    needs_clean_build: bool = False
    is_cut: bool = False


class FailureSearch(Search):
    def __init__(
        self,
        commits: Sequence[CommitEvidence],
        target: BisectedFailure,
        reproducers: Sequence[Reproducer],
        spec: FailureSearchSpec,
        run_count: int = 0,
        state: SearchState | None = None,
    ) -> None:
        """The likeliest reproducer comes first."""
        super().__init__(commits, spec.error, run_count, state)
        self.target = target
        self.reproducers = reproducers
        self._spec = spec
        self._related_forms: Counter[str] = Counter()  # on the bad end
        names = {each.name for each in reproducers}
        for commit in commits:
            commit.trials = [trial for trial in commit.trials if trial.reproducer in names]
        self._update()

    def compute_probabilities(self) -> Probabilities:
        return self._estimate.probabilities

    @property
    def is_finished(self) -> bool:
        return super().is_finished and not self._choose_end_to_compare()

    @property
    def is_failure_missing(self) -> bool:
        """Whether the bad end has had all its tries in vain."""
        has_missed = any(has_missed_failure(each, self._evidence) for each in self.reproducers)
        return has_missed and not self._list_usable()

    def choose_step(self, pending: Sequence[Step] = ()) -> Step:
        """`pending` has the batches that are under way."""
        index, reproducer = self._choose_batch(pending)
        confirmation, commit = self.state.confirmation, self.choose_revision(index)
        is_cut = bool(reproducer.cut_seconds)
        if confirmation is None or commit not in {confirmation.commit, confirmation.parent}:
            return Step(index, reproducer, self.state.needs_clean_builds, is_cut)
        if is_cut and commit == confirmation.parent:
            whole_runs = sum(step[:2] == (index, reproducer) and not step.is_cut for step in pending)
            is_own = reproducer.name == confirmation.reproducer
            is_cut = is_own and whole_runs >= confirming.count_missing_whole_runs(confirmation)
        return Step(index, reproducer, needs_clean_build=True, is_cut=is_cut)

    def choose_revision(self, index: int) -> str:
        """Returns the one of a commit and its twins that the runs should build."""
        commit, confirmation = self.commits[index], self.state.confirmation
        return confirmation.parent if confirmation and confirmation.parent == commit.last_commit else commit.commit

    def record_build(self, commit: str, outputs_digest: str) -> None:
        if outputs_digest != self.commits[self.find_index(commit)].outputs_digest:
            super().record_build(commit, outputs_digest)
            self._update()

    def record_runs(self, step: Step, runs: Sequence[ObservedRun], *, is_reused: bool = False) -> str:
        """Returns what they have shown."""
        index, name = step.commit_index, step.reproducer.name
        commit, former, forms = self.commits[index], self._evidence.former_signatures, self._evidence.other_forms
        if commit.skip_reason == BAD_BASE_REASON:
            return ""
        trials = self._add_trials(step, runs, is_reused=is_reused)
        batch, confirmation = self._evidence.count_trials(index, trials), self.state.confirmation
        if not batch.judged:
            missing = self._evidence.list_missing_faults(index, trials[0]) if batch.lacking else []
            commit.problem = explain_unjudged(runs, missing)
        if not all(map(self._evidence.is_followed, (*former, *forms))):
            self.state.confirmation = None  # It may have counted another bug.
        elif confirmation and confirmation.reproducer == name and not is_reused:
            confirming.add_runs(confirmation, self.choose_revision(index), batch, is_cut=step.is_cut)
        tally = self._evidence.get_tallies(name)[index]
        shown = f"fails in {tally.failures} of {tally.judged}" if batch.judged else commit.problem
        if not batch.judged and not any(classify_run(run.result).has_failure for run in runs):
            shown = f"not tested: {shown}"
        remarks = self._update()
        remarks += [f"also following {each}" for each in self._evidence.former_signatures if each not in former]
        if (confirmation := self.state.confirmation) and confirmation.runs:
            remarks.append(confirming.describe_progress(confirmation, self._error))
        seen = self.other_failures.union(*(trial.signatures for trial in trials))
        self.other_failures = set(filter(self._is_other_failure, seen))
        return "; ".join([f"{shown} ({name})", *remarks])

    def skip_commit(self, index: int, reason: str) -> None:
        super().skip_commit(index, reason)
        self._update()

    def _conclude_range(self) -> Conclusion:
        good, bad, evidence = self.commits[0], self.commits[-1], self._evidence
        conclusion = self._conclude_from_probabilities(may_finish=bool(bad.failures and good.trials))
        answer = replace(
            conclusion.answer, former_signatures=evidence.former_signatures, other_forms=evidence.other_forms
        )
        is_unchanged = self._are_ends_identical and good.trials and bad.failures
        if (good.failures and not self._may_fail_anywhere) or is_unchanged:
            return Conclusion(BisectionState.OLDER, answer=answer)
        if good.is_excluded:
            return self._explain_skipped_end(0)
        if self.is_failure_missing:
            passes = sum(evidence.get_tallies(each.name)[-1].passes for each in self.reproducers)
            runs = f"{format_count(passes, 'run')} of {bad.commit[:SHORT_HASH_LENGTH]}"
            return Conclusion(BisectionState.IMPOSSIBLE, reason=f"the failure did not occur in {runs}")
        if bad.skip_reason:
            return self._explain_skipped_end(self.bad_end)
        if self._seeks_rise:
            return replace(self._conclude_from_probabilities(may_finish=False), answer=replace(answer, is_rise=True))
        if conclusion.state != BisectionState.FOUND:
            return replace(conclusion, answer=answer)
        confirmation, group = self.state.confirmation, self._find_likeliest_group(self._estimate.probabilities)
        if not confirmation or not self._is_suspect_confirmed():
            return self._conclude_from_probabilities(may_finish=False)
        if self._find_second_opinion() or confirming.choose_check_of_forms(evidence, group[-1], self.bad_end):
            return self._conclude_from_probabilities(may_finish=False)
        answer = replace(
            answer,
            confirmation=replace(confirmation),
            has_distrusted_reuse=self.state.needs_clean_builds,
            has_own_signature=bool(evidence.count_own_signature(group[-1])[0]),
            is_rise=any(commit.failures for commit in self.commits[: group.start]),
            renamed_from=evidence.find_possible_former_name(group, confirmation.failures / confirmation.runs),
        )
        return replace(conclusion, answer=answer)

    def _enter_merge(self, merge: Conclusion, commits: Sequence[CommitEvidence]) -> None:
        super()._enter_merge(merge, commits)
        self.state.former_signatures, self.state.confirmation = merge.answer.former_signatures, None
        self.state.rise = None
        self._update()

    @property
    def _may_fail_anywhere(self) -> bool:
        return self._is_rise_the_answer or self._seeks_rise

    @property
    def _is_rise_the_answer(self) -> bool:
        return self._spec.may_fail_anywhere or self.state.follows_rise

    @property
    def _are_ends_identical(self) -> bool:
        digest = self.commits[0].outputs_digest
        return bool(digest) and digest == self.commits[-1].outputs_digest

    @property
    def _has_reused_builds(self) -> bool:
        return any(trial.is_reused for commit in self.commits for trial in commit.trials)

    def _list_usable(self, *indexes: int) -> list[Reproducer]:
        return list_usable(self.reproducers, self._evidence, *indexes)

    def _list_proven(self, reproducers: Sequence[Reproducer]) -> list[Reproducer]:
        return [each for each in reproducers if self._evidence.is_proven(each.name)]

    def _add_trials(self, step: Step, runs: Sequence[ObservedRun], *, is_reused: bool) -> list[Trial]:
        name = step.reproducer.name
        trials = [make_trial(name, run, self.target, self._find_time_ns(run), is_reused=is_reused) for run in runs]
        for trial in trials:
            add_trial(self.commits[step.commit_index], trial)
        self._judge_trials()  # These runs may have brought a further signature of the failure.
        for run, trial in zip(runs, trials, strict=True):
            step.reproducer.learn(self._find_time_ns(run), is_complete=trial.is_complete)
            if step.commit_index == self.bad_end:
                self._related_forms.update(self.target.list_related_forms(run.result))
        return trials

    def _find_time_ns(self, run: ObservedRun) -> int | None:
        return self.target.find_time_ns(run.result, (*self._evidence.former_signatures, *self._evidence.other_forms))

    def _rank(self, reproducers: Sequence[Reproducer], pending: Sequence[Reproducer] = ()) -> list[Reproducer]:
        probabilities = self._estimate.probabilities
        return rank_reproducers(reproducers, self._evidence, probabilities, self.state.confirmation, pending)

    def _choose_batch(self, pending: Sequence[Step]) -> tuple[int, Reproducer]:
        if batch := self._choose_end_to_compare(pending):
            return batch
        under_way = [step.reproducer for step in pending]
        ranked = self._rank(self._list_usable(), under_way)
        proven = self._list_proven(ranked)
        # The first run is alone, and only a failure lets the next ones spread over the range.
        if self.run_count and not self.commits[0].trials and all(step.commit_index for step in pending):
            return 0, (proven or ranked)[0]
        if not self.commits[-1].failures:
            return self.bad_end, self._rank(self._list_usable(self.bad_end), under_way)[0]
        if batch := self._choose_confirming_batch(ranked, pending):
            return batch
        fitting = {
            index: [each for each in ranked if self._evidence.does_fit(each.name, index)]
            for index, commit in enumerate(self.commits)
            if not commit.skip_reason
        }
        reproducers = {index: (self._list_proven(each) or proven)[0] for index, each in fitting.items()}
        index = self._estimate.choose_commit(reproducers, [step.commit_index for step in pending])
        return self._prepare_batch(index, fitting[index])

    def _choose_end_to_compare(self, pending: Sequence[Step] = ()) -> tuple[int, Reproducer] | None:
        """A single failure of the good end shows that the bug is older, but not whether it was far rarer there."""
        good = self.commits[0]
        if good.failures != 1 or good.is_excluded or self._may_fail_anywhere or self._are_ends_identical:
            return None
        for reproducer in self._list_usable(0, self.bad_end):
            tallies = self._evidence.get_tallies(reproducer.name)
            batches = {index: tallies[index].runs // reproducer.batch_size for index in (0, self.bad_end)}
            if tallies[0].failures and min(batches.values()) < MAX_BATCHES_TO_COMPARE_ENDS:
                under_way = Counter(step.commit_index for step in pending)
                return min(batches, key=lambda index: batches[index] + under_way[index]), reproducer
        return None

    def _prepare_batch(self, index: int, fitting: Sequence[Reproducer]) -> tuple[int, Reproducer]:
        """Returns a batch on the bad end instead, if the reproducer has to fail more before its passes can count."""
        best = fitting[0]
        tallies = self._evidence.get_tallies(best.name)
        tally, failures = tallies[index], sum_tallies(tallies).failures
        if not self._evidence.is_proven(best.name):
            # That is worth it only if the commit can be tested at all.
            return self.bad_end if self._list_proven(fitting) or tally.passes else index, best
        # After few failures, most faults seem needed.
        is_too_strict = tally.lacking > max(MAX_UNSTARTED_RUNS * (1 + tally.passes), failures)
        may_learn = tallies[-1].runs < MAX_BATCHES_UNTIL_FIRST_FAILURE * best.batch_size
        return self.bad_end if is_too_strict and may_learn else index, best

    def _choose_confirming_batch(
        self, ranked: Sequence[Reproducer], pending: Sequence[Step]
    ) -> tuple[int, Reproducer] | None:
        """Returns None if it has nothing to add, so that the model chooses."""
        group, confirmation = self._find_likeliest_group(self._estimate.probabilities), self.state.confirmation
        suspect, parent = group[-1], group.start - 1
        if not (confirmation or self._is_worth_confirming(group)):
            return None
        usable = self._list_usable(suspect, parent)
        best = next(each for each in ranked if each in usable)
        if confirmation is None:
            return self.bad_end, best  # No proven reproducer fits both.
        reproducer = next(each for each in ranked if each.name == confirmation.reproducer)

        def count_pending(index: int, used: Reproducer) -> int:
            return sum(step[:2] == (index, used) for step in pending) * used.batch_size

        if (opinion := self._find_second_opinion()) and count_pending(parent, opinion[0]) < opinion[1]:
            return parent, opinion[0]
        if confirming.does_hold(confirmation, self._error):
            index = confirming.choose_check_of_forms(self._evidence, suspect, self.bad_end)
            if index == suspect:  # The check ends only with failures, and another reproducer may bring none there.
                return suspect, reproducer
            return (index, self._rank(self._list_proven(self._list_usable(index)))[0]) if index else None
        if not self._evidence.is_proven(best.name):
            return self.bad_end, best
        counts = (count_pending(index, reproducer) for index in (suspect, parent))
        return suspect if confirming.is_turn_of_suspect(confirmation, self._error, *counts) else parent, reproducer

    def _find_second_opinion(self) -> tuple[Reproducer, int] | None:
        assert self.state.confirmation
        parent = self._find_likeliest_group(self._estimate.probabilities).start - 1
        others = [each for each in self._list_usable(parent) if each.name != self.state.confirmation.reproducer]
        return confirming.find_second_opinion(others, self._evidence, parent)

    def _is_other_failure(self, signature: str) -> bool:
        """An undecided anomaly may be this failure, as when a run has stopped at it."""
        is_doubtful = get_anomaly_type(signature).is_undecided and may_be_same(self.target.failure.signature, signature)
        return not (is_doubtful or self._evidence.is_followed(signature))

    def _update(self) -> list[str]:
        """Draws all conclusions from the trials. Returns how the search has changed its course."""
        remarks = []
        self._weigh_evidence()
        if self._adopt_related_form():
            remarks.append(f"following the related failure {self.target.failure.signature}")
        if not self._is_rise_the_answer and self._is_origin_hidden():
            self.state.follows_rise = True
            self.state.confirmation, self.state.rise = self.state.rise or self.state.confirmation, None
            self._weigh_evidence()
            remarks.append("the failure is older, but was much rarer: searching for the commit that made it frequent")
        first_failed = next((index for index, commit in enumerate(self.commits) if commit.failures), self.bad_end)
        if self._evidence.other_forms and confirming.are_forms_another_bug(self._evidence, first_failed, self.bad_end):
            self.state.ignores_other_forms, self.state.confirmation = True, None
            self._weigh_evidence()
            remarks.append("the related failures seem to be another bug, and no longer count")
        if self._skip_branch_if_base_is_bad():
            self._weigh_evidence()
        self._update_confirmation()
        if self._seeks_rise and self._is_suspect_confirmed():
            self.state.rise, self.state.confirmation = self.state.confirmation, None
            self.state.risen_forms = self._evidence.other_forms
            return [*remarks, "the suspect made the failure frequent: searching for its origin", *self._update()]
        if self.state.merge is None:
            names = (each.name for each in self.reproducers)
            self.state.jump = confirming.find_jump(self.commits, self._evidence, names, self.state.jump)
        if self._has_reused_builds and self._is_reuse_in_doubt():
            self.state.needs_clean_builds, self.state.follows_rise, self.state.confirmation = True, False, None
            self.state.rise, self.state.risen_forms = None, ()
            self.commits = separate_twins(self.commits)
            for commit in self.commits:
                commit.trials = [trial for trial in commit.trials if not trial.is_reused]
            return [*remarks, "a reused build may be wrong: starting again with clean builds", *self._update()]
        return remarks

    def _is_origin_hidden(self) -> bool:
        if self.state.rise and self.commits[0].failures:
            return True
        return any(
            has_hidden_origin(self._evidence.get_tallies(each.name), each.batch_size) for each in self.reproducers
        )

    def _is_suspect_confirmed(self) -> bool:
        confirmation, probabilities = self.state.confirmation, self._estimate.probabilities
        is_likely = probabilities[self._find_likeliest_group(probabilities)].sum() >= 1 - self._error
        return bool(is_likely and confirmation and confirming.does_hold(confirmation, self._error))

    def _judge_trials(self) -> None:
        self._evidence = FailureEvidence(self.commits, self.target.failure.signature, self.state, self._spec.is_renamed)

    def _weigh_evidence(self) -> None:
        self._judge_trials()
        evidence, proven = self._evidence, self._list_proven(self.reproducers)
        for index, commit in enumerate(self.commits):
            total = evidence.count_trials(index, commit.trials)
            commit.failures = total.failures
            commit.passes = sum_tallies(evidence.get_tallies(each.name)[index] for each in proven).passes
            commit.unjudged = total.runs - commit.failures - commit.passes
            if not commit.is_excluded:
                reason = commit.problem or "no run has tested the failure"
                commit.skip_reason = "" if self._list_usable(index) else reason
        rise = self.find_index(self.state.rise.commit) if self.state.rise else None
        if rise is not None and not any(commit.failures for commit in self.commits[:rise]):
            rise = self.state.rise = None  # The earlier failures have turned out to be another bug.
        self._seeks_rise = not (rise or self._is_rise_the_answer) and any(
            may_have_risen(evidence.get_tallies(each.name)) for each in proven
        )
        priors = _assign_priors(self.commits, self._spec)
        self._estimate = FailureEstimate(
            priors, evidence, proven, self._spec.usual_rate, may_fail_anywhere=self._may_fail_anywhere, rise=rise
        )

    def _is_worth_confirming(self, group: range) -> bool:
        threshold = CONFIRMATION_START_AFTER_REUSE if self._has_reused_builds else CONFIRMATION_START
        is_likely = self._estimate.probabilities[group].sum() >= min(threshold, 1 - self._error)
        return bool(group.start and not self._has_base(group) and is_likely and self.commits[group[-1]].failures)

    def _update_confirmation(self) -> None:
        """Starts, keeps or ends it. One that holds keeps its reproducer."""
        probabilities, earlier = self._estimate.probabilities, self.state.confirmation
        group = self._find_likeliest_group(probabilities)
        suspect, parent = group[-1], group.start - 1
        pair = self.commits[suspect].commit, self.commits[parent].last_commit
        if earlier and ((earlier.commit, earlier.parent) != pair or probabilities[group].sum() < CONFIRMATION_STOP):
            self.state.confirmation = earlier = None
        if not (earlier or self._is_worth_confirming(group)):
            return
        usable = self._list_usable(suspect, parent)
        proven = self._list_proven(usable)
        names = [each.name for each in proven]
        if not names:
            self.state.confirmation = None
            if not usable:
                self.skip_commit(parent, "no reproducer fits both this commit and the next one")
        elif not (earlier and earlier.reproducer in names and confirming.does_hold(earlier, self._error)):
            best = self._rank(proven)[0].name
            if not (earlier and earlier.reproducer == best):
                self.state.confirmation = Confirmation(*pair, best)

    def _is_reuse_in_doubt(self) -> bool:
        has_no_suspect = self._conclude_range().state in {BisectionState.OLDER, BisectionState.IMPOSSIBLE}
        commits = enumerate(self.commits)
        return has_no_suspect or any(confirming.has_reuse_misled(*each, self._evidence) for each in commits)

    def _adopt_related_form(self) -> bool:
        """Switches to the commonest related form that only the bad end has, if the failure itself stays away."""
        is_hopeless = not self.target.is_exact or not self._list_usable()
        if (
            not (self._spec.may_adopt_related_form and is_hopeless and self.commits[0].trials)
            or self.commits[-1].failures
        ):
            return False
        forms = [form for form, _ in self._related_forms.most_common() if not self._evidence.is_at_good_end(form)]
        if forms:
            self.target.failure = Failure(forms[0])
            self._related_forms.clear()
            self._weigh_evidence()
        return bool(forms)


def _assign_priors(commits: Sequence[CommitEvidence], spec: FailureSearchSpec) -> Probabilities:
    """One bug often has several signatures, so the culprit of another failure is as suspect as all other commits."""
    older = spec.older_prior or 1 / len(commits)
    weights = np.array([len(commits) if each.commit in spec.culprits else 1 for each in commits[1:]])
    return np.append(older, (1 - older) * weights / weights.sum())
