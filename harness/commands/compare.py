"""Implements `splitbrain compare`, which runs two builds with the same seeds and faults, and compares their metrics."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer
from msgspec.structs import replace
from rich.markup import escape
from rich.table import Column, Table

from splitbrain.harness.campaigns.compare.comparison_result import METRIC_KEYS, Comparison, format_comparison_table
from splitbrain.harness.campaigns.compare.paired_runs import (
    DEFAULT_SEEDS,
    DEFAULT_SPARE_SEEDS,
    DEFAULT_TARGET_DIFFERENCE,
    PERCENT_PATTERN,
    ComparisonSpec,
    compare_builds,
    parse_performance_limits,
    recognize_settings,
    should_alternate_load_between_builds,
)
from splitbrain.harness.campaigns.known_failures import read_known_failures
from splitbrain.harness.campaigns.mark_typos import find_typos_in_signatures
from splitbrain.harness.commands.run_options import (
    DEFAULT_FAULTS,
    DEFAULT_PLAN,
    DEFAULT_WORKLOADS,
    ConcurrencyOption,
    FaultsOption,
    NodesOption,
    SetOption,
    SkipAdapterCheckOption,
    SystemOption,
    WorkloadOption,
    find_settings_given_by_user,
)
from splitbrain.harness.commands.terminal_output import (
    JsonOption,
    ResultsOption,
    make_stdout_console,
    print_json,
    print_lines_with_label,
    print_notice,
    print_plain,
    print_verdict,
    split_comma_option,
)
from splitbrain.harness.config.node_counts import parse_node_counts
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.spec import (
    ADAPTER_CHECK_SKIPPED_WARNING,
    copy_spec_with_workloads,
    parse_seed_range,
    record_settings_given_by_user,
)
from splitbrain.harness.diagnosis.findings import EXIT_STATUS
from splitbrain.harness.diagnosis.marks import KnownFailure
from splitbrain.harness.faults.catalog import expand_short_fault_name
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import make_progress_reporter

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


def compare_store_builds(
    context: typer.Context,
    a: Annotated[
        str, typer.Argument(metavar="A", help="The baseline build, as in `run --build`, or a setting as NAME=VALUE.")
    ],
    b: Annotated[str, typer.Argument(metavar="B", help="The build or value that may be better or worse.")],
    system: SystemOption = DEFAULT_PLAN.system,
    options: SetOption = [],  # noqa: B006
    skip_adapter_check: SkipAdapterCheckOption = False,
    cluster: ComparisonClusterOption = DEFAULT_PLAN.cluster,
    nodes: NodesOption = str(DEFAULT_PLAN.nodes),
    workload: WorkloadOption = DEFAULT_WORKLOADS,
    rate: ComparisonRateOption = None,
    concurrency: ConcurrencyOption = DEFAULT_PLAN.concurrency,
    seconds: ComparisonTimeOption = 0.0,
    faults: FaultsOption = DEFAULT_FAULTS,
    seeds: ComparisonSeedsOption = None,
    see: TargetDifferenceOption = None,
    until_clear: Annotated[bool, typer.Option("--until-clear", help="The same as --see 5%.")] = False,
    limit: LimitOption = "",
    out: ResultsOption = DEFAULT_PLAN.out,
    json: JsonOption = False,
    known: KnownOption = None,
) -> None:
    node_counts = parse_node_counts(nodes)
    plan = Plan(
        system=system,
        options=tuple(options),
        cluster=cluster,
        nodes=node_counts.total_or(DEFAULT_PLAN.nodes),
        role_counts=node_counts.by_role,
        faults=tuple(map(expand_short_fault_name, split_comma_option(faults))),
        seconds=seconds,
        concurrency=concurrency,
        out=str(Path(out).absolute()),
        skip_adapter_check=skip_adapter_check,
    )
    plan = record_settings_given_by_user(
        copy_spec_with_workloads(plan, split_comma_option(workload)), find_settings_given_by_user(context)
    )
    if rate is None:
        # The user gave no --rate. Some comparisons measure the throughput of both builds before the faults start. For
        # those, use the special value 0, which means "derive the request rate from that measurement". All other
        # comparisons use the default rate.
        rate = 0.0 if should_alternate_load_between_builds(plan) else DEFAULT_PLAN.rate
    spec = ComparisonSpec(
        plan=replace(plan, rate=rate),
        a=a,
        b=b,
        seeds=DEFAULT_SEEDS if seeds is None else _parse_seed_count_or_range(seeds),
        limits=parse_performance_limits(limit),
        target_difference=DEFAULT_TARGET_DIFFERENCE if see is None else _parse_target_difference(see),
        stop_early=seeds is None or see is not None or until_clear,
        spare_seeds=DEFAULT_SPARE_SEEDS if seeds is None else (),
        known=_read_marks(known) if known else (),
    )
    progress = make_progress_reporter()
    comparison = compare_builds(recognize_settings(spec, progress), progress)
    if json:
        print_json(comparison)
    else:
        _print_comparison(comparison)
    if skip_adapter_check:
        print_notice(ADAPTER_CHECK_SKIPPED_WARNING)
    # An interrupted comparison is inconclusive, unless it has already shown that the tested build fails.
    if comparison.interrupted and comparison.outcome != Outcome.VIOLATION:
        raise typer.Exit(EXIT_STATUS[Outcome.INCONCLUSIVE])
    raise typer.Exit(EXIT_STATUS[comparison.outcome])


def _read_marks(file: Path) -> tuple[KnownFailure, ...]:
    if not file.exists():
        raise UsageError(f"--known must be a file of known failures, but {file} does not exist")
    marks = read_known_failures(file)
    for warning in find_typos_in_signatures(marks):
        print_notice(warning)
    return marks


def _parse_target_difference(text: str) -> float:
    match = PERCENT_PATTERN.fullmatch(text.strip())
    if match is None or not float(match[1]):
        raise UsageError(f"--see must be a difference like 5%, above 0, not {text!r}")
    return float(match[1]) / 100


def _parse_seed_count_or_range(text: str) -> range:
    if ".." in text:
        return parse_seed_range(text)
    if not text.isdecimal() or int(text) < 1:
        raise UsageError(f"--seeds must be a number (1 or more) or a range A..B, not {text!r}")
    return parse_seed_range(f"1..{text}")


def _print_comparison(comparison: Comparison) -> None:
    (_, build_a, build_b, *other_headings), *rows = format_comparison_table(comparison, brief=True)
    # The builds' names get their own lines, because the table would truncate long names.
    print_plain(f"{build_a}\n{build_b}")
    columns = [Column(heading, no_wrap=True) for heading in ("A", "B", *other_headings)]
    table = Table("", *columns, box=None, pad_edge=False)
    for row in rows:
        table.add_row(*map(escape, row))
    make_stdout_console().print(table)
    if "detectable" in other_headings:
        print_plain("detectable: the smallest difference that four of five such comparisons would show")
    print_verdict(comparison.verdict, comparison.lines[0], comparison.lines[1:])
    if not comparison.same_schedules:
        print_plain("in some pairs the faults differed in timing, target or number, since they adapt to each cluster")
    print_lines_with_label("report", f"{comparison.folder}/compare.html")
