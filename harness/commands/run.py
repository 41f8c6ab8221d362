"""Implements `splitbrain run`, which runs a single test, or tries many seeds until one finds a violation."""

from __future__ import annotations

import math
import secrets
import sys
from collections.abc import Collection
from functools import partial
from pathlib import Path
from typing import NoReturn

import typer
from msgspec.structs import replace
from rich.markup import escape

from splitbrain.harness.adapters.clients.results import OPENING_BALANCE
from splitbrain.harness.adapters.declarations.consistency_levels import parse_consistency_model
from splitbrain.harness.campaigns.seed_search import keep_violation_if_rerun_passed, search_for_failing_seed
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.commands.declarations.run import RunArgs
from splitbrain.harness.commands.given_options import find_settings_given_by_user, list_options_given_on_command_line
from splitbrain.harness.commands.parallel_series import ParallelSeries
from splitbrain.harness.commands.run_groups import summarize_groups
from splitbrain.harness.commands.run_output import (
    exit_status_for_runs,
    print_run_result,
    print_simulator_coverage,
)
from splitbrain.harness.commands.seed_series import SeedSeries, run_seeds_sequentially
from splitbrain.harness.commands.series_output import print_latest_run, print_results_of_runs
from splitbrain.harness.commands.terminal_output import (
    make_stdout_console,
    print_json,
    print_lines_with_label,
    print_plain,
    print_verdict,
    split_comma_option,
)
from splitbrain.harness.commands.time_budget import parse_budget_seconds
from splitbrain.harness.config.load_variation import NONE
from splitbrain.harness.config.node_counts import parse_node_counts
from splitbrain.harness.config.plan import Plan, make_plan
from splitbrain.harness.config.plan_resolution import resolve_spec
from splitbrain.harness.config.spec import (
    EXTERNAL_CLUSTER_OPTION,
    MAX_SEEDS,
    RunSpec,
    copy_spec_with_workloads,
    parse_seed_range,
    record_settings_given_by_user,
)
from splitbrain.harness.defaults import DEFAULT_BUILD
from splitbrain.harness.demos.bank import BANK_WORKLOAD, BUGGY_BANK_BUILD, WITHDRAWALS, run_bank_demo
from splitbrain.harness.diagnosis.findings import EXIT_STATUS
from splitbrain.harness.failures.schedule_file import load_fault_schedule_into_plan
from splitbrain.harness.faults.catalog import expand_short_fault_name
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.process.fork_server_client import FORK_SERVER
from splitbrain.harness.run_dir import ResultsWriteError, require_writable_results_dir
from splitbrain.harness.runner.classification import decide_unmarked_outcome
from splitbrain.harness.runner.revision_simulator import (
    is_build_from_other_git_revision,
    run_cli_on_git_revision,
)
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.runner.series import RunSeries
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.harness.util.progress import make_progress_reporter
from splitbrain.harness.util.text import join_with_and

BANK_DEMO_OPTIONS = {"workload", "story", "json"}


def run_store_test(args: RunArgs) -> None:
    if args.story:
        _run_bank_demo_and_exit(list_options_given_on_command_line(args.context), args.workload, json=args.json)
    _reject_conflicting_options(
        list_options_given_on_command_line(args.context), args.cluster, args.schedule, args.jobs
    )
    budget_seconds = parse_budget_seconds(args.budget)
    spec = RunSpec(
        system=args.system,
        cluster=args.cluster,
        at=split_comma_option(args.at),
        i_own=split_comma_option(args.i_own),
        faults=tuple(map(expand_short_fault_name, split_comma_option(args.faults))),
        seconds=args.seconds,
        rate=args.rate,
        concurrency=args.concurrency,
        seed=secrets.randbelow(2**31) if args.seed is None else args.seed,
        build=args.build,
        options=tuple(args.options),
        other_build=args.other_build,
        tests_other_build=args.tests_other_build,
        out=args.out,
        name=args.name,
        strategy=args.strategy,
        schedule_version=args.schedule_version,
        stop_at_violation=args.stop_at_violation,
        skip_adapter_check=args.skip_adapter_check,
    )
    spec = _complete_spec(
        spec,
        args.context,
        args.nodes,
        args.workload,
        args.consistency,
        args.schedule,
        args.skip_requests,
        args.vary_load,
    )
    if args.seeds is None and args.budget is None:
        _run_once_and_exit(spec, json=args.json, with_properties=args.promises)
    seed_range = range(spec.seed, MAX_SEEDS) if args.seeds is None else parse_seed_range(args.seeds)
    if spec.cluster == "sim":
        _search_seeds_and_exit(make_plan(spec), seed_range, budget_seconds, json=args.json, list_probes=args.situations)
    runs = RunSeries(budget_seconds or math.inf, keep_interrupted=True, start_seconds=args.context.obj)
    _run_series_and_exit(
        SeedSeries(runs, spec, seed_range, args.jobs, args.keep_going, not args.skip_experiments), json=args.json
    )


