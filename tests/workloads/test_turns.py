"""Two runs whose clients take turns."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from splitbrain.harness.plan import Plan
from splitbrain.workloads.arrivals import NANOSECONDS, GeneratedLoad, TimeoutSampler
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.mix import WorkloadMix
from splitbrain.workloads.turns import LATENCY_PHASE_FRACTION, TURN, AlternatingLoad

UNTIL = Plan(side="a").calibration
SHORT_TURN = TURN // 5
TOGETHER = round(LATENCY_PHASE_FRACTION * UNTIL)
TURNS = [*range(0, TOGETHER, SHORT_TURN), *range(TOGETHER, UNTIL, TURN)]


def load(*, first: bool) -> AlternatingLoad:
    mix, patience = WorkloadMix([WORKLOADS["register"]], 1), TimeoutSampler(1, 1000, 500)
    calm, usual = (GeneratedLoad(mix, patience, 0, 1, 10) for _ in "ab")
    return AlternatingLoad(calm, usual, 1, first=first, until=UNTIL, clients=range(3), short=SHORT_TURN)


def test_at_each_moment_one_of_both_asks_and_both_as_long() -> None:
    a, b = load(first=True), load(first=False)
    asks = [
        (a.next_invocation(now, range(10)) is not None, b.next_invocation(now, range(10)) is not None) for now in TURNS
    ]
    assert set(asks) == {(True, False), (False, True)}
    assert sum(mine for mine, _ in asks) == len(asks) / 2
    assert len(set(zip(asks[::2], asks[2::2], strict=False))) > 2, "in no regular order"


def test_only_a_few_clients_ask_and_who_rests_is_woken_at_the_next_turn() -> None:
    turns = load(first=True)
    for now, following in zip(TURNS, [*TURNS[1:], UNTIL], strict=True):
        asked = turns.next_invocation(now, range(10))
        assert asked is None or asked.worker < 3
        assert turns.next_invocation(now, range(3, 10)) is None
        assert turns.next_due_ns(range(3, 10)) == following


def test_at_first_one_operation_is_under_way_at_a_time() -> None:
    turns, without_the_first = load(first=True), range(1, 10)
    asks = [now for now in range(0, UNTIL, TURN) if turns.next_invocation(now, without_the_first)]
    assert min(asks) >= LATENCY_PHASE_FRACTION * UNTIL
    assert len(asks) == pytest.approx((1 - LATENCY_PHASE_FRACTION) * UNTIL / TURN / 2)


def test_later_both_ask_at_a_quarter_of_the_rate_that_each_can_answer() -> None:
    turns, per_second = load(first=True), 200
    for now in range(0, UNTIL, NANOSECONDS // per_second):
        if ask := turns.next_invocation(now, range(10)):
            turns.observe(replace(ask.op, type="ok"))
    later = [now for now in range(UNTIL, 5 * UNTIL, TURN // 100) if turns.next_invocation(now, range(10))]
    assert len(later) / (4 * UNTIL / NANOSECONDS) == pytest.approx(per_second / 4, rel=0.1)
