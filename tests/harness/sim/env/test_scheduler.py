"""The digest of a run tells apart whatever went another way: who, when and in which order each count for themselves."""

from __future__ import annotations

from splitbrain.harness.sim.env.scheduler import SimulationScheduler


def idle(_one: object, _other: object) -> None:
    """Nothing happens but that it happens."""


def happened(*times: int, late: bool = False) -> str:
    world = SimulationScheduler(1)
    if late:
        world.call_at(10**9, idle)
    for time in times:
        world.call_at(time, idle)
    world.run_until(10**8, [], 100)
    return world.trace_hash


def mixed(*many: tuple[int, ...]) -> str:
    world = SimulationScheduler(1)
    for numbers in many:
        world.mix_into_hash(*numbers)
    return world.trace_hash


def test_a_later_time_of_an_earlier_event_is_another_run() -> None:
    """Time 5 of event 0, and time 4 of event 1."""
    assert happened(5) != happened(4, late=True)
    assert happened(5) == happened(5)


def test_swapped_hosts_and_a_swapped_order_are_other_runs() -> None:
    assert mixed((1, 5, 7)) == mixed((1, 5, 7))
    assert len({mixed((1, 5, 7)), mixed((5, 1, 7)), mixed((1, 7, 5)), mixed((7, 5, 1))}) == 4
    assert mixed((1, 5, 7), (2, 5, 7)) != mixed((2, 5, 7), (1, 5, 7))
