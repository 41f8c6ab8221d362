"""`splitbrain bisect`: which commit introduced a failure."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer
from rich.markup import escape

from splitbrain.harness.adapters.catalog import list_store_commits
from splitbrain.harness.campaigns.bisect import bisect_commits, make_commit_replayer
from splitbrain.harness.commands.output import Json, Results, as_json, console
from splitbrain.harness.config.plan import CLUSTER_TYPES
from splitbrain.harness.failures.replay import load_replay_source
from splitbrain.harness.failures.validate_scenario import require_builtin_store
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.progress import make_progress_reporter
from splitbrain.harness.util.text import format_count

HELP = """Find the commit that introduced a failure, even an intermittent one.

It repeats the run on revisions between a good and a bad one: on real nodes as it was, in the simulator with other delays, disks and clocks each time.
It skips revisions that cannot be built or do not start. On real nodes it takes a fraction of the time for what `shrink` has written. Your own store needs an adapter with `repository`: see docs/systems.md.

Exit status: 0 found, 2 wrong usage, or the bad revision does not fail either, 3 after Ctrl-C.

Examples:
  splitbrain bisect --good HEAD~20 --bad HEAD --run latest-violation
  splitbrain bisect --good v1.2 --bad main --run my_store-stale-read/scenario.json
"""
INTERRUPTED = 3


def command(
    good: Annotated[str, typer.Option(help="A revision without the failure, such as HEAD~20.")],
    bad: Annotated[str, typer.Option(help="A later revision that has it, such as HEAD.")],
    run: Annotated[
        str, typer.Option(help="The run that failed: its folder or name, `latest-violation`, or a scenario file.")
    ],
    cluster: Annotated[
        str,
        typer.Option(
            help="Where to repeat it: sim, local or docker. Default: where the run was made.", show_default=False
        ),
    ] = "",
    error: Annotated[float, typer.Option(help="The accepted probability of naming the wrong commit.")] = 0.01,
    out: Results = "results",
    json: Json = False,
) -> None:
    if not 0 < error < 0.5:
        raise UsageError(f"--error must be between 0 and 0.5, not {error:g}")
    original = load_replay_source(Path(out), run)
    plan = original.scenario.plan
    if original.scenario.failure is None:
        raise UsageError(f"{run} did not fail: name a run that ended as a violation")
    cluster = require_known_name("cluster", cluster or plan.cluster, CLUSTER_TYPES)
    if cluster == "sim":
        require_builtin_store(original.scenario, run)
    replays = make_commit_replayer(original, cluster, Path(out).absolute(), make_progress_reporter())
    commits = list_store_commits(plan.system, good, bad, make_progress_reporter().print_message)
    if not commits:
        raise UsageError(f"no commit between {good} and {bad} changes the store of {run}")
    found = bisect_commits(
        good, commits, cluster, replays, error, make_progress_reporter(), original.scenario.recurrence
    )
    if json:
        as_json(found)
    else:
        screen = console()
        screen.print(escape(found.message))
        skipped = sum(bool(each.skipped) for each in found.commits)
        untested = f", {skipped} of which could not be tested" if skipped else ""
        screen.print(f"{format_count(found.runs, 'run')} of {format_count(len(found.commits), 'commit')}{untested}")
    raise typer.Exit(INTERRUPTED if found.interrupted else 0)
