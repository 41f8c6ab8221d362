"""Separates the violations of a run from their symptoms, so that one bug is reported once.

A symptom is a violation that another one explains. *Damage* is a lost update or a divergence.

| symptom | explained by |
|---|---|
| an anomaly that reveals no cause, such as an undecided old value | any damage, or a failed or duplicated update |
| a value that was replaced twice, or responses without an order | an ignored condition like that of a cas |
| an element that came out of a queue twice | any damage |
| a stale read | damage at the same node and time, or that node's earlier divergence |
| an ignored condition that no lost update accounts for | damage to the same key |
| other anomalies, such as a wrong refusal or a gap in a watch | worse damage at the same time |
| a revision that goes back, or a wrong watch, around a restart of all nodes | a loss at any time |
| an undecided old value, or a stale read | a stale read in a related role (`stale_read_roles.py`) |
| an anomaly | the same one in another key or workload |
| responses that contradict each other | an earlier divergence (`divergence.py`) |
| a divergence | a failed update of the key in which the replicas differ |
| replicas that differ | a divergence, or a loss at that node or key |
| a cluster that does not serve | nodes that have exited for good, if no majority is left |

A loss is never a symptom. Nothing else explains a value that should not exist, a user's broken invariant, or a response
that is wrong in any state, such as an unsorted listing.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from splitbrain.checker import rules
from splitbrain.checker.ordered.anomalies import (
    CONDITION_IGNORED,
    IGNORED_CONDITIONS,
    OF_ONE_RESPONSE,
    REVISION_REUSED,
    REVISION_WENT_BACK,
)
from splitbrain.harness.analysis.divergence import INDEPENDENT_RULES, Divergence, name_divergence
from splitbrain.harness.analysis.run_log import RunLog
from splitbrain.harness.analysis.stale_read_roles import NodeRoles
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.node_roles import merge_node_roles_with_same_likely_bug
from splitbrain.harness.diagnosis.signature_groups import CAS_REQUESTS, SIGNS_OF_IGNORED_CONDITION
from splitbrain.harness.diagnosis.signatures import (
    REMOVED_TWICE,
    common_name_for_related_violations,
    compute_finding_signature,
)
from splitbrain.harness.outcome import Check
from splitbrain.harness.util.units import NEVER_NS, SECOND
from splitbrain.workloads.watch import WATCH_GUARANTEES

SAME_TIME_NS = 3 * SECOND
DAMAGE = (rules.LOST, rules.DIVERGED, rules.VANISHED)  # worst first
RULES_WITHOUT_CAUSE = frozenset({rules.STALE_OR_LOST, rules.REPLACED_TWICE, rules.VANISHED, rules.NO_ORDER})


def separate_symptoms(log: RunLog, findings: Sequence[Finding]) -> tuple[list[Finding], list[Finding]]:
    """Returns the findings that remain, and one symptom for each rule and workload.

    Among anomalies with the same signature, the first one remains, unless only a later one identifies the update.
    """
    findings = name_divergence(findings)
    anomalies = [finding for finding in findings if finding.check == Check.HISTORY]
    final_reads_ns = next((event["t"] for event in log.history if event.get("final")), NEVER_NS)
    damage = _Damage(log, findings, final_reads_ns)
    unexplained = [finding for finding in anomalies if not damage.explains_anomaly(finding)]
    by_signature: dict[str, Finding] = {}
    for finding in _merge_stale_reads(unexplained, final_reads_ns):
        signature = compute_finding_signature(finding)
        example = by_signature.setdefault(signature, finding)
        if example.is_update_unknown and finding.headline and not finding.is_update_unknown:
            by_signature[signature] = finding
    remaining = list(by_signature.values())
    listed = {(finding.rule, finding.subject) for finding in remaining}
    symptoms = []
    for finding in findings:
        if finding.check == Check.HISTORY:
            if (finding.rule, finding.subject) not in listed:
                listed.add((finding.rule, finding.subject))
                symptoms.append(finding)
        elif damage.explains_replicas(finding) or _is_outage_after_exits(log, finding, findings):
            symptoms.append(finding)
        else:
            remaining.append(finding)
    return remaining, symptoms


class _Damage:
    """Knows when and where responses have shown damage."""

    def __init__(self, log: RunLog, findings: Sequence[Finding], final_reads_ns: int) -> None:
        anomalies = [finding for finding in findings if finding.check == Check.HISTORY]
        self._final_reads_ns = final_reads_ns
        self._log = log
        self._same_time_ns = round(SAME_TIME_NS * log.time_scale)
        self._divergence = Divergence(findings, self._same_time_ns, final_reads_ns)
        self._rules = set(map(_name_rule, anomalies))
        self._ignores_cas_conditions = any(
            finding.rule == CONDITION_IGNORED and finding.part in CAS_REQUESTS for finding in anomalies
        )
        self._proved = [finding for finding in anomalies if _name_rule(finding) in DAMAGE]
        # Overwrites hide most losses of a register. Once one is proved, the undecided values mark further ones.
        self._presumed = [finding for finding in anomalies if self._proved and finding.rule in RULES_WITHOUT_CAUSE]

    def explains_anomaly(self, finding: Finding) -> bool:
        rule = _name_rule(finding)
        if self._divergence.explains(finding):
            return True
        if rule in SIGNS_OF_IGNORED_CONDITION and self._ignores_cas_conditions:
            return True
        if finding.part == REMOVED_TWICE:
            return not self._rules.isdisjoint({rules.LOST, rules.DIVERGED})
        if finding.is_broken_user_invariant or rules.severity(rule) <= rules.severity(rules.INVENTED):
            return False
        if rule in OF_ONE_RESPONSE:
            return False
        worse = DAMAGE[: DAMAGE.index(rule)] if rule in DAMAGE else DAMAGE
        if rule in RULES_WITHOUT_CAUSE:
            return not self._rules.isdisjoint({*worse, rules.REFUSED, rules.TWICE})
        causes = [cause for cause in self._proved if _name_rule(cause) in worse]
        if rule == rules.DIVERGED:
            return any(cause.node == finding.node or self._is_same_time(cause, finding) for cause in causes)
        if rule == rules.STALE:
            return any(
                self._is_same_time(cause, finding) or (cause.rule == rules.DIVERGED and _is_earlier(cause, finding))
                for cause in causes
                if cause.node == finding.node
            )
        if rules.LOST in self._rules and self._is_sign_of_rollback(finding):
            return True
        if rule in IGNORED_CONDITIONS and (finding.occurs_without_loss or rules.LOST not in self._rules):
            return any(cause.key and cause.key == finding.key for cause in causes)
        if rule in INDEPENDENT_RULES and self._rules.isdisjoint({rules.LOST, rules.VANISHED}):
            return False
        return any(self._is_same_time(cause, finding) for cause in (*causes, *self._presumed))

    def explains_replicas(self, finding: Finding) -> bool:
        if finding.check != Check.REPLICAS:
            return False
        return self._divergence.explains(finding) or any(
            (cause.node and cause.node == finding.node) or (cause.key and cause.key == finding.key)
            for cause in self._proved
        )

    def _is_sign_of_rollback(self, finding: Finding) -> bool:
        """The loss itself may show only in the final reads."""
        needs_revisions = finding.rule in {REVISION_REUSED, REVISION_WENT_BACK} or finding.promise == WATCH_GUARANTEES
        if not needs_revisions or finding.at_ns is None:
            return False
        margin_ns = self._same_time_ns
        return NodeRoles(self._log).were_all_restarted(finding.at_ns - margin_ns, finding.at_ns + margin_ns)

    def _is_same_time(self, cause: Finding, finding: Finding) -> bool:
        if cause.at_ns is None or finding.at_ns is None:
            return False
        if cause.rule in RULES_WITHOUT_CAUSE and finding.at_ns < self._final_reads_ns <= cause.at_ns:
            return bool(cause.key) and cause.key == finding.key  # A final read does not tell when a value went.
        return abs(cause.at_ns - finding.at_ns) <= self._same_time_ns


def _is_earlier(cause: Finding, finding: Finding) -> bool:
    return cause.at_ns is not None and finding.at_ns is not None and cause.at_ns <= finding.at_ns


def _name_rule(finding: Finding) -> str:
    return common_name_for_related_violations(finding.rule)


def _merge_stale_reads(anomalies: Sequence[Finding], final_reads_ns: int) -> list[Finding]:
    """Gives stale reads with the same likely bug the same role, and drops the undecided values that it explains.

    It explains no undecided final read, because that node had time to catch up.
    """
    roles = merge_node_roles_with_same_likely_bug(
        finding.part for finding in anomalies if _name_rule(finding) == rules.STALE
    )
    merged = []
    for finding in anomalies:
        if _name_rule(finding) == rules.STALE:
            role = next((role for role in roles if _are_related(role, finding.part)), finding.part)
            merged.append(replace(finding, part=role))
        elif finding.rule != rules.STALE_OR_LOST:
            merged.append(finding)
        elif (finding.at_ns or 0) >= final_reads_ns or not any(_are_related(role, finding.part) for role in roles):
            merged.append(replace(finding, part=""))  # If the update was lost, the reader was only a witness.
    return merged


def _are_related(role: str, other_role: str) -> bool:
    return len(merge_node_roles_with_same_likely_bug([role, other_role])) == 1


def _is_outage_after_exits(log: RunLog, finding: Finding, findings: Sequence[Finding]) -> bool:
    if finding.check != Check.LIVENESS:
        return False
    exited = {other.node for other in findings if other.check == Check.EXIT and other.is_violation}
    down = exited & {node for _, node in log.unresponsive_nodes}
    return any(2 * len(down.intersection(role.nodes)) >= len(role.nodes) for role in log.plan.topology.roles)
