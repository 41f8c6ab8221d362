"""Judges the runs of a search for a failure. Each is a failure, a pass, or *unjudged*.

A run that shows the failure always counts, also under these signatures:

- a *former* one, which a later commit has renamed;
- *another form*. By chance, a loss also shows as `stale-or-lost`. That counts unless the good end has it too, or the
  runs show another anomaly that it may be.

A run without the failure is a pass only if it could have shown it. Otherwise it would clear a bad commit, and a later
one would get the blame. So a pass requires that

- the check for this failure has finished, and no other failure may have hidden it. An exit may, since its node stays
  down or starts afresh, unless some run has had both;
- the *needed* faults took effect: those that came before the failure in every failed run of its reproducer. A failure
  may have a second, rarer trigger. So the *typical* faults, those of most failed runs, must at least have taken effect
  in some run of this commit.

Each new failure can change which faults are needed and which signatures count, so all runs are judged again.

A reproducer *fits* a commit unless nearly all its runs there are incomplete, or a typical fault never takes effect. For
example, a replay crashes a node when it removes `values.json`. It does not fit the commits that call this file
`state.json`.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from splitbrain.harness.campaigns.bisection.bisected_failure import is_same_signature, may_be_same
from splitbrain.harness.campaigns.bisection.record import CommitEvidence, SearchState, Trial
from splitbrain.harness.campaigns.bisection.renames import are_similar, is_crash
from splitbrain.harness.campaigns.bisection.search import MAX_UNSTARTED_RUNS
from splitbrain.harness.diagnosis.signatures import parse_signature
from splitbrain.harness.outcome import Check

# Like `MAX_UNSTARTED_RUNS`, for runs that another failure has ended. That one may be intermittent too.
MAX_HIDDEN_RUNS = 5
MAX_HIDDEN_RUNS_OF_BAD_END = 15  # Without that end, there is no search.
# Likewise for runs that lack a needed fault, although each of those has taken effect in some run.
MAX_LACKING_RUNS = 30
# A reproducer may have incomplete runs on any commit, or miss a fault. It does not fit if a streak is less likely.
MAX_CHANCE_OF_STREAK = 0.001
MIN_SHARE_OF_TYPICAL_FAULT = 2 / 3
MIN_SHARE_OF_RENAMED_FAILURE = 0.4  # of the suspect's failure rate, which a rename would not have changed

# Takes two commits, and the signature at each. Returns whether the change between them renames it.
IsRenamed = Callable[[str, str, str, str], bool]


@dataclass
class Tally:
    failures: int = 0
    passes: int = 0
    unjudged: int = 0
    hidden: int = 0  # those of the unjudged runs that had another failure
    lacking: int = 0  # those that only lacked a fault
    seconds: float = 0.0

    @property
    def judged(self) -> int:
        return self.failures + self.passes

    @property
    def runs(self) -> int:
        return self.judged + self.unjudged


def sum_tallies(tallies: Iterable[Tally]) -> Tally:
    return Tally(*map(sum, zip(*(vars(tally).values() for tally in tallies), strict=True)))


class FailureEvidence:
    def __init__(
        self, commits: Sequence[CommitEvidence], own_signature: str, state: SearchState, is_renamed: IsRenamed
    ) -> None:
        self._commits = commits
        self._risen_forms = state.risen_forms
        self._is_renamed = is_renamed
        self._sightings: dict[str, list[int]] = defaultdict(list)  # the commits, by signature
        # By reproducer and commit: how many runs had each fault.
        self._effects: dict[str, list[Counter[str]]] = defaultdict(lambda: [Counter() for _ in commits])
        for index, commit in enumerate(commits):
            for signature in sorted({name for trial in commit.trials for name in trial.signatures}):
                self._sightings[signature].append(index)
            for trial in commit.trials:
                self._effects[trial.reproducer][index].update(dict.fromkeys(trial.effects, trial.count))
        self._signatures = self._trace_signatures([own_signature, *state.former_signatures])
        forms = filter(self._is_other_form, self._sightings)
        self.other_forms = () if state.ignores_other_forms else tuple(sorted(forms))
        self._fault_shares = self._measure_faults_of_failures()
        trials = (trial for commit in commits for trial in commit.trials)
        self._companions = {name for trial in trials if self.has_failure(trial) for name in trial.signatures}
        self._tallies: dict[str, list[Tally]] = defaultdict(lambda: [Tally() for _ in commits])
        for index, commit in enumerate(commits):
            for trial in commit.trials:
                self._add_trial(self._tallies[trial.reproducer][index], index, trial)

    @property
    def former_signatures(self) -> tuple[str, ...]:
        return tuple(self._signatures[1:])

    def get_tallies(self, reproducer: str) -> list[Tally]:
        """Returns them by commit."""
        return self._tallies[reproducer]

    def count_trials(self, index: int, trials: Iterable[Trial]) -> Tally:
        tally = Tally()
        for trial in trials:
            self._add_trial(tally, index, trial)
        return tally

    def is_followed(self, signature: str) -> bool:
        return signature in self.other_forms or any(is_same_signature(signature, own) for own in self._signatures)

    def has_failure(self, trial: Trial) -> bool:
        return any(map(self.is_followed, trial.signatures))

    def is_proven(self, reproducer: str) -> bool:
        """Until a reproducer has shown the failure within the range, its passes clear no commit."""
        return any(tally.failures for tally in self._tallies[reproducer][1:])

    def is_at_good_end(self, signature: str) -> bool:
        return 0 in self._sightings.get(signature, ())

    def count_own_signature(self, index: int) -> tuple[int, int]:
        """Returns how many failed runs of the commit had more than another form, and how many have failed."""
        failed = [trial for trial in self._commits[index].trials if self.has_failure(trial)]
        own = (
            trial
            for trial in failed
            if any(self.is_followed(name) and name not in self.other_forms for name in trial.signatures)
        )
        return sum(trial.count for trial in own), sum(trial.count for trial in failed)

    def list_missing_faults(self, index: int, trial: Trial) -> list[str]:
        had = self._effects[trial.reproducer][index]
        shares = self._fault_shares[trial.reproducer].items()
        return [fault for fault, share in shares if fault not in trial.effects and (share == 1 or not had[fault])]

    def does_fit(self, reproducer: str, index: int) -> bool:
        tallies, tally = self._tallies[reproducer], self._tallies[reproducer][index]
        if tally.failures or tally.unjudged < MAX_UNSTARTED_RUNS:
            return True
        usual = sum_tallies(each for each in tallies if each.failures)
        max_hidden = MAX_HIDDEN_RUNS_OF_BAD_END if tally is tallies[-1] else MAX_HIDDEN_RUNS
        max_incomplete = max_hidden if tally.hidden else MAX_UNSTARTED_RUNS
        if incomplete := usual.unjudged - usual.lacking:
            max_incomplete = max(max_incomplete, _compute_unlikely_streak(incomplete, usual.runs))
        if tally.unjudged - tally.lacking >= max_incomplete * (1 + tally.passes + tally.lacking):
            return False
        effects = self._effects[reproducer]
        for fault in (fault for fault in self._fault_shares[reproducer] if not effects[index][fault]):
            runs = sum(each.runs for each, had in zip(tallies, effects, strict=True) if had[fault])
            if tally.lacking >= _compute_unlikely_streak(runs - sum(had[fault] for had in effects), runs):
                return False
        return tally.lacking < MAX_LACKING_RUNS * (1 + tally.passes)

    def find_possible_former_name(self, group: range, rate: float) -> str:
        """Returns a failure that ends where this one begins and may be the same, although no change proves that.

        The last commit of the `group` is the suspect, and fails at this `rate`.
        """
        earlier = self._commits[group.start - 1 : group[-1]]
        trials = [trial for commit in earlier for trial in commit.trials]
        min_count = MIN_SHARE_OF_RENAMED_FAILURE * rate * sum(trial.count for trial in trials)
        own = self._signatures[0]
        for old, seen in self._sightings.items():
            count = sum(trial.count for trial in trials if old in trial.signatures)
            has_ended = seen[-1] < group[-1] and count >= min_count and not self.is_followed(old)
            # A commit can reword an assertion and move it, so any two crashes may be one.
            if has_ended and (are_similar(old, own) or (is_crash(old) and is_crash(own))):
                return old
        return ""

    def _trace_signatures(self, signatures: list[str]) -> list[str]:
        """Adds each signature that ends before a followed one begins, if the change in between renames it."""
        for new in signatures:  # The loop reaches the added ones too, since a failure can be renamed twice.
            if new not in self._sightings:
                continue
            start = self._sightings[new][0]
            for old, (*_, end) in self._sightings.items():
                is_candidate = end < start and old not in signatures and are_similar(old, new)
                if is_candidate and self._is_renamed(self._commits[end].commit, self._commits[start].commit, old, new):
                    signatures.append(old)
        return signatures

    def _may_be_failure(self, signature: str) -> bool:
        """A related anomaly that the good end has too is an older bug, unless it was part of the failure's rise."""
        is_older = self.is_at_good_end(signature) and signature not in self._risen_forms
        return may_be_same(self._signatures[0], signature) and not is_older

    def _may_hide_failure(self, signature: str) -> bool:
        is_exit = parse_signature(signature).rule in {Check.EXIT, Check.ASSERTION}
        return self._may_be_failure(signature) or (is_exit and signature not in self._companions)

    def _is_other_form(self, signature: str) -> bool:
        own = self._signatures[0]
        rivals = (each for each in self._sightings if may_be_same(signature, each) and not are_similar(own, each))
        return signature != own and self._may_be_failure(signature) and not any(rivals)

    def _measure_faults_of_failures(self) -> dict[str, dict[str, float]]:
        """Returns each reproducer's typical faults, with the share of its failed runs that had them."""
        failed: Counter[str] = Counter()
        effects: dict[str, Counter[str]] = defaultdict(Counter)
        for trial in (trial for commit in self._commits for trial in commit.trials if self.has_failure(trial)):
            failed[trial.reproducer] += trial.count
            effects[trial.reproducer].update(dict.fromkeys(trial.effects, trial.count))
        typical: dict[str, dict[str, float]] = defaultdict(dict)
        for name, counts in effects.items():
            shares = ((fault, count / failed[name]) for fault, count in sorted(counts.items()))
            typical[name] = {fault: share for fault, share in shares if share > MIN_SHARE_OF_TYPICAL_FAULT}
        return typical

    def _add_trial(self, tally: Tally, index: int, trial: Trial) -> None:
        tally.seconds += trial.seconds
        if self.has_failure(trial):
            tally.failures += trial.count
        elif not trial.is_complete or any(map(self._may_hide_failure, trial.signatures)):
            tally.unjudged += trial.count
            tally.hidden += trial.count * bool(trial.signatures)
        elif self.list_missing_faults(index, trial):
            tally.unjudged += trial.count
            tally.lacking += trial.count
        else:
            tally.passes += trial.count


def _compute_unlikely_streak(misses: int, runs: int) -> int:
    """Returns how many misses in a row chance would seldom give, by Laplace's rule of succession."""
    return math.ceil(math.log(MAX_CHANCE_OF_STREAK) / math.log((misses + 1) / (runs + 2)))
