"""Decides with as few simulations as possible whether a reduced scenario still fails often enough to be kept."""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.harness.failures.shrink.metrics import FailureRate


class AcceptanceRule:
    """Decides whether a reduced scenario still fails often enough to be kept.

    The scenario is simulated once per random seed (salt). `required_rates` lists the conditions that it must meet. For
    example, "7 of 12" means that at least 7 of the first 12 seeds must make it fail.

    Use it in a loop: get seeds from `next_salts`, simulate them, and pass the results to `record_results`. Stop when
    `next_salts` returns no more seeds.
    """

    def __init__(self, required_rates: Sequence[FailureRate], salt_order: Sequence[int] = ()) -> None:
        self._required_rates = required_rates
        # The order in which the random seeds are simulated. The caller can speed up the decision by starting with the
        # seeds that are likely to reproduce the failure. But a requirement such as "7 of the first 12 runs must fail"
        # is meant for the seeds 1 to 12, so those must still come before all others.
        self._salt_order = salt_order or range(1, max((rate.tried for rate in required_rates), default=0) + 1)
        self._failure_count = 0
        self.run_count = 0
        self.first_failing_salt: int | None = None

    def next_salts(self) -> Sequence[int]:
        """Returns the random seeds to simulate next. The result is empty once the scenario is accepted or rejected.

        To avoid needless simulations, it returns one seed for each failure that is still required. For example, if 7
        failures are required and 5 have occurred, it returns 2 seeds.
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

        Only the largest required number of failures has to be checked. Suppose that the scenario must fail in 7 of the
        first 12 runs, and in 20 of all 36. With fewer than 7 failures in the first 12, the simulations stop early. So
        reaching 20 failures implies that both requirements were met.
        """
        return self._failure_count >= max((rate.failed for rate in self._required_rates), default=0)
