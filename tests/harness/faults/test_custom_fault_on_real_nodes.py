"""Tests user-defined faults on a real node, in a run and in the cluster of the pytest plugin."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.causes.story import tell_story
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.testing import Recorder, start_cluster_from_mark
from splitbrain.harness.util.progress import SilentProgress
from tests.support.source_tree import ROOT

ADAPTER = """
from my_store import MyStore
from splitbrain.systems import CustomFault

class Mark(CustomFault):
    async def do(self, node, nodes, rng):
        (node.data / "mark").write_text(nodes[0].name)

    def evidence(self, node, nodes):
        return (node.data / "mark").read_bytes()

    def undo(self, node, nodes):
        (node.data / "mark").unlink()

class Typo(Mark):
    def evidence(self, node, nodes):
        return node.nmae

class Fails(Mark):
    def do(self, node, nodes, rng):
        (node.data / "mark").touch()
        raise OSError("the disk is full")

class Overwrite(CustomFault):
    def do(self, node, nodes, rng):
        for number in range(100):
            self.system.write(node, f"w{number}", "0")

    def evidence(self, node, nodes):
        return "an old backup was restored"

class Store(MyStore):
    custom_faults = {"mark": Mark, "typo": Typo, "fails": Fails, "overwrite": Overwrite}
"""


@pytest.fixture
def adapter(tmp_path: Path) -> str:
    skeleton_folder = ROOT / "harness" / "adapters" / "skeleton"
    shutil.copy(skeleton_folder / "adapter.py", tmp_path / "my_store.py")
    shutil.copy(skeleton_folder / "store.py", tmp_path / "store.py")
    (tmp_path / "faulty.py").write_text(ADAPTER)
    return str(tmp_path / "faulty.py")


def run_with_fault(adapter: str, name: str) -> RunResult:
    out = str(Path(adapter).with_name("results"))
    plan = Plan(
        system=adapter, nodes=1, faults=(name,), seconds=10, rate=100, concurrency=4, out=out, skip_adapter_check=True
    )
    return run_plan(plan, SilentProgress(), report=False)


@pytest.mark.slow
def test_pytest_cluster_runs_a_custom_fault_and_names_the_line_of_a_bug(adapter: str, tmp_path: Path) -> None:
    with start_cluster_from_mark({"system": adapter, "nodes": 1}, tmp_path, Recorder()) as cluster:
        with cluster.fault("mark"):
            mark = tmp_path / "nodes" / "n1" / "data" / "mark"
            assert mark.read_text() == "n1"
        assert not mark.exists()
        with pytest.raises(ClusterError, match=r"the disk is full \(faulty.py:22, in do\)"), cluster.fault("fails"):
            pass
        with pytest.raises(ClusterError, match=r"AttributeError.*\(faulty.py:17, in evidence\)"), cluster.fault("typo"):
            pass


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.parametrize(
    "name, outcome, location",
    [("fails", Outcome.INCONCLUSIVE, "faulty.py:22"), ("typo", Outcome.INFRASTRUCTURE, "faulty.py:17")],
)
def test_run_whose_custom_fault_fails_does_not_pass(adapter: str, name: str, outcome: Outcome, location: str) -> None:
    result = run_with_fault(adapter, name)
    assert result.outcome == outcome, result.reasons
    assert any(location in reason for reason in result.reasons), result.reasons


@pytest.mark.slow
@pytest.mark.thorough
def test_explanation_quotes_the_evidence_of_the_custom_fault(adapter: str) -> None:
    result = run_with_fault(adapter, "overwrite")
    assert result.outcome == Outcome.VIOLATION, result.reasons
    explanation = " ".join(tell_story(read_run(Path(result.run))).lines)
    assert "the fault overwrite started on n1" in explanation
