"""Holds the rules by which the marks and signatures of earlier releases keep covering what they covered.

| release | what differs from today |
|---|---|
| up to 0.2 | A signature was a phrase, such as "a stale read". It is converted when its file is loaded. |
| before 1.0 | A node's error was cut short, at a place that depended on the length of its paths. |
| up to 1.0 | A mark covered every signature that begins with its own, and had no conditions. |
| 1.1 | A crash was named after its message alone. Today's findings list those names as `former_signatures`. |
| 1.2 | A crash could have another site or gist. Today's findings have that name as `signature_in_1_2`. |
| 1.3 | A name could come from a line nearby, or lack a number. Every mark also matches `signature_in_1_3`. |

Nothing here may change, since it has to match files that users have committed.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from enum import IntEnum

from splitbrain.checker import rules
from splitbrain.harness.diagnosis.anomalies import AFTER_CRASH, MISSED_UPDATE
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.signatures import TRAILING_FRAME, has_message, parse_signature
from splitbrain.harness.outcome import Check

# Each row holds a phrase from an old release's failure message, that release's label for the failure, and the current
# label. The first row whose phrase occurs in the message is used.
ANOMALY_PHRASES = (
    ("answered as failed", "an update that was refused took effect", "refused-update-happened"),
    ("failed and did nothing", "an update that was refused took effect", "refused-update-happened"),
    ("was appended once", "an update took effect twice", "update-happened-twice"),
    ("nothing brought it back", "two updates took the same value away", "value-replaced-twice"),
    ("the other way round", "two clients saw the same updates in different orders", "updates-reordered"),
    ("does not hold", "two clients saw different updates at the same place", "updates-diverged"),
    ("adds up to", "money was made or lost", "bank"),
    ("acknowledged append was lost", "an acknowledged update was lost", "lost-update"),
    # Old releases wrote "may have been lost" when a read missed an update, and it was unclear whether the update was
    # lost or only late. Only a stale read is proven in that case, so the new name is "stale-read".
    ("may have been lost", "an acknowledged update was lost", "stale-read"),
    ("overwritten", "a stale read", "stale-read"),
    ("it lacks", "a stale read", "stale-read"),
    ("came after", "a stale read", "stale-read"),
)
RULE_BY_OLD_SIGNATURE = {signature: rule for _, signature, rule in reversed(ANOMALY_PHRASES)}
# Different bugs can break the same invariant. This dict maps a phrase from an old release's failure message to the
# current name of the specific cause.
CAUSE_BY_PHRASE = {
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
# In old releases, a failure label had the form "<invariant>: <text>". For the invariants in this set, the text names
# one specific bug. So the text must not be dropped when the label is converted to the current format, even if the text
# is not recognized. Users list labels as known failures, and a bare "<invariant>" in that list would hide every bug
# that breaks the invariant.
RULES_SIGNED_BY_CAUSE = {
    "commit-on-quorum",
    "configuration-in-force",
    "exactly-once",
    "read-safety",
    "same-state",
    "terms-rule",
    "vote-quorum",
}
RECOVERY_STEPS = ("election", "commit", "converge")
ASSERTION_PREFIX = "assertion failed: "
OLD_ASSERTION_SIGNATURE_PREFIX = "a node ended by itself: " + ASSERTION_PREFIX
# These prefixes help to tell current failure labels from old ones, which need converting. An old label has the form
# "name: some text". A current label can look the same if it quotes a node's output, as in "etcd: log/disk is full". If
# the text after the colon starts with one of these prefixes, the label is current.
PREFIXES_THAT_QUOTE_NODES = ("assertion/", "exit/", "log/", "liveness/", "property/", f"{rules.BROKEN_INVARIANT}/")
RULE_NAME = re.compile(r"[a-z]+(?:-[a-z]+)*")
# This pattern matches a number, or the ellipsis that old releases put in place of a variable value. Both are replaced
# with "#" when an old failure message is converted to the current format.
NUMBER_OR_ELLIPSIS = re.compile(r"[\d\u2026]+")
# This pattern matches an old message that ends with its cause, in the form "a node ...: <cause>".
MESSAGE_WITH_CAUSE = re.compile(r"a node.*: \w", re.DOTALL)
# An entry that may have been cut short: a long error with a masked value. Shorter ones would cover unrelated errors.
LONG_ERROR_ENTRY = re.compile(r"(?:[^/]*: )?(?:exit|log|liveness/reads)/(?=.*#).{80,}")
_FIRST_SYMPTOMS = (
    *(rules.STALE, rules.STALE_VALUE, rules.REPLACED_TWICE, rules.NO_ORDER, rules.WRONG_SUM),
    *(MISSED_UPDATE, "incompatible-order"),
)
EARLIER_RULES = {
    rules.LOST: (*_FIRST_SYMPTOMS, rules.DIVERGED),
    rules.DIVERGED: (*_FIRST_SYMPTOMS, rules.LOST),
    rules.VANISHED: (*_FIRST_SYMPTOMS, rules.DIVERGED),
    rules.STALE_OR_LOST: (rules.STALE, rules.STALE_VALUE, rules.LOST),
    rules.STALE: (rules.LOST, rules.STALE_VALUE, rules.STALE),  # The role may have been another one.
}
"""What an anomaly could be called in releases that named it after its first wrong response."""


class MarkFormat(IntEnum):
    """Says by whose rules an entry covers failures."""

    PREFIXES = 1  # up to release 1.0
    CONDITIONS = 2  # release 1.1, which named crashes after their messages
    CRASH_SITES = 3  # release 1.2, and still all failures but crashes
    OWN_FRAMES = 4  # for a crash that is not known by its name of 1.2, which other bugs may share


def list_names_to_match(
    mark_format: MarkFormat, name: str, signature: str, former_signatures: Sequence[str], *, is_fixed: bool
) -> list[str]:
    """Returns the names of a failure that a name in a mark of an earlier format may cover.

    Such a mark knows a crash by its former name. One that a user wrote may have today's.
    """
    is_prefix = mark_format is MarkFormat.PREFIXES
    may_be_current = not former_signatures or name == signature or (is_prefix and has_message(name))
    candidates = [*former_signatures, signature] if may_be_current else former_signatures
    if is_prefix:
        return [seen for seen in candidates if f"{seen}/".startswith(f"{name}/") or is_cut_short(name, seen)]
    if parse_signature(name).name == rules.STALE and not is_fixed:
        return [seen for seen in candidates if parse_signature(seen).plain.name == rules.STALE]
    return [seen for seen in candidates if has_message(name) or "/" not in name or not has_message(seen)]


def can_overrule_wider_marks(signature: str, formats: Collection[MarkFormat]) -> bool:
    """Among the marks of releases up to 1.0, only that of a loss after a crash overrules wider ones."""
    return signature.endswith(f"/{AFTER_CRASH}") or any(each is not MarkFormat.PREFIXES for each in formats)


def choose_mark_format(signature: str, former_signatures: Sequence[str], signature_in_1_2: str) -> MarkFormat:
    """A stored campaign can be marked after an upgrade. Its crashes then have no former names, since theirs are."""
    if signature_in_1_2:
        return MarkFormat.OWN_FRAMES
    is_crash = parse_signature(signature).rule in {Check.EXIT, Check.LOG, Check.ASSERTION}
    return MarkFormat.CONDITIONS if is_crash and not former_signatures else MarkFormat.CRASH_SITES


def find_current_signatures(names: Collection[str], renamed: Collection[tuple[str, str]]) -> set[str]:
    """Returns what the errors in a mark from before 1.0 are called today, given pairs of earlier and current names.

    The mark alone cannot be converted: an error that was cut short does not say how it went on. A signature that has
    lost its error is left out: it would cover all others.
    """
    return {current for earlier, current in renamed if earlier in names and not earlier.startswith(f"{current}/")}


def select_earlier_classes(names: Collection[str], signature: str) -> list[str]:
    """Returns those of the names that a release up to 1.0 may have given to this failure. They do not cover it."""
    parsed = parse_signature(signature)
    earlier_rules = [parsed.store + rule for rule in EARLIER_RULES.get(parsed.rule, ())]
    return sorted(name for name in names if name.partition("/")[0] in earlier_rules)


def compute_earlier_finding_signature(finding: Finding) -> str | None:
    """Returns the signature that a node's error had before 1.0, or None if its text has not changed."""
    if not finding.earlier_error:
        return None
    rule = "" if finding.check == Check.LOG else finding.rule
    return "/".join(part for part in (str(finding.check), rule, finding.earlier_error) if part)


