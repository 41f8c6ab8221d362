"""Stores whose standbys let no clients in."""

from __future__ import annotations

from pathlib import Path

import pytest

from splitbrain.harness.adapters.catalog import make_ready
from splitbrain.harness.clusters import real
from splitbrain.harness.clusters.local import open_local


def open_active(folder: Path, name: str) -> None:
    folder.mkdir()
    store = f"{Path(__file__).with_name('active_store.py')}:{name}"
    adapter = make_ready(store, "current", {"cluster": "local", "seed": 1, "limits": {}}, print)
    open_local(node_ids=("n1", "n2"), adapter=adapter, folder=folder, workers=1, say=print).close()


def test_standbys_are_up_once_they_listen_at_the_port_that_the_adapter_names(
    cache: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whether a node that listens nowhere is a standby or has never come up, nobody can know."""
    open_active(tmp_path / "named", "ByReplication")
    monkeypatch.setattr(real, "READY_SECONDS", 2.0)
    with pytest.raises(
        real.NotServing, match=r"n2 accepted no connection at `port` \(7000\) in 2 s, as standbys must, too"
    ):
        open_active(tmp_path / "refused", "ByClients")
