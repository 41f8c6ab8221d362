"""How well `triage` groups failures by their causes: it gets failing runs of planted bugs, and does not know which run had which bug.

The adjusted Rand index (Hubert and Arabie, 1985) is 1 for the right groups and 0 for groups by chance. The dozen of `campaigns/triage.toml` has a bug of each part of the
protocol. `--all` also draws dozens from all bugs, many of which break the same rule in almost the same way.
"""

from __future__ import annotations

import argparse
import statistics
from collections import Counter
from collections.abc import Hashable, Sequence
from concurrent.futures import ProcessPoolExecutor
from itertools import count
from math import comb
from multiprocessing import get_context
from pathlib import Path
from random import Random

from benchmarks.figures import ROOT, Figure, heading, table
from splitbrain.harness.analysis.failure_signature import violation_signatures
from splitbrain.harness.campaigns.aggregate import cluster_by_cause
from splitbrain.harness.campaigns.config import read_campaign
from splitbrain.harness.campaigns.jobs import count_variant_signatures
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.sim.run import simulate
from splitbrain.raftnode.bugs import BUGS

Ways = dict[str, int]  # signatures, and how often a failure showed so
RUNS, MOST_SEEDS, FIRST_SEED = 10, 400, 7_000_001
DOZEN, DRAWS = 12, 1000


def main() -> None:
    """Prints the index."""
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("--all", action="store_true", help="all bugs that fail often enough: some minutes")
    chosen = options.parse_args()
    title = heading("Failures by their causes")
    (matrix,) = read_campaign(Path(ROOT, "campaigns", "triage.toml")).matrix
    named = [build for build in matrix.builds if build != "current"]
    builds = [f"bug:{name}" for name in BUGS] if chosen.all else named
    with ProcessPoolExecutor(mp_context=get_context("fork")) as pool:
        found = dict(zip(builds, pool.map(failures, builds), strict=True))
    rows = [
        Figure(
            f"{len(named)} bugs with {RUNS} runs each",
            index({build: found[build] for build in named}),
            "adjusted Rand index",
        )
    ]
    if chosen.all:
        often = [build for build in builds if len(found[build]) == RUNS]
        drawn = [
            index({build: found[build] for build in Random(number).sample(often, DOZEN)}) for number in range(DRAWS)
        ]
        rows.append(
            Figure(
                f"a dozen of {len(often)} bugs, drawn {DRAWS} times: mean",
                statistics.mean(drawn),
                "adjusted Rand index",
            )
        )
        rows.append(
            Figure(
                "the same, a tenth of them is worse than", statistics.quantiles(drawn, n=10)[0], "adjusted Rand index"
            )
        )
    print(f"{title}\n{table(rows)}")


def failures(build: str) -> list[Ways]:
    """In which ways the first failing seeds of a build fail."""
    found: list[Ways] = []
    for seed in count(FIRST_SEED):
        if len(found) == RUNS or seed == FIRST_SEED + MOST_SEEDS:
            return found
        scenario = generate_scenario(Plan(cluster="sim", faults=("chaos",), build=build, seed=seed))
        done = simulate(scenario)
        if done.outcome == "violation":
            found.append(count_variant_signatures(scenario, violation_signatures(done.judgement.findings)[0]))
    raise AssertionError("seeds do not end")


def index(found: dict[str, list[Ways]]) -> float:
    """How well the groups agree with the builds that the failures are from."""
    return adjusted_rand(
        [build for build, ways in found.items() for _ in ways],
        cluster_by_cause([each for ways in found.values() for each in ways]),
    )


def adjusted_rand(first: Sequence[Hashable], second: Sequence[Hashable]) -> float:
    """Of two ways to group the same things, how much more they agree than by chance; 1: they are the same."""
    both, one, other = (
        sum(comb(size, 2) for size in Counter(each).values())
        for each in (zip(first, second, strict=True), first, second)
    )
    chance = one * other / comb(len(first), 2)
    return (both - chance) / ((one + other) / 2 - chance)


if __name__ == "__main__":
    main()
