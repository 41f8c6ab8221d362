"""`splitbrain replay RUN`: a run made again, in the simulator exactly or on a real cluster so many times."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Annotated

import msgspec
import typer
from rich.markup import escape

from splitbrain.harness.adapters.catalog import BUILTIN
from splitbrain.harness.analysis.findings import EXIT_STATUS
from splitbrain.harness.commands.output import Json, Results, as_json, console
from splitbrain.harness.commands.run import SkipAdapterCheck, exit_status, print_run_result
from splitbrain.harness.config.plan import CLUSTER_TYPES
from splitbrain.harness.failures.exclusive_faults import has_exclusive_faults
from splitbrain.harness.failures.replay import (
    ReplayStatistics,
    SimulatedReplay,
    format_run_timeline,
    load_replay_source,
    replay_on_real_cluster,
    replay_simulated,
    replay_with_salts,
)
from splitbrain.harness.failures.shrink_passes import replace_scenario_fields
from splitbrain.harness.failures.validate_scenario import require_builtin_store
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.progress import make_progress_reporter
from splitbrain.harness.util.text import format_count

HELP = """Repeat a run, or a scenario file, once or many times.

In the simulator, every event is identical as long as the node, the simulator and Python are the same. On real nodes, the run gets the same operations, and the same faults after the
same events. With crash, compound or maintenance faults it gets new operations, because their steps take another time in each run. It first lists what the cluster cannot do, and at the end how often the failure occurred.

Exit status: as for `run`, the worst of several runs; 4 also if a simulated replay of the same build diverged.

Examples:
  splitbrain replay latest-violation
  splitbrain replay latest-violation --times 50
  splitbrain replay latest-violation --cluster local --times 10
  splitbrain replay latest-violation --build current --times 3
"""


def command(
    run: Annotated[
        str,
        typer.Argument(
            metavar="RUN", help="The run's folder or name, `latest`, `latest-violation`, or a scenario file."
        ),
    ],
    cluster: Annotated[
        str,
        typer.Option(
            help="Where to repeat it: local, docker or sim. Default: where the run was made, but sim for the built-in"
            " Raft store, unless the run has crash, compound or maintenance faults.",
            show_default=False,
        ),
    ] = "",
    times: Annotated[
        int, typer.Option(help="Number of runs. In the simulator, each has other delays, disks and clocks.")
    ] = 1,
    build: Annotated[str, typer.Option(help="Test another build. Default: that of the run.")] = "",
    skip_adapter_check: SkipAdapterCheck = False,
    out: Results = "results",
    world: Annotated[int, typer.Option(hidden=True, help="The first world of --times in the simulator.")] = 0,
    json: Json = False,
) -> None:
    if cluster:
        require_known_name("cluster", cluster, CLUSTER_TYPES)
    if times < 1:
        raise UsageError(f"--times must be 1 or more, not {times}")
    original = load_replay_source(Path(out), run)
    if skip_adapter_check:
        original = msgspec.structs.replace(
            original, scenario=replace_scenario_fields(original.scenario, skip_adapter_check=True)
        )
    plan = original.scenario.plan
    if not cluster:
        # Simulated nodes have no crash points, and other scripts run differently there.
        cluster = "sim" if plan.system == BUILTIN and not has_exclusive_faults(original.scenario) else plan.cluster
    folder = Path(out).absolute()
    if cluster == "sim":
        require_builtin_store(original.scenario, run)
        if times > 1 or world:
            _conclude(
                replay_with_salts(original, world or 1, times, folder, build, make_progress_reporter()), json=json
            )
        _finish(replay_simulated(original, folder, build, make_progress_reporter(), sys.argv[1:]), json=json)
    _conclude(
        replay_on_real_cluster(original, cluster, times, folder, build, make_progress_reporter(), sys.argv[1:]),
        json=json,
    )


def _finish(replay: SimulatedReplay, *, json: bool) -> None:
    if json:
        as_json({**msgspec.to_builtins(replay), "nondeterministic": replay.nondeterministic})
    else:
        screen = console()
        for line in format_run_timeline(Path(replay.run.run)):
            screen.print(escape(line))
        print_run_result(replay.run)
        for sentence in _sentences(replay):
            screen.print(escape(sentence))
    raise typer.Exit(EXIT_STATUS["infrastructure" if replay.nondeterministic else replay.outcome])


def _sentences(replay: SimulatedReplay) -> list[str]:
    """What a replay says about the run that it repeats."""
    told = []
    if replay.outcome == "infrastructure" and replay.run.failure is None:
        return ["the replay could not run, so nothing is known about the failure"]
    if replay.same_failure is not None:
        got = replay.run.failure or "no failure"
        told.append(
            f"the same failure: {got}" if replay.same_failure else f"{got}, and not {replay.expected} as before"
        )
    told += [f"different: {sentence}" for sentence in replay.differences]
    if replay.same_trace:
        told.append("every event was identical")
    elif replay.nondeterministic:
        told.append(
            "the replay diverged, although node, simulator and Python are the same:"
            " an internal error; please report it with the run's folder"
        )
    elif replay.same_trace is False:
        told.append("the replay diverged, which is expected with these differences")
    return told


def _conclude(found: ReplayStatistics, *, json: bool) -> None:
    if json:
        as_json(found)
    else:
        screen = console()
        for record in found.runs if found.cluster != "sim" else ():
            screen.print(f"{record.outcome:14}  {escape(record.reasons[0])}\n                {escape(record.run)}")
        screen.print(escape(_format_recurrence(found)))
    raise typer.Exit(exit_status(found.runs))


def _format_recurrence(found: ReplayStatistics) -> str:
    """How often the failure came, in a sentence."""
    expected = found.expected or "a failure"
    rate = found.rate
    if rate.low is None or rate.high is None:
        return f"{expected}: no run on {found.cluster} gave a result; {found.could_not_run} could not run"
    kinds = ", ".join(f"{name} {count}" for name, count in found.failures.items())
    vague = [record.reasons[0] for record in found.runs if record.outcome == "inconclusive"]
    told = f" ({len(vague)} of them inconclusive: {vague[0]})" if vague else ""
    return (
        f"{expected}: the same in {found.same} of {format_count(found.times, 'run')} on {found.cluster}"
        f" (95 %: {rate.low:.0%} to {rate.high:.0%}), another failure in {found.another}, none in {found.passed}{told};"
        f" {found.could_not_run} could not run{f'; {kinds}' if kinds else ''}"
    )
