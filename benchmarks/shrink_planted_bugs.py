"""Shrinks the recorded failure of each planted bug, and replays the minimal scenarios on real clusters.

Without options, the script saves each minimal scenario in `--keep`, and adds its size to the table that
`benchmarks/bugs.py` wrote (`list bugs --measured`). With `--cluster`, it exports the saved scenarios for processes or
containers and replays them there. If a scenario needs something that only the simulator can do or observe, the script
searches for another failure under the conditions of a real cluster.
"""

from __future__ import annotations

import argparse
import statistics
from collections.abc import Sequence
from pathlib import Path

import msgspec

from benchmarks.bugs import chaos_plan_for_bug, write_detections
from benchmarks.figures import ROOT, describe_revision, scratch_folder
from splitbrain.harness.campaigns.bug_detection_stats import (
    REAL_CLUSTERS,
    RealClusterReplays,
    ShrunkFailureStats,
    read_bug_detection_stats,
)
from splitbrain.harness.diagnosis.findings import convert_violations_to_failure_records
from splitbrain.harness.driver.scenario import Scenario, build_replay_scenario, encode_scenario, generate_scenario
from splitbrain.harness.failures.export import (
    ExportResult,
    convert_scenario_for_real_cluster,
    make_simulation_resemble_real_cluster,
)
from splitbrain.harness.failures.replay import replay_on_real_cluster
from splitbrain.harness.failures.replay_scenario_loader import load_run_or_scenario_to_replay
from splitbrain.harness.failures.scenario_file import decode_scenario
from splitbrain.harness.failures.shrink.simulated import ShrinkEnd, ShrinkResult, shrink_simulated_run
from splitbrain.harness.failures.sim_to_real import convert_sim_faults_to_real_faults
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.raftnode.bugs import BUGS

SHRINK_BUDGET_SECONDS = 120.0
REPLAYS = 10
# If a real cluster cannot reproduce a scenario, this many seeds are searched for another, which is shrunk again.
FALLBACK_SEEDS = 100
FALLBACK_SHRINK_SECONDS = 45.0
DEFAULT_SCENARIO_FOLDER = ROOT / "results" / "minimal-scenarios"
# Tests replay the scenarios in this folder. A scenario that already exists there is updated too.
TEST_SCENARIO_FOLDER = ROOT / "tests" / "harness" / "failures" / "scenarios"
REVISION = describe_revision()  # This is read at once, since the checkout may change during the long run.


def main() -> None:
    """Writes the table after each bug, so an interrupted run keeps the results that it has printed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bug", action="append", choices=list(BUGS), help="this one only; the other rows stay")
    parser.add_argument("--budget", type=float, default=SHRINK_BUDGET_SECONDS, help="seconds for shrinking one bug")
    parser.add_argument(
        "--cluster", choices=REAL_CLUSTERS, help="replay the saved scenarios there instead of shrinking"
    )
    parser.add_argument("--times", type=int, default=REPLAYS, help="replays of each scenario")
    parser.add_argument("--keep", type=Path, default=DEFAULT_SCENARIO_FOLDER, help="folder of the minimal scenarios")
    options = parser.parse_args()
    options.keep.mkdir(parents=True, exist_ok=True)
    rows = read_bug_detection_stats()
    for index, row in enumerate(rows):
        if row.seed is None or (options.bug and row.bug not in options.bug):
            continue
        if not options.cluster:  # The recorded seed is the failing run with the fewest events.
            stats = shrink_and_save(
                row.bug, generate_scenario(chaos_plan_for_bug(row.bug, row.seed)), options.budget, options.keep
            )
        elif row.shrunk is None:
            print(f"{row.bug}: not shrunk yet", flush=True)
            continue
        else:
            stats = replay_minimal_scenario(row.bug, row.shrunk, options.cluster, options.times, options.keep)
        rows[index] = msgspec.structs.replace(row, shrunk=stats)
        write_detections(rows)
    print_summary([row.shrunk for row in rows if row.shrunk is not None])


def shrink_unless_interrupted(scenario: Scenario, budget_seconds: float) -> ShrinkResult:
    """Shrinks a scenario. Raises `KeyboardInterrupt` at Ctrl-C, so that a partial result never replaces a saved one."""
    result = shrink_simulated_run(scenario, budget_seconds, SilentProgress())
    if result.ended_by == ShrinkEnd.INTERRUPT:
        raise KeyboardInterrupt
    return result


def shrink_and_save(bug: str, recorded: Scenario, budget: float, keep: Path) -> ShrunkFailureStats:
    result = shrink_unless_interrupted(recorded, budget)
    name = f"{bug}.json"
    (keep / name).write_bytes(encode_scenario(result.scenario))
    if (TEST_SCENARIO_FOLDER / name).exists():
        (TEST_SCENARIO_FOLDER / name).write_bytes(encode_scenario(result.scenario))
    stats = shrink_statistics(result)
    print(f"{bug:28} {result.before} -> {stats}", flush=True)
    return stats


def shrink_statistics(result: ShrinkResult) -> ShrunkFailureStats:
    return ShrunkFailureStats(
        faults=result.after.faults,
        operations=result.after.operations,
        clients=result.after.clients,
        nodes=result.after.nodes,
        lines=len(result.scenario.summary),
        minimal=result.minimal,
        thresholds=tuple((rate.failed, rate.tried) for rate in result.asked),
        recurs=(result.rate.failed, result.rate.tried),
        wall_seconds=round(result.wall_seconds, 1),
        revision=REVISION,
    )


def replay_minimal_scenario(
    bug: str, stats: ShrunkFailureStats, cluster: str, times: int, keep: Path
) -> ShrunkFailureStats:
    """Replays the bug's scenario on a real cluster, and returns `stats` with the result added."""
    exported = export_reproducible_scenario(bug, cluster, keep)
    replays = {name: result for name, result in stats.real_clusters.items() if name != cluster}
    if exported is None:
        print(f"{bug:28} needs what {cluster} cannot do", flush=True)
        return msgspec.structs.replace(stats, real_clusters=replays)
    path = keep / f"{bug}-{cluster}.json"
    path.write_bytes(encode_scenario(exported.scenario))
    with scratch_folder() as out:
        result = replay_on_real_cluster(
            load_run_or_scenario_to_replay(out, str(path)), cluster, times, out, "", SilentProgress(), []
        )
    by_events = sum(is_invisible_to_clients(record) for record in result.runs)
    replays[cluster] = RealClusterReplays(same=result.same, times=result.times, by_events=by_events)
    print(f"{bug:28} {exported.rate_with_triggers} -> {replays[cluster]} {result.failures}", flush=True)
    return msgspec.structs.replace(stats, real_clusters=replays)


