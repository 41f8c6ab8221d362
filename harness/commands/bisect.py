"""Implements `splitbrain bisect`, which finds the commit that introduced a failure or a slowdown."""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Annotated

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
from splitbrain.harness.campaigns.bisection.search import DEFAULT_ERROR, Search
from splitbrain.harness.campaigns.bisection.slowdown_runner import SlowdownRunner, make_comparison_plan
from splitbrain.harness.campaigns.bisection.slowdown_search import SlowdownSearch
from splitbrain.harness.campaigns.bisection.store_history import StoreHistory, open_store_history
from splitbrain.harness.campaigns.bisection.stored_search import find_stored_search
from splitbrain.harness.campaigns.compare.comparison_result import METRIC_KEYS
from splitbrain.harness.campaigns.compare.paired_runs import parse_performance_limits
from splitbrain.harness.commands.run_options import (
    DEFAULT_FAULTS,
    DEFAULT_PLAN,
    DEFAULT_WORKLOADS,
    ConcurrencyOption,
    FaultsOption,
    NodesOption,
    SetOption,
    SkipAdapterCheckOption,
    WorkloadOption,
    find_settings_given_by_user,
    list_options_given_on_command_line,
)
from splitbrain.harness.commands.terminal_output import (
    JsonOption,
    ResultsOption,
    print_json,
    print_plain,
    split_comma_option,
)
from splitbrain.harness.config.node_counts import parse_node_counts
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.spec import copy_spec_with_workloads, parse_cluster_type, record_settings_given_by_user
from splitbrain.harness.diagnosis.findings import EXIT_STATUS
from splitbrain.harness.failures.replay_scenario_loader import load_run_or_scenario_to_replay
from splitbrain.harness.failures.scenario_validation import require_builtin_store
from splitbrain.harness.faults.catalog import expand_short_fault_name
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import ProgressReporter, make_progress_reporter
from splitbrain.harness.util.secrets.references import require_secrets
from splitbrain.harness.util.text import format_count, join_with_and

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


def find_first_bad_commit(
    context: typer.Context,
    good: Annotated[str, typer.Option(help="A revision without the failure or the slowdown, such as HEAD~20.")],
    bad: Annotated[str, typer.Option(help="A later revision with it, such as HEAD.")],
    run: RunOption = "",
    limit: LimitOption = "",
    cluster: BisectClusterOption = "",
    error: Annotated[float, typer.Option(help="The accepted probability of naming the wrong commit.")] = DEFAULT_ERROR,
    jobs: JobsOption = None,
    out: ResultsOption = "results",
    json: JsonOption = False,
    system: BisectSystemOption = DEFAULT_PLAN.system,
    options: SetOption = [],  # noqa: B006
    nodes: NodesOption = str(DEFAULT_PLAN.nodes),
    workload: WorkloadOption = DEFAULT_WORKLOADS,
    concurrency: ConcurrencyOption = DEFAULT_PLAN.concurrency,
    faults: FaultsOption = DEFAULT_FAULTS,
    seconds: BisectTimeOption = 0.0,
    skip_adapter_check: SkipAdapterCheckOption = False,
) -> None:
    if not 0 < error < 0.5:
        raise UsageError(f"--error must be between 0 and 0.5, not {error:g}")
    limits = parse_performance_limits(limit)
    if bool(run) == bool(limits):
        raise UsageError("give either --run to follow a failure, or --limit such as p50=10% to follow a slowdown")
    if run:
        given = list_options_given_on_command_line(context)
        if unused := [option for name, option in OPTIONS_OF_SLOWDOWNS.items() if name in given]:
            raise UsageError(f"--run repeats a run with its own settings, so it cannot take {join_with_and(unused)}")
        result = _bisect_failure(good, bad, run, cluster, error, jobs or 0, Path(out))
    else:
        if jobs:
            raise UsageError("--limit makes one pair of runs at a time, so it cannot take --jobs")
        node_counts = parse_node_counts(nodes)
        plan = Plan(
            system=system,
            options=tuple(options),
            cluster=parse_cluster_type(cluster or DEFAULT_PLAN.cluster),
            nodes=node_counts.total_or(DEFAULT_PLAN.nodes),
            role_counts=node_counts.by_role,
            faults=tuple(map(expand_short_fault_name, split_comma_option(faults))),
            concurrency=concurrency,
            out=str(Path(out).absolute()),
            skip_adapter_check=skip_adapter_check,
        )
        plan = copy_spec_with_workloads(plan, split_comma_option(workload))
        plan = record_settings_given_by_user(plan, find_settings_given_by_user(context))
        result = _bisect_slowdown(good, bad, replace(make_comparison_plan(plan), seconds=seconds), limits, error)
    if json:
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
