"""Separates the violations of a run from their symptoms, so that one bug is reported once, and hides no other.

There is one rule. A violation is a *symptom* of another if its anomaly can follow from the other's (`anomalies.py`),
and evidence links the two (`links.py`). Each wrong response is judged alone, so a signature is reported as soon as one
of its occurrences is no symptom.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Iterable, Sequence
from functools import cache

from msgspec.structs import replace

from splitbrain.checker import rules
from splitbrain.harness.diagnosis.anomalies import get_anomaly_type
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.links import Link, RunFacts, Scope, get_time_ns, iter_place, iter_reach
from splitbrain.harness.diagnosis.node_roles import EXPLAINED_ROLES
from splitbrain.harness.diagnosis.signatures import compute_finding_signature
from splitbrain.harness.outcome import Check


def separate_symptoms(findings: Sequence[Finding], facts: RunFacts) -> tuple[list[Finding], list[Finding]]:
    """Returns the findings that remain, with one for each signature of a wrong response, and the symptoms.

    Together they have the earliest occurrence of each signature, for each workload and explanation.
    """
    explained = _explain([finding for finding in findings if finding.is_failure], facts)
    examples = _choose_examples(explained.get(each, each) for each in findings if each.check == Check.HISTORY)
    others = [finding for finding in findings if finding.check != Check.HISTORY and finding not in explained]
    earliest: dict[tuple[str, str, str], Finding] = {}
    for finding in sorted(findings, key=get_time_ns):
        if finding not in others:
            signature = compute_finding_signature(finding)
            symptom = explained.get(finding) or replace(finding, explained_by=signature, link=Link.SIGNATURE)
            identity = signature, finding.subject, symptom.explained_by
            earliest.setdefault(identity, finding if finding in examples else symptom)
    return [*examples, *others], [finding for finding in earliest.values() if finding.link]


def is_stand_in(finding: Finding) -> bool:
    """Whether a stale read is the example for a wider role than its own, in which a later one was served."""
    return bool(finding.part) and finding.role in EXPLAINED_ROLES.get(finding.part, ())


def _explain(violations: Sequence[Finding], facts: RunFacts) -> dict[Finding, Finding]:
    """Maps each symptom to its copy with the explanation. Causes are judged first, so none is explained in a circle."""
    reaches: dict[tuple[str, Link, Hashable], list[tuple[Scope, str]]] = defaultdict(list)
    explained = {}
    for finding in sorted(violations, key=_rank):
        root = signature = compute_finding_signature(finding)
        explanations = (
            (cause, place.link)
            for place in iter_place(finding, facts)
            for rule in get_anomaly_type(signature).follows_from
            for reach, cause in reaches.get((rule, place.link, place.name), ())
            if cause != signature and reach.start_ns <= place.end_ns and place.start_ns <= reach.end_ns
        )
        if explanation := next(explanations, None):
            root, link = explanation
            explained[finding] = replace(finding, explained_by=root, link=link)
        # Damage spreads through its symptoms. Nothing spreads from a lag, nor from what only looked like one.
        if not explanation or rules.STALE not in {_get_rule(root), _get_rule(signature)}:
            for reach in iter_reach(finding, facts):
                reaches[_get_rule(signature), reach.link, reach.name].append((reach, root))
    return explained


def _rank(finding: Finding) -> tuple[int, int, int, str]:
    """Puts causes first. Time decides between anomalies that can each follow from the other."""
    signature = compute_finding_signature(finding)
    at_ns = get_time_ns(finding)
    if get_anomaly_type(_get_rule(signature)).dates_from_update:
        at_ns = finding.window_ns[0] if finding.window_ns else 0
    return _measure_depth(get_anomaly_type(signature).name), _measure_role_depth(finding.part), at_ns, signature


@cache
def _measure_depth(name: str) -> int:
    """Returns the length of the longest chain of anomalies from which this one can follow, but not the reverse."""
    causes = map(get_anomaly_type, get_anomaly_type(name).follows_from)
    return max(
        (1 + _measure_depth(each.name) for each in causes if _get_rule(name) not in each.follows_from), default=0
    )


def _measure_role_depth(role: str) -> int:
    return max((1 + _measure_role_depth(wider) for wider, roles in EXPLAINED_ROLES.items() if role in roles), default=0)


def _choose_examples(anomalies: Iterable[Finding]) -> list[Finding]:
    """Takes the first of each signature, since it has the counterexample, unless only a later one names the update.

    A stale read can also be the example for a wider role.
    """
    examples: dict[str, Finding] = {}
    for anomaly in anomalies:
        finding, signature = anomaly, anomaly.explained_by or compute_finding_signature(anomaly)
        if anomaly.link == Link.ROLE and get_anomaly_type(anomaly.rule).canonical_name == rules.STALE:
            finding = replace(anomaly, part=signature.partition("/")[2], explained_by="", link="")
        if finding.link:
            continue
        example = examples.setdefault(signature, finding)
        if example.is_update_unknown and finding.headline and not finding.is_update_unknown:
            examples[signature] = finding
    return list(examples.values())


def _get_rule(signature: str) -> str:
    return signature.partition("/")[0]
