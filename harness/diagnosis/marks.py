"""Defines an entry in the list of known failures, and decides which entries cover a failure.

A known failure no longer fails a campaign. A failure that is marked as fixed fails the campaign if it occurs again.
An entry, or *mark*, covers its signatures only under its conditions.
"""

from __future__ import annotations

import datetime as dt
from collections import Counter
from collections.abc import Collection, Sequence
from enum import StrEnum
from functools import cached_property
from hashlib import blake2b

import msgspec
from msgspec.structs import replace

from splitbrain.harness.diagnosis.anomalies import AFTER_CRASH
from splitbrain.harness.diagnosis.conditions import Condition, ConditionSet
from splitbrain.harness.diagnosis.failure import (
    Failure,
    Match,
    can_stem_from,
    list_other_forms,
    match_accepted,
    needs_conditions,
)

MARK_FORMAT = 5


class TriageStatus(StrEnum):
    """Says whether the user has marked a failure as known or as fixed."""

    KNOWN = "known"
    FIXED = "fixed"


class UsualRate(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """See `harness/campaigns/rates.py`."""

    setup: str
    failed: int
    runs: int
    seconds: int  # of one run's load
    needs: ConditionSet = ConditionSet()  # Only runs with these conditions count.
    apart_from: str = ""  # a type of fault; if given, only strays count as failed
    without: ConditionSet = ConditionSet()  # Runs with all of these do not count.

    def __post_init__(self) -> None:
        if not 0 <= self.failed <= self.runs or self.seconds < 1:
            raise ValueError("a rate needs `failed` between 0 and `runs`, and positive `seconds`")

    def counts_run(self, conditions: ConditionSet) -> bool:
        return not self.needs.find_unmet(conditions) and (not self.without or bool(self.without.find_unmet(conditions)))


class KnownFailure(msgspec.Struct, frozen=True, forbid_unknown_fields=True, dict=True):
    """One `[[failure]]` entry in the file. The fields are in the order in which they are written.

    For an entry of an earlier format, the loader returns a subclass with that format's rules.
    """

    signature: str
    also: tuple[str, ...] = ()  # The labels of other symptoms of the same failure.
    # Names builds of the store that contain a deliberately planted bug. The entry then covers every failure of those
    # builds, because they are meant to fail, and no failure of other builds.
    #
    # If no build is named, the entry covers the symptoms in `signature` and `also`, in every build.
    planted: tuple[str, ...] = ()
    status: TriageStatus = TriageStatus.KNOWN
    unexplained: bool = False  # It was made for an unexplained failure, and covers no violation.
    settings: tuple[str, ...] = ()
    any_value: tuple[str, ...] = ()  # the names of settings that were left out on purpose
    requests: tuple[str, ...] = ()
    faults: tuple[str, ...] = ()
    evidence: tuple[str, ...] = ()
    lacks_evidence: bool = False  # for further conditions than those that the user has fixed
    since: dt.date | None = None
    note: str = ""
    example: str = ""
    provisional: bool = False
    seen_with: ConditionSet = ConditionSet()  # what all marked sightings had in common
    checksum: str = ""  # shows whether a person has edited a provisional entry
    format: int | None = MARK_FORMAT
    nodes: tuple[int, ...] = ()  # the sizes of cluster that it covers; all if empty
    rates: tuple[UsualRate, ...] = ()

    def __post_init__(self) -> None:
        if self.format is not None and not 1 <= self.format <= MARK_FORMAT:
            raise ValueError(f"this version reads the formats 1 to {MARK_FORMAT}, not {self.format}")
        for setting in self.settings:
            if setting.find("=") < 1:
                raise ValueError(f"expected NAME=VALUE in `settings`, got {setting!r}")

    @cached_property
    def signatures(self) -> set[str]:
        return {self.signature, *self.also}

    @cached_property
    def own_signatures(self) -> set[str]:
        """Leaves out the other forms that a known entry lists as a precaution."""
        return self.signatures.difference(list_other_forms(self.signature) if self.status == TriageStatus.KNOWN else ())

    @property
    def main_signature(self) -> str:
        return self.signature

    @property
    def spellings(self) -> list[str]:
        """Returns its signatures, as a search for typos must see them."""
        return [self.signature, *self.also]

    @property
    def is_prefix(self) -> bool:
        """Such an entry has no precautions in `also`, and overrules a wider one only for a loss after a crash."""
        return False

    @property
    def knows_sites(self) -> bool:
        """If not, it knows a crash only by an alias, and gets a usual rate only if the user names its group."""
        return True

    @property
    def alias_namings(self) -> tuple[int, ...]:
        """Returns the namings of the aliases that it needs to match a failure."""
        return ()

    @property
    def conditions(self) -> ConditionSet:
        return ConditionSet(self.settings, self.requests, self.faults)

    @property
    def open_conditions(self) -> frozenset[Condition]:
        """Returns the conditions that evidence may still add. A setting that had several values is not needed."""
        value_counts = Counter(setting.partition("=")[0] for setting in self.seen_with.settings)
        constant = tuple(setting for setting in self.seen_with.settings if value_counts[setting.partition("=")[0]] == 1)
        return replace(self.seen_with, settings=constant).expand() - self.conditions.expand()

    @property
    def is_provisional(self) -> bool:
        return self.provisional and self.checksum == self._compute_checksum()

    @property
    def awaits_evidence(self) -> bool:
        return self.is_provisional and self.lacks_evidence

    @property
    def is_unconditional(self) -> bool:
        """Returns whether it should have conditions, but nobody has considered them."""
        return not (self.conditions or self.evidence or self.planted) and needs_conditions(self.signature)

    def with_conditions(self, conditions: ConditionSet, seen_with: ConditionSet | None = None) -> KnownFailure:
        """The result is provisional if `seen_with` leaves conditions open."""
        entry = replace(self, **msgspec.structs.asdict(conditions), seen_with=seen_with or ConditionSet())
        if entry.open_conditions:
            return replace(entry, provisional=True, checksum=KnownFailure._compute_checksum(entry))
        return replace(entry, provisional=False, seen_with=ConditionSet(), checksum="")

    def match(self, seen: Failure, build: str) -> Match:
        """Never returns `POSSIBLE`: a guess must not pass a night."""
        if self.planted and build not in self.planted:
            return Match.DIFFERENT
        names = self.signatures if can_stem_from(self.signature, seen) or self.is_prefix else self.own_signatures
        matches = {match for name in names for match in self._match_name(name, self.conditions, seen)}
        return next((match for match in (Match.SAME, Match.OUTSIDE) if match in matches), Match.DIFFERENT)

    def is_about(self, signature: str) -> bool:
        seen = Failure(signature, is_unexplained=self.unexplained)
        return any(Match.SAME in self._match_name(name, ConditionSet(), seen) for name in self.own_signatures)

    def as_proven(self) -> KnownFailure:
        """Returns the entry so that it covers violations too."""
        return replace(self, unexplained=False)

    def list_merged_errors(self, covered: Sequence[Failure]) -> list[str]:
        """Returns the errors of those failures that today's signatures tell apart, but its own does not."""
        return []

    def list_lookalikes(self, signature: str) -> list[str]:
        """Returns those of its signatures that may have meant that failure, although they do not cover it."""
        return []

    def allows_nodes(self, count: int) -> bool:
        return not (self.nodes and count) or count in self.nodes

    def allows_settings(self, fixed: tuple[str, ...]) -> bool:
        """Returns whether it can cover a run with these fixed settings."""
        unmet = {setting.partition("=")[0] for setting in self.conditions.find_unmet(ConditionSet(fixed)).settings}
        return unmet.isdisjoint(setting.partition("=")[0] for setting in fixed)

    def _match_name(self, name: str, conditions: ConditionSet, seen: Failure) -> list[Match]:
        own = Failure(name, conditions, is_unexplained=self.unexplained)
        return [match_accepted(own, seen, is_fixed=self.status == TriageStatus.FIXED)]

    def _compute_checksum(self) -> str:
        return blake2b(msgspec.json.encode([self.signature, *self.conditions]), digest_size=4).hexdigest()


def find_deciding_entries(known: Sequence[KnownFailure], seen: Failure, build: str) -> list[KnownFailure]:
    """Returns the entries that cover a sighting. They have one status, since a fixed entry overrules a known one."""
    if planted := [entry for entry in known if entry.status == TriageStatus.KNOWN and build in entry.planted]:
        return planted
    covering = [entry for entry in known if entry.match(seen, build) is Match.SAME]
    can_overrule = seen.signature.endswith(f"/{AFTER_CRASH}") or not all(entry.is_prefix for entry in covering)
    for name in seen.all_signatures:
        if can_overrule and any(entry.signature == name for entry in covering):
            covering = [entry for entry in covering if name in entry.signatures]
            break
    return [entry for entry in covering if entry.status == TriageStatus.FIXED] or covering


def list_alias_namings(known: Sequence[KnownFailure]) -> tuple[int, ...]:
    """Returns what the plan of a run needs if these entries are to judge it."""
    return tuple(sorted({naming for entry in known for naming in entry.alias_namings}))


def add_current_signatures(
    known: Sequence[KnownFailure], renamed: Collection[tuple[str, str]]
) -> tuple[KnownFailure, ...]:
    """Takes pairs of an alias that varies and its signature. An entry that has matched one run then covers the others.

    Left out is a failure that the user has marked again, and a signature without its error, which covers all others.
    """
    if not renamed:
        return tuple(known)
    listed = {name for entry in known if not entry.planted for name in entry.signatures}
    extended = []
    for entry in known:
        names = set() if entry.knows_sites else entry.signatures
        added = {current for alias, current in renamed if alias in names and not alias.startswith(f"{current}/")}
        extended.append(replace(entry, also=(*entry.also, *sorted(added - listed))))
    return tuple(extended)


def list_lookalikes(known: Sequence[KnownFailure], signature: str) -> list[str]:
    entries = (entry for entry in known if entry.status == TriageStatus.KNOWN and not entry.planted)
    return sorted({name for entry in entries for name in entry.list_lookalikes(signature)})
