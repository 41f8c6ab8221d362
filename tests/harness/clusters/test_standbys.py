"""Stores whose standbys let no clients in."""

from __future__ import annotations

from pathlib import Path

import pytest

from splitbrain.harness.adapters.catalog import prepare_adapter
from splitbrain.harness.clusters import real_cluster
from splitbrain.harness.clusters.local_cluster import open_local_cluster


def open_active(folder: Path, name: str) -> None:
    folder.mkdir()
    store = f"{Path(__file__).with_name('active_store.py')}:{name}"
    adapter = prepare_adapter(store, "current", {"cluster": "local", "seed": 1, "limits": {}}, print)
    open_local_cluster(node_ids=("n1", "n2"), adapter=adapter, folder=folder, workers=1, say=print).close()


def test_standbys_are_up_once_they_listen_at_the_port_that_the_adapter_names(
    cache: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whether a node that listens nowhere is a standby or has never come up, nobody can know."""
    open_active(tmp_path / "named", "ByReplication")
    monkeypatch.setattr(real_cluster, "READY_SECONDS", 2.0)
    with pytest.raises(
        real_cluster.NodeNotServingError,
        match=r"n2 accepted no connection at `port` \(7000\) in 2 s, as standbys must, too",
    ):
        open_active(tmp_path / "refused", "ByClients")
