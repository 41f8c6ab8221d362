"""Checks a round by real time: key by key, and then the linked keys together.

Keys are *linked* by transactions, atomic scans and quotas. Revisions link all keys.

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
from ..explain import rules
from ..history_columns import NEVER
from ..verdict import INVALID, UNKNOWN, VALID
from .access import Access, restrict_to_key
from .accesses import RoundAccesses
from .anomalies import NOT_ATOMIC, Anomalies, Evidence
from .blame import DURING_REQUEST, Mismatch, blame_count, list_last_updates
from .linearization import can_guess_order, check_accesses
from .records import GET, Call, list_request_kinds
from .states import KeyBits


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
        self._by_revision = False

    def run(self, *, trusts_revisions: bool = True) -> None:
        """If the revisions are already known to be wrong, their order would only show the same anomaly again."""
        round_ = self._round
        whole, linked = list_linked_accesses(round_) if trusts_revisions else ([], 0)
        is_settled = not whole or can_guess_order(whole, round_.states.initial, by_revision=round_.has_revisions)
        for key in round_.states.keys.values():
            if not (is_settled and key.all & linked):
                self._check_key(key, restrict_to_key(round_.current, key))
        if not (is_settled or self.wrong_gets or self.mismatches):
            self._by_revision = round_.has_revisions
            self._check_whole(whole)

    def _check_key(self, key: KeyBits, accesses: list[Access]) -> None:
        while found := self._find_culprit(accesses, key.missing):
            culprit, others = found
            mismatch = Mismatch(
                culprit, key, partial(self._could_hold, culprit, others, key, key.missing), DURING_REQUEST
            )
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
        later = [other for other in others if other.has_requirements and end < other.returned < NEVER]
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
        if culprit.quota or (culprit.counts and not self._is_invalid([*others, replace(culprit, counts=())], initial)):
            blame_count(culprit, DURING_REQUEST, self._round, self._anomalies, later_rows)
            return
        is_linked_by_quotas_only = not (self._by_revision or any(map(_is_atomic_across_keys, accesses)))
        if is_linked_by_quotas_only and culprit.forbidden:
            key = next(key for key in self._round.states.keys.values() if key.all & culprit.forbidden)
            could_hold = partial(self._could_hold, culprit, others, key, initial)
            self.mismatches.append(Mismatch(culprit, key, could_hold, DURING_REQUEST, witness))
            return
        if repeated := self._find_repeated_transaction([*others, culprit], initial):
            text = "The responses need both branches of a transaction with an unknown outcome."
            explain = partial(Evidence, text, [repeated.row, *later_rows])
            self._anomalies.blame(rules.TWICE, culprit.call, "", explain, repeated)
            return
        rivals = [
            access.call.row
            for access in others
            if access.clears & culprit.forbidden and access.invoked < culprit.returned
            if access.returned > culprit.invoked
        ]
        rows = [*sorted(set(rivals))[-4:], *later_rows, *list_last_updates(culprit, self._round)]
        rows += [writer.row for bits, writer in self._round.states.writers.items() if bits & culprit.seen]
        facts = "keys and revisions" if self._by_revision else "keys"
        text = f"Each key alone is linearizable, but no order of the requests explains all {facts}."
        self._anomalies.blame(NOT_ATOMIC, culprit.call, "", partial(Evidence, text, rows))

    def _find_repeated_transaction(self, accesses: Sequence[Access], initial: int) -> Call | None:
        """Returns a transaction that explains the accesses if it has run twice."""
        for index, access in enumerate(accesses):
            if access.returned == NEVER and not access.is_applied:
                retry = replace(access, call=replace(access.call, row=-1))
                if self._can_guess_order([*accesses[:index], retry, *accesses[index + 1 :]], initial):
                    return access.call
        return None

    def _find_culprit(self, accesses: Sequence[Access], initial: int) -> tuple[Access, list[Access]] | None:
        """Returns the first access whose requirements leave no order, and the others as they were at that point."""
        verdict = check_accesses(accesses, initial, self._meter, by_revision=self._by_revision)
        self.is_undecided |= verdict == UNKNOWN
        if verdict != INVALID:
            return None
        ranks = {GET: 0, self._choose_suspect_kind(accesses, initial): 2}
        strict = sorted(accesses, key=lambda access: (ranks.get(_name_kind(access), 1), access.returned))
        culprit, others = self._bisect_requirements(strict, [access.drop_requirements() for access in strict], initial)
        if culprit.returned == NEVER:
            rest = [*others, culprit.drop_requirements()]
            if check_accesses(rest, initial, self._meter, by_revision=self._by_revision) != VALID:
                # Dropping the conditions of unknown outcomes has only made the search too hard, so keep them.
                strict.sort(key=lambda access: access.returned != NEVER)
                return self._bisect_requirements(strict, list(map(_excuse_response, strict)), initial)
        return culprit, others

    def _bisect_requirements(
        self, strict: list[Access], lenient: list[Access], initial: int
    ) -> tuple[Access, list[Access]]:
        index = bisect_left(
            range(1, len(strict)), True, key=lambda count: self._is_invalid(strict[:count] + lenient[count:], initial)
        )
        return strict[index], strict[:index] + lenient[index + 1 :]

    def _choose_suspect_kind(self, accesses: Sequence[Access], initial: int) -> str | None:
        """Of the kinds that alone explain the contradiction, prefers one that was wrong before, then a conditional."""
        kinds = {_name_kind(access) for access in accesses if access.has_requirements} - {GET}
        ranked = sorted(kinds, key=lambda kind: (-self._blamed[kind], ":if-" not in kind, kind))
        return next((kind for kind in ranked if self._can_guess_order(_excuse_kind(accesses, kind), initial)), None)

    def _could_hold(self, culprit: Access, others: Sequence[Access], key: KeyBits, initial: int, bits: int) -> bool:
        bits &= culprit.forbidden  # The others are already ruled out.
        probe = replace(culprit, forbidden=key.all & ~bits, seen=0)
        return bool(bits) and not self._is_invalid([*others, probe], initial)

    def _is_invalid(self, accesses: Sequence[Access], initial: int) -> bool:
        return check_accesses(accesses, initial, self._meter, by_revision=self._by_revision) == INVALID

    def _can_guess_order(self, accesses: Sequence[Access], initial: int) -> bool:
        return can_guess_order(accesses, initial, by_revision=self._by_revision)


def list_linked_accesses(round_: RoundAccesses) -> tuple[list[Access], int]:
    """Returns the accesses to linked keys, and the bits of those keys. What is not atomic is split by key."""
    whole, others, bits = list(round_.old), [], -1 if round_.has_revisions else 0
    for access in round_.current:
        is_linking = access.is_atomic if round_.has_revisions else _is_atomic_across_keys(access)
        if is_linking or access.quota or access.counts:
            whole.append(access)
            bits |= access.tested | access.clears
        else:
            others.append(access)
    keys = [key for key in round_.states.keys.values() if key.all & bits]
    whole += [part for key in keys for part in restrict_to_key(others, key)]
    return whole, sum(key.all for key in keys)


def _is_atomic_across_keys(access: Access) -> bool:
    return access.is_atomic and access.call.request.key is None


def _excuse_response(access: Access) -> Access:
    """Without a response, all requirements come from the request."""
    return access if access.returned == NEVER else access.drop_requirements()


def _excuse_kind(accesses: Sequence[Access], kind: str) -> list[Access]:
    return [access.drop_requirements() if _name_kind(access) == kind else access for access in accesses]


def _name_kind(access: Access) -> str:
    return list_request_kinds(access.call.f, access.call.request)[0]
