"""Says in which state each failure is after a night, and puts its life into words."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from enum import StrEnum
from typing import NamedTuple

from msgspec.structs import replace

from splitbrain.harness.adapters.build_identity import BuildIdentity
from splitbrain.harness.campaigns.bisection.conclusion import BisectionState, Suspect, describe_suspects
from splitbrain.harness.campaigns.bisection.record import Bisection
from splitbrain.harness.campaigns.failure_groups import GroupSummary
from splitbrain.harness.campaigns.history.commits import CommitRange
from splitbrain.harness.campaigns.history.lives import Life
from splitbrain.harness.campaigns.history.periods import NightRuns, Period, StoredBisection
from splitbrain.harness.campaigns.sightings import GroupStatus
from splitbrain.harness.diagnosis.marks import TriageStatus
from splitbrain.harness.util.text import format_count, join_with_and

MINUTE_LENGTH = len("2027-01-03 02:00")
MAX_SCOPE_LENGTH = 24


class State(StrEnum):
    """The most urgent comes first."""

    BACK_AFTER_FIX = "Back after a fix"
    BACK = "Back"
    NEW = "New"
    NOT_FIXED = "Marked as fixed, but still there"
    OPEN = "Still there"
    RISEN = "Known, but more frequent"
    KNOWN = "Known"
    AWAITING = "Marked as fixed"  # since the latest night, which had it
    UNSEEN = "Not seen"
    GONE = "Gone"

    @property
    def fails_night(self) -> bool:
        return self.rank <= State.RISEN.rank

    @property
    def rank(self) -> int:
        return list(State).index(self)


class FailureState(NamedTuple):
    """A period of a life, as of the life's latest night. It is one row of a page."""

    life: Life
    period: Period

    @property
    def group(self) -> GroupSummary:
        return self.period.group

    @property
    def is_marked_fixed(self) -> bool:
        return self.period.mark is not None and self.period.mark.status == TriageStatus.FIXED

    @property
    def state(self) -> State:
        period, status = self.period, self.group.status
        if not self.life.is_seen_tonight(period):
            return State.GONE if period.is_gone else State.UNSEEN
        if self.is_marked_fixed:
            if status != GroupStatus.BACK:
                return State.AWAITING
            return State.BACK_AFTER_FIX if period.is_return or period.night_count == 1 else State.NOT_FIXED
        if period.mark:
            return State.RISEN if status == GroupStatus.RISEN else State.KNOWN
        if period.night_count > 1:
            return State.OPEN
        return State.BACK if period.is_return else State.NEW

    @property
    def is_over(self) -> bool:
        """Whether it is gone, or is marked as fixed and stays away. No bisection goes on then."""
        return self.state is State.GONE or (self.is_marked_fixed and self.state is State.UNSEEN)

    @property
    def is_partly_gone(self) -> bool:
        """Whether it is gone, but a failure that looks the same is not."""
        return self.state is State.GONE and not all(each.is_gone for each in self.life.current_periods)

    @property
    def label(self) -> str:
        if self.is_partly_gone:
            return "Partly gone"
        return "Fixed" if self.state is State.GONE and self.is_marked_fixed else self.state

    @property
    def tone(self) -> str:
        """The outcome whose colour it has."""
        if self.state.fails_night:
            return "inconclusive" if self.group.is_unexplained else "violation"
        return "pass" if self.state is State.GONE else "infrastructure"

    @property
    def stored_bisection(self) -> StoredBisection | None:
        """That of the rise if the night is red for one, and otherwise that of the failure's origin."""
        return self.period.find_rise(is_new=True) if self.state is State.RISEN else self.period.find_origin()

    @property
    def bisection(self) -> Bisection | None:
        stored = self.stored_bisection
        if stored is None and self.state is State.KNOWN:  # A rise that was accepted, or is not as clear tonight
            rise = self.period.find_rise(is_new=False)
            stored = rise if rise and rise.bisection.culprit else None
        return self.update_outlook(stored.bisection) if stored else None

    def update_outlook(self, bisection: Bisection) -> Bisection:
        """A night says how its bisection goes on, but a mark may have changed that since."""
        if self.state is State.AWAITING and bisection.state == BisectionState.UNFINISHED:
            return replace(bisection, reason="it goes on only if the failure comes again")
        return bisection

    @property
    def culprit(self) -> Suspect | None:
        return self.bisection.culprit if self.bisection else None

    @property
    def tonight(self) -> list[NightRuns]:
        count, period = len(self.life.nights), self.period
        combinations = period.combinations if self.life.is_seen_tonight(period) else period.count_by_combination()
        return list(period.select(count - 2, count, combinations))

    @property
    def is_news(self) -> bool:
        """Whether tonight's runs have shown it, or have added to the evidence that it is gone."""
        if self.state is State.GONE:
            return self.period.gone_in == len(self.life.nights) - 1
        return any(each.runs.judged or each.group for each in self.tonight)

    @property
    def commit_range(self) -> tuple[str, str] | None:
        """Returns a good and a bad commit. It takes all the clean runs to vouch for a commit, so that is the oldest."""
        good = [each.build.commit for each in self.period.clean_before if _is_commit(each.build)]
        bad = [build.commit for build in self._first_builds if _is_commit(build)]
        return (good[-1], bad[0]) if good and len(bad) == 1 else None

    @property
    def suspects(self) -> CommitRange | None:
        """The commits since the last clean build, unless a bisection knows better."""
        if self.commit_range is None or has_result(self.bisection):
            return None
        return self.life.find_commits(*map(BuildIdentity, self.commit_range))

    @property
    def fixes(self) -> CommitRange | None:
        """The commits between the last sighting and the clean builds."""
        clean = self.period.convincing_after
        return self.life.find_commits(self.period.last.build, clean[-1].build) if clean else None

    @property
    def first_seen(self) -> str:
        return self._format_night(self.period.first, self._first_builds)

    @property
    def last_without(self) -> str:
        clean = self.period.clean_before
        return self._format_night(clean[0], [clean[0].build]) if clean else ""

    def count_tonight(self) -> str:
        """Returns a text such as "8 of 8 runs (partition)", with what tells these runs from the night's others."""
        tonight = self.tonight
        if tonight and not self.life.nights[-1].combinations:  # The first releases have not stored them.
            return format_count(self.group.runs, "run")
        own = {each.combination for each in tonight if not each.runs.recheck}
        others = {each.combination for each in self.life.nights[-1].combinations if not each.recheck} - own
        if not own or not others:
            return count_failed(tonight)
        keys = {each.combination: each.key for each in self.life.nights[-1].combinations if each.key}
        if len(own) == 1 and keys:
            parts = keys[min(own)].parts
            lacking = [set(parts).difference(keys[other].parts) for other in others]
            scope = ", ".join(part for part in parts if any(part in each for each in lacking))
            if all(lacking) and len(scope) <= MAX_SCOPE_LENGTH:
                return f"{count_failed(tonight)} ({scope})"
        return f"{count_failed(tonight)} ({len(own)} of {len(own | others)} combinations)"

    def describe_state(self) -> str:
        """Returns the one fact that matters most now."""
        if self.state in {State.GONE, State.UNSEEN}:
            return self.describe_end()
        if self.bisection and has_result(self.bisection):
            return self.bisection.summarize()
        if self.state is State.RISEN:
            return "".join(self.group.differences[-1:])
        return self.describe_start()[0]

    def describe_origin(self) -> list[str]:
        """A bisection that has any result says more than the nights."""
        bisection = self.bisection
        lines = [] if has_result(bisection) else self.describe_start()
        if bisection:
            lines += [bisection.describe(), *(f"also left: {each}" for each in bisection.omitted_commits)]
        return lines + self.describe_jump()

    def describe_jump(self) -> list[str]:
        """Returns at most one line. A known failure has a usual rate instead, and a rise gets its own bisection."""
        if self.state not in {State.OPEN, State.NOT_FIXED}:
            return []
        for before, since in filter(None, map(self.period.split_at_jump, self.period.combinations)):
            night = self._format_night(since[0], [since[0].build])
            earlier = f"{sum(each.failed for each in before):,} of {sum(each.runs.judged for each in before):,}"
            scope = f" in {since[0].combination}" if len(self.period.combinations) > 1 else ""
            return [f"a second bug may have come{scope} on {night}: {count_failed(since)}, and {earlier} before"]
        return []

    def describe_start(self) -> list[str]:
        period = self.period
        lines = [f"{'back' if period.is_return else 'first seen'} on {self.first_seen}"]
        if lucky_runs := period.lucky_runs_before:
            lines.append(f"{format_count(lucky_runs, 'earlier run')} of the same build did not show it")
        if clean := period.clean_before:
            when = "on" if len({each.number for each in clean}) == 1 else "up to"
            doubt = "" if period.has_clear_start else ", too few to rule it out"
            lines.append(f"before that, not seen in {_count_able(clean)} {when} {self.last_without}{doubt}")
        elif not lucky_runs:
            lines.append("no night before that is known to have tested it in the same combination, so it may be older")
        return lines

    def describe_end(self) -> str:
        period, clean = self.period, self.period.clean_after
        last_seen = f"last seen on {self._format_night(period.last, [period.last.build])}"
        if convincing := period.convincing_after:
            since = self._format_night(convincing[0], [convincing[0].build])
            before, after = count_failed(period.runs_during), _count_able(clean)
            parts = [f"gone since {since}: it was in {before}, and in none of {after} after that"]
            if self.is_partly_gone and period in self.life.current_periods:
                parts.append("other runs still have a failure that looks the same")
            if period.last.build and period.last.build == convincing[0].build:
                parts.append("the build has the same name as before")
            if unrun := [name for name in period.origins if all(each.origin != name for each in clean)]:
                parts.append(f"not tested since: {join_with_and(unrun)}")
            return "; ".join(parts)
        if clean:
            return f"{last_seen}; not in {_count_able(clean)} since, too few to tell whether it is gone"
        later = list(period.select(period.last.number, period.end_before, period.combinations))
        if any(each.able for each in later):
            return f"{last_seen}; not in {_count_able(later)} since, but those were of a build that has it"
        if any(each.able_anywhere for each in later):
            points = " or ".join(f"`{point}`" for point in sorted(period.last.crash_points))
            return f"{last_seen}; no run since has crashed a node at {points}, which it has followed"
        if later:
            return f"{last_seen}; the runs since have avoided it, or another failure may have hidden it"
        return f"{last_seen}; its combination has not run since"

    @property
    def _first_builds(self) -> list[BuildIdentity]:
        first = (each for each in self.period.sightings if each.number == self.period.first.number)
        return list(dict.fromkeys(each.build for each in first if each.build))

    def _format_night(self, runs: NightRuns, builds: Iterable[BuildIdentity]) -> str:
        """Shows the seconds only if a neighbouring night began in the same minute."""
        began, nights = runs.night.began, self.life.nights[max(0, runs.number - 1) : runs.number + 2]
        is_close = sum(each.began[:MINUTE_LENGTH] == began[:MINUTE_LENGTH] for each in nights) > 1
        start = began if is_close else began[:MINUTE_LENGTH]
        labels = [build.label for build in builds if build]
        return f"{start} (build {join_with_and(labels)})" if labels else start


