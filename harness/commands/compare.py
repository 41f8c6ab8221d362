"""`splitbrain compare`: the same seeds and schedules on two builds, and one table."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer
from msgspec.structs import replace
from rich.markup import escape
from rich.table import Column, Table

from splitbrain.harness.analysis.findings import EXIT_STATUS
from splitbrain.harness.campaigns.compare.result import METRIC_KEYS, Comparison, format_comparison_table
from splitbrain.harness.campaigns.compare.run import (
    DEFAULT_SEEDS,
    DEFAULT_TARGET_DIFFERENCE,
    PERCENT,
    ComparisonSpec,
    compare_builds,
    parse_limits,
    takes_turns,
)
from splitbrain.harness.commands import run
from splitbrain.harness.commands.output import COLOURS, Json, Results, as_json, console, say, split
from splitbrain.harness.commands.run import (
    Clients,
    Faults,
    Nodes,
    Set,
    SkipAdapterCheck,
    System,
    Workloads,
    named_fields,
)
from splitbrain.harness.config.plan import (
    ADAPTER_CHECK_SKIPPED_WARNING,
    Plan,
    mark_explicit_fields,
    parse_seed_range,
    with_workloads,
)
from splitbrain.harness.faults.catalog import qualify_fault_name
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import make_progress_reporter

HELP = """Compare two builds of a store under the same load and faults.

Both builds run at the same time, with the same seeds and faults; before the faults their clients take turns. One sentence says which build is better, and how
small a difference the runs could have shown. A table has outcomes, latencies, throughput, processor time and more, each with its interval; in 19 of 20
comparisons all intervals are right.

Exit status: 0 B keeps every limit and has no new violation, 1 B has a violation that A does not have, or is worse than --limit allows, 3 the runs do not decide it, or Ctrl-C.

Examples:
  splitbrain compare current bug:read-without-quorum
  splitbrain compare git:HEAD~20 current --seeds 40 --limit p99=20%
  splitbrain compare git:HEAD~1 current --faults none --see 2% --seeds 60
  splitbrain compare image:store:1.4 image:store:1.5 --cluster docker --json
"""

DEFAULTS = Plan()

Limit = Annotated[
    str,
    typer.Option(
        metavar="P%|FIGURE=P%,...",
        help=f"Exit with 1 if B is worse than A by more than this, in any figure or in the named ones: {', '.join(METRIC_KEYS)}.",
    ),
]


def command(
    context: typer.Context,
    a: Annotated[str, typer.Argument(metavar="A", help="The build to compare with, as in `run --build`.")],
    b: Annotated[str, typer.Argument(metavar="B", help="The build that may be better or worse.")],
    system: System = DEFAULTS.system,
    options: Set = [],  # noqa: B006
    skip_adapter_check: SkipAdapterCheck = False,
    cluster: Annotated[
        str,
        typer.Option(help="Where the nodes run: local, docker, or sim, which is for the built-in Raft store only."),
    ] = DEFAULTS.cluster,
    nodes: Nodes = DEFAULTS.nodes,
    workload: Workloads = run.USUAL_WORKLOADS,
    rate: Annotated[
        float | None,
        typer.Option(help="Operations per second under faults.", show_default="a quarter of what a build can answer"),
    ] = None,
    concurrency: Clients = DEFAULTS.concurrency,
    seconds: Annotated[
        float, typer.Option("--time", help="Seconds of each run.", show_default="15, and more for a slow store")
    ] = 0.0,
    faults: Faults = run.USUAL_FAULTS,
    seeds: Annotated[
        str | None,
        typer.Option(
            help="Number of seeds (N means 1..N), or a range A..B. All of them are run, unless --see is given, too.",
            show_default="up to 12",
        ),
    ] = None,
    see: Annotated[
        str | None,
        typer.Option(metavar="P%", help="Stop once a difference of this size would show.", show_default="5%"),
    ] = None,
    until_clear: Annotated[bool, typer.Option("--until-clear", help="The same as --see 5%.")] = False,
    limit: Limit = "",
    out: Results = DEFAULTS.out,
    json: Json = False,
) -> None:
    plan = Plan(
        system=system,
        options=tuple(options),
        cluster=cluster,
        nodes=nodes,
        faults=tuple(map(qualify_fault_name, split(faults))),
        seconds=seconds,
        concurrency=concurrency,
        out=str(Path(out).absolute()),
        skip_adapter_check=skip_adapter_check,
    )
    plan = mark_explicit_fields(with_workloads(plan, split(workload)), named_fields(context))
    usual_rate = 0.0 if takes_turns(plan) else DEFAULTS.rate
    question = ComparisonSpec(
        plan=replace(plan, rate=usual_rate if rate is None else rate),
        a=a,
        b=b,
        seeds=DEFAULT_SEEDS if seeds is None else _chosen(seeds),
        limits=parse_limits(limit),
        target_difference=DEFAULT_TARGET_DIFFERENCE if see is None else _size(see),
        stop_early=seeds is None or see is not None or until_clear,
    )
    result = compare_builds(question, make_progress_reporter())
    as_json(result) if json else _tell(result)
    if skip_adapter_check:
        say(ADAPTER_CHECK_SKIPPED_WARNING)
    # Ctrl-C: 1 if B was already shown to be worse, else 3.
    outcome = "inconclusive" if result.interrupted and result.outcome != "violation" else result.outcome
    raise typer.Exit(EXIT_STATUS[outcome])


def _size(text: str) -> float:
    number = PERCENT.fullmatch(text.strip())
    if number is None or not float(number[1]):
        raise UsageError(f"--see must be a difference like 5%, above 0, not {text!r}")
    return float(number[1]) / 100


def _chosen(text: str) -> range:
    if ".." in text:
        return parse_seed_range(text)
    if not text.isdecimal() or int(text) < 1:
        raise UsageError(f"--seeds must be a number (1 or more) or a range A..B, not {text!r}")
    return parse_seed_range(f"1..{text}")


def _tell(result: Comparison) -> None:
    screen = console()
    (_, a, b, *head), *rows = format_comparison_table(result, brief=True)
    screen.print(escape(f"{a}\n{b}"))
    table = Table("", *(Column(word, no_wrap=True) for word in ("A", "B", *head)), box=None, pad_edge=False)
    for row in rows:
        table.add_row(*(escape(word) for word in row))
    screen.print(table)
    screen.print(f"[{COLOURS[result.outcome]}]{result.outcome}[/]  {escape(result.message)}")
    if not result.same_schedules:
        screen.print("in some pairs the two builds did not get the same faults")
    screen.print(f"report      {escape(result.folder)}/compare.html")
