"""`splitbrain run`: one run, or many seeds until the first violation."""

from __future__ import annotations

import secrets
import shlex
import sys
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Annotated, NoReturn

import msgspec
import typer
from rich.markup import escape
from rich.table import Table

from splitbrain.harness.adapters.consistency_levels import parse_consistency_model
from splitbrain.harness.adapters.return_values import OPENING_BALANCE
from splitbrain.harness.analysis.findings import EXIT_STATUS, format_tally, sort_root_causes_first, worst_outcome
from splitbrain.harness.analysis.legacy import is_interrupted, load_stored_findings
from splitbrain.harness.campaigns.seed_search import reconcile_rerun, search_seeds
from splitbrain.harness.commands.budget import parse_budget_seconds
from splitbrain.harness.commands.output import (
    COLOURS,
    Json,
    Results,
    as_json,
    console,
    print_client_errors,
    print_coverage,
    split,
    tell_causes,
)
from splitbrain.harness.commands.run_series import group_violations, run_series
from splitbrain.harness.config.chaos_strategies import STRATEGIES
from splitbrain.harness.config.plan import (
    ADAPTER_CHECK_SKIPPED_WARNING,
    FIELDS_DRAWN_BY_CHAOS,
    MAX_SEEDS,
    Plan,
    mark_explicit_fields,
    parse_seed_range,
    validate_plan,
    with_workloads,
)
from splitbrain.harness.demos.bank import BANK_WORKLOAD, BUGGY_BANK_BUILD, WITHDRAWALS, run_bank_demo
from splitbrain.harness.failures.replay import plan_with_schedule_file
from splitbrain.harness.faults.catalog import qualify_fault_name
from splitbrain.harness.reports.coverage_text import coverage_lines
from splitbrain.harness.reports.format_findings import describe_signature, verdict_lines
from splitbrain.harness.reports.rule_descriptions import find_violated_rule
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.run_report import VISUALISER_FILE
from splitbrain.harness.reports.violation_causes import explain_violation_causes
from splitbrain.harness.run_dir import ResultsWriteError, relative_to_cwd, require_writable_results_dir
from splitbrain.harness.runner.other_revision import delegate_to_revision, is_other_revision
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.sim.coverage.counters import Coverage, coverage_rows
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.program import PROGRAM
from splitbrain.harness.util.progress import make_progress_reporter
from splitbrain.harness.util.text import PROPERTY_STATUS_LABELS, format_count, join_with_and

HELP = """Test a store under load and faults, and decide whether it stayed linearizable.

Without options it tests the built-in Raft store for 30 seconds: five nodes as local processes, 40 clients, partitions and kills. Then it prints the
outcome, the path of the report, and the command that repeats the run. To test your own store, begin with `splitbrain new`.

Exit status: 0 pass, 1 violation, 2 wrong usage, 3 inconclusive, 4 infrastructure (nodes did not start, or the machine ended one).

Examples:
  splitbrain run
  splitbrain run --system my_store.py --nodes 3 --faults partition
  splitbrain run --system my_store.py --faults chaos --budget 10m
  splitbrain run --system my_store.py --faults chaos --budget 6h --keep-going
  splitbrain run --build bug:read-without-quorum --seeds 1..10
  splitbrain run --cluster docker --faults partition,kill,pause --time 60
  splitbrain run --cluster sim --faults chaos --seeds 1..100000 --budget 60
  splitbrain run --workload bank --story
"""

DEFAULTS = Plan()
STORY = {"workload", "story", "json"}  # the options that a story takes

USUAL_WORKLOADS, USUAL_FAULTS = ",".join(DEFAULTS.workloads), ",".join(DEFAULTS.faults)

