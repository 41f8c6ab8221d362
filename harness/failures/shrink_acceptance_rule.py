"""Decides with as few simulations as possible whether a reduced scenario still fails often enough to be kept."""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.harness.failures.scenario_size_and_failure_rate import FailureRate


class AcceptanceRule:
    """Decides whether a reduced scenario still fails often enough when its random timing varies.

    The scenario is simulated with several random seeds, called salts. The caller asks `next_salts` which seeds to
    simulate, and passes the results to `record_results`. It repeats this until `next_salts` returns nothing.

    The scenario must reach every rate in `required_rates`. For example, "7 of 12" requires 7 failures with the first 12
    seeds.
    """

    def __init__(self, required_rates: Sequence[FailureRate], salt_order: Sequence[int] = ()) -> None:
        self._required_rates = required_rates
        # `salt_order` lists the random seeds in the order in which to try them. Trying likely failures first saves
        # simulations.
        #
        # The order must not affect whether a scenario is accepted. So if 7 of the first 12 runs must fail, seeds 1 to
        # 12 must still come first, in any order.
        self._salt_order = salt_order or range(1, max((rate.tried for rate in required_rates), default=0) + 1)
        self._failure_count = 0
        self.run_count = 0
        self.first_failing_salt: int | None = None

    def next_salts(self) -> Sequence[int]:
        """Returns the random seeds to simulate next, or none once the scenario is known to be accepted or rejected.

        It returns as few seeds as could possibly be enough. For example, if 7 failures are required and 5 have been
        seen, it returns 2 seeds.
        """
        for rate in self._required_rates:
            missing_failures = rate.failed - self._failure_count
            if missing_failures <= 0:
                continue
            if missing_failures > rate.tried - self.run_count:
                return ()
            return self._salt_order[self.run_count : self.run_count + missing_failures]
        return ()

    def record_results(self, results: Sequence[bool]) -> None:
        """Records the results of the latest simulations: True for each one that reproduced the failure."""
        for has_failed in results:
            if has_failed and self.first_failing_salt is None:
                self.first_failing_salt = self._salt_order[self.run_count]
            self._failure_count += has_failed
            self.run_count += 1

    @property
    def is_accepted(self) -> bool:
        """Returns whether the scenario has failed often enough. Call this only after all simulations are done.

        Only the largest required number of failures is checked. If a scenario misses a smaller requirement,
        `next_salts` stops the simulations, so the scenario never reaches the largest number either.
        """
        return self._failure_count >= max((rate.failed for rate in self._required_rates), default=0)
