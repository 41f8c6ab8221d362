"""Implements `splitbrain replay`, which reruns a saved test.

The simulator can repeat a run exactly. A run can also be repeated several times, on simulated or real nodes.
"""

from __future__ import annotations

import sys
from collections import Counter
from pathlib import Path
from typing import Annotated, NoReturn

import msgspec
import typer
from msgspec.structs import replace

from splitbrain.harness.adapters.catalog import BUILTIN
from splitbrain.harness.commands.run_options import (
    OwnedHostsOption,
    SetOption,
    SkipAdapterCheckOption,
)
from splitbrain.harness.commands.run_output import exit_status_for_runs, print_run_result
from splitbrain.harness.commands.terminal_output import (
    JsonOption,
    ResultsOption,
    print_json,
    print_plain,
    split_comma_option,
)
from splitbrain.harness.commands.time_budget import parse_budget_seconds
from splitbrain.harness.config.spec import parse_cluster_type
from splitbrain.harness.diagnosis.findings import EXIT_STATUS
from splitbrain.harness.diagnosis.signatures import compute_violation_signatures
from splitbrain.harness.failures.recurrence import Attempt, Recurrence, replay_until_failure_recurs
from splitbrain.harness.failures.replay import (
    ReplayStatistics,
    SimulatedReplay,
    replay_in_simulator,
    replay_on_real_cluster,
    replay_with_varied_timing,
)
from splitbrain.harness.failures.replay_scenario_loader import (
    ReplaySource,
    change_store_settings,
    load_run_or_scenario_to_replay,
)
from splitbrain.harness.failures.run_timeline import format_run_timeline
from splitbrain.harness.failures.scenario_validation import require_builtin_store
from splitbrain.harness.failures.scripted_faults import has_scripted_faults
from splitbrain.harness.failures.shrink.passes import replace_scenario_fields
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import make_progress_reporter
from splitbrain.harness.util.text import format_count

HELP = """Repeat a run or a scenario file, once or many times.

In the simulator, every event is identical as long as the node, the simulator and Python are the same. On real nodes,
the run gets the same operations, and the same faults after the same events. With crash, compound or maintenance faults
it gets new operations, because the steps of those faults take a different time in each run. The command first lists
what the cluster does not support, and at the end prints how often the failure occurred.

On real nodes, one such run often misses the failure. With --budget, the command instead takes the faults that most
likely caused it, and repeats them many times in each run. It adds more faults from run to run, and stops as soon as the
same failure is back. To test a fix, add --build or --set.

Exit status: as for `run`, by the worst outcome of all runs. It is also 4 if a simulated replay of the same build
diverged.

Examples:
  splitbrain replay latest-violation
  splitbrain replay latest-violation --budget 2m
  splitbrain replay latest-violation --times 50
  splitbrain replay latest-violation --cluster local --times 10
  splitbrain replay latest-violation --build current --times 3
"""


