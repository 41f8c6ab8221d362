"""The detection table: random schedules of the simulator search for every planted bug several times, until they find it.

Each search has seeds of its own and one core, and ends with the first failure or after so many seconds of processor time.
The table is kept in `harness/campaigns/measured.json`; docs/planted-bugs.md sums it up. `--strategies` writes nothing, and prints what each
strategy needs for the bugs that are named. No directed scenario and no recorded seed takes part.
"""

from __future__ import annotations

import argparse
import datetime as dt
import platform
import statistics
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from itertools import count, repeat
from multiprocessing import get_context

import msgspec

from benchmarks.figures import revision
from splitbrain.harness.analysis.findings import Failure
from splitbrain.harness.campaigns.detection_table import MEASUREMENTS_FILE, Detection, read_detections
from splitbrain.harness.cluster import NANOSECONDS
from splitbrain.harness.config.chaos_strategies import STRATEGIES
from splitbrain.harness.config.plan import CHAOS, Plan
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.sim.run import simulate
from splitbrain.raftnode.bugs import BUGS

SECONDS, TRIES = 600.0, 5
APART = 1_000_000  # seeds between the first ones of two hunts
PROCESSES = 2
PORTFOLIO = "portfolio"  # the strategies together, by their shares
REVISION = revision()  # that of the code that was loaded, whatever is checked out while it hunts


class Hunted(msgspec.Struct):
    """What one hunt came to; `failure` None: nothing within the limit."""

    seeds: int
    simulated: float
    cpu: float
    failure: Failure | None = None
    seed: int = 0
    events: int = 0
    strategy: str = ""


def main() -> None:
    """Hunts, prints a row as soon as a bug's hunts are over, and writes the table."""
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("--seconds", type=float, default=SECONDS, help="of processor time, for each search")
    options.add_argument("--tries", type=int, default=TRIES, help="searches for each bug")
    options.add_argument("--bug", action="append", choices=list(BUGS), help="this one only; the other rows stay")
    options.add_argument("--mend", action="store_true", help="only bugs whose recorded seed does not fail any more")
    options.add_argument(
        "--strategies", nargs="+", choices=[PORTFOLIO, *STRATEGIES], help="compare these; write nothing"
    )
    chosen = options.parse_args()
    names = [name for name in BUGS if not chosen.bug or name in chosen.bug]
    if chosen.strategies:
        compare(names, chosen.strategies, chosen.tries, chosen.seconds)
        return
    if chosen.mend:
        kept = {row.bug for row in read_detections() if still_fails(row)}
        names = [name for name in names if name not in kept]
    new = {row.bug: row for row in measure(names, chosen.tries, chosen.seconds)}
    old = {row.bug: row for row in read_detections()}
    for name, row in new.items():  # a story tells of another seed, but says itself at which revision it was made
        new[name] = msgspec.structs.replace(row, shrunk=old[name].shrunk if name in old else None)
    rows = [(old | new)[name] for name in BUGS if name in old | new]
    write_detections(rows)


def plan_of(bug: str, seed: int, strategy: str = "") -> Plan:
    """One seed of a hunt: chaos, and nothing that the seed does not draw. `bug` "": the right node."""
    build = f"bug:{bug}" if bug else "current"
    return Plan(cluster="sim", faults=(CHAOS,), seed=seed, build=build, strategy=strategy)


def write_detections(rows: list[Detection]) -> None:
    MEASUREMENTS_FILE.write_bytes(msgspec.json.format(msgspec.json.encode(rows), indent=1) + b"\n")


def measure(names: list[str], tries: int, seconds: float, strategy: str = "") -> list[Detection]:
    """A row for each bug, told as soon as it is there."""
    rows = []
    # Forked: they inherit what is imported, and no hunt shares anything with another.
    with ProcessPoolExecutor(PROCESSES, mp_context=get_context("fork")) as pool:
        jobs = {name: pool.map(hunt, repeat(name), range(tries), repeat(seconds), repeat(strategy)) for name in names}
        for name, hunts in jobs.items():
            rows.append(row_of(name, list(hunts), seconds))
            each = rows[-1]
            print(
                f"{name:28} {each.found} of {each.searches}, median {each.seeds:g} {'seed' if each.seeds == 1 else 'seeds'}, {each.simulated_seconds:.4g} simulated"
                f" seconds, {each.cpu_seconds:.3g} s CPU; {each.failures} {each.strategies}",
                flush=True,
            )
    return rows


def hunt(bug: str, number: int, seconds: float, strategy: str) -> Hunted:
    """One hunt: its seeds in order, until one fails or the processor time is over."""
    begun = time.process_time()
    simulated = 0.0
    first = number * APART + 1
    for seed in count(first):
        scenario = generate_scenario(plan_of(bug, seed, strategy))
        done = simulate(scenario)
        simulated += done.log.simulated_ns / NANOSECONDS
        spent = time.process_time() - begun
        if done.failure is not None:
            return Hunted(seed - first + 1, simulated, spent, done.failure, seed, done.event_count, scenario.strategy)
        if spent >= seconds:
            return Hunted(seed - first + 1, simulated, spent)
    raise AssertionError("seeds do not end")


def row_of(bug: str, hunts: list[Hunted], limit: float) -> Detection:
    found = [each for each in hunts if each.failure is not None]
    shortest = min(found, key=lambda each: each.events, default=None)
    return Detection(
        bug=bug,
        searches=len(hunts),
        found=len(found),
        limit_seconds=limit,
        seeds=statistics.median(each.seeds for each in hunts),
        simulated_seconds=round(statistics.median(each.simulated for each in hunts), 2),
        cpu_seconds=round(statistics.median(each.cpu for each in hunts), 3),
        failures=dict(Counter(str(each.failure) for each in found)),
        strategies=dict(Counter(each.strategy for each in found)),
        seed=shortest.seed if shortest else None,
        failure=shortest.failure if shortest else None,
        revision=REVISION,
        date=dt.datetime.now(dt.UTC).strftime("%Y-%m-%d"),
        python=platform.python_version(),
    )


def still_fails(row: Detection) -> bool:
    """Whether the seed that is kept still comes to the same failure; whoever changes what a seed draws loses it."""
    return row.seed is not None and simulate(generate_scenario(plan_of(row.bug, row.seed))).failure == row.failure


def compare(names: list[str], strategies: list[str], tries: int, seconds: float) -> None:
    """Median processor seconds of each strategy for each bug; what was not found counts with the limit."""
    lines = [f"| bug | {' | '.join(strategies)} |", "|---" * (len(strategies) + 1) + "|"]
    medians: dict[str, dict[str, str]] = {name: {} for name in names}
    for strategy in strategies:
        print(f"# {strategy}", flush=True)
        for row in measure(names, tries, seconds, "" if strategy == PORTFOLIO else strategy):
            medians[row.bug][strategy] = f"{row.cpu_seconds:.3g} s ({row.found} of {row.searches})"
    lines += [f"| `{name}` | {' | '.join(medians[name][each] for each in strategies)} |" for name in names]
    print("\n".join(lines))


if __name__ == "__main__":
    main()
