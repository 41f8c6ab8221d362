"""Defines how much work, time and memory a check may use (its budget), and the meter that enforces these limits.

Work is counted in steps, which are small units of search, such as visiting one state. Unlike a time limit, a step limit
gives the same verdict on every machine. The number of worker processes does not matter either, because each key gets
its share of the steps in advance.

Memory is limited in three ways:

- A search declares how much it is about to allocate.
- The meter measures the resident size of the process.
- Worker processes run under a resource limit (see `scheduling/worker_pool.py`).
"""

from __future__ import annotations

import resource
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Any, TypeVar

import msgspec
import psutil

_Number = TypeVar("_Number", int, float)
_Item = TypeVar("_Item")

# A search must read the clock to notice its deadline. That takes about a third of a microsecond, which is too slow to
# do at every search step. So the clock is read every N steps, and N is called the stride.
#
# One step can take anything from a tenth of a microsecond to seconds. The stride therefore adapts, to keep the time
# between two readings within the limits below.
_INITIAL_STRIDE = 16
_MAX_STRIDE = 1024
_MIN_CHECK_INTERVAL_SECONDS = 0.005
_MAX_CHECK_INTERVAL_SECONDS = 0.02

_MEASURE_INTERVAL_SECONDS = 0.02
"""The interval between two measurements of memory (about ten microseconds each), and between calls of `on_progress`."""
_MEMORY_TOLERANCE = 1.25
"""Measured memory may exceed the budget by this factor, because the interpreter releases memory late. Searches are
normally stopped earlier, by their own estimates."""


class BudgetClock:
    """A monotonic clock that can be paused, so that numba's compile time does not count against a time limit.

    Compilation happens only once per machine. If it counted, a check could time out on its first run and succeed on the
    second. Calls to `pause` and `resume` can nest.
    """

    def __init__(self) -> None:
        self._pause_depth = 0
        self._paused_at = 0.0
        self._paused_seconds = 0.0

    def now(self) -> float:
        """Returns the time in seconds, like `time.monotonic`. The time stands still between `pause` and `resume`."""
        if self._pause_depth:
            return self._paused_at - self._paused_seconds
        return time.monotonic() - self._paused_seconds

    def pause(self) -> None:
        if not self._pause_depth:
            self._paused_at = time.monotonic()
        self._pause_depth += 1

    def resume(self) -> None:
        self._pause_depth -= 1
        if not self._pause_depth:
            self._paused_seconds += time.monotonic() - self._paused_at


CLOCK = BudgetClock()


class Budget(msgspec.Struct, frozen=True):
    """Limits the resources of a check. A check that exhausts its budget gives the verdict "unknown".

    `steps` limits the work of the search, and unlike `seconds` it gives the same verdict on every machine. `bytes`
    limits the memory of the search, not counting the history itself. None means no limit.
    """

    steps: int | None = None
    seconds: float | None = 60.0
    bytes: int | None = 1 << 30

    def __post_init__(self) -> None:
        """Raises `ValueError` unless every limit is None or a non-negative number."""
        limits: dict[str, Any] = {"steps": self.steps, "seconds": self.seconds, "bytes": self.bytes}
        for name, limit in limits.items():
            if limit is None:
                continue
            if isinstance(limit, bool) or not isinstance(limit, int | float) or not limit >= 0:
                raise ValueError(f"the {name} of a budget must be a number, not below 0, or None: this is {limit!r}")


def require_budget_instance_or_none(budget: object) -> None:
    """Raises `TypeError` unless the argument is a `Budget` or None."""
    if not isinstance(budget, Budget | None):
        raise TypeError(f"expected a Budget, such as Budget(seconds=10), or None, this is {budget!r}")


class OutOfBudgetError(Exception):
    """Raised when a check reaches its limit on time, search steps or memory.

    If `out_of_memory` is true, the memory limit was reached, and there may still be time to try another algorithm.
    """

    def __init__(self, message: str, *, out_of_memory: bool = False) -> None:
        super().__init__(message)
        self.out_of_memory = out_of_memory