def _complete_spec(
    spec: RunSpec,
    context: typer.Context,
    nodes: str,
    workload: str,
    consistency: str,
    schedule: str,
    skip_requests: str,
    vary_load: str,
) -> RunSpec:
    """Adds the nodes, and the load and the schedule, which may come from the user's files. Validates the spec."""
    node_counts = parse_node_counts(nodes)
    spec = replace(
        spec,
        nodes=len(spec.at) or node_counts.total_or(spec.nodes),
        role_counts=node_counts.by_role,
        promises=parse_consistency_model(consistency) if consistency else spec.promises,
        skip_requests=split_comma_option(skip_requests),
        vary_load=(split_comma_option(vary_load) or (NONE,)) if vary_load else (),
    )
    spec = record_settings_given_by_user(
        copy_spec_with_workloads(spec, split_comma_option(workload)), find_settings_given_by_user(context)
    )
    if schedule:
        spec = load_fault_schedule_into_plan(make_plan(spec), schedule, list_options_given_on_command_line(context))
    return resolve_spec(spec)


def _reject_conflicting_options(given: Collection[str], cluster: str, schedule: str, jobs: int) -> None:
    if jobs > 1:
        _require_independent_runs(cluster, is_series="seeds" in given or "budget" in given)
    if "seed" in given and "seeds" in given:
        raise UsageError("--seed and --seeds cannot be combined: give one of the two")
    if schedule and "faults" in given:
        raise UsageError("--faults and --schedule cannot be combined: give one of the two")
    if "keep_going" in given and "seeds" not in given and "budget" not in given:
        raise UsageError("--keep-going needs more than one run: add --budget or --seeds")
    if "keep_going" in given and cluster == "sim":
        raise UsageError(f"--keep-going is for real nodes; in the simulator, use `{PROGRAM} campaign`")


def _require_independent_runs(cluster: str, *, is_series: bool) -> None:
    if cluster == EXTERNAL_CLUSTER_OPTION:
        raise UsageError("--jobs needs a cluster for each run, but all would share the external one: leave it out")
    if cluster == "sim":
        raise UsageError("--jobs is for real nodes, and the simulator's search already uses all cores: leave it out")
    if not is_series:
        raise UsageError("--jobs needs more than one run: add --budget or --seeds")


def _run_once_and_exit(spec: RunSpec, *, json: bool, with_properties: bool) -> NoReturn:
    record = run_plan(spec, make_progress_reporter(), sys.argv[1:])
    if json:
        print_json(record)
    else:
        print_run_result(record, with_properties=with_properties)
    raise typer.Exit(exit_status_for_runs([record]))


