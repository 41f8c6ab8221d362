"""The rules that a violation breaks, each in one sentence with its source, by the names of the checks.

What was observed means little to readers who do not know what should have been. The names are those of `harness/sim/invariants/step_checks.py`,
`harness/analysis/raft/invariants.py` and the other checks of a run.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

import msgspec

from splitbrain.checker import rules as broken
from splitbrain.harness.analysis.failure_signature import canonical_rule
from splitbrain.harness.analysis.findings import MISSED_UPDATE, Finding, sort_root_causes_first


class RuleDescription(msgspec.Struct, frozen=True):
    """What must hold, and who says so."""

    statement: str = msgspec.field(name="says")
    source: str


SENTENCES = """\
election-safety: At most one leader is elected in a term. [Raft paper, figure 3]
leader-append-only: A leader never removes or overwrites an entry of its log. [Raft paper, figure 3]
state-machine-safety: Once a node has committed an entry at an index, no node ever commits another one there. [Raft paper, figure 3]
leader-completeness: An elected leader has every entry that was committed in earlier terms. [Raft paper, figure 3]
log-matching: Two logs that have the same entry at one index are the same up to there. [Raft paper, figure 3]
commit-on-quorum: An entry is committed only once a majority has it on disk, and a leader counts only entries of its own term. [Raft paper, 5.3 and 5.4.2]
configuration-in-force: A node uses the last configuration in its log, committed or not. [Raft thesis, 4.1]
joint-consensus: Voters change in two steps: first the old and the new majority must agree, then the new one alone. [Raft thesis, 4.3]
change-made: A change of the members is acknowledged once it is committed, and is the one that was requested. [Raft thesis, 4.3]
one-change-at-a-time: The members change only after the last such change, and an entry of the leader's own term, are committed. [Raft thesis, 4.1]
match-is-true: A leader counts only what a follower has on its disk. [Raft paper, figure 2]
promise-kept: A node has everything on its disk that it has acknowledged, and still has it after a restart. [Raft paper, figure 2, persistent state]
form: A log has no gaps, its terms never decrease, and only committed entries are applied. [Raft paper, 5.3]
read-safety: A read sees everything that was committed when it was sent. [Raft thesis, 6.4]
lease-kept: A node that has granted a leader its lease gives no vote while the lease runs. [Raft thesis, 6.4.1]
same-state: Nodes that have applied the same entries have the same state. [Raft paper, 5.3]
monotonic: While a node runs, its term and its commit index never decrease. [Raft paper, figure 2]
one-vote-a-term: A node votes once per term, even if it restarts. [Raft paper, 5.2]
up-to-date-vote: No node votes for a candidate whose log is older than its own. [Raft paper, 5.4.1]
terms-rule: A node adopts a higher term when it learns of one, and ignores messages of lower terms. [Raft paper, 5.1]
prevote-leaves-no-trace: A request for a pre-vote changes nothing. [Raft thesis, 9.6]
prevote-quorum: A node stands for election only if a majority would vote for it. [Raft thesis, 9.6]
transfer-told: Only the successor that a leader has chosen asks for votes in the name of a handover. [Raft thesis, 3.10]
transfer-caught-up: Before a leader hands over, its successor has the whole log. [Raft thesis, 3.10]
vote-withheld: A node that is in contact with a leader gives no vote. [Raft thesis, 4.2.3]
vote-quorum: A leader has the votes of a majority. [Raft paper, 5.2]
release-order: A node sends nothing that depends on unsynced data. [Raft paper, figure 2]
office-kept: A leader that cannot commit anything steps down. [Raft thesis, 6.2]
leader-is-itself: A leader follows no other node, and has voted for itself. [Raft paper, 5.2]
exactly-once: A request takes effect once, however often it is sent, and its client gets the result of that very request. [Raft thesis, 6.3]
commit-not-late: A leader commits an entry as soon as a majority has acknowledged it. [Raft paper, 5.3]
snapshot-durable: A log drops only what a snapshot on the disk contains. [Raft paper, section 7]
recovery: A node can start again after any crash: it syncs each write to its log before the next, so that only the end can be torn. [Raft paper, figure 2, persistent state]
rot-noticed: A node does not start with damaged data. [Raft paper, figure 2, persistent state]
copy-kept: The last copy of committed data is not given up for an empty disk. [Raft paper, figure 2]
durability: What was committed is on the disks of a majority. [Raft paper, 5.3]
bounded-messages: Nodes that have nothing to do stop sending messages. [a limit of this simulator]
consistency-over-availability: A node that is cut off from the majority refuses updates rather than diverge. [Raft paper, 5.3]
linearizable: Each operation takes effect at one moment between its request and its answer, as on a single machine (linearizability). [Herlihy and Wing, 1990]
sessions: Each client reads its own writes, and never an older value than before. [Terry et al., 1994]
live: Once the faults are over, the store answers again. [what every run requires]
stays-up: A node does not end by itself under faults that the store must survive. [what every run requires]
clean-log: A node does not panic, fail an assertion or hit a programming error. [the node's own log]
replicas-agree: Once the faults are over, all replicas come to hold the same data. [what every run requires]
asserted: The assertions that a node checks about itself hold. [an assertion in the node's code]
failed-stays-failed: An operation that was answered as failed never takes effect. If it still may, its outcome has to be reported as unknown. [Jepsen's ok, fail and info]
isolated: Transactions that overlap may miss each other's changes only as far as their isolation level allows. [Adya, 1999]
done-stays-done: An update is acknowledged only once it is committed, and is never lost afterwards. [Haerder and Reuter, 1983]
"""
RULE_DESCRIPTIONS = {
    name: RuleDescription(says, source)
    for name, says, source in re.findall(r"(?m)^([\w-]+): (.*) \[(.*)\]$", SENTENCES)
}

OF_HISTORIES = {
    broken.REFUSED: "failed-stays-failed",
    **dict.fromkeys((broken.LOST, broken.LOST_WRITE, broken.REPLACED_TWICE), "done-stays-done"),
}
"""How a history is wrong -> the rule that says most about it; else it is the promise that was broken."""


def find_violated_rule(findings: Sequence[Finding]) -> RuleDescription | None:
    """The rule that a violation is about: one of Raft's where the nodes themselves show it, for wrong answers only follow from that."""
    for each in sort_root_causes_first(findings):
        if each.outcome == "violation" and each.check != "control":
            names = {
                "liveness": "live",
                "exit": "stays-up",
                "log": "clean-log",
                "replicas": "replicas-agree",
                "assertion": each.part or "asserted",
                "history": "isolated"
                if canonical_rule(each.rule) == MISSED_UPDATE
                else OF_HISTORIES.get(each.rule, ""),
            }
            promise = "sessions" if each.promise in {"sequential", "sessions", "stale reads"} else each.promise
            return RULE_DESCRIPTIONS.get(names.get(each.check, each.rule) or promise)
    return None
