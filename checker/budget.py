"""Budgets of a check: steps, seconds and bytes, and the meter that enforces them.

Steps are deterministic: the same history with the same budget of steps gives the same verdict on every machine. They are shared out
before any are spent, so the verdict does not depend on the number of workers either. Memory is limited three times: searches
declare what they are about to hold, the process's real use is measured, and the system refuses more to worker processes (`workers.py`).
"""

from __future__ import annotations

import resource
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, TypeVar

import msgspec

_Number = TypeVar("_Number", int, float)
_Item = TypeVar("_Item")

_FIRST_STRIDE, _LONGEST_STRIDE = 16, 1024
"""How many steps pass between two looks at the clock, at first and at most: a step costs from a tenth of a microsecond to seconds
(of a user's model), a look about a third of a microsecond."""
_SHORT, _LONG = 0.005, 0.02
"""Seconds between two looks: the stride grows where it takes less than the first, and shrinks where it takes more than the other."""
_MEASURE_INTERVAL_SECONDS = 0.02
"""How often the memory of the process is measured, which costs about ten microseconds, and how often `watch` is called."""
_SLACK = 1.25
"""What is measured may exceed the budget by this factor: interpreters give memory back late, and estimates stop searches before."""
_STATM = Path("/proc/self/statm")


class BudgetClock:
    """The seconds that count, of any budget: the clock stands still while numba compiles.

    That is done once on a machine, is announced, and says nothing about the history; a budget of seconds would decide
    nothing in the first check and something in the next. What is stopped twice has to go on twice.
    """

    def __init__(self) -> None:
        self._stopped = 0
        self._stopped_at = 0.0
        self._stood = 0.0

    def now(self) -> float:
        """Seconds since some moment."""
        return (self._stopped_at if self._stopped else time.monotonic()) - self._stood

    def pause(self) -> None:
        """Stands still from now on."""
        if not self._stopped:
            self._stopped_at = time.monotonic()
        self._stopped += 1

    def resume(self) -> None:
        """Goes on where it stopped."""
        self._stopped -= 1
        if not self._stopped:
            self._stood += time.monotonic() - self._stopped_at


CLOCK = BudgetClock()


class Budget(msgspec.Struct, frozen=True):
    """What a check may use; None is no limit. `bytes` bounds the memory of the search beside the history."""

    steps: int | None = None
    seconds: float | None = 60.0
    bytes: int | None = 1 << 30

    def __post_init__(self) -> None:
        """Raises `ValueError` for what bounds nothing."""
        given: tuple[tuple[str, Any], ...] = (("steps", self.steps), ("seconds", self.seconds), ("bytes", self.bytes))
        for name, most in given:
            if most is None:
                continue
            if isinstance(most, bool) or not isinstance(most, int | float) or not most >= 0:
                raise ValueError(f"the {name} of a budget must be a number, not below 0, or None: this is {most!r}")


def require_budget(budget: object) -> None:
    """Raises `TypeError` for what is neither a budget nor None."""
    if not isinstance(budget, Budget | None):
        raise TypeError(f"expected a Budget, such as Budget(seconds=10), or None, this is {budget!r}")


class OutOfBudgetError(Exception):
    """The budget is used up; the message says which part of it. `of_memory`: it was the memory, and time may be left."""

    def __init__(self, sentence: str, *, of_memory: bool = False) -> None:
        super().__init__(sentence)
        self.of_memory = of_memory


def resident_bytes() -> int:
    """The bytes of memory that this process holds now; where nobody tells (no /proc), the most that it ever held."""
    try:
        return int(_STATM.read_bytes().split()[1]) * resource.getpagesize()
    except OSError:
        most = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        return most if sys.platform == "darwin" else most * 1024