# The first option of a group names it.
System = Annotated[
    str,
    typer.Option(
        rich_help_panel="What to test",
        help="The store: a name from `list systems`, or the file of your adapter. splitbrain is the built-in Raft store.",
    ),
]
BuildOf = Annotated[
    str,
    typer.Option(
        help="Its version. Of the built-in Raft store: current, bug:NAME (see `list bugs`), git:REVISION or image:TAG. The adapter of another store gets it as self.build."
    ),
]
Set = Annotated[
    list[str],
    typer.Option(
        "--set", metavar="NAME=VALUE", help="A setting that the adapter declares. Repeat the option to change several."
    ),
]
SkipAdapterCheck = Annotated[
    bool,
    typer.Option(
        "--skip-adapter-check",
        help="Use the adapter without checking it first, for example if the check refuses it wrongly. The results say so.",
    ),
]
Where = Annotated[
    str,
    typer.Option(
        rich_help_panel="Where it runs",
        help="local: processes. docker: containers. sim: simulated time, for the built-in Raft store only. elsewhere: nodes that run already.",
    ),
]
Nodes = Annotated[int, typer.Option(help="Number of nodes.")]
At = Annotated[str, typer.Option(metavar="HOST:PORT,...", help="With --cluster elsewhere: the address of each node.")]
IOwn = Annotated[
    str,
    typer.Option(
        metavar="HOST,...",
        help="The hosts of --at once more, to confirm that they are yours: load and faults go there.",
    ),
]
Workloads = Annotated[
    str,
    typer.Option(
        rich_help_panel="Load",
        help="What clients do: names from `list workloads`, comma-separated, or FILE.py for your own.",
    ),
]
Consistency = Annotated[
    str,
    typer.Option(
        metavar="LEVEL",
        help="Judge by this instead of what the adapter promises: linearizable, 'snapshot isolation', ... (see docs/systems.md).",
    ),
]
Rate = Annotated[float, typer.Option(help="Operations per second; 0: as many as the store answers.")]
Clients = Annotated[int, typer.Option(help="Number of clients.")]
Seconds = Annotated[float, typer.Option("--time", help="Length of one run in seconds.")]
Seed = Annotated[
    int | None,
    typer.Option(
        help="The same seed gives the same operations and faults, but chaos on real nodes also depends on what earlier"
        " runs have tried. Default: a random one, which is printed."
    ),
]
Faults = Annotated[
    str,
    typer.Option(
        rich_help_panel="Faults",
        help="Names or kinds from `list faults`, comma-separated; chaos, which combines them; or none.",
    ),
]
Schedule = Annotated[
    str, typer.Option(metavar="FILE", help="Repeat the faults of another run, from its schedule.json, on any cluster.")
]
Strategy = Annotated[
    str,
    typer.Option(help=f"With --cluster sim --faults chaos: {', '.join(STRATEGIES)}. Default: drawn from the seed."),
]
OtherBuild = Annotated[
    str, typer.Option(help="With --faults version: the build to which nodes change while clients use the cluster.")
]
Seeds = Annotated[
    str | None,
    typer.Option(metavar="A..B", rich_help_panel="Many runs", help="One run per seed, until the first violation."),
]
Budget = Annotated[
    str | None,
    typer.Option(
        metavar="DURATION",
        help="Make runs until the first violation, but start none after this time: 90 (seconds), 10m or 6h.",
    ),
]
KeepGoing = Annotated[
    bool,
    typer.Option(
        "--keep-going",
        help="With --seeds or --budget on real nodes: go on after a violation, so that one bug cannot hide others.",
    ),
]
Situations = Annotated[
    bool,
    typer.Option("--situations", help="With --cluster sim: list which situations of the protocol the runs reached."),
]
Stop = Annotated[
    bool,
    typer.Option(
        "--stop-at-violation",
        rich_help_panel="Results",
        help="Check the history during the run as well, and stop at the first violation.",
    ),
]
Properties = Annotated[
    bool, typer.Option("--promises", help="Also print for each property of consensus whether it was kept.")
]
Story = Annotated[
    bool,
    typer.Option(
        "--story",
        help="With --workload bank: print step by step how two withdrawals at the same time end, with and without a bug.",
    ),
]
Name = Annotated[str, typer.Option(help="The folder below --out for this run.")]


