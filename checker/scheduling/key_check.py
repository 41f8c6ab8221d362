"""Checks one object of a history (usually one key), in this process or in a worker, and records the result.

If the check runs out of budget or memory, or the model raises an exception, this object gets the verdict "unknown". The
other objects are still checked, so their violations are still found.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence

import msgspec
import numpy as np

from .. import algorithms
from ..algorithms import AlgorithmResult
from ..budget import BudgetMeter, OutOfBudgetError
from ..history import Op
from ..models.base import Model, ModelError
from ..models.read_attributes import restart_on_new_attribute
from ..models.user_model_validation import describe_exception, smoke_test_user_model
from ..search.problem import NEVER
from ..subhistories import SelectedOperations
from ..value_interning import Integers
from ..verdict import INVALID, UNKNOWN, VALID, GaveUp, Invalid, Outcome, Valid


class KeyResult(msgspec.Struct):
    """The outcome and the cost of one attempt to check a key.

    To save memory, a `Valid` outcome does not include the linearization that was found.
    """

    outcome: Outcome
    algorithm: str = ""
    seconds: float = 0.0
    steps: int = 0
    out_of_memory: bool = False
    """True if an algorithm ran out of memory. Another attempt with more memory may then reach a verdict."""
    furthest_position: int = 0
    """The position of the furthest event that any algorithm reached."""
    raised_exception: bool = False
    """True if the model or the checker raised an unexpected exception."""
    model_error: str | None = None
    """The message of a `ModelError`, if one occurred. `record_result` raises it again in the parent process."""


class KeyCheck(msgspec.Struct):
    """The operations of one key, with the result of the latest attempt to check them."""

    key: Hashable
    operations: Sequence[Op]
    result: KeyResult
    seconds: float = 0.0
    """The total time of all attempts."""
    hardest_window: str | None = None
    """Caches the result of `describe_most_concurrent_window`."""

    @property
    def verdict(self) -> str:
        if isinstance(self.result.outcome, GaveUp):
            return UNKNOWN
        if isinstance(self.result.outcome, Invalid):
            return INVALID
        return VALID

    @property
    def reason(self) -> str:
        """Explains why the check of this key reached no verdict, or returns "" if it did reach one.

        Where possible, the text also names the part of the history with the most concurrent operations.
        """
        outcome = self.result.outcome
        if not isinstance(outcome, GaveUp):
            return ""
        if self.result.raised_exception or not self.result.furthest_position:
            return outcome.reason
        if self.hardest_window is None:
            self.hardest_window = describe_most_concurrent_window(self.operations, self.result.furthest_position)
        if not self.hardest_window:
            return outcome.reason
        return f"{outcome.reason}; {self.hardest_window}"

    def record_result(self, result: KeyResult) -> None:
        """Records the result of an attempt to check this key. Raises `ModelError` if it exposed a bug in the model."""
        if result.model_error:
            raise ModelError(result.model_error)
        result.furthest_position = max(result.furthest_position, self.result.furthest_position)
        self.result = result
        self.hardest_window = None
        self.seconds += result.seconds

    def summary_row(self) -> dict[str, object]:
        """Returns this key's verdict and statistics, as a row of the table `Verdict.per_key`."""
        return {
            "key": self.key,
            "verdict": self.verdict,
            "operations": len(self.operations),
            "unanswered": int(np.count_nonzero(_return_positions(self.operations) == NEVER)),
            "way": self.result.algorithm,
            "seconds": round(self.seconds, 6),
            "reason": self.reason,
        }


