"""Runs check the adapter on their own number of nodes, and say so if the user has skipped the check."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.spec import ADAPTER_CHECK_SKIPPED_WARNING
from splitbrain.harness.failures import replay
from splitbrain.harness.runner import real_cluster_session
from tests.support.harness.cli import RunCli

ADAPTER = f"{Path(__file__).parents[1]}/adapters/wrong/right.py"


@pytest.fixture
def started_clusters(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, int]]:
    """Lists the purpose and the node count of each attempt to start a cluster. No cluster really starts."""
    attempts = []

    def open_cluster(*, node_ids: tuple[str, ...], folder: Path, **_: Any) -> Any:
        attempts.append(("run" if folder.is_relative_to(tmp_path / "results") else "check", len(node_ids)))
        raise ClusterError("no nodes in this test")

    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setitem(real_cluster_session.CLUSTER_OPENERS, "local", open_cluster)
    return attempts


def test_the_check_starts_as_many_nodes_as_the_run(
    splitbrain: RunCli, tmp_path: Path, started_clusters: list[tuple[str, int]]
) -> None:
    splitbrain("run", "--system", ADAPTER, "--nodes", "6", cwd=tmp_path)
    assert set(started_clusters) == {("check", 6)}

    started_clusters.clear()
    (run,) = (tmp_path / "results").glob("runs/*/run.json")
    with pytest.raises(ClusterError):
        replay.assert_scenario_passes(run.parent, 1, tmp_path / "results", skip_adapter_check=True)
    assert started_clusters == [("run", 6)]


def test_a_skipped_check_is_stated_everywhere(
    splitbrain: RunCli, tmp_path: Path, started_clusters: list[tuple[str, int]]
) -> None:
    process = splitbrain("run", "--system", ADAPTER, "--nodes", "4", "--skip-adapter-check", cwd=tmp_path)
    assert started_clusters == [("run", 4)]
    assert ADAPTER_CHECK_SKIPPED_WARNING in process.stdout
    (run,) = (tmp_path / "results").glob("runs/*/run.json")
    metadata = json.loads(run.read_text())
    assert metadata["trial"]["skipped"]
    assert metadata["adapter_check_skipped"]
    assert "--skip-adapter-check" in metadata["command"]
    assert ADAPTER_CHECK_SKIPPED_WARNING in run.with_name("report.html").read_text()
