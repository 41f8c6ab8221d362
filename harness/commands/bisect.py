"""Implements `splitbrain bisect`, which finds the commit that introduced a failure."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from splitbrain.harness.adapters.catalog import list_store_commits
from splitbrain.harness.campaigns.bisect import BisectResult, bisect_commits, make_function_to_replay_run_on_commit
from splitbrain.harness.campaigns.bisected_failure import BisectedFailure
from splitbrain.harness.commands.terminal_output import (
    EXIT_INTERRUPTED,
    JsonOption,
    ResultsOption,
    print_json,
    print_plain,
)
from splitbrain.harness.config.plan import parse_cluster_type
from splitbrain.harness.failures.replay_scenario_loader import load_run_or_scenario_to_replay
from splitbrain.harness.failures.scenario_validation import require_builtin_store
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import make_progress_reporter
from splitbrain.harness.util.secrets.references import require_secrets
from splitbrain.harness.util.text import format_count

HELP = """Find the commit that introduced a failure, even an intermittent one.

The failing run is repeated on revisions between a good and a bad one. On real nodes it is repeated as it was; in the
simulator, each repetition has different delays, disks and clocks. Revisions that do not build or start are skipped. On
real nodes, a scenario from `shrink` takes only a fraction of the time. To bisect your own store, give its adapter a
`repository`: see docs/reference/adapters.md.

Exit status: 0 found, 2 usage error or the bad revision does not fail, 3 interrupted.

Examples:
  splitbrain bisect --good HEAD~20 --bad HEAD --run latest-violation
  splitbrain bisect --good v1.2 --bad main --run my_store-stale-read/scenario.json
"""


def find_first_bad_commit(
    good: Annotated[str, typer.Option(help="A revision without the failure, such as HEAD~20.")],
    bad: Annotated[str, typer.Option(help="A later revision with the failure, such as HEAD.")],
    run: Annotated[
        str, typer.Option(help="The run that failed: its folder or name, `latest-violation`, or a scenario file.")
    ],
    cluster: Annotated[
        str,
        typer.Option(
            help="Where to repeat the run: sim, local or docker. Default: the run's own cluster.", show_default=False
        ),
    ] = "",
    error: Annotated[float, typer.Option(help="The accepted probability of naming the wrong commit.")] = 0.01,
    out: ResultsOption = "results",
    json: JsonOption = False,
) -> None:
    if not 0 < error < 0.5:
        raise UsageError(f"--error must be between 0 and 0.5, not {error:g}")
    source = load_run_or_scenario_to_replay(Path(out), run)
    require_secrets(source.scenario.plan.options)  # Otherwise every commit would be skipped as untestable.
    plan = source.scenario.plan
    if source.scenario.failure is None:
        raise UsageError(f"{run} did not fail: name a run that ended as a violation")
    cluster = parse_cluster_type(cluster or plan.cluster)
    if cluster == "sim":
        require_builtin_store(source.scenario, run)
    replay = make_function_to_replay_run_on_commit(source, cluster, Path(out).absolute(), make_progress_reporter())
    commits = list_store_commits(plan.system, good, bad, make_progress_reporter().print_message)
    if not commits:
        raise UsageError(f"no commit between {good} and {bad} changes the store of {run}")
    target = BisectedFailure.of(source.scenario, cluster)
    result = bisect_commits(
        good, commits, cluster, replay, target, error, make_progress_reporter(), source.scenario.recurrence
    )
    if json:
        print_json(result)
    else:
        _print_bisect_result(result)
    raise typer.Exit(EXIT_INTERRUPTED if result.interrupted else 0)


def _print_bisect_result(result: BisectResult) -> None:
    print_plain(result.message)
    totals = f"{format_count(result.runs, 'run')} of {format_count(len(result.commits), 'commit')}"
    if skipped := sum(bool(commit.skip_reason) for commit in result.commits):
        totals += f", {skipped} of which could not be tested"
    print_plain(totals)
    print_plain(f"only {result.signature} counted as the failure")
