"""Has the objects of a history tried, in turns: first all of them quickly, then the hard ones; and says how far that is.

How the budget is shared out is decided here, for this process and for workers alike; how one object is decided is in `parts.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from ..budget import BudgetMeter
from ..models.base import Model
from ..verdict import INVALID, UNKNOWN
from . import key_check, pool
from .batching import check_in_batches
from .key_check import KeyCheck

_MOST = 1 << 62


class Progress(NamedTuple):
    """How far a check is: keys that are done with, of how many, and operations that were passed, of how many."""

    keys_done: int
    keys: int
    operations_done: int
    operations: int


class KeyScheduler:
    """Has the objects of a history tried, in turns: first all of them quickly, then the hard ones."""

    def __init__(
        self,
        model: Model,
        todo: Sequence[KeyCheck],
        meter: BudgetMeter,
        hands: int | None,
        progress: Callable[[Progress], None] | None,
    ) -> None:
        self._model, self._parts, self._meter, self._progress = model, todo, meter, progress
        self._hands = pool.count_available_cores() if hands is None else hands
        self._asked = hands is not None
        self._finished: set[int] = set()
        self._passed = 0  # the operations of these
        self._told = Progress(0, len(todo), 0, sum(len(part.operations) for part in todo))
        self._present: tuple[BudgetMeter, KeyCheck] | None = None
        if progress is not None:
            meter.on_progress = self._tell

    def run(self) -> None:
        for decided in check_in_batches(self._model, self._parts, self._meter):
            self._count(decided)
        left = [part for part in self._parts if part.verdict == UNKNOWN]
        self._turn(sorted(left, key=lambda part: len(part.operations)), hard=False)
        if not any(part.verdict == INVALID for part in self._parts):
            self._work_hard()
        self._count(self._parts)

    def _work_hard(self) -> None:
        if self._meter.seconds_left() == 0:
            return  # and what the first turn says of each object tells more
        self._turn([part for part in self._parts if part.verdict == UNKNOWN], hard=True)
        # What had too little memory beside others has all of it now, alone: more workers must not mean fewer verdicts.
        short = [part for part in self._parts if part.result.of_memory and part.verdict == UNKNOWN]
        if len(self._parts) > 1 and self._hands > 1:
            self._alone(short, self._shares(len(short)), hard=True, until=_MOST)

    def _turn(self, todo: Sequence[KeyCheck], *, hard: bool) -> None:
        share = self._shares(len(todo))
        left = self._alone(
            todo,
            share,
            hard=hard,
            until=_MOST if self._hands == 1 else self._meter.elapsed_seconds() + pool.IN_PROCESS_SECONDS,
        )
        if left:
            crew = pool.KeyWorkerPool(self._model, left, workers=self._hands, hard=hard, meter=self._meter)
            crew.run(share, lambda part: self._done(part, hard=hard))

    def _alone(
        self, todo: Sequence[KeyCheck], share: Callable[[int], BudgetMeter], *, hard: bool, until: float
    ) -> Sequence[KeyCheck]:
        """Tries parts in this process; after a while those are returned that workers may try as well."""
        may_help: bool | None = None
        for place, part in enumerate(todo):
            left = len(todo) - place
            if left > 1 and self._meter.elapsed_seconds() > until:
                if may_help is None:
                    may_help = pool.can_use_workers(self._model, asked=self._asked)
                if may_help:
                    return todo[place:]
            meter = share(left)
            self._present = (meter, part)
            part.record_result(key_check.check_key(self._model, part.operations, meter, hard=hard))
            self._present = None
            self._done(part, hard=hard)
        return ()

    def _shares(self, count: int) -> Callable[[int], BudgetMeter]:
        """Of what is left now: steps in equal shares, whoever tries them and when; seconds by who is left and how many hands."""
        meter = self._meter
        if count == 1:
            return lambda _: meter
        steps_left = meter.steps_left()
        steps = None if steps_left is None else steps_left // max(1, count)

        def share(left: int) -> BudgetMeter:
            seconds = meter.seconds_left()
            hands = min(self._hands, left)
            return meter.make_share(steps=steps, seconds=None if seconds is None else seconds * hands / left)

        return share

    def _done(self, part: KeyCheck, *, hard: bool) -> None:
        """Counts a part that is decided, or that nobody will try again."""
        if hard or part.verdict != UNKNOWN:
            self._count([part])

    def _count(self, finished: Sequence[KeyCheck]) -> None:
        new = [part for part in finished if id(part) not in self._finished]
        self._finished.update(map(id, new))
        self._passed += sum(len(part.operations) for part in new)
        if new and self._progress is not None:
            self._tell()

    def _tell(self) -> None:
        """Tells of what is finished, and of the part that is under way in this process; never of less than before."""
        assert self._progress is not None
        passed = self._passed
        if self._present is not None:
            meter, part = self._present
            place, end = meter.furthest_progress
            passed += 0 if id(part) in self._finished else len(part.operations) * place // max(1, end)
        told = self._told
        self._told = Progress(len(self._finished), told.keys, max(passed, told.operations_done), told.operations)
        self._progress(self._told)
