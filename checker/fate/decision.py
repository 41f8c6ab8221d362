"""Decides which anomaly the evidence shows. No other module does, and no decision is revised.

An absence has three explanations: the node lagged, the node skipped the update, or the store lost it. The first ground
that applies decides. Its sentence states only what clients saw, and marks any conclusion with "may".
"""

from __future__ import annotations

from enum import Enum

from .absence import Sequel
from .evidence import Evidence, Reads
from .record import Anomaly


class Ground(Enum):
    """`classifier.py` fills in the sentences."""

    SPLIT = Anomaly.DIVERGED, "{node} showed other updates without it, but another node's last response has it."
    FORK_THEN_SEEN = Anomaly.DIVERGED, "{fork}, yet the update was seen again afterwards."
    LOCAL_FORK = Anomaly.DIVERGED, "{fork}. Other nodes may still have had the update."
    LONE_HOLDER = (
        Anomaly.DIVERGED,
        "The update was never acknowledged, and only {holders} showed it, in the middle of the list.",
    )
    FINAL_READS = Anomaly.LOST, "{final_reads}{unobserved}."
    LASTING_FORK = Anomaly.LOST, "{fork}, and the update was never seen again{unobserved}."
    LAST_FORK = Anomaly.LOST, "{fork}. That is the key's last response, from a node that once had the update."
    PERSISTENT = Anomaly.LOST, "{count:,} responses lack it, and it was never seen again."
    LAST_READ = Anomaly.LOST, "The last read lacks it, and this model takes that read as final."
    SEEN_AGAIN = Anomaly.STALE, "A later response shows the update{relapse}."
    FINAL_LAG = Anomaly.STALE, "A final read has the update, but others still show an earlier state."
    LIKE_LAG = (
        Anomaly.STALE,
        "The update was not seen again, but the node served other stale reads, and may have lagged here too.",
    )
    BEHIND = Anomaly.STALE, "The node had shown no later update of any key, and some of those were seen afterwards."
    DISPUTED = Anomaly.UNDECIDED, "Two writes were concurrent, and the responses disagree on which came last."
    FROZEN = Anomaly.UNDECIDED, "No read showed a later update either. All nodes may lag alike, or drop all updates."
    MIXED_FINAL_READS = Anomaly.UNDECIDED, "Only some final reads lack it. Their nodes may lag, or may have dropped it."
    OVERTAKEN = Anomaly.UNDECIDED, "The node kept missing it while it showed later updates, and may have skipped it."
    NEVER_CAUGHT_UP = (
        Anomaly.UNDECIDED,
        "The update was seen again, but the node was not seen to catch up, and may have skipped it.",
    )
    NONE = Anomaly.UNDECIDED, "No later response shows whether the store still had it{unobserved}."

    def __init__(self, anomaly: Anomaly, sentence: str) -> None:
        self.anomaly = anomaly
        self.sentence = sentence


PROOFS = frozenset({Ground.SPLIT, Ground.LONE_HOLDER, Ground.FINAL_READS, Ground.LASTING_FORK})
"""The grounds that hold even if reads may be stale."""


def decide(evidence: Evidence) -> tuple[Anomaly, Ground]:
    table = _list_grounds_if_unseen(evidence) if evidence.sequel is Sequel.UNSEEN else _list_grounds_if_seen(evidence)
    ground = next(ground for ground, applies in table if applies)
    if ground.anomaly is not Anomaly.LOST:
        return ground.anomaly, ground
    # Dropping uncommitted updates from the end of a log leaves no hole.
    if not evidence.is_acknowledged and not evidence.leaves_hole:
        return Anomaly.VANISHED, ground
    return Anomaly.RESURRECTED if evidence.is_lone_delete else Anomaly.LOST, ground


def _list_grounds_if_seen(facts: Evidence) -> list[tuple[Ground, bool]]:
    return [
        (Ground.SPLIT, facts.sequel is Sequel.SPLIT),
        (Ground.FORK_THEN_SEEN, facts.has_fork),
        (Ground.OVERTAKEN, facts.is_overtaken),
        (Ground.DISPUTED, facts.is_disputed),
        (Ground.MIXED_FINAL_READS, facts.has_sign_of_skip and facts.sequel is Sequel.KEPT),
        (Ground.NEVER_CAUGHT_UP, facts.has_sign_of_skip),
        (Ground.FINAL_LAG, facts.sequel is Sequel.KEPT),
        (Ground.SEEN_AGAIN, True),
    ]


def _list_grounds_if_unseen(facts: Evidence) -> list[tuple[Ground, bool]]:
    are_reads_fresh = facts.reads is not Reads.MAY_LAG
    may_final_reads_lag = facts.has_unasked_holder and facts.has_lagged and not facts.has_fork
    is_taken_as_final = facts.reads is Reads.LAST_IS_FINAL and facts.is_last and not facts.has_unasked_holder
    return [
        (Ground.DISPUTED, facts.is_disputed),
        (Ground.MIXED_FINAL_READS, facts.has_mixed_final_reads and not facts.has_fork),
        (Ground.LAST_READ, is_taken_as_final and not facts.is_like_lag),
        (Ground.FROZEN, facts.is_frozen),
        (Ground.LONE_HOLDER, facts.has_lone_holder),
        (Ground.FINAL_READS, facts.is_final and not may_final_reads_lag),
        (Ground.LOCAL_FORK, facts.has_fork and facts.has_forked_elsewhere),
        (Ground.LASTING_FORK, facts.has_fork and not facts.is_single_read),
        (Ground.LOCAL_FORK, facts.has_fork and not (facts.is_last and facts.is_at_holders)),
        (Ground.LAST_FORK, facts.has_fork and are_reads_fresh),
        (Ground.PERSISTENT, facts.is_persistent and are_reads_fresh),
        (Ground.OVERTAKEN, facts.is_overtaken),
        (Ground.LIKE_LAG, facts.is_like_lag),
        (Ground.BEHIND, facts.is_behind),
        (Ground.NONE, True),
    ]
