"""Defines the evidence that can link two violations of a run.

An *upheaval* is a moment at which a store may drop its latest updates: a node goes down or starts, or a leader is
elected. A violation's *window* lasts from the operation that it contradicts to its wrong response.

A *scope* is a key, a node, a role or an upheaval, during some time. Each violation has a *place*, the scopes in which
it happened. Some also have a *reach*, the scopes in which they can make other responses wrong. Two violations are
linked if the place of one overlaps the reach of the other.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Iterator, Mapping, Sequence
from enum import StrEnum
from typing import NamedTuple

import msgspec

from splitbrain.checker import rules
from splitbrain.harness.diagnosis.anomalies import (
    AMBIGUOUS_REVISIONS,
    EXTRA_UPDATES,
    RULES_OF_REVISIONS,
    get_anomaly_type,
)
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.node_roles import EXPLAINED_ROLES
from splitbrain.harness.outcome import Check
from splitbrain.harness.util.units import NEVER_NS, SECOND

MARGIN_NS = SECOND  # how far the effects of one event may be from the operation that happens to show it


class Link(StrEnum):
    KEY = "same-key"
    ROLLBACK = "same-rollback"  # Both windows span the same upheaval.
    GAP = "same-gap"  # One node lacks updates that were sent at the same time.
    NODE = "same-node"  # It has diverged, exited or halted.
    REVISIONS = "same-revisions"  # They have stood for two states since then.
    ROLE = "same-role"  # in which nodes have served stale reads
    SIGNATURE = "same-signature"  # another occurrence of a violation that is reported


class Scope(NamedTuple):
    link: Link
    name: Hashable
    start_ns: int = 0
    end_ns: int = NEVER_NS


class RunFacts(msgspec.Struct, frozen=True, kw_only=True):
    """What the history alone does not tell about a run's violations."""

    client_nodes: Collection[str] = ()
    crashes: Sequence[tuple[int, str]] = ()  # when which node went down, or started again
    elections_ns: Sequence[int] = ()
    responders: Mapping[int, str] = {}  # by the invocations in the proofs
    final_reads_ns: int = NEVER_NS
    margin_ns: int = MARGIN_NS

    def list_upheavals(self, finding: Finding) -> list[int]:
        times_ns = (*(at_ns for at_ns, _ in self.crashes), *self.elections_ns)
        return sorted(at_ns for at_ns in times_ns if _spans(finding, at_ns))

    def spans_crash(self, finding: Finding) -> bool:
        return any(_spans(finding, at_ns) for at_ns, _ in self.crashes)

    def spans_crash_of_all(self, finding: Finding) -> bool:
        crashed = {node for at_ns, node in self.crashes if _spans(finding, at_ns)}
        return bool(crashed) and crashed.issuperset(self.client_nodes)

    def list_nodes(self, finding: Finding) -> list[str]:
        """Returns the nodes whose responses contradict each other."""
        return sorted({finding.node, *(self.responders.get(index, "") for index in finding.proof)} - {""})


def iter_place(finding: Finding, facts: RunFacts) -> Iterator[Scope]:
    rule = get_anomaly_type(finding.rule).canonical_name
    at_ns = get_time_ns(finding)
    if finding.check == Check.REPLICAS:
        yield from (Scope(Link.KEY, key) for key in (finding.key, *finding.other_keys))
    if finding.window_ns:
        since_ns, shown_ns = finding.window_ns
        yield Scope(Link.KEY, finding.key, since_ns, shown_ns)
        if rule not in {rules.STALE, rules.DIVERGED}:  # Their update has survived.
            yield from (Scope(Link.ROLLBACK, upheaval) for upheaval in facts.list_upheavals(finding))
        yield Scope(Link.GAP, (finding.node, since_ns // facts.margin_ns), shown_ns, shown_ns)
    for node in facts.list_nodes(finding) or sorted(facts.client_nodes):
        yield Scope(Link.NODE, node, at_ns, at_ns)
        if rule in RULES_OF_REVISIONS:
            yield Scope(Link.REVISIONS, node, at_ns, at_ns)
    yield Scope(Link.REVISIONS, None, at_ns, at_ns)
    if rule != rules.STALE_OR_LOST or at_ns < facts.final_reads_ns:  # By then, every node has had time to catch up.
        yield Scope(Link.ROLE, finding.role)


def iter_reach(finding: Finding, facts: RunFacts) -> Iterator[Scope]:
    if get_anomaly_type(finding.rule).canonical_name == rules.STALE:
        yield from (Scope(Link.ROLE, role) for role in (finding.part, *EXPLAINED_ROLES.get(finding.part, ())))
    else:
        yield from _iter_reach_of_wrong_state(finding, facts)


def _iter_reach_of_wrong_state(finding: Finding, facts: RunFacts) -> Iterator[Scope]:
    since_ns, shown_ns = finding.window_ns or (get_time_ns(finding), get_time_ns(finding))
    upheavals = facts.list_upheavals(finding)
    if finding.is_update_unknown:  # The window is the whole run so far.
        since_ns, upheavals = shown_ns, upheavals[-1:]
    onset_ns = upheavals[0] if upheavals else since_ns  # An update that an upheaval took was there until then.
    if finding.rule not in EXTRA_UPDATES:
        yield from (Scope(Link.ROLLBACK, upheaval) for upheaval in upheavals)
    if finding.key and finding.rule != rules.STALE_OR_LOST:  # Without an upheaval, that may be the effect itself.
        yield Scope(Link.KEY, finding.key, onset_ns, shown_ns)
    if finding.rule == rules.DIVERGED and finding.update_index is None:  # Either response may be the wrong one.
        yield from (Scope(Link.NODE, node, since_ns - facts.margin_ns) for node in facts.list_nodes(finding))
    elif finding.rule == rules.DIVERGED:
        yield Scope(Link.NODE, finding.node, onset_ns - facts.margin_ns)
    elif get_anomaly_type(finding.rule).is_damage:
        for offset in (-1, 0, 1):
            yield Scope(Link.GAP, (finding.node, since_ns // facts.margin_ns + offset), onset_ns)
    if finding.rule == rules.REFUSED:  # If the node that refused it did not apply it, it now counts one revision less.
        yield from (Scope(Link.REVISIONS, node, since_ns) for node in facts.list_nodes(finding) if node != finding.node)
    if finding.rule in AMBIGUOUS_REVISIONS and not upheavals:
        yield Scope(Link.REVISIONS, None, onset_ns - facts.margin_ns)


def get_time_ns(finding: Finding) -> int:
    return NEVER_NS if finding.at_ns is None else finding.at_ns


def _spans(finding: Finding, at_ns: int) -> bool:
    return finding.window_ns is not None and finding.window_ns[0] <= at_ns <= finding.window_ns[1]