def replay_saved_run(
    context: typer.Context,
    run: Annotated[
        str,
        typer.Argument(
            metavar="RUN", help="The run's folder or name, `latest`, `latest-violation`, or a scenario file."
        ),
    ],
    cluster: Annotated[
        str,
        typer.Option(
            help="Where to repeat the run: local, docker or sim. Default: the run's own cluster, but sim for the"
            " built-in Raft store, unless the run has crash, compound or maintenance faults.",
            show_default=False,
        ),
    ] = "",
    times: Annotated[
        int, typer.Option(help="Number of runs. In the simulator, each has different delays, disks and clocks.")
    ] = 1,
    budget: Annotated[
        str | None,
        typer.Option(
            metavar="DURATION",
            help="On real nodes, repeat the likeliest faults until the same failure is back, for about this"
            " time, such as 90 (seconds) or 2m.",
            show_default=False,
        ),
    ] = None,
    build: Annotated[str, typer.Option(help="Test another build. Default: the run's own build.")] = "",
    options: SetOption = [],  # noqa: B006
    skip_adapter_check: SkipAdapterCheckOption = False,
    i_own: OwnedHostsOption = "",
    out: ResultsOption = "results",
    world: Annotated[int, typer.Option(hidden=True, help="The simulator's salt for the first run of --times.")] = 0,
    json: JsonOption = False,
) -> None:
    if cluster:
        cluster = parse_cluster_type(cluster)
    budget_seconds = parse_budget_seconds(budget)
    _validate_times(times, budget_seconds)
    source = change_store_settings(load_run_or_scenario_to_replay(Path(out), run), tuple(options))
    source = _apply_confirmations(source, split_comma_option(i_own), skip_adapter_check=skip_adapter_check)
    plan = source.scenario.plan
    folder, progress = Path(out).absolute(), make_progress_reporter()
    if budget_seconds:
        cluster = cluster or plan.cluster
        if cluster == "sim":
            raise UsageError("--budget is for real nodes: a simulated replay is exact. Omit it, or add --cluster local")
        recurrence = replay_until_failure_recurs(
            source, cluster, budget_seconds, folder, build, progress, sys.argv[1:], context.obj
        )
        _print_attempts_and_exit(recurrence, json=json)
    if not cluster:
        # The built-in store is normally replayed in the simulator. But the simulator cannot reproduce some faults
        # exactly: crashes at a chosen system call, faults with several steps, and admin commands such as a compaction.
        # A run with any of these is replayed on its original type of cluster.
        cluster = "sim" if plan.system == BUILTIN and not has_scripted_faults(source.scenario) else plan.cluster
    if cluster != "sim":
        statistics = replay_on_real_cluster(source, cluster, times, folder, build, progress, sys.argv[1:])
        _print_statistics_and_exit(statistics, json=json)
    require_builtin_store(source.scenario, run)
    if options:
        raise UsageError("--set is for real nodes: omit it, or add --cluster local")
    if times > 1 or world:
        _print_statistics_and_exit(
            replay_with_varied_timing(source, world or 1, times, folder, build, progress), json=json
        )
    _print_exact_replay_and_exit(replay_in_simulator(source, folder, build, progress, sys.argv[1:]), json=json)


def _apply_confirmations(source: ReplaySource, hosts: tuple[str, ...], *, skip_adapter_check: bool) -> ReplaySource:
    plan = source.scenario.plan
    changes = {"i_own": hosts if plan.at else (), "skip_adapter_check": skip_adapter_check or plan.skip_adapter_check}
    return replace(source, scenario=replace_scenario_fields(source.scenario, **changes))


def _validate_times(times: int, budget_seconds: float | None) -> None:
    if times < 1:
        raise UsageError(f"--times must be 1 or more, not {times}")
    if budget_seconds and times > 1:
        raise UsageError("give either --budget, which stops when the failure is back, or --times, which counts it")


def _print_exact_replay_and_exit(replay: SimulatedReplay, *, json: bool) -> NoReturn:
    if json:
        print_json({**msgspec.to_builtins(replay), "nondeterministic": replay.nondeterministic})
    else:
        for line in format_run_timeline(Path(replay.run.run)):
            print_plain(line)
        print_run_result(replay.run)
        for line in _compare_replay_with_original(replay):
            print_plain(line)
    raise typer.Exit(EXIT_STATUS[Outcome.INFRASTRUCTURE if replay.nondeterministic else replay.outcome])


def _compare_replay_with_original(replay: SimulatedReplay) -> list[str]:
    """Returns lines that say whether the replay had the same failure and the same events as the original run."""
    if replay.outcome == Outcome.INFRASTRUCTURE and replay.run.failure is None:
        return ["the replay could not run, so nothing is known about the failure"]
    lines = []
    if replay.same_failure:
        lines.append(f"the same failure: {replay.run.failure}")
    elif replay.same_failure is not None:
        failure = next(iter(compute_violation_signatures(replay.run.findings)), "no failure")
        lines.append(f"{failure}, and not {replay.signature or replay.expected} as before")
    lines += [f"different: {difference}" for difference in replay.differences]
    if replay.same_trace:
        lines.append("every event was identical")
    elif replay.nondeterministic:
        lines.append(
            "the replay diverged, although node, simulator and Python are the same:"
            " an internal error; please report it with the run's folder"
        )
    elif replay.same_trace is False:
        lines.append("the replay diverged, which is expected with these differences")
    return lines


