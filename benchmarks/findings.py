"""The figures of docs/findings.md, from a finished campaign: `python -m benchmarks.findings results/stores`."""

from __future__ import annotations

import argparse
from pathlib import Path
from statistics import median

from splitbrain.harness.campaigns.journal import read_campaign_metadata, read_journal
from splitbrain.harness.config.plan import format_standalone_command
from splitbrain.harness.reports.counterexample import violating_operation
from splitbrain.harness.reports.run_loader import read_run


def main() -> None:
    """Prints a row for each configuration: how many of its runs broke the store's promise, how, and how soon."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path, help="the campaign's folder")
    folder = parser.parse_args().folder
    facts, done = read_campaign_metadata(folder), list(read_journal(folder))
    print("| command | broken | in | first after |\n|---|---|---|---|")
    for place, cell in enumerate(facts.cells if facts else ()):
        runs = [each.record for each in done if each.cell == place and each.record.outcome in {"pass", "violation"}]
        bad = [run for run in runs if run.outcome == "violation"]
        broken = sorted({finding.rule for run in bad for finding in run.findings if finding.outcome == "violation"})
        seconds = f"{median(first_after(Path(run.run)) for run in bad):.1f} s" if bad else ""
        print(
            f"| `{format_standalone_command(cell.plan)}` | {', '.join(broken)} | {len(bad)} of {len(runs)} | {seconds} |"
        )


def first_after(folder: Path) -> float:
    """Seconds from the first operation of a run to the first impossible one."""
    run = read_run(folder)
    wrong = violating_operation(run)
    return ((wrong.start_ns if wrong else run.end_ns) - run.operations[0].start_ns) / 1e9


if __name__ == "__main__":
    main()
