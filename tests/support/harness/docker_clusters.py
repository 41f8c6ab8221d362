"""Opens clusters of Docker containers for tests."""

from __future__ import annotations

from pathlib import Path

import msgspec

from splitbrain.harness.adapters.catalog import PreparedAdapter, find_and_set_up_adapter
from splitbrain.harness.clusters.docker_cluster import open_docker_cluster
from splitbrain.harness.clusters.real_cluster import RealCluster
from tests.support.harness.local_clusters import NODES, load_test_adapter


def load_docker_test_adapter(class_name: str = "BuiltinWithStatus") -> PreparedAdapter:
    """Returns an adapter from `builtin_node_adapters.py` whose nodes run in the image of the built-in store."""
    image = find_and_set_up_adapter("splitbrain", "current", {"cluster": "docker"}, print).image
    return msgspec.structs.replace(load_test_adapter(class_name, "docker"), image=image)


def open_docker_cluster_in(
    folder: Path, adapter: PreparedAdapter | None = None, nodes: tuple[str, ...] = NODES
) -> RealCluster:
    """Starts a Docker cluster with one worker for each node."""
    adapter = adapter or load_docker_test_adapter()
    return open_docker_cluster(node_ids=nodes, adapter=adapter, folder=folder, workers=len(nodes), say=print)
