"""Finds likely typos in the entries of known failures. They are only warnings, since adapters add their own names."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from difflib import get_close_matches

from splitbrain.harness.campaigns.known_failures import KnownFailure
from splitbrain.harness.campaigns.observations import TargetObservations
from splitbrain.harness.diagnosis.anomalies import ANOMALY_TYPES
from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.earlier_formats import RECOVERY_STEPS
from splitbrain.harness.diagnosis.signatures import parse_signature
from splitbrain.harness.reports.text.findings import NODE_ROLE_PHRASES
from splitbrain.harness.reports.text.rules import RULE_DESCRIPTIONS
from splitbrain.harness.search.fault_conditions import list_fault_condition_names


def find_typos_in_signatures(known: Sequence[KnownFailure]) -> Iterator[str]:
    """Yields a warning for each likely typo in the list of known failures, such as a misspelled rule or node role."""
    for signature in sorted({signature for entry in known for signature in entry.signatures}):
        parsed = parse_signature(signature)
        if parsed.name in ANOMALY_TYPES:
            continue
        rule, role = parsed.rule, parsed.detail
        if rule in ANOMALY_TYPES:
            name, valid_names = role, {*NODE_ROLE_PHRASES, *RECOVERY_STEPS}
        else:
            name, valid_names = rule, {*ANOMALY_TYPES, *RULE_DESCRIPTIONS}
        if name not in valid_names and (matches := get_close_matches(name, valid_names, n=1, cutoff=0.8)):
            yield f"the known signature {signature!r} can never match: did you mean {matches[0]}?"


def find_typos_in_conditions(known: Sequence[KnownFailure], nights: Sequence[TargetObservations]) -> Iterator[str]:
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
