"""Measures how often `compare` blames a failing build against itself, and how often it blames a bug that only B has.

The runs are scripted, and the builds are equally fast. `compare` chooses the seeds and decides, as without options.
A bug strikes in any run alike, which is the hardest case: repeating its faults does not help.
"""

from __future__ import annotations

import argparse
import re
from collections import Counter
from random import Random
from statistics import fmean

from benchmarks.figures import format_heading
from splitbrain.harness.outcome import Outcome
from tests.support.harness.scripted_comparison import Rates, simulate_comparison

TRIALS = 200
LOST, STALE = "lost-update", "stale-read/follower"
TEN_BUGS = {f"rule-{number}": 0.07 for number in range(10)}
FOUR_FORMS = {STALE: 0.6, "stale-or-lost": 0.25, "stale-read/leader": 0.1, "wrong-sum": 0.03}
CASES: dict[str, tuple[Rates, Rates]] = {
    **{f"itself, {percent} %": ({LOST: percent / 100}, {LOST: percent / 100}) for percent in (2, 7, 15, 60)},
    "itself, 60 %, with three rarer forms": (FOUR_FORMS, FOUR_FORMS),
    "itself, ten bugs of 7 %": (TEN_BUGS, TEN_BUGS),
    "only B, 30 %": ({}, {LOST: 0.3}),
    "only B, 30 %, beside a shared 15 %": ({STALE: 0.15}, {STALE: 0.15, LOST: 0.3}),
    "only B, 7 %": ({}, {LOST: 0.07}),
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--trials", type=int, default=TRIALS)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--needs-faults", action="store_true", help="let each bug strike only with some seeds")
    parser.add_argument("--cases", default="", help="a regular expression for their names")
    options = parser.parse_args()
    print(format_heading("Comparing builds that fail"))
    print("| failing runs | blamed | undecided | passed | pairs, mean | pairs, most |\n|---|---|---|---|---|---|")
    for name in filter(re.compile(options.cases).search, CASES):
        rngs = (Random(f"{options.seed} {name} {trial}") for trial in range(options.trials))
        comparisons = [simulate_comparison(*CASES[name], rng, needs_faults=options.needs_faults) for rng in rngs]
        outcomes = Counter(each.outcome for each in comparisons)
        counts = " | ".join(str(outcomes[each]) for each in (Outcome.VIOLATION, Outcome.INCONCLUSIVE, Outcome.PASS))
        pairs = [len(each.runs) // 2 for each in comparisons]
        print(f"| {name} | {counts} | {fmean(pairs):.1f} | {max(pairs)} |", flush=True)


if __name__ == "__main__":
    main()
