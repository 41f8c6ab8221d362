"""Implements `splitbrain export`, which saves a failing run as a scenario that others can replay on real nodes."""

from __future__ import annotations

import shlex
from pathlib import Path

import msgspec
import typer

from splitbrain.harness.commands.declarations.export import ExportArgs
from splitbrain.harness.commands.shrink import write_bug_report_and_exit
from splitbrain.harness.commands.terminal_output import (
    print_json,
    print_lines_with_label,
    print_plain,
)
from splitbrain.harness.driver.scenario import encode_scenario
from splitbrain.harness.failures.export import NODE_START_NS, ExportResult, convert_scenario_for_real_cluster
from splitbrain.harness.failures.replay_scenario_loader import load_run_or_scenario_to_replay
from splitbrain.harness.failures.scenario_validation import require_builtin_store
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.harness.util.progress import make_progress_reporter

EXIT_NOT_REPRODUCED = 3
MEASUREMENT_BUDGET_SECONDS = 240.0  # The time limit for the runs that measure how often a failure occurs on real nodes.


def export_failing_run(args: ExportArgs) -> None:
    source = load_run_or_scenario_to_replay(Path(args.out), args.run)
    original_cluster = source.scenario.plan.cluster
    if original_cluster != "sim" and args.cluster in {"", original_cluster}:
        write_bug_report_and_exit(
            source, MEASUREMENT_BUDGET_SECONDS, Path(args.out), args.file, json=args.json, only_measure=True
        )
    if not args.cluster:
        raise UsageError("choose a cluster: --cluster local or --cluster docker")
    cluster = require_known_name("cluster", args.cluster, NODE_START_NS)
    require_builtin_store(source.scenario, args.run)
    target = (
        Path(args.file) if args.file else source.scenario_path.with_name(f"{source.scenario_path.stem}-{cluster}.json")
    )
    if not target.absolute().parent.is_dir():
        raise UsageError(f"{target} cannot be written: there is no folder {target.absolute().parent}")
    result = convert_scenario_for_real_cluster(source.scenario, cluster, make_progress_reporter())
    target.write_bytes(encode_scenario(result.scenario))
    if args.json:
        print_json({**msgspec.to_builtins(result), "scenario": str(target)})
    else:
        _print_export_result(result, target, cluster)
    raise typer.Exit(0 if result.is_reproduced else EXIT_NOT_REPRODUCED)


def _print_export_result(result: ExportResult, target: Path, cluster: str) -> None:
    for timing in result.fault_timings:
        print_plain(timing)
    for change in result.changed:
        print_plain(f"changed: {change}")
    for omission in result.left_out:
        print_plain(f"left out: {omission}")
    if not result.is_reproduced:
        print_plain(f"the failure did not occur in any simulation like {cluster}: try another run")
    print_plain(
        f"in simulations like {cluster}, with only the checks that work there, it fails in {result.rate_with_triggers}"
        f" (with fixed fault times: {result.rate_with_fixed_times})"
    )
    print_lines_with_label("scenario", str(target))
    print_lines_with_label("again", shlex.join([PROGRAM, "replay", str(target), "--cluster", cluster, "--times", "10"]))
