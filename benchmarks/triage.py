"""Measures how well `triage` groups failing runs of planted bugs by cause, without knowing each run's bug.

The adjusted Rand index (Hubert and Arabie, 1985) is 1 for the correct groups and 0 for random ones. The twelve bugs of
`campaigns/triage.toml` come from all parts of the protocol. `--all` also draws random sets of twelve from all bugs,
many of which break the same rule in almost the same way.
"""

from __future__ import annotations

import argparse
import statistics
from collections import Counter
from collections.abc import Hashable, Sequence
from math import comb
from multiprocessing import get_context
from pathlib import Path
from random import Random

from benchmarks.figures import ROOT, Figure, format_heading, format_table
from splitbrain.harness.campaigns.config import read_campaign
from splitbrain.harness.campaigns.jobs import count_violations_in_retimed_reruns
from splitbrain.harness.campaigns.tallies import group_failures_by_similar_symptoms
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.signatures import compute_violation_signatures
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.sim.run import simulate
from splitbrain.raftnode.bugs import BUGS

SignatureCounts = dict[str, int]  # This counts the signatures that the variants of one failing run have.
FAILURES_PER_BUG = 10
MAX_SEEDS = 400
FIRST_SEED = 7_000_001
DOZEN = 12
DRAWS = 1000


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--all", action="store_true", help="all bugs that fail often enough: some minutes")
    options = parser.parse_args()
    title = format_heading("Failures by their causes")
    (matrix,) = read_campaign(Path(ROOT, "campaigns", "triage.toml")).matrix
    default_builds = [build for build in matrix.builds if build != "current"]
    builds = [f"bug:{name}" for name in BUGS] if options.all else default_builds
    with get_context("fork").Pool() as pool:
        failures_by_build = dict(zip(builds, pool.imap(collect_failure_signatures, builds), strict=True))
    rows = [
        Figure(
            f"{len(default_builds)} bugs with {FAILURES_PER_BUG} runs each",
            score_grouping({build: failures_by_build[build] for build in default_builds}),
            "adjusted Rand index",
        )
    ]
    if options.all:
        frequent = [build for build in builds if len(failures_by_build[build]) == FAILURES_PER_BUG]
        scores = [
            score_grouping({build: failures_by_build[build] for build in Random(number).sample(frequent, DOZEN)})
            for number in range(DRAWS)
        ]
        rows.append(
            Figure(
                f"a dozen of {len(frequent)} bugs, drawn {DRAWS} times: mean",
                statistics.mean(scores),
                "adjusted Rand index",
            )
        )
        rows.append(
            Figure(
                "the same, a tenth of them is worse than", statistics.quantiles(scores, n=10)[0], "adjusted Rand index"
            )
        )
    print(f"{title}\n{format_table(rows)}")


def collect_failure_signatures(build: str) -> list[SignatureCounts]:
    """Returns the signature counts of the build's first failing seeds."""
    signature_counts: list[SignatureCounts] = []
    for seed in range(FIRST_SEED, FIRST_SEED + MAX_SEEDS):
        if len(signature_counts) == FAILURES_PER_BUG:
            break
        scenario = generate_scenario(Plan(cluster="sim", faults=("chaos",), build=build, seed=seed))
        run = simulate(scenario)
        if run.outcome == Outcome.VIOLATION:
            signature_counts.append(
                count_violations_in_retimed_reruns(scenario, compute_violation_signatures(run.analysis.findings)[0])
            )
    return signature_counts


def score_grouping(failures_by_build: dict[str, list[SignatureCounts]]) -> float:
    """Returns how well the groups by cause agree with the builds that the failures came from."""
    return adjusted_rand_index(
        [build for build, failures in failures_by_build.items() for _ in failures],
        group_failures_by_similar_symptoms(
            [failure for failures in failures_by_build.values() for failure in failures]
        ),
    )


def adjusted_rand_index(first: Sequence[Hashable], second: Sequence[Hashable]) -> float:
    """Returns how much more two groupings of the same items agree than chance predicts; 1 means equal."""
    both, one, other = (
        sum(comb(size, 2) for size in Counter(labels).values())
        for labels in (zip(first, second, strict=True), first, second)
    )
    chance = one * other / comb(len(first), 2)
    return (both - chance) / ((one + other) / 2 - chance)


if __name__ == "__main__":
    main()
