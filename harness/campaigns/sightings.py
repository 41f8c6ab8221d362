"""Judges each sighting of a campaign against the marks, and says how it differs from a mark that does not cover it."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from enum import StrEnum
from pathlib import Path

import msgspec
from msgspec.structs import replace

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.defaults import BUILTIN
from splitbrain.harness.diagnosis.conditions import ConditionSet, omit_secret_settings
from splitbrain.harness.diagnosis.failure import Failure, Match
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.marks import MARK_FORMAT, KnownFailure, TriageStatus, find_deciding_entries
from splitbrain.harness.diagnosis.observation import Observation
from splitbrain.harness.diagnosis.signatures import (
    compute_finding_signature,
    parse_signature,
)
from splitbrain.harness.util.text import join_with_and


class GroupStatus(StrEnum):
    """The worst comes first. A group has the worst status of its sightings."""

    BACK = "back"  # The failure was marked as fixed, but has occurred again.
    NEW = "new"
    RISEN = "risen"  # known, but much more frequent than when it was marked
    KNOWN = "known"
    FIXED = "fixed"  # in `triage` only: marked as fixed after the campaign


class Target(msgspec.Struct, frozen=True, omit_defaults=True):
    """A build of a store, with the settings that the user has fixed."""

    name: str  # such as "etcd v3.4 sync=no"
    prefix: str = ""  # of its signatures, such as "etcd: "; it keeps the failures of different stores apart
    settings: tuple[str, ...] = ()
    nodes: int = 0  # 0 if unknown. The simulator varies it.

    @classmethod
    def of(cls, plan: Plan) -> Target:
        prefix = "" if plan.system == BUILTIN else f"{Path(plan.system).stem}: "
        name = plan.planted_build if plan.system == BUILTIN and plan.planted_build else plan.target_name
        return cls(name, prefix, omit_secret_settings(plan.options), 0 if plan.cluster == "sim" else plan.nodes)

    def is_within(self, entry: KnownFailure) -> bool:
        """Returns whether the entry can cover runs with these settings and nodes."""
        return entry.allows_settings(self.settings) and entry.allows_nodes(self.nodes)

    def list_known_failures(self, known: Sequence[KnownFailure]) -> tuple[Failure, ...]:
        """Returns the failures that its search should avoid, without their prefix."""
        failures = []
        for entry in known:
            prefix, name = parse_signature(entry.main_signature)
            is_relevant = prefix == self.prefix and not entry.planted and self.is_within(entry)
            if is_relevant and entry.status == TriageStatus.KNOWN:
                failures.append(Failure(name, entry.conditions, is_unexplained=entry.unexplained))
        return tuple(failures)

    def make_sighting(
        self,
        signature: str,
        conditions: ConditionSet | None,
        named: Sequence[Finding | Failure] = (),
        *,
        is_unexplained: bool = False,
    ) -> TargetSighting:
        """`named` has its aliases."""
        seen = conditions or ConditionSet()
        seen = replace(seen, settings=omit_secret_settings({*seen.settings, *self.settings}))
        aliases = (replace(alias, signature=self.prefix + alias.signature) for each in named for alias in each.aliases)
        failure = Failure(self.prefix + signature, seen, tuple(dict.fromkeys(aliases)), is_unexplained)
        return TargetSighting(self, failure, is_observed=conditions is not None)

    def find_sighting(
        self, signature: str, observation: Observation | None, findings: Iterable[Finding], *, is_unexplained: bool
    ) -> TargetSighting:
        """Returns the sighting of a failure that the observed run had."""
        conditions, crash_point = None, ""
        if observation:
            own = next((each for each in observation.sightings if each.failure.signature == signature), None)
            conditions, crash_point = (own.failure.conditions, own.crash_point) if own else (observation.conditions, "")
        own_findings = [each for each in findings if compute_finding_signature(each) == signature]
        call_paths = dict.fromkeys(path for each in own_findings for path in each.call_paths)
        last_words = dict.fromkeys(words for each in own_findings for words in each.last_words)
        sighting = self.make_sighting(signature, conditions, own_findings, is_unexplained=is_unexplained)
        return replace(sighting, last_words=tuple(last_words), call_paths=tuple(call_paths), crash_point=crash_point)


class TargetSighting(msgspec.Struct, frozen=True, omit_defaults=True):
    target: Target
    failure: Failure  # with the target's prefix
    is_observed: bool = True  # If not, as in the simulator, its only conditions are the fixed settings.
    mark_format: int = MARK_FORMAT  # that a mark with its signature needs; lower in the night of an earlier release
    last_words: tuple[str, ...] = ()  # see `Finding`
    call_paths: tuple[tuple[str, ...], ...] = ()
    crash_point: str = ""  # see `Sighting`

    def find_marked_failure(self, known: Sequence[KnownFailure]) -> Failure:
        """Returns the failure, under the alias that varies if only that is marked."""
        alias = self.failure.varying_alias
        is_marked = alias and any(alias in entry.signatures for entry in known if not entry.knows_sites)
        if alias and is_marked and not find_deciding_entries(known, self.failure, self.target.name):
            return replace(self.failure, signature=alias, aliases=())
        return self.failure

    def find_entries(self, known: Sequence[KnownFailure]) -> list[KnownFailure]:
        known = [entry for entry in known if entry.allows_nodes(self.target.nodes)]
        return find_deciding_entries(known, self.find_marked_failure(known), self.target.name)

    def judge(self, known: Sequence[KnownFailure]) -> GroupStatus:
        entries = self.find_entries(known)
        if not entries:
            return GroupStatus.NEW
        return GroupStatus.KNOWN if entries[0].status == TriageStatus.KNOWN else GroupStatus.BACK

    def describe_difference(self, known: Sequence[KnownFailure]) -> str | None:
        """Returns a text such as "known only with a power cut; this run had none", if a mark has missed it."""
        seen = self.failure.conditions
        differences = [
            entry.conditions.find_unmet(seen)
            for entry in known
            if entry.status == TriageStatus.KNOWN and entry.match(self.failure, self.target.name) is Match.OUTSIDE
        ]
        if self.find_entries(known):
            return None
        for entry in find_deciding_entries(known, self.failure, self.target.name):
            return f"known only with nodes = {list(entry.nodes)}; this run had {self.target.nodes}"
        unproven = replace(self.failure, is_unexplained=True)
        if not differences and find_deciding_entries(known, unproven, self.target.name):
            return "known only as unexplained; this run proves a violation"
        if not differences:
            return None
        unmet = min(differences, key=lambda conditions: len(list(conditions)))
        names = {setting.partition("=")[0] for setting in unmet.settings}
        if values := [setting for setting in seen.settings if setting.partition("=")[0] in names]:
            instead = f"this run had {join_with_and(values)}"
        elif self.is_observed:
            instead = "this run had none before it failed"
        else:
            instead = "this run's conditions were not recorded"
        return f"known only with {unmet.describe()}; {instead}"


def judge_sightings(known: Sequence[KnownFailure], sightings: Iterable[TargetSighting]) -> GroupStatus:
    statuses = {sighting.judge(known) for sighting in sightings}
    return next((status for status in GroupStatus if status in statuses), GroupStatus.NEW)


def are_unexplained(known: Sequence[KnownFailure], sightings: Collection[TargetSighting]) -> bool:
    """Goes by those that fail the night, if any do. A known violation does not make them one."""
    failing = [sighting for sighting in sightings if sighting.judge(known) != GroupStatus.KNOWN]
    return bool(sightings) and all(sighting.failure.is_unexplained for sighting in failing or sightings)
