"""The simulator's speed under a steady load and in short chaotic runs, and what invariants and trace cost.

Processor time in one process, the median of several rounds. Each round also measures empty events: pushed on a heap, popped and
called, and nothing else. A ratio to those stays the same on a slow or busy machine.

    .venv/bin/python -m benchmarks.simulator [--rounds 5]
"""

from __future__ import annotations

import argparse
import gzip
import resource
import statistics
import time
from collections.abc import Callable, Sequence
from heapq import heappop, heappush
from typing import Any

import msgspec

from benchmarks.bugs import plan_of
from benchmarks.figures import Figure, heading, table
from splitbrain.harness.cluster import NANOSECONDS
from splitbrain.harness.driver.scenario import Scenario, generate_scenario
from splitbrain.harness.sim.env.host import StepObserver
from splitbrain.harness.sim.invariants.step_checks import InvariantChecker
from splitbrain.harness.sim.run import SimulatedRun, simulate
from splitbrain.harness.sim.trace import TraceRecorder

ROUNDS = 5
WORLD = {"nodes": 5, "rate": 200.0, "concurrency": 40, "seconds": 10.0}
STORMS = 40  # runs
BARE, WAITING = 400_000, 100  # bare events, and how many of them wait at any time
MEGABYTE = 1 << 20


class Round(msgspec.Struct, frozen=True):
    """What one round came to; speeds are per second of processor time."""

    bare: float  # events
    world: float  # simulated seconds
    world_events: float
    storms: float  # runs
    storm_events: float
    invariants: float  # their share of the processor time of a world
    operations: int  # of the world
    events: int


def main() -> None:
    """Measures round after round, and prints the table."""
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("--rounds", type=int, default=ROUNDS)
    chosen = options.parse_args()
    print(heading("simulator"))
    simulate(storm(0))  # what is loaded and compiled at the first run
    rounds = [measure(number) for number in range(1, chosen.rounds + 1)]
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024 / MEGABYTE
    print(table(figures(rounds, peak, trace_bytes(world(1)))))


def world(seed: int) -> Scenario:
    """Five nodes under a steady load, with every fault at random times."""
    plan = plan_of("", seed, "uniform")
    return generate_scenario(msgspec.structs.replace(plan, **WORLD, explicit_fields=tuple(WORLD)))


def storm(seed: int) -> Scenario:
    return generate_scenario(plan_of("", seed, "storm"))


def measure(number: int) -> Round:
    """One round, with seeds of its own: all that is compared with one another comes soon after one another."""
    bare = BARE / bare_events(BARE)
    first, (done,) = timed([world(number)], InvariantChecker)
    unwatched = min(timed([world(number)], StepObserver)[0] for _ in range(2))
    watched = min(first, timed([world(number)], InvariantChecker)[0])
    storming, storms = timed([storm(STORMS * number + each) for each in range(STORMS)], InvariantChecker)
    return Round(
        bare=bare,
        world=done.log.simulated_ns / NANOSECONDS / watched,
        world_events=done.event_count / watched,
        storms=STORMS / storming,
        storm_events=sum(each.event_count for each in storms) / storming,
        invariants=1 - unwatched / watched,
        operations=len(done.log.completions),
        events=done.event_count,
    )


def timed(scenarios: Sequence[Scenario], watch: Callable[[], StepObserver]) -> tuple[float, list[SimulatedRun]]:
    """How long the runs take, judging included, and what they come to."""
    begun = time.process_time()
    done = [simulate(scenario, watch()) for scenario in scenarios]
    return time.process_time() - begun, done


def bare_events(count: int) -> float:
    """Seconds that so many events take of which nothing is asked."""
    heap: list[tuple[int, int, Callable[[Any, Any], None], Any, Any]] = []
    for number in range(WAITING):
        heappush(heap, (number, number, nothing, None, None))
    begun = time.process_time()
    for number in range(WAITING, WAITING + count):
        at, _, action, one, other = heappop(heap)
        action(one, other)
        heappush(heap, (at + number * 7919 % 1009, number, action, one, other))
    return time.process_time() - begun


def nothing(_one: Any, _other: Any) -> None:
    """What a bare event calls."""


def trace_bytes(scenario: Scenario) -> float:
    """Bytes of a compressed record of the trace, as a failing run keeps it."""
    trace = TraceRecorder(InvariantChecker())
    simulate(scenario, trace)
    lines = b"".join(msgspec.json.encode(record) + b"\n" for record in trace.records)
    return len(gzip.compress(lines, mtime=0)) / len(trace.records)


def figures(rounds: Sequence[Round], peak: float, trace: float) -> list[Figure]:
    """The rows; `peak` in megabytes, `trace` in bytes per record."""

    def median(figure: Callable[[Round], float]) -> float:
        return statistics.median(figure(each) for each in rounds)

    bare = "empty events"
    operations = sum(each.operations for each in rounds)
    speed, events = "simulated s/s", median(lambda each: each.bare)
    return [
        Figure(
            "5 nodes, 200 operations per second, all faults", median(lambda each: each.world), speed, 1, "real time"
        ),
        Figure("the same in events", median(lambda each: each.world_events), "/s", events, bare),
        Figure("events per operation", sum(each.events for each in rounds) / operations, "events"),
        Figure("peak memory of the process", peak, "MB"),
        Figure("short chaotic runs (strategy storm)", median(lambda each: 60 * each.storms), "/min"),
        Figure("the same in events", median(lambda each: each.storm_events), "/s", events, bare),
        Figure("invariants, share of the processor time", 100 * median(lambda each: each.invariants), "%"),
        Figure("trace, compressed", trace, "bytes per record"),
    ]


if __name__ == "__main__":
    main()
