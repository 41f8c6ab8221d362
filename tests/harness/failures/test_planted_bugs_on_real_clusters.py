"""Tests that client histories alone reveal planted bugs on real clusters.

Each type of cluster has some bugs here; `campaigns/record.toml` has all of them. A seed fixes the load and the
faults, but not the timing of processes and networks, so only bugs that nearly every run finds are tested here. The
commands in the documents (`tests/test_documents.py`) show that the correct build passes.
"""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

import pytest

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.raftnode.bugs import BUGS
from tests.support.source_tree import ROOT

EXPLANATION_PATTERN = re.compile(r"(Read|Write|Cas|Append)\b.* by process \d+ of key \w+ .*\d s, ")


def run_until_failure(out: Path, *, report: bool = True, **options) -> RunResult:
    for seed in range(11, 16):  # Five misses in a row are no bad luck.
        result = run_plan(Plan(seed=seed, out=str(out), **options), SilentProgress(), report=report)
        if result.outcome not in {Outcome.PASS, Outcome.INCONCLUSIVE}:
            break
    return result


@pytest.mark.slow
@pytest.mark.parametrize("bug, faults", [("cas-before-log", ("delay",)), ("read-without-quorum", ("partition",))])
def test_short_run_finds_the_bugs_of_the_readme(bug: str, faults: tuple[str, ...], tmp_path: Path) -> None:
    load = {"workloads": ("register",), "seconds": 10.0, "rate": 60.0}
    result = run_until_failure(tmp_path, report=False, build=f"bug:{bug}", nodes=3, faults=faults, **load)
    assert result.outcome == Outcome.VIOLATION, result.reasons
    assert EXPLANATION_PATTERN.match(result.explanation), result.explanation


@pytest.mark.slow
@pytest.mark.parametrize(
    "cluster, bug",
    [
        ("local", "applies-on-append"),
        pytest.param("docker", "read-without-quorum", marks=pytest.mark.docker),
    ],
)
@pytest.mark.thorough
def test_default_run_finds_the_bug_and_names_the_operation(cluster: str, bug: str, tmp_path: Path) -> None:
    result = run_until_failure(tmp_path, cluster=cluster, build=f"bug:{bug}")
    assert result.outcome == Outcome.VIOLATION, result.reasons
    assert result.explanation
    assert EXPLANATION_PATTERN.match(result.explanation), result.explanation
    assert (Path(result.run) / "counterexample" / "explain.md").is_file()


@pytest.mark.parametrize("cluster", ["local", "docker"])
def test_campaign_of_planted_bugs_includes_every_bug_that_default_runs_find(cluster: str) -> None:
    matrices = tomllib.loads((ROOT / "campaigns" / "record.toml").read_text(encoding="utf-8"))["matrix"]
    builds = {build for matrix in matrices if cluster in matrix["clusters"] for build in matrix["builds"]}
    assert {f"bug:{bug.name}" for bug in BUGS.values() if bug.bare} <= builds
