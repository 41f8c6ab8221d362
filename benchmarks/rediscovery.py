"""Measures how often the manual's commands show the bugs of other stores that it describes.

Each try follows a page in a fresh copy of the clone, with the stores in PATH. A command counts if its exit status and
its output are those on the page. The output of every other try goes to standard error.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

from benchmarks.figures import format_failure_rate, format_heading
from splitbrain.harness.util.stats import wilson_interval
from tests.support.document_runner import PageRunner, Status
from tests.support.document_steps import PAGES, list_commands


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("store", nargs="?", default="", help="run only the commands or pages whose names contain this")
    parser.add_argument("--tries", type=int, default=5)
    options = parser.parse_args()
    print(format_heading("Rediscoveries"))
    print("| command | as documented | rate, with its 95 % interval | errors or other output |\n|---|---|---|---|")
    has_errors = False
    for page in PAGES:
        for command, statuses in measure_page(page, options.store, options.tries).items():
            print(format_row(command, statuses), flush=True)
            has_errors |= Status.WRONG in statuses
    if has_errors:
        sys.exit("some commands failed in a way that bad luck does not explain; see their output above")


def measure_page(page: str, store: str, tries: int) -> dict[str, list[Status]]:
    """Returns the status of each try, by command."""
    selected = {each for each in list_commands(page) if each.is_rediscovery(page) and store in f"{page} {each.text}"}
    if not selected:
        return {}
    statuses = defaultdict(list)
    for _ in range(tries):
        with tempfile.TemporaryDirectory(prefix="rediscovery-") as folder:
            runner = PageRunner(Path(folder), max_tries=1)
            runner.follow_page(PAGES[page], lambda command: command in selected)
        for result in runner.results:
            statuses[result.command.text].append(result.status)
            if result.status is not Status.AS_DOCUMENTED:
                print(f"{result.command.text}: {result.details}", file=sys.stderr)
    return statuses


def format_row(command: str, statuses: Sequence[Status]) -> str:
    tries = len(statuses) - statuses.count(Status.NOT_INSTALLED)
    if not tries:
        return f"| `{command}` | not installed | | |"
    hits = statuses.count(Status.AS_DOCUMENTED)
    rate = format_failure_rate(wilson_interval(hits, tries))
    return f"| `{command}` | {hits} of {tries} | {rate} | {statuses.count(Status.WRONG)} |"


if __name__ == "__main__":
    main()
