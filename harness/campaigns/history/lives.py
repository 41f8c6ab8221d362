"""Derives the *life* of each failure from a campaign's nights and today's marks: its periods (`periods.py`).

The pages, `triage`, summary.md and the bisections all read this record, and nothing stores it. A life has the id of its
failure group. One anomaly can have two bugs, so the sightings under each mark have periods of their own, and so do
those that a mark did not cover.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from splitbrain.harness.adapters.build_identity import BuildIdentity
from splitbrain.harness.campaigns.bisection.record import BISECTION_VERSION, read_bisections
from splitbrain.harness.campaigns.failure_groups import CampaignSummary, GroupSummary
from splitbrain.harness.campaigns.history.commits import CommitRange, find_commits_between
from splitbrain.harness.campaigns.history.periods import NightRuns, Period, StoredBisection, split_into_periods
from splitbrain.harness.campaigns.history.records import CombinationRuns, covers_signature
from splitbrain.harness.campaigns.sightings import GroupStatus, TargetSighting
from splitbrain.harness.diagnosis.conditions import Condition
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.diagnosis.marks import KnownFailure
from splitbrain.harness.diagnosis.presence import SoughtFailure

FindMark = Callable[[TargetSighting], KnownFailure | None]


@dataclass(frozen=True, eq=False)
class Life:
    id: str
    signature: str
    periods: list[Period]  # in the order of their beginnings
    nights: Sequence[CampaignSummary]  # of the whole campaign, the oldest first

    @property
    def current_periods(self) -> list[Period]:
        """Leaves out those that a later one has followed, or that now count under another failure."""
        return [each for each in self.periods if each.end_before >= len(self.nights) and each.group.id == self.id]

    def is_seen_tonight(self, period: Period) -> bool:
        return period.last.number == len(self.nights) - 1

    def find_period(self, group: GroupSummary) -> Period:
        """Returns the period that gives one of tonight's groups its status."""
        is_known = group.status in {GroupStatus.KNOWN, GroupStatus.RISEN}
        seen = filter(self.is_seen_tonight, reversed(self.periods))
        return min(seen, key=lambda each: is_known != bool(each.mark and each.mark.status == GroupStatus.KNOWN.value))

    def find_commits(self, base: BuildIdentity, head: BuildIdentity) -> CommitRange | None:
        return find_commits_between((each for night in self.nights for each in night.commit_ranges), base, head)


@dataclass(frozen=True)
class _Match:
    """The sightings of a life in one group of one night."""

    number: int
    group: GroupSummary
    positions: list[int]  # in the group's sightings

    @property
    def sightings(self) -> list[TargetSighting]:
        return [self.group.sightings[position] for position in self.positions]


def derive_lives(results: Path, nights: Sequence[CampaignSummary], known: Sequence[KnownFailure]) -> dict[str, Life]:
    """`nights` are those of one campaign, the oldest first. Returns the lives by their ids."""
    latest = {group.id: group for night in nights for group in night.groups}
    bisections = _list_bisections(results, nights) if latest else []

    @cache
    def find_mark(sighting: TargetSighting) -> KnownFailure | None:
        return next(iter(sighting.find_entries(known)), None)

    return {key: _derive_life(group, nights, bisections, find_mark) for key, group in latest.items()}


def _derive_life(
    latest: GroupSummary, nights: Sequence[CampaignSummary], bisections: Sequence[StoredBisection], find_mark: FindMark
) -> Life:
    matches = list(_match_groups(latest, nights))
    signatures = {each.failure.signature for match in matches for each in match.sightings}
    own = [each for each in bisections if each.bisection.signature in signatures]
    periods = [
        period
        for mark, marked in _split_by_mark(matches, find_mark).items()
        for period in split_into_periods(mark, list(_count_runs(nights, marked)), own)
    ]
    periods.sort(key=lambda period: period.first.number)
    for stored in own:
        if period := _find_subject(periods, stored):
            period.bisections.append(stored)
    return Life(latest.id, latest.signature, periods, nights)


def _match_groups(latest: GroupSummary, nights: Sequence[CampaignSummary]) -> Iterator[_Match]:
    """In a night without a group of its own, the failure may be a form of another one."""
    own_forms = (each.failure for each in latest.sightings if each.failure.signature == latest.signature)
    former = {name for failure in own_forms for name in failure.all_signatures}

    covers = cache(covers_signature)

    def is_same(seen: Failure, group: GroupSummary) -> bool:
        """Release 1.3 and earlier, whose groups have no counts, had other and wider names for some failures."""
        if not group.sighting_counts and (seen.signature in former or covers(seen.signature, latest.signature)):
            return True
        names = seen.all_signatures if not latest.sighting_counts else [seen.signature]
        return any(covers(latest.signature, name) for name in names)

    for number, night in enumerate(nights):
        if own := next((group for group in night.groups if group.id == latest.id), None):
            yield _Match(number, own, list(range(len(own.sightings))))
            continue
        for group in night.groups:
            if positions := [index for index, each in enumerate(group.sightings) if is_same(each.failure, group)]:
                yield _Match(number, group, positions)


