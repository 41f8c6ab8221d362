"""`splitbrain try`: whether an adapter reports correctly what its store did."""

from __future__ import annotations

from typing import Annotated

import typer
from rich.markup import escape

from splitbrain.harness.adapter_check.result_cache import check_and_cache
from splitbrain.harness.adapter_check.run_checks import DEFAULT_NODE_COUNT
from splitbrain.harness.adapters.catalog import prepare_adapter
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.commands.output import Json, as_json, console
from splitbrain.harness.commands.run import Nodes, Set
from splitbrain.harness.config.plan import validate_node_count
from splitbrain.harness.runner.cluster_lifecycle import CLUSTER_OPENERS
from splitbrain.harness.util.errors import require_known_name
from splitbrain.harness.util.progress import make_progress_reporter
from splitbrain.harness.util.text import format_count

HELP = """Check an adapter: would it blame a correct store?

It starts a cluster, drops answers, cuts off clients and nodes, and kills all nodes. Then it compares what the adapter reported with what really happened. `run --system` does
the same before the first run with a new version of an adapter.

`wrong` is what only the adapter can have done; `run` refuses it, unless you pass --skip-adapter-check.
`unclear` is what a broken store explains as well: `run` goes on, and judges the store.

Exit status: 0 the adapter may be right, 4 it is wrong, or the nodes did not start.

Examples:
  splitbrain try my_store.py
  splitbrain try my_store.py --nodes 6
  splitbrain try my_store.py:OtherClass --cluster docker --json
"""

WRONG = 4
OTHER_NODE_COUNT = "the check could not finish. If the store needs another number of nodes, pass --nodes"


def command(
    system: Annotated[
        str, typer.Argument(metavar="ADAPTER", help="The file of your adapter, or a name from `list systems`.")
    ],
    build: Annotated[str, typer.Option(help="The version of the store to start, as in `run --build`.")] = "",
    options: Set = [],  # noqa: B006
    cluster: Annotated[str, typer.Option(help="Where the nodes run: local or docker.")] = "local",
    nodes: Nodes = DEFAULT_NODE_COUNT,
    json: Json = False,
) -> None:
    validate_node_count(nodes)
    say, opened = (
        make_progress_reporter().print_message,
        CLUSTER_OPENERS[require_known_name("cluster", cluster, CLUSTER_OPENERS)],
    )
    # The workload is for programs of Maelstrom, which know one at a time; other adapters do not ask for it.
    adapter = prepare_adapter(system, build, {"cluster": cluster, "seed": 1, "node_count": nodes}, say, tuple(options))
    try:
        trial = check_and_cache(adapter.with_settings(workloads=["register"]), opened, say, nodes)
    except ClusterError:
        say(OTHER_NODE_COUNT)
        raise
    if not trial.is_complete:
        say(OTHER_NODE_COUNT)
    right = not trial.findings and not trial.warnings
    if json:
        as_json({"right": right, "system": adapter.describe_system(), "trial": trial})
    else:
        screen = console()
        for finding in trial.findings:
            screen.print(f"[red]wrong[/]    {escape(finding.message)}")
        for warning in trial.warnings:
            screen.print(f"[yellow]unclear[/]  {escape(warning.message)}")
        for note in trial.notes:
            screen.print(f"[yellow]note[/]     {escape(note)}")
        if trial.failover_seconds:
            how = "runs measure this, too, unless the adapter has a `tempo`"
            screen.print(
                f"tempo    {max(1.0, trial.failover_seconds):g}: a new leader took {trial.failover_seconds:g} s ({how})"
            )
        if right:
            passed = f"passed {format_count(len(trial.steps_run), 'check')} in {trial.seconds:g} s"
            screen.print(f"[green]right[/]    {escape(adapter.name)} ({adapter.capabilities.name}) {passed}")
        else:
            screen.print(f"logs     {escape(trial.log_folder)}")
    raise typer.Exit(WRONG if trial.findings else 0)
