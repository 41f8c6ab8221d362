"""Decides how marking a group changes the entries of known failures.

A new mark has only the settings that the user fixed. It is *widened* by each marked sighting that it does not cover,
and *narrowed* by each condition that the evidence supports. A provisional entry remembers in `seen_with` what all its
marked sightings had in common, and is never narrowed beyond that, even when their runs are long forgotten.

An unexplained failure gets an entry of its own, so that marking it never widens what is known about violations.

A setting is *transient* if each night has another value, as with the path to a nightly build. Widening drops it.
"""

from __future__ import annotations

import datetime as dt
from collections.abc import Iterable, Sequence
from functools import reduce

from msgspec.structs import replace

from splitbrain.harness.adapters.declarations.varied_settings import extract_option_names
from splitbrain.harness.campaigns.failure_groups import GroupSummary
from splitbrain.harness.campaigns.observations import TargetObservations, drop_nights_after_fix, learn_from_nights
from splitbrain.harness.campaigns.rates import Sample, find_rises, update_rates
from splitbrain.harness.campaigns.sightings import Target, TargetSighting
from splitbrain.harness.diagnosis.conditions import ConditionSet, select_settings
from splitbrain.harness.diagnosis.failure import Match, list_other_forms, needs_conditions
from splitbrain.harness.diagnosis.marks import KnownFailure, TriageStatus

NO_EVIDENCE = "none yet for further conditions"