def _run_bank_demo_and_exit(given_options: Collection[str], workload: str, *, json: bool) -> NoReturn:
    """Shows two simultaneous withdrawals, first on the correct build and then on a build with a planted bug."""
    if workload != BANK_WORKLOAD or not BANK_DEMO_OPTIONS.issuperset(given_options):
        raise UsageError(
            f"--story works only with --workload bank, and with no other option: {PROGRAM} run --workload bank --story"
        )
    demos = [run_bank_demo(build) for build in (DEFAULT_BUILD, BUGGY_BANK_BUILD)]
    if json:
        print_json({"scenes": demos})
        raise typer.Exit
    amounts = join_with_and([str(amount) for _, amount in WITHDRAWALS.values()])
    print_plain(
        f"An account holds {OPENING_BALANCE}. Two clients withdraw {amounts} at the same time, each at another replica."
    )
    for demo in demos:
        make_stdout_console().print(f"\n[bold]{escape(demo.build)}[/]")
        for number, step in enumerate(demo.steps, 1):
            print_plain(f"  {number:2}  {step}")
        conclusion = "the responses are linearizable" if demo.verdict == "valid" else "money from nothing"
        print_verdict(demo.verdict, f"{demo.paid} of {OPENING_BALANCE} are paid: {conclusion}")
    raise typer.Exit


def _run_series_and_exit(series: SeedSeries, *, json: bool) -> NoReturn:
    """Runs many seeds on real nodes."""
    with_passes = not series.has_budget and not series.keep_going
    series.after_run = None if json else partial(print_latest_run, with_passes=with_passes)
    try:
        if series.jobs == 1:
            with FORK_SERVER.keep_alive():
                run_seeds_sequentially(series)
        else:
            ParallelSeries(series).run_seeds()
    except (KeyboardInterrupt, ClusterError, UsageError, ResultsWriteError, OSError) as error:
        # This must neither hide a violation nor look like a pass.
        if not series.runs.has_violation:
            raise
        make_progress_reporter().print_message(f"the search has ended early: {str(error) or 'interrupted'}")
    records = series.runs.results
    outcome = decide_unmarked_outcome(records)
    if json:
        print_json({"outcome": outcome, "runs": records, "groups": summarize_groups(records)})
    else:
        print_results_of_runs(records, has_printed_passes=with_passes)
    if outcome == Outcome.VIOLATION and series.has_budget and not (series.keep_going or json):
        print_plain("To look for further bugs after a violation, add --keep-going.")
    raise typer.Exit(EXIT_STATUS[outcome])


def _search_seeds_and_exit(
    plan: Plan, seeds: range, budget_seconds: float | None, *, json: bool, list_probes: bool
) -> NoReturn:
    """Simulates many seeds without writing files, and then reruns the first failing seed to save its results."""
    if is_build_from_other_git_revision(plan.build):
        raise typer.Exit(run_cli_on_git_revision(plan.build, sys.argv[1:]))
    require_writable_results_dir(Path(plan.out))
    search = search_for_failing_seed(plan, seeds, budget_seconds, make_progress_reporter())
    failed, unexplained = search.failed_run, search.find_unexplained_seeds()
    runs = [record for record in search.runs if record is not failed]
    if failed is not None:
        runs.append(_rerun_failing_seed(plan, failed))
    if json:
        print_json(
            {
                "outcome": search.outcome,
                "runs": runs,
                "seeds": len(runs),
                "unexplained": unexplained,
                "simulated_seconds": search.simulated_seconds,
                "wall_seconds": search.wall_seconds,
                "interrupted": search.interrupted,
                "trouble": search.infrastructure_error or "",
                "coverage": search.coverage.as_dict(),
            }
        )
    else:
        print_verdict(search.outcome, search.summary)
        print_lines_with_label("unexplained", *(f"{name}, first in seed {seed}" for name, seed in unexplained.items()))
        if failed is not None:
            print_run_result(runs[-1])
        print_simulator_coverage(search.coverage, list_probes=list_probes)
    raise typer.Exit(EXIT_STATUS[search.outcome])


def _rerun_failing_seed(plan: Plan, failed: RunResult) -> RunResult:
    """Reruns a failing seed to save its results. The failure is reported even if they cannot be saved."""
    progress = make_progress_reporter()
    try:
        rerun = run_plan(replace(plan, seed=failed.seed), progress, sys.argv[1:])
    except ResultsWriteError as error:
        progress.print_message(f"seed {failed.seed} fails, but its run could not be saved: {error}")
        return failed
    return keep_violation_if_rerun_passed(failed, rerun)