def _print_attempts_and_exit(recurrence: Recurrence, *, json: bool) -> NoReturn:
    runs = recurrence.statistics.runs
    if json:
        print_json({**msgspec.to_builtins(recurrence.statistics), "attempts": recurrence.attempts})
        raise typer.Exit(exit_status_for_runs(runs))
    print_plain(_summarize_attempts(recurrence))
    for number, (attempt, result) in enumerate(zip(recurrence.attempts, runs, strict=False), 1):
        verdict = str(result.outcome)
        if signatures := compute_violation_signatures(result.findings):
            verdict = f"{_label_failures(attempt, len(signatures), recurrence.statistics)}: {', '.join(signatures)}"
        elif result.outcome != Outcome.PASS:
            verdict += f": {result.reasons[0]}"
        rounds = f", {format_count(attempt.rounds, 'round')}" if attempt.rounds else ""
        print_plain(f"try {number:<3} {attempt.faults}{rounds}\n{'':8}{verdict}\n{'':8}{result.run}")
    raise typer.Exit(exit_status_for_runs(runs))


def _label_failures(attempt: Attempt, count: int, statistics: ReplayStatistics) -> str:
    if not (statistics.signature or statistics.expected):
        return "a failure"
    if not attempt.same:
        return "another failure"
    label = "possibly the same failure" if attempt.possible else "the same failure"
    return label if count == 1 else f"{label}, among others"


def _summarize_attempts(recurrence: Recurrence) -> str:
    attempts, statistics, seconds = recurrence
    name = statistics.signature or statistics.expected
    if not statistics.times:
        return "no run gave a result, so nothing is known about the failure"
    rounds = format_count(sum(attempt.rounds for attempt in attempts), "round")
    effort = f"{format_count(statistics.times, 'run')} with {rounds} of faults, in {seconds:.0f} s"
    if name is None:
        return f"{'a' if statistics.same else 'no'} failure occurred: {effort}"
    if statistics.possible:
        seen = ", ".join(compute_violation_signatures(statistics.runs[-1].findings))
        return f"the failure may have come back ({name} then, {seen} now): {effort}"
    if statistics.same:
        return f"the same failure came back ({name}): {effort}"
    if statistics.untested == statistics.times:
        return f"no run has tested the failure ({name}), so it may still be there: {effort}"
    if statistics.another:
        return f"the failure did not come back ({name}), but another one occurred: {effort}"
    return (
        f"the failure did not come back ({name}): {effort}\n"
        "that suggests a fix only if it comes back much sooner without the fix"
    )


def _print_statistics_and_exit(statistics: ReplayStatistics, *, json: bool) -> NoReturn:
    if json:
        print_json(statistics)
    else:
        if statistics.cluster != "sim":
            for record in statistics.runs:
                print_plain(f"{record.outcome:14}  {record.reasons[0]}\n{'':16}{record.run}")
        print_plain(_format_recurrence(statistics))
    raise typer.Exit(exit_status_for_runs(statistics.runs))


def _format_recurrence(statistics: ReplayStatistics) -> str:
    """Returns a summary of several replays: how many had the original failure, and how the rest ended."""
    expected, rate = statistics.signature or statistics.expected, statistics.rate
    if rate.low is None or rate.high is None:
        return f"no run on {statistics.cluster} gave a result; {statistics.could_not_run} could not run"
    runs = f"{format_count(statistics.times, 'run')} on {statistics.cluster}"
    counts = f"in {statistics.same} of {runs} (95 %: {rate.low:.0%} to {rate.high:.0%})"
    other_runs = f"another failure in {statistics.another}, none in {statistics.passed}"
    if not expected:
        headline = f"a failure {counts}" if statistics.same else f"no failure in {runs}"
        other_runs = f"none was expected, and there was none in {statistics.passed}"
    elif statistics.possible:
        headline = f"{expected}: possibly the same {counts}"
        other_runs = f"the same signature in {statistics.same - statistics.possible}, {other_runs}"
    else:
        headline = f"{expected}: the same {counts}"
    if inconclusive := [record for record in statistics.runs if record.outcome == Outcome.INCONCLUSIVE]:
        other_runs += f" ({len(inconclusive)} of them inconclusive: {inconclusive[0].reasons[0]})"
    details = [f"{other_runs}; {statistics.could_not_run} could not run"]
    if statistics.untested:
        details.append(f"{format_count(statistics.untested, 'run')} without the failure may not have tested it")
    if seen := Counter(name for run in statistics.runs for name in compute_violation_signatures(run.findings)):
        details.append(", ".join(f"{signature} in {count}" for signature, count in seen.items()))
    return "\n    ".join([headline, *details])
