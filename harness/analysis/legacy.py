"""Reads what earlier releases kept in sentences: the reasons of runs, and the signatures of known failures and campaigns.

Releases up to 0.2 told failures apart by their words. This is the only place that still knows these words; everything else compares findings
(`findings.py`). New runs never come here.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Any

import msgspec
from msgspec.structs import replace

from splitbrain.checker import rules
from splitbrain.harness.analysis.findings import INTERRUPTED_MESSAGE, MISSED_UPDATE, Finding

# What clients saw, in words of explanations and of signatures: the first that fits.
SEEN = (
    ("answered as failed", "an update that was refused took effect", "refused-update-happened"),
    ("failed and did nothing", "an update that was refused took effect", "refused-update-happened"),
    ("was appended once", "an update took effect twice", "update-happened-twice"),
    ("nothing brought it back", "two updates took the same value away", "value-replaced-twice"),
    ("the other way round", "two clients saw the same updates in different orders", "updates-reordered"),
    ("does not hold", "two clients saw different updates at the same place", "updates-diverged"),
    ("adds up to", "money was made or lost", "bank"),
    ("acknowledged append was lost", "an acknowledged update was lost", "lost-update"),
    ("may have been lost", "an acknowledged update was lost", "stale-read"),  # of registers: nobody had looked
    ("overwritten", "a stale read", "stale-read"),
    ("it lacks", "a stale read", "stale-read"),
    ("came after", "a stale read", "stale-read"),
)
NAMES = {words: name for _, words, name in reversed(SEEN)}
# What sentences on invariants that have several causes say of these, and what they are called now.
CAUSES = {
    "must not count itself": "counts-itself",
    "one half of the joint": "one-half",
    "must not be counted": "counts-learners",
    "counts its own copy": "own-copy",
    "one copy too few": "one-too-few",
    "its own term count so": "earlier-term",
    "comes twice counts once": "repeated-vote",
    "an earlier round": "earlier-round",
    "too few for a majority": "too-few",
    "each needs its own before": "unsynced-writes",
    "must refuse what does not": "gap",
    "the rest in memory only": "in-memory",
    "still being written": "being-written",
    "nothing is being written": "not-written",
    "leads already": "deposed",
    "entry of its own term before": "new-leader",
    "until it has applied": "not-applied",
    "must give that up": "keeps-lease",
    "its own entry is a": "another-command",
    "must ignore": "obeys-earlier",
    "must adopt a higher term": "ignores-higher-term",
    "last one counts, committed": "waits-for-commit",
    "no longer in the log": "removed",
    "its snapshot has another": "of-snapshot",
    "no more may be committed": "not-compared",
    "its log is longer, and older": "older-log",
    "its log is shorter": "shorter-log",
    "came a second time": "repeated-request",
    "another order than the log": "another-order",
    "entry was left out": "entry-left-out",
    "applied an entry twice": "applied-twice",
    "some entries once more": "applied-again",
    "other clients have sessions": "other-sessions",
    "entries gave another value": "another-value",
    "entries left other keys": "other-keys",
    "in the order of its sessions": "order-of-sessions",
    "it lacks keys": "lacks-key",
    "it lacks what it must know": "lacks-client",
    "it lacks keys and what it must know": "lacks-client-and-key",
    "what the snapshot does not have": "keeps-more",
    "are of another snapshot": "another-snapshot",
    "are of another state": "another-state",
    "lost what was on their disks": "overruled",
    "does not run any more": "gone",
    "knows to have lost its own": "follows",
    "and lost what was committed": "lost",
}
# Rules whose signatures were the cause alone, where the sentence named one.
BY_CAUSE = {
    "commit-on-quorum",
    "configuration-in-force",
    "exactly-once",
    "read-safety",
    "same-state",
    "terms-rule",
    "vote-quorum",
}
RECOVERY_STEPS = ("election", "commit", "converge")
ASSERTION = "assertion failed: "
PROMISE = re.compile(
    r"safety: (\S+) is not (linearizable|eventually consistent|as promised \((.*?)\)): (.*)", re.DOTALL
)
INVARIANT = re.compile(r"safety: ([a-z-]+): (.*)", re.DOTALL)
ENDED = "a node ended by itself: " + ASSERTION
QUOTING_NODES = ("assertion/", "exit/", "log/", "liveness/")  # today's signatures that may contain spaces
NAME = re.compile(r"[a-z]+(?:-[a-z]+)*")
DOTS = re.compile(r"[\d\u2026]+")  # an ellipsis stood for what `without_values` in `signature.py` takes away
UNKNOWN_CAUSE = re.compile(r"a node.*: \w", re.DOTALL)  # behind a whole sentence


def load_stored_findings(result: Any) -> list[Finding]:
    """Those of a run's file or result; of an earlier release, what its reasons say."""
    facts = result if isinstance(result, dict) else msgspec.structs.asdict(result)
    if known := facts.get("findings"):
        found = [each if isinstance(each, Finding) else msgspec.convert(each, Finding) for each in known]
        # Of two transactions that replaced the same version: that had the name that lost data has.
        is_missed = [each.rule == rules.LOST and each.evidence.startswith("Not ") for each in found]
        return [
            replace(each, rule=MISSED_UPDATE) if missed else each for each, missed in zip(found, is_missed, strict=True)
        ]
    return parse_legacy_reasons([str(each) for each in facts.get("reasons") or ()], str(facts.get("outcome") or ""))


