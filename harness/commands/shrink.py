"""Implements `splitbrain shrink`, which reduces a failing run to a minimal scenario with the same failure."""

from __future__ import annotations

import os
import shlex
import shutil
from pathlib import Path
from typing import NoReturn

import msgspec
import typer

from splitbrain.harness.commands.declarations.shrink import ShrinkArgs
from splitbrain.harness.commands.terminal_output import (
    EXIT_INTERRUPTED,
    print_json,
    print_plain,
)
from splitbrain.harness.commands.time_budget import parse_budget_seconds
from splitbrain.harness.driver.scenario import encode_scenario
from splitbrain.harness.failures.bug_report import adapter_folder, require_no_foreign_files, write_bug_report
from splitbrain.harness.failures.replay_scenario_loader import (
    SCENARIO_FILE,
    ReplaySource,
    load_run_or_scenario_to_replay,
)
from splitbrain.harness.failures.scenario_validation import require_builtin_store
from splitbrain.harness.failures.shrink.passes import replace_scenario_fields
from splitbrain.harness.failures.shrink.real import (
    find_or_reproduce_failed_run,
    shrink_real_cluster_run,
)
from splitbrain.harness.failures.shrink.simulated import ShrinkEnd, ShrinkResult, shrink_simulated_run
from splitbrain.harness.failures.shrink.simulated_experiment import record_experiment_from_shrinking
from splitbrain.harness.record.run_log import find_baseline_end_ns
from splitbrain.harness.run_dir import require_writable_results_dir
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.harness.util.progress import make_progress_reporter
from splitbrain.harness.util.text import format_count

MINIMAL_MESSAGE = (
    "1-minimal: without any one of its faults, operations, clients or nodes, it fails less often or not at all"
)
GROWTH_MESSAGE = "larger than the original: shrinking first adds time or load, to bring the failure back"
EARLY_STOP_MESSAGES = {"budget": "the time limit was reached (--budget)", "interrupt": "interrupted"}
DEFAULT_REAL_BUDGET_SECONDS = 600.0
DEFAULT_SIMULATED_BUDGET_SECONDS = 120.0


def shrink_failing_run(args: ShrinkArgs) -> None:
    budget_seconds = parse_budget_seconds(args.budget)
    source = load_run_or_scenario_to_replay(Path(args.results), args.run)
    if source.scenario.plan.cluster != "sim":
        write_bug_report_and_exit(
            source, budget_seconds or DEFAULT_REAL_BUDGET_SECONDS, Path(args.results), args.out, json=args.json
        )
    if source.scenario.failure is None:
        raise UsageError(f"{args.run} did not fail: name a run that ended as a violation")
    require_builtin_store(source.scenario, args.run)
    target = Path(args.out) if args.out else _choose_shrunk_scenario_path(source.scenario_path)
    if not target.absolute().parent.is_dir():
        raise UsageError(f"--out {target}: there is no folder {target.absolute().parent}")
    if target.is_dir():
        raise UsageError(f"--out {target} is a folder, but a simulated run is shrunk into a file: name one")
    budget_seconds = budget_seconds or DEFAULT_SIMULATED_BUDGET_SECONDS
    result = shrink_simulated_run(source.scenario, budget_seconds, make_progress_reporter())
    target.write_bytes(encode_scenario(result.scenario))
    if source.run_folder:
        record_experiment_from_shrinking(source.run_folder, result)
    if args.json:
        print_json(_shrink_result_to_json(result, target))
    else:
        _print_shrink_result(result, target)
    raise typer.Exit(EXIT_INTERRUPTED if result.ended_by == ShrinkEnd.INTERRUPT else 0)


def _choose_shrunk_scenario_path(scenario_path: Path) -> Path:
    if scenario_path.stem == "scenario":
        return scenario_path.with_name("shrunk.json")
    return scenario_path.with_name(f"{scenario_path.stem}-shrunk.json")


