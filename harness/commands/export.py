"""`splitbrain export RUN`: a failing simulated run as a scenario for processes or containers."""

from __future__ import annotations

import shlex
from pathlib import Path
from typing import Annotated

import msgspec
import typer
from rich.markup import escape

from splitbrain.harness.commands.output import Json, Results, as_json, console
from splitbrain.harness.commands.shrink import pack
from splitbrain.harness.driver.scenario import encode_scenario
from splitbrain.harness.failures.export_scenario import NODE_START_NS, ExportResult, export_scenario
from splitbrain.harness.failures.replay import load_replay_source
from splitbrain.harness.failures.validate_scenario import require_builtin_store
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.program import PROGRAM
from splitbrain.harness.util.progress import make_progress_reporter

HELP = """Write down a failing run so that others can repeat it on real nodes.

A run on real nodes becomes a folder that you can send, as `shrink` writes it: a scenario that `replay` repeats, a test for pytest, a report, and a text for an issue.
Some runs measure first how often it fails.

A simulated run becomes a scenario for --cluster local or docker. In it, faults follow events instead of times. Faults that the cluster cannot do are translated or left out, and listed. Then simulations that resemble the
cluster measure how often the failure occurs. `replay` runs the scenario. For a smaller one, shrink the result and export it once more.

Exit status: 0 written, 2 wrong usage, or the run does not fail, 3 written, but the failure did not occur in any such simulation, or interrupted.

Examples:
  splitbrain export latest-violation tests/lost-update
  splitbrain export latest-violation figure-8.json --cluster docker
  splitbrain shrink figure-8.json --out small.json
  splitbrain export small.json final.json --cluster docker
  splitbrain replay final.json --cluster docker --times 10
"""

NO_LONGER = 3
SECONDS = 240.0  # for measuring how often a run on real nodes fails


def command(
    run: Annotated[
        str, typer.Argument(metavar="RUN", help="The run's folder or name, `latest-violation`, or a scenario file.")
    ],
    file: Annotated[
        str,
        typer.Argument(
            metavar="PLACE",
            help="The folder or the scenario file to write. Default: a new folder beside the adapter; of a simulated run a file in its folder.",
        ),
    ] = "",
    cluster: Annotated[str, typer.Option(metavar="docker|local", help="Where it is to run.")] = "",
    docker: Annotated[bool, typer.Option("--docker", help="The same as --cluster docker.")] = False,
    local: Annotated[bool, typer.Option("--local", help="The same as --cluster local.")] = False,
    out: Results = "results",
    json: Json = False,
) -> None:
    chosen = {cluster, "docker" if docker else "", "local" if local else ""} - {""}
    original = load_replay_source(Path(out), run)
    if (plan := original.scenario.plan).cluster != "sim" and chosen <= {plan.cluster}:
        pack(original, SECONDS, Path(out), file, json=json, as_it_is=True)
    if len(chosen) != 1:
        raise UsageError("choose a cluster: --cluster local or --cluster docker")
    cluster = require_known_name("cluster", chosen.pop(), NODE_START_NS)
    require_builtin_store(original.scenario, run)
    target = Path(file) if file else original.scenario_path.with_name(f"{original.scenario_path.stem}-{cluster}.json")
    if not target.absolute().parent.is_dir():
        raise UsageError(f"{target} cannot be written: there is no folder {target.absolute().parent}")
    found = export_scenario(original.scenario, cluster, make_progress_reporter())
    target.write_bytes(encode_scenario(found.scenario))
    facts = {**msgspec.to_builtins(found), "scenario": str(target)}
    as_json(facts) if json else _tell(found, target, cluster)
    raise typer.Exit(0 if found.is_reproduced else NO_LONGER)


def _tell(found: ExportResult, target: Path, cluster: str) -> None:
    screen = console()
    for sentence in found.fault_timings:
        screen.print(escape(sentence))
    for sentence in found.changed:
        screen.print(f"changed: {escape(sentence)}")
    for sentence in found.left_out:
        screen.print(f"left out: {escape(sentence)}")
    if not found.is_reproduced:
        screen.print(f"the failure did not occur in any simulation like {cluster}: try another run")
    screen.print(
        f"in worlds like {cluster}, by what can be judged there: in {found.rate_with_triggers}, at its times in {found.rate_with_fixed_times}"
    )
    screen.print(f"scenario    {escape(str(target))}")
    again = shlex.join([PROGRAM, "replay", str(target), "--cluster", cluster, "--times", "10"])
    screen.print(f"again       {escape(again)}")