def export_reproducible_scenario(bug: str, cluster: str, keep: Path) -> ExportResult | None:
    """Exports the bug's scenario, or another one that a real cluster can reproduce. Returns None if there is none."""
    exported = convert_scenario_for_real_cluster(
        decode_scenario((keep / f"{bug}.json").read_bytes()), cluster, SilentProgress()
    )
    if exported.is_reproduced:
        return exported
    for seed in range(1, FALLBACK_SEEDS):
        generated = generate_scenario(chaos_plan_for_bug(bug, seed, "storm"))
        scenario = make_simulation_resemble_real_cluster(
            generated, cluster, convert_sim_faults_to_real_faults(generated.faults, generated.plan.nodes).faults
        )
        run = simulate(scenario)
        if run.failure is not None:
            scenario = build_replay_scenario(scenario, run.log, run.failure)
            exported = convert_scenario_for_real_cluster(
                shrink_unless_interrupted(scenario, FALLBACK_SHRINK_SECONDS).scenario,
                cluster,
                SilentProgress(),
            )
            if exported.is_reproduced:
                return exported
    return None


def is_invisible_to_clients(record: RunResult) -> bool:
    """Returns whether the run has a violation that the clients' histories do not show."""
    failures = convert_violations_to_failure_records(record.findings)
    return record.outcome == Outcome.VIOLATION and not any(failure.check == Check.HISTORY for failure in failures)


def print_summary(all_stats: Sequence[ShrunkFailureStats]) -> None:
    """Prints the medians and the maxima of the whole table."""
    if not all_stats:
        return
    for name in ("faults", "operations", "nodes", "lines", "wall_seconds"):
        values = [getattr(stats, name) for stats in all_stats]
        print(f"{name}: median {statistics.median(values):g}, largest {max(values):g}")
    print(f"1-minimal: {sum(stats.minimal for stats in all_stats)} of {len(all_stats)}")
    fragile = sum(stats.recurs[0] < stats.recurs[1] / 4 for stats in all_stats)
    print(f"fragile: {fragile} of {len(all_stats)}")
    for cluster in REAL_CLUSTERS:
        replays = [stats.real_clusters[cluster] for stats in all_stats if cluster in stats.real_clusters]
        reproduced = sum(replay.same > 0 for replay in replays)
        by_events = sum(replay.by_events > 0 for replay in replays)
        print(f"{cluster}: {reproduced} of {len(replays)} were reproduced, {by_events} by the nodes' events alone")


if __name__ == "__main__":
    main()