def command(
    context: typer.Context,
    system: System = DEFAULTS.system,
    build: BuildOf = DEFAULTS.build,
    options: Set = [],  # noqa: B006
    skip_adapter_check: SkipAdapterCheck = False,
    cluster: Where = DEFAULTS.cluster,
    nodes: Nodes = DEFAULTS.nodes,
    at: At = "",
    i_own: IOwn = "",
    workload: Workloads = USUAL_WORKLOADS,
    consistency: Consistency = "",
    rate: Rate = DEFAULTS.rate,
    concurrency: Clients = DEFAULTS.concurrency,
    seconds: Seconds = DEFAULTS.seconds,
    seed: Seed = None,
    faults: Faults = USUAL_FAULTS,
    schedule: Schedule = "",
    strategy: Strategy = "",
    other_build: OtherBuild = "",
    seeds: Seeds = None,
    budget: Budget = None,
    keep_going: KeepGoing = False,
    situations: Situations = False,
    stop_at_violation: Stop = DEFAULTS.stop_at_violation,
    promises: Properties = False,
    story: Story = False,
    out: Results = DEFAULTS.out,
    name: Name = DEFAULTS.name,
    json: Json = False,
) -> None:
    if story:
        _tell_story(_given(context, list(context.params)), workload, json=json)
    _check_combination(_given(context, list(context.params)), cluster, schedule)
    budget_s = parse_budget_seconds(budget)
    first = secrets.randbelow(2**31) if seed is None else seed
    plan = with_workloads(
        Plan(
            system=system,
            cluster=cluster,
            nodes=len(split(at)) or nodes,
            at=split(at),
            i_own=split(i_own),
            faults=tuple(map(qualify_fault_name, split(faults))),
            seconds=seconds,
            rate=rate,
            concurrency=concurrency,
            seed=first,
            build=build,
            options=tuple(options),
            other_build=other_build,
            out=out,
            name=name,
            strategy=strategy,
            promises=parse_consistency_model(consistency) if consistency else DEFAULTS.promises,
            stop_at_violation=stop_at_violation,
            skip_adapter_check=skip_adapter_check,
        ),
        split(workload),
    )
    plan = mark_explicit_fields(plan, named_fields(context))
    plan = validate_plan(plan_with_schedule_file(plan, schedule) if schedule else plan)
    if seeds is None and budget is None:
        _once(plan, json=json, with_promises=promises)
    chosen = range(first, MAX_SEEDS) if seeds is None else parse_seed_range(seeds)
    if plan.cluster == "sim":
        _hunt(plan, chosen, budget_s, json=json, situations=situations)
    _several(plan, chosen, budget_s, json=json, keep_going=keep_going)


def _check_combination(given: Collection[str], cluster: str, schedule: str) -> None:
    """Raises `UsageError` if the given options contradict each other."""
    if "seed" in given and "seeds" in given:
        raise UsageError("--seed and --seeds cannot be combined: give one of the two")
    if schedule and "faults" in given:
        raise UsageError("--faults and --schedule cannot be combined: give one of the two")
    if "keep_going" in given and "seeds" not in given and "budget" not in given:
        raise UsageError("--keep-going needs more than one run: add --budget or --seeds")
    if "keep_going" in given and cluster == "sim":
        raise UsageError(f"--keep-going is for real nodes; in the simulator, use `{PROGRAM} campaign`")


def _once(plan: Plan, *, json: bool, with_promises: bool) -> NoReturn:
    record = run_plan(plan, make_progress_reporter(), sys.argv[1:])
    as_json(record) if json else print_run_result(record, with_promises=with_promises)
    raise typer.Exit(exit_status([record]))


def _tell_story(given: Collection[str], workload: str, *, json: bool) -> NoReturn:
    """The banking problem on the correct build and on a planted bug."""
    if workload != BANK_WORKLOAD or not STORY.issuperset(given):
        raise UsageError(
            f"--story works only with --workload bank, and with no other option: {PROGRAM} run --workload bank --story"
        )
    scenes = [run_bank_demo(build) for build in (DEFAULTS.build, BUGGY_BANK_BUILD)]
    if json:
        as_json({"scenes": scenes})
        raise typer.Exit
    screen = console()
    wanted = join_with_and([str(amount) for _, amount in WITHDRAWALS.values()])
    screen.print(
        f"An account holds {OPENING_BALANCE}. Two clients withdraw {wanted} at the same time, each at another replica."
    )
    for each in scenes:
        screen.print(f"\n[bold]{escape(each.build)}[/]")
        for number, step in enumerate(each.steps, 1):
            screen.print(f"  {number:2}  {escape(step)}")
        right = each.verdict == "valid"
        says = "the answers are linearizable" if right else "money from nothing"
        screen.print(f"[{COLOURS[each.verdict]}]{each.verdict}[/]  {each.paid} of {OPENING_BALANCE} are paid: {says}")
    raise typer.Exit


