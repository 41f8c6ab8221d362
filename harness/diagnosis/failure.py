"""Defines a failure, which is an anomaly together with its conditions, and decides whether two are the same.

A signature *covers* itself and its special cases: `stale-read` covers `stale-read/follower`. Two signatures are
*related* if one bug can give both, although neither need cover the other.

`match_failure` asks whether two failures may be one bug, as replays and evidence do. `match_accepted` asks whether a
failure may be set aside because of another, as marks, campaigns and `compare` do. It is stricter, since a guess must
not pass a night:

- A detail that the accepted failure lacked, such as a role or a crash's message, may mean another bug.
- An unexplained failure covers only itself: no special case, and no violation. Whoever accepted it had seen no proof.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from enum import Enum, auto
from functools import lru_cache

import msgspec
from msgspec.structs import replace

from splitbrain.checker import rules
from splitbrain.harness.diagnosis.anomalies import AFTER_CRASH, ANOMALY_TYPES, get_anomaly_type
from splitbrain.harness.diagnosis.conditions import RESTART, ConditionSet
from splitbrain.harness.diagnosis.findings import Alias, Finding, find_primary_violation
from splitbrain.harness.diagnosis.node_roles import EXPLAINED_ROLES, FOLLOWER
from splitbrain.harness.diagnosis.signatures import (
    BUILD,
    READ_OPTIONS,
    TRAILING_FRAME,
    Signature,
    compute_finding_signature,
    drop_offsets,
    has_message,
    is_cut_short,
    parse_signature,
)


class Failure(msgspec.Struct, frozen=True, omit_defaults=True):
    """A failure that is expected has the conditions that it needs. One that was seen has all that came before it."""

    signature: str
    conditions: ConditionSet = ConditionSet()
    aliases: tuple[Alias, ...] = ()  # of one that was seen
    is_unexplained: bool = False  # It proves no violation, but the store may be the reason for it.

    @property
    def all_signatures(self) -> tuple[str, ...]:
        """The newest comes first. An alias that varies is left out."""
        aliases = sorted(self.aliases, key=lambda alias: -alias.naming)
        return self.signature, *(alias.signature for alias in aliases if not alias.varies)

    @property
    def varying_alias(self) -> str | None:
        return next((alias.signature for alias in self.aliases if alias.varies), None)


class Match(Enum):
    """The closest comes first."""

    SAME = auto()
    POSSIBLE = auto()  # One bug can give both anomalies, as when one of them is undecided. So can two bugs.
    OUTSIDE = auto()  # the same anomaly, but without a condition that the expected failure needs
    DIFFERENT = auto()


def identify(finding: Finding) -> Failure:
    """Returns the failure without conditions, which only the whole run can tell."""
    return Failure(compute_finding_signature(finding), ConditionSet(), finding.aliases, finding.is_unexplained)


def name_failure(name: str, *, is_unexplained: bool) -> str:
    """Takes a signature or its description. Wherever an unexplained failure is listed, it is called so."""
    return f"{name} (unexplained)" if is_unexplained else name


def identify_primary(findings: Sequence[Finding]) -> Failure | None:
    """Returns the failure that a run is named after."""
    violation = find_primary_violation(findings)
    return identify(violation) if violation else None


def match_failure(expected: Failure, seen: Failure) -> Match:
    """Both signatures have the prefix of their store, such as `etcd: `, or neither has."""
    match = _match_signatures(expected.signature, seen.signature)
    own_namings = {alias.naming for alias in expected.aliases}  # Its signature is of none of these.
    names = (alias.signature for alias in seen.aliases if not alias.varies and alias.naming not in own_namings)
    if any(_match_signatures(expected.signature, name) is Match.SAME for name in names):
        match = Match.SAME
    if match is Match.SAME and expected.is_unexplained and not seen.is_unexplained:
        match = Match.POSSIBLE
    if match is not Match.DIFFERENT and expected.conditions and expected.conditions.find_unmet(seen.conditions):
        return Match.OUTSIDE if match is Match.SAME else Match.DIFFERENT
    return match


def match_accepted(accepted: Failure, seen: Failure, *, is_fixed: bool = False) -> Match:
    """Never returns `POSSIBLE`, and ignores aliases. With `is_fixed`, the first one must not come back."""
    match = match_failure(accepted, replace(seen, aliases=()))
    own, other = parse_signature(accepted.signature), parse_signature(seen.signature)
    if accepted.is_unexplained:
        has_same_details = drop_offsets(own.error or own.name) == drop_offsets(other.error or other.name)
    elif own.name == rules.STALE and not is_fixed:
        has_same_details = other.plain.name == rules.STALE
    elif "/" in own.name and has_message(seen.signature):
        # After a fix, a crash at another offset need not be the fixed one.
        has_same_details = own.error == other.error or (
            not is_fixed and drop_offsets(own.error) == drop_offsets(other.error)
        )
    else:
        has_same_details = True
    return match if has_same_details and match is not Match.POSSIBLE else Match.DIFFERENT


def may_turn_out_as(rule: str, signature: str) -> bool:
    """Returns whether what the checker has found in a part of a history may get that signature from the whole run."""
    anomaly, expected = get_anomaly_type(rule), parse_signature(signature)
    is_related = _match_signatures(expected.rule, anomaly.canonical_name) is not Match.DIFFERENT
    return is_related or expected.rule in anomaly.follows_from


def needs_conditions(signature: str) -> bool:
    """Only a crash with a function of the store identifies its bug."""
    return not parse_signature(signature).site.startswith("in ")


def list_other_forms(signature: str) -> list[str]:
    """Returns what the same bug also gives by chance, and the signature does not cover. None of it is worse."""
    own = parse_signature(signature)
    names = [anomaly.name for anomaly in ANOMALY_TYPES.values() if own.plain.name in anomaly.sign_of]
    names += [f"{own.name}:{option}" for option in READ_OPTIONS.get(own.detail, ())]
    names += [f"{own.rule}/{role}" for role in sorted(_list_explained_roles(own))]
    return [str(form) for form in map(own.rename, names) if not _covers(own, form)]


def can_stem_from(signature: str, seen: Failure) -> bool:
    """What came before any node went down is no form of a loss after a crash. Unobserved runs have no requests."""
    needs_restart = parse_signature(signature).detail == AFTER_CRASH and bool(seen.conditions.requests)
    return not (needs_restart and ConditionSet(faults=(RESTART,)).find_unmet(seen.conditions))


def find_group_signature(signature: str, all_signatures: Collection[str], sightings: Collection[Failure] = ()) -> str:
    """Returns the signature whose group this one joins in a report, or else itself.

    A special case joins its plain form. A sign joins what it is a sign of, unless the runs offer another explanation.
    """
    own = parse_signature(signature)
    if own.plain != own and str(own.plain) in all_signatures:
        return find_group_signature(str(own.plain), all_signatures, sightings)
    if not own.anomaly.sign_of:
        return signature
    others = sorted(map(parse_signature, all_signatures))
    if any(_covers(own.rename(name), other) for name in own.anomaly.may_be for other in others):
        return signature
    groups = (other for name in own.anomaly.sign_of for other in others if other.plain == own.rename(name))
    own_sightings = [seen for seen in sightings if seen.signature == signature]
    return next(
        (name for name in map(str, groups) if all(can_stem_from(name, seen) for seen in own_sightings)), signature
    )


@lru_cache(maxsize=16384)
def _match_signatures(expected_text: str, seen_text: str) -> Match:
    expected, seen = parse_signature(expected_text), parse_signature(seen_text)
    if _covers(expected, seen):
        return Match.SAME
    pairs = ((one, other) for one in _list_readings(expected) for other in _list_readings(seen))
    if expected.store == seen.store and any(_may_give(one, other) or _may_give(other, one) for one, other in pairs):
        return Match.POSSIBLE
    return Match.DIFFERENT


def _covers(wide: Signature, narrow: Signature) -> bool:
    return wide.store == narrow.store and (
        _is_prefix(wide.name, narrow.name)
        or _is_prefix(wide.error, narrow.error)
        or (wide.rule == narrow.rule and wide.detail == FOLLOWER and narrow.detail in _list_explained_roles(wide))
        or is_cut_short(wide.name, narrow.name)
        or wide.name == drop_offsets(narrow.name)
        or _is_from_other_build(wide, narrow)
    )


def _list_readings(signature: Signature) -> list[Signature]:
    """Returns all that the anomaly may turn out to be."""
    own = signature if signature.rule == rules.STALE else signature.plain  # Roles have their own relation.
    return [own, *map(signature.rename, (*signature.anomaly.sign_of, *signature.anomaly.may_be))]


def _may_give(one: Signature, other: Signature) -> bool:
    return (
        _covers(one, other)
        or (one.rule == other.rule and other.detail in _list_explained_roles(one))
        or (one.anomaly.is_damage and other.anomaly.is_damage)  # It is chance whether a replica keeps a lost update.
        or _is_prefix(one.error, TRAILING_FRAME.sub("", other.error))
    )


def _is_from_other_build(one: Signature, other: Signature) -> bool:
    """Offsets tell crashes apart only within one build."""
    builds = {*BUILD.findall(one.name), *BUILD.findall(other.name)}
    return len(builds) == 2 and drop_offsets(one.name) == drop_offsets(other.name)


def _list_explained_roles(signature: Signature) -> Collection[str]:
    return EXPLAINED_ROLES.get(signature.detail, ()) if signature.rule == rules.STALE else ()


def _is_prefix(start: str, path: str) -> bool:
    return bool(start) and f"{path}/".startswith(f"{start}/")
