"""Measures how often chaos reaches the states in which bugs live, beside another revision of Splitbrain.

Both revisions make fresh searches of correct stores, in pairs that start in turn. `state_counts.py` defines the
states. The runs stay in the results folder.
"""

from __future__ import annotations

import argparse
import math
import signal
import statistics
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from scipy import stats

from benchmarks.figures import ROOT, format_heading
from benchmarks.finding_cases import Case, Group
from benchmarks.finding_power import check_out, positive_integer, positive_number, print_progress
from benchmarks.finding_search import Launcher, SearchError, warm_up
from benchmarks.releases import DEBIAN_MIRROR, InstallError, Origin, Release, install
from benchmarks.state_counts import STATES, count_states
from splitbrain.harness.cache_directory import cache_folder

ADAPTERS = Path(__file__).with_name("logged_stores.py")
ETCD = Release("etcd", "3.5.16", Origin.DEBIAN_13)
STORES = {
    "built-in": Case("built-in", Group.PLANTED, f"{ADAPTERS}:LoggedBlackBox", 3, ()),
    "etcd": Case(ETCD.name, Group.KNOWN, f"{ADAPTERS}:LoggedEtcd", 3, (), release=ETCD),
}
RATE = 100.0
PRIOR_COUNT = 0.5  # keeps the ratio finite for a state that a revision never reaches


class Search(NamedTuple):
    minutes: float
    states: Counter[str]
    outcomes: Counter[str]


class Pair(NamedTuple):
    ours: Search
    theirs: Search


def run_search(launcher: Launcher, case: Case, seconds: float, folder: Path) -> Search:
    started = time.monotonic()
    runs = launcher.run(case, ["--faults", "chaos", "--keep-going"], folder, seconds)
    minutes = (time.monotonic() - started) / 60
    print_progress(f"{folder.name}: {len(runs)} runs in {minutes:.2f} minutes")
    folders = [Path(run.run) for run in runs if run.run]
    return Search(minutes, count_states(folders), Counter(run.outcome for run in runs))


def estimate_rate(searches: Sequence[Search], state: str, prior_count: float = 0.0) -> float:
    return (sum(search.states[state] for search in searches) + prior_count) / sum(each.minutes for each in searches)


def jackknife(pairs: Sequence[Pair], estimate: Callable[[Sequence[Pair]], float]) -> tuple[float, float, float]:
    """Returns an estimate and its 95 % interval. The unit is a pair, since the runs of a search are dependent."""
    count, value = len(pairs), estimate(pairs)
    partial_values = [estimate([*pairs[:index], *pairs[index + 1 :]]) for index in range(count)]
    margin = float(stats.t.ppf(0.975, count - 1)) * math.sqrt(count - 1) * statistics.pstdev(partial_values)
    return value, value - margin, value + margin


def format_rate(pairs: Sequence[Pair], side: int, state: str) -> str:
    rate, low, high = jackknife(pairs, lambda some: estimate_rate([pair[side] for pair in some], state))
    return f"{rate:.2f} [{max(0.0, low):.2f}, {high:.2f}]"


def format_ratio(pairs: Sequence[Pair], states: Sequence[str]) -> str:
    """Formats the geometric mean of the ratios of those states that either revision has reached."""
    reached = [state for state in states if any(search.states[state] for pair in pairs for search in pair)]
    if not reached:
        return "never reached"

    def estimate_log_ratio(some: Sequence[Pair]) -> float:
        ours, theirs = zip(*some, strict=True)
        return statistics.fmean(
            math.log(estimate_rate(ours, state, PRIOR_COUNT) / estimate_rate(theirs, state, PRIOR_COUNT))
            for state in reached
        )

    ratio, low, high = map(math.exp, jackknife(pairs, estimate_log_ratio))
    return f"{ratio:.2f} [{low:.2f}, {high:.2f}]"


def format_table(store: str, revision: str, pairs: Sequence[Pair]) -> str:
    names = ("this checkout", revision)
    rows = [(f"{store}: in a minute, with 95 % intervals", *names, "ratio"), ("---",) * 4]
    for state in STATES:
        rows.append((state, format_rate(pairs, 0, state), format_rate(pairs, 1, state), format_ratio(pairs, [state])))
    rows.append(("geometric mean", "", "", format_ratio(pairs, STATES)))
    lines = [*(f"| {' | '.join(row)} |" for row in rows), ""]
    for name, searches in zip(names, zip(*pairs, strict=True), strict=True):
        outcomes = sum((search.outcomes for search in searches), Counter[str]())
        runs = ", ".join(f"{count} {outcome}" for outcome, count in outcomes.most_common())
        lines.append(f"- {name}: {sum(search.minutes for search in searches):.1f} minutes; runs: {runs}")
    return "\n".join(lines)


def measure(launchers: Sequence[Launcher], options: argparse.Namespace, folder: Path) -> dict[str, list[Pair]]:
    cases = [STORES[name] for name in dict.fromkeys(options.store or STORES)]
    for case in cases:
        print_progress(f"preparing {case.name}")
        for launcher in launchers:
            if case.release:
                launcher.program_folders[case.release.name] = install(case.release, options.cache, options.mirror)
            warm_up(launcher, case, folder / "warm-up")
    numbers = range(1, options.searches + 1)
    with ThreadPoolExecutor(options.jobs) as pool:
        try:
            futures = {
                (case.name, number, side): pool.submit(
                    run_search, launcher, case, options.budget, folder / f"{case.name}-{number}-{side}"
                )
                for case in cases
                for number in numbers
                for side, launcher in zip(Pair._fields, launchers, strict=True)
            }
            return {
                case.name: [
                    Pair(*(futures[case.name, number, side].result() for side in Pair._fields)) for number in numbers
                ]
                for case in cases
            }
        finally:
            for launcher in launchers:
                launcher.stop()


def main(arguments: Sequence[str]) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--against", default="71a8e65", metavar="REVISION", help="default: %(default)s, which is 1.1.0")
    add("--store", action="append", choices=STORES, help="default: all")
    add("--searches", type=positive_integer, default=9, help="for each store and revision; default: %(default)s")
    add("--budget", type=positive_number, default=200, metavar="SECONDS", help="of a search; default: %(default)s")
    add("--jobs", type=positive_integer, default=2, help="searches at the same time; default: %(default)s")
    add("--out", type=Path, default=ROOT / "results", help="gets one folder for each measurement")
    add("--cache", type=Path, default=cache_folder() / "finding-power", help="for etcd and the other revision")
    add("--mirror", default=DEBIAN_MIRROR, help="Debian's archive; default: %(default)s")
    options = parser.parse_args(arguments)
    options.cache = options.cache.absolute()
    if options.searches < 2:
        parser.error("an interval needs at least 2 searches")
    try:
        revision, checkout = check_out(options.against, options.cache)
    except ValueError as error:
        parser.error(str(error))
    print(format_heading("Reached states"), flush=True)
    options.out.mkdir(parents=True, exist_ok=True)
    folder = Path(tempfile.mkdtemp(prefix="states-", dir=options.out.absolute()))
    print_progress(f"results in {folder}")
    try:
        pairs_by_store = measure([Launcher(ROOT, RATE), Launcher(checkout, RATE)], options, folder)
    except (InstallError, SearchError) as error:
        sys.exit(str(error))
    print("\n\n".join(format_table(store, revision, pairs) for store, pairs in pairs_by_store.items()))


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    main(sys.argv[1:])
