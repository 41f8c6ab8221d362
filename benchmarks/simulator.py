"""Measures the simulator's speed under steady load and in short chaotic runs, and the cost of invariants and traces.

The figures are the CPU time of one process, as the median of several rounds. Each round also measures empty events,
which are only pushed on a heap, popped and called. The ratio to their speed is the same on a slow or busy machine.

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

from benchmarks.bugs import chaos_plan_for_bug
from benchmarks.figures import Figure, format_heading, format_table
from splitbrain.harness.driver.scenario import Scenario, generate_scenario
from splitbrain.harness.sim.invariants.invariant_checker import InvariantChecker
from splitbrain.harness.sim.run import SimulatedRun, simulate
from splitbrain.harness.sim.trace import TraceRecorder
from splitbrain.harness.simenv.host import StepObserver
from splitbrain.harness.util.units import SECOND

ROUNDS = 5
STEADY_LOAD = {"nodes": 5, "rate": 200.0, "concurrency": 40, "seconds": 10.0}
STORM_RUNS = 40
EMPTY_EVENTS = 400_000
PENDING_EVENTS = 100
MEGABYTE = 1 << 20


class SimulatorRound(msgspec.Struct, frozen=True):
    """The results of one round. The first five fields are counts per second of CPU time."""

    empty_events: float
    simulated_seconds: float
    steady_events: float
    storm_runs: float
    storm_events: float
    # The remaining fields describe the run with steady load.
    invariant_cpu_share: float
    operations: int
    events: int


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=ROUNDS)
    options = parser.parse_args()
    print(format_heading("simulator"))
    simulate(storm_scenario(0))  # The first run loads modules and compiled code, so it is not measured.
    rounds = [measure_round(number) for number in range(1, options.rounds + 1)]
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024 / MEGABYTE
    print(format_table(summarize_rounds(rounds, peak, compressed_bytes_per_trace_record(steady_load_scenario(1)))))


def steady_load_scenario(seed: int) -> Scenario:
    """Returns a scenario with five nodes under steady load, and all faults at random times."""
    plan = chaos_plan_for_bug("", seed, "uniform")
    return generate_scenario(msgspec.structs.replace(plan, **STEADY_LOAD, explicit_fields=tuple(STEADY_LOAD)))


def storm_scenario(seed: int) -> Scenario:
    return generate_scenario(chaos_plan_for_bug("", seed, "storm"))


def measure_round(number: int) -> SimulatorRound:
    """Measures all figures right after one another, so that the machine's load affects them equally."""
    empty_event_rate = EMPTY_EVENTS / time_empty_events(EMPTY_EVENTS)
    first_seconds, (run,) = time_simulations([steady_load_scenario(number)], InvariantChecker)
    unchecked_seconds = min(time_simulations([steady_load_scenario(number)], StepObserver)[0] for _ in range(2))
    checked_seconds = min(first_seconds, time_simulations([steady_load_scenario(number)], InvariantChecker)[0])
    storm_seconds, storms = time_simulations(
        [storm_scenario(STORM_RUNS * number + item) for item in range(STORM_RUNS)], InvariantChecker
    )
    return SimulatorRound(
        empty_events=empty_event_rate,
        simulated_seconds=run.log.times.simulated_ns / SECOND / checked_seconds,
        steady_events=run.event_count / checked_seconds,
        storm_runs=STORM_RUNS / storm_seconds,
        storm_events=sum(item.event_count for item in storms) / storm_seconds,
        invariant_cpu_share=1 - unchecked_seconds / checked_seconds,
        operations=len(run.log.operations.completions),
        events=run.event_count,
    )


def time_simulations(
    scenarios: Sequence[Scenario], make_observer: Callable[[], StepObserver]
) -> tuple[float, list[SimulatedRun]]:
    """Returns the CPU time of the simulations, including their analysis, and their results."""
    started = time.process_time()
    runs = [simulate(scenario, make_observer()) for scenario in scenarios]
    return time.process_time() - started, runs


def time_empty_events(count: int) -> float:
    """Returns the CPU time for scheduling and calling `count` events that do nothing."""
    heap: list[tuple[int, int, Callable[[Any, Any], None], Any, Any]] = []
    for number in range(PENDING_EVENTS):
        heappush(heap, (number, number, do_nothing, None, None))
    started = time.process_time()
    for number in range(PENDING_EVENTS, PENDING_EVENTS + count):
        at, _, action, one, other = heappop(heap)
        action(one, other)
        heappush(heap, (at + number * 7919 % 1009, number, action, one, other))
    return time.process_time() - started


def do_nothing(_one: Any, _other: Any) -> None:
    """Serves as the action of an empty event."""


def compressed_bytes_per_trace_record(scenario: Scenario) -> float:
    trace = TraceRecorder(InvariantChecker())
    simulate(scenario, trace)
    lines = b"".join(msgspec.json.encode(record) + b"\n" for record in trace.records)
    return len(gzip.compress(lines, mtime=0)) / len(trace.records)


def summarize_rounds(
    rounds: Sequence[SimulatorRound], peak_megabytes: float, trace_record_bytes: float
) -> list[Figure]:
    """Returns the rows of the table."""

    def median(figure: Callable[[SimulatorRound], float]) -> float:
        return statistics.median(figure(result) for result in rounds)

    reference = "empty events"
    operations = sum(result.operations for result in rounds)
    speed, events = "simulated s/s", median(lambda result: result.empty_events)
    return [
        Figure(
            "5 nodes, 200 operations per second, all faults",
            median(lambda result: result.simulated_seconds),
            speed,
            1,
            "real time",
        ),
        Figure("the same in events", median(lambda result: result.steady_events), "/s", events, reference),
        Figure("events per operation", sum(result.events for result in rounds) / operations, "events"),
        Figure("peak memory of the process", peak_megabytes, "MB"),
        Figure("short chaotic runs (strategy storm)", median(lambda result: 60 * result.storm_runs), "/min"),
        Figure("the same in events", median(lambda result: result.storm_events), "/s", events, reference),
        Figure("invariants, share of the processor time", 100 * median(lambda result: result.invariant_cpu_share), "%"),
        Figure("trace, compressed", trace_record_bytes, "bytes per record"),
    ]


if __name__ == "__main__":
    main()
