"""Implements `splitbrain bisect`, which finds the commit that introduced a failure or a slowdown."""

from __future__ import annotations

import contextlib
from pathlib import Path

import typer
from msgspec.structs import replace

from splitbrain.harness.campaigns.bisection.bisected_failure import BisectedFailure
from splitbrain.harness.campaigns.bisection.conclusion import (
    BisectionState,
    Suspect,
    list_omitted_commits,
)
from splitbrain.harness.campaigns.bisection.failure_runner import FailureRunner, make_local_pool
from splitbrain.harness.campaigns.bisection.failure_search import FailureSearch, FailureSearchSpec
from splitbrain.harness.campaigns.bisection.record import CommitEvidence
from splitbrain.harness.campaigns.bisection.reproducers import REPLAY, FreshSeeds, make_replays
from splitbrain.harness.campaigns.bisection.result import BisectResult, summarize_search
from splitbrain.harness.campaigns.bisection.search import Search
from splitbrain.harness.campaigns.bisection.slowdown_runner import SlowdownRunner, make_comparison_plan
from splitbrain.harness.campaigns.bisection.slowdown_search import SlowdownSearch
from splitbrain.harness.campaigns.bisection.store_history import StoreHistory, open_store_history
from splitbrain.harness.campaigns.bisection.stored_search import find_stored_search
from splitbrain.harness.campaigns.compare.paired_runs import parse_performance_limits
from splitbrain.harness.commands.declarations.bisect import BisectArgs
from splitbrain.harness.commands.given_options import find_settings_given_by_user, list_options_given_on_command_line
from splitbrain.harness.commands.terminal_output import (
    print_json,
    print_plain,
    split_comma_option,
)
from splitbrain.harness.config.node_counts import parse_node_counts
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.spec import copy_spec_with_workloads, parse_cluster_type, record_settings_given_by_user
from splitbrain.harness.defaults import DEFAULT_CLUSTER, DEFAULT_NODES
from splitbrain.harness.diagnosis.findings import EXIT_STATUS
from splitbrain.harness.failures.replay_scenario_loader import load_run_or_scenario_to_replay
from splitbrain.harness.failures.scenario_validation import require_builtin_store
from splitbrain.harness.faults.catalog import expand_short_fault_name
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import ProgressReporter, make_progress_reporter
from splitbrain.harness.util.secrets.references import require_secrets
from splitbrain.harness.util.text import format_count, join_with_and

# By the names of their parameters. A failed run brings its own settings.
OPTIONS_OF_SLOWDOWNS = {
    "system": "--system",
    "options": "--set",
    "nodes": "--nodes",
    "workload": "--workload",
    "concurrency": "--concurrency",
    "faults": "--faults",
    "seconds": "--time",
    "skip_adapter_check": "--skip-adapter-check",
}


def find_first_bad_commit(args: BisectArgs) -> None:
    if not 0 < args.error < 0.5:
        raise UsageError(f"--error must be between 0 and 0.5, not {args.error:g}")
    limits = parse_performance_limits(args.limit)
    if bool(args.run) == bool(limits):
        raise UsageError("give either --run to follow a failure, or --limit such as p50=10% to follow a slowdown")
    if args.run:
        given = list_options_given_on_command_line(args.context)
        if unused := [option for name, option in OPTIONS_OF_SLOWDOWNS.items() if name in given]:
            raise UsageError(f"--run repeats a run with its own settings, so it cannot take {join_with_and(unused)}")
        result = _bisect_failure(
            args.good, args.bad, args.run, args.cluster, args.error, args.jobs or 0, Path(args.out)
        )
    else:
        if args.jobs:
            raise UsageError("--limit makes one pair of runs at a time, so it cannot take --jobs")
        node_counts = parse_node_counts(args.nodes)
        plan = Plan(
            system=args.system,
            options=tuple(args.options),
            cluster=parse_cluster_type(args.cluster or DEFAULT_CLUSTER),
            nodes=node_counts.total_or(DEFAULT_NODES),
            role_counts=node_counts.by_role,
            faults=tuple(map(expand_short_fault_name, split_comma_option(args.faults))),
            concurrency=args.concurrency,
            out=str(Path(args.out).absolute()),
            skip_adapter_check=args.skip_adapter_check,
        )
        plan = copy_spec_with_workloads(plan, split_comma_option(args.workload))
        plan = record_settings_given_by_user(plan, find_settings_given_by_user(args.context))
        result = _bisect_slowdown(
            args.good, args.bad, replace(make_comparison_plan(plan), seconds=args.seconds), limits, args.error
        )
    if args.json:
        print_json(result)
    else:
        _print_bisect_result(result)
    raise typer.Exit(0 if result.is_found else EXIT_STATUS[Outcome.INCONCLUSIVE])


