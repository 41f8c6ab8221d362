"""Measures which bugs `run --faults chaos --budget` finds on real nodes, from outside.

There are two groups of cases: `planted`, the built-in store's planted bugs behind a black-box adapter, and `known`,
bugs in released versions of other stores. Each has correct builds as controls. `reachable` leaves out the planted bugs
that need what the adapter lacks. Every finished try is appended to a journal, so the same command continues an
interrupted measurement.

Exit status: 0 done, 1 a control showed a bug, 2 wrong usage, 3 interrupted, or cases were skipped.
"""

from __future__ import annotations

import argparse
import hashlib
import math
import signal
import statistics
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path

import msgspec

from benchmarks.figures import ROOT, describe_revision, format_heading
from benchmarks.finding_cases import CASES, Case, Group, select_cases
from benchmarks.finding_search import Launcher, Search, SearchError, run_search, warm_up
from benchmarks.releases import DEBIAN_MIRROR, InstallError, install
from splitbrain.harness.cache_directory import cache_folder

DEFAULT_BUDGET_SECONDS = {Group.PLANTED: 120.0, Group.KNOWN: 600.0}
EARLY_SECONDS = 60
CONTROL_FAILED, INCOMPLETE = 1, 3


class Options(argparse.Namespace):
    names: list[str]
    revision: str | None
    budget: float | None
    tries: int
    jobs: int
    rate: float
    out: Path
    cache: Path
    mirror: str
    json: bool
    list: bool


class Total(msgspec.Struct):
    """The figures of one group."""

    bugs: int  # that were measured
    mean_found: float  # the sum of each bug's share of successful tries
    mean_found_early: float  # likewise, for tries that had ended by `EARLY_SECONDS`
    found_in_most_tries: int
    control_tries: int
    control_tries_with_violation: int


class Measurement(msgspec.Struct):
    revision: str
    totals: dict[Group, Total]
    searches: list[Search]
    skipped: dict[str, str]  # the reason, by case


def positive_number(text: str) -> float:
    if not 0 < float(text) < math.inf:
        raise argparse.ArgumentTypeError(f"expected a number above 0, not {text}")
    return float(text)


def positive_integer(text: str) -> int:
    positive_number(text)
    return int(text)


def make_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("names", nargs="*", metavar="NAME", help="cases, or the groups planted, reachable and known; default: all")
    add("--revision", help="measure this git revision of Splitbrain; default: the files of this clone")
    add("--budget", type=positive_number, metavar="SECONDS", help="of each try; default: 120 if planted, 600 if known")
    add("--tries", type=positive_integer, default=1, help="independent searches for each case; default: 1")
    add("--jobs", type=positive_integer, default=1, help="searches at the same time; default: 1")
    add("--rate", type=positive_number, default=100.0, help="operations per second; default: 100")
    add("--out", type=Path, default=ROOT / "results/finding-power", help="gets one folder for each revision")
    add("--cache", type=Path, default=cache_folder() / "finding-power", help="for releases and other revisions")
    add("--mirror", default=DEBIAN_MIRROR, help="Debian's archive; default: %(default)s")
    add("--json", action="store_true", help="print JSON instead of the table")
    add("--list", action="store_true", help="print the cases, and exit")
    return parser


def print_progress(message: str) -> None:
    print(message, file=sys.stderr, flush=True)


def check_out(name: str, cache: Path) -> tuple[str, Path]:
    """Unpacks a revision into the cache. Returns its short id and its folder. Raises ValueError for an unknown one."""
    git = ["git", "-C", str(ROOT)]
    lookup = [*git, "rev-parse", "--verify", "--quiet", "--short=8", "--end-of-options", f"{name}^{{commit}}"]
    commit = subprocess.run(lookup, capture_output=True, text=True, check=False).stdout.strip()
    if not commit:
        raise ValueError(f"there is no revision {name!r} in {ROOT}")
    folder = cache / f"splitbrain-{commit}"
    if not folder.exists():
        cache.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=cache) as temporary:
            unpacked = Path(temporary, "unpacked")
            unpacked.mkdir()
            archive = subprocess.run([*git, "archive", commit], capture_output=True, check=True).stdout
            subprocess.run(["tar", "-x", "-C", str(unpacked)], input=archive, check=True)
            unpacked.rename(folder)
    return commit, folder


def read_journal(path: Path) -> list[Search]:
    """Returns the finished tries. Removes an incomplete last line, which a crash can leave."""
    if not path.exists():
        return []
    content = path.read_bytes()
    complete = content[: content.rfind(b"\n") + 1]
    if complete != content:
        path.write_bytes(complete)
    return [msgspec.json.decode(line, type=Search) for line in complete.splitlines()]


