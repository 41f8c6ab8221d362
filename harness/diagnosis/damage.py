"""Names the damage that only the whole run reveals, since a history shows neither crashes nor replicas.

A store that loses its last updates also seems to ignore conditions, to omit keys and to end timers early, and often no
read proves the loss. Such an anomaly gets a finding for the damage behind it, of which it then is a symptom.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from splitbrain.checker import rules
from splitbrain.checker.leases.anomalies import EXPIRED_EARLY, PERMANENT_KEY_GONE
from splitbrain.checker.ordered.anomalies import REVISION_REUSED, REVISION_WENT_BACK
from splitbrain.harness.diagnosis.anomalies import (
    AFTER_CRASH,
    AMBIGUOUS_REVISIONS,
    RULES_OF_REVISIONS,
    get_anomaly_type,
)
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.links import RunFacts, get_time_ns
from splitbrain.harness.diagnosis.node_roles import RESTARTED
from splitbrain.harness.diagnosis.signatures import compute_finding_signature
from splitbrain.harness.outcome import Check

MIN_DISPUTES = 8  # Fewer may all be between different nodes by chance.


def name_damage(findings: Sequence[Finding], facts: RunFacts) -> list[Finding]:
    # A single occurrence without a crash shows a bug of its own.
    independent = {compute_finding_signature(each) for each in findings if not facts.spans_crash_of_all(each)}
    named: list[Finding] = []
    inferred: list[Finding] = []
    for finding in findings:
        signature = compute_finding_signature(finding)
        if signature in {rules.LOST, rules.REPLACED_TWICE}:
            named.append(replace(finding, part=AFTER_CRASH) if facts.spans_crash(finding) else finding)
        elif signature in independent:
            named.append(finding)
        elif finding.rule in {REVISION_REUSED, REVISION_WENT_BACK}:  # The store may have lost nothing but its counter.
            named.append(replace(finding, part=f"{finding.part}/{RESTARTED}".removeprefix("/")))
        else:
            named.append(finding)
            inferred += _infer_loss(finding)
    return [*named, *inferred, *_infer_divergence(named, facts)]


def _infer_loss(finding: Finding) -> Iterator[Finding]:
    if not finding.may_be_loss or finding.window_ns is None:
        return
    node = finding.node or "the store"
    if finding.rule in {EXPIRED_EARLY, PERMANENT_KEY_GONE}:
        headline = f"Lost update: after a crash, {node} no longer had {finding.key}, and it was never seen again"
        yield replace(finding, rule=rules.LOST, part=AFTER_CRASH, headline=headline)
    else:
        headline = f"Possible loss: after a crash, {node} responded as if an update of {finding.key} had not happened"
        loss = replace(finding, rule=rules.STALE_OR_LOST, part="", at_ns=finding.window_ns[1])
        yield replace(loss, headline=headline, evidence=f"{finding.headline}.\n{finding.evidence}")


def _infer_divergence(findings: Sequence[Finding], facts: RunFacts) -> Iterator[Finding]:
    """Nodes often disagree on revisions long before a value differs, and overwrites can make the values equal again."""
    disputes = [each for each in findings if each.rule in RULES_OF_REVISIONS and each.role is None]  # not lagging reads
    has_diverged = any(each.check == Check.REPLICAS or each.rule == rules.DIVERGED for each in findings)
    # Across an upheaval, a rollback explains a dispute too. In a diverged run, that takes some sign of a loss.
    losses = [each for each in findings if get_anomaly_type(each.rule).canonical_name in {rules.LOST, rules.VANISHED}]
    rollbacks = {upheaval for loss in losses for upheaval in facts.list_upheavals(loss)}

    def may_be_rollback(dispute: Finding) -> bool:
        upheavals = facts.list_upheavals(dispute)
        return not rollbacks.isdisjoint(upheavals) if has_diverged else bool(upheavals)

    disputes = [each for each in disputes if not (may_be_rollback(each) or facts.spans_crash_of_all(each))]
    are_between_nodes = [len(facts.list_nodes(each)) > 1 for each in disputes if each.rule in AMBIGUOUS_REVISIONS]
    is_each_node_consistent = len(are_between_nodes) >= MIN_DISPUTES and all(are_between_nodes)
    if is_each_node_consistent or has_diverged:
        headline = "Diverged: the nodes disagree on the revisions of changes"
        for dispute in sorted(disputes, key=get_time_ns):
            if len(facts.list_nodes(dispute)) > 1:
                yield replace(dispute, rule=rules.DIVERGED, part="", headline=headline)
