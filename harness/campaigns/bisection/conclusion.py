"""Defines what a search has concluded so far, and puts it into words."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum

import msgspec

from splitbrain.harness.adapters.build_identity import SHORT_HASH_LENGTH
from splitbrain.harness.util.text import format_count, join_with_and

MAX_LISTED_COMMITS = 5  # in one line


class BisectionState(StrEnum):
    FOUND = "found"
    OLDER = "older"  # The good end has it too.
    UNFINISHED = "unfinished"
    IMPOSSIBLE = "impossible"


class Suspect(msgspec.Struct, frozen=True):
    commit: str
    subject: str  # the user's text, which a page must escape
    probability: float  # that this is the first bad commit

    @property
    def label(self) -> str:
        return f"{self.commit[:SHORT_HASH_LENGTH]} ({self.subject})"

    @property
    def chance(self) -> str:
        return format_probability(self.probability)


class Confirmation(msgspec.Struct):
    """The runs that a suspect and its *parent*, the last testable commit before it, have had since they were chosen."""

    commit: str
    parent: str
    reproducer: str
    failures: int = 0
    runs: int = 0
    parent_failures: int = 0
    parent_runs: int = 0
    cut_parent_runs: int = 0  # those that were cut short, to save time

    def describe(self, parent_name: str) -> str:
        runs = format_count(self.runs, "extra run")
        return f"fails in {self.failures} of {runs}, {parent_name} in {self.parent_failures} of {self.parent_runs}"


class Jump(msgspec.Struct, frozen=True):
    """A commit that fails far more often than its parent, although the failure is older."""

    commit: str
    subject: str
    failures: int
    runs: int
    parent_failures: int
    parent_runs: int

    def describe(self) -> str:
        own, parent = f"{self.failures} of {self.runs} runs", f"{self.parent_failures} of {self.parent_runs}"
        label = f"{self.commit[:SHORT_HASH_LENGTH]} ({self.subject})"
        return f"probably far more frequent since {label}: it fails in {own}, its parent in {parent}"


class Answer(msgspec.Struct, frozen=True):
    """What a finished search knows besides its suspects."""

    last_good: str = ""  # empty for a merge whose parents are all good
    confirmation: Confirmation | None = None  # Slowdowns have none, and neither have the answers of release 1.3.
    is_rise: bool = False  # Earlier commits have the failure too, but less often.
    former_signatures: tuple[str, ...] = ()  # under which it was followed before a commit renamed it
    other_forms: tuple[str, ...] = ()  # further signatures that counted as the failure
    has_own_signature: bool = True  # If not, the suspect has failed only in those forms, and may be innocent.
    has_distrusted_reuse: bool = False  # The search had to start again with clean builds.
    renamed_from: str = ""  # another failure that ends at the suspect, which may then be innocent


class Conclusion(msgspec.Struct, frozen=True):
    state: BisectionState
    suspects: tuple[Suspect, ...] = ()
    reason: str = ""  # why the search is impossible, or why its answer is no more exact than a merge
    answer: Answer = Answer()

    @property
    def is_accusation(self) -> bool:
        """Whether one of the suspects is to blame, and no other reading of the runs is left."""
        return self.state == BisectionState.FOUND and self.answer.has_own_signature and not self.answer.renamed_from

    @property
    def culprit(self) -> Suspect | None:
        """The first bad commit, if the search has found it and ruled out all others."""
        return self.suspects[0] if self.is_accusation and len(self.suspects) == 1 else None

    def describe_answer(self, template: str, runs: int) -> str:
        """`template` accuses the commit, as "since {}" does."""
        first, answer, is_single = self.suspects[0], self.answer, len(self.suspects) == 1
        seen = answer.confirmation and answer.confirmation.describe("its parent" if is_single else "the last good one")
        if not answer.has_own_signature:
            template = "{} may be to blame"
        if not is_single:
            group = template.format(f"one of {len(self.suspects)} commits")
            parts = [f"{group}, which no run can tell apart: {list_commits(self.suspects)}"]
            parts += [f"{first.commit[:SHORT_HASH_LENGTH]} {seen}"] if seen else []
        elif answer.renamed_from:
            parts = [f"{first.label} may only have renamed the failure: it {seen}"]
        elif seen:
            parts = [f"{template.format(first.label)}: it {seen}"]
        else:
            chance = f"with a probability of {format_probability(first.probability)} after {format_count(runs, 'run')}"
            parts = [f"{template.format(first.label)}, {chance}"]
        if answer.renamed_from:
            parts.append(f"earlier commits have {answer.renamed_from} instead")
        if answer.has_distrusted_reuse:
            parts.append("reused builds gave other results than clean ones, so `make` may miss changes")
        if not answer.has_own_signature:
            parts.append(f"there it has shown only as {join_with_and(answer.other_forms)}, which may be another bug")
        return "; ".join(filter(None, [*parts, self.describe_former_names(), self.reason]))

    def describe_jump(self, jump: Jump | None) -> str:
        """Returns nothing if the answer is about the same commit."""
        named = [each.commit for each in self.suspects] if self.state == BisectionState.FOUND else []
        return jump.describe() if jump and jump.commit not in named else ""

    def describe_former_names(self) -> str:
        former = self.answer.former_signatures
        return f"before a commit renamed it, it was {join_with_and(former)}" if former else ""


def describe_suspects(suspects: Sequence[Suspect]) -> str:
    """For a search without an answer. Names no suspect that is less likely than the other commits together."""
    first, *others = suspects
    if not is_likelier_than_rest(first.probability):
        return f"{format_count(len(suspects), 'commit is', 'commits are')} left: {list_commits(suspects)}"
    suspect = f"the suspect is {first.label}, {first.chance} likely but not confirmed"
    return f"{suspect}; also left: {list_commits(suspects, start=1)}" if others else suspect


def is_likelier_than_rest(probability: float) -> bool:
    return round(probability, 2) > 1 / 2


def list_commits(suspects: Sequence[Suspect], start: int = 0) -> str:
    omitted = list_omitted_commits(suspects)
    labels = [suspect.label for suspect in suspects[start : len(suspects) - len(omitted)]]
    return join_with_and([*labels, f"{len(omitted)} more"] if omitted else labels)


def list_omitted_commits(suspects: Sequence[Suspect]) -> list[str]:
    """Returns the labels for which one line has no room."""
    return [each.label for each in suspects[MAX_LISTED_COMMITS - 1 :]] if len(suspects) > MAX_LISTED_COMMITS else []


def format_probability(probability: float) -> str:
    """Rounds down, so that no guess looks certain."""
    return f"{min(99, int(100 * probability))} %"
