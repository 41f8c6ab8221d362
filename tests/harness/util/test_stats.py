"""Wilson's interval for rates, and Fisher's test for two of them."""

from __future__ import annotations

import pytest

from splitbrain.harness.util.stats import (
    Estimate,
    fisher_exact_p_value,
    is_frequent_failure,
    runs_needed_to_reproduce,
    wilson_interval,
)


@pytest.mark.parametrize(
    "hits, tries, low, high",
    [
        # By Wilson's formula, computed by hand: (p + z^2/2n -+ z sqrt(p(1-p)/n + z^2/4n^2)) / (1 + z^2/n).
        (0, 5, 0.0, 0.4345),
        (5, 5, 0.5655, 1.0),
        (1, 10, 0.0179, 0.4042),
        (50, 100, 0.4038, 0.5962),
    ],
)
def test_wilsons_interval(hits: int, tries: int, low: float, high: float) -> None:
    estimate = wilson_interval(hits, tries)
    assert estimate.value == hits / tries
    assert (estimate.low, estimate.high) == (pytest.approx(low, abs=5e-5), pytest.approx(high, abs=5e-5))


def test_never_begins_at_nothing_and_always_ends_at_one() -> None:
    assert {(wilson_interval(0, tries).low, wilson_interval(tries, tries).high) for tries in range(1, 50)} == {(0, 1)}


def test_nothing_tried_is_no_rate() -> None:
    assert wilson_interval(0, 0) == Estimate(None)


def test_chance_is_counted_exactly() -> None:
    """Fisher's tea: of eight cups, four with milk first, the lady names three or all four of them right."""
    assert fisher_exact_p_value((1, 3), (4, 4)) == pytest.approx(17 / 70)
    assert fisher_exact_p_value((0, 4), (4, 4)) == pytest.approx(1 / 70)
    assert fisher_exact_p_value((0, 0), (5, 5)) == 1


def test_few_runs_decide_whether_something_fails_often() -> None:
    assert [is_frequent_failure(failed, tried) for failed, tried in ((3, 3), (0, 2), (2, 2), (1, 2), (2, 5))] == [
        *(True, False, None, None, False)
    ]


def test_the_rarer_a_failure_the_more_runs_show_it() -> None:
    """All rates from 0 to 1 are as likely beforehand: after 8 failures in 8 runs, m passes in a row come in m! 9! / (9 + m)! of all cases."""
    assert runs_needed_to_reproduce(8, 8) == 3
    assert [runs_needed_to_reproduce(failed, 10) for failed in (10, 5, 1)] == [3, 10, 95]
