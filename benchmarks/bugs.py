"""Measures how soon the simulator's random schedules find each planted bug.

Each search has its own seeds and one core, and ends at the first failure or at its limit of CPU time. It uses no
hand-written scenario and no recorded seed. The results go into `harness/campaigns/measured.json`, which
docs/planted-bugs.md summarizes. `--strategies` writes nothing, and prints how long each strategy takes.
"""

from __future__ import annotations

import argparse
import datetime as dt
import platform
import statistics
import time
from collections import Counter
from functools import partial
from itertools import count
from multiprocessing import get_context

import msgspec

from benchmarks.figures import describe_revision
from splitbrain.harness.campaigns.bug_detection_stats import MEASUREMENTS_FILE, Detection, read_bug_detection_stats
from splitbrain.harness.config.chaos_strategies import STRATEGIES
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.spec import CHAOS
from splitbrain.harness.diagnosis.findings import FailedCheck
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.units import SECOND
from splitbrain.raftnode.bugs import BUGS

CPU_SECONDS_PER_SEARCH = 600.0
SEARCHES_PER_BUG = 5
SEEDS_BETWEEN_SEARCHES = 1_000_000
PROCESSES = 2
PORTFOLIO = "portfolio"  # This name stands for the default mix of all strategies.
REVISION = describe_revision()  # This is read at once, since the checkout may change during the long run.


class SearchResult(msgspec.Struct):
    """The result of one seed search. `failure` is None if it found nothing within its time limit."""

    seeds: int
    simulated_seconds: float
    cpu_seconds: float
    failure: FailedCheck | None = None
    seed: int = 0
    events: int = 0
    strategy: str = ""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--seconds", type=float, default=CPU_SECONDS_PER_SEARCH, help="of processor time, for each search"
    )
    parser.add_argument("--tries", type=int, default=SEARCHES_PER_BUG, help="searches for each bug")
    parser.add_argument("--bug", action="append", choices=list(BUGS), help="this one only; the other rows stay")
    parser.add_argument("--outdated", action="store_true", help="only bugs whose recorded seed no longer fails")
    parser.add_argument(
        "--strategies", nargs="+", choices=[PORTFOLIO, *STRATEGIES], help="compare these; write nothing"
    )
    options = parser.parse_args()
    names = [name for name in BUGS if not options.bug or name in options.bug]
    if options.strategies:
        compare_strategies(names, options.strategies, options.tries, options.seconds)
        return
    if options.outdated:
        up_to_date = {row.bug for row in read_bug_detection_stats() if has_reproducible_seed(row)}
        names = [name for name in names if name not in up_to_date]
    new = {row.bug: row for row in measure_bugs(names, options.tries, options.seconds)}
    old = {row.bug: row for row in read_bug_detection_stats()}
    # The figures of shrinking stay. They come from another seed, but they record their own revision.
    for name, row in new.items():
        new[name] = msgspec.structs.replace(row, shrunk=old[name].shrunk if name in old else None)
    rows = [(old | new)[name] for name in BUGS if name in old | new]
    write_detections(rows)


def chaos_plan_for_bug(bug: str, seed: int, strategy: str = "") -> Plan:
    """Returns the plan for one seed of simulated chaos. An empty `bug` selects the correct build."""
    build = f"bug:{bug}" if bug else "current"
    plan = Plan(cluster="sim", faults=(CHAOS,), seed=seed, build=build, strategy=strategy)
    if bug and BUGS[bug].workload:
        return msgspec.structs.replace(plan, workloads=(BUGS[bug].workload,), explicit_fields=("workloads",))
    return plan


def write_detections(rows: list[Detection]) -> None:
    MEASUREMENTS_FILE.write_bytes(msgspec.json.format(msgspec.json.encode(rows), indent=1) + b"\n")


def measure_bugs(names: list[str], tries: int, seconds: float, strategy: str = "") -> list[Detection]:
    """Searches for each bug, and prints its row of the table as soon as its searches have ended."""
    rows = []
    # Forked workers inherit the imported modules. The searches share no state.
    # Unlike a ProcessPoolExecutor, a Pool drops the remaining searches at Ctrl-C.
    with get_context("fork").Pool(PROCESSES) as pool:
        jobs = {
            name: pool.imap(partial(search_seeds, name, seconds=seconds, strategy=strategy), range(tries))
            for name in names
        }
        for name, searches in jobs.items():
            row = summarize_searches(name, list(searches), seconds)
            rows.append(row)
            print(
                f"{name:28} {row.found} of {row.searches}; medians: {row.seeds:g} seeds, {row.simulated_seconds:.4g}"
                f" simulated seconds, {row.cpu_seconds:.3g} s CPU; {row.failures} {row.strategies}",
                flush=True,
            )
    return rows


def search_seeds(bug: str, number: int, seconds: float, strategy: str) -> SearchResult:
    """Simulates consecutive seeds until one fails or `seconds` of CPU time are spent."""
    started = time.process_time()
    simulated = 0.0
    first = number * SEEDS_BETWEEN_SEARCHES + 1
    for seed in count(first):
        scenario = generate_scenario(chaos_plan_for_bug(bug, seed, strategy))
        run = simulate(scenario)
        simulated += run.log.times.simulated_ns / SECOND
        spent = time.process_time() - started
        if run.failure is not None:
            return SearchResult(
                seed - first + 1, simulated, spent, run.failure, seed, run.event_count, scenario.strategy
            )
        if spent >= seconds:
            return SearchResult(seed - first + 1, simulated, spent)
    raise AssertionError("seeds do not end")


def summarize_searches(bug: str, searches: list[SearchResult], limit: float) -> Detection:
    successes = [search for search in searches if search.failure is not None]
    shortest = min(successes, key=lambda search: search.events, default=None)
    return Detection(
        bug=bug,
        searches=len(searches),
        found=len(successes),
        limit_seconds=limit,
        seeds=statistics.median(search.seeds for search in searches),
        simulated_seconds=round(statistics.median(search.simulated_seconds for search in searches), 2),
        cpu_seconds=round(statistics.median(search.cpu_seconds for search in searches), 3),
        failures=dict(Counter(str(search.failure) for search in successes)),
        strategies=dict(Counter(search.strategy for search in successes)),
        seed=shortest.seed if shortest else None,
        failure=shortest.failure if shortest else None,
        revision=REVISION,
        date=dt.datetime.now(dt.UTC).strftime("%Y-%m-%d"),
        python=platform.python_version(),
    )


def has_reproducible_seed(row: Detection) -> bool:
    """Returns whether the recorded seed still has the same failure. Any change to the random draws can end that."""
    return (
        row.seed is not None
        and simulate(generate_scenario(chaos_plan_for_bug(row.bug, row.seed))).failure == row.failure
    )


def compare_strategies(names: list[str], strategies: list[str], tries: int, seconds: float) -> None:
    """Prints each strategy's median CPU time for each bug. A search that finds nothing counts with its limit."""
    lines = [f"| bug | {' | '.join(strategies)} |", "|---" * (len(strategies) + 1) + "|"]
    medians: dict[str, dict[str, str]] = {name: {} for name in names}
    for strategy in strategies:
        print(f"# {strategy}", flush=True)
        for row in measure_bugs(names, tries, seconds, "" if strategy == PORTFOLIO else strategy):
            medians[row.bug][strategy] = f"{row.cpu_seconds:.3g} s ({row.found} of {row.searches})"
    lines += [f"| `{name}` | {' | '.join(medians[name][strategy] for strategy in strategies)} |" for name in names]
    print("\n".join(lines))


if __name__ == "__main__":
    main()