class Marker:
    def __init__(
        self,
        known: Sequence[KnownFailure],
        nights: Sequence[TargetObservations],
        note: str = "",
        targets: Sequence[Target] = (),
    ) -> None:
        """`targets` are those of the campaign that is being marked."""
        self.entries = dict(enumerate(known))  # by their position in the file
        self.marked: set[int] = set()
        self._original_entries = dict(self.entries)
        self._next_position = len(known)
        self._nights = nights
        self._note = note
        self._named: dict[int, set[str]] = {}  # the forms whose ids the user gave, by the position of their entry
        self._targets = targets

    @property
    def has_changes(self) -> bool:
        return self.entries != self._original_entries

    def mark_group(self, group: GroupSummary, status: TriageStatus, *, is_named: bool) -> None:
        """`is_named` says that the user gave the group's id, which alone may limit an unconditional entry."""
        known, forms = list(self.entries.values()), {each.failure.signature for each in group.sightings}
        sightings = [replace(each, failure=each.find_marked_failure(known)) for each in group.sightings]
        group = replace(group, sightings=sightings)
        earlier_positions = set(self.entries)
        withdrawn = self._withdraw_opposite_marks(group, status)
        sightings_by_entry: dict[tuple[int | None, bool], list[TargetSighting]] = {}
        for sighting in group.sightings:
            key = self._find_entry(group, sighting, status), _needs_unexplained_entry(group, sighting, status)
            sightings_by_entry.setdefault(key, []).append(sighting)
        for (position, _), sightings in sightings_by_entry.items():
            if position is None:
                entry = _make_entry(group, sightings, status, withdrawn)
                # An entry that changes its status keeps its place in the file, and with it the user's comments.
                place = min(earlier_positions - self.entries.keys(), default=self._next_position)
                self._store(place, self._spare_other_sizes(entry, sightings, withdrawn))
                self._next_position = max(self._next_position, place + 1)
                continue
            entry = self.entries[position]
            if is_named:
                self._named.setdefault(position, set()).update(forms)
            if is_named and entry.is_unconditional:
                entry = _limit_to_fixed_settings(entry, sightings)
            for name in sorted(extract_option_names(entry.settings)):
                if self._is_transient(name, entry, sightings):
                    entry = _drop_setting(entry, name)
            self._store(position, reduce(_widen_entry, sightings, entry))

    def mark_entry_as_fixed(self, position: int) -> None:
        """For a failure whose runs are gone."""
        entry = self.entries[position]
        if entry.status == TriageStatus.KNOWN:
            also = tuple(name for name in entry.also if name not in list_other_forms(entry.signature))
            today = dt.datetime.now(dt.UTC).date()
            entry = entry.with_conditions(entry.conditions)
            entry = replace(entry, status=TriageStatus.FIXED, also=also, since=today, nodes=(), rates=())
            entry = entry.as_proven()
        self._store(position, entry)

    def narrow_marks(self, *, include_unmarked: bool) -> None:
        for position, entry in self.entries.items():
            if position in self.marked or (include_unmarked and entry.status == TriageStatus.KNOWN):
                self.entries[position] = narrow_entry(entry, self._nights)
                if self.entries[position] != entry:
                    self.marked.add(position)

    def learn_rates(self, samples: Sequence[Sample]) -> None:
        """Only a group's id raises a usual rate, so that marking all failures every morning hides no slow rise."""
        for position in self.marked:
            entry = self.entries[position]
            if position not in self._named and not entry.knows_sites:
                continue
            # The mark of an identified crash has no conditions, but its rate depends on them.
            needs = entry.conditions if entry.faults else learn_from_nights(entry.signatures, self._nights).conditions
            fixed = extract_option_names([setting for each in samples for setting in each.target.settings])
            needs, covered = (_omit_settings(each, fixed) for each in (needs, entry.conditions))
            named = self._named.get(position)
            risen = {name for rise in find_rises([entry], samples) for name in rise.signatures}
            accepts_rise = named is not None and (not risen or bool(risen & named))
            rates = update_rates(entry, samples, needs, covered, accepts_rise=accepts_rise)
            self.entries[position] = replace(entry, rates=rates)

    def _is_transient(self, name: str, entry: KnownFailure, sightings: Sequence[TargetSighting]) -> bool:
        marked = set(select_settings(entry.settings, {name}))
        failing = _collect_values(name, (sighting.target for sighting in sightings))
        if not failing or failing & marked or _collect_values(name, self._targets) - failing:
            return False
        # A single value that this campaign never had may belong to another campaign with the same file of marks.
        return len(marked) > 1 or marked <= _collect_values(name, (night.target for night in self._nights))

    def _spare_other_sizes(
        self, entry: KnownFailure, sightings: Sequence[TargetSighting], withdrawn: Sequence[KnownFailure]
    ) -> KnownFailure:
        """A fixed entry overrules known ones. So it covers all sizes of cluster only if none stays known."""
        stays_known = any(
            other.status == TriageStatus.KNOWN
            and not other.allows_nodes(sighting.target.nodes)
            and other.is_about(sighting.failure.signature)
            for other in self.entries.values()
            for sighting in sightings
        )
        if entry.status == TriageStatus.KNOWN or not stays_known:
            return entry
        sizes = {sighting.target.nodes for sighting in sightings}.union(*(old.nodes for old in withdrawn))
        return replace(entry, nodes=tuple(sorted(sizes - {0})))

    def _store(self, position: int, entry: KnownFailure) -> None:
        self.entries[position] = replace(entry, note=self._note or entry.note)
        self.marked.add(position)

    def _withdraw_opposite_marks(self, group: GroupSummary, status: TriageStatus) -> list[KnownFailure]:
        """Takes the group out of the entries with the other status that cover it, and returns them as they were."""
        withdrawn, planted = [], _list_planted_builds(group)
        own_builds = {sighting.target.name for sighting in group.sightings}
        for position, entry in list(self.entries.items()):
            covered = {sighting.failure.signature for sighting in group.sightings if _covers(entry, sighting)}
            if entry.status == status or (planted and not entry.planted) or covered.isdisjoint(entry.own_signatures):
                continue
            withdrawn.append(entry)
            if builds := tuple(build for build in entry.planted if build not in own_builds):
                self.entries[position] = replace(entry, planted=builds)
            elif others := sorted(entry.own_signatures - covered):
                self.entries[position] = replace(entry, signature=others[0], also=tuple(others[1:]))
            else:
                del self.entries[position]
                self.marked.discard(position)
        return withdrawn

    def _find_entry(self, group: GroupSummary, sighting: TargetSighting, status: TriageStatus) -> int | None:
        """Returns the position of the entry that covers the sighting, or else of the nearest one for its failure."""
        failure, build = sighting.failure, sighting.target.name
        ranked = []
        for position, entry in self.entries.items():
            if entry.status != status or not (
                build in entry.planted if entry.planted else not _list_planted_builds(group)
            ):
                continue
            is_covered = _covers(entry, sighting)
            is_about_it = entry.is_about(failure.signature)
            is_same_kind = entry.unexplained == _needs_unexplained_entry(group, sighting, status)
            if is_covered or (is_same_kind and (is_about_it or entry.is_about(group.signature))):
                distances = [
                    len(list(own.find_unmet(failure.conditions))) for own in (entry.conditions, entry.seen_with)
                ]
                ranked.append((not is_covered, not is_about_it, distances, -len(entry.signature), position))
        return min(ranked)[-1] if ranked else None


def narrow_entry(entry: KnownFailure, nights: Iterable[TargetObservations]) -> KnownFailure:
    """Returns the entry with the further conditions that the evidence supports, if it is provisional."""
    if not entry.is_provisional:
        return entry
    nights = [night for night in nights if night.target.is_within(entry)]
    if entry.status == TriageStatus.FIXED:
        nights = drop_nights_after_fix(entry.signatures, nights)
    # Other forms add evidence, unless another bug gives them too.
    supports = [
        each for names in (entry.signatures, entry.own_signatures) for each in learn_from_nights(names, nights).needed
    ]
    for support in supports:
        if support.condition in entry.open_conditions:
            evidence = (*(line for line in entry.evidence if line != NO_EVIDENCE), support.describe())
            conditions = ConditionSet.of((*entry.conditions, support.condition))
            entry = replace(entry, evidence=evidence, lacks_evidence=False).with_conditions(conditions, entry.seen_with)
    return entry