def budget_of(case: Case, options: Options) -> float:
    return options.budget or DEFAULT_BUDGET_SECONDS[case.group]


def finished_searches(journal: Path, cases: Sequence[Case], options: Options) -> list[Search]:
    """Returns the journal's tries that belong to this measurement: those with the same budget and rate."""
    budgets = {case.name: budget_of(case, options) for case in cases}
    return [
        search
        for search in read_journal(journal)
        if search.budget_seconds == budgets.get(search.case)
        and search.rate == options.rate
        and search.number <= options.tries
    ]


def prepare_stores(launcher: Launcher, cases: Sequence[Case], options: Options, folder: Path) -> dict[str, str]:
    """Installs each store and runs it once. Returns the reason for each case that has to be skipped."""
    cases_by_store: dict[str, list[Case]] = {}
    for case in cases:
        cases_by_store.setdefault(case.release.name if case.release else "built-in", []).append(case)
    skipped = {}
    for store, (first, *others) in cases_by_store.items():
        print_progress(f"preparing {store}")
        try:
            if first.release:
                launcher.program_folders[store] = install(first.release, options.cache, options.mirror)
            warm_up(launcher, first, folder / "warm-up" / store)
        except (InstallError, SearchError) as error:
            print_progress(f"skipping {store}: {error}")
            skipped.update({case.name: f"{store}: {error}" for case in (first, *others)})
    return skipped


def run_missing_searches(launcher: Launcher, cases: Sequence[Case], options: Options, journal: Path) -> dict[str, str]:
    """Makes the tries that the journal lacks. Returns the reason for each case of which tries are still missing."""
    done = {(search.case, search.number) for search in finished_searches(journal, cases, options)}
    numbers = range(1, options.tries + 1)
    missing = [(case, number) for number in numbers for case in cases if (case.name, number) not in done]
    hours = sum(budget_of(case, options) for case, _ in missing) / options.jobs / 3600
    print_progress(f"{len(done)} tries are in {journal}; {len(missing)} remain, with budgets of {hours:.1f} h per job")
    skipped = prepare_stores(launcher, list(dict.fromkeys(case for case, _ in missing)), options, journal.parent)
    with ThreadPoolExecutor(options.jobs) as pool:
        try:
            futures = {}
            for case, number in missing:
                if case.name not in skipped:
                    budget_seconds = budget_of(case, options)
                    folder = journal.parent / case.name / f"{budget_seconds:g}s-rate{options.rate:g}-try{number}"
                    futures[pool.submit(run_search, launcher, case, number, budget_seconds, folder)] = case
            for count, future in enumerate(as_completed(futures), 1):
                case = futures[future]
                try:
                    search = future.result()
                except SearchError as error:
                    skipped[case.name] = message = str(error)
                else:
                    with journal.open("ab") as file:
                        file.write(msgspec.json.encode(search) + b"\n")
                    message = describe_search(search)
                print_progress(f"[{count}/{len(futures)}] {case.name}: {message}")
        finally:
            launcher.stop()
            pool.shutdown(cancel_futures=True)
    return skipped


def describe_search(search: Search) -> str:
    if search.refusal:
        return f"refused: {search.refusal}"
    result = f"found ({search.bug.label})" if search.bug else "not found"
    others = "".join(f"; other violation: {violation.label}" for violation in search.other_violations)
    return f"try {search.number}: {result} after {search.wall_seconds:.0f} s{others}"


def searches_by_case(searches: Sequence[Search]) -> dict[Case, list[Search]]:
    grouped = {case: [search for search in searches if search.case == case.name] for case in CASES}
    return {case: tries for case, tries in grouped.items() if tries}


def compute_totals(searches: Sequence[Search]) -> dict[Group, Total]:
    totals: dict[Group, Total] = {}
    for case, tries in searches_by_case(searches).items():
        total = totals.setdefault(case.group, Total(0, 0.0, 0.0, 0, 0, 0))
        if case.is_control:
            started = [search for search in tries if search.refusal is None]
            total.control_tries += len(started)
            total.control_tries_with_violation += sum(bool(search.bug or search.other_violations) for search in started)
            continue
        share = sum(search.bug is not None for search in tries) / len(tries)
        total.bugs += 1
        total.mean_found += share
        early = [search for search in tries if search.bug and search.wall_seconds <= EARLY_SECONDS]
        total.mean_found_early += len(early) / len(tries)
        total.found_in_most_tries += share > 0.5
    return totals


