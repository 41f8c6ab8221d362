"""Planted bugs in real clusters: clients' histories alone convict them.

One of each cluster; `campaigns/record.toml` has them all. Seeds fix load and faults,
not what processes, networks and the machine make of them: only what a run sees nearly always stands here. That the
right node is not accused is shown by the commands of the documents (`tests/test_documents.py`), which have to pass.
"""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

import pytest

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.raftnode.bugs import BUGS
from tests.support.source_tree import ROOT

SENTENCE = re.compile(r"(Read|Write|Cas|Append)\b.* by process \d+ of key \w+ .*\d s, ")


@pytest.mark.slow
@pytest.mark.parametrize(
    "cluster, bug",
    [
        ("local", "applies-on-append"),
        pytest.param("docker", "read-without-quorum", marks=pytest.mark.docker),
    ],
)
@pytest.mark.thorough
def test_a_bug_is_caught_by_a_bare_run(cluster: str, bug: str, tmp_path: Path) -> None:
    """Each by a bare run and by clients' histories alone, with a sentence that names the operation."""
    record = run_plan(Plan(cluster=cluster, build=f"bug:{bug}", seed=11, out=str(tmp_path)), SilentProgress())
    assert record.outcome == "violation", record.reasons
    assert record.explanation
    assert SENTENCE.match(record.explanation), record.explanation
    assert (Path(record.run) / "counterexample" / "explain.md").is_file()


@pytest.mark.parametrize("cluster", ["local", "docker"])
def test_the_campaign_of_planted_bugs_has_every_bug_that_default_runs_show(cluster: str) -> None:
    matrices = tomllib.loads((ROOT / "campaigns" / "record.toml").read_text(encoding="utf-8"))["matrix"]
    builds = {build for matrix in matrices if cluster in matrix["clusters"] for build in matrix["builds"]}
    assert {f"bug:{bug.name}" for bug in BUGS.values() if bug.bare} <= builds
