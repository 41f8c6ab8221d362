"""Checks a round by real time: key by key, and then as a whole if some accesses to several keys are atomic.

To find the access to blame, all requirements are dropped and then put back one by one: those of plain gets first, since
a wrong get is not the fault of an unusual request, and those of the most suspect kind of request last. The search then
goes on without the culprit's kind.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Sequence
from functools import partial

from msgspec.structs import replace

from ..budget import BudgetMeter
from ..history_columns import NEVER
from ..verdict import INVALID, UNKNOWN
from .accesses import Access, RoundAccesses
from .anomalies import NOT_ATOMIC, Anomalies, Evidence
from .blame import Mismatch, blame_count
from .linearization import can_guess_order, check_accesses
from .records import GET, list_request_kinds
from .states import KeyBits

_MOMENT = "during the request"


class RealTimeCheck:
    def __init__(self, round_: RoundAccesses, anomalies: Anomalies, meter: BudgetMeter, blamed: Counter[str]) -> None:
        """`blamed` counts the culprits of all rounds by their kind of request."""
        self._blamed = blamed
        self.wrong_gets: list[Mismatch] = []  # not yet reported, since other rounds help to tell their fate
        self.mismatches: list[Mismatch] = []  # not yet reported, since revisions may tell more
        self.is_undecided = False
        self._round = round_
        self._anomalies = anomalies
        self._meter = meter

    def run(self) -> None:
        states, accesses = self._round.states, self._round.current
        whole = None
        if any(map(self._needs_whole_search, accesses)):
            whole = [access for access in accesses if access.is_atomic]
            others = [access for access in accesses if not access.is_atomic]
            whole += [part for key in states.keys.values() for part in restrict_to_key(others, key)]
            if can_guess_order(whole, states.initial):
                return
        for key in states.keys.values():
            self._check_key(key, restrict_to_key(accesses, key))
        if whole is not None and not self.wrong_gets and not self.mismatches:
            self._check_whole(whole)

    def _needs_whole_search(self, access: Access) -> bool:
        if not access.is_atomic or access.call.request.key is not None:
            return False
        is_replayed = access.revision is not None or (access.returned == NEVER and self._round.has_revisions)
        return not is_replayed

    def _check_key(self, key: KeyBits, accesses: list[Access]) -> None:
        while found := self._find_culprit(accesses, key.missing):
            culprit, others = found
            mismatch = Mismatch(culprit, key, partial(self._could_hold, culprit, others, key), _MOMENT)
            kind = _name_kind(culprit)
            if kind == GET:
                self.wrong_gets.append(mismatch)
                return
            self.mismatches.append(mismatch._replace(witness=self._find_witness(culprit, others, key.missing)))
            self._blamed[kind] += 1
            accesses = _excuse_kind(accesses, kind)

    def _find_witness(self, culprit: Access, others: Sequence[Access], initial: int) -> Access | None:
        """Returns the first impossible response, unless that is the culprit's."""

        def is_invalid_by(position: int) -> bool:
            known = [other if other.returned <= position else _excuse_response(other) for other in others]
            return self._is_invalid([*known, culprit], initial)

        end = culprit.call.invoked if culprit.returned == NEVER else culprit.returned
        later = [other for other in others if (other.forbidden or other.counts) and end < other.returned < NEVER]
        if not later or is_invalid_by(end):
            return None
        later.sort(key=lambda access: access.returned)
        return later[bisect_left(later, True, hi=len(later) - 1, key=lambda access: is_invalid_by(access.returned))]

    def _check_whole(self, accesses: list[Access]) -> None:
        initial = self._round.states.initial
        if (found := self._find_culprit(accesses, initial)) is None:
            return
        culprit, others = found
        witness = self._find_witness(culprit, others, initial)
        later_rows = [witness.call.row] if witness else []
        if culprit.counts and not self._is_invalid([*others, replace(culprit, counts=())], initial):
            blame_count(culprit, _MOMENT, self._round, self._anomalies, later_rows)
            return
        rivals = [
            access.call.row
            for access in others
            if access.clears & culprit.forbidden and access.invoked < culprit.returned
            if access.returned > culprit.invoked
        ]
        text = "Each key alone is linearizable, but no order of the requests explains all keys."
        self._anomalies.blame(NOT_ATOMIC, culprit.call, "", partial(Evidence, text, sorted(rivals)[-4:] + later_rows))

    def _find_culprit(self, accesses: Sequence[Access], initial: int) -> tuple[Access, list[Access]] | None:
        """Returns the first access whose requirements leave no order, and the others as they were at that point."""
        verdict = check_accesses(accesses, initial, self._meter)
        self.is_undecided |= verdict == UNKNOWN
        if verdict != INVALID:
            return None
        ranks = {GET: 0, self._choose_suspect_kind(accesses, initial): 2}
        strict = sorted(accesses, key=lambda access: (ranks.get(_name_kind(access), 1), access.returned))
        lenient = [access.drop_requirements() for access in strict]
        index = bisect_left(
            range(1, len(strict)), True, key=lambda count: self._is_invalid(strict[:count] + lenient[count:], initial)
        )
        return strict[index], strict[:index] + lenient[index + 1 :]

    def _choose_suspect_kind(self, accesses: Sequence[Access], initial: int) -> str | None:
        """Of the kinds that alone explain the contradiction, prefers one that was wrong before, then a conditional."""
        kinds = {_name_kind(access) for access in accesses if access.forbidden or access.counts} - {GET}
        ranked = sorted(kinds, key=lambda kind: (-self._blamed[kind], ":if-" not in kind, kind))
        return next((kind for kind in ranked if can_guess_order(_excuse_kind(accesses, kind), initial)), None)

    def _could_hold(self, culprit: Access, others: Sequence[Access], key: KeyBits, bits: int) -> bool:
        bits &= culprit.forbidden  # The others are already ruled out.
        probe = replace(culprit, forbidden=key.all & ~bits, seen=0)
        return bool(bits) and not self._is_invalid([*others, probe], key.missing)

    def _is_invalid(self, accesses: Sequence[Access], initial: int) -> bool:
        return check_accesses(accesses, initial, self._meter) == INVALID


def restrict_to_key(accesses: Sequence[Access], key: KeyBits) -> list[Access]:
    mask = key.all
    return [
        access.restrict(mask) if access.call.request.key is None or access.counts else access
        for access in accesses
        if (access.forbidden | access.clears) & mask
    ]


def _excuse_response(access: Access) -> Access:
    """Without a response, all requirements come from the request."""
    return access if access.returned == NEVER else access.drop_requirements()


def _excuse_kind(accesses: Sequence[Access], kind: str) -> list[Access]:
    return [access.drop_requirements() if _name_kind(access) == kind else access for access in accesses]


def _name_kind(access: Access) -> str:
    return list_request_kinds(access.call.f, access.call.request)[0]
