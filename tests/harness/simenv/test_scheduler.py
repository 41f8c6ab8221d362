"""Tests the scheduler's trace hash and its named random numbers."""

from __future__ import annotations

from splitbrain.harness.simenv.scheduler import SimulationScheduler
from splitbrain.harness.util.units import SECOND


def hash_single_event(time_ns: int, sequence_number: int) -> str:
    """Returns the trace hash of a run with exactly one event, which has this time and sequence number."""
    scheduler = SimulationScheduler(1)
    # These events use up sequence numbers, but are too late to run.
    for _ in range(sequence_number):
        scheduler.call_at(2 * SECOND, lambda *_: None)
    scheduler.call_at(time_ns, lambda *_: None)
    scheduler.run_until(SECOND, [], 100)
    return scheduler.trace_hash


def hash_mixed_numbers(*groups: tuple[int, ...]) -> str:
    scheduler = SimulationScheduler(1)
    for numbers in groups:
        scheduler.mix_into_hash(*numbers)
    return scheduler.trace_hash


def test_trace_hash_does_not_confuse_the_time_of_an_event_with_its_sequence_number() -> None:
    assert hash_single_event(5, 0) != hash_single_event(4, 1)
    assert hash_single_event(5, 0) == hash_single_event(5, 0)


def test_trace_hash_depends_on_the_order_of_mixed_numbers() -> None:
    assert hash_mixed_numbers((1, 5, 7)) == hash_mixed_numbers((1, 5, 7))
    assert len({hash_mixed_numbers(numbers) for numbers in ((1, 5, 7), (5, 1, 7), (1, 7, 5), (7, 5, 1))}) == 4
    assert hash_mixed_numbers((1, 5, 7), (2, 5, 7)) != hash_mixed_numbers((2, 5, 7), (1, 5, 7))


def test_draw_once_is_uniform_and_depends_only_on_name_seed_and_salt() -> None:
    scheduler = SimulationScheduler(1)
    names = [f"timeout/n1/1/{term}/1" for term in range(1_000)]
    numbers = [scheduler.draw_once(name) for name in names]
    assert [scheduler.draw_once(name) for name in reversed(names)] == numbers[::-1]
    assert SimulationScheduler(2).draw_once(names[0]) != numbers[0]
    assert SimulationScheduler(1, salt=1).draw_once(names[0]) != numbers[0]
    assert all(0 <= number < 1 for number in numbers)
    for quarter in range(4):
        assert sum(quarter / 4 <= number < (quarter + 1) / 4 for number in numbers) > 200