def format_row(case: Case, tries: Sequence[Search]) -> str:
    seconds = [search.wall_seconds for search in tries if search.bug]
    outcomes = sum((Counter(search.outcomes) for search in tries), Counter[str]())
    other_labels = Counter(violation.label for search in tries for violation in search.other_violations)
    findings = [search.bug.label for search in tries if search.bug]
    findings += [f"refused: {search.refusal}" for search in tries if search.refusal]
    cells = [
        f"{case.name} (control)" if case.is_control else case.name,
        f"{tries[0].budget_seconds:g} s",
        f"{len(seconds)} of {len(tries)}",
        f"{statistics.median(seconds):.0f} s" if seconds else "",
        f"{outcomes['inconclusive'] + outcomes['infrastructure']} of {outcomes.total()}",
        ", ".join(dict.fromkeys(findings)),
        ", ".join(f"{count} {label}" for label, count in other_labels.items()),
    ]
    return f"| {' | '.join(cells)} |"


def format_measurement(measurement: Measurement) -> str:
    lines = [
        "| case | budget | tries that found it | median time | runs without a verdict | finding | other violations |",
        "|---|---|---|---|---|---|---|",
        *(format_row(case, tries) for case, tries in searches_by_case(measurement.searches).items()),
        "",
    ]
    for search in measurement.searches:
        for violation in search.other_violations:
            lines.append(f"- other violation in {search.case}: {violation.evidence} ({violation.run})")
    for reason, count in Counter(measurement.skipped.values()).items():
        name = next(name for name, its_reason in measurement.skipped.items() if its_reason == reason)
        more = f" and {count - 1} more" if count > 1 else ""
        lines.append(f"- skipped {name}{more}: {reason}")
    for group, total in measurement.totals.items():
        lines.append(
            f"- {group} bugs, revision {measurement.revision}: {total.mean_found:.1f} of {total.bugs} found per try,"
            f" {total.mean_found_early:.1f} within {EARLY_SECONDS} s, {total.found_in_most_tries} in most tries;"
            f" {total.control_tries_with_violation} of {total.control_tries} tries of controls had a violation"
        )
    return "\n".join(lines)


def folder_name(label: str) -> str:
    """Returns a name that changes with uncommitted changes too, so that a measurement never resumes on other code."""
    commit, _, changes = label.partition(" ")
    if not changes:
        return commit
    diff = subprocess.run(["git", "-C", str(ROOT), "diff", "HEAD"], capture_output=True, check=False).stdout
    return f"{commit}-changed-{hashlib.sha256(diff).hexdigest()[:8]}"


def main(arguments: Sequence[str]) -> int:
    parser = make_parser()
    options = parser.parse_intermixed_args(arguments, Options())
    options.cache = options.cache.absolute()
    try:
        cases = select_cases(options.names)
        if options.revision:
            label, checkout = check_out(options.revision, options.cache)
        else:
            label, checkout = describe_revision(), ROOT
    except ValueError as error:
        parser.error(str(error))
    if options.list:
        for case in cases:
            store = case.release.name if case.release else "built-in"
            print(f"{case.name:30} {case.group:8} {store:16} {'control' if case.is_control else 'bug'}")
        return 0
    title = format_heading(f"Finding power of revision {label}")
    folder = options.out.absolute() / folder_name(label)
    folder.mkdir(parents=True, exist_ok=True)
    journal = folder / "tries.jsonl"
    try:
        skipped = run_missing_searches(Launcher(checkout, options.rate), cases, options, journal)
    except KeyboardInterrupt:
        print_progress("interrupted; the same command continues the measurement")
        return INCOMPLETE
    searches = finished_searches(journal, cases, options)
    measurement = Measurement(label, compute_totals(searches), searches, skipped)
    as_json = msgspec.json.format(msgspec.json.encode(measurement).decode())
    (folder / "measurement.json").write_text(as_json)
    print(as_json if options.json else f"{title}\n{format_measurement(measurement)}")
    controls = {case.name for case in cases if case.is_control}
    for search in searches:
        # A fixed release may have other bugs, but the correct build of the built-in store has none.
        is_correct_build = any(case.name == search.case and case.is_control and not case.release for case in cases)
        if (search.bug and search.case in controls) or (is_correct_build and search.other_violations):
            return CONTROL_FAILED
    return INCOMPLETE if skipped else 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(main(sys.argv[1:]))
