"""Tests stores that switch from root to another user, which must still reach their data in the run's folder."""

from __future__ import annotations

import os
import shutil
from contextlib import closing
from pathlib import Path

import pytest

from splitbrain.harness.adapters.catalog import find_and_set_up_adapter
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.runner.real_cluster_session import CLUSTER_OPENERS

pytestmark = [
    pytest.mark.skipif(
        not (shutil.which("setpriv") and Path("/usr/bin/python3").exists()),
        reason="needs setpriv and the system's python3",
    ),
    pytest.mark.usefixtures("cache"),
]

ADAPTERS_FILE = Path(__file__).with_name("non_root_adapters.py")


@pytest.fixture(params=["local", pytest.param("docker", marks=[pytest.mark.docker, pytest.mark.thorough])])
def cluster_type(request):
    if request.param == "docker":
        request.getfixturevalue("engine")
    return request.param


def open_cluster_of(system, cluster_type, folder, node_ids=("n1",)):
    adapter = find_and_set_up_adapter(system, "current", {"cluster": cluster_type, "seed": 1, "limits": {}}, print)
    return CLUSTER_OPENERS[cluster_type](node_ids=node_ids, adapter=adapter, folder=folder, workers=1, say=print)


@pytest.mark.thorough
def test_store_that_drops_root_writes_its_data_although_the_run_folder_is_private(tmp_path, cluster_type):
    tmp_path.chmod(0o700)
    open_cluster_of(f"{ADAPTERS_FILE}:DropsRootWithSetpriv", cluster_type, tmp_path).close()
    data_folder = tmp_path / "nodes" / "n1" / "data"
    assert not data_folder.is_symlink()
    assert (data_folder / "log").read_text() == "written"


@pytest.mark.thorough
def test_store_with_run_as_and_raft_events_writes_its_data_although_the_run_folder_is_private(tmp_path):
    tmp_path.chmod(0o700)
    open_cluster_of(f"{ADAPTERS_FILE}:DropsRootAndPrintsEvents", "local", tmp_path).close()
    assert (tmp_path / "nodes" / "n1" / "data" / "log").read_text() == "written"


@pytest.mark.thorough
def test_adapter_with_run_as_sets_per_node_variables_and_recognizes_the_first_start(tmp_path, cluster_type):
    system = f"{ADAPTERS_FILE}:DropsRootWithRunAs"
    with closing(open_cluster_of(system, cluster_type, tmp_path, ("n1", "n2"))) as cluster:
        node = cluster.nodes["n2"]
        node.kill()
        node.await_exit()
        node.start()
        cluster.await_all_serving()
    assert (tmp_path / "nodes" / "n1" / "data" / "starts").read_text() == "first 1\n"
    assert (tmp_path / "nodes" / "n2" / "data" / "starts").read_text() == "first 2\nagain 2\n"


@pytest.mark.skipif(os.getuid() != 0, reason="only root can become another user")
def test_unknown_run_as_user_is_named_in_the_error(tmp_path):
    (tmp_path / "store.py").write_text(
        "from splitbrain.systems import System\nclass Store(System):\n    run_as = 'ghost'\n"
        "    def command(self, node, nodes): return ['true']\n"
    )
    with pytest.raises(ClusterError, match="there is no user ghost here: see `run_as` of the adapter"):
        open_cluster_of(str(tmp_path / "store.py"), "local", tmp_path)