def _split_by_mark(matches: Sequence[_Match], find_mark: FindMark) -> dict[KnownFailure | None, list[_Match]]:
    """Before a failure was marked, nothing told its sightings apart. Those all go to its first mark."""
    marks = (find_mark(each) for match in matches for each in match.sightings)
    first_mark = next(filter(None, marks), None)
    split: dict[KnownFailure | None, list[_Match]] = {}
    for match in matches:
        is_told_apart = match.group.differences or match is matches[-1]
        positions: dict[KnownFailure | None, list[int]] = {}
        for position, sighting in zip(match.positions, match.sightings, strict=True):
            positions.setdefault(find_mark(sighting) or (None if is_told_apart else first_mark), []).append(position)
        for mark, own in positions.items():
            split.setdefault(mark, []).append(_Match(match.number, match.group, own))
    return split


def _count_runs(nights: Sequence[CampaignSummary], matches: Sequence[_Match]) -> Iterator[NightRuns]:
    sightings = [each for match in matches for each in match.sightings]
    signatures = {each.failure.signature for each in sightings}
    common: frozenset[Condition] = frozenset.intersection(*(each.failure.conditions.expand() for each in sightings))
    anywhere = SoughtFailure(tuple(map(Failure, sorted(signatures))), possible_needs=common)
    # The search prefers untried crash points, so that it may not return to those of a failure for many nights.
    points = frozenset(each.crash_point for each in sightings)
    sought = anywhere._replace(crash_points=points) if all(points) else anywhere
    by_night: dict[int, list[_Match]] = {}
    for match in matches:
        by_night.setdefault(match.number, []).append(match)
    for number, night in enumerate(nights):
        own = by_night.get(number, [])
        is_hidden = not own and not signatures.isdisjoint(night.symptoms)  # It was there, behind another failure.
        # The first releases have not stored their combinations, nor which of them had a failure.
        combinations = night.combinations or [CombinationRuns("", "", BuildIdentity(), night.runs, 0, [])]
        counts = [
            [(match.group, count) for match in own if (count := _count_failed(match, runs)) is not None]
            for runs in combinations
        ]
        if own and not any(counts):
            counts[0] = [(own[0].group, 0)]
        for runs, seen in zip(combinations, counts, strict=True):
            failed = min(sum(count for _, count in seen), runs.count_failed(signatures)) if seen else 0
            able = able_anywhere = 0 if is_hidden else max(failed, runs.count_able(anywhere))
            if able and sought.crash_points:
                able = max(failed, runs.count_able(sought))
            group = seen[0][0] if seen else None
            yield NightRuns(number, night, runs, failed, able, able_anywhere, group, sought.crash_points)


def _count_failed(match: _Match, runs: CombinationRuns) -> int | None:
    """Returns None if the failure was not seen in that combination."""
    group = match.group
    with_signature = runs.count_failed({each.failure.signature for each in match.sightings})
    if not group.sighting_counts:  # Release 1.3 and earlier
        return with_signature or None
    by_combination = [group.sighting_counts[position] for position in match.positions]
    counts = [each[runs.combination] for each in by_combination if runs.combination in each]
    is_of_other_build = any(counts) and not with_signature
    return None if is_of_other_build or not counts else sum(counts)


def _list_bisections(results: Path, nights: Sequence[CampaignSummary]) -> list[StoredBisection]:
    """Each night repeats the bisections that it has continued. The answers of release 1.3 have lapsed."""
    latest: dict[tuple[object, ...], StoredBisection] = {}
    for number, night in enumerate(nights):
        for each in read_bisections(results / night.folder):
            if each.version < BISECTION_VERSION and each.commits and not each.is_open:
                continue
            key = each.signature, each.combination, each.status, (each.good, each.bad) if each.commits else number
            latest[key] = StoredBisection(each, latest[key].first_night if key in latest else number, night.folder)
    return [each for each in latest.values() if each.bisection.signature]


def _find_subject(periods: Iterable[Period], stored: StoredBisection) -> Period | None:
    """Of several periods that were seen when it began, a bisection is for the newest."""

    def is_its_sighting(runs: NightRuns) -> bool:
        return runs.number == stored.first_night and stored.bisection.combination in {runs.combination, runs.origin}

    seen = (each for each in periods if any(map(is_its_sighting, each.sightings)))
    return next(reversed(list(seen)), None)