def check_key(model: Model, operations: Sequence[Op], meter: BudgetMeter, *, hard: bool) -> KeyResult:
    """Checks the linearizability of one key. `hard` selects the expensive searches instead of the quick algorithms."""
    seconds_before = meter.elapsed_seconds()
    steps_before = meter.steps
    meter.furthest_progress = (0, 0)
    raised_exception = False
    try:
        result = _run_key_algorithms(model, operations, meter, hard=hard)
    except OutOfBudgetError as error:
        result = AlgorithmResult(GaveUp(f"{error} before any algorithm could start"), "", error.out_of_memory)
    except MemoryError:
        result = AlgorithmResult(GaveUp("the machine ran out of memory"), "", out_of_memory=True)
    except ModelError as error:
        return KeyResult(GaveUp(str(error)), model_error=str(error))
    except Exception as error:  # noqa: BLE001 - a bug in the model or the checker must not affect the other objects
        result = AlgorithmResult(GaveUp(describe_exception(error)), "")
        raised_exception = True
    outcome = result.outcome
    if isinstance(outcome, Valid):
        outcome = Valid(())  # Drop the linearization: it would use memory, and take time to send from a worker process.
    return KeyResult(
        outcome,
        result.algorithm,
        seconds=meter.elapsed_seconds() - seconds_before,
        steps=meter.steps - steps_before,
        out_of_memory=result.out_of_memory,
        furthest_position=meter.furthest_progress[0],
        raised_exception=raised_exception,
    )


@restart_on_new_attribute
def _run_key_algorithms(model: Model, operations: Sequence[Op], meter: BudgetMeter, *, hard: bool) -> AlgorithmResult:
    meter.check_deadline()  # Earlier keys may already have used up all the time.
    if hard:
        list_algorithms = algorithms.iter_exhaustive_linearizability_searches
    else:
        smoke_test_user_model(model, operations, meter)
        list_algorithms = algorithms.iter_fast_linearizability_checks
    problem = algorithms.encode_operations_for_linearizability_check(model, operations, meter)
    return algorithms.try_algorithms_until_verdict(list_algorithms(problem, meter, witness=False), meter)


def describe_most_concurrent_window(operations: Sequence[Op], position: int) -> str:
    """Describes the most concurrent part of a history, to tell the user why the search was too expensive.

    This cuts the history into windows at the moments when no operation is running, and picks the window with the most
    concurrent operations. That window probably cost the most, because the search only reorders operations within a
    window.

    Considers only windows that start at or before event number `position`, and returns "" if there are none.
    `operations` must be in invocation order.
    """
    returned = _return_positions(operations)
    if isinstance(operations, SelectedOperations):
        invoked = operations.columns.invoked
    else:
        invoked = np.array([op.invoked for op in operations], np.int64)
    # Cut the history into windows at the moments when no operation is running. Leave out indeterminate operations,
    # because they never return and would prevent every later cut.
    is_completed = returned != NEVER
    starts, ends = invoked[is_completed], returned[is_completed]
    latest_earlier_end = np.concatenate([[-1], np.maximum.accumulate(ends)])[:-1]
    opens_window = starts > latest_earlier_end
    window_starts = np.flatnonzero(opens_window & (starts <= position))
    if not len(window_starts):
        return ""

    # Ignore the windows (stretches of overlapping operations) that start after event number `position`. `stop` is the
    # index of the first ignored operation.
    stop = len(starts)
    later_window_starts = np.flatnonzero(opens_window & (starts > position))
    if len(later_window_starts):
        stop = int(later_window_starts[0])
    concurrency = np.arange(1, stop + 1) - np.searchsorted(np.sort(ends), starts[:stop], side="right")
    peak_concurrency = np.maximum.reduceat(concurrency, window_starts)
    sizes = np.diff(np.append(window_starts, stop))
    window_ends = np.maximum.reduceat(ends[:stop], window_starts)

    # Pick the part of the history with the most operations running at once. On a tie, prefer the part with more
    # operations in total, and then the later part.
    hardest = int(np.lexsort((sizes, peak_concurrency))[-1])
    first_event = int(starts[window_starts[hardest]])
    last_event = int(window_ends[hardest])
    description = (
        f"the hardest part is the window of events {first_event:,} to {last_event:,}: "
        f"{int(sizes[hardest]):,} operations, up to {int(peak_concurrency[hardest]):,} at once"
    )
    info_count = int(np.count_nonzero(~is_completed & (invoked <= last_event)))
    if info_count:
        description += f", and {info_count:,} more with an unknown outcome"
    return description


def _return_positions(operations: Sequence[Op]) -> Integers:
    if isinstance(operations, SelectedOperations):
        return operations.returned
    return np.array([NEVER if op.returned is None else op.returned for op in operations], np.int64)
