"""Tests that the attempts of `replay --budget` fit into the budget."""

import itertools
from types import SimpleNamespace

import pytest

from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.episodes import build_repeating_scenario
from splitbrain.harness.failures.recurrence import fit_to_budget
from splitbrain.harness.simenv.environment_parameters import Conditions
from splitbrain.harness.util.units import SECOND

PAUSE = Fault("pause-1", "pause", "pause", ("n1",), {"order": ["n1"]}, 8 * SECOND, 9 * SECOND)


@pytest.mark.parametrize("budget, overhead, lengths", [(90, 5, [20, 20, 20, 10]), (90, 40, [20]), (13, 3, [10])])
def test_attempts_are_shortened_or_skipped(budget, overhead, lengths):
    planned = build_repeating_scenario(Scenario(Plan(), Conditions(), (PAUSE,)), [(PAUSE,)], 20)
    series = SimpleNamespace(budget_seconds=budget, elapsed_seconds=0, results=[])
    for scenario in fit_to_budget(itertools.repeat(planned), series):
        assert (scenario.faults, scenario.round_ns) == (planned.faults, planned.round_ns)
        series.elapsed_seconds += scenario.plan.seconds + overhead
        series.results.append(scenario.plan.seconds)
    assert series.results == lengths
