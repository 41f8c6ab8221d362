"""Tests from which earlier build a night's bisection starts."""

import pytest

from splitbrain.harness.campaigns.bisection.good_end import BuildRuns, find_good_end
from splitbrain.harness.campaigns.sightings import GroupStatus

NEW, RISEN = GroupStatus.NEW, GroupStatus.RISEN


@pytest.mark.parametrize(
    "status, earlier, expected",
    [
        (NEW, [("c", 0, 100), ("b", 0, 100)], "c"),
        (NEW, [("c", 0, 3), ("b", 0, 100), ("a", 0, 100)], "b"),
        (NEW, [("c", 0, 15), ("b", 0, 15), ("a", 0, 100)], "b"),
        (NEW, [("c", 0, 3), ("b", 0, 3)], "b"),
        (NEW, [("c", 0, 3), ("b", 1, 9), ("a", 0, 100)], "a"),
        (NEW, [("c", 0, 100), ("c", 1, 100), ("b", 0, 100)], "b"),
        (NEW, [("tonight", 0, 100)], None),
        (NEW, [("c", 0, 3), ("b", 1, 9)], None),
        (NEW, [("c", 0, 0)], None),
        (RISEN, [("c", 9, 100), ("b", 2, 100), ("a", 2, 100)], "b"),
        (RISEN, [("c", 9, 100)], None),
        (NEW, [("c", 9, 100), ("b", 2, 100)], None),
    ],
)
def test_good_end_is_the_last_build_with_enough_clean_runs(status, earlier, expected):
    assert find_good_end(BuildRuns("tonight", 10, 100), (BuildRuns(*night) for night in earlier), status) == expected
