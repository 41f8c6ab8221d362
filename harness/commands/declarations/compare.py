"""Declares the help text and the options of `splitbrain compare`."""

from pathlib import Path
from typing import Annotated, NamedTuple

import typer

from splitbrain.harness.campaigns.compare.metric_catalog import METRIC_KEYS
from splitbrain.harness.commands.declarations.run_options import (
    ConcurrencyOption,
    FaultsOption,
    NodesOption,
    SetOption,
    SkipAdapterCheckOption,
    SystemOption,
    WorkloadOption,
)
from splitbrain.harness.commands.terminal_output import JsonOption, ResultsOption
from splitbrain.harness.defaults import (
    BUILTIN,
    DEFAULT_CLUSTER,
    DEFAULT_CONCURRENCY,
    DEFAULT_FAULTS,
    DEFAULT_NODES,
    DEFAULT_RESULTS_FOLDER,
    DEFAULT_WORKLOADS,
)

HELP = """Compare two builds or settings of a store under the same load and faults.

Both builds run at the same time, with the same seeds and faults. Before the faults start, their clients take turns. The
verdict says whether B is slower, and how small a difference the runs could have detected. A table lists outcomes,
latencies, throughput, CPU time and more, each with a confidence interval. In 19 of 20 comparisons, all intervals
contain the true value.

A violation counts against B once chance is ruled out. Until then, further runs ask whether A has it too. With --seeds,
there are no further runs, and one violation of B is enough if A has none.

Exit status: 0 B is within every limit and has no new violation, 1 B has a violation that A has never or far less
often, or is worse than --limit allows, 3 undecided or interrupted.

Examples:
  splitbrain compare current bug:read-without-quorum
  splitbrain compare git:HEAD~20 current --seeds 40 --limit p99=20%
  splitbrain compare git:HEAD~1 current --faults none --see 2% --seeds 60
  splitbrain compare git:HEAD~1 current --known known.toml
  splitbrain compare sync=yes sync=no --system my_store.py --faults power
  splitbrain compare image:store:1.4 image:store:1.5 --cluster docker --json
"""
LimitOption = Annotated[
    str,
    typer.Option(
        metavar="P%|FIGURE=P%,...",
        help="Exit with 1 if B is worse than A by more than this, in any figure or in the named ones:"
        f" {', '.join(METRIC_KEYS)}.",
    ),
]
ComparisonClusterOption = Annotated[
    str, typer.Option(help="Where the nodes run: local, docker, or sim (only for the built-in Raft store).")
]
ComparisonRateOption = Annotated[
    float | None,
    typer.Option(help="Operations per second under faults.", show_default="a quarter of each build's throughput"),
]
ComparisonTimeOption = Annotated[
    float, typer.Option("--time", help="Length of each run in seconds.", show_default="15, and more for a slow store")
]
ComparisonSeedsOption = Annotated[
    str | None,
    typer.Option(
        help="Number of seeds (N means 1..N), or a range A..B. All of them are run, unless --see is given too.",
        show_default="up to 12, or 60 pairs to decide a violation",
    ),
]
KnownOption = Annotated[
    Path | None,
    typer.Option(
        metavar="FILE",
        help="The known failures, as `triage` writes them. They count against B only if it has them more often.",
    ),
]
TargetDifferenceOption = Annotated[
    str | None,
    typer.Option(metavar="P%", help="Stop once the runs could detect a difference of this size.", show_default="5%"),
]


class CompareArgs(NamedTuple):
    context: typer.Context
    a: Annotated[
        str, typer.Argument(metavar="A", help="The baseline build, as in `run --build`, or a setting as NAME=VALUE.")
    ]
    b: Annotated[str, typer.Argument(metavar="B", help="The build or value that may be better or worse.")]
    system: SystemOption = BUILTIN
    options: SetOption = []
    skip_adapter_check: SkipAdapterCheckOption = False
    cluster: ComparisonClusterOption = DEFAULT_CLUSTER
    nodes: NodesOption = str(DEFAULT_NODES)
    workload: WorkloadOption = ",".join(DEFAULT_WORKLOADS)
    rate: ComparisonRateOption = None
    concurrency: ConcurrencyOption = DEFAULT_CONCURRENCY
    seconds: ComparisonTimeOption = 0.0
    faults: FaultsOption = ",".join(DEFAULT_FAULTS)
    seeds: ComparisonSeedsOption = None
    see: TargetDifferenceOption = None
    until_clear: Annotated[bool, typer.Option("--until-clear", help="The same as --see 5%.")] = False
    limit: LimitOption = ""
    out: ResultsOption = DEFAULT_RESULTS_FOLDER
    json: JsonOption = False
    known: KnownOption = None
