"""Judges a night's headline, and the entries of its bisections.json, against the commits that brought the bugs."""

from __future__ import annotations

import re
from collections.abc import Sequence
from enum import StrEnum

import msgspec

from benchmarks.guilty_commits.changes import identify_bug
from benchmarks.guilty_commits.repositories import Bug, History

MAX_NIGHT_SECONDS = 600
NAMED_COMMIT = re.compile(r"\b([0-9a-f]{12}) \(")  # A build or a range has no subject after its hash.


class Verdict(StrEnum):
    SOLVED = "solved"
    LATE = "late"  # right, but the night took too long
    RISE = "rise"  # The guilty commit is confirmed as the rise, and the search for an older bug's origin goes on.
    UNSOLVED = "unsolved"
    WRONG = "wrong"  # An innocent commit was named.


class Suspect(msgspec.Struct, frozen=True):
    commit: str
    subject: str = ""


class Details(msgspec.Struct, frozen=True):
    renamed_from: str = ""
    has_own_signature: bool = True


class SearchState(msgspec.Struct, frozen=True):
    rise: Suspect | None = None


class Answer(msgspec.Struct, frozen=True):
    """An entry of bisections.json."""

    state: str
    signature: str = ""
    suspects: tuple[Suspect, ...] = ()
    runs: int = 0
    reason: str = ""
    details: Details = msgspec.field(default=Details(), name="answer")
    search: SearchState = SearchState()


def is_caused_by(signature: str, bug: Bug) -> bool:
    return bug.kind in identify_bug(signature)


def judge_night(history: History, hashes: list[str], answers: Sequence[Answer], seconds: float) -> Verdict:
    verdicts = [(answer, judge_answer(history, hashes, answer)) for answer in answers]
    if any(verdict == Verdict.WRONG for _, verdict in verdicts):
        return Verdict.WRONG
    if any(verdict == Verdict.SOLVED and is_caused_by(each.signature, history.bugs[0]) for each, verdict in verdicts):
        return Verdict.SOLVED if seconds <= MAX_NIGHT_SECONDS else Verdict.LATE
    rises = (each.search.rise for each in answers if is_caused_by(each.signature, history.bugs[0]))
    guilty = hashes[history.find_guilty(history.bugs[0])]
    return Verdict.RISE if any(rise and rise.commit == guilty for rise in rises) else Verdict.UNSOLVED


def names_innocent(history: History, hashes: list[str], headline: str) -> bool:
    """Whether any of its clauses names commits, however cautiously, and none of them has brought a bug."""
    indexes = {commit[:12]: index for index, commit in enumerate(hashes)}
    guilty = [history.find_guilty(bug) for bug in history.bugs]
    clauses = ([indexes[name] for name in NAMED_COMMIT.findall(clause)] for clause in headline.split("; "))
    return any(
        named and not any(each == commit or _is_merged_by(history, commit, each) for each in named for commit in guilty)
        for named in clauses
    )


def judge_answer(history: History, hashes: list[str], answer: Answer) -> Verdict:
    if answer.state != "found" or answer.details.renamed_from or not answer.details.has_own_signature:
        return Verdict.UNSOLVED
    suspects = {hashes.index(suspect.commit) for suspect in answer.suspects}
    # A failure that is typical of no bug may be the consequence of either.
    bugs = [bug for bug in history.bugs if is_caused_by(answer.signature, bug)] or history.bugs
    guilty = {history.find_guilty(bug) for bug in bugs}
    if suspects & guilty:
        unbuildable = {index for index in suspects if not history.can_build(index)}
        first_buildable = {index for index in suspects if unbuildable.intersection(history.commits[index].parents)}
        return Verdict.SOLVED if suspects <= guilty | unbuildable | first_buildable else Verdict.UNSOLVED
    if any(_is_merged_by(history, commit, suspect) for commit in guilty for suspect in suspects):
        return Verdict.UNSOLVED
    return Verdict.WRONG


def _is_merged_by(history: History, commit: int, merge: int) -> bool:
    sides = [commit in history.find_ancestors(parent) for parent in history.commits[merge].parents]
    return any(sides) and not all(sides)
