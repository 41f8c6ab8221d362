"""Holds the rules by which the marks of formats 1 to 4 keep covering what they covered.

Nothing here may change, since it has to match files that users have committed.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property

from msgspec.structs import asdict, replace

from splitbrain.checker import rules
from splitbrain.harness.diagnosis.anomalies import MISSED_UPDATE
from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.failure import Failure, Match, match_accepted, match_failure
from splitbrain.harness.diagnosis.marks import MARK_FORMAT, KnownFailure, TriageStatus
from splitbrain.harness.diagnosis.signatures import drop_offsets, has_message, is_cut_short, parse_signature
from splitbrain.harness.migrations.namings import RENAMED_CHECKS, Naming
from splitbrain.harness.migrations.signatures import migrate_legacy_failure_signature

NO_EVIDENCE_YET = "none yet for further conditions"  # This sentence stood for `lacks_evidence`.
_FIRST_SYMPTOMS = (
    *(rules.STALE, rules.STALE_VALUE, rules.REPLACED_TWICE, rules.NO_ORDER, rules.WRONG_SUM),
    *(MISSED_UPDATE, "incompatible-order"),
)
EARLIER_RULES = {
    rules.LOST: (*_FIRST_SYMPTOMS, rules.DIVERGED),
    rules.DIVERGED: (*_FIRST_SYMPTOMS, rules.LOST),
    rules.VANISHED: (*_FIRST_SYMPTOMS, rules.DIVERGED),
    rules.STALE_OR_LOST: (rules.STALE, rules.STALE_VALUE, rules.LOST),
    rules.STALE: (rules.LOST, rules.STALE_VALUE, rules.STALE),  # The role may have been another one.
}
"""What an anomaly could be called in releases that named it after its first wrong response."""


def upgrade_mark(entry: KnownFailure) -> KnownFailure:
    """The `format` of the entry is None if its file has none."""
    if entry.format == MARK_FORMAT:
        return entry
    return replace(_LegacyMark(**asdict(entry)), lacks_evidence=NO_EVIDENCE_YET in entry.evidence)


class _LegacyMark(KnownFailure, frozen=True, dict=True):
    @property
    def naming(self) -> Naming:
        """Releases up to 1.1 wrote no `format`, and none before 1.3 knew unexplained failures."""
        if self.unexplained:
            return Naming.OWN_FRAMES
        return Naming(self.format or (Naming.MESSAGES if self.evidence else Naming.PREFIXES))

    @cached_property
    def signatures(self) -> set[str]:
        return set(map(migrate_legacy_failure_signature, [self.signature, *self.also]))

    @property
    def main_signature(self) -> str:
        return migrate_legacy_failure_signature(self.signature)

    @property
    def spellings(self) -> list[str]:
        """A misspelled signature can pass for a phrase of release 0.2, whose conversion would hide the typo."""
        return [
            name
            if self.knows_sites or ("/" in name and " " not in parse_signature(name).rule)
            else migrate_legacy_failure_signature(name)
            for name in (self.signature, *self.also)
        ]

    @property
    def is_prefix(self) -> bool:
        return self.naming is Naming.PREFIXES

    @property
    def knows_sites(self) -> bool:
        return self.naming >= Naming.CRASH_SITES

    @property
    def alias_namings(self) -> tuple[int, ...]:
        if RENAMED_CHECKS.isdisjoint(parse_signature(name).rule for name in self.signatures):
            return ()
        return tuple(int(each) for each in Naming if each >= self.naming or not self.knows_sites)

    def as_proven(self) -> KnownFailure:
        return replace(self, unexplained=False, format=int(self.naming) if self.unexplained else self.format)

    def list_merged_errors(self, covered: Sequence[Failure]) -> list[str]:
        errors = [parse_signature(seen.signature).error for seen in covered]
        if not self.knows_sites:
            return errors
        if any(self.signature in _select_aliases(seen, Naming.OWN_FRAMES) for seen in covered):
            return sorted(errors)
        if self.naming is Naming.CRASH_SITES and has_message(self.signature):
            renamed = (seen.signature for seen in covered if _select_aliases(seen, Naming.CRASH_SITES))
            return sorted(drop_offsets(parse_signature(signature).error) for signature in renamed)
        return []

    def list_lookalikes(self, signature: str) -> list[str]:
        parsed = parse_signature(signature)
        earlier_rules = [parsed.store + rule for rule in EARLIER_RULES.get(parsed.rule, ()) if self.is_prefix]
        return [name for name in self.signatures if name.partition("/")[0] in earlier_rules]

    def _match_name(self, name: str, conditions: ConditionSet, seen: Failure) -> list[Match]:
        own, is_fixed = Failure(name, conditions, is_unexplained=self.unexplained), self.status == TriageStatus.FIXED
        signatures = [seen.signature, *_select_aliases(seen, Naming.OWN_FRAMES)]
        if self.naming <= Naming.CRASH_SITES:
            signatures += _select_aliases(seen, Naming.CRASH_SITES)
        if self.knows_sites:
            return [match_accepted(own, replace(seen, signature=each), is_fixed=is_fixed) for each in signatures]
        former = _select_aliases(seen, Naming.MESSAGES)
        names = {each for signature in signatures for each in self._list_names_to_match(name, signature, former)}
        return [match_failure(own, Failure(each, seen.conditions)) for each in names]

    def _list_names_to_match(self, name: str, signature: str, former_signatures: Sequence[str]) -> list[str]:
        """It knows a crash by its name of release 1.1. An entry that a user wrote may have today's."""
        may_be_current = not former_signatures or name == signature or (self.is_prefix and has_message(name))
        candidates = [*former_signatures, signature] if may_be_current else former_signatures
        if self.is_prefix:
            return [seen for seen in candidates if f"{seen}/".startswith(f"{name}/") or is_cut_short(name, seen)]
        if parse_signature(name).name == rules.STALE and self.status != TriageStatus.FIXED:
            return [seen for seen in candidates if parse_signature(seen).plain.name == rules.STALE]
        return [seen for seen in candidates if has_message(name) or "/" not in name or not has_message(seen)]


def _select_aliases(seen: Failure, naming: Naming) -> list[str]:
    return [alias.signature for alias in seen.aliases if alias.naming == naming]
