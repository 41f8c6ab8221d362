"""Prints how often and how soon a campaign's runs failed: `python -m benchmarks.findings results/stores`."""

from __future__ import annotations

import argparse
from pathlib import Path
from statistics import median

from splitbrain.harness.campaigns.progress_journal import read_campaign_metadata, read_journal
from splitbrain.harness.config.rerun_command import format_rerun_command_outside_campaign
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.counterexample import find_violating_operation
from splitbrain.harness.reports.run_loader import read_run


def main() -> None:
    """Prints a row for each configuration: the violated rules, the number of violations, and how soon they occur."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path, help="the campaign's folder")
    folder = parser.parse_args().folder
    metadata, entries = read_campaign_metadata(folder), list(read_journal(folder))
    print("| command | broken | in | first after |\n|---|---|---|---|")
    for index, cell in enumerate(metadata.cells if metadata else ()):
        runs = [entry.record for entry in entries if entry.cell == index]
        runs = [run for run in runs if run.outcome in {Outcome.PASS, Outcome.VIOLATION}]
        failed = [run for run in runs if run.outcome == Outcome.VIOLATION]
        rules = sorted(
            {finding.rule for run in failed for finding in run.findings if finding.outcome == Outcome.VIOLATION}
        )
        seconds = f"{median(seconds_until_violation(Path(run.run)) for run in failed):.1f} s" if failed else ""
        command = format_rerun_command_outside_campaign(cell.plan)
        print(f"| `{command}` | {', '.join(rules)} | {len(failed)} of {len(runs)} | {seconds} |")


def seconds_until_violation(folder: Path) -> float:
    """Returns the time from a run's first operation to its first impossible one."""
    run = read_run(folder)
    impossible = find_violating_operation(run)
    return ((impossible.start_ns if impossible else run.end_ns) - run.operations[0].start_ns) / 1e9


if __name__ == "__main__":
    main()
