"""Decides whether accesses are linearizable.

Setting up the algorithms of `checker/algorithms.py` costs far more than most rounds need, and they know nothing of
revisions, alternatives and quotas. So `order_search.py` comes first, and hands over only the plain, hard cases.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from operator import attrgetter

from ..algorithms import check_object_linearizability
from ..budget import BudgetMeter
from ..history import INFO, OK, Op
from ..history_columns import NEVER
from ..models.base import Model
from ..verdict import INVALID, UNKNOWN, VALID, Invalid, Valid
from .access import Access
from .order_search import OrderSearch
from .quota_search import QuotaSearch

MAX_SEARCH_STEPS = 200_000
_GUESSES_PER_ACCESS = 40
_STEPS_BETWEEN_CHECKS = 1000
_TURN_STEPS_PER_ACCESS = 3


def can_guess_order(accesses: Sequence[Access], initial: int, *, by_revision: bool = False) -> bool:
    search = _Race(accesses, initial, by_revision=by_revision)
    return search.run(_GUESSES_PER_ACCESS * (len(accesses) + 1)) == VALID


def check_accesses(accesses: Sequence[Access], initial: int, meter: BudgetMeter, *, by_revision: bool = False) -> str:
    """Returns VALID, INVALID or UNKNOWN."""
    search = _Race(accesses, initial, by_revision=by_revision)
    verdict = search.run(_GUESSES_PER_ACCESS * (len(accesses) + 1))
    if verdict != UNKNOWN:
        return verdict
    meter = meter.make_sub_meter(steps=MAX_SEARCH_STEPS)
    if search.is_plain:
        return _run_general_algorithms(accesses, initial, meter)
    while verdict == UNKNOWN and not meter.is_exhausted():
        verdict = search.run(_STEPS_BETWEEN_CHECKS)
        meter.add_steps(_STEPS_BETWEEN_CHECKS)
    return verdict


class _Race:
    """Lets two exact searches take turns. Only the steps of `OrderSearch` count.

    That one is faster for most rounds. But after a wrong choice for one key, it retries all orders of the other keys.
    Both are slow to refute a round with many unknown outcomes, so a lenient search takes turns too.
    """

    def __init__(self, accesses: Sequence[Access], initial: int, *, by_revision: bool) -> None:
        self._accesses = accesses
        self._initial = initial
        self._by_revision = by_revision
        self._order_search = OrderSearch(accesses, initial, by_revision=by_revision)
        self.is_plain = self._order_search.is_plain

    @cached_property
    def _lenient_search(self) -> OrderSearch | None:
        if self._by_revision or all(access.returned != NEVER for access in self._accesses):
            return None
        return OrderSearch(self._accesses, self._initial, repeats_unknown=True)

    @cached_property
    def _quota_search(self) -> QuotaSearch | None:
        if self._by_revision or not any(access.quota for access in self._accesses):
            return None
        search = QuotaSearch(self._accesses, self._initial)
        return search if search.component_count > 1 else None

    def run(self, steps: int) -> str:
        verdict = UNKNOWN
        while verdict == UNKNOWN and steps > 0:
            turn = min(steps, _TURN_STEPS_PER_ACCESS * (len(self._accesses) + 1))
            steps -= turn
            verdict = self._order_search.run(turn)
            if verdict == UNKNOWN and self._quota_search:
                verdict = self._quota_search.run(turn)
            if verdict == UNKNOWN and self._lenient_search:
                lenient_verdict = self._lenient_search.run(turn)
                if lenient_verdict == INVALID:
                    return INVALID
                if lenient_verdict == VALID:
                    self._lenient_search = None
        return verdict


def _run_general_algorithms(accesses: Sequence[Access], initial: int, meter: BudgetMeter) -> str:
    model = _AccessModel(initial)
    outcome = check_object_linearizability(model, model.encode(accesses), meter, witness=False)
    if isinstance(outcome, Valid):
        return VALID
    return INVALID if isinstance(outcome, Invalid) else UNKNOWN


class _AccessModel(Model):
    """The value of an operation is the index of an access. Accesses that behave alike share it."""

    name = "accesses"
    functions = frozenset({"access"})

    def __init__(self, initial: int) -> None:
        self.init = initial
        self._accesses: list[Access] = []

    def encode(self, accesses: Sequence[Access]) -> list[Op]:
        relevant = (access for access in accesses if access.forbidden or access.clears or access.counts)
        self._accesses = sorted(relevant, key=attrgetter("invoked"))
        events = [(time, index) for index, a in enumerate(self._accesses) for time in (a.invoked, a.returned)]
        positions = {event: position for position, event in enumerate(sorted(events))}
        indexes: dict[object, int] = {}
        return [
            Op(
                process=index,
                f="access",
                value=indexes.setdefault((access.forbidden, access.counts, access.clears, access.sets), index),
                type=INFO if access.returned == NEVER else OK,
                invoked=positions[access.invoked, index],
                returned=None if access.returned == NEVER else positions[access.returned, index],
            )
            for index, access in enumerate(self._accesses)
        ]

    def step(self, state: int, op: Op) -> int | None:
        access: Access = self._accesses[op.value]
        return state & ~access.clears | access.sets if access.allows(state) else None

    def readonly(self, op: Op) -> bool:
        return not self._accesses[op.value].clears

    def blind(self, op: Op) -> bool:
        access = self._accesses[op.value]
        return not (access.forbidden or access.counts or self.init & ~access.clears)
