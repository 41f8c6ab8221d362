"""The statistics of `compare`, on pairs of runs that were recorded on a real machine."""

from __future__ import annotations

import pytest

from benchmarks.comparisons import DRAWS, SLOWER, of_all_pairs, of_kind, read_record, reported


@pytest.mark.parametrize("machine", SLOWER)
def test_equal_builds_differ_in_any_figure_in_at_most_one_comparison_of_twenty(machine: str) -> None:
    assert reported(of_kind(read_record(), machine, slower=False)) <= DRAWS / 20


@pytest.mark.parametrize("machine", SLOWER)
def test_a_slower_build_is_found_in_four_comparisons_of_five(machine: str) -> None:
    assert reported(of_kind(read_record(), machine, slower=True)) >= DRAWS * 4 / 5


@pytest.mark.parametrize("machine", SLOWER)
def test_neither_side_is_favoured_and_the_slower_build_is_no_slower_than_it_is_called(machine: str) -> None:
    """Drawn comparisons of equal builds change their sides, and would not see the former."""
    assert not of_all_pairs(of_kind(read_record(), machine, slower=False)).differs
    assert of_all_pairs(of_kind(read_record(), machine, slower=True)).low <= 1 + SLOWER[machine]
