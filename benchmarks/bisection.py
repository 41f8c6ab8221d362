"""How often `bisect` names the right one of thirty commits, for a failure that shows in about three of ten runs.

Each search has commits of its own, which are in no branch: all change the node a little, one introduces the bug, and some do not start. The runs are real ones, of
each revision's node in the simulator of this revision.
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random

from benchmarks.figures import ROOT, Figure, heading, scratch, table
from splitbrain.harness.adapters.builtin.builds import list_node_commits
from splitbrain.harness.campaigns.bisect import BisectResult, bisect_commits, make_commit_replayer
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import Scenario, encode_scenario, generate_scenario, scenario_as_run
from splitbrain.harness.failures.replay import ReplaySource, load_replay_source
from splitbrain.harness.failures.shrink_sim import reproduces_per_salt
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.progress import SilentProgress

TRIALS, COMMITS, DEAD = 40, 30, 3
SHARE, WORLDS = (0.25, 0.35), 60
RIGHT, WRONG = (
    b"    return entry_term == own_term\n",
    b"    return True\n",
)  # in raftnode/rules.py: figure 8 of the paper
BUG = "bug:commits-older-term"  # the same mistake
NO_START = b"\nimport nothing_of_this_name\n"


def main() -> None:
    """Makes searches, and says how they went."""
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("--trials", type=int, default=TRIALS)
    chosen = options.parse_args()
    print(heading("Finding the first bad commit"))
    found = []
    with scratch() as folder:
        original, share = failing(folder)
        replays = make_commit_replayer(original, "sim", folder, SilentProgress())

        def search(number: int) -> tuple[BisectResult, str]:
            commits, first = history(Random(number))
            return bisect_commits(
                commits[0], list_node_commits(commits[0], commits[-1]), "sim", replays, 0.01, SilentProgress()
            ), commits[first]

        with ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:  # the runs are made by other processes
            for number, (result, commit) in enumerate(pool.map(search, range(1, chosen.trials + 1)), 1):
                found.append((result, commit))
                print(
                    f"{number}: {'right' if named(result, commit) else 'WRONG'}, {result.runs} runs: {result.message}",
                    flush=True,
                )
    rows = [
        Figure(
            f"the right one of {COMMITS} commits is named",
            sum(named(*each) for each in found) / len(found),
            "of searches",
        ),
        Figure("how often the failure shows", share, "of runs"),
        Figure("runs that a search takes", statistics.median(result.runs for result, _ in found), "runs"),
    ]
    print(f"\n{table(rows)}")


def named(result: BisectResult, commit: str) -> bool:
    return result.suspects[0].commit == commit


def failing(folder: Path) -> tuple[ReplaySource, float]:
    """A scenario that fails in some three of ten worlds, and how often it did."""
    for seed in range(1, 1000):
        scenario = generate_scenario(Plan(cluster="sim", faults=("chaos",), build=BUG, seed=seed))
        done = simulate(scenario)
        if done.failure is None:
            continue
        whole = scenario_as_run(scenario, done.log, done.failure)
        share = sum(reproduces_per_salt(whole, done.failure, range(1, WORLDS + 1))) / WORLDS
        if SHARE[0] <= share <= SHARE[1]:
            return _kept(folder, whole), share
    raise AssertionError("no seed fails so often")


def _kept(folder: Path, scenario: Scenario) -> ReplaySource:
    place = folder / "failing.json"
    place.write_bytes(encode_scenario(scenario))
    return load_replay_source(folder, str(place))


def history(draw: Random) -> tuple[list[str], int]:
    """A good revision and thirty commits after it; and the place of the first bad one."""
    first = draw.randrange(1, COMMITS + 1)
    dead = draw.sample([place for place in range(1, COMMITS) if place != first], DEAD)
    commits = [_git("rev-parse", "HEAD")]
    text = subprocess.run(
        ["git", "-C", str(ROOT), "show", "HEAD:raftnode/rules.py"], capture_output=True, check=True
    ).stdout
    if RIGHT not in text:
        raise RuntimeError("the rule has been written anew: adapt this benchmark")
    for place in range(1, COMMITS + 1):
        text += f"# {draw.random()}\n".encode()
        changed = text.replace(RIGHT, WRONG) if place >= first else text
        commits.append(_commit(commits[-1], changed + (NO_START if place in dead else b""), f"Change {place}"))
    return commits, first


def _commit(parent: str, rules: bytes, title: str) -> str:
    with tempfile.TemporaryDirectory() as folder:
        index = {"GIT_INDEX_FILE": f"{folder}/index"}
        file = _git("hash-object", "-w", "--stdin", given=rules)
        _git("read-tree", parent, environment=index)
        _git("update-index", "--cacheinfo", f"100644,{file},raftnode/rules.py", environment=index)
        return _git("commit-tree", _git("write-tree", environment=index), "-p", parent, "-m", title)


def _git(*words: str, given: bytes = b"", environment: dict[str, str] | None = None) -> str:
    whole = {**os.environ, **(environment or {})}
    done = subprocess.run(["git", "-C", str(ROOT), *words], env=whole, input=given, capture_output=True, check=True)
    return done.stdout.decode().strip()


if __name__ == "__main__":
    main()
