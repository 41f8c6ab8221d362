"""Implements `splitbrain replay`, which reruns a saved test.

The simulator can repeat a run exactly. A run can also be repeated several times, on simulated or real nodes.
"""

from __future__ import annotations

import sys
from collections import Counter
from pathlib import Path
from typing import NoReturn

import msgspec
import typer
from msgspec.structs import replace

from splitbrain.harness.commands.declarations.replay import ReplayArgs
from splitbrain.harness.commands.run_output import exit_status_for_runs, print_run_result
from splitbrain.harness.commands.terminal_output import (
    print_json,
    print_plain,
    split_comma_option,
)
from splitbrain.harness.commands.time_budget import parse_budget_seconds
from splitbrain.harness.config.spec import parse_cluster_type
from splitbrain.harness.defaults import BUILTIN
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


def replay_saved_run(args: ReplayArgs) -> None:
    cluster = parse_cluster_type(args.cluster) if args.cluster else ""
    budget_seconds = parse_budget_seconds(args.budget)
    _validate_times(args.times, budget_seconds)
    source = change_store_settings(load_run_or_scenario_to_replay(Path(args.out), args.run), tuple(args.options))
    source = _apply_confirmations(source, split_comma_option(args.i_own), skip_adapter_check=args.skip_adapter_check)
    plan = source.scenario.plan
    folder, progress = Path(args.out).absolute(), make_progress_reporter()
    if budget_seconds:
        cluster = cluster or plan.cluster
        if cluster == "sim":
            raise UsageError("--budget is for real nodes: a simulated replay is exact. Omit it, or add --cluster local")
        recurrence = replay_until_failure_recurs(
            source, cluster, budget_seconds, folder, args.build, progress, sys.argv[1:], args.context.obj
        )
        _print_attempts_and_exit(recurrence, json=args.json)
    if not cluster:
        # The built-in store is normally replayed in the simulator. But the simulator cannot reproduce some faults
        # exactly: crashes at a chosen system call, faults with several steps, and admin commands such as a compaction.
        # A run with any of these is replayed on its original type of cluster.
        cluster = "sim" if plan.system == BUILTIN and not has_scripted_faults(source.scenario) else plan.cluster
    if cluster != "sim":
        statistics = replay_on_real_cluster(source, cluster, args.times, folder, args.build, progress, sys.argv[1:])
        _print_statistics_and_exit(statistics, json=args.json)
    require_builtin_store(source.scenario, args.run)
    if args.options:
        raise UsageError("--set is for real nodes: omit it, or add --cluster local")
    if args.times > 1 or args.world:
        _print_statistics_and_exit(
            replay_with_varied_timing(source, args.world or 1, args.times, folder, args.build, progress), json=args.json
        )
    _print_exact_replay_and_exit(
        replay_in_simulator(source, folder, args.build, progress, sys.argv[1:]), json=args.json
    )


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
