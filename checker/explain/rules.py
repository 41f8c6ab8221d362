"""What can be wrong with an answer, by names that stay: programs compare these, and not explanations.

Transactions break the rules that Elle names (G-single and others), and models of a user's own may have no name for theirs. `severity` is the one order
in which all that a history shows is told of.
"""

STALE = "stale-read"
STALE_VALUE = "stale-refusal"  # a cas was refused because of an old value
REFUSED_WRONGLY = "wrong-refusal"  # a cas that met the value it expected
LOST = "lost-update"  # acknowledged, and in no later answer
LOST_WRITE = (
    "lost-write"  # the same of transactions and logs, where a lost update is Elle's: two that replaced the same version
)
REFUSED = "refused-update-happened"
TWICE = "update-happened-twice"
REPLACED_TWICE = "value-replaced-twice"  # two updates took the same value away
REORDERED = "updates-reordered"  # two clients saw them in different orders
DIVERGED = "updates-diverged"  # two clients saw different ones at the same place
INVENTED = "value-from-nowhere"
EARLY = "value-from-the-future"
ABSURD = "absurd-answer"  # none that the model could give in any state
OUT_OF_ORDER = "wrong-order"  # of a queue or a stack
FOUND_NOTHING = "found-nothing"  # where something was
WRONG_SUM = "wrong-sum"
HELD_BY_TWO = "lock-held-by-two"
NOT_HELD = "lock-not-held"
NOT_GREATER = "token-not-greater"
NO_ORDER = "no-order"  # what was answered fits no order, and no simpler reason was found

NAMED = {
    STALE: "a stale read",
    LOST: "which shows a lost update",
    REPLACED_TWICE: "which shows a lost update",
    STALE_VALUE: "a stale value",
}
"""How an explanation calls what engineers have a word for."""

GENERAL = (REPLACED_TWICE, DIVERGED, NO_ORDER, STALE)
"""Rules that any lost or late update breaks, the most telling first: others say more about a cause."""

_LOSSES = {LOST, LOST_WRITE, "lost"}
_NEVER_THERE = {INVENTED, EARLY, REFUSED, TWICE, ABSURD, "garbage-read", "G1a", "dirty-update", "duplicate-elements"}
_NEVER_THERE |= {"unexpected", "duplicated", "duplicate"}  # of queues, sets and logs
_OLD = {STALE, STALE_VALUE, "read-your-writes", "monotonic-reads"}
_OLD |= {kind + since for kind in ("G-single", "G-nonadjacent", "G2-item") for since in ("-process", "-realtime")}


def severity(rule: str) -> int:
    """The place of a broken rule among all that a history shows, the worst first.

    An acknowledged update is lost; an answer holds what was never there, or twice; any other contradiction; an answer is old.
    """
    if rule in _LOSSES | _NEVER_THERE:
        return int(rule in _NEVER_THERE)
    return 2 + (GENERAL.index(STALE) if rule in _OLD else GENERAL.index(rule) if rule in GENERAL else -1) + 1