def write_bug_report_and_exit(
    source: ReplaySource, budget_seconds: float, results: Path, out: str, *, json: bool, only_measure: bool = False
) -> NoReturn:
    """Shrinks a failure on real nodes, and writes a bug report into a folder.

    With `only_measure`, the scenario is not shrunk. It is only rerun to measure how often it fails.
    """
    scenario, plan = source.scenario, source.scenario.plan
    if out:
        require_no_foreign_files(Path(out))
    require_writable_results_dir(Path(out) if out else adapter_folder(plan))
    failed_run = find_or_reproduce_failed_run(source, results, make_progress_reporter())
    if only_measure and not source.scenario_path.is_file():
        # Do not store the clients' operations in the saved scenario. It is not being shrunk, so its operations are
        # those of the original run, and they can be generated again from that run's seed.
        periods = (find_baseline_end_ns(plan), plan.faults_end_ns, plan.faults_end_ns)
        scenario = replace_scenario_fields(scenario, operations=None, periods=periods)
    scratch_folder = results.absolute() / f"shrink-{os.getpid()}"
    result, example_run = shrink_real_cluster_run(
        scenario, failed_run, scratch_folder, budget_seconds, make_progress_reporter(), only_measure=only_measure
    )
    folder = write_bug_report(result.scenario, example_run, Path(out) if out else None)
    shutil.rmtree(scratch_folder, ignore_errors=True)
    if json:
        print_json({**_shrink_result_to_json(result, folder / SCENARIO_FILE), "folder": str(folder)})
    else:
        _print_shrink_result(result, folder)
    raise typer.Exit(EXIT_INTERRUPTED if result.ended_by == ShrinkEnd.INTERRUPT else 0)


def _shrink_result_to_json(result: ShrinkResult, scenario_path: Path) -> dict[str, object]:
    return {
        **msgspec.to_builtins(result),
        "scenario": str(scenario_path),
        "failure": result.scenario.failure,
        "fragile": result.fragile,
        "wall_seconds": round(result.wall_seconds, 3),
        "story": result.scenario.summary,
    }


def _print_shrink_result(result: ShrinkResult, target: Path) -> None:
    """Prints the steps of the shrunk scenario and where it was saved.

    `target` is the scenario file if the run was simulated. For a run on real nodes, it is the bug report's folder.
    """
    cluster = result.scenario.plan.cluster
    is_simulated = cluster == "sim"
    print_plain(f"{result.scenario.signature or result.scenario.failure}: {result.before} -> {result.after}")
    for number, line in enumerate(result.scenario.summary, 1):
        print_plain(f"  {number:2}  {line}")
    has_grown = result.after.seconds > result.before.seconds or result.after.operations > result.before.operations
    if has_grown and not is_simulated:
        print_plain(GROWTH_MESSAGE)
    if result.ended_by:
        goal = "1-minimal" if is_simulated else "the smallest"
        print_plain(f"not known to be {goal}: {EARLY_STOP_MESSAGES[result.ended_by]}")
    elif is_simulated:
        print_plain(MINIMAL_MESSAGE)
    if result.rate.tried:
        recurrence = f"in {result.rate} further runs"
        if is_simulated:
            recurrence = f"in {result.rate} simulations with other delays and disks"
            # The original failure rate is missing if the budget ran out while it was being measured.
            if result.asked:
                recurrence += f" (before: {result.asked[-1]})"
        print_plain(f"recurs    {recurrence}{': fragile' if result.fragile else ''}")
    candidates, runs = format_count(result.candidates, "candidate"), format_count(result.runs, "run")
    print_plain(f"tried     {candidates} by {runs} in {result.wall_seconds:.0f} s")
    if is_simulated:
        print_plain(f"scenario  {target}")
        return
    print_plain(f"folder    {target}: {', '.join(sorted(path.name for path in target.iterdir()))}")
    replay_command = [PROGRAM, "replay", str(target / SCENARIO_FILE), "--cluster", cluster, "--times", "5"]
    print_plain(f"again     {shlex.join(replay_command)}")
