"""Tests where and how much the pacer holds, in a process that reaches each armed place at once."""

from collections import Counter

import pytest

from splitbrain.harness.holds.pacer import WARM_UP_NS, Pacer
from splitbrain.harness.util.units import MILLISECOND, SECOND


def warm_up(tries: dict[int, int], seed: int = 1, *, kills: bool = False) -> Pacer:
    pacer = Pacer(tries, seed, -WARM_UP_NS, kills=kills)
    assert not any(pacer.begin_hold(place, -1) for place in tries)
    return pacer


@pytest.mark.parametrize("is_stalled, held_share", [(False, 0.5), (True, 0.1)])
def test_holds_take_their_share_of_the_time_and_even_out_the_tries(*, is_stalled: bool, held_share: float) -> None:
    tries = Counter({place: place for place in range(10)})
    pacer = warm_up(tries)
    pacer.is_stalled = is_stalled
    now_ns = held_ns = 0
    while now_ns < 100 * SECOND:
        now_ns += MILLISECOND
        if (place := pacer.choose_place_to_arm(now_ns)) is not None:
            assert tries[place] == min(tries.values())
            tries[place] += 1
            duration_ns = pacer.begin_hold(place, now_ns)
            assert duration_ns
            assert pacer.choose_place_to_arm(now_ns + duration_ns) is None
            pacer.end_hold(now_ns, now_ns + duration_ns)
            now_ns, held_ns = now_ns + duration_ns, held_ns + duration_ns
    assert held_ns / now_ns == pytest.approx(held_share, rel=0.1)


def test_request_through_a_thousand_armed_places_is_not_starved() -> None:
    pacer = Pacer(dict.fromkeys(range(1000), 0), 1, -WARM_UP_NS, kills=False)
    now_ns = 0
    for place in range(1000):
        if duration_ns := pacer.begin_hold(place, now_ns):
            pacer.end_hold(now_ns, now_ns + duration_ns)
            now_ns += duration_ns
    assert 0 < now_ns <= 1.5 * SECOND


def test_kills_choose_among_all_least_tried_places() -> None:
    tries = {place: place % 2 for place in range(10)}
    assert {warm_up(tries, seed, kills=True).choose_place_to_arm(0) for seed in range(50)} == {0, 2, 4, 6, 8}
    assert warm_up(tries, kills=True).begin_hold(1, 0) is None
