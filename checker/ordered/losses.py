"""Tells whether a wrong response may be due to a lost update, and not to the way in which its request was served."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial

from ..explain import rules
from ..history import Op
from .access import BEFORE_HISTORY, Access
from .accesses import RoundAccesses
from .anomalies import Anomalies, Anomaly, Evidence
from .states import KeyBits
from .wording import quote


def find_missed_update(wrong: Access, key: KeyBits, round_: RoundAccesses) -> Access | None:
    """Returns the key's last update before a wrong response, unless a later response shows what that one lacks."""
    updates = [access for access in round_.current if access.clears & key.all and access.call is not wrong.call]
    earlier = [update for update in updates if update.invoked < wrong.returned]
    if wrong.invoked == BEFORE_HISTORY and wrong.revision is not None:
        earlier = [update for update in earlier if (update.revision or 0) <= wrong.revision]
    else:
        lacked = wrong.forbidden & ~wrong.sets
        for update in updates:
            if update.returned > wrong.invoked:
                lacked &= ~update.sets
        later = (access for access in round_.current if access.invoked > wrong.returned)
        if any(not key.all & ~access.forbidden & ~lacked for access in later):
            return None
    acknowledged = [update for update in earlier if update.returned < wrong.call.invoked]
    return next(reversed(acknowledged or earlier[:1]), None)


def report_rollback(
    wrong: Access,
    key: KeyBits,
    round_: RoundAccesses,
    setbacks: Iterable[tuple[int, int]],
    operations: Sequence[Op],
    anomalies: Anomalies,
) -> None:
    """Reports a loss if the only node has gone on from a revision before the update that a response lacks.

    `setbacks` has the row and the revision of changes whose revision went back.
    """
    update = find_missed_update(wrong, key, round_)
    if update is None or update.revision is None:
        return
    for row, revision in setbacks:
        if revision <= update.revision and update.returned < operations[row].invoked:
            rows = [row, *(access.call.row for access in round_.current)]
            if len({operations[each].node for each in rows} - {None}) <= 1:
                text = (
                    f"A response lacks the update of key {quote(key.name)} at revision {update.revision}, and a later"
                    f" change got revision {revision}."
                )
                explain = partial(Evidence, text, [update.call.row, row])
                call, loss = wrong.call, (update.call.row, wrong.call.row)
                anomalies.add(Anomaly(rules.LOST, (), call.row, call.returned, key.name, explain, loss=loss))
            return
