"""The other half of the detection table: the recorded failure of every bug shrunk to its cause, and tried on real clusters.

Without options each recorded failure is shrunk, its story is kept in `--keep`, and the sizes go into the table that
`benchmarks/bugs.py` began (`list bugs --measured`). With `--cluster` the kept stories are exported for processes or containers and replayed there;
for a bug whose story needs what only the simulator can do or see, one is looked for among seeds run in a world like theirs.
"""

from __future__ import annotations

import argparse
import statistics
from collections.abc import Sequence
from pathlib import Path

import msgspec

from benchmarks.bugs import plan_of, write_detections
from benchmarks.figures import ROOT, revision, scratch
from splitbrain.harness.analysis.findings import extract_failures
from splitbrain.harness.campaigns.detection_table import (
    REAL_CLUSTERS,
    RealClusterReplays,
    ShrunkFailureStats,
    read_detections,
)
from splitbrain.harness.driver.scenario import (
    Scenario,
    decode_scenario,
    encode_scenario,
    generate_scenario,
    scenario_as_run,
)
from splitbrain.harness.failures.export_scenario import ExportResult, export_scenario, with_real_cluster_conditions
from splitbrain.harness.failures.replay import load_replay_source, replay_on_real_cluster
from splitbrain.harness.failures.shrink_sim import ShrinkResult, shrink_simulated_run
from splitbrain.harness.failures.sim_to_real import translate_faults
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.raftnode.bugs import BUGS

BUDGET = 120.0  # seconds of wall clock for each bug
TIMES = 10
SEEDS, ANEW = 100, 45.0  # tried for what a real cluster can show, and seconds for shrinking that
KEEP = ROOT / "results" / "stories"
TESTED = (
    ROOT / "tests" / "harness" / "failures" / "scenarios"
)  # the stories that tests run: those that are there are written anew
REVISION = revision()  # that of the code that was loaded, whatever is checked out meanwhile


def main() -> None:
    """Writes the table after each bug, so that a run which is interrupted has done what it told."""
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("--bug", action="append", choices=list(BUGS), help="this one only; the other rows stay")
    options.add_argument("--budget", type=float, default=BUDGET, help="seconds for shrinking one bug")
    options.add_argument("--cluster", choices=REAL_CLUSTERS, help="replay the kept stories there instead of shrinking")
    options.add_argument("--times", type=int, default=TIMES, help="replays of each story")
    options.add_argument("--keep", type=Path, default=KEEP, help="folder of the stories")
    chosen = options.parse_args()
    chosen.keep.mkdir(parents=True, exist_ok=True)
    rows = read_detections()
    for place, row in enumerate(rows):
        if row.seed is None or (chosen.bug and row.bug not in chosen.bug):
            continue
        if not chosen.cluster:  # the run in which it was found with the fewest events
            story = shrunk(row.bug, generate_scenario(plan_of(row.bug, row.seed)), chosen.budget, chosen.keep)
        elif row.shrunk is None:
            print(f"{row.bug}: no story yet", flush=True)
            continue
        else:
            story = replayed(row.bug, row.shrunk, chosen.cluster, chosen.times, chosen.keep)
        rows[place] = msgspec.structs.replace(row, shrunk=story)
        write_detections(rows)
    summary([row.shrunk for row in rows if row.shrunk is not None])


def shrunk(bug: str, recorded: Scenario, budget: float, keep: Path) -> ShrunkFailureStats:
    found = shrink_simulated_run(recorded, budget, SilentProgress())
    name = f"{bug}.json"
    for folder in (keep, *([TESTED] if (TESTED / name).exists() else [])):
        (folder / name).write_bytes(encode_scenario(found.scenario))
    story = story_of(found)
    print(f"{bug:28} {found.before} -> {story}", flush=True)
    return story


def story_of(found: ShrinkResult) -> ShrunkFailureStats:
    return ShrunkFailureStats(
        faults=found.after.faults,
        operations=found.after.operations,
        clients=found.after.clients,
        nodes=found.after.nodes,
        lines=len(found.scenario.summary),
        minimal=found.minimal,
        thresholds=tuple((rate.failed, rate.tried) for rate in found.asked),
        recurs=(found.rate.failed, found.rate.tried),
        wall_seconds=round(found.wall_seconds, 1),
        revision=REVISION,
    )


def replayed(bug: str, story: ShrunkFailureStats, cluster: str, times: int, keep: Path) -> ShrunkFailureStats:
    """The story with what became of it on a real cluster."""
    exported = exported_for(bug, cluster, keep)
    elsewhere = {name: found for name, found in story.real_clusters.items() if name != cluster}
    if exported is None:
        print(f"{bug:28} needs what {cluster} cannot do", flush=True)
        return msgspec.structs.replace(story, real_clusters=elsewhere)
    place = keep / f"{bug}-{cluster}.json"
    place.write_bytes(encode_scenario(exported.scenario))
    with scratch() as out:
        found = replay_on_real_cluster(
            load_replay_source(out, str(place)), cluster, times, out, "", SilentProgress(), []
        )
    unseen = sum(only_events_tell(record) for record in found.runs)
    elsewhere[cluster] = RealClusterReplays(same=found.same, times=found.times, by_events=unseen)
    print(f"{bug:28} {exported.rate_with_triggers} -> {elsewhere[cluster]} {found.failures}", flush=True)
    return msgspec.structs.replace(story, real_clusters=elsewhere)


def exported_for(bug: str, cluster: str, keep: Path) -> ExportResult | None:
    """The story for a real cluster, or another one that such a cluster can show; None if no seed has one."""
    exported = export_scenario(decode_scenario((keep / f"{bug}.json").read_bytes()), cluster, SilentProgress())
    if exported.is_reproduced:
        return exported
    for seed in range(1, SEEDS):
        drawn = generate_scenario(plan_of(bug, seed, "storm"))
        scenario = with_real_cluster_conditions(drawn, cluster, translate_faults(drawn.faults, drawn.plan.nodes).faults)
        done = simulate(scenario)
        if done.failure is not None:
            scenario = scenario_as_run(scenario, done.log, done.failure)
            exported = export_scenario(
                shrink_simulated_run(scenario, ANEW, SilentProgress()).scenario, cluster, SilentProgress()
            )
            if exported.is_reproduced:
                return exported
    return None


def only_events_tell(record: RunResult) -> bool:
    """A violation that the clients' histories do not show."""
    failures = extract_failures(record.findings)
    return record.outcome == "violation" and not any(failure.check == "history" for failure in failures)


def summary(stories: Sequence[ShrunkFailureStats]) -> None:
    """Prints what holds for the whole table: medians, and the largest stories."""
    if not stories:
        return
    for name in ("faults", "operations", "nodes", "lines", "wall"):
        values = [getattr(story, name) for story in stories]
        print(f"{name}: median {statistics.median(values):g}, largest {max(values):g}")
    print(f"1-minimal: {sum(story.minimal for story in stories)} of {len(stories)}")
    fragile = sum(story.recurs[0] < story.recurs[1] / 4 for story in stories)
    print(f"fragile: {fragile} of {len(stories)}")
    for cluster in REAL_CLUSTERS:
        there = [story.real_clusters[cluster] for story in stories if cluster in story.real_clusters]
        seen = sum(found.same > 0 for found in there)
        print(
            f"{cluster}: {seen} of {len(there)} came again, {sum(found.by_events > 0 for found in there)} by events alone"
        )


if __name__ == "__main__":
    main()
