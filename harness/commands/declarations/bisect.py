"""Declares the help text and the options of `splitbrain bisect`."""

from typing import Annotated, NamedTuple

import typer

from splitbrain.harness.campaigns.compare.metric_catalog import METRIC_KEYS
from splitbrain.harness.commands.declarations.run_options import (
    ConcurrencyOption,
    FaultsOption,
    NodesOption,
    SetOption,
    SkipAdapterCheckOption,
    WorkloadOption,
)
from splitbrain.harness.commands.terminal_output import JsonOption, ResultsOption
from splitbrain.harness.defaults import (
    BUILTIN,
    DEFAULT_BISECTION_ERROR,
    DEFAULT_CONCURRENCY,
    DEFAULT_FAULTS,
    DEFAULT_NODES,
    DEFAULT_WORKLOADS,
)

HELP = """Find the commit that introduced a failure, even an intermittent one, or a slowdown.

With --run, the failing run is repeated on revisions between a good and a bad one. If that seldom fails, or does not fit
a revision, fresh seeds take over. A commit is named only once new runs of it and of its parent have confirmed it. With
--limit, each revision runs side by side with the good one, as in `compare`.

If the run is one of a campaign whose bisection of it is unfinished, the runs of that bisection count too.

Revisions that do not build or start are skipped. To bisect your own store, give its adapter a `repository`: see
docs/bisect.md.

Exit status: 0 the commit is found, 2 usage error or the ends are not good and bad, 3 interrupted, or several commits
are left, or the suspect may be innocent.

Examples:
  splitbrain bisect --good HEAD~20 --bad HEAD --run latest-violation
  splitbrain bisect --good v1.2 --bad main --run my_store-stale-read/scenario.json
  splitbrain bisect --good v1.2 --bad main --limit p50=10% --system my_store.py
"""
RunOption = Annotated[
    str,
    typer.Option(
        help="The run that failed: its folder or name, `latest-violation`, or a scenario file.", show_default=False
    ),
]
LimitOption = Annotated[
    str,
    typer.Option(
        metavar="FIGURE=P%,...",
        help="Instead of --run: find the first commit that is worse than the good one by more than this."
        f" The figures are {', '.join(METRIC_KEYS)}.",
        show_default=False,
    ),
]
BisectClusterOption = Annotated[
    str,
    typer.Option(
        help="Where the nodes run: sim, local or docker. Default: the run's own cluster, or else local.",
        show_default=False,
    ),
]
JobsOption = Annotated[
    int | None,
    typer.Option(min=1, help="How many replays to make at the same time. By default, the first one's CPU use decides."),
]
BisectSystemOption = Annotated[
    str,
    typer.Option(rich_help_panel="With --limit", help="Your adapter's file. splitbrain is the built-in Raft store."),
]
BisectTimeOption = Annotated[
    float, typer.Option("--time", help="Length of each run in seconds.", show_default="10, or 15 with faults")
]


class BisectArgs(NamedTuple):
    context: typer.Context
    good: Annotated[str, typer.Option(help="A revision without the failure or the slowdown, such as HEAD~20.")]
    bad: Annotated[str, typer.Option(help="A later revision with it, such as HEAD.")]
    run: RunOption = ""
    limit: LimitOption = ""
    cluster: BisectClusterOption = ""
    error: Annotated[float, typer.Option(help="The accepted probability of naming the wrong commit.")] = (
        DEFAULT_BISECTION_ERROR
    )
    jobs: JobsOption = None
    out: ResultsOption = "results"
    json: JsonOption = False
    system: BisectSystemOption = BUILTIN
    options: SetOption = []
    nodes: NodesOption = str(DEFAULT_NODES)
    workload: WorkloadOption = ",".join(DEFAULT_WORKLOADS)
    concurrency: ConcurrencyOption = DEFAULT_CONCURRENCY
    faults: FaultsOption = ",".join(DEFAULT_FAULTS)
    seconds: BisectTimeOption = 0.0
    skip_adapter_check: SkipAdapterCheckOption = False