def _make_entry(
    group: GroupSummary, sightings: Sequence[TargetSighting], status: TriageStatus, withdrawn: Sequence[KnownFailure]
) -> KnownFailure:
    seen = [sighting.failure.signature for sighting in sightings]
    signature, *others = dict.fromkeys(name for name in (*group.all_signatures, *seen) if name in seen)
    planted = _list_planted_builds(group)
    # Another bug can give the other forms too, so they do not show that a fixed failure is back.
    forms = list_other_forms(signature) if status == TriageStatus.KNOWN and not planted else []
    entry = KnownFailure(
        signature=signature,
        also=tuple(dict.fromkeys([*others, *forms])),
        planted=planted,
        status=status,
        unexplained=_needs_unexplained_entry(group, sightings[0], status),
        evidence=()
        if needs_conditions(signature)
        else ("needs no conditions: its message and its place in the code identify it",),
        since=dt.datetime.now(dt.UTC).date(),
        note=next((old.note for old in withdrawn if old.note), ""),
        # The example command omits the path to `splitbrain`, which may differ on other users' machines.
        example=f"splitbrain {group.command.partition(' ')[2]}" if group.command else "",
        format=min(sighting.mark_format for sighting in sightings),
    )
    if withdrawn and status == TriageStatus.FIXED:  # It must not come back wherever it was known.
        entry = replace(entry, evidence=withdrawn[0].evidence, lacks_evidence=withdrawn[0].lacks_evidence)
        entry = entry.with_conditions(reduce(ConditionSet.widen, (old.conditions for old in withdrawn)))
        return reduce(_widen_entry, sightings, entry)
    return _limit_to_fixed_settings(entry, sightings) if entry.is_unconditional else entry


def _covers(entry: KnownFailure, sighting: TargetSighting) -> bool:
    target = sighting.target
    return entry.allows_nodes(target.nodes) and entry.match(sighting.failure, target.name) is Match.SAME


def _needs_unexplained_entry(group: GroupSummary, sighting: TargetSighting, status: TriageStatus) -> bool:
    """A fixed failure is back in either form, and a planted bug explains all failures of its build."""
    return sighting.failure.is_unexplained and status == TriageStatus.KNOWN and not _list_planted_builds(group)


def _limit_to_fixed_settings(entry: KnownFailure, sightings: Sequence[TargetSighting]) -> KnownFailure:
    fixed = ConditionSet(tuple(sorted({setting for sighting in sightings for setting in sighting.target.settings})))
    for sighting in sightings:  # A setting goes if a run that left it open failed with yet another value.
        fixed = ConditionSet.of(set(fixed) - set(fixed.find_unmet(sighting.failure.conditions)))
    seen_with = reduce(ConditionSet.widen, (sighting.failure.conditions for sighting in sightings))
    sizes = {sighting.target.nodes for sighting in sightings}
    nodes = tuple(sorted(sizes)) if all(sizes) and entry.status == TriageStatus.KNOWN else ()
    return replace(entry, evidence=(NO_EVIDENCE,), lacks_evidence=True, nodes=nodes).with_conditions(fixed, seen_with)


def _widen_entry(entry: KnownFailure, sighting: TargetSighting) -> KnownFailure:
    failure, conditions = sighting.failure, entry.conditions
    if entry.match(failure, sighting.target.name) is Match.DIFFERENT:
        entry = replace(entry, also=(*entry.also, failure.signature))
    if not entry.allows_nodes(sighting.target.nodes):
        entry = replace(entry, nodes=tuple(sorted({*entry.nodes, sighting.target.nodes})))
    if unmet := conditions.find_unmet(failure.conditions):
        entry = replace(entry, evidence=(*entry.evidence, f"widened: later marked without {unmet.describe()}"))
        conditions = conditions.widen(failure.conditions)
    seen_with = entry.seen_with.widen(failure.conditions) if entry.is_provisional else None
    return entry.with_conditions(conditions, seen_with)


def _collect_values(name: str, targets: Iterable[Target]) -> set[str]:
    return {setting for target in targets for setting in select_settings(target.settings, {name})}


def _omit_settings(conditions: ConditionSet, names: set[str]) -> ConditionSet:
    kept = extract_option_names(conditions.settings) - names
    return replace(conditions, settings=select_settings(conditions.settings, kept))


def _drop_setting(entry: KnownFailure, name: str) -> KnownFailure:
    conditions, seen_with = (_omit_settings(each, {name}) for each in (entry.conditions, entry.seen_with))
    entry = replace(
        entry, any_value=(*entry.any_value, name), evidence=(*entry.evidence, f"widened: {name} has changed")
    )
    return entry.with_conditions(conditions, seen_with if entry.is_provisional else None)


def _list_planted_builds(group: GroupSummary) -> tuple[str, ...]:
    builds = dict.fromkeys(sighting.target.name for sighting in group.sightings) or group.builds
    return tuple(builds) if all(build.startswith("bug:") for build in builds) else ()