def read_resident_set_bytes() -> int:
    """Returns the resident set size of this process, or its peak if /proc does not show the process."""
    try:
        return psutil.Process().memory_info().rss
    except psutil.Error:
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024


class BudgetMeter:
    """Counts the time, steps and memory that a check uses, and raises `OutOfBudgetError` when a limit is reached.

    To limit one part of a check, create a meter with a `parent`. Its steps count against both meters.

    A check may try several algorithms. `progress` says how far into the history the running one has got, and
    `furthest_progress` is the best that any has reached. `on_progress` is called periodically.
    """

    def __init__(self, budget: Budget, name: str = "the budget", parent: BudgetMeter | None = None) -> None:
        self.budget = budget
        self.started = CLOCK.now()
        self.steps = 0
        self.furthest_progress = (0, 0)
        self.on_progress: Callable[[], None] | None = None
        self._progress = (0, 0)
        self._name = name
        self._parent = parent
        self._stride = _INITIAL_STRIDE
        self._next_check_step = _INITIAL_STRIDE
        self._last_check_time = self.started
        self._next_measure_time = self._next_progress_time = self.started + _MEASURE_INTERVAL_SECONDS
        self._baseline_bytes: int
        if parent is None:
            self._baseline_bytes = read_resident_set_bytes()
        else:
            self._baseline_bytes = parent._baseline_bytes  # noqa: SLF001
            self.on_progress = parent.on_progress

    @property
    def progress(self) -> tuple[int, int]:
        """How far the running algorithm has got, as (index of the current event, index of the history's last event)."""
        return self._progress

    @progress.setter
    def progress(self, progress: tuple[int, int]) -> None:
        self._progress = progress
        if progress[0] > self.furthest_progress[0]:
            self.furthest_progress = progress

    def spend(self, steps: int, held_bytes: int = 0) -> None:
        """Counts steps, and raises `OutOfBudgetError` if a limit is reached.

        `held_bytes` is the memory that the search holds or is about to hold.
        """
        self.add_steps(steps)
        budget = self.budget
        if budget.steps is not None and self.steps > budget.steps:
            raise OutOfBudgetError(f"{self._name} of {budget.steps:,} steps was used up")
        if budget.bytes is not None and held_bytes > budget.bytes:
            raise OutOfBudgetError(
                f"the search would hold more than the {budget.bytes:,} bytes of its budget", out_of_memory=True
            )
        if self.steps >= self._next_check_step:
            self._stride = self._check_and_adapt_stride(self._stride)
            self._next_check_step = self.steps + self._stride

    def iter_with_budget(self, items: Iterable[_Item]) -> Iterator[_Item]:
        """Yields the items. Raises `OutOfBudgetError` if the time or memory limit is exceeded during the loop."""
        stride = next_check = 1
        for index, item in enumerate(items):
            if index >= next_check:
                stride = self._check_and_adapt_stride(stride)
                next_check = index + stride
            yield item

    def _check_and_adapt_stride(self, stride: int) -> int:
        """Checks the time and memory limits, and returns how many search steps to run before checking again.

        `stride` is the previous number of steps. It is lowered if those steps were slow, and raised if they were fast.
        """
        previous_check_time = self._last_check_time
        self.check_limits()
        interval = self._last_check_time - previous_check_time
        if interval > _MAX_CHECK_INTERVAL_SECONDS:
            return max(1, int(stride * _MAX_CHECK_INTERVAL_SECONDS / interval))
        if interval < _MIN_CHECK_INTERVAL_SECONDS:
            return min(_MAX_STRIDE, 2 * stride)
        return stride

    def check_limits(self) -> None:
        """Checks the deadline and, less often, the measured memory use.

        Raises `OutOfBudgetError` if either limit is exceeded.
        """
        self._last_check_time = now = self.check_deadline()
        budget = self.budget
        if budget.bytes is None or now < self._next_measure_time:
            return
        self._next_measure_time = now + _MEASURE_INTERVAL_SECONDS
        used_bytes = read_resident_set_bytes() - self._baseline_bytes
        if used_bytes > _MEMORY_TOLERANCE * budget.bytes:
            raise OutOfBudgetError(
                f"the check took {used_bytes:,} bytes, more than the {budget.bytes:,} of its budget", out_of_memory=True
            )

    def exempt_memory(self, size_bytes: int) -> None:
        """Keeps memory that holds no data, such as a library's, from counting toward the limit."""
        self._baseline_bytes += size_bytes

    def check_deadline(self) -> float:
        """Raises `OutOfBudgetError` if the time is up, and otherwise returns the current time.

        Call this before a single step that may take long.
        """
        seconds = self.budget.seconds
        now = CLOCK.now()
        if seconds is not None and now - self.started >= seconds:
            raise OutOfBudgetError(f"{self._name} of {seconds:.3g} seconds was used up")
        if self.on_progress is not None and now >= self._next_progress_time:
            self._next_progress_time = now + _MEASURE_INTERVAL_SECONDS
            self.on_progress()
        return now

    def add_steps(self, steps: int) -> None:
        """Adds search steps to the count without checking any limit. The steps may have run in a worker process."""
        self.steps += steps
        if self._parent is not None:
            self._parent.add_steps(steps)

    def is_exhausted(self) -> bool:
        """Returns True if the time limit or the limit on search steps has been reached. Never raises."""
        budget = self.budget
        if budget.seconds is not None and self.elapsed_seconds() >= budget.seconds:
            return True
        return budget.steps is not None and self.steps > budget.steps

    def elapsed_seconds(self) -> float:
        """Returns the seconds since this meter was created."""
        return CLOCK.now() - self.started

    def seconds_left(self) -> float | None:
        """Returns the remaining seconds, which are never negative, or None if there is no limit."""
        if self.budget.seconds is None:
            return None
        return max(0.0, self.budget.seconds - self.elapsed_seconds())

    def steps_left(self) -> int | None:
        """Returns the remaining steps, which are never negative, or None if there is no limit."""
        if self.budget.steps is None:
            return None
        return max(0, self.budget.steps - self.steps)

    def make_sub_meter(self, *, steps: int | None = None, seconds: float | None = None) -> BudgetMeter:
        """Returns a child meter that may use the remaining budget, but at most `steps` and `seconds` if given."""
        budget = Budget(
            steps=_tighter_limit(self.steps_left(), steps),
            seconds=_tighter_limit(self.seconds_left(), seconds),
            bytes=self.budget.bytes,
        )
        return BudgetMeter(budget, "its share of the budget", self)