def _bisect_failure(good: str, bad: str, run: str, cluster: str, error: float, jobs: int, out: Path) -> BisectResult:
    source = load_run_or_scenario_to_replay(out, run)
    scenario, progress = source.scenario, make_progress_reporter(threaded=False)  # This process forks.
    require_secrets(scenario.plan.options)  # Otherwise every commit would be skipped as untestable.
    if scenario.failure is None:
        raise UsageError(f"{run} did not fail: name a run that ended as a violation")
    cluster = parse_cluster_type(cluster or scenario.plan.cluster)
    if cluster == "sim":
        require_builtin_store(scenario, run)
    history, commits = _open_range(scenario.plan, good, bad, progress)
    spec = FailureSearchSpec(error, may_adopt_related_form=True, is_renamed=history.is_renamed)
    if stored := find_stored_search(source, cluster):
        runs = format_count(stored.bisection.runs, "run")
        progress.print_message(f"continuing the bisection of {stored.folder.name}, which has had {runs}")
        progress.print_message("the answer appears only here: that night's pages stay as they are")
        if (commits[0].commit, history.repository.resolve_commit(bad)) != (stored.bisection.good, stored.bisection.bad):
            stored = stored.change_range(commits)
        search = stored.resume(spec, out.absolute(), progress)
    else:
        replays = make_replays(REPLAY, source, cluster, out.absolute(), progress)
        search = FailureSearch(
            commits, BisectedFailure.of(scenario, cluster), [replays, FreshSeeds(replays.plan)], spec
        )
    runner = FailureRunner(search, make_local_pool(search.reproducers, jobs), progress)
    with contextlib.suppress(KeyboardInterrupt):
        search.run_into_merges(runner.run_search, history, progress)
    conclusion = search.conclude()
    if conclusion.state == BisectionState.OLDER:
        older = f"{good} fails in the same way, so the bug is older than these commits"
        parts = [older, conclusion.describe_former_names(), "choose an earlier revision as the good one"]
        raise UsageError("; ".join(filter(None, parts)))
    if conclusion.state == BisectionState.IMPOSSIBLE and search.is_failure_missing:
        raise UsageError(f"{conclusion.reason}: is that the revision that the run tested?")
    return _summarize(search, history, signature=search.target.failure.signature)


def _bisect_slowdown(good: str, bad: str, plan: Plan, limits: dict[str, float], error: float) -> BisectResult:
    progress = make_progress_reporter(threaded=False)
    history, commits = _open_range(plan, good, bad, progress)
    search = SlowdownSearch(commits, limits, error)
    runner = SlowdownRunner(search, plan, progress)
    with contextlib.suppress(KeyboardInterrupt):
        search.run_into_merges(runner.run_search, history, progress)
    return _summarize(search, history, limit=search.limit)


def _summarize(search: Search, history: StoreHistory, *, signature: str = "", limit: str = "") -> BisectResult:
    result, state = summarize_search(search, signature=signature, limit=limit), search.conclude().state
    if state == BisectionState.IMPOSSIBLE:
        raise UsageError(result.message)
    if state != BisectionState.FOUND:
        return result
    return replace(result, command=history.format_show_command(result.suspects[0].commit, result.answer.last_good))


def _open_range(
    plan: Plan, good: str, bad: str, progress: ProgressReporter
) -> tuple[StoreHistory, list[CommitEvidence]]:
    history = open_store_history(plan, progress)
    if history is None:
        raise UsageError(
            f"the adapter {plan.system} does not say where the sources of its store are: give it `repository`, and"
            " `make` if they have to be built (docs/reference/adapters.md)"
        )
    commits = history.list_range(good, bad)
    if len(commits) == 1:
        raise UsageError(f"no commit between {good} and {bad} changes the store")
    return history, commits


def _print_bisect_result(result: BisectResult) -> None:
    print_plain(result.message)
    for label in list_omitted_commits([Suspect(each.commit, each.title, each.probability) for each in result.suspects]):
        print_plain(f"also left: {label}")
    totals = f"{format_count(result.runs, 'run')} of {format_count(len(result.commits), 'commit')}"
    if skipped := sum(bool(commit.skip_reason) for commit in result.commits):
        totals += f", {skipped} of which could not be tested"
    print_plain(totals)
    if result.signature:
        print_plain(f"the failure was {result.signature}")
    if result.other_failures:
        print_plain(f"some runs also had a violation: {', '.join(result.other_failures)}")
    if result.command:
        print_plain(f"to read the change: {result.command}")
