"""Combines the models of all reproducers into each commit's probability of being the first bad one."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import numpy as np
from numpy.typing import NDArray

from splitbrain.harness.campaigns.bisection.failure_evidence import FailureEvidence, Tally
from splitbrain.harness.campaigns.bisection.failure_model import FailureModel
from splitbrain.harness.campaigns.bisection.reproducers import Reproducer
from splitbrain.harness.campaigns.bisection.search import Probabilities, normalize
from splitbrain.harness.util.stats import wilson_interval


class FailureEstimate:
    def __init__(
        self,
        priors: Probabilities,
        evidence: FailureEvidence,
        proven: Sequence[Reproducer],
        usual_rate: float,
        *,
        may_fail_anywhere: bool,
        rise: int | None = None,
    ) -> None:
        """`usual_rate` stands in for that of a reproducer which has not been measured before the search.

        From the commit `rise` on, the failure has another rate. So only the runs before it say where it has begun.
        """
        self._rise = rise
        self._tallies: dict[str, list[Tally]] = {}
        self._models: dict[str, FailureModel] = {}
        for each in proven:
            counted = evidence.get_tallies(each.name)[:rise]
            self._tallies[each.name] = counted + [Tally()] * (len(priors) - len(counted))
            rate = 0.0 if rise else wilson_interval(*each.earlier_counts).low or usual_rate
            self._models[each.name] = FailureModel(rate, may_fail_anywhere=may_fail_anywhere)
        self._log_likelihoods = {
            name: model.compute_log_likelihoods(self._tallies[name]) for name, model in self._models.items()
        }
        self._log_weights = np.log(priors) + sum(self._log_likelihoods.values())
        self.probabilities = normalize(self._log_weights)

    def choose_commit(self, reproducers: Mapping[int, Reproducer], pending: Sequence[int]) -> int:
        """Takes the proven reproducer that each commit would get. Returns the one whose next batch reveals the most."""
        gains = {each: self._predict_gains(each, pending) for each in set(reproducers.values())}
        indexes = (index for index in reproducers if not self._rise or index < self._rise)
        return max(indexes, key=lambda index: gains[reproducers[index]][index])

    def _predict_gains(self, reproducer: Reproducer, pending: Sequence[int]) -> NDArray[np.float64]:
        name = reproducer.name
        tallies, log_priors = self._tallies[name], self._log_weights - self._log_likelihoods[name]
        return self._models[name].predict_gains(tallies, log_priors, pending, reproducer.batch_size)
