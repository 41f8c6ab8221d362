"""Decides with as few simulations as possible whether a shrink candidate fails often enough to be accepted."""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.harness.failures.scenario_metrics import FailureRate


class AcceptanceRule:
    """Evaluates one candidate incrementally: the caller simulates the salts of `next_salts`, and records the results.

    The candidate is accepted if it reaches every required rate. For example, the rates "7 of 12" and "20 of 36" require
    7 failures among the first 12 salts, and 20 among the first 36.

    `salt_order` may reorder the salts within the first 12, and within the remaining ones. The order does not change the
    decision, but fewer simulations are needed if the salts that probably fail come first.
    """

    def __init__(self, required_rates: Sequence[FailureRate], salt_order: Sequence[int] = ()) -> None:
        self._required_rates = required_rates
        self._salt_order = salt_order or range(1, max((rate.tried for rate in required_rates), default=0) + 1)
        self._failure_count = 0
        self.run_count = 0
        self.first_failing_salt: int | None = None

    def next_salts(self) -> Sequence[int]:
        """Returns the fewest salts that could satisfy the next required rate, or no salts if the result is decided."""
        for rate in self._required_rates:
            missing_failures = rate.failed - self._failure_count
            if missing_failures <= 0:
                continue
            if missing_failures > rate.tried - self.run_count:
                return ()
            return self._salt_order[self.run_count : self.run_count + missing_failures]
        return ()

    def record_results(self, results: Sequence[bool]) -> None:
        """Records for each of the salts from `next_salts` whether the candidate reproduced the failure."""
        for has_failed in results:
            if has_failed and self.first_failing_salt is None:
                self.first_failing_salt = self._salt_order[self.run_count]
            self._failure_count += has_failed
            self.run_count += 1

    @property
    def is_accepted(self) -> bool:
        """Returns the decision, which is valid once `next_salts` is empty.

        Only the largest number of failures has to be checked, because a missed earlier rate ends the evaluation.
        """
        return self._failure_count >= max((rate.failed for rate in self._required_rates), default=0)
