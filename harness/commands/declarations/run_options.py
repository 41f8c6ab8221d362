"""Declares the options of `splitbrain run`, some of which other commands use too."""

from __future__ import annotations

from typing import Annotated

import typer

from splitbrain.harness.config.chaos_strategies import STRATEGIES
from splitbrain.harness.defaults import MIN_RUN_SECONDS

LOWER_DEFAULT_NOTE = "The default is lower with roles or a protocol client."

# `rich_help_panel` starts a new section in `--help`. The options that follow are listed in the same section.
SystemOption = Annotated[
    str,
    typer.Option(
        rich_help_panel="What to test",
        help="The store: a name from `list systems`, or your adapter's file. splitbrain is the built-in Raft store.",
    ),
]
BuildOption = Annotated[
    str,
    typer.Option(
        help="The store's version. For the built-in Raft store: current, bug:NAME (see `list bugs`), git:REVISION or"
        " image:TAG. The adapter of any other store receives it as self.build."
    ),
]
SetOption = Annotated[
    list[str],
    typer.Option(
        "--set", metavar="NAME=VALUE", help="A setting that the adapter declares. Repeat the option to change several."
    ),
]
SkipAdapterCheckOption = Annotated[
    bool,
    typer.Option(
        "--skip-adapter-check",
        help="Use the adapter without checking it first, for example if the check rejects it wrongly."
        " The results mention this.",
    ),
]
ClusterOption = Annotated[
    str,
    typer.Option(
        rich_help_panel="Where it runs",
        help="local: processes. docker: containers. sim: the simulator, only for the built-in Raft store."
        " external: nodes that are already running.",
    ),
]
NodesOption = Annotated[
    str,
    typer.Option(
        metavar="N|ROLE=N,...",
        help="Number of nodes. For a store with roles, the counts to change, such as app=3,cache=2.",
    ),
]
NodeAddressesOption = Annotated[
    str, typer.Option(metavar="HOST:PORT,...", help="With --cluster external: the address of each node.")
]
OwnedHostsOption = Annotated[
    str,
    typer.Option(
        metavar="HOST,...",
        help="Repeat the external cluster's hosts to confirm that they are yours: they will receive load and faults.",
    ),
]
WorkloadOption = Annotated[
    str,
    typer.Option(
        metavar="NAME,...",
        rich_help_panel="Load",
        help="What the clients do: names from `list workloads`, or FILE.py for your own workload.",
    ),
]
ConsistencyOption = Annotated[
    str,
    typer.Option(
        metavar="LEVEL",
        help="Check this consistency model instead of the one that the adapter declares: linearizable,"
        " 'snapshot isolation', ... (see docs/reference/consistency.md).",
    ),
]
RateOption = Annotated[
    float, typer.Option(help=f"Operations per second. 0 means as many as the store can handle. {LOWER_DEFAULT_NOTE}")
]
ConcurrencyOption = Annotated[int, typer.Option(help=f"Number of clients. {LOWER_DEFAULT_NOTE}")]
SkipRequestsOption = Annotated[
    str, typer.Option(metavar="KIND,...", help="Never send these kinds of request, which `list requests` shows.")
]
VaryLoadOption = Annotated[
    str,
    typer.Option(
        metavar="ASPECT,...",
        help="What chaos varies on real nodes: rate, clients, keys, workloads, requests, all or none."
        " Default: whatever no other option sets.",
    ),
]
TimeOption = Annotated[
    float,
    typer.Option(
        "--time",
        help=f"Length of one run in seconds, at least {MIN_RUN_SECONDS:g}. A long search may raise the default.",
    ),
]
SeedOption = Annotated[
    int | None,
    typer.Option(
        help="The same seed gives the same operations and faults, but chaos on real nodes also depends on what earlier"
        " runs have tried. Default: a random seed, which is printed."
    ),
]
FaultsOption = Annotated[
    str,
    typer.Option(
        metavar="NAME,...",
        rich_help_panel="Faults",
        help="Types or kinds from `list faults`; or chaos, which combines them; or none. A fault can be"
        " aimed at a role or a node: kill:cache, pause:n2, partition:app/cache.",
    ),
]
ScheduleOption = Annotated[
    str,
    typer.Option(
        metavar="FILE",
        help="Take the faults from another run's schedule.json, or from a file that you write (docs/schedules.md).",
    ),
]
ScheduleVersionOption = Annotated[
    int,
    typer.Option(
        metavar="N",
        help="With named faults: 1 gives each seed the faults that it had up to release 1.2.",
    ),
]
StrategyOption = Annotated[
    str,
    typer.Option(help=f"With --cluster sim --faults chaos: {', '.join(STRATEGIES)}. Default: chosen by the seed."),
]
OtherBuildOption = Annotated[
    str, typer.Option(help="With --faults version: the build that nodes switch to while clients use the cluster.")
]
TestsOtherBuildOption = Annotated[
    bool,
    typer.Option(
        "--tests-other-build", help="Let `replay --build` and `bisect` replace the other build, not the first one."
    ),
]
SeedsOption = Annotated[
    str | None,
    typer.Option(metavar="A..B", rich_help_panel="Many runs", help="Make one run per seed, until the first violation."),
]
BudgetOption = Annotated[
    str | None,
    typer.Option(
        metavar="DURATION",
        help="Start new runs until the first violation or this time limit: 90 (seconds), 10m or 6h.",
    ),
]
JobsOption = Annotated[
    int,
    typer.Option(
        min=1,
        metavar="N",
        help="With --seeds or --budget on local or Docker nodes: how many runs to make at the same time.",
    ),
]
KeepGoingOption = Annotated[
    bool,
    typer.Option(
        "--keep-going",
        help="With --seeds or --budget on real nodes: continue after a violation, so that one bug cannot hide others.",
    ),
]
SkipExperimentsOption = Annotated[
    bool,
    typer.Option(
        "--skip-experiments",
        envvar="SPLITBRAIN_SKIP_EXPERIMENTS",
        help="Make no further runs on real nodes to find out which faults a new failure needs.",
    ),
]
SituationsOption = Annotated[
    bool,
    typer.Option("--situations", help="With --cluster sim: print which cases of the Raft protocol the runs covered."),
]
StopAtViolationOption = Annotated[
    bool,
    typer.Option(
        "--stop-at-violation",
        rich_help_panel="Results",
        help="Check the history during the run as well, and stop at the first violation.",
    ),
]
PropertiesOption = Annotated[bool, typer.Option("--promises", help="Also print whether each consensus property held.")]
BankDemoOption = Annotated[
    bool,
    typer.Option(
        "--story",
        help="With --workload bank: show step by step how two simultaneous withdrawals end, with and without a bug.",
    ),
]
FolderNameOption = Annotated[str, typer.Option(help="The folder below --out for this run.")]
