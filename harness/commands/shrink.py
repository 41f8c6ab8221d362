"""`splitbrain shrink RUN`: what the failure of a run needs."""

from __future__ import annotations

import os
import shlex
import shutil
from pathlib import Path
from typing import Annotated, Any, NoReturn

import msgspec
import typer
from rich.markup import escape

from splitbrain.harness.commands.budget import parse_budget_seconds
from splitbrain.harness.commands.output import Json, as_json, console
from splitbrain.harness.driver.scenario import encode_scenario
from splitbrain.harness.failures.bug_report import adapter_folder, write_bug_report
from splitbrain.harness.failures.replay import SCENARIO_FILE, ReplaySource, load_replay_source
from splitbrain.harness.failures.shrink_passes import replace_scenario_fields
from splitbrain.harness.failures.shrink_real import obtain_failed_run, shrink_real_run
from splitbrain.harness.failures.shrink_sim import ShrinkResult, shrink_simulated_run
from splitbrain.harness.failures.validate_scenario import require_builtin_store
from splitbrain.harness.run_dir import require_writable_results_dir
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.program import PROGRAM
from splitbrain.harness.util.progress import make_progress_reporter
from splitbrain.harness.util.text import format_count

HELP = """Reduce a failing run to what its failure needs.

On real nodes, it makes many short runs: with the faults that were in force when it failed, with fewer clients, nodes and operations. What still fails often is written into a folder
that you can send: a scenario that `replay` repeats, a test for pytest, a report, and a text for an issue. It says first what that costs.

Of a simulated run (`run --cluster sim`) it removes everything that the failure does not need. A smaller scenario counts only if it fails in the same way, and with other delays, disks,
clocks and timeouts at least as often as the run did. Then it prints the scenario step by step.

Exit status: 0 shrunk, 2 wrong usage, or the run did not fail, 3 interrupted: the smallest scenario so far is written.

Examples:
  splitbrain shrink latest-violation
  splitbrain shrink latest-violation --out tests/lost-update --budget 300
  splitbrain shrink figure-8.json --budget 600 --json
"""

MINIMAL = "1-minimal: without any one of its faults, operations, clients or nodes, it fails less often or not at all"
WHY_NOT = {"budget": "the time limit was reached (--budget)", "interrupt": "interrupted"}
INTERRUPTED = 3
REAL_SECONDS, SIMULATED_SECONDS = 600.0, 120.0


def command(
    run: Annotated[
        str, typer.Argument(metavar="RUN", help="The run's folder or name, `latest-violation`, or a scenario file.")
    ],
    out: Annotated[
        str,
        typer.Option(
            metavar="PLACE",
            help="What to write. Default: a new folder beside the adapter; of a simulated run the file shrunk.json in its folder.",
        ),
    ] = "",
    budget: Annotated[
        str | None,
        typer.Option(
            metavar="DURATION",
            help="Stop after this time, such as 90 (seconds) or 5m, with the smallest scenario so far."
            " Default: 10m, or 2m for a simulated run.",
            show_default=False,
        ),
    ] = None,
    results: Annotated[str, typer.Option(help="The folder with all results.")] = "results",
    json: Json = False,
) -> None:
    budget_s = parse_budget_seconds(budget)
    original = load_replay_source(Path(results), run)
    if original.scenario.plan.cluster != "sim":
        pack(original, budget_s or REAL_SECONDS, Path(results), out, json=json)
    if original.scenario.failure is None:
        raise UsageError(f"{run} did not fail: name a run that ended as a violation")
    require_builtin_store(original.scenario, run)
    source = original.scenario_path
    target = (
        Path(out)
        if out
        else source.with_name("shrunk.json" if source.stem == "scenario" else f"{source.stem}-shrunk.json")
    )
    if not target.absolute().parent.is_dir():
        raise UsageError(f"--out {target}: there is no folder {target.absolute().parent}")
    found = shrink_simulated_run(original.scenario, budget_s or SIMULATED_SECONDS, make_progress_reporter())
    target.write_bytes(encode_scenario(found.scenario))
    as_json(_facts(found, target)) if json else _tell(found, target)
    raise typer.Exit(INTERRUPTED if found.ended_by == "interrupt" else 0)


def pack(
    original: ReplaySource, budget: float, results: Path, out: str, *, json: bool, as_it_is: bool = False
) -> NoReturn:
    """Makes a failure of real nodes small, unless it is to stay `as_it_is`, and writes the folder that one can send."""
    require_writable_results_dir(Path(out) if out else adapter_folder(original.scenario.plan))
    run = obtain_failed_run(original, results, make_progress_reporter())
    scenario = original.scenario
    if as_it_is and not original.scenario_path.is_file():  # what its generators drew they draw again
        plan = scenario.plan
        scenario = replace_scenario_fields(
            scenario, operations=None, periods=(plan.baseline_ns, plan.faults_end_ns, plan.faults_end_ns)
        )
    trials = results.absolute() / f"shrink-{os.getpid()}"
    found, shown = shrink_real_run(scenario, run, trials, budget, make_progress_reporter(), only_measure=as_it_is)
    folder = write_bug_report(found.scenario, shown, Path(out) if out else None)
    shutil.rmtree(trials, ignore_errors=True)
    if json:
        as_json({**_facts(found, folder / SCENARIO_FILE), "folder": str(folder)})
    else:
        _tell(found, folder)
    raise typer.Exit(INTERRUPTED if found.ended_by == "interrupt" else 0)


def _facts(found: ShrinkResult, scenario: Path) -> dict[str, Any]:
    return {
        **msgspec.structs.asdict(found),
        "scenario": str(scenario),
        "failure": found.scenario.failure,
        "fragile": found.fragile,
        "wall_seconds": round(found.wall_seconds, 3),
        "story": found.scenario.summary,
    }


def _tell(found: ShrinkResult, target: Path) -> None:
    """`target`: the file of a simulated scenario, or the folder with that of real nodes."""
    screen, simulated = console(), found.scenario.plan.cluster == "sim"
    screen.print(f"{escape(str(found.scenario.failure))}: {found.before} -> {found.after}")
    for number, line in enumerate(found.scenario.summary, 1):
        screen.print(f"  {number:2}  {escape(line)}")
    if found.ended_by:
        screen.print(f"not known to be {'1-minimal' if simulated else 'the smallest'}: {WHY_NOT[found.ended_by]}")
    elif simulated:
        screen.print(MINIMAL)
    if found.rate.tried:
        fragile = ": fragile" if found.fragile else ""
        asked = f"simulations with other delays and disks (before: {found.asked[-1]})" if simulated else "further runs"
        screen.print(f"recurs    in {found.rate} {asked}{fragile}")
    screen.print(
        f"tried     {format_count(found.candidates, 'candidate')} by {format_count(found.runs, 'run')} in {found.wall_seconds:.0f} s"
    )
    if simulated:
        screen.print(f"scenario  {escape(str(target))}")
        return
    screen.print(
        f"folder    {escape(str(target))}: {escape(', '.join(sorted(each.name for each in target.iterdir())))}"
    )
    words = [PROGRAM, "replay", str(target / SCENARIO_FILE), "--cluster", found.scenario.plan.cluster, "--times", "5"]
    screen.print(f"again     {escape(shlex.join(words))}")
