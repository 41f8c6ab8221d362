"""What tests of the harness share: the command line, three local nodes to each module, an engine or the reason why there is none."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.containers.docker_engine import connect_to_engine
from tests.support.harness.cli import RunCli, make_cli_runner
from tests.support.harness.fault_fixture import FaultFixture
from tests.support.harness.local_clusters import ClusterObserver, open_cluster_in


@pytest.fixture
def splitbrain(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> RunCli:
    """The command line."""
    return make_cli_runner(capsys, monkeypatch)


@pytest.fixture(scope="session")
def engine() -> Iterator[Any]:
    """The Docker engine of this machine."""
    try:
        connected = connect_to_engine()
    except ClusterError as error:
        pytest.skip(str(error))
    yield connected
    connected.close()


@pytest.fixture(scope="module")
def cache(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The folder in which runs note what they have started."""
    with pytest.MonkeyPatch.context() as patch:
        folder = tmp_path_factory.mktemp("cache")
        patch.setenv("XDG_CACHE_HOME", str(folder))
        yield folder


@pytest.fixture(scope="module")
def opened(cache: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterObserver]:
    """Three nodes with clients."""
    cluster = open_cluster_in(tmp_path_factory.mktemp("run"))
    try:
        yield ClusterObserver(cluster)
    finally:
        cluster.close()


@pytest.fixture
def watched(opened: ClusterObserver) -> Iterator[ClusterObserver]:
    """The same, once all nodes agree on a leader."""
    opened.await_leader()
    yield opened
    opened.restore_cluster()


@pytest.fixture
def stage(monkeypatch: pytest.MonkeyPatch) -> Iterator[FaultFixture]:
    """Two nodes and a network that are played."""
    made = FaultFixture(monkeypatch)
    yield made
    made.close()