class KernelPacer:
    """Chooses how many search steps a compiled (numba) function may run per call.

    Compiled code cannot check the budget itself, so it has to return regularly. `steps` adapts so that one call takes a
    few hundredths of a second.
    """

    def __init__(self, meter: BudgetMeter, initial_steps: int, max_steps: int) -> None:
        self.steps = initial_steps
        self._meter = meter
        self._max_steps = max_steps
        self._last_return_time = meter.elapsed_seconds()

    def spend(self, steps: int, held_bytes: int) -> None:
        """Records the `steps` that a compiled search function has just run, and adjusts the limit for its next call.

        The limit, `self.steps`, shrinks if the call took too long, and doubles if the call was quick. Raises
        `OutOfBudgetError` if the search has used up its time, steps or memory.
        """
        now = self._meter.elapsed_seconds()
        duration = now - self._last_return_time
        self._last_return_time = now
        if duration > 2 * _MAX_CHECK_INTERVAL_SECONDS:
            self.steps = max(1, int(min(steps, self.steps) * _MAX_CHECK_INTERVAL_SECONDS / duration))
        elif duration < _MAX_CHECK_INTERVAL_SECONDS and steps >= self.steps:
            self.steps = min(self._max_steps, 2 * self.steps)
        self._meter.spend(steps, held_bytes)
        if duration > _MIN_CHECK_INTERVAL_SECONDS:
            self._meter.check_limits()


def _tighter_limit(first: _Number | None, second: _Number | None) -> _Number | None:
    """Returns the smaller of two limits, where None means no limit."""
    if first is None:
        return second
    if second is None:
        return first
    return min(first, second)