def _several(plan: Plan, chosen: range, budget: float | None, *, json: bool, keep_going: bool) -> NoReturn:
    """Runs one seed after the other on real nodes, and exits."""
    records = run_series(plan, chosen, budget, keep_going=keep_going)
    outcome = worst_outcome(record.outcome for record in records)
    if json:
        as_json({"outcome": outcome, "runs": records})
    elif (budget is not None or keep_going) and len(records) > 1:
        _print_series(records)
    else:
        for record in records:
            print_run_result(record)
    if outcome == "violation" and budget is not None and not (keep_going or json):
        console().print("To look for further bugs after a violation, add --keep-going.")
    raise typer.Exit(exit_status(records))


def _given(context: typer.Context, names: Sequence[str]) -> tuple[str, ...]:
    """Which of these options stand on the command line."""
    source = context.get_parameter_source
    return tuple(name for name in names if (found := source(name)) is not None and found.name == "COMMANDLINE")


def named_fields(context: typer.Context) -> set[str]:
    """Returns the fields of a plan for which the command line has an option."""
    fields = set(_given(context, (*FIELDS_DRAWN_BY_CHAOS, "faults")))
    if _given(context, ("workload",)):
        fields.add("workloads")
    if context.params.get("consistency"):
        fields.add("promises")
    return fields


def exit_status(records: list[RunResult]) -> int:
    """That of the worst outcome; after Ctrl-C 1 if a violation was proved, else 3."""
    outcome = worst_outcome(record.outcome for record in records)
    interrupted = any(map(is_interrupted, records))
    return EXIT_STATUS["inconclusive" if interrupted and outcome != "violation" else outcome]


def _print_series(records: Sequence[RunResult]) -> None:
    """Prints each run that did not pass, then the last one, which has the coverage, and then the outcome of all.

    A run that only repeats the violations of earlier runs gets two lines.
    """
    screen = console()
    groups = group_violations(records)
    first_examples = {numbers[0] for numbers in groups.values()}
    repeats = {number for numbers in groups.values() for number in numbers} - first_examples
    for number, record in enumerate(records, 1):
        is_last = number == len(records)
        if record.outcome == "pass" and not is_last:
            continue
        screen.print(f"run {number}, seed {record.seed}")
        if number in repeats and not is_last:
            screen.print(f"[{COLOURS['violation']}]violation[/]  as in an earlier run; results in {escape(record.run)}")
        else:
            print_run_result(record, with_coverage=is_last)
        screen.print()
    outcomes = [record.outcome for record in records]
    outcome = worst_outcome(outcomes)
    screen.print(f"[{COLOURS[outcome]}]{outcome}[/]  {format_count(len(records), 'run')}: {format_tally(outcomes)}")
    for signature, numbers in groups.items():
        runs = "run" if len(numbers) == 1 else "runs"
        screen.print(
            f"    {runs} {join_with_and([str(number) for number in numbers])}: {escape(describe_signature(signature))}"
        )
        screen.print(f"        {escape(relative_to_cwd(Path(records[numbers[0] - 1].run)))}")


def _hunt(plan: Plan, seeds: range, budget: float | None, *, json: bool, situations: bool) -> NoReturn:
    """Many seeds in the simulator; the one that fails is run again with everything kept."""
    if is_other_revision(plan.build):
        raise typer.Exit(delegate_to_revision(plan.build, sys.argv[1:]))
    require_writable_results_dir(Path(plan.out))
    found = search_seeds(plan, seeds, budget, make_progress_reporter())
    bad = found.violation
    record = None
    if bad is not None:
        try:
            record = reconcile_rerun(
                bad, run_plan(msgspec.structs.replace(plan, seed=bad.seed), make_progress_reporter(), sys.argv[1:])
            )
        except ResultsWriteError as error:  # what was found stands
            make_progress_reporter().print_message(f"seed {bad.seed} fails, but its run could not be saved: {error}")
            record = bad
    runs = [*(each for each in found.runs if each is not bad), *([record] if record else [])]
    if json:
        as_json(
            {
                "outcome": found.outcome,
                "runs": runs,
                "seeds": len(runs),
                "simulated_seconds": found.simulated_seconds,
                "wall_seconds": found.wall_seconds,
                "interrupted": found.interrupted,
                "trouble": found.infrastructure_error,
                "coverage": found.coverage.as_dict(),
            }
        )
    else:
        console().print(f"[{COLOURS[found.outcome]}]{found.outcome}[/]  {escape(found.summary)}")
        if record is not None:
            print_run_result(record)
        _show(found.coverage, each=situations)
    raise typer.Exit(EXIT_STATUS[found.outcome])


