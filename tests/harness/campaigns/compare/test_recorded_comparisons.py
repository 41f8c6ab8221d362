"""Tests the statistics of `compare` on pairs of runs that were recorded on a real machine."""

from __future__ import annotations

import pytest

from benchmarks.comparisons import (
    DRAWS,
    SLOWDOWN_BY_MACHINE,
    count_reported_differences,
    estimate_slowdown,
    read_recordings,
    select_comparisons,
)


@pytest.mark.thorough
@pytest.mark.parametrize("machine", SLOWDOWN_BY_MACHINE)
def test_equal_builds_differ_in_at_most_one_of_twenty_comparisons(machine: str) -> None:
    assert count_reported_differences(select_comparisons(read_recordings(), machine, slower=False)) <= DRAWS / 20


@pytest.mark.thorough
@pytest.mark.parametrize("machine", SLOWDOWN_BY_MACHINE)
def test_slower_build_is_detected_in_four_of_five_comparisons(machine: str) -> None:
    assert count_reported_differences(select_comparisons(read_recordings(), machine, slower=True)) >= DRAWS * 4 / 5


@pytest.mark.parametrize("machine", SLOWDOWN_BY_MACHINE)
def test_recorded_pairs_favour_neither_side_and_match_the_intended_slowdown(machine: str) -> None:
    """The resampled comparisons of equal builds swap their sides at random, so they cannot detect a biased side."""
    assert not estimate_slowdown(select_comparisons(read_recordings(), machine, slower=False)).differs
    assert (
        estimate_slowdown(select_comparisons(read_recordings(), machine, slower=True)).low
        <= 1 + SLOWDOWN_BY_MACHINE[machine]
    )
