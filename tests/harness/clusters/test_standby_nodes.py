"""Tests the start of stores whose standby nodes do not accept clients."""

from __future__ import annotations

from pathlib import Path

import pytest

from splitbrain.harness.adapters.catalog import find_and_set_up_adapter
from splitbrain.harness.clusters import node_startup, real_cluster
from splitbrain.harness.clusters.local_cluster import open_local_cluster
from tests.support.harness.local_clusters import eventually

pytestmark = pytest.mark.usefixtures("cache")


def open_and_close_cluster(folder, adapter_class):
    system = f"{Path(__file__).with_name('standby_adapters.py')}:{adapter_class}"
    adapter = find_and_set_up_adapter(system, "current", {"cluster": "local", "seed": 1, "limits": {}}, print)
    open_local_cluster(node_ids=("n1", "n2"), adapter=adapter, folder=folder, workers=1, say=print).close()


@pytest.mark.thorough
def test_cluster_starts_if_the_adapter_names_a_port_on_which_standbys_listen(tmp_path):
    open_and_close_cluster(tmp_path, "NamesReplicationPort")


def test_start_times_out_if_a_standby_does_not_listen_on_the_adapters_port(tmp_path, monkeypatch):
    """Splitbrain cannot tell a standby that does not listen from a node that has never started."""
    await_all_serving = real_cluster.RealCluster.await_all_serving

    def await_all_serving_after_first_node(cluster):
        eventually(lambda: cluster.nodes["n1"].is_serving, "the active node listens")
        await_all_serving(cluster)

    monkeypatch.setattr(real_cluster.RealCluster, "await_all_serving", await_all_serving_after_first_node)
    monkeypatch.setattr(node_startup, "NODE_START_TIMEOUT_SECONDS", 0.5)
    message = (
        r"n2 accepted no connection at `port` \(7000\) in 0.5 s \(standby nodes must listen there too, .* host name"
    )
    with pytest.raises(node_startup.NodeNotServingError, match=message):
        open_and_close_cluster(tmp_path, "NamesClientPort")
