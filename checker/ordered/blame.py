"""Names and explains the anomaly of an access whose requirements the state cannot have met."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from ..explain import rules
from . import anomalies as names
from .access import Access
from .accesses import RoundAccesses
from .anomalies import Anomalies, Anomaly, Evidence
from .losses import find_missed_update
from .records import GET, SCAN
from .states import KeyBits
from .wording import quote

DURING_REQUEST = "during the request"
_MAX_SHOWN_VALUES = 3
_PREMISE = "By the other responses"


class Mismatch(NamedTuple):
    access: Access
    key: KeyBits
    could_hold: Callable[[int], bool]  # whether the other accesses let the key have one of these bits at that moment
    moment: str
    witness: Access | None = None  # a later access without which there would be no contradiction


def blame_mismatch(mismatch: Mismatch, round_: RoundAccesses, anomalies: Anomalies) -> None:
    if vanished := _find_vanished_entry(mismatch, round_):
        anomalies.add(vanished)
        return
    access, key, could_hold, *_ = mismatch
    contradicts_itself = not key.all & ~access.forbidden  # such as a create that returns the entry that it replaced
    if not access.guard & key.all or (not contradicts_itself and could_hold(key.all & ~access.guard)):
        rule = names.WRONG_ENTRY if key.missing & access.forbidden else names.KEY_OMITTED
    elif not access.is_applied:
        rule = rules.REFUSED_WRONGLY
    elif key.missing & access.guard and could_hold(key.missing):
        rule = names.MISSING_KEY_MATCHED
    else:
        rule = names.CONDITION_IGNORED
    witness = mismatch.witness or access
    update = find_missed_update(witness, key, round_)
    explain = partial(explain_mismatch, mismatch, round_)
    anomalies.blame(rule, access.call, key.name, explain, loss=(update.call, witness.call) if update else None)


def _find_vanished_entry(mismatch: Mismatch, round_: RoundAccesses) -> Anomaly | None:
    """A listing may show a put whose outcome is unknown. If a later read lacks it, that is the wrong response."""
    listing, key, _, _, read = mismatch
    if read is None or read.invoked < listing.returned or listing.call.f != SCAN or read.call.f not in {GET, SCAN}:
        return None
    shown = key.all & ~listing.forbidden
    puts = [round_.states.writers[bit] for bit in key.by_value.values() if bit & shown]
    puts = [put for put in puts if put.invoked < listing.returned]
    if shown & (key.missing | ~read.forbidden) or not puts or any(put.response is not None for put in puts):
        return None
    later = [access for access in round_.current if access.invoked >= read.invoked]
    if not any(access.call.f == GET and not shown & ~access.forbidden for access in later):
        return None  # Only listings lack it, so they may be what is broken.
    if any(access.clears & key.all or not key.all & ~access.forbidden & ~shown for access in later):
        rule, fate = rules.STALE_OR_LOST, "A later read lacks it"
    else:
        rule, fate = rules.VANISHED, "A later read lacks it, and it was never seen again"
    text = f"Key {quote(key.name)} was listed with an entry that only a put with an unknown outcome explains. {fate}."
    explain = partial(Evidence, text, [listing.call.row, *(put.row for put in puts[-_MAX_SHOWN_VALUES:])])
    return Anomaly(rule, (), read.call.row, read.returned, key.name, explain)


def blame_count(
    access: Access, moment: str, round_: RoundAccesses, anomalies: Anomalies, rows: Sequence[int] = ()
) -> None:
    """Reports an access whose counts or quota cannot be met."""
    rule, subject = (access.quota.rule, access.quota.subject) if access.quota else (names.WRONG_COUNT, "")
    if rule == names.EMPTY_GROUP:
        claim = f"no key with the prefix {quote(subject)} existed {moment}"
    elif rule != names.WRONG_COUNT:
        claim = f"key {quote(subject)} had no state {moment} that fits this one"
    elif access.call.request.delimiter:
        rule, claim = names.EMPTY_GROUP, f"one of the listed groups had no key {moment}"
    elif not access.is_applied and not access.guard and len(access.counts) == 1:
        rule, claim = rules.REFUSED_WRONGLY, f"all guards held {moment}"
    else:
        claim = f"the keys that existed {moment} do not fit this one"

    def explain() -> Evidence:
        text = f"{_PREMISE}, {claim}."
        if rule == names.EMPTY_GROUP:
            text += " If the store keeps empty folders, its adapter needs `scans_list_empty_groups = True`."
        return Evidence(text, [*rows, *list_last_updates(access, round_)])

    loss = next(((other.call, access.call) for other in round_.current if other.clears), None)
    anomalies.blame(rule, access.call, subject, explain, loss=loss)


def list_last_updates(access: Access, round_: RoundAccesses) -> list[int]:
    """Returns the row of the last earlier update of each key that the access tests."""
    earlier = [other for other in round_.current if other.returned < access.call.invoked]
    keys, rows = access.tested, []
    for other in sorted(earlier, key=lambda other: (other.revision or 0, other.returned), reverse=True):
        if other.clears & keys and _may_precede(other, access):
            keys &= ~other.clears
            rows.append(other.call.row)
    return rows


def explain_mismatch(mismatch: Mismatch, round_: RoundAccesses) -> Evidence:
    access, key, could_hold, moment, witness = mismatch
    states = round_.states
    possible = [(value, bit) for value, bit in key.by_value.items() if could_hold(bit)]
    phrases = [f"held {quote(value)}" for value, _ in possible[:_MAX_SHOWN_VALUES]]
    if len(possible) > _MAX_SHOWN_VALUES:
        phrases.append("held another value that does not fit")
    bits = [key.all & ~access.forbidden, *(bit for _, bit in possible[:_MAX_SHOWN_VALUES])]
    rows = [states.writers[bit].row for bit in bits if bit in states.writers]
    if could_hold(key.missing):
        phrases.append("was missing")
        deletes = [other for other in round_.current if other.sets & key.missing and _may_precede(other, access)]
        rows += [delete.call.row for delete in deletes[-1:]]
    claim = f"key {quote(key.name)} {' or '.join(phrases) or 'had no state that fits'} {moment}"
    if witness is None:
        return Evidence(f"{_PREMISE}, {claim}.", rows)
    text = f"{_PREMISE}, including that to a later {witness.call.f}, {claim}."
    return Evidence(text, [*rows, witness.call.row], is_disputed=witness.call.invoked > access.returned)


def _may_precede(first: Access, second: Access) -> bool:
    if first.revision is not None and second.revision is not None:
        return first.call is not second.call and first.revision <= second.revision
    return first.call is not second.call and first.invoked < second.returned
