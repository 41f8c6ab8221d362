"""Defines the names of the kinds of violation, such as "stale-read".

The names are stable, so programs should match on them and not on the text of an explanation. Transaction anomalies have
the names that Elle uses, such as G-single. Violations of a user-defined model may have no specific name. `severity`
defines the order in which the violations in a history are reported.
"""

STALE = "stale-read"
STALE_VALUE = "stale-refusal"  # A cas failed because it saw a value that had already been overwritten.
REFUSED_WRONGLY = "wrong-refusal"  # A cas was refused although it found the value that it expected.
LOST = "lost-update"  # An acknowledged update appears in no later response.
# The violation in which an acknowledged transactional write or log message is lost. It is not called "lost-update",
# because Elle uses that name for two transactions that both read and overwrite the same version.
LOST_WRITE = "lost-write"
STALE_OR_LOST = "stale-or-lost"  # A response lacks an update, and nothing shows whether the store still had it.
VANISHED = "unacknowledged-update-vanished"  # An update with an unknown outcome was read, and is gone.
REFUSED = "refused-update-happened"
TWICE = "update-happened-twice"
REPLACED_TWICE = "value-replaced-twice"  # Two updates replaced the same value.
REORDERED = "updates-reordered"  # Two clients observed updates in different orders.
DIVERGED = "updates-diverged"  # Two reads disagree: each shows an update that the other lacks.
INVENTED = "value-from-nowhere"
EARLY = "value-from-the-future"
ABSURD = "absurd-answer"  # The model cannot give this response in any state.
OUT_OF_ORDER = "wrong-order"  # A queue or a stack returned its elements in the wrong order.
FOUND_NOTHING = "found-nothing"  # A queue or a stack appeared empty although it held an element.
WRONG_SUM = "wrong-sum"
HELD_BY_TWO = "lock-held-by-two"
NOT_HELD = "lock-not-held"
NOT_GREATER = "token-not-greater"
BROKEN_INVARIANT = "broken-invariant"  # A response breaks an invariant that the user has stated.
NO_ORDER = "no-order"  # The responses have no linearization, and no more specific reason was found.

NAMED = {
    STALE: "a stale read",
    LOST: "which shows a lost update",
    REPLACED_TWICE: "so a value was replaced twice",
    STALE_VALUE: "a stale value",
    STALE_OR_LOST: "a stale read or a lost update",
}
"""The phrases that explanations use for violations that have a well-known name."""

GENERAL = (REPLACED_TWICE, DIVERGED, VANISHED, NO_ORDER, STALE, STALE_OR_LOST)
"""The kinds of violation that do not reveal their cause, with the most informative first.

Any lost or delayed update can lead to these. The other kinds point to a specific cause.
"""

SYMPTOMS = frozenset({*GENERAL, STALE_VALUE, WRONG_SUM})
"""What a response that lacks an update may look like at first. The rest of the history decides (`checker/fate/`)."""

_LOSSES = {LOST, LOST_WRITE, "lost"}
_UNEXPECTED_VALUES = {
    *(INVENTED, EARLY, REFUSED, TWICE, ABSURD),
    # Elle's names for transaction anomalies in which data appears that should not exist.
    *("garbage-read", "G1a", "dirty-update", "duplicate-elements"),
    *("unexpected", "duplicated", "duplicate"),  # These anomalies occur in queues, sets and logs.
}
_STALE_RESPONSES = {
    *(STALE, STALE_VALUE, "read-your-writes", "monotonic-reads"),
    *("G-single-process", "G-nonadjacent-process", "G2-item-process"),
    *("G-single-realtime", "G-nonadjacent-realtime", "G2-item-realtime"),
}
_FIRST_GENERAL_RANK = 3


def severity(rule: str) -> int:
    """Returns the severity rank of a kind of violation. Lower ranks are worse.

    From worst to mildest, the order is:

    1. An acknowledged update was lost.
    2. A value appeared that should not exist, or appeared twice.
    3. Any other violation that points to a specific cause.
    4. A violation that does not reveal its cause (`GENERAL`), other than a stale read.
    5. A stale read.
    6. A read that is stale or shows a loss. Any of the others may explain it.
    """
    if rule in _LOSSES:
        return 0
    if rule in _UNEXPECTED_VALUES:
        return 1
    if rule in _STALE_RESPONSES:
        return _FIRST_GENERAL_RANK + GENERAL.index(STALE)
    if rule in GENERAL:
        return _FIRST_GENERAL_RANK + GENERAL.index(rule)
    return 2