def is_interrupted(result: Any) -> bool:
    """Whether somebody stopped a run before its end."""
    return any(each.check == "interrupted" for each in load_stored_findings(result))


def parse_legacy_reasons(reasons: Iterable[str], outcome: str = "inconclusive") -> list[Finding]:
    """What the reasons of a run say that had this outcome."""
    return [_finding(each, outcome) for each in reasons]


def _finding(reason: str, outcome: str) -> Finding:
    if found := PROMISE.fullmatch(reason):
        rule = next((name for words, _, name in SEEN if words in found[4]), "no-order")
        promise = found[3] or found[2]
        return Finding("violation", "history", rule, subject=found[1], promise=promise, evidence=found[4])
    if reason.startswith("liveness: "):
        step, colon, rest = reason.removeprefix("liveness: ").partition(": ")
        known = bool(colon) and step in RECOVERY_STEPS
        evidence = rest if known else reason.removeprefix("liveness: ")
        return Finding("violation", "liveness", step if known else "reads", evidence=evidence)
    if reason.startswith("safety: "):
        rest = reason.removeprefix("safety: ")
        _, failed, said = rest.rpartition(ASSERTION)
        found = INVARIANT.fullmatch(reason)
        if failed or found is None:
            return Finding("violation", "assertion", re.sub(r"\d+", "#", said) if failed else "", evidence=rest)
        check = "exit" if found[1] == "exit" else "invariant"
        rule, part = ("", "") if check == "exit" else (found[1], _cause(found[2]))
        return Finding("violation", check, rule, part, evidence=found[2])
    if reason.startswith("not earned: "):
        subject, _, evidence = reason.removeprefix("not earned: ").partition(": ")
        return Finding("inconclusive", "requirement", subject=subject, evidence=evidence)
    if reason.startswith("expected: "):
        return Finding("violation", "control")
    if reason == INTERRUPTED_MESSAGE:
        return Finding("inconclusive", "interrupted")
    if outcome == "pass":
        return Finding(outcome, "kept", promise=reason.partition(";")[0], evidence=reason)
    return Finding(outcome, "said", evidence=reason)


def _cause(sentence: str) -> str:
    """Of several the last one, and that in the most words: a sentence ends with its cause."""
    found = [(sentence.rfind(words) + len(words), name) for words, name in CAUSES.items() if words in sentence]
    return max(found)[1] if found else ""


def upgrade_signature(signature: str) -> str:
    """A signature as it is written now. One of an earlier release that named no cause stands for the whole rule, as it did then.

    One that named a cause which nobody knows any more stays as it is and matches nothing: it must not hide other causes.
    """
    system, colon, rest = signature.partition(": ")
    if signature in NAMES:
        return NAMES[signature]
    if rest in NAMES or rest.startswith(("liveness: ", ENDED)):
        return f"{system}: {upgrade_signature(rest)}"  # of another store than the built-in one
    if signature.startswith(ENDED):
        return f"assertion/{DOTS.sub('#', signature.removeprefix(ENDED))}"
    if system == "liveness" and colon:
        step = rest.partition(": ")[0]
        return f"liveness/{step if step in RECOVERY_STEPS else 'reads'}"
    if not (colon and NAME.fullmatch(system) and " " in rest) or rest.startswith(QUOTING_NODES):
        return signature
    if system == "exit":
        return system
    if cause := _cause(rest):
        return f"{system}/{cause}"
    unknown = UNKNOWN_CAUSE.match(rest) if rest.startswith("a node") else system in BY_CAUSE
    return signature if unknown else system


def upgrade_signatures(signatures: Sequence[str]) -> list[str]:
    """Several, each once."""
    return list(dict.fromkeys(map(upgrade_signature, signatures)))