def list_failures(lives: Iterable[Life]) -> list[FailureState]:
    """Violations come before unexplained failures, and those whose commit is known or likely first among them."""

    def rank(failure: FailureState) -> tuple[object, ...]:
        state, failed = failure.state, sum(each.failed for each in failure.tonight)
        if state.fails_night:
            bisection = failure.bisection
            has_suspect = bisection and (bisection.has_likely_suspect or bisection.search.jump)
            origin = failure.culprit is None, not has_suspect
            return 0, failure.group.is_unexplained, origin, -failed, failure.life.signature
        return state.rank, -failure.period.last.number, -failed, failure.life.signature

    return sorted((FailureState(life, period) for life in lives for period in life.current_periods), key=rank)


def list_events(life: Life) -> Iterator[str]:
    """Yields the history of a life in a few lines, the oldest first."""
    for failure in (FailureState(life, period) for period in life.periods):
        period = failure.period
        nights = f" in {period.night_count} nights" if period.night_count > 1 else ""
        yield f"{failure.describe_start()[0]}, and in {count_failed(period.runs_during)}{nights}"
        for bisection in (each.bisection for each in period.bisections if has_result(each.bisection)):
            if failure.is_over and bisection.state == BisectionState.UNFINISHED and bisection.suspects:
                yield f"the failure went away before its bisection had ended: {describe_suspects(bisection.suspects)}"
            else:
                yield failure.update_outlook(bisection).describe()
        if not life.is_seen_tonight(period):
            fixes = failure.fixes if period is not life.periods[-1] else None  # The page lists those of the last one.
            yield failure.describe_end() + (f"; commits in between: {fixes.describe()}" if fixes else "")


def count_failed(runs: Sequence[NightRuns]) -> str:
    """Returns a text such as "1 of 30 runs and 5 of 9 rechecks". As everywhere, only the runs with a verdict count."""
    return " and ".join(
        f"{sum(each.failed for each in own):,} of {format_count(sum(each.runs.judged for each in own), noun)}"
        for noun, own in _split_off_rechecks(runs).items()
    )


def _split_off_rechecks(runs: Iterable[NightRuns]) -> dict[str, list[NightRuns]]:
    by_noun: dict[str, list[NightRuns]] = {}
    for each in sorted(runs, key=lambda each: bool(each.runs.recheck)):
        by_noun.setdefault("recheck" if each.runs.recheck else "run", []).append(each)
    return by_noun or {"run": []}


def has_result(bisection: Bisection | None) -> bool:
    return bisection is not None and bisection.state != BisectionState.IMPOSSIBLE


def _count_able(runs: Iterable[NightRuns]) -> str:
    parts = _split_off_rechecks(runs).items()
    return " and ".join(format_count(sum(each.able for each in own), noun) for noun, own in parts)


def _is_commit(build: BuildIdentity) -> bool:
    return bool(build.commit) and not build.dirty
