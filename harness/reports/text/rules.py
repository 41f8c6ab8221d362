"""Gives a one-sentence description and a source for each rule that a store can violate.

A report quotes the broken rule, so that the reader knows what should have happened.

`RULE_DESCRIPTIONS` is keyed by rule name. Raft's invariants have the same names as in sim/invariants/ and
analysis/raft/.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from splitbrain.checker import rules as history_rules
from splitbrain.harness.analysis.majority_outages import OUTAGE_RULE
from splitbrain.harness.diagnosis.anomalies import MISSED_UPDATE, get_anomaly_type
from splitbrain.harness.diagnosis.findings import Finding, find_primary_violation
from splitbrain.harness.outcome import Check
from splitbrain.workloads.leases.workload import TIMELY_EXPIRY
from splitbrain.workloads.watch import WATCH_GUARANTEES


class RuleDescription(msgspec.Struct, frozen=True):
    """A property that must hold, and the paper or convention that requires it."""

    statement: str = msgspec.field(name="says")
    source: str


RULE_DESCRIPTIONS = {
    "election-safety": RuleDescription("At most one leader is elected in a term.", "Raft paper, figure 3"),
    "leader-append-only": RuleDescription(
        "A leader never removes or overwrites an entry of its log.",
        "Raft paper, figure 3",
    ),
    "state-machine-safety": RuleDescription(
        "Once a node has committed an entry at an index, no node ever commits another one there.",
        "Raft paper, figure 3",
    ),
    "leader-completeness": RuleDescription(
        "An elected leader has every entry that was committed in earlier terms.",
        "Raft paper, figure 3",
    ),
    "log-matching": RuleDescription(
        "Two logs that have the same entry at one index are the same up to there.",
        "Raft paper, figure 3",
    ),
    "commit-on-quorum": RuleDescription(
        "An entry is committed only once a majority has it on disk, and a leader counts only entries of its own term.",
        "Raft paper, 5.3 and 5.4.2",
    ),
    "configuration-in-force": RuleDescription(
        "A node uses the last configuration in its log, committed or not.",
        "Raft thesis, 4.1",
    ),
    "joint-consensus": RuleDescription(
        "Voters change in two steps: first the old and the new majority must agree, then the new one alone.",
        "Raft thesis, 4.3",
    ),
    "change-made": RuleDescription(
        "A change of the members is acknowledged once it is committed, and is the one that was requested.",
        "Raft thesis, 4.3",
    ),
    "one-change-at-a-time": RuleDescription(
        "The members change only after the last such change, and an entry of the leader's own term, are committed.",
        "Raft thesis, 4.1",
    ),
    "match-is-true": RuleDescription("A leader counts only what a follower has on its disk.", "Raft paper, figure 2"),
    "promise-kept": RuleDescription(
        "A node has everything on its disk that it has acknowledged, and still has it after a restart.",
        "Raft paper, figure 2, persistent state",
    ),
    "form": RuleDescription(
        "A log has no gaps, its terms never decrease, and only committed entries are applied.",
        "Raft paper, 5.3",
    ),
    "read-safety": RuleDescription("A read sees everything that was committed when it was sent.", "Raft thesis, 6.4"),
    "lease-kept": RuleDescription(
        "A node that has granted a leader its lease gives no vote while the lease runs.",
        "Raft thesis, 6.4.1",
    ),
    "same-state": RuleDescription("Nodes that have applied the same entries have the same state.", "Raft paper, 5.3"),
    "monotonic": RuleDescription(
        "While a node runs, its term and its commit index never decrease.",
        "Raft paper, figure 2",
    ),
    "one-vote-a-term": RuleDescription("A node votes once per term, even if it restarts.", "Raft paper, 5.2"),
    "up-to-date-vote": RuleDescription(
        "No node votes for a candidate whose log is older than its own.",
        "Raft paper, 5.4.1",
    ),
    "terms-rule": RuleDescription(
        "A node adopts a higher term when it learns of one, and ignores messages of lower terms.",
        "Raft paper, 5.1",
    ),
    "prevote-leaves-no-trace": RuleDescription("A request for a pre-vote changes nothing.", "Raft thesis, 9.6"),
    "prevote-quorum": RuleDescription(
        "A node stands for election only if a majority would vote for it.",
        "Raft thesis, 9.6",
    ),
    "transfer-told": RuleDescription(
        "Only the successor that a leader has chosen asks for votes in the name of a handover.",
        "Raft thesis, 3.10",
    ),
    "transfer-caught-up": RuleDescription(
        "Before a leader hands over, its successor has the whole log.",
        "Raft thesis, 3.10",
    ),
    "vote-withheld": RuleDescription("A node that is in contact with a leader gives no vote.", "Raft thesis, 4.2.3"),
    "vote-quorum": RuleDescription("A leader has the votes of a majority.", "Raft paper, 5.2"),
    "release-order": RuleDescription("A node sends nothing that depends on unsynced data.", "Raft paper, figure 2"),
    "office-kept": RuleDescription("A leader that cannot commit anything steps down.", "Raft thesis, 6.2"),
    "leader-is-itself": RuleDescription("A leader follows no other node, and has voted for itself.", "Raft paper, 5.2"),
    "exactly-once": RuleDescription(
        "A request takes effect once, however often it is sent, and its client gets the result of that very request.",
        "Raft thesis, 6.3",
    ),
    "commit-not-late": RuleDescription(
        "A leader commits an entry as soon as a majority has acknowledged it.",
        "Raft paper, 5.3",
    ),
    "snapshot-durable": RuleDescription(
        "A log drops only what a snapshot on the disk contains.",
        "Raft paper, section 7",
    ),
    "recovery": RuleDescription(
        "A node can start again after any crash: it syncs each write to its log before the next, so that only the end"
        " can be torn.",
        "Raft paper, figure 2, persistent state",
    ),
    "rot-noticed": RuleDescription(
        "A node does not start with damaged data.",
        "Raft paper, figure 2, persistent state",
    ),
    "copy-kept": RuleDescription(
        "The last copy of committed data is not given up for an empty disk.",
        "Raft paper, figure 2",
    ),
    "durability": RuleDescription("What was committed is on the disks of a majority.", "Raft paper, 5.3"),
    "bounded-messages": RuleDescription(
        "Nodes that have nothing to do stop sending messages.",
        "a limit of this simulator",
    ),
    "consistency-over-availability": RuleDescription(
        "A node that is cut off from the majority refuses updates rather than diverge.",
        "Raft paper, 5.3",
    ),
    "linearizable": RuleDescription(
        "Each operation takes effect at one moment between its request and its response, as on a single machine "
        "(linearizability).",
        "Herlihy and Wing, 1990",
    ),
    "sessions": RuleDescription(
        "Each client reads its own writes, and never an older value than before.",
        "Terry et al., 1994",
    ),
    "stale reads": RuleDescription(
        "Updates are linearizable. Until all faults are over, a read may return an earlier state, but nothing else.",
        "the declared consistency model",
    ),
    "read-after-write": RuleDescription(
        "A read returns a write that began before the read ended, and no acknowledged write lies wholly between them.",
        "the declared consistency model",
    ),
    WATCH_GUARANTEES: RuleDescription(
        "A watch delivers each change from its start revision on once and in order, and reports progress only after"
        " that. If it cannot, it ends with an error.",
        "after etcd's API guarantees",
    ),
    TIMELY_EXPIRY: RuleDescription(
        "A key stays for as long as its lease or time to live was granted, and is gone for good some time after that.",
        "after etcd's API guarantees",
    ),
    "live": RuleDescription("Once the faults are over, the store responds again.", "what every run requires"),
    OUTAGE_RULE: RuleDescription(
        "While a majority of the nodes is up and connected, the store serves within its recovery timeout.",
        "a promise of the adapter, such as `survives_minority_loss`",
    ),
    "stays-up": RuleDescription(
        "A node does not exit unexpectedly under faults that the store must survive.",
        "what every run requires",
    ),
    "clean-log": RuleDescription(
        "A node does not panic, fail an assertion or hit a programming error.",
        "the node's own log",
    ),
    "replicas-agree": RuleDescription(
        "Replicas that are up and connected come to hold the same data.",
        "what every run requires",
    ),
    "asserted": RuleDescription(
        "The assertions that a node checks about itself hold.",
        "an assertion in the node's code",
    ),
    "failed-stays-failed": RuleDescription(
        "An operation that was reported as failed never takes effect. If it still may, its outcome has to be reported"
        " as unknown.",
        "Jepsen's ok, fail and info",
    ),
    "isolated": RuleDescription(
        "Transactions that overlap may miss each other's changes only as far as their isolation level allows.",
        "Adya, 1999",
    ),
    "done-stays-done": RuleDescription(
        "An update is acknowledged only once it is committed, and is never lost afterwards.",
        "Haerder and Reuter, 1983",
    ),
}

RULE_BY_CHECK: dict[str, str] = {
    Check.LIVENESS: "live",
    Check.EXIT: "stays-up",
    Check.LOG: "clean-log",
    Check.PROPERTY: "asserted",
    Check.REPLICAS: "replicas-agree",
}
# Maps an anomaly to the rule that a report quotes for it, such as "a failed write must never take effect". For other
# anomalies, the report just says that the store broke its consistency model.
RULE_BY_ANOMALY = {
    history_rules.REFUSED: "failed-stays-failed",
    history_rules.LOST: "done-stays-done",
    history_rules.REPLACED_TWICE: "done-stays-done",
}
SESSION_GUARANTEES = frozenset({"sequential", "sessions"})


def find_violated_rule(findings: Sequence[Finding]) -> RuleDescription | None:
    """Returns the description of the rule that a run violated, or None.

    If the run broke a Raft invariant and also gave clients wrong responses, the invariant is chosen, because the wrong
    responses are only a consequence.
    """
    finding = find_primary_violation(findings)
    if finding is None:
        return None
    guarantee = "sessions" if finding.promise in SESSION_GUARANTEES else finding.promise
    return RULE_DESCRIPTIONS.get(_find_specific_rule_name(finding) or guarantee)


def _find_specific_rule_name(finding: Finding) -> str | None:
    if finding.check == Check.ASSERTION:
        return finding.part or "asserted"
    if finding.check == Check.LIVENESS and finding.rule == OUTAGE_RULE:
        return OUTAGE_RULE
    if finding.check != Check.HISTORY and finding.promise != TIMELY_EXPIRY:
        return RULE_BY_CHECK.get(finding.check, finding.rule)
    if get_anomaly_type(finding.rule).canonical_name == MISSED_UPDATE:
        return "isolated"
    return RULE_BY_ANOMALY.get(get_anomaly_type(finding.rule).canonical_name)