class BudgetMeter:
    """Counts what was used of a budget, or of a share of it.

    `progress` is how far the present way is: the place of its event and of the last one; `furthest` is how far any way got.
    `watch` is called now and then while the work goes on. What a share uses is used of the `whole` as well.
    """

    def __init__(self, budget: Budget, name: str = "the budget", whole: BudgetMeter | None = None) -> None:
        self.budget = budget
        self.started = CLOCK.now()
        self.steps = 0
        self.furthest_progress = (0, 0)
        self.on_progress: Callable[[], None] | None = None if whole is None else whole.on_progress
        self._progress = (0, 0)
        self._name, self._whole = name, whole
        self._stride = _FIRST_STRIDE
        self._next_look = _FIRST_STRIDE
        self._last_look = self.started
        self._resident_before: int = resident_bytes() if whole is None else whole._resident_before  # noqa: SLF001
        self._next_measure = self._next_watch = self.started + _MEASURE_INTERVAL_SECONDS

    @property
    def progress(self) -> tuple[int, int]:
        """The place of the event that the present way is at, and of the last event."""
        return self._progress

    @progress.setter
    def progress(self, reached: tuple[int, int]) -> None:
        self._progress = reached
        if reached[0] > self.furthest_progress[0]:
            self.furthest_progress = reached

    def spend(self, steps: int, held: int = 0) -> None:
        """Counts steps; `held` is how many bytes the search holds, or is about to hold. Raises `OutOfBudgetError`."""
        self.add_steps(steps)
        budget = self.budget
        if budget.steps is not None and self.steps > budget.steps:
            raise OutOfBudgetError(f"{self._name} of {budget.steps:,} steps was used up")
        if budget.bytes is not None and held > budget.bytes:
            raise OutOfBudgetError(
                f"the search would hold more than the {budget.bytes:,} bytes of its budget", of_memory=True
            )
        if self.steps >= self._next_look:
            self._stride = self._look_after(self._stride)
            self._next_look = self.steps + self._stride

    def iter_with_budget(self, items: Iterable[_Item]) -> Iterator[_Item]:
        """The items one after the other, with looks meanwhile: for loops that are no search, and count no steps."""
        stride = due = 1
        for place, item in enumerate(items):
            if place >= due:
                stride = self._look_after(stride)
                due = place + stride
            yield item

    def _look_after(self, stride: int) -> int:
        """Looks at the budget after so many steps, and says after how many more it is time to look again."""
        before = self._last_look
        self.check_limits()
        took = self._last_look - before
        if took > _LONG:
            return max(1, int(stride * _LONG / took))
        return min(_LONGEST_STRIDE, 2 * stride) if took < _SHORT else stride

    def check_limits(self) -> None:
        """Looks at the clock and, less often, at the memory that was really taken. Raises `OutOfBudgetError`."""
        self._last_look = now = self.check_deadline()
        budget = self.budget
        if budget.bytes is None or now < self._next_measure:
            return
        self._next_measure = now + _MEASURE_INTERVAL_SECONDS
        taken = resident_bytes() - self._resident_before
        if taken > _SLACK * budget.bytes:
            raise OutOfBudgetError(
                f"the check took {taken:,} bytes, more than the {budget.bytes:,} of its budget", of_memory=True
            )

    def check_deadline(self) -> float:
        """Looks at the clock alone, before what may take long in a single step. Raises `OutOfBudgetError`."""
        seconds, now = self.budget.seconds, CLOCK.now()
        if seconds is not None and now - self.started >= seconds:
            raise OutOfBudgetError(f"{self._name} of {seconds:.3g} seconds was used up")
        if self.on_progress is not None and now >= self._next_watch:
            self._next_watch = now + _MEASURE_INTERVAL_SECONDS
            self.on_progress()
        return now

    def add_steps(self, steps: int) -> None:
        """Counts steps that were spent, here or in another process."""
        self.steps += steps
        if self._whole is not None:
            self._whole.add_steps(steps)

    def is_exhausted(self) -> bool:
        """Whether the next look at the budget will raise: for those who do much between two steps."""
        budget = self.budget
        too_long = budget.seconds is not None and self.elapsed_seconds() >= budget.seconds
        return too_long or (budget.steps is not None and self.steps > budget.steps)

    def elapsed_seconds(self) -> float:
        """Seconds since the check began."""
        return CLOCK.now() - self.started

    def seconds_left(self) -> float | None:
        """What is left of the seconds, never below zero; None: there is no limit."""
        return None if self.budget.seconds is None else max(0.0, self.budget.seconds - self.elapsed_seconds())

    def steps_left(self) -> int | None:
        """What is left of the steps, never below zero; None: there is no limit."""
        return None if self.budget.steps is None else max(0, self.budget.steps - self.steps)

    def make_share(self, *, steps: int | None = None, seconds: float | None = None) -> BudgetMeter:
        """A meter over what is left of this one, and no more than these steps and seconds."""
        budget = Budget(
            steps=_least(self.steps_left(), steps),
            seconds=_least(self.seconds_left(), seconds),
            bytes=self.budget.bytes,
        )
        return BudgetMeter(budget, "its share of the budget", self)


class KernelPacer:
    """How many steps a kernel may take until it comes back to look at the budget: so many as take some hundredths of a second."""

    def __init__(self, meter: BudgetMeter, first: int, longest: int) -> None:
        self.steps = first
        self._meter, self._longest = meter, longest
        self._since = meter.elapsed_seconds()

    def spend(self, steps: int, held: int) -> None:
        """Counts what the kernel did since the last time, and sets how long it may go on next. Raises `OutOfBudgetError`."""
        now = self._meter.elapsed_seconds()
        took, self._since = now - self._since, now
        if took > 2 * _LONG:
            self.steps = max(1, int(min(steps, self.steps) * _LONG / took))
        elif took < _LONG and steps >= self.steps:
            self.steps = min(self._longest, 2 * self.steps)
        self._meter.spend(steps, held)
        if took > _SHORT:
            self._meter.check_limits()


def _least(one: _Number | None, other: _Number | None) -> _Number | None:
    return other if one is None else one if other is None else min(one, other)
