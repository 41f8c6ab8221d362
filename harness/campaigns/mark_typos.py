"""Finds likely typos in the entries of known failures. They are only warnings, since adapters add their own names."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from difflib import get_close_matches

from splitbrain.harness.campaigns.observations import TargetObservations
from splitbrain.harness.diagnosis.anomalies import ANOMALY_TYPES
from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.marks import KnownFailure
from splitbrain.harness.diagnosis.signatures import RECOVERY_STEPS, parse_signature
from splitbrain.harness.reports.text.findings import NODE_ROLE_PHRASES
from splitbrain.harness.reports.text.rules import RULE_DESCRIPTIONS
from splitbrain.harness.search.fault_conditions import list_fault_condition_names

GROUP_ID = re.compile(r"[\da-f]{6}")
SHORT_NAME = 5
MAX_WRONG_LETTERS = 2


def find_typos_in_signatures(known: Sequence[KnownFailure]) -> Iterator[str]:
    """Yields a warning for each likely typo in the list of known failures, such as a misspelled rule or node role."""
    for signature in sorted({signature for entry in known for signature in entry.spellings}):
        if problem := _find_flaw(signature):
            yield f"the known signature {signature!r} can never match: {problem}"


def find_typos_by_runs(known: Sequence[KnownFailure], nights: Sequence[TargetObservations]) -> Iterator[str]:
    yield from _find_near_misses(known, nights)
    yield from _find_unknown_conditions(known, nights)


def _find_flaw(signature: str) -> str | None:
    parsed = parse_signature(signature)
    if signature != signature.strip() or parsed.name != parsed.name.strip("/ "):
        return "remove the space or slash at its start or end"
    if parsed.name in ANOMALY_TYPES:
        return None
    if GROUP_ID.fullmatch(parsed.name):
        return f"it is the id of a failure; remove the entry, and run `triage --known {parsed.name}`"
    if parsed.rule in ANOMALY_TYPES:
        name, valid_names = parsed.detail, {*NODE_ROLE_PHRASES, *RECOVERY_STEPS}
    elif not parsed.rule or " " in parsed.rule or parsed.store.count(": ") > 1:
        return 'a signature is no title, but such as "etcd: exit/signal 11"; `triage --known ID` writes it'
    elif ":" in parsed.rule:
        return "a space must follow the colon after the store"
    else:
        name, valid_names = parsed.rule, {*ANOMALY_TYPES, *RULE_DESCRIPTIONS}
    # One wrong letter is a large part of a short name.
    matches = get_close_matches(name.lower(), valid_names, n=1, cutoff=0.8 if len(name) > SHORT_NAME else 0.65)
    return f"did you mean {matches[0]}?" if name not in valid_names and matches else None


def _find_near_misses(known: Sequence[KnownFailure], nights: Sequence[TargetObservations]) -> Iterator[str]:
    """Campaigns may share their marks, so another store or crash counts only if it is spelled nearly alike."""
    stores = {night.target.prefix for night in nights}
    seen = {
        night.target.prefix + name
        for night in nights
        for run in night.runs
        for sighting in run.sightings
        for name in sighting.failure.all_signatures
    }
    unmarked = seen.difference(*(entry.signatures for entry in known))
    for entry in known:
        own = parse_signature(entry.signature)
        if entry.planted or entry.signatures & seen or _find_flaw(entry.signature):
            continue
        if own.store not in stores:
            meant = get_close_matches(own.store.lower().replace(".py", ""), stores, n=1, cutoff=0.8)
            meant += [store for store in sorted(stores) if not own.store and store + own.name in unmarked]
            for store in meant[:1]:
                yield f"the mark of {entry.signature!r} names no tested store: did you mean {store + own.name!r}?"
        elif own.error:
            others = [name for name in unmarked if not entry.is_about(name)]
            cutoff = 1 - MAX_WRONG_LETTERS / len(entry.signature)
            for match in get_close_matches(entry.signature, others, n=1, cutoff=cutoff):
                yield f"the mark of {entry.signature!r} has matched no crash: did you mean {match!r}?"


def _find_unknown_conditions(known: Sequence[KnownFailure], nights: Sequence[TargetObservations]) -> Iterator[str]:
    """Names the conditions that no run of their store has had. Another value of a setting is no typo."""
    for entry in known:
        prefix = parse_signature(entry.signature).store
        seen = {run.conditions for night in nights if night.target.prefix == prefix for run in night.runs}
        if not seen or entry.is_provisional:
            continue
        valid = ConditionSet(faults=tuple(list_fault_condition_names())).expand().union(*map(ConditionSet.expand, seen))
        for kind, text in entry.conditions:
            names = {each.name.partition("=")[0] for each in valid if each.kind == kind}
            if (name := text.partition("=")[0]) not in names:
                hint = "".join(f": did you mean {match}?" for match in get_close_matches(name, names, n=1))
                yield f"the mark of {entry.signature!r} has {name!r} among its {kind}, but no run had that{hint}"
