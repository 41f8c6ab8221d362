"""Defines `Finding`, one result of analyzing a run, and functions that rank and summarize findings.

A run's outcome is the worst outcome among its findings. Likewise, a set of runs has the worst outcome among those runs.
So nothing can cancel a violation.

Code must compare findings by their structured fields, and never by the text in `evidence`. Messages can then be
reworded without affecting how failures are grouped or matched against known failures.

`harness/reports/text/findings.py` turns findings into messages for the user.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence

import msgspec

from splitbrain.checker import rules
from splitbrain.harness.diagnosis.anomalies import get_anomaly_type
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.util.build_blame import BuildBlame

OUTCOMES = tuple(Outcome)  # The outcomes are ordered from worst to best.
EXIT_STATUS: dict[str, int] = {
    Outcome.PASS: 0,
    Outcome.VIOLATION: 1,
    Outcome.INCONCLUSIVE: 3,
    Outcome.INFRASTRUCTURE: 4,
}
INTERRUPTED_MESSAGE = "interrupted before the end"

# Violations of these invariants are reported after all others, because they are only symptoms of an earlier mistake.
# For example, two leaders in one term may result from a node that voted twice, so the double vote is reported first.
# Within this list, earlier entries are closer to the root cause.
DOWNSTREAM_INVARIANTS = (
    "leader-completeness",
    "log-matching",
    "state-machine-safety",
    "election-safety",
    "same-state",
)
CHECKS_WITH_MULTILINE_EVIDENCE = frozenset(
    {Check.EXIT, Check.LOG, Check.PROPERTY, Check.REPLICAS, Check.LIVENESS, Check.UNRESPONSIVE_NODE, Check.CONTROL}
)
NODE_FAILURE_CHECKS = frozenset({Check.INVARIANT, Check.ASSERTION, Check.EXIT})
"""The checks that detect the failure of a node itself, such as a failed assertion. Such a failure ends the run."""
STORE_CHECKS = frozenset({Check.EXIT, Check.ASSERTION, Check.LOG, Check.PROPERTY, Check.LIVENESS, Check.REPLICAS})
"""The checks of what the nodes did. Their findings have a signature even if they prove no violation."""


class Alias(msgspec.Struct, frozen=True, omit_defaults=True):
    """The signature of a failure by other rules than today's.

    A run works aliases out only for the namings in `Plan.alias_namings`. The loaders of marks and scenarios ask for
    those that their files need.
    """

    naming: int  # the number of those rules; a higher one is newer
    signature: str
    varies: bool = False  # Another run may give the same failure another one.


class Finding(msgspec.Struct, frozen=True, omit_defaults=True):
    """One result of analyzing a run, such as a violation, or a reason why the run tested too little to pass."""

    outcome: Outcome  # The outcome that the run would have if this were its only finding.
    check: Check
    # Names the kind of problem. For example, it can be an anomaly such as "stale-read", the name of a Raft invariant,
    # or a recovery step that did not happen. For an error in a node's log, it is the message with its numbers replaced
    # by placeholders.
    rule: str = ""
    # A detail that distinguishes different bugs with the same `rule`. For example, for a stale read, it is the role of
    # the node that served the read, such as "deposed-leader". For other findings, it can be the name of a protocol
    # mistake, a node's error message, or the message of a user-defined invariant.
    part: str = ""
    subject: str = ""  # `subject` is the workload, pass criterion or fault that the finding is about.
    promise: str = ""  # `promise` is the consistency model against which a history was checked.
    node: str = ""
    evidence: str = ""
    at_ns: int | None = None  # when the problem was first seen; in a history, that is the first wrong response
    key: str = ""  # the key of that response
    headline: str = ""  # the checker's short name for the anomaly, if it has traced the update
    proof: tuple[int, ...] = ()  # the invocations in the history that show an anomaly; the wrong response is last
    update_index: int | None = None  # the invocation of the update that the response lacks, if it was traced
    is_update_unknown: bool = False  # The response does not show which update it lacks, as in a counter.
    occurs_without_loss: bool = False  # for an ignored condition that no lost update explains
    is_about_depth: bool = False  # for a missed pass criterion that only asks for more load or more faults
    first_start_crash: str = ""  # describes the crash in the cluster's first start that this failure has followed
    build_blame: BuildBlame | None = None  # for an error that has kept the run from starting
    aliases: tuple[Alias, ...] = ()
    stack: tuple[str, ...] = ()  # of a crash, innermost first
    call_paths: tuple[tuple[str, ...], ...] = ()  # of each occurrence of a crash: its function and callers
    last_words: tuple[str, ...] = ()  # of each occurrence of a crash that is not identified, with masked values
    # From the operation that the response contradicts, to the first response that did. It is None if unknown, or if no
    # rollback of the store can explain the anomaly. For liveness, it is the time in which requests failed.
    window_ns: tuple[int, int] | None = None
    may_be_loss: bool = False  # The checker has found an update in that window whose loss would explain the anomaly.
    role: str | None = None  # of the node, if a lag may explain its response
    other_keys: tuple[str, ...] = ()  # in which the replicas differ too
    explained_by: str = ""  # for a symptom, the signature of the finding that explains it
    link: str = ""  # for a symptom, the `Link` to that finding or to another of its symptoms

    @property
    def is_violation(self) -> bool:
        return self.outcome == Outcome.VIOLATION

    @property
    def is_store_failure(self) -> bool:
        """Returns whether this finding reports something that the store has done wrong.

        That is true for all violations except the notes (`Check.CONTROL`) that earlier releases stored as violations.
        """
        return self.is_violation and self.check != Check.CONTROL

    @property
    def is_unexplained(self) -> bool:
        """Returns whether this finding proves nothing, but the store may be the reason for it."""
        return self.outcome in {Outcome.INCONCLUSIVE, Outcome.INFRASTRUCTURE} and self.check in STORE_CHECKS

    @property
    def is_failure(self) -> bool:
        """Returns whether this finding has a signature, so that it is new, known or risen in a campaign."""
        return self.is_store_failure or self.is_unexplained

    @property
    def is_broken_user_invariant(self) -> bool:
        return self.check == Check.HISTORY and self.rule == rules.BROKEN_INVARIANT

    @property
    def lines(self) -> list[str]:
        """Returns the `evidence` text as a list of lines: first a headline, then one fact per line.

        Only some checks write their evidence in that form. For all other checks, the whole text is the only item.
        """
        if self.check in CHECKS_WITH_MULTILINE_EVIDENCE or self.is_broken_user_invariant:
            return self.evidence.split("\n")
        return [self.evidence]


class FailedCheck(msgspec.Struct, frozen=True):
    """The `failure` of run.json and of scenarios. It is too coarse to identify a failure; `failure.py` does that.

    `check` names the check that found the failure. `kind` adds one detail, which depends on the check:

    | `check` | `kind` |
    |---|---|
    | invariant | the name of the broken invariant |
    | history | the workload whose history is invalid |
    | liveness | the step at which recovery got stuck: election, commit, converge or reads |
    | assertion, log | the error message without its numbers |
    | property | its name, in quotes |
    | exit, replicas | empty |
    """

    check: str
    kind: str = ""

    def __str__(self) -> str:
        return f"{self.check} {self.kind}".strip()


def worst_outcome(outcomes: Iterable[str]) -> Outcome:
    """Returns the worst of the outcomes, or INCONCLUSIVE if there are none."""
    return min(map(Outcome, outcomes), key=OUTCOMES.index, default=Outcome.INCONCLUSIVE)


def format_outcome_counts(outcomes: Iterable[str]) -> str:
    """Returns text such as "1 violation, 8 pass", with the worst outcome first."""
    counts = Counter(outcomes)
    return ", ".join(f"{counts[outcome]} {outcome}" for outcome in Outcome if counts[outcome])


def convert_violations_to_failure_records(findings: Iterable[Finding]) -> list[FailedCheck]:
    """Returns a `FailedCheck` for each violation among the findings, in the same order."""
    return [
        FailedCheck(str(finding.check), finding.subject if finding.check == Check.HISTORY else finding.rule)
        for finding in findings
        if finding.is_store_failure
    ]


def sort_root_causes_first(findings: Sequence[Finding]) -> list[Finding]:
    """Reorders the violations so that likely root causes come before their symptoms. Other findings stay in place."""
    violations = iter(sorted((finding for finding in findings if finding.is_violation), key=rank_violation))
    return [next(violations) if finding.is_violation else finding for finding in findings]


def find_primary_violation(findings: Sequence[Finding]) -> Finding | None:
    """Returns the violation that a run is named after, and that its first signature describes."""
    return next((finding for finding in sort_root_causes_first(findings) if finding.is_store_failure), None)


def rank_violation(finding: Finding) -> tuple[int, int]:
    """Returns a sort key that puts likely root causes before their symptoms.

    The order is:

    1. Invariants that detect a node's mistake directly, such as voting twice.
    2. Invariants that detect only the consequences of a mistake (`DOWNSTREAM_INVARIANTS`).
    3. Anomalies in the clients' history, the most severe first.
    4. All other findings.
    """
    if finding.check == Check.INVARIANT:
        if finding.rule in DOWNSTREAM_INVARIANTS:
            return 1, DOWNSTREAM_INVARIANTS.index(finding.rule)
        return 0, 0
    if finding.check == Check.HISTORY:
        return 2, get_anomaly_type(finding.rule).severity
    return 3, 0