def _show(coverage: Coverage, *, each: bool) -> None:
    """How many situations the runs reached; `each`: which ones, and which none of them did."""
    rows = coverage_rows(coverage)
    screen = console()
    never = [row for row in rows if not row.hits]
    more = "" if each else "; --situations lists them"
    screen.print(f"coverage    {len(rows) - len(never)} of {len(rows)} situations of the protocol were reached{more}")
    if not each:
        return
    shown = Table(box=None, pad_edge=False, padding=(0, 2, 0, 0))
    for heading in ("situation", "runs", "times", ""):
        shown.add_column(heading, justify="right" if heading in {"runs", "times"} else "left")
    for row in rows:
        if row.hits:
            shown.add_row(row.name, str(row.runs), str(row.hits), f"[dim]{escape(row.description)}[/]")
    for row in never:
        shown.add_row(f"[yellow]{row.name}[/]", "", "[yellow]never reached[/]", f"[dim]{escape(row.description)}[/]")
    screen.print(shown)
    states, transitions = len(coverage.states), len(coverage.transitions)
    screen.print(f"{format_count(states, 'abstract state')}, {format_count(transitions, 'transition')} between them")


def print_run_result(record: RunResult, *, with_promises: bool = False, with_coverage: bool = True) -> None:
    """A run's outcome for a person."""
    screen = console()
    colour = COLOURS[record.outcome]
    (headline, *facts), *more = map(verdict_lines, sort_root_causes_first(load_stored_findings(record)))
    screen.print(f"[{colour}]{record.outcome}[/]  {escape(headline)}")
    for fact in facts:
        screen.print(f"        {escape(fact)}")
    for lines in more[:5]:
        screen.print("    " + escape("\n        ".join(lines)))
    if len(record.reasons) > 6:
        screen.print(f"    and {format_count(len(record.reasons) - 6, 'more reason')}, in run.json")
    known = record.outcome == "violation" and record.run and Path(record.run, "run.json").is_file()
    tell_causes(explain_violation_causes(read_run(Path(record.run))) if known else ())
    if record.outcome == "violation" and (rule := find_violated_rule(load_stored_findings(record))):
        screen.print(f"the rule    {escape(rule.statement)} ({escape(rule.source)})")
    if record.adapter_check_skipped:
        screen.print(f"[yellow]caution[/]     {ADAPTER_CHECK_SKIPPED_WARNING}")
    for warning in record.adapter_warnings:
        screen.print(f"[yellow]caution[/]     the adapter may be wrong: {escape(warning)}")
    counts = ", ".join(f"{count} {type_}" for type_, count in record.operations.items())
    screen.print(f"operations  {counts}")
    print_client_errors(record.client_errors, record.outcome)
    if record.coverage and with_coverage:
        print_coverage(coverage_lines(record.coverage, record.crash_points))
    for promise in record.promises if with_promises else ():
        screen.print(f"{PROPERTY_STATUS_LABELS[promise.holds]:<9}   {promise.name}: {escape(promise.evidence)}")
    page = Path(record.run, "report.html")
    shown = f"{page}" if page.is_file() else f"not drawn; try {shlex.join([PROGRAM, 'report', record.run])}"
    screen.print(f"report      {escape(shown)}")
    if (steps := page.with_name(VISUALISER_FILE)).is_file():
        screen.print(f"visualiser  {escape(str(steps))}")
    screen.print(f"again       {escape(record.command)}")
    # The same command would continue a search with other faults.
    if (record.cluster == "sim" or record.coverage) and record.outcome == "violation" and record.run:
        replay = shlex.join([PROGRAM, "replay", relative_to_cwd(Path(record.run))])
        screen.print(f"replay      {escape(replay)}")
