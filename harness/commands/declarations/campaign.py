"""Declares the help text and the options of `splitbrain campaign`."""

from pathlib import Path
from typing import Annotated, NamedTuple

import typer

from splitbrain.harness.commands.declarations.run_options import SkipExperimentsOption
from splitbrain.harness.commands.terminal_output import JsonOption, ResultsOption

HELP = """Run many combinations of builds, clusters, workloads, faults and seeds, as listed in a TOML file.

Each failure is listed once, with its best example. Mark failures as known with `splitbrain triage`, so that only new
ones make the campaign fail. If the store has a repository, the campaign bisects them. After Ctrl-C or a crash, the same
command resumes the campaign.

The campaign's folder gets index.html, summary.md, junit.xml and runs.parquet. The index.html in its parent folder lists
all runs.

Exit status: as for `run`, by the worst outcome: violation, then infrastructure, inconclusive, pass. Known failures do
not count unless they have become much more frequent, and neither do a few fresh seeds that were not tested enough.
A new failure that is unexplained, such as a hung restart, is inconclusive.

Examples:
  splitbrain campaign nightly.toml
  splitbrain campaign nightly.toml --out my-results
  splitbrain campaign nightly.toml --system etcd,zookeeper --jobs 2
  splitbrain campaign nightly.toml --workers tcp://10.0.0.5:8786
"""
SystemsOption = Annotated[
    str | None,
    typer.Option(
        metavar="NAME,...",
        help="Run only these systems of the file, as a campaign with a folder of its own."
        " An adapter's file is named without its folder and .py.",
    ),
]
JobsOption = Annotated[
    int | None,
    typer.Option(min=1, help="How many runs to make at the same time. By default, the first run's CPU use decides."),
]
WorkersOption = Annotated[
    str,
    typer.Option(metavar="tcp://HOST:PORT", help="Run on other machines, through this scheduler. See `worker --help`."),
]
StoreOption = Annotated[
    str,
    typer.Option(
        metavar="URL",
        help="Also copy the results to a folder, or to an s3://, gs://, az:// or sftp:// address."
        " A bucket must already exist.",
    ),
]


class CampaignArgs(NamedTuple):
    file: Annotated[Path, typer.Argument(metavar="FILE", help="The campaign's file; see docs/campaigns.md.")]
    out: ResultsOption = "results"
    fresh: Annotated[
        bool, typer.Option("--fresh", help="Start from the beginning instead of resuming an interrupted campaign.")
    ] = False
    system: SystemsOption = None
    jobs: JobsOption = None
    workers: WorkersOption = ""
    store: StoreOption = ""
    github: Annotated[
        bool, typer.Option("--github", help="For GitHub Actions: also print annotations, and write the job summary.")
    ] = False
    skip_experiments: SkipExperimentsOption = False
    json: JsonOption = False
