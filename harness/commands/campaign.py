"""`splitbrain campaign`: a matrix of runs from a TOML file."""

from __future__ import annotations

import os
import sys
from contextlib import closing, nullcontext
from pathlib import Path
from typing import Annotated

import typer
from rich.markup import escape

from splitbrain.harness.analysis.findings import EXIT_STATUS, worst_outcome
from splitbrain.harness.campaigns.campaign import run_campaign
from splitbrain.harness.campaigns.config import parse_duration_seconds, read_campaign
from splitbrain.harness.campaigns.coverage import coverage_by_store
from splitbrain.harness.campaigns.executors.dask import DaskPool
from splitbrain.harness.campaigns.failure_groups import KNOWN, GroupSummary
from splitbrain.harness.campaigns.output.markdown import format_github_annotations
from splitbrain.harness.campaigns.report import CampaignReport, summarize_groups
from splitbrain.harness.campaigns.upload import check_writable, upload_campaign
from splitbrain.harness.commands.output import COLOURS, Json, Results, as_json, console, print_coverage
from splitbrain.harness.reports.coverage_text import coverage_headline
from splitbrain.harness.run_dir import ResultsWriteError, relative_to_cwd
from splitbrain.harness.util.program import PROGRAM
from splitbrain.harness.util.progress import make_progress_reporter
from splitbrain.harness.util.text import format_count

HELP = """Run many combinations of builds, clusters, workloads, faults and seeds, as a TOML file lists them.

Failures with the same cause form one group, with a minimal example. Mark groups as known with `splitbrain triage`: then only new failures make the campaign fail.
After Ctrl-C or a crash, the same command continues where the campaign stopped.

The campaign's folder gets index.html, summary.md, junit.xml and runs.parquet. The index.html above it lists all runs.

Exit status: that of the worst outcome (as for `run`): violation, then infrastructure, inconclusive, pass. Known failures do not count.

Examples:
  splitbrain campaign campaigns/smoke.toml
  splitbrain campaign campaigns/nightly.toml --out my-results
  splitbrain campaign campaigns/nightly.toml --workers tcp://10.0.0.5:8786
"""


def command(
    file: Annotated[
        Path, typer.Argument(metavar="FILE", help="The file of the campaign, such as campaigns/smoke.toml.")
    ],
    out: Results = "results",
    fresh: Annotated[
        bool, typer.Option("--fresh", help="Start from the beginning instead of continuing an interrupted campaign.")
    ] = False,
    workers: Annotated[
        str,
        typer.Option(
            metavar="tcp://HOST:PORT", help="Run it on other machines, through this scheduler: see `worker --help`."
        ),
    ] = "",
    store: Annotated[
        str,
        typer.Option(
            metavar="URL",
            help="Also copy the results to a folder or to an s3://, gs://, az:// or sftp:// address. A bucket must exist.",
        ),
    ] = "",
    github: Annotated[
        bool,
        typer.Option(
            "--github", help="In a job of GitHub Actions: also print annotations, and write the summary of the job."
        ),
    ] = False,
    json: Json = False,
) -> None:
    campaign, place, screen = read_campaign(file), Path(out).absolute(), make_progress_reporter()
    if store:
        check_writable(store, screen.print_message)
    timeout = parse_duration_seconds(campaign.timeout, "timeout")
    elsewhere = closing(DaskPool(workers, place, screen.print_message, timeout)) if workers else nullcontext()
    with elsewhere as crew:
        night = run_campaign(campaign, file, place, screen, fresh=fresh, pool=crew)
    found = summarize_groups(night)
    # Ctrl-C: 1 if something new was proved, else 3, whatever else there was.
    outcome = night.outcome if night.ended or night.outcome == "violation" else "inconclusive"
    copied = ""
    try:
        copied = upload_campaign(night.folder, store, screen.print_message) if store else ""
    except ResultsWriteError as error:  # the campaign's findings still count
        screen.print_message(str(error))
        outcome = worst_outcome([outcome, "infrastructure"])
    if github:
        _annotate(night, found)
    if json:
        as_json(
            {
                "outcome": outcome,
                "campaign": str(night.folder),
                "ended": night.ended,
                "asked": night.metadata.planned_jobs or len(night.results.records),
                "groups": found,
                "seeds": night.results.runs,
                "runs": night.results.records,
                "compared": night.compared,
                "store": copied,
            }
        )
    else:
        _tell(night, found, outcome)
    raise typer.Exit(EXIT_STATUS[outcome])


def _tell(night: CampaignReport, found: list[GroupSummary], outcome: str) -> None:
    screen = console()
    screen.print(f"[{COLOURS[outcome]}]{outcome}[/]  {night.results.progress_text} done")
    for each in found:
        screen.print(f"{each.status:<11} {each.id}  {escape(each.title)}  ({format_count(each.runs, 'run')})")
    for compared in night.comparisons:
        screen.print(f"compared    {escape(compared.line)}")
    stores = coverage_by_store(night.results)
    print_coverage(f"{store}: {coverage_headline(coverage)}" for store, coverage in stores.items())
    if night.ended and any(each.status != KNOWN for each in found):
        screen.print(f"triage      {PROGRAM} triage {escape(relative_to_cwd(night.folder))}")
    if not night.ended:
        screen.print("to go on    type the same command again")
    screen.print(f"page        {escape(str(night.folder / 'index.html'))}")
    screen.print(f"summary     {escape(str(night.folder / 'summary.md'))}")
    screen.print(f"all runs    {escape(str(night.folder.parent / 'index.html'))}")


def _annotate(night: CampaignReport, found: list[GroupSummary]) -> None:
    """Annotations go to standard error: GitHub reads both, and standard output may be one JSON object."""
    for line in format_github_annotations(night, found):
        sys.stderr.write(f"{line}\n")
    if place := os.environ.get("GITHUB_STEP_SUMMARY"):
        with Path(place).open("a", encoding="utf-8") as file:
            file.write((night.folder / "summary.md").read_text(encoding="utf-8"))
