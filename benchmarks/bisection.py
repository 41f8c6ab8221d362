"""Measures how often `bisect` finds the first bad commit among 30, for a failure that occurs in about 30 % of runs.

Each trial creates its own commits, which belong to no branch. Every commit changes the node slightly, one introduces
the bug, and some do not start. Each commit's node runs in the simulator of the current revision.
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import tempfile
from pathlib import Path
from random import Random

from benchmarks.figures import ROOT, Figure, format_heading, format_table, scratch_folder
from splitbrain.harness.adapters.builtin.builds import NODE_FOLDERS, open_project_repository
from splitbrain.harness.campaigns.bisection.bisected_failure import BisectedFailure
from splitbrain.harness.campaigns.bisection.failure_runner import FailureRunner, make_local_pool
from splitbrain.harness.campaigns.bisection.failure_search import FailureSearch, FailureSearchSpec
from splitbrain.harness.campaigns.bisection.recipes import SimulatedReplays
from splitbrain.harness.campaigns.bisection.result import BisectResult, summarize_search
from splitbrain.harness.campaigns.bisection.store_history import StoreHistory
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.driver.scenario import Scenario, build_replay_scenario, encode_scenario, generate_scenario
from splitbrain.harness.failures.replay_scenario_loader import ReplaySource, load_run_or_scenario_to_replay
from splitbrain.harness.failures.shrink.simulated import check_reproduction_per_timing_seed
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.progress import SilentProgress

TRIALS = 40
COMMITS = 30
UNSTARTABLE_COMMITS = 3
FAILURE_RATE_RANGE = (0.25, 0.35)
VARIANTS = 60  # A scenario's failure rate is measured over this many simulations with different timing.
# Replacing this line of raftnode/safety_rules.py introduces the mistake in figure 8 of the Raft paper, as `BUG` does.
CORRECT_LINE = b"    return entry_term == own_term\n"
BUGGY_LINE = b"    return True\n"
BUG = "bug:commits-older-term"
FAILING_IMPORT = b"\nimport nothing_of_this_name\n"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--trials", type=int, default=TRIALS)
    options = parser.parse_args()
    print(format_heading("Finding the first bad commit"))
    results = []
    with scratch_folder() as folder:
        source, failure_rate = find_flaky_scenario(folder)
        history = StoreHistory(open_project_repository(), NODE_FOLDERS)
        for number in range(1, options.trials + 1):
            commits, first_bad = create_commit_history(Random(number))
            recipe = SimulatedReplays(source, folder)
            search = FailureSearch(
                history.list_range(commits[0], commits[-1]),
                BisectedFailure.of(source.scenario, "sim"),
                FailureSearchSpec(batch_size=recipe.batch_size),
            )
            FailureRunner(search, recipe, make_local_pool(recipe, 0), SilentProgress()).run_search()
            result = summarize_search(search)
            results.append((result, commits[first_bad]))
            verdict = "right" if has_named_commit(*results[-1]) else "WRONG"
            print(f"{number}: {verdict}, {result.runs} runs: {result.message}", flush=True)
    rows = [
        Figure(
            f"the right one of {COMMITS} commits is named",
            sum(has_named_commit(*trial) for trial in results) / len(results),
            "of searches",
        ),
        Figure("how often the failure shows", failure_rate, "of runs"),
        Figure("runs that a search takes", statistics.median(result.runs for result, _ in results), "runs"),
    ]
    print(f"\n{format_table(rows)}")


def has_named_commit(result: BisectResult, commit: str) -> bool:
    return result.suspects[0].commit == commit


def find_flaky_scenario(folder: Path) -> tuple[ReplaySource, float]:
    """Returns a scenario whose failure rate is within `FAILURE_RATE_RANGE`, and that rate."""
    for seed in range(1, 1000):
        scenario = generate_scenario(Plan(cluster="sim", faults=("chaos",), build=BUG, seed=seed))
        run = simulate(scenario)
        if run.failure is None:
            continue
        recorded = build_replay_scenario(scenario, run.log, run.failure, run.analysis.findings)
        failure_rate = (
            sum(check_reproduction_per_timing_seed(recorded, Failure(recorded.signature), range(1, VARIANTS + 1)))
            / VARIANTS
        )
        if FAILURE_RATE_RANGE[0] <= failure_rate <= FAILURE_RATE_RANGE[1]:
            return _save_as_replay_source(folder, recorded), failure_rate
    raise AssertionError("no seed fails so often")


def _save_as_replay_source(folder: Path, scenario: Scenario) -> ReplaySource:
    path = folder / "failing.json"
    path.write_bytes(encode_scenario(scenario))
    return load_run_or_scenario_to_replay(folder, str(path))


def create_commit_history(rng: Random) -> tuple[list[str], int]:
    """Returns a good commit followed by `COMMITS` new ones, and the index of the first bad commit."""
    first_bad = rng.randrange(1, COMMITS + 1)
    unstartable = rng.sample([index for index in range(1, COMMITS) if index != first_bad], UNSTARTABLE_COMMITS)
    commits = [_run_git("rev-parse", "HEAD")]
    text = subprocess.run(
        ["git", "-C", str(ROOT), "show", "HEAD:raftnode/safety_rules.py"], capture_output=True, check=True
    ).stdout
    if CORRECT_LINE not in text:
        raise RuntimeError("the rule in raftnode/safety_rules.py has changed: adapt this benchmark")
    for index in range(1, COMMITS + 1):
        text += f"# {rng.random()}\n".encode()  # Every commit has to change the node.
        changed = text.replace(CORRECT_LINE, BUGGY_LINE) if index >= first_bad else text
        commits.append(
            _commit_rules_file(
                commits[-1], changed + (FAILING_IMPORT if index in unstartable else b""), f"Change {index}"
            )
        )
    return commits, first_bad


def _commit_rules_file(parent: str, rules: bytes, title: str) -> str:
    with tempfile.TemporaryDirectory() as folder:
        index = {"GIT_INDEX_FILE": f"{folder}/index"}
        file = _run_git("hash-object", "-w", "--stdin", stdin=rules)
        _run_git("read-tree", parent, environment=index)
        _run_git("update-index", "--cacheinfo", f"100644,{file},raftnode/safety_rules.py", environment=index)
        return _run_git("commit-tree", _run_git("write-tree", environment=index), "-p", parent, "-m", title)


def _run_git(*arguments: str, stdin: bytes = b"", environment: dict[str, str] | None = None) -> str:
    full_environment = {**os.environ, **(environment or {})}
    process = subprocess.run(
        ["git", "-C", str(ROOT), *arguments], env=full_environment, input=stdin, capture_output=True, check=True
    )
    return process.stdout.decode().strip()


if __name__ == "__main__":
    main()
