"""Converts the signatures of releases up to 0.2, which were phrases such as "a stale read".

Nothing here may change, since it has to match files that users have committed.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from splitbrain.checker import rules
from splitbrain.harness.diagnosis.signatures import RECOVERY_STEPS, parse_signature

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
