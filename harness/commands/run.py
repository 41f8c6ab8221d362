"""Implements `splitbrain run`, which runs a single test, or tries many seeds until one finds a violation.

Each other mode than the single run has a module of its own, which is imported only for that mode.
"""

from __future__ import annotations

import math
import secrets
import sys
from collections.abc import Collection
from typing import NoReturn

import typer
from msgspec.structs import replace

from splitbrain.harness.adapters.declarations.consistency_levels import parse_consistency_model
from splitbrain.harness.commands.declarations.run import RunArgs
from splitbrain.harness.commands.given_options import find_settings_given_by_user, list_options_given_on_command_line
from splitbrain.harness.commands.run_output import exit_status_for_runs, print_run_result
from splitbrain.harness.commands.terminal_output import (
    print_json,
    split_comma_option,
)
from splitbrain.harness.commands.time_budget import parse_budget_seconds
from splitbrain.harness.config.load_variation import NONE
from splitbrain.harness.config.node_counts import parse_node_counts
from splitbrain.harness.config.plan import make_plan
from splitbrain.harness.config.plan_resolution import resolve_spec
from splitbrain.harness.config.spec import (
    EXTERNAL_CLUSTER_OPTION,
    MAX_SEEDS,
    RunSpec,
    copy_spec_with_workloads,
    parse_seed_range,
    record_settings_given_by_user,
)
from splitbrain.harness.faults.catalog import expand_short_fault_name
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.series import RunSeries
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.harness.util.progress import make_progress_reporter


def run_store_test(args: RunArgs) -> None:
    if args.story:
        from splitbrain.harness.commands.bank_story import run_bank_demo_and_exit

        run_bank_demo_and_exit(list_options_given_on_command_line(args.context), args.workload, json=args.json)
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
        from splitbrain.harness.commands.simulated_search import search_seeds_and_exit

        search_seeds_and_exit(make_plan(spec), seed_range, budget_seconds, json=args.json, list_probes=args.situations)
    from splitbrain.harness.commands.real_search import run_series_and_exit
    from splitbrain.harness.commands.seed_series import SeedSeries

    runs = RunSeries(budget_seconds or math.inf, keep_interrupted=True, start_seconds=args.context.obj)
    run_series_and_exit(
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
        from splitbrain.harness.failures.schedule_file import load_fault_schedule_into_plan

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
