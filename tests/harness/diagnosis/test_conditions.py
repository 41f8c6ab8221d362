"""Tests which conditions are typical of a failure. They select the runs from which its rate is measured."""

from collections import Counter

import pytest

from splitbrain.harness.diagnosis.conditions import ConditionSet, find_typical_conditions


@pytest.mark.parametrize("with_pause, typical", [(10, ("clock",)), (20, ("clock",)), (21, ("clock", "pause"))])
def test_typical_condition_is_in_more_than_two_thirds_of_the_sightings(with_pause, typical):
    both, clock = ConditionSet(faults=("clock", "pause")), ConditionSet(faults=("clock",))
    sightings = Counter({both: with_pause, clock: 30 - with_pause})
    assert ConditionSet.of(find_typical_conditions(sightings)).faults == typical
