"""Stores that refuse to run as root, started by root: they reach their data, wherever the run's folder lies."""

from __future__ import annotations

import os
import shutil
from contextlib import closing
from pathlib import Path

import pytest

from splitbrain.harness.adapters.catalog import prepare_adapter
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters.docker_cluster import open_docker_cluster
from splitbrain.harness.clusters.local_cluster import open_local_cluster

pytestmark = pytest.mark.skipif(
    not (shutil.which("setpriv") and Path("/usr/bin/python3").exists()), reason="needs setpriv and the system's python3"
)


@pytest.mark.parametrize("cluster", ["local", pytest.param("docker", marks=[pytest.mark.docker, pytest.mark.slow])])
def test_a_store_that_gives_up_the_rights_of_root_reaches_its_data(
    request: pytest.FixtureRequest, cache: Path, tmp_path: Path, cluster: str
) -> None:
    if cluster == "docker":
        request.getfixturevalue("engine")
    tmp_path.chmod(0o700)
    store = f"{Path(__file__).with_name('humble_store.py')}:Humble"
    adapter = prepare_adapter(store, "current", {"cluster": cluster, "seed": 1, "limits": {}}, print)
    opened = {"local": open_local_cluster, "docker": open_docker_cluster}[cluster]
    opened(node_ids=("n1",), adapter=adapter, folder=tmp_path, workers=1, say=print).close()
    data = tmp_path / "nodes" / "n1" / "data"
    assert not data.is_symlink()
    assert (data / "log").read_text() == "written"


@pytest.mark.parametrize("cluster", ["local", pytest.param("docker", marks=[pytest.mark.docker, pytest.mark.slow])])
def test_an_adapter_names_the_user_and_learns_which_start_is_the_first(
    request: pytest.FixtureRequest, cache: Path, tmp_path: Path, cluster: str
) -> None:
    if cluster == "docker":
        request.getfixturevalue("engine")
    store = f"{Path(__file__).with_name('humble_store.py')}:AsNobody"
    adapter = prepare_adapter(store, "current", {"cluster": cluster, "seed": 1, "limits": {}}, print)
    opener = {"local": open_local_cluster, "docker": open_docker_cluster}[cluster]
    with closing(opener(node_ids=("n1", "n2"), adapter=adapter, folder=tmp_path, workers=1, say=print)) as opened:
        node = opened.nodes["n2"]
        node.kill()
        node.await_exit()
        node.start()
        opened.await_all_serving()
    assert (tmp_path / "nodes" / "n1" / "data" / "starts").read_text() == "first 1\n"
    assert (tmp_path / "nodes" / "n2" / "data" / "starts").read_text() == "first 2\nagain 2\n"


def test_a_user_who_does_not_exist_is_named(cache: Path, tmp_path: Path) -> None:
    if os.getuid():
        pytest.skip("only root can become another user")
    (tmp_path / "store.py").write_text(
        "from splitbrain.systems import System\nclass Store(System):\n    run_as = 'ghost'\n"
        "    def command(self, node, nodes): return ['true']\n"
    )
    adapter = prepare_adapter(str(tmp_path / "store.py"), "current", {"cluster": "local", "seed": 1}, print)
    with pytest.raises(ClusterError, match="there is no user ghost here: see `run_as` of the adapter"):
        open_local_cluster(node_ids=("n1",), adapter=adapter, folder=tmp_path, workers=1, say=print)
