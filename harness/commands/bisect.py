"""`splitbrain bisect`: which commit introduced a failure."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer
from rich.markup import escape

from splitbrain.harness.adapters.catalog import commits_between
from splitbrain.harness.campaigns.bisect import bisect, replays_of
from splitbrain.harness.commands.output import Json, Results, as_json, console
from splitbrain.harness.config.plan import CLUSTERS
from splitbrain.harness.failures.replay import original_of
from splitbrain.harness.failures.validate_scenario import require_ours
from splitbrain.harness.util.errors import UsageError, known
from splitbrain.harness.util.progress import watcher
from splitbrain.harness.util.text import counted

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
    original = original_of(Path(out), run)
    plan = original.scenario.plan
    if original.scenario.failure is None:
        raise UsageError(f"{run} did not fail: name a run that ended as a violation")
    cluster = known("cluster", cluster or plan.cluster, CLUSTERS)
    if cluster == "sim":
        require_ours(original.scenario, run)
    replays = replays_of(original, cluster, Path(out).absolute(), watcher())
    commits = commits_between(plan.system, good, bad, watcher().say)
    if not commits:
        raise UsageError(f"no commit between {good} and {bad} changes the store of {run}")
    found = bisect(good, commits, cluster, replays, error, watcher(), original.scenario.recurs)
    if json:
        as_json(found)
    else:
        screen = console()
        screen.print(escape(found.sentence))
        skipped = sum(bool(each.skipped) for each in found.commits)
        untested = f", {skipped} of which could not be tested" if skipped else ""
        screen.print(f"{counted(found.runs, 'run')} of {counted(len(found.commits), 'commit')}{untested}")
    raise typer.Exit(INTERRUPTED if found.interrupted else 0)
