"""Implements `splitbrain compare`, which runs two builds with the same seeds and faults, and compares their metrics."""

from __future__ import annotations

from pathlib import Path

import typer
from msgspec.structs import replace
from rich.markup import escape
from rich.table import Column, Table

from splitbrain.harness.campaigns.compare.comparison_result import Comparison, format_comparison_table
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
from splitbrain.harness.commands.declarations.compare import CompareArgs
from splitbrain.harness.commands.given_options import find_settings_given_by_user
from splitbrain.harness.commands.terminal_output import (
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
from splitbrain.harness.defaults import DEFAULT_NODES, DEFAULT_RATE
from splitbrain.harness.diagnosis.findings import EXIT_STATUS
from splitbrain.harness.diagnosis.marks import KnownFailure
from splitbrain.harness.faults.catalog import expand_short_fault_name
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import make_progress_reporter


def compare_store_builds(args: CompareArgs) -> None:
    node_counts = parse_node_counts(args.nodes)
    plan = Plan(
        system=args.system,
        options=tuple(args.options),
        cluster=args.cluster,
        nodes=node_counts.total_or(DEFAULT_NODES),
        role_counts=node_counts.by_role,
        faults=tuple(map(expand_short_fault_name, split_comma_option(args.faults))),
        seconds=args.seconds,
        concurrency=args.concurrency,
        out=str(Path(args.out).absolute()),
        skip_adapter_check=args.skip_adapter_check,
    )
    plan = record_settings_given_by_user(
        copy_spec_with_workloads(plan, split_comma_option(args.workload)), find_settings_given_by_user(args.context)
    )
    if (rate := args.rate) is None:
        # The user gave no --rate. Some comparisons measure the throughput of both builds before the faults start. For
        # those, use the special value 0, which means "derive the request rate from that measurement". All other
        # comparisons use the default rate.
        rate = 0.0 if should_alternate_load_between_builds(plan) else DEFAULT_RATE
    spec = ComparisonSpec(
        plan=replace(plan, rate=rate),
        a=args.a,
        b=args.b,
        seeds=DEFAULT_SEEDS if args.seeds is None else _parse_seed_count_or_range(args.seeds),
        limits=parse_performance_limits(args.limit),
        target_difference=DEFAULT_TARGET_DIFFERENCE if args.see is None else _parse_target_difference(args.see),
        stop_early=args.seeds is None or args.see is not None or args.until_clear,
        spare_seeds=DEFAULT_SPARE_SEEDS if args.seeds is None else (),
        known=_read_marks(args.known) if args.known else (),
    )
    progress = make_progress_reporter()
    comparison = compare_builds(recognize_settings(spec, progress), progress)
    if args.json:
        print_json(comparison)
    else:
        _print_comparison(comparison)
    if args.skip_adapter_check:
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
