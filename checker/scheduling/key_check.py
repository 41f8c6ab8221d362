"""One object of a history and what is known about it: tried by the algorithms, in this process or in another one.

If anything goes wrong with one object (budget, memory, a mistake in its model), that object is unknown, with the reason, and the
others are not affected: unknown never hides an invalid elsewhere.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence

import msgspec
import numpy as np

from .. import algorithms
from ..budget import BudgetMeter, OutOfBudgetError
from ..by_key import SelectedOperations
from ..history import Op
from ..models.base import Model, ModelError
from ..models.user_model_guard import describe_exception, probe_model
from ..search.problem import NEVER
from ..values import Integers
from ..verdict import INVALID, UNKNOWN, VALID, GaveUp, Invalid, Outcome, Valid


class KeyResult(msgspec.Struct):
    """What a try came to: the outcome (of a valid one without its witness), its way, and what it cost.

    `of_memory`: a way stopped for want of memory, so a try with more of it may decide. `reached`: the furthest event.
    `mistaken`: a mistake in the model, or of ours. `refused`: why the model is none, which a worker can only tell.
    """

    outcome: Outcome
    algorithm: str = ""
    seconds: float = 0.0
    steps: int = 0
    of_memory: bool = False
    furthest_position: int = 0
    raised_exception: bool = False
    model_error: str = ""


class KeyCheck(msgspec.Struct):
    """One object of the history, and what is known about it so far; `window` is what resisted, once somebody asked."""

    key: Hashable
    operations: Sequence[Op]
    result: KeyResult
    seconds: float = 0.0
    window: str | None = None

    @property
    def verdict(self) -> str:
        """The outcome as a word."""
        if isinstance(self.result.outcome, GaveUp):
            return UNKNOWN
        return INVALID if isinstance(self.result.outcome, Invalid) else VALID

    @property
    def reason(self) -> str:
        """Why it is unknown, and what resisted; empty if it is not."""
        if not isinstance(self.result.outcome, GaveUp):
            return ""
        if self.result.raised_exception:
            return self.result.outcome.reason
        if self.window is None:
            self.window = (
                describe_hardest_window(self.operations, self.result.furthest_position)
                if self.result.furthest_position
                else ""
            )
        return f"{self.result.outcome.reason}; {self.window}" if self.window else self.result.outcome.reason

    def record_result(self, finding: KeyResult) -> None:
        """Notes what a further try came to. Raises `ModelError` where it came to a model that breaks its promises."""
        if finding.model_error:
            raise ModelError(finding.model_error)
        finding.furthest_position = max(finding.furthest_position, self.result.furthest_position)
        self.result = finding
        self.window = None
        self.seconds += finding.seconds

    def summary_row(self) -> dict[str, object]:
        """The line of this object in the verdict's statistics."""
        return {
            "key": self.key,
            "verdict": self.verdict,
            "operations": len(self.operations),
            "unanswered": int(np.count_nonzero(_returned(self.operations) == NEVER)),
            "way": self.result.algorithm,
            "seconds": round(self.seconds, 6),
            "reason": self.reason,
        }


def check_key(model: Model, operations: Sequence[Op], meter: BudgetMeter, *, hard: bool) -> KeyResult:
    """Tries one object by the quick algorithms, or by the thorough ones."""
    seconds, steps = meter.elapsed_seconds(), meter.steps
    meter.furthest_progress = (0, 0)
    mistaken = False
    try:
        meter.check_deadline()  # of many objects the last ones may have nothing left
        if not hard:
            probe_model(model, operations, meter)
        problem = algorithms.build_problem(model, operations, meter)
        tried = (algorithms.thorough_algorithms if hard else algorithms.quick_algorithms)(problem, meter, witness=False)
        answer = algorithms.run_algorithms(tried, meter)
    except OutOfBudgetError as error:
        answer = algorithms.AlgorithmResult(
            GaveUp(f"{error} before any algorithm could start"), "", of_memory=error.of_memory
        )
    except MemoryError:
        answer = algorithms.AlgorithmResult(GaveUp("the machine has no more memory"), "", of_memory=True)
    except ModelError as error:
        return KeyResult(GaveUp(str(error)), model_error=str(error))
    except Exception as error:  # noqa: BLE001 - of a model, or of our own: the other objects are judged all the same
        answer, mistaken = algorithms.AlgorithmResult(GaveUp(describe_exception(error)), ""), True
    outcome = Valid(()) if isinstance(answer.outcome, Valid) else answer.outcome
    spent = meter.elapsed_seconds() - seconds, meter.steps - steps
    return KeyResult(outcome, answer.algorithm, *spent, answer.of_memory, meter.furthest_progress[0], mistaken)


def describe_hardest_window(operations: Sequence[Op], place: int) -> str:
    """The window that held a search up, in words: of those up to the event at `place`, the one with most at once.

    A window lasts from one moment without an open operation to the next: nothing but the states that are possible there
    passes from one to another, so the work of a search is the sum of the work in each. `operations` stand in the order of
    their invocations.
    """
    returned = _returned(operations)
    if isinstance(operations, SelectedOperations):
        invoked = operations.columns.invoked
    else:
        invoked = np.array([op.invoked for op in operations], np.int64)
    answered = returned != NEVER
    begins, ends = invoked[answered], returned[answered]
    before = np.concatenate([[-1], np.maximum.accumulate(ends)])[:-1]
    starts = np.flatnonzero((begins > before) & (begins <= place))  # nothing is open there
    if not len(starts):
        return ""
    after = starts[-1] + 1 + np.flatnonzero(begins[starts[-1] + 1 :] > before[starts[-1] + 1 :])[:1]
    stop = int(after[0]) if len(after) else len(begins)
    at_once = np.arange(1, stop + 1) - np.searchsorted(np.sort(ends), begins[:stop], side="right")
    most_at_once = np.maximum.reduceat(at_once, starts)
    sizes = np.diff(np.append(starts, stop))
    last = np.maximum.reduceat(ends[:stop], starts)
    chosen = int(np.lexsort((sizes, most_at_once))[-1])  # of equals the later one
    most, inside = int(most_at_once[chosen]), int(sizes[chosen])
    begin, end = int(begins[starts[chosen]]), int(last[chosen])
    unanswered = int(np.count_nonzero(~answered & (invoked <= end)))
    beside = f", and {unanswered:,} more that were never answered" if unanswered else ""
    return f"the hardest part is the window of events {begin:,} to {end:,}: {inside:,} operations, up to {most:,} at once{beside}"


def _returned(operations: Sequence[Op]) -> Integers:
    """Where operations returned."""
    if isinstance(operations, SelectedOperations):
        return operations.returned
    return np.array([NEVER if op.returned is None else op.returned for op in operations], np.int64)