def is_cut_short(entry: str, signature: str) -> bool:
    """Earlier releases cut an error at a place that depended on the length of its paths, and then added the frame.

    Only a cut inside a word can be told from a complete error, which must not cover longer ones.
    """
    if not LONG_ERROR_ENTRY.fullmatch(entry):
        return False
    frame = match[0] if (match := TRAILING_FRAME.search(entry)) else ""
    error = entry.removesuffix(frame)
    is_inside_word = error[-1].isalpha() and signature[len(error) : len(error) + 1].isalpha()
    return is_inside_word and signature.startswith(error) and signature.endswith(frame)


def find_cause_in_message(message: str) -> str | None:
    """Returns the cause of a failure, by searching an old release's message for the phrases in `CAUSE_BY_PHRASE`.

    If several phrases match, the one that ends closest to the end of the message is used. Returns None if none match.
    """
    matches = [
        (message.rfind(phrase) + len(phrase), cause) for phrase, cause in CAUSE_BY_PHRASE.items() if phrase in message
    ]
    return max(matches)[1] if matches else None


def migrate_legacy_failure_signature(signature: str) -> str:
    """Converts a failure label (signature) from an earlier release to the current form, `rule/cause`.

    For example, "a stale read" becomes "stale-read". A label that is already current is returned unchanged.
    """
    if signature in RULE_BY_OLD_SIGNATURE:
        return RULE_BY_OLD_SIGNATURE[signature]
    prefix, colon, rest = signature.partition(": ")
    parsed = parse_signature(signature)
    if parsed.anomaly.signed_as == rules.LOST and not parsed.detail:
        return str(parsed.rename(rules.LOST))
    if rest in RULE_BY_OLD_SIGNATURE or rest.startswith(("liveness: ", OLD_ASSERTION_SIGNATURE_PREFIX)):
        return f"{prefix}: {migrate_legacy_failure_signature(rest)}"  # The prefix is the name of the store.
    if signature.startswith(OLD_ASSERTION_SIGNATURE_PREFIX):
        return f"assertion/{NUMBER_OR_ELLIPSIS.sub('#', signature.removeprefix(OLD_ASSERTION_SIGNATURE_PREFIX))}"
    if prefix == "liveness" and colon:
        step = rest.partition(": ")[0]
        return f"liveness/{step if step in RECOVERY_STEPS else 'reads'}"
    is_rule_with_message = colon and RULE_NAME.fullmatch(prefix) and " " in rest
    if not is_rule_with_message or rest.startswith(PREFIXES_THAT_QUOTE_NODES):
        return signature
    if prefix == "exit":
        return prefix
    if cause := find_cause_in_message(rest):
        return f"{prefix}/{cause}"
    # The old label has the form "<invariant>: <text>", and the text has no equivalent in the current format.
    # - If the text merely describes the invariant, return "<invariant>".
    # - If the text describes one specific bug, return the label unchanged, so that it matches no failure. In a list of
    #   known failures, a bare "<invariant>" would also hide unrelated bugs that break the same invariant.
    return signature if _names_a_cause(prefix, rest) else prefix


def _names_a_cause(rule: str, message: str) -> bool:
    if message.startswith("a node"):
        return MESSAGE_WITH_CAUSE.match(message) is not None
    return rule in RULES_SIGNED_BY_CAUSE


def migrate_legacy_failure_signatures(signatures: Sequence[str]) -> list[str]:
    """Converts failure labels (signatures) from earlier releases to the current form, and removes duplicates."""
    return list(dict.fromkeys(map(migrate_legacy_failure_signature, signatures)))
