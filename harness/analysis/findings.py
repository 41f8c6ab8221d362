"""Findings: what counts for the outcome of a run, as values that programs can compare.

`evidence` is in words, for people, and no program reads it: whoever improves a sentence changes no group of failures, no list of known ones and
no comparison. Whole sentences are made last, in `harness/reports/format_findings.py`. Runs of earlier releases kept their reasons as sentences only;
`legacy.py` turns them into findings.

Outcomes are ordered: violation > infrastructure > inconclusive > pass, over findings, runs and campaigns. Nothing can turn a violation into anything else.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence

import msgspec

from splitbrain.checker import rules

OUTCOMES = ("violation", "infrastructure", "inconclusive", "pass")  # worst first
EXIT_STATUS = {"pass": 0, "violation": 1, "inconclusive": 3, "infrastructure": 4}
# What follows from other mistakes, the nearest first: a rule that a single step of a node breaks says more about the cause.
CONSEQUENCES = ("leader-completeness", "log-matching", "state-machine-safety", "election-safety", "same-state")
INTERRUPTED_MESSAGE = "interrupted before the end"
MISSED_UPDATE = "missed-update"  # two transactions that replaced the same version: a lost update, as Elle calls it
ONE_FACT_PER_LINE = frozenset({"exit", "log", "replicas", "liveness", "silent"})  # checks with such evidence
IN_THE_NODES = frozenset({"invariant", "assertion", "exit"})
"""Checks that a node itself fails. Its run is over then."""


class Finding(msgspec.Struct, frozen=True, omit_defaults=True):
    """One thing that counts for the outcome of a run.

    `check` is history, invariant, assertion, exit, log, replicas, liveness, silent, requirement, undecided, events,
    trouble, heal, interrupted, stopped, ended, control or kept.

    `rule` is what was broken: of a history how it is wrong (stale-read), of an invariant its name, of liveness the step
    that did not happen, and of a log the error without its numbers.

    `part` tells causes with the same rule apart: what the node was that broke it (deposed-leader), what it did wrong
    (one-half), or the error with which it exited or stopped serving.
    """

    outcome: str  # that a run with nothing but this finding has
    check: str
    rule: str = ""
    part: str = ""
    subject: str = ""  # the workload, requirement or fault that it is about
    promise: str = ""  # of a history: what its clients were promised
    node: str = ""
    evidence: str = ""
    at_ns: int | None = None  # of a log line, an exit or a difference between replicas: when it was first seen

    @property
    def lines(self) -> list[str]:
        """The evidence as a headline and further facts, or as a single item if it is prose."""
        return self.evidence.split("\n") if self.check in ONE_FACT_PER_LINE else [self.evidence]


class Failure(msgspec.Struct, frozen=True):
    """What went wrong, coarsely enough to tell whether another run fails in the same way.

    `check` and what `kind` is then: invariant (its name), history (the workload), liveness (election, commit, converge or
    reads: the first that a healed cluster did not come to), assertion (its sentence without numbers), log (the
    error without numbers), exit and replicas ("").
    """

    check: str
    kind: str = ""

    def __str__(self) -> str:
        return f"{self.check} {self.kind}".strip()


def worst_outcome(outcomes: Iterable[str]) -> str:
    """The worst of several outcomes: violation > infrastructure > inconclusive > pass. Of none: inconclusive."""
    return min(outcomes, key=OUTCOMES.index, default="inconclusive")


def format_tally(outcomes: Iterable[str]) -> str:
    """Returns text such as "1 violation, 8 pass", with the worst outcome first."""
    counts = Counter(outcomes)
    return ", ".join(f"{counts[outcome]} {outcome}" for outcome in OUTCOMES if counts[outcome])


def extract_failures(findings: Iterable[Finding]) -> list[Failure]:
    """The failures among the findings, in their order."""
    broken = [each for each in findings if each.outcome == "violation" and each.check != "control"]
    return [Failure(each.check, each.subject if each.check == "history" else each.rule) for each in broken]


def sort_root_causes_first(findings: Sequence[Finding]) -> list[Finding]:
    """Violations in the order in which they are told of: rules that a node broke, what follows from such mistakes, what clients saw of it, the worst first.

    What is no violation stays where it is.
    """

    def rank(finding: Finding) -> tuple[int, int]:
        if finding.check == "history":
            return len(CONSEQUENCES), rules.severity(finding.rule)
        if finding.check != "invariant":
            return len(CONSEQUENCES) + 1, 0
        return CONSEQUENCES.index(finding.rule) if finding.rule in CONSEQUENCES else -1, 0

    ranked = iter(sorted((each for each in findings if each.outcome == "violation"), key=rank))
    return [next(ranked) if each.outcome == "violation" else each for each in findings]


def broken_guarantees(findings: Iterable[Finding]) -> set[str]:
    """Which promises a violation broke: not linearizable, not live, own assertion failed, ...

    Coarse on purpose: which workload happens to show a fault first is chance, and two builds are compared by this.
    """
    names = {
        "liveness": "not live",
        "assertion": "own assertion failed",
        "log": "error in a log",
        "replicas": "replicas differ",
    }
    weaker = {"linearizable": "not linearizable", "eventually consistent": "not eventually consistent"}
    return {
        weaker.get(each.promise, "not as promised")
        if each.check == "history"
        else names.get(each.check, "protocol invariant broken")
        for each in findings
        if each.outcome == "violation" and each.check != "control"
    }
